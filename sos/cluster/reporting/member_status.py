"""Builds the leader's view of each member, and the status table that the leader sends out."""

from copy import replace
from typing import Final

from sos.base.disk_health import DiskClass, classify, spin_up_s
from sos.base.names.roles import Role
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.model import Member, NodeId
from sos.catalog.schema.replicas.placement import PlacementPolicy
from sos.catalog.schema.results import Counters
from sos.cluster.health.leader_transfer import DiskReport
from sos.cluster.local_member import LocalMember
from sos.cluster.peers.join_candidates import JoinCandidate
from sos.cluster.reporting.replication import counted_replication
from sos.cluster.reporting.stalls import leader_warnings
from sos.cluster.schedulers.resync import MemberView
from sos.status.capacity import balance_ratios
from sos.status.capacity_types import StorageReport
from sos.status.status_types import (
    LeaderTable,
    MemberStatus,
    SnapshotDownload,
    WaitingNode,
)

# A member within this many entries of the commit index only trails the current writes. That is
# close enough to start a resync, but not to count as in sync.
_CAUGHT_UP_ENTRIES: Final = 2000


def reporting_members(member: LocalMember) -> list[Member]:
    """Return the members that have a fresh report, including this node."""
    return [row for row in member.raft.members.members if member.peers.report(NodeId(row.node))]


def member_views(member: LocalMember) -> list[MemberView]:
    """Return the replication state of each member and learner, from reports and the catalog."""
    connected = {*member.connected()}.difference(member.peers.hung_s()) | {member.node}
    commit = member.raft.commit_index
    listed = [NodeId(row.node) for row in member.raft.members.members]
    learners = [node for node in member.membership.reconciler.learners if node not in listed]
    views = []
    with member.store.view() as view:
        # The catalog tracks a member's missing replicas once the entry that adds it is applied.
        tracked = {row.node for row in view.members()}
        index = view.holder_index()
        for node in (*listed, *learners):
            report = member.peers.report(node)
            counts = view.member_replicas(node)
            applied = -1 if report is None else report.applied_index
            has_stalled_disk = member.peers.has_stalled_disk(node)
            # The only member of a cluster cannot fall behind.
            keeps_up = listed == [node] or member.peers.is_up_to_date(node)
            views.append(
                MemberView(
                    node=node,
                    is_connected=node in connected,
                    is_fit=report is not None and report.is_fit,
                    is_caught_up=applied >= 0 and commit - applied <= _CAUGHT_UP_ENTRIES,
                    is_up_to_date=keeps_up and not has_stalled_disk,
                    has_stalled_disk=has_stalled_disk,
                    inventory_generation=-1 if report is None else report.inventory_generation,
                    blobs_missing=0 if counts is None else counts.blobs_missing,
                    bytes_missing=0 if counts is None else counts.bytes_missing,
                    backlog=member.replication.balance.backlog(node),
                    is_disk_low=report is not None and report.is_disk_low,
                    since_index=None if counts is None else counts.since_index,
                    is_listed=node in listed and node in tracked,
                    mode_index=0 if index is None else index.since_index,
                    epoch=member.raft.members.epoch,
                    comparison=None if report is None else report.comparison,
                    is_comparison_on_hold=report is not None and report.is_comparison_on_hold,
                )
            )
    return views


def leader_table(member: LocalMember, views: list[MemberView]) -> LeaderTable:
    """Build the table that this node, as the leader, sends to its peers."""
    rows = member_rows(member, views)
    census = member.replication.under_replication.census
    warnings = leader_warnings(member)
    return LeaderTable(
        members=rows,
        acknowledged_index=member.raft.acknowledged_index,
        waiting=waiting_nodes(member),
        warnings=[warning.text for warning in warnings],
        coded_warnings=warnings,
        risk=[census.at_risk, census.unreachable],
        replication=counted_replication(member, rows),
    )


def member_rows(member: LocalMember, views: list[MemberView]) -> list[MemberStatus]:
    """Return one status row for each of ``views``."""
    by_node: dict[NodeId, JoinCandidate | Member] = {**member.membership.reconciler.learners}
    by_node |= {NodeId(listed.node): listed for listed in member.raft.members.members}
    with member.store.view() as catalog:
        policy = placement_policy(catalog)
        # Under full replication, a member holds all blobs except its missing replicas.
        totals = None if policy.is_placed else catalog.counters()
    rows = [
        _with_replicas(_member_row(member, view, by_node[view.node], policy), member, totals)
        for view in views
    ]
    ratios = balance_ratios(rows)
    return [replace(row, balance=ratios.get(row.name)) if row.is_listed else row for row in rows]


