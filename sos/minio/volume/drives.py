"""Arranges drives into pools and erasure sets, by the ``format.json`` of each drive."""

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from sos.base.limits import MIB
from sos.base.names.bucket_names import is_bucket_name
from sos.host.filesystem.lookup import name_exists
from sos.minio.volume.files import cannot_read, find_object, has_file, open_file, subfolders
from sos.minio.volume.model import SYSTEM_BUCKET, Fault, FilesystemMode, VolumeError

_FORMAT_FILE: Final = f"{SYSTEM_BUCKET}/format.json"
_HEALING_FILE: Final = f"{SYSTEM_BUCKET}/buckets/.healing.bin"
_LISTED_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:-]{1,61}[A-Za-z0-9]")
_RESERVED_NAME: Final = "minio"
_ADVICE: Final = "give all of MinIO's drives, and an empty folder in place of a lost drive"


class Drive(msgspec.Struct, frozen=True):
    path: Path
    # MinIO was still filling this new drive, so a file that it lacks may not have been deleted.
    is_healing: bool


class ErasureSet(NamedTuple):
    size: int
    drives: tuple[Drive, ...]  # Without the lost drives.


class Deployment(NamedTuple):
    pool_count: int
    sets: tuple[ErasureSet, ...]


class _Membership(msgspec.Struct, frozen=True):
    this: str = ""  # The id of this drive.
    sets: tuple[tuple[str, ...], ...] = ()  # The drive ids of each erasure set in its pool.


class _Format(msgspec.Struct):
    format: str
    id: str = ""
    xl: _Membership = _Membership()


def is_drive(path: Path) -> bool:
    """Whether MinIO has formatted the folder. Raises: OSError."""
    return name_exists(path / _FORMAT_FILE)


def is_filesystem_mode(path: Path) -> bool:
    """Whether the drive holds each object as a plain file."""
    try:
        _read_format(path)
    except VolumeError as error:
        return isinstance(error, FilesystemMode)
    return False


def is_listed_name(name: str) -> bool:
    """Whether MinIO lists a folder of this name as a bucket."""
    return name != _RESERVED_NAME and _LISTED_NAME.fullmatch(name) is not None


def is_ordinary_bucket(name: str) -> bool:
    """Whether both MinIO and SOS accept the name."""
    return is_listed_name(name) and is_bucket_name(name)


def bucket_folders(drive: Path) -> set[str]:
    """Return the names of a drive's bucket folders.

    MinIO also lists names that S3 forbids, such as ``Photos``. Such a folder counts as a bucket
    only if it holds an object.
    """
    names = filter(is_listed_name, subfolders(drive, ""))
    return {name for name in names if is_bucket_name(name) or find_object(drive / name)}


def arrange(paths: Sequence[Path], *, allows_missing: bool = False) -> Deployment:
    """Group the drives. Raises: VolumeError, unless they are whole pools of one deployment.

    With ``allows_missing``, a lost drive needs no empty folder in its place.
    """
    formats = [found for path in paths if (found := _read_format(path))]
    if not formats:
        raise VolumeError(f"no folder contains {_FORMAT_FILE}: {_ADVICE}")
    first_drive, first = formats[0]
    drives: dict[str, Drive] = {}
    for drive, drive_format in formats:
        if drive_format.id != first.id:
            raise VolumeError(
                f"{first_drive.path} and {drive.path} belong to different MinIO deployments: "
                "give the drives of one deployment"
            )
        if other := drives.get(drive_format.xl.this):
            raise VolumeError(f"{other.path} and {drive.path} are the same drive: {_ADVICE}")
        drives[drive_format.xl.this] = drive
    pools = sorted({drive_format.xl.sets for _, drive_format in formats})
    sets = tuple(
        ErasureSet(len(names), tuple(drives[name] for name in names if name in drives))
        for pool in pools
        for names in pool
    )
    drive_count = sum(erasure_set.size for erasure_set in sets)
    if len(paths) != drive_count and not allows_missing:
        raise VolumeError(f"the volume's drive count is {drive_count}, not {len(paths)}: {_ADVICE}")
    for size, present in sets:
        complete_count = sum(not drive.is_healing for drive in present)
        if 2 * complete_count < size:
            raise VolumeError(
                f"only {complete_count} of the {size} drives of an erasure set hold their data: "
                "check that every drive is mounted"
            )
    return Deployment(len(pools), sets)


def _read_format(path: Path) -> tuple[Drive, _Format] | None:
    """Return None for an empty folder, which stands for a lost drive."""
    try:
        file = open_file(path, _FORMAT_FILE)
        if file is None:
            if bucket_folders(path):
                raise VolumeError(f"{path} has no {_FORMAT_FILE}: {_ADVICE}")
            return None
        with file:
            found = msgspec.json.decode(file.read(MIB), type=_Format)
        drive = Drive(path, has_file(path, _HEALING_FILE))
    except OSError as error:
        raise cannot_read(path / _FORMAT_FILE, error) from error
    except Fault as error:
        raise VolumeError(f"in {path}, {error}: replace it with its target") from error
    except (ValueError, RecursionError) as error:
        raise VolumeError(f"{path / _FORMAT_FILE} is invalid ({error}): {_ADVICE}") from error
    if found.format == "fs":
        raise FilesystemMode(f"{path} holds plain files: import this folder alone")
    is_member = any(found.xl.this in names for names in found.xl.sets)
    if found.format not in ("xl", "xl-single") or not is_member:
        raise VolumeError(
            f"{path / _FORMAT_FILE} has an unknown format: "
            "start MinIO on the volume, and use `sos import --from URL`"
        )
    return drive, found
