"""Starts background jobs on gateway 0 and tracks them until they end."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Generic

from msgspec import msgpack

from sos.link import protocol
from sos.link.jobs import Job, JobFailed, Progress, Report, Result
from sos.link.server import GatewayConnection, LinkServer

Ended = Callable[[bool, dict[str, Any]], None]


class Jobs:
    """Calls each job's callback exactly once, with the gateway's result or ``gateway lost``."""

    def __init__(self, link: LinkServer) -> None:
        self._link = link
        self._count = 0
        self._running: dict[int, tuple[GatewayConnection, Ended]] = {}
        self.listeners: dict[int, Report[bytes]] = {}

    def start(self, kind: str, arguments: dict[str, Any], ended: Ended) -> int | None:
        """Start a job and return its id. Without gateway 0, return None and never call
        ``ended``.
        """
        gateway = self._link.first_gateway()
        if gateway is None:
            return None
        self._count += 1
        self._running[self._count] = (gateway, ended)
        gateway.send_job(protocol.Job(job_id=self._count, kind=kind, arguments=arguments))
        return self._count

    def cancel(self, job_id: int) -> None:
        """Ask the gateway to stop a job. The job still ends through its own result."""
        running = self._running.get(job_id)
        if running is not None:
            self._count += 1
            cancel = protocol.Job(job_id=self._count, kind="cancel", arguments={"job_id": job_id})
            running[0].send_job(cancel)

    def progress(self, job_id: int, values: dict[str, Any]) -> None:
        """Accept a job's progress from the gateway."""
        if job_id in self.listeners:
            self.listeners[job_id](values["data"])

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


class JobSlot(Generic[Progress, Result]):
    """Runs at most one job at a time for its owner."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._job_id: int | None = None
        self.progress: Progress | None = None  # The latest report. None while no job runs.

    @property
    def is_running(self) -> bool:
        return self._job_id is not None

    def start(
        self,
        job: Job[Progress, Result],
        ended: Callable[[Result | JobFailed], None],
        progressed: Report[Progress] | None = None,
    ) -> bool:
        """Start ``job``, or return False if the slot is busy or gateway 0 is not running.

        After a start, ``ended`` is called exactly once, when the slot is free again.
        """

        def take_progress(data: bytes) -> None:
            self.progress = progress = job.decode_progress(data)
            if progressed is not None:
                progressed(progress)

        def take_end(is_done: bool, values: dict[str, Any]) -> None:
            assert self._job_id is not None
            del self._jobs.listeners[self._job_id]
            self._job_id = self.progress = None
            ended(job.decode_result(values["data"]) if is_done else JobFailed(values["error"]))

        if self.is_running:
            return False
        self._job_id = self._jobs.start(type(job).__name__, {"data": msgpack.encode(job)}, take_end)
        if self._job_id is not None:
            self._jobs.listeners[self._job_id] = take_progress
        return self.is_running

    def cancel(self) -> None:
        """Ask the gateway to stop the job, if any. The slot is busy until the job has ended."""
        if self._job_id is not None:
            self._jobs.cancel(self._job_id)

    async def run(
        self, job: Job[Progress, Result], progressed: Report[Progress] | None = None
    ) -> Result | JobFailed | None:
        """Wait for the outcome of ``job``, or return None if it cannot start.

        Cancelling the caller does not cancel the job.
        """
        outcome: asyncio.Future[Result | JobFailed] = asyncio.get_running_loop().create_future()
        is_started = self.start(job, outcome.set_result, progressed)
        return await asyncio.shield(outcome) if is_started else None
