"""Lists and schedules the jobs that the leader repeats."""

from __future__ import annotations

from typing import Any, Final

from sos.base.clock import Clock
from sos.base.telemetry import log
from sos.catalog.store.views import View
from sos.cluster.jobs import Jobs, JobSlot
from sos.link.jobs import JobFailed
from sos.workers import delivery, lifecycle, mirrors
from sos.workers.leader_job import LeaderJob

LEADER_JOBS: Final = (
    lifecycle.JOB,
    delivery.JOB,
    mirrors.JOB,
)

_RETRY_S: Final = 30.0


class LeaderJobScheduler:
    """Repeats one job. It keeps no state that the next leader would need."""

    def __init__(self, declared: LeaderJob, jobs: Jobs, clock: Clock, pause_s: float) -> None:
        self._declared = declared
        self._slot: JobSlot[Any, Any] = JobSlot(jobs)
        self._clock = clock
        self._pause_s = pause_s
        self._due_at_s = 0.0

    def update(self, view: View, majority_time_ms: int | None) -> None:
        """Start the job if it is due. The leader calls this twice a second."""
        if self._slot.is_running or self._clock.monotonic() < self._due_at_s:
            return
        if (job := self._declared.next_job(view, majority_time_ms)) is not None:
            self._slot.start(job, self._ended)

    def reset(self) -> None:
        """Cancel the job, because this node has gained or lost leadership."""
        self._slot.cancel()
        self._due_at_s = 0.0

    def _ended(self, outcome: object) -> None:
        pause_s = self._pause_s
        if isinstance(outcome, JobFailed):
            log.info(self._declared.failure_event, why=str(outcome))
            pause_s = min(pause_s, _RETRY_S)
        self._due_at_s = self._clock.monotonic() + pause_s
