"""Decides which reports of zone and capacity the leader records in the placement policy. Pure."""

from collections.abc import Callable, Sequence
from typing import Final

from sos.catalog.schema.model import Member, NodeId
from sos.catalog.schema.replicas.placement import NodeCapacity, PlacementPolicy
from sos.status.capacity_types import StorageReport

# Each recorded change starts a rebalancing pass, and some file systems report a size that drifts.
_TOLERATED_SHARE: Final = 0.1


def changed_capacities(
    policy: PlacementPolicy,
    members: Sequence[Member],
    report_of: Callable[[NodeId], StorageReport | None],
) -> tuple[NodeCapacity, ...]:
    """Return the reports that differ from the policy by enough to move replicas.

    A member with a broken disk keeps its weight, so that only that disk's replicas are restored.
    """
    changed = []
    for member in members:
        if (report := report_of(member.node)) is None:
            continue
        recorded = policy.node(member.name)
        weight = max(report.capacity_bytes, 1)
        is_similar = abs(weight - recorded.weight) <= recorded.weight * _TOLERATED_SHARE
        if is_similar or (recorded.weight and any(disk.is_broken for disk in report.disks)):
            weight = recorded.weight
        if (report.zone, weight) != (recorded.zone, recorded.weight):
            changed.append(NodeCapacity(name=member.name, zone=report.zone, capacity_bytes=weight))
    return tuple(changed)
