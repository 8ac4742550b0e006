"""Stores the latest report from each peer, and the latest status table from the leader."""

from collections.abc import Collection
from copy import replace
from math import inf
from typing import Final

from msgspec import Struct

from sos.base.disk_health import (
    DiskClass,
    LongestWait,
    apply_lag_s_max,
    classify,
    cluster_wait_s,
    is_stalled,
    needs_test_write,
    spare_silent_s_max,
    spin_up_s,
)
from sos.base.errors import MajorityLostWrites
from sos.base.features import LEVEL
from sos.base.limits import PEER_DEAD_S
from sos.base.names.node_id import name_of
from sos.base.reporting.snapshot_progress import SnapshotProgress
from sos.base.timing.clock import Clock
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.model import NodeId
from sos.cluster.health.leader_transfer import DiskReport
from sos.cluster.peers.messages import ConnectivityReport, LogEnd, NodeReport, TlsReport, WallClock
from sos.cluster.time.trusted_clock import RunningTime
from sos.raft.member_list import MemberList
from sos.status.capacity_types import StorageReport
from sos.status.status_types import LeaderTable

REPORT_S: Final = 0.5
_FRESH_S: Final = 3.0  # An older table or report is ignored.
# An older report does not prove that its sender keeps up. This allows for two lost reports.
_UP_TO_DATE_S: Final = 1.5
# The feature level of a node outside the member list counts for this long, which covers a reboot.
ABSENT_LEVEL_S: Final = 600.0


class _ReceivedReport(Struct, frozen=True, kw_only=True):
    """A report, with this node's time when it arrived."""

    at: float
    report: NodeReport
    # This node's time and commit index when each recent report arrived, oldest first. The last pair
    # belongs to this report.
    commits: tuple[tuple[float, int], ...]
    keeps_up: bool


class ApplyBacklog:
    """Detects the end of an apply backlog that lasted longer than the report interval.

    The node counts as out of sync until it reports again, so it reports at once.
    """

    def __init__(self, *, clock: Clock) -> None:
        self._clock = clock
        self._since: float | None = None

    def has_just_cleared(self, *, applied_index: int, commit_index: int) -> bool:
        """Return True once, when such a backlog has been applied."""
        if applied_index < commit_index:
            if self._since is None:
                self._since = self._clock.monotonic()
            return False
        since = self._since
        self._since = None
        return since is not None and self._clock.monotonic() - since > REPORT_S


class _LatestByPeer[Message]:
    """The latest message of one kind from each peer. A message expires after ``fresh_s``."""

    def __init__(self, clock: Clock, fresh_s: float = _FRESH_S, *, slowdown: Slowdown) -> None:
        self._clock = clock
        self._slowdown = slowdown
        self._fresh_s = fresh_s
        self._messages: dict[NodeId, tuple[float, Message]] = {}

    def take(self, peer: NodeId, message: Message) -> None:
        self._messages[peer] = (self._clock.monotonic(), message)

    def forget(self, peer: NodeId) -> None:
        self._messages.pop(peer, None)

    def fresh(self, peer: NodeId) -> Message | None:
        at, message = self._messages.get(peer, (0.0, None))
        return (
            message
            if self._clock.monotonic() - at <= self._slowdown.stretched(self._fresh_s)
            else None
        )

    def all_fresh(self) -> dict[NodeId, Message]:
        return {
            peer: message for peer in self._messages if (message := self.fresh(peer)) is not None
        }


