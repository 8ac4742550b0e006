"""Decides which rounds of reports a member may shorten, because nothing has changed."""

from copy import replace
from math import inf
from typing import Final

from sos.base.timing.clock import Clock
from sos.catalog.schema.model import NodeId
from sos.cluster.local_member import LocalMember
from sos.cluster.peers.state import REPORT_S
from sos.status.status_types import LeaderTable

_SETTLE_S: Final = 3.0  # The work that follows a change can take several rounds.
# Every fourth round is full, because peers ignore a report after 3 s. Such a round also starts the
# work that only the passing of time makes due.
_FULL_ROUND_S: Final = 3.5 * REPORT_S
_CLOCK_STEP_S: Final = 30.0  # Setting a wall clock by this much is a change.
_SPACE_BITS: Final = 8  # Free space is compared to within 1%, because other programs change it.


class IdleRounds:
    """Compares the inputs of each round with those of the previous one."""

    def __init__(self, member: LocalMember, clock: Clock) -> None:
        self._member = member
        self._clock = clock
        self._inputs: object = None
        self._job_messages = 0
        self._changed_at_s = self._full_at_s = -inf

    def is_full_round_due(self, table: LeaderTable) -> bool:
        """Return whether this round must do all its work. Call this once in each round.

        ``table`` is the last leader table that this node built.
        """
        now = self._clock.monotonic()
        job_messages = self._member.jobs.message_count
        inputs = self._read_inputs() if self._is_settled(table) else None
        if inputs is None or inputs != self._inputs:
            self._inputs = inputs
            self._changed_at_s = now
        is_due = (
            now - self._changed_at_s < _SETTLE_S
            or now - self._full_at_s >= _FULL_ROUND_S
            or job_messages != self._job_messages
        )
        if is_due:
            self._full_at_s = now
            self._job_messages = job_messages
        return is_due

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

    def _read_inputs(self) -> object:
        member = self._member
        raft = self._member.raft
        return (
            raft.term,
            raft.leader,
            raft.log_end,
            member.consensus.transport.refused_connections,
            member.peers.unreached(),
            [self._reports_of(NodeId(row.node)) for row in raft.members.members],
        )

    def _reports_of(self, node: NodeId) -> object:
        peers = self._member.peers
        report = peers.report(node)
        storage = peers.storage(node)
        clock_ms = peers.clock_ms(node)
        disks = () if storage is None else storage.disks
        return (
            report
            and replace(report, free_bytes=_rounded(report.free_bytes or 0), release_time_s=0),
            [replace(disk, free_bytes=_rounded(disk.free_bytes), used_bytes=0) for disk in disks],
            storage and storage.refused_uploads,
            peers.disk(node),
            peers.tls(node),
            clock_ms and round((clock_ms / 1000 - self._clock.monotonic()) / _CLOCK_STEP_S),
        )


def _rounded(size_bytes: int) -> int:
    dropped_bits = max(size_bytes.bit_length() - _SPACE_BITS, 0)
    return size_bytes >> dropped_bits << dropped_bits
