"""What the cores tell each other twice a second: reports to all, the leader's status table to all.

Compares digests of the catalog at equal index: two that differ mean that replicas have diverged, and a node
that stands against a majority stops (design, section 8).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Generic, TypeVar

from sos.base.clock import Clock
from sos.base.errors import EXIT_DAMAGE, FatalStop, MajorityForgot
from sos.base.features import LEVEL
from sos.catalog.schema.model import NodeId
from sos.cluster.health.partitions import Unreached
from sos.cluster.leader_transfer import DiskReport
from sos.cluster.messages import LogEnd, NodeReport
from sos.cluster.recovery.quarantine import ONLY_COPY
from sos.link.snapshot_progress import CatalogCopy
from sos.raft.members import MemberList

REPORT_S: Final = 0.5
_FRESH_S: Final = 3.0  # a table or report older than this is no longer shown
# Nor does an older report say that its sender keeps up: two may get lost.
_UP_TO_DATE_S: Final = 1.5
_RESTART_S: Final = 600.0  # of a machine: so long the level of a node that is in no list may count

_Word = TypeVar("_Word")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Heard:
    """A report, and what this node knew when it came."""

    at: float
    report: NodeReport
    commit_index: int
    keeps_up: bool


class Backlog:
    """Notices when this node has applied all, after it was behind for longer than reports are apart.

    Until it says so it counts as out of sync, so it does not wait for the next report.
    """

    def __init__(self, *, clock: Clock) -> None:
        self._clock = clock
        self._since: float | None = None

    def is_done(self, *, applied_index: int, commit_index: int) -> bool:
        """True once, at the end of such a backlog."""
        if applied_index < commit_index:
            if self._since is None:
                self._since = self._clock.monotonic()
            return False
        since, self._since = self._since, None
        return since is not None and self._clock.monotonic() - since > REPORT_S


class _Newest(Generic[_Word]):
    """The last word of each peer on one matter; it counts for ``fresh_s``."""

    def __init__(self, clock: Clock, fresh_s: float = _FRESH_S) -> None:
        self._clock = clock
        self._fresh_s = fresh_s
        self._words: dict[NodeId, tuple[float, _Word]] = {}

    def take(self, peer: NodeId, word: _Word) -> None:
        self._words[peer] = (self._clock.monotonic(), word)

    def forget(self, peer: NodeId) -> None:
        self._words.pop(peer, None)

    def of(self, peer: NodeId) -> _Word | None:
        at, word = self._words.get(peer, (0.0, None))
        return word if self._clock.monotonic() - at <= self._fresh_s else None

    def of_all(self) -> dict[NodeId, _Word]:
        return {peer: word for peer in self._words if (word := self.of(peer)) is not None}


class Peers:
    """The newest report of each peer, and the newest table of the leader."""

    def __init__(self, *, clock: Clock) -> None:
        self._clock = clock
        self._heard: dict[NodeId, _Heard] = {}
        self._disks: _Newest[DiskReport] = _Newest(clock)
        self._clocks: dict[NodeId, tuple[float, int]] = {}
        self._unreached: _Newest[Unreached] = _Newest(clock)
        self._copies: _Newest[CatalogCopy] = _Newest(clock, _UP_TO_DATE_S)
        self._table: tuple[float, NodeId, dict[str, Any]] | None = None
        # Kept while a peer is away: it comes back as it was.
        self._levels: dict[NodeId, int] = {}
        self._recent_levels: _Newest[int] = _Newest(clock, _RESTART_S)
        self._held: dict[NodeId, int] = {}  # committed entries up to here were durable there
        self._log_ends: _Newest[LogEnd] = _Newest(clock)
        self._whole: set[NodeId] = set()  # connected, and has all that

    def take_report(self, peer: NodeId, report: NodeReport, *, commit_index: int) -> None:
        """``commit_index``: this node's, now."""
        now = self._clock.monotonic()
        before = self._fresh(peer, _UP_TO_DATE_S)
        due = commit_index if before is None else before.commit_index
        self._heard[peer] = _Heard(
            at=now,
            report=report,
            commit_index=commit_index,
            keeps_up=report.applied_index >= due,
        )
        self._levels[peer] = report.level
        self._recent_levels.take(peer, report.level)

    def take_log_end(self, peer: NodeId, end: LogEnd) -> None:
        self._log_ends.take(peer, end)

    def have_applied_more(self, members: Collection[str], *, index: int, term: int) -> bool:
        """Whether one of ``members`` said a moment ago that it applied entries which a log with this end lacks.

        Terms first (Raft dissertation 3.6.1): a deposed leader's log may be longer, and lack them all the same.
        """
        return any(
            (term, index) < (end.applied_term, end.applied_index)
            for peer, end in self._log_ends.of_all().items()
            if peer in members
        )

    def has_held(self, peer: NodeId, index: int) -> None:
        """The log of ``peer`` had this committed entry, durably."""
        self._held[peer] = max(self._held.get(peer, 0), index)

    def has_forgotten(self, peer: NodeId, log_end: int) -> bool:
        """Whether ``peer``, whose log ends at ``log_end``, lacks a committed entry that it had (protocols.md 1.3).

        No leader ever cuts one off, so only a disk that was put back to an older state loses it.
        """
        has_forgotten = log_end < self._held.get(peer, 0)
        (self._whole.discard if has_forgotten else self._whole.add)(peer)
        return has_forgotten

    @property
    def whole(self) -> frozenset[NodeId]:
        """Connected peers that have all that this node knows them to have had."""
        return frozenset(self._whole)

    def lowest_level(self, nodes: Collection[NodeId], *, active: int) -> int:
        """What all ``nodes`` apply, by their last words; at least ``active``, which the cluster needs already.

        One that never spoke since this process began counts as ``active``, for what it had to apply was no more.
        """
        return min((max(self._levels.get(node, active), active) for node in nodes), default=active)

    def lowest_reported_level(self, nodes: Collection[str]) -> int:
        """The lowest level among those of ``nodes`` that have reported one."""
        return min((n for node, n in self._levels.items() if node in nodes), default=LEVEL)

    def levels_by_name(self) -> dict[str, int]:
        """Of all that spoke lately, members or not; of each name its newest incarnation's."""
        return {
            peer.partition("@")[0]: level for peer, level in self._recent_levels.of_all().items()
        }

    def have_told_levels(self, nodes: Collection[NodeId]) -> bool:
        """Whether each of ``nodes`` ever said what it applies."""
        return all(node in self._levels for node in nodes)

    def forget(self, peer: NodeId) -> None:
        """``peer`` is not connected any more."""
        self._whole.discard(peer)
        self._heard.pop(peer, None)
        self._disks.forget(peer)
        self._clocks.pop(peer, None)
        self._unreached.forget(peer)
        self._copies.forget(peer)

    def take_disk(self, peer: NodeId, disk: DiskReport) -> None:
        self._disks.take(peer, disk)

    def disk(self, peer: NodeId) -> DiskReport | None:
        """What the peer last said of its disk, if that is fresh."""
        return self._disks.of(peer)

    def take_unreached(self, peer: NodeId, unreached: Unreached) -> None:
        self._unreached.take(peer, unreached)

    def unreached(self) -> dict[NodeId, Unreached]:
        """What each peer last said of that, if it is fresh."""
        return self._unreached.of_all()

    def take_catalog_copy(self, peer: NodeId, copy: CatalogCopy) -> None:
        self._copies.take(peer, copy)

    def catalog_copy(self, peer: NodeId) -> CatalogCopy | None:
        """The copy that the peer fetches; it says nothing more of one that has ended."""
        return self._copies.of(peer)

    def take_clock(self, peer: NodeId, wall_ms: int) -> None:
        self._clocks[peer] = (self._clock.monotonic(), wall_ms)

    def clock_ms(self, peer: NodeId) -> int | None:
        """What the peer's clock shows now, if it told that a moment ago."""
        at, wall_ms = self._clocks.get(peer, (0.0, 0))
        passed_s = self._clock.monotonic() - at
        return wall_ms + int(passed_s * 1000) if wall_ms and passed_s <= _FRESH_S else None

    def clocks_ms(self, members: MemberList) -> dict[NodeId, int]:
        """``clock_ms`` of those for which it is known."""
        nodes = (NodeId(member.node) for member in members.members)
        return {node: ms for node in nodes if (ms := self.clock_ms(node)) is not None}

    def _fresh(self, peer: NodeId, seconds: float) -> _Heard | None:
        heard = self._heard.get(peer)
        if heard is None or self._clock.monotonic() - heard.at > seconds:
            return None
        return heard

    def report(self, peer: NodeId) -> NodeReport | None:
        """The peer's last report, if it is fresh."""
        heard = self._fresh(peer, _FRESH_S)
        return None if heard is None else heard.report

    def applied(self, peer: NodeId) -> int | None:
        """The applied index of the peer's last report, if it is fresh."""
        report = self.report(peer)
        return None if report is None else report.applied_index

    def is_up_to_date(self, peer: NodeId) -> bool:
        """Whether ``peer`` had applied in its last report all that was committed at the one before.

        A distance in entries would be wrong both ways: under load a member that keeps up is always some hundred
        behind, and one that stands still a few short of the end never gets them.
        """
        heard = self._fresh(peer, _UP_TO_DATE_S)
        return heard is not None and heard.keeps_up

    def take_table(self, peer: NodeId, table: dict[str, Any]) -> None:
        self._table = (self._clock.monotonic(), peer, table)

    def table(self, leader: NodeId | None) -> dict[str, Any] | None:
        """The leader's last table, if it is fresh."""
        if self._table is None or leader is None:
            return None
        at, peer, table = self._table
        is_fresh = self._clock.monotonic() - at <= _FRESH_S
        return table if peer == leader and is_fresh else None

    def teller(self) -> NodeId | None:
        """Who sent that, if it is fresh: only a leader does."""
        peer = None if self._table is None else self._table[1]
        return None if self.table(peer) is None else peer


