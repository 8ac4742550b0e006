"""The rules for regular snapshots. Pure.

``RunSchedule`` takes a snapshot named ``auto-YYYYMMDD-HHMMSS`` (UTC) when the schedule is set, and
then at each multiple of the interval, by the clocks of a majority. Missed times are skipped. It
deletes only its own oldest snapshots, and none while lifecycle rules are paused for the whole
cluster.

From ``LEVEL_TRUSTED_TIME`` on, a schedule recovers from a clock that was ahead. If its next due
time is more than one interval away, the snapshot is due at once. The snapshots that a jump and its
correction add do not count toward the number to keep, so they displace no older snapshot.
"""

from copy import replace
from datetime import UTC, datetime
from typing import Final

from sos.base.features import LEVEL_SAFE_DEFAULTS, LEVEL_TRUSTED_TIME
from sos.base.names.snapshot_names import alias_of
from sos.catalog.rules.buckets.bucket import authorized_bucket
from sos.catalog.rules.history.reads import snapshots_of
from sos.catalog.rules.history.snapshots import add_snapshot, remove_snapshot
from sos.catalog.rules.history.website_pin import snapshots_in_use
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.trusted_time import expiry_time_ms
from sos.catalog.rules.view import CatalogView, Decision, DeleteRow, PutBucket, PutRow, Rows, Write
from sos.catalog.schema.commands import Position
from sos.catalog.schema.model import BucketRecord
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.snapshots.bucket_tasks import (
    TIME_MAX_MS,
    RunSchedule,
    SetSnapshotSchedule,
    SnapshotSchedule,
)
from sos.catalog.schema.snapshots.history import BucketSnapshot
from sos.catalog.schema.snapshots.history_tables import SNAPSHOTS
from sos.catalog.schema.tables import LIFECYCLE_PAUSES, SCHEDULES, TRUSTED_TIME, WHOLE_CLUSTER
from sos.catalog.schema.trusted_time import TOLERANCE_MS

_OWNER: Final = "schedule"
_DELETED_MAX: Final = 100  # The snapshots that one command deletes.


