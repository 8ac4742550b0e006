"""The catalog of a mirror's target: what it refuses, adopts and hands over at a promotion."""

from contextlib import closing
from copy import replace

import pytest

from sos.catalog.rules.history import task_steps
from sos.catalog.rules.history.reads import find_snapshot
from sos.catalog.rules.mirror.settings import basis_of
from sos.catalog.schema.buckets.lifecycle import pack_rules
from sos.catalog.schema.buckets.object_lock import pack_retention
from sos.catalog.schema.commands import (
    AdoptMasterKey,
    CreateUpload,
    DeleteBucket,
    DeleteEntry,
    DeleteImported,
    DeleteObjects,
    DueVersion,
    Expire,
    ListedPart,
    PartsContent,
    PutBucketSetting,
    PutObjectTags,
    RaiseLevel,
    SetDefaultEncryption,
    SetVersioning,
    UploadPart,
)
from sos.catalog.schema.mirroring.mirror_tables import LEFTOVERS, MIRRORS
from sos.catalog.schema.mirroring.mirrors import (
    AddMirror,
    ChangeMirror,
    EndMirror,
    Handover,
    MirrorAccess,
    ReportMirror,
)
from sos.catalog.schema.model import (
    BOUND_POLICY_START,
    BucketSetting,
    LockMode,
    ObjectLock,
    Stored,
    Versioning,
)
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.security.signers import operator_id
from sos.catalog.schema.snapshots.bucket_tasks import StartFork, StartRollback
from sos.service.catalog_access.lookups import Lookups
from sos.shared.lifecycle_rule import DAY_MS, LifecycleRule
from sos.shared.mirrors import ALL_BUCKETS
from tests.support.catalog import master_keys
from tests.support.catalog.integrity import audit_after, last_row
from tests.support.catalog.tasks import (
    LOCK,
    OWN,
    PROTECTING,
    configure,
    finish,
    record_of,
    sizes,
    versions,
)
from tests.support.samples.catalog import (
    MD5,
    PLAIN,
    create_bucket,
    delete,
    inline_body,
    put,
    put_key,
    transact,
)
from tests.support.samples.history import create_snapshot, set_window
from tests.support.samples.mirrors import (
    ADOPT,
    PROMOTE,
    SOURCE,
    Target,
    copy_object,
    identity,
    imported,
    shared,
)
from tests.support.samples.uploads import CRC, NOW, open_catalog

THREE = {"a": 1, "b": 2, "c": 3}
EXPIRY = pack_rules([LifecycleRule(name="all", is_enabled=True, days=1)])
EXPIRY_TIME_MS = NOW + 9 * DAY_MS


@pytest.fixture
def catalog(tmp_path, monkeypatch):
    monkeypatch.setattr(task_steps, "STEP_ROWS_MAX", 2)
    with open_catalog(tmp_path) as opened:
        yield opened


@pytest.fixture
def target(catalog):
    catalog.do(DeleteBucket(**OWN))
    assert catalog.do(replace(ADOPT, adopts=False)) == Done()
    return Target(catalog)


def expire(catalog, key):
    due = DueVersion(key, 0, None)
    catalog.do(Expire(bucket="bucket", now_ms=EXPIRY_TIME_MS, versions=(due,), uploads=()))


def test_mirror_refuses_every_write_until_it_is_removed(catalog, target):
    target.copy(THREE)
    catalog.do(create_snapshot("own"))
    deletion = DeleteImported(bucket="bucket", key="a", version=0, origin=identity(1), now_ms=NOW)
    for command in (
        put("new"),
        delete("a"),
        copy_object("bucket", "bucket"),
        transact(put_key("new")),
        imported("bucket", "new", 9, None),
        deletion,
        DeleteObjects(**OWN, entries=(DeleteEntry(key="a"),)),
        PutObjectTags(**OWN, key="a", version=None, tags=()),
        CreateUpload(**OWN, key="a", random=bytes(8), initiated_ms=NOW, headers=PLAIN),
        StartRollback(**OWN, snapshot="own", undo_snapshot="undo", now_ms=NOW),
        SetVersioning(**OWN, versioning=Versioning.ENABLED),
        PutBucketSetting(**OWN, setting=BucketSetting.LIFECYCLE, document=EXPIRY),
        DeleteBucket(**OWN),
    ):
        assert catalog.do(command) is Rejection.BUCKET_IS_MIRROR, command
    assert configure(catalog, BucketSetting.CORS, b"rules") == Done(existed=False)

    catalog.do(EndMirror(bucket="bucket"))
    assert catalog.do(deletion) is Rejection.WRITTEN_BY_CLIENT
    catalog.put("new", 4)
    assert sizes(catalog) == THREE | {"new": 4}


