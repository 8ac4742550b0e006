"""The state and the space of one disk that holds blobs."""

from collections.abc import Iterable
from enum import StrEnum

from msgspec import Struct

from sos.host.storage.volumes import Volume


class DiskState(StrEnum):
    """What a node does with a disk."""

    ACTIVE = "active"  # The disk is read, and takes new blobs.
    STANDBY = "standby"  # The data directory beside other disks. It is read, and takes no blobs.
    DRAINING = "draining"  # The disk is read while its blobs move to the other disks.
    MISSING = "missing"  # The path lacks this disk's marker, as after an unmount.
    FAILED = "failed"  # The disk gave an I/O error, is read-only or hangs.
    DRAINED = "drained"  # The disk is empty and no longer used.
    REMOVED = "removed"  # An operator gave up the disk with its blobs.

    @property
    def is_read(self) -> bool:
        """Whether the node serves the replicas on the disk."""
        return self in (DiskState.ACTIVE, DiskState.STANDBY, DiskState.DRAINING)

    @property
    def is_lost(self) -> bool:
        """Whether the disk should be in use, but is not."""
        return self in (DiskState.MISSING, DiskState.FAILED)


class DiskUsage(Struct, frozen=True, kw_only=True):
    """One blob directory, with the figures of its file system. A lost disk has only its size."""

    path: str
    state: DiskState
    total_bytes: int
    free_bytes: int = 0
    reserve_bytes: int = 0  # Blobs leave this much free.
    volume: Volume = Volume()
    reason: str = ""  # Why the disk is lost.
    is_unflagged: bool = False  # The disk is active, although its ``--blob-dir`` was dropped.
    checked_at_ms: int | None = None  # The last test read, if the disk may sleep.
    is_unchecked: bool | None = None  # A cache answered the test read. None if there was no read.
    is_stalled: bool = False  # A probe is overdue, so the node counts as no spare.

    @property
    def device(self) -> int:
        """Directories in one file system or pool have the same number. 0 means unknown."""
        return self.volume.pool

    @property
    def used_bytes(self) -> int:
        """The used space of the file system, including files that are not blobs."""
        return self.total_bytes - self.free_bytes if self.state.is_read else 0

    @property
    def room_bytes(self) -> int:
        """The space for new blobs."""
        is_active = self.state is DiskState.ACTIVE
        return max(self.free_bytes - self.reserve_bytes, 0) if is_active else 0


def one_per_file_system(disks: Iterable[DiskUsage]) -> list[DiskUsage]:
    """Keep one disk of each file system, so that a sum counts shared space once."""
    return list({disk.device or disk.path: disk for disk in disks}.values())
