"""The rules for regular snapshots. Pure.

``RunSchedule`` takes a snapshot named ``auto-YYYYMMDD-HHMMSS`` (UTC) when the schedule is set, and
then at each multiple of the interval, by the clocks of a majority. Missed times are skipped. It
deletes only its own oldest snapshots, and none while lifecycle rules are paused for the whole
cluster.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from typing import Final

from sos.catalog.rules.bucket import authorized_bucket
from sos.catalog.rules.history.reads import snapshots_of
from sos.catalog.rules.history.snapshots import add_snapshot, remove_snapshot
from sos.catalog.rules.history.website_pin import snapshots_in_use
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import CatalogView, Decision, DeleteRow, PutBucket, PutRow, Write
from sos.catalog.schema.commands import Position
from sos.catalog.schema.model import BucketRecord
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.snapshots.bucket_tasks import (
    RunSchedule,
    SetSnapshotSchedule,
    SnapshotSchedule,
)
from sos.catalog.schema.snapshots.history import BucketSnapshot
from sos.catalog.schema.tables import LIFECYCLE_PAUSES, SCHEDULES, WHOLE_CLUSTER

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
    if now_ms < schedule.due_ms and not _may_delete(view, schedule):
        return False
    bucket = view.bucket(schedule.bucket)
    return bucket is not None and bucket.switch is None


def _may_delete(view: CatalogView, schedule: SnapshotSchedule) -> bool:
    """A restored cluster keeps the snapshots of its backup until the operator ends the pause."""
    return schedule.has_surplus and view.get(LIFECYCLE_PAUSES, WHOLE_CLUSTER) is None


@rule_for(RunSchedule)
def decide_run_schedule(view: CatalogView, command: RunSchedule, position: Position) -> Decision:
    """Take one step. A missed time is not made up for, and a refused snapshot is skipped."""
    schedule, bucket = view.get(SCHEDULES, command.bucket), view.bucket(command.bucket)
    now_ms = command.now_ms
    if schedule is None or bucket is None or not is_due(view, schedule, now_ms):
        return Decision(Done(existed=False))
    if _may_delete(view, schedule):
        return Decision(Done(), _delete_surplus(view, bucket, schedule, position))
    every_ms = schedule.every_s * 1000
    schedule = replace(schedule, due_ms=(now_ms // every_ms + 1) * every_ms, has_surplus=True)
    advance = PutRow(SCHEDULES, bucket.name, schedule)
    snapshot = BucketSnapshot(
        bucket=bucket.name,
        name=f"auto-{datetime.fromtimestamp(now_ms // 1000, UTC):%Y%m%d-%H%M%S}",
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


def _delete_surplus(
    view: CatalogView, bucket: BucketRecord, schedule: SnapshotSchedule, position: Position
) -> list[Write]:
    """Delete the schedule's oldest snapshots. One that is in use waits an interval."""
    own = [one for one in snapshots_of(view, bucket.bucket_id) if one.owner == _OWNER]
    pinned = snapshots_in_use(view, bucket)
    surplus = [one for one in own[: -schedule.keep] if one.name not in pinned]
    schedule = replace(schedule, has_surplus=len(surplus) > _DELETED_MAX)
    writes: list[Write] = [PutRow(SCHEDULES, bucket.name, schedule)]
    for snapshot in surplus[:_DELETED_MAX]:
        bucket, removal = remove_snapshot(view, bucket, snapshot, position)
        writes += removal
    return [*writes, PutBucket(bucket)]
