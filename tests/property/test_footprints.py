"""P8: a command with a footprint changes no answer to a GET or HEAD of any other key.

The real reader and the real authorization compute the answers before and after each command. The
rows that all keys depend on are compared too, so a table is protected unless it is listed here.
"""

import asyncio
import random
from collections import Counter
from contextlib import closing
from copy import replace
from functools import cache
from itertools import product
from unittest.mock import patch

import pytest

from sos.base.errors import NotAllowed
from sos.base.features import LEVEL
from sos.catalog.rules.objects import multipart
from sos.catalog.rules.objects.versions import has_lock
from sos.catalog.schema import commands as c
from sos.catalog.schema import keys
from sos.catalog.schema.extents import extents_of
from sos.catalog.schema.footprints import FOOTPRINTS, changed_keys, no_keys
from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.model import NULL_VERSION, BucketSetting
from sos.catalog.schema.replicas.drops import DropReplicas
from sos.catalog.schema.replicas.erasure import EncodeBlob
from sos.catalog.schema.results import Done, Rejection, TransactionRefused
from sos.catalog.schema.security.identities import ChangeIdentities
from sos.catalog.schema.snapshots.bucket_tasks import AdvanceTask
from sos.catalog.schema.transaction import Transact
from sos.catalog.store.catalog_store import CatalogStore
from sos.s3.access.authorize import RequestAuthorization
from sos.s3.access.buckets.rules_cache import RulesCache
from sos.s3.access.evaluation import SharedState
from sos.s3.auth.caller import ANONYMOUS_CALLER
from sos.s3.auth.callers import Callers
from sos.service.catalog_access.client import CatalogClient
from sos.service.catalog_access.session import SessionFactory
from sos.service.objects.parts import find_segments, segment_of
from sos.service.objects.reader import ObjectReader
from sos.service.objects.requests import ObjectRef
from sos.service.replicas.peers import MemberAddresses
from sos.shared.since import field_defaults, field_levels
from tests.support.catalog.random_commands import BUCKETS, GENERATORS, KEYS, MEMBERS, RandomCommands
from tests.support.clock import ManualClock
from tests.support.node_sim.workloads.users import FakeClient
from tests.support.s3.endpoint import DirectLink, StoreViews
from tests.support.s3.requests import find_operation, make_head
from tests.support.samples.catalog import ROOT, Log, create_bucket, formation
from tests.support.samples.identities import KEY
from tests.support.samples.small_batches import small_batches
from tests.support.samples.uploads import Catalog
from tests.support.seeds import seed_of

_CATALOGS = 8
_COMMANDS_PER_CATALOG = 200
# A command with a footprint may write these tables. ``Reads`` compares what a GET takes from them.
_WRITABLE_TABLES = {
    *("meta", "members", "requests", "requests_of_entry", "digests", "trusted_time"),
    *("invocations", "invocations_by_expiry", "buckets", "bucket_settings", "mirrors"),
    *("objects", "objects_deep", "versions", "inline_bodies", "manifests", "manifest_references"),
    *("uploads", "uploads_of", "uploads_of_deep", "parts", "finished_uploads", "releasing"),
    *("upload_part_bytes", "bucket_part_bytes", "lifecycle_scans", "backups"),
    *("blobs", "owed", "forgotten", "tombstones", "dropped", "drop_progress", "rebalance_pass"),
    *("holder_index", "holder_sets", "blobs_by_holders", "encodable", "encodable_blobs"),
    *("age_marks", "feeds", "events", "deliveries", "mirror_leases", "mirror_bodies"),
    *("history_images", "history_log", "history_last_tags", "history_keys", "history_keys_deep"),
    *("history_blocks", "history_marks", "history_trims", "histories"),
    *("bucket_snapshots", "bucket_snapshot_order"),
}
_SHOWN_SETTINGS = [setting for setting in BucketSetting if setting is not BucketSetting.CHANGES]


