"""The implementation of ``Disk`` and ``File`` on the machine's file systems.

A failed sync raises ``FatalStop`` and is never retried. Linux drops the dirty pages of a failed
fsync and lets the next one succeed, so a retry would report lost data as durable.
"""

import ctypes
import errno
import os
import stat
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Final

from sos.host.filesystem import files
from sos.host.filesystem.anchor import anchored
from sos.host.filesystem.lookup import name_exists, visible_mode
from sos.host.storage.disk_interface import FileIdentity
from sos.host.storage.io_errors import as_disk_full, lock_is_held, sync_failed
from sos.host.storage.nowait_read import read_nowait
from sos.host.storage.volumes import Volume, location_if_inodes_change

_ZEROS_BYTES: Final = 1 << 20
_SCARCE_INODES: Final = 4096
_INODE_BYTES: Final = 1 << 20  # A reserve of 512 MiB thus also reserves 512 inodes.
# Btrfs commits every 30 s by default, so this covers writes of up to 1 GiB/s.
_UNCOMMITTED_BYTES_MAX: Final = 32 << 30
# Allocated data, then cached data. In this order, data that is written back never counts twice.
_BTRFS_COUNTERS: Final = ("allocation/data/bytes_reserved", "allocation/data/bytes_may_use")
_SYNC_FILE_RANGE_WRITE: Final = 2
if sys.platform == "linux":
    _LIBC: Final = ctypes.CDLL(None)

_Bytes = bytes | bytearray | memoryview


def preallocate(descriptor: int, offset: int, count: int) -> None:
    """Allocate disk blocks for a range of a file.

    If the file system has no ``fallocate``, glibc writes to each block and musl reports EOPNOTSUPP.
    In that case, and outside Linux, this function appends zeros up to the end of the range. It
    never writes inside the file, where it could race with another writer. Raises: OSError.
    """
    if sys.platform == "linux":
        try:
            os.posix_fallocate(descriptor, offset, count)
        except OSError as error:
            if error.errno != errno.EOPNOTSUPP:
                raise
        else:
            return
    stop = offset + count
    for start in range(os.fstat(descriptor).st_size, stop, _ZEROS_BYTES):
        write_all(files.pwrite, descriptor, bytes(min(_ZEROS_BYTES, stop - start)), start)


def write_all[Target](
    pwrite: Callable[[Target, _Bytes, int], int], target: Target, data: _Bytes, offset: int
) -> None:
    """Write all of ``data`` with a function that may write only a part, like ``os.pwrite``.

    After a short write, the next call either continues or raises the cause.
    """
    done = pwrite(target, data, offset)
    while done < len(data):
        done += pwrite(target, memoryview(data)[done:], offset + done)


class SystemFile:
    """A ``File`` backed by a file descriptor."""

    __slots__ = ("_fd", "_path")

    def __init__(self, fd: int, path: str) -> None:
        self._fd = fd
        self._path = path

    def pwrite(self, data: _Bytes, offset: int) -> None:
        try:
            write_all(files.pwrite, self._fd, data, offset)
        except OSError as error:
            raise as_disk_full(error, self._path) from error

    def pread(self, count: int, offset: int) -> bytes:
        try:
            data = files.pread(self._fd, count, offset)
        except IsADirectoryError as error:  # Opening a directory for reading succeeds.
            error.filename = self._path
            raise
        if len(data) == count or not data:
            return data
        parts = [data]
        done = len(data)
        while done < count:  # One read returns at most 2 GiB, and a signal may shorten it.
            data = files.pread(self._fd, count - done, offset + done)
            if not data:
                break
            parts.append(data)
            done += len(data)
        return b"".join(parts)

    def pread_into(self, buffer: memoryview, offset: int) -> int:
        """Fill ``buffer``, stopping at the end of the file. Returns the number of bytes read."""
        done = 0
        while done < len(buffer):
            count = files.pread_into(self._fd, buffer[done:], offset + done)
            if not count:
                break
            done += count
        return done

    def pread_cached(self, buffer: memoryview, offset: int) -> bool:
        """Fill ``buffer`` from the page cache without waiting for the disk, and return success.

        The result is also False after any error, and on file systems without ``RWF_NOWAIT``.
        """
        return read_nowait(self._fd, buffer, offset)

    def pread_direct(self, buffer: memoryview, offset: int) -> int:
        """Like ``pread_into``, but bypass the page cache if everything is aligned to 4 KiB.

        This reopens the path, so use it only for files that are never replaced.
        """
        with suppress(OSError):  # The buffered read below reports any real problem.
            if direct := _open_direct(self._path, os.O_RDONLY):
                with closing(direct):
                    return direct.pread_into(buffer, offset)
        return self.pread_into(buffer, offset)

    def fsync(self) -> None:
        try:
            files.sync(self._fd)
        except OSError as error:
            raise sync_failed(self._path, error) from error

    def fdatasync(self) -> None:
        try:
            files.sync_data(self._fd)
        except OSError as error:
            raise sync_failed(self._path, error) from error

    def fallocate(self, offset: int, count: int) -> None:
        try:
            preallocate(self._fd, offset, count)
        except OSError as error:
            raise as_disk_full(error, self._path) from error

    def truncate(self, size_bytes: int) -> None:
        os.ftruncate(self._fd, size_bytes)

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def start_writeback(self) -> None:
        # The result is ignored, because the next fsync reports any write error.
        if sys.platform == "linux":
            whole = ctypes.c_int64(0)
            _LIBC.sync_file_range(self._fd, whole, whole, _SYNC_FILE_RANGE_WRITE)

    def drop_cache(self) -> None:
        files.drop_cache(self._fd)

    def identity(self) -> FileIdentity:
        return FileIdentity(
            inode=os.fstat(self._fd).st_ino,
            birth_ns=_birth_ns(self._fd),
            location=location_if_inodes_change(os.path.dirname(self._path) or os.curdir),
        )

    def close(self) -> None:
        if self._fd >= 0:
            fd = self._fd
            self._fd = -1
            try:
                os.close(fd)
            except OSError as error:
                # Only synced data counts, and an error here must not mask a failed sync.
                if error.errno == errno.EBADF:
                    raise


