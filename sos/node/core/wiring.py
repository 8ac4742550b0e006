"""Builds the components of a cluster member and connects them to each other."""

import os
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import Struct

from sos.admin.stores.buckets import Buckets
from sos.admin.stores.keys import AccessKeys
from sos.base.limits import MIB
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock, IdSource
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.codec import decode_formation, encode_command
from sos.catalog.schema.decoded_entry import DecodedEntry, decode_ahead
from sos.catalog.schema.fields import ID_BYTES
from sos.catalog.schema.model import NodeId
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.bootstrap.identity import DataDirectory, Formed
from sos.cluster.health.disk_latency import MeasuredDisk
from sos.cluster.health.disk_space import DiskSpaceMonitor
from sos.cluster.health.local_master_keys import LocalMasterKeys
from sos.cluster.inbox import Inbox
from sos.cluster.inventory.state import InventoryState
from sos.cluster.local_member import (
    Consensus,
    CorruptBodiesMarker,
    LocalMember,
    LocalStorage,
    Membership,
    Replication,
)
from sos.cluster.master_keys.aws_mode import AwsModeRecorder
from sos.cluster.master_keys.command_runs import KeyCommandRuns
from sos.cluster.master_keys.rotation import MasterKeyRotation
from sos.cluster.membership.discovery import PeerDiscovery
from sos.cluster.membership.pending_change import PendingChange
from sos.cluster.membership.reconciler import MembershipReconciler
from sos.cluster.membership.removal_check import RemovalCheck
from sos.cluster.membership.requests import ChangeRequests
from sos.cluster.migration import Migration
from sos.cluster.monitors.blob_probes import BlobProbes
from sos.cluster.monitors.digests import DigestMonitor
from sos.cluster.monitors.disk_admission import DiskAdmission
from sos.cluster.monitors.mirrors import MirrorMonitor
from sos.cluster.monitors.partitions import PartitionDetector
from sos.cluster.monitors.under_replication import UnderReplicationMonitor
from sos.cluster.monitors.webhooks import WebhookMonitor
from sos.cluster.monitors.write_checks import WriteChecks
from sos.cluster.node_tls.coordinator import TlsCoordinator
from sos.cluster.node_tls.local import LocalTls
from sos.cluster.peers.drive_scrape import DriveScrape
from sos.cluster.peers.messages import Compared, Comparison
from sos.cluster.peers.state import PeerState
from sos.cluster.reporting.member_status import member_views
from sos.cluster.requests.feature_gate import FeatureGate
from sos.cluster.requests.feed_notifier import FeedNotifier
from sos.cluster.requests.number_skips import NumberSkips
from sos.cluster.requests.prefetch import Prefetcher
from sos.cluster.requests.proposer import CoreProposals, Proposer, Row
from sos.cluster.requests.read_barrier import Barriers
from sos.cluster.requests.trace_relay import TraceRelay
from sos.cluster.requests.unapplied_keys import UnappliedKeys
from sos.cluster.root_key_sync import RootKeySync
from sos.cluster.schedulers.balance import BalanceScheduler
from sos.cluster.schedulers.checkpoints import UPDATE_S, CheckpointScheduler
from sos.cluster.schedulers.compaction import Compaction
from sos.cluster.schedulers.compaction_turns import CompactionTurns
from sos.cluster.schedulers.jobs import Jobs
from sos.cluster.schedulers.log_holds import LogHolds
from sos.cluster.schedulers.replica_reports import ReplicaReportQueue
from sos.cluster.schedulers.resync import MemberView, ResyncScheduler
from sos.cluster.schedulers.scrub import ScrubScheduler
from sos.cluster.schedulers.snapshot_install import SnapshotFetch, installed_at
from sos.cluster.time.clocks import ClusterClock
from sos.cluster.time.ticker import Ticker
from sos.cluster.time.trusted_clock import RunningTime, TrustedClock
from sos.cluster.upgrade_timer import ReleaseTimeFile, UpgradeTimer
from sos.cluster.usage.exchange import UsageExchange
from sos.cluster.usage.recorder import RECORD_S
from sos.config.blob_dirs import home_directory
from sos.config.disk_sizes import disk_sizes
from sos.config.drive_paths import INSIDE_RESTORE
from sos.config.master_key import MasterKeys
from sos.config.model import Config, compared_settings
from sos.host.storage.disk_usage import DiskUsage
from sos.link.position import Page
from sos.link.server import LinkServer
from sos.node.core.epoch_fencing import EpochFence
from sos.node.core.first_readiness import FirstReadiness
from sos.node.core.gateway_state import GatewayState
from sos.node.core.leader_tasks import LeaderTasks
from sos.node.core.member_list_watcher import MemberListWatcher
from sos.node.core.periodic import PeriodicTask, Reporter, periodic_tasks
from sos.node.core.position_publisher import PositionPublisher
from sos.node.core.provisioner import Provisioner
from sos.node.core.replica import Replica
from sos.node.core.usage_wiring import build_usage_recorder, build_usage_records
from sos.node.gateway_wiring.s3_settings import s3_settings
from sos.raft.api import DecodedPayload, RaftListener, RaftSettings
from sos.raft.log.journal import FileJournal
from sos.raft.member_list import MemberList
from sos.raft.messages import decode_members
from sos.raft.node import RaftNode
from sos.raft.transport.node_transport import NodeTransport
from sos.status.drive_types import DriveStatus

