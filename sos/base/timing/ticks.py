"""Aligns periodic work, so that the timers of an idle process share their wake-ups."""

import asyncio
import time
from typing import Final

# How early a timer can fire: a millisecond with uvloop, and a clock step of 16 ms on Windows.
TIMER_RESOLUTION_S: Final = max(0.002, time.get_clock_info("monotonic").resolution)


def until_tick_s(period_s: float, *, at_least_s: float = 0.01) -> float:
    """Return the time until the event loop's clock is next a multiple of ``period_s``.

    A multiple within ``at_least_s`` is skipped, because a timer can fire slightly early.
    """
    at_least_s = max(at_least_s, TIMER_RESOLUTION_S)
    if period_s <= at_least_s:
        return period_s
    earliest_s = asyncio.get_running_loop().time() + at_least_s
    return at_least_s + period_s - earliest_s % period_s