def test_clients_and_totals_do_not_see_a_staged_round(catalog, target):
    catalog.do(create_bucket("other"))
    target.begin()
    target.store("a", 1)

    assert catalog.do(put("a", bucket=target.staging)) is Rejection.NO_SUCH_BUCKET
    assert catalog.do(copy_object(target.staging, "other")) is Rejection.NO_SUCH_SOURCE_BUCKET
    with catalog.store.view() as view:
        assert Lookups().bucket(view, target.staging) is None
        assert [one.name for one in view.buckets()] == ["bucket", "other"]
        assert (view.counters().bucket_count, view.counters().object_count) == (2, 0)


def test_nothing_keeps_the_state_before_the_first_round(catalog, target):
    for command in (create_snapshot("own"), StartFork(**OWN, target="fork", now_ms=NOW), PROMOTE):
        assert catalog.do(command) is Rejection.MIRROR_INCOMPLETE
    target.now_ms += 5000
    target.copy(THREE)
    target.clean_up()

    early = create_snapshot("own", at_ms=NOW + 1000, now_ms=NOW + 9000)
    assert catalog.do(early) is Rejection.TIME_OUTSIDE_WINDOW
    history = catalog.bucket().history
    assert (history.window.keep_s, history.image_count, history.snapshot_count) == (86_400, 0, 0)


@pytest.mark.parametrize("event", ["replaced", "paused", "applying", "applied", "removed"])
def test_late_commands_change_nothing(catalog, target, event):
    late = target.beginning()
    target.begin()
    for key, size in THREE.items():
        target.store(key, size)
    {
        "replaced": Target(catalog).begin,
        "paused": lambda: catalog.do(ChangeMirror(bucket="bucket", is_paused=True)),
        "applying": target.commit,
        "applied": target.finish,
        "removed": lambda: catalog.do(EndMirror(bucket="bucket")),
    }[event]()

    assert target.store("late", 9) is Rejection.NO_SUCH_BUCKET
    assert target.stage(deleted=("a",)) is target.commit() is Rejection.ROUND_OUTDATED
    assert event == "replaced" or isinstance(catalog.do(late), Rejection)
    if event == "applying":
        assert catalog.do(PROMOTE) is Rejection.BUCKET_SWITCHING
    assert sizes(catalog) == (THREE if event == "applied" else {})


def test_another_or_an_earlier_source_opens_no_round(catalog, target):
    """P35."""
    target.copy(THREE, position=5)
    for change in ({"lineage": b"other"}, {"position": 4}):
        begin = target.beginning(**change)
        assert catalog.do(begin) is Rejection.SOURCE_DIVERGED
        report = ReportMirror(bucket="bucket", mirror_id=begin.mirror_id, base=begin.state)
        assert catalog.do(report) is Rejection.ROUND_OUTDATED


@pytest.mark.parametrize("added", [{"d": 4}, {"d": 1, "e": 1, "f": 2}])
def test_round_over_the_quota_stays_staged(catalog, target, added):
    target.copy(THREE)
    catalog.limit(size_bytes=9)
    target.copy(added)
    assert sizes(catalog) == THREE
    assert (target.record.round.refusal or target.commit()) is Rejection.QUOTA_EXCEEDED
    assert target.store("large", 6) is Rejection.QUOTA_EXCEEDED

    catalog.limit(size_bytes=10)
    target.finish()
    assert sizes(catalog) == THREE | added


