"""The journal: PySyncObj's interface, durability, and the detection of corruption."""

import errno
import os
from pathlib import Path
from typing import Any

import pytest
from pysyncobj.journal import Journal, MemoryJournal

from sos.base import failpoints
from sos.base.errors import (
    EXIT_DAMAGE,
    EXIT_DISK,
    DiskFull,
    FatalStop,
    JournalDamaged,
    StartRefused,
)
from sos.host.storage.disk import SystemDisk
from sos.raft.log.format import Entry
from sos.raft.log.journal import FileJournal, open_journal
from tests.support.faults import tmpfs
from tests.support.faults.calls import failing
from tests.support.faults.capabilities import needs
from tests.support.faults.simdisk import SimDisk, Write
from tests.support.raft_sim.workers import ManualWorker

INCARNATION = "00112233445566ff"
DIRECTORY = "/journal"


def make_disk() -> SimDisk:
    disk = SimDisk()
    disk.mkdir(DIRECTORY)
    disk.fsync_directory("/")
    return disk


def open_small(disk: SimDisk, **changes: Any) -> FileJournal:
    """Open a journal with tiny limits, which make rare branches common."""
    options: dict[str, Any] = {"segment_bytes": 2048, "kept_bytes_min": 0, "cache_bytes": 1000}
    return open_journal(disk, DIRECTORY, incarnation=INCARNATION, **(options | changes))


def entry(index: int, term: int = 0, size: int = 100) -> Entry:
    return (b"%d/%d:" % (index, term)).ljust(size, b"."), index, term


def fill(journal: FileJournal, first: int, last: int, term: int = 0, size: int = 100) -> None:
    for index in range(first, last + 1):
        journal.add(*entry(index, term, size))
        journal.sync()


def compact(journal: FileJournal, position: int) -> None:
    """Drop everything droppable before ``position``. A single call drops only a bounded size."""
    target = journal.first_index + position
    first = -1
    while first != journal.first_index:
        first = journal.first_index
        journal.deleteEntriesTo(target - first)


def segments(disk: SimDisk) -> list[str]:
    return [name for name in disk.listing(DIRECTORY) if name.endswith(".seg")]


# --- the library's interface ----------------------------------------------------------------------
def test_behaves_as_the_librarys_own_journal() -> None:
    """Every access that PySyncObj uses returns the same as its in-memory journal."""
    ours, theirs = open_small(make_disk()), MemoryJournal()
    assert len(ours) == 0
    assert (ours.getCurrentTerm(), ours.getVotedForNodeId(), ours.getRaftCommitIndex()) == (
        0,
        None,
        1,
    )
    for index in range(1, 60):
        for journal in (ours, theirs):
            journal.add(*entry(index))
        if index % 7 == 0:
            ours.sync()

    for position in (0, 1, 30, 58, -1, -2, -59):
        assert ours[position] == theirs[position]
    for part in (slice(5, None), slice(40, 50), slice(0, 200), slice(3, 3), slice(70, 80)):
        assert ours[part] == theirs[part]
    for journal in (ours, theirs):
        journal.deleteEntriesFrom(40)
        journal.deleteEntriesFrom(55)
        journal.add(*entry(41, 2))
    assert ours[:] == theirs[:]
    assert len(ours) == len(theirs)
    with pytest.raises(IndexError):
        ours[41]
    with pytest.raises(IndexError):
        ours[-42]


def test_the_journal_has_every_method_that_the_library_calls() -> None:
    """PySyncObj has no type annotations, so nothing else would detect a missing method."""
    wanted = {name for name in vars(Journal) if callable(getattr(Journal, name))}

    assert "setCurrentTerm" in wanted
    assert [name for name in wanted if name not in vars(FileJournal)] == []


def test_an_empty_journal_has_no_entries() -> None:
    """PySyncObj adds its first no-op only if the length is 0."""
    journal = open_small(make_disk())

    assert len(journal) == 0
    with pytest.raises(IndexError):
        journal[-1]
    with pytest.raises(IndexError):
        journal[0]
    assert journal[0:5] == []
    journal.clear()
    journal.sync()
    assert journal.read_entries(1, 10, 1000) == []


