"""Compares the journal with a list model across crashes, and corrupts each byte of its files."""

import random

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from sos.base.errors import JournalDamaged
from sos.raft.log.format import (
    HEADER_BYTES,
    RECORD_BYTES,
    Entry,
    RecordHead,
    encode_records,
    find_records,
    parse_header,
    parse_progress,
    parse_record,
    parse_vote,
    segment_seed,
)
from sos.raft.log.journal import FileJournal, open_journal
from tests.support.faults.simdisk import SimDisk
from tests.support.raft_sim.workers import ManualWorker

INCARNATION = "00112233445566ff"
DIRECTORY = "/journal"


def open_small(disk: SimDisk, *, cache_bytes: int = 700) -> FileJournal:
    return open_journal(
        disk,
        DIRECTORY,
        incarnation=INCARNATION,
        segment_bytes=2048,
        kept_bytes_min=0,
        cache_bytes=cache_bytes,
    )


class JournalMachine(RuleBasedStateMachine):
    """``model`` is the expected log, and ``durable`` is its value after the last sync."""

    @initialize(cache_bytes=st.sampled_from([0, 700, 100_000]))
    def start(self, cache_bytes: int) -> None:
        self.disk = SimDisk()
        self.disk.mkdir(DIRECTORY)
        self.disk.fsync_directory("/")
        self.cache_bytes = cache_bytes
        self.journal = open_small(self.disk, cache_bytes=cache_bytes)
        self.model: list[Entry] = [(b"\x01", 1, 0)]
        self.durable: list[Entry] = []
        self.term = 0
        self.committed = 1
        self.journal.add(*self.model[0])
        self.sync()

    @rule(sizes=st.lists(st.integers(0, 1500), min_size=1, max_size=8), fill=st.binary(max_size=40))
    def add(self, sizes: list[int], fill: bytes) -> None:
        for size in sizes:
            entry = ((fill * (size // max(len(fill), 1)))[:size], self.model[-1][1] + 1, self.term)
            self.model.append(entry)
            self.journal.add(*entry)

    @rule()
    def sync(self) -> None:
        self.journal.sync()
        self.durable = list(self.model)

    @rule(back=st.integers(0, 30))
    def cut(self, back: int) -> None:
        index = max(self.committed + 1, self.model[-1][1] + 1 - back, self.model[0][1] + 1)
        del self.model[index - self.model[0][1] :]
        self.journal.deleteEntriesFrom(index - self.journal.first_index)
        self.new_term(1)

    @rule(step=st.integers(1, 3))
    def new_term(self, step: int) -> None:
        self.term += step
        self.journal.setCurrentTerm(self.term, f"n{step}@00" if step > 1 else None)

    @rule()
    def commit(self) -> None:
        self.committed = max(self.committed, min(self.model[-1][1] - 3, self.journal.synced_index))
        self.journal.setRaftCommitIndex(self.committed)
        self.journal.onOneSecondTimer()

    @rule(keep=st.integers(1, 40))
    def drop(self, keep: int) -> None:
        target = min(self.committed, self.model[-1][1] - keep)
        if target > self.journal.first_index:
            self.journal.deleteEntriesTo(target - self.journal.first_index)
            first = self.journal.first_index
            assert first <= target
            self.model = [entry for entry in self.model if entry[1] >= first]
            self.durable = [entry for entry in self.durable if entry[1] >= first]

    @rule(jump=st.integers(2, 1000))
    def reset(self, jump: int) -> None:
        index = self.model[-1][1] + jump
        self.model = [(b"before", index - 1, self.term), (b"snapshot", index, self.term)]
        self.journal.reset_to(self.model)
        self.durable = list(self.model)
        self.committed = index

    @rule(seed=st.integers(0, 2**32), power=st.booleans())
    def crash(self, seed: int, power: bool) -> None:
        if power:
            self.disk.power_loss(random.Random(seed))
        else:
            self.disk.crash()
        self.journal = open_small(self.disk, cache_bytes=self.cache_bytes)
        found = self.journal[:]
        first = self.model[0][1]
        kept = [entry for entry in found if entry[1] >= first]
        assert found[0][1] <= first
        common = 0
        for old, new in zip(self.durable, self.model, strict=False):
            if old != new:
                break
            common += 1
        grown = len(kept) >= common and kept == self.model[: len(kept)]
        assert kept == self.durable or grown
        assert self.journal.getCurrentTerm() == self.term
        assert self.journal.getRaftCommitIndex() <= self.committed
        self.model, self.durable = found, list(found)

    @precondition(lambda self: hasattr(self, "journal"))
    @invariant()
    def same_as_the_model(self) -> None:
        journal, model = self.journal, self.model
        assert len(journal) == len(model)
        assert journal[-1] == model[-1]
        assert journal[0] == model[0]
        assert (journal.first_index, journal.last_index) == (model[0][1], model[-1][1])
        assert journal.synced_index <= journal.last_index
        middle = len(model) // 2
        assert journal[middle:] == model[middle:]
        assert journal.read_entries(model[0][1], 5, 2000) == model[:5][: _within(model[:5], 2000)]


class ThreadedJournalMachine(JournalMachine):
    """Every rule can happen during a call of the worker.

    ``replaced`` holds the logs from before the truncations that may not be durable yet.
    """

    @initialize(cache_bytes=st.sampled_from([0, 700, 100_000]))
    def start(self, cache_bytes: int) -> None:
        super().start(cache_bytes)
        self._attach_worker()

    def _attach_worker(self) -> None:
        self.worker = ManualWorker()
        self.journal.use_worker(self.worker)

    @rule(sizes=st.lists(st.integers(0, 1500), min_size=1, max_size=4))
    def add_and_start_sync(self, sizes: list[int]) -> None:
        self.add(sizes, b"%d" % self.term)
        self.journal.start_sync()

    @rule()
    def run_call(self) -> None:
        self.worker.call.run()

    @rule(is_slow=st.sampled_from([True, True, False]))
    def end_call(self, is_slow: bool) -> None:
        self.worker.is_slow = is_slow
        self.worker.call.end()
        self.journal.start_sync()

    @rule(position=st.integers(0, 30))
    def fetch(self, position: int) -> None:
        wanted = self.model[position % len(self.model) :]
        found = self.journal.entries_at_hand(wanted[0][1], 5, 2000)
        assert found == wanted[: len(found)]

    @rule()
    def sync(self) -> None:
        super().sync()
        self.replaced: list[list[Entry]] = []

    @rule(back=st.integers(0, 6))
    def cut(self, back: int) -> None:
        self.replaced.append(list(self.model))
        super().cut(back)

    @rule(seed=st.integers(0, 2**32), power=st.booleans(), change_count=st.integers(1, 5))
    def crash(self, seed: int, power: bool, change_count: int) -> None:
        self.worker.call.interrupt(self.disk, change_count)
        if power:
            self.disk.power_loss(random.Random(seed))
        else:
            self.disk.crash()
        self.journal = self._recover(self.disk)
        self.model = self.journal[:]
        self.replaced = []
        self._attach_worker()

    def _recover(self, disk: SimDisk) -> FileJournal:
        """The result has every synced entry, and is the start of a log that once existed."""
        first = self.journal.first_index
        recovered = open_small(disk, cache_bytes=self.cache_bytes)
        kept = _since(first, recovered[:])
        synced_count = self.journal.synced_index + 1 - first
        assert kept[:synced_count] == self.model[:synced_count]
        assert any(kept == _since(first, log)[: len(kept)] for log in [self.model, *self.replaced])
        assert recovered.getCurrentTerm() == self.term
        assert recovered.getRaftCommitIndex() <= self.committed
        return recovered

    @invariant()
    def same_as_the_model(self) -> None:
        assert self.journal.first_index <= self.committed
        self.model = _since(self.journal.first_index, self.model)  # A queued drop may have run.
        super().same_as_the_model()
        disk = self.disk.clone()
        disk.power_loss(random.Random(len(self.model)))
        self._recover(disk)


def _since(first: int, entries: list[Entry]) -> list[Entry]:
    return [entry for entry in entries if entry[1] >= first]


def _within(entries: list[Entry], bytes_max: int) -> int:
    total = 0
    for at, entry in enumerate(entries):
        total += len(entry[0])
        if total > bytes_max:
            return max(at, 1)
    return len(entries)


TestJournalMachine = JournalMachine.TestCase
TestJournalMachine.settings = settings(
    max_examples=60,
    stateful_step_count=40,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.filter_too_much],
)
TestThreadedJournalMachine = ThreadedJournalMachine.TestCase
TestThreadedJournalMachine.settings = TestJournalMachine.settings


# --- corruption -----------------------------------------------------------------------------------
def _written() -> tuple[SimDisk, list[Entry]]:
    """Write three segments, one partly superseded, that end in a batch of three entries."""
    disk = SimDisk()
    disk.mkdir(DIRECTORY)
    disk.fsync_directory("/")
    journal = open_small(disk)
    for index in range(1, 25):
        journal.add(b"%d" % index * 30, index, 0)
        journal.sync()
    journal.setCurrentTerm(2, "n1@00")
    journal.deleteEntriesFrom(20)
    for index in (21, 22, 23):
        journal.add(b"new %d" % index * 20, index, 2)
        journal.sync()
    for index in (24, 25, 26):
        journal.add(b"new %d" % index * 20, index, 2)
    journal.sync()
    return disk, journal[:]


def _files(disk: SimDisk) -> list[str]:
    return [f"{DIRECTORY}/{name}" for name in disk.listing(DIRECTORY)]


def test_every_flipped_bit_is_detected_or_harmless() -> None:
    """Corruption never alters an entry. If undetected, it can only shorten the last batch."""
    disk, entries = _written()
    detected = 0
    for path in _files(disk):
        for byte in range(len(disk.content(path))):
            corrupt = disk.clone()
            corrupt.flip_bit(path, 8 * byte + byte % 8)
            try:
                found = open_small(corrupt)
            except JournalDamaged:
                detected += 1
                continue
            assert found[:] == entries or (
                len(found) >= len(entries) - 3 and found[:] == entries[: len(found)]
            )
            assert (found.getCurrentTerm(), found.getVotedForNodeId()) == (2, "n1@00")
    assert detected > 3000


def test_flipped_bit_loses_no_entry_once_progress_is_saved() -> None:
    """Once progress is saved, corruption of the last batch is not mistaken for a torn tail."""
    disk, entries = _written()
    journal = open_small(disk)
    journal.setRaftCommitIndex(25)
    journal.onOneSecondTimer()
    for path in _files(disk):
        for byte in range(len(disk.content(path))):
            corrupt = disk.clone()
            corrupt.flip_bit(path, 8 * byte + byte % 8)
            try:
                found = open_small(corrupt)
            except JournalDamaged:
                continue
            assert found[:] == entries or path.endswith("/progress")


def test_every_truncation_is_detected_or_harmless() -> None:
    """A truncated file is never mistaken for a shorter log."""
    disk, entries = _written()
    for path in _files(disk):
        for size in range(len(disk.content(path))):
            cut = disk.clone()
            cut.cut_file(path, size)
            try:
                found = open_small(cut)
            except JournalDamaged:
                continue
            assert found[:] == entries
            assert found.getCurrentTerm() == 2


def test_stale_bytes_in_reserved_space_are_never_entries() -> None:
    """Records of other segments that appear after the tail are not recovered as entries."""
    disk, entries = _written()
    *others, last = [path for path in _files(disk) if path.endswith(".seg")]
    end = HEADER_BYTES + sum(RECORD_BYTES + len(entry[0]) for entry in entries[20:])
    assert disk.content(last)[end:].strip(b"\0") == b""
    for other in others:
        for shift in (0, 1, RECORD_BYTES):
            stale = disk.clone()
            records = disk.content(other)[HEADER_BYTES:]
            stale.open(last, writable=True).pwrite(records[: 2048 - end - shift], end + shift)

            found = open_small(stale)

            assert found[:] == entries
            assert found.recovered.torn_tail
            found.add(b"next", 27, 2)
            found.sync()
            assert open_small(stale)[:] == [*entries, (b"next", 27, 2)]


@given(st.binary(max_size=700), st.integers(0, 20))
def test_parsers_never_raise_on_arbitrary_bytes(data: bytes, offset: int) -> None:
    """The parsers reject arbitrary bytes without raising an exception."""
    parse_header(data)
    parse_header(data.ljust(512, b"\0")[:512])
    parse_vote(data, INCARNATION)
    parse_progress(data, INCARNATION)
    parse_record(memoryview(data), offset, 0)
    list(find_records(data + b"\xc5SJ\xa9" + data, 0))


@given(
    st.lists(st.tuples(st.binary(max_size=200), st.integers(0, 2**64 - 1), st.integers(0, 99))),
    st.integers(1, 2**40),
)
def test_records_round_trip_in_their_segment_only(entries: list[Entry], segment_id: int) -> None:
    """Records parse back unchanged in their own segment and are invalid in any other."""
    seed = segment_seed(INCARNATION, segment_id)
    data = encode_records(entries, seed=seed, durable_offset=512)
    at = 0
    for command, index, term in entries:
        head = parse_record(memoryview(data), at, seed)
        assert head == RecordHead(len(command), 512, index, term)
        assert data[at + RECORD_BYTES :][: len(command)] == command
        other = segment_seed(INCARNATION, segment_id + 1)
        assert parse_record(memoryview(data), at, other) is None
        at += RECORD_BYTES + len(command)
    assert at == len(data)