def check_leader(*, log_end: int, applied_index: int) -> None:
    """``log_end``: of the leader that this node follows. It has every committed entry, unless a majority forgot some.

    Raises: MajorityForgot.
    """
    if log_end < applied_index:
        raise MajorityForgot(
            f"the leader's log ends at entry {log_end}, and entry {applied_index} was acknowledged: a majority forgot it, as after "
            "disks that were put back to an older state"
        )


def check_digests(own: Mapping[int, bytes], others: Sequence[NodeReport], *, majority: int) -> None:
    """Equal index, equal digest: a node that stands alone against a majority of the members stops.

    The leader has no better claim than others: one leader that rotted would stop all good members. Where no
    majority is known nobody decides: a third report will. Raises: FatalStop.
    """
    theirs = [dict(report.digests) for report in others]
    for index, mine in own.items():
        votes = Counter([mine, *(digests[index] for digests in theirs if index in digests)])
        digest, count = votes.most_common(1)[0]
        if digest != mine and count >= majority:
            raise FatalStop(
                f"{ONLY_COPY} of some writes may be here: the catalog of this node differs from that of {count} others at log "
                f"index {index}",
                exit_code=EXIT_DAMAGE,
            )


def who_differs(
    own: Mapping[int, bytes],
    others: Mapping[NodeId, NodeReport | None],
    before: Mapping[NodeId, int],
) -> dict[NodeId, int]:
    """Members with another digest, each with the log index of it.

    Those of ``before`` stay until they agree at that index or a later one: under load two seldom tell of the same.
    """
    found: dict[NodeId, int] = {}
    for node, report in others.items():
        theirs = {} if report is None else dict(report.digests)
        shared = max(own.keys() & theirs.keys(), default=-1)
        if own.get(shared) != theirs.get(shared):
            found[node] = shared
        elif node in before and shared < before[node]:
            found[node] = before[node]
    return found
