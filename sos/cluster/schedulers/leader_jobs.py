"""Schedules the jobs that the leader repeats."""

from collections.abc import Callable
from typing import Any, Final

from msgspec import Struct

from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.catalog.store.reading.views import View
from sos.cluster.schedulers.jobs import Jobs, JobSlot
from sos.config.model import Config
from sos.link.jobs import Job, JobFailed

_RETRY_S: Final = 30.0


class LeaderJob(Struct, frozen=True, kw_only=True):
    """Declares a job that the leader's core repeats in its gateway 0.

    A change of leader cancels the job, and the new leader starts it at once. The job must therefore
    be safe to interrupt, and to overlap with the previous leader's job.
    """

    # Returns the job to start, if any. The second argument is the cluster time to use for expiry,
    # or None if that is unknown. The function runs on the core's event loop, so it must be quick.
    next_job: Callable[[View, int | None], Job[Any, Any] | None]
    pause_s: Callable[[Config], float]  # From the end of a job to the next call of ``next_job``.
    failure_event: str  # The name under which the core logs a failure.


class LeaderJobScheduler:
    """Repeats one job. It keeps no state that the next leader would need."""

    def __init__(self, declared: LeaderJob, jobs: Jobs, clock: Clock, pause_s: float) -> None:
        self._declared = declared
        self._slot: JobSlot[Any, Any] = JobSlot(jobs)
        self._clock = clock
        self._pause_s = pause_s
        self._due_at_s = 0.0
        self._is_cancelled = False

    def update(self, view: View, expiry_ms: int | None) -> None:
        """Start the job if it is due. The leader calls this twice a second."""
        if self._slot.is_running or self._clock.monotonic() < self._due_at_s:
            return
        if (job := self._declared.next_job(view, expiry_ms)) is not None:
            self._is_cancelled = False
            self._slot.start(job, self._ended)

    def reset(self) -> None:
        """Cancel the job, because this node has gained or lost leadership."""
        self._is_cancelled = True
        self._slot.cancel()
        self._due_at_s = 0.0

    def _ended(self, outcome: object) -> None:
        pause_s = self._pause_s
        if isinstance(outcome, JobFailed):
            log.info(self._declared.failure_event, why=str(outcome))
            pause_s = min(pause_s, _RETRY_S)
        if not self._is_cancelled:
            self._due_at_s = self._clock.monotonic() + pause_s
