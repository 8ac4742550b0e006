"""The periodic work that only the leader does."""

from collections.abc import Iterator, Sequence
from functools import partial

from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.commands import EndHold, RaiseGcWatermark
from sos.catalog.schema.replicas.placement import RecordCapacities, SetNodeOut
from sos.catalog.schema.trusted_time import RecordTime
from sos.catalog.store.reading.views import View
from sos.cluster.health.leader_transfer import DiskReport, LeaderTransferPolicy, Successor, fastest
from sos.cluster.local_member import LocalMember
from sos.cluster.peers import messages
from sos.cluster.reporting.member_status import leader_table, member_views, reporting_members
from sos.cluster.schedulers.capacities import changed_capacities
from sos.cluster.schedulers.deferred_work import DEFERRED_PARTS, INDEX_BACKFILLS
from sos.cluster.schedulers.feed_expiry import FeedExpiry
from sos.cluster.schedulers.gc_watermark import HoldLeases, WatermarkSamples
from sos.cluster.schedulers.history_steps import HistorySteps
from sos.cluster.schedulers.leader_jobs import LeaderJobScheduler
from sos.cluster.schedulers.resync import MemberView
from sos.cluster.schedulers.steps import StepRunner, StepWork
from sos.cluster.time.trusted_clock import ClusterTime
from sos.config.model import Config
from sos.node.gateway_wiring.leader_jobs import LEADER_JOBS
from sos.raft.epochs import count_of
from sos.raft.messages import encode_members
from sos.status.status_types import LeaderTable, Pending


