"""Asks the kernel whether a time service, such as NTP, keeps its clock right, and about sleep."""

import ctypes
import sys
import time
from functools import cache
from typing import Final

from sos.base.timing.clock import Clock, ShiftedClock, SystemClock

_TIME_ERROR: Final = 5  # The state of a clock that is not synchronized. See adjtimex(2).
_READING_S_MAX: Final = 5.0


class _Timex(ctypes.Structure):
    """The start of ``struct timex``, and space for the rest. ``modes`` 0 changes nothing."""

    _fields_ = (
        ("modes", ctypes.c_uint),
        ("offset", ctypes.c_long),
        ("freq", ctypes.c_long),
        ("maxerror", ctypes.c_long),
        ("esterror", ctypes.c_long),
        ("status", ctypes.c_int),
        ("constant", ctypes.c_long),
        ("precision", ctypes.c_long),
        ("tolerance", ctypes.c_long),
        ("tv_sec", ctypes.c_long),
        ("rest", ctypes.c_byte * 256),
    )


class KernelClock(SystemClock):
    """The machine's clocks, with the kernel's report on the wall clock."""

    def is_synchronized(self) -> bool:
        """Only Linux is asked. Its answer does not count for a process that sees another time."""
        if sys.platform != "linux":
            return False
        timex = _Timex()
        state = _libc().adjtimex(ctypes.byref(timex))
        is_same_clock = abs(timex.tv_sec - self.wall_ms() / 1000) <= _READING_S_MAX
        return bool(0 <= state < _TIME_ERROR and is_same_clock)

    def suspended_s(self) -> float:
        """Compare with a clock that counts sleep. On Windows, ``monotonic`` itself does."""
        if sys.platform == "linux":
            return time.clock_gettime(time.CLOCK_BOOTTIME) - time.monotonic()
        if sys.platform == "darwin":
            return time.clock_gettime(time.CLOCK_MONOTONIC_RAW) - time.monotonic()
        return 0.0


@cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None)


def node_clock(offset_file: str) -> Clock:
    """The machine's clock, shifted by the offset in ``offset_file`` if a test names such a file."""
    return ShiftedClock(offset_file) if offset_file else KernelClock()
