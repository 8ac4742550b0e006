"""Connects the leader's replica counts to the member list, the placement policy and the status."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from sos.base.node_id import name_of
from sos.catalog.rules.placement import placement_policy
from sos.catalog.schema.model import NodeId
from sos.catalog.schema.placement import PlacementPolicy, write_quorum
from sos.cluster.health.capacity_types import ReplicationStatus
from sos.cluster.health.holder_census import CensusScope
from sos.cluster.health.under_replication import ReplicaSummary
from sos.cluster.local_member import LocalMember
from sos.cluster.schedulers.resync import MemberView


def zone_of(member: LocalMember, policy: PlacementPolicy, node: NodeId) -> str:
    """Return the zone that a node reports or, while it is away, the one in the policy."""
    storage = member.peers.storage(node)
    return policy.node(name_of(node)).zone if storage is None else storage.zone


def count_replicas(leader: LocalMember, views: Sequence[MemberView]) -> None:
    """Update the counts of the blobs that have too few replicas on the connected members."""
    members, monitor = leader.raft.members, leader.replication.under_replication
    leaving = frozenset(NodeId(row.node) for row in members.members if row.leaving)
    listed = [view for view in views if view.node in members.nodes]
    connected = [view for view in listed if view.is_connected]
    away = [view.node for view in listed if not view.is_connected]
    verified = frozenset(
        one.node for one in connected if leader.replication.resync_scheduler.is_compared(one)
    )
    with leader.store.view() as catalog:
        policy = placement_policy(catalog)
        quorum = write_quorum(members.members, policy.replicas)
        monitor.expect(policy.replicas)
        if catalog.has_holder_index():
            scope = CensusScope(
                replicas=policy.replicas or len(members.members) - len(leaving),
                quorum=quorum,
                reachable=frozenset(view.node for view in connected),
                away=frozenset(away),
                leaving=leaving,
                verified=verified,
                zones={
                    one.node: zone_of(leader, policy, one.node) or one.node for one in connected
                },
            )
            monitor.update_from_index(catalog, scope, applied_index=leader.raft.applied_index)
            return
        if catalog.holder_index() is not None:
            # The index is incomplete, and the missing-replica counters are void or outdated.
            return
        blobs = catalog.counters().blob_count
    summaries = [
        ReplicaSummary(
            node=view.node,
            blobs_owed=view.blobs_owed if view.node in verified else None,
            is_leaving=view.node in leaving,
        )
        for view in connected
    ]
    monitor.update(summaries, away=away, quorum=quorum, blobs=blobs)


def configured_replication(member: LocalMember) -> ReplicationStatus:
    """Return the settings in this node's catalog, without any counts."""
    with member.store.view() as view:
        policy = placement_policy(view)
        is_indexing = view.holder_index() is not None and not view.has_holder_index()
    return ReplicationStatus(
        replicas=policy.replicas or "all",
        write_quorum=write_quorum(member.raft.members.members, policy.replicas),
        repair_after_s=None if policy.replicas is None else policy.away_s,
        is_indexing=is_indexing,
    )


def counted_replication(leader: LocalMember) -> ReplicationStatus | None:
    """Return the leader's counts from the index by holder set, or None if there is no index."""
    with leader.store.view() as view:
        if view.holder_index() is None:
            return None
    status = replace(configured_replication(leader), progress=leader.replication.balance.progress())
    if (census := leader.replication.under_replication.census) is None:
        return status
    return replace(
        status,
        under_replicated_blobs=census.under_replicated,
        needs_repair=census.needs_repair,
        surplus_blobs=census.surplus,
        fewest_replicas=census.fewest_replicas,
        fewest_zones=census.fewest_zones,
    )
