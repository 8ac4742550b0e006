"""An even pace for bytes that nobody waits for."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from sos.base.clock import Clock

_BURST_S: Final = 0.01


class Pace:
    """Lets ``bytes_s`` through a second; what a hundredth of one allows is let through at once, clients would feel more."""

    def __init__(self, clock: Clock, bytes_s: float) -> None:
        self.bytes_s = bytes_s  # may be changed at any time
        self._clock = clock
        self._free_at = clock.monotonic() - _BURST_S

    def reserve(self, size_bytes: int) -> float:
        """Seconds to wait before ``size_bytes`` may go."""
        now = self._clock.monotonic()
        begin = max(self._free_at, now - _BURST_S)
        self._free_at = begin + size_bytes / self.bytes_s
        return max(begin - now, 0.0)

    async def take(self, size_bytes: int) -> None:
        """Wait for the turn of ``size_bytes``."""
        wait_s = self.reserve(size_bytes)
        if wait_s > 0:
            await asyncio.sleep(wait_s)
