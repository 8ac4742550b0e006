"""``RaftNode``, the interface of the Raft package: it takes proposals, read barriers and frames.

One thread makes all calls. Each ``tick`` runs these steps:

1. Append the queued proposals and send them.

2. Start a sync of the new entries, and acknowledge those that are durable.

3. Let the engine run elections, commit and apply.

4. Transfer leadership if this leader's disk delays the commits.

5. Send committed entries to the storage nodes that are due.

Followers therefore write while the leader writes, and one sync covers everything that arrived since
the last one. On a slow disk, syncs and apply run in threads (``steps``), and later ticks see their
results. docs/internals/raft.md lists the invariants.
"""

from collections.abc import Callable, Collection, Mapping
from functools import partial
from math import inf
from random import Random
from typing import Final, assert_never

from msgspec import Struct

from sos.base.errors import EXIT_BUG, EXIT_DAMAGE, EXIT_DISK, Corruption, FatalStop
from sos.base.timing.clock import Clock, IdSource
from sos.base.timing.slowdown import Slowdown
from sos.raft import messages as m
from sos.raft.api import (
    BarrierDone,
    DecodedPayload,
    Links,
    Log,
    NodeId,
    PeerStatus,
    ProposeDone,
    RaftListener,
    RaftSettings,
    Refused,
    RefusedReason,
    StateMachine,
)
from sos.raft.apply import Applier
from sos.raft.decoded import DecodedPayloads
from sos.raft.election import Election
from sos.raft.engine import NO_OP, RaftEngine, check_library
from sos.raft.follower import Follower
from sos.raft.handover import LeaderLag, OverdueSync
from sos.raft.member_list import MemberList
from sos.raft.membership import Membership
from sos.raft.proposals import Proposals
from sos.raft.read_index import ReadIndex
from sos.raft.replication import Replicator, StorageFeed
from sos.raft.snapshot import (
    InstallDecision,
    SnapshotPoint,
    check_attached,
    decide_install,
    must_finish_install,
)
from sos.raft.steps import Worker

SWEEP_S: Final = 0.1  # The interval between checks for expired proposals and barriers.
_PROBE_AFTER_S: Final = 0.5  # A leader whose apply takes this long tests its disk with a no-op.
_IDLE_AFTER_S: Final = 0.25  # A node is not idle for this long after it has applied an entry.


class SettledState(Struct, frozen=True, kw_only=True):
    """A node's role and indexes at one moment. Its log ends in ``term``."""

    members: MemberList  # It is committed and applied.
    term: int
    is_leader: bool
    last_index: int  # The last entry, durable or not.
    acknowledged_index: int | None  # As ``RaftNode.acknowledged_index``.
    applied_index: int


