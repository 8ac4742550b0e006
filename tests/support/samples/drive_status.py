"""The status of a store on several drives, in which member d1 is at /mnt/disk0."""

from msgspec.structs import replace

from sos.status.capacity_types import (
    BlobDisk,
    FailureTolerance,
    ReplicationStatus,
    StorageReport,
)
from sos.status.drive_types import DriveStatus
from sos.status.drives import with_drives
from sos.status.status_types import ClusterStatus, MemberStatus, to_document

GIB = 1 << 30
DOWN = {"reachable": False, "in_sync": False}
REBUILDING = {"in_sync": False, "replica_bytes": GIB, "rebuild_bytes": 3 * GIB}


def drive_status(seen, rows, *, retired=(), **fields):
    """``seen`` and ``rows`` give the fields that differ from a healthy drive, by member name."""
    drives, members = [], []
    for index, letter in enumerate("abcd"):
        name, path = f"d{index + 1}", f"/mnt/disk{index}"
        drive = DriveStatus(name=name, path=path, device=f"/dev/sd{letter}")
        drives.append(replace(drive, **seen.get(name, {})))
        disk = BlobDisk(path=path, total_bytes=8 * GIB, free_bytes=5 * GIB)
        row = MemberStatus(
            name=name,
            node=f"{name}@1",
            address=f"127.0.0.1:{9300 + 3 * index}",
            reachable=True,
            in_sync=True,
            voter=index < 3,
            role="voter" if index < 3 else "storage",
            free_bytes=disk.free_bytes,
            storage=StorageReport(disks=[disk]),
        )
        if name not in retired:
            members.append(replace(row, **rows.get(name, {})))
    short = 9 if rows else 0
    replication = ReplicationStatus(
        replicas=3,
        erasure="2+1",
        under_replicated_blobs=short,
        needs_repair=bool(short),
        fewest_replicas=1 if short else 2,
    )
    status = ClusterStatus(
        cluster_id="00",
        node="d1@1",
        leader="d1@1",
        ready=True,
        health="degraded",
        members=members,
        blobs_at_risk=short,
        unreachable_blobs=0,
        replication=replication,
        tolerance=FailureTolerance(blobs=0, catalog=0),
    )
    return to_document(with_drives(replace(status, **fields), drives, retired))
