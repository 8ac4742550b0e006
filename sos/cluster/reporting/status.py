"""Builds the document of ``GET /status`` from the components of a member."""

import shlex
from collections.abc import Sequence
from copy import replace
from typing import Any

from msgspec import Struct

from sos import __version__
from sos.base.limits import LOST_BLOBS_LISTED_MAX
from sos.base.names.node_id import name_of
from sos.base.reporting.status_warnings import StatusWarning, WarningCode, coded
from sos.base.text.advice import OTHER_DRIVES_ADVICE, OTHER_REPLICAS_ADVICE
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.backups import CompletedBackup
from sos.catalog.schema.model import NodeId
from sos.catalog.schema.tables import RETIREMENTS
from sos.catalog.schema.trusted_time import TOLERANCE_MS
from sos.cluster.local_member import LocalMember
from sos.cluster.master_keys.status import master_key_status
from sos.cluster.reporting.history import history_status
from sos.cluster.reporting.member_status import member_rows, member_views, waiting_nodes
from sos.cluster.reporting.pauses import cluster_pause, count_paused_buckets
from sos.cluster.reporting.replication import (
    configured_replication,
    counted_replication,
)
from sos.cluster.reporting.stalls import leader_warnings, refused_upload_warnings
from sos.cluster.time.jumps import doubted_jumps
from sos.host.filesystem.lookup import name_exists
from sos.status.capacity import raw_space, usable_bytes
from sos.status.capacity_types import FailureTolerance, ReplicationStatus
from sos.status.clock_types import ClockStatus, DoubtedJump
from sos.status.drive_types import DriveStatus
from sos.status.drives import with_drives
from sos.status.forecast import HISTORY_DAYS, forecast_full
from sos.status.shared_disks import shared_disk_warnings
from sos.status.spares import only_working
from sos.status.status_types import (
    BackupStatus,
    ClusterStatus,
    DigestStatus,
    DiskStatus,
    LeaderTable,
    MemberStatus,
    UnformedStatus,
    WaitingNode,
    to_document,
)
from sos.status.summary import health_of
from sos.status.terms import Terms
from sos.status.tolerance import (
    failure_tolerance,
    survives_disk_loss,
)


class UnderReplication(Struct, frozen=True):
    """The blobs with fewer reachable replicas than a write quorum, and with none, if known."""

    blobs_at_risk: int | None
    unreachable_blobs: int | None


class CapacitySummary(Struct, frozen=True):
    """The figures that the status and the metrics share. See ``ClusterStatus``."""

    raw_bytes: int | None
    raw_used_bytes: int | None
    usable_bytes: int | None
    replication: ReplicationStatus
    tolerance: FailureTolerance
    survives_disk_loss: bool | None


