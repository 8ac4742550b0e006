"""Listings, diffs, forks and rollbacks that skip temporary keys agree with a dictionary.

Blocks are tiny. Each history starts at level 21, so its first rows belong to no block.
"""

from copy import replace
from random import Random
from unittest.mock import patch

import pytest

from sos.base.features import LEVEL_SAFE_DEFAULTS, LEVEL_TRUSTED_TIME
from sos.catalog.rules.history import log_blocks, reads
from sos.catalog.schema.commands import RaiseLevel, SetVersioning
from sos.catalog.schema.model import Switch, Versioning
from sos.catalog.schema.results import Done, Rejection, TransactionRefused
from sos.catalog.schema.snapshots.bucket_tasks import AdvanceTask, StartFork, StartRollback
from sos.catalog.schema.transaction import DeleteKey
from tests.support.catalog.history import BUCKET_ID, assert_no_history, number_of, trim
from tests.support.samples.catalog import ROOT, put_key, transact
from tests.support.samples.feed import timed_delete
from tests.support.samples.history import create_snapshot, delete_snapshot, set_window
from tests.support.samples.small_batches import small_batches
from tests.support.samples.uploads import NOW, open_catalog

FOLDERS = ("", "a/", "a/tmp/", "z/", "a/" + "l" * 500)
PREFIXES = ("", "", "a/", "a/tmp/")
WEIGHTS = {
    "churn": 8,
    "write": 4,
    "delete": 3,
    "revive": 2,
    "remove_version": 1,
    "snapshot": 3,
    "snapshot_of_the_past": 2,
    "drop_snapshot": 1.5,
    "switch_window": 0.5,
    "trim": 2,
    "roll_back": 1,
    "fork": 0.5,
}


def entries_of(state, prefix, delimiter):
    found = {}
    for key, etag in state.items():
        if key.startswith(prefix):
            end = key.find(delimiter, len(prefix)) if delimiter else -1
            found |= {key: etag} if end < 0 else {key[: end + 1]: None}
    return sorted(found.items())


