"""Rollbacks, forks and schedules, observed after each of their steps."""

import itertools
from copy import replace

import pytest

from sos.base.features import LEVEL_SAFE_DEFAULTS, LEVEL_TEAMS, LEVEL_TRUSTED_TIME
from sos.catalog.rules.history import schedules, task_steps, tasks
from sos.catalog.rules.history.reads import find_snapshot, histories, snapshots_of
from sos.catalog.rules.task_state import running_tasks
from sos.catalog.schema.backups import LifecyclePause, PauseReason
from sos.catalog.schema.buckets.lifecycle import pack_rules
from sos.catalog.schema.buckets.object_lock import DefaultRetention, pack_retention
from sos.catalog.schema.buckets.website import Pin, SetWebsite, Website
from sos.catalog.schema.commands import (
    DeleteBucket,
    DeleteEntry,
    DeleteImported,
    DeleteObjects,
    DueVersion,
    Expire,
    Idempotent,
    PauseLifecycle,
    PutBucketSetting,
    PutObjectLock,
    PutObjectTags,
    RaiseLevel,
    ReportHolders,
    ResumeLifecycle,
    SetDefaultEncryption,
    SetVersioning,
)
from sos.catalog.schema.feed.changes import SetFeed
from sos.catalog.schema.feed.cursors import CursorExpired
from sos.catalog.schema.model import (
    BucketSetting,
    CopySourceCondition,
    LockMode,
    ObjectLock,
    Stored,
    Versioning,
)
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.snapshots.bucket_tasks import (
    TASK_KEPT_MS,
    AdvanceTask,
    CancelTask,
    LostObject,
    RunSchedule,
    SetSnapshotSchedule,
    StartFork,
    TaskEffect,
    TaskOptions,
    TaskPhase,
)
from sos.catalog.schema.snapshots.history import (
    CreateSnapshot,
    DeleteSnapshot,
    SetHistoryWindow,
    TrimHistory,
)
from sos.catalog.schema.transaction import CopyKey, KeyCondition
from sos.catalog.store.listing import list_versions
from sos.catalog.store.listing.changes import read_changes
from sos.catalog.store.listing.list_acls import AclPosition, list_acls
from sos.shared.lifecycle_rule import DAY_MS, LifecycleRule
from tests.support.catalog.tasks import (
    LOCK,
    OWN,
    PROTECTING,
    ROLLBACK,
    configure,
    finish,
    record_of,
    remove,
    sizes,
    snapshot,
    steps,
    task_of,
    versions,
)
from tests.support.samples.catalog import NODES, create_bucket, delete, put, put_key, transact
from tests.support.samples.uploads import NOW, open_catalog

FORK = StartFork(**OWN, target="fork", snapshot="good", now_ms=NOW + 5000)
LONG_KEY = "a/" + "x" * 900
GOOD = {"a/changed": 10, "a/same": 11, LONG_KEY: 12, "b/1": 13, "b/2": 14, "c": 15}
BAD = {"a/added": 21, "a/changed": 22, "a/same": 11}


@pytest.fixture
def catalog(tmp_path, monkeypatch):
    monkeypatch.setattr(task_steps, "STEP_ROWS_MAX", 2)
    with open_catalog(tmp_path) as opened:
        yield opened


def have_accident(catalog):
    """Store ``GOOD`` in the snapshot "good", and then change the bucket to ``BAD``."""
    versions = {key: catalog.put(key, size).version for key, size in GOOD.items()}
    snapshot(catalog, "good")
    catalog.put("a/changed", 20)
    snapshot(catalog, "between")
    remove(catalog, LONG_KEY)
    for key in ("b/1", "b/2", "c"):
        remove(catalog, key, version=versions[key])
    for key in ("a/added", "a/changed"):
        catalog.put(key, BAD[key])


def snapshot_names(catalog):
    with catalog.store.view() as view:
        return [one.name for one in snapshots_of(view, view.bucket("bucket").bucket_id)]


def bucket_names(catalog):
    with catalog.store.view() as view:
        return [one.name for one in view.buckets()]


def changes(catalog, cursor):
    with catalog.store.view() as view:
        return read_changes(view, view.bucket("bucket"), cursor)


def trim(catalog):
    with catalog.store.view() as view:
        owners = list(histories(view))
    for owner in owners:
        while catalog.do(TrimHistory(bucket_id=owner.bucket_id, now_ms=NOW)).existed:
            pass


