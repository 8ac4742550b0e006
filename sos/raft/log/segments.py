"""Appends to, supersedes, reads and drops the segment files of a journal.

This module handles only entries that are on disk. ``journal`` has the write buffer and PySyncObj's
interface. The methods that change files are jobs (``sos.raft.steps``), of which one runs at a
time. Between their steps, the loop may read but not change the store. ``journal`` lists the
invariants.
"""

import bisect
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from sos.base import failpoints
from sos.base.errors import EXIT_DAMAGE, EXIT_DISK, DiskFull, FatalStop
from sos.base.limits import JOURNAL_SEGMENT_BYTES
from sos.host.storage.disk_interface import Disk, File
from sos.raft.log.format import (
    HEADER_BYTES,
    RECORD_BYTES,
    Entry,
    SegmentHeader,
    encode_header,
    encode_records,
    parse_record,
    segment_seed,
)
from sos.raft.log.load import TEMPORARY_SUFFIX, LoadedLog, Segment, segment_path, stopped
from sos.raft.steps import Steps

# The most bytes dropped per call, because appends wait meanwhile: unlinking 64 MiB takes about
# 10 ms. A limit on the number of segments would let the writes outrun the compaction on a small
# disk, whose segments are small.
_DROPPED_BYTES_MAX: Final = 2 * JOURNAL_SEGMENT_BYTES
_READ_BYTES: Final = 1024 * 1024  # The size of one read of old entries.
# Zeros are written ahead of the records. The first write to preallocated space changes the file's
# extents, which goes through the file system's journal. A sync then takes about 0.33 ms instead of
# 0.2 ms.
_ZERO_AHEAD_BYTES: Final = 256 * 1024
_ZEROS: Final = bytes(_ZERO_AHEAD_BYTES)


