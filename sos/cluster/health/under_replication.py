"""Counts the blobs that have too few reachable replicas.

The index of blobs by holder set gives the answer. A cluster that has always been fully replicated
has no index. There, the members' missing-replica counters often suffice, and otherwise the leader's
gateway counts in a background job, for which no request waits. The leader sends the result in its
table, so that every node shows the same.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from sos.base.clock import Clock
from sos.base.values import value
from sos.catalog.schema.model import NodeId
from sos.catalog.store.views import View
from sos.cluster.health.holder_census import Census, CensusScope, CensusTaker

_RECOUNT_S_MIN: Final = 2.0
# A count is discarded as stale if none was needed for this long.
_STALE_S: Final = 10.0


@value()
class ReplicaSummary:
    """A connected member. ``blobs_owed`` is None until its inventory has been compared in full."""

    node: NodeId
    blobs_owed: int | None
    is_leaving: bool = False


class UnderReplication(NamedTuple):
    """The blobs with fewer reachable replicas than a write quorum, and with none. None is
    unknown.
    """

    blobs_at_risk: int | None
    unreachable_blobs: int | None


class UnreachableBlobs(NamedTuple):
    """The blobs without a reachable replica.

    ``lost`` counts those that no member holds, and ``held`` those on each disconnected member.
    """

    lost: int
    held: Mapping[NodeId, int]


StartJob = Callable[[str, dict[str, Any], Callable[[bool, dict[str, Any]], None]], int | None]


def count_under_replicated(owed: Sequence[int | None], needed: int, blobs: int) -> int | None:
    """Return how many of ``blobs`` have fewer than ``needed`` replicas, or None if that is
    ambiguous.

    ``owed`` holds each member's number of missing replicas.
    """
    if not blobs or owed.count(0) >= needed:
        return 0
    if len(owed) < needed:
        return blobs
    behind = [count for count in owed if count != 0]
    return behind[0] if len(owed) == needed and len(behind) == 1 else None


class UnderReplicationMonitor:
    """Keeps the counts current. Called twice a second on the leader."""

    def __init__(self, *, clock: Clock, start_job: StartJob) -> None:
        self._clock = clock
        self._start_job = start_job
        self._is_counting = False
        self._recount_at = self._needed_at = 0.0
        # The arguments and the results of the last count.
        self._counted: tuple[object, UnderReplication, UnreachableBlobs | None] | None = None
        self.shown = UnderReplication(None, None)
        self.beyond: UnreachableBlobs | None = None  # None while unknown.
        self._census_taker = CensusTaker(clock)
        self.census: Census | None = None
        self.counted_for: int | None = None  # The number of replicas at the last update.

    def reset(self) -> None:
        """Discard all results, as when this node gains or loses leadership."""
        self._counted = None
        self._census_taker.reset()
        self._show(None)

    def expect(self, replicas: int | None) -> None:
        """Discard the results if the number of replicas has changed. None means all members."""
        if replicas != self.counted_for:
            self.reset()
            self.counted_for = replicas

    def update_from_index(self, view: View, scope: CensusScope, *, applied_index: int) -> None:
        """Update the counts from a complete index of blobs by holder set."""
        self._show(self._census_taker.update(view, scope, applied_index=applied_index))

    def _show(self, census: Census | None) -> None:
        self.census, self.shown, self.beyond = census, UnderReplication(None, None), None
        if census is not None:
            self.shown = UnderReplication(census.at_risk, census.unreachable)
            if census.unreachable is not None:
                self.beyond = UnreachableBlobs(census.lost, census.held)

    def update(
        self, copies: Sequence[ReplicaSummary], *, away: Sequence[NodeId], quorum: int, blobs: int
    ) -> None:
        """Update the counts for the connected members in ``copies``.

        ``quorum`` is the write quorum among the members that are not leaving, and ``blobs`` is the
        total number of blobs.
        """
        staying = [one for one in copies if not one.is_leaving]
        known = UnderReplication(
            count_under_replicated([one.blobs_owed for one in staying], quorum, blobs),
            count_under_replicated([one.blobs_owed for one in copies], 1, blobs),
        )
        beyond = None
        if known.unreachable_blobs is not None and not (known.unreachable_blobs and away):
            beyond = UnreachableBlobs(known.unreachable_blobs, dict.fromkeys(away, 0))
        if None in known or beyond is None:
            is_compared = all(one.blobs_owed is not None for one in copies)
            self._count(
                {
                    "nodes": [one.node for one in copies],
                    "staying": [one.node for one in staying],
                    "away": list(away),
                    "quorum": quorum,
                    "is_compared": is_compared,
                }
            )
            if self._counted is not None:
                _, counted, counted_beyond = self._counted
                known = UnderReplication(
                    *(b if a is None else a for a, b in zip(known, counted, strict=True))
                )
                beyond = beyond or counted_beyond
        self.shown, self.beyond = known, beyond

    def _count(self, arguments: dict[str, Any]) -> None:
        started = self._clock.monotonic()
        is_old, self._needed_at = started - self._needed_at > _STALE_S, started
        if self._counted is not None and (is_old or self._counted[0] != arguments):
            self._counted, self._recount_at = None, 0.0
        if self._is_counting or started < self._recount_at:
            return

        def ended(is_done: bool, values: dict[str, Any]) -> None:
            self._is_counting = False
            now = self._clock.monotonic()
            self._recount_at = now + max(_RECOUNT_S_MIN, now - started)
            if is_done:
                found = (values["at_risk"], values["unreachable"])
                # A member that has not been compared may lack replicas that the catalog lists for
                # it, so a count of zero proves nothing.
                is_sure = bool(arguments["is_compared"])
                risk = UnderReplication(*(n if n or is_sure else None for n in found))
                is_known = risk.unreachable_blobs is not None
                beyond = UnreachableBlobs(values["lost"], values["held"]) if is_known else None
                self._counted = (arguments, risk, beyond)

        self._is_counting = self._start_job("count_copies", arguments, ended) is not None