def _with_replicas(row: MemberStatus, member: LocalMember, totals: Counters | None) -> MemberStatus:
    """Add the number and the size of the replicas that the member holds, if they are known."""
    stored = member.replication.under_replication.census.stored.get(NodeId(row.node))
    if totals is None and stored is not None:
        count, size_bytes = stored
    elif totals is not None and row.blobs_missing is not None and row.bytes_missing is not None:
        count = totals.blob_count - row.blobs_missing
        size_bytes = totals.blob_bytes - row.bytes_missing
    else:
        return row
    return replace(row, replica_count=count, replica_bytes=size_bytes)


def _member_row(
    member: LocalMember,
    view: MemberView,
    listed: JoinCandidate | Member,
    policy: PlacementPolicy,
) -> MemberStatus:
    report = member.peers.report(view.node)
    disk = member.peers.disk(view.node)
    storage = member.peers.storage(view.node)
    snapshot = member.peers.catalog_copy(view.node)
    is_compared = member.replication.resync_scheduler.is_compared(view)
    role = listed.role if view.is_listed and isinstance(listed, Member) else None
    has_replicas = member.replication.resync_scheduler.is_in_sync(view)
    rebuild = member.replication.balance.rebuild(view.node)
    return MemberStatus(
        name=listed.name,
        node=view.node,
        address=listed.address,
        s3=listed.s3_address,
        reachable=view.is_connected,
        untried=member.membership.partitions.untried.get(view.node),
        voter=role not in (None, Role.STORAGE),
        leaving=isinstance(listed, Member) and listed.leaving,
        applied_index=None if report is None else report.applied_index,
        in_sync=has_replicas and not rebuild.has_fragments,
        awaits_fragments=has_replicas and rebuild.has_fragments,
        rebuild_bytes=rebuild.size_bytes,
        blobs_missing=view.blobs_missing if is_compared else None,
        bytes_missing=view.bytes_missing if is_compared else None,
        compared_at_ms=member.replication.resync_scheduler.compared_at_ms(view),
        eta_s=member.replication.resync_scheduler.eta_s(view.node)
        if snapshot is None
        else snapshot.eta_s,
        catalog_copy=None if snapshot is None else SnapshotDownload(*snapshot),
        resync=member.replication.resync_scheduler.resync(view.node),
        comparison_steps=member.replication.resync_scheduler.comparison_steps(view.node),
        disk_low=view.is_disk_low,
        free_bytes=None if report is None else report.free_bytes,
        disk_full=disk is not None and disk.is_full,
        disk_old=disk is not None and disk.is_rolled_back,
        disk_stalled=view.has_stalled_disk,
        only_blob_disk_stalled=member.peers.has_only_stalled_blob_disk(view.node),
        sync_ms=None if disk is None else _sync_ms(disk, storage),
        version=None if report is None else report.version,
        level=None if report is None else report.level,
        settings=None if report is None else dict(report.settings),
        brokers_without_library=None if report is None else list(report.brokers_without_library),
        role="learner" if role is None else role.value,
        zone=member.replication.under_replication.zone_of(policy, view.node),
        out=policy.node(listed.name).is_out,
        storage=storage,
    )


def waiting_nodes(member: LocalMember) -> list[WaitingNode]:
    """Return the nodes that wait for `sos member add` and are not learners yet."""
    return [
        WaitingNode(
            name=candidate.name,
            node=node,
            address=candidate.address,
            s3=candidate.s3_address,
            version=candidate.version,
            level=candidate.level,
        )
        for node, candidate in member.membership.discovery.candidates().items()
        if node not in member.membership.reconciler.learners
    ]


def _sync_ms(disk: DiskReport, storage: StorageReport | None) -> float | None:
    """Return the typical duration of a sync, or the age of a sync that has not ended."""
    may_sleep = storage is not None and storage.may_sleep
    if (
        classify(unfinished_s=disk.unfinished_s - spin_up_s(may_sleep=may_sleep))
        >= DiskClass.STALLED
    ):
        return disk.unfinished_s * 1000
    return None if disk.sync_s is None else disk.sync_s * 1000
