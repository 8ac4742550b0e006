"""Computes how many more failures the data survives, without overestimating it."""

from collections import Counter
from collections.abc import Sequence
from itertools import accumulate

from sos.base.reporting.log_text import printable
from sos.status.capacity_types import FailureTolerance, ReplicationStatus
from sos.status.shared_disks import drives_on_unknown_disks, members_per_disk
from sos.status.status_types import ClusterStatus, MemberStatus


def failure_tolerance(
    members: Sequence[MemberStatus], replication: ReplicationStatus
) -> FailureTolerance:
    """Return the tolerance for the leader's member rows and replica counts."""
    voters = [row for row in members if row.voter]
    able_voters = [row for row in voters if row.reachable and not (row.disk_full or row.disk_old)]
    spare_voters = max(len(able_voters) - (len(voters) // 2 + 1), 0)
    zones = None
    if replication.fewest_zones is not None and any(row.zone for row in members):
        largest_first = sorted(
            Counter(row.failure_zone for row in able_voters).values(), reverse=True
        )
        spare_zones = sum(lost <= spare_voters for lost in accumulate(largest_first))
        zones = min(spare_zones, max(replication.fewest_zones - 1, 0))
    fewest = replication.fewest_replicas
    holders = [row for row in members if row.reachable]
    return FailureTolerance(
        blobs=None if fewest is None else _spare_disks(max(fewest - 1, 0), holders),
        catalog=_spare_disks(spare_voters, able_voters),
        zones=zones,
    )


def _spare_disks(spare_members: int, members: Sequence[MemberStatus]) -> int:
    """Return how many disks may fail before more than ``spare_members`` members are lost.

    This assumes the worst order, in which the disks that carry the most members fail first.
    """
    losses = members_per_disk(members) + [1] * spare_members
    return sum(lost <= spare_members for lost in accumulate(losses))


def _depends_on_shared_disk(
    members: Sequence[MemberStatus], replication: ReplicationStatus
) -> bool:
    """Return whether one disk may hold all replicas of a blob, or a majority of the voters.

    A majority of the voters may be the only members that have the latest writes.
    """
    voters = [row for row in members if row.voter]
    if any(2 * count > len(voters) for count in members_per_disk(voters)):
        return True
    fewest = replication.fewest_replicas
    return fewest is not None and any(count >= fewest for count in members_per_disk(members))


def survives_disk_loss(
    members: Sequence[MemberStatus], replication: ReplicationStatus | None
) -> bool | None:
    """Return whether any one disk can be lost without losing data, or None if that is unknown.

    A node holds one replica of a blob, however many disks it has.
    """
    if replication is None or not members:
        return None
    if _is_unreplicated(members, replication) or _depends_on_shared_disk(members, replication):
        return False
    if replication.fewest_replicas is None:
        return None
    if replication.fewest_replicas > 1:
        return None if drives_on_unknown_disks(members) else True
    # ``fewest_replicas`` is only a lower bound while the count is unknown.
    return False if replication.under_replicated_blobs else None


def _is_unreplicated(members: Sequence[MemberStatus], replication: ReplicationStatus) -> bool:
    return replication.number == 1 or sum(row.is_listed for row in members) == 1


def describe_disk_loss(status: ClusterStatus) -> str:
    """Return a sentence if the loss of one disk can or may lose data, or else an empty string."""
    members = status.members
    replication = status.replication
    if replication is None or survives_disk_loss(members, replication) is not False:
        return _describe_unknown_disks(status)
    if _is_unreplicated(members, replication):
        blob = "small or new blob" if replication.uses_erasure else "blob"
        return f"the loss of one disk would lose data: each {blob} is stored on one disk only"
    if _depends_on_shared_disk(members, replication):
        return "the loss of one disk can lose data: several drives share a disk"
    return f"the loss of one disk can lose data: {replication.describe_no_spare()}"


def _describe_unknown_disks(status: ClusterStatus) -> str:
    paths = {drive.name: drive.path for drive in status.drives}
    unknown = [paths.get(name, name) for name in drives_on_unknown_disks(status.members)]
    if not unknown:
        return ""
    return printable(
        f"the disks behind {', '.join(unknown)} are unknown: one failure may take several drives"
    )
