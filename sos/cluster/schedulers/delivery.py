"""Runs webhook delivery (``workers/delivery``) on the leader's gateway 0."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from sos.base.telemetry import log
from sos.catalog.store.deliveries import list_deliveries
from sos.catalog.store.views import View
from sos.cluster.jobs import Jobs


class DeliveryScheduler:
    """Keeps the job running while any bucket has notification rules."""

    def __init__(self, jobs: Jobs, open_view: Callable[[], View]) -> None:
        self._jobs = jobs
        self._open_view = open_view
        self._job: int | None = None

    def update(self) -> None:
        """Start the job if it is needed. The leader calls this twice a second."""
        if self._job is None:
            with self._open_view() as view:
                is_needed = bool(list_deliveries(view, limit=1))
            if is_needed:
                self._job = self._jobs.start("deliver", {}, self._ended)

    def reset(self) -> None:
        """Cancel the job, because this node has gained or lost leadership."""
        if self._job is not None:
            self._jobs.cancel(self._job)

    def _ended(self, is_done: bool, values: dict[str, Any]) -> None:
        self._job = None
        if not is_done:
            log.info("core.delivery.stopped", why=values.get("error"))