class SegmentStore:
    """The durable entries ``[first, stop)``. Any failure except ``DiskFull`` ends all writes."""

    def __init__(
        self, disk: Disk, directory: str, *, incarnation: str, log: LoadedLog, segment_bytes: int
    ) -> None:
        self._disk = disk
        self._directory = directory
        self._incarnation = incarnation
        self._segment_bytes = segment_bytes
        self._chain = log.chain
        self._positions = log.positions
        # The segment that takes the next record, or None if that record needs a new segment. It
        # is None whenever appending would overwrite bytes of a torn, failed or truncated write.
        self._tail = None if log.recovered.torn_tail else self.last_segment
        self._zeroed_to = 0  # The offset in the tail up to which records or zeros were written.
        self._uncached_to = 0  # The id of the last segment that was dropped from the page cache.
        self._failed = False
        # Invariant: ``_positions`` has exactly the entries [first, stop).
        self.first = log.positions.first_index
        self.stop = self.first + len(log.positions.offsets)
        # Whether the disk still holds truncated entries from ``stop`` on.
        # Invariant: if it does, ``_tail`` is None.
        self.must_truncate = False

    @property
    def last_segment(self) -> Segment | None:
        return self._chain.segments[-1] if self._chain.segments else None

    @property
    def failed(self) -> bool:
        """Whether the store has failed or is closed. This is also true while ``write`` runs."""
        return self._failed

    @property
    def used_bytes(self) -> int:
        """The size of all segments, including their headers but not their unused space."""
        return sum(segment.used_bytes for segment in self._chain.segments)

    def bytes_without_oldest(self, count: int) -> int:
        """Return what ``used_bytes`` would be without the oldest ``count`` segments."""
        return sum(segment.used_bytes for segment in self._chain.segments[count:])

    def removed_path(self) -> str | None:
        """Return the path of the first live segment whose file no longer exists, if any."""
        paths = (segment.path for segment in self._chain.live)
        return next((path for path in paths if not self._disk.exists(path)), None)

    def _assert_positions(self) -> None:
        assert self._positions.first_index == self.first
        assert len(self._positions.offsets) == self.stop - self.first

    # --- writing ------------------------------------------------------------------------------
    def write(self, pending: list[Entry]) -> Steps[None]:
        """Make ``pending`` and any truncation durable. ``stop`` rises only after each sync.

        Raises: DiskFull (write the entries from ``stop`` on again), FatalStop.
        """
        if self._failed:
            raise FatalStop(f"journal {self._directory} failed before", exit_code=EXIT_DISK)
        self._assert_positions()
        if pending:
            assert pending[0][1] == self.stop, f"entry {pending[0][1]} follows {self.stop - 1}"
            assert pending[-1][1] == self.stop + len(pending) - 1, "a batch has a gap"
        self._failed = True  # This stays set unless the write succeeds or only lacks space.
        done = 0
        try:
            failpoints.hit("journal.append.before_sync")
            while done < len(pending) or self.must_truncate:
                tail = self._tail
                count = 0 if tail is None else _fitting(pending, done, tail.free_bytes)
                if tail is not None and count:
                    yield from self._append(tail, pending[done : done + count])
                else:
                    count = yield from self._start_segment(pending, done)
                done += count
            failpoints.hit("journal.append.after_sync")
        except DiskFull:
            # The write may be partial, and records are never overwritten, so start a new segment.
            self._tail = None
            self._failed = False
            raise
        except OSError as error:
            raise stopped(self._directory, "write", error) from error
        self._failed = False

    def fits(self, commands: Iterable[bytes]) -> bool:
        """Whether all ``commands`` fit into the current segment."""
        return self._tail is not None and _records_bytes(commands) <= self._tail.free_bytes

    def cut(self, stop: int) -> None:
        """Truncate the entries from ``stop`` on. The next ``write`` makes that durable."""
        assert self.first < stop < self.stop
        self._positions.drop_from(stop - self.first)
        self.stop = stop
        self.must_truncate = True
        self._tail = None

    def restart(self, first: int) -> None:
        """Start an empty log at ``first``. The old log stays on disk until the next ``write``."""
        self._positions.drop_from(0)
        self._positions.first_index = self.first = self.stop = first
        self.must_truncate = False
        self._tail = None

    def _append(self, segment: Segment, entries: list[Entry]) -> Steps[None]:
        assert segment is self.last_segment, "a later segment would supersede the new records"
        assert not self.must_truncate, "a truncation needs a new segment"
        offset = segment.used_bytes
        is_empty = segment.first_index == self.stop
        last_record_end = HEADER_BYTES if is_empty else self._end_of(self.stop - 1)
        assert offset == last_record_end, "an append would overwrite a record or leave a gap"
        data = encode_records(entries, seed=segment.seed, durable_offset=offset)
        end = offset + len(data)
        assert end <= segment.allocated_bytes, "an append exceeds the preallocated space"
        zero_count = 0
        if end > self._zeroed_to:
            if len(data) < _ZERO_AHEAD_BYTES:
                zero_count = min(_ZERO_AHEAD_BYTES, segment.allocated_bytes - end)
            self._zeroed_to = end + zero_count

        def write_durably() -> None:
            if zero_count:
                segment.file.pwrite(_ZEROS[:zero_count], end)
            segment.file.pwrite(data, offset)
            segment.file.fdatasync()

        yield write_durably
        self._count_written(segment, entries)

    def _start_segment(self, pending: list[Entry], done: int) -> Steps[int]:
        """Durably create a segment with the next entries, and return how many it holds.

        Older segments that it supersedes are then truncated or deleted.
        """
        last = self.last_segment
        if last is not None:
            failpoints.hit("journal.segment.switch")
        is_base = self.first == self.stop
        # A replacement log must be written atomically, so all of it goes into one segment.
        must_fit = pending[done:] if is_base else pending[done : done + 1]
        needed = _records_bytes(command for command, _, _ in must_fit)
        allocated = max(self._segment_bytes, HEADER_BYTES + needed)
        count = _fitting(pending, done, allocated - HEADER_BYTES)
        assert not is_base or 0 < count == len(pending), "a replacement log is empty or split"
        entries = pending[done : done + count]
        segment_id = last.segment_id + 1 if last is not None else 1
        seed = segment_seed(self._incarnation, segment_id)
        records = encode_records(entries, seed=seed, durable_offset=HEADER_BYTES)
        header = SegmentHeader(
            segment_id=segment_id,
            first_index=self.stop,
            allocated_bytes=allocated,
            filled_bytes=HEADER_BYTES + len(records),
            base=is_base,
            incarnation=self._incarnation,
        )
        path = segment_path(self._directory, segment_id)
        file = yield partial(self._create_durable, path, encode_header(header) + records, allocated)
        segment = Segment(
            segment_id=segment_id,
            first_index=header.first_index,
            allocated_bytes=allocated,
            seed=seed,
            path=path,
            used_bytes=HEADER_BYTES,
            file=file,
        )
        yield from self._supersede(segment, is_base=is_base)
        self.must_truncate = False
        self._tail = segment
        self._zeroed_to = header.filled_bytes
        self._count_written(segment, entries)
        return count

    def _create_durable(self, path: str, data: bytes, allocated: int) -> File:
        """Create a file that gets its final name only after its content and space are durable."""
        temporary = path + TEMPORARY_SUFFIX
        file = self._disk.create(temporary)
        try:
            file.fallocate(0, allocated)
            file.pwrite(data, 0)
            file.fsync()
            self._disk.rename(temporary, path)
        except DiskFull:
            file.close()
            self._disk.unlink(temporary)
            raise
        self._disk.fsync_directory(self._directory)
        return file

    def _supersede(self, segment: Segment, *, is_base: bool) -> Steps[None]:
        """Add ``segment`` to the chain and free the space of the records that it supersedes."""
        chain = self._chain
        if is_base:
            for old in chain.segments:
                failpoints.hit("install.journal_half")
                yield partial(self._remove, old)
            chain.clear()
        for dead in chain.append(segment):
            yield from self._shrink(dead, HEADER_BYTES)
        if len(chain.live) > 1:
            yield from self._shrink(chain.live[-2], self._end_of(segment.first_index - 1))

    def _shrink(self, segment: Segment, used_bytes: int) -> Steps[None]:
        """Truncate superseded records. If a crash undoes this, only space is wasted."""
        segment.used_bytes = used_bytes
        yield partial(self._truncate, segment.path, used_bytes)

    def _truncate(self, path: str, used_bytes: int) -> None:
        writable = self._disk.open(path, writable=True)
        try:
            writable.truncate(used_bytes)
        finally:
            writable.close()

    def _remove(self, segment: Segment) -> None:
        segment.file.close()
        self._disk.unlink(segment.path)

    def _end_of(self, index: int) -> int:
        """Return the offset after the record of ``index``."""
        position = index - self.first
        return self._positions.offsets[position] + RECORD_BYTES + self._positions.lengths[position]

    def _count_written(self, segment: Segment, entries: list[Entry]) -> None:
        offset = segment.used_bytes
        append = self._positions.append
        for command, _, term in entries:
            append(offset, len(command), term)
            offset += RECORD_BYTES + len(command)
        segment.used_bytes = offset
        self.stop += len(entries)

    # --- dropping -----------------------------------------------------------------------------
    def drop_before(
        self, index: int, *, hold_from: int | None, kept_bytes_min: int, kept_bytes_max: int
    ) -> list[Segment]:
        """Drop whole segments that end before ``index``, within the retention limits.

        The store no longer reads the returned segments, and the caller passes them to ``unlink``.
        At least ``kept_bytes_min`` remains. The entries from ``hold_from`` on remain too, unless
        the log exceeds ``kept_bytes_max``.
        """
        self._assert_positions()
        dropped: list[Segment] = []
        dropped_bytes = 0
        chain = self._chain
        target = min(index, self.stop - 1)  # The last entry always remains.
        total = self.used_bytes
        while len(chain.segments) > 1:
            limit = target
            if hold_from is not None and total <= kept_bytes_max:
                limit = min(limit, hold_from)
            oldest = chain.segments[0]
            if chain.start_after(oldest) > limit or total - oldest.used_bytes < kept_bytes_min:
                break
            dropped_bytes += oldest.used_bytes
            if dropped and dropped_bytes > _DROPPED_BYTES_MAX:
                break
            total -= oldest.used_bytes
            dropped.append(oldest)
            chain.drop_first()
            if chain.starts and chain.starts[0] > self.first:
                self._positions.drop_to(chain.starts[0] - self.first)
                self.first = chain.starts[0]
        assert not dropped or chain.starts[0] <= target, f"compaction drops entry {target}"
        return dropped

    def unlink(self, dropped: list[Segment]) -> Steps[None]:
        """Delete the files of dropped segments, oldest first. Raises: FatalStop.

        A crash undoes only the most recent unlinks, so it leaves no gap between the segments.
        """
        try:
            for segment in dropped:
                oldest_kept = self._chain.segments[0]
                assert segment.segment_id < oldest_kept.segment_id, "a segment in use is unlinked"
                failpoints.hit("compact.before_unlink")
                yield partial(self._remove, segment)
                failpoints.hit("compact.after_unlink")
        except OSError as error:
            self._failed = True
            raise stopped(self._directory, "unlink", error) from error

    def close(self) -> None:
        self._failed = True
        for segment in self._chain.segments:
            segment.file.close()

    def forget_cached(self, index: int) -> None:
        """Drop the segments that end before ``index`` from the page cache."""
        chain = self._chain
        for segment in chain.live:
            if segment.segment_id > self._uncached_to and chain.start_after(segment) <= index:
                segment.file.drop_cache()
                self._uncached_to = segment.segment_id

    # --- reading ------------------------------------------------------------------------------
    def term_at(self, index: int) -> int:
        # A negative position would silently return the term of another entry.
        assert index >= self.first, f"entry {index} is compacted"
        return self._positions.terms[index - self.first]

    def entry_bytes(self, index: int) -> int:
        return self._positions.lengths[index - self.first]

    def read(self, first: int, stop: int) -> list[Entry]:
        """Read the entries ``[first, stop)``. Raises: FatalStop on corruption."""
        entries: list[Entry] = []
        while first < stop:
            run = self.run_reader(first, stop)()
            entries += run
            first += len(run)
        return entries

    def run_reader(
        self, first: int, stop: int, bytes_max: int = _READ_BYTES
    ) -> Callable[[], list[Entry]]:
        """Return a step that reads entries from a single segment with one system call."""
        assert self.first <= first < stop <= self.stop
        segment = self._chain.holding(first)
        stop = min(stop, self._chain.start_after(segment))
        low = first - self.first
        high = stop - self.first
        offsets = self._positions.offsets
        start = offsets[low]
        high = max(low + 1, bisect.bisect_right(offsets, start + bytes_max, low, high))
        end = self._end_of(self.first + high - 1)

        def read_run() -> list[Entry]:
            try:
                data = segment.file.pread(end - start, start)
            except OSError as error:
                raise stopped(self._directory, "read", error) from error
            return _parse_run(data, segment, first, high - low)

        return read_run


def _parse_run(data: bytes, segment: Segment, first: int, count: int) -> list[Entry]:
    view = memoryview(data)
    entries: list[Entry] = []
    at = 0
    for index in range(first, first + count):
        head = parse_record(view, at, segment.seed)
        if head is None or head.log_index != index:
            raise FatalStop(
                f"entry {index} in {segment.path} has become corrupt", exit_code=EXIT_DAMAGE
            )
        start = at + RECORD_BYTES
        at = start + head.payload_bytes
        entries.append((data[start:at], index, head.term))
    return entries


def _records_bytes(commands: Iterable[bytes]) -> int:
    return sum(RECORD_BYTES + len(command) for command in commands)


def _fitting(entries: list[Entry], start: int, space_bytes: int) -> int:
    """Return how many entries from ``start`` on fit into ``space_bytes``."""
    for at in range(start, len(entries)):
        space_bytes -= RECORD_BYTES + len(entries[at][0])
        if space_bytes < 0:
            return at - start
    return len(entries) - start
