"""A destination in a local or mounted directory. File operations run in threads."""

import asyncio
import errno
import os
import secrets
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path
from typing import Final

from sos.base.errors import DISK_FAULT_ERRNOS
from sos.host.filesystem import files, lookup
from sos.tools.transfer.destination import (
    TEMPORARY_FOLDER,
    DestinationDenied,
    DestinationError,
    DestinationFull,
    FileMissing,
    FileUnreadable,
    StoredFile,
    check_name,
)

_LISTING_BATCH: Final = 1000


class DirectoryDestination:
    """Implements ``Destination``. Only the owner can read new files, since they may hold keys."""

    def __init__(self, path: str) -> None:
        self.location = path
        self._root = Path(path).absolute()
        self._durable_folders: set[Path] = set()

    async def put(self, name: str, data: bytes) -> None:
        path = self._root / check_name(name)
        with _reporting("write", path):
            await asyncio.to_thread(self._write, path, data)

    async def get(self, name: str, offset: int = 0, size: int | None = None) -> bytes:
        path = self._root / check_name(name)
        with _reporting("read", path):
            try:
                return await asyncio.to_thread(_read, path, offset, size)
            except FileNotFoundError as error:
                raise FileMissing(f"{path} is missing") from error
            except OSError as error:
                if error.errno not in DISK_FAULT_ERRNOS:
                    raise
                raise FileUnreadable(f"cannot read {path}: {error.strerror}") from error

    async def list(self, folder: str = "") -> AsyncIterator[StoredFile]:
        found = self._walk(folder)
        with _reporting("list", self._root / folder):
            while batch := await asyncio.to_thread(tuple, islice(found, _LISTING_BATCH)):
                for file in batch:
                    yield file

    async def delete(self, name: str) -> None:
        path = self._root / check_name(name)
        with _reporting("remove", path):
            await asyncio.to_thread(_remove, path)

    async def keeps_deleted_files(self) -> bool:
        return False

    def _write(self, path: Path, data: bytes) -> None:
        self._make_folder(path.parent)
        if data:
            temporary = self._root / TEMPORARY_FOLDER / secrets.token_hex(16)
            self._make_folder(temporary.parent)
            try:
                _write_synced(temporary, data)
                files.replace(temporary, path)
            except OSError:
                with suppress(OSError):
                    temporary.unlink()
                raise
        else:
            _write_synced(path, data)  # An empty file cannot be incomplete.
        _sync_folder(path.parent)

    def _make_folder(self, folder: Path) -> None:
        if folder in self._durable_folders or folder == folder.parent:  # Drive Q: may be missing.
            return
        is_inside = folder != self._root and folder.is_relative_to(self._root)
        if is_inside or not lookup.is_dir(folder):
            self._make_folder(folder.parent)
            files.make_directories(folder)
            _sync_folder(folder.parent)
        self._durable_folders.add(folder)

    def _walk(self, folder: str) -> Iterator[StoredFile]:
        try:
            entries = os.scandir(self._root / folder)
        except FileNotFoundError:
            return
        with entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    if entry.name != "lost+found":  # Only root can read this folder of a volume.
                        yield from self._walk(f"{folder}{entry.name}/")
                    continue
                try:
                    status = entry.stat()
                except FileNotFoundError:  # Another command has just removed the file.
                    continue
                yield StoredFile(folder + entry.name, status.st_size, status.st_mtime_ns // 10**6)


def _write_synced(path: Path, data: bytes) -> None:
    with open(path, "wb", opener=files.open_file) as file:
        file.write(data)
        file.flush()
        files.sync(file.fileno())


def _read(path: Path, offset: int, size: int | None) -> bytes:
    with open(path, "rb", opener=files.open_file) as file:
        file.seek(offset)
        return file.read(size)


def _remove(path: Path) -> None:
    with suppress(FileNotFoundError):
        files.unlink(path)
        _sync_folder(path.parent)


def _sync_folder(folder: Path) -> None:
    try:
        files.sync_path(folder)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ENOTSUP):  # SMB and some FUSE mounts refuse.
            raise


@contextmanager
def _reporting(action: str, path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        text = f"cannot {action} {path}: {error.strerror}"
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise DestinationFull(
                f"{text}; the destination is full: free space, for example with `sos backup prune`"
            ) from error
        if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
            raise DestinationDenied(f"{text}; check the directory's permissions") from error
        raise DestinationError(f"{text}; check the path and its disk") from error