class PeerState:
    """What this node knows about its peers, and about itself, from their reports."""

    def __init__(self, *, clock: Clock, slowdown: Slowdown) -> None:
        self._clock = clock
        self._slowdown = slowdown
        self._reports: dict[NodeId, _ReceivedReport] = {}
        self._disks: _LatestByPeer[DiskReport] = _LatestByPeer(clock, slowdown=slowdown)
        self._cluster_wait = LongestWait()
        self._storage: _LatestByPeer[StorageReport] = _LatestByPeer(clock, slowdown=slowdown)
        self._tls: _LatestByPeer[TlsReport] = _LatestByPeer(clock, slowdown=slowdown)
        self._clocks: dict[NodeId, tuple[float, int]] = {}
        self._clock_reports: _LatestByPeer[WallClock] = _LatestByPeer(clock, slowdown=slowdown)
        self._unreached: _LatestByPeer[ConnectivityReport] = _LatestByPeer(clock, slowdown=slowdown)
        self._snapshot_downloads: _LatestByPeer[SnapshotProgress] = _LatestByPeer(
            clock, _UP_TO_DATE_S, slowdown=slowdown
        )
        self._table: tuple[float, NodeId, LeaderTable] | None = None
        # A peer's level is kept while it is disconnected, on the assumption that it returns with
        # the same release.
        self._levels: dict[NodeId, int] = {}
        self._recent_levels: _LatestByPeer[int] = _LatestByPeer(
            clock, ABSENT_LEVEL_S, slowdown=slowdown
        )
        # The highest committed index that each peer is known to have stored durably.
        self._durable_index: dict[NodeId, int] = {}
        self._log_ends: _LatestByPeer[LogEnd] = _LatestByPeer(clock, slowdown=slowdown)
        # The end of each peer's durable log, and when it was last seen to move.
        self._synced: dict[NodeId, tuple[int, float]] = {}
        self._intact: set[NodeId] = set()  # The connected peers whose logs still reach that index.

    def take_report(self, peer: NodeId, report: NodeReport, *, commit_index: int) -> None:
        """Record a report. ``commit_index`` is this node's current commit index."""
        now = self._clock.monotonic()
        commits = (*self._commits_from_due(peer, now), (now, commit_index))
        _, due_index = commits[0]
        self._reports[peer] = _ReceivedReport(
            at=now, report=report, commits=commits, keeps_up=report.applied_index >= due_index
        )
        self._levels[peer] = report.level
        self._recent_levels.take(peer, report.level)

    def _commits_from_due(self, peer: NodeId, now: float) -> tuple[tuple[float, int], ...]:
        """Return this node's commit indexes at the peer's recent reports, oldest first.

        The first is the index that the peer must have applied by ``now`` to count as up to date.
        """
        before = self._fresh(peer, _UP_TO_DATE_S)
        disk = self.disk(peer)
        if before is None:
            return ()
        due_at = now - apply_lag_s_max(None if disk is None else disk.sync_s)
        due_count = sum(at <= due_at for at, _ in before.commits)
        return before.commits[max(due_count - 1, 0) :]

    def take_log_end(self, peer: NodeId, end: LogEnd) -> None:
        self._log_ends.take(peer, end)

    def take_synced_index(self, peer: NodeId, index: int) -> None:
        """Record the end of the peer's durable log. A change proves that its disk has worked."""
        known_index, _ = self._synced.setdefault(peer, (index, -inf))
        if index != known_index:
            self._synced[peer] = (index, self._clock.monotonic())

    def have_applied_more(self, members: Collection[str], *, index: int, term: int) -> bool:
        """Return whether a member recently reported applied entries beyond the given log end.

        Terms are compared first (Raft dissertation, section 3.6.1), because a deposed leader's log
        can be longer and still lack committed entries.
        """
        return any(
            (term, index) < (end.applied_term, end.applied_index)
            for peer, end in self._log_ends.all_fresh().items()
            if peer in members
        )

    def record_durable_index(self, peer: NodeId, index: int) -> None:
        """Record that ``peer`` durably stored the committed entry at ``index``."""
        self._durable_index[peer] = max(self._durable_index.get(peer, 0), index)

    def has_lost_entries(self, peer: NodeId, log_end: int) -> bool:
        """Return whether ``peer``, whose log ends at ``log_end``, has lost a committed entry.

        No leader truncates a committed entry, so such a loss means that the peer's disk was rolled
        back.
        """
        has_lost_entries = log_end < self._durable_index.get(peer, 0)
        (self._intact.discard if has_lost_entries else self._intact.add)(peer)
        return has_lost_entries

    @property
    def whole(self) -> frozenset[NodeId]:
        """The connected peers that have not lost any entry that this node knows they held."""
        return frozenset(self._intact)

    def lowest_level(self, nodes: Collection[NodeId], *, active: int) -> int:
        """Return the highest level that all ``nodes`` support, but at least ``active``.

        ``active`` is the cluster's current level. A node that has not reported to this process
        counts as ``active``, because it never had to support more.
        """
        return min((max(self._levels.get(node, active), active) for node in nodes), default=active)

    def lowest_reported_level(self, nodes: Collection[str]) -> int:
        """Return the lowest level among those of ``nodes`` that have reported one."""
        return min((n for node, n in self._levels.items() if node in nodes), default=LEVEL)

    def levels_by_name(self) -> dict[str, int]:
        """Return the level of each recently reporting node by name, for its newest incarnation."""
        return {name_of(peer): level for peer, level in self._recent_levels.all_fresh().items()}

    def have_reported_levels(self, nodes: Collection[NodeId]) -> bool:
        """Return whether each of ``nodes`` has reported its level to this process."""
        return all(node in self._levels for node in nodes)

    def forget(self, peer: NodeId) -> None:
        """Discard the reports of a peer that has disconnected."""
        self._intact.discard(peer)
        self._reports.pop(peer, None)
        self._disks.forget(peer)
        self._synced.pop(peer, None)
        self._storage.forget(peer)
        self._tls.forget(peer)
        self._clocks.pop(peer, None)
        self._unreached.forget(peer)
        self._snapshot_downloads.forget(peer)

    def take_disk(self, peer: NodeId, disk: DiskReport) -> None:
        self._disks.take(peer, disk)

    def disk(self, peer: NodeId) -> DiskReport | None:
        """Return the peer's disk report, if it is fresh."""
        return self._disks.fresh(peer)

    def disk_wait_s(self, members: MemberList) -> float:
        """Return the longest recent wait for the members' disks that requests could not avoid.

        Only unfinished calls are compared. A member's earlier hang would otherwise make the hang
        of another member look like a wait that both share.
        """
        waits_s: dict[str, float] = {
            peer: disk.pending_s
            for peer, disk in self._disks.all_fresh().items()
            # Ignore a peer that has gone silent, because its disk may have blocked it since that
            # report.
            if self._fresh(peer, _UP_TO_DATE_S)
        }
        wait_s = cluster_wait_s(waits_s, members.voters)
        now = self._clock.monotonic()
        if len(waits_s) > 1:  # A core that was just blocked knows only its own disk.
            self._cluster_wait.add(wait_s, now)
        return max(wait_s, self._cluster_wait.length_s(now))

    def stalled(self, members: MemberList) -> list[NodeId]:
        """Return the nodes whose disks hang while the others work."""
        cluster_s = self.disk_wait_s(members)
        disks = self._disks.all_fresh()
        return [peer for peer in sorted(disks) if is_stalled(disks[peer].unfinished_s, cluster_s)]

    def hung_s(self) -> dict[NodeId, float]:
        """Return the nodes that count as unreachable because their disks hang, and for how long.

        A node that still syncs and applies new entries is only slow, as during a long checkpoint.
        Being up to date does not prove that: when the disks of a majority hang, nothing commits, so
        no node falls behind. The node must also have synced an entry recently.
        """
        return {
            peer: disk.unfinished_s
            for peer, disk in self._disks.all_fresh().items()
            if self._is_hung(peer, disk)
        }

    def _is_hung(self, peer: NodeId, disk: DiskReport) -> bool:
        return classify(unfinished_s=disk.unfinished_s) is DiskClass.HUNG and (
            not self.is_up_to_date(peer)
            or classify(unfinished_s=self._silent_s(peer, disk.unfinished_s)) is DiskClass.HUNG
        )

    def has_stalled_disk(self, peer: NodeId) -> bool:
        """Return whether there is no evidence that the peer's disks work.

        Such a peer does not count towards the failure tolerance.
        """
        return self._has_stalled_process(peer) or self._has_stalled_blob_disk(peer)

    def has_only_stalled_blob_disk(self, peer: NodeId) -> bool:
        """Return whether a blob disk of the peer has stalled, while its other disks work."""
        return self._has_stalled_blob_disk(peer) and not self._has_stalled_process(peer)

    def _has_stalled_blob_disk(self, peer: NodeId) -> bool:
        storage = self.storage(peer)
        return storage is not None and any(disk.is_stalled for disk in storage.disks)

    def _has_stalled_process(self, peer: NodeId) -> bool:
        """Return whether the core's wait for the data directory is overdue, or a gateway hangs."""
        disk = self.disk(peer)
        if disk is None:
            return False
        silent_s = self._silent_s(peer, disk.unfinished_s)
        is_overdue = silent_s >= spare_silent_s_max(disk.usual_s)
        return disk.is_hung or is_overdue or self._is_hung(peer, disk)

    def needs_test_write(self, peer: NodeId) -> bool:
        """Return whether only a new log entry can show if the peer's disk works.

        In an idle cluster, a long checkpoint looks like a hang. A real hang may show only as a slow
        read in a gateway, which a busy disk also causes.
        """
        disk = self.disk(peer)
        if disk is None:
            return False
        return needs_test_write(self._silent_s(peer, disk.wait_s), disk.usual_s)

    def _silent_s(self, peer: NodeId, waited_s: float) -> float:
        """Return the part of ``waited_s`` in which the peer synced no entry, minus spin-up time."""
        _, synced_at = self._synced.get(peer, (0, -inf))
        storage = self.storage(peer)
        silent_s = min(waited_s, self._clock.monotonic() - synced_at)
        return silent_s - spin_up_s(may_sleep=storage is not None and storage.may_sleep)

    def take_storage(self, peer: NodeId, storage: StorageReport) -> None:
        self._storage.take(peer, storage)

    def storage(self, peer: NodeId) -> StorageReport | None:
        """Return the peer's zone and space, if fresh. Peers send these only to the leader."""
        return self._storage.fresh(peer)

    def take_tls(self, peer: NodeId, report: TlsReport) -> None:
        self._tls.take(peer, report)

    def tls(self, peer: NodeId) -> TlsReport | None:
        """Return the peer's TLS report, if it is fresh."""
        return self._tls.fresh(peer)

    def take_unreached(self, peer: NodeId, unreached: ConnectivityReport) -> None:
        self._unreached.take(peer, unreached)

    def unreached(self) -> dict[NodeId, ConnectivityReport]:
        """Return every fresh connectivity report."""
        return self._unreached.all_fresh()

    def take_catalog_copy(self, peer: NodeId, copy: SnapshotProgress) -> None:
        self._snapshot_downloads.take(peer, copy)

    def catalog_copy(self, peer: NodeId) -> SnapshotProgress | None:
        """Return the progress of the peer's snapshot download. It expires after the download."""
        return self._snapshot_downloads.fresh(peer)

    def take_clock(self, peer: NodeId, wall_ms: int) -> None:
        self._clocks[peer] = (self._clock.monotonic(), wall_ms)

    def take_clock_report(self, peer: NodeId, report: WallClock) -> None:
        self.take_clock(peer, report.wall_ms)
        self._clock_reports.take(peer, report)

    def running_times(self) -> list[RunningTime]:
        """Return the trusted times that peers have recently reported."""
        reports = self._clock_reports.all_fresh().values()
        return [RunningTime(*report.running) for report in reports if report.running is not None]

    def synchronized_clocks_ms(self) -> list[int]:
        """Return ``clock_ms`` for each peer that reports its clock as synchronized."""
        reports = self._clock_reports.all_fresh()
        clocks_ms = (self.clock_ms(peer) for peer in reports if reports[peer].is_synchronized)
        return [clock_ms for clock_ms in clocks_ms if clock_ms is not None]

    def clock_ms(self, peer: NodeId) -> int | None:
        """Estimate the peer's wall clock now, if it has a fresh report."""
        at, wall_ms = self._clocks.get(peer, (0.0, 0))
        passed_s = self._clock.monotonic() - at
        return wall_ms + int(passed_s * 1000) if wall_ms and passed_s <= _FRESH_S else None

    def clocks_ms(self, members: MemberList) -> dict[NodeId, int]:
        """Return ``clock_ms`` for each voter for which it is known."""
        nodes = (NodeId(member.node) for member in members.members if member.is_voter)
        return {node: ms for node in nodes if (ms := self.clock_ms(node)) is not None}

    def _fresh(self, peer: NodeId, seconds: float) -> _ReceivedReport | None:
        received = self._reports.get(peer)
        if received is None or self._clock.monotonic() - received.at > self._slowdown.stretched(
            seconds
        ):
            return None
        return received

    def report(self, peer: NodeId) -> NodeReport | None:
        """Return the peer's last report, if it is fresh."""
        received = self._fresh(peer, _FRESH_S)
        return None if received is None else received.report

    def applied(self, peer: NodeId) -> int | None:
        """Return the applied index in the peer's last report, if that is fresh."""
        report = self.report(peer)
        return None if report is None else report.applied_index

    def is_up_to_date(self, peer: NodeId) -> bool:
        """Return whether the peer had applied all entries committed by its previous report.

        A peer with a slow disk gets more time: see ``apply_lag_s_max``.

        A threshold in entries would fail both ways. Under load, a healthy member is always hundreds
        of entries behind, while a stuck member may be only a few entries behind.

        The limit on the report's age is not stretched when CPU is short, because the answer permits
        stopping another member.
        """
        received = self._reports.get(peer)
        if received is None or self._clock.monotonic() - received.at > _UP_TO_DATE_S:
            return False
        return received.keeps_up

    def take_table(self, peer: NodeId, table: LeaderTable) -> None:
        self._table = (self._clock.monotonic(), peer, table)

    def table(self, leader: NodeId | None) -> LeaderTable | None:
        """Return the last table, if it is fresh and came from ``leader``."""
        if self._table is None or leader is None:
            return None
        at, peer, table = self._table
        age_s = self._clock.monotonic() - at
        if peer != leader or age_s > self._slowdown.stretched(_FRESH_S):
            return None
        if age_s > PEER_DEAD_S and table.members:  # The leader may have failed since.
            rows = [replace(row, in_sync=False, awaits_fragments=False) for row in table.members]
            return replace(table, members=rows)
        return table

    def table_sender(self) -> NodeId | None:
        """Return the sender of the last table, if it is fresh. Only a leader sends tables."""
        peer = None if self._table is None else self._table[1]
        return None if self.table(peer) is None else peer


def check_leader(*, log_end: int, applied_index: int) -> None:
    """Raise MajorityLostWrites if the leader's log ends before an entry that this node has applied.

    A leader holds every committed entry, unless the disks of a majority were rolled back.
    """
    if log_end < applied_index:
        raise MajorityLostWrites(
            f"the leader's log ends at entry {log_end}, and entry {applied_index} was "
            "acknowledged: a majority forgot it, as happens when disks are rolled back to an "
            "older state"
        )
