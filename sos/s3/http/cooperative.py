"""Long work of one request leaves the loop to the others now and then: a gateway that is silent is taken for down."""

from __future__ import annotations

import asyncio
from typing import Final

from sos.base.clock import Clock

_TURN_S: Final = 0.005


class Turns:
    """The first one begins now."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._ends_s = clock.monotonic() + _TURN_S

    async def go_on(self) -> None:
        """Between two steps: at once, unless this turn is over."""
        if self._clock.monotonic() >= self._ends_s:
            await asyncio.sleep(0)
            self._ends_s = self._clock.monotonic() + _TURN_S