def test_changes_are_staged_together_or_not_at_all(catalog, target):
    target.begin()
    catalog.do(imported(target.staging, "a", 6, inline_body(99)))
    target.finish()
    target.begin()
    assert target.stage(shared("b", 7), deleted=("a",), cursor=b"b") is Rejection.NO_SUCH_SOURCE_KEY
    assert target.record.round.cursor == b""
    assert target.stage(shared("a", 6, tags=(("k", "v"),))) == Done()
    catalog.do(SetDefaultEncryption(is_enabled=True))
    assert target.stage(shared("a", 6)) is Rejection.SOURCE_IN_CLEAR
    target.finish()
    assert record_of(catalog, "a").tags == (("k", "v"),)


def test_parts_outlive_their_round_unless_they_were_left_unfinished(catalog, target):
    catalog.do(set_window(0))
    target.begin()
    where = {"access_key": operator_id(""), "bucket": target.staging, "key": "a"}
    for _ in range(2):
        create = CreateUpload(**where, random=bytes(8), initiated_ms=NOW, headers=PLAIN)
        upload = catalog.do(create).upload
        part = {"number": 1, "md5": MD5, "modified_ms": NOW, "sent": None, "whole": CRC}
        catalog.do(UploadPart(**where, **part, upload=upload, body=catalog.body(5)))
    parts = PartsContent(
        upload=upload, parts=(ListedPart(number=1, etag=MD5.hex()),), checksum=None
    )
    target.store("a", 5, whole=None, in_parts=parts)
    for old, new in ("ab", "bc"):
        assert target.stage(shared(new, 5), deleted=(old,)) == Done()
        target.finish()
        target.clean_up()
        target.begin()
    assert (sizes(catalog), catalog.blobs()) == ({"c": 5}, 1)


def test_adoption_keeps_the_old_state_and_adds_versions_only_for_differences(catalog):
    catalog.do(SetVersioning(**OWN, versioning=Versioning.ENABLED))
    configure(catalog, BucketSetting.LIFECYCLE, EXPIRY)
    for key, size in THREE.items():
        catalog.put(key, size)
    before, same = versions(catalog), record_of(catalog, "a")
    assert catalog.do(replace(ADOPT, adopts=False)) is Rejection.BUCKET_ALREADY_OWNED_BY_YOU
    catalog.do(ADOPT)
    expire(catalog, "a")
    target = Target(catalog)
    target.begin()
    target.stage(shared("a", 1, keeps_body=True, modified_ms=same.modified_ms), deleted=("c",))
    target.store("b", 9)
    target.commit()
    while target.advance():
        assert versions(catalog) == before

    assert len(versions(catalog)) == len(before) + 2
    target.begin()
    assert target.stage(shared("copy", 1)) == Done()
    name = target.record.adopted_snapshot
    catalog.do(PROMOTE)
    expire(catalog, "a")  # The source has no such rule.
    assert sizes(catalog) == {"a": 1, "b": 9}
    with catalog.store.view() as view:
        bucket = view.bucket("bucket")
        kept = view.objects_at(bucket.bucket_id, find_snapshot(view, bucket, name).number)
        assert {key: record.size_bytes for key, record in kept} == THREE


def test_settings_and_locks_take_effect_at_the_promotion(catalog, target):
    carried = {BucketSetting.OBJECT_LOCK: pack_retention(None), BucketSetting.LIFECYCLE: EXPIRY}
    policy = BOUND_POLICY_START + b'{"arn":"id"}}'
    foreign = {BucketSetting.NOTIFICATION: b"hooks", BucketSetting.POLICY: policy}
    configure(catalog, BucketSetting.CORS, b"own")
    target.begin(settings=tuple((carried | foreign).items()))
    target.store("locked", 1, lock=ObjectLock(LockMode.COMPLIANCE, NOW + DAY_MS))
    target.store("old", 2)
    target.finish()
    expire(catalog, "old")
    assert "old" in sizes(catalog)

    catalog.do(PROMOTE)
    bucket = catalog.bucket()
    expire(catalog, "old")
    removal = replace(delete("locked"), version=0, modified_ms=NOW)
    assert catalog.do(replace(removal, access_epoch=bucket.access_epoch)) is Rejection.OBJECT_LOCKED
    assert (sizes(catalog), bucket.versioning) == ({"locked": 1}, Versioning.ENABLED)
    with catalog.store.view() as view:
        stored = {one for one in BucketSetting if view.setting(bucket.bucket_id, one)}
    assert stored == {*carried, BucketSetting.CORS}


