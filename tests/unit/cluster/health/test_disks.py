"""Tests of disk monitoring (free space and sync latency), and of leadership transfer on bad
disks.
"""

import errno
from copy import replace
from math import isnan
from pathlib import Path

import pytest

from sos.base.limits import ENTRY_BYTES_MAX, GIB, JOURNAL_KEPT_BYTES_MIN, JOURNAL_SEGMENT_BYTES, MIB
from sos.base.packing import pack
from sos.catalog.schema.model import NodeId
from sos.cluster.health.disk_latency import SyncTimes, TimedDisk
from sos.cluster.health.disk_space import DiskSpaceMonitor
from sos.cluster.health.leader_transfer import DiskReport, LeaderTransferPolicy, Successor
from sos.cluster.peers import messages
from sos.cluster.peers.messages import Disk, InvalidMessage
from sos.cluster.reporting.metrics import directory_bytes
from sos.config.disk_sizes import sizes_for
from sos.config.model import TestConfig
from sos.host.storage.disk_usage import DiskState, DiskUsage
from tests.support.clock import ManualClock

N2, N3 = NodeId("n2@0000000000000002"), NodeId("n3@0000000000000003")
SLOW = DiskReport(sync_s=0.2, is_full=False)
FAST = DiskReport(sync_s=0.002, is_full=False)
FULL = DiskReport(sync_s=None, is_full=True)


def _choices(
    policy: LeaderTransferPolicy,
    clock: ManualClock,
    own: DiskReport,
    *others: Successor,
    seconds: float,
) -> list[NodeId]:
    """Consult the policy twice a second, and return the members that it chose."""
    chosen = []
    for _ in range(round(seconds * 2)):
        target = policy.choose(own, others)
        if target is not None:
            chosen.append(target)
        clock.advance(0.5)
    return chosen


def test_slow_leader_transfers_to_the_fastest_member() -> None:
    """One slow sync causes no transfer, but lasting slowness does within seconds."""
    clock = ManualClock()
    policy = LeaderTransferPolicy(clock)
    others = (
        Successor(node=N2, disk=DiskReport(sync_s=0.01, is_full=False)),
        Successor(node=N3, disk=FAST),
    )
    assert not _choices(policy, clock, SLOW, *others, seconds=1.0)
    assert not _choices(policy, clock, FAST, *others, seconds=1.0), "it was a hiccup"
    assert _choices(policy, clock, SLOW, *others, seconds=3.0) == [N3]


@pytest.mark.parametrize(
    "disk",
    [
        SLOW,
        DiskReport(sync_s=0.051, is_full=False),  # Faster, but not by enough.
        DiskReport(sync_s=None, is_full=False),  # The latency is unknown.
        replace(FAST, wait_s=1.2),  # It has just become slow too.
        FULL,
    ],
)
def test_no_transfer_unless_a_disk_is_clearly_better(disk: DiskReport) -> None:
    """If all disks are slow, a transfer would not help."""
    clock = ManualClock()
    assert not _choices(
        LeaderTransferPolicy(clock), clock, SLOW, Successor(node=N2, disk=disk), seconds=30.0
    )


def test_transfer_retries_after_failure_and_backs_off_after_success() -> None:
    """Leadership moves at most once a minute, so it cannot oscillate."""
    clock = ManualClock()
    policy, other = LeaderTransferPolicy(clock), Successor(node=N2, disk=FAST)
    assert len(_choices(policy, clock, SLOW, other, seconds=12.0)) == 3, "each 5 s"
    policy.stepped_down()
    assert not _choices(policy, clock, SLOW, other, seconds=55.0)
    assert _choices(policy, clock, SLOW, other, seconds=6.0)


def test_rolled_back_leader_transfers_to_a_healthy_member() -> None:
    """The next leader may reach both this node and its accuser. The transfer waits, because the
    accuser may stop first.
    """
    clock, old = ManualClock(), replace(FAST, is_rolled_back=True)
    others = [Successor(node=N2, disk=FULL), Successor(node=N3, disk=old)]
    assert not _choices(LeaderTransferPolicy(clock), clock, old, *others, seconds=30.0)
    unknown = Successor(node=N3, disk=DiskReport(sync_s=None, is_full=False))
    assert not _choices(LeaderTransferPolicy(clock), clock, old, unknown, seconds=14.0)
    assert set(
        _choices(LeaderTransferPolicy(clock), clock, old, *others, unknown, seconds=16.0)
    ) == {N3}


