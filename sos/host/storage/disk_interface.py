"""The ``Disk`` and ``File`` protocols, through which SOS writes durable files.

The journal, vote, identity and blobs use only these. Tests can therefore substitute a simulated
disk and produce every state that a crash may leave (tests/support/faults/simdisk.py).
"""

from contextlib import AbstractContextManager
from typing import Protocol, runtime_checkable

from msgspec import Struct

_Bytes = bytes | bytearray | memoryview


class FileIdentity(Struct, frozen=True, kw_only=True):
    """Distinguishes a file from its copies. ``birth_ns`` is 0 if the birth time is unknown."""

    inode: int
    birth_ns: int
    location: str = ""  # Of the file's directory. Set only where inode numbers do not last.

    def matches(self, other: FileIdentity) -> bool:
        """Whether both describe the same file.

        Birth times count only if both are known, because another C library or seccomp profile may
        hide them.
        """
        is_birth_known = self.birth_ns != 0 and other.birth_ns != 0
        return self.inode == other.inode and (not is_birth_known or self.birth_ns == other.birth_ns)


class Space(Struct, frozen=True, kw_only=True):
    """The figures of a file system."""

    total_bytes: int
    free_bytes: int  # What this user may still write.
    free_inodes: int | None = None  # None means unlimited.
    is_read_only: bool = False


class File(Protocol):
    """An open file. It has no position, so every access gives an offset."""

    def pwrite(self, data: _Bytes, offset: int) -> None:
        """Write all of ``data``. Raises: DiskFull (possibly after a partial write), OSError."""
        ...

    def pread(self, count: int, offset: int) -> bytes:
        """Read ``count`` bytes, or fewer at the end of the file. Raises: OSError."""
        ...

    def fsync(self) -> None:
        """Make the content and metadata durable. Raises: FatalStop."""
        ...

    def fdatasync(self) -> None:
        """Make the content, and the metadata needed to read it, durable. Raises: FatalStop."""
        ...

    def fallocate(self, offset: int, count: int) -> None:
        """Reserve space. The file grows if needed, and new space reads as zeros.

        Raises: DiskFull.
        """
        ...

    def truncate(self, size_bytes: int) -> None: ...

    def size(self) -> int: ...

    def start_writeback(self) -> None:
        """Start writing dirty pages, without waiting. This makes nothing durable.

        Files that do this before the first of their fsyncs share one commit of the file system's
        journal.
        """
        ...

    def drop_cache(self) -> None:
        """Evict clean pages from the page cache, so that the next read reaches the disk."""
        ...

    def identity(self) -> FileIdentity: ...

    def close(self) -> None:
        """Close the file without syncing it. A second call does nothing."""
        ...


class Lock(Protocol):
    """An exclusive lock that is released by ``close`` or when the process dies."""

    def close(self) -> None: ...


@runtime_checkable
class Disk(Protocol):
    """A file system. A change of a name is durable only after its directory is synced."""

    def create(self, path: str) -> File:
        """Create a file that only its owner can access. Raises: FileExistsError, DiskFull."""
        ...

    def open(self, path: str, *, writable: bool = False) -> File:
        """Raises: FileNotFoundError."""
        ...

    def rename(self, old: str, new: str) -> None:
        """Rename a file atomically, replacing any file at ``new``."""
        ...

    def unlink(self, path: str) -> None: ...

    def mkdir(self, path: str) -> None: ...

    def rmdir(self, path: str) -> None: ...

    def fsync_directory(self, path: str) -> None:
        """Make the names in ``path`` durable. Raises: FatalStop."""
        ...

    def syncing_directory(self, path: str) -> AbstractContextManager[None]:
        """Sync a directory at the end of the block. Use this if other threads also sync it.

        The directory is opened before the block, so the sync also fails if a concurrent one did.
        Linux reports that error only to descriptors that were open at the time (fsync(2)).
        """
        ...

    def listing(self, path: str) -> list[str]:
        """The names in ``path``, sorted."""
        ...

    def exists(self, path: str) -> bool:
        """Whether ``path`` exists.

        The result is also False if access is denied. Open or list the path to distinguish that
        case. Raises: OSError for a disk fault, such as a corrupt inode, or a resource shortage.
        """
        ...

    def is_directory(self, path: str) -> bool:
        """Whether ``path`` is a directory, and no link. Raises: as ``exists``."""
        ...

    def size(self, path: str) -> int: ...

    def change_stamp(self, path: str) -> tuple[int, int]:
        """The inode and change time, in ns. A directory's time changes with any name in it."""
        ...

    def lock(self, path: str) -> Lock:
        """Lock ``path`` against other processes, creating it if needed.

        Raises: StartRefused if another process holds the lock.
        """
        ...
