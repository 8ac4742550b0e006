"""Starts background jobs on gateway 0 and tracks them until they end."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from sos.link.protocol import Job
from sos.link.server import GatewayConnection, LinkServer

Ended = Callable[[bool, dict[str, Any]], None]


class Jobs:
    """Calls each job's callback exactly once, with the gateway's result or ``gateway lost``."""

    def __init__(self, link: LinkServer) -> None:
        self._link = link
        self._count = 0
        self._running: dict[int, tuple[GatewayConnection, Ended]] = {}

    def start(self, kind: str, arguments: dict[str, Any], ended: Ended) -> int | None:
        """Start a job and return its id. Without gateway 0, return None and never call
        ``ended``.
        """
        gateway = self._link.first_gateway()
        if gateway is None:
            return None
        self._count += 1
        self._running[self._count] = (gateway, ended)
        gateway.send_job(Job(job_id=self._count, kind=kind, arguments=arguments))
        return self._count

    def cancel(self, job_id: int) -> None:
        """Ask the gateway to stop a job. The job still ends through its own result."""
        running = self._running.get(job_id)
        if running is not None:
            self._count += 1
            cancel = Job(job_id=self._count, kind="cancel", arguments={"job_id": job_id})
            running[0].send_job(cancel)

    def done(
        self, connection: GatewayConnection, job_id: int, is_done: bool, values: dict[str, Any]
    ) -> None:
        """Accept a job's result from the gateway."""
        running = self._running.get(job_id)
        if running is not None and running[0] is connection:
            del self._running[job_id]
            running[1](is_done, values)

    def gateway_lost(self, connection: GatewayConnection) -> None:
        """Fail all jobs that were running on this gateway."""
        for job_id, (gateway, ended) in list(self._running.items()):
            if gateway is connection:
                del self._running[job_id]
                ended(False, {"error": "gateway lost"})
