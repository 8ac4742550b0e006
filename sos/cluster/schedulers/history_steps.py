"""Proposes the steps of tasks, schedules, leases, trimming and sweeping. Runs on the leader."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from itertools import islice
from typing import Final

from sos.base.errors import OutcomeUnknown, Unavailable
from sos.base.telemetry import log
from sos.catalog.rules.history.leased_snapshots import expired_snapshots
from sos.catalog.rules.history.reads import histories
from sos.catalog.rules.history.schedules import is_due
from sos.catalog.rules.history.trimming import needs_trim
from sos.catalog.rules.task_state import running_tasks
from sos.catalog.schema.bucket_tasks import AdvanceTask, RunSchedule
from sos.catalog.schema.history import TrimHistory
from sos.catalog.schema.mirror_leases import EndMirrorLeases
from sos.catalog.schema.mirror_tables import LEFTOVERS
from sos.catalog.schema.mirrors import SweepMirror
from sos.catalog.schema.results import Done, Rejection, Result
from sos.catalog.schema.tables import SCHEDULES
from sos.catalog.store.views import View

BUCKETS_EXAMINED_MAX: Final = 100  # For each table and update, which runs on Raft's event loop.

_Step = AdvanceTask | RunSchedule | TrimHistory | SweepMirror | EndMirrorLeases


class HistorySteps:
    """Repeats each step until apply reports that nothing is left to do.

    The steps take turns, and only one is in flight, so a client's write waits for at most one.
    All progress is in the catalog, so a repeated step or a new leader needs no special care.
    """

    def __init__(
        self,
        *,
        open_view: Callable[[], View],
        propose: Callable[[_Step], Awaitable[Result]],
        majority_time_ms: Callable[[], int | None],
    ) -> None:
        self._open_view = open_view
        self._propose = propose
        self._majority_time_ms = majority_time_ms  # One fast clock must not expire history.
        self._queue: dict[_Step, None] = {}  # An ordered set. A step gets its time in its turn.
        self._last_schedule = ""
        self._next_history = 0
        self._task: asyncio.Task[None] | None = None

    def reset(self) -> None:
        """Stop, because this node has gained or lost leadership."""
        if self._task is not None:
            self._task.cancel()
        self._task = None
        self._queue.clear()

    def update(self) -> None:
        """Queue the running tasks, and what is due in the next few buckets."""
        if (now_ms := self._majority_time_ms()) is None:
            return
        with self._open_view() as view:
            self._queue |= dict.fromkeys(self._due(view, now_ms))
        if self._queue and (self._task is None or self._task.done()):
            self._task = asyncio.get_running_loop().create_task(self._run())
            # A bug or corruption reaches the event loop's handler, which stops the process.
            self._task.add_done_callback(lambda task: task.cancelled() or task.result())

    def _due(self, view: View, now_ms: int) -> list[_Step]:
        rows = view.scan_rows(SCHEDULES.prefix, SCHEDULES.row_key(self._last_schedule) + b"\0")
        schedules = [SCHEDULES.decode(*row) for row in islice(rows, BUCKETS_EXAMINED_MAX)]
        owners = list(islice(histories(view, self._next_history), BUCKETS_EXAMINED_MAX))
        self._last_schedule = schedules[-1].bucket if len(schedules) == BUCKETS_EXAMINED_MAX else ""
        self._next_history = owners[-1].bucket_id + 1 if len(owners) == BUCKETS_EXAMINED_MAX else 0
        due = (one.bucket for one in schedules if is_due(view, one, now_ms))
        expired = (one.bucket for one in owners if expired_snapshots(view, one.bucket, now_ms))
        untrimmed = (one.bucket_id for one in owners if needs_trim(view, one, now_ms))
        return [
            *(AdvanceTask(target=task.target, now_ms=0) for task in running_tasks(view)),
            *(RunSchedule(bucket=bucket, now_ms=0) for bucket in due),
            *(EndMirrorLeases(bucket=bucket, now_ms=0) for bucket in expired),
            *(TrimHistory(bucket_id=bucket_id, now_ms=0) for bucket_id in untrimmed),
            *([SweepMirror(now_ms=0)] if view.has_rows(LEFTOVERS.prefix) else []),
        ]

    async def _run(self) -> None:
        try:
            while self._queue and (now_ms := self._majority_time_ms()) is not None:
                step = next(iter(self._queue))
                result = await self._propose(replace(step, now_ms=now_ms))
                del self._queue[step]
                if result == Done():
                    self._queue[step] = None
                elif isinstance(step, RunSchedule) and isinstance(result, Rejection):
                    log.warning("history.schedule.skipped", bucket=step.bucket, why=result.name)
        except (Unavailable, OutcomeUnknown) as error:
            log.info("history.step.later", why=str(error))
