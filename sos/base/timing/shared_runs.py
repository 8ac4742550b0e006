"""Lets concurrent callers share one run of a coroutine, without ever giving them an old result."""

import asyncio
from collections.abc import Awaitable, Callable
from math import inf


class SharedRuns[Result]:
    """Runs ``work`` on demand, one run at a time, with at least ``pause_s`` between two runs."""

    def __init__(self, work: Callable[[], Awaitable[Result]], *, pause_s: float) -> None:
        self._work = work
        self._pause_s = pause_s
        self._turn = asyncio.Lock()
        self._next: asyncio.Task[Result] | None = None  # The run that has not begun yet.
        self._ended_at = -inf

    async def next_result(self) -> Result:
        """Return the result of a run that begins after this call. Raises: what that run raises."""
        if self._next is None:
            self._next = asyncio.create_task(self._run())
        return await asyncio.shield(self._next)

    async def _run(self) -> Result:
        loop = asyncio.get_running_loop()
        async with self._turn:
            await asyncio.sleep(max(self._ended_at + self._pause_s - loop.time(), 0.0))
            self._next = None
            try:
                return await self._work()
            finally:
                self._ended_at = loop.time()
