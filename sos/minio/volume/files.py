"""Opens and lists files inside a drive without following links."""

import errno
import heapq
import os
import re
import stat
from collections.abc import Iterable, Iterator
from contextlib import nullcontext
from itertools import groupby, islice
from pathlib import Path
from typing import BinaryIO, Final

from sos.host.filesystem.below import folder_below, open_below
from sos.host.filesystem.files import is_own
from sos.minio.volume.model import SYSTEM_BUCKET, Fault, Problem, VolumeError

_ABSENT: Final = (errno.ENOENT, errno.ENOTDIR, errno.ENAMETOOLONG)
_BUFFER_BYTES: Final = 8192
_RUN_NAMES: Final = 4096
_SEARCHED_FOLDERS_MAX: Final = 200
_NAME: Final = re.compile(rb"[^\0]+")


def open_file(drive: Path, path: str) -> BinaryIO | None:
    """Open a regular file, or return None if there is none. Raises: Fault, OSError."""
    try:
        with open_below(drive, path) as descriptor:
            if stat.S_ISREG(os.fstat(descriptor).st_mode):
                return open(os.dup(descriptor), "rb", _BUFFER_BYTES)
    except IsADirectoryError:
        return None
    except OSError as error:
        if error.errno == errno.ELOOP:
            raise Fault(str(error.strerror), Problem.LINK) from error
        if not _is_absent(drive, error):
            raise
    return None


def has_file(drive: Path, path: str) -> bool:
    """Whether the path is a regular file. Raises: Fault, OSError."""
    if file := open_file(drive, path):
        file.close()
    return file is not None


def subfolders(drive: Path, path: str) -> Iterator[str]:
    """Yield the folders in a folder, and the links that may hide objects. Raises: VolumeError."""
    try:
        opening = folder_below(drive, path) if path else nullcontext(str(drive))
        with opening as folder, os.scandir(folder) as entries:
            for entry in entries:
                if entry.is_symlink():
                    if _may_hide_objects(drive, path, entry.name):
                        yield entry.name
                elif entry.is_dir() and not _is_closed_to_minio(drive, path, entry.name):
                    yield entry.name
    except OSError as error:
        # A link is skipped here, because the read of this folder's metadata reports it.
        if error.errno != errno.ELOOP and not _is_absent(drive, error):
            raise cannot_read(drive / path, error) from error


def _is_closed_to_minio(drive: Path, folder: str, name: str) -> bool:
    """Whether MinIO could not enter the folder either, so that it holds none of MinIO's objects.

    That is known only if this process runs as MinIO's user. A bucket or a system folder never
    counts as closed: the caller must report it as unreadable instead of skipping it.
    """
    path = os.path.join(drive, folder, name)
    # ``access`` also fails on a failed disk, but then so does ``isdir``.
    if os.access(path, os.R_OK | os.X_OK) or not os.path.isdir(path):
        return False
    if folder.startswith(SYSTEM_BUCKET) or _is_bucket(drive, folder, name):
        return False
    return is_own(drive / SYSTEM_BUCKET / "tmp")  # MinIO makes this folder at each start.


def _is_bucket(drive: Path, folder: str, name: str) -> bool:
    """Whether ``name`` is at the top of the drive, and MinIO has bucket settings for it."""
    return not folder and os.path.lexists(drive / SYSTEM_BUCKET / "buckets" / name)


def _may_hide_objects(drive: Path, folder: str, link: str) -> bool:
    """Whether a link leads to MinIO's objects, or is a bucket's link whose target is missing.

    MinIO ignores a link to any other files.
    """
    if _is_bucket(drive, folder, link) and not os.path.exists(drive / link):
        return True
    return bool(find_object(drive / folder / link))


def find_object(top: Path) -> str:
    """Return the folder of any MinIO object below ``top``, or "". The search is bounded."""
    for folder, names, files in islice(os.walk(top), _SEARCHED_FOLDERS_MAX):
        names[:] = [name for name in names if not name.startswith(".")]
        if "xl.meta" in files:
            return folder
    return ""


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


def _is_absent(drive: Path, error: OSError) -> bool:
    """Whether the error means a missing path, and not a drive that has disappeared."""
    return error.errno in _ABSENT and os.path.isdir(drive)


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
            merged = heapq.merge(_unpack(union), *runs)
            union = bytearray()
            for name, _ in groupby(merged):
                union += name + b"\0"
    return map(os.fsdecode, _unpack(union))


def _unpack(names: bytes | bytearray) -> Iterator[bytes]:
    return (bytes(match[0]) for match in _NAME.finditer(names))
