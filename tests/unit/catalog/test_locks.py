"""Object lock in the state machine: retention, legal holds and bypasses."""

from collections.abc import Iterator
from copy import replace
from pathlib import Path

import pytest

from sos.catalog.schema.buckets.lifecycle import pack_rules
from sos.catalog.schema.buckets.object_lock import (
    DefaultRetention,
    pack_retention,
    unpack_retention,
)
from sos.catalog.schema.commands import (
    Command,
    CompleteUpload,
    CreateUpload,
    DeleteEntry,
    DeleteObject,
    DeleteObjects,
    DueVersion,
    Expire,
    ListedPart,
    PutBucketSetting,
    PutObjectLock,
    SetVersioning,
    UploadPart,
)
from sos.catalog.schema.model import (
    BucketSetting,
    LockMode,
    ObjectLock,
    Stored,
    Versioning,
    VersionNumber,
)
from sos.catalog.schema.results import Deleted, DeletedMany, Done, Rejection, Result, UploadCreated
from sos.catalog.store.catalog_store import CatalogStore
from sos.shared.lifecycle_rule import DAY_MS, LifecycleRule
from tests.support.samples.catalog import (
    CHECKSUM,
    MD5,
    PLAIN,
    ROOT,
    Log,
    create_bucket,
    formation,
    put,
    run,
)

NOW = 1_760_000_000_000
HOUR = 3_600_000
GOVERNANCE, COMPLIANCE = LockMode.GOVERNANCE, LockMode.COMPLIANCE


class Harness:
    """A bucket with object lock."""

    def __init__(self, path: Path) -> None:
        self.store, self.log = CatalogStore.create(path, formation()), Log()
        self.do(create_bucket())
        self.state(Versioning.ENABLED)
        assert self.set_default(None) == Done(existed=False)

    def do(self, command: Command) -> Result:
        return run(self.store, self.log, command)[0]

    def state(self, state: Versioning) -> Result:
        return self.do(SetVersioning(access_key=ROOT, bucket="bucket", versioning=state))

    def set_default(self, default: DefaultRetention | None) -> Result:
        return self.do(
            PutBucketSetting(
                access_key=ROOT,
                bucket="bucket",
                setting=BucketSetting.OBJECT_LOCK,
                document=pack_retention(default),
            )
        )

    def put(self, lock: ObjectLock | None = None) -> VersionNumber:
        result = self.do(replace(put("k"), modified_ms=NOW, lock=lock))
        assert isinstance(result, Stored)
        assert result.version is not None
        return result.version

    def delete(
        self, version: VersionNumber | None, now_ms: int = NOW, *, bypasses: bool = False
    ) -> Result:
        return self.do(
            DeleteObject(
                access_key=ROOT,
                bucket="bucket",
                key="k",
                version=version,
                modified_ms=now_ms,
                bypasses=bypasses,
            )
        )

    def retain(
        self, mode: LockMode | None, until_ms: int, *, bypasses: bool = False, now_ms: int = NOW
    ) -> Result:
        return self.do(
            PutObjectLock(
                access_key=ROOT,
                bucket="bucket",
                key="k",
                now_ms=now_ms,
                mode=mode,
                until_ms=until_ms,
                bypasses=bypasses,
            )
        )

    def hold(self, is_on: bool) -> Result:
        return self.do(
            PutObjectLock(access_key=ROOT, bucket="bucket", key="k", now_ms=NOW, legal_hold=is_on)
        )

    def lock(self, key: str = "k") -> ObjectLock | None:
        with self.store.view() as view:
            bucket = view.bucket("bucket")
            assert bucket is not None
            record = view.object(bucket.bucket_id, key)
            assert record is not None
            assert view.list_keys(bucket.bucket_id, limit=9).objects[0].key == key
            return record.lock


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[Harness]:
    harness = Harness(tmp_path / "catalog")
    yield harness
    harness.store.close()