class Reads:
    """Everything that a GET or HEAD can learn from one state of the catalog.

    ``answers`` and ``files`` have an item for each key. ``shared`` is what all keys depend on.
    Buckets with object lock are left out, because their reads wait for every command.
    """

    def __init__(self, store):
        link = DirectLink(store)
        self._sessions = SessionFactory(CatalogClient(link, StoreViews(store)))
        self._reader = ObjectReader(
            members=MemberAddresses(link), blobs=None, long_reads=None, keys=None, encryption=None
        )
        clock = ManualClock()
        self._access = SharedState(FakeClient(), clock, RulesCache(), Callers(clock=clock))
        self.answers = {}
        self.files = {}
        self.shared = {}

    async def collect(self):
        peek = self._sessions.catalog.peek
        peek(self._collect_shared)
        user = peek(lambda view: self._access.callers.find_key(view, KEY.access_key))
        for name, key in product(BUCKETS, KEYS):
            bucket = peek(lambda view, name=name: view.bucket(name))
            if bucket is not None and has_lock(bucket):
                continue
            self.files[name, key] = set()
            versions = peek(lambda view, bucket=bucket, key=key: _versions(view, bucket, key))
            self.answers[name, key] = [
                *[await self._read(name, key, version) for version in versions],
                await self._read_as(user, "REST-HEADER", name, key),
                await self._read_as(ANONYMOUS_CALLER, "", name, key),
            ]
        return self

    def _collect_shared(self, view):
        self.shared["cluster"] = view.formation(), view.level(), view.members()
        for number, table in keys.TABLES.items():
            if table.name not in _WRITABLE_TABLES:
                self.shared[table.name] = list(view.scan_rows(bytes([number]), bytes([number])))
        for name in BUCKETS:
            bucket = view.bucket(name)
            mirror = view.get(MIRRORS, name)
            self.shared[f"the settings of {name}"] = bucket and (
                (bucket.bucket_id, bucket.owner, bucket.access_epoch),
                (bucket.versioning, bucket.switch, bucket.is_mirror),
                [(bucket.has(one), view.setting(bucket.bucket_id, one)) for one in _SHOWN_SETTINGS],
                mirror and replace(mirror, contact_ms=0),
            )

    async def _read(self, bucket, key, version):
        session = self._sessions.internal()
        target = ObjectRef(ROOT, bucket, key, version)
        found = await self._reader.find(session, target, with_body=True, part_number=1)
        if isinstance(found, Rejection):
            return found
        content = []
        for segment in session.peek(lambda view: _segments(view, found.record)):
            blob = segment.blob
            content.append(replace(segment, blob=blob and (blob.blob, blob.size_bytes, blob.crc64)))
            if blob is not None:
                files = [(blob.blob, node) for node in blob.holders]
                files += [(fragment.blob, fragment.holder) for fragment in blob.fragments]
                self.files[bucket, key].update(file for file in files if file[1] in MEMBERS)
        return found, content

    async def _read_as(self, caller, auth_type, bucket, key):
        operation, head = _request(bucket, key)
        access = RequestAuthorization(
            self._access, caller, operation, head, FakeClient(), auth_type
        )
        session = self._sessions.for_request(access)
        target = ObjectRef(caller.service_id, bucket, key)
        try:
            found = await self._reader.find(session, target, with_body=False)
        except NotAllowed:
            return "denied"
        return found if isinstance(found, Rejection) else access.may_disclose_tags(found.record)


@cache
def _request(bucket, key):
    path = f"/{bucket}/{key}"
    return find_operation("GET", path, {}), make_head("GET", path, {})


def _versions(view, bucket, key):
    if bucket is None or (current := view.visible_object(bucket, key)) is None:
        return [None, NULL_VERSION]
    older = view.older_versions(bucket.bucket_id, key)
    return [None, NULL_VERSION, current.version, *(record.version for record in older)]


def _segments(view, record):
    if record.manifest is None:
        return [segment_of(view, extent) for extent in extents_of(record)]
    manifest = view.manifest(record.manifest)
    segments = find_segments(view, record.manifest, manifest, 0, record.size_bytes)
    assert segments is not None, "P8: an object has lost its parts"
    return segments


