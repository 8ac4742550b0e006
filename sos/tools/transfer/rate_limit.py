"""The rate limit behind ``--bytes-s``."""

from __future__ import annotations

import asyncio
import time


class RateLimiter:
    """Limits the average rate of the tasks that share it. A rate of 0 means no limit."""

    def __init__(self, bytes_s: int) -> None:
        self._bytes_s = bytes_s
        self._due = time.monotonic()

    async def wait(self, size_bytes: int) -> None:
        """Wait until ``size_bytes`` more fit within the rate."""
        if not self._bytes_s:
            return
        now = time.monotonic()
        # Up to a second of unused time is credited, so that pauses do not lower the average.
        self._due = max(self._due, now - 1.0) + size_bytes / self._bytes_s
        if self._due > now:
            await asyncio.sleep(self._due - now)
