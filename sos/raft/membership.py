"""Tracks the voters and the replication targets: members, learners and departing members."""

from collections.abc import Collection, Sequence
from typing import Final

from sos.raft import messages as m
from sos.raft.api import Log, NodeId
from sos.raft.engine import COMMAND, RaftEngine
from sos.raft.member_list import ListHistory, MemberList, check_change
from sos.raft.replication import Replicator

SCAN_ENTRIES: Final = 4096


class Membership:
    """Updates the engine and the replicator when a member list takes effect or is truncated."""

    def __init__(
        self,
        *,
        self_id: NodeId,
        engine: RaftEngine,
        replicator: Replicator,
        applied_index: int,
        members: MemberList,
        recovered: MemberList | None = None,
    ) -> None:
        self.self_id = self_id
        self._engine = engine
        self._replicator = replicator
        self._lists = ListHistory(base_index=applied_index, base=members, recovered=recovered)
        self._learners: frozenset[NodeId] = frozenset()
        # Maps each removed member to the index of the list that removed it.
        self._departing: dict[NodeId, int] = {}
        self.connected: Final[set[NodeId]] = set()  # It may include nodes that are no members.
        self._propagate()

    @property
    def learners(self) -> frozenset[NodeId]:
        return self._learners

    @property
    def is_voter(self) -> bool:
        return self.self_id in self.voters

    @property
    def is_joining(self) -> bool:
        """Whether this node has not yet applied the list that makes it a member."""
        return self.self_id not in self._lists.base.nodes

    def connected_voters(self) -> list[NodeId]:
        """Return the other voters that are connected, sorted."""
        return [node for node in self._other_voters if node in self.connected]

    def connected_storage_nodes(self) -> list[NodeId]:
        return sorted(self.storage_nodes & self.connected)

    def can_spare(self, peer: NodeId) -> bool:
        """Whether a quorum is connected without ``peer``."""
        present = {self.self_id, *self.connected_voters()} & (self.voters - {peer})
        return 2 * len(present) > len(self.voters)

    def is_replication_target(self, peer: NodeId) -> bool:
        """Whether a leader replicates to ``peer`` and accepts its replies."""
        if peer in self._learners or peer in self._departing or peer in self.storage_nodes:
            return True
        return peer != self.self_id and peer in self.voters

    def replication_targets(self) -> list[NodeId]:
        """Return the connected replication targets except the storage nodes, sorted."""
        return [node for node in self._targets if node in self.connected]

    # --- the log ----------------------------------------------------------------------------------
    def scan(self, log: Log, first: int, batch_bytes: int) -> None:
        """Load the member lists from the entries that the state machine has not applied."""
        while first <= log.last_index:
            entries = log.read_entries(first, SCAN_ENTRIES, batch_bytes)
            self.note(first, [entry[0] for entry in entries])
            first = entries[-1][1] + 1

    def note(self, first: int, commands: Sequence[bytes]) -> None:
        """Activate the member lists among new entries. A list takes effect when it is appended."""
        for at, command in enumerate(commands):
            if command[:2] == COMMAND + m.MEMBERS_BYTE:
                self._lists.append(first + at, m.decode_members(command[1:]))
                self._propagate()

    def truncate_from(self, index: int) -> None:
        """Drop the member lists from ``index`` on, because the log was truncated there."""
        if self._lists.truncate_from(index):
            self._propagate()

    def applied(self, index: int) -> None:
        self._lists.applied(index)
        self.is_applied = self.effective is self._lists.base

    def reset(self, index: int, members: MemberList) -> None:
        """Adopt the member list of a snapshot at ``index``."""
        self._lists.reset(index, members)
        self._propagate()

    # --- on the leader ----------------------------------------------------------------------------
    def append_own(self, index: int, payload: bytes) -> bool:
        """Activate a list that this leader appends at ``index``. Return False if it is refused."""
        proposed = m.decode_members(payload)
        lists = self._lists
        refusal = check_change(
            lists.effective,
            proposed,
            leader=self.self_id,
            own_term_committed=self._engine.own_term_committed(),
            last_list_committed=lists.effective_index <= self._engine.commit_index,
            must_record=lists.unrecorded is not None,
        )
        if refusal is not None:
            return False
        for node in lists.effective.nodes - proposed.nodes:
            self._departing[node] = index
        lists.append(index, proposed)
        self._propagate()
        return True

    def set_learners(self, nodes: Collection[NodeId]) -> None:
        self._learners = frozenset(nodes) - {self.self_id}
        self._propagate()

    def before_leading(self) -> None:
        """Forget the departing members from an earlier term as leader."""
        self._departing.clear()
        self._propagate()

    def release_departing(self) -> bool:
        """Let each removed member receive the entry that removes it, once that entry is committed.

        Until then, the member receives only earlier entries. With the uncommitted entry, it could
        have the longest log. It would refuse its vote to the nodes that still count it, and never
        campaign itself, which could block every election. Replication to the member ends when it
        has the entry or disconnects.

        Returns whether there is something to send.
        """
        commit_index = self._engine.commit_index
        is_due = False
        for node, index in list(self._departing.items()):
            if index > commit_index:
                continue
            if self._engine.match_index(node) >= index or node not in self.connected:
                del self._departing[node]
                self._propagate()
            else:
                self._replicator.set_limit(node, index)
                is_due = True
        return is_due

    def leads_with_quorum(self, silent_s: float) -> bool:
        """Whether this leader heard from a majority within ``silent_s``."""
        if not self._engine.is_leader:
            return False
        others = self._other_voters
        heard_count = sum(1 for node in others if self._engine.heard_s_ago(node) < silent_s)
        return (heard_count + 1) * 2 > len(others) + 1  # Each ``+ 1`` is the leader itself.

    def _propagate(self) -> None:
        """Derive all that follows from the member lists, the learners and the departing members."""
        members = self._lists.effective
        self.effective: MemberList = members
        # The survivor list from `sos recover`, until the log contains it.
        self.unrecorded: MemberList | None = self._lists.unrecorded
        # Whether the state machine has applied the effective list, and so knows who is removed.
        self.is_applied = members is self._lists.base
        self.voters: frozenset[NodeId] = members.voters
        self.storage_nodes: frozenset[NodeId] = members.nodes - members.voters
        for node in members.nodes.intersection(self._departing):
            del self._departing[node]  # The node is a member again.
        non_voters = self.storage_nodes | self._learners | frozenset(self._departing)
        targets = self.voters | (self._learners - self.storage_nodes) | self._departing.keys()
        self._targets: list[NodeId] = sorted(targets - {self.self_id})
        self._other_voters: list[NodeId] = sorted(self.voters - {self.self_id})
        self._engine.set_peers(self.voters, non_voters)
        self._replicator.set_limits({node: index - 1 for node, index in self._departing.items()})
