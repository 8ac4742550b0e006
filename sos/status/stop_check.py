"""Decides whether a member may stop without making data unavailable. Pure."""

from collections.abc import Collection, Sequence
from typing import Final

from sos.status.spares import only_working
from sos.status.status_types import ClusterStatus, MemberStatus, UnformedStatus

NOT_SERVING: Final = "the node that was asked does not serve, so it cannot tell"


def reasons_not_to_stop(
    status: ClusterStatus | UnformedStatus, name: str, *, unproven: Collection[str] = ()
) -> list[str]:
    """Return why the cluster needs the node ``name`` now. An unknown figure is a reason too.

    ``unproven`` names the members that have not confirmed a test write.
    """
    reasons = _shortfalls(status, name, unproven)
    in_doubt = [
        row.name
        for row in status.members
        if row.name != name and (row.has_stalled_disk or row.name in unproven)
    ]
    if reasons and in_doubt:
        reasons.append(f"there is no evidence that the disks of {', '.join(in_doubt)} work")
    return reasons


def is_down(rows: Sequence[MemberStatus], name: str) -> bool:
    """Return whether the node ``name`` is already down, so that stopping it changes nothing.

    A member whose disk hangs is shown as unreachable, but is not down. It still confirms read
    barriers, without which the leader may step down, and it serves what it has cached.
    """
    return not any(
        row.name == name and row.is_listed and (row.reachable or row.has_stalled_disk)
        for row in rows
    )


def _shortfalls(
    status: ClusterStatus | UnformedStatus, name: str, unproven: Collection[str]
) -> list[str]:
    """Return each quorum or replica count that would be too small without the node ``name``."""
    if not (isinstance(status, ClusterStatus) and status.ready):
        return [NOT_SERVING]
    tolerance = status.tolerance
    replication = status.replication
    if tolerance is None or tolerance.catalog is None or replication is None:
        return ["the node that was asked has no replica counts from a leader"]
    if is_down(status.members, name):
        return []
    # ``name`` itself is assumed to work, because a drive whose blob directory has failed may still
    # be needed for its vote.
    rows, replication = only_working(
        status.members, replication, status.drives, unproven=unproven, assumed_working=name
    )
    members = [row for row in rows if row.is_listed]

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
    # The census does not say which member holds a blob's last replica, so it could be this member.
    # The exception is an unreachable member, such as one whose disk hangs, because the census
    # leaves out its replicas.
    fewest = replication.fewest_replicas
    is_counted = any(row.name == name and row.reachable for row in members)
    if tolerance.blobs is None:
        reasons.append("the leader has not finished counting the replicas")
    # Prefer the replica count to the tolerance. The tolerance is lower where drives share a disk,
    # but a stop affects only one drive.
    elif is_counted and (tolerance.blobs + 1 if fewest is None else fewest) < 2:
        reasons.append(replication.describe_no_spare())
    elif fewest == 0:
        reasons.append("the other members have no replica, or too few fragments, of some blobs")
    return reasons


def _accepts_blobs(row: MemberStatus) -> bool:
    return not (row.leaving or row.out or row.is_short_of_space or row.has_no_blob_disk)
