"""A process's view of its machine's disk.

The view stops working when the process dies, and every change is a possible crash point.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import NoReturn, Protocol

from sos.blob.store.layout import blob_id_of_name
from sos.cluster.health.disk_latency import SyncTimes
from sos.host.storage.disk_interface import FileIdentity
from sos.host.storage.io_errors import sync_failed
from tests.support.faults.simdisk import SimDisk, SimFile, SimLock
from tests.support.node_sim.devices import Device
from tests.support.node_sim.loop import Death, SimLoop
from tests.support.raft_sim.workers import DiskThreads, TimedWorker


class Owner(Protocol):
    """The callbacks of the machine that owns the disk."""

    threads: DiskThreads
    uses_threads: bool

    def is_gone(self) -> NoReturn:
        """Called when a dead process accesses the disk. Raises: Death."""

    def sync_s(self) -> float:
        """Return the duration of the next sync."""

    def device_of(self, path: str) -> Device:
        """Return the device that stores ``path``."""

    def moves(self, old: str, new: str) -> None:
        """Called before a file is moved to another directory."""

    def changed(self, loop: SimLoop) -> None:
        """Called after a process changed the disk. Raises: Death if it crashes at this point."""


class ProcessDisk:
    """Implements ``MeasuredDisk`` for one process, on a disk that other processes share."""

    def __init__(
        self, disk: SimDisk, loop: SimLoop, owner: Owner, waits_memory: memoryview | None = None
    ) -> None:
        self.times = SyncTimes(loop.clock, waits_memory)
        self.locks: list[SimLock] = []
        self._disk = disk
        self._loop = loop
        self._owner = owner

    def worker(self, name: str, wake: Callable[[], None]) -> TimedWorker | None:
        if not self._owner.uses_threads:
            return None
        self._owner.threads.waits = self.times.waits
        return self._owner.threads.worker(name, wake, self._run_in_thread)

    def _run_in_thread(self, action: Callable[[], None]) -> bool:
        if not self._loop.runs:
            return False
        with suppress(Death):
            action()
        return True

    def alive(self) -> SimDisk:
        """Return the disk. Raises: Death if the process is dead."""
        if self._loop.is_dead:
            self._owner.is_gone()
        return self._disk

    def reach_device(self, path: str, *, is_write: bool) -> None:
        """Wait for the device that stores ``path``. Raises: OSError."""
        device = self._owner.device_of(path)
        must_wait = partial(device.delays, is_write=is_write)
        if must_wait():
            waits = self.times.waits
            self._loop.wait_while(must_wait, partial(waits.end_call, waits.begin_call()))
        device.check()

    def read(self, path: str) -> None:
        """Read from the device, unless ``path`` is a small file that stays in the page cache."""
        if blob_id_of_name(path.rpartition("/")[2]) is not None:
            self.reach_device(path, is_write=False)

    def synced(self, path: str) -> None:
        """Charge the duration of one sync to the process."""
        try:
            self.reach_device(path, is_write=True)
        except OSError as error:
            raise sync_failed(path, error) from error
        seconds = self._owner.sync_s()
        self.times.waits.measure(lambda: self._spend(seconds))
        self.times.note(seconds)

    def _spend(self, seconds: float) -> None:
        self._loop.clock.spent_s += seconds

    def changed(self) -> None:
        self._owner.changed(self._loop)

    def create(self, path: str) -> ProcessFile:
        file = ProcessFile(self.alive().create(path), self, path)
        self.changed()
        return file

    def open(self, path: str, *, writable: bool = False) -> ProcessFile:
        return ProcessFile(self.alive().open(path, writable=writable), self, path)

    def rename(self, old: str, new: str) -> None:
        disk = self.alive()
        if old.rpartition("/")[0] != new.rpartition("/")[0]:
            self._owner.moves(old, new)
        disk.rename(old, new)
        self.changed()

    def unlink(self, path: str) -> None:
        self.alive().unlink(path)
        self.changed()

    def mkdir(self, path: str) -> None:
        disk = self.alive()
        try:
            disk.mkdir(path)
        finally:  # the disk also counts a call for a directory that exists
            self.changed()

    def rmdir(self, path: str) -> None:
        self.alive().rmdir(path)
        self.changed()

    def fsync_directory(self, path: str) -> None:
        disk = self.alive()
        if disk.has_pending(path):
            self.synced(path)
        disk.fsync_directory(path)
        self.changed()

    @contextmanager
    def syncing_directory(self, path: str) -> Iterator[None]:
        with self.alive().open_directory(path):
            yield
            self.fsync_directory(path)

    def listing(self, path: str) -> list[str]:
        return self.alive().listing(path)

    def exists(self, path: str) -> bool:
        return self.alive().exists(path)

    def is_directory(self, path: str) -> bool:
        return self.alive().is_directory(path)

    def change_stamp(self, path: str) -> tuple[int, int]:
        return self.alive().change_stamp(path)

    def size(self, path: str) -> int:
        return self.alive().size(path)

    def lock(self, path: str) -> SimLock:
        is_new = not self.exists(path)
        lock = self.alive().lock(path)
        self.locks.append(lock)
        if is_new:
            self.changed()
        return lock


class ProcessFile:
    """A file that one process opened."""

    __slots__ = ("_disk", "_file", "_path")

    def __init__(self, file: SimFile, disk: ProcessDisk, path: str) -> None:
        self._path = path
        self._file = file
        self._disk = disk

    def pwrite(self, data: bytes | bytearray | memoryview, offset: int) -> None:
        self._disk.alive()
        self._file.pwrite(data, offset)
        self._disk.changed()

    def pread(self, count: int, offset: int) -> bytes:
        self._disk.alive()
        self._disk.read(self._path)
        return self._file.pread(count, offset)

    def fsync(self) -> None:
        self._disk.alive()
        self._disk.synced(self._path)
        self._file.fsync()
        self._disk.changed()

    def fdatasync(self) -> None:
        self._disk.alive()
        self._disk.synced(self._path)
        self._file.fdatasync()
        self._disk.changed()

    def fallocate(self, offset: int, count: int) -> None:
        self._disk.alive()
        self._file.fallocate(offset, count)
        self._disk.changed()

    def truncate(self, size_bytes: int) -> None:
        self._disk.alive()
        self._file.truncate(size_bytes)
        self._disk.changed()

    def start_writeback(self) -> None:
        self._disk.alive()

    def drop_cache(self) -> None:
        self._disk.alive()
        self._file.drop_cache()

    def size(self) -> int:
        self._disk.alive()
        return self._file.size()

    def identity(self) -> FileIdentity:
        return self._file.identity()

    def close(self) -> None:
        self._file.close()
