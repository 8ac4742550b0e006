"""Waits until a majority of the members runs without this node, and so can rebuild it.

A node with a damaged data directory waits for this before it moves any file. It sends no request:
the leader sends its table twice a second to every connected peer, including non-members.
"""

import asyncio
from collections.abc import Sequence

from sos.cluster.peers import messages
from sos.cluster.peers.messages import CommitProgress, InvalidMessage, MemberProgress
from sos.raft.api import NodeId
from sos.raft.messages import App, decode


class RebuildQuorum:
    """A ``RaftHandler`` that listens to the leader in place of Raft.

    ``reached`` is set once the other members hold every acknowledged write.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        # The acknowledged index in the first table of each leader. The target is fixed, so that the
        # members can reach it even while clients keep writing.
        self._target_index: dict[NodeId, int] = {}
        self.reached = asyncio.Event()

    def on_connected(self, peer: NodeId, /) -> None:
        """Do nothing, because a connection alone does not prove that a quorum exists."""

    def on_disconnected(self, peer: NodeId, /) -> None:
        self._target_index.pop(peer, None)

    def on_frame(self, peer: NodeId, frame: bytes, /) -> None:
        """Evaluate a leader's table, and ignore any other message. Raises: MessageRefused."""
        message = decode(frame)
        if not isinstance(message, App):
            return
        try:
            progress = messages.decode_commit_progress(message.payload)
        except InvalidMessage:
            return
        self._evaluate(peer, progress)

    def _evaluate(self, leader: NodeId, progress: CommitProgress) -> None:
        acknowledged = progress.acknowledged_index
        if acknowledged is None:
            return
        target = self._target_index.setdefault(leader, acknowledged)
        if has_quorum_without(self._name, progress.members, target):
            self.reached.set()


def has_quorum_without(name: str, members: Sequence[MemberProgress], index: int) -> bool:
    """Return whether a majority of all voters is reachable and has applied ``index``.

    The voter called ``name`` counts towards the size of the majority, but never as part of it.
    """
    voters = [member for member in members if member.voter]
    healthy = [
        voter
        for voter in voters
        if voter.name != name and voter.reachable and (voter.applied_index or 0) >= index
    ]
    return 2 * len(healthy) > len(voters)
