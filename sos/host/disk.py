"""The one way to durable files: two small protocols, and the machine's own disk behind them.

Journal, vote, identity and blobs reach files only through these, so that tests can put a simulated
disk in their place and build every state that a crash may leave (``tests/support/faults/simdisk.py``).
A failed sync raises ``FatalStop`` and is never tried again: Linux drops the dirty pages of a failed
fsync and lets the next one succeed, so a second attempt would report as durable what is lost.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Protocol, TypeVar, runtime_checkable

from sos.base.errors import (
    DISK_FAULT_ERRNOS,
    EXIT_DISK,
    DiskFull,
    FatalStop,
    StartRefused,
    is_shortage,
)

FILE_MODE: Final = 0o600
DIRECTORY_MODE: Final = 0o700
_NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT)
_ZEROS_BYTES: Final = 1 << 20

_Bytes = bytes | bytearray | memoryview
_Target = TypeVar("_Target")


@dataclass(frozen=True, slots=True, kw_only=True)
class FileIdentity:
    """What a copy of a file does not share with it. ``birth_ns`` is 0 where the file system has none."""

    inode: int
    birth_ns: int

    def matches(self, other: FileIdentity) -> bool:
        """Whether both describe the same file.

        Birth times count only if both are known: another C library or seccomp profile may hide them.
        """
        is_birth_known = self.birth_ns != 0 and other.birth_ns != 0
        return self.inode == other.inode and (not is_birth_known or self.birth_ns == other.birth_ns)


class File(Protocol):
    """An open file. There is no position: every access names its offset."""

    def pwrite(self, data: _Bytes, offset: int) -> None:
        """Write all of ``data``. Raises: DiskFull (a part may be written), OSError."""
        ...

    def pread(self, count: int, offset: int) -> bytes:
        """``count`` bytes, fewer only at the end of the file. Raises: OSError."""
        ...

    def fsync(self) -> None:
        """Content and metadata survive power loss. Raises: FatalStop."""
        ...

    def fdatasync(self) -> None:
        """Content, and what is needed to read it, survives power loss. Raises: FatalStop."""
        ...

    def fallocate(self, offset: int, count: int) -> None:
        """Reserve space; the file grows to hold it and reads as zeros there. Raises: DiskFull."""
        ...

    def truncate(self, size_bytes: int) -> None: ...

    def size(self) -> int: ...

    def drop_cache(self) -> None:
        """Take clean pages out of memory: the next read asks the disk."""
        ...

    def identity(self) -> FileIdentity: ...

    def close(self) -> None:
        """Give the descriptor back; may be called twice. Makes nothing durable."""
        ...


class Lock(Protocol):
    """An exclusive lock that ends with ``close`` or with the process, however that dies."""

    def close(self) -> None: ...


@runtime_checkable
class Disk(Protocol):
    """Names and directories. A changed name is durable only after ``fsync_directory`` of its parent."""

    def create(self, path: str) -> File:
        """A new file, readable and writable by the owner alone. Raises: FileExistsError, DiskFull."""
        ...

    def open(self, path: str, *, writable: bool = False) -> File:
        """Raises: FileNotFoundError."""
        ...

    def rename(self, old: str, new: str) -> None:
        """Give a file another name, replacing what had it, in one step."""
        ...

    def unlink(self, path: str) -> None: ...

    def mkdir(self, path: str) -> None: ...

    def rmdir(self, path: str) -> None: ...

    def fsync_directory(self, path: str) -> None:
        """The names in ``path`` survive power loss. Raises: FatalStop."""
        ...

    def syncing_directory(self, path: str) -> AbstractContextManager[None]:
        """``fsync_directory`` at the end of the block, for a directory that others sync too.

        It also fails if a sync of theirs did meanwhile: that is told only to descriptors that were open then (fsync(2), EIO).
        """
        ...

    def listing(self, path: str) -> list[str]:
        """The names in ``path``, sorted."""
        ...

    def exists(self, path: str) -> bool:
        """Also False where the inode has rotted, or this process may not look: to tell those apart, open or list it.

        Raises: OSError, of a shortage.
        """
        ...

    def is_directory(self, path: str) -> bool: ...

    def size(self, path: str) -> int: ...

    def lock(self, path: str) -> Lock:
        """Lock ``path`` (made if absent) against other processes. Raises: StartRefused if it is held."""
        ...


def preallocate(descriptor: int, offset: int, count: int) -> None:
    """Allocate disk blocks for a range of a file.

    Where the file system has no ``fallocate``, glibc writes to each block and musl reports
    EOPNOTSUPP. This function then appends zeros up to the end of the range. It never writes inside
    the file, where it could race with another writer. Raises: OSError.
    """
    try:
        os.posix_fallocate(descriptor, offset, count)
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:
            raise
        stop = offset + count
        for start in range(os.fstat(descriptor).st_size, stop, _ZEROS_BYTES):
            write_all(os.pwrite, descriptor, bytes(min(_ZEROS_BYTES, stop - start)), start)


def write_all(
    pwrite: Callable[[_Target, _Bytes, int], int], target: _Target, data: _Bytes, offset: int
) -> None:
    """All of ``data`` by a call that may take a part of it, as ``os.pwrite`` may (POSIX write).

    It goes on after a short write: the next call says why it was short. Raises: what ``pwrite`` does.
    """
    done = pwrite(target, data, offset)
    while done < len(data):
        done += pwrite(target, memoryview(data)[done:], offset + done)


class SystemFile:
    """A descriptor of the operating system."""

    __slots__ = ("_fd", "_path")

    def __init__(self, fd: int, path: str) -> None:
        self._fd = fd
        self._path = path

    def pwrite(self, data: _Bytes, offset: int) -> None:
        try:
            write_all(os.pwrite, self._fd, data, offset)
        except OSError as error:
            raise _told_apart(error, self._path) from error

    def pread(self, count: int, offset: int) -> bytes:
        try:
            data = os.pread(self._fd, count, offset)
        except IsADirectoryError as error:  # it opens like a file
            error.filename = self._path
            raise
        if len(data) == count or not data:
            return data
        parts = [data]
        done = len(data)
        while done < count:  # one read returns at most 2 GiB, and a signal may cut it
            data = os.pread(self._fd, count - done, offset + done)
            if not data:
                break
            parts.append(data)
            done += len(data)
        return b"".join(parts)

    def pread_into(self, buffer: memoryview, offset: int) -> int:
        """Fill ``buffer``, or as much of it as there is; how much."""
        done = 0
        while done < len(buffer):
            count = os.preadv(self._fd, [buffer[done:]], offset + done)
            if not count:
                break
            done += count
        return done

    def pread_direct(self, buffer: memoryview, offset: int) -> int:
        """As ``pread_into``, past the page cache if all is aligned to 4 KiB; of files that never change under their name."""
        with suppress(OSError):  # what is wrong with the file itself, an ordinary read tells
            fd = os.open(self._path, os.O_RDONLY | os.O_DIRECT | os.O_CLOEXEC)
            with closing(SystemFile(fd, self._path)) as direct:
                return direct.pread_into(buffer, offset)
        return self.pread_into(buffer, offset)

    def fsync(self) -> None:
        try:
            os.fsync(self._fd)
        except OSError as error:
            raise sync_failed(self._path, error) from error

    def fdatasync(self) -> None:
        try:
            os.fdatasync(self._fd)
        except OSError as error:
            raise sync_failed(self._path, error) from error

    def fallocate(self, offset: int, count: int) -> None:
        try:
            preallocate(self._fd, offset, count)
        except OSError as error:
            raise _told_apart(error, self._path) from error

    def truncate(self, size_bytes: int) -> None:
        os.ftruncate(self._fd, size_bytes)

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def drop_cache(self) -> None:
        """Take the file's clean pages out of the page cache, so that the next read asks the disk; begin to write the others."""
        os.posix_fadvise(self._fd, 0, 0, os.POSIX_FADV_DONTNEED)

    def identity(self) -> FileIdentity:
        return FileIdentity(inode=os.fstat(self._fd).st_ino, birth_ns=_birth_ns(self._fd))

    def close(self) -> None:
        if self._fd >= 0:
            fd, self._fd = self._fd, -1
            try:
                os.close(fd)
            except OSError as error:
                # Only what was synced counts, and a failed sync must stay in sight.
                if error.errno == errno.EBADF:
                    raise


