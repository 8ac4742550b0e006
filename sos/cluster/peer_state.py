"""What the cores tell each other twice a second: reports to all, the leader's status table to all.

Compares digests of the catalog at equal index: two that differ mean that replicas have diverged, and a node
that stands against a majority stops (design, section 8).
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from sos.base.clock import Clock
from sos.base.errors import MajorityForgot
from sos.base.features import LEVEL
from sos.catalog.schema.model import NodeId
from sos.cluster.health.partitions import Unreached
from sos.cluster.health.status_types import LeaderTable
from sos.cluster.leader_transfer import DiskReport
from sos.cluster.messages import LogEnd, NodeReport
from sos.link.snapshot_progress import CatalogCopy
from sos.raft.members import MemberList

REPORT_S: Final = 0.5
_FRESH_S: Final = 3.0  # a table or report older than this is no longer shown
# Nor does an older report say that its sender keeps up: two may get lost.
_UP_TO_DATE_S: Final = 1.5
ABSENT_LEVEL_S: Final = (
    600.0  # of a machine: so long the level of a node that is in no list may count
)

_Message = TypeVar("_Message")


@dataclass(frozen=True, slots=True, kw_only=True)
class _ReceivedReport:
    """A report, and what this node knew when it came."""

    at: float
    report: NodeReport
    commit_index: int
    keeps_up: bool


class ApplyBacklog:
    """Notices when this node has applied all, after it was behind for longer than reports are apart.

    Until it says so it counts as out of sync, so it does not wait for the next report.
    """

    def __init__(self, *, clock: Clock) -> None:
        self._clock = clock
        self._since: float | None = None

    def has_just_cleared(self, *, applied_index: int, commit_index: int) -> bool:
        """True once, at the end of such a backlog."""
        if applied_index < commit_index:
            if self._since is None:
                self._since = self._clock.monotonic()
            return False
        since, self._since = self._since, None
        return since is not None and self._clock.monotonic() - since > REPORT_S


class _LatestByPeer(Generic[_Message]):
    """The last word of each peer on one matter; it counts for ``fresh_s``."""

    def __init__(self, clock: Clock, fresh_s: float = _FRESH_S) -> None:
        self._clock = clock
        self._fresh_s = fresh_s
        self._messages: dict[NodeId, tuple[float, _Message]] = {}

    def take(self, peer: NodeId, message: _Message) -> None:
        self._messages[peer] = (self._clock.monotonic(), message)

    def forget(self, peer: NodeId) -> None:
        self._messages.pop(peer, None)

    def fresh(self, peer: NodeId) -> _Message | None:
        at, message = self._messages.get(peer, (0.0, None))
        return message if self._clock.monotonic() - at <= self._fresh_s else None

    def all_fresh(self) -> dict[NodeId, _Message]:
        return {
            peer: message for peer in self._messages if (message := self.fresh(peer)) is not None
        }


class Peers:
    """The newest report of each peer, and the newest table of the leader."""

    def __init__(self, *, clock: Clock) -> None:
        self._clock = clock
        self._reports: dict[NodeId, _ReceivedReport] = {}
        self._disks: _LatestByPeer[DiskReport] = _LatestByPeer(clock)
        self._clocks: dict[NodeId, tuple[float, int]] = {}
        self._unreached: _LatestByPeer[Unreached] = _LatestByPeer(clock)
        self._snapshot_downloads: _LatestByPeer[CatalogCopy] = _LatestByPeer(clock, _UP_TO_DATE_S)
        self._table: tuple[float, NodeId, LeaderTable] | None = None
        # Kept while a peer is away: it comes back as it was.
        self._levels: dict[NodeId, int] = {}
        self._recent_levels: _LatestByPeer[int] = _LatestByPeer(clock, ABSENT_LEVEL_S)
        self._durable_index: dict[
            NodeId, int
        ] = {}  # committed entries up to here were durable there
        self._log_ends: _LatestByPeer[LogEnd] = _LatestByPeer(clock)
        self._intact: set[NodeId] = set()  # connected, and has all that

    def take_report(self, peer: NodeId, report: NodeReport, *, commit_index: int) -> None:
        """``commit_index``: this node's, now."""
        now = self._clock.monotonic()
        before = self._fresh(peer, _UP_TO_DATE_S)
        due = commit_index if before is None else before.commit_index
        self._reports[peer] = _ReceivedReport(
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
            for peer, end in self._log_ends.all_fresh().items()
            if peer in members
        )

    def record_durable_index(self, peer: NodeId, index: int) -> None:
        """The log of ``peer`` had this committed entry, durably."""
        self._durable_index[peer] = max(self._durable_index.get(peer, 0), index)

    def has_forgotten(self, peer: NodeId, log_end: int) -> bool:
        """Whether ``peer``, whose log ends at ``log_end``, lacks a committed entry that it had (protocols.md 1.3).

        No leader ever cuts one off, so only a disk that was put back to an older state loses it.
        """
        has_forgotten = log_end < self._durable_index.get(peer, 0)
        (self._intact.discard if has_forgotten else self._intact.add)(peer)
        return has_forgotten

    @property
    def whole(self) -> frozenset[NodeId]:
        """Connected peers that have all that this node knows them to have had."""
        return frozenset(self._intact)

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
            peer.partition("@")[0]: level for peer, level in self._recent_levels.all_fresh().items()
        }

    def have_reported_levels(self, nodes: Collection[NodeId]) -> bool:
        """Whether each of ``nodes`` ever said what it applies."""
        return all(node in self._levels for node in nodes)

    def forget(self, peer: NodeId) -> None:
        """``peer`` is not connected any more."""
        self._intact.discard(peer)
        self._reports.pop(peer, None)
        self._disks.forget(peer)
        self._clocks.pop(peer, None)
        self._unreached.forget(peer)
        self._snapshot_downloads.forget(peer)

    def take_disk(self, peer: NodeId, disk: DiskReport) -> None:
        self._disks.take(peer, disk)

    def disk(self, peer: NodeId) -> DiskReport | None:
        """What the peer last said of its disk, if that is fresh."""
        return self._disks.fresh(peer)

    def take_unreached(self, peer: NodeId, unreached: Unreached) -> None:
        self._unreached.take(peer, unreached)

    def unreached(self) -> dict[NodeId, Unreached]:
        """What each peer last said of that, if it is fresh."""
        return self._unreached.all_fresh()

    def take_catalog_copy(self, peer: NodeId, copy: CatalogCopy) -> None:
        self._snapshot_downloads.take(peer, copy)

    def catalog_copy(self, peer: NodeId) -> CatalogCopy | None:
        """The copy that the peer fetches; it says nothing more of one that has ended."""
        return self._snapshot_downloads.fresh(peer)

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

    def _fresh(self, peer: NodeId, seconds: float) -> _ReceivedReport | None:
        received = self._reports.get(peer)
        if received is None or self._clock.monotonic() - received.at > seconds:
            return None
        return received

    def report(self, peer: NodeId) -> NodeReport | None:
        """The peer's last report, if it is fresh."""
        received = self._fresh(peer, _FRESH_S)
        return None if received is None else received.report

    def applied(self, peer: NodeId) -> int | None:
        """The applied index of the peer's last report, if it is fresh."""
        report = self.report(peer)
        return None if report is None else report.applied_index

    def is_up_to_date(self, peer: NodeId) -> bool:
        """Whether ``peer`` had applied in its last report all that was committed at the one before.

        A distance in entries would be wrong both ways: under load a member that keeps up is always some hundred
        behind, and one that stands still a few short of the end never gets them.
        """
        received = self._fresh(peer, _UP_TO_DATE_S)
        return received is not None and received.keeps_up

    def take_table(self, peer: NodeId, table: LeaderTable) -> None:
        self._table = (self._clock.monotonic(), peer, table)

    def table(self, leader: NodeId | None) -> LeaderTable | None:
        """The leader's last table, if it is fresh."""
        if self._table is None or leader is None:
            return None
        at, peer, table = self._table
        is_fresh = self._clock.monotonic() - at <= _FRESH_S
        return table if peer == leader and is_fresh else None

    def table_sender(self) -> NodeId | None:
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