# Raft gathers entries for this long before it applies them in one catalog transaction. A
# transaction has a fixed cost of about 0.9 ms of CPU, mostly in the kernel, so larger batches are
# cheaper per write. Reads are not delayed, because a barrier forces or skips the entries.
_APPLY_GATHER_S: Final = 0.04


class CoreResources(Struct, frozen=True, kw_only=True):
    """What the core has opened before it runs as a member."""

    config: Config
    directory: DataDirectory
    journal: FileJournal
    store: CatalogStore
    transport: NodeTransport
    tls: LocalTls
    link: LinkServer
    position_page: Page
    key_memory: memoryview
    clock: Clock
    slowdown: Slowdown
    ids: IdSource
    disk: MeasuredDisk
    blob_disks: Callable[[], Sequence[DiskUsage]]
    check_blob_disks: Callable[[], Awaitable[bool]]
    drives: Callable[[], list[DriveStatus]]
    scrape: Callable[[], Awaitable[bytes]]
    is_new_cluster: bool
    kept_comparison: Comparison | None
    time_at_last_stop: RunningTime | None
    stop: Callable[[BaseException], None]


def build_replica(given: CoreResources) -> Replica:
    """Build a replica that has not started yet. Must be called on the event loop."""
    # This is the only forward reference. It is safe because no constructor calls its callbacks.
    prefetcher = _build_prefetcher(given)
    events = _Events(lambda: replica, prefetcher)
    replica: Replica = _build_drivers(given, _build_member(given, events), prefetcher)
    return replica


def _build_prefetcher(given: CoreResources) -> Prefetcher | None:
    worker = given.disk.worker("prefetch", lambda: None)
    return None if worker is None else Prefetcher(given.store, worker)


def _build_member(given: CoreResources, events: _Events) -> LocalMember:
    config = given.config
    formation = given.directory.identity.formation
    assert isinstance(formation, Formed)
    jobs = Jobs(given.link)
    disk_space = DiskSpaceMonitor(
        config.node.data, sizes=disk_sizes(config), clock=given.clock, blob_disks=given.blob_disks
    )
    consensus = _build_consensus(given, events, formation, disk_space.floor_bytes)
    replication = _build_replication(given, jobs, consensus)
    membership = _build_membership(given, events, jobs, consensus, replication)
    usage = build_usage_records(consensus, given.clock)
    return LocalMember(
        consensus=consensus,
        replication=replication,
        membership=membership,
        storage=_build_storage(given, events, jobs, consensus, membership.discovery, disk_space),
        record=decode_formation(formation.record),
        data=Path(config.node.data),
        stop=given.stop,
        link=given.link,
        jobs=jobs,
        master_keys=LocalMasterKeys(MasterKeys.of(config.secrets, given.key_memory), given.store),
        webhooks=WebhookMonitor(given.store.view, given.clock),
        mirrors=MirrorMonitor(given.store.view, given.clock),
        drives=given.drives,
        drive_scrape=DriveScrape(consensus.raft, given.scrape, slowdown=given.slowdown),
        usage=usage,
        usage_exchange=UsageExchange(consensus.raft, usage, slowdown=given.slowdown),
        write_checks=WriteChecks(
            consensus.raft,
            ids=given.ids,
            disk=given.disk,
            home=home_directory(config.node.data),
            check_blob_disks=given.check_blob_disks,
            jobs=jobs,
            inventory=replication.inventory,
            stop=given.stop,
        ),
        traces=TraceRelay(node=consensus.node, raft=consensus.raft, link=given.link),
        slowdown=given.slowdown,
    )


