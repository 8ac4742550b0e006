"""A bounded thread pool for blocking disk I/O that reports fatal errors immediately."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import ParamSpec, TypeVar

from sos.base.errors import FatalStop, Unavailable, shortage_of
from sos.host.cpu.thread_pool import ThreadPool

_P = ParamSpec("_P")
_T = TypeVar("_T")


class DiskLost(Unavailable):
    """One of several disks has failed or left service. The node continues with the others."""


class DiskThreads:
    """A pool of disk threads. ``on_fatal`` is called in the thread that hit the error."""

    def __init__(self, *, count: int, name: str, on_fatal: Callable[[FatalStop], None]) -> None:
        self._pool = ThreadPool(max_workers=count, thread_name_prefix=name)
        self._on_fatal = on_fatal
        self._unfinished: dict[object, float] = {}  # Submission times, oldest first.

    def is_behind(self, seconds: float) -> bool:
        """Return whether a job has been queued or running for ``seconds``.

        If so, the disk is stalled or overloaded.
        """
        oldest = next(iter(self._unfinished.values()), None)
        return oldest is not None and asyncio.get_running_loop().time() - oldest >= seconds

    def submit(
        self, work: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs
    ) -> asyncio.Future[_T]:
        """Run ``work`` in a thread. A shortage of descriptors or memory raises Unavailable."""
        loop = asyncio.get_running_loop()
        job = loop.run_in_executor(self._pool, lambda: self._guarded(work, *args, **kwargs))
        self._unfinished[job] = loop.time()
        job.add_done_callback(self._unfinished.pop)
        return job

    def _guarded(self, work: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs) -> _T:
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


async def await_uncancelled(work: Awaitable[_T]) -> _T:
    """Await a thread job. If cancelled, wait for the job to finish before re-raising."""
    job = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(job)
    except asyncio.CancelledError:
        while not job.done():
            with suppress(asyncio.CancelledError):  # The first cancellation is re-raised below.
                await asyncio.wait((job,))
        raise
