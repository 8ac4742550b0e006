"""Schedules the periodic lifecycle scan (``workers/lifecycle``) on the leader's gateway 0.

Expiration is permanent, so a single wrong clock must not trigger it. The scan is given a time that
the clocks of a majority of the members have passed. The scheduler keeps no state that the next
leader would need.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from sos.base.clock import Clock
from sos.base.telemetry import log
from sos.cluster.schedulers.resync import CancelJob, StartJob

_RETRY_S: Final = 30.0


class LifecycleScheduler:
    """Starts lifecycle scans. The leader calls ``update`` twice a second."""

    def __init__(
        self,
        *,
        clock: Clock,
        now_ms: Callable[[], int | None],
        start_job: StartJob,
        cancel_job: CancelJob,
        period_s: float,
    ) -> None:
        """``now_ms`` returns the time that a majority of clocks has passed, or None if unknown."""
        self._clock = clock
        self._now_ms = now_ms
        self._start_job = start_job
        self._cancel_job = cancel_job
        self._period_s = period_s
        self._job: int | None = None
        self._due_at_s = 0.0

    def update(self) -> None:
        """Start a scan if one is due."""
        if self._job is not None or self._clock.monotonic() < self._due_at_s:
            return
        now_ms = self._now_ms()
        if now_ms is not None:
            self._job = self._start_job("expire", {"now_ms": now_ms}, self._ended)

    def reset(self) -> None:
        """Cancel the running scan, because this node has gained or lost leadership."""
        if self._job is not None:
            self._cancel_job(self._job)
        self._due_at_s = 0.0

    def _ended(self, is_done: bool, values: dict[str, Any]) -> None:
        self._job = None
        wait_s = self._period_s if is_done else min(self._period_s, _RETRY_S)
        self._due_at_s = self._clock.monotonic() + wait_s
        if not is_done:
            log.info("core.expiry.later", why=values.get("error"))