class RaftNode:
    """One node's Raft instance. It connects the engine to the log, peers and state machine."""

    def __init__(
        self,
        *,
        self_id: NodeId,
        members: MemberList,
        journal: Log,
        machine: StateMachine,
        links: Links,
        clock: Clock,
        slowdown: Slowdown,
        ids: IdSource,
        listener: RaftListener | None = None,
        settings: RaftSettings | None = None,
        installed_at: SnapshotPoint | None = None,
        recovered: MemberList | None = None,
        journal_worker: Worker | None = None,
        apply_worker: Worker | None = None,
    ) -> None:
        """Start from the journal and the state machine, and finish an interrupted snapshot install.

        ``members`` is the member list at the state machine's applied index. ``installed_at`` is the
        snapshot that the state machine started from, if any. ``recovered`` is the list of survivors
        that `sos recover` wrote, if any. Without the workers, all disk calls block.

        Raises: StartRefused, LogDetached.
        """
        self.self_id = self_id
        self.listener: Final = listener or RaftListener()
        self._settings = settings = settings or RaftSettings()
        self._log = journal
        self._machine = machine
        self._links = links
        self._clock = clock
        self._slowdown = slowdown
        self._replication_due = False
        self._sweep_at_s = clock.monotonic()
        self._awake = False
        self._published_commit = 0
        self._last_applied_index = 0
        self._idle_from_s = 0.0
        # The target of a leadership transfer. None selects the first peer that is up to date.
        self._transfer_target: NodeId | None = None
        self._lag = LeaderLag()
        self._step_down_at_s = inf  # The end of the handover of a leader whose disk is overdue.
        self._probed_at_s = -inf
        self._is_probe_requested = False
        self._overdue: OverdueSync | None = None

        check_library()
        applied = machine.applied()
        if must_finish_install(journal, applied, installed_at):
            assert installed_at is not None
            _finish_install(journal, installed_at)
        engine = self._engine = RaftEngine(
            self_id=self_id,
            journal=journal,
            hooks=self,
            clock=clock,
            slowdown=slowdown,
            random=Random(ids.random_bytes(8)),  # noqa: S311  # election timeouts, no secrets
            settings=settings,
        )
        check_attached(journal, applied)
        noted = min(journal.getRaftCommitIndex(), journal.last_index)
        engine.start_at(applied[0], max(applied[0], noted))
        self._make_parts(members, recovered, ids, apply_worker)
        self._membership.scan(journal, applied[0] + 1, settings.batch_bytes)
        journal.sync()
        journal.use_worker(journal_worker)

    def _make_parts(
        self,
        members: MemberList,
        recovered: MemberList | None,
        ids: IdSource,
        apply_worker: Worker | None,
    ) -> None:
        engine = self._engine
        log = self._log
        clock = self._clock
        settings = self._settings
        self._replicator = Replicator(
            engine=engine,
            log=log,
            send=self._links.send,
            clock=clock,
            settings=settings,
            can_spare=lambda peer: self._membership.can_spare(peer),
            is_learner=lambda peer: peer in self._membership.learners,
            is_storage=lambda peer: peer in self._membership.storage_nodes,
        )
        self._storage_feed = StorageFeed(
            replicator=self._replicator, clock=clock, settings=settings
        )
        self._membership = membership = Membership(
            self_id=self.self_id,
            engine=engine,
            replicator=self._replicator,
            applied_index=engine.applied_index,
            members=members,
            recovered=recovered,
        )
        self._election = Election(
            may_elect=self.listener.may_elect,
            engine=engine,
            log=log,
            membership=membership,
            send=self._send,
            clock=clock,
            slowdown=self._slowdown,
            settings=settings,
        )
        self._follower = Follower(
            engine=engine,
            log=log,
            membership=membership,
            election=self._election,
            send=self._send,
        )
        self._proposals = Proposals(
            engine=engine,
            log=log,
            membership=membership,
            clock=clock,
            slowdown=self._slowdown,
            settings=settings,
        )
        self._payloads = DecodedPayloads(self.listener.decode)
        self._applier = Applier(
            engine=engine,
            log=log,
            machine=self._machine,
            membership=membership,
            proposals=self._proposals,
            clock=clock,
            settings=settings,
            payloads=self._payloads,
            wake=self._wake,
            flush_results=self._flush_results,
            has_space=self.listener.has_apply_space,
            on_applied=self.listener.on_applied,
            prefetch=self.listener.prefetch,
            worker=apply_worker,
        )
        self._read_index = ReadIndex(
            engine=engine,
            membership=membership,
            send=self._send_for_reads,
            clock=clock,
            slowdown=self._slowdown,
            settings=settings,
            # A random start keeps a reply to a request from before a restart from matching a new
            # one.
            first_seq=int.from_bytes(ids.random_bytes(7), "big"),
        )

    # --- state ------------------------------------------------------------------------------------
    @property
    def is_leader(self) -> bool:
        """Whether this node believes that it leads. Use it only for routing.

        A partitioned leader reports True for a while, so reads must use ``barrier``.
        """
        return self._engine.is_leader

    @property
    def leader(self) -> NodeId | None:
        """A routing hint. While a sync is overdue, it can be the leader of a later term."""
        return self._engine.leader() or (self._overdue.successor if self._overdue else None)

    @property
    def leader_silent_s(self) -> float:
        """Seconds since this node last heard from a leader, or 0 on the leader."""
        return 0.0 if self._engine.is_leader else self._election.leader_silent_s

    @property
    def term(self) -> int:
        return self._engine.term

    @property
    def commit_index(self) -> int:
        return self._engine.commit_index

    @property
    def acknowledged_index(self) -> int | None:
        """An upper bound on the indexes that were acknowledged to clients.

        It is None unless this node is the leader and has committed an entry of its term.
        """
        return self._engine.commit_index if self._engine.own_term_committed() else None

    @property
    def applied_index(self) -> int:
        return self._engine.applied_index

    @property
    def last_index(self) -> int:
        """The last index of the log, durable or not."""
        return self._log.last_index

    @property
    def logged_commit_index(self) -> int:
        """The last committed entry of the log. Unlike ``commit_index``, it may be unsynced."""
        return max(self._engine.commit_index, self._follower.leader_commit)

    def holds(self, index: int, term: int) -> bool:
        """Whether the log holds the entry of ``term`` at the unapplied ``index``."""
        return index <= self._log.last_index and self._log.term_at(index) == term

    def decoded_entries(
        self, first: int, last: int
    ) -> list[tuple[int, int, DecodedPayload | None]]:
        """Return the index, term and decoded payload of each entry from ``first`` to ``last``.

        The list ends early after one batch, and is empty if the entries are no longer in memory.
        """
        entries = self._log.cached_entries(first, last - first + 1, self._settings.apply_bytes_max)
        return [(entry[1], entry[2], self._payloads.peek(entry)) for entry in entries]

    @property
    def last_applied(self) -> tuple[int, int]:
        """(index, term) of the last entry in the state machine."""
        return self._machine.applied()

    @property
    def log_end(self) -> tuple[int, int]:
        """(index, term) of the last durable entry in this node's log."""
        index = self._log.synced_index
        return index, self._log.term_at(index)

    def settled_state(self) -> SettledState | None:
        """Return the state that a quorum read counts, or None if it must not count this node.

        It is None until the log ends in the current term and its member list is applied, and while
        no leader is known.
        """
        engine = self._engine
        membership = self._membership
        last_index = self._log.last_index
        term = engine.term
        is_settled = (
            self._log.term_at(last_index) == term
            and membership.is_applied
            and engine.leader() is not None
        )
        if not is_settled:
            return None
        is_leader = engine.is_leader
        return SettledState(
            members=membership.effective,
            term=term,
            is_leader=is_leader,
            last_index=last_index,
            acknowledged_index=self.acknowledged_index if is_leader else None,
            applied_index=engine.applied_index,
        )

    @property
    def members(self) -> MemberList:
        """The effective member list, which may not be committed yet."""
        return self._membership.effective

    @property
    def is_list_applied(self) -> bool:
        """Whether the effective member list is committed and applied."""
        return self._membership.is_applied

    def match_index(self, node: NodeId) -> int:
        """The highest index that ``node`` is known to hold durably. Valid only on the leader."""
        return self._engine.match_index(node)

    def durable_index_of(self, peer: NodeId) -> int:
        """The highest committed index that is known to be durable on ``peer``, or 0 if unknown.

        A follower knows this only of its leader, which announces a commit only after its own log is
        durable.
        """
        commit_index = self._engine.commit_index
        if self._engine.is_leader:
            return min(self._engine.match_index(peer), commit_index)
        return commit_index if peer == self._engine.leader() else 0

    def peer_rolled_back(self, peer: NodeId, index: int) -> None:
        """Record that the log of ``peer`` ends at ``index``, before entries that it acknowledged.

        If this node is the leader, it sends the missing entries again.
        """
        if self._engine.is_leader and self._engine.match_index(peer) > index:
            self._engine.forget_match(peer, index)
            self._replicator.connected(peer)
            self._replication_due = True
            self._wake()

    @property
    def has_committed_own_term(self) -> bool:
        """Whether this node is the leader and has committed an entry of its term."""
        return self._engine.is_leader and self._engine.own_term_committed()

    @property
    def may_change_members(self) -> bool:
        """Whether this leader has committed in its term, and applied the last member list."""
        return self._engine.own_term_committed() and self._membership.is_applied

    @property
    def list_to_record(self) -> MemberList | None:
        """The survivor list from `sos recover`, which this leader must propose before any other."""
        return self._membership.unrecorded if self.has_committed_own_term else None

    @property
    def is_recovering(self) -> bool:
        """Whether the log lacks the list from `sos recover`, so elections need all survivors."""
        return self._membership.unrecorded is not None

    @property
    def unacked_bytes_peak(self) -> int:
        """The most bytes that were ever in flight to one peer."""
        return self._replicator.unacked_bytes_peak

    def peers(self) -> tuple[PeerStatus, ...]:
        """Return the status of the other members and the learners."""
        engine = self._engine
        is_leader = self.is_leader
        membership = self._membership
        return tuple(
            PeerStatus(
                node=node,
                voter=node in membership.voters,
                learner=node in membership.learners,
                connected=node in membership.connected,
                match_index=engine.match_index(node) if is_leader else None,
            )
            for node in sorted((membership.effective.nodes | membership.learners) - {self.self_id})
        )

    # --- calls from the owner ---------------------------------------------------------------------
    def tick(self) -> None:
        """Run one tick. Raises only FatalStop.

        Call it when the listener asks, and otherwise after ``idle_s`` or 20 ms, whichever is later.
        """
        self._awake = False
        self._guarded(self._tick)

    def idle_s(self) -> float:
        """Return how long the next tick can wait. That is 0 while anything is in progress.

        A follower waits for its election timeout. A leader leaves out every second heartbeat.
        """
        engine = self._engine
        membership = self._membership
        now = self._clock.monotonic()
        last_index = self._log.last_index
        if (
            now < self._idle_from_s
            or engine.leader() is None
            or engine.applied_index < last_index
            or self._proposals.are_pending
            or self._proposals.are_held
            or self._read_index.are_waiting
        ):
            return 0.0
        if not engine.is_leader:
            return max(engine.campaign_at_s() - now, 0.0) if membership.is_voter else inf
        peers = membership.replication_targets() + membership.connected_storage_nodes()
        if any(engine.match_index(peer) < last_index for peer in peers):
            return 0.0
        if not peers and len(membership.voters) == 1:
            return inf
        return max(engine.heartbeat_at_s() + self._settings.heartbeat_s - now, 0.0)

    def begin(self) -> None:
        """Start taking part in elections. In term 0 no leader exists, so the first one is early."""
        if self._engine.term == 0:
            self._election.begin_first()

    def propose(self, payload: bytes, done: ProposeDone) -> None:
        """Append ``payload`` to the log of this leader.

        ``done`` is called exactly once, possibly before this method returns. Raises: FatalStop.
        """
        try:
            is_full = self._engine.is_leader and not self._has_entry_space()
        # Stop the process as a tick would. Otherwise the caller would wait for ``done`` forever.
        except OSError as error:
            raise FatalStop(f"raft: {error}", exit_code=EXIT_DISK) from error
        if is_full:
            done(Refused(reason=RefusedReason.QUEUE_FULL))
            return
        if self._proposals.add(payload, done):
            self._wake()

    def barrier(self, done: BarrierDone) -> None:
        """Request a read index, on any node.

        Once this node has applied the index passed to ``done``, its state includes every write that
        was acknowledged before this call. ``done`` receives None after ``barrier_s_max``.
        """

        def answered(index: int | None) -> None:
            if index is not None:
                self.apply_promptly(index)
            done(index)

        self.request_read_index(answered)

    def request_read_index(self, done: BarrierDone) -> None:
        """Like ``barrier``, but let the entries up to the index wait for their batch."""
        self._read_index.add(done)
        self._guarded(self._read_index.tick)  # The request does not need to wait for the next tick.

    def learn_commit(self, term: int, index: int) -> bool:
        """Note that the leader of ``term`` has committed ``index``.

        Returns False if the local log is not known to hold the committed entries.
        """
        return index <= max(self._follower.on_read_index(term, index), self._engine.commit_index)

    def apply_promptly(self, index: int) -> None:
        """Make the committed entries up to ``index`` visible without waiting for a batch."""
        if index > self._engine.applied_index:
            self._applier.want(index)
            self._wake()

    def send_commit_index(self, peer: NodeId) -> None:
        """Send ``peer`` a heartbeat now, if this node leads. Call this only during a tick."""
        if self._engine.is_leader and self._membership.is_replication_target(peer):
            self._schedule_replication(self._replicator.send_to(peer))

    def send_app(self, peer: NodeId, payload: bytes) -> bool:
        """Send an application message, which is opaque to Raft. Return False if it is dropped."""
        return self._links.send(peer, m.APP_BYTE + payload)

    def set_learners(self, nodes: Collection[NodeId]) -> None:
        """Set the learners: nodes that receive this leader's log but count toward no quorum."""
        self._membership.set_learners(nodes)
        if nodes:
            self._wake()

    def transfer_leadership(self, to: NodeId | None = None) -> bool:
        """Start a leadership transfer to ``to``, or to the first voter that has the whole log.

        Proposals are held for at most one election timeout. Returns False if no suitable voter is
        connected. The transfer has succeeded when ``is_leader`` becomes False.
        """
        targets = self._membership.connected_voters()
        if not self._engine.is_leader or not targets or (to is not None and to not in targets):
            return False
        self._transfer_target = to
        self._proposals.held_until_s = self._clock.monotonic() + self._settings.election_s_max
        self._wake()
        return True

    def compact(self, durable_index: int) -> None:
        """Let the journal drop entries before ``durable_index`` - 1.

        The state machine must hold ``durable_index`` durably. Raises: FatalStop.
        """
        log = self._log
        keep_from = min(durable_index, self._engine.applied_index) - 1
        if keep_from > log.first_index:
            self._guarded(lambda: log.deleteEntriesTo(keep_from - log.first_index))

    def release_machine(self) -> None:
        """Block until the caller may write to the state machine, up to the next tick.

        Raises: FatalStop.
        """
        self._guarded(self._applier.release_machine)

    def hold_log_from(self, index: int | None) -> None:
        """Keep the log from ``index`` on while a snapshot at that index is being served."""
        self._log.hold_from(index)

    def snapshot_point(self, index: int | None = None) -> SnapshotPoint | None:
        """Return the log position of a snapshot at ``index``, by default the applied index.

        Returns None if that index is not applied or the log no longer has its boundary entries.
        """
        at = self._engine.applied_index if index is None else index
        if at > self._engine.applied_index or at - 1 < self._log.first_index:
            return None
        before = self._log.read_entries(at - 1, 1, self._settings.batch_bytes)[0]
        last = self._log.read_entries(at, 1, self._settings.batch_bytes)[0]
        return SnapshotPoint(index=at, term=last[2], entries=(before, last))

    def install(
        self, point: SnapshotPoint, members: MemberList, swap: Callable[[], None]
    ) -> InstallDecision:
        """Install a fetched snapshot if it is ahead of this node's log.

        First the snapshot's term is made durable. Then ``swap()`` durably makes the snapshot the
        current state machine, and then the journal is reset. Proposals at or below the snapshot's
        index end as ``Unknown``. Raises: FatalStop.
        """
        decision = decide_install(self._log, self._engine.commit_index, point)
        if decision is InstallDecision.INSTALL and not self._has_entry_space():
            # Resetting the journal allocates a segment, and by then the swap cannot be undone.
            return InstallDecision.IGNORE
        if decision is InstallDecision.RAISE_COMMIT:
            self._follower.note_leader_commit(point.index)
        elif decision is InstallDecision.INSTALL:
            self._guarded(lambda: self._install(point, members, swap))
        self._wake()
        return decision

    def close(self) -> None:
        """Answer all pending proposals and barriers, and close the journal. Raises: FatalStop."""
        self.release_machine()
        self._proposals.close()
        self._read_index.close()
        self._guarded(self._log.sync)
        self._guarded(self._log.close)

    # --- calls from the transport -----------------------------------------------------------------
    def on_connected(self, peer: NodeId) -> None:
        """Handle a new connection. Frames sent on an earlier connection may have been lost."""
        self._engine.use_clock()
        self._membership.connected.add(peer)
        self._follower.connected()
        self._election.connected(peer)
        if self._engine.is_leader and self._membership.is_replication_target(peer):
            self._replicator.connected(peer)
            self._replication_due = True
            self._wake()

    def on_disconnected(self, peer: NodeId) -> None:
        """Handle the loss of the connection to ``peer``."""
        self._engine.use_clock()
        self._membership.connected.discard(peer)
        if peer == self._engine.leader():
            self._election.leader_is_gone()
            self._read_index.leader_is_gone()
            self._wake()

    def on_frame(self, peer: NodeId, frame: bytes) -> None:
        """Handle one frame. Raises: MessageRefused (close the connection), FatalStop."""
        message = m.decode(frame)
        self._guarded(partial(self._receive, peer, message))

    # --- the tick ---------------------------------------------------------------------------------
    def _tick(self) -> None:
        engine = self._engine
        log = self._log
        self._links.flush()  # Replies queued since the last tick must not wait for this one.
        self._election.tick()
        if self._proposals.are_queued and self._proposals.take():
            self.send_appends()  # PySyncObj would wait for its next heartbeat.
            self._links.flush()  # Send before a fast local sync blocks this thread.
        self.listener.publish_position()  # No command enters the log in the rest of the tick.
        log.start_sync()  # The leader syncs its log while the followers write theirs.
        if self._follower.flush_replies():
            self._links.flush()  # An acknowledgement must not wait for apply.
        self._follower.advance_commit()
        engine.library_tick()
        if engine.is_leader:
            self._lead()
        else:
            self._proposals.refuse_queued()
        self._read_index.tick()
        if (synced_index := log.synced_index) < log.last_index:
            log.start_sync()  # A new leader has appended its no-op, or a sync has ended meanwhile.
            if log.synced_index > synced_index:
                self._wake()
        self._follower.flush_replies()
        if self._membership.storage_nodes and engine.is_leader:
            nodes = self._membership.connected_storage_nodes()
            self._schedule_tick(self._storage_feed.send_due(nodes))
        now = self._clock.monotonic()
        if engine.applied_index != self._last_applied_index:
            self._last_applied_index = engine.applied_index
            self._idle_from_s = now + _IDLE_AFTER_S
        if now >= self._sweep_at_s:
            self._sweep_at_s = now + SWEEP_S
            self._proposals.sweep(now)
            self._read_index.sweep(now)

    def _lead(self) -> None:
        if self._replication_due:
            self._replication_due = False
            for peer in self._membership.replication_targets():
                self._schedule_replication(self._replicator.catch_up(peer))
        if self._membership.release_departing():
            self._replication_due = True
        self._watch_own_disk()
        if self._proposals.are_held and self._engine.is_leader:
            self._request_transfer()

    def _watch_own_disk(self) -> None:
        """Give up leadership if this leader's sync is overdue (see ``handover``).

        The leader first tries a leadership transfer, and steps down after an election timeout.
        """
        log = self._log
        now = self._clock.monotonic()
        others_index = self._others_index()
        if not self._lag.is_overdue(
            now,
            last_index=log.last_index,
            synced_index=log.synced_index,
            others_index=others_index,
            stretch=self._slowdown.cpu.factor,
        ):
            self._step_down_at_s = inf
            if self._is_probe_requested or (others_index and self._applier.busy_s):
                self._probe_if_needed(now)
        elif self._step_down_at_s == inf:
            self.listener.on_disk_overdue()
            self._overdue = OverdueSync(log.synced_index + 1)
            self.transfer_leadership()
            self._step_down_at_s = now + self._settings.election_s_max
        elif now >= self._step_down_at_s:
            self._engine.step_down()
            self._wake()

    def _others_index(self) -> int:
        """Return the index that a majority of connected voters has without this leader, or 0.

        A voter that waits for this leader's disk counts like the most advanced one, which could
        supply it instead.
        """
        voters = self._membership.connected_voters()
        majority = len(self._membership.voters) // 2 + 1
        if len(voters) < majority:
            return 0
        matches = {peer: self._engine.match_index(peer) for peer in voters}
        best = max(matches.values())
        for peer in voters:
            if matches[peer] < best and self._replicator.waits_for_disk(peer):
                matches[peer] = best
        return sorted(matches.values())[-majority]

    def probe_disks(self) -> None:
        """Make an idle leader add a no-op, whose sync shows which members' disks hang."""
        self._is_probe_requested = True

    def _probe_if_needed(self, now: float) -> None:
        """Append a no-op to test the disks, on request or while an apply is stuck.

        ``_watch_own_disk`` needs a new entry to detect a hung disk. If every client waits for an
        apply on that disk, no such entry arrives.
        """
        log = self._log
        is_stuck = min(self._applier.busy_s, now - self._probed_at_s) > _PROBE_AFTER_S
        is_needed = self._is_probe_requested or (is_stuck and self._proposals.are_pending)
        self._is_probe_requested = False
        is_quiet = self._engine.commit_index == log.last_index and not self._proposals.are_held
        if is_needed and is_quiet and self._has_entry_space():
            self._probed_at_s = now
            log.add(NO_OP, log.last_index + 1, self._engine.term)
            self.send_appends()

    def _request_transfer(self) -> None:
        last = self._log.last_index
        for peer in self._membership.connected_voters():
            if self._engine.match_index(peer) == last and self._transfer_target in (None, peer):
                self._send(peer, m.Transfer(self._engine.term))
                return

    # --- hooks that the engine calls --------------------------------------------------------------
    def may_campaign(self) -> bool:
        has_space = self.listener.free_bytes() >= self._settings.vote_free_bytes_min
        return has_space and self._election.may_campaign()

    def before_leading(self) -> None:
        """Discard the state left from an earlier term as leader."""
        self._lag = LeaderLag()
        self._replicator.reset()
        self._storage_feed.reset()
        self._membership.before_leading()

    def send_appends(self) -> None:
        """Send entries or a heartbeat to every connected target that is not a storage node."""
        self._engine.next_heartbeat_in(self._settings.heartbeat_s)
        for peer in self._membership.replication_targets():
            self._schedule_replication(self._replicator.send_to(peer))

    def _schedule_replication(self, due_in_s: float | None) -> None:
        """Schedule a tick for when the next append is due."""
        if due_in_s is not None:
            self._replication_due = True
            self._schedule_tick(due_in_s)

    def _schedule_tick(self, delay_s: float | None) -> None:
        if delay_s:
            self.listener.schedule_tick_after(delay_s)
        elif delay_s is not None:
            self._wake()

    def apply_committed(self) -> bool:
        # The engine calls this right after its commit rule, even if it has just stepped down.
        if (commit_index := self._engine.commit_index) != self._published_commit:
            self._published_commit = commit_index
            self.listener.publish_position()
        return self._applier.tick()

    def _flush_results(self) -> None:
        self.listener.flush_results()
        self._links.flush()

    def send_from_engine(self, node: NodeId, message: Mapping[str, object]) -> None:
        """Send a message that PySyncObj produced. Append replies wait for the log's sync."""
        kind = message["type"]
        if kind == "next_node_idx":
            next_index = message["next_node_idx"]
            success = message["success"]
            assert isinstance(next_index, int)
            assert isinstance(success, bool)
            reset = bool(message["reset"])
            self._follower.reply_from_engine(node, next_index, reset=reset, success=success)
        elif kind == "request_vote":
            if node in self._membership.connected:
                log_term, log_index = self._election.log_end()
                self._send(node, m.RequestVote(self._engine.term, log_index, log_term))
        elif kind == "response_vote":
            self._send(node, m.Vote(self._engine.term))
        else:
            raise FatalStop(f"raft: unexpected message from PySyncObj: {kind}", exit_code=EXIT_BUG)

    # --- incoming messages ------------------------------------------------------------------------
    def _receive(self, peer: NodeId, message: m.Message) -> None:
        engine = self._engine
        if self._postpones_term(peer, message) or self._lacks_vote_space(message):
            return  # Drop the message, as the network might have.
        match message:
            case m.App():
                self.listener.on_app_message(peer, message.payload)
                return
            case m.Append() if not self._has_entry_space():
                spare_bytes = self.listener.free_bytes() - self._settings.vote_free_bytes_min
                self._follower.on_append_when_full(peer, message, spare_bytes=spare_bytes)
            case m.NeedSnapshot() if not self._has_entry_space():
                self._follower.treat_as_heartbeat(peer, message.term)
            case m.Append() if self._log.unsynced_bytes >= self._settings.unsynced_bytes_max:
                self._follower.treat_as_heartbeat(peer, message.term)
            case m.Append():
                self._follower.on_append(peer, message)
            case m.AppendReply():
                self._on_append_reply(peer, message)
                if self._is_redundant(peer, message):
                    return
            case m.ConfirmTerm():
                is_current = message.term == engine.term
                self._send(peer, m.ConfirmTermReply(message.seq, engine.term, is_current))
                return
            case m.ConfirmTermReply():
                if message.term <= engine.term:
                    self._read_index.confirmed_by(peer, message)
                    return
                self._adopt(peer, message.term)
            case m.ReadIndexRequest():
                self._read_index.asked_by(peer, message)
                return
            case m.ReadIndexReply():
                committed = self._follower.on_read_index(message.term, message.index)
                self._read_index.answered(message)
                if committed <= engine.commit_index:
                    return
            case m.NeedSnapshot():
                if self._follower.on_need_snapshot(peer, message):
                    self.listener.on_need_snapshot(peer, message.first_index)
            case m.RequestVote():
                self._election.on_request(peer, message)
            case m.Vote():
                self._election.on_vote(peer, message)
            case m.PreVote():
                self._election.on_pre_vote(peer, message)
            case m.PreVoteOk():
                self._election.on_pre_vote_ok(peer, message)
            case m.NewerTerm():
                self._adopt(peer, message.term)
            case m.Transfer():
                self._election.on_transfer(peer, message)
            case _:
                assert_never(message)
        self._wake()

    def _postpones_term(self, peer: NodeId, message: m.Message) -> bool:
        """Step down without saving a later term while a sync is overdue. Returns True if so.

        The write would block the loop, which can still forward proposals to the new leader.
        """
        overdue = self._overdue
        if overdue is None or isinstance(message, m.App | m.PreVote):
            return False
        if self._log.synced_index >= overdue.index:
            self._overdue = None
            return False
        if message.term <= self._engine.term:
            return False
        self._engine.step_down()
        self._proposals.close()  # Only the new leader can report their results.
        if isinstance(message, m.Append | m.NeedSnapshot):
            overdue.heard_leader(peer, message.term)
            self._election.heard_leader()
        self._wake()
        return True

    def _has_entry_space(self) -> bool:
        return self.listener.free_bytes() >= self._settings.entry_free_bytes_min

    def _lacks_vote_space(self, message: m.Message) -> bool:
        """Whether ``message`` may require saving a term or vote while the disk is too full."""
        match message:
            case (
                m.App() | m.ConfirmTerm() | m.ReadIndexRequest() | m.ReadIndexReply() | m.PreVote()
            ):
                return False
            case m.RequestVote() | m.Vote() | m.PreVoteOk() | m.Transfer() | m.NewerTerm():
                may_save_vote = True
            case m.Append() | m.AppendReply() | m.ConfirmTermReply() | m.NeedSnapshot():
                may_save_vote = message.term > self._engine.term
            case _:
                assert_never(message)
        return may_save_vote and self.listener.free_bytes() < self._settings.vote_free_bytes_min

    def _on_append_reply(self, peer: NodeId, reply: m.AppendReply) -> None:
        engine = self._engine
        self._adopt(peer, reply.term)
        if (
            reply.term == engine.term
            and engine.is_leader
            and self._membership.is_replication_target(peer)
        ):
            can_send = self._replicator.replied(peer, reply)
            self._replication_due |= can_send and peer not in self._membership.storage_nodes

    def _is_redundant(self, peer: NodeId, reply: m.AppendReply) -> bool:
        """Whether a handled reply leaves no work for a tick: a voter has only committed entries.

        This is the reply to a heartbeat, or the reply that arrives after those of a quorum. A
        storage node's reply never needs a tick, because ``StorageFeed`` has its own schedule.
        """
        if peer in self._membership.storage_nodes:
            return self._engine.is_leader
        return (
            reply.success
            and reply.next_index <= self._engine.commit_index + 1
            and self._engine.is_leader
            and peer in self._membership.voters
            and not self._replication_due
            and not self._proposals.are_held
        )

    def _adopt(self, peer: NodeId, term: int) -> None:
        """Step down into ``term`` if it is higher than the current term."""
        if term > self._engine.term:
            self._engine.adopt_term(peer, term)

    # --- helpers ----------------------------------------------------------------------------------
    def _install(self, point: SnapshotPoint, members: MemberList, swap: Callable[[], None]) -> None:
        # The snapshot may come from a term that this node has never seen. The log's last term must
        # not exceed the term in the vote file.
        self._adopt(self.self_id, point.term)
        self._applier.release_machine()
        self._log.sync()
        swap()
        assert self._machine.applied() == (point.index, point.term)
        self._log.reset_to(list(point.entries))
        self._engine.start_at(point.index, point.index)
        self._membership.reset(point.index, members)
        self._proposals.skipped_to(point.index)
        self._follower.installed(point.index)
        self._payloads.clear()

    def _guarded(self, action: Callable[[], None]) -> None:
        """Run ``action``, and turn every exception into FatalStop so replicas cannot diverge."""
        self._engine.use_clock()
        try:
            action()
        except FatalStop:
            raise
        except Corruption as error:
            raise FatalStop(str(error), exit_code=EXIT_DAMAGE) from error
        except OSError as error:
            raise FatalStop(f"raft: {error}", exit_code=EXIT_DISK) from error
        except Exception as error:
            raise FatalStop(f"raft: {error!r}", exit_code=EXIT_BUG) from error

    def _wake(self) -> None:
        if not self._awake:
            self._awake = True
            self.listener.schedule_tick()

    def _send(self, peer: NodeId, message: m.Message) -> None:
        self._links.send(peer, m.encode(message))

    def _send_for_reads(self, peer: NodeId, message: m.Message) -> None:
        """Send a read index message. The entries that a storage node needs follow at once."""
        self._send(peer, message)
        if (
            peer in self._membership.storage_nodes
            and isinstance(message, m.ReadIndexReply)
            and self._engine.is_leader
            and self._replicator.lacks_committed(peer)
        ):
            self._storage_feed.hurry(peer)
            self._wake()


def _finish_install(log: Log, point: SnapshotPoint) -> None:
    """Reset the journal to the boundary entries of a snapshot. Raises: FatalStop, DiskFull."""
    if point.term > log.getCurrentTerm():
        # The term comes first: the log's last term must not exceed the term in the vote file.
        log.setCurrentTerm(point.term, None)
    log.reset_to(list(point.entries))
