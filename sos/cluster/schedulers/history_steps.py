"""Proposes the steps of tasks, schedules, leases, trimming and sweeping. Runs on the leader."""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from msgspec.structs import replace

from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.base.reporting.telemetry import log
from sos.catalog.rules.history.leased_snapshots import expired_snapshots
from sos.catalog.rules.history.reads import histories, owning_bucket
from sos.catalog.rules.history.schedules import is_due
from sos.catalog.rules.history.trimming import needs_trim
from sos.catalog.rules.history.wrong_marks import has_future_marks
from sos.catalog.rules.objects.versions import default_retention
from sos.catalog.rules.task_state import running_tasks
from sos.catalog.schema.commands import Command
from sos.catalog.schema.mirroring.mirror_leases import EndMirrorLeases
from sos.catalog.schema.mirroring.mirror_tables import LEFTOVERS
from sos.catalog.schema.mirroring.mirrors import SweepMirror
from sos.catalog.schema.results import Done, Rejection, Result
from sos.catalog.schema.snapshots.bucket_tasks import AdvanceTask, RunSchedule
from sos.catalog.schema.snapshots.history import HistoryOwner, RepairMarks, TrimHistory
from sos.catalog.schema.snapshots.history_tables import TRIM_RANGES
from sos.catalog.schema.tables import SCHEDULES
from sos.catalog.store.reading.views import View
from sos.cluster.schedulers.steps import StepWork
from sos.cluster.time.trusted_clock import ClusterTime
from sos.status.status_types import Pending

# The limit for each table in each update, which runs on Raft's event loop.
BUCKETS_EXAMINED_MAX: Final = 100

# These steps delete data, so they get the cluster's earlier time. All others get the later time.
_ExpiringStep = TrimHistory | EndMirrorLeases
_Step = AdvanceTask | RunSchedule | RepairMarks | SweepMirror | _ExpiringStep


class HistorySteps:
    """Finds the steps of running tasks, and the steps that are due in the next few buckets."""

    def __init__(self) -> None:
        self._last_schedule = ""
        self._next_history = 0
        self.work = StepWork(
            due=self._due,
            following=_following,
            pending=_pending,
            failure_event="history.step.later",
        )

    def _due(self, view: View, time: ClusterTime | None) -> list[_Step]:
        if time is None:  # One fast clock must not expire history.
            return []
        rows = view.scan_rows(SCHEDULES.prefix, SCHEDULES.row_key(self._last_schedule) + b"\0")
        schedules = [SCHEDULES.decode(*row) for row in islice(rows, BUCKETS_EXAMINED_MAX)]
        owners = list(islice(histories(view, self._next_history), BUCKETS_EXAMINED_MAX))
        self._last_schedule = schedules[-1].bucket if len(schedules) == BUCKETS_EXAMINED_MAX else ""
        self._next_history = owners[-1].bucket_id + 1 if len(owners) == BUCKETS_EXAMINED_MAX else 0
        date_ms = time.later_ms
        expiry_ms = time.earlier_ms
        schedule_ms = _schedule_ms(view, time)
        due = (schedule.bucket for schedule in schedules if is_due(view, schedule, schedule_ms))
        expired = (
            owner.bucket for owner in owners if expired_snapshots(view, owner.bucket, expiry_ms)
        )
        untrimmed = (owner.bucket_id for owner in owners if needs_trim(view, owner, expiry_ms))
        misdated = (owner.bucket_id for owner in owners if _needs_repair(view, owner, time))
        tasks = (task.target for task in running_tasks(view) if not _waits(view, task.target, time))
        return [
            *(RepairMarks(bucket_id=bucket_id, now_ms=date_ms) for bucket_id in misdated),
            *(RunSchedule(bucket=bucket, now_ms=schedule_ms) for bucket in due),
            *(AdvanceTask(target=target, now_ms=date_ms) for target in tasks),
            *(EndMirrorLeases(bucket=bucket, now_ms=expiry_ms) for bucket in expired),
            *(TrimHistory(bucket_id=bucket_id, now_ms=expiry_ms) for bucket_id in untrimmed),
            *([SweepMirror(now_ms=date_ms)] if view.has_rows(LEFTOVERS.prefix) else []),
        ]


def _schedule_ms(view: View, time: ClusterTime) -> int:
    """Return the time for ``RunSchedule``.

    Below ``LEVEL_SAFE_DEFAULTS``, the snapshots of a jump displace others once it is corrected. The
    schedule therefore ignores a jump that is too large for downtime.
    """
    return time.later_ms - (time.far_ahead_ms if view.level() < LEVEL_SAFE_DEFAULTS else 0)


def _waits(view: View, target: str, time: ClusterTime) -> bool:
    """Return whether a task would start default retentions by a clock that is far ahead."""
    bucket = view.bucket(target) if time.far_ahead_ms else None
    return bucket is not None and default_retention(view, bucket) is not None


def _needs_repair(view: View, owner: HistoryOwner, time: ClusterTime) -> bool:
    bucket = owning_bucket(view, owner)
    if time.record is None or bucket is None or bucket.window is None:
        return False
    return has_future_marks(time.record, bucket.window, time.later_ms)


def _following(view: View, time: ClusterTime | None, step: Command, result: Result) -> _Step | None:
    """Repeat a step until apply reports that nothing is left to do."""
    assert isinstance(step, _Step)
    if isinstance(step, RunSchedule) and isinstance(result, Rejection):
        log.warning("history.schedule.skipped", bucket=step.bucket, why=result.name)
    if result != Done() or time is None:
        return None
    if isinstance(step, RunSchedule):
        return replace(step, now_ms=_schedule_ms(view, time))
    if isinstance(step, AdvanceTask) and _waits(view, step.target, time):
        return None
    now_ms = time.earlier_ms if isinstance(step, _ExpiringStep) else time.later_ms
    return replace(step, now_ms=now_ms)


def _pending(view: View) -> Iterator[Pending]:
    for task in running_tasks(view):
        kind = task.kind.name.lower()
        state = task.phase.name.lower()
        done = task.restored + task.deleted
        yield Pending(str(task.task_id), kind, task.bucket, state, task.target, done, task.total)
    if view.has_rows(TRIM_RANGES.prefix):
        yield Pending("expired-history", "cleanup")
    if view.has_rows(LEFTOVERS.prefix):
        yield Pending("mirror-staging", "cleanup")