def test_a_reopened_journal_has_the_synced_entries(tmp_path: Path) -> None:
    """P1 on a real disk: the log, term, vote and commit index survive a restart."""
    disk = SystemDisk()

    def reopen() -> FileJournal:
        return open_journal(disk, str(tmp_path), incarnation=INCARNATION, segment_bytes=8192)

    journal = reopen()
    fill(journal, 1, 300)
    journal.setCurrentTerm(7, "n2@00")
    fill(journal, 301, 320, term=7)
    journal.setRaftCommitIndex(320)
    journal.onOneSecondTimer()
    journal.add(*entry(321, 7))
    journal.close()

    again = reopen()
    assert again[:] == [entry(index) for index in range(1, 301)] + [
        entry(index, 7) for index in range(301, 321)
    ]
    assert (again.first_index, again.last_index, again.synced_index) == (1, 320, 320)
    assert (again.getCurrentTerm(), again.getVotedForNodeId()) == (7, "n2@00")
    assert again.getRaftCommitIndex() == 320
    assert not again.recovered.torn_tail
    assert len(os.listdir(tmp_path)) > 4
    fill(again, 321, 330, term=7)
    again._destroy()
    assert reopen()[-1] == entry(330, 7)


def test_reads_within_limits() -> None:
    """A read for a peer stops at either limit and always makes progress."""
    journal = open_small(make_disk())
    fill(journal, 1, 50)
    journal.add(*entry(51))

    assert journal.read_entries(3, 4, 10**6) == [entry(index) for index in range(3, 7)]
    assert journal.read_entries(3, 1000, 350) == [entry(index) for index in range(3, 6)]
    assert journal.read_entries(3, 1000, 1) == [entry(3)]
    assert journal.read_entries(49, 1000, 10**6) == [entry(49), entry(50), entry(51)]
    assert journal.read_entries(51, 1000, 1) == [entry(51)]
    assert journal.read_entries(52, 1000, 10**6) == []
    assert journal.read_entries(0, 1000, 10**6) == []


def test_entries_larger_than_a_segment() -> None:
    """An entry that is larger than a segment gets a segment of its own."""
    disk = make_disk()
    journal = open_small(disk)
    journal.add(*entry(1))
    journal.add(*entry(2, size=5000))
    journal.add(*entry(3, size=5000))
    journal.add(*entry(4))
    journal.sync()

    assert open_small(disk)[:] == [entry(1), entry(2, size=5000), entry(3, size=5000), entry(4)]


def test_out_of_order_entries_fail_an_assertion() -> None:
    """Consecutive indexes and non-decreasing terms are asserted before anything is written."""
    journal = open_small(make_disk())
    journal.add(*entry(5, 3))

    with pytest.raises(AssertionError):
        journal.add(*entry(7, 3))
    with pytest.raises(AssertionError):
        journal.add(*entry(6, 2))
    with pytest.raises(AssertionError):
        journal.setCurrentTerm(-1, None)


# --- what is durable when -------------------------------------------------------------------------
def test_one_sync_for_all_that_was_added() -> None:
    """Entries that are added together share one write and one fdatasync."""
    disk = make_disk()
    journal = open_small(disk, segment_bytes=65536)
    fill(journal, 1, 2)
    before = disk.calls.copy()

    for index in range(3, 40):
        journal.add(*entry(index))
    assert disk.calls == before
    journal.sync()
    journal.sync()

    spent = disk.calls - before
    assert spent == {"pwrite": 1, "fdatasync": 1} or spent == {"pwrite": 2, "fdatasync": 1}
    assert journal.synced_index == 39


def with_worker(disk: SimDisk, last: int) -> tuple[FileJournal, ManualWorker]:
    journal = open_small(disk)
    fill(journal, 1, last)
    worker = ManualWorker()
    journal.use_worker(worker)
    return journal, worker