def _compare(before, after, footprint, command):
    for name, rows in before.shared.items():
        assert after.shared[name] == rows, f"P8: {command} changes {name}"
    for target in before.answers.keys() - set(footprint):
        is_same = after.answers[target] == before.answers[target]
        assert is_same, f"P8: {command} changes the answer for {target}"
        assert after.files[target] >= before.files[target], f"P8: {command} unlists a file"


async def _check_catalog(path, seed, checked):
    """Apply random commands. Count in ``checked`` the effective ones, and their later fields."""
    with closing(CatalogStore.create(path, replace(formation(), level=LEVEL))) as store:
        catalog = Catalog(store, Log())
        catalog.do(create_bucket())
        commands = RandomCommands(catalog, random.Random(seed))
        before = None
        for _ in range(_COMMANDS_PER_CATALOG):
            command = commands.draw()
            footprint = () if command is None else changed_keys(command)
            if footprint is not None:
                before = before or await Reads(store).collect()
            if command is None:  # Even an empty entry does a step of the deferred work.
                store.apply([catalog.log.payload(b"")])
            else:
                result = catalog.do(command)
                commands.note(command, result)
                if footprint is not None and _had_effect(result):
                    checked.update([type(command), *_later_fields_in_use(command)])
            after = None if footprint is None else await Reads(store).collect()
            if after is not None:
                _compare(before, after, footprint, command)
            before = after


def _had_effect(result):
    return not isinstance(result, Rejection | TransactionRefused) and result != Done(existed=False)


def _later_fields_in_use(command):
    cls = type(command)
    defaults = field_defaults(cls)
    return [(cls, name) for name in field_levels(cls) if getattr(command, name) != defaults[name]]


def _check_catalogs(directory, seeds):
    checked = Counter()
    with small_batches(), patch.object(multipart, "PART_BYTES_MIN", 0):
        for seed in seeds:
            asyncio.run(_check_catalog(directory / str(seed), seed, checked))
    return checked


def test_every_command_with_a_footprint_has_a_generator():
    assert [cls.__name__ for cls in FOOTPRINTS if cls not in GENERATORS] == []


def test_no_command_changes_an_answer_outside_its_footprint(tmp_path):
    """P8. The seeds are fixed, because each command and later field must take effect in them."""
    checked = _check_catalogs(tmp_path, range(_CATALOGS))

    later_fields = [(cls, name) for cls in FOOTPRINTS for name in field_levels(cls)]
    assert [case for case in (*FOOTPRINTS, *later_fields) if not checked[case]] == []


def test_footprints_hold_for_any_seed(tmp_path):
    _check_catalogs(tmp_path, [seed_of(_CATALOGS + case) for case in range(2)])


_WRONG_FOOTPRINTS = {
    "put without its key": (c.PutObject, no_keys),
    "completion without its key": (c.CompleteUpload, no_keys),
    "copy with its source": (c.CopyObject, lambda copy: [(copy.source_bucket, copy.source_key)]),
    "copy in its source's bucket": (c.CopyObject, lambda copy: [(copy.source_bucket, copy.key)]),
    "move without its source": (
        Transact,
        lambda command: [(command.bucket, operation.key) for operation in command.operations],
    ),
    "wrapper of anything": (c.Idempotent, lambda command: changed_keys(command.write) or ()),
    "expiry": (c.Expire, no_keys),
    "lost replica": (c.ReportHolders, no_keys),
    "dropped replica": (DropReplicas, no_keys),
    "encoding": (EncodeBlob, no_keys),
    "bucket setting": (c.PutBucketSetting, no_keys),
    "user's policy": (ChangeIdentities, no_keys),
    "step of a rollback": (AdvanceTask, no_keys),
}


@pytest.mark.parametrize("name", _WRONG_FOOTPRINTS)
def test_wrong_footprint_is_found(tmp_path, name):
    cls, wrong = _WRONG_FOOTPRINTS[name]
    with (
        patch.dict(FOOTPRINTS, {cls: wrong}),
        pytest.raises(AssertionError, match=f"P8: .*{cls.__name__}"),
    ):
        _check_catalogs(tmp_path, range(_CATALOGS))