def formed_status(
    member: LocalMember, *, is_ready: bool, warnings: list[StatusWarning], now_ms: int
) -> dict[str, Any]:
    """Return the status JSON of a node that knows its cluster.

    The member rows come from the leader, so that every node shows the same ones. ``warnings`` are
    those of the process, to which this function adds those of the member.
    """
    raft = member.raft
    rows = _with_own_s3_address(member, _shown_rows(member))
    voters = [row for row in rows if row.voter]
    unreachable = [row.name for row in voters if not row.reachable]
    is_member = member.membership.discovery.is_listed
    # After `sos recover`, an election needs all survivors until their list is in the log.
    needed = len(raft.members.voters) if raft.is_recovering else raft.members.majority
    lacks_quorum = is_member and len(voters) - len(unreachable) < needed
    with member.store.view() as view:
        counters = view.counters()
        digests = view.digests()
        backups = view.backups()
        history = history_status(view)
        pause = cluster_pause(view)
        paused_buckets = count_paused_buckets(view)
    waiting = _table(member).waiting
    if waiting is None:
        waiting = waiting_nodes(member)
    risk = under_replication(member)
    capacity = capacity_summary(member, rows)
    warnings = all_warnings(member, warnings)
    status = ClusterStatus(
        cluster_id=member.record.cluster_id.hex(),
        node=member.node,
        leader=member.leader,
        term=raft.term,
        ready=is_ready,
        is_member=is_member,
        members=rows,
        waiting_nodes=waiting,
        may_come_back=_expected_back(member, rows, waiting),
        commit_index=raft.commit_index,
        applied_index=raft.applied_index,
        blobs_at_risk=risk.blobs_at_risk,
        unreachable_blobs=risk.unreachable_blobs,
        quorum_impossible=unreachable if lacks_quorum and unreachable else None,
        without_data=member.membership.discovery.without_data(),
        version=__version__,
        level=member.consensus.feature_gate.applied_level(),
        raisable_level=member.consensus.feature_gate.raisable_level(),
        level_rises_in_s=member.consensus.upgrade_timer.remaining_s(),
        disk=DiskStatus(
            free_bytes=member.storage.disk.free_bytes,
            total_bytes=member.storage.disk.total_bytes,
            catalog_free_bytes=member.store.space().free_bytes,
            low=member.storage.disk.is_low,
            full=member.storage.disk.is_full,
            last_sync_ms=member.storage.sync_times.last_s * 1000,
        ),
        buckets=counters.bucket_count,
        objects=counters.object_count,
        object_bytes=counters.size_bytes,
        blobs=counters.blob_count,
        gc_watermark=counters.gc_watermark,
        digest=DigestStatus(index=digests.applied_index, chain=digests.chain.hex()),
        damaged_blobs=member.replication.scrubs.damaged_blobs,
        warnings=[warning.text for warning in warnings],
        coded_warnings=warnings,
        used_bytes=counters.size_bytes,
        usable_bytes=capacity.usable_bytes,
        forecast=forecast_full(
            member.usage.space_history(days=HISTORY_DAYS),
            usable_bytes=capacity.usable_bytes,
            now_s=member.usage.now_s(),
        ),
        last_backup=None if backups.last is None else _backup_status(backups.last, now_ms),
        backups_running=len(backups.holds),
        history=history,
        clock=_clock_status(member),
        doubted_jumps=_doubted_jumps(member),
        lifecycle_paused=pause.is_set,
        is_lifecycle_pause_idle=pause.is_idle,
        is_history_paused=pause.holds_history,
        lifecycle_paused_buckets=paused_buckets,
        node_tls=member.consensus.node_tls.status(),
        master_key=master_key_status(member),
        webhooks=member.webhooks.refresh(),
        mirrors=member.mirrors.refresh(),
        mirrored_by=member.mirrors.mirrored_by(),
        raw_bytes=capacity.raw_bytes,
        raw_used_bytes=capacity.raw_used_bytes,
        replication=capacity.replication,
        tolerance=capacity.tolerance,
        survives_disk_loss=capacity.survives_disk_loss,
        storage=member.peers.storage(member.node),
        migration=member.consensus.migration.status(),
    )
    if drives := member.drives():
        retired = {name for name, was_leaving in _removals(member).items() if was_leaving}
        status = with_drives(status, drives, retired)
    return to_document(replace(status, health=health_of(status)))


def waiting_status(
    *,
    node: str,
    waiting: Sequence[str],
    is_damaged: bool,
    warnings: Sequence[StatusWarning] = (),
    drives: Sequence[DriveStatus] = (),
) -> dict[str, Any]:
    """Return the status JSON of a node that has no cluster yet, or a damaged data directory."""
    status = UnformedStatus(
        node=node,
        version=__version__,
        waiting=list(waiting),
        is_damaged=is_damaged,
        warnings=[warning.text for warning in warnings],
        coded_warnings=list(warnings),
    )
    return to_document(with_drives(status, drives))


def leader_rows(member: LocalMember) -> list[MemberStatus] | None:
    """Return the leader's member rows, or None if no leader has sent any recently."""
    if member.leader == member.node:
        views = member_views(member)
        member.replication.under_replication.refresh(views)
        return member_rows(member, views)
    return _table(member).members


def under_replication(member: LocalMember) -> UnderReplication:
    """Return the leader's counts of under-replicated blobs. Without a leader they are unknown."""
    if member.leader == member.node:
        census = member.replication.under_replication.census
        return UnderReplication(census.at_risk, census.unreachable)
    match _table(member).risk:
        case [at_risk, unreachable] if not _are_counts_outdated(member):
            return UnderReplication(at_risk, unreachable)
    return UnderReplication(None, None)


def capacity_summary(member: LocalMember, rows: list[MemberStatus]) -> CapacitySummary:
    """Return the capacity and the replication of the members in ``rows``."""
    has_leader = member.leader == member.node or _table(member).members is not None
    if member.leader == member.node:
        replication = counted_replication(member, rows)
    elif (counted := _table(member).replication) and not _are_counts_outdated(member):
        replication = counted
    else:
        replication = configured_replication(member)
    working, counts = only_working(rows, replication, member.drives())
    raw_bytes, raw_used_bytes = raw_space(working)
    reserve_bytes = member.storage.disk.reserve_bytes
    return CapacitySummary(
        raw_bytes=raw_bytes,
        raw_used_bytes=raw_used_bytes,
        usable_bytes=usable_bytes(
            working,
            reserve_bytes=reserve_bytes,
            replicas=replication.number,
            scheme=replication.scheme,
        ),
        replication=replication,
        tolerance=failure_tolerance(working, counts) if has_leader else FailureTolerance(),
        survives_disk_loss=survives_disk_loss(working, counts),
    )


