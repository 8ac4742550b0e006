"""Runs a few writes in the background, so that the next file is prepared meanwhile."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Final, Self

from sos.tools.movers.backup.memory import parallel_tasks

_RUNNING_MAX: Final = 4


class Uploads:
    """The writes in progress. ``start`` and ``drain`` raise the error of a write that failed.

    Leaving the context cancels the writes that still run.
    """

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()
        self._running_max = parallel_tasks(_RUNNING_MAX)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def start(self, write: Callable[[], Coroutine[None, None, None]]) -> None:
        """Start ``write`` as soon as fewer than the maximum number of writes are running.

        If the memory suffices for only one write, also wait for its end, so that the caller does
        not prepare the next file beside it.
        """
        await self._wait_until_at_most(self._running_max - 1)
        self._tasks.add(asyncio.create_task(write()))
        if self._running_max == 1:
            await self.drain()

    async def drain(self) -> None:
        """Wait for all writes."""
        await self._wait_until_at_most(0)

    async def _wait_until_at_most(self, count: int) -> None:
        while True:
            for task in [task for task in self._tasks if task.done()]:
                task.result()
                self._tasks.remove(task)
            if len(self._tasks) <= count:
                return
            await asyncio.wait(self._tasks, return_when=asyncio.FIRST_COMPLETED)
