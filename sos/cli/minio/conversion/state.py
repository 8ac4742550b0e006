"""What each drive shows of its conversion, and of MinIO's activity."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import field
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec

from sos.base.values import value
from sos.config.drive_paths import CONVERSION_NAME, STORE_NAME, UNFINISHED_CONVERSION, has_store
from sos.host.atomic_file import decode_document, encode_document, write_file
from sos.host.disk import SystemDisk

SYSTEM_FOLDER: Final = ".minio.sys"
_RECORD_NAME: Final = "record"
_SEARCHED_FOLDERS_MAX: Final = 200


@value()
class Record:
    """MinIO's volume as SOS last read it. The copy with the highest ``revision`` counts."""

    revision: int = 0
    activity_ns: tuple[int, ...] = ()  # ``last_activity_ns`` of each drive
    digests: dict[str, int] = field(default_factory=dict)  # See ``Survey``.
    folders: tuple[str, ...] = ()  # Each folder that has ever been a bucket of MinIO.


@value()
class DriveState:
    has_own_store: bool = False  # The path itself is a data directory.
    has_inner_store: bool = False
    is_unfinished: bool = False
    activity_ns: int = 0
    record: Record = field(default_factory=Record)


def own_files(volume: str) -> Path:
    return Path(volume, STORE_NAME, CONVERSION_NAME)


def read_state(volume: str) -> DriveState:
    record, is_unfinished = Record(), False
    with suppress(OSError, ValueError, msgspec.ValidationError):
        is_unfinished = Path(volume, STORE_NAME, UNFINISHED_CONVERSION).exists()
        content = (own_files(volume) / _RECORD_NAME).read_bytes()
        record = msgspec.convert(decode_document(content), Record)
    return DriveState(
        has_own_store=has_store(volume),
        has_inner_store=bool(record.revision) or has_store(f"{volume}/{STORE_NAME}"),
        is_unfinished=is_unfinished,
        activity_ns=last_activity_ns(volume),
        record=record,
    )


def last_activity_ns(volume: str) -> int:
    """Return when MinIO last ran on the drive, or 0 if the drive is not MinIO's.

    MinIO holds no lock, but it writes to its ``tmp`` folder when it starts, and then regularly.
    """
    system, latest = Path(volume, SYSTEM_FOLDER), 0
    with suppress(OSError):
        latest = max((system / "format.json").stat().st_mtime_ns, 1)
        for path in (system / "tmp", *(system / "tmp").iterdir()):
            latest = max(latest, path.lstat().st_mtime_ns)
    return latest


def stray_object(volume: str) -> str:
    """Return the folder of an object of MinIO in a directory that is not its drive, or ""."""
    if os.path.lexists(Path(volume, SYSTEM_FOLDER)):
        return ""
    for folder, subfolders, files in islice(os.walk(volume), _SEARCHED_FOLDERS_MAX):
        subfolders[:] = [name for name in subfolders if not name.startswith(".")]
        if "xl.meta" in files:
            return folder
    return ""


def write_record(record: Record, volume: str) -> None:
    """Raises: OSError, FatalStop."""
    _write(volume, _RECORD_NAME, encode_document(msgspec.to_builtins(record)))


def mark_unfinished(volume: str) -> None:
    _write(volume, Path(UNFINISHED_CONVERSION).name, b"")


def mark_finished(volume: str) -> None:
    Path(volume, STORE_NAME, UNFINISHED_CONVERSION).unlink(missing_ok=True)
    SystemDisk().fsync_directory(str(own_files(volume)))


def _write(volume: str, name: str, content: bytes) -> None:
    disk, directory = SystemDisk(), own_files(volume)
    for path in (directory.parent, directory):
        path.mkdir(0o700, exist_ok=True)
        disk.fsync_directory(str(path.parent))
    write_file(disk, str(directory), name, content)
