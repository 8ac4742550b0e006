"""The Raft log on disk, behind PySyncObj's journal interface.

``add`` only buffers, and a sync writes the buffer with one ``pwrite`` and one ``fdatasync``.

One thread makes all calls. The disk work passes through one queue: writes with their new segments,
unlinks, the progress hint, and reads of old entries. Only terms and votes are saved outside it.

A node that is short of space keeps answering heartbeats, and accepts entries only up to the first
one of a new term. That lets a new leader serve reads while a majority of disks is full.

Invariants
----------

Assertions check SOS's own calls and bookkeeping, before the write that depends on them. What is
read from the disk is never asserted: ``load`` and ``SegmentStore.read`` report it as corruption.

1. Indexes are consecutive, and terms never decrease along the log (``add``,
   ``SegmentStore.write``).
2. The cache holds the end of the log without a gap, including every unsynced entry
   (``_assert_indexes``).
3. A record is never overwritten (``SegmentStore._append``). A truncation writes a new segment that
   supersedes the earlier ones from some index on, so a crash cannot bring a replaced entry back.
4. One job runs at a time. A truncation lowers ``synced_index`` at once, and reaches the segments
   between two jobs (``_write``). A write in flight therefore cannot raise ``synced_index`` past
   the truncation, and never counts for an entry that has replaced the written one.
5. A replacement log is not empty and fits into one segment, so a crash leaves either the old log
   or the whole new one (``reset_to``, ``SegmentStore._start_segment``).
6. Compaction unlinks whole segments, oldest first, and keeps the last entry and the entry at the
   requested position (``SegmentStore.drop_before``). ``RaftNode.compact`` requests no more than
   the catalog holds durably.
7. The term never decreases, and a vote never changes within its term (``setCurrentTerm``).
8. The progress hint names only durable entries and offsets (``_write_hint``), so a start that
   finds less has lost data (``_checked``).
9. After a failed write, sync or unlink, every later write fails too. The exception is ``DiskFull``,
   after which writing continues in a new segment (``SegmentStore.write``).
10. A committed entry is never truncated. The journal does not check this, because only the
    follower knows of commits that are not synced yet (``follower.check_append``).
"""

import os
from collections.abc import Callable, Iterable
from contextlib import ExitStack, nullcontext, suppress
from functools import partial
from typing import Final, overload

from sos.base.errors import EXIT_DISK, DiskFull, JournalDamaged, StartRefused
from sos.base.limits import (
    JOURNAL_KEPT_BYTES_MAX,
    JOURNAL_KEPT_BYTES_MIN,
    JOURNAL_SEGMENT_BYTES,
    MIB,
)
from sos.host.storage.disk_interface import Disk, File
from sos.raft.log.format import (
    RECORD_PAYLOAD_BYTES_MAX,
    SECTOR_BYTES,
    Entry,
    ProgressHint,
    StoredVote,
    encode_progress,
    parse_progress,
)
from sos.raft.log.load import LoadedLog, Recovered, damaged, load_log, stopped
from sos.raft.log.segments import SegmentStore
from sos.raft.log.vote import VoteFile
from sos.raft.steps import StepRunner, Steps, Worker

PROGRESS_NAME: Final = "progress"
CACHE_BYTES: Final = 8 * MIB  # Two Raft batches, which is enough for a peer that keeps up.
_FETCHED_BYTES: Final = 4 * MIB  # The size of one queued read of old entries.
_FETCHED_RUNS_MAX: Final = 4
_GIVEN_UP_SEGMENTS: Final = 2  # How much of its minimum the log gives up at a time to a full disk.
_CACHED_OVERHEAD_BYTES: Final = 200  # The size of the Python objects around a cached command.


