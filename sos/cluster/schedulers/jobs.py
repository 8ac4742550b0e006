"""Starts background jobs on gateway 0 and tracks them until they end."""

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Any

from msgspec import msgpack

from sos.link.jobs import Job, JobFailed, Report
from sos.link.protocol import CancelJob, JobDone, JobReport, StartJob
from sos.link.server import GatewayConnection, LinkServer

_Listener = Callable[[JobReport | JobDone], None]


class Jobs:
    """Routes the gateway's messages to the slots. Each job ends with exactly one ``JobDone``."""

    def __init__(self, link: LinkServer) -> None:
        self._link = link
        self._count = 0
        self.message_counts: Counter[type] = Counter()  # Reports and outcomes, by type of job.
        self._running: dict[int, tuple[GatewayConnection, _Listener, type]] = {}

    def start(self, job: Job[Any, Any], listener: _Listener) -> int | None:
        """Start a job and return its id. Return None if gateway 0 is not connected."""
        gateway = self._link.first_gateway()
        if gateway is None:
            return None
        self._count += 1
        self._running[self._count] = (gateway, listener, type(job))
        gateway.send(StartJob(self._count, type(job).__name__, msgpack.encode(job)))
        return self._count

    def cancel(self, job_id: int) -> None:
        gateway, _, _ = self._running[job_id]
        gateway.send(CancelJob(job_id))

    def receive(self, connection: GatewayConnection, message: JobReport | JobDone) -> None:
        """Pass a message to its slot, if the job is running on this gateway."""
        if message.job_id not in self._running:
            return
        gateway, listener, job_type = self._running[message.job_id]
        if gateway is connection:
            if isinstance(message, JobDone):
                del self._running[message.job_id]
            self.message_counts[job_type] += 1
            listener(message)

    def gateway_lost(self, connection: GatewayConnection) -> None:
        """Fail all jobs that were running on this gateway."""
        for job_id in list(self._running):
            self.receive(connection, JobDone(job_id, error="gateway lost"))


class JobSlot[Progress, Result]:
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

        def receive(message: JobReport | JobDone) -> None:
            if isinstance(message, JobReport):
                self.progress = progress = job.decode_progress(message.progress)
                if progressed is not None:
                    progressed(progress)
            else:
                self._job_id = self.progress = None
                error = message.error
                ended(job.decode_result(message.result) if error is None else JobFailed(error))

        if self.is_running:
            return False
        self._job_id = self._jobs.start(job, receive)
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
