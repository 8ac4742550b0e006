"""Runs many short blocking calls with few thread switches."""

import asyncio
import time
from collections.abc import Callable
from typing import Any, Final

# The calls that remain after this time get a thread each, so a slow disk still works in parallel.
_SHARED_S: Final = 0.02


class SharedThread:
    """Like ``asyncio.to_thread``, but the calls of one loop iteration run in one thread.

    A thread for each call costs more CPU than the read of a cached file, because the threads
    compete for the interpreter after every system call. The callers limit the number of calls.
    """

    def __init__(self) -> None:
        self._waiting: list[Callable[[], Any]] = []
        self._batch: asyncio.Task[list[tuple[Any, Exception | None]]]

    async def run[Result](self, call: Callable[[], Result]) -> Result:
        """Return the result of ``call``, or raise its error. Cancellation does not stop it."""
        at = len(self._waiting)
        if not at:
            self._batch = asyncio.create_task(self._run_batch())
        self._waiting.append(call)
        finished = await asyncio.shield(self._batch)
        if at >= len(finished):
            return await asyncio.to_thread(call)
        result: Result
        result, error = finished[at]
        if error is not None:
            raise error
        return result

    async def _run_batch(self) -> list[tuple[Any, Exception | None]]:
        calls = self._waiting
        self._waiting = []
        return await asyncio.to_thread(_run_first, calls)


def _run_first(calls: list[Callable[[], Any]]) -> list[tuple[Any, Exception | None]]:
    """Run calls in order until the time is used up, and return the result or error of each."""
    deadline_s = time.monotonic() + _SHARED_S
    finished: list[tuple[Any, Exception | None]] = []
    for call in calls:
        try:
            finished.append((call(), None))
        except Exception as error:  # noqa: BLE001 - the caller raises it
            finished.append((None, error))
        if time.monotonic() > deadline_s:
            break
    return finished
