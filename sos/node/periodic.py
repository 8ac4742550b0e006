"""What a member does at intervals: report, look at disk, log and digests, raise the sweep floor; and, leading, care for all."""

from __future__ import annotations

import asyncio
import os
from typing import TYPE_CHECKING

from sos import __version__
from sos.base import features
from sos.base.clock import Clock
from sos.base.errors import FatalStop, OutcomeUnknown, Unavailable
from sos.base.telemetry import log
from sos.catalog.schema.commands import RaiseLevel, RaiseSweepFloor
from sos.catalog.schema.model import NodeId
from sos.cluster import messages
from sos.cluster.health import member_status
from sos.cluster.health.partitions import Unreached
from sos.cluster.health.stalls import leaders_warnings
from sos.cluster.health.under_replication import Copies
from sos.cluster.leader_transfer import DiskReport, HandOver, Successor, fastest
from sos.cluster.messages import NodeReport
from sos.cluster.peer_state import check_digests, who_differs
from sos.cluster.schedulers.gc_watermark import FloorSamples
from sos.cluster.schedulers.resync import MemberView
from sos.node.gateway_watchdog import StoppedReaders
from sos.raft.epochs import count_of
from sos.raft.members import Member as RaftMember
from sos.raft.messages import encode_members

if TYPE_CHECKING:
    from sos.node.replica import Member


