"""A formed node: Raft over the catalog, driven from the loop, with all that hangs on its turns."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path
from typing import Any, Final

from sos.base.clock import Clock, IdSource
from sos.base.errors import FatalStop, Removed
from sos.base.features import FOURTH, SEVENTH
from sos.base.limits import COMMIT_S_MAX, DRAIN_S_MAX, LEADER_SILENT_S_MAX, MIB, READ_BARRIER_S_MAX
from sos.base.telemetry import log
from sos.catalog.integrity import check_markers
from sos.catalog.schema.codec import decode_formation, has_long_report
from sos.catalog.schema.commands import Command
from sos.catalog.schema.keys import describe
from sos.catalog.schema.model import BlobId, FormationRecord, NodeId
from sos.catalog.schema.results import Result
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.bootstrap.identity import Formed, Identity
from sos.cluster.clocks import is_clock_off, time_of_majority
from sos.cluster.health import member_status
from sos.cluster.health.blob_probes import Reach
from sos.cluster.health.disk_latency import SyncTimes
from sos.cluster.health.disk_space import DiskWatch
from sos.cluster.health.partitions import Cuts
from sos.cluster.health.under_replication import Risks
from sos.cluster.inbox import Inbox
from sos.cluster.jobs import Jobs
from sos.cluster.member_list import member_states, to_raft_list
from sos.cluster.membership.discovery import Contacts
from sos.cluster.membership.pending_change import Changes
from sos.cluster.membership.reconciler import MemberDriver
from sos.cluster.membership.removal_check import LastLook
from sos.cluster.membership.requests import ChangeRequests
from sos.cluster.messages import encode_log_end
from sos.cluster.peer_state import REPORT_S, Backlog, Peers
from sos.cluster.proposer import OwnProposals, Proposer, Row
from sos.cluster.read_barrier import Barriers
from sos.cluster.recovery.only_member import OnlyMember
from sos.cluster.schedulers.compaction import Compaction
from sos.cluster.schedulers.lifecycle import Expiry
from sos.cluster.schedulers.log_holds import LogHolds
from sos.cluster.schedulers.replica_reports import HolderReports
from sos.cluster.schedulers.resync import CatchUp
from sos.cluster.schedulers.scrub import Scrubs
from sos.cluster.schedulers.snapshot_install import SnapshotFetch, installed_at
from sos.config.loader import Config
from sos.config.model import DOMAIN_FLAG, common_settings
from sos.host.disk_sizes import disk_sizes
from sos.link.protocol import Barrier, NodeState
from sos.link.server import Connection, LinkServer
from sos.node.periodic import Rounds
from sos.raft.api import RaftSettings
from sos.raft.log.journal import FileJournal
from sos.raft.members import MemberList
from sos.raft.messages import decode_members
from sos.raft.node import RaftNode
from sos.raft.transport.node_transport import NodeTransport

_TICK_S: Final = 0.02
_SECOND_S: Final = 1.0
# A transaction of the catalog costs about 0.9 ms of CPU besides its rows, most of it in the kernel: 7 writes in
# one take 146 us each, 28 take 95. Readers do not wait: a barrier asks for what it needs.
_APPLY_GATHER_S: Final = 0.04
_DOUBT_BITS: Final = 32
_ANSWER_MAX: Final = 255  # a later release may know more answers than this one
_REMOVED_S: Final = 1.5  # so long a removed node still answers whoever asked it for that
# An hour: new rules take effect within it, what they let go at midnight.
_EXPIRY_PERIODS: Final = 60
# Then no leader answered, or this node is far behind.
_BARRIER_S_MAX: Final = READ_BARRIER_S_MAX + 1.0
_OLD_GENERATION_S: Final = 30.0  # gateways change to a new generation with their next view


class Member:
    """Everything of a core that exists once the node belongs to a cluster. Belongs to one loop."""

    def __init__(
        self,
        *,
        config: Config,
        identity: Identity,
        journal: FileJournal,
        store: CatalogStore,
        transport: NodeTransport,
        link: LinkServer,
        clock: Clock,
        ids: IdSource,
        sync_times: SyncTimes,
        only_member: OnlyMember,
        is_new: bool,
        became_member: Callable[[], None],
        stop: Callable[[BaseException], None],
    ) -> None:
        """``is_new``: this process began the cluster with the others, so no earlier release ever ran it."""
        assert isinstance(identity.formation, Formed)
        self.record: FormationRecord = decode_formation(identity.formation.record)
        self.node = identity.node
        self.data = Path(config.node.data)
        self.store = store
        self.journal = journal
        self._config = config
        self._clock = clock
        self._transport = transport
        self._link = link
        self.stop = stop
        self._only_member = only_member
        self._is_new = is_new
        self._is_clock_off = False
        self._domain = config.s3.domain
        self._may_be_rotten = True
        self._became_member: Callable[[], None] | None = became_member
        self._loop = asyncio.get_running_loop()
        listed = store.members()
        self._was_member = any(one.node == self.node for one in listed.members)  # at this start
        self.sync_times = sync_times
        self.disk = DiskWatch(config.node.data, sizes=disk_sizes(config))
        self.raft = RaftNode(
            self_id=self.node,
            members=to_raft_list(listed.members, epoch=listed.epoch),
            recovered=decode_members(identity.recovered) if identity.recovered else None,
            journal=journal,
            machine=store,
            links=transport,
            clock=clock,
            ids=ids,
            settings=RaftSettings(
                apply_gather_s=_APPLY_GATHER_S,
                entry_room_bytes=self.disk.floor_bytes,
                vote_room_bytes=min(self.disk.floor_bytes // 8, MIB),
            ),
            installed_at=installed_at(store.boundary),
        )
        self.raft.wake = self._schedule_tick
        self.raft.wake_after = self._schedule_later_tick
        self.raft.room_bytes = self.disk.room_bytes
        self.raft.has_apply_room = self._has_apply_room
        self.raft.is_laborious = has_long_report
        self.proposer = Proposer(
            self.raft,
            clock=clock,
            lowest_level=self.lowest_level,
            may_hear_more=self.may_hear_more_levels,
        )
        self.barriers = Barriers(self.raft)
        self.own = OwnProposals(
            self.proposer,
            clock=clock,
            session=ids.random_bytes(8),
            applied=lambda: self.raft.applied_index,
        )
        # Of another life of this process it is always another one: what died with it was perhaps not reported.
        self.doubt = identity.boot << _DOUBT_BITS
        self.holders = HolderReports(
            self.own.propose,
            node=self.node,
            boot=identity.boot,
            are_counted=self._are_counted,
            on_doubt=self._raise_doubt,
            last_sequence=self._last_report,
        )
        self.jobs = Jobs(link)
        self.catch_up = CatchUp(clock=clock, start_job=self.jobs.start, cancel_job=self.jobs.cancel)
        self.risks = Risks(clock=clock, start_job=self.jobs.start)
        self.peers = Peers(clock=clock)
        self._backlog = Backlog(clock=clock)
        self.expiry = Expiry(
            clock=clock,
            now_ms=self._majority_ms,
            start_job=self.jobs.start,
            cancel_job=self.jobs.cancel,
            period_s=config.test.sweep_period_s * _EXPIRY_PERIODS,
        )
        self.scrubs = Scrubs(
            node=self.node,
            start_job=self.jobs.start,
            broadcast=self.broadcast,
            clock=clock,
            ids=ids,
        )
        self.contacts = Contacts(
            node=self.node,
            config=config,
            raft=self.raft,
            store=store,
            transport=transport,
            clock=clock,
            peers=self.peers,
        )
        self.snapshots = SnapshotFetch(
            raft=self.raft,
            store=store,
            sources=self.contacts.connected_members,
            start_job=self.jobs.start,
            cancel_job=self.jobs.cancel,
        )
        self.snapshots.installed = self._on_installed
        self.compaction = Compaction(
            store=store,
            disk=self.disk,
            clock=clock,
            on_swapped=partial(self._on_installed, keep_old_s=0.0),
        )
        self.log_holds = LogHolds(raft=self.raft, store=store, clock=clock)
        self.raft.on_need_snapshot = lambda peer, index: self.snapshots.need(NodeId(peer), index)
        self.raft.may_elect = self.contacts.may_elect
        self.changes = Changes(clock=clock)
        self.reach = Reach(self.jobs.start, clock)
        self.cuts = Cuts(clock)
        self.driver = MemberDriver(
            node=self.node,
            clock=clock,
            raft=self.raft,
            store=store,
            contacts=self.contacts,
            peers=self.peers,
            catch_up=self.catch_up,
            changes=self.changes,
            views=lambda: member_status.member_views(self),
            risks=self.risks,
            reach=self.reach,
            last_look=LastLook(self.catch_up, self.scrubs),
            away_s_min=config.test.wiped_away_s,
            level=self._needed_level,
        )
        self.change_requests = ChangeRequests(
            self.raft,
            self.changes,
            barrier=self.barriers.request,
            situation=self.driver.situation,
            removed=lambda: self.node if self._is_removed else None,
            told_leader=self.peers.teller,
            running=self._running,
            who_answers=transport.who_answers,
        )
        self._list = self.raft.members  # as it was last followed
        self.rounds = Rounds(
            self,
            clock=clock,
            floor_age_s=config.test.orphan_age_s,
            stopped_reader_s=config.test.stopped_reader_s,
            settings=common_settings(config.s3),
        )
        self._inbox = Inbox(
            raft=self.raft,
            proposer=self.proposer,
            peers=self.peers,
            snapshots=self.snapshots,
            scrubs=self.scrubs,
            contacts=self.contacts,
            change_requests=self.change_requests,
            log_holds=self.log_holds,
        )
        self.raft.on_app = self._inbox.take
        self.raft.flush_results = self._flush_results
        self._is_tick_due = False
        self._later_tick_at_s = 0.0
        self._later_tick: asyncio.TimerHandle | None = None
        self._removal_retry: asyncio.TimerHandle | None = None
        self._is_closed = False
        self._is_removed = self._is_ending = False
        self.removed_why: str | None = None
        self._is_leader = False
        self._leader: str | None = None
        self._pushed = NodeState()
        self._timers: list[asyncio.TimerHandle] = []
        self._handed_over = asyncio.Event()
        self.ticks = 0
        self.tick_lag_s = 0.0  # of all turns: how much later they came than the next one was due
        self._ticked_at = inf

    # --- life -------------------------------------------------------------------------------------
    def start(self) -> None:
        """Take part: dial the members, tick, tell the gateways."""
        self.disk.look()
        self.follow_list()
        self._transport.set_raft_handler(self)
        self.raft.begin()
        self._every(_TICK_S, self._tick)
        self._every(REPORT_S, self.rounds.report)
        self._every(_SECOND_S, self.rounds.each_second)
        self._every(self._config.test.sweep_period_s, self.rounds.sample_floor)
        self.push_state()

    def _every(self, seconds: float, action: Callable[[], None]) -> None:
        slot = len(self._timers)

        def run() -> None:
            self._timers[slot] = self._loop.call_later(seconds, run)
            action()

        self._timers.append(self._loop.call_later(seconds, run))

    async def drain(self, deadline_s: float) -> None:
        """Hand the leadership over, if somebody can take it."""
        self._handed_over.clear()
        if not self.raft.transfer_leadership():
            return
        try:
            async with asyncio.timeout(deadline_s):
                await self._handed_over.wait()
        except TimeoutError:
            log.warning("core.drain.still_leader")

    def quiesce(self) -> None:
        """Turn no more: what still arrives finds nobody."""
        self._is_closed = True
        for timer in self._timers:
            timer.cancel()

    def close(self) -> None:
        """Answer everybody who waits; close journal and catalog. After ``quiesce``."""
        self.proposer.refuse_waiting()
        self.raft.close()
        self.store.close()

    # --- turns ------------------------------------------------------------------------------------
    def _schedule_tick(self) -> None:
        if not self._is_tick_due:
            self._is_tick_due = True
            self._loop.call_soon(self._tick)

    def _schedule_later_tick(self, after_s: float) -> None:
        """The earliest wish counts: that turn asks again for whoever still rests."""
        at_s = self._loop.time() + after_s
        if self._later_tick is not None:
            if self._later_tick_at_s <= at_s:
                return
            self._later_tick.cancel()
        self._later_tick_at_s = at_s
        self._later_tick = self._loop.call_later(after_s, self._tick_later)

    def _tick_later(self) -> None:
        self._later_tick = None
        self._schedule_tick()

    def _tick(self) -> None:
        self._is_tick_due = False
        if self._is_closed:
            return
        now = self._loop.time()
        self.ticks += 1
        self.tick_lag_s += max(now - self._ticked_at - _TICK_S, 0.0)
        self._ticked_at = now
        try:
            self.raft.tick()
        except FatalStop as error:
            self.stop(error)
            return
        self._link.applied_index = self.raft.applied_index
        self.barriers.release()
        self.driver.turn()
        applied_index, commit_index = self.raft.applied_index, self.raft.commit_index
        if self._backlog.is_done(applied_index=applied_index, commit_index=commit_index):
            self.rounds.report()
        if self.raft.members is not self._list:
            self.follow_list()
        leader = self.raft.leader
        if leader != self._leader or self.raft.is_leader != self._is_leader:
            self._leader_changed(leader)

    def _flush_results(self) -> None:
        self._inbox.flush()
        self._link.flush()

    def _leader_changed(self, leader: str | None) -> None:
        self._leader = leader
        self.proposer.give_up(lambda old: old != leader)
        if self._is_leader != self.raft.is_leader:
            self._is_leader = self.raft.is_leader
            if not self._is_leader:
                self._handed_over.set()
                self.rounds.stepped_down()
                self.proposer.refuse_waiting()
            self.catch_up.reset()
            self.expiry.reset()
            self.risks.reset()
            self.driver.reset()
            self.cuts.reset()
        log.info("core.leader", leader=leader, term=self.raft.term, self_leads=self._is_leader)
        self.push_state()

    # --- what the transport calls -----------------------------------------------------------------
    def on_connected(self, peer: str) -> None:
        if self._is_closed:
            return
        # Before anything else: a node whose disk was put back must not vote.
        self.raft.send_app(peer, encode_log_end(self.raft.log_end, self.raft.last_applied))
        self.raft.on_connected(peer)
        self.contacts.silent_since[NodeId(peer)] = self._clock.monotonic()
        self.push_state()

    def on_disconnected(self, peer: str) -> None:
        if self._is_closed:
            return
        if self.contacts.is_listed:
            self.peers.has_held(NodeId(peer), self.raft.held_by(peer))
        self.raft.on_disconnected(peer)
        self.peers.forget(NodeId(peer))
        self.contacts.newcomers.forget(NodeId(peer))
        self.contacts.relocated.forget(NodeId(peer))
        self.contacts.silent_since.pop(NodeId(peer), None)
        self.proposer.give_up(lambda leader: leader == peer)
        self.push_state()

    def on_frame(self, peer: str, frame: bytes) -> None:
        """Raises: MessageRefused (the transport closes that connection)."""
        if self._is_closed:
            return
        self.contacts.silent_since.pop(NodeId(peer), None)
        try:
            self.raft.on_frame(peer, frame)
        except FatalStop as error:
            self.stop(error)

    # --- what gateways ask ------------------------------------------------------------------------
    def submit(self, connection: Connection, rows: list[Row]) -> None:
        self.proposer.submit(rows, connection)

    def barrier(self, connection: Connection, round_number: int) -> None:
        def done(index: int | None) -> None:
            if index is None:
                connection.fail_barrier(round_number)
            else:
                barrier = Barrier(generation=self.store.generation, index=index)
                connection.pass_barrier(round_number, barrier)

        self.barriers.request(done)

    def report_holders(
        self,
        connection: Connection,
        report: int,
        gained: tuple[BlobId, ...],
        lost: tuple[BlobId, ...],
    ) -> None:
        self.holders.add(gained, lost, lambda is_done: connection.answer_holders(report, is_done))

    def restore_row(self, row_key: bytes, original: bytes) -> None:
        """Not while the catalog takes no writes: then the gateway meets the row again, and reports damage."""
        try:
            if self._is_closed or not self._has_apply_room():
                return
            if self.store.restore_row(row_key, original):
                log.error("core.catalog.restored", row=describe(row_key))
        except FatalStop as error:
            self.stop(error)

    def gateway_lost(self, connection: Connection) -> None:
        """Its jobs ended with it, and perhaps it knew of lost copies that it had not told yet."""
        self.jobs.gateway_lost(connection)
        self._raise_doubt()

    @property
    def has_gateway(self) -> bool:
        """Whether gateway 0, which works on jobs, is there."""
        return self._link.first_gateway() is not None

    @property
    def is_disk_hung(self) -> bool:
        """Whether a gateway's read or write of a blob has outlasted the deadline of its request."""
        return any(gateway.is_disk_hung for gateway in self._link.connections)

    def has_rotten_bodies(self) -> bool:
        """Whether the start found some that are not put back yet. Only a start leaves that mark."""
        if self._may_be_rotten:
            with suppress(OSError):
                self._may_be_rotten = check_markers.has_rotten_bodies(self.data / "catalog")
        return self._may_be_rotten

    def take_silent_gateways(self) -> set[int]:
        """Their process ids; as ``LinkServer.take_silent``."""
        return {connection.pid for connection in self._link.take_silent() if connection.pid}

    def _are_counted(self, blobs: Sequence[BlobId]) -> bool:
        if not blobs:
            return True
        with self.store.view() as view:
            return all(view.is_counted(self.node, blob) for blob in blobs)

    def _last_report(self) -> int:
        with self.store.view() as view:
            return view.report_sequence(self.node)

    def _raise_doubt(self) -> None:
        self.doubt += 1

    @property
    def leader(self) -> str | None:
        """Who leads, as a person may be told: the engine keeps the name of the last leader until there is another.

        One that stepped down for want of a majority stays connected, and is silent.
        """
        return self.last_leader if self.raft.leader_silent_s < LEADER_SILENT_S_MAX else None

    @property
    def last_leader(self) -> str | None:
        """Who led last, if it is connected; it may be stalled, or lead no more."""
        if self.raft.is_leader:
            return self.node
        leader = self.raft.leader
        return leader if leader in self._transport.connected() else None

    def connected(self) -> tuple[str, ...]:
        """Peers with an open connection."""
        return self._transport.connected()

    def scrub_states(self) -> list[dict[str, Any]]:
        """What each member last told of its scrub, with its name."""
        rows = self.scrubs.states([NodeId(one.node) for one in self.raft.members.members])
        return [{"name": row["node"].partition("@")[0], **row} for row in rows]

    def taken_out(self) -> list[str]:
        """Whom a person removed. The list in force drops a member before the catalog calls it removed."""
        with self.store.view() as view:
            marked = [one.node for one in view.removals() if one.leaving]
            marked += [one.node for one in view.members() if one.leaving]
        listed = self.raft.members.nodes
        return [node for node in marked if node not in listed]

    def _running(self) -> MemberList:
        here = {self.node, *self.connected()}
        return MemberList(
            members=tuple(row for row in self.raft.members.members if row.node in here)
        )

    async def propose(self, command: Command, *, deadline_s: float = COMMIT_S_MAX) -> Result:
        """A command of the core's own. Raises: Unavailable, OutcomeUnknown."""
        return await self.own.propose(command, deadline_s=deadline_s)

    async def is_ready(self, *, within_s: float = _BARRIER_S_MAX) -> bool:
        """Whether a linearizable request succeeds now: a gateway serves, and one barrier passes."""
        return self._link.is_serving and await self.passes_barrier(within_s=within_s)

    async def passes_barrier(self, *, within_s: float = _BARRIER_S_MAX) -> bool:
        """Whether this node holds all that was acknowledged before the call, and knows it in time."""
        done: asyncio.Future[int | None] = self._loop.create_future()

        def passed(index: int | None) -> None:
            if not done.done():
                done.set_result(index)

        self.barriers.request(passed)
        try:
            async with asyncio.timeout(within_s):
                return await done is not None
        except TimeoutError:
            return False

    # --- now and then -----------------------------------------------------------------------------
    def broadcast(self, payload: bytes) -> None:
        """To every connected peer."""
        for peer in self._transport.connected():
            self.raft.send_app(peer, payload)

    def _majority_ms(self) -> int | None:
        """A time that the clocks of a majority have passed."""
        return time_of_majority(self._clocks_ms(), self.raft.members.majority)

    def _clocks_ms(self) -> list[int]:
        """Of the members that told theirs a moment ago, this one among them."""
        return list(self.peers.clocks_ms(self.raft.members).values())

    def compare_clocks(self, own_ms: int) -> None:
        """The gateways learn it with the next state. Who hears no majority stays with what it knew: its writes only wait."""
        clocks_ms = self._clocks_ms()
        if len(clocks_ms) >= self.raft.members.majority:
            self._is_clock_off = is_clock_off(own_ms, clocks_ms)

    def lowest_level(self) -> int:
        """What every member applies, and who is to be admitted again without a person; the leader proposes nothing above it."""
        nodes = [NodeId(row.node) for row in self.raft.members.members]
        active = self.applied_level()
        lowest = self.peers.lowest_level(nodes, active=active)
        # Who is below what the catalog has is locked out already.
        older = {name: n for name, n in self.peers.levels_by_name().items() if active <= n < lowest}
        if not older or self.raft.is_recovering:  # its level keeps version ids apart (decision 106)
            return lowest
        with self.store.view() as view:
            is_leaving = {one.node.partition("@")[0]: one.leaving for one in view.removals()}
            is_leaving |= {one.name: one.leaving for one in view.members()}
        return min(
            (n for name, n in older.items() if not is_leaving.get(name, True)), default=lowest
        )

    def may_hear_more_levels(self) -> bool:
        """Whether a member that is connected has not told its level since this process began: it will within half a second."""
        here = {self.node, *self._transport.connected()}
        nodes = [NodeId(row.node) for row in self.raft.members.members if row.node in here]
        return not self.peers.have_told_levels(nodes)

    def applied_level(self) -> int:
        """The level that the catalog has: no build below it can serve it any more."""
        with self.store.view() as view:
            return view.level()

    def level_to_raise_to(self) -> int | None:
        """The level that a new cluster adopts as soon as every member supports it.

        An upgraded cluster is not raised, so that it can still go back to its former release.
        """
        self._is_new = self._is_new and self.applied_level() < FOURTH
        if not self._is_new:
            return None
        lowest = self.lowest_level()
        return next((level for level in (SEVENTH, FOURTH) if lowest >= level), None)

    def _needed_level(self) -> int:
        """What a newcomer must apply: a command of this level is in the catalog, or on its way there."""
        return max(self.applied_level(), self.proposer.level)

    def _on_installed(self, keep_old_s: float = _OLD_GENERATION_S) -> None:
        self.push_state()
        self._loop.call_later(keep_old_s, self._remove_old_generations)

    def _remove_old_generations(self) -> None:
        """In a thread: unlinking a large file takes longer than an election timeout."""
        if not self._is_closed:
            removal = self._loop.run_in_executor(None, self.store.remove_old_generations)
            removal.add_done_callback(self._on_removal_ended)

    def _on_removal_ended(self, removal: asyncio.Future[None]) -> None:
        try:
            removal.result()
        except OSError as error:
            log.warning("core.catalog.old_stays", why=str(error))
            if self._removal_retry is not None:
                self._removal_retry.cancel()  # one attempt removes them all
            self._removal_retry = self._loop.call_later(
                _OLD_GENERATION_S, self._remove_old_generations
            )

    # --- pictures ---------------------------------------------------------------------------------
    def push_state(self) -> None:
        """Tell the gateways, if anything changed."""
        members = self.raft.members
        leader = self.raft.leader
        state = NodeState(
            node=self.node,
            cluster_id=self.record.cluster_id,
            is_formed=True,
            generation=self.store.generation,
            applied_index=self.raft.applied_index,
            leader=None if leader is None else NodeId(leader),
            is_leader=self.raft.is_leader,
            members=member_states(members, own=self.node, connected=self._transport.connected()),
            write_quorum=members.blob_quorum,
            is_disk_low=self._lacks_room(for_blobs=True),
            takes_rows=not self._lacks_room(for_blobs=False),
            others=self.contacts.others(self.driver.learners),
            is_removed=self._is_ending,
            is_disk_full=self.disk.is_full,
            is_clock_off=self._is_clock_off,
            other_domains=self._other_domains(),
            reported_level=self.peers.lowest_reported_level(members.nodes),
        )
        if state != self._pushed:
            self._pushed = state
            self._link.push_state(state)

    def _other_domains(self) -> tuple[str, ...] | None:
        """None unless those report through whom it serves: its leader (which an old list may lack), or a majority."""
        members, leader = self.raft.members, self.raft.leader
        nodes = members.nodes if leader is None else members.nodes | {leader}
        told = {
            node: report.settings.get(DOMAIN_FLAG, "")
            for node in nodes - {self.node}
            if (report := self.peers.report(NodeId(node))) is not None
        }
        if leader in told or members.is_majority({self.node, *told}):
            return tuple(sorted(set(told.values()) - {"", self._domain}))
        return None

    def _has_apply_room(self) -> bool:
        """The catalog's disk can take the next entries, also if a foreign process fills it meanwhile."""
        if self.compaction.is_running:
            return False
        needed = self.disk.floor_bytes // 4
        return self.disk.room_bytes() >= needed and self.store.keep_room(needed)

    @property
    def takes_rows(self) -> bool:
        """Whether this disk is low, and yet has room for what needs no blob."""
        return self.disk.is_low and self.disk.takes_rows(self.store.space().free_bytes)

    def _lacks_room(self, *, for_blobs: bool) -> bool:
        """New writes are refused: this disk is low, or so many others are that no majority has room."""
        if self.disk.is_low and (for_blobs or not self.takes_rows):
            return True
        nodes = [NodeId(one.node) for one in self.raft.members.members]
        low = [node for node in nodes if (told := self.peers.report(node)) and told.is_disk_low]
        if not for_blobs:
            low = [
                node for node in low if not ((disk := self.peers.disk(node)) and disk.takes_rows)
            ]
        return len(nodes) - len(low) < self.raft.members.majority

    def follow_list(self) -> None:
        """Dial the members in force, know whom lists removed; a node that was removed itself ends here."""
        self._list = self.raft.members
        try:
            self._mark_only_member()
            self.contacts.look()
            if self._became_member is not None and self.contacts.is_listed:
                if not self._was_member:
                    self._transport.forget_starts()
                self._became_member()
                self._became_member = None
        except Removed as error:
            self._end_removed(error)
        except FatalStop as error:
            self.stop(error)  # put back, or a twin: nothing more may leave it
        self.push_state()

    def _mark_only_member(self) -> None:
        """Others count as soon as they have every entry, so not before the list that names them is committed."""
        is_only = self.raft.members.nodes == {self.node}
        if is_only or self.raft.is_list_applied:
            self._only_member.mark(is_only=is_only)

    def _end_removed(self, error: FatalStop) -> None:
        """Say so for a moment, then let the gateways drain: the node ends with the last of them."""
        if self._is_removed:
            return
        self._is_removed, self.removed_why = True, str(error)
        log.error("core.removed", why=str(error))
        self.change_requests.end()

        def drain() -> None:
            self._is_ending = True
            self.push_state()

        self._loop.call_later(_REMOVED_S, drain)
        self._loop.call_later(_REMOVED_S + DRAIN_S_MAX, self.stop, error)
