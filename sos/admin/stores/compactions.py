"""Serves the admin routes that start a compaction on a member and report its progress."""

from sos.admin.operations.compaction import CompactionRow
from sos.base.errors import Conflict, NotFound
from sos.catalog.schema.model import NodeId
from sos.cluster.local_member import LocalMember


class Compactions:
    """The compactions of all members, as this node sees them."""

    def __init__(self, member: LocalMember) -> None:
        self._member = member
        self._turns = member.storage.compaction_turns

    def rows(self) -> list[CompactionRow]:
        """Return one row for each member, ordered by name."""
        return [self._row(name, node) for name, node in sorted(self._nodes().items())]

    def start(self, name: str, request: str) -> None:
        """Ask the member ``name`` to compact its catalog. Raises: NotFound, Conflict."""
        node = self._nodes().get(name)
        if node is None:
            raise NotFound(f"the cluster has no member {name}")
        if (obstacle := self._obstacle(node)) is not None:
            raise Conflict(f"{name} cannot be compacted: {obstacle}")
        self._turns.request(node, request)

    def _nodes(self) -> dict[str, NodeId]:
        return {row.name: NodeId(row.node) for row in self._member.raft.members.members}

    def _obstacle(self, node: NodeId) -> str | None:
        return None if self._turns.accepts_requests(node) else "it is not reachable"

    def _row(self, name: str, node: NodeId) -> CompactionRow:
        state = self._turns.state_of(node)
        outcome = state.outcome
        return CompactionRow(
            name=name,
            obstacle=self._obstacle(node),
            phase=state.phase,
            requests=state.requests,
            copied_bytes=state.copied_bytes,
            before_bytes=None if outcome is None else outcome.before_bytes,
            after_bytes=None if outcome is None else outcome.after_bytes,
            error=None if outcome is None else outcome.error,
        )