class SystemLock:
    """An ``flock`` of the operating system, held by an open descriptor."""

    __slots__ = ("_fd",)

    def __init__(self, fd: int) -> None:
        self._fd = fd

    def close(self) -> None:
        if self._fd >= 0:
            fd, self._fd = self._fd, -1
            os.close(fd)


def name_exists(path: str | os.PathLike[str]) -> bool:
    """As ``os.path.lexists``, which also says no where the kernel lacks memory to look. Raises: OSError, of a shortage."""
    try:
        os.lstat(path)
    except OSError as error:
        if is_shortage(error):
            raise
        return False
    return True


class DirectoryMark:
    """Remembers the directory that a path leads to, to tell it from one that a mount puts in its place."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._first: os.stat_result | None = None
        self.is_replaced()

    def is_replaced(self) -> bool:
        """No while the path cannot be looked at: that is told where a file is needed."""
        try:
            now = os.stat(self._path)
        except OSError:
            return False
        self._first = self._first or now
        return not os.path.samestat(self._first, now)


class SystemLooks:
    """What the machine's file systems tell without being changed: the half of ``Disk`` that a verification shares."""

    def listing(self, path: str) -> list[str]:
        return sorted(os.listdir(path))

    def exists(self, path: str) -> bool:
        return name_exists(path)

    def is_directory(self, path: str) -> bool:
        return os.path.isdir(path) and not os.path.islink(path)

    def size(self, path: str) -> int:
        return os.stat(path).st_size


