"""Monitors free space.

Below a reserve, new writes are rejected, while deletes, reads and elections continue.
"""

import os
from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from sos.base.errors import is_shortage
from sos.base.free_space import AMPLE_BYTES, ROOM_BITS, UploadRoom
from sos.base.timing.clock import Clock
from sos.config.disk_sizes import DiskSizes
from sos.host.filesystem import files
from sos.host.storage.disk import free_bytes, subtract_uncommitted
from sos.host.storage.disk_usage import DiskState, DiskUsage, one_per_file_system
from sos.host.storage.volumes import volume_of

# Hysteresis: the disk stays low until it is clearly above the reserve, or has stayed above it for
# some time. Encoding uses the reserve briefly, and status counts all space above it as usable.
_RELEASE_FACTOR: Final = 1.25
_RELEASE_S: Final = 10.0
_TIGHT_FACTOR: Final = 2.0
_NEARLY_FULL_SHARE: Final = 0.25


class DiskSpaceMonitor:
    """Tracks the free space of the data directory's file system and of the blob disks.

    ``is_low`` means that the node takes no blobs: the data directory is down to its reserve, or no
    blob disk has room. ``free_bytes`` and ``total_bytes`` describe the data directory.

    On Btrfs, ``free_bytes`` excludes uncommitted data. ``room_bytes`` and ``is_full`` decide on log
    entries, and use the reported figure, so that overwritten catalog pages do not stop deletes.
    """

    def __init__(
        self,
        path: str,
        *,
        sizes: DiskSizes,
        clock: Clock,
        blob_disks: Callable[[], Sequence[DiskUsage]] = tuple,
    ) -> None:
        """``blob_disks`` returns nothing for a node that has only its data directory."""
        self._path = path
        self._volume = volume_of(path)
        self._clock = clock
        self._blob_disks = blob_disks
        self._is_data_low = False
        self._lacks_margin = False  # From a drop below the reserve until clearly above it.
        self._data_held_until = -inf
        self._blobs_held_until = -inf
        self.reported_bytes = 0  # The last result of ``room_bytes``.
        self.reserve_bytes: Final = sizes.reserve
        self.floor_bytes: Final = sizes.floor
        self.is_low = False
        self.free_bytes = 0
        self.total_bytes = 0

    def look(self) -> bool:
        """Measure the free space, and return whether ``is_low`` changed."""
        try:
            self.total_bytes = files.space(self._path).total_bytes
        except OSError as error:
            _raise_unless_shortage(error)
        was_low = self.is_low
        now = self._clock.monotonic()
        self._look_at_data(now)
        has_room = self._look_at_blob_disks(now)
        self.is_low = self._is_data_low or not has_room
        return was_low != self.is_low

    def _look_at_data(self, now: float) -> None:
        reported_bytes = self.room_bytes()
        self.free_bytes = subtract_uncommitted(reported_bytes, self._volume)
        if reported_bytes < self.reserve_bytes:
            self._lacks_margin = True
            self._data_held_until = now + _RELEASE_S
        elif reported_bytes >= self.reserve_bytes * _RELEASE_FACTOR:
            self._lacks_margin = False
        is_held = self._lacks_margin and now < self._data_held_until
        # Uncommitted data gets no hysteresis, because the commit frees what was deleted meanwhile.
        self._is_data_low = is_held or self.free_bytes < self.reserve_bytes

    def _look_at_blob_disks(self, now: float) -> bool:
        """Return whether a blob disk has room, or the node has only its data directory."""
        if not (disks := self._blob_disks()):
            return True
        if not any(disk.room_bytes for disk in disks):
            self._blobs_held_until = now + _RELEASE_S
        elif any(disk.room_bytes > disk.reserve_bytes * (_RELEASE_FACTOR - 1) for disk in disks):
            self._blobs_held_until = -inf
        return now >= self._blobs_held_until

    def disks(self) -> Sequence[DiskUsage]:
        """Return every blob directory of this node, as last measured."""
        return self._blob_disks() or (
            DiskUsage(
                path=os.path.join(self._path, "blobs"),
                state=DiskState.ACTIVE,
                total_bytes=self.total_bytes,
                free_bytes=self.free_bytes,
                volume=self._volume,
                reserve_bytes=self.reserve_bytes,
            ),
        )

    def upload_room(self) -> UploadRoom | None:
        """Return the space for one upload, or None if any upload fits."""
        disks = self.disks()
        room_bytes = max(disk.room_bytes for disk in disks)
        if room_bytes >= AMPLE_BYTES:
            return None
        step_bytes = 1 << max(room_bytes.bit_length() - ROOM_BITS, 0)
        return UploadRoom(
            room_bytes=room_bytes + -room_bytes % step_bytes,
            reserve_bytes=max(disk.reserve_bytes for disk in disks),
            is_nearly_full=all(d.room_bytes <= d.total_bytes * _NEARLY_FULL_SHARE for d in disks),
        )

    @property
    def capacity_bytes(self) -> int:
        """The size of the disks that take blobs, which is the node's weight in placement.

        A lost disk counts until it is removed, so that its loss moves no other blobs.
        """
        counted = (d for d in self.disks() if d.state is DiskState.ACTIVE or d.state.is_lost)
        return sum(disk.total_bytes for disk in one_per_file_system(counted))

    @property
    def is_tight(self) -> bool:
        """Whether the disk is low, or so close to it that large uploads reach the reserve.

        Such uploads are rejected and deleted, so ``is_low`` alone would not show the problem.
        """
        return self.free_bytes < self.reserve_bytes * _TIGHT_FACTOR

    def is_relieved_by(self, more_bytes: int) -> bool:
        """Return whether freeing ``more_bytes`` is useful and ends ``is_low`` or ``is_tight``."""
        # A compaction delays small writes, so a disk that has kept its reserve must gain more.
        if not (self._is_data_low or self._lacks_margin):
            return more_bytes >= self.reserve_bytes * _TIGHT_FACTOR
        is_enough = self.free_bytes + more_bytes >= self.reserve_bytes * _RELEASE_FACTOR
        return is_enough and self._is_significant(more_bytes)

    def takes_rows(self, catalog_free_bytes: int) -> bool:
        """Return whether a low disk can still accept writes that need no blob.

        That requires free pages in the catalog and some space for the journal.
        """
        if self.is_low and not self._is_data_low:  # Only the blob disks are full.
            return True
        return (
            self._is_significant(catalog_free_bytes) and self.free_bytes >= self.reserve_bytes // 2
        )

    def _is_significant(self, size_bytes: int) -> bool:
        return size_bytes >= self.reserve_bytes * (_RELEASE_FACTOR - 1)

    @property
    def is_full(self) -> bool:
        """Whether the reserve is used up too.

        The node then accepts no log entries and must not lead.
        """
        return self.reported_bytes < self.floor_bytes

    def room_bytes(self) -> int:
        """Return the free bytes that the file system reports.

        The value is never cached, because another process can fill a disk in milliseconds.
        """
        try:
            reported_bytes = free_bytes(self._path)
        except OSError as error:
            _raise_unless_shortage(error)
            return self.reported_bytes
        if reported_bytes != self.reported_bytes:  # This runs for each append to the log.
            self.reported_bytes = reported_bytes
            self.free_bytes = subtract_uncommitted(reported_bytes, self._volume)
        return reported_bytes


def _raise_unless_shortage(error: OSError) -> None:
    """Raise ``error`` unless it is a resource shortage, which keeps the last measurement."""
    if not is_shortage(error):
        raise error
