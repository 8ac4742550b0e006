"""Decides whether a directory may become one of a node's disks, and marks it. This blocks."""

import errno
import os
from collections.abc import Sequence, Set
from copy import replace
from pathlib import Path
from typing import Final

from sos.base.errors import Corruption, FatalStop, SosError, StartRefused
from sos.base.timing.clock import IdSource
from sos.blob.disks.record import (
    MARKER_NAME,
    RECORD_NAME,
    DiskRecord,
    KnownDisk,
    Marker,
    read_marker,
    read_record,
    write_marker,
)
from sos.config.blob_dirs import home_directory, is_same_path, overlap, unusable_name
from sos.config.model import NodeConfig
from sos.host.filesystem import files, lookup
from sos.host.storage.disk import SystemDisk
from sos.host.storage.disk_usage import DiskState
from sos.host.storage.volumes import missing_mount

READ_ONLY: Final = "its file system is read-only (under systemd, list it in ReadWritePaths)"
_HARMLESS_NAMES: Final = frozenset({"lost+found", f"{MARKER_NAME}.tmp"})
_ID_BYTES: Final = 8


class DiskRefused(SosError):
    """A directory cannot be used. The message continues a sentence that begins with its path."""


def inspect(path: str, *, node: str, cluster: str | None) -> Marker | None:
    """Return this node's marker in ``path``, or None if the directory is unused or absent.

    ``cluster`` is None while it is unknown. Nothing is written. Raises: DiskRefused.
    """
    try:
        if (marker := read_marker(path)) is not None:
            if (owner := other_owner(marker, node=node, cluster=cluster)) is not None:
                raise DiskRefused(
                    f"{owner}, and may hold its only replicas: check that the right disk and the "
                    "right data directory are mounted, or name another directory"
                )
            return marker
        if problem := missing_mount(path):
            raise DiskRefused(f"{problem}: mount it")
        if lookup.name_exists(path) and set(os.listdir(path)) - _HARMLESS_NAMES:
            raise DiskRefused("is not empty and is not a disk of SOS: give an empty directory")
    except (OSError, Corruption) as error:
        raise DiskRefused(f"cannot be used: {describe(error)}") from error
    return None


def other_owner(marker: Marker, *, node: str, cluster: str | None) -> str | None:
    """Describe the owner of the disk, or return None if the disk belongs to ``node``."""
    if cluster not in (None, marker.cluster):
        return f"belongs to node {marker.node} of another cluster"
    return None if marker.node == node else f"belongs to node {marker.node}"


def describe(error: Exception) -> str:
    if isinstance(error, OSError) and error.errno == errno.EROFS:
        return READ_ONLY
    return (error.strerror if isinstance(error, OSError) else None) or str(error)


def enrol(
    record: DiskRecord, path: str, *, data: str, ids: IdSource, claimable: Set[str] = frozenset()
) -> KnownDisk:
    """Return the entry for ``path``, after marking the directory if it is unused.

    A marked disk keeps its id and its blobs. A copy of a known disk is refused, unless its id is in
    ``claimable``: a copied data directory may come with copied disks. Raises: DiskRefused.
    """
    marker = inspect(path, node=record.node, cluster=record.cluster)
    known = next(
        (listed for listed in record.disks if marker and listed.disk_id == marker.disk_id), None
    )
    others = [
        listed.path
        for listed in record.disks
        if listed.use.is_read and listed.path != path and listed is not known
    ]
    if (problem := unusable_name(path) or overlap(path, others, data)) is not None:
        raise DiskRefused(problem)
    if known is not None:
        is_copy = not is_same_path(known.path, path) and marker_if_readable(known.path) == marker
        if is_copy and known.disk_id not in claimable:
            raise DiskRefused(f"is the same disk as {known.path!r}, or a copy: name each disk once")
        return replace(known, path=path)
    if marker is not None:
        return KnownDisk(path=path, disk_id=marker.disk_id, has_duplicates=True)
    disk = KnownDisk(path=path, disk_id=ids.random_bytes(_ID_BYTES).hex())
    try:
        _make_directories(Path(path))
        if files.space(path).total_bytes == 0:
            raise DiskRefused("is on a file system that reports no size: use another one")
        write_marker(path, record.marker_of(disk))
    except (OSError, FatalStop) as error:
        raise DiskRefused(f"cannot be used: {describe(error)}") from error
    return disk


