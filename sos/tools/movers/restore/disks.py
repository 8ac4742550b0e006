"""The directories to which a restore writes blob files: `--blob-dir`, or the data directory.

A disk of another cluster is used only with `--reuse-disks`. Its intact files then need no transfer,
and the files that the backup does not name are moved to a folder that garbage collection ignores.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from sos.base.errors import StartRefused
from sos.base.limits import MIB
from sos.base.timing.clock import SystemIds
from sos.blob.disks.record import RECORD_NAME, DiskRecord, Marker, write_marker, write_record
from sos.blob.store.layout import FAN_OUT, blob_id_of_name, prepare_directories
from sos.catalog.schema.model import BlobId
from sos.cluster.disks.enrolment import DiskRefused, enrol, inspect, marker_if_readable, with_disk
from sos.cluster.disks.lock import IN_USE, DiskLock, is_locked
from sos.cluster.disks.probe import known_volume, measure
from sos.config.blob_dirs import check_blob_dirs, home_directory, is_same_path
from sos.host.filesystem import files, lookup
from sos.host.filesystem.trees import set_tree_owner, syncing_file_system
from sos.host.storage.disk_usage import DiskState
from sos.host.storage.volumes import volume_of
from sos.tools.movers.restore.staging import TooLittleSpace
from sos.tools.movers.restore.target import Target, nearest_existing, used_bytes

SET_ASIDE_NAME: Final = "not-in-backup"


class BlobDisks:
    """The blob directories of a restored node. Creating this object changes nothing.

    Raises: StartRefused.
    """

    def __init__(self, target: Target, flags: Sequence[str], *, node: str, reuses: bool) -> None:
        self._target = target
        self._data = str(target.path)
        self._node = node
        self._reuses = reuses
        self.flags = tuple(map(os.path.abspath, flags))
        if problems := check_blob_dirs(self.flags, self._data):
            raise StartRefused(problems[0])
        home = home_directory(self._data)
        self._disks = [path for path in self.flags if not is_same_path(path, home)]
        self._writable = self.flags or (home,)
        self.directories = (home, *self._disks)  # A node reads all of them.
        for path in self._disks:
            if is_locked(path):
                raise StartRefused(f"--blob-dir {path!r} {IN_USE}")
            self._usable_marker(path)

    def _usable_marker(self, path: str) -> Marker | None:
        """Return the disk's marker, or None if the disk is unused. Raises: StartRefused."""
        marker = marker_if_readable(path)
        if marker is None:
            try:
                return inspect(path, node=self._node, cluster=None)
            except DiskRefused as error:
                raise StartRefused(f"--blob-dir {path!r} {error}") from error
        if marker.cluster != self._target.cluster_id.hex() and not self._reuses:
            raise StartRefused(
                f"--blob-dir {path!r} holds the blobs of node {marker.node}, and was left "
                "unchanged. If that node's data directory or its cluster still exists, use them "
                "instead of a backup. If they are lost for good, add --reuse-disks, which keeps "
                "the disk's blobs"
            )
        return marker

    def check_space(self, *, catalog_bytes: int, blob_bytes: int) -> None:
        """Check that the catalog and the blobs fit. Raises: TooLittleSpace."""
        beside_catalog = self._target.check_space(catalog_bytes)
        data_device = volume_of(self._data).pool
        spare_bytes = {}  # Directories on one file system share its space.
        for path in self._writable:
            usage = measure(str(nearest_existing(Path(path))), DiskState.ACTIVE)
            room_bytes = max(usage.free_bytes - usage.reserve_bytes, 0)
            spare_bytes[usage.device] = (
                beside_catalog if usage.device == data_device else room_bytes
            )
        kept = sum(used_bytes(Path(path, name)) for path in self._disks for name in FAN_OUT)
        available = sum(spare_bytes.values()) + kept
        if available < blob_bytes:
            where = "--blob-dir" if self.flags else f"--data {self._data}"
            raise TooLittleSpace(
                f"{where} has {available // MIB:,} MiB of free space for blobs, but this backup "
                f"needs about {-(-blob_bytes // MIB):,} MiB: give more disks with --blob-dir, or "
                "a --data for each drive, or restore to several nodes with --metadata-only"
            )

    @contextmanager
    def filling(self) -> Iterator[None]:
        """Lock, mark and record the disks. If the block succeeds, their files become durable.

        Raises: StartRefused, OSError.
        """
        with ExitStack() as stack:
            for path in self._disks:
                files.make_directories(path)
                lock = DiskLock()
                if not lock.acquire(path):
                    raise StartRefused(f"--blob-dir {path!r} {IN_USE}")
                stack.callback(lock.release)
                stack.enter_context(syncing_file_system(Path(path)))
            if self._disks:
                self._enrol()
            for path in self.directories:
                prepare_directories(path)
            yield
            if self._disks:
                self._give_to_node()

    def _enrol(self) -> None:
        cluster = self._target.cluster_id.hex()
        is_home_named = len(self.flags) > len(self._disks)
        home = DiskState.ACTIVE if is_home_named else DiskState.STANDBY
        record = DiskRecord(cluster=cluster, node=self._node, home=home)
        for path in self._disks:
            if (old := self._usable_marker(path)) is not None:
                write_marker(path, Marker(cluster=cluster, node=self._node, disk_id=old.disk_id))
            try:
                record = with_disk(record, enrol(record, path, data=self._data, ids=SystemIds()))
            except DiskRefused as error:
                raise StartRefused(f"--blob-dir {path!r} {error}") from error
        write_record(self._data, record)

    def _give_to_node(self) -> None:
        """Give the files that root has written to the data directory's owner, who runs the node."""
        owner = self._target.path.stat()
        if not files.is_root() or owner.st_uid == 0:
            return
        files.set_owner(self._target.path / RECORD_NAME, owner)
        for path in self._disks:
            set_tree_owner(path, owner)

    def roomiest(self) -> str:
        """Return the directory for the next blob."""
        if len(self._writable) == 1:
            return self._writable[0]
        return max(self._writable, key=self._room_bytes)

    def _room_bytes(self, path: str) -> int:
        usage = measure(path, DiskState.ACTIVE)
        if usage.device == known_volume(self._data).pool:
            return usage.free_bytes - self._target.kept_free_bytes
        return usage.free_bytes - usage.reserve_bytes

    def discard(self, file: Path) -> None:
        """Delete a damaged blob file, or set it aside if it is on a reused disk.

        The file on a reused disk may still have intact blocks that no backup has.
        """
        if self._reuses and str(file.parents[1]) in self._disks:
            _move_aside(file)
        else:
            file.unlink()

    def set_aside(self, is_named: Callable[[BlobId], bool]) -> list[str]:
        """Move the files that the new catalog does not name. Return a warning for each disk.

        Such a file may be the only replica of an object that is newer than the backup. If it stayed
        in place, garbage collection would delete it as an orphan.
        """
        warnings = []
        for path in self._disks:
            aside = Path(path, SET_ASIDE_NAME)
            for file in (file for name in FAN_OUT for file in Path(path, name).iterdir()):
                blob = blob_id_of_name(file.name)
                if blob is not None and not is_named(blob):
                    _move_aside(file)
            if lookup.exists(aside):
                warnings.append(
                    f"{aside} has the disk's blobs that are damaged or that this backup does not "
                    "name: the node ignores them, but they may be the only copy of newer objects"
                )
        return warnings


def _move_aside(file: Path) -> None:
    aside = file.parents[1] / SET_ASIDE_NAME
    aside.mkdir(mode=0o700, exist_ok=True)
    files.replace(file, aside / file.name)