def test_only_the_entries_of_a_finished_sync_count() -> None:
    """P12: an entry that arrives during a sync waits for the next one."""
    journal, worker = with_worker(make_disk(), 3)
    journal.add(*entry(4))
    journal.start_sync()
    journal.add(*entry(5))
    journal.start_sync()
    assert journal.synced_index == 3

    worker.call.end()
    journal.start_sync()

    assert journal.synced_index == 4


@pytest.mark.parametrize("kept", [2, 3, 4])
@pytest.mark.parametrize("size", [100, 1500])
def test_sync_in_flight_does_not_count_for_an_entry_that_replaced_its_own(kept, size) -> None:
    """P12: whatever counts as synced after any call survives every power cut."""
    disk = make_disk()
    journal, worker = with_worker(disk, 3)
    for index in (4, 5, 6):
        journal.add(*entry(index, 0, size))
    journal.start_sync()
    journal.setCurrentTerm(1, None)

    journal.deleteEntriesFrom(kept)
    journal.add(*entry(kept + 1, 1))

    assert journal.synced_index == min(kept, 3)
    while not worker.call.has_ended:
        worker.call.end()
        journal.start_sync()
        for state in disk.power_loss_states():
            assert open_small(state)[: journal.synced_index] == journal[: journal.synced_index]
    assert journal.synced_index == kept + 1


def test_entries_that_are_truncated_during_their_read_are_not_served() -> None:
    """P10: a peer gets the entry that replaced them."""
    journal, _ = with_worker(make_disk(), 12)
    assert not journal.is_at_hand(2)
    journal.setCurrentTerm(1, None)

    journal.deleteEntriesFrom(2)
    fill(journal, 3, 3, term=1)

    assert journal.entries_at_hand(3, 1, 1000) == [entry(3, 1)]


def test_write_in_a_thread_continues_once_a_full_disk_has_space() -> None:
    """P12: only the entry that fitted counts meanwhile."""
    disk = make_disk()
    journal, _ = with_worker(disk, 3)
    entries = [entry(4), entry(5, size=1500)]
    for added in entries:
        journal.add(*added)
    disk.is_full = True
    with pytest.raises(DiskFull):
        journal.sync()
    assert journal.synced_index == 4

    disk.is_full = False
    journal.sync()

    for state in disk.power_loss_states():
        assert open_small(state)[3:] == entries


def test_truncation_lowers_the_synced_index_until_the_next_sync() -> None:
    """An acknowledgement never covers an entry that was replaced and not synced again."""
    disk = make_disk()
    journal = open_small(disk)
    fill(journal, 1, 30)
    journal.setCurrentTerm(1, None)

    journal.deleteEntriesFrom(9)
    assert (journal.last_index, journal.synced_index) == (9, 9)
    journal.add(*entry(10, 1))
    assert journal.synced_index == 9
    journal.sync()

    assert journal.synced_index == 10
    assert open_small(disk)[8:] == [entry(9), entry(10, 1)]


def test_vote_before_any_entry_makes_the_log_durable_first() -> None:
    """A vote without segments looks like a deleted log, so it must never occur otherwise."""
    disk = make_disk()
    journal = open_small(disk)
    journal.add(*entry(1))

    journal.setCurrentTerm(1, "n1@00")

    assert open_small(disk)[:] == [entry(1)]


def test_same_term_and_vote_are_not_written_again() -> None:
    """Only a change of the term or vote costs a sync."""
    disk = make_disk()
    journal = open_small(disk)
    fill(journal, 1, 1)
    journal.setCurrentTerm(1, "n1@00")
    before = disk.calls.copy()

    journal.setCurrentTerm(1, "n1@00")

    assert disk.calls == before


# --- compaction -----------------------------------------------------------------------------------
def test_compaction_drops_whole_segments_and_keeps_the_minimum() -> None:
    """Compaction rewrites nothing, keeps ``kept_bytes_min``, and stops at the target."""
    disk = make_disk()
    journal = open_small(disk, kept_bytes_min=6000)
    fill(journal, 1, 100)
    names = segments(disk)
    before = disk.calls.copy()

    compact(journal, 50)

    assert disk.calls - before == {"unlink": len(names) - len(segments(disk))}
    assert 1 < journal.first_index <= 51
    assert journal[0] == entry(journal.first_index)
    assert open_small(disk)[:] == journal[:]
    compact(journal, len(journal))
    kept_bytes = 132 * len(journal) + 512 * len(segments(disk))
    assert 6000 <= kept_bytes < 6000 + 2048
    assert journal.first_index > 51
    assert open_small(disk)[:] == journal[:]


