"""Measures how long the event loop's thread waits for a CPU, including for a cgroup's quota."""

from __future__ import annotations

import asyncio
import sys
from contextlib import suppress
from typing import Final

from sos.base.timing.cpu_waits import CpuWaits
from sos.base.timing.ticks import until_tick_s

_SAMPLE_S: Final = 0.5


def waited_s() -> float | None:
    """Return the calling thread's total time on a run queue, or None if that is unknown.

    The kernel's Documentation/scheduler/sched-stats.rst describes the file.
    """
    with (
        suppress(OSError, MemoryError, IndexError),
        open("/proc/thread-self/schedstat", "rb", 0) as file,
    ):
        return int(file.read(128).split()[1]) / 1e9
    return None


def track_cpu_waits() -> CpuWaits:
    """Measure the waits for as long as the running loop runs. Only Linux reports them."""
    cpu = CpuWaits()
    if sys.platform != "linux":
        return cpu
    loop = asyncio.get_running_loop()

    def sample(since_s: float, before_s: float | None) -> None:
        now_s, total_s = loop.time(), waited_s()
        loop.call_later(until_tick_s(_SAMPLE_S, at_least_s=_SAMPLE_S / 2), sample, now_s, total_s)
        added_s = 0.0 if total_s is None or before_s is None else total_s - before_s
        cpu.note(waited_s=added_s, elapsed_s=now_s - since_s)

    loop.call_later(_SAMPLE_S, sample, loop.time(), waited_s())
    return cpu
