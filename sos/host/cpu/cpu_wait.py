"""Measures how long the threads of this process wait for a CPU, including for a cgroup's quota.

Linux reports each thread's time on a run queue. It does not report a pause of the process, or a
wait for the interpreter lock, whose holder may itself be waiting for a CPU. A witness thread
measures those: while a disk call is unfinished, it sleeps for a moment at a time, and notes how
late it wakes up. It never touches a disk, so a hung disk does not delay it.
"""

import asyncio
import ctypes
import sys
import threading
import time
from collections import deque
from contextlib import suppress
from math import inf
from typing import Final

from sos.base.timing.cpu_waits import PAUSE_RESOLUTION_S, CpuWaits
from sos.base.timing.ticks import until_tick_s

_SAMPLE_S: Final = 0.5
# The witness sleeps for a share of the oldest call's age, within these limits. Each wake-up may be
# late, so short sleeps alone would let the running time crawl, and hide a hung disk.
_SLEEP_S_MIN: Final = PAUSE_RESOLUTION_S
_SLEEP_S_MAX: Final = 1.0
_SLEEP_SHARE: Final = 0.25
_WAKE_UPS_MAX: Final = 16
_WAKE_UPS_KEPT_S: Final = 10.0
# One wake-up says little: its wait is short if another thread has already asked for the lock.
_LATEST_WAKE_UPS: Final = 3
# CPU time is scarce if wake-ups are often this late. One step of a coarse clock is 16 ms.
_SHORTAGE_DELAY_S: Final = 0.02
_SCHEDSTAT_BYTES: Final = 128


def _sleep(seconds: float) -> None:
    """Sleep without ``time.sleep``, which fails under libfaketime 0.9.10."""
    threading.Event().wait(seconds)


class _RunQueue:
    """Reads the time on a run queue of the thread that creates it.

    The kernel's Documentation/scheduler/sched-stats.rst describes the file. The read keeps the
    interpreter lock, or each disk call would wait for that lock two more times.
    """

    def __init__(self) -> None:
        self._file = open("/proc/thread-self/schedstat", "rb", 0)  # noqa: SIM115 - see __del__
        self._buffer = ctypes.create_string_buffer(_SCHEDSTAT_BYTES)
        self._pread = ctypes.PyDLL(None).pread
        self._pread.argtypes = (ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t, ctypes.c_long)

    def __del__(self) -> None:
        if hasattr(self, "_file"):
            self._file.close()

    def waited_s(self) -> float | None:
        count = self._pread(self._file.fileno(), self._buffer, _SCHEDSTAT_BYTES, 0)
        return int(self._buffer.raw[:count].split()[1]) / 1e9 if count > 0 else None


