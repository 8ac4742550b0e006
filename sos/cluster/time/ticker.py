"""Schedules the Raft tick and the other timers of a member on the event loop."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Final

_TICK_S: Final = 0.02
_IDLE_TICK_S: Final = 0.5  # Each tick renews the published position, which expires after 1 s.
_IDLE_SLEEP_S: Final = 2.0


class Ticker:
    """Calls ``tick`` when Raft requests it, every 20 ms while Raft is busy, and else rarely."""

    def __init__(self, tick: Callable[[], float]) -> None:
        """``tick`` returns how long the next tick can wait, as ``RaftNode.idle_s`` does."""
        self._tick = tick
        self._loop = asyncio.get_running_loop()
        self._timers: list[asyncio.TimerHandle] = []
        self._is_tick_scheduled = False
        self._delayed_tick: asyncio.TimerHandle | None = None
        self._delayed_tick_at_s = 0.0
        self._due_at_s = inf  # A tick after this time is late.
        self._busy = asyncio.Event()
        self.is_stopped = False
        self.tick_count = 0
        self.total_lag_s = 0.0  # The sum of the delays of all ticks that came late.

    def start(self) -> None:
        """Start the regular tick."""
        self.tick_after(_TICK_S)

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

    async def sleep(self, busy_s: float) -> None:
        """Pause a loop that follows the catalog: for ``busy_s``, or longer while Raft is idle."""
        if self._busy.is_set():
            await asyncio.sleep(busy_s)
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(_IDLE_SLEEP_S):
                await self._busy.wait()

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
        if not self._is_tick_scheduled:
            self._run_tick()

    def _run_tick(self) -> None:
        self._is_tick_scheduled = False
        if self.is_stopped:
            return
        now = self._loop.time()
        self.tick_count += 1
        self.total_lag_s += max(now - self._due_at_s, 0.0)
        idle_s = self._tick()
        if idle_s:
            self._busy.clear()
            if self._delayed_tick is not None:  # A heartbeat has moved the deadline.
                self._delayed_tick.cancel()
                self._delayed_tick = None
        else:
            self._busy.set()
        delay_s = min(max(idle_s, _TICK_S), _IDLE_TICK_S)
        self._due_at_s = now + delay_s
        self.tick_after(max(self._due_at_s - self._loop.time(), 0.0))