@pytest.mark.parametrize(("end", "lock"), [(PROMOTE, LOCK), (EndMirror(bucket="bucket"), None)])
def test_rollback_of_an_emptied_mirror_restores_the_locks_that_it_enforces(
    catalog, target, end, lock
):
    settings = ((BucketSetting.OBJECT_LOCK, pack_retention(None)),)
    target.begin(settings=settings)
    target.store("locked", 1, lock=LOCK)
    target.finish()
    catalog.do(create_snapshot("good"))
    target.begin(settings=settings)
    target.stage(deleted=("locked",))
    target.finish()
    catalog.do(end)
    assert versions(catalog) == set()

    finish(catalog, replace(PROTECTING, access_epoch=catalog.bucket().access_epoch))

    assert record_of(catalog, "locked").lock == lock


def test_locks_of_a_removed_mirror_do_not_hold_up_lifecycle_rules(catalog, target):
    target.begin()
    target.store("a", 1, lock=ObjectLock(legal_hold=True))
    target.finish()
    catalog.do(EndMirror(bucket="bucket"))
    catalog.do(SetVersioning(**OWN, versioning=Versioning.ENABLED))
    rule = LifecycleRule(name="old", is_enabled=True, noncurrent_days=1)
    configure(catalog, BucketSetting.LIFECYCLE, pack_rules([rule]))
    catalog.put("a", 2)
    due = DueVersion("a", 0, 0)
    catalog.do(Expire(bucket="bucket", now_ms=EXPIRY_TIME_MS, versions=(due,), uploads=()))
    assert len(versions(catalog)) == 1


def test_all_does_not_bring_back_a_removed_mirror(catalog):
    follow = AddMirror(bucket="new", source=None, now_ms=NOW)
    assert catalog.do(follow) is Rejection.NO_SUCH_MIRROR
    catalog.do(AddMirror(bucket=ALL_BUCKETS, source=SOURCE, now_ms=NOW))
    assert catalog.do(follow) == Done()
    assert catalog.do(follow) is Rejection.MIRROR_EXISTS
    catalog.do(EndMirror(bucket="new"))
    assert catalog.do(follow) is Rejection.NO_SUCH_MIRROR
    assert isinstance(catalog.do(put("a", bucket="new")), Stored)


def test_rotation_covers_the_secret_and_a_round_that_ends_during_the_pass(tmp_path):
    catalog = master_keys.Catalog(tmp_path / "catalog")
    with closing(catalog.store):
        catalog.do(ADOPT)
        catalog.do(AdoptMasterKey(key_id=master_keys.OLD, replaces=""))
        catalog.finish()
        change = ChangeMirror(bucket="bucket", source=SOURCE)
        assert catalog.do(change) is Rejection.MASTER_KEY_NOT_IN_USE
        target = Target(catalog)
        target.begin()
        catalog.do(imported(target.staging, "a", 1, None, encryption=master_keys.encrypted(b"key")))
        catalog.rotate()
        batch = catalog.batch()
        target.finish()
        catalog.do(batch)
        catalog.finish()

        assert target.record.source.secret.key_id == master_keys.NEW
        assert record_of(catalog, "a").encryption == master_keys.encrypted(b"key", master_keys.NEW)


@pytest.mark.parametrize("table", [MIRRORS, LEFTOVERS])
def test_audit_names_a_missing_row(tmp_path, table):
    with open_catalog(tmp_path) as catalog:
        catalog.do(ADOPT)
        Target(catalog).copy(THREE)
    found = audit_after(tmp_path / "catalog" / "1", lambda t: t.pop(last_row(t, table.prefix)[0]))
    assert "the list of mirrors" in "".join(found)