def test_search_for_acls_passes_deleted_keys_during_a_rollback(catalog):
    have_accident(catalog)
    catalog.do(ROLLBACK)

    with catalog.store.view() as view:
        assert list_acls(view.transaction, view.bucket("bucket"), AclPosition(), 100) == ([], None)


@pytest.mark.parametrize("versioning", Versioning)
def test_readers_see_the_old_state_until_the_last_step(catalog, versioning, monkeypatch):
    monkeypatch.setattr(list_versions, "SLICE_SKIPS", 1)
    if versioning is not Versioning.NEVER:
        catalog.do(SetVersioning(**OWN, versioning=versioning))
    have_accident(catalog)
    before, folders = versions(catalog), versions(catalog, delimiter="/")
    started = catalog.do(ROLLBACK)

    for _ in steps(catalog):
        trim(catalog)
        assert sizes(catalog) == BAD
        assert versions(catalog) == versions(catalog, limit=1) == before
        assert versions(catalog, delimiter="/") == folders
        catalog.do(DeleteSnapshot(**OWN, name="between"))

    task = task_of(catalog, started)
    assert (task.phase, task.total, task.restored, task.deleted) == (TaskPhase.DONE, 6, 5, 1)
    assert sizes(catalog) == GOOD
    assert catalog.bucket().versioning is versioning
    if versioning is not Versioning.NEVER:
        assert {one[:3] for one in before} < {one[:3] for one in versions(catalog)}
    finish(catalog, replace(ROLLBACK, snapshot="undo", undo_snapshot="redo"))
    assert sizes(catalog) == BAD


def test_only_commands_that_touch_the_prefix_must_wait(catalog):
    have_accident(catalog)
    upload = catalog.create("a/parts")
    catalog.do(replace(ROLLBACK, prefix="a/"))
    retried = Idempotent(fingerprint=bytes(32), now_ms=NOW, write=put("a/new"))
    exists = KeyCondition("a/same", CopySourceCondition(if_match=("*",)))

    for command in (
        retried,
        delete("a/same"),
        DeleteObjects(**OWN, entries=(DeleteEntry(key="z"), DeleteEntry(key="a/same"))),
        PutObjectTags(**OWN, key="a/same", tags=()),
        DeleteImported(bucket="bucket", key="a/same", version=0, origin=bytes(16), now_ms=NOW),
        transact(put_key("a/new")),
        transact(CopyKey(key="z", source="a/same")),
        transact(put_key("z"), conditions=(exists,)),
        SetVersioning(**OWN, versioning=Versioning.ENABLED),
        PutBucketSetting(**OWN, setting=BucketSetting.ENCRYPTION, document=None),
        CreateSnapshot(**OWN, name="half", now_ms=NOW),
        replace(ROLLBACK, undo_snapshot="second"),
        replace(FORK, snapshot=None),
    ):
        assert catalog.do(command) is Rejection.BUCKET_SWITCHING, command
    for name in ("good", "undo"):
        assert catalog.do(DeleteSnapshot(**OWN, name=name)) is Rejection.SNAPSHOT_IN_USE
    assert catalog.do(replace(FORK, snapshot="undo")) is Rejection.SNAPSHOT_IN_USE
    catalog.part(upload, 1, catalog.body(30), "a/parts")
    assert catalog.complete(upload, 1, key="a/parts") is Rejection.BUCKET_SWITCHING
    catalog.put("z", 5)
    assert sizes(catalog) == BAD | {"z": 5}

    list(steps(catalog))
    catalog.do(retried)
    catalog.complete(upload, 1, key="a/parts")
    restored = {key: size for key, size in GOOD.items() if key.startswith("a/")}
    assert sizes(catalog) == restored | {"z": 5, "a/new": 0, "a/parts": 30}


def test_lifecycle_leaves_the_range_alone(catalog):
    have_accident(catalog)
    rule = LifecycleRule(name="rule", is_enabled=True, days=1)
    configure(catalog, BucketSetting.LIFECYCLE, pack_rules((rule,)))
    expire = Expire(
        bucket="bucket", now_ms=NOW + 9 * DAY_MS, versions=(DueVersion("a/same", 0, None),)
    )
    catalog.do(ROLLBACK)
    for _ in steps(catalog):
        catalog.do(expire)
    assert sizes(catalog) == GOOD
    assert catalog.do(expire) == Done()


