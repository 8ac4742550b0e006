"""Drives the member list towards the desired state while this node is the leader.

``promotion`` and ``rules`` decide each step, and this module executes it. It proposes one list at a
time, and Raft independently rejects an unsafe list. It keeps no state that the next leader would
need.
"""

from collections.abc import Callable, Sequence
from typing import Final

from sos.base.failpoints import hit
from sos.base.features import LEVEL_BASE
from sos.base.names.node_id import name_of
from sos.base.names.roles import Role
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.catalog.census import Census
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.model import NodeId
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.reading.rebalancing import current_pass, has_passes
from sos.cluster.membership import promotion
from sos.cluster.membership.addresses import follow, misplaced
from sos.cluster.membership.discovery import PeerDiscovery
from sos.cluster.membership.pending_change import PendingChange
from sos.cluster.membership.promotion import LeaderView, ProposeList, TransferLeadership, Wait
from sos.cluster.membership.removal_check import RemovalCheck
from sos.cluster.monitors.blob_probes import BlobProbes
from sos.cluster.monitors.under_replication import UnderReplicationMonitor
from sos.cluster.peers.join_candidates import JoinCandidate
from sos.cluster.peers.state import PeerState
from sos.cluster.schedulers.resync import MemberView, ResyncScheduler
from sos.raft.api import Applied, ProposeOutcome
from sos.raft.messages import encode_members
from sos.raft.node import RaftNode
from sos.status.capacity_types import MoveProgress

# The pause between transfer attempts. Each one blocks writes for up to one election.
_TRANSFER_INTERVAL_S: Final = 3.0