def test_intermittent_rollback_accusation_counts() -> None:
    """An accusation pauses every few seconds, while the accuser is dialed at another address."""
    clock, old = ManualClock(), replace(FAST, is_rolled_back=True)
    policy, other = LeaderTransferPolicy(clock), Successor(node=N2, disk=FAST)
    targets = []
    for number in range(8):
        targets += _choices(policy, clock, FAST if number % 2 else old, other, seconds=3.0)
    assert set(targets) == {N2}


def test_full_leader_transfers_at_once_to_a_member_with_space() -> None:
    """The target may be a member whose sync latency is unknown."""
    clock = ManualClock()
    others = (
        Successor(node=N2, disk=FULL),
        Successor(node=N3, disk=DiskReport(sync_s=None, is_full=False)),
    )
    assert LeaderTransferPolicy(clock).choose(FULL, others) == N3
    assert LeaderTransferPolicy(clock).choose(FULL, others[:1]) is None


def test_full_leader_ignores_the_transfer_back_off() -> None:
    """A full leader accepts no entries, so all writes would fail for the rest of the minute."""
    clock = ManualClock()
    rules, others = (
        LeaderTransferPolicy(clock),
        (Successor(node=N2, disk=DiskReport(sync_s=None, is_full=False)),),
    )
    assert rules.choose(FULL, others) == N2
    rules.stepped_down()
    clock.advance(6.0)

    assert rules.choose(FULL, others) == N2


def test_sync_latency_is_the_median_of_recent_syncs() -> None:
    """One slow sync does not make a slow disk, and an idle journal gives no result."""
    clock = ManualClock()
    times = SyncTimes(clock)
    seen: list[float] = []
    times.observe = seen.append
    assert times.typical_s() is None
    for seconds in (0.001, 5.0, 0.002):
        times.note(seconds)
    assert (times.typical_s(), times.last_s) == (0.002, 0.002)
    assert seen == [0.001, 5.0, 0.002]
    for _ in range(8):
        times.note(0.2)
    assert times.typical_s() == 0.2
    clock.advance(61.0)
    assert times.typical_s() is None


@pytest.mark.parametrize(("sync_s", "rest_s"), [(6.0, 0.0), (0.2, 6.0)])
def test_slow_disk_is_detected_from_few_syncs(sync_s: float, rest_s: float) -> None:
    """A very slow disk, or that of an idle leader, yields few samples in the short window."""
    clock = ManualClock()
    times = SyncTimes(clock)
    for seconds in (*[0.001] * 8, sync_s, sync_s):
        clock.advance(seconds + rest_s)
        times.note(seconds)
    clock.advance(11.0)
    assert times.typical_s() == 0.001, "two are a stall that may have passed"

    times.note(sync_s)

    assert times.typical_s() == sync_s


