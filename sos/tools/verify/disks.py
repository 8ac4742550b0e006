"""Finds the blob directories of a stopped node."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from sos.base.errors import Corruption
from sos.blob.disks.record import RECORD_NAME, read_marker, read_record
from sos.blob.store.reader import Unreadable


def blob_directories(data: Path, on_damage: Callable[[str, str], None]) -> list[Path]:
    """Return ``DIR/blobs`` and every disk in use that is present.

    ``on_damage`` gets the place and a description of each disk that is not. Raises: NewerFormat,
    Unreadable.
    """
    found = [data / "blobs"]
    try:
        record = read_record(str(data))
    except PermissionError as error:
        raise Unreadable(f"{error.filename} cannot be read") from error
    except (OSError, Corruption) as error:
        on_damage(RECORD_NAME, f"{error}, so the node's other disks were not checked")
        return found
    if record is None:
        return found
    for disk in (disk for disk in record.disks if disk.use.is_read):
        try:
            if read_marker(disk.path) == record.marker_of(disk):
                found.append(Path(disk.path))
            else:
                on_damage(disk.path, "the disk is missing: mount it, or run `sos disk remove`")
        except PermissionError as error:
            raise Unreadable(f"{error.filename} cannot be read") from error
        except (OSError, Corruption) as error:
            on_damage(disk.path, f"the disk cannot be read: {error}")
    return found
