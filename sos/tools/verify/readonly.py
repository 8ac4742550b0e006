"""A disk that can only be read: what reads a directory at start reads it here, and repairs nothing.

Writes are swallowed, not refused: a start makes its repairs before it goes on to judge, and what it would have
written it never reads back, though it may open it again.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

from sos.host.disk import FileIdentity, Lock, SystemFile, SystemLooks


class ReadOnlyFile:
    """An open file, or one that only seems to have been made."""

    def __init__(self, file: SystemFile | None, on_read: Callable[[int], None]) -> None:
        self._file = file
        self._on_read = on_read

    def pwrite(self, data: bytes | bytearray | memoryview, offset: int) -> None:
        """Nothing."""

    def pread(self, count: int, offset: int) -> bytes:
        data = b"" if self._file is None else self._file.pread(count, offset)
        self._on_read(len(data))
        return data

    def fsync(self) -> None:
        """Nothing."""

    def fdatasync(self) -> None:
        """Nothing."""

    def fallocate(self, offset: int, count: int) -> None:
        """Nothing."""

    def truncate(self, size_bytes: int) -> None:
        """Nothing."""

    def size(self) -> int:
        return 0 if self._file is None else self._file.size()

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


class ReadOnlyDisk(SystemLooks):
    """Satisfies ``Disk``. ``on_read`` is told of every read's bytes."""

    def __init__(self, on_read: Callable[[int], None] = lambda _: None) -> None:
        self._on_read = on_read
        self._seeming: set[str] = set()  # files that only seem to have been made

    def create(self, path: str) -> ReadOnlyFile:
        self._seeming.add(path)
        return ReadOnlyFile(None, self._on_read)

    def open(self, path: str, *, writable: bool = False) -> ReadOnlyFile:
        """Its pages leave the cache: they would pass while its sectors rot."""
        if path in self._seeming:
            return ReadOnlyFile(None, self._on_read)
        file = SystemFile(os.open(path, os.O_RDONLY | os.O_CLOEXEC), path)
        file.drop_cache()
        return ReadOnlyFile(file, self._on_read)

    def rename(self, old: str, new: str) -> None:
        if old in self._seeming:
            self._seeming.add(new)

    def unlink(self, path: str) -> None:
        """Nothing."""

    def mkdir(self, path: str) -> None:
        """Nothing."""

    def rmdir(self, path: str) -> None:
        """Nothing."""

    def fsync_directory(self, path: str) -> None:
        """Nothing."""

    def syncing_directory(self, path: str) -> AbstractContextManager[None]:
        return nullcontext()

    def lock(self, path: str) -> Lock:
        raise AssertionError("the verification locks the directory by itself")