class History:
    """Applies each step to the catalog, and to ``state``, which maps keys to ETags."""

    def __init__(self, catalog, seed):
        self.catalog = catalog
        self.draw = Random(seed)
        self.now_ms = NOW
        self.state = {}
        self.used_keys = ["first"]
        self.snapshots = {}
        self.seconds = {}  # The state at the start of each second of the window.
        self.has_window = False

    def step(self, kind):
        self.now_ms += 1000
        if self.has_window:
            self.seconds[self.now_ms] = self.state
        getattr(self, kind)()
        self.compare()

    def do(self, command):
        result = self.catalog.do(command)
        assert not isinstance(result, Rejection | TransactionRefused), result
        return result

    def new_name(self):
        return f"name{self.catalog.log.index}"

    def new_keys(self, count):
        keys = [f"{self.draw.choice(FOLDERS)}{self.draw.getrandbits(40):x}" for _ in range(count)]
        self.used_keys += keys
        return keys

    def some(self, keys):
        return self.draw.sample(sorted(keys), min(len(keys), self.draw.randint(1, 3)))

    def change(self, keys, *, deletes):
        """Write or delete keys, in commands of one to three keys."""
        while keys:
            count = self.draw.randint(1, 3)
            batch, keys = keys[:count], keys[count:]
            md5 = self.draw.randbytes(16)
            operations = [DeleteKey(key=key) if deletes else put_key(key, md5=md5) for key in batch]
            self.do(replace(transact(*operations), modified_ms=self.now_ms))
            self.state = {key: etag for key, etag in self.state.items() if key not in batch}
            self.state |= {} if deletes else dict.fromkeys(batch, md5.hex())

    def churn(self):
        keys = self.new_keys(self.draw.randint(2, 10))
        self.change(keys, deletes=False)
        self.change(keys, deletes=True)

    def write(self):
        self.change(self.new_keys(self.draw.randint(1, 4)), deletes=False)

    def delete(self):
        self.change(self.some(self.state), deletes=True)

    def revive(self):
        self.change(self.some(self.used_keys[-20:]), deletes=False)

    def remove_version(self):
        """Remove a key's current version. Without its delete marker, a key exists again."""
        key = self.draw.choice(self.used_keys[-20:])
        with self.catalog.store.view() as view:
            versions = [view.object(BUCKET_ID, key), *view.older_versions(BUCKET_ID, key), None]
        if versions[0] is not None:
            self.do(replace(timed_delete(key, versions[0].version), modified_ms=self.now_ms))
            self.state = {other: etag for other, etag in self.state.items() if other != key}
            if versions[1] is not None and not versions[1].is_marker:
                self.state[key] = versions[1].etag

    def snapshot(self):
        name = self.new_name()
        self.do(create_snapshot(name, now_ms=self.now_ms))
        self.snapshots[name] = self.state

    def snapshot_of_the_past(self):
        if self.seconds:
            name, at_ms = self.new_name(), self.draw.choice(list(self.seconds)[-8:])
            self.do(create_snapshot(name, now_ms=self.now_ms, at_ms=at_ms))
            self.snapshots[name] = self.seconds[at_ms]

    def drop_snapshot(self):
        for name in self.some(self.snapshots):
            self.do(delete_snapshot(name))
            del self.snapshots[name]

    def switch_window(self):
        self.has_window = not self.has_window
        self.seconds = {}
        self.do(set_window(10 if self.has_window else 0, self.now_ms))

    def trim(self):
        trim(self.catalog, self.now_ms)

    def run_task(self, target):
        while self.do(AdvanceTask(target=target, now_ms=self.now_ms)) == Done():
            if self.draw.random() < 0.3:
                self.compare()

    def roll_back(self):
        if not self.snapshots:
            return
        name, undo = self.draw.choice(list(self.snapshots)), self.new_name()
        prefix = self.draw.choice(PREFIXES)
        fields = {"snapshot": name, "undo_snapshot": undo, "prefix": prefix, "now_ms": self.now_ms}
        self.do(StartRollback(access_key=ROOT, bucket="bucket", **fields))
        self.snapshots[undo] = self.state
        self.run_task("bucket")
        self.state = {key: etag for key, etag in self.state.items() if not key.startswith(prefix)}
        self.state |= entries_of(self.snapshots[name], prefix, "")

    def fork(self):
        if not self.snapshots:
            return
        name, target = self.draw.choice(list(self.snapshots)), self.new_name()
        fields = {"snapshot": name, "target": target, "now_ms": self.now_ms}
        self.do(StartFork(access_key=ROOT, bucket="bucket", **fields))
        self.run_task(target)
        with self.catalog.store.view() as view:
            self.compare_listing(view, view.bucket(target).bucket_id, None, self.snapshots[name])

    def compare(self):
        with self.catalog.store.view() as view:
            self.compare_listing(view, BUCKET_ID, view.bucket("bucket").switch, self.state)
            for name in self.some(self.snapshots):
                switch = Switch("", number_of(view, name))
                self.compare_listing(view, BUCKET_ID, switch, self.snapshots[name])
                self.compare_diff(view, name, None)
                self.compare_diff(view, name, self.draw.choice(list(self.snapshots)))

    def compare_listing(self, view, bucket_id, switch, state):
        query = {"prefix": self.draw.choice(PREFIXES), "delimiter": self.draw.choice(["", "", "/"])}
        found, after, limit = [], "", self.draw.choice([2, 1000])
        while after is not None:
            page = view.list_keys(bucket_id, **query, after=after, limit=limit, switch=switch)
            entries = [(listed.key, listed.etag) for listed in page.objects]
            entries += [(prefix, None) for prefix in page.common_prefixes]
            assert entries or not page.truncated
            found += sorted(entries)
            after = page.last if page.truncated else None
        assert found == entries_of(state, **query), "P29"

    def compare_diff(self, view, old, new):
        numbers = number_of(view, old), new and number_of(view, new)
        found, cursor, limit = [], b"", self.draw.choice([2, 1000])
        while cursor is not None:
            bucket = view.bucket("bucket")
            page, cursor = reads.diff(view, bucket, *numbers, cursor=cursor, limit=limit)
            found += [(key, *(side and side.etag for side in sides)) for key, *sides in page]
        before, after = self.snapshots[old], self.snapshots.get(new, self.state)
        rows = [(key, before.get(key), after.get(key)) for key in sorted(before | after)]
        assert sorted(found) == [row for row in rows if row[1] != row[2]], "P29"


def run_history(directory, seed):
    with small_batches(), open_catalog(directory) as catalog:
        history = History(catalog, seed)
        history.do(RaiseLevel(level=LEVEL_TRUSTED_TIME))
        if seed % 3 == 0:
            history.do(
                SetVersioning(access_key=ROOT, bucket="bucket", versioning=Versioning.ENABLED)
            )
        kinds = history.draw.choices(list(WEIGHTS), list(WEIGHTS.values()), k=50)
        for kind in ("write", *["switch_window"] * (seed % 2), "snapshot", *kinds[: seed % 10]):
            history.step(kind)
        history.do(RaiseLevel(level=LEVEL_SAFE_DEFAULTS))
        for kind in kinds[seed % 10 :]:
            history.step(kind)
        catalog.check()
        while history.snapshots:
            history.drop_snapshot()
        history.do(set_window(0, history.now_ms))
        history.trim()
        assert_no_history(catalog)


def run_histories(directory, seeds):
    with patch.object(log_blocks, "cursor_after", wraps=log_blocks.cursor_after) as skips:
        for seed in seeds:
            (directory / str(seed)).mkdir()
            run_history(directory / str(seed), seed)
    assert skips.called, "no block was skipped"


@pytest.mark.timeout(240)
def test_skipping_temporary_keys_changes_no_answer(tmp_path):
    """P29, P30."""
    run_histories(tmp_path, range(12))


@pytest.mark.long
@pytest.mark.timeout(900)
def test_skipping_changes_no_answer_in_many_more_histories(tmp_path):
    run_histories(tmp_path, range(12, 200))
