"""Publishes the core's log position for the quorum reads of the gateways.

A core publishes no position until it has passed one read index since it started, because its disk
may have been rolled back. It also publishes none while it knows no leader, its log does not end in
the current term, a member list is not applied, or it may have missed a `sos recover`.

The last position of a dead core stays true. The supervisor gives every later core the same memory,
and no gateway outlives its supervisor.
"""

from collections.abc import Callable
from typing import Final

from sos.base.timing.clock import Clock
from sos.cluster.local_member import LocalMember
from sos.link.position import Page, Position, members_digest, write_position
from sos.raft.member_list import MemberList

# The gateways stop using the position of a core that has not ticked for about this long.
_VALID_S: Final = 1.0
_RENEW_S: Final = 0.25


class PositionPublisher:
    """Keeps the position page current, and empties it while the node must not be counted."""

    def __init__(
        self, member: LocalMember, page: Page, *, clock: Clock, is_fenced: Callable[[], bool]
    ) -> None:
        self._member = member
        self._page = page
        self._clock = clock
        self._is_fenced = is_fenced
        self._members: MemberList | None = None
        self._digest: bytes | None = None  # None while this node is not in the member list.
        self._published: Position | None = None
        self._expires_s = 0.0
        self._has_caught_up = False
        self._is_catching_up = False
        write_position(page, None)  # The page outlives a core.

    def publish(self) -> None:
        """Write the current position. Raft calls this through ``RaftListener.publish_position``."""
        position = self._position()
        if position != self._published:
            self._published = position
            write_position(self._page, position)

    def catch_up(self) -> None:
        """Request the read barrier that must pass once before a position is published.

        A disk that was rolled back may lack entries that the node acknowledged before it started.
        """
        if self._has_caught_up or self._is_catching_up or self._member.raft.leader is None:
            return
        self._is_catching_up = True
        self._member.consensus.barriers.request(self._on_barrier)

    def _on_barrier(self, index: int | None) -> None:
        self._is_catching_up = False
        self._has_caught_up = index is not None

    def _position(self) -> Position | None:
        member = self._member
        raft = member.raft
        last_index = raft.settled_last_index
        if last_index is None or not self._has_caught_up or self._is_fenced():
            return None
        members = raft.members
        if members is not self._members:
            self._members = members
            self._digest = members_digest(members.voters) if member.node in members.nodes else None
        if self._digest is None:
            return None
        expires_s = self._clock.monotonic() + _VALID_S
        if expires_s - self._expires_s >= _RENEW_S:
            self._expires_s = expires_s
        return Position(
            members.epoch,
            raft.term,
            raft.is_leader,
            self._digest,
            last_index,
            raft.acknowledged_index or 0,
            raft.applied_index,
            member.store.generation,
            self._expires_s,
        )
