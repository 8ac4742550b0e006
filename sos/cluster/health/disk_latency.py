"""Measures the latency of disk syncs, by which this node and the leader detect a slow disk."""

from collections import deque
from collections.abc import Callable
from functools import partial
from statistics import median
from typing import Final, Protocol

from sos.base.disk_health import DiskClass, classify
from sos.base.timing.clock import Clock
from sos.base.timing.cpu_waits import CpuWaits
from sos.cluster.health.disk_worker import DiskWorker
from sos.host.storage.disk import SystemDisk, SystemFile
from sos.host.storage.disk_interface import Disk
from sos.link.disk_waits import DiskWaits
from sos.raft.steps import Worker

_SAMPLES_MAX: Final = 8  # The median ignores a single slow sync, but not four out of eight.
_WINDOW_S: Final = 10.0  # Older samples say nothing about the disk's present state.
# A longer window, for syncs that are too rare or too slow to give enough samples in the short one.
_LONG_WINDOW_S: Final = 60.0
_SAMPLES_MIN: Final = 3


class SyncTimes:
    """The durations of the most recent journal and vote syncs. Any thread may add one."""

    def __init__(
        self, clock: Clock, waits_memory: memoryview | None = None, cpu: CpuWaits | None = None
    ) -> None:
        self.clock: Final = clock
        # These also cover the catalog's calls.
        self.waits: Final = DiskWaits(clock, waits_memory, cpu)
        # The metrics replace this with a histogram.
        self.observe: Callable[[float], None] = _ignore
        self.last_s = 0.0
        self.is_fast = False  # Based on the most recent syncs, however old they are.
        self._recent: deque[tuple[float, float]] = deque(maxlen=_SAMPLES_MAX)  # (end time, seconds)

    def note(self, seconds: float) -> None:
        """Record a completed sync."""
        self.last_s = seconds
        self._recent.append((self.clock.monotonic(), seconds))
        median_s = median([took_s for _, took_s in self._recent.copy()])
        self.is_fast = classify(sync_s=median_s) is DiskClass.FAST
        self.observe(seconds)

    def typical_s(self) -> float | None:
        """Return the typical duration of a sync, or None if there are too few samples.

        That is the median of the recent syncs or, if syncs are rare, the fastest of the last three.
        """
        now = self.clock.monotonic()
        samples = self._recent.copy()
        recent = [seconds for at, seconds in samples if now - at <= _WINDOW_S]
        if len(recent) >= _SAMPLES_MIN:
            return median(recent)
        last = [seconds for at, seconds in samples if now - at <= _LONG_WINDOW_S][-_SAMPLES_MIN:]
        return min(last) if len(last) == _SAMPLES_MIN else None


class MeasuredDisk(Disk, Protocol):
    """A disk that records how long the syncs of its files take."""

    @property
    def times(self) -> SyncTimes: ...

    def worker(self, name: str, wake: Callable[[], None]) -> Worker | None:
        """Return a new thread for calls to this disk."""


class TimedFile(SystemFile):
    """A file whose syncs are timed."""

    __slots__ = ("_times",)

    def __init__(self, fd: int, path: str, times: SyncTimes) -> None:
        super().__init__(fd, path)
        self._times = times

    def fsync(self) -> None:
        self._measure(super().fsync)

    def fdatasync(self) -> None:
        self._measure(super().fdatasync)

    def _measure(self, sync: Callable[[], None]) -> None:
        """Run ``sync`` and record its duration, without the wait for the interpreter lock.

        That wait follows each sync and can take several milliseconds, so it would make a fast disk
        look like a rotating one. It is too short to count as a pause of the process. It is only an
        estimate, so it is not subtracted from a sync that is fast anyway.

        The estimate lags when another thread becomes busy. For a disk that has been fast, the
        latest waits therefore count too. They do not count for other disks, because a single long
        wait would then make a rotating disk look fast.
        """
        waits = self._times.waits
        _, took_s = waits.measure(sync)
        if classify(sync_s=took_s) is not DiskClass.FAST:
            lock_wait_s = waits.cpu.lock_wait_s()
            if self._times.is_fast:
                lock_wait_s = max(lock_wait_s, waits.cpu.latest_lock_wait_s())
            took_s = max(took_s - lock_wait_s, 0.0)
        self._times.note(took_s)


class TimedDisk(SystemDisk):
    """The real disk, with the duration of each file sync recorded in ``times``."""

    def __init__(self, times: SyncTimes) -> None:
        self.times: Final = times

    def worker(self, name: str, wake: Callable[[], None]) -> Worker:
        return DiskWorker(
            name,
            self.times.clock,
            self.times.waits,
            is_slow=lambda: not self.times.is_fast,
            wake=wake,
        )

    def fsync_directory(self, path: str) -> None:
        self.times.waits.measure(partial(super().fsync_directory, path))

    def _file(self, fd: int, path: str) -> TimedFile:
        return TimedFile(fd, path, self.times)


def _ignore(seconds: float) -> None:
    """Discard a measurement while no metric is registered."""