@pytest.mark.parametrize("limit", [{"size_bytes": sum(GOOD.values()) - 1}, {"object_count": 5}])
def test_quota_refuses_before_the_first_change(catalog, limit):
    have_accident(catalog)
    catalog.limit(**limit)
    before = catalog.bucket()
    task = finish(catalog, ROLLBACK)
    assert (task.phase, task.refusal) == (TaskPhase.REFUSED, Rejection.QUOTA_EXCEEDED)
    assert catalog.bucket() == before
    assert sizes(catalog) == BAD


def test_writes_outside_the_prefix_cannot_take_the_quota_of_an_accepted_rollback(catalog):
    have_accident(catalog)
    catalog.limit(size_bytes=sum(BAD.values()) + GOOD["b/1"] + GOOD["b/2"] + 1)
    started = catalog.do(replace(ROLLBACK, prefix="b/"))
    for _ in steps(catalog):
        if task_of(catalog, started).phase is TaskPhase.APPLYING:
            assert catalog.put("z", 2) is Rejection.QUOTA_EXCEEDED
            assert isinstance(catalog.put("z", 1), Stored)
    assert catalog.usage().size_bytes == catalog.usage().quota.size_bytes


@pytest.mark.parametrize("command", [ROLLBACK, FORK, replace(FORK, snapshot=None)])
@pytest.mark.parametrize("refusal", [Rejection.SOURCE_IN_CLEAR, Rejection.TOTAL_SIZE_EXCEEDED])
def test_refused_task_leaves_nothing_behind(catalog, command, refusal, monkeypatch):
    have_accident(catalog)
    if refusal is Rejection.SOURCE_IN_CLEAR:
        catalog.do(SetDefaultEncryption(is_enabled=True))
    else:
        monkeypatch.setattr(tasks, "TOTAL_BYTES_MAX", 100)
    assert finish(catalog, command).refusal is refusal
    assert (sizes(catalog), snapshot_names(catalog)) == (BAD, ["good", "between"])
    assert catalog.do(create_bucket("fork")) == Done(existed=False)


def test_restored_version_has_the_default_retention_and_no_acl(catalog):
    catalog.do(SetVersioning(**OWN, versioning=Versioning.ENABLED))
    default = DefaultRetention(LockMode.GOVERNANCE, days=1, years=0)
    configure(catalog, BucketSetting.OBJECT_LOCK, pack_retention(default))
    lock = ObjectLock(LockMode.COMPLIANCE, NOW + 99 * DAY_MS)
    catalog.do(replace(put("k"), acl="public-read", lock=lock, tags=(("t", "1"),)))
    snapshot(catalog, "good")
    locked = catalog.do(replace(put("k", catalog.body(5)), lock=lock)).version

    finish(catalog, ROLLBACK)
    finish(catalog, FORK)

    restored, forked = record_of(catalog, "k"), record_of(catalog, "k", "fork")
    assert (restored.acl, restored.lock) == ("", default.lock(None, ROLLBACK.now_ms))
    assert (forked.acl, forked.lock) == ("", None)
    assert restored.tags == forked.tags == (("t", "1"),)
    assert (restored.modified_ms, forked.modified_ms) == (ROLLBACK.now_ms, put("k").modified_ms)
    assert remove(catalog, "k", version=locked) is Rejection.OBJECT_LOCKED


def lose_locked_version(catalog, lock):
    """Keep a locked object in the snapshot "good", and then release and delete its version."""
    catalog.do(SetVersioning(**OWN, versioning=Versioning.ENABLED))
    configure(catalog, BucketSetting.OBJECT_LOCK, pack_retention(None))
    version = catalog.do(replace(put("k"), lock=lock)).version
    snapshot(catalog, "good")
    catalog.do(PutObjectLock(**OWN, key="k", version=version, legal_hold=False, now_ms=NOW))
    remove(catalog, "k", version=version, bypasses=True)
    assert versions(catalog) == set()


@pytest.mark.parametrize("is_written_again", [False, True])
@pytest.mark.parametrize(
    ("lock", "expected"),
    [(LOCK, LOCK), (replace(LOCK, until_ms=NOW + 1000), ObjectLock(legal_hold=True))],
)
def test_restored_object_has_its_lock_if_the_locked_version_is_gone(
    catalog, lock, expected, is_written_again
):
    lose_locked_version(catalog, lock)
    if is_written_again:
        catalog.do(put("k"))

    assert finish(catalog, PROTECTING).effects == ()

    restored = record_of(catalog, "k")
    assert restored.lock == expected
    assert remove(catalog, "k", version=restored.version) is Rejection.OBJECT_LOCKED
    assert finish(catalog, replace(PROTECTING, undo_snapshot="again")).restored == 0


