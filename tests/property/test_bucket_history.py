"""Snapshots, windows, diffs, forks and rollbacks agree with a model, after every log entry.

Batches are tiny, and the steps of tasks, trimming and key rotation interleave with the writes.
"""

from copy import replace
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from sos.base.crypto.key_wrapping import WrappedKey
from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.base.names.snapshot_names import alias_of
from sos.catalog.rules.history import reads
from sos.catalog.rules.task_state import find_task
from sos.catalog.schema import commands
from sos.catalog.schema.model import (
    Encryption,
    EncryptionMode,
    InlineBody,
    StoredHeaders,
    Versioning,
)
from sos.catalog.schema.results import Done, Rejection, TransactionRefused
from sos.catalog.schema.security.encryption import plain_size
from sos.catalog.schema.snapshots.bucket_tasks import (
    AdvanceTask,
    CancelTask,
    StartFork,
    StartRollback,
    TaskOptions,
    TaskPhase,
)
from sos.catalog.schema.snapshots.history import (
    CreateSnapshot,
    DeleteSnapshot,
    SetHistoryWindow,
    TrimHistory,
)
from sos.catalog.schema.tables import MASTER_KEYS
from sos.catalog.schema.transaction import CopyKey, Transact
from sos.catalog.store.listing.changes import read_changes
from sos.catalog.store.writing.wrapped_keys import next_batch
from sos.config.master_key import MasterKeys
from tests.support.models.bucket_history import Content, ModelBucket, Rollback, differences, listing
from tests.support.samples.catalog import ROOT, blob_body, copy, inline_body, move_key, put
from tests.support.samples.feed import set_feed
from tests.support.samples.small_batches import small_batches
from tests.support.samples.uploads import CRC, NOW, open_catalog

LONG = "d/" + "l" * 900
KEYS = ("a", "d/a", "d/b/c", LONG + "1", LONG + "2", "é")
PREFIXES = ("", "", "", "d/", LONG)
BUSY = (Rejection.BUCKET_SWITCHING, Rejection.SNAPSHOT_IN_USE)
SALT = b"s" * 16
MASTER = MasterKeys(",".join(f"{number:02x}" * 32 for number in (0xAB, 0xCD, 0xEF)))
WEIGHTS = {
    "put": 6,
    "upload": 3,
    "copy": 3,
    "rename": 2,
    "swap": 1,
    "tag": 2,
    "delete": 3,
    "delete_version": 1,
    "set_versioning": 0.5,
    "snapshot": 4,
    "snapshot_of_the_past": 3,
    "delete_snapshot": 3,
    "set_window": 1,
    "roll_back": 2,
    "fork": 1,
    "advance": 8,
    "cancel": 2,
    "trim": 3,
    "rotate": 2,
    "raise_level": 1,
    "delete_bucket": 0.3,
}


def content_of(view, record):
    """Return what a reader gets. Its blobs must exist, and its master key must be in use."""
    if record is None or record.is_marker:
        return None
    pieces = view.parts(record.manifest).values() if record.manifest else [record]
    blobs, data_key = tuple(piece.blob for piece in pieces), None
    assert all(view.blob(blob) for blob in blobs), "P13 P29: a blob is gone"
    if (encryption := record.encryption) is not None:
        assert encryption.key_id in view.get(MASTER_KEYS, None).key_ids, "P29: its key is retired"
        data_key = MASTER.unwrap(WrappedKey(encryption.key_id, encryption.wrapped_key))
    return Content(record.etag, record.size_bytes, blobs, record.headers, record.tags, data_key)


def state_of(view, row):
    found = {key: content_of(view, view.visible_object(row, key)) for key in KEYS}
    return {key: content for key, content in found.items() if content}


def row_of(view, bucket, snapshot):
    row = view.bucket(bucket)
    return (
        reads.bucket_at(row, reads.find_snapshot(view, row, snapshot).number) if snapshot else row
    )


def versions_of(view, bucket, key):
    bucket_id = view.bucket(bucket).bucket_id
    current = view.object(bucket_id, key)
    return [current, *view.older_versions(bucket_id, key)] if current else []


def etags_of(state):
    return {key: one.etag for key, one in state.items() if one}