class MembershipReconciler:
    """Executes membership steps on the leader. Call ``reset`` when leadership changes."""

    def __init__(
        self,
        *,
        node: NodeId,
        clock: Clock,
        raft: RaftNode,
        store: CatalogStore,
        discovery: PeerDiscovery,
        peers: PeerState,
        resync_scheduler: ResyncScheduler,
        changes: PendingChange,
        views: Callable[[], list[MemberView]],
        under_replication: UnderReplicationMonitor,
        blob_probes: BlobProbes,
        removal_check: RemovalCheck,
        progress: Callable[[], MoveProgress | None],
        awaits_fragments: Callable[[NodeId], bool],
        away_s_min: float,
        level: Callable[[], int] = lambda: LEVEL_BASE,
    ) -> None:
        """Create the reconciler.

        ``views`` returns the replica state of the members and learners. ``level`` returns the
        feature level that a candidate must support.
        """
        self._node = node
        self._raft = raft
        self._store = store
        self._discovery = discovery
        self._peers = peers
        self._resync = resync_scheduler
        self._changes = changes
        self._views = views
        self._under_replication = under_replication
        self._blob_probes = blob_probes
        self._removal_check = removal_check
        self._progress = progress
        self._awaits_fragments = awaits_fragments
        self._is_proposing = False
        self._away_s_min = away_s_min
        self._level = level
        self._is_step_imminent = False
        self._logged_reason = ""
        self._clock = clock
        self._disk_broken: set[NodeId] = set()
        self._next_transfer_at_s = 0.0
        self._transfer_attempts = 0
        self.learners: dict[NodeId, JoinCandidate] = {}
        self.warnings: list[str] = []

    def reset(self) -> None:
        """Drop the learners and the pending change, after this node gained or lost leadership."""
        self._is_step_imminent = False
        self._logged_reason = ""
        self.learners = {}
        self.warnings = []
        self._discovery.expected = {}
        self._raft.set_learners(())
        self._blob_probes.update({})
        self._changes.reset()
        self._removal_check.reset()

    def situation(self, views: Sequence[MemberView] | None = None) -> LeaderView:
        """Return the leader's current view of the cluster.

        This also refreshes the replica census and the set of members with a broken disk.
        """
        raft = self._raft
        views = self._views() if views is None else views
        reports = {view.node: self._peers.report(view.node) for view in views}
        disks = {view.node: self._peers.disk(view.node) for view in views}
        with self._store.view() as catalog:
            removals = catalog.removals()
            policy = placement_policy(catalog)
            is_rebalancing = has_passes(policy) and current_pass(catalog).after is not None
        present = [view.node for view in views if view.is_listed and view.is_connected]
        if has_passes(policy):  # Recording a new member's capacity starts another pass.
            is_rebalancing |= any(
                policy.node(name_of(node)) not in policy.nodes for node in present
            )
        removed = {removal.node for removal in removals}
        etas = {view.node: self._resync.eta_s(view.node) for view in views}
        transfers = {view.node: self._peers.catalog_copy(view.node) for view in views}
        census = self._under_replication.refresh(views)
        compared = frozenset(view.node for view in views if self._resync.is_compared(view))
        self._note_broken_disks(present, compared)
        return LeaderView(
            leader=self._node,
            members=raft.members,
            may_change=raft.may_change_members and not self._is_proposing,
            commit_index=raft.commit_index,
            connected=frozenset({self._node, *(view.node for view in views if view.is_connected)}),
            unreachable_s=self._discovery.away_s(),
            away_s_min=self._away_s_min,
            candidates={
                node: candidate
                for node, candidate in self._discovery.candidates().items()
                # A node's last announcement may be more recent than its removal.
                if node not in removed
            },
            learners=frozenset(self.learners),
            unreached=self._blob_probes.unreached(),
            match_index={
                NodeId(peer.node): peer.match_index or 0 for peer in raft.peers() if peer.connected
            },
            in_sync=frozenset(view.node for view in views if self._resync.is_in_sync(view)),
            disk_stalled=frozenset(view.node for view in views if view.has_stalled_disk),
            awaiting_fragments=frozenset(filter(self._awaits_fragments, present)),
            blobs_missing={
                view.node: view.blobs_missing for view in views if view.node in compared
            },
            blobs_lost={view.node: view.blobs_missing for view in views if view.misses_only_lost},
            # Withhold a census that found blobs without a holder until every connected member has
            # reported. A member that has not reported yet may have a broken disk with those blobs.
            census=Census() if census.lost and not all(map(reports.get, present)) else census,
            disk_broken=frozenset(self._disk_broken),
            since_index={
                view.node: view.since_index for view in views if view.since_index is not None
            },
            eta_s={node: eta for node, eta in etas.items() if eta is not None},
            failing=self._resync.failing(),
            snapshot_transfers={
                node: transfer for node, transfer in transfers.items() if transfer is not None
            },
            removals=removals,
            relocated=self._discovery.relocated.known(),
            absent=self._discovery.absent(),
            level=self._level(),
            missing_master_keys=self._missing_master_keys(),
            disk_low=frozenset(view.node for view in views if view.is_disk_low),
            disk_full=frozenset(node for node, disk in disks.items() if disk and disk.is_full),
            clocks_ms=self._peers.clocks_ms(raft.members),
            removal_check=self._removal_check.state(self._changes.member_to_remove, raft.members),
            replicas=policy.replicas,
            erasure=policy.erasure,
            may_have_fragments=policy.may_have_fragments,
            is_rebalancing=is_rebalancing,
            progress=self._progress(),
        )

    def _note_broken_disks(self, present: Sequence[NodeId], compared: frozenset[NodeId]) -> None:
        """Track each member with a broken disk until the disk is back and compared."""
        for node in present:
            if (storage := self._peers.storage(node)) is None:
                continue
            if any(disk.is_broken for disk in storage.disks):
                self._disk_broken.add(node)
            elif node in compared:
                self._disk_broken.discard(node)

    def _missing_master_keys(self) -> dict[NodeId, tuple[str, ...] | None]:
        """Compare each learner's keys with those that this node's catalog needs."""
        own = self._peers.report(self._node)
        if own is None or not (needed := own.master_keys_needed):
            return {}
        return {
            node: None
            if (report := self._peers.report(node)) is None
            else tuple(key_id for key_id in needed if key_id not in report.master_keys)
            for node in self.learners
        }

    def update(self, views: Sequence[MemberView]) -> None:
        """Decide and execute the next step. The leader calls this twice a second."""
        self._advance(self.situation(views))
        self._blob_probes.update(self.learners)
        if self._changes.is_waited_for:
            self._resync.shorten_backoff()

    def on_raft_tick(self) -> None:
        """Retry an imminent step. This is called on every Raft tick.

        On a busy cluster, a learner is close to the end of the log only for moments.
        """
        raft = self._raft
        if not (self._is_step_imminent and raft.is_leader and raft.may_change_members):
            return
        index_min = raft.commit_index - promotion.PROMOTION_LAG_ENTRIES_MAX
        if not self.learners or any(raft.match_index(node) >= index_min for node in self.learners):
            self._advance(self.situation())

    def _advance(self, situation: LeaderView) -> None:
        """Update the learners, the expected peers and the warnings, then execute the next step."""
        step = promotion.next_step(situation)
        requested = self._changes.next_step(situation)
        is_imminent = any(
            isinstance(next_step, Wait) and next_step.is_near for next_step in (step, requested)
        )
        step = promotion.first_of(step, requested)
        # Correct the only member's address first, because a candidate must be able to dial it.
        if len(situation.members.members) == 1:
            step = follow(situation) or step
        self._discovery.expected = self._changes.expected(situation)
        self._replicate_to(
            situation, promotion.learners(situation) | self._changes.learners(situation)
        )
        self.warnings = promotion.warnings(situation) + misplaced(situation)
        self._is_step_imminent = is_imminent
        if isinstance(step, ProposeList):
            self._propose(step, situation)
        elif isinstance(step, TransferLeadership):
            self._transfer_leadership(step, situation)
        elif isinstance(step, Wait):
            self._log_wait(step.reason)
            if step.members_to_check:
                self._removal_check.begin(step.members_to_check)

    def _transfer_leadership(self, step: TransferLeadership, situation: LeaderView) -> None:
        """Transfer leadership, trying the other voters in turn.

        The attempts are spaced out because each one blocks writes, and the target may be unable to
        lead.
        """
        now = self._clock.monotonic()
        others = situation.connected - {self._node}
        voters = [
            member
            for member in situation.members.members
            if member.is_voter and member.node in others and not member.leaving
        ]
        # A temporary voter would soon have to transfer leadership again.
        permanent = [voter for voter in voters if voter.role is Role.VOTER]
        targets = [voter.node for voter in permanent or voters]
        if not targets or now < self._next_transfer_at_s:
            return
        self._next_transfer_at_s = now + _TRANSFER_INTERVAL_S
        self._log_wait(step.why)
        self._raft.transfer_leadership(targets[self._transfer_attempts % len(targets)])
        self._transfer_attempts += 1

    def _log_wait(self, text: str) -> None:
        """Log a reason for waiting, unless it differs from the previous one only in numbers."""
        shape = "".join(character for character in text if not character.isdigit())
        if shape != self._logged_reason:
            self._logged_reason = shape
            log.info("core.members.waits", why=text)

    def _replicate_to(self, situation: LeaderView, wanted: frozenset[NodeId]) -> None:
        """Set the learners. There are none until the leader has committed an entry in its term."""
        if not self._raft.has_committed_own_term:
            wanted = frozenset()
        learners = {
            node: candidate for node, candidate in situation.candidates.items() if node in wanted
        }
        if learners.keys() != self.learners.keys():
            log.info("core.members.learners", nodes=sorted(learners))
            self._raft.set_learners(learners.keys())
            self._blob_probes.update(learners)
        self.learners = learners

    def _propose(self, step: ProposeList, situation: LeaderView) -> None:
        """Propose the step's member list, unless the list may not change now."""
        if not situation.may_change:
            return
        self._is_proposing = True
        nodes = [member.node for member in step.members.members]
        log.info("core.members.proposed", members=nodes, why=step.why)

        def done(outcome: ProposeOutcome) -> None:
            self._is_proposing = False
            if isinstance(outcome, Applied):
                hit("member.entry.after")
                log.info("core.members.committed", members=nodes, index=outcome.index)
            else:
                log.warning("core.members.not_committed", members=nodes, outcome=repr(outcome))

        hit("member.entry.before")
        self._raft.propose(encode_members(step.members), done)
