"""Lets a long-running request yield to the event loop.

A gateway that blocks its loop stops responding, and is then considered down.
"""

import asyncio
from typing import Final

from sos.base.timing.clock import Clock

_SLICE_S: Final = 0.005


class TimeSlicer:
    """Divides CPU-bound work into time slices. The first slice starts at construction."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._ends_s = clock.monotonic() + _SLICE_S

    @property
    def is_due(self) -> bool:
        """Whether the current slice has ended."""
        return self._clock.monotonic() >= self._ends_s

    async def yield_if_due(self) -> None:
        """Yield to the event loop if the current slice has ended. Call this between steps."""
        if self.is_due:
            await asyncio.sleep(0)
            self._ends_s = self._clock.monotonic() + _SLICE_S