def _build_raft(given: CoreResources, events: _Events, floor_bytes: int) -> RaftNode:
    identity = given.directory.identity
    store = given.store
    listed = store.members()
    return RaftNode(
        self_id=identity.node,
        members=MemberList.of(listed.members, epoch=listed.epoch),
        recovered=decode_members(identity.recovered) if identity.recovered else None,
        journal=given.journal,
        machine=store,
        links=given.transport,
        clock=given.clock,
        slowdown=given.slowdown,
        ids=given.ids,
        settings=RaftSettings(
            apply_gather_s=_APPLY_GATHER_S,
            entry_free_bytes_min=floor_bytes,
            vote_free_bytes_min=min(floor_bytes // 8, MIB),
        ),
        installed_at=installed_at(store.boundary),
        listener=events,
        journal_worker=given.disk.worker("journal", events.schedule_tick),
        # LMDB can grow its map only while no view is open. A small map grows often, and an apply
        # thread would each time have to wait for the views of the event loop.
        apply_worker=None
        if store.must_grow_map
        else given.disk.worker("apply", events.schedule_tick),
    )


def _build_consensus(
    given: CoreResources, events: _Events, formation: Formed, floor_bytes: int
) -> Consensus:
    node = given.directory.identity.node
    store = given.store
    transport = given.transport
    clock = given.clock
    raft = _build_raft(given, events, floor_bytes)
    peers = PeerState(clock=clock, slowdown=given.slowdown)
    feature_gate = FeatureGate(
        node=node,
        raft=raft,
        store=store,
        peers=peers,
        connected=transport.connected,
    )
    cluster_clock = ClusterClock(
        members=lambda: raft.members, clocks_ms=partial(_clocks_ms, node, clock, peers)
    )
    trusted_clock = TrustedClock(
        clock=clock,
        open_view=store.view,
        majority_time_ms=cluster_clock.majority_time_ms,
        peers=peers,
        created_ms=decode_formation(formation.record).created_ms,
        at_last_stop=given.time_at_last_stop,
        is_test=bool(given.config.test.clock_file),
    )
    trusted_clock.update()  # The gateways must not date a write before they know the time.
    skips = NumberSkips(store, clock, given.ids)
    proposer = Proposer(
        raft,
        clock=clock,
        slowdown=given.slowdown,
        applied_level=feature_gate.applied_level,
        supported_level=feature_gate.supported_level,
        is_level_uncertain=feature_gate.is_uncertain,
        first_rows=partial(_first_rows, trusted_clock, skips, raft, given.ids),
    )
    core_proposals = CoreProposals(
        proposer,
        clock=clock,
        slowdown=given.slowdown,
        session=given.ids.random_bytes(8),
        applied=lambda: raft.applied_index,
    )
    return Consensus(
        node=node,
        journal=given.journal,
        store=store,
        raft=raft,
        transport=transport,
        peers=peers,
        feature_gate=feature_gate,
        migration=Migration(
            raft=raft,
            store=store,
            transport=transport,
            peers=peers,
            clock=clock,
            slowdown=given.slowdown,
            ids=given.ids,
            are_disks_full=lambda: proposer.is_blocked_by_full_disks,
        ),
        upgrade_timer=UpgradeTimer(
            raft=raft,
            peers=peers,
            gate=feature_gate,
            connected=transport.connected,
            file=ReleaseTimeFile(given.disk, given.config.node.data, given.directory.identity),
            clock=clock,
            window_s=given.config.test.downgrade_window_s,
            may_disk_sleep=given.config.node.let_disks_sleep,
        ),
        proposer=proposer,
        core_proposals=core_proposals,
        ticker=events.ticker,
        digests=DigestMonitor(node, peers),
        cluster_clock=cluster_clock,
        trusted_clock=trusted_clock,
        barriers=Barriers(raft, UnappliedKeys(raft, feature_gate.applied_level)),
        feeds=FeedNotifier(
            raft,
            take_changed=store.take_changed_feeds,
            broadcast=partial(_broadcast, raft, transport),
        ),
        node_tls=TlsCoordinator(
            given.tls,
            node=node,
            cluster_id=formation.cluster_id,
            raft=raft,
            store=store,
            peers=peers,
            proposals=core_proposals,
            connected=transport.connected,
            stop=given.stop,
        ),
    )


def _clocks_ms(
    node: NodeId, clock: Clock, peers: PeerState, members: MemberList
) -> dict[NodeId, int]:
    """Return the voters' clocks. This node's own may have been set since its last report."""
    peers.take_clock(node, clock.wall_ms())
    return peers.clocks_ms(members)


def _first_rows(
    trusted_clock: TrustedClock, skips: NumberSkips, raft: RaftNode, ids: IdSource
) -> list[Row]:
    """Return the operations that the leader's next entry must begin with."""
    return [
        (ids.random_bytes(ID_BYTES), raft.applied_index, encode_command(first))
        for first in (skips.command_for_entry(raft.term), trusted_clock.record_for_entry())
        if first is not None
    ]


def _build_replication(given: CoreResources, jobs: Jobs, consensus: Consensus) -> Replication:
    identity = given.directory.identity
    node = consensus.node
    store = given.store
    clock = given.clock
    inventory = InventoryState(identity.boot, given.kept_comparison)

    def send_result(member: NodeId, result: Compared) -> None:
        if member == node:
            inventory.take_result(result)
        else:
            consensus.raft.send_app(member, result.encode())

    is_restoring = INSIDE_RESTORE in os.environ
    resync_scheduler = ResyncScheduler(
        clock=clock,
        jobs=jobs,
        send_result=send_result,
        compare_period_s=given.config.test.compare_period_s,
        is_restoring=is_restoring,
    )
    return Replication(
        inventory=inventory,
        replica_reports=ReplicaReportQueue(
            consensus.core_proposals.propose,
            node=node,
            boot=identity.boot,
            on_overflow=inventory.invalidate,
            last_sequence=partial(_last_report_sequence, store, node),
        ),
        resync_scheduler=resync_scheduler,
        balance=BalanceScheduler(
            clock=clock, open_view=store.view, jobs=jobs, resync=resync_scheduler
        ),
        scrubs=ScrubScheduler(
            node=node,
            jobs=jobs,
            broadcast=partial(_broadcast, consensus.raft, consensus.transport),
            clock=clock,
            ids=given.ids,
            is_restoring=is_restoring,
        ),
        under_replication=UnderReplicationMonitor(
            clock=clock,
            jobs=jobs,
            store=store,
            storage=consensus.peers.storage,
            is_compared=resync_scheduler.is_compared,
        ),
    )


def _build_membership(
    given: CoreResources,
    events: _Events,
    jobs: Jobs,
    consensus: Consensus,
    replication: Replication,
) -> Membership:
    node = consensus.node
    raft = consensus.raft
    store = consensus.store
    peers = consensus.peers
    clock = given.clock
    discovery = PeerDiscovery(
        node=node,
        config=given.config,
        raft=raft,
        store=store,
        transport=consensus.transport,
        clock=clock,
        slowdown=given.slowdown,
        peers=peers,
    )
    changes = PendingChange(clock=clock)
    blob_probes = BlobProbes(jobs, clock)
    reconciler = MembershipReconciler(
        node=node,
        clock=clock,
        raft=raft,
        store=store,
        discovery=discovery,
        peers=peers,
        resync_scheduler=replication.resync_scheduler,
        changes=changes,
        views=events.member_views,
        under_replication=replication.under_replication,
        blob_probes=blob_probes,
        removal_check=RemovalCheck(replication.resync_scheduler, replication.scrubs),
        progress=replication.balance.progress,
        awaits_fragments=lambda member: replication.balance.rebuild(member).has_fragments,
        away_s_min=given.config.test.wiped_away_s,
        # A learner must support every command that is in the catalog or on its way there.
        level=lambda: max(consensus.feature_gate.applied_level(), consensus.proposer.level),
    )
    return Membership(
        discovery=discovery,
        changes=changes,
        blob_probes=blob_probes,
        reconciler=reconciler,
        partitions=PartitionDetector(clock),
        change_requests=ChangeRequests(
            raft,
            changes,
            barrier=consensus.barriers.request,
            situation=reconciler.situation,
            removed=events.removed_node,
            claimed_leader=peers.table_sender,
            running=partial(_reachable_members, consensus),
            probe_identity=consensus.transport.probe_identity,
            is_valid_root=events.is_valid_root,
        ),
    )


def _build_storage(
    given: CoreResources,
    events: _Events,
    jobs: Jobs,
    consensus: Consensus,
    discovery: PeerDiscovery,
    disk_space: DiskSpaceMonitor,
) -> LocalStorage:
    node = consensus.node
    raft = consensus.raft
    store = consensus.store
    peers = consensus.peers
    clock = given.clock
    compaction = Compaction(
        store=store,
        disk=disk_space,
        clock=clock,
        on_swapped=events.on_compacted,
        release_store=consensus.raft.release_machine,
    )
    return LocalStorage(
        disk=disk_space,
        disk_admission=DiskAdmission(
            disk=disk_space, store=store, peers=peers, compaction=compaction
        ),
        sync_times=given.disk.times,
        corrupt_bodies=CorruptBodiesMarker(Path(given.config.node.data) / "catalog"),
        compaction=compaction,
        compaction_turns=CompactionTurns(
            node=node,
            compaction=compaction,
            store=store,
            disk=disk_space,
            clock=clock,
            settle_s=given.config.test.compaction_settle_s,
            peers=lambda: [NodeId(peer) for peer in consensus.transport.connected()],
            send=raft.send_app,
        ),
        log_holds=LogHolds(raft=raft, store=store, clock=clock),
        snapshots=SnapshotFetch(
            raft=raft,
            store=store,
            sources=discovery.connected_members,
            jobs=jobs,
            on_installed=events.on_snapshot_installed,
        ),
    )


def _build_drivers(
    given: CoreResources, member: LocalMember, prefetcher: Prefetcher | None
) -> Replica:
    """Build the parts that drive the components of ``member``."""
    config = given.config
    clock = given.clock
    root_key = RootKeySync(member, config=config, clock=clock)
    gateway_state = GatewayState(member, domain=config.s3.domain)
    member_list = MemberListWatcher(
        member,
        gateway_state,
        disk=given.disk,
        data=config.node.data,
        was_member_at_start=any(row.node == member.node for row in member.store.members().members),
    )
    leader_tasks = LeaderTasks(member, clock=clock, config=config)
    reporter = Reporter(
        member,
        leader_tasks,
        member_list,
        gateway_state,
        clock=clock,
        settings=compared_settings(config.s3),
        config=config,
    )
    buckets = Buckets(
        member,
        AccessKeys(member, root_key, ids=given.ids, clock=clock),
        clock=clock,
        s3=s3_settings(config),
    )
    epoch_fence = EpochFence(
        member,
        directory=given.directory,
        data=config.node.data,
        refresh_member_list=member_list.refresh,
    )
    key_commands = KeyCommandRuns(
        member, ids=given.ids, report=reporter.report, is_drive=config.drive is not None
    )
    usage_recorder = build_usage_recorder(member, config=config, disk=given.disk, clock=clock)
    return Replica(
        member=member,
        prefetcher=prefetcher,
        clock=clock,
        root_key=root_key,
        master_key=MasterKeyRotation(member, clock, key_commands),
        aws_mode=AwsModeRecorder(member, config),
        first_readiness=FirstReadiness(
            member,
            config=config,
            clock=clock,
            ensure_bucket=buckets.create,
            provisioner=Provisioner(
                member, root_key, buckets, clock, ids=given.ids, is_new_cluster=given.is_new_cluster
            ),
            gateway_state=gateway_state,
        ),
        epoch_fence=epoch_fence,
        inbox=Inbox(
            raft=member.raft,
            proposer=member.consensus.proposer,
            peers=member.peers,
            snapshots=member.storage.snapshots,
            scrubs=member.replication.scrubs,
            inventory=member.replication.inventory,
            discovery=member.membership.discovery,
            change_requests=member.membership.change_requests,
            log_holds=member.storage.log_holds,
            node_tls=member.consensus.node_tls,
            feeds=member.consensus.feeds,
            compaction_turns=member.storage.compaction_turns,
            traces=member.traces,
            drive_scrape=member.drive_scrape,
            usage_exchange=member.usage_exchange,
            write_checks=member.write_checks,
            key_commands=key_commands,
        ),
        member_list=member_list,
        gateway_state=gateway_state,
        position=PositionPublisher(
            member, given.position_page, clock=clock, is_fenced=lambda: epoch_fence.is_checking
        ),
        leader_tasks=leader_tasks,
        reporter=reporter,
        usage_recorder=usage_recorder,
        tasks=periodic_tasks(member, reporter, leader_tasks, gateway_state, config=config),
        serving_tasks=[
            PeriodicTask(config.test.sweep_period_s, leader_tasks.advance_gc_watermark),
            *_checkpoint_tasks(given, member),
            PeriodicTask(RECORD_S, usage_recorder.record),
        ],
    )


def _checkpoint_tasks(given: CoreResources, member: LocalMember) -> list[PeriodicTask]:
    worker = given.disk.worker("checkpoint", lambda: None)
    if worker is None or not given.store.supports_checkpoints:
        return []
    scheduler = CheckpointScheduler(
        store=given.store,
        directory=given.directory,
        space=member.storage.disk,
        sync_times=given.disk.times,
        worker=worker,
        slow_sync_s=given.config.test.slow_sync_s,
    )
    return [PeriodicTask(UPDATE_S, scheduler.update)]


class _Events(RaftListener):
    """Routes the calls that Raft and other components make to the parts built after them."""

    def __init__(self, replica: Callable[[], Replica], prefetcher: Prefetcher | None) -> None:
        self._replica = replica
        self._prefetcher = prefetcher
        self.ticker = Ticker(lambda: replica().tick())

    def _member(self) -> LocalMember:
        return self._replica().member

    def on_snapshot_installed(self) -> None:
        self._member().replication.inventory.invalidate()
        self._replica().gateway_state.switch_generation()

    def on_compacted(self) -> None:
        self._replica().gateway_state.switch_generation(keep_old_s=0.0)

    def member_views(self) -> list[MemberView]:
        return member_views(self._member())

    def removed_node(self) -> NodeId | None:
        return None if self._replica().member_list.removal_reason is None else self._member().node

    def is_valid_root(self, access_key: str) -> bool:
        return self._replica().root_key.is_valid(access_key)

    def schedule_tick(self) -> None:
        self.ticker.tick_soon()

    def schedule_tick_after(self, delay_s: float) -> None:
        self.ticker.tick_after(delay_s)

    def on_app_message(self, peer: str, payload: bytes) -> None:
        self._replica().inbox.receive(peer, payload)

    def on_need_snapshot(self, leader: str, first_index: int) -> None:
        self._member().storage.snapshots.need(NodeId(leader), first_index)

    def publish_position(self) -> None:
        self._replica().position.publish()

    def on_applied(self, index: int) -> None:
        self._member().consensus.feeds.on_applied(index)

    def flush_results(self) -> None:
        replica = self._replica()
        replica.inbox.flush()
        replica.member.link.flush()

    def on_disk_overdue(self) -> None:
        log.warning("core.leader.disk_overdue")

    def may_elect(self, last_index: int, last_term: int) -> bool:
        member = self._member()
        is_allowed = member.consensus.migration.may_elect()
        return is_allowed and member.membership.discovery.may_elect(last_index, last_term)

    def free_bytes(self) -> int:
        return self._member().storage.disk.room_bytes()

    def has_apply_space(self) -> bool:
        return self._member().storage.disk_admission.can_apply()

    def decode(self, payload: bytes) -> DecodedEntry | None:
        return decode_ahead(payload)

    def prefetch(self, index: int, decoded: DecodedPayload | None) -> None:
        if self._prefetcher is not None and isinstance(decoded, DecodedEntry):
            self._prefetcher.add(index, decoded.many_rows_commands)


def _last_report_sequence(store: CatalogStore, node: NodeId) -> int:
    with store.view() as view:
        return view.report_sequence(node)


def _broadcast(raft: RaftNode, transport: NodeTransport, payload: bytes) -> None:
    for peer in transport.connected():
        raft.send_app(peer, payload)


def _reachable_members(consensus: Consensus) -> MemberList:
    reachable = {consensus.node, *consensus.transport.connected()}
    rows = consensus.raft.members.members
    return MemberList(members=tuple(row for row in rows if row.node in reachable))
