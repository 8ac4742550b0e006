"""How long a node goes on whose disk, as a member says, was put back to an older state (decision 88).

That member knows it in a newer state, and does not talk to it. One that serves with a majority does not end for one accuser;
but those two are no majority together, so it comes back as an empty member once the others can do without it. Until it has all
that was acknowledged it is no loss, and must elect nobody who lacks some, too.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from sos.base.clock import Clock
from sos.cluster.health.status_types import MemberStatus

# Several tables of the leader: another one may be about to go, or was just lost.
_SPARED_S: Final = 3.0
_LEADERLESS_S: Final = 5.0  # an election takes a second or two


@dataclass(frozen=True, slots=True, kw_only=True)
class Standing:
    """What a node knows of the cluster now.

    ``acknowledged_index``: up to where its leader, which it may be itself, knows what was acknowledged; None before that has
    committed anything. ``rows``: the table of members that another node tells, which leads. ``others``: names of members
    that run, the accusers among them, and are not accused themselves. ``majority``: how many members that is.
    """

    accusers: frozenset[str]
    follows_majority: bool
    applied_index: int
    acknowledged_index: int | None
    rows: Sequence[MemberStatus]
    others: frozenset[str]
    majority: int


class _Lasting:
    """For how long something has been so, without a break."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._since: float | None = None

    def seconds(self, *, is_so: bool) -> float:
        """0 if it is not."""
        now = self._clock.monotonic()
        if not is_so:
            self._since = None
            return 0.0
        if self._since is None:
            self._since = now
        return now - self._since


class OldDisk:
    """Of one node, since its process began."""

    def __init__(self, name: str, clock: Clock) -> None:
        self._name = name
        self._needed: int | None = None  # what was acknowledged when a leader first told it
        self.has_all = False
        self._spared = _Lasting(clock)
        self._leaderless = _Lasting(clock)
        self.accusers: frozenset[str] = frozenset()

    def must_begin_anew(self, standing: Standing) -> bool:
        """Whether the node has to end now, and come back as an empty member. Asked all the time, accused or not."""
        self.accusers = standing.accusers
        if self._needed is None and standing.follows_majority:
            self._needed = standing.acknowledged_index
        if self._needed is not None and standing.applied_index >= self._needed:
            self.has_all = True
        is_accused, follows = bool(standing.accusers), standing.follows_majority
        spared_s = self._spared.seconds(is_so=follows and can_spare(self._name, standing.rows))
        # The others could have elected somebody for so long.
        leaderless_s = self._leaderless.seconds(
            is_so=is_accused and not follows and len(standing.others) >= standing.majority
        )
        if not is_accused:
            return False
        is_no_loss = not follows and not self.has_all
        return is_no_loss or spared_s >= _SPARED_S or leaderless_s >= _LEADERLESS_S


def can_spare(name: str, rows: Sequence[MemberStatus]) -> bool:
    """Whether ``name``, which runs on an older disk, can come back as an empty member now. Pure.

    ``rows``: of the leader, which know of that. All others must be well, so of several one goes after the other.
    """
    old = sorted(row.name for row in rows if row.disk_old)
    others = [row for row in rows if row.name != name]
    are_well = all(row.reachable and row.in_sync for row in others)
    voters = sum(row.voter for row in rows)
    count = sum(row.voter for row in others)
    return old[:1] == [name] and are_well and 2 * count > voters
