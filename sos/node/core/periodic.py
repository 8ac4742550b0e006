"""The periodic tasks of every member: the report to its peers, and local housekeeping."""

import os
from collections.abc import Callable, Sequence
from typing import Final

from msgspec import Struct

from sos import __version__
from sos.base import features
from sos.base.disk_health import stretches_deadlines
from sos.base.errors import FatalStop
from sos.base.free_space import Purpose
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.catalog.schema.model import NodeId
from sos.cluster.health.leader_transfer import DiskReport
from sos.cluster.local_member import LocalMember
from sos.cluster.peers import messages
from sos.cluster.peers.messages import ConnectivityReport, NodeReport
from sos.cluster.peers.state import REPORT_S
from sos.cluster.reporting.member_status import reporting_members
from sos.cluster.reporting.storage_report import own_storage
from sos.config.model import Config
from sos.net.queue_libraries import brokers_without_library
from sos.node.core.gateway_state import GatewayState
from sos.node.core.leader_tasks import LeaderTasks
from sos.node.core.listed_hosts import HostAdmission
from sos.node.core.member_list_watcher import MemberListWatcher
from sos.node.core.report_rounds import ReportRounds, Round
from sos.node.core.watchdogs import GatewayWatchdog
from sos.status.capacity_types import StorageReport

_HOUSEKEEPING_S: Final = 1.0


class PeriodicTask(Struct, frozen=True):
    """A function that runs every ``period_s`` seconds."""

    period_s: float
    run: Callable[[], None]


def periodic_tasks(
    member: LocalMember,
    reporter: Reporter,
    leader_tasks: LeaderTasks,
    gateway_state: GatewayState,
    *,
    config: Config,
) -> list[PeriodicTask]:
    """Return the periodic tasks that also run while the store is migrated."""
    watchdog = GatewayWatchdog(os.getppid(), checks_max=round(config.test.stopped_reader_s))

    def housekeeping() -> None:
        _check_disk_space(member, gateway_state)
        if member.consensus.migration.may_change_data:
            _compact_catalog(member, leader_tasks)
            _compact_log(member)
        member.store.check_idle()
        member.store.clear_stale_readers()
        if not config.node.single_process:
            _evict_stuck_readers(member, watchdog)
        leader_tasks.continue_deferred_releases()
        _compare_digests(member)

    return [
        PeriodicTask(REPORT_S, reporter.report),
        PeriodicTask(_HOUSEKEEPING_S, housekeeping),
    ]


