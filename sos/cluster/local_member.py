"""The components that a core runs once its node belongs to a cluster."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager, suppress
from pathlib import Path
from typing import Any, Final

from msgspec import Struct

from sos.base.disk_health import stretches_deadlines
from sos.base.limits import COMMIT_S_MAX, LEADER_SILENT_S_MAX, READ_BARRIER_S_MAX
from sos.base.names.node_id import name_of
from sos.base.timing.slowdown import Slowdown
from sos.catalog.integrity import check_markers
from sos.catalog.schema.commands import Command
from sos.catalog.schema.model import FormationRecord, NodeId
from sos.catalog.schema.results import Result
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.health.disk_latency import SyncTimes
from sos.cluster.health.disk_space import DiskSpaceMonitor
from sos.cluster.health.local_master_keys import LocalMasterKeys
from sos.cluster.inventory.state import InventoryState
from sos.cluster.membership.discovery import PeerDiscovery
from sos.cluster.membership.pending_change import PendingChange
from sos.cluster.membership.reconciler import MembershipReconciler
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
from sos.cluster.peers.drive_scrape import DriveScrape
from sos.cluster.peers.state import PeerState
from sos.cluster.requests.feature_gate import FeatureGate
from sos.cluster.requests.feed_notifier import FeedNotifier
from sos.cluster.requests.proposer import CoreProposals, Proposer
from sos.cluster.requests.read_barrier import Barriers
from sos.cluster.requests.trace_relay import TraceRelay
from sos.cluster.schedulers.balance import BalanceScheduler
from sos.cluster.schedulers.compaction import Compaction
from sos.cluster.schedulers.compaction_turns import CompactionTurns
from sos.cluster.schedulers.jobs import Jobs
from sos.cluster.schedulers.log_holds import LogHolds
from sos.cluster.schedulers.replica_reports import ReplicaReportQueue
from sos.cluster.schedulers.resync import ResyncScheduler
from sos.cluster.schedulers.scrub import ScrubScheduler
from sos.cluster.schedulers.snapshot_install import SnapshotFetch
from sos.cluster.time.clocks import ClusterClock
from sos.cluster.time.ticker import Ticker
from sos.cluster.time.trusted_clock import TrustedClock
from sos.cluster.upgrade_timer import UpgradeTimer
from sos.cluster.usage.exchange import UsageExchange
from sos.cluster.usage.records import UsageRecords
from sos.link.server import LinkServer
from sos.raft.api import BarrierDone
from sos.raft.log.journal import FileJournal
from sos.raft.node import RaftNode
from sos.raft.transport.node_transport import NodeTransport
from sos.status.drive_types import DriveStatus

# A barrier that takes longer means that no leader answered, or that this node is far behind.
_BARRIER_S_MAX: Final = READ_BARRIER_S_MAX + 1.0
_DELAYED_ENTRIES_MAX: Final = 64  # A node that has more to apply is catching up.


class CorruptBodiesMarker:
    """Tracks whether inline bodies that were found corrupt at start-up still await repair."""

    def __init__(self, catalog: Path) -> None:
        self._catalog = catalog
        self._may_exist = True

    def exists(self) -> bool:
        """Return whether the marker file exists. Only start-up creates it, so False is final."""
        if self._may_exist:
            with suppress(OSError):
                self._may_exist = check_markers.has_corrupt_bodies(self._catalog)
        return self._may_exist


class Consensus(Struct, frozen=True, kw_only=True):
    """The replicated log and catalog, and the paths by which requests and peers reach them."""

    node: NodeId
    journal: FileJournal
    store: CatalogStore
    raft: RaftNode
    ticker: Ticker
    transport: NodeTransport
    node_tls: TlsCoordinator
    peers: PeerState
    cluster_clock: ClusterClock
    trusted_clock: TrustedClock
    feature_gate: FeatureGate
    migration: Migration
    upgrade_timer: UpgradeTimer
    proposer: Proposer
    core_proposals: CoreProposals
    barriers: Barriers
    feeds: FeedNotifier
    digests: DigestMonitor


class Replication(Struct, frozen=True, kw_only=True):
    """Verifies, counts and repairs the replicas of blobs."""

    inventory: InventoryState
    replica_reports: ReplicaReportQueue
    resync_scheduler: ResyncScheduler
    balance: BalanceScheduler
    scrubs: ScrubScheduler
    under_replication: UnderReplicationMonitor


class Membership(Struct, frozen=True, kw_only=True):
    """Finds and probes the peers, and changes the member list."""

    discovery: PeerDiscovery
    changes: PendingChange
    change_requests: ChangeRequests
    reconciler: MembershipReconciler
    blob_probes: BlobProbes
    partitions: PartitionDetector


class LocalStorage(Struct, frozen=True, kw_only=True):
    """Watches this node's disk, and compacts or replaces its log and catalog files."""

    disk: DiskSpaceMonitor
    disk_admission: DiskAdmission
    sync_times: SyncTimes
    corrupt_bodies: CorruptBodiesMarker
    snapshots: SnapshotFetch
    log_holds: LogHolds
    compaction: Compaction
    compaction_turns: CompactionTurns


