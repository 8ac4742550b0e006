"""The deadline for work that grows with the store: it expires only when progress stops.

A *position* is any value that changes as the work advances, such as a count of rows. Work in
another process sends a step for each change: ``sos.host.process.progress`` does so through a pipe,
and ``PeerExchange.reporting_progress`` on the blob port.

A loop polls a ``ProgressDeadline``. A task that awaits the work uses ``progress_timeout``.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from math import inf
from typing import Final
lazy import asyncio  # Commands that only poll start faster without it.

STALL_S_MAX: Final = 300.0  # A working disk completes a step in far less.
_UNSEEN: Final = object()


class ProgressDeadline:
    """Expires ``stall_s`` after its creation or the last change of the position.

    ``total_s`` limits the whole duration, even with progress. Use it only for work of a fixed size
    that blocks other work.
    """

    def __init__(self, now_s: float, stall_s: float = STALL_S_MAX, *, total_s: float = inf) -> None:
        self.stall_s = stall_s
        self._end_s = now_s + total_s
        self._progressed_s = now_s
        self._position = _UNSEEN

    def left_s(self, now_s: float, position: object) -> float:
        """Record the position, and return the time left. The first call only sets a baseline."""
        if self._position is not _UNSEEN and position != self._position:
            self._progressed_s = now_s
        self._position = position
        return min(self._progressed_s + self.stall_s, self._end_s) - now_s

    def has_expired(self, now_s: float, position: object) -> bool:
        return self.left_s(now_s, position) <= 0


@asynccontextmanager
async def progress_timeout(
    stall_s: float, position: object
) -> AsyncIterator[Callable[[object], None]]:
    """Yield a function that records later positions. Raises: TimeoutError once they stall."""
    loop = asyncio.get_running_loop()
    deadline = ProgressDeadline(loop.time(), stall_s)

    def record(position: object) -> None:
        if not timeout.expired():
            timeout.reschedule(loop.time() + deadline.left_s(loop.time(), position))

    async with asyncio.timeout(deadline.left_s(loop.time(), position)) as timeout:
        yield record