def test_one_compaction_drops_a_backlog_of_small_segments() -> None:
    """A small disk has small segments, and its compaction must still keep up with the writes."""
    disk = make_disk()
    journal = open_small(disk)
    fill(journal, 1, 500)
    assert len(segments(disk)) > 30

    journal.deleteEntriesTo(len(journal))

    assert len(segments(disk)) == 1


@pytest.mark.parametrize(("limit_bytes", "dropped_count"), [(2 * 2048, 2), (1, 1)])
def test_one_compaction_drops_a_bounded_size(monkeypatch, limit_bytes, dropped_count) -> None:
    """Appends wait for the unlinks. A segment that alone exceeds the limit is still dropped."""
    monkeypatch.setattr("sos.raft.log.segments._DROPPED_BYTES_MAX", limit_bytes)
    disk = make_disk()
    journal = open_small(disk)
    fill(journal, 1, 100)
    names = segments(disk)

    journal.deleteEntriesTo(len(journal))

    assert segments(disk) == names[dropped_count:]


def test_a_need_for_space_gives_up_the_minimum_in_small_steps() -> None:
    """The need may end after a step, and the rest still saves a lagging member a snapshot."""
    disk = make_disk()
    journal = open_small(disk, kept_bytes_min=20_000)
    fill(journal, 1, 500)
    journal.deleteEntriesTo(len(journal))
    names = segments(disk)

    journal.is_space_needed = True
    journal.deleteEntriesTo(len(journal))

    assert segments(disk) == names[2:]
    compact(journal, len(journal))
    assert segments(disk) == names[-1:]


def test_a_failed_unlink_stops_and_leaves_the_log_consistent() -> None:
    """P19: segments unlinked before the error stay gone, and a restart finds all the others."""
    disk = make_disk()
    journal = open_small(disk)
    fill(journal, 1, 60)
    old = segments(disk)
    disk.fail("unlink", 2, "eio")

    with pytest.raises(FatalStop) as stop:
        journal.deleteEntriesTo(50)

    assert stop.value.exit_code == EXIT_DISK
    assert segments(disk) == old[1:]
    first = journal.first_index
    assert first > 1
    assert len(journal) == 61 - first
    assert journal[0] == entry(first)
    assert journal.read_entries(first, 100, 1 << 20) == [entry(n) for n in range(first, 61)]
    with pytest.raises(FatalStop):
        fill(journal, 61, 61)
    disk.crash()
    reopened = open_small(disk)
    assert segments(disk) == old[1:]
    assert 1 < reopened.first_index < first
    assert reopened[:] == [entry(n) for n in range(reopened.first_index, 61)]


def test_a_held_snapshot_keeps_more_than_the_maximum_while_the_disk_has_room() -> None:
    journal = open_small(make_disk(), kept_bytes_max=8000)
    journal.spare_disk_bytes = 1_000_000
    journal.hold_from(20)
    fill(journal, 1, 200)
    compact(journal, len(journal))
    assert journal.first_index <= 20

    journal.spare_disk_bytes = 0
    compact(journal, len(journal))
    assert journal.first_index > 20


def test_a_held_snapshot_keeps_its_entries_up_to_the_maximum() -> None:
    """The entries after a snapshot in transit are kept, but only up to the size limit."""
    journal = open_small(make_disk(), kept_bytes_max=8000)
    fill(journal, 1, 40)
    journal.hold_from(20)
    compact(journal, 40)
    assert 1 < journal.first_index <= 20

    fill(journal, 41, 200)
    compact(journal, len(journal))
    assert journal.first_index > 20

    held = journal.first_index
    journal.hold_from(held)
    compact(journal, len(journal))
    assert journal.first_index == held
    journal.hold_from(None)
    compact(journal, len(journal))
    assert journal.first_index > held


