"""Commands and rows of bucket snapshots and history windows."""

from copy import replace

from sos.catalog.schema.commands import Idempotent, RaiseLevel
from sos.catalog.schema.mirroring.mirror_leases import (
    EndMirrorLeases,
    MirrorLease,
    MirrorLeases,
    SetMirrorLease,
)
from sos.catalog.schema.snapshots import history_tables as tables
from sos.catalog.schema.snapshots.bucket_tasks import (
    AdvanceTask,
    BucketTask,
    CancelTask,
    LostObject,
    RunSchedule,
    SetSnapshotSchedule,
    SnapshotSchedule,
    StartFork,
    StartRollback,
    TaskEffect,
    TaskKind,
    TaskOptions,
    TaskPhase,
)
from sos.catalog.schema.snapshots.history import (
    BucketSnapshot,
    CreateSnapshot,
    DeleteSnapshot,
    HistoryOwner,
    ImageSpan,
    LastTags,
    LogBlock,
    ReleaseState,
    SetHistoryWindow,
    TimeMark,
    TrimHistory,
    TrimRange,
)
from sos.catalog.schema.tables import FINISHED_TASKS, RUNNING_TASKS, SCHEDULES
from tests.support.samples.catalog import ROOT, object_record
from tests.support.samples.uploads import NOW


def create_snapshot(name, *, now_ms=NOW, bucket="bucket", **more):
    return CreateSnapshot(access_key=ROOT, bucket=bucket, name=name, now_ms=now_ms, **more)


def delete_snapshot(name):
    return DeleteSnapshot(access_key=ROOT, bucket="bucket", name=name)


def set_window(keep_s, now_ms=NOW):
    return SetHistoryWindow(access_key=ROOT, bucket="bucket", keep_s=keep_s, now_ms=now_ms)


TWELFTH_COMMANDS = {
    "raise_level_12": RaiseLevel(level=12),
    "create_snapshot": create_snapshot("daily", at_ms=5),
    "delete_snapshot": delete_snapshot("daily"),
    "idempotent_snapshot": Idempotent(fingerprint=b"f" * 32, now_ms=5, write=delete_snapshot("a")),
    "set_history_window": set_window(60),
    "start_rollback": StartRollback(
        access_key=ROOT,
        bucket="bucket",
        snapshot="daily",
        undo_snapshot="undo",
        now_ms=5,
        prefix="a/",
    ),
    "start_fork": StartFork(
        access_key=ROOT, bucket="bucket", target="fork", now_ms=5, snapshot="daily"
    ),
    "advance_task": AdvanceTask(target="fork", now_ms=5),
    "set_snapshot_schedule": SetSnapshotSchedule(
        access_key=ROOT, bucket="bucket", every_s=60, keep=2, now_ms=5
    ),
    "run_schedule": RunSchedule(bucket="bucket", now_ms=5),
    "trim_history": TrimHistory(bucket_id=2 << 16, now_ms=5),
}
_ROLLBACK = replace(TWELFTH_COMMANDS["start_rollback"], options=TaskOptions(pauses_lifecycle=True))
TASK_COMMANDS = {
    "start_rollback_2": _ROLLBACK,
    "start_fork_2": replace(
        TWELFTH_COMMANDS["start_fork"], options=TaskOptions(keeps_encryption=True)
    ),
    "idempotent_task": Idempotent(fingerprint=b"f" * 32, now_ms=5, write=_ROLLBACK),
    "cancel_task": CancelTask(access_key=ROOT, bucket="bucket", task_id=9),
}
LEASE_COMMANDS = {
    "set_mirror_lease": SetMirrorLease(
        access_key=ROOT, bucket="bucket", mirror="m", holder="h", now_ms=5, lease_s=60, base=7
    ),
    "set_mirror_lease_2": SetMirrorLease(
        access_key=ROOT,
        bucket="bucket",
        mirror="m",
        holder="h",
        now_ms=5,
        lease_s=60,
        records_progress=True,
    ),
    "end_mirror_leases": EndMirrorLeases(bucket="bucket", now_ms=5, revokes=True),
}

_IMAGE = (2, tables.key_digest(b"key"), 9)
_SNAPSHOT = BucketSnapshot(
    bucket="bucket", name="daily", number=7, time_ms=5, created_ms=6, creator=ROOT
)
_TASK = BucketTask(
    task_id=9,
    kind=TaskKind.FORK,
    phase=TaskPhase.APPLYING,
    bucket="bucket",
    bucket_id=2,
    target="fork",
    snapshot="daily",
    number=7,
    signer=ROOT,
    started_ms=5,
    updated_ms=6,
    cursor=b"key",
)
HISTORY_ROWS = {
    "running_task": (RUNNING_TASKS, "fork", _TASK),
    "cancelled_task": (
        RUNNING_TASKS,
        "fork",
        replace(
            _TASK,
            phase=TaskPhase.CANCELLING,
            options=TaskOptions(),
            effects=tuple((TaskEffect(number), 3) for number in range(1, 9)),
            cancelled_at=11,
        ),
    ),
    "task_with_lost_objects": (
        FINISHED_TASKS,
        9,
        replace(_TASK, lost_count=2, lost_objects=(LostObject(key="k", is_kept=True),)),
    ),
    "history_block": (
        tables.LOG_BLOCKS,
        (2, 5),
        LogBlock(start=5, end=9, row_count=3, oldest=4, existing=1, last_deletion=11),
    ),
    "finished_task": (FINISHED_TASKS, 9, _TASK),
    "snapshot_schedule": (
        SCHEDULES,
        "bucket",
        SnapshotSchedule(bucket="bucket", every_s=60, keep=2, due_ms=5),
    ),
    "mirror_leases": (
        tables.MIRROR_LEASES,
        2,
        MirrorLeases((MirrorLease("m", "h", 5, 60, 9, (7, 9)),), 4, 3),
    ),
    "mirror_leases_2": (
        tables.MIRROR_LEASES,
        2,
        MirrorLeases((MirrorLease("m", "h", 5, 60, 9, (7, 9), reached_ms=4),)),
    ),
    "history_image": (tables.IMAGES, _IMAGE, object_record()),
    "history_log": (tables.IMAGE_LOG, _IMAGE, ImageSpan("key", 3, 9)),
    "bucket_snapshot": (tables.SNAPSHOTS, _SNAPSHOT.alias, _SNAPSHOT),
    "bucket_snapshot_order": (tables.SNAPSHOT_ORDER, (2, 7, "daily"), _SNAPSHOT),
    "website_release": (
        tables.SNAPSHOT_ORDER,
        (2, 7, "daily"),
        replace(_SNAPSHOT, release=ReleaseState.KEPT),
    ),
    "history_mark": (tables.TIME_MARKS, (2, 3, 5), TimeMark(3, 5, 7)),
    "history_mark_2": (tables.TIME_MARKS, (2, 3, 5), TimeMark(3, 5, 7, 4000)),
    "history_mark_3": (tables.TIME_MARKS, (2, 3, 5), TimeMark(3, 5, 7, None, 4)),
    "history_last_tags": (tables.LAST_TAGS, (_IMAGE, "etag"), LastTags((("a", "b"),))),
    "history_trim": (tables.TRIM_RANGES, (2, 7), TrimRange(7, 9, b"cursor")),
    "history_owner": (tables.HISTORIES, 2, HistoryOwner(2, "bucket")),
}