class Reporter:
    """Reports this node's state to its peers, and runs the work that depends on fresh reports."""

    def __init__(
        self,
        member: LocalMember,
        leader_tasks: LeaderTasks,
        member_list: MemberListWatcher,
        gateway_state: GatewayState,
        *,
        clock: Clock,
        settings: dict[str, str],
        config: Config,
    ) -> None:
        """``settings``: the settings that should be equal on all members, by flag."""
        self.member = member
        self._leader_tasks = leader_tasks
        self._member_list = member_list
        self._gateway_state = gateway_state
        self._clock = clock
        self._settings = settings
        self._config = config
        self._brokers_without_library = tuple(map(str, brokers_without_library()))
        self._rounds = ReportRounds(member, clock)
        self._admission = HostAdmission(member, config, clock) if config.has_generated_key else None

    def report(self) -> None:
        """Send one round of reports. Runs twice a second, and when an apply backlog clears."""
        member = self.member
        member.consensus.migration.check_peers()
        member.consensus.upgrade_timer.update()
        report = self._node_report()
        disk = self._disk_report()
        storage = own_storage(member, self._config)
        self._record_locally(report, disk, storage)
        peers = member.connected()
        self._send(peers, report)  # Peers need this to count the node as in sync.
        kind = self._rounds.next_round(self._leader_tasks.table)
        if kind is not Round.IDLE:
            self._send_figures(peers, disk, storage)
        if kind is Round.FULL:
            self._run_full_round(peers, disk)
        elif kind is Round.FIGURES and member.raft.is_leader:
            self._leader_tasks.update_table()
        if member.raft.is_leader:
            self._leader_tasks.send_table(peers)
        member.consensus.proposer.expire()
        member.consensus.core_proposals.expire()
        if member.consensus.migration.is_done:
            member.replication.scrubs.update()

    def _send_figures(self, peers: Sequence[str], disk: DiskReport, storage: StorageReport) -> None:
        raft = self.member.raft
        self._send(peers, messages.Disk.of(disk))
        self._send(peers, messages.LogEnd(*raft.log_end, *raft.last_applied))
        if not raft.is_leader and (leader := raft.leader) is not None:
            raft.send_app(leader, messages.Storage(storage).encode())

    def _run_full_round(self, peers: Sequence[str], disk: DiskReport) -> None:
        member = self.member
        trusted_clock = member.consensus.trusted_clock
        time = trusted_clock.update()
        clock = self._clock
        running = trusted_clock.running_time()
        self._send(peers, messages.WallClock(clock.wall_ms(), running, clock.is_synchronized()))
        member.consensus.node_tls.report()
        member.consensus.proposer.is_blocked_by_full_disks = (
            member.storage.disk_admission.do_full_disks_block_commits(
                member.raft.members, {*member.connected(), member.node}
            )
        )
        member.membership.discovery.announce()
        self._member_list.refresh()
        self._report_to_leader()
        if member.raft.is_leader and not member.consensus.migration.is_done:
            self._leader_tasks.run_during_migration()
        elif member.raft.is_leader:
            self._leader_tasks.run(disk, time)
            if not member.consensus.proposer.is_blocked_by_full_disks:
                member.consensus.node_tls.lead()
            if self._admission is not None:
                self._admission.lead()
            self._gateway_state.publish()  # The learners may have changed since the refresh.

    def _node_report(self) -> NodeReport:
        member = self.member
        inventory = member.replication.inventory
        has_losses = member.replication.replica_reports.has_losses
        return NodeReport(
            applied_index=member.raft.applied_index,
            digests=member.consensus.digests.recent(),
            is_disk_low=member.storage.disk.is_low,
            # A node with corrupt bodies may still have to rebuild. Reporting it as unfit keeps the
            # leader from counting it as in sync.
            is_fit=member.has_job_gateway
            and member.consensus.migration.is_done
            and not member.storage.corrupt_bodies.exists()
            and not member.master_keys.missing(),
            version=__version__,
            free_bytes=member.storage.disk.free_bytes,
            inventory_generation=inventory.generation,
            comparison=inventory.comparison,
            is_comparison_on_hold=inventory.may_be_rolled_back or has_losses,
            level=features.LEVEL,
            settings=self._settings,
            master_keys=member.master_keys.wrapper.key_ids(),
            master_keys_needed=member.master_keys.needed(),
            has_key_command=member.master_keys.wrapper.command is not None,
            brokers_without_library=self._brokers_without_library,
            release_time_s=member.consensus.upgrade_timer.running_s,
        )

    def _disk_report(self) -> DiskReport:
        member = self.member
        waits = member.storage.sync_times.waits
        unfinished_s = waits.unfinished_s()
        finished_s = waits.finished_s()
        of_gateways = (gateway.disk_wait_s for gateway in member.link.connections)
        wait_s = max(unfinished_s, finished_s, *of_gateways)
        return DiskReport(
            sync_s=member.storage.sync_times.typical_s(),
            is_full=member.storage.disk.is_full,
            is_rolled_back=bool(member.membership.discovery.rollback.accusers),
            takes_rows=member.storage.disk_admission.is_low_but_accepts_rows(),
            is_hung=any(gateway.is_disk_hung for gateway in member.link.connections),
            wait_s=wait_s if stretches_deadlines(wait_s) else 0.0,
            unfinished_s=unfinished_s if stretches_deadlines(unfinished_s) else 0.0,
            finished_s=finished_s if stretches_deadlines(finished_s) else 0.0,
            room=member.storage.disk.upload_room(),
        )

    def _send(self, peers: Sequence[str], message: messages.Message) -> None:
        payload = message.encode()
        for peer in peers:
            self.member.raft.send_app(peer, payload)

    def _record_locally(self, report: NodeReport, disk: DiskReport, storage: StorageReport) -> None:
        """Record this node's reports as if a peer had sent them."""
        member = self.member
        raft = self.member.raft
        member.peers.take_report(member.node, report, commit_index=raft.commit_index)
        member.peers.take_disk(member.node, disk)
        member.peers.take_synced_index(member.node, raft.log_end[0])
        member.storage.sync_times.waits.publish(member.peers.disk_wait_s(raft.members))
        member.peers.take_storage(member.node, storage)
        member.consensus.cluster_clock.check_own_clock(self._clock.wall_ms())

    def _report_to_leader(self) -> None:
        """Send the leader this node's connectivity and snapshot download progress."""
        member = self.member
        fit = [
            row
            for row in reporting_members(member)
            if row.node != member.node
            and (report := member.peers.report(NodeId(row.node)))
            and report.is_fit
        ]
        probes = member.membership.blob_probes
        probes.probe_members(
            fit if member.membership.discovery.is_listed and member.has_job_gateway else ()
        )
        unreached = ConnectivityReport(
            cores=member.membership.discovery.disconnected(),
            blob_ports=probes.failing_ports(),
            tried=probes.confirmed_members(),
        )
        if member.raft.is_leader:
            member.peers.take_unreached(member.node, unreached)
        elif (leader := member.raft.leader) is not None:
            member.raft.send_app(leader, unreached.encode())
            if (progress := member.storage.snapshots.progress()) is not None:
                member.raft.send_app(leader, messages.SnapshotDownload(*progress).encode())


