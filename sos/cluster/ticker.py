"""Schedules the Raft tick and the other timers of a member on the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf
from typing import Final

_TICK_S: Final = 0.02


class Ticker:
    """Calls ``tick`` every 20 ms, and earlier whenever Raft has work to do."""

    def __init__(self, tick: Callable[[], None]) -> None:
        self._tick = tick
        self._loop = asyncio.get_running_loop()
        self._timers: list[asyncio.TimerHandle] = []
        self._is_tick_scheduled = False
        self._delayed_tick: asyncio.TimerHandle | None = None
        self._delayed_tick_at_s = 0.0
        self._last_tick_at_s = inf
        self.is_stopped = False
        self.tick_count = 0
        self.total_lag_s = 0.0  # The sum of the delays of all ticks that came late.

    def start(self) -> None:
        """Start the regular tick."""
        self.repeat(_TICK_S, self._run_tick)

    def stop(self) -> None:
        """Cancel the repeating timers. A tick that is already scheduled does nothing."""
        self.is_stopped = True
        for timer in self._timers:
            timer.cancel()

    def repeat(self, period_s: float, action: Callable[[], None]) -> None:
        """Call ``action`` every ``period_s`` seconds until ``stop``, first after one period."""
        slot = len(self._timers)

        def run() -> None:
            self._timers[slot] = self._loop.call_later(period_s, run)
            action()

        self._timers.append(self._loop.call_later(period_s, run))

    def tick_soon(self) -> None:
        """Tick in the next iteration of the loop. Several calls share one tick."""
        if not self._is_tick_scheduled:
            self._is_tick_scheduled = True
            self._loop.call_soon(self._run_tick)

    def tick_after(self, delay_s: float) -> None:
        """Tick after ``delay_s``.

        Only the earliest request is kept, because Raft repeats the later ones during that tick.
        """
        at_s = self._loop.time() + delay_s
        if self._delayed_tick is not None:
            if self._delayed_tick_at_s <= at_s:
                return
            self._delayed_tick.cancel()
        self._delayed_tick_at_s = at_s
        self._delayed_tick = self._loop.call_later(delay_s, self._on_delay_elapsed)

    def _on_delay_elapsed(self) -> None:
        self._delayed_tick = None
        self.tick_soon()

    def _run_tick(self) -> None:
        self._is_tick_scheduled = False
        if self.is_stopped:
            return
        now = self._loop.time()
        self.tick_count += 1
        self.total_lag_s += max(now - self._last_tick_at_s - _TICK_S, 0.0)
        self._last_tick_at_s = now
        self._tick()
