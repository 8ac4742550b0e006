"""What a process knows about its waits for a CPU, so that it does not blame them on its disks.

A thread that makes a disk call also waits for other things: for a CPU, for its control group's
quota, for Python's interpreter lock, and for the end of a pause of its whole process. The length of
a disk call is therefore measured in running time, which stands still while the process cannot run.

``sos.host.cpu.cpu_wait`` measures the waits. A plain ``CpuWaits`` reports no waits, which suits
tools and simulations.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from sos.base.timing.clock import Clock, SystemClock
from sos.base.timing.ticks import TIMER_RESOLUTION_S

FACTOR_MAX: Final = 10.0
_RECOVERY_S: Final = 8.0  # The time constant with which a shortage is forgotten.
# A pause is noticed up to this long after it began, so running time includes that much of it.
PAUSE_RESOLUTION_S: Final = 0.05

_PAUSED_S, _RUNNING_S_MAX = range(2)
RUNNING_TIME_BYTES: Final = 2 * 8


class RunningTime:
    """Monotonic time without the pauses of one process. Other processes may read its memory.

    Each call of ``promise`` sets a deadline for the next call. If the process misses the deadline,
    the running time stands still from that moment on. So a reader needs no message to learn of a
    pause, and it does not matter which thread runs first afterwards.
    """

    def __init__(self, clock: Clock, memory: memoryview | None = None) -> None:
        self._clock = clock
        self._numbers = (memory or memoryview(bytearray(RUNNING_TIME_BYTES))).cast("d")

    def now_s(self) -> float:
        # ``promise`` writes in the opposite order, so a new limit never comes with an old total.
        limit_s = self._numbers[_RUNNING_S_MAX]
        running_s = self._clock.monotonic() - self._numbers[_PAUSED_S]
        return min(running_s, limit_s) if limit_s else running_s

    def promise(self, within_s: float | None) -> None:
        """Record that the process runs, and set the deadline for the next call. None sets none."""
        running_s = self._clock.monotonic() - self._numbers[_PAUSED_S]
        if 0 < (limit_s := self._numbers[_RUNNING_S_MAX]) < running_s:
            self._numbers[_PAUSED_S] += running_s - limit_s
            running_s = limit_s
        self._numbers[_RUNNING_S_MAX] = 0.0 if within_s is None else running_s + within_s


class CpuWaits:
    """The waits of one process. Any thread may use it."""

    def __init__(self, clock: Clock | None = None, memory: memoryview | None = None) -> None:
        """``memory`` is that of the process's ``RunningTime``."""
        self.running: Final = RunningTime(clock or SystemClock(), memory)
        self.factor = 1.0  # From 1 to FACTOR_MAX. It is 1 up to a waiting share of one half.
        self._waiting_share = 0.0

    def note(self, *, waited_s: float, elapsed_s: float) -> None:
        """Record how long the event loop waited. The factor rises at once and falls gradually."""
        share = min(waited_s / elapsed_s, FACTOR_MAX / (FACTOR_MAX + 1))
        weight = 1.0 if share > self._waiting_share else min(elapsed_s / _RECOVERY_S, 1.0)
        self._waiting_share += weight * (share - self._waiting_share)
        self.factor = max(self._waiting_share / (1 - self._waiting_share), 1.0)

    @property
    def is_short(self) -> bool:
        """Whether a lack of CPU, and not the disk, may be why jobs queue for a thread."""
        return self.factor > 1

    def begin_call(self, call: object) -> float:
        """Watch for pauses until ``end_call(call)``, and return the running time."""
        return self.running.now_s()

    def end_call(self, call: object) -> None:
        """End what ``begin_call`` began."""

    def thread_waited_s(self) -> float | None:
        """Return the calling thread's total time on a run queue, or None if that is unknown."""
        return None

    def lock_wait_s(self) -> float:
        """Return how long a thread that wakes up may now have to wait for the interpreter lock."""
        return 0.0

    def latest_lock_wait_s(self) -> float:
        """Like ``lock_wait_s``, but a single long wait raises it, and it soon falls again."""
        return 0.0

    @asynccontextmanager
    async def running_timeout(self, timeout_s: float) -> AsyncIterator[None]:
        """Like ``asyncio.timeout``, but in running time. For the wait for a disk that may hang."""
        async with asyncio.timeout(None) as timeout:
            deadline = _RunningDeadline(self, timeout, timeout_s)
            try:
                yield
            finally:
                deadline.cancel()


class _RunningDeadline:
    """Expires ``timeout``.

    Most calls end at once, and an idle process should not wake a thread to watch them. So the
    first moment is not watched, and counts at its nominal length even if it included a pause.
    """

    def __init__(self, cpu: CpuWaits, timeout: asyncio.Timeout, timeout_s: float) -> None:
        self._cpu = cpu
        self._timeout = timeout
        self._loop = asyncio.get_running_loop()
        unwatched_s = min(PAUSE_RESOLUTION_S, timeout_s / 2)
        self._timer = self._loop.call_later(unwatched_s, self._watch, timeout_s - unwatched_s)

    def cancel(self) -> None:
        self._timer.cancel()
        self._cpu.end_call(self)

    def _watch(self, left_s: float) -> None:
        self._expire_or_extend(self._cpu.begin_call(self) + left_s)

    def _expire_or_extend(self, due_s: float) -> None:
        if (left_s := due_s - self._cpu.running.now_s()) > TIMER_RESOLUTION_S:
            self._timer = self._loop.call_later(left_s, self._expire_or_extend, due_s)
        else:
            self._timeout.reschedule(self._loop.time())
