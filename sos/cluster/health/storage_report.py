"""Builds the report on this node's zone and space."""

from __future__ import annotations

from sos.cluster.health.capacity_types import BlobDisk, StorageReport
from sos.cluster.local_member import LocalMember


def own_storage(member: LocalMember, zone: str) -> StorageReport:
    """Return this node's report. It runs twice a second on Raft's event loop."""
    disk = member.disk
    data_disk = BlobDisk(
        path=str(member.data),
        total_bytes=disk.total_bytes,
        used_bytes=max(disk.total_bytes - disk.free_bytes, 0),
        free_bytes=disk.free_bytes,
        reserve_bytes=disk.reserve_bytes,
    )
    return StorageReport(
        zone=zone,
        disks=[data_disk],
    )