def test_rollback_of_a_released_log_restores_no_lock(catalog):
    lose_locked_version(catalog, LOCK)
    assert finish(catalog, ROLLBACK).effects == ()
    assert record_of(catalog, "k").lock is None


@pytest.mark.parametrize(
    ("before", "effects"), [("public-read", {TaskEffect.ACL_DROPPED: 1}), ("", {})]
)
def test_an_object_that_was_made_private_is_not_more_open(catalog, before, effects):
    catalog.do(RaiseLevel(level=LEVEL_SAFE_DEFAULTS))
    catalog.do(replace(put("k"), acl=before))
    snapshot(catalog, "good")
    catalog.do(replace(put("k"), acl="private"))

    assert dict(finish(catalog, PROTECTING).effects) == effects


def test_tasks_count_the_protection_that_differs_from_the_snapshot(catalog):
    catalog.do(SetVersioning(**OWN, versioning=Versioning.ENABLED))
    configure(catalog, BucketSetting.OBJECT_LOCK, pack_retention(None))
    catalog.do(replace(put("deleted"), acl="public-read", lock=LOCK))
    catalog.do(replace(put("opened"), lock=LOCK))
    snapshot(catalog, "good")
    remove(catalog, "deleted")
    catalog.do(
        replace(
            put("opened"), acl="public-read", lock=ObjectLock(LockMode.COMPLIANCE, NOW + DAY_MS)
        )
    )
    default = DefaultRetention(LockMode.GOVERNANCE, days=1, years=0)
    configure(catalog, BucketSetting.OBJECT_LOCK, pack_retention(default))

    assert dict(finish(catalog, PROTECTING).effects) == {
        TaskEffect.ACL_DROPPED: 1,
        TaskEffect.ACL_NOT_REVERTED: 1,
        TaskEffect.LOCK_ON_OLD_VERSION: 1,
        TaskEffect.LOCK_NOT_REVERTED: 1,
        TaskEffect.LOCK_ADDED: 1,
        TaskEffect.DEFAULT_RETENTION: 1,
    }
    fork = finish(catalog, replace(FORK, options=TaskOptions()))
    assert dict(fork.effects) == {TaskEffect.ACL_DROPPED: 1, TaskEffect.LOCK_DROPPED: 2}
    assert record_of(catalog, "opened", "fork").lock is None


def set_rule(catalog, **fields):
    rule = LifecycleRule(name="rule", is_enabled=True, **fields)
    configure(catalog, BucketSetting.LIFECYCLE, pack_rules([rule]))


@pytest.mark.parametrize(
    ("rule", "may_pause", "pauses"),
    [
        ({"date_ms": 0}, True, True),
        ({"days": 1}, True, True),
        ({"date_ms": 0}, False, False),
        ({"days": 30}, True, False),
        ({"date_ms": 0, "prefix": "a/same"}, True, False),
    ],
)
def test_rollback_pauses_only_rules_that_are_due_for_a_restored_object(
    catalog, rule, may_pause, pauses
):
    have_accident(catalog)
    set_rule(catalog, **rule)
    options = TaskOptions(pauses_lifecycle=may_pause)
    finish(catalog, replace(ROLLBACK, options=options, now_ms=NOW + 3 * DAY_MS))
    assert catalog.do(ResumeLifecycle(bucket="bucket")).existed == pauses


@pytest.mark.parametrize("reason", [PauseReason.IMPORT, PauseReason.OPERATOR])
@pytest.mark.parametrize("is_first", [False, True])
def test_deleting_the_rules_ends_the_pause_of_a_rollback_but_not_of_an_operator(
    catalog, reason, is_first
):
    have_accident(catalog)
    set_rule(catalog, date_ms=0)
    pause = PauseLifecycle(bucket="bucket", pause=LifecyclePause(reason=reason, since_ms=NOW))
    for command in (pause, PROTECTING) if is_first else (PROTECTING, pause):
        catalog.do(command)
        list(steps(catalog))
    assert not catalog.do(ResumeLifecycle(bucket="bucket", if_reason=PauseReason.IMPORT)).existed
    configure(catalog, BucketSetting.LIFECYCLE, None)
    assert catalog.do(ResumeLifecycle(bucket="bucket")).existed == (reason is PauseReason.OPERATOR)