def _are_counts_outdated(member: LocalMember) -> bool:
    """Return whether the leader's last counts are for another number of replicas or scheme."""
    with member.store.view() as view:
        policy = placement_policy(view)
    counted = _table(member).replication or ReplicationStatus()
    return (counted.number, counted.scheme) != (policy.replicas, policy.erasure)


def all_warnings(member: LocalMember, process_warnings: list[StatusWarning]) -> list[StatusWarning]:
    """Return everything that needs an operator's attention."""
    others = [
        *member.storage.snapshots.warnings(),
        *member.master_keys.warnings(),
        *_divergence_warnings(member.consensus.digests.diverged, Terms(member.drives())),
        *_unreadable_replica_warnings(member),
        *_deleted_file_warnings(member),
        *_retirement_warnings(member),
    ]
    own = member.peers.storage(member.node)
    migration = member.consensus.migration.status()
    return [
        *coded(WarningCode.MIGRATION, [migration.text] if migration else []),
        *process_warnings,
        *shared_disk_warnings(_shown_rows(member) if own and own.is_drive else (), member.drives()),
        *_cluster_warnings(member),
        *coded(WarningCode.BLOBS_DAMAGED, _damaged_blob_warnings(member)),
        *coded(WarningCode.CLOCK_JUMPED, _clock_warnings(member)),
        *coded(WarningCode.OTHER, others),
    ]


def _clock_status(member: LocalMember) -> ClockStatus | None:
    """Return the clock jump that the trusted time has not followed yet, or None.

    The result is also None without a leader, because the member may then lack the newest record and
    its peers' running time.
    """
    trusted_clock = member.consensus.trusted_clock
    time = trusted_clock.current
    if time is None or not time.jumps or member.leader is None:
        return None
    wait_ms = trusted_clock.wait_ms(time)
    return ClockStatus(
        trusted_ms=time.trusted_ms,
        offset_s=round(time.offset_ms / 1000),
        accepted_in_s=None if wait_ms is None else wait_ms // 1000,
    )


def _doubted_jumps(member: LocalMember) -> list[DoubtedJump]:
    time = member.consensus.trusted_clock.current
    if time is None or member.leader is None:
        return []
    return [jump for jump in doubted_jumps(time) if jump.is_confirmable]


def _clock_warnings(member: LocalMember) -> list[str]:
    clock = _clock_status(member)
    return [] if clock is None or clock.may_be_downtime else [clock.describe()]


def _backup_status(backup: CompletedBackup, now_ms: int) -> BackupStatus:
    return BackupStatus(
        finished_ms=backup.finished_ms,
        age_s=max(0, now_ms - backup.finished_ms) // 1000,
        index=backup.index,
        size_bytes=backup.size_bytes,
        is_dated_in_future=backup.finished_ms > now_ms + TOLERANCE_MS,
    )


def _table(member: LocalMember) -> LeaderTable:
    """Return the table from the current leader, or an empty one if none is fresh."""
    leader = member.leader
    table = member.peers.table(None if leader is None else NodeId(leader))
    return LeaderTable() if table is None else table


def _with_own_s3_address(member: LocalMember, rows: list[MemberStatus]) -> list[MemberStatus]:
    """Put this node's actual S3 address into its own row.

    Commands dial this address, and the member list lags after a restore or a change of port.
    """
    own = member.membership.discovery.s3_address
    return [replace(row, s3=own) if row.node == member.node else row for row in rows]


def _shown_rows(member: LocalMember) -> list[MemberStatus]:
    """Return the leader's rows, or this node's own if there is no leader.

    A node that is not a member shows no rows of its own, because its member list is outdated.
    """
    rows = leader_rows(member)
    if rows is not None:
        return rows
    if not member.membership.discovery.is_listed:
        return []
    # Only a leader knows the replication state, so these rows show little more than reachability.
    return [
        replace(row, in_sync=False, blobs_missing=None, bytes_missing=None, eta_s=None, resync=None)
        for row in member_rows(member, member_views(member))
    ]


