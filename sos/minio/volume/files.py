"""Opens and lists files inside a drive without following links."""

from __future__ import annotations

import errno
import heapq
import os
import re
import stat
from collections.abc import Iterable, Iterator
from itertools import groupby, islice
from pathlib import Path
from typing import BinaryIO, Final

from sos.minio.volume.model import Fault, Problem, VolumeError

_FLAGS: Final = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK  # A named pipe must not block.
_BUFFER_BYTES: Final = 8192
_RUN_NAMES: Final = 4096
_NAME: Final = re.compile(rb"[^\0]+")


def open_file(drive: Path, path: str) -> BinaryIO | None:
    """Open a regular file, or return None if there is none. Raises: Fault, OSError."""
    descriptor = _open(drive, path, _FLAGS)
    if descriptor is None:
        return None
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        return None
    return open(descriptor, "rb", _BUFFER_BYTES)


def has_file(drive: Path, path: str) -> bool:
    """Raises: Fault, OSError."""
    if file := open_file(drive, path):
        file.close()
    return file is not None


def subfolders(drive: Path, path: str) -> Iterator[str]:
    """Yield the names of the folders and links in a folder. Raises: VolumeError."""
    descriptor = None
    try:
        descriptor = _open(drive, path, _FLAGS | os.O_DIRECTORY)
        if descriptor is not None:
            with os.scandir(descriptor) as entries:
                yield from (one.name for one in entries if one.is_symlink() or one.is_dir())
    except Fault:
        return  # Reading the metadata of the same folder reports the link.
    except OSError as error:
        raise cannot_read(drive / path, error) from error
    finally:
        if descriptor is not None:
            os.close(descriptor)


def file_error(path: Path, error: OSError) -> VolumeError:
    """Return a Fault for a bad sector. Other errors, such as denied access, are not data loss."""
    if error.errno == errno.EIO:
        return Fault(f"{str(path)!r}: {error.strerror}")
    return cannot_read(path, error)


def cannot_read(path: Path, error: OSError) -> VolumeError:
    advice = (
        "run as the volume's owner" if isinstance(error, PermissionError) else "check the drive"
    )
    return VolumeError(f"cannot read {str(path)!r}: {error.strerror}; {advice}")


def _open(drive: Path, path: str, last_flags: int) -> int | None:
    names = path.split("/")
    if ".." in names or "\0" in path:
        return None
    descriptor = os.open(drive, os.O_RDONLY | os.O_DIRECTORY)
    for depth, name in enumerate(names, 1):
        parent = descriptor
        flags = last_flags if depth == len(names) else _FLAGS | os.O_DIRECTORY
        try:
            descriptor = os.open(name, flags, dir_fd=parent)
        except OSError as error:
            if error.errno in (errno.ENOENT, errno.ENAMETOOLONG):
                return None
            if stat.S_ISLNK(os.lstat(name, dir_fd=parent).st_mode):
                raise Fault(repr(str(drive.joinpath(*names[:depth]))), Problem.LINK) from error
            if error.errno == errno.ENOTDIR:
                return None
            raise
        finally:
            os.close(parent)
    return descriptor


def sorted_union(listings: Iterable[Iterator[str]]) -> Iterator[str]:
    """Return the distinct names in byte order.

    Sorted runs are packed into buffers, so a huge folder costs only the bytes of its names.
    """
    union = bytearray()
    for names in listings:
        runs = []
        while run := sorted(map(os.fsencode, islice(names, _RUN_NAMES))):
            runs.append(_unpack(b"\0".join(run)))
        if runs:
            merged, union = heapq.merge(_unpack(union), *runs), bytearray()
            for name, _ in groupby(merged):
                union += name + b"\0"
    return map(os.fsdecode, _unpack(union))


def _unpack(names: bytes | bytearray) -> Iterator[bytes]:
    return (bytes(match[0]) for match in _NAME.finditer(names))
