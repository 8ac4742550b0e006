"""A broken invariant of the journal fails an assertion before anything reaches the disk."""

from contextlib import contextmanager

import pytest

from sos.raft.log import segments
from sos.raft.log.journal import open_journal
from sos.raft.log.load import Chain
from sos.raft.steps import StepRunner
from tests.support.faults.simdisk import SimDisk

DIRECTORY = "/journal"
LAST_INDEX = 40


def entry(index):
    return b"." * 100, index, 0


@pytest.fixture
def disk():
    disk = SimDisk()
    disk.add_directories([DIRECTORY])
    return disk


@pytest.fixture
def journal(disk):
    """A synced journal of several segments, with only its last entries in the cache."""
    journal = open_journal(
        disk, DIRECTORY, incarnation="0" * 16, segment_bytes=2048, kept_bytes_min=0, cache_bytes=900
    )
    for index in range(1, LAST_INDEX + 1):
        journal.add(*entry(index))
        journal.sync()
    return journal


@contextmanager
def fails_without_writing(disk, message):
    disk.on_change = lambda: pytest.fail("the disk changed")
    with pytest.raises(AssertionError, match=message):
        yield


@pytest.mark.parametrize("candidate", ["b", None])
def test_vote_cannot_change_within_its_term(disk, journal, candidate):
    journal.setCurrentTerm(3, None)
    journal.setCurrentTerm(3, "a")
    journal.setCurrentTerm(3, "a")

    with fails_without_writing(disk, "vote in term 3 changes"):
        journal.setCurrentTerm(3, candidate)

    assert journal.getVotedForNodeId() == "a"


def test_log_cannot_be_replaced_by_nothing(disk, journal):
    with fails_without_writing(disk, "replacement log is empty"):
        journal.reset_to([])

    assert journal.last_index == LAST_INDEX


def test_replacement_log_cannot_span_segments(disk, journal, monkeypatch):
    monkeypatch.setattr(segments, "_fitting", lambda *_: 1)

    with fails_without_writing(disk, "empty or split"):
        journal.reset_to([entry(99), entry(100)])


@pytest.mark.parametrize(
    ("indexes", "message"), [([42], "entry 42 follows 40"), ([41, 43], "batch has a gap")]
)
def test_batch_must_continue_the_log(disk, journal, indexes, message):
    with fails_without_writing(disk, message):
        StepRunner().start(journal._store.write([entry(index) for index in indexes]))


def test_append_cannot_overwrite_a_record(disk, journal):
    journal._store.last_segment.used_bytes -= 1
    journal.add(*entry(LAST_INDEX + 1))

    with fails_without_writing(disk, "would overwrite a record"):
        journal.sync()


def test_truncated_segment_takes_no_more_records(disk, journal):
    journal.deleteEntriesFrom(len(journal) - 1)
    journal._store._tail = journal._store.last_segment
    journal.add(*entry(LAST_INDEX))

    with fails_without_writing(disk, "truncation needs a new segment"):
        journal.sync()


def test_gap_in_the_cache_stops_a_write(disk, journal):
    journal.add(*entry(LAST_INDEX + 1))
    del journal._recent[LAST_INDEX]

    with fails_without_writing(disk, "cache has a gap"):
        journal.sync()


def test_compaction_cannot_drop_the_requested_entry(disk, journal, monkeypatch):
    monkeypatch.setattr(Chain, "start_after", lambda *_: 0)

    with fails_without_writing(disk, "compaction drops entry 5"):
        journal.deleteEntriesTo(4)


def test_segment_in_use_is_not_unlinked(disk, journal):
    store = journal._store

    with fails_without_writing(disk, "segment in use"):
        StepRunner().start(store.unlink([store.last_segment]))


def test_compacted_entry_has_no_term(journal):
    journal.deleteEntriesTo(len(journal) - 1)

    with pytest.raises(AssertionError, match="is compacted"):
        journal.term_at(journal.first_index - 1)
