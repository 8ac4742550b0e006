"""Keeps the errors and hangs of one blob disk away from the rest of a gateway."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, ParamSpec, TypeVar

from sos.base.errors import FatalStop
from sos.blob.store.disk_threads import DiskLost, DiskThreads
from sos.host.io_errors import is_no_space

_P = ParamSpec("_P")
_T = TypeVar("_T")


class DiskGuard:
    """One gateway's use of one disk. Once the disk is lost, every job on it raises DiskLost.

    A job's result is withheld even if the job succeeds, so nothing is acknowledged after a failed
    sync.
    """

    def __init__(self, path: str, on_failure: Callable[[], None]) -> None:
        self.reason: str | None = None  # Why the disk is lost. Any thread may set it.
        self._path = path
        self._on_failure = on_failure
        self._waiting: set[asyncio.Future[Any]] = set()

    def new_threads(self, count: int, name: str) -> DiskThreads:
        """Return a thread pool whose jobs this guard watches."""
        return _GuardedThreads(self, count, name)

    def fail(self, reason: str) -> None:
        """Give up the disk because of an error, and report that."""
        self.abandon(reason)
        self._on_failure()

    def abandon(self, reason: str) -> None:
        """Stop waiting for the disk. Its threads may hang forever."""
        self.reason = self.reason or reason
        for result in tuple(self._waiting):
            self._reject(result)

    def watch(self, job: asyncio.Future[_T]) -> asyncio.Future[_T]:
        """Return a future with the result of ``job``, or with DiskLost."""
        result: asyncio.Future[_T] = job.get_loop().create_future()
        job.add_done_callback(partial(self._finish, result))
        if self.reason is not None:
            self._reject(result)
        else:
            self._waiting.add(result)
        return result

    def _finish(self, result: asyncio.Future[_T], job: asyncio.Future[_T]) -> None:
        error = None if job.cancelled() else job.exception()
        if _is_disk_error(error):
            self.fail(str(error))
        self._waiting.discard(result)
        if self.reason is not None:
            self._reject(result)
        elif job.cancelled():
            result.cancel()
        elif result.done():
            return
        elif error is not None:
            result.set_exception(error)
        else:
            result.set_result(job.result())

    def _reject(self, result: asyncio.Future[Any]) -> None:
        if not result.done():
            result.set_exception(DiskLost(f"disk {self._path} is out of service: {self.reason}"))
            result.exception()  # A read-ahead is never awaited, and must not be logged for that.


def _is_disk_error(error: BaseException | None) -> bool:
    if isinstance(error, OSError):
        return (
            not isinstance(error, FileNotFoundError)
            and not is_no_space(error)
            and bool(error.errno)
        )
    return isinstance(error, FatalStop)


class _GuardedThreads(DiskThreads):
    def __init__(self, guard: DiskGuard, count: int, name: str) -> None:
        def on_fatal(stop: FatalStop) -> None:
            guard.reason = guard.reason or str(stop)

        super().__init__(count=count, name=name, on_fatal=on_fatal)
        self._guard = guard

    def submit(
        self, work: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs
    ) -> asyncio.Future[_T]:
        return self._guard.watch(super().submit(work, *args, **kwargs))