@pytest.mark.parametrize("mode", LockMode)
def test_a_retained_version_stays_until_its_time(harness: Harness, mode: LockMode) -> None:
    """Only GOVERNANCE can be bypassed. A delete marker can always be added."""
    version = harness.put(ObjectLock(mode, NOW + HOUR))
    other = harness.put()
    assert harness.delete(version) is Rejection.OBJECT_LOCKED
    assert harness.delete(version, now_ms=0) is Rejection.DELETE_NEEDS_TIME
    entries = (DeleteEntry(key="k", version=version), DeleteEntry(key="k", version=other))
    many = DeleteObjects(access_key=ROOT, bucket="bucket", entries=entries, modified_ms=NOW)
    assert harness.do(many) == DeletedMany(
        outcomes=(Rejection.OBJECT_LOCKED, Deleted(version=other, is_marker=False))
    )
    marker = harness.delete(None)
    assert isinstance(marker, Deleted)
    assert marker.is_marker
    lifted = harness.delete(version, bypasses=True)
    if mode is COMPLIANCE:
        assert lifted is Rejection.OBJECT_LOCKED
        lifted = harness.delete(version, NOW + HOUR)
    assert lifted == Deleted(version=version, is_marker=False)


@pytest.mark.parametrize(
    ("mode", "later", "shorter", "other", "none"),
    [(GOVERNANCE, True, False, False, False), (COMPLIANCE, True, False, False, False)],
)
def test_retention_only_grows(
    harness: Harness, mode: LockMode, later: bool, shorter: bool, other: bool, none: bool
) -> None:
    """A retention can only be extended in its own mode, unless GOVERNANCE is bypassed."""
    harness.put()
    assert harness.lock() is None
    assert harness.retain(mode, NOW) is Rejection.RETENTION_IN_THE_PAST
    assert isinstance(harness.retain(mode, NOW + 2 * HOUR), Stored)
    another = COMPLIANCE if mode is GOVERNANCE else GOVERNANCE
    steps = ((mode, 3, later), (mode, 1, shorter), (another, 9, other), (None, 0, none))
    for kind, hours, is_allowed in steps:
        result = harness.retain(kind, NOW + hours * HOUR if kind else 0)
        assert isinstance(result, Stored) is is_allowed, (kind, hours)
    assert harness.lock() == ObjectLock(mode, NOW + 3 * HOUR)
    lifted = harness.retain(None, 0, bypasses=True)
    assert isinstance(lifted, Stored) is (mode is GOVERNANCE)
    assert isinstance(harness.retain(GOVERNANCE, NOW + 9 * HOUR, now_ms=NOW + 4 * HOUR), Stored)


def test_a_legal_hold_has_no_end(harness: Harness) -> None:
    """A legal hold is independent of retention, and lasts until it is removed."""
    version = harness.put()
    assert isinstance(harness.hold(True), Stored)
    assert harness.delete(version, NOW + 1000 * DAY_MS, bypasses=True) is Rejection.OBJECT_LOCKED
    assert isinstance(harness.retain(GOVERNANCE, NOW + HOUR), Stored)
    assert harness.lock() == ObjectLock(GOVERNANCE, NOW + HOUR, legal_hold=True)
    assert isinstance(harness.hold(False), Stored)
    assert harness.lock() == ObjectLock(GOVERNANCE, NOW + HOUR, legal_hold=False)
    assert isinstance(harness.delete(version, NOW + HOUR), Deleted)


