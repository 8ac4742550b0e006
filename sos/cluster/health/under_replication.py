"""How many blobs have too few copies within reach: by the members' own counters, or counted by the leader's gateway.

Only the leader looks; what it finds travels in its table, so that every node shows the same. No request waits for it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from sos.base.clock import Clock
from sos.catalog.schema.model import NodeId

_AGAIN_S_MIN: Final = 2.0
# Nobody counted for so long: what was found before is of another time.
_UNNEEDED_S_MAX: Final = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Copies:
    """One member that is connected. ``blobs_owed`` is None until it was compared in full."""

    node: NodeId
    blobs_owed: int | None
    is_leaving: bool = False


class Risk(NamedTuple):
    """Blobs with fewer copies within reach than a write quorum, and with none; None: not known yet."""

    blobs_at_risk: int | None
    unreachable_blobs: int | None


class Beyond(NamedTuple):
    """Blobs that nobody within reach has: how many no member has, and how many each member that is away."""

    lost: int
    held: Mapping[NodeId, int]


StartJob = Callable[[str, dict[str, Any], Callable[[bool, dict[str, Any]], None]], int | None]


def lacking(owed: Sequence[int | None], needed: int, blobs: int) -> int | None:
    """How many of ``blobs`` lie on fewer than ``needed`` of the members that owe so many each; None: counters do not tell."""
    if not blobs or owed.count(0) >= needed:
        return 0
    if len(owed) < needed:
        return blobs
    behind = [count for count in owed if count != 0]
    return behind[0] if len(owed) == needed and len(behind) == 1 else None


class Risks:
    """Driven twice a second while this node leads."""

    def __init__(self, *, clock: Clock, start_job: StartJob) -> None:
        self._clock = clock
        self._start_job = start_job
        self._is_counting = False
        self._again_at = self._needed_at = 0.0
        self._counted: tuple[object, Risk, Beyond | None] | None = None  # in which situation, what
        self.shown = Risk(None, None)
        self.beyond: Beyond | None = None  # None: not known yet

    def reset(self) -> None:
        """Another node leads, or this one only now."""
        self._counted = None
        self.shown = Risk(None, None)
        self.beyond = None

    def update(
        self, copies: Sequence[Copies], *, away: Sequence[NodeId], quorum: int, blobs: int
    ) -> None:
        """Look at the members that are connected; ``quorum``: of those that stay; ``blobs``: how many there are."""
        staying = [one for one in copies if not one.is_leaving]
        known = Risk(
            lacking([one.blobs_owed for one in staying], quorum, blobs),
            lacking([one.blobs_owed for one in copies], 1, blobs),
        )
        beyond = None
        if known.unreachable_blobs is not None and not (known.unreachable_blobs and away):
            beyond = Beyond(known.unreachable_blobs, dict.fromkeys(away, 0))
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
                known = Risk(*(b if a is None else a for a, b in zip(known, counted, strict=True)))
                beyond = beyond or counted_beyond
        self.shown, self.beyond = known, beyond

    def _count(self, situation: dict[str, Any]) -> None:
        started = self._clock.monotonic()
        is_old, self._needed_at = started - self._needed_at > _UNNEEDED_S_MAX, started
        if self._counted is not None and (is_old or self._counted[0] != situation):
            self._counted, self._again_at = None, 0.0
        if self._is_counting or started < self._again_at:
            return

        def ended(is_done: bool, values: dict[str, Any]) -> None:
            self._is_counting = False
            now = self._clock.monotonic()
            self._again_at = now + max(_AGAIN_S_MIN, now - started)
            if is_done:
                found = (values["at_risk"], values["unreachable"])
                # A member that was not compared may lack what it is listed for: none found is no proof that there is none.
                is_sure = bool(situation["is_compared"])
                risk = Risk(*(n if n or is_sure else None for n in found))
                is_known = risk.unreachable_blobs is not None
                beyond = Beyond(values["lost"], values["held"]) if is_known else None
                self._counted = (situation, risk, beyond)

        self._is_counting = self._start_job("count_copies", situation, ended) is not None
