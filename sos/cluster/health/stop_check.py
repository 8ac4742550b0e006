"""Decides whether a member may stop without making data unavailable. Pure."""

from __future__ import annotations

from sos.cluster.health.drives import without_failed_drives
from sos.cluster.health.status_types import ClusterStatus, MemberStatus, UnformedStatus


def reasons_not_to_stop(status: ClusterStatus | UnformedStatus, name: str) -> list[str]:
    """Return why the cluster needs the node ``name`` now. What is unknown counts as a reason."""
    if not (isinstance(status, ClusterStatus) and status.ready):
        return ["the node that was asked does not serve, so it cannot tell"]
    tolerance, replication = status.tolerance, status.replication
    if tolerance is None or tolerance.catalog is None or replication is None:
        return ["the node that was asked has no replica counts from a leader"]
    # A drive whose blob directory has failed may still be needed for its vote.
    other_drives = [drive for drive in status.drives if drive.name != name]
    rows, replication = without_failed_drives(status.members, replication, other_drives)
    members = [row for row in rows if row.is_listed]
    if not any(row.name == name and row.reachable for row in members):
        return []

    reasons = []
    others = [
        row for row in members if row.name != name and row.reachable and row.has_log_and_replicas
    ]
    voters = sum(row.voter and not (row.disk_full or row.disk_old) for row in others)
    majority = sum(row.voter for row in members) // 2 + 1
    if voters < majority:
        reasons.append(f"too few voters would be in sync: {voters}, and a majority is {majority}")
    writable = sum(map(_accepts_blobs, others))
    if writable < replication.write_quorum:
        reasons.append(
            f"too few members would be in sync and have room: {writable}, and an upload needs "
            f"{replication.write_quorum}"
        )
    # The census does not say which member has a blob's last replica, so it could be this one.
    if tolerance.blobs is None:
        reasons.append("the leader has not finished counting the replicas")
    elif tolerance.blobs < 1 and (replication.fewest_replicas or 0) < 2:  # Not for a shared disk.
        reasons.append(replication.describe_no_spare())
    return reasons


def _accepts_blobs(row: MemberStatus) -> bool:
    return not (row.leaving or row.out or row.is_short_of_space or row.has_no_blob_disk)