@pytest.mark.parametrize("is_stopped", [False, True])
def test_stopped_mirror_keeps_what_was_deleted_before_its_source_bucket(
    catalog, target, is_stopped
):
    target.copy(THREE)
    target.now_ms += 10_000
    target.begin()
    target.stage(deleted=tuple(THREE))
    target.finish()
    mirror_id = target.record.mirror_id
    catalog.do(ReportMirror(bucket="bucket", mirror_id=mirror_id, is_stopped=is_stopped))
    target.now_ms += 29 * DAY_MS
    catalog.do(PROMOTE)
    target.clean_up()

    with catalog.store.view() as view:
        epoch = view.bucket("bucket").access_epoch
    catalog.do(create_snapshot("whole", now_ms=target.now_ms, at_ms=NOW + 5000, access_epoch=epoch))

    with catalog.store.view() as view:
        bucket = view.bucket("bucket")
        found = find_snapshot(view, bucket, "whole")
        kept = view.objects_at(bucket.bucket_id, found.number) if found else ()
        assert {key: one.size_bytes for key, one in kept} == (THREE if is_stopped else {})


def adopted_with(catalog, lock):
    """Return a versioned mirror with one object and an open round."""
    catalog.do(SetVersioning(**OWN, versioning=Versioning.ENABLED))
    catalog.do(ADOPT)
    target = Target(catalog)
    target.begin()
    target.store("a", 5, lock=lock)
    target.finish()
    target.begin()
    return target


@pytest.mark.parametrize(("level", "is_in_place"), [(14, False), (15, True)])
def test_new_tags_and_a_released_hold_need_no_second_version(catalog, level, is_in_place):
    catalog.do(RaiseLevel(level=level))
    target = adopted_with(catalog, ObjectLock(legal_hold=True))
    catalog.limit(size_bytes=5)
    news = {"tags": (("k", "v"),), "lock": ObjectLock(legal_hold=False)}
    target.stage(shared("a", 5, keeps_body=True, **news))

    assert target.commit() == (Done() if is_in_place else Rejection.QUOTA_EXCEEDED)
    record = record_of(catalog, "a")
    assert ({"tags": record.tags, "lock": record.lock} == news) == is_in_place
    assert len(versions(catalog)) == 1


@pytest.mark.parametrize(
    ("lock", "identity_number"),
    [(ObjectLock(LockMode.COMPLIANCE, NOW + DAY_MS), 5), (ObjectLock(legal_hold=True), 6)],
    ids=["compliance", "hold-of-another-version"],
)
def test_source_cannot_lift_a_lock_that_it_does_not_control(catalog, lock, identity_number):
    catalog.do(RaiseLevel(level=15))
    target = adopted_with(catalog, lock)
    locked = record_of(catalog, "a").version
    target.stage(shared("a", identity_number, keeps_body=True))
    target.finish()
    with catalog.store.view() as view:
        assert view.version(view.bucket("bucket").bucket_id, "a", locked).lock == lock


@pytest.mark.parametrize("settings", [(), ((BucketSetting.POLICY, b"new"),)], ids=["same", "other"])
def test_a_handover_is_outdated_by_new_settings_but_not_by_new_objects(catalog, target, settings):
    target.copy(THREE)
    handover = Handover(basis=basis_of(catalog.bucket(), target.record))
    target.copy({"d": 4}, settings=settings)
    result = catalog.do(replace(PROMOTE, handover=handover))
    assert result == (Rejection.ROUND_OUTDATED if settings else Done())


@pytest.mark.parametrize(
    ("level", "chosen", "inherited"),
    [(14, None, None), (15, None, MirrorAccess.SOURCE), (15, MirrorAccess.OWN, MirrorAccess.OWN)],
)
def test_a_mirror_that_all_discovers_follows_the_source_s_denies(catalog, level, chosen, inherited):
    catalog.do(AddMirror(bucket=ALL_BUCKETS, source=SOURCE, now_ms=NOW, access=chosen))
    catalog.do(RaiseLevel(level=level))
    catalog.do(replace(ADOPT, source=None))
    assert Target(catalog).record.access is inherited
