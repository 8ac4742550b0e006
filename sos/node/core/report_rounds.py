"""Decides how much work a member's round of reports must do, by what has changed.

Writes of objects move only *figures*, such as indexes, free space and sync times. The status shows
those in the same round, but no decision needs them so soon. Every other input is *state*, whose
change makes the rounds full.
"""

from copy import replace
from enum import Enum, auto
from math import inf
from typing import Final

from sos.base.disk_health import classify
from sos.base.timing.clock import Clock
from sos.catalog.schema.model import NodeId
from sos.cluster.local_member import LocalMember
from sos.cluster.peers.state import REPORT_S
from sos.status.status_types import LeaderTable
from sos.workers.repair.messages import WatchReplicas
from sos.workers.replicas.census import TakeCensus

_SETTLE_S: Final = 3.0  # The work that follows a change can take several rounds.
# Every fourth round is full, because peers ignore a report after 3 s. Such a round also starts the
# work that only the passing of time makes due.
_FULL_ROUND_S: Final = 3.5 * REPORT_S
_CLOCK_STEP_S: Final = 30.0  # Setting a wall clock by this much is a change.
_SPACE_BITS: Final = 8  # Free space is compared to within 1%, because other programs change it.


class Round(Enum):
    """The work of one round. Each kind includes the kinds before it."""

    IDLE = auto()  # The node's report and the leader's last table show that the node is alive.
    FIGURES = auto()  # The node sends its figures, and the leader builds a new table.
    FULL = auto()  # The node also does the work that a change or the passing of time makes due.


class _Watch:
    """Tracks when a value last changed. None counts as a change every time."""

    def __init__(self) -> None:
        self._value: object = None
        self._changed_at_s = -inf

    def has_changed_lately(self, value: object, now: float) -> bool:
        if value is None or value != self._value:
            self._value = value
            self._changed_at_s = now
        return now - self._changed_at_s < _SETTLE_S


class ReportRounds:
    """Compares the inputs of each round with those of the previous one."""

    def __init__(self, member: LocalMember, clock: Clock) -> None:
        self._member = member
        self._clock = clock
        self._state = _Watch()
        self._figures = _Watch()
        self._job_messages = 0
        self._full_at_s = -inf

    def next_round(self, table: LeaderTable) -> Round:
        """Return the kind of this round. Call this once in each round.

        ``table`` is the last leader table that this node built.
        """
        now = self._clock.monotonic()
        job_messages = self._member.jobs.message_counts.total() - self._survey_count()
        state = self._read_state(table) if self._is_settled(table) else None
        has_new_figures = self._figures.has_changed_lately(self._read_figures(), now)
        if (
            self._state.has_changed_lately(state, now)
            or now - self._full_at_s >= _FULL_ROUND_S
            or job_messages != self._job_messages
        ):
            self._full_at_s = now
            self._job_messages = job_messages
            return Round.FULL
        return Round.FIGURES if has_new_figures else Round.IDLE

    def _is_settled(self, table: LeaderTable) -> bool:
        """Whether exactly the members are connected, all keep up, and no change is requested."""
        member = self._member
        nodes = self._member.raft.members.nodes
        rows = (table.members or ()) if member.raft.is_leader else ()
        return (
            member.leader is not None
            and nodes == {member.node, *member.connected()}
            and all(member.peers.is_up_to_date(NodeId(node)) for node in sorted(nodes))
            and all(row.in_sync and not row.leaving for row in rows)
            and not member.membership.changes.is_waited_for
            and not member.consensus.transport.superseded_by
        )

    def _read_state(self, table: LeaderTable) -> object:
        member = self._member
        raft = self._member.raft
        nodes = [NodeId(row.node) for row in raft.members.members]
        return (
            raft.term,
            raft.leader,
            raft.members,
            member.store.control_index,
            member.consensus.transport.refused_connections,
            member.peers.unreached(),
            [self._state_of(node) for node in nodes],
            self._read_repair_work(nodes, table) if raft.is_leader else None,
        )

    def _survey_count(self) -> int:
        """Count the results of the jobs that look at the replicas again after every write."""
        counts = self._member.jobs.message_counts
        return counts[TakeCensus] + counts[WatchReplicas]

    def _read_repair_work(self, nodes: list[NodeId], table: LeaderTable) -> object:
        """Return the missing replicas, and the work that the last surveys have found."""
        balance = self._member.replication.balance
        with self._member.store.view() as view:
            replicas = [view.member_replicas(node) for node in nodes]
        return (
            [counts and counts.blobs_missing for counts in replicas],
            [(backlog.is_due, backlog.lost) for backlog in map(balance.backlog, nodes)],
            balance.progress(),
            table.replication and table.replication.needs_repair,
        )

    def _state_of(self, node: NodeId) -> object:
        """Return the node's reports without their figures, so that a new field counts as state."""
        peers = self._member.peers
        report = peers.report(node)
        disk = peers.disk(node)
        storage = peers.storage(node)
        clock_ms = peers.clock_ms(node)
        blob_disks = () if storage is None else storage.disks
        return (
            report and replace(report, applied_index=0, digests=(), free_bytes=0, release_time_s=0),
            disk and (replace(disk, sync_s=None), classify(sync_s=disk.sync_s)),
            [replace(blob_disk, free_bytes=0, used_bytes=0) for blob_disk in blob_disks],
            storage and storage.refused_uploads,
            peers.tls(node),
            clock_ms and round((clock_ms / 1000 - self._clock.monotonic()) / _CLOCK_STEP_S),
        )

    def _read_figures(self) -> object:
        member = self._member
        return (
            member.raft.log_end,
            self._survey_count(),
            [self._figures_of(NodeId(row.node)) for row in member.raft.members.members],
        )

    def _figures_of(self, node: NodeId) -> object:
        peers = self._member.peers
        report = peers.report(node)
        disk = peers.disk(node)
        storage = peers.storage(node)
        return (
            report and (report.applied_index, _rounded(report.free_bytes or 0)),
            disk and disk.sync_s,
            storage and [_rounded(blob_disk.free_bytes) for blob_disk in storage.disks],
        )


def _rounded(size_bytes: int) -> int:
    dropped_bits = max(size_bytes.bit_length() - _SPACE_BITS, 0)
    return size_bytes >> dropped_bits << dropped_bits
