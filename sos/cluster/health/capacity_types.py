"""The parts of the status that describe disks, capacity and replication. Pure.

They follow the rules of ``status_types``: decoding ignores unknown fields, and fields have
defaults.
"""

from __future__ import annotations

from msgspec import Struct


class BlobDisk(Struct, frozen=True, kw_only=True):
    """One directory in which a node stores blobs, and the space of its file system."""

    path: str
    state: str = "ok"  # Or "draining", "drained", "failed" or "missing".
    total_bytes: int = 0
    used_bytes: int = 0
    free_bytes: int = 0
    reserve_bytes: int = 0  # The part of the free space that takes no blobs.
    device: int = 0  # Equal for the directories of a node that share a file system.
    error: str = ""

    @property
    def is_broken(self) -> bool:
        return self.state in ("failed", "missing")

    @property
    def room_bytes(self) -> int:
        return max(self.free_bytes - self.reserve_bytes, 0)


class StorageReport(Struct, frozen=True, kw_only=True):
    """A node's zone and space, which it sends to the leader twice a second."""

    zone: str = ""
    disks: list[BlobDisk] = []
    catalog_bytes: int = 0
    journal_bytes: int = 0  # The retained log entries.
    preallocated_bytes: int = 0  # Reserves: files that are allocated but hold no data yet.

    @property
    def file_systems(self) -> list[BlobDisk]:
        """One disk for each file system that accepts new blobs."""
        return list({disk.device: disk for disk in self.disks if disk.state == "ok"}.values())

    @property
    def capacity_bytes(self) -> int:
        return sum(disk.total_bytes for disk in self.file_systems)

    @property
    def room_bytes(self) -> int:
        """How many more bytes of replicas the node accepts."""
        return sum(disk.room_bytes for disk in self.file_systems)


class MoveProgress(Struct, frozen=True, kw_only=True):
    """The progress of the leader's repair or rebalancing. The totals are estimates."""

    phase: str  # "repair" or "rebalance".
    blobs_done: int = 0
    blobs_total: int = 0
    bytes_done: int = 0
    bytes_total: int = 0
    bytes_s: int = 0
    eta_s: float | None = None
    stalled_s: float = 0.0  # The time since the work last advanced.
    last_error: str = ""
