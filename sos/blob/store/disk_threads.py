"""A bounded thread pool for blocking disk I/O that reports fatal errors immediately."""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Final

from sos.base.errors import FatalStop, Unavailable, shortage_of
from sos.base.timing.cpu_waits import CpuWaits
from sos.host.cpu.thread_pool import ThreadPool


class DiskLost(Unavailable):
    """One of several disks has failed or left service. The node continues with the others."""


class _Job:
    """A job's progress in running time. It holds none of the job's buffers."""

    __slots__ = ("has_ended", "started_s", "submitted_s")

    def __init__(self, cpu: CpuWaits) -> None:
        self.submitted_s = cpu.begin_call(self)
        self.started_s: float | None = None
        self.has_ended = False

    def note_end(self, _: object) -> None:
        self.has_ended = True


class _JobPool(ThreadPool):
    """Marks a job as ended in its own thread, because a starved event loop learns of it late."""

    def submit[T](self, run: Callable[[_Job], T], job: _Job, /) -> Future[T]:  # type: ignore[override]
        future = super().submit(run, job)
        future.add_done_callback(job.note_end)
        return future


class DiskThreads:
    """A pool of disk threads. ``on_fatal`` is called in the thread that hit the error."""

    def __init__(
        self,
        *,
        count: int,
        name: str,
        on_fatal: Callable[[FatalStop], None],
        cpu: CpuWaits | None = None,
    ) -> None:
        self.cpu: Final = cpu or CpuWaits()
        self._pool = _JobPool(max_workers=count, thread_name_prefix=name)
        self._on_fatal = on_fatal
        self._unfinished: dict[object, _Job] = {}  # By future, oldest first.

    def is_behind(self, seconds: float) -> bool:
        """Return whether a job has been queued or running for ``seconds``.

        If so, the disk is stalled or overloaded. While CPU is short, jobs queue on a fast disk too,
        so only their time in a thread counts. That still shows a disk that hangs.
        """
        for job in self._unfinished.values():
            if not job.has_ended:
                began_s = job.started_s if self.cpu.is_short else job.submitted_s
                return (0.0 if began_s is None else self.cpu.running.now_s() - began_s) >= seconds
        return False

    def submit[**P, T](
        self, work: Callable[P, T], *args: P.args, **kwargs: P.kwargs
    ) -> asyncio.Future[T]:
        """Run ``work`` in a thread. A shortage of descriptors or memory raises Unavailable."""

        def run(job: _Job) -> T:
            job.started_s = self.cpu.running.now_s()
            return self._guarded(work, *args, **kwargs)

        job = _Job(self.cpu)
        try:
            future = asyncio.get_running_loop().run_in_executor(self._pool, run, job)
        except BaseException:
            self.cpu.end_call(job)
            raise
        self._unfinished[future] = job
        future.add_done_callback(self._forget)
        return future

    def _forget(self, future: object) -> None:
        self.cpu.end_call(self._unfinished.pop(future))

    def _guarded[**P, T](self, work: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return work(*args, **kwargs)
        except FatalStop as stop:
            # Report the error here, because the awaiting task may have been cancelled.
            self._on_fatal(stop)
            raise
        except OSError as error:
            if (shortage := shortage_of(error)) is not None:
                raise shortage from error
            raise

    def close(self) -> None:
        """Wait for running jobs, and cancel queued ones."""
        self._pool.shutdown(wait=True, cancel_futures=True)


async def await_uncancelled[T](work: Awaitable[T]) -> T:
    """Await a thread job. If cancelled, wait for the job to finish before re-raising."""
    job = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(job)
    except asyncio.CancelledError:
        while not job.done():
            with suppress(asyncio.CancelledError):  # The first cancellation is re-raised below.
                await asyncio.wait((job,))
        raise
