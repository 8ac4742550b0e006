"""The calls of ``sos.host.filesystem.files`` on Linux and macOS."""

import errno
import fcntl
import os
import sys
from typing import Final

from sos.host.storage.disk_interface import Space

assert sys.platform != "win32"

NO_FOLLOW: Final = os.O_NOFOLLOW
NON_BLOCKING: Final = os.O_NONBLOCK

_Path = str | os.PathLike[str]


def open_file(path: _Path, flags: int, mode: int = 0o600) -> int:
    """Open a file for binary I/O. The file can be renamed, replaced or removed while it is open."""
    return os.open(path, flags, mode)


def open_directory(path: _Path) -> int:
    """Open a directory for ``sync``."""
    return os.open(path, os.O_RDONLY | os.O_DIRECTORY)


def pread(fd: int, count: int, offset: int) -> bytes:
    """Read at an offset. Threads may share ``fd``, but must not rely on its file position."""
    return os.pread(fd, count, offset)


def pwrite(fd: int, data: bytes | bytearray | memoryview, offset: int) -> int:
    return os.pwrite(fd, data, offset)


if sys.platform == "darwin":

    def sync(fd: int) -> None:
        """Also flush the drive's cache, which fsync(2) does not do on macOS."""
        try:
            fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
        except OSError as error:
            # Network file systems lack the call. Any other failure must not be retried.
            if error.errno not in (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL):
                raise
            os.fsync(fd)

    sync_data = sync

    def pread_into(fd: int, buffer: memoryview, offset: int) -> int:
        data = os.pread(fd, len(buffer), offset)  # Builds for macOS 10 lack ``os.preadv``.
        buffer[: len(data)] = data
        return len(data)

else:

    def sync(fd: int) -> None:
        """Make a directory, or a file that is open for writing, durable."""
        os.fsync(fd)

    def sync_data(fd: int) -> None:
        os.fdatasync(fd)

    def pread_into(fd: int, buffer: memoryview, offset: int) -> int:
        return os.preadv(fd, [buffer], offset)


def sync_path(path: _Path) -> None:
    """Make a file or a directory durable."""
    fd = os.open(path, os.O_RDONLY)
    try:
        sync(fd)
    finally:
        os.close(fd)


def replace(old: _Path, new: _Path) -> None:
    """Rename atomically, replacing any file at ``new``. Its readers keep the old content."""
    os.rename(old, new)


def unlink(path: _Path) -> None:
    os.unlink(path)


def make_directory(path: _Path) -> None:
    """Create a directory that only its owner can access."""
    os.mkdir(path, 0o700)


def protect_directory(path: _Path) -> None:
    """Keep the files that a library creates in ``path`` private. Here their own modes do that."""


def open_for_lock(path: _Path, *, may_write: bool = True) -> int:
    """Open an existing file or directory for ``lock``.

    Windows cannot lock a directory. It locks a file inside, which it creates if ``may_write``.
    """
    del may_write
    return os.open(path, os.O_RDONLY | os.O_NONBLOCK)


def lock(fd: int, *, wait: bool = False) -> None:
    """Exclude every other open of the file until ``fd`` is closed. Raises: BlockingIOError."""
    fcntl.flock(fd, fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)


def unlock(fd: int) -> None:
    fcntl.flock(fd, fcntl.LOCK_UN)


def space(path: _Path) -> Space:
    found = os.statvfs(path)
    return Space(
        total_bytes=found.f_blocks * found.f_frsize,
        free_bytes=found.f_bavail * found.f_frsize,
        # File systems without an inode limit report 0 in total or -1 free.
        free_inodes=found.f_favail if found.f_files and found.f_favail >= 0 else None,
        is_read_only=bool(found.f_flag & os.ST_RDONLY),
    )


def path_problem(path: str, inner_length: int) -> str:
    """Return why this system cannot use an absolute path, as a sentence's predicate, or "".

    ``inner_length`` is the length of the longest path below it.
    """
    del path, inner_length
    return ""


def access_advice(path: str) -> str:
    """Name the user ids, because a container's user is unknown on the host that owns the mount."""
    user = current_user()
    owner = owner_of(path)
    if user == owner:
        return f"change the mode of {path}"
    return (
        f"run `chown -R {user}` on it (for a container, on the host's directory), or run SOS as "
        f'user {owner} (in Compose, `user: "{owner}"`)'
    )


def current_user() -> int:
    return os.geteuid()


def owner_of(target: _Path | int) -> int:
    return os.stat(target).st_uid