class FileJournal:
    """The log, term and vote of one node. Create it with ``open_journal``."""

    def __init__(
        self,
        *,
        directory: str,
        incarnation: str,
        store: SegmentStore,
        vote: VoteFile,
        progress: ProgressHint | None,
        progress_file: File,
        recovered: Recovered,
        kept_bytes_min: int,
        kept_bytes_max: int,
        cache_bytes: int,
    ) -> None:
        self._directory = directory
        self._incarnation = incarnation
        self._store = store
        self._vote = vote
        self._commit_index = progress.commit_index if progress is not None else 1
        self._progress = progress
        self._progress_file = progress_file
        self._kept_bytes_min = kept_bytes_min
        self._kept_bytes_max = kept_bytes_max
        # While set, each compaction gives up a part of ``kept_bytes_min``. That minimum only lets a
        # lagging member catch up without a snapshot.
        self.is_space_needed = False
        self.spare_disk_bytes = 0  # The disk's free space above its reserve.
        self._cache_bytes_max = cache_bytes
        self._hold_from: int | None = None
        self.recovered: Final = recovered

        self.last_index = store.stop - 1  # The last entry, durable or not.
        self.unsynced_bytes = 0
        # The first index of a truncation that waits for the running job. The store still has the
        # entries from this index on, but they no longer count.
        self._cut_at: int | None = None
        self._runner = StepRunner()
        # The queue, oldest first. A new job replaces a waiting job of the same kind.
        self._jobs: dict[object, Callable[[], Steps[None]]] = {}
        self._fetched: list[list[Entry]] = []  # Runs of old entries that a reader has asked for.
        self._is_fetched_used = False  # The runs are freed after a second without use.
        # A cache of the entries from ``_recent_from`` on, which includes all unsynced entries.
        self._recent: dict[int, Entry] = {}
        self._recent_from = store.stop
        self._recent_bytes = 0
        self._first_entry: Entry | None = None
        self._last_entry: Entry | None = None
        if store.stop > store.first:
            self._last_entry = store.read(store.stop - 1, store.stop)[0]

    # --- PySyncObj's journal interface ------------------------------------------------------------
    def add(self, command: bytes, idx: int, term: int) -> None:
        """Append an entry. It is durable after the next ``sync``."""
        last = self._last_entry
        if last is None:
            self._store.restart(idx)
            self._recent_from = idx
        else:
            assert idx == self.last_index + 1, f"entry {idx} added behind {self.last_index}"
            assert term >= last[2], f"term {term} added behind {last[2]}"
        command_bytes = len(command)
        assert command_bytes <= RECORD_PAYLOAD_BYTES_MAX
        entry = (command, idx, term)
        self.unsynced_bytes += command_bytes
        self._recent[idx] = entry
        self._recent_bytes += command_bytes + _CACHED_OVERHEAD_BYTES
        self._last_entry = entry
        self.last_index = idx

    def clear(self) -> None:
        """Wait for the queued jobs, and drop every entry.

        The old log stays on disk until the first new entry is written.
        """
        self._finish_jobs()
        self._fetched.clear()
        self._store.restart(self._store.first)
        self._recent_from = self._store.first
        self.last_index = self._store.first - 1
        self.unsynced_bytes = 0
        self._recent.clear()
        self._recent_bytes = 0
        self._first_entry = self._last_entry = None

    def deleteEntriesFrom(self, entryFrom: int) -> None:
        """Drop the entries from position ``entryFrom`` on. This is durable after ``sync``."""
        assert entryFrom >= 0
        store = self._store
        stop = store.first + entryFrom
        if stop > self.last_index:
            return
        if entryFrom == 0:
            self.clear()
            return
        self._cut_at = stop if self._cut_at is None else min(stop, self._cut_at)
        self._fetched.clear()
        if not self._runner.is_busy:
            self._apply_cut(self._cut_at)
        for index in range(max(stop, self._recent_from), self.last_index + 1):
            self._evict_entry(index)
        self._recent_from = min(self._recent_from, stop)
        self.last_index = stop - 1
        self._last_entry = self[entryFrom - 1]
        self._count_unsynced()

    def deleteEntriesTo(self, entryTo: int) -> None:
        """Drop the oldest whole segments that end before position ``entryTo``.

        One call drops a bounded size, and the next call continues. At least ``kept_bytes_min``
        remains. The entries that ``hold_from`` protects also remain while the log is within
        ``kept_bytes_max`` or ``spare_disk_bytes``.
        """
        self._enqueue("drop", partial(self._drop_before, self._store.first + entryTo))

    @overload
    def __getitem__(self, item: int) -> Entry: ...

    @overload
    def __getitem__(self, item: slice) -> list[Entry]: ...

    def __getitem__(self, item: int | slice) -> Entry | list[Entry]:
        """Index the log like a list of (command, index, term). Raises: FatalStop on corruption."""
        if isinstance(item, slice):
            start, stop, step = item.indices(len(self))
            assert step == 1
            first = self._store.first
            return self._read(first + start, first + stop) if stop > start else []
        if item == -1 and self._last_entry is not None:
            return self._last_entry
        first = self._store.first
        index = (self.last_index + 1 if item < 0 else first) + item
        entry = self._recent.get(index)
        if entry is not None:
            return entry
        if not first <= index <= self.last_index:
            raise IndexError("no such entry in the journal")
        if index != first:
            return self._store.read(index, index + 1)[0]
        if self._first_entry is None:  # PySyncObj reads the first entry constantly.
            self._first_entry = self._store.read(index, index + 1)[0]
        return self._first_entry

    def __len__(self) -> int:
        return self.last_index + 1 - self._store.first

    def _destroy(self) -> None:
        self.close()

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:
        """Record the commit index for the progress hint."""
        self._commit_index = raftCommitIndex

    def getRaftCommitIndex(self) -> int:
        return self._commit_index

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:
        """Save the term and vote durably. Raises: FatalStop."""
        vote = StoredVote(term=term, voted_for=votedForNodeId)
        if vote == self._vote.vote:
            return
        saved = self._vote.vote
        assert term >= saved.term, "the term never goes back"
        assert term > saved.term or saved.voted_for is None, f"the vote in term {term} changes"
        assert self._last_entry is not None, "the library adds its first entry before it votes"
        if self._store.last_segment is None:
            self.sync()  # At the next start, a vote without a log would look like a lost log.
        self._vote.save(vote)

    def getCurrentTerm(self) -> int:
        return self._vote.vote.term

    def getVotedForNodeId(self) -> str | None:
        return self._vote.vote.voted_for

    def onOneSecondTimer(self) -> None:
        """Record how far the log is durable, so that the next start can detect lost entries.

        The record is only a hint and is not synced. This call also recreates spare vote files that
        a full disk prevented earlier. Raises: FatalStop.
        """
        self._vote.keep_spares()
        if not self._is_fetched_used:
            self._fetched.clear()
        self._is_fetched_used = False
        self._enqueue("hint", self._write_hint)

    # --- additions for SOS ------------------------------------------------------------------------
    @property
    def first_index(self) -> int:
        """The index of the first entry, or ``last_index`` + 1 if the log is empty."""
        return self._store.first

    @property
    def synced_index(self) -> int:
        """The last durable index. An acknowledgement never goes beyond it."""
        stop = self._store.stop
        return (stop if self._cut_at is None else min(stop, self._cut_at)) - 1

    @property
    def retained_bytes(self) -> int:
        """The size of the entries on disk."""
        return self._store.used_bytes

    @property
    def preallocated_bytes(self) -> int:
        """The space of the last segment that holds no entries yet."""
        last = self._store.last_segment
        return 0 if last is None else last.free_bytes

    def term_at(self, index: int) -> int:
        """Return the term of the existing entry at ``index``, without reading the disk."""
        if index >= self._recent_from:
            return self._recent[index][2]
        return self._store.term_at(index)

    def use_worker(self, worker: Worker | None) -> None:
        """Run the queue's blocking calls in ``worker`` from now on."""
        assert not self._runner.is_busy
        self._runner = StepRunner(worker)

    def start_sync(self) -> None:
        """Continue the queue, and add the unsynced changes to it. Raises as ``sync`` does."""
        self._run_jobs()
        has_unsynced_entries = self.synced_index < self.last_index
        has_unsynced_truncation = self._cut_at or self._store.must_truncate
        if has_unsynced_entries or has_unsynced_truncation:
            self._enqueue("write", self._write)

    def sync(self) -> None:
        """Block until all appends and truncations are durable.

        Raises: DiskFull (nothing is lost; call again when there is space), FatalStop.
        """
        self.start_sync()
        self._finish_jobs()

    def has_blocks_for(self, commands: Iterable[bytes]) -> bool:
        """Whether ``commands`` can be appended and synced without a new segment."""
        unsynced = (entry[0] for entry in self._unsynced())
        return self._cut_at is None and self._store.fits([*unsynced, *commands])

    def hold_from(self, index: int | None) -> None:
        """Keep the entries from ``index`` on while a snapshot at that index is being served."""
        self._hold_from = index

    def forget_cached(self, index: int) -> None:
        """Release the page cache of the entries before ``index``."""
        self._store.forget_cached(index)

    def reset_to(self, entries: list[Entry]) -> None:
        """Replace the whole log with ``entries``. A crash leaves either the old or the new log."""
        assert entries, "a replacement log is empty"
        self.clear()
        for command, index, term in entries:
            self.add(command, index, term)
        self.sync()

    def read_entries(self, first: int, count_max: int, bytes_max: int) -> list[Entry]:
        """Read entries from index ``first`` up to either limit, but at least one if it exists."""
        if not self._store.first <= first <= self.last_index:
            return []
        stop = min(first + count_max, self.last_index + 1)
        return self._read(first, self._stop_within(first, stop, bytes_max))

    def cached_entries(self, first: int, count_max: int, bytes_max: int) -> list[Entry]:
        """Like ``read_entries``, but return no entries instead of reading from the disk."""
        return self.read_entries(first, count_max, bytes_max) if first >= self._recent_from else []

    def is_at_hand(self, index: int) -> bool:
        """Whether the entry can be read without waiting for a slow disk.

        If not, this call queues a read of the entry, and the end of that read requests a tick.
        """
        if index >= self._recent_from or self._run_with(index) or not self._runner.is_disk_slow:
            return True
        self._enqueue(index, partial(self._fetch, index))
        return False

    def entries_at_hand(self, first: int, count_max: int, bytes_max: int) -> list[Entry]:
        """Like ``read_entries``, but return nothing instead of waiting for a slow disk."""
        if first < self._recent_from and not self.is_at_hand(first):
            return []
        if not self._fetched or not (run := self._run_with(first)):
            return self.read_entries(first, count_max, bytes_max)
        start = run[0][1]
        stop = self._stop_within(first, min(first + count_max, start + len(run)), bytes_max)
        return run[first - start : stop - start]

    def removed_path(self) -> str | None:
        """Return the path of a live segment that was unlinked, if any.

        Its data is lost when this process exits. Raises: OSError on a resource shortage.
        """
        return self._store.removed_path()

    def close(self) -> None:
        """Finish the queued jobs, write the progress hint, and close the files.

        Entries whose sync was never started are lost.
        """
        self.onOneSecondTimer()
        self._finish_jobs()
        self._progress_file.close()
        self._store.close()

    # --- the queue --------------------------------------------------------------------------------
    def _enqueue(self, kind: object, job: Callable[[], Steps[None]]) -> None:
        """Queue a job in place of a waiting job of the same kind. An idle queue starts at once."""
        self._jobs[kind] = job
        if not self._runner.is_busy:
            self._run_jobs()

    def _run_jobs(self) -> None:
        if self._runner.is_busy:
            self._runner.poll()
        while not self._runner.is_busy:
            if self._cut_at is not None:
                self._apply_cut(self._cut_at)
            if not self._jobs:
                return
            job = self._jobs.pop(next(iter(self._jobs)))
            self._runner.start(job())

    def _finish_jobs(self) -> None:
        self._run_jobs()
        while self._runner.is_busy:
            self._runner.finish()
            self._run_jobs()

    def _apply_cut(self, cut_at: int) -> None:
        if cut_at < self._store.stop:
            self._store.cut(cut_at)
        self._cut_at = None

    def _write(self) -> Steps[None]:
        assert self._cut_at is None, "a write starts before a truncation has reached the segments"
        self._assert_indexes()
        batch = self._unsynced()
        if not batch and not self._store.must_truncate:
            return
        try:
            yield from self._store.write(batch)
        finally:
            self._count_unsynced()
        synced_index = self.synced_index
        while self._recent_bytes > self._cache_bytes_max and self._recent_from <= synced_index:
            self._evict_entry(self._recent_from)
            self._recent_from += 1

    def _drop_before(self, stop: int) -> Steps[None]:
        self._assert_indexes()
        store = self._store
        kept_bytes_min = self._kept_bytes_min
        if self.is_space_needed:
            kept_bytes_min = min(kept_bytes_min, store.bytes_without_oldest(_GIVEN_UP_SEGMENTS))
        dropped = store.drop_before(
            stop,
            hold_from=self._hold_from,
            kept_bytes_min=kept_bytes_min,
            kept_bytes_max=max(self._kept_bytes_max, self.spare_disk_bytes),
        )
        if dropped:
            self._first_entry = None
            for index in range(self._recent_from, store.first):
                self._evict_entry(index)
            self._recent_from = max(self._recent_from, store.first)
        yield from store.unlink(dropped)

    def _write_hint(self) -> Steps[None]:
        store = self._store
        segment = store.last_segment
        is_disk_current = not store.failed and not store.must_truncate
        is_commit_durable = self._commit_index < store.stop
        if segment is None or not is_disk_current or not is_commit_durable:
            return
        progress = ProgressHint(
            commit_index=self._commit_index,
            segment_id=segment.segment_id,
            durable_offset=segment.used_bytes,
        )
        if progress == self._progress:
            return
        content = encode_progress(progress, self._incarnation)
        try:
            with suppress(DiskFull):  # The hint is optional.
                yield partial(self._progress_file.pwrite, content, 0)
        except OSError as error:
            raise stopped(self._directory, "write", error) from error
        self._progress = progress

    def _fetch(self, first: int) -> Steps[None]:
        if self._store.first <= first < self._recent_from and not self._run_with(first):
            run = yield self._store.run_reader(first, self._recent_from, _FETCHED_BYTES)
            if self._cut_at is None:
                self._fetched = [*self._fetched, run][-_FETCHED_RUNS_MAX:]
                self._is_fetched_used = True

    # --- helpers ------------------------------------------------------------------------------
    def _assert_indexes(self) -> None:
        """Assert that the segments and the cache together hold every entry of the log."""
        assert (
            self._store.first <= self._recent_from <= self.synced_index + 1 <= self.last_index + 1
        )
        assert len(self._recent) == self.last_index + 1 - self._recent_from, "the cache has a gap"

    def _unsynced(self) -> list[Entry]:
        return [self._recent[index] for index in range(self.synced_index + 1, self.last_index + 1)]

    def _count_unsynced(self) -> None:
        self.unsynced_bytes = sum([len(entry[0]) for entry in self._unsynced()])

    def _run_with(self, index: int) -> list[Entry]:
        """Return the fetched run of entries that contains ``index``, or an empty list."""
        for run in self._fetched:
            if run[0][1] <= index <= run[-1][1]:
                self._is_fetched_used = True
                return run
        return []

    def _read(self, first: int, stop: int) -> list[Entry]:
        entries: list[Entry] = []
        if first < self._recent_from:
            entries = self._store.read(first, min(stop, self._recent_from))
            first = self._recent_from
        recent = self._recent
        entries += [recent[index] for index in range(first, stop)]
        return entries

    def _stop_within(self, first: int, stop: int, bytes_max: int) -> int:
        """Return the end of the longest run that fits ``bytes_max``, but of at least one entry."""
        store = self._store
        recent = self._recent
        recent_from = self._recent_from
        for index in range(first, stop):
            if index < recent_from:
                bytes_max -= store.entry_bytes(index)
            else:
                bytes_max -= len(recent[index][0])
            if bytes_max < 0:
                return max(index, first + 1)
        return stop

    def _evict_entry(self, index: int) -> None:
        self._recent_bytes -= len(self._recent.pop(index)[0]) + _CACHED_OVERHEAD_BYTES