def _expected_back(
    member: LocalMember, rows: list[MemberStatus], waiting: list[WaitingNode]
) -> list[str]:
    """Return the names that have no row although no operator removed them.

    Such a node is between the two membership changes of a rebuild, or a forced recovery excluded
    it. It is reported only while the number of voters is even, because an odd number suggests
    that another node has replaced it.
    """
    if not rows or sum(row.voter for row in rows) % 2:
        return []
    was_leaving = _removals(member)
    shown = {row.name for row in rows} | {node.name for node in waiting}
    return sorted(name for name in was_leaving.keys() - shown if not was_leaving[name])


def _removals(member: LocalMember) -> dict[str, bool]:
    """Return for each name whether an operator asked for its last removal."""
    with member.store.view() as view:
        return {name_of(row.node): row.leaving for row in view.removals()}


def _cluster_warnings(member: LocalMember) -> list[StatusWarning]:
    """Return the leader's warnings or, without a leader, this node's own membership warnings."""
    if member.leader == member.node:
        return leader_warnings(member)
    if (table := _table(member)).warnings is not None:
        return table.coded_warnings
    return member.membership.discovery.warnings_without_leader() + refused_upload_warnings(member)


def _retirement_warnings(member: LocalMember) -> list[str]:
    """Warn of each unfinished retirement of a drive.

    `sos disk retire` itself executes the steps, so an interrupted retirement may never finish.
    """
    if not (drives := member.drives()):
        return []
    with member.store.view() as view:
        names = {row.name for row in view.members() if view.get(RETIREMENTS, row.node)}
    return [
        f"the retirement of {drive.path} has not finished, so do not pull it: if it was "
        f"interrupted, repeat `sos disk retire {shlex.quote(drive.path)}`, or add --cancel"
        for drive in drives
        if drive.name in names
    ]


def _divergence_warnings(diverged: dict[NodeId, int], terms: Terms) -> list[str]:
    return [
        f"the catalogs of this {terms.node} and {terms.name(name_of(node))} differ at log index "
        f"{index}, and may answer differently: start the {terms.member}s that are down; a "
        f"{terms.member} that differs from the majority is then rebuilt. With only two "
        f"{terms.member}s, or two against two, `sos member remove` the one whose disk or memory "
        "you trust less, run `sos rejoin DIR --force` there, start it, and `sos member add` it. "
        f"Do not add or wipe a {terms.node} before that: it would receive one side's catalog and "
        "decide the vote for that side"
        for node, index in diverged.items()
    ]


def _damaged_blob_warnings(member: LocalMember) -> list[str]:
    terms = Terms(member.drives())
    if not (damaged_blobs := member.replication.scrubs.damaged_blobs):
        return []
    count = str(damaged_blobs)
    if damaged_blobs >= LOST_BLOBS_LISTED_MAX:
        # The leader's count has no limit, but includes the blobs of members that are down.
        unreachable = under_replication(member).unreachable_blobs or 0
        count = f"up to {unreachable}" if unreachable > damaged_blobs else f"at least {count}"
    advice = OTHER_DRIVES_ADVICE if member.drives() else OTHER_REPLICAS_ADVICE
    return [
        f"{count} blobs are damaged or missing on all {terms.member}s, and their objects cannot "
        f"be read: `sos scrub` lists them; {advice}; otherwise write those objects "
        "again from your copy"
    ]


def _unreadable_replica_warnings(member: LocalMember) -> list[str]:
    """Warn of members that count as in sync, but could not serve some of their replicas."""
    terms = Terms(member.drives())
    return [
        f"{terms.name(row['name'])} could not read {row['last_unreadable']} replicas in its last "
        "scrub: fix the cause that `scrub.replica.unreadable` in its log gives, usually the "
        f"files' owner, then run `sos scrub --now`; {terms.stop} no other {terms.node} meanwhile"
        for row in member.scrub_states()
        if row.get("last_unreadable")
    ]


def _deleted_file_warnings(member: LocalMember) -> list[str]:
    """Warn of deleted files. The node keeps running, as its open file may be the last copy."""
    terms = Terms(member.drives())
    try:
        catalog = None if name_exists(member.store.file) else member.store.file
        segment = member.consensus.journal.removed_path()
    except OSError:  # Memory may be short, and then the rest of the status matters most.
        return []
    return [
        f"{file} is gone, and this {terms.node} continues with the open file. With three or more "
        f"{terms.member}s, restart it once all others are in sync, and they rebuild it. With two, "
        f"add a third one first. If it is the only {terms.member}, copy all objects out first"
        for file in (catalog, segment)
        if file is not None
    ]