def with_disk(record: DiskRecord, disk: KnownDisk) -> DiskRecord:
    """Return the record with ``disk`` in place of the entry that has its id, or else added."""
    disks = {known.disk_id: known for known in (*record.disks, disk)}
    return replace(record, disks=tuple(disks.values()))


def marker_if_readable(path: str) -> Marker | None:
    try:
        return read_marker(path)
    except OSError, Corruption:
        return None


def _make_directories(path: Path) -> None:
    if not lookup.exists(path) and path != path.parent:  # A drive letter may not exist.
        _make_directories(path.parent)
        files.make_directory(path)
        SystemDisk().fsync_directory(str(path.parent))


# --- at the start of a node -----------------------------------------------------------------------
def load_record(data: str) -> DiskRecord | None:
    """Read the record of disks, or return None if there is none. Raises: StartRefused, OSError."""
    try:
        return read_record(data)
    except Corruption as error:
        raise StartRefused(
            f"{error}: mount every disk, remove {os.path.join(data, RECORD_NAME)}, and start with "
            "a --blob-dir for each disk"
        ) from error


def check_new_flags(node: NodeConfig) -> None:
    """Refuse unusable new directories before the node joins a cluster. Raises: StartRefused."""
    if not node.blob_dirs:
        return
    record = load_record(node.data)
    known_disks = record.disks if record else ()
    for path in _new_paths(node.blob_dirs, known_disks, node.data):
        try:
            inspect(path, node=node.name, cluster=None)
        except DiskRefused as error:
            raise StartRefused(f"--blob-dir {path!r} {error}") from error


def apply_flags(
    found: DiskRecord | None,
    node: NodeConfig,
    *,
    cluster: str,
    ids: IdSource,
    claimable: Set[str] = frozenset(),
) -> DiskRecord:
    """Return the record with the directories of ``--blob-dir``. Raises: StartRefused.

    A disk in use stays even without its flag. A drained or removed disk stays as long as its flag
    does, because its path would otherwise count as new.
    """
    flags = node.blob_dirs
    record = found if found and found.cluster == cluster else None
    if record is None:
        home = DiskState.STANDBY if flags else DiskState.ACTIVE
        record = DiskRecord(cluster=cluster, node=node.name, home=home)
    for path in _new_paths(flags, record.disks, node.data):
        named = {disk.disk_id for disk in record.disks if is_flagged(disk.path, flags)}
        try:
            disk = enrol(record, path, data=node.data, ids=ids, claimable=claimable - named)
            record = with_disk(record, disk)
        except DiskRefused as error:
            raise StartRefused(f"--blob-dir {path!r} {error}") from error
    disks = tuple(
        replace(disk, is_from_flag=True) if is_flagged(disk.path, flags) else disk
        for disk in record.disks
        if disk.use.is_read or is_flagged(disk.path, flags)
    )
    is_home_named = is_flagged(home_directory(node.data), flags)
    takes_blobs = not disks or (is_home_named and record.home is DiskState.STANDBY)
    return replace(record, disks=disks, home=DiskState.ACTIVE if takes_blobs else record.home)


def is_flagged(path: str, flags: Sequence[str]) -> bool:
    return path in flags or any(is_same_path(path, flag) for flag in flags)


def _new_paths(flags: Sequence[str], disks: Sequence[KnownDisk], data: str) -> list[str]:
    known = [home_directory(data), *(disk.path for disk in disks)]
    return [path for path in flags if not is_flagged(path, known)]
