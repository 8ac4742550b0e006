"""When a leader hands over because of its own disk: too slow for long, full, or put back to an older state. Pure rules.

It never ping-pongs: only a disk that is clearly better is handed to, and at most once a minute. A full leader does not
wait for that: nobody can write while it leads.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from sos.base.clock import Clock
from sos.catalog.schema.model import NodeId

_SLOW_SYNC_S: Final = 0.1  # a disk that is well takes 0.2 to 20 ms
_SLOW_FOR_S: Final = 1.5  # three looks in a row
# Where a majority forgot, whoever knows more ends first, and the others go on.
_OLD_FOR_S: Final = 15.0
_OLD_KEPT_S: Final = 10.0  # who says so is also looked for at other addresses, and not heard then
_CLEARLY: Final = 4.0  # so many times faster is better beyond doubt
_TRY_AGAIN_S: Final = 5.0  # nobody held the whole log in time
_REST_S: Final = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskReport:
    """What a node says of its disk. ``sync_s``: a typical sync of its journal, None when it made too few.

    ``is_old``: a member knows it in a newer state, and does not talk to this node. ``takes_rows``: although it is low.
    ``is_hung``: for a gateway, whatever the journal's syncs take.
    """

    sync_s: float | None
    is_full: bool
    is_old: bool = False
    takes_rows: bool = False
    is_hung: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Successor:
    """A voter that is connected, applied up to date and served by a gateway."""

    node: NodeId
    disk: DiskReport


class HandOver:
    """Asked at every report while this node leads."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._slow_since_s: float | None = None
        self._old_since_s: float | None = None
        self._old_at_s = float("-inf")
        self._asked_s = float("-inf")
        self._done_s = float("-inf")

    def choose(self, own: DiskReport, successors: Sequence[Successor]) -> NodeId | None:
        """To whom to hand over now, if to anybody. ``own``: of the leader, which this node is."""
        now = self._clock.monotonic()
        is_slow = own.sync_s is not None and own.sync_s >= _SLOW_SYNC_S
        if not is_slow:
            self._slow_since_s = None
        elif self._slow_since_s is None:
            self._slow_since_s = now
        is_slow_for_long = (
            self._slow_since_s is not None and now - self._slow_since_s >= _SLOW_FOR_S
        )
        if own.is_old:
            self._old_at_s = now
        if now - self._old_at_s > _OLD_KEPT_S:
            self._old_since_s = None
        elif self._old_since_s is None:
            self._old_since_s = now
        is_old_for_long = self._old_since_s is not None and now - self._old_since_s >= _OLD_FOR_S
        has_rested = now - self._done_s >= _REST_S
        is_due = own.is_full or (has_rested and (is_slow_for_long or is_old_for_long))
        if not is_due or now - self._asked_s < _TRY_AGAIN_S:
            return None
        heir = fastest([one for one in successors if _is_better(one.disk, own)])
        if heir is not None:
            self._asked_s = now
        return heir

    def stepped_down(self) -> None:
        """This node leads no more."""
        now = self._clock.monotonic()
        if now - self._asked_s < _TRY_AGAIN_S:
            self._done_s = now
        self._slow_since_s = self._old_since_s = None


def fastest(successors: Sequence[Successor]) -> NodeId | None:
    """The one whose disk syncs fastest; None if there is none."""
    if not successors:
        return None
    return min(successors, key=lambda one: (one.disk.sync_s or float("inf"), one.node)).node


def _is_better(other: DiskReport, own: DiskReport) -> bool:
    if other.is_full or other.is_old:
        return False
    if own.is_full or own.is_old:
        return True
    return (
        other.sync_s is not None
        and own.sync_s is not None
        and other.sync_s * _CLEARLY <= own.sync_s
    )
