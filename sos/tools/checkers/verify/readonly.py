"""A ``Disk`` that ignores writes, so that startup code can read a directory without repairing it.

Writes are ignored instead of refused, because startup code makes its repairs before it continues
its checks. That code never reads back what it wrote, although it may reopen the file.
"""

import os
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

from sos.host.filesystem import files
from sos.host.storage.disk import SystemDiskReader, SystemFile
from sos.host.storage.disk_interface import FileIdentity, Lock


class ReadOnlyFile:
    """An open file, or a placeholder for a file whose creation was ignored."""

    def __init__(self, file: SystemFile | None, on_read: Callable[[int], None]) -> None:
        self._file = file
        self._on_read = on_read

    def pwrite(self, data: bytes | bytearray | memoryview, offset: int) -> None:
        """Do nothing."""

    def pread(self, count: int, offset: int) -> bytes:
        data = b"" if self._file is None else self._file.pread(count, offset)
        self._on_read(len(data))
        return data

    def fsync(self) -> None:
        """Do nothing."""

    def fdatasync(self) -> None:
        """Do nothing."""

    def fallocate(self, offset: int, count: int) -> None:
        """Do nothing."""

    def truncate(self, size_bytes: int) -> None:
        """Do nothing."""

    def size(self) -> int:
        return 0 if self._file is None else self._file.size()

    def start_writeback(self) -> None:
        """A read-only file has no dirty pages."""

    def drop_cache(self) -> None:
        if self._file is not None:
            self._file.drop_cache()

    def identity(self) -> FileIdentity:
        if self._file is None:
            return FileIdentity(inode=0, birth_ns=0)
        return self._file.identity()

    def close(self) -> None:
        if self._file is not None:
            self._file.close()


class ReadOnlyDisk(SystemDiskReader):
    """Implements ``Disk``. ``on_read`` is called with the size of every read."""

    def __init__(self, on_read: Callable[[int], None] = lambda _: None) -> None:
        self._on_read = on_read
        self._placeholders: set[str] = set()  # files whose creation was ignored

    def create(self, path: str) -> ReadOnlyFile:
        self._placeholders.add(path)
        return ReadOnlyFile(None, self._on_read)

    def open(self, path: str, *, writable: bool = False) -> ReadOnlyFile:
        """Open a file and evict its cached pages, which could hide corruption on the disk."""
        if path in self._placeholders:
            return ReadOnlyFile(None, self._on_read)
        file = SystemFile(files.open_file(path, os.O_RDONLY), path)
        file.drop_cache()
        return ReadOnlyFile(file, self._on_read)

    def rename(self, old: str, new: str) -> None:
        if old in self._placeholders:
            self._placeholders.add(new)

    def unlink(self, path: str) -> None:
        """Do nothing."""

    def mkdir(self, path: str) -> None:
        """Do nothing."""

    def rmdir(self, path: str) -> None:
        """Do nothing."""

    def fsync_directory(self, path: str) -> None:
        """Do nothing."""

    def syncing_directory(self, path: str) -> AbstractContextManager[None]:
        return nullcontext()

    def lock(self, path: str) -> Lock:
        raise AssertionError("the verification locks the directory by itself")
