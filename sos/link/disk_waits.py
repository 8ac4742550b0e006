"""How long a core waits for its disk, in memory that it shares with its gateways.

The core cannot send this in a message, because its loop may be blocked by that disk. The numbers
only lengthen deadlines, so readers take no lock.
"""

import threading
from collections.abc import Callable
from math import inf
from typing import Final

from msgspec import Struct

from sos.base.disk_health import COMMON_PAUSE_S_MAX, WAIT_S_MAX, LongestWait
from sos.base.timing.clock import Clock
from sos.base.timing.cpu_waits import PAUSE_RESOLUTION_S, RUNNING_TIME_BYTES, CpuWaits

_OLDEST_CALL_AT, _CLUSTER_S, _CLUSTER_AT, _FINISHED = range(4)  # The last takes two numbers.
WAITS_BYTES: Final = 5 * 8 + RUNNING_TIME_BYTES
_SILENT_S: Final = 1.0  # A core whose loop runs publishes twice in this time.
# A wait for a CPU that is shorter than this is not worth a system call, because it is far below
# every threshold for disks. A call may look longer by twice this time, but never shorter.
_NEGLIGIBLE_S: Final = 0.0005


def new_waits_memory() -> memoryview:
    """Return memory that no other process shares."""
    return memoryview(bytearray(WAITS_BYTES))


def running_time_memory(memory: memoryview) -> memoryview:
    """Return the part of ``memory`` that holds the core's ``RunningTime``."""
    return memory[-RUNNING_TIME_BYTES:]


class DiskCall(Struct, eq=False):
    """An unfinished call."""

    thread_waited_s: float | None  # The calling thread's time on a run queue at the start.
    began_at: float  # In monotonic time.
    began_s: float = 0.0  # In running time.


class _ThreadState(threading.local):
    """What one thread has last read of its time on a run queue, and whether it is in a call."""

    read_at = -inf
    waited_s: float | None = None
    is_measuring = False


class DiskWaits:
    """Any thread of the core writes, and every process of the node reads.

    Calls are measured in the core's running time, so a paused or starved core has no long ones.
    """

    def __init__(
        self, clock: Clock, memory: memoryview | None = None, cpu: CpuWaits | None = None
    ) -> None:
        """Only the core passes ``cpu``, which must use ``running_time_memory(memory)``."""
        memory = memory or new_waits_memory()
        self.cpu: Final = cpu or CpuWaits(clock, running_time_memory(memory))
        self._clock = clock
        self._numbers = memory.cast("d")
        self._finished = LongestWait(self._numbers[_FINISHED:])
        self._lock = threading.Lock()
        self._calls: list[DiskCall] = []  # Oldest first.
        self._thread = _ThreadState()

    def measure[Result](self, call: Callable[[], Result]) -> tuple[Result, float]:
        """Make a blocking call to the disk, and return its result and its length.

        A call within a measured call is not recorded, because the outer one is older and longer.
        """
        thread = self._thread
        if thread.is_measuring:
            inner = self._new_call()
            inner.began_s = self.cpu.running.now_s()
            return call(), self._length_s(inner)[0]
        began = self.begin_call()
        thread.is_measuring = True
        try:
            result = call()
        finally:
            thread.is_measuring = False
            took_s = self.end_call(began)
        return result, took_s

    def begin_call(self) -> DiskCall:
        """Record an unfinished call of this thread."""
        call = self._new_call()
        with self._lock:
            call.began_s = self.cpu.begin_call(call)
            self._calls.append(call)
            self._numbers[_OLDEST_CALL_AT] = self._calls[0].began_s
        return call

    def end_call(self, call: DiskCall) -> float:
        """Return the length of the call, without its waits for a CPU."""
        took_s, now = self._length_s(call)
        self.cpu.end_call(call)
        with self._lock:
            self._finished.add(took_s, now)
            self._calls.remove(call)
            self._numbers[_OLDEST_CALL_AT] = self._calls[0].began_s if self._calls else 0.0
        return took_s

    def _new_call(self) -> DiskCall:
        now = self._clock.monotonic()
        waited_s = self._thread_waited_s(now)
        if waited_s is not None:  # The thread may have waited for all the time since the reading.
            waited_s += now - self._thread.read_at
        return DiskCall(waited_s, now)

    def _length_s(self, call: DiskCall) -> tuple[float, float]:
        """Return the length of a call that has just ended, and the monotonic time."""
        took_s = self.cpu.running.now_s() - call.began_s
        now = self._clock.monotonic()
        if now - call.began_at - took_s >= PAUSE_RESOLUTION_S:
            took_s = max(took_s - PAUSE_RESOLUTION_S, 0.0)  # The unnoticed start of the pause.
        if call.thread_waited_s is None or took_s < _NEGLIGIBLE_S:
            return took_s, now
        if (total_s := self._thread_waited_s(now)) is not None:
            # The running time may already lack some of this wait, so it is not subtracted twice.
            took_s = max(min(took_s, now - call.began_at - (total_s - call.thread_waited_s)), 0.0)
        return took_s, now

    def _thread_waited_s(self, now: float) -> float | None:
        """Return the calling thread's time on a run queue, from a reading of negligible age."""
        thread = self._thread
        if now - thread.read_at >= _NEGLIGIBLE_S:
            thread.waited_s = self.cpu.thread_waited_s()
            thread.read_at = now
        return thread.waited_s

    def publish(self, cluster_s: float) -> None:
        """Record the wait for the members' disks that requests cannot avoid."""
        self._numbers[_CLUSTER_S] = min(cluster_s, WAIT_S_MAX)
        self._numbers[_CLUSTER_AT] = self._clock.monotonic()
        with self._lock:
            if not self._calls:  # The previous core may have died during a call.
                self._numbers[_OLDEST_CALL_AT] = 0.0

    def unfinished_s(self) -> float:
        """Return the age of the oldest unfinished call."""
        began_s = self._numbers[_OLDEST_CALL_AT]
        return max(self.cpu.running.now_s() - began_s, 0.0) if began_s else 0.0

    def finished_s(self) -> float:
        """Return the length of the longest recent call, which is gradually forgotten."""
        return self._finished.length_s(self._clock.monotonic())

    def known_s(self) -> float:
        """Return the wait to allow for. A call that hangs on this node alone does not count."""
        return max(self._numbers[_CLUSTER_S], self.finished_s())

    def assumed_s(self) -> float:
        """Return ``shared_s``, or the longest recent call of this node if that is longer."""
        return max(self.shared_s(), self.finished_s())

    def shared_s(self) -> float:
        """Return the cluster's wait, or the age of an unfinished call that blocks the core's loop.

        A blocked core cannot tell whether the other members' disks pause too. This assumes that
        they do, until the call is ``COMMON_PAUSE_S_MAX`` old.
        """
        unfinished_s = self.unfinished_s()
        is_blocked = self._clock.monotonic() - self._numbers[_CLUSTER_AT] > _SILENT_S
        is_pause = is_blocked and unfinished_s < COMMON_PAUSE_S_MAX
        return max(self._numbers[_CLUSTER_S], unfinished_s if is_pause else 0.0)