class LeaderTasks:
    """Drives membership, resync, lifecycle, the GC watermark, expiries and leader transfer.

    One instance serves all terms, because the transfer back-off and the GC samples must outlive a
    term. ``reset`` clears the state that belongs to a single term.
    """

    def __init__(self, member: LocalMember, *, clock: Clock, config: Config) -> None:
        self._member = member
        self._transfer_policy = LeaderTransferPolicy(clock)
        self._gc_samples = WatermarkSamples(clock=clock, age_s=config.test.orphan_age_s)
        self._hold_leases = HoldLeases(clock)
        # A lifecycle rule must not delete versions that a resumed conversion would copy again.
        jobs = () if config.is_converting else LEADER_JOBS
        self._jobs = [
            LeaderJobScheduler(job, member.jobs, clock, job.pause_s(config)) for job in jobs
        ]
        self.table = LeaderTable()  # The result of the last ``run`` or ``update_table``.
        # The command that the members' last reports have made due.
        self._wanted_mark: SetNodeOut | None = None
        runner = partial(
            StepRunner,
            open_view=member.store.view,
            propose=member.propose,
            read_time=member.consensus.trusted_clock.update,
        )
        self._after_report = [
            runner(StepWork(due=self._due_clock_record)),
            runner(INDEX_BACKFILLS),
            runner(StepWork(due=self._due_mark)),
            runner(StepWork(due=self._due_hold, reset=self._hold_leases.reset)),
            runner(StepWork(due=self._due_capacities)),
            runner(FeedExpiry(clock).work),
            runner(StepWork(due=member.consensus.upgrade_timer.due_raise)),
            runner(HistorySteps().work),
        ]
        self._watermark = runner(StepWork(due=self._due_watermark))
        self._deferred_parts = runner(DEFERRED_PARTS)
        self._runners = [*self._after_report, self._watermark, self._deferred_parts]

    def pending(self, view: View) -> list[Pending]:
        """Return the unfinished stepwise work of the cluster. This also works on a follower."""
        return [task for runner in self._runners for task in runner.work.pending(view)]

    def on_step_down(self) -> None:
        """Record the loss of leadership for the transfer back-off. ``reset`` clears the rest."""
        self._transfer_policy.stepped_down()

    def reset(self) -> None:
        """Discard the state of the last term. Called when this node gains or loses leadership."""
        member = self._member
        member.replication.resync_scheduler.reset()
        member.replication.balance.reset()
        for job in self._jobs:
            job.reset()
        member.replication.under_replication.reset()
        member.membership.reconciler.reset()
        member.membership.partitions.reset()
        for runner in self._runners:
            runner.reset()

    def run(self, own_disk: DiskReport, time: ClusterTime | None) -> None:
        """Run the tasks that follow each full report, and update ``table``."""
        member = self._member
        self._record_recovery()
        reconciler = member.membership.reconciler
        views = member_views(member)
        before = member.raft.members, reconciler.learners
        reconciler.update(views)
        if before != (member.raft.members, reconciler.learners):
            views = member_views(member)
        self._transfer_if_disk_is_bad(own_disk, views)
        self._probe_suspect_disks(views)
        self._balance(views)
        self._schedule_resyncs(views)
        with member.store.view() as view:
            for job in self._jobs:
                job.update(view, None if time is None else time.earlier_ms)
        self._start_steps(*self._after_report)
        member.membership.partitions.update(reporting_members(member), member.peers.unreached())
        self._count_and_tabulate(views)

    def update_table(self) -> None:
        """Run in place of ``run`` in a round in which only figures have changed."""
        self._count_and_tabulate(member_views(self._member))

    def _count_and_tabulate(self, views: list[MemberView]) -> None:
        member = self._member
        to_remove = member.membership.changes.member_to_remove
        member.replication.under_replication.update(views, to_remove)
        self.table = leader_table(member, views)

    def run_during_migration(self) -> None:
        """Run in place of ``run``. The status and a damaged member's rebuild need ``table``."""
        self._record_recovery()
        self.table = leader_table(self._member, member_views(self._member))

    def send_table(self, peers: Sequence[str]) -> None:
        payload = messages.Table(self.table).encode()
        for peer in peers:
            self._member.raft.send_app(peer, payload)

    def advance_gc_watermark(self) -> None:
        """Sample the applied index and, on the leader, raise the watermark to an old sample.

        Followers sample too, so that a new leader can raise the watermark at once.
        """
        with self._member.store.view() as view:
            self._gc_samples.sample(self._member.raft.applied_index, view.gc_watermark())
        if self._gc_samples.floor() is not None:  # This also discards older samples.
            self._start_steps(self._watermark)

    def continue_deferred_releases(self) -> None:
        """On the leader, propose the next batch of parts to release."""
        if self._member.consensus.migration.is_done:
            self._start_steps(self._deferred_parts)

    def transfer_before_compaction(self) -> bool:
        """Transfer leadership to a member with free space, which will keep applying entries.

        Return whether a transfer was started. On a follower, return False.
        """
        member = self._member
        if not member.raft.is_leader:
            return False
        views = [view for view in member_views(member) if not view.is_disk_low]
        target = fastest([peer for peer in self._successors(views) if not peer.disk.is_rolled_back])
        if target is None or not member.raft.transfer_leadership(target):
            return False
        log.info("core.leader.hands_over", to=target, why="the leader is compacting its catalog")
        return True

    def _start_steps(self, *runners: StepRunner) -> None:
        """Let each runner propose its next step, if this node leads and no full disks block it."""
        member = self._member
        if member.raft.is_leader and not member.consensus.proposer.is_blocked_by_full_disks:
            time = member.consensus.trusted_clock.update()
            with member.store.view() as view:
                for runner in runners:
                    runner.update(view, time)

    def _due_clock_record(self, view: View, time: ClusterTime | None) -> Iterator[RecordTime]:
        """Record a jump of the clock, or the cluster's first trusted time."""
        if (command := self._member.consensus.trusted_clock.record_of_jump()) is not None:
            if command.if_revision is not None:
                log.warning("core.clock.jumped", unaccepted_s=command.time.offset_ms // 1000)
            yield command

    def _due_mark(self, view: View, time: ClusterTime | None) -> Iterator[SetNodeOut]:
        if (mark := self._wanted_mark) is not None:
            log.warning("core.member.out" if mark.is_out else "core.member.back", member=mark.name)
            yield mark

    def _due_watermark(self, view: View, time: ClusterTime | None) -> Iterator[RaiseGcWatermark]:
        watermark = self._gc_samples.floor()
        if watermark is not None and watermark > view.gc_watermark():
            yield RaiseGcWatermark(watermark_index=watermark)

    def _due_hold(self, view: View, time: ClusterTime | None) -> Iterator[EndHold]:
        """End the holds whose backups have stopped renewing them."""
        for expired in self._hold_leases.expired(view.backups().holds):
            log.warning("backup.hold.expired", hold=expired.hold.hex(), index=expired.index)
            yield EndHold(hold=expired.hold, if_renewals=expired.renewals)

    def _due_capacities(self, view: View, time: ClusterTime | None) -> Iterator[RecordCapacities]:
        """If placement uses them, commit the zones and capacities that have changed."""
        policy = placement_policy(view)
        storage = self._member.peers.storage
        if policy.is_placed and (nodes := changed_capacities(policy, view.members(), storage)):
            yield RecordCapacities(nodes=nodes)

    def _transfer_if_disk_is_bad(self, own: DiskReport, views: list[MemberView]) -> None:
        """Transfer leadership if the local disk is slow, full or rolled back."""
        target = self._transfer_policy.choose(own, self._successors(views))
        if target is not None and self._member.raft.transfer_leadership(target):
            log.warning(
                "core.leader.hands_over",
                to=target,
                sync_s=own.sync_s,
                is_full=own.is_full,
                is_rolled_back=own.is_rolled_back,
            )

    def _successors(self, views: list[MemberView]) -> list[Successor]:
        member = self._member
        # A member that is about to be removed would transfer leadership back at once, and the
        # pre-removal verification would start over.
        rows = (
            row
            for row in member.raft.members.members
            if row.name != member.membership.changes.member_to_remove
        )
        staying = {row.node for row in rows if row.is_voter and not row.leaving} - {member.node}
        return [
            Successor(node=view.node, disk=disk)
            for view in views
            if view.node in staying
            and view.is_connected
            and view.is_up_to_date
            and view.is_fit
            and (disk := member.peers.disk(view.node)) is not None
        ]

    def _probe_suspect_disks(self, views: list[MemberView]) -> None:
        """Append a log entry to test the disk of a member that is waiting for it.

        A member that still has an entry to sync needs no other test.
        """
        raft = self._member.raft
        peers = self._member.peers
        for node in (view.node for view in views if view.is_connected):
            synced_index = raft.log_end[0] if node == self._member.node else raft.match_index(node)
            if synced_index >= raft.commit_index and peers.needs_test_write(node):
                raft.probe_disks()

    def _schedule_resyncs(self, views: list[MemberView]) -> None:
        raft = self._member.raft
        _, applied_term = raft.last_applied
        if applied_term != raft.term:
            return  # The catalog may lack losses that were reported to an earlier leader.
        leaving = {row.node for row in raft.members.members if row.leaving}
        staying = [view for view in views if view.node not in leaving]
        replication = self._member.replication
        replication.resync_scheduler.update(
            staying,
            replication.balance.plan,
            commit_index=raft.commit_index,
            is_removing=bool(leaving),
        )

    def _balance(self, views: list[MemberView]) -> None:
        """Keep repair and rebalancing running, and mark members as out or back."""
        member = self._member
        storage = {
            view.node: report for view in views if (report := member.peers.storage(view.node))
        }
        away_s = member.membership.discovery.away_s()
        self._wanted_mark = member.replication.balance.update(views, away_s, storage)

    def _record_recovery(self) -> None:
        """After `sos recover`, commit the list of survivors before any other entry."""
        raft = self._member.raft
        if (survivors := raft.list_to_record) is not None:
            nodes = [row.node for row in survivors.members]
            log.warning("core.recovered", members=nodes, epoch=count_of(survivors.epoch))
            raft.propose(encode_members(survivors), lambda _: None)
