"""What a core knows of its disk and does about it: free space, sync times, hand-over."""

from __future__ import annotations

import errno
from dataclasses import replace
from math import isnan
from pathlib import Path

import pytest

from sos.base.clock import ManualClock
from sos.base.limits import ENTRY_BYTES_MAX, GIB, JOURNAL_KEPT_BYTES_MIN, JOURNAL_SEGMENT_BYTES, MIB
from sos.catalog.schema.model import NodeId
from sos.cluster.health.disk_latency import SyncTimes, TimedDisk
from sos.cluster.health.disk_space import DiskWatch
from sos.cluster.health.metrics import _file_bytes
from sos.cluster.leader_transfer import DiskReport, HandOver, Successor
from sos.cluster.messages import AppKind, AppRefused, check_disk, decode_app, encode_disk
from sos.config.model import TestConfig
from sos.host.disk_sizes import sizes_for

N2, N3 = NodeId("n2@0000000000000002"), NodeId("n3@0000000000000003")
SLOW = DiskReport(sync_s=0.2, is_full=False)
FAST = DiskReport(sync_s=0.002, is_full=False)
FULL = DiskReport(sync_s=None, is_full=True)


def _choices(
    hand_over: HandOver, clock: ManualClock, own: DiskReport, *others: Successor, seconds: float
) -> list[NodeId]:
    """What is chosen when asked twice a second."""
    chosen = []
    for _ in range(round(seconds * 2)):
        heir = hand_over.choose(own, others)
        if heir is not None:
            chosen.append(heir)
        clock.advance(0.5)
    return chosen


def test_a_leader_that_is_slow_for_long_hands_over_to_the_fastest() -> None:
    """Scenario 35: not for one hiccup, within seconds otherwise."""
    clock = ManualClock()
    hand_over = HandOver(clock)
    others = (
        Successor(node=N2, disk=DiskReport(sync_s=0.01, is_full=False)),
        Successor(node=N3, disk=FAST),
    )
    assert not _choices(hand_over, clock, SLOW, *others, seconds=1.0)
    assert not _choices(hand_over, clock, FAST, *others, seconds=1.0), "it was a hiccup"
    assert _choices(hand_over, clock, SLOW, *others, seconds=3.0) == [N3]


@pytest.mark.parametrize(
    "disk",
    [
        SLOW,
        DiskReport(sync_s=0.051, is_full=False),  # better, not clearly
        DiskReport(sync_s=None, is_full=False),  # nobody knows
        FULL,
    ],
)
def test_nobody_is_handed_to_who_is_not_clearly_better(disk: DiskReport) -> None:
    """Where all disks are slow, leadership stays: moving it helps nobody."""
    clock = ManualClock()
    assert not _choices(HandOver(clock), clock, SLOW, Successor(node=N2, disk=disk), seconds=30.0)


def test_it_is_tried_again_when_it_failed_and_rests_when_it_worked() -> None:
    """It never ping-pongs: at most once a minute."""
    clock = ManualClock()
    hand_over, other = HandOver(clock), Successor(node=N2, disk=FAST)
    assert len(_choices(hand_over, clock, SLOW, other, seconds=12.0)) == 3, "each 5 s"
    hand_over.stepped_down()
    assert not _choices(hand_over, clock, SLOW, other, seconds=55.0)
    assert _choices(hand_over, clock, SLOW, other, seconds=6.0)


def test_a_leader_whose_disk_was_put_back_hands_over_to_one_that_is_well() -> None:
    """Decision 88: a member does not talk to it; whoever leads next may reach both. Not at once: that member may end first."""
    clock, old = ManualClock(), replace(FAST, is_old=True)
    others = [Successor(node=N2, disk=FULL), Successor(node=N3, disk=old)]
    assert not _choices(HandOver(clock), clock, old, *others, seconds=30.0)
    unknown = Successor(node=N3, disk=DiskReport(sync_s=None, is_full=False))
    assert not _choices(HandOver(clock), clock, old, unknown, seconds=14.0)
    assert set(_choices(HandOver(clock), clock, old, *others, unknown, seconds=16.0)) == {N3}


def test_a_word_that_is_not_heard_all_the_time_counts() -> None:
    """Whoever says that a disk was put back is looked for at another address every few seconds, and not heard then."""
    clock, old = ManualClock(), replace(FAST, is_old=True)
    hand_over, other = HandOver(clock), Successor(node=N2, disk=FAST)
    heirs = []
    for number in range(8):
        heirs += _choices(hand_over, clock, FAST if number % 2 else old, other, seconds=3.0)
    assert set(heirs) == {N2}


def test_a_full_leader_hands_over_at_once_to_whom_has_room() -> None:
    """Scenario 38: also to one whose syncs nobody knows."""
    clock = ManualClock()
    others = (
        Successor(node=N2, disk=FULL),
        Successor(node=N3, disk=DiskReport(sync_s=None, is_full=False)),
    )
    assert HandOver(clock).choose(FULL, others) == N3
    assert HandOver(clock).choose(FULL, others[:1]) is None


def test_a_full_leader_hands_over_also_if_it_did_so_a_moment_ago() -> None:
    """Scenario 38: it takes no entries, so nobody could write for the rest of that minute."""
    clock = ManualClock()
    rules, others = (
        HandOver(clock),
        (Successor(node=N2, disk=DiskReport(sync_s=None, is_full=False)),),
    )
    assert rules.choose(FULL, others) == N2
    rules.stepped_down()
    clock.advance(6.0)

    assert rules.choose(FULL, others) == N2


def test_sync_times_tell_the_median_of_the_last_moments() -> None:
    """One hiccup is not a slow disk, and an idle journal says nothing."""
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
def test_a_slow_disk_is_known_also_by_few_syncs(sync_s: float, rest_s: float) -> None:
    """The very slowest was never named, nor that of a leader with little to do."""
    clock = ManualClock()
    times = SyncTimes(clock)
    for seconds in (*[0.001] * 8, sync_s, sync_s):
        clock.advance(seconds + rest_s)
        times.note(seconds)
    clock.advance(11.0)
    assert times.typical_s() == 0.001, "two are a stall that may have passed"

    times.note(sync_s)

    assert times.typical_s() == sync_s


def test_a_size_that_cannot_be_read_costs_no_other_metric(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scenario 44: without descriptors, `/metrics` was a traceback and no answer."""

    def refuse(*_: object) -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    with monkeypatch.context() as patched:
        patched.setattr(Path, "rglob", refuse)
        assert isnan(_file_bytes(tmp_path))


def test_a_timed_disk_notes_every_sync_of_its_files(tmp_path: Path) -> None:
    """The operator sees how long syncs take."""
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
    """Design 11: low ends only clearly above the reserve; what asks for room gets an answer of this moment."""
    watch = DiskWatch(str(tmp_path), sizes=sizes_for(100 * GIB, TestConfig()))
    free = 600 * MIB

    class Space:
        f_frsize = 1
        f_files = 0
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


def test_sizes_follow_a_small_disk_and_what_a_test_set_stays() -> None:
    """A disk of 256 MiB takes objects too, and below its reserve a delete still finds room for a journal segment."""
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
def test_the_word_on_a_disk_comes_back(disk: DiskReport) -> None:
    kind, fields = decode_app(encode_disk(disk))
    assert kind is AppKind.DISK
    assert check_disk(fields) == disk


@pytest.mark.parametrize("fields", [[], [1], [True, True], [1, 1], ["1", False]])
def test_another_word_on_a_disk_is_refused(fields: list[object]) -> None:
    with pytest.raises(AppRefused):
        check_disk(fields)
