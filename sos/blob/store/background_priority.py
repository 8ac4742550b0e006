"""Lowers the CPU priority of background disk jobs, for as long as that costs them little."""

from __future__ import annotations

import ctypes
import os
from contextlib import suppress
from time import perf_counter
from typing import Final, Self

# This goes through the C library because ``os.sched_yield`` holds the GIL in Python 3.11. A thread
# with a low nice priority would also hold the GIL while it waits for a core.
sched_yield: Final = ctypes.CDLL(None).sched_yield
# The total time that one job may yield. Without a bound, resync runs at a fifth of its speed on a
# machine whose cores are saturated.
_YIELDED_S_MAX: Final = 0.025


class BackgroundJob:
    """A context manager that runs the thread under SCHED_BATCH, so it preempts no other thread.

    See sched(7). It does nothing if the operator chose a scheduling policy, or if a sandbox forbids
    the change.
    """

    __slots__ = ("_is_yielding", "_yielded_s")

    def __init__(self) -> None:
        self._yielded_s = 0.0
        self._is_yielding = False

    def __enter__(self) -> Self:
        with suppress(OSError):
            if os.sched_getscheduler(0) == os.SCHED_OTHER:
                os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
                self._is_yielding = True
        return self

    def __exit__(self, *_: object) -> None:
        self._stop()

    def yield_cpu(self) -> None:
        """Yield the core to any waiting thread. Call this between steps."""
        if self._is_yielding:
            before = perf_counter()
            sched_yield()
            self._yielded_s += perf_counter() - before
            if self._yielded_s > _YIELDED_S_MAX:
                self._stop()

    def _stop(self) -> None:
        if self._is_yielding:
            self._is_yielding = False
            with suppress(OSError):
                os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