def test_reset_to_a_snapshot() -> None:
    """After a reset, the log is [S-1, S] and continues from there."""
    disk = make_disk()
    journal = open_small(disk)
    fill(journal, 1, 60)
    journal.setCurrentTerm(4, None)

    journal.reset_to([entry(499, 3), entry(500, 4)])

    assert len(segments(disk)) == 1
    assert (journal.first_index, journal.last_index, journal.synced_index) == (499, 500, 500)
    fill(journal, 501, 540, term=4)
    assert open_small(disk)[:3] == [entry(499, 3), entry(500, 4), entry(501, 4)]


def test_the_cache_is_bounded_and_never_wrong() -> None:
    """Only recent entries stay in memory, and the others are read from disk."""
    journal = open_small(make_disk(), cache_bytes=3000)
    fill(journal, 1, 400)

    assert len(journal._recent) <= 10
    assert journal[:] == [entry(index) for index in range(1, 401)]
    assert journal[123] == entry(124)


# --- faults ---------------------------------------------------------------------------------------
def test_a_full_disk_loses_nothing_and_may_be_tried_again() -> None:
    """The journal stays usable after DiskFull, and the next sync writes the pending entries."""
    for kind in ("enospc", "short"):
        for operation in ("create", "fallocate", "pwrite", "rename"):
            if kind == "short" and operation != "pwrite":
                continue
            disk = make_disk()
            journal = open_small(disk)
            fill(journal, 1, 12)
            fault = disk.fail(operation, 2 if operation == "pwrite" else 1, kind)
            index = 12
            while not fault.hits:
                index += 1
                journal.add(*entry(index))
                try:
                    journal.sync()
                except DiskFull:
                    assert journal.synced_index < index
            journal.deleteEntriesFrom(index - 1)
            journal.add(*entry(index, 0, 30))
            journal.sync()

            expected = [entry(at) for at in range(1, index)] + [entry(index, 0, 30)]
            assert journal[:] == expected
            for state in disk.power_loss_states():
                assert open_small(state)[:] == expected


@pytest.mark.parametrize("operation", ["pwrite", "fdatasync", "fsync", "fsync_directory", "create"])
def test_an_io_error_stops_for_good(operation: str) -> None:
    """P19: nothing is acknowledged after a failed write or sync."""
    disk = make_disk()
    journal = open_small(disk)
    fill(journal, 1, 3)
    disk.fail(operation, 1, "eio")
    durable = 3
    with pytest.raises(FatalStop) as stop:  # noqa: PT012 - it fails at some entry
        for index in range(4, 100):
            journal.add(*entry(index))
            journal.sync()
            durable = index
    assert stop.value.exit_code == EXIT_DISK

    with pytest.raises(FatalStop):
        journal.sync()
    assert journal.synced_index == durable
    journal.close()
    disk.crash()
    for state in disk.power_loss_states():
        assert open_small(state)[:durable] == [entry(index) for index in range(1, durable + 1)]


def test_an_io_error_of_the_vote_stops_for_good() -> None:
    """A vote whose sync failed is never sent."""
    disk = make_disk()
    journal = open_small(disk)
    fill(journal, 1, 1)
    disk.fail("fsync", 1, "eio", part="vote")

    with pytest.raises(FatalStop):
        journal.setCurrentTerm(1, "n1@00")

    assert journal.getCurrentTerm() == 0
    with pytest.raises(FatalStop):
        journal.setCurrentTerm(2, "n1@00")


