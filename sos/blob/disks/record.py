"""The files that say which disks a node has. docs/internals/formats.md describes them.

    DIR/disks                 the record of all known disks; only the core writes it
    DIR/disk-failed-ID-N      a gateway's note that attachment N of a disk gave an error
    DISK/sos-disk             the marker, which names the disk's cluster, node, id and owner

A node that has only its data directory has none of these files.
"""

import os
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import msgspec
from msgspec import Struct

from sos.base.errors import Corruption
from sos.base.features import check_version
from sos.host.filesystem import files
from sos.host.filesystem.anchor import anchored
from sos.host.storage.atomic_file import decode_document, encode_document, read_file, write_file
from sos.host.storage.disk import SystemDisk
from sos.host.storage.disk_usage import DiskState

RECORD_NAME: Final = "disks"
MARKER_NAME: Final = "sos-disk"
_VERSION: Final = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Marker:
    """The identity of a disk. ``node`` is a name, so that a rebuilt node keeps its disks."""

    cluster: str
    node: str
    disk_id: str
    # See ``sos.cluster.disks.ownership``. A disk stays the same disk when its owner changes.
    owner: str = field(default="", compare=False)


class KnownDisk(Struct, frozen=True, kw_only=True):
    """One disk in the record."""

    path: str
    disk_id: str
    use: DiskState = DiskState.ACTIVE  # What the operator asked for.
    fault: DiskState | None = None  # MISSING or FAILED, while the disk is lost.
    reason: str = ""  # The cause of ``fault``.
    attachment: int = 0  # Rises whenever the gateways must open the disk afresh.
    total_bytes: int = 0
    reserve_bytes: int = 0
    mount_point: str = "/"  # Where the disk's file system was mounted when it was last attached.
    is_from_flag: bool = False  # False if only `sos disk add` has named the disk.
    has_duplicates: bool = False  # Its blobs may have been restored while the disk was lost.

    @property
    def state(self) -> DiskState:
        return self.fault if self.fault is not None and self.use.is_read else self.use


class DiskRecord(Struct, frozen=True, kw_only=True):
    """All disks of a node. ``home`` is the state of ``DIR/blobs``, which is always read."""

    cluster: str
    node: str
    home: DiskState = DiskState.ACTIVE
    disks: tuple[KnownDisk, ...] = ()

    def marker_of(self, disk: KnownDisk) -> Marker:
        return Marker(cluster=self.cluster, node=self.node, disk_id=disk.disk_id)


def read_record(data: str) -> DiskRecord | None:
    """Return None for a node without blob disks. Raises: OSError, Corruption, NewerFormat."""
    path = os.path.join(data, RECORD_NAME)
    try:  # Unlike opening, this needs no descriptor, and most nodes have no record.
        os.lstat(path)
    except FileNotFoundError:
        return None
    return _read(path, DiskRecord)


def write_record(data: str, record: DiskRecord) -> None:
    """Replace the record durably. Raises: OSError, FatalStop."""
    _write(data, RECORD_NAME, record)


def remove_record(data: str) -> None:
    """Remove the record of a node that has no blob disk left. Raises: OSError."""
    with suppress(FileNotFoundError):
        files.unlink(anchored(os.path.join(data, RECORD_NAME)))


def read_marker(path: str) -> Marker | None:
    """Return None if ``path`` has no marker. Raises: OSError, Corruption, NewerFormat."""
    return _read(os.path.join(path, MARKER_NAME), Marker)


def write_marker(path: str, marker: Marker) -> None:
    """Raises: OSError, FatalStop."""
    _write(path, MARKER_NAME, marker)


def failure_note(data: str, disk: KnownDisk) -> str:
    """Return the path of the note about the current attachment of ``disk``."""
    return os.path.join(data, f"disk-failed-{disk.disk_id}-{disk.attachment}")


def _read[T](path: str, kind: type[T]) -> T | None:
    content = read_file(SystemDisk(), path)
    if content is None:
        return None
    document = decode_document(content)
    if document is None:
        raise Corruption(f"{path} is damaged")
    check_version(path, document["version"], _VERSION)
    return msgspec.convert(document, kind)


def _write(directory: str, name: str, content: Marker | DiskRecord) -> None:
    document = {"version": _VERSION, **msgspec.to_builtins(content)}
    write_file(SystemDisk(), directory, name, encode_document(document))