@rule_for(SetSnapshotSchedule)
def decide_set_schedule(
    view: CatalogView, command: SetSnapshotSchedule, position: Position
) -> Decision:
    """Set or remove the schedule. The first snapshot of a new interval is due at once."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    old = view.get(SCHEDULES, bucket.name)
    result = Done(existed=old is not None)
    if not command.every_s or not command.keep:
        return Decision(result, [DeleteRow(SCHEDULES, bucket.name)])
    schedule = SnapshotSchedule(
        bucket=bucket.name,
        every_s=command.every_s,
        keep=command.keep,
        due_ms=old.due_ms if old and old.every_s == command.every_s else command.now_ms,
        has_surplus=True,
    )
    return Decision(result, [PutRow(SCHEDULES, bucket.name, schedule)])


def is_due(view: CatalogView, schedule: SnapshotSchedule, now_ms: int) -> bool:
    """Return whether ``RunSchedule`` has anything to do. It waits for the end of a switch."""
    if not _is_time_to_snapshot(view, schedule, now_ms) and not _may_delete(view, schedule):
        return False
    bucket = view.bucket(schedule.bucket)
    return bucket is not None and bucket.switch is None


def _is_time_to_snapshot(view: CatalogView, schedule: SnapshotSchedule, now_ms: int) -> bool:
    is_too_far = schedule.due_ms > now_ms + schedule.every_s * 1000 + TOLERANCE_MS
    return schedule.due_ms <= now_ms or (is_too_far and view.level() >= LEVEL_TRUSTED_TIME)


def _may_delete(view: CatalogView, schedule: SnapshotSchedule) -> bool:
    """Return whether surplus snapshots may be deleted now.

    A restored cluster keeps the snapshots from its backup until the operator ends the pause.
    """
    return schedule.has_surplus and view.get(LIFECYCLE_PAUSES, WHOLE_CLUSTER) is None


@rule_for(RunSchedule)
def decide_run_schedule(view: CatalogView, command: RunSchedule, position: Position) -> Decision:
    """Delete surplus snapshots, or else take the snapshot that is due.

    A missed or refused snapshot is skipped, and the schedule continues at its next interval.
    """
    schedule = view.get(SCHEDULES, command.bucket)
    bucket = view.bucket(command.bucket)
    now_ms = command.now_ms
    if schedule is None or bucket is None or not is_due(view, schedule, now_ms):
        return Decision(Done(existed=False))
    if _may_delete(view, schedule):
        return Decision(Done(), _delete_surplus(view, bucket, schedule, now_ms, position))
    every_ms = schedule.every_s * 1000
    schedule = replace(schedule, due_ms=(now_ms // every_ms + 1) * every_ms, has_surplus=True)
    advance = PutRow(SCHEDULES, bucket.name, schedule)
    snapshot = BucketSnapshot(
        bucket=bucket.name,
        name=_free_name(view, bucket, now_ms // 1000),
        number=position.number,
        time_ms=now_ms,
        created_ms=now_ms,
        owner=_OWNER,
    )
    added = add_snapshot(view, bucket, snapshot)
    if isinstance(added, Rejection):
        return Decision(added, [advance])
    bucket, writes = added
    return Decision(Done(), [*writes, PutBucket(bucket), advance])


def _free_name(view: CatalogView, bucket: BucketRecord, time_s: int) -> str:
    """Return an unused name for this second, or for the next second whose name is free.

    A clock that was ahead may already have used the name.
    """
    while True:
        name = f"auto-{datetime.fromtimestamp(time_s, UTC):%Y%m%d-%H%M%S}"
        is_taken = view.get(SNAPSHOTS, alias_of(bucket.name, name)) is not None
        if not is_taken or view.level() < LEVEL_TRUSTED_TIME or time_s >= TIME_MAX_MS // 1000:
            return name
        time_s += 1


def surplus_snapshots(
    view: CatalogView, bucket: BucketRecord, keep: int, now_ms: int
) -> list[BucketSnapshot]:
    """Return the schedule's snapshots before the newest ``keep`` that count, unless in use."""
    scheduled = [
        snapshot for snapshot in snapshots_of(view, bucket.bucket_id) if snapshot.owner == _OWNER
    ]
    if view.level() >= LEVEL_SAFE_DEFAULTS:
        del scheduled[_oldest_kept(scheduled, keep, expiry_time_ms(view, now_ms)) :]
    else:
        if (time := view.get(TRUSTED_TIME, None)) is not None and time.offset_ms > 0:
            scheduled = [found for found in scheduled if found.created_ms <= time.trusted_ms]
        del scheduled[-keep:]
    in_use = snapshots_in_use(view, bucket)
    return [snapshot for snapshot in scheduled if snapshot.name not in in_use]


def _oldest_kept(scheduled: list[BucketSnapshot], keep: int, reached_ms: int) -> int:
    """Return the index of the oldest snapshot to keep. Only those in the order of time count.

    A fast clock dates a snapshot after ``reached_ms``, or after a newer one. Its correction adds a
    snapshot that is dated before its predecessor.
    """
    for index in range(len(scheduled) - 1, 0, -1):
        created_ms = scheduled[index].created_ms
        keep -= scheduled[index - 1].created_ms <= created_ms <= reached_ms
        if not keep:
            return index
        reached_ms = min(reached_ms, created_ms)
    return 0


def _delete_surplus(
    view: CatalogView,
    bucket: BucketRecord,
    schedule: SnapshotSchedule,
    now_ms: int,
    position: Position,
) -> list[Write]:
    """Delete the schedule's oldest snapshots. A snapshot in use waits for the next interval."""
    surplus = surplus_snapshots(view, bucket, schedule.keep, now_ms)
    schedule = replace(schedule, has_surplus=len(surplus) > _DELETED_MAX)
    writes: list[Write] = [PutRow(SCHEDULES, bucket.name, schedule)]
    for snapshot in surplus[:_DELETED_MAX]:
        bucket, removal = remove_snapshot(view, bucket, snapshot, position)
        writes += removal
    return [*writes, PutBucket(bucket)]


def expires_history(view: Rows, bucket: BucketRecord) -> bool:
    """Return whether the bucket has a window or a schedule, which a pause of the cluster holds."""
    return bucket.window is not None or view.get(SCHEDULES, bucket.name) is not None