class Rounds:
    """Of one member; its timers call."""

    def __init__(
        self,
        member: Member,
        *,
        clock: Clock,
        floor_age_s: float,
        stopped_reader_s: float,
        settings: dict[str, str],
    ) -> None:
        self._member = member
        self._clock = clock
        self._settings = settings
        self._hand_over = HandOver(clock)
        self._floor = FloorSamples(clock=clock, age_s=floor_age_s)
        self._proposing: dict[type, asyncio.Task[None]] = {}  # by kind of command
        self._loop = asyncio.get_running_loop()
        self._digests: dict[int, bytes] = {}
        self.differing: dict[NodeId, int] = {}  # see ``who_differs``
        self._stopped = StoppedReaders(os.getppid(), looks_max=round(stopped_reader_s))

    def stepped_down(self) -> None:
        """This node leads no longer."""
        self._hand_over.stepped_down()

    def report(self) -> None:
        """Tell the peers where this node stands; the leader also cares for members and shares its table."""
        node = self._member
        report = NodeReport(
            applied_index=node.raft.applied_index,
            digests=tuple(self._digests.items())[-4:],
            is_disk_low=node.disk.is_low,
            # A leader of any release calls no such member in sync: this one may yet come back empty.
            is_fit=node.has_gateway and not node.has_rotten_bodies(),
            version=__version__,
            free_bytes=node.disk.free_bytes,
            doubt=node.doubt,
            level=features.LEVEL,
            settings=self._settings,
        )
        disk = DiskReport(
            sync_s=node.sync_times.typical_s(),
            is_full=node.disk.is_full,
            is_old=bool(node.contacts.old_disk.accusers),
            takes_rows=node.takes_rows,
            is_hung=node.is_disk_hung,
        )
        wall_ms = self._clock.wall_ms()
        payloads = (
            messages.encode_report(report),
            messages.encode_disk(disk),
            messages.encode_clock(wall_ms),
            messages.encode_log_end(node.raft.log_end, node.raft.last_applied),
        )
        connected = node.connected()
        for peer in connected:
            for payload in payloads:
                node.raft.send_app(peer, payload)
        node.peers.take_report(node.node, report, commit_index=node.raft.commit_index)
        node.peers.take_disk(node.node, disk)
        node.peers.take_clock(node.node, wall_ms)
        node.compare_clocks(wall_ms)
        node.proposer.is_held_up = self._is_held_up_by_full_disks()
        node.contacts.announce()
        node.follow_list()
        self._tell_leader()
        if node.raft.is_leader:
            self._record_recovery()
            if (level := node.level_to_raise_to()) is not None:
                self._propose(RaiseLevel(level=level))
            node.driver.update(member_status.member_views(node))
            views = member_status.member_views(node)  # again: the driver may have taken learners in
            self._mind_own_disk(disk, views)
            leaving = {row.node for row in node.raft.members.members if row.leaving}
            node.catch_up.update(
                [view for view in views if view.node not in leaving],
                commit_index=node.raft.commit_index,
            )
            node.expiry.update()
            self._look_for_risk(views)
            node.cuts.update(self._heard(), node.peers.unreached())
            frame = messages.encode_table(
                {
                    "members": member_status.member_rows(node, views),
                    "acknowledged_index": node.raft.acknowledged_index,
                    "waiting": member_status.waiting_rows(node),
                    "warnings": leaders_warnings(node),
                    "risk": list(node.risks.shown),
                }
            )
            for peer in connected:
                node.raft.send_app(peer, frame)
        node.proposer.expire()
        node.own.expire()
        node.scrubs.update()
        node.push_state()

    def _heard(self) -> list[RaftMember]:
        """The members with a fresh report, this one among them."""
        node = self._member
        return [one for one in node.raft.members.members if node.peers.report(NodeId(one.node))]

    def _tell_leader(self) -> None:
        """What only this node sees: how far its copy of the catalog is, and whom it does not reach."""
        node = self._member
        fit = [
            one
            for one in self._heard()
            if one.node != node.node
            and (told := node.peers.report(NodeId(one.node)))
            and told.is_fit
        ]
        node.reach.watch(fit if node.contacts.is_listed and node.has_gateway else ())
        unreached = Unreached(
            cores=tuple(node.contacts.away_s()),
            blob_ports=node.reach.closed(),
            tried=node.reach.tried(),
        )
        if node.raft.is_leader:
            node.peers.take_unreached(node.node, unreached)
        elif (leader := node.raft.leader) is not None:
            node.raft.send_app(leader, messages.encode_unreached(unreached))
            if (copy := node.snapshots.progress()) is not None:
                node.raft.send_app(leader, messages.encode_catalog_copy(copy))

    def _is_held_up_by_full_disks(self) -> bool:
        """Whether the members within reach are a majority, and those of them that take entries are none."""
        node = self._member
        members, here = node.raft.members, {*node.connected(), node.node}
        full = {one for one in here if (disk := node.peers.disk(NodeId(one))) and disk.is_full}
        return members.is_majority(here) and not members.is_majority(here - full)

    def _look_for_risk(self, views: list[MemberView]) -> None:
        """How many blobs the members that are connected hold too few copies of."""
        node = self._member
        listed = {member.node: member for member in node.raft.members.members}
        with node.store.view() as view:
            blobs = view.counters().blob_count
        copies = [
            Copies(
                node=one.node,
                blobs_owed=one.blobs_owed if node.catch_up.is_compared(one) else None,
                is_leaving=listed[one.node].leaving,
            )
            for one in views
            if one.is_connected and one.node in listed
        ]
        away = [one.node for one in views if not one.is_connected and one.node in listed]
        node.risks.update(copies, away=away, quorum=node.raft.members.blob_quorum, blobs=blobs)

    def _mind_own_disk(self, own: DiskReport, views: list[MemberView]) -> None:
        """A leader whose disk is too slow, full or put back hands over to a member whose disk is better."""
        node = self._member
        heir = self._hand_over.choose(own, self._successors(views))
        if heir is not None and node.raft.transfer_leadership(heir):
            log.warning(
                "core.leader.hands_over",
                to=heir,
                sync_s=own.sync_s,
                is_full=own.is_full,
                is_old=own.is_old,
            )

    def _hand_over_to_room(self) -> bool:
        """If this node leads, to one that is not low and so goes on applying; whether one was asked."""
        node = self._member
        if not node.raft.is_leader:
            return False
        views = [view for view in member_status.member_views(node) if not view.is_disk_low]
        heir = fastest([one for one in self._successors(views) if not one.disk.is_old])
        if heir is None or not node.raft.transfer_leadership(heir):
            return False
        log.info("core.leader.hands_over", to=heir, why="it writes its catalog anew")
        return True

    def _successors(self, views: list[MemberView]) -> list[Successor]:
        node = self._member
        # One that is to be removed would hand back at once, and the last look begin again.
        members = (m for m in node.raft.members.members if m.name != node.changes.leaver)
        staying = {m.node for m in members if not m.leaving} - {node.node}
        return [
            Successor(node=view.node, disk=disk)
            for view in views
            if view.node in staying
            and view.is_connected
            and view.is_up_to_date
            and view.is_fit
            and (disk := node.peers.disk(view.node)) is not None
        ]

    def _record_recovery(self) -> None:
        """After `sos recover` the survivors' list goes into the log before any other (protocols.md 3.7).

        Before it the level at which its epoch keeps version ids apart, if all survivors have that release (decision 106).
        """
        node = self._member
        survivors = node.raft.list_to_record
        if survivors is None or node.may_hear_more_levels():
            return
        if node.applied_level() < features.FIFTH:
            if node.lowest_level() >= features.FIFTH:
                self._propose(RaiseLevel(level=features.FIFTH))
                return
            log.warning("core.recovered.ids_may_repeat", why="a survivor is of an older release")
        nodes = [member.node for member in survivors.members]
        log.warning("core.recovered", members=nodes, epoch=count_of(survivors.epoch))
        node.raft.propose(encode_members(survivors), lambda _: None)

    def each_second(self) -> None:
        node = self._member
        if node.disk.look():
            log.warning(
                "core.disk",
                is_low=node.disk.is_low,
                free_bytes=node.disk.free_bytes,
            )
            node.push_state()
        node.compaction.update(self._hand_over_to_room)
        node.log_holds.update(node.peers.applied)
        node.raft.compact(node.store.durable_index)
        node.store.clear_stale_readers()
        self._stopped.look(node.store.reading_processes(), node.take_silent_gateways())
        with node.store.view() as view:
            digests = view.digests()
            if node.raft.is_leader and view.is_releasing():
                # Any entry lets go of more; on full disks no client makes one.
                self._propose(RaiseSweepFloor(floor_index=view.sweep_floor()))
        # The newest entry, too: a cluster at rest compares all that it has.
        self._digests = {**dict(digests.kept), digests.applied_index: digests.chain}
        self._check_digests()

    def _check_digests(self) -> None:
        node = self._member
        members = node.raft.members
        others = [NodeId(m.node) for m in members.members if m.node != node.node]
        reports = {other: node.peers.report(other) for other in others}
        known = [report for report in reports.values() if report is not None]
        try:
            check_digests(self._digests, known, majority=members.majority)
        except FatalStop as error:
            node.stop(error)
            return
        before, self.differing = self.differing, who_differs(self._digests, reports, self.differing)
        for other, index in self.differing.items():
            if other not in before:
                log.error("core.digests.differ", member=other, index=index)

    def sample_floor(self) -> None:
        node = self._member
        self._floor.sample(node.raft.applied_index)
        floor = self._floor.floor()
        if not node.raft.is_leader or floor is None:
            return
        with node.store.view() as view:
            if floor <= view.sweep_floor():
                return
        self._propose(RaiseSweepFloor(floor_index=floor))

    def _propose(self, command: RaiseLevel | RaiseSweepFloor) -> None:
        """Unless one of its kind is under way, or disks are full; whoever leads later looks again."""
        kind = type(command)
        if kind not in self._proposing and not self._member.proposer.is_held_up:
            self._proposing[kind] = self._loop.create_task(self._carry_out(command))

    async def _carry_out(self, command: RaiseLevel | RaiseSweepFloor) -> None:
        try:
            await self._member.own.propose(command)
        except (Unavailable, OutcomeUnknown) as error:
            log.info("core.propose.later", command=type(command).__name__, why=str(error))
        finally:
            del self._proposing[type(command)]
