"""Publishes the core's log position for the quorum reads of the gateways.

A core publishes no position until it has passed one read index since it started, because its disk
may have been rolled back. It also publishes none while it knows no leader, its log does not end in
the current term, a member list is not applied, or it may have missed a `sos recover`.

The last position of a dead core stays true. The supervisor gives every later core the same memory,
and no gateway outlives its supervisor.
"""

from collections.abc import Callable
from functools import lru_cache
from typing import Final

from msgspec import Struct

from sos.base.timing.clock import Clock
from sos.cluster.local_member import LocalMember
from sos.cluster.requests.unapplied_keys import UnappliedKeys
from sos.link.position import Page, Position, members_digest, write_position
from sos.raft.node import SettledState

# The gateways stop using the position of a core that has not ticked for about this long.
_VALID_S: Final = 1.0
_RENEW_S: Final = 0.25

_voters_digest: Final = lru_cache(maxsize=1)(members_digest)


class _Inputs(Struct, frozen=True):
    """Everything that a position depends on."""

    state: SettledState
    generation: int
    expires_s: float
    has_filter: bool  # The term and the indexes in ``state`` determine the filter's entries.


class PositionPublisher:
    """Keeps the position page current, and empties it while the node must not be counted."""

    def __init__(
        self, member: LocalMember, page: Page, *, clock: Clock, is_fenced: Callable[[], bool]
    ) -> None:
        self._member = member
        self._keys = member.consensus.barriers.unapplied
        self._page = page
        self._clock = clock
        self._is_fenced = is_fenced
        self._inputs: _Inputs | None = None  # What the page shows. None if the page is empty.
        self._expires_s = 0.0
        self._has_caught_up = False
        self._is_catching_up = False
        write_position(page, None)  # The page outlives a core.

    def publish(self) -> None:
        """Write the current position. Raft calls this through ``RaftListener.publish_position``."""
        inputs = self._read_inputs()
        if inputs != self._inputs:
            self._inputs = inputs
            write_position(self._page, None if inputs is None else _position(inputs, self._keys))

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

    def _read_inputs(self) -> _Inputs | None:
        consensus = self._member.consensus
        state = consensus.raft.settled_state()
        if state is None or not self._has_caught_up or self._is_fenced():
            return None
        if self._member.node not in state.members.nodes:
            return None
        expires_s = self._clock.monotonic() + _VALID_S
        if expires_s - self._expires_s >= _RENEW_S:
            self._expires_s = expires_s
        has_filter = state.last_index <= self._keys.published_until_index
        return _Inputs(state, consensus.store.generation, self._expires_s, has_filter)


def _position(inputs: _Inputs, keys: UnappliedKeys) -> Position:
    """Derive the position. It depends only on ``inputs``, so equal inputs need no new position."""
    state = inputs.state
    return Position(
        state.members.epoch,
        state.term,
        state.is_leader,
        _voters_digest(state.members.voters),
        state.last_index,
        state.acknowledged_index or 0,
        state.applied_index,
        inputs.generation,
        inputs.expires_s,
        keys.through(state.last_index) if inputs.has_filter else None,
    )