@pytest.mark.parametrize("command", [ROLLBACK, FORK])
def test_objects_older_than_the_default_encryption_are_kept_on_request(catalog, command):
    have_accident(catalog)
    catalog.do(SetDefaultEncryption(is_enabled=True))
    assert (
        finish(catalog, replace(command, options=TaskOptions())).refusal
        is Rejection.SOURCE_IN_CLEAR
    )
    task = finish(catalog, replace(command, options=TaskOptions(keeps_encryption=True)))
    assert sizes(catalog, task.target) == GOOD
    assert task.effects == ((TaskEffect.OLD_ENCRYPTION, task.restored),)


def test_snapshot_of_a_time_during_a_prefix_rollback_has_the_time_of_its_state(catalog):
    catalog.do(SetHistoryWindow(**OWN, keep_s=3600, now_ms=NOW))
    have_accident(catalog)
    catalog.do(replace(PROTECTING, prefix="a/"))
    catalog.do(replace(put("beside"), modified_ms=NOW + 6000))
    list(steps(catalog, now_ms=NOW + 9000))
    for at_ms, time_ms in ((3000, 3000), (8000, 5000), (11_000, 11_000)):
        snapshot(catalog, f"at-{at_ms}", at_ms=NOW + at_ms, now_ms=NOW + 60_000)
        bucket = catalog.bucket()
        with catalog.store.view() as view:
            found = find_snapshot(view, bucket, f"at-{at_ms}")
            has_write = view.object_at(bucket.bucket_id, "beside", found.number) is not None
        assert (found.time_ms // 1000, has_write) == ((NOW + time_ms) // 1000, time_ms > 6000)


@pytest.mark.parametrize("versioning", Versioning)
@pytest.mark.parametrize("command", [PROTECTING, FORK, replace(FORK, snapshot=None)])
def test_task_that_is_cancelled_after_any_step_leaves_nothing_behind(catalog, command, versioning):
    catalog.put("a/changed", 9)
    if versioning is not Versioning.NEVER:
        catalog.do(SetVersioning(**OWN, versioning=versioning))
    have_accident(catalog)
    set_rule(catalog, date_ms=0)
    target = getattr(command, "target", "bucket")

    def stored():
        trim(catalog)
        records = [record_of(catalog, key) for key in GOOD | BAD]
        return records, catalog.usage(), catalog.blobs(), snapshot_names(catalog)

    before, visible, written = stored(), versions(catalog), 0
    for count in itertools.count():
        started = catalog.do(command)
        list(itertools.islice(steps(catalog, target), count + 1))
        cancel = CancelTask(**OWN, task_id=started.task_id)
        if catalog.do(cancel) is Rejection.TASK_ENDED:
            break
        written += task_of(catalog, started).restored
        for _ in steps(catalog, target):
            assert catalog.do(cancel) == Done(existed=False)
            assert (sizes(catalog), versions(catalog)) == (BAD, visible)
            catalog.check()
        assert task_of(catalog, started).refusal is Rejection.TASK_CANCELLED
        assert (stored(), versions(catalog), bucket_names(catalog)) == (before, visible, ["bucket"])
        assert not catalog.do(ResumeLifecycle(bucket="bucket")).existed
    assert written
    assert sizes(catalog, target) == (GOOD if command.snapshot else BAD)


def test_rollback_cannot_be_cancelled_once_it_has_recorded_events(catalog):
    catalog.do(SetFeed(bucket="bucket", keep_s=3600))
    have_accident(catalog)
    cursor = changes(catalog, "now").cursor
    assert catalog.do(CancelTask(**OWN, task_id=catalog.do(ROLLBACK).task_id)) == Done()
    list(steps(catalog))
    assert changes(catalog, cursor).entries == ()

    started = catalog.do(ROLLBACK)
    next(_ for _ in steps(catalog) if task_of(catalog, started).restored)
    assert catalog.do(CancelTask(**OWN, task_id=started.task_id)) is Rejection.TASK_HAS_EVENTS


def test_feed_holds_back_the_events_until_readers_see_them(catalog):
    catalog.do(SetFeed(bucket="bucket", keep_s=3600))
    have_accident(catalog)
    cursor = changes(catalog, "now").cursor
    catalog.do(ROLLBACK)
    for _ in steps(catalog):
        assert changes(catalog, cursor).entries == ()
        assert changes(catalog, "now").cursor == cursor
    events = [entry.event for entry in changes(catalog, cursor).entries]
    replayed = BAD | {one.key: one.current and one.current.size_bytes for one in events}
    assert replayed == GOOD | {"a/added": None}


def test_cursor_of_a_feed_that_began_during_the_rollback_expires(catalog):
    have_accident(catalog)
    catalog.do(ROLLBACK)
    catalog.do(SetFeed(bucket="bucket", keep_s=3600))
    cursor = changes(catalog, "now").cursor
    list(steps(catalog))
    with pytest.raises(CursorExpired):
        changes(catalog, cursor)


def test_no_time_in_the_window_shows_half_a_rollback(catalog):
    catalog.do(SetHistoryWindow(**OWN, keep_s=3600, now_ms=NOW))
    have_accident(catalog)
    catalog.do(ROLLBACK)
    times_ms = range(NOW + 6000, NOW + 18_000, 1000)
    for now_ms in times_ms:
        catalog.do(AdvanceTask(target="bucket", now_ms=now_ms))
    for at_ms in times_ms:
        name = f"at-{at_ms}"
        snapshot(catalog, name, at_ms=at_ms, now_ms=NOW + 60_000)
        finish(catalog, replace(FORK, snapshot=name, target=name))
        assert sizes(catalog, name) in (BAD, GOOD)


@pytest.mark.parametrize(("name", "expected"), [("good", GOOD), (None, BAD)])
def test_fork_appears_complete_and_outlives_its_source(catalog, name, expected):
    upload = catalog.create()
    catalog.part(upload, 1, catalog.body(30))
    catalog.complete(upload, 1)
    have_accident(catalog)
    catalog.do(replace(FORK, snapshot=name))
    for _ in steps(catalog, "fork"):
        assert bucket_names(catalog) == ["bucket"]
        assert catalog.do(create_bucket("fork")) is catalog.do(FORK) is Rejection.FORK_IN_PROGRESS
        catalog.check()
        for key in sizes(catalog):
            remove(catalog, key)
    assert catalog.do(FORK) is Rejection.BUCKET_ALREADY_OWNED_BY_YOU

    for old in ("good", "between"):
        catalog.do(DeleteSnapshot(**OWN, name=old))
    assert catalog.do(DeleteBucket(**OWN)) == Done()
    trim(catalog)

    assert sizes(catalog, "fork") == expected | {"k": 30}
    assert catalog.blobs() == len(expected) + 1


def test_running_tasks_and_their_outcomes_are_bounded(catalog, monkeypatch):
    monkeypatch.setattr(tasks, "TASKS_MAX", 1)
    assert catalog.do(ROLLBACK) is Rejection.NO_SUCH_SNAPSHOT
    snapshot(catalog, "good")
    first = catalog.do(FORK)
    assert catalog.do(ROLLBACK) is Rejection.TASKS_TOO_MANY
    list(steps(catalog, "fork"))
    finish(catalog, ROLLBACK)
    assert task_of(catalog, first).phase is TaskPhase.DONE
    finish(catalog, replace(FORK, target="later", now_ms=NOW + 2 * TASK_KEPT_MS))
    assert task_of(catalog, first) is None


def set_schedule(catalog, keep):
    catalog.do(SetSnapshotSchedule(**OWN, every_s=60, keep=keep, now_ms=0))


def run_schedule(catalog, *times_s):
    for now_s in times_s:
        while catalog.do(RunSchedule(bucket="bucket", now_ms=now_s * 1000)) == Done():
            pass
    return [name.removeprefix("auto-19700101-00") for name in snapshot_names(catalog)]


def test_schedule_deletes_only_its_own_oldest_snapshots(catalog, monkeypatch):
    monkeypatch.setattr(schedules, "_DELETED_MAX", 2)
    snapshot(catalog, "auto-mine")
    set_schedule(catalog, keep=4)
    for size, now_s in enumerate((5, 59, 60, 600, 30, 660, 720), 1):
        catalog.put("k", size)
        names = run_schedule(catalog, now_s)
    assert names == ["auto-mine", "0100", "1000", "1100", "1200"]
    set_schedule(catalog, keep=1)
    assert run_schedule(catalog, 721) == ["auto-mine", "1200"]
    trim(catalog)
    assert catalog.blobs() == 1


def test_schedule_keeps_what_a_fork_or_a_restored_cluster_needs(catalog):
    set_schedule(catalog, keep=1)
    run_schedule(catalog, 0)
    catalog.do(replace(FORK, snapshot="auto-19700101-000000"))
    assert run_schedule(catalog, 60, 120) == ["0000", "0200"]
    list(steps(catalog, "fork"))
    catalog.do(
        PauseLifecycle(bucket=None, pause=LifecyclePause(reason=PauseReason.RESTORE, since_ms=0))
    )
    assert run_schedule(catalog, 180) == ["0000", "0200", "0300"]
    catalog.do(ResumeLifecycle(bucket=None))
    assert run_schedule(catalog, 181) == ["0300"]


def pin(catalog, name):
    return catalog.do(SetWebsite(**OWN, website=Website("index.html", pin=Pin(name))))


def test_schedule_keeps_the_snapshot_of_a_website(catalog):
    set_schedule(catalog, keep=1)
    run_schedule(catalog, 0)
    pin(catalog, "auto-19700101-000000")
    assert run_schedule(catalog, 60, 120) == ["0000", "0200"]
    pin(catalog, "auto-19700101-000200")
    assert run_schedule(catalog, 180) == ["0200", "0300"]


def test_website_cannot_pin_the_temporary_snapshot_of_a_fork(catalog):
    catalog.do(replace(FORK, snapshot=None))
    with catalog.store.view() as view:
        (task,) = running_tasks(view)
    assert pin(catalog, task.temporary_snapshot) is Rejection.SNAPSHOT_IN_USE


def test_schedule_is_deleted_with_its_bucket(catalog):
    set_schedule(catalog, keep=1)
    catalog.do(DeleteBucket(**OWN))
    catalog.do(create_bucket())
    assert run_schedule(catalog, 60) == []


def lose(catalog, blob, nodes=NODES[:3]):
    for node in nodes:
        catalog.do(ReportHolders(node=node, sequence=catalog.log.index, gained=(), lost=(blob,)))


@pytest.mark.parametrize("level", [LEVEL_TEAMS, LEVEL_TRUSTED_TIME])
def test_rollback_keeps_an_object_whose_predecessor_is_lost_after_the_check(catalog, level):
    catalog.do(RaiseLevel(level=level))
    blobs = {}
    for key in ("both lost", "lost", "one replica left"):
        catalog.put(key, 10)
        blobs[key] = record_of(catalog, key).blob
    snapshot(catalog, "good")
    for key in blobs:
        catalog.put(key, 20)
    started = catalog.do(ROLLBACK)
    while task_of(catalog, started).phase is TaskPhase.CHECKING:
        catalog.do(AdvanceTask(target="bucket", now_ms=NOW))
    for blob in (blobs["lost"], blobs["both lost"], record_of(catalog, "both lost").blob):
        lose(catalog, blob)
    lose(catalog, blobs["one replica left"], NODES[:2])
    list(steps(catalog))

    task = task_of(catalog, started)
    if level < LEVEL_TRUSTED_TIME:  # A released log must give the same rows.
        assert (set(sizes(catalog).values()), task.lost_count) == ({10}, 0)
        return
    assert sizes(catalog) == {"both lost": 10, "lost": 20, "one replica left": 10}
    assert (task.restored, task.total, task.lost_count) == (2, 2, 2)
    assert task.lost_objects == (
        LostObject(key="both lost", is_kept=False),
        LostObject(key="lost", is_kept=True),
    )


def test_a_step_examines_a_limited_number_of_parts(catalog, monkeypatch):
    monkeypatch.setattr(task_steps, "STEP_PARTS_MAX", 1)
    catalog.do(RaiseLevel(level=LEVEL_TRUSTED_TIME))
    for key in "abc":
        upload = catalog.create(key)
        catalog.part(upload, 1, catalog.body(10), key)
        catalog.complete(upload, 1, key=key)
    snapshot(catalog, "good")
    for key in "abc":
        remove(catalog, key)
    started = catalog.do(ROLLBACK)

    assert {task_of(catalog, started).restored for _ in steps(catalog)} >= {0, 1, 2}
    assert sizes(catalog) == dict.fromkeys("abc", 10)