@needs("tmpfs")
def test_a_vote_needs_no_free_space(tmp_path: Path) -> None:
    """A disk that fills after the space check must not stop the node at this vote or the next."""
    with tmpfs.small_disk(tmp_path, 1 << 20):
        directory = str(tmp_path / "journal")
        os.mkdir(directory)
        options: dict[str, Any] = {"incarnation": INCARNATION, "segment_bytes": 64 * 1024}
        journal = open_journal(SystemDisk(), directory, **options)
        journal.add(*entry(1))
        journal.sync()
        tmpfs.fill(tmp_path)

        for term in range(1, 20):
            journal.setCurrentTerm(term, None)
            journal.setCurrentTerm(term, "n1@00")
            journal.onOneSecondTimer()
        journal.close()

        again = open_journal(SystemDisk(), directory, **options)
        assert (again.getCurrentTerm(), again.getVotedForNodeId()) == (19, "n1@00")
        again.close()


def test_term_and_vote_of_one_request_need_no_free_space() -> None:
    """Space is checked once per message, and another process may take the block that is freed."""
    disk = make_disk()
    journal = open_small(disk)
    fill(journal, 1, 1)
    disk.is_full = True

    journal.setCurrentTerm(1, None)
    journal.setCurrentTerm(1, "n1@00")

    disk.is_full = False
    for state in disk.power_loss_states():
        again = open_small(state)
        assert (again.getCurrentTerm(), again.getVotedForNodeId()) == (1, "n1@00")


def test_a_spare_vote_file_is_created_when_space_returns() -> None:
    """A missing spare is created within a second of space becoming free."""
    disk = make_disk()
    journal = open_small(disk)
    fill(journal, 1, 1)
    disk.fail("pwrite", 2, "enospc", part="vote")
    journal.setCurrentTerm(1, "n1@00")
    assert disk.listing(DIRECTORY).count("vote.spare") == 0

    journal.onOneSecondTimer()
    # Check it directly, because the next vote could use the other spare.
    assert disk.size(f"{DIRECTORY}/vote.spare") > 0
    disk.fail("create", 1, "enospc", part="vote")
    journal.setCurrentTerm(2, "n1@00")

    assert journal.getCurrentTerm() == 2
    for state in disk.power_loss_states():
        assert open_small(state).getCurrentTerm() == 2


