"""How long a core waits for its disk, in memory that it shares with its gateways.

A message would not do, because the core's loop may be the one that waits. The numbers only lengthen
deadlines, so readers take no lock.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final, TypeVar

from sos.base.disk_health import COMMON_PAUSE_S_MAX
from sos.base.timing.clock import Clock
from sos.base.timing.cpu_waits import CpuWaits

_Result = TypeVar("_Result")

_OLDEST_CALL_AT, _PEAK_S, _PEAK_AT, _CLUSTER_S, _CLUSTER_AT = range(5)
WAITS_BYTES: Final = 5 * 8
_PEAK_S_MAX: Final = 10.0  # A longer wait would stretch no deadline further.
_HALF_LIFE_S: Final = 10.0
_SILENT_S: Final = 1.0  # A core whose loop runs publishes twice in this time.


def new_waits_memory() -> memoryview:
    """Return memory that no other process shares."""
    return memoryview(bytearray(WAITS_BYTES))


class DiskWaits:
    """Any thread of the core writes, and every process of the node reads."""

    def __init__(
        self, clock: Clock, memory: memoryview | None = None, cpu: CpuWaits | None = None
    ) -> None:
        self.cpu: Final = cpu or CpuWaits()  # Of this process.
        self._clock = clock
        self._numbers = (memory or new_waits_memory()).cast("d")
        self._lock = threading.Lock()
        self._began_at: list[float] = []  # Of the unfinished calls, oldest first.

    def measure(self, call: Callable[[], _Result]) -> _Result:
        """Make a blocking call to the disk."""
        began_at = self.begin_call()
        try:
            return call()
        finally:
            self.end_call(began_at)

    def begin_call(self) -> float:
        """Record an unfinished call, and return the time that ``end_call`` needs."""
        with self._lock:
            began_at = self._clock.monotonic()
            self._began_at.append(began_at)
            self._numbers[_OLDEST_CALL_AT] = self._began_at[0]
        return began_at

    def end_call(self, began_at: float) -> None:
        numbers = self._numbers
        with self._lock:
            now = self._clock.monotonic()
            if now - began_at > self.finished_s():
                numbers[_PEAK_AT] = now
                numbers[_PEAK_S] = min(now - began_at, _PEAK_S_MAX)
            self._began_at.remove(began_at)
            numbers[_OLDEST_CALL_AT] = self._began_at[0] if self._began_at else 0.0

    def publish(self, cluster_s: float) -> None:
        """Record the wait for the members' disks that requests cannot avoid."""
        self._numbers[_CLUSTER_S] = min(cluster_s, _PEAK_S_MAX)
        self._numbers[_CLUSTER_AT] = self._clock.monotonic()
        with self._lock:
            if not self._began_at:  # The previous core may have died during a call.
                self._numbers[_OLDEST_CALL_AT] = 0.0

    def unfinished_s(self) -> float:
        """Return the age of the oldest unfinished call."""
        began_at = self._numbers[_OLDEST_CALL_AT]
        return self._clock.monotonic() - began_at if began_at else 0.0

    def finished_s(self) -> float:
        """Return the length of the longest recent call, which is gradually forgotten."""
        age_s = max(self._clock.monotonic() - self._numbers[_PEAK_AT], 0.0)
        return self._numbers[_PEAK_S] * float(0.5 ** (age_s / _HALF_LIFE_S))

    def known_s(self) -> float:
        """Return the wait to allow for. A call that hangs on this node alone does not count."""
        return max(self._numbers[_CLUSTER_S], self.finished_s())

    def assumed_s(self) -> float:
        """Like ``known_s``, but assume at first that all disks pause if the core is blocked."""
        unfinished_s = self.unfinished_s()
        is_blocked = self._clock.monotonic() - self._numbers[_CLUSTER_AT] > _SILENT_S
        is_pause = is_blocked and unfinished_s < COMMON_PAUSE_S_MAX
        return max(self.known_s(), unfinished_s if is_pause else 0.0)
