"""Sources of time and of ids. They are injected so that tests and the simulator control them."""

import os
import time
from contextlib import suppress
from typing import Protocol


class Clock(Protocol):
    """Wall time and monotonic time. Never use wall time to order events or to measure timeouts."""

    def monotonic(self) -> float:
        """Seconds since an arbitrary point. The value never decreases."""
        ...

    def wall_ms(self) -> int:
        """Milliseconds since the Unix epoch. The value may jump in either direction."""
        ...

    def is_synchronized(self) -> bool:
        """Whether something other than the wall clock itself says that it is right."""
        ...

    def suspended_s(self) -> float:
        """A sum that grows by the time for which the machine sleeps, which ``monotonic`` omits."""
        ...


class IdSource(Protocol):
    """Random bytes for ids."""

    def random_bytes(self, count: int) -> bytes: ...


class SystemClock:
    """The machine's clocks."""

    def monotonic(self) -> float:
        return time.monotonic()

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def is_synchronized(self) -> bool:
        return False  # ``sos.host.kernel_clock`` asks the kernel.

    def suspended_s(self) -> float:
        return 0.0


class ShiftedClock(SystemClock):
    """A test clock for real nodes. A file, reread on each call, holds its offset in seconds."""

    def __init__(self, offset_file: str) -> None:
        self._offset_file = offset_file
        self._offset_s = 0.0

    def wall_ms(self) -> int:
        # Keep the last offset if the file cannot be opened, as in tests that exhaust descriptors.
        with suppress(OSError), open(self._offset_file, encoding="ascii") as stream:
            self._offset_s = float(stream.read() or 0)
        return super().wall_ms() + round(self._offset_s * 1000)

    def is_synchronized(self) -> bool:
        return True  # A test must not wait for its jumps to be accepted.


class SystemIds:
    """The kernel's random source."""

    def random_bytes(self, count: int) -> bytes:
        return os.urandom(count)  # The same source as ``secrets``, with fewer calls.
