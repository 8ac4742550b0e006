"""Decides when a node must be rebuilt because a member reports that its disk was rolled back.

That member, the accuser, has seen a newer state of this node and refuses to connect. A node that
serves with a majority does not stop because of one accuser. The two cannot form a majority
together, however, so the node is rebuilt as soon as the others can spare it. A node that lacks
acknowledged entries and follows no majority stops at once: it holds nothing unique, and could help
to elect a stale leader. See docs/internals/raft.md, "Rolled-back disks".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sos.base.timing.clock import Clock
from sos.base.timing.slowdown import Slowdown
from sos.base.values import value
from sos.cluster.health.status_types import MemberStatus

# Spans several of the leader's tables, because another member may be about to stop or may just have
# failed.
_SPARED_S: Final = 3.0
_LEADERLESS_S: Final = 5.0  # An election takes a second or two.


@value()
class ClusterObservation:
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
        self._needed: int | None = None  # The acknowledged index that a leader first reported.
        self.has_acknowledged_entries = False
        self._spared = _Duration(clock)
        self._leaderless = _Duration(clock)
        self.accusers: frozenset[str] = frozenset()

    def must_rebuild(self, standing: ClusterObservation) -> bool:
        """Return whether the node must stop now and be rebuilt.

        Call this periodically, even while the node is not accused.
        """
        self.accusers = standing.accusers
        if self._needed is None and standing.follows_majority:
            self._needed = standing.acknowledged_index
        if self._needed is not None and standing.applied_index >= self._needed:
            self.has_acknowledged_entries = True
        is_accused = bool(standing.accusers)
        follows = standing.follows_majority
        spared_s = self._spared.seconds(holds=follows and can_spare(self._name, standing.rows))
        # For this long, enough other members have been running to elect a leader.
        leaderless_s = self._leaderless.seconds(
            holds=is_accused and not follows and len(standing.others) >= standing.majority
        )
        if not is_accused:
            return False
        is_no_loss = not follows and not self.has_acknowledged_entries
        return (
            is_no_loss
            or spared_s >= _SPARED_S
            or leaderless_s >= self._slowdown.stretched(_LEADERLESS_S)
        )


def can_spare(name: str, rows: Sequence[MemberStatus]) -> bool:
    """Return whether the rolled-back member ``name`` can be rebuilt now. Pure.

    ``rows`` is the leader's table, which must already show the rollback. Every other member must be
    healthy, so several rolled-back members are rebuilt one at a time.
    """
    old = sorted(row.name for row in rows if row.disk_old)
    others = [row for row in rows if row.name != name]
    are_healthy = all(row.reachable and row.has_log_and_replicas for row in others)
    voters = sum(row.voter for row in rows)
    count = sum(row.voter for row in others)
    return old[:1] == [name] and are_healthy and 2 * count > voters