class History:
    """Applies each step to the catalog and to the model. ``bucket`` is the step's bucket."""

    def __init__(self, catalog):
        self.catalog = catalog
        self.draw = Random(0)
        self.now_ms = NOW
        self.numbers = count(1)
        self.bucket = ModelBucket("bucket")
        self.buckets = {"bucket": self.bucket}
        self.tasks = {}  # the id of each running task, by its target
        self.forks = {}  # the source, snapshot and state of each running fork, by its target
        self.cancelled = set()  # the ids of tasks
        self.has_feed = True
        self.blobs = set()  # all that were ever written
        self.cursor, self.replay = None, {}  # of the first bucket's feed
        self.master_key, *self.next_master_keys = MASTER.key_ids()
        catalog.do(commands.AdoptMasterKey(key_id=self.master_key, replaces=""))
        catalog.do(set_feed())

    def step(self, kind, seed):
        self.draw = Random(f"{seed}/{self.catalog.log.index}")
        self.now_ms += self.draw.choice([0, 300, 1000])
        buckets = list(self.buckets.values())
        self.bucket = self.draw.choice([buckets[0], self.draw.choice(buckets)])
        getattr(self, kind or self.draw.choices(list(WEIGHTS), list(WEIGHTS.values()))[0])()
        self.compare()

    def do(self, kind, **fields):
        return self.catalog.do(kind(access_key=ROOT, bucket=self.bucket.name, **fields))

    def read(self, query):
        with self.catalog.store.view() as view:
            return query(view)

    # --- writes of objects ---
    def is_accepted(self, result, *keys):
        if any(map(self.bucket.is_fenced, keys)):
            assert result is Rejection.BUCKET_SWITCHING, "P30: a write entered a running rollback"
            return False
        assert not isinstance(result, Rejection | TransactionRefused)
        return True

    def write(self, result, contents):
        if self.is_accepted(result, *contents):
            for key, content in contents.items():
                self.bucket.write(key, content)

    def new_object(self, part_count):
        """Return new content, its bodies, and the fields of the command that creates it."""
        number = next(self.numbers)
        data_key = self.draw.choice([None, number.to_bytes(32, "big")])
        bodies = [blob_body(next(self.numbers), size=6_000_000) for _ in range(part_count)]
        if not data_key and self.draw.random() < 0.5:
            bodies[-1] = inline_body(number, bytes(number))
        fields = {"headers": StoredHeaders(content_type=f"text/{number}"), "tags": (("t", "0"),)}
        blobs = tuple(body.blob for body in bodies)
        self.blobs.update(blobs)
        sizes = [len(one.data) if isinstance(one, InlineBody) else one.size_bytes for one in bodies]
        size = sum(map(plain_size, sizes) if data_key else sizes)
        content = Content(f"{number:032x}", size, blobs, data_key=data_key, **fields)
        if data_key:
            wrapped = MASTER.wrap(self.master_key, data_key).ciphertext
            fields["encryption"] = Encryption(EncryptionMode.SSE_S3, self.master_key, wrapped, SALT)
        return content, bodies, fields

    def put(self):
        key, (content, (body,), fields) = self.draw.choice(KEYS), self.new_object(1)
        md5 = bytes.fromhex(content.etag)
        command = put(key, body, bucket=self.bucket.name, md5=md5, modified_ms=self.now_ms)
        self.write(self.catalog.do(replace(command, **fields)), {key: content})

    def upload(self):
        key, (content, bodies, fields) = self.draw.choice(KEYS), self.new_object(2)
        created = self.do(
            commands.CreateUpload, key=key, random=bytes(8), initiated_ms=self.now_ms, **fields
        )
        if not self.is_accepted(created, key):
            return
        upload, parts = {"key": key, "upload": created.upload, "modified_ms": self.now_ms}, []
        for number, body in enumerate(bodies, 1):
            part = {"number": number, "body": body, "md5": body.blob, "sent": None, "whole": CRC}
            self.do(commands.UploadPart, **upload, **part, salt=SALT if content.data_key else b"")
            parts.append(commands.ListedPart(number=number, etag=body.blob.hex()))
        result = self.do(commands.CompleteUpload, **upload, parts=tuple(parts))
        self.write(result, {key: replace(content, etag=result.etag)})

    def copy(self):
        """Copy from any bucket or snapshot. Only a plain object of one part shares its blob."""
        source = self.draw.choice(list(self.buckets.values()))
        aliases = [(alias_of(source.name, name), one) for name, one in source.snapshots.items()]
        name, state = self.draw.choice([(source.name, source.state), *aliases])
        plain = [key for key, one in state.items() if len(one.blobs) == 1 and not one.data_key]
        if plain:
            old, key = self.draw.choice(plain), self.draw.choice(KEYS)
            headers = StoredHeaders(content_type=self.draw.choice(["text/a", "text/b"]))
            command = copy(old, key, bucket=self.bucket.name, source_bucket=name)
            result = self.catalog.do(replace(command, modified_ms=self.now_ms, headers=headers))
            self.write(result, {key: replace(state[old], headers=headers)})

    def rename(self):
        if state := self.bucket.state:
            old = self.draw.choice(list(state))
            key = self.draw.choice([key for key in KEYS if key != old])
            result = self.do(Transact, modified_ms=self.now_ms, operations=(move_key(old, key),))
            self.write(result, {key: state[old], old: None})

    def swap(self):
        if len(state := self.bucket.state) > 1:
            one, other = self.draw.sample(list(state), 2)
            copies = CopyKey(key=one, source=other), CopyKey(key=other, source=one)
            result = self.do(Transact, modified_ms=self.now_ms, operations=copies)
            self.write(result, {one: state[other], other: state[one]})

    def tag(self):
        if state := self.bucket.state:
            key, tags = self.draw.choice(list(state)), (("t", self.draw.choice("01")),)
            result = self.do(commands.PutObjectTags, key=key, tags=tags, modified_ms=self.now_ms)
            if self.is_accepted(result, key):
                versions = self.bucket.versions[key]
                versions[0] = replace(versions[0], content=replace(state[key], tags=tags))

    def delete(self):
        key = self.draw.choice(KEYS)
        self.write(self.do(commands.DeleteObject, key=key, modified_ms=self.now_ms), {key: None})

    def delete_version(self, key=None):
        key = key or self.draw.choice(KEYS)
        if (versions := self.bucket.versions.get(key)) and not self.bucket.is_fenced(key):
            at = self.draw.choice([0, self.draw.randrange(len(versions))])
            version = self.read(lambda view: versions_of(view, self.bucket.name, key))[at].version
            self.do(commands.DeleteObject, key=key, version=version, modified_ms=self.now_ms)
            del versions[at]

    def set_versioning(self):
        versioning = self.draw.choice([Versioning.ENABLED, Versioning.SUSPENDED])
        if self.is_accepted(self.do(commands.SetVersioning, versioning=versioning), *KEYS):
            self.bucket.versioning = versioning

    # --- snapshots and tasks ---
    def new_name(self):
        return f"name{next(self.numbers)}"

    def snapshot(self):
        name = self.new_name()
        if self.is_accepted(self.do(CreateSnapshot, name=name, now_ms=self.now_ms), *KEYS):
            self.bucket.snapshots[name] = self.bucket.state

    def snapshot_of_the_past(self):
        name, at_ms = self.new_name(), self.now_ms - self.draw.randrange(5000)
        result = self.do(CreateSnapshot, name=name, now_ms=self.now_ms, at_ms=at_ms)
        if not (allowed := self.bucket.states_at(at_ms, self.now_ms)):
            assert result is Rejection.TIME_OUTSIDE_WINDOW, "P29"
        elif self.is_accepted(result, *KEYS):
            state = self.read(lambda view: state_of(view, row_of(view, self.bucket.name, name)))
            assert state in allowed, "P29: the window gave the state of another time"
            self.bucket.snapshots[name] = state

    def delete_snapshot(self):
        bucket = self.bucket
        if not bucket.snapshots:
            return
        name = self.draw.choice(list(bucket.snapshots))
        state = self.read(lambda view: state_of(view, row_of(view, bucket.name, name)))
        assert state == bucket.snapshots[name], "P29"
        result = self.do(DeleteSnapshot, name=name)
        if name in (*(bucket.rollback or ()), *(fork[1] for fork in self.forks.values())):
            assert result is Rejection.SNAPSHOT_IN_USE, "P30: a running task lost its snapshot"
        else:
            assert result == Done()
            del bucket.snapshots[name]

    def set_window(self):
        keep_s = 0 if self.bucket.keep_s else self.draw.choice([2, 4, 3600])
        if self.is_accepted(self.do(SetHistoryWindow, keep_s=keep_s, now_ms=self.now_ms), *KEYS):
            self.bucket.keep_s = keep_s

    def roll_back(self):
        bucket = self.bucket
        if bucket.snapshots:
            name = self.draw.choice(list(bucket.snapshots))
            rollback = Rollback(name, self.new_name(), self.draw.choice(PREFIXES))
            options = self.draw.choice([None, TaskOptions()])
            result = self.do(
                StartRollback, **rollback._asdict(), options=options, now_ms=self.now_ms
            )
            if bucket.rollback:
                assert result in BUSY, "P30: two rollbacks run at once"
            else:
                bucket.snapshots[rollback.undo_snapshot] = bucket.state
                bucket.rollback, self.tasks[bucket.name] = rollback, result.task_id

    def fork(self):
        bucket, target = self.bucket, self.new_name()
        name = self.draw.choice([None, *bucket.snapshots])
        result = self.do(StartFork, target=target, snapshot=name, now_ms=self.now_ms)
        if not (bucket.rollback and result in BUSY):
            self.tasks[target] = result.task_id
            self.forks[target] = bucket.name, name, bucket.snapshots.get(name, bucket.state)

    def advance(self):
        for target, task_id in list(self.tasks.items()):
            self.catalog.do(AdvanceTask(target=target, now_ms=self.now_ms))
            with self.catalog.store.view() as view:
                phase = find_task(view, task_id).phase
            is_cancelled = phase in (TaskPhase.CANCELLING, TaskPhase.REFUSED)
            assert is_cancelled == (task_id in self.cancelled)
            if phase is TaskPhase.REFUSED:
                self.forget_task(target)
            elif phase is TaskPhase.DONE:
                self.end_task(target)
        if self.tasks and self.draw.random() < 0.6:
            self.compare()
            self.advance()

    def end_feed(self):
        """Without a feed, a rollback can also be cancelled after its first writes."""
        self.catalog.do(set_feed(0))
        self.has_feed = False

    def cancel(self):
        """Cancel a task, in most cases after it has written something."""
        if not self.tasks:
            self.draw.choice([self.roll_back, self.fork])()
        is_early = self.draw.random() < 0.3
        while self.tasks:
            task = self.read(lambda view: find_task(view, min(self.tasks.values())))
            has_written = task.restored + task.deleted > 0
            if is_early or has_written:
                result = self.catalog.do(
                    CancelTask(access_key=ROOT, bucket=task.bucket, task_id=task.task_id)
                )
                if has_written and self.has_feed and task.target == "bucket":
                    assert result is Rejection.TASK_HAS_EVENTS
                else:
                    self.cancelled.add(task.task_id)
                return
            self.advance()

    def forget_task(self, target):
        del self.tasks[target]
        if self.forks.pop(target, None) is None:
            bucket = self.buckets[target]
            del bucket.snapshots[bucket.rollback.undo_snapshot]
            bucket.rollback = None

    def end_task(self, target):
        del self.tasks[target]
        if target not in self.forks:
            self.buckets[target].end_rollback()
            return
        self.buckets[target] = ModelBucket(target)
        for key, content in self.forks.pop(target)[2].items():
            self.buckets[target].write(key, content)

    # --- background work ---
    def trim_once(self):
        owners = self.read(lambda view: list(reads.histories(view)))
        trims = [TrimHistory(bucket_id=owner.bucket_id, now_ms=self.now_ms) for owner in owners]
        return Done() in [self.catalog.do(trim) for trim in trims]

    def trim(self):
        if self.draw.random() < 0.5:
            self.trim_once()
        else:
            self.trim_all()

    def trim_all(self):
        while self.trim_once():
            pass
        if self.tasks or any(bucket.keep_s for bucket in self.buckets.values()):
            return
        while self.read(lambda view: view.is_releasing()):
            self.catalog.do(commands.RaiseGcWatermark(watermark_index=0))
        kept = self.read(lambda view: set(filter(view.blob, self.blobs)))
        needed = {blob for bucket in self.buckets.values() for blob in bucket.blobs()}
        assert kept == needed, "P13 P14 P29: history keeps other blobs than it shows"

    def rotate(self):
        state = self.read(lambda view: view.get(MASTER_KEYS, None))
        if state.position is not None:
            self.catalog.do(self.read(lambda view: next_batch(view, state, MASTER)))
        elif self.next_master_keys:
            self.master_key = self.next_master_keys.pop()
            self.catalog.do(commands.AdoptMasterKey(key_id=self.master_key, replaces=state.current))

    def raise_level(self):
        self.catalog.do(commands.RaiseLevel(level=LEVEL_SAFE_DEFAULTS))

    def forget_history(self):
        while self.bucket.snapshots:
            self.delete_snapshot()
        if self.bucket.keep_s:
            self.set_window()

    def delete_bucket(self):
        """Delete a source or a fork. The other one must not change."""
        if self.tasks or len(self.buckets) == 1:
            return
        for key in KEYS:
            while self.bucket.versions.get(key):
                self.delete_version(key)
        if self.bucket.snapshots:
            assert isinstance(self.do(commands.DeleteBucket), Rejection), "P29"
        self.forget_history()
        assert self.do(commands.DeleteBucket) == Done()
        del self.buckets[self.bucket.name]

    def finish(self):
        """Finish all tasks, and check that the space returns when the history is deleted."""
        while self.tasks:
            self.advance()
        self.compare(share=1)
        self.catalog.check()
        for bucket in self.buckets.values():
            self.bucket = bucket
            self.forget_history()
        self.trim_all()
        assert not self.read(lambda view: [one for one in view.buckets() if one.history]), "P14"

    # --- comparisons ---
    def compare(self, share=0.15):
        """Compare each bucket, and a share of its snapshots."""
        with self.catalog.store.view() as view:
            assert [row.name for row in view.buckets()] == sorted(self.buckets), "P30"
            for bucket in self.buckets.values():
                bucket.note_time(self.now_ms)
                chosen = [one for one in bucket.snapshots.items() if self.draw.random() < share]
                for name, state in [*chosen, (None, bucket.state)]:
                    row, promise = row_of(view, bucket.name, name), "P29" if name else "P30"
                    assert state_of(view, row) == state, promise
                    self.compare_listing(view, row, state, promise)
                self.compare_versions(view, bucket)
                if bucket.snapshots:
                    self.compare_diff(view, bucket)
            if "bucket" in self.buckets and self.has_feed:
                self.compare_feed(view)

    def compare_listing(self, view, row, state, promise):
        query = {"prefix": self.draw.choice(PREFIXES), "delimiter": self.draw.choice(["", "/"])}
        entries, after, limit = [], "", self.draw.choice([1, 2, 1000])
        while after is not None:
            page = view.list_keys(
                row.bucket_id, **query, after=after, limit=limit, switch=row.switch
            )
            objects = [(one.key, one.etag, one.size_bytes) for one in page.objects]
            entries += sorted(objects + [(prefix,) for prefix in page.common_prefixes])
            after = page.last if page.truncated else None
        assert entries == listing(state, **query), promise

    def compare_versions(self, view, bucket):
        row, found = view.bucket(bucket.name), {}
        for one in view.list_versions(row.bucket_id, limit=1000, switch=row.switch).versions:
            record = view.visible_version(row, one.key, one.version)
            found.setdefault(one.key, []).append((record.is_null, content_of(view, record)))
        assert found == {key: each for key, each in bucket.versions.items() if each}, "P30"

    def compare_diff(self, view, bucket):
        row, prefix = view.bucket(bucket.name), self.draw.choice(PREFIXES)
        old = self.draw.choice(list(bucket.snapshots))
        new = self.draw.choice([None, *bucket.snapshots])
        numbers = [name and reads.find_snapshot(view, row, name).number for name in (old, new)]
        found, cursor, limit = [], b"", self.draw.choice([1, 1000])
        while cursor is not None:
            page, cursor = reads.diff(
                view, row, *numbers, prefix=prefix, cursor=cursor, limit=limit
            )
            found += [(key, *(content_of(view, one) for one in sides)) for key, *sides in page]
        states = bucket.snapshots[old], bucket.snapshots.get(new, bucket.state)
        assert sorted(found, key=lambda one: one[0]) == differences(*states, prefix), "P29"

    def compare_feed(self, view):
        """The replay equals the bucket. During a rollback, it may stay at the undo snapshot."""
        bucket, page = (
            self.buckets["bucket"],
            read_changes(view, view.bucket("bucket"), self.cursor),
        )
        self.cursor = page.cursor
        self.replay |= {entry.event.key: entry.event.current for entry in page.entries}
        states = [bucket.state]
        if bucket.rollback:
            states.append(bucket.snapshots[bucket.rollback.undo_snapshot])
        assert etags_of(self.replay) in map(etags_of, states), "P25 P30"


def run_history(first, seeds):
    with (
        TemporaryDirectory() as directory,
        small_batches(),
        open_catalog(Path(directory)) as catalog,
    ):
        history = History(catalog)
        for kind in (*first, "put", "put", "upload", "snapshot"):
            history.step(kind, seeds[0])
        for seed in seeds:
            history.step(None, seed)
        history.step("finish", 0)


histories = given(
    first=st.lists(
        st.sampled_from(["set_versioning", "set_window", "end_feed", "raise_level"]), unique=True
    ),
    seeds=st.lists(st.integers(0, 9999), min_size=50, max_size=90),
)


@pytest.mark.timeout(240)
@settings(max_examples=14, deadline=None, phases=[Phase.generate], report_multiple_bugs=False)
@histories
def test_snapshots_diffs_forks_and_rollbacks_equal_the_model(first, seeds):
    """P13, P14, P25, P29, P30. Shrinking is slow, so only the long test does it."""
    run_history(first, seeds)


@pytest.mark.long
@pytest.mark.timeout(900)
@settings(max_examples=150, deadline=None)
@histories
def test_many_more_histories_equal_the_model(first, seeds):
    run_history(first, seeds)