def test_new_versions_get_the_default(harness: Harness) -> None:
    """The default applies to plain and multipart objects without a retention, but not to
    markers.
    """
    harness.set_default(DefaultRetention(COMPLIANCE, 2, 0))
    harness.put()
    assert harness.lock() == ObjectLock(COMPLIANCE, NOW + 2 * DAY_MS)
    harness.put(ObjectLock(GOVERNANCE, NOW + HOUR))
    assert harness.lock() == ObjectLock(GOVERNANCE, NOW + HOUR)
    harness.put(ObjectLock(legal_hold=True))
    assert harness.lock() == ObjectLock(COMPLIANCE, NOW + 2 * DAY_MS, legal_hold=True)
    marker = harness.delete(None)
    assert isinstance(marker, Deleted)
    assert harness.delete(marker.version) == marker

    hold = ObjectLock(legal_hold=False)
    create = CreateUpload(
        access_key=ROOT,
        bucket="bucket",
        key="a",
        random=b"rrrrrrrr",
        initiated_ms=NOW,
        headers=PLAIN,
        lock=hold,
    )
    created = harness.do(create)
    assert isinstance(created, UploadCreated)
    upload = created.upload
    part = UploadPart(
        access_key=ROOT,
        bucket="bucket",
        key="a",
        upload=upload,
        number=1,
        body=None,
        md5=MD5,
        modified_ms=NOW,
        sent=None,
        whole=CHECKSUM,
    )
    assert isinstance(harness.do(part), Stored)
    parts = (ListedPart(number=1, etag=MD5.hex()),)
    done = harness.do(
        CompleteUpload(
            access_key=ROOT,
            bucket="bucket",
            key="a",
            upload=upload,
            parts=parts,
            modified_ms=NOW + HOUR,
        )
    )
    assert isinstance(done, Stored)
    assert harness.lock("a") == ObjectLock(COMPLIANCE, NOW + HOUR + 2 * DAY_MS, legal_hold=False)


def test_lifecycle_rules_leave_locked_versions(harness: Harness) -> None:
    """A lifecycle rule waits until the retention ends."""
    old = harness.put(ObjectLock(GOVERNANCE, NOW + 9 * DAY_MS))
    harness.put()
    rule = LifecycleRule(name="r", is_enabled=True, noncurrent_days=1)
    setting = BucketSetting.LIFECYCLE
    harness.do(
        PutBucketSetting(
            access_key=ROOT, bucket="bucket", setting=setting, document=pack_rules((rule,))
        )
    )
    for days, is_done in ((5, False), (10, True)):
        due = (DueVersion("k", 0, old),)
        result = harness.do(Expire(bucket="bucket", now_ms=NOW + days * DAY_MS, versions=due))
        assert result == Done(existed=is_done)


def test_a_bucket_keeps_its_lock_and_its_versions(harness: Harness) -> None:
    """Versioning cannot be suspended. An unversioned bucket and its objects cannot be locked."""
    assert harness.state(Versioning.SUSPENDED) is Rejection.BUCKET_STATE
    harness.do(create_bucket("plain"))
    setting = BucketSetting.OBJECT_LOCK
    for bucket, document in (("plain", pack_retention(None)), ("bucket", None)):
        command = PutBucketSetting(
            access_key=ROOT, bucket=bucket, setting=setting, document=document
        )
        assert harness.do(command) is Rejection.BUCKET_STATE
    locked = replace(put("k", bucket="plain"), lock=ObjectLock(legal_hold=True))
    assert harness.do(locked) is Rejection.BUCKET_WITHOUT_LOCK
    past = replace(put("k"), modified_ms=NOW, lock=ObjectLock(GOVERNANCE, NOW - 1))
    assert harness.do(past) is Rejection.RETENTION_IN_THE_PAST


def test_a_default_ends_at_a_time_that_a_row_can_hold(harness: Harness) -> None:
    """No time in a command may yield an undecodable row, which would corrupt every node."""
    last_ms = (1 << 63) - 1
    harness.set_default(DefaultRetention(COMPLIANCE, 2, 0))

    harness.do(replace(put("k"), modified_ms=last_ms))

    assert harness.lock() == ObjectLock(COMPLIANCE, last_ms)


def test_other_bytes_are_no_default() -> None:
    """Apply reads the document and must not fail on it."""
    default = DefaultRetention(GOVERNANCE, 0, 3)
    assert unpack_retention(pack_retention(default)) == default
    data = pack_retention(default)
    for at in range(len(data)):
        unpack_retention(data[:at] + bytes([data[at] ^ 0x55]) + data[at + 1 :])
    assert unpack_retention(b"") is None