class SystemDisk(SystemLooks):
    """The machine's file systems. Files are 0600 and directories 0700: they hold keys and users' bytes."""

    def create(self, path: str) -> SystemFile:
        flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        try:
            return self._file(os.open(path, flags, FILE_MODE), path)
        except OSError as error:
            raise _told_apart(error, path) from error

    def open(self, path: str, *, writable: bool = False) -> SystemFile:
        flags = (os.O_RDWR if writable else os.O_RDONLY) | os.O_CLOEXEC
        return self._file(os.open(path, flags), path)

    def _file(self, fd: int, path: str) -> SystemFile:
        """What ``create`` and ``open`` give; a descendant may give something that knows more."""
        return SystemFile(fd, path)

    def open_direct(self, path: str) -> SystemFile | None:
        """``path`` for writes past the page cache, aligned to 4 KiB; ``None`` where the file system has no such thing."""
        try:
            return SystemFile(os.open(path, os.O_WRONLY | os.O_DIRECT | os.O_CLOEXEC), path)
        except OSError as error:
            if error.errno == errno.EINVAL:
                return None
            raise

    def rename(self, old: str, new: str) -> None:
        try:
            os.rename(old, new)
        except OSError as error:
            raise _told_apart(error, new) from error

    def unlink(self, path: str) -> None:
        try:
            os.unlink(path)
        except OSError as error:  # where blocks are copied on write, it needs one
            raise _told_apart(error, path) from error

    def mkdir(self, path: str) -> None:
        try:
            os.mkdir(path, DIRECTORY_MODE)
        except OSError as error:
            raise _told_apart(error, path) from error

    def rmdir(self, path: str) -> None:
        os.rmdir(path)

    def fsync_directory(self, path: str) -> None:
        with closing(_open_directory(path)) as directory:
            directory.fsync()

    @contextmanager
    def syncing_directory(self, path: str) -> Iterator[None]:
        with closing(_open_directory(path)) as directory:
            yield
            directory.fsync()

    def lock(self, path: str) -> SystemLock:
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, FILE_MODE)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            os.close(fd)
            raise lock_is_held(path) from error
        return SystemLock(fd)