def test_a_memory_shortage_while_checking_a_spare_is_not_fatal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The spares are checked every second, so a brief memory shortage must not stop the node."""
    journal = open_journal(SystemDisk(), str(tmp_path), incarnation=INCARNATION)
    fill(journal, 1, 1)

    with monkeypatch.context() as patch:
        patch.setattr(os, "lstat", failing(errno.ENOMEM))
        journal.onOneSecondTimer()

    journal.setCurrentTerm(1, "n1@00")
    assert journal.getCurrentTerm() == 1
    journal.close()


def test_an_empty_spare_vote_file_is_replaced() -> None:
    """A vote on a full disk leaves no empty spare, and one from an older release is replaced."""
    disk = make_disk()
    journal = open_small(disk)
    fill(journal, 1, 1)
    disk.unlink(f"{DIRECTORY}/vote.spare")
    disk.unlink(f"{DIRECTORY}/vote.spare2")
    disk.fail("pwrite", 1, "enospc", part="vote")
    with pytest.raises(FatalStop):
        journal.setCurrentTerm(1, "n1@00")
    assert "vote.spare" not in disk.listing(DIRECTORY)
    disk.create(f"{DIRECTORY}/vote.spare").close()

    journal = open_small(disk)
    journal.onOneSecondTimer()

    assert disk.size(f"{DIRECTORY}/vote.spare") > 0


def test_pages_of_a_failed_sync_are_not_trusted_after_a_restart() -> None:
    """The unsynced records of a killed process count only after they are rewritten and synced."""
    disk = make_disk()
    journal = open_small(disk)
    fill(journal, 1, 3)
    journal.add(*entry(4))
    point: list[SimDisk] = []
    disk.on_change = lambda: point.append(disk.clone())
    journal.sync()

    written = [state for state in point if state._file(f"{DIRECTORY}/{segments(disk)[0]}").unsynced]
    assert written
    for state in written:
        state.crash()
        again = open_small(state)
        for after in state.power_loss_states():
            assert open_small(after)[:] == again[:]


def test_entries_of_a_torn_batch_never_reappear() -> None:
    """No torn entry reappears behind an entry that is appended after recovery."""
    disk = make_disk()
    journal = open_small(disk, segment_bytes=8192)
    fill(journal, 1, 2, size=480)
    for index in (3, 4, 5):
        journal.add(*entry(index, size=480))
    point: list[SimDisk] = []
    disk.on_change = lambda: point.append(disk.clone())
    journal.sync()
    torn = next(state for state in point if state.calls["fdatasync"] == disk.calls["fdatasync"] - 1)
    inode = torn._file(f"{DIRECTORY}/{segments(torn)[0]}")
    batch = inode.unsynced[-1]
    assert isinstance(batch, Write)
    inode.settle(list(batch.sectors())[1:])

    again = open_small(torn, segment_bytes=8192)
    assert again[:] == [entry(1, size=480), entry(2, size=480)]
    assert again.recovered.torn_tail
    again.setCurrentTerm(1, None)
    again.add(*entry(3, 1, size=480))
    torn.on_change = lambda: point.append(torn.clone())
    point.clear()
    again.sync()

    assert open_small(torn)[2:] == [entry(3, 1, size=480)]
    for state in (state for at in point for state in at.power_loss_states()):
        assert open_small(state)[2:] in ([], [entry(3, 1, size=480)])


def test_entries_of_a_short_write_never_reappear() -> None:
    """Entries that were half written before DiskFull never reappear behind later entries."""
    disk = make_disk()
    journal = open_small(disk, segment_bytes=8192)
    fill(journal, 1, 2, size=480)
    for index in range(3, 9):
        journal.add(*entry(index, size=480))
    disk.fail("pwrite", 1, "short")
    journal._store._zeroed_to = 8192
    with pytest.raises(DiskFull):
        journal.sync()

    journal.deleteEntriesFrom(2)
    journal.setCurrentTerm(1, None)
    journal.add(*entry(3, 1, size=480))
    journal.sync()

    assert open_small(disk)[2:] == [entry(3, 1, size=480)]


def test_corruption_in_a_segments_first_batch_is_not_a_torn_tail() -> None:
    """P1: data that was durable before the segment's rename is never treated as a torn tail."""
    disk = make_disk()
    fill(open_small(disk), 1, 1)

    disk.flip_bit(f"{DIRECTORY}/{segments(disk)[0]}", 8 * 600)

    with pytest.raises(JournalDamaged):
        open_small(disk)


def test_what_a_failed_sync_left_in_the_page_cache_is_written_again() -> None:
    """ext4 marks the pages of a failed sync as clean, so a restart may see entries not on disk."""
    disk = make_disk()
    disk.stale_cache = True
    journal = open_small(disk)
    fill(journal, 1, 3)
    journal.add(*entry(4))
    disk.fail("fdatasync", 1, "eio")
    with pytest.raises(FatalStop):
        journal.sync()
    disk.crash()

    again = open_small(disk)

    assert again.synced_index == again.last_index
    for state in disk.power_loss_states():
        assert open_small(state)[:] == again[:]


def test_no_space_or_io_error_at_start() -> None:
    """A failed start gives its reason in one line and has the right exit code."""
    disk = make_disk()
    disk.fail("create", 1, "enospc")
    with pytest.raises(StartRefused, match="no space"):
        open_small(disk)
    disk = make_disk()
    fill(open_small(disk), 1, 3)
    disk.fail("pread", 1, "eio")
    with pytest.raises(FatalStop) as stop:
        open_small(disk)
    assert stop.value.exit_code == EXIT_DISK


def test_corruption_found_at_run_time_stops_the_node() -> None:
    """P10: an old entry that has become corrupt is never sent to a peer."""
    disk = make_disk()
    journal = open_small(disk)
    fill(journal, 1, 40)
    disk.flip_bit(f"{DIRECTORY}/{segments(disk)[0]}", 8 * 600)

    with pytest.raises(FatalStop) as stop:
        journal[0:5]
    assert stop.value.exit_code == EXIT_DAMAGE