def check_disk_space_early(member: LocalMember, gateway_state: GatewayState) -> None:
    """Stop new writes at once if half of the reserve is gone. Raises: FatalStop.

    Blob files check the free space themselves, but inline objects stop only once the disk counts
    as low. On a small disk, a second's worth of them can use up the reserve that deletes need.
    """
    disk = member.storage.disk
    if not disk.is_low and disk.free_bytes < Purpose.EXCHANGE.kept_bytes(disk.reserve_bytes):
        _check_disk_space(member, gateway_state)
        _compact_log(member)


def _check_disk_space(member: LocalMember, gateway_state: GatewayState) -> None:
    if member.storage.disk.look():
        log.warning(
            "core.disk",
            is_low=member.storage.disk.is_low,
            free_bytes=member.storage.disk.free_bytes,
        )
        gateway_state.publish()


def _compact_catalog(member: LocalMember, leader_tasks: LeaderTasks) -> None:
    hand_over = leader_tasks.transfer_before_compaction
    member.storage.compaction.update(hand_over)
    member.storage.compaction_turns.update(hand_over, has_leader=member.leader is not None)


def _compact_log(member: LocalMember) -> None:
    member.storage.log_holds.update(member.peers.applied)
    member.consensus.journal.is_space_needed = member.storage.compaction.needs_journal_space()
    disk = member.storage.disk
    member.consensus.journal.spare_disk_bytes = disk.free_bytes - disk.reserve_bytes
    member.raft.compact(member.store.durable_index)


def _evict_stuck_readers(member: LocalMember, watchdog: GatewayWatchdog) -> None:
    reading = member.store.reading_processes()
    silent = {gateway.pid for gateway in member.link.take_silent() if gateway.pid}
    watchdog.look(reading, silent)


def _compare_digests(member: LocalMember) -> None:
    with member.store.view() as view:
        digests = view.digests()
    # The digest of the newest entry is included, so that an idle cluster compares all its data.
    own = {**dict(digests.kept), digests.applied_index: digests.chain}
    try:
        member.consensus.digests.compare(own, member.raft.members)
    except FatalStop as error:
        member.stop(error)