class OwnersDisk(SystemDisk):
    """For a person's command on a node's directory: what it makes there belongs to the owner of the directory.

    Else `sudo sos rejoin` leaves files of root that the node, a user without rights, cannot open.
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


def _open_directory(path: str) -> SystemFile:
    return SystemFile(os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC), path)


def _give_to_owner(path: str) -> None:
    owner = os.stat(os.path.dirname(path) or ".")
    if os.geteuid() == 0:
        os.chown(path, owner.st_uid, owner.st_gid)


def give_all_to_owner(path: str) -> None:
    """The same for what a library made in directory ``path``."""
    for directory, _, files in os.walk(path):
        for name in (directory, *(os.path.join(directory, file) for file in files)):
            _give_to_owner(name)


def sync_failed(path: str, error: OSError) -> FatalStop:
    """The stop that follows a failed sync."""
    return FatalStop(f"sync of {path} failed: {error.strerror}", exit_code=EXIT_DISK)


def is_no_space(error: BaseException | None) -> bool:
    """Whether ``error`` means that a write found no room."""
    return isinstance(error, OSError) and error.errno in _NO_SPACE


def only_lacked_room(error: BaseException) -> bool:
    """Whether ``error`` is a ``DiskFull``, or the stop made of one. A sync may say ENOSPC, too, but never raises that."""
    while (
        isinstance(error, FatalStop | StartRefused)
        and error.exit_code == EXIT_DISK
        and error.__cause__
    ):
        error = error.__cause__
    # Not while it cleaned up after another error, which may have been that of a sync.
    return isinstance(error, DiskFull) and (error.__cause__ or error).__context__ is None


@contextmanager
def telling_full(path: str | os.PathLike[str]) -> Iterator[None]:
    """Around calls that make or write ``path`` past a ``Disk``; never around a sync. Raises: DiskFull for no space."""
    try:
        yield
    except OSError as error:
        if isinstance(error, DiskFull) or not is_no_space(error):
            raise
        raise _told_apart(error, os.fspath(path)) from error


def is_disk_fault(error: BaseException | None) -> bool:
    """Whether ``error`` means that the disk or its file system is broken."""
    return isinstance(error, OSError) and error.errno in DISK_FAULT_ERRNOS


def start_refusal(path: str, error: OSError) -> StartRefused | None:
    """The refusal of a start in ``path`` if its disk is to blame for ``error``: it is full, or fails."""
    if is_no_space(error):
        told = "no space is left on its disk; free some, then start again: nothing is lost"
    elif is_disk_fault(error):
        told = "its disk fails with I/O errors (see `dmesg`); mend or replace it, then start again"
    else:
        return None
    return StartRefused(f"--data {path}: {told}", exit_code=EXIT_DISK)


def misplaced(error: BaseException) -> StartRefused | None:
    """The refusal if ``error``, or what made it a stop, met a file for a directory or the reverse: no disk and no bug does that."""
    met = error.__cause__ if isinstance(error, FatalStop) else error
    if not isinstance(met, IsADirectoryError | NotADirectoryError) or met.filename is None:
        return None
    named = Path(os.path.realpath(met.filename2 or met.filename))
    path = next(one for one in (named, *named.parents) if os.path.lexists(one))
    what = "a directory, where a file" if os.path.isdir(path) else "a file, where a directory"
    return StartRefused(f"{path} is {what} belongs: move it away, and put back what was there")


def lock_is_held(path: str) -> StartRefused:
    """The refusal of a second process over one lock file."""
    directory = os.path.dirname(path)
    return StartRefused(
        f"data directory {directory} is in use by another process: stop that one first, "
        "or choose another --data"
    )


def _told_apart(error: OSError, path: str) -> OSError:
    """``DiskFull`` for no space, the error itself for anything else."""
    if error.errno in _NO_SPACE:
        return DiskFull(error.errno, f"no space: {error.strerror}", path)
    return error


# --- birth time: statx(2) by ctypes, for Python 3.11's os.stat does not tell it on Linux ----------
class _Timestamp(ctypes.Structure):
    _fields_ = (
        ("seconds", ctypes.c_int64),
        ("nanoseconds", ctypes.c_uint32),
        ("pad", ctypes.c_int32),
    )


class _Statx(ctypes.Structure):
    """The head of ``struct statx``; the kernel fills 256 bytes."""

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
    """When the file behind ``fd`` was made; 0 where libc or the file system cannot say."""
    statx = getattr(ctypes.CDLL(None, use_errno=True), "statx", None)
    if statx is None:
        return 0
    answer = _Statx()
    failed = statx(fd, b"", _AT_EMPTY_PATH, _STATX_BTIME, ctypes.byref(answer))
    if failed or not answer.mask & _STATX_BTIME:
        return 0
    return int(answer.btime.seconds) * 1_000_000_000 + int(answer.btime.nanoseconds)