class LocalMember(Struct, frozen=True, kw_only=True, eq=False):
    """This node as a member: its four parts, and the queries that span several of them.

    ``sos.node.core.wiring`` builds it and ``sos.node.core.replica`` drives it, on one event loop.
    """

    # Each part depends only on the parts above it.
    consensus: Consensus
    replication: Replication
    membership: Membership
    storage: LocalStorage

    record: FormationRecord
    data: Path
    stop: Callable[[BaseException], None]  # Ends the process at once.
    link: LinkServer
    jobs: Jobs
    master_keys: LocalMasterKeys
    webhooks: WebhookMonitor
    mirrors: MirrorMonitor
    traces: TraceRelay
    # The drives as their supervisor sees them, in a store on several drives.
    drives: Callable[[], list[DriveStatus]]
    drive_scrape: DriveScrape
    usage: UsageRecords
    usage_exchange: UsageExchange
    write_checks: WriteChecks
    slowdown: Slowdown

    @property
    def node(self) -> NodeId:
        return self.consensus.node

    @property
    def raft(self) -> RaftNode:
        return self.consensus.raft

    @property
    def store(self) -> CatalogStore:
        return self.consensus.store

    @property
    def peers(self) -> PeerState:
        return self.consensus.peers

    @property
    def leader(self) -> str | None:
        """The leader to show to an operator, or None if it has been silent for too long.

        Raft keeps the last leader's name until it learns of another. A leader that stepped down
        after losing its quorum stays connected, but stops sending heartbeats.
        """
        return (
            self.last_leader
            if self.raft.leader_silent_s < self.slowdown.stretched(LEADER_SILENT_S_MAX)
            else None
        )

    @property
    def last_leader(self) -> str | None:
        """The most recent leader, if it is connected. It may be stalled or deposed."""
        if self.raft.is_leader:
            return self.node
        leader = self.raft.leader
        return leader if leader in self.connected() else None

    def connected(self) -> tuple[str, ...]:
        """Return the peers that have an open connection to this node."""
        return self.consensus.transport.connected()

    @property
    def has_job_gateway(self) -> bool:
        """Whether gateway 0, which runs the background jobs, is connected."""
        return self.link.first_gateway() is not None

    def start_task(self, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        """Start a task whose failure ends the process."""

        def ended(task: asyncio.Task[None]) -> None:
            if not task.cancelled() and (error := task.exception()) is not None:
                self.stop(error)

        task = asyncio.create_task(work)
        task.add_done_callback(ended)
        return task

    def scrub_states(self) -> list[dict[str, Any]]:
        """Return each member's last scrub report, with the member's name added."""
        rows = self.replication.scrubs.states(
            [NodeId(row.node) for row in self.raft.members.members]
        )
        return [{"name": name_of(row["node"]), **row} for row in rows]

    def decommissioned(self) -> list[str]:
        """Return the nodes that an operator has removed.

        Raft's member list drops a node before the catalog records the removal, so the catalog's
        leaving members are considered too.
        """
        with self.store.view() as view:
            marked = [row.node for row in view.removals() if row.leaving]
            marked += [row.node for row in view.members() if row.leaving]
        listed = self.raft.members.nodes
        return [node for node in marked if node not in listed]

    async def propose(self, command: Command, *, deadline_s: float = COMMIT_S_MAX) -> Result:
        """Commit a command that originates in the core. Raises: Unavailable, OutcomeUnknown."""
        return await self.consensus.core_proposals.propose(command, deadline_s=deadline_s)

    async def is_ready(self, *, within_s: float | None = None) -> bool:
        """Return whether a gateway is serving, a read barrier passes, and no key is missing."""
        is_current = self.link.is_serving and await self.passes_barrier(within_s=within_s)
        return is_current and not self.master_keys.missing()

    async def serves_slowly(self, *, within_s: float) -> bool:
        """Return whether only the wait for slow disks keeps this node from being ready."""
        is_slow = stretches_deadlines(self.slowdown.disk_wait_s())
        has_hung = self.storage.sync_times.waits.unfinished_s() > self.slowdown.disk_stretched(
            READ_BARRIER_S_MAX
        )
        can_serve = self.link.is_serving and not self.master_keys.missing()
        if not (is_slow and can_serve) or has_hung or self.storage.disk.is_full:
            return False
        index = await _index_from(self.raft.barrier, self.slowdown.timeout(within_s))
        return index is not None and index - self.raft.applied_index <= _DELAYED_ENTRIES_MAX

    async def passes_barrier(self, *, within_s: float | None = None) -> bool:
        """Return whether this node confirms in time that it has applied all acknowledged writes.

        Only the default deadline allows for slow disks.
        """
        timeout = (
            self.slowdown.disk_timeout(_BARRIER_S_MAX)
            if within_s is None
            else self.slowdown.timeout(within_s or _BARRIER_S_MAX)
        )
        return await _index_from(self.consensus.barriers.request, timeout) is not None


async def _index_from(
    request: Callable[[BarrierDone], None], timeout: AbstractAsyncContextManager[None]
) -> int | None:
    done: asyncio.Future[int | None] = asyncio.get_running_loop().create_future()

    def passed(index: int | None) -> None:
        if not done.done():
            done.set_result(index)

    request(passed)
    try:
        async with timeout:
            return await done
    except TimeoutError:
        return None
