"""Lets a gateway start only as many blob writes as the disks can finish in a few seconds.

Work that has reached a disk cannot be withdrawn, and it delays the commits of all other requests.
The excess therefore waits here, where a refusal means that the request was not applied.

The window is a small minimum plus the number of writes that finished recently. By Little's law, an
admitted write then takes about ``_RECENT_S`` longer than it would with the minimum. The window of a
fast disk exceeds any load within a few writes, and that of an idle disk returns to the minimum.

A write enters the window when its body is complete and its syncs are due, so a slow client occupies
no slot. Until then, flow control limits the write.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from heapq import nsmallest
from itertools import count
from math import exp
from typing import Final

from sos.base.errors import SlowDisk

WRITES_MIN: Final = 4
WAIT_S_MAX: Final = 20.0  # This leaves two thirds of an AWS SDK's timeout for syncs and the commit.
_RECENT_S: Final = 3.0
_REVIEW_S: Final = 1.0


class WriteWindow:
    """Admits waiting uploads oldest first, so that a long upload is the last to be refused."""

    def __init__(self, are_disks_slow: Callable[[], bool]) -> None:
        self._are_disks_slow = are_disks_slow
        self._tickets = count()
        self._admitted: set[int] = set()
        self._waiting: dict[int, asyncio.Event] = {}
        # The number of finished writes as of ``_finished_at``. It decays exponentially.
        self._finished = 0.0
        self._finished_at = 0.0
        self._review_timer: asyncio.TimerHandle | None = None

    async def run[Chunk, Written](
        self,
        write: Callable[[AsyncIterator[Chunk]], Awaitable[Written]],
        chunks: AsyncIterator[Chunk],
    ) -> Written:
        """Pass ``chunks`` to ``write``, but delay their end until it is admitted.

        Raises: SlowDisk, and the errors of ``write``.
        """
        ticket = next(self._tickets)
        try:
            async with aclosing(self._delay_end(chunks, ticket)) as delayed:
                written = await write(delayed)
            self._finished = self._recently_finished() + 1
            self._finished_at = asyncio.get_running_loop().time()
            return written
        finally:
            self._admitted.discard(ticket)
            if self._waiting:
                self._admit(self._free_slots())

    async def _delay_end[Chunk](
        self, chunks: AsyncIterator[Chunk], ticket: int
    ) -> AsyncGenerator[Chunk]:
        async for chunk in chunks:
            yield chunk
            del chunk  # The chunk would count as upload memory during the next wait.
        if self._free_slots() > 0:
            self._admitted.add(ticket)
            return
        admitted = self._waiting[ticket] = asyncio.Event()
        self._schedule_review()
        try:
            async with asyncio.timeout(WAIT_S_MAX):
                await admitted.wait()
        except TimeoutError as error:
            raise SlowDisk("too many uploads wait for the disks") from error
        finally:
            self._waiting.pop(ticket, None)

    def _recently_finished(self) -> float:
        age_s = asyncio.get_running_loop().time() - self._finished_at
        return self._finished * exp(-age_s / _RECENT_S)

    def _free_slots(self) -> int:
        return WRITES_MIN + round(self._recently_finished()) - len(self._admitted)

    def _admit(self, writes: int) -> None:
        for ticket in nsmallest(writes, self._waiting):
            self._admitted.add(ticket)
            self._waiting.pop(ticket).set()

    def _schedule_review(self) -> None:
        if self._waiting and self._review_timer is None:
            self._review_timer = asyncio.get_running_loop().call_later(_REVIEW_S, self._review)

    def _review(self) -> None:
        """Double the admitted writes if uploads are waiting although the disks are not slow.

        The admitted writes are then stuck on something else, such as a failed member, and holding
        the others back would not help.
        """
        self._review_timer = None
        if self._waiting and not self._are_disks_slow():
            self._admit(len(self._admitted))
        self._schedule_review()