def open_journal(
    disk: Disk,
    directory: str,
    *,
    incarnation: str,
    segment_bytes: int = JOURNAL_SEGMENT_BYTES,
    kept_bytes_min: int = JOURNAL_KEPT_BYTES_MIN,
    kept_bytes_max: int = JOURNAL_KEPT_BYTES_MAX,
    cache_bytes: int = CACHE_BYTES,
    may_lack_vote: bool = False,
) -> FileJournal:
    """Open or create the journal in the existing ``directory``, and repair it after a crash.

    `sos recover` passes ``may_lack_vote``. A missing or corrupt vote file is then replaced, in
    memory only, by the term of the last entry. Everything else is durable on return.

    Raises: JournalDamaged (this node must not vote), StartRefused (no space), FatalStop (I/O
    error).
    """
    with ExitStack() as on_failure:
        try:
            vote = None
            with suppress(JournalDamaged) if may_lack_vote else nullcontext():
                vote = VoteFile.load(disk, directory, incarnation=incarnation)
            progress, progress_file = _open_progress(disk, directory, incarnation)
            on_failure.callback(progress_file.close)
            log = load_log(disk, directory, incarnation=incarnation, progress=progress)
            for segment in log.chain.segments:
                on_failure.callback(segment.file.close)
            if vote is None and may_lack_vote:
                last = StoredVote(term=max(log.positions.terms[-1:], default=0), voted_for=None)
                vote = VoteFile(disk, directory, incarnation=incarnation, vote=last)
            if vote is None and not log.chain.segments:
                vote = VoteFile.create(disk, directory, incarnation=incarnation)
            # A crash may have left a rename unsynced, and this node now relies on it.
            disk.fsync_directory(directory)
        except DiskFull as error:
            raise StartRefused(
                f"no space for the journal in {directory}", exit_code=EXIT_DISK
            ) from error
        except OSError as error:
            raise stopped(directory, "start", error) from error
        vote = _checked(directory, vote, log, progress)
        on_failure.pop_all()
    store = SegmentStore(
        disk, directory, incarnation=incarnation, log=log, segment_bytes=segment_bytes
    )
    return FileJournal(
        directory=directory,
        incarnation=incarnation,
        store=store,
        vote=vote,
        progress=progress,
        progress_file=progress_file,
        recovered=log.recovered,
        kept_bytes_min=kept_bytes_min,
        kept_bytes_max=kept_bytes_max,
        cache_bytes=cache_bytes,
    )


def _open_progress(
    disk: Disk, directory: str, incarnation: str
) -> tuple[ProgressHint | None, File]:
    path = os.path.join(directory, PROGRESS_NAME)
    if not disk.exists(path):
        return None, disk.create(path)
    file = disk.open(path, writable=True)
    return parse_progress(file.pread(SECTOR_BYTES, 0), incarnation), file


def _checked(
    directory: str, vote: VoteFile | None, log: LoadedLog, progress: ProgressHint | None
) -> VoteFile:
    """Check that the vote, log and progress hint agree. A mismatch means that data was lost."""
    segments = log.chain.segments
    terms = log.positions.terms
    if vote is None:
        raise damaged(directory, "vote file is missing")
    if terms and terms[-1] > vote.vote.term:
        raise damaged(directory, "vote file is older than the log")
    if not segments and vote.vote.term > 0:
        raise damaged(directory, "segments are missing")
    if progress is not None:
        last_index = log.positions.first_index + len(terms) - 1
        last_id = segments[-1].segment_id if segments else 0
        if progress.commit_index > last_index or progress.segment_id > last_id:
            raise damaged(directory, f"entries up to {progress.commit_index} were committed")
    return vote
