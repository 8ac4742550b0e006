"""What the disk routes need from the core, and the rows that they return."""

from __future__ import annotations

from typing import Protocol

from sos.base.values import value


@value()
class DrainRow:
    """The progress of a drain since it began, or since the node last started."""

    blobs_done: int
    blobs_total: int
    bytes_done: int
    bytes_total: int
    eta_s: int | None
    waiting_for: str  # Empty unless something holds the drain up.


@value()
class DiskRow:
    """One blob directory. The sizes are those of its file system."""

    path: str
    state: str
    total_bytes: int
    used_bytes: int
    free_bytes: int
    reason: str  # Why the disk is missing or failed.
    drain: DrainRow | None


class DiskStore(Protocol):
    """The disks of this node. Paths are absolute. Changes raise Conflict or Unavailable."""

    def list_all(self) -> list[DiskRow]:
        """Return every disk, starting with the data directory."""

    async def add(self, path: str, *, replaces: bool, takes_back: bool) -> DiskRow:
        """Store new blobs in ``path``. ``replaces`` gives up the lost disk that was there.

        ``takes_back`` accepts a disk that another data directory has taken over.
        """

    async def drain(self, path: str) -> DiskRow:
        """Begin to move the disk's blobs to the other disks. Raises: NotFound."""

    async def remove(self, path: str) -> DiskRow:
        """Stop waiting for a lost disk. Raises: NotFound."""