def test_unreadable_directory_size_does_not_fail_the_scrape(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`/metrics` must still answer when file descriptors are exhausted."""

    def refuse(*_: object) -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    with monkeypatch.context() as patched:
        patched.setattr("os.scandir", refuse)
        assert isnan(directory_bytes(tmp_path))


def test_timed_disk_records_every_sync(tmp_path: Path) -> None:
    times = SyncTimes(ManualClock())
    disk = TimedDisk(times)
    seen: list[float] = []
    times.observe = seen.append
    file = disk.create(str(tmp_path / "file"))
    file.pwrite(b"x", 0)
    file.fsync()
    file.fdatasync()
    file.close()
    disk.open(str(tmp_path / "file")).close()
    assert len(seen) == 2


def test_a_disk_is_low_below_its_reserve_and_full_below_its_floor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A disk recovers at once only clearly above the reserve, and free space is never cached."""
    watch = DiskSpaceMonitor(
        str(tmp_path), sizes=sizes_for(100 * GIB, TestConfig()), clock=ManualClock()
    )
    free = 600 * MIB

    class Space:
        f_frsize = 1
        f_files = f_flag = 0
        f_blocks = 1000 * MIB

        @property
        def f_bavail(self) -> int:
            return free

    monkeypatch.setattr("os.statvfs", lambda _: Space())
    assert not watch.look()
    free = 500 * MIB
    assert watch.look()
    assert (watch.is_low, watch.is_full) == (True, False)
    free = 520 * MIB
    assert not watch.look(), "it would flap"
    free = 700 * MIB
    assert watch.look()
    assert not watch.is_low
    assert watch.room_bytes() == 700 * MIB
    free = 79 * MIB
    assert watch.room_bytes() == 79 * MIB
    assert watch.is_full


class _WatchedDisk:
    """A data directory or a blob disk with a reserve of 512 MiB, and its monitor."""

    def __init__(self, path, monkeypatch, *, is_blob_disk=False):
        self._free_bytes = 0
        self._clock = ManualClock()
        usage = DiskUsage(
            path="blobs", state=DiskState.ACTIVE, total_bytes=GIB, reserve_bytes=512 * MIB
        )
        monkeypatch.setattr(
            "sos.cluster.health.disk_space.free_bytes",
            lambda _: GIB if is_blob_disk else self._free_bytes,
        )
        self.monitor = DiskSpaceMonitor(
            str(path),
            sizes=sizes_for(100 * GIB, TestConfig()),
            clock=self._clock,
            blob_disks=lambda: (
                [replace(usage, free_bytes=self._free_bytes)] if is_blob_disk else []
            ),
        )

    def low_states(self, free_mib):
        """Measure one figure a second, and return ``is_low`` after each."""
        states = []
        for size_mib in free_mib:
            self._free_bytes = size_mib * MIB
            self._clock.advance(1.0)
            self.monitor.look()
            states.append(self.monitor.is_low)
        return states


@pytest.mark.parametrize("is_blob_disk", [False, True])
def test_low_disk_recovers_after_ten_seconds_above_its_reserve(tmp_path, monkeypatch, is_blob_disk):
    disk = _WatchedDisk(tmp_path, monkeypatch, is_blob_disk=is_blob_disk)
    assert disk.low_states([500] + [520] * 20) == [True] * 10 + [False] * 11
    assert disk.low_states([500, 700, 520]) == [True, False, False]


@pytest.mark.parametrize("is_blob_disk", [False, True])
def test_disk_that_keeps_crossing_its_reserve_stays_low(tmp_path, monkeypatch, is_blob_disk):
    disk = _WatchedDisk(tmp_path, monkeypatch, is_blob_disk=is_blob_disk)
    assert all(disk.low_states(([500] + [520] * 8) * 5))


def test_compaction_stays_due_until_the_disk_is_clearly_above_its_reserve(tmp_path, monkeypatch):
    disk = _WatchedDisk(tmp_path, monkeypatch)
    disk.low_states([520])
    assert not disk.monitor.is_relieved_by(200 * MIB)
    disk.low_states([500] + [520] * 20)
    assert disk.monitor.is_relieved_by(200 * MIB)
    disk.low_states([700])
    assert not disk.monitor.is_relieved_by(200 * MIB)


def test_sizes_scale_with_the_disk_unless_overridden() -> None:
    """A 256 MiB disk accepts objects too, and below its reserve it has room for a delete's journal
    segment.
    """
    large = sizes_for(100 * GIB, TestConfig())
    assert (large.reserve, large.floor) == (512 * MIB, 80 * MIB)
    assert (large.segment, large.journal_kept_min) == (
        JOURNAL_SEGMENT_BYTES,
        JOURNAL_KEPT_BYTES_MIN,
    )
    for total in (64 * MIB, 256 * MIB, 1 * GIB, 4 * GIB, 100 * GIB):
        sizes = sizes_for(total, TestConfig())
        assert sizes.segment < sizes.floor < sizes.reserve <= total // 8
        assert sizes.journal_kept_min + sizes.reserve <= total // 4
    assert sizes_for(256 * MIB, TestConfig()).floor > ENTRY_BYTES_MAX
    forced = sizes_for(256 * MIB, TestConfig(disk_reserve_bytes=1 << 60, journal_segment_bytes=1))
    assert (forced.reserve, forced.segment) == (1 << 60, 1)


@pytest.mark.parametrize("disk", [SLOW, FULL])
def test_disk_report_round_trips(disk: DiskReport) -> None:
    assert messages.decode(Disk.of(disk).encode()).report() == disk


@pytest.mark.parametrize("fields", [[], [1], [True, True], [1, 1], ["1", False]])
def test_malformed_disk_report_is_rejected(fields: list[object]) -> None:
    with pytest.raises(InvalidMessage):
        messages.decode(pack([16, *fields]))
