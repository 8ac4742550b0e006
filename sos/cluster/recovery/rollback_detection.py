"""Decides when a node must be rebuilt because a member reports that its disk was rolled back.

That member, the accuser, has seen a newer state of this node and refuses to connect. A node that
serves with a majority does not stop because of one accuser. The two cannot form a majority
together, however, so the node is rebuilt as soon as the others can spare it. A node that lacks
acknowledged entries and follows no majority stops at once: it holds nothing unique, and could help
to elect a stale leader. See docs/internals/raft.md, "Rolled-back disks".
"""

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from sos.base.timing.clock import Clock
from sos.base.timing.slowdown import Slowdown
from sos.status.status_types import MemberStatus

# How long the cluster must be able to do without this node. This spans several of the leader's
# tables, because another member may be about to stop or may just have failed.
_DISPENSABLE_S: Final = 3.0
_LEADERLESS_S: Final = 5.0  # An election takes a second or two.


class ClusterObservation(Struct, frozen=True, kw_only=True):
    """A node's current view of the cluster.

    - ``acknowledged_index``: the highest acknowledged index according to the leader, which may be
      this node. It is None until that leader has committed an entry.
    - ``rows``: the member table that the leader sent, if the leader is another node.
    - ``others``: the running voters that are not accused themselves, including the accusers.
    - ``majority``: the number of voters that form a majority.
    """

    accusers: frozenset[str]
    follows_majority: bool
    applied_index: int
    acknowledged_index: int | None
    rows: Sequence[MemberStatus]
    others: frozenset[str]
    majority: int


class _Duration:
    """Measures how long a condition has held without interruption."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._since: float | None = None

    def seconds(self, *, holds: bool) -> float:
        """Return how long the condition has held, or 0 if it does not hold."""
        now = self._clock.monotonic()
        if not holds:
            self._since = None
            return 0.0
        if self._since is None:
            self._since = now
        return now - self._since


class RollbackDetector:
    """The rollback state of this node since its process started."""

    def __init__(self, name: str, clock: Clock, *, slowdown: Slowdown) -> None:
        self._name = name
        self._slowdown = slowdown
        # The acknowledged index that a leader first reported.
        self._target_index: int | None = None
        # This node has applied ``_target_index``, so its rollback lost no acknowledged entry.
        self.has_acknowledged_entries = False
        self._dispensable = _Duration(clock)
        self._leaderless = _Duration(clock)
        self.accusers: frozenset[str] = frozenset()

    def must_rebuild(self, observation: ClusterObservation) -> bool:
        """Return whether the node must stop now and be rebuilt.

        Call this periodically, even while the node is not accused.
        """
        self.accusers = observation.accusers
        if self._target_index is None and observation.follows_majority:
            self._target_index = observation.acknowledged_index
        if self._target_index is not None and observation.applied_index >= self._target_index:
            self.has_acknowledged_entries = True
        is_accused = bool(observation.accusers)
        follows_majority = observation.follows_majority
        dispensable_s = self._dispensable.seconds(
            holds=follows_majority and can_spare(self._name, observation.rows)
        )
        # If enough voters have been running to elect a leader and there is none, this node may be
        # the obstacle.
        could_others_elect = len(observation.others) >= observation.majority
        leaderless_s = self._leaderless.seconds(
            holds=is_accused and not follows_majority and could_others_elect
        )
        if not is_accused:
            return False
        has_nothing_unique = not follows_majority and not self.has_acknowledged_entries
        return (
            has_nothing_unique
            or dispensable_s >= _DISPENSABLE_S
            or leaderless_s >= self._slowdown.stretched(_LEADERLESS_S)
        )


def can_spare(name: str, rows: Sequence[MemberStatus]) -> bool:
    """Return whether the rolled-back member ``name`` can be rebuilt now. Pure.

    ``rows`` is the leader's table, which must already show the rollback. Every other member must be
    healthy, so several rolled-back members are rebuilt one at a time.
    """
    rolled_back = sorted(row.name for row in rows if row.disk_old)
    others = [row for row in rows if row.name != name]
    are_healthy = all(row.reachable and row.has_log_and_replicas for row in others)
    voter_count = sum(row.voter for row in rows)
    other_voter_count = sum(row.voter for row in others)
    is_first_in_line = rolled_back[:1] == [name]
    return is_first_in_line and are_healthy and 2 * other_voter_count > voter_count