def _damage(kind: str, disk: SimDisk, names: list[str]) -> None:
    first, middle, last = (f"{DIRECTORY}/{names[at]}" for at in (0, 1, -1))
    match kind:
        case "a record before the tail":
            disk.flip_bit(last, 8 * 600)
        case "an older segment":
            disk.flip_bit(middle, 8 * 700)
        case "a header":
            disk.flip_bit(first, 8 * 20)
        case "the last header":
            disk.flip_bit(last, 8 * 20)
        case "a short segment":
            disk.cut_file(middle, 1000)
        case "a short last segment":
            disk.cut_file(last, 2000)
        case "a lost segment":
            disk.lose_file(middle)
        case "a lost last segment":
            disk.lose_file(last)
        case "all segments lost":
            for name in names:
                disk.lose_file(f"{DIRECTORY}/{name}")
        case "a lost vote":
            disk.lose_file(f"{DIRECTORY}/vote")
        case "a corrupt vote":
            disk.flip_bit(f"{DIRECTORY}/vote", 200)
        case "an empty vote":
            disk.cut_file(f"{DIRECTORY}/vote", 0)


DAMAGES = [
    "a record before the tail",
    "an older segment",
    "a header",
    "the last header",
    "a short segment",
    "a short last segment",
    "a lost segment",
    "a lost last segment",
    "all segments lost",
    "a lost vote",
    "a corrupt vote",
    "an empty vote",
]


@pytest.mark.parametrize("kind", DAMAGES)
def test_damage_is_refused(kind: str) -> None:
    """P16: a node whose journal is corrupt before the tail must not vote."""
    disk = make_disk()
    journal = open_small(disk)
    fill(journal, 1, 30)
    journal.setCurrentTerm(1, "n1@00")
    fill(journal, 31, 40, term=1)
    journal.setRaftCommitIndex(40)
    journal.onOneSecondTimer()

    _damage(kind, disk, segments(disk))

    with pytest.raises(JournalDamaged) as refused:
        open_small(disk)
    assert refused.value.exit_code == EXIT_DAMAGE
    assert "\n" not in str(refused.value)
    assert "sos rejoin" in str(refused.value)


def test_a_corrupt_vote_of_a_log_without_terms_is_refused() -> None:
    """P9: if the vote were read as term 0, it would fit the log, and the node could vote twice."""
    disk = make_disk()
    journal = open_small(disk)
    fill(journal, 1, 1)
    journal.setCurrentTerm(3, "n1@00")
    disk.flip_bit(f"{DIRECTORY}/vote", 200)

    with pytest.raises(JournalDamaged, match="vote"):
        open_small(disk)


def test_a_rolled_back_vote_file_is_refused() -> None:
    """A vote that is older than the log was rolled back, so the node could vote twice."""
    disk = make_disk()
    journal = open_small(disk)
    fill(journal, 1, 1)
    journal.setCurrentTerm(1, "n1@00")
    old = disk.names[f"{DIRECTORY}/vote"]
    journal.setCurrentTerm(5, "n2@00")
    fill(journal, 2, 3, term=5)
    disk.names[f"{DIRECTORY}/vote"] = disk.durable_names[f"{DIRECTORY}/vote"] = old

    with pytest.raises(JournalDamaged, match="older than the log"):
        open_small(disk)


def test_a_journal_of_another_incarnation_is_refused() -> None:
    """The files of another incarnation say nothing about this incarnation's promises."""
    disk = make_disk()
    journal = open_small(disk)
    fill(journal, 1, 3)

    with pytest.raises(JournalDamaged):
        open_journal(disk, DIRECTORY, incarnation="ffffffffffffffff")


def test_failpoints_of_journal_and_vote_are_reached() -> None:
    """Every failpoint in the journal and the vote file is reachable."""
    failpoints.arm("put.spool.created=eio", test_mode=True)
    try:
        journal = open_small(make_disk())
        fill(journal, 1, 30)
        journal.setCurrentTerm(1, None)
        passed = failpoints.reached()
    finally:
        failpoints.arm(None, test_mode=False)

    assert passed == {
        "journal.append.before_sync",
        "journal.append.after_sync",
        "journal.segment.switch",
        "vote.before_save",
        "vote.after_save",
    }