class SystemLock:
    """A lock that is held through an open descriptor."""

    __slots__ = ("_fd",)

    def __init__(self, fd: int) -> None:
        self._fd = fd

    def close(self) -> None:
        if self._fd >= 0:
            fd = self._fd
            self._fd = -1
            os.close(fd)


def free_bytes(path: str | os.PathLike[str]) -> int:
    """The free space on the disk of ``path``, reduced if inodes are scarce. Raises: OSError."""
    space = files.space(path)
    if space.free_inodes is not None and space.free_inodes < _SCARCE_INODES:
        return min(space.free_bytes, space.free_inodes * _INODE_BYTES)
    return space.free_bytes


def subtract_uncommitted(reported_bytes: int, volume: Volume) -> int:
    """Reduce a new result of ``free_bytes`` by the data that Btrfs does not report yet.

    The ``statvfs`` of Btrfs counts data only once its transaction commits, and an fsync rarely
    commits it. The counters in /sys are current, cover all processes, and never wait for the disk.
    They are not read while space is ample.

    Overwritten data also counts until the commit, although Btrfs commits early if it needs that
    space. The result may therefore stop new data, but must not stop deletes.
    """
    if not volume.btrfs_directory or reported_bytes > _UNCOMMITTED_BYTES_MAX:
        return reported_bytes
    counters = (_read_counter(f"{volume.btrfs_directory}/{name}") for name in _BTRFS_COUNTERS)
    return max(reported_bytes - sum(counters), 0)


def _read_counter(path: str) -> int:
    """Return the number in a file of /sys, or 0 if a sandbox or a shortage prevents the read."""
    with suppress(OSError, ValueError), open(path, "rb", buffering=0) as file:
        return int(file.read(32))
    return 0


