"""A bounded pool for blocking disk work; an I/O error that must end the process is told before anyone can act on it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import ParamSpec, TypeVar

from sos.base.errors import FatalStop, shortage_of
from sos.host.thread_pool import Pool

_P = ParamSpec("_P")
_T = TypeVar("_T")


class DiskThreads:
    """Threads for one process. ``on_fatal`` is called in the thread that met the error."""

    def __init__(self, *, count: int, name: str, on_fatal: Callable[[FatalStop], None]) -> None:
        self._pool = Pool(max_workers=count, thread_name_prefix=name)
        self._on_fatal = on_fatal
        self._unfinished: dict[object, float] = {}  # jobs and since when, the oldest first

    def is_behind(self, seconds: float) -> bool:
        """Whether a job has taken so long, with its wait for a thread: the disk stands still, or gets more than it can take."""
        oldest = next(iter(self._unfinished.values()), None)
        return oldest is not None and asyncio.get_running_loop().time() - oldest >= seconds

    def submit(
        self, work: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs
    ) -> asyncio.Future[_T]:
        """Start ``work`` in a thread; the future belongs to the running loop. A shortage in it is ``Unavailable``."""
        loop = asyncio.get_running_loop()
        job = loop.run_in_executor(self._pool, lambda: self._guarded(work, *args, **kwargs))
        self._unfinished[job] = loop.time()
        job.add_done_callback(self._unfinished.pop)
        return job

    def _guarded(self, work: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs) -> _T:
        try:
            return work(*args, **kwargs)
        except FatalStop as stop:
            # Told here and not by the awaiting task: that one may have been cancelled meanwhile.
            self._on_fatal(stop)
            raise
        except OSError as error:
            if (shortage := shortage_of(error)) is not None:
                raise shortage from error
            raise

    def close(self) -> None:
        """Wait for what runs; what has not begun is dropped."""
        self._pool.shutdown(wait=True, cancel_futures=True)


async def to_its_end(work: Awaitable[_T]) -> _T:
    """``work`` of a thread, which nobody can stop: a caller that is cancelled waits for it first."""
    job = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(job)
    except asyncio.CancelledError:
        while not job.done():
            with suppress(asyncio.CancelledError):  # once is enough
                await asyncio.wait((job,))
        raise