class MeasuredCpuWaits(CpuWaits):
    """The waits of a real process. The witness starts at its first use, and delays no exit."""

    def __init__(self, memory: memoryview | None = None) -> None:
        super().__init__(memory=memory)
        self.running.promise(None)  # The previous user of the memory may have died in a call.
        self._of_thread = threading.local()
        self._lock = threading.Lock()
        self._calls: dict[object, float] = {}  # The running time at their start, oldest first.
        self._witness: threading.Thread | None = None
        self._due_at = inf  # When the witness must wake up. It is infinite while there is no call.
        self._is_needed = threading.Lock()  # Released to wake the witness.
        self._is_needed.acquire()
        # For each recent wake-up: its time, its delay, and the part that was not for a run queue.
        self._wake_ups: deque[tuple[float, float, float]] = deque(maxlen=_WAKE_UPS_MAX)
        self._woke_at = -inf
        self._delay_s = 0.0
        self._lock_wait_s = 0.0
        self._latest_lock_wait_s = 0.0

    @property
    def is_short(self) -> bool:
        """Whether CPU time is scarce: the event loop waits for it, or the witness wakes late."""
        return super().is_short or (
            self._delay_s >= _SHORTAGE_DELAY_S and self._has_woken_recently()
        )

    def lock_wait_s(self) -> float:
        return self._lock_wait_s if self._has_woken_recently() else 0.0

    def latest_lock_wait_s(self) -> float:
        return self._latest_lock_wait_s if self._has_woken_recently() else 0.0

    def _has_woken_recently(self) -> bool:
        return time.monotonic() - self._woke_at < _WAKE_UPS_KEPT_S

    def thread_waited_s(self) -> float | None:
        if sys.platform == "linux":
            try:
                if not hasattr(self._of_thread, "run_queue"):
                    self._of_thread.run_queue = _RunQueue()
                run_queue: _RunQueue = self._of_thread.run_queue
                return run_queue.waited_s()
            except OSError, MemoryError, IndexError:
                return None
        return None

    def begin_call(self, call: object) -> float:
        with self._lock:
            if self._due_at == inf and self._ensure_witness():
                self._set_deadline(_SLEEP_S_MIN)
                self._is_needed.release()
            began_s = self._calls[call] = self.running.now_s()
        return began_s

    def end_call(self, call: object) -> None:
        with self._lock:
            self._calls.pop(call, None)

    def _ensure_witness(self) -> bool:
        """Start the witness thread unless it runs. Return False if it cannot be started."""
        if self._witness is None:
            with suppress(RuntimeError, MemoryError):  # Without threads, the next call tries again.
                witness = threading.Thread(target=self._watch, name="sos-witness", daemon=True)
                witness.start()
                self._witness = witness
        return self._witness is not None

    def _set_deadline(self, within_s: float | None) -> None:
        """Set when the witness must wake up. If it is late, the running time stands still."""
        self.running.promise(within_s)
        self._due_at = inf if within_s is None else time.monotonic() + within_s

    def _watch(self) -> None:
        while True:
            self._is_needed.acquire()
            is_needed = True
            while is_needed:
                with suppress(MemoryError):  # Without a witness, the running time would stop.
                    self._sleep_until(self._due_at)
                with self._lock:
                    is_needed = bool(self._calls)
                    self._set_deadline(self._next_sleep_s() if is_needed else None)

    def _next_sleep_s(self) -> float:
        age_s = self.running.now_s() - next(iter(self._calls.values()))
        return min(max(age_s * _SLEEP_SHARE, _SLEEP_S_MIN), _SLEEP_S_MAX)

    def _sleep_until(self, due_at: float) -> None:
        before_s = self.thread_waited_s()
        due_at = max(due_at, time.monotonic())
        _sleep(max(due_at - time.monotonic(), 0.0))
        now = time.monotonic()
        after_s = self.thread_waited_s()
        delay_s = max(now - due_at, 0.0)
        queued_s = 0.0 if before_s is None or after_s is None else after_s - before_s
        # The running time leaves out the rest of a longer wait.
        self._wake_ups.append((now, delay_s, min(max(delay_s - queued_s, 0.0), _SLEEP_S_MIN)))
        recent = [waits for at, *waits in self._wake_ups if now - at < _WAKE_UPS_KEPT_S]
        self._delay_s, self._lock_wait_s = map(_upper_quartile, zip(*recent, strict=True))
        self._latest_lock_wait_s = max(lock_s for _, lock_s in recent[-_LATEST_WAKE_UPS:])
        self._woke_at = now


def _upper_quartile(waits_s: tuple[float, ...]) -> float:
    return sorted(waits_s)[3 * len(waits_s) // 4]


def track_cpu_waits(memory: memoryview | None = None) -> CpuWaits:
    """Measure this process's waits, and those of the running loop for as long as it runs.

    ``memory`` shows the process's running time to other processes.
    """
    cpu = MeasuredCpuWaits(memory)
    if sys.platform != "linux":
        return cpu
    loop = asyncio.get_running_loop()

    def sample(since_s: float, before_s: float | None) -> None:
        now_s = loop.time()
        total_s = cpu.thread_waited_s()
        loop.call_later(until_tick_s(_SAMPLE_S, at_least_s=_SAMPLE_S / 2), sample, now_s, total_s)
        added_s = 0.0 if total_s is None or before_s is None else total_s - before_s
        cpu.note(waited_s=added_s, elapsed_s=now_s - since_s)

    loop.call_later(_SAMPLE_S, sample, loop.time(), cpu.thread_waited_s())
    return cpu