class DirectoryMark:
    """Detects that a path leads to a different directory than before, as after a mount."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._first: os.stat_result | None = None
        with suppress(OSError):
            self._first = os.stat(anchored(path))

    def is_replaced(self) -> bool:
        """False while the path is inaccessible. Code that needs a file there reports that error."""
        try:
            now = os.stat(self._path)
        except OSError:
            return False
        self._first = self._first or now
        return not os.path.samestat(self._first, now)


class SystemDiskReader:
    """The read-only methods of ``Disk``, which `sos verify` also uses."""

    def listing(self, path: str) -> list[str]:
        return sorted(os.listdir(anchored(path)))

    def exists(self, path: str) -> bool:
        return name_exists(path)

    def is_directory(self, path: str) -> bool:
        return stat.S_ISDIR(visible_mode(anchored(path), os.lstat))

    def change_stamp(self, path: str) -> tuple[int, int]:
        status = os.stat(anchored(path))
        return status.st_ino, status.st_ctime_ns

    def size(self, path: str) -> int:
        return os.stat(anchored(path)).st_size


class SystemDisk(SystemDiskReader):
    """The real ``Disk``. Files and directories are private, as they hold keys and user data."""

    def create(self, path: str) -> SystemFile:
        flags = os.O_RDWR | os.O_CREAT | os.O_EXCL
        try:
            return self._file(files.open_file(anchored(path), flags), path)
        except OSError as error:
            raise as_disk_full(error, path) from error

    def open(self, path: str, *, writable: bool = False) -> SystemFile:
        flags = os.O_RDWR if writable else os.O_RDONLY
        return self._file(files.open_file(anchored(path), flags), path)

    def _file(self, fd: int, path: str) -> SystemFile:
        """Wrap a descriptor for ``create`` and ``open``. Subclasses may override this."""
        return SystemFile(fd, path)

    def open_direct(self, path: str) -> SystemFile | None:
        """Open ``path`` for O_DIRECT writes, aligned to 4 KiB. Returns None if unsupported."""
        return _open_direct(path, os.O_WRONLY)

    def rename(self, old: str, new: str) -> None:
        try:
            files.replace(anchored(old), anchored(new))
        except OSError as error:
            raise as_disk_full(error, new) from error

    def unlink(self, path: str) -> None:
        try:
            files.unlink(anchored(path))
        except OSError as error:  # On a copy-on-write file system, unlinking needs space.
            raise as_disk_full(error, path) from error

    def mkdir(self, path: str) -> None:
        try:
            files.make_directory(anchored(path))
        except OSError as error:
            raise as_disk_full(error, path) from error

    def rmdir(self, path: str) -> None:
        os.rmdir(anchored(path))

    def fsync_directory(self, path: str) -> None:
        with closing(_open_directory(path)) as directory:
            directory.fsync()

    @contextmanager
    def syncing_directory(self, path: str) -> Iterator[None]:
        with closing(_open_directory(path)) as directory:
            yield
            directory.fsync()

    def lock(self, path: str) -> SystemLock:
        fd = files.open_file(anchored(path), os.O_RDWR | os.O_CREAT)
        try:
            files.lock(fd)
        except BlockingIOError as error:
            os.close(fd)
            raise lock_is_held(path) from error
        return SystemLock(fd)


class OwnerPreservingDisk(SystemDisk):
    """A ``Disk`` for offline commands. New files get the owner of their directory.

    Otherwise `sudo sos rejoin` would leave files that the unprivileged node cannot open.
    """

    def create(self, path: str) -> SystemFile:
        file = super().create(path)
        _give_to_owner(path)
        return file

    def mkdir(self, path: str) -> None:
        super().mkdir(path)
        _give_to_owner(path)

    def lock(self, path: str) -> SystemLock:
        is_new = not self.exists(path)
        lock = super().lock(path)
        if is_new:
            _give_to_owner(path)
        return lock


def _open_direct(path: str, flags: int) -> SystemFile | None:
    if sys.platform == "linux":
        try:
            return SystemFile(os.open(anchored(path), flags | os.O_DIRECT), path)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
    return None


def _open_directory(path: str) -> SystemFile:
    return SystemFile(files.open_directory(anchored(path)), path)


def _give_to_owner(path: str) -> None:
    files.set_owner(path, os.stat(os.path.dirname(path) or "."))


def give_all_to_owner(path: str) -> None:
    """Give ``path`` and everything that a library created in it to the owner of its parent."""
    for directory, _, names in os.walk(path):
        for name in (directory, *(os.path.join(directory, file) for file in names)):
            _give_to_owner(name)


# os.stat has no birth time on Linux, and builds of Python for an old libc lack os.statx.
class _Timestamp(ctypes.Structure):
    _fields_ = (
        ("seconds", ctypes.c_int64),
        ("nanoseconds", ctypes.c_uint32),
        ("pad", ctypes.c_int32),
    )


class _Statx(ctypes.Structure):
    """The start of ``struct statx``, padded to the 256 bytes that the kernel fills."""

    _fields_ = (
        ("mask", ctypes.c_uint32),
        ("before_atime", ctypes.c_uint8 * 60),
        ("atime", _Timestamp),
        ("btime", _Timestamp),
        ("rest", ctypes.c_uint8 * 160),
    )


_AT_EMPTY_PATH: Final = 0x1000
_STATX_BTIME: Final = 0x800


def _birth_ns(fd: int) -> int:
    """The creation time of the file, or 0 if libc or the file system does not provide it.

    Only Linux needs it, because APFS and NTFS do not give a new file the id of a deleted one. NTFS
    also changes the creation time of a file that replaces another, which would look like a copy.
    """
    statx = None
    if sys.platform == "linux":
        statx = getattr(_LIBC, "statx", None)
    if statx is None:
        return 0
    answer = _Statx()
    failed = statx(fd, b"", _AT_EMPTY_PATH, _STATX_BTIME, ctypes.byref(answer))
    if failed or not answer.mask & _STATX_BTIME:
        return 0
    return int(answer.btime.seconds) * 1_000_000_000 + int(answer.btime.nanoseconds)
