"""Reads a journal directory at start-up, repairs it after a crash, and detects corruption.

A crash may leave temporary files, an unsynced tail in the last segment, and superseded segments.
This module cleans those up. Anything else that does not parse is corruption. A node with a corrupt
journal may have lost entries that it acknowledged, so it must not vote.

Corruption in the very last batch can look like a torn tail, because nothing shows a sync past it.
"""

import bisect
import os
from array import array
from typing import Final

from msgspec import Struct, field

from sos.base.errors import EXIT_DISK, FatalStop, JournalDamaged
from sos.host.storage.disk_interface import Disk, File
from sos.raft.log.format import (
    HEADER_BYTES,
    RECORD_BYTES,
    ProgressHint,
    SegmentHeader,
    claimed_record_bytes,
    find_records,
    parse_header,
    parse_record,
    segment_seed,
)

SEGMENT_SUFFIX: Final = ".seg"
TEMPORARY_SUFFIX: Final = ".tmp"
NO_INDEX: Final = 1 << 63  # Greater than every index.
_SCAN_BYTES: Final = 4 * 1024 * 1024
_ZEROS: Final = bytes(256 * 1024)


class Segment(Struct, kw_only=True):
    """A segment file. ``used_bytes`` counts the header and records, but not preallocated space."""

    segment_id: int
    first_index: int
    allocated_bytes: int
    seed: int
    path: str
    used_bytes: int
    file: File

    @property
    def free_bytes(self) -> int:
        return self.allocated_bytes - self.used_bytes


class Positions(Struct, kw_only=True):
    """The location of each entry on disk, in compact arrays because there may be millions."""

    first_index: int = 1
    offsets: array[int] = field(default_factory=lambda: array("I"))
    lengths: array[int] = field(default_factory=lambda: array("I"))
    terms: array[int] = field(default_factory=lambda: array("Q"))

    def append(self, offset: int, length: int, term: int) -> None:
        self.offsets.append(offset)
        self.lengths.append(length)
        self.terms.append(term)

    def drop_from(self, position: int) -> None:
        del self.offsets[position:], self.lengths[position:], self.terms[position:]

    def drop_to(self, position: int) -> None:
        del self.offsets[:position], self.lengths[:position], self.terms[:position]
        self.first_index += position


class Chain(Struct, kw_only=True):
    """The segments in order of id. ``live`` lists those that are not completely superseded.

    The ids are consecutive, and the last segment is always live.
    """

    segments: list[Segment] = []
    live: list[Segment] = []
    # The first index of each live segment, in ascending order.
    starts: list[int] = []

    def append(self, segment: Segment) -> list[Segment]:
        """Add ``segment`` and return the segments that it completely supersedes."""
        keep = bisect.bisect_left(self.starts, segment.first_index)
        dead = self.live[keep:]
        del self.live[keep:], self.starts[keep:]
        self.segments.append(segment)
        self.live.append(segment)
        self.starts.append(segment.first_index)
        return dead

    def holding(self, index: int) -> Segment:
        return self.live[bisect.bisect_right(self.starts, index) - 1]

    def start_after(self, segment: Segment) -> int:
        """Return the first index of the next live segment after ``segment``, or ``NO_INDEX``."""
        if self.live[0].segment_id > segment.segment_id:
            return self.starts[0]
        after = bisect.bisect_right(self.starts, segment.first_index)
        return self.starts[after] if after < len(self.starts) else NO_INDEX

    def drop_first(self) -> None:
        segment = self.segments.pop(0)
        if self.live[0] is segment:
            del self.live[0], self.starts[0]

    def clear(self) -> None:
        self.segments.clear()
        self.live.clear()
        self.starts.clear()


class Recovered(Struct, frozen=True, kw_only=True):
    """What start-up found in the journal, for the log and for tests."""

    entries: int
    torn_tail: bool
    segments_dropped: int


class LoadedLog(Struct, kw_only=True):
    chain: Chain
    positions: Positions
    recovered: Recovered


def segment_path(directory: str, segment_id: int) -> str:
    return os.path.join(directory, f"{segment_id:016x}{SEGMENT_SUFFIX}")


def damaged(directory: str, what: str) -> JournalDamaged:
    return JournalDamaged(f"journal {directory} is damaged ({what}), so this node must not vote")


def stopped(directory: str, what: str, error: OSError) -> FatalStop:
    """Return the FatalStop for an I/O error in the journal."""
    return FatalStop(f"journal {directory}: {what} failed: {error}", exit_code=EXIT_DISK)


def load_log(
    disk: Disk, directory: str, *, incarnation: str, progress: ProgressHint | None
) -> LoadedLog:
    """Load the log and repair it after a crash. Every entry is durable on return.

    Raises: JournalDamaged, OSError, FatalStop.
    """
    headers = _read_headers(disk, directory, incarnation)
    base_at = max((at for at, header in enumerate(headers) if header.base), default=0)
    for header in headers[:base_at]:
        disk.unlink(segment_path(directory, header.segment_id))
    for at, header in enumerate(headers[base_at:]):
        if header.segment_id != headers[base_at].segment_id + at:
            raise damaged(directory, f"the segment before {header.segment_id} is missing")
    log = LoadedLog(
        chain=Chain(),
        positions=Positions(),
        recovered=Recovered(entries=0, torn_tail=False, segments_dropped=base_at),
    )
    try:
        _load_segments(disk, directory, headers[base_at:], log, progress)
    except BaseException:
        for segment in log.chain.segments:
            segment.file.close()
        raise
    return log


def _read_headers(disk: Disk, directory: str, incarnation: str) -> list[SegmentHeader]:
    """Return the segment headers in order of id, and remove temporary files."""
    headers: list[SegmentHeader] = []
    for name in disk.listing(directory):
        path = os.path.join(directory, name)
        if name.endswith(TEMPORARY_SUFFIX):
            disk.unlink(path)
        if not name.endswith(SEGMENT_SUFFIX):
            continue
        file = disk.open(path)
        try:
            header = parse_header(file.pread(HEADER_BYTES, 0))
        finally:
            file.close()
        if header is None or segment_path(directory, header.segment_id) != path:
            raise damaged(directory, f"header of {name}")
        if header.incarnation != incarnation:
            raise damaged(directory, f"{name} belongs to incarnation {header.incarnation}")
        headers.append(header)
    return headers


def _load_segments(
    disk: Disk,
    directory: str,
    headers: list[SegmentHeader],
    log: LoadedLog,
    progress: ProgressHint | None,
) -> None:
    stops = _stops(headers)
    positions = log.positions
    for header, stop in zip(headers, stops, strict=True):
        is_last = header is headers[-1]
        path = segment_path(directory, header.segment_id)
        segment = Segment(
            segment_id=header.segment_id,
            first_index=header.first_index,
            allocated_bytes=header.allocated_bytes,
            seed=segment_seed(header.incarnation, header.segment_id),
            path=path,
            used_bytes=HEADER_BYTES,
            file=disk.open(path, writable=is_last),
        )
        log.chain.segments.append(segment)
        if header.first_index >= stop:
            continue  # The segment is completely superseded.
        if not log.chain.live:
            positions.first_index = header.first_index
        expected = positions.first_index + len(positions.offsets)
        if header.first_index != expected:
            raise damaged(directory, f"entry {expected}")
        log.chain.live.append(segment)
        log.chain.starts.append(header.first_index)
        durable = _scan(segment, stop, positions)
        if is_last:
            log.recovered = _finish_tail(directory, header, segment, durable, log, progress)


def _stops(headers: list[SegmentHeader]) -> list[int]:
    """Return, for each segment, the first index that a later segment supersedes."""
    stops: list[int] = []
    stop = NO_INDEX
    for header in reversed(headers):
        stops.append(stop)
        stop = min(stop, header.first_index)
    stops.reverse()
    return stops


def _scan(segment: Segment, stop: int, positions: Positions) -> int:
    """Add the records before index ``stop``, and return the last record's durable offset."""
    file = segment.file
    seed = segment.seed
    offset = base = HEADER_BYTES
    view = memoryview(file.pread(_SCAN_BYTES, base))
    expected = segment.first_index
    durable = HEADER_BYTES
    while expected < stop:
        head = parse_record(view, offset - base, seed)
        if head is None:
            wanted = claimed_record_bytes(view, offset - base) or RECORD_BYTES
            if offset - base + wanted <= len(view):
                break  # The buffer covers the whole record, so the record is invalid.
            base = offset
            view = memoryview(file.pread(max(_SCAN_BYTES, wanted), base))
            if len(view) < wanted:
                break
            continue
        if head.log_index != expected:
            break
        positions.append(offset, head.payload_bytes, head.term)
        offset += RECORD_BYTES + head.payload_bytes
        durable = head.durable_offset
        expected += 1
    segment.used_bytes = offset
    return durable


def _finish_tail(
    directory: str,
    header: SegmentHeader,
    segment: Segment,
    durable: int,
    log: LoadedLog,
    progress: ProgressHint | None,
) -> Recovered:
    """Classify the bytes after the last record, and make the records before them durable.

    The header, the progress hint and any intact record after the end each name an offset that was
    once synced. If the valid records end before such an offset, the node has lost durable entries.
    Otherwise the remaining bytes are a torn write that was never acknowledged.
    """
    end = segment.used_bytes
    name = os.path.basename(segment.path)
    size = segment.file.size()
    if size < header.allocated_bytes:
        raise damaged(directory, f"{name} is short")
    synced_offset = header.filled_bytes
    if progress is not None and progress.segment_id == segment.segment_id:
        synced_offset = max(synced_offset, progress.durable_offset)
    tail = _tail(segment.file, end, size)
    if tail:
        later_offsets = (head.durable_offset for head in find_records(tail, segment.seed))
        synced_offset = max([synced_offset, *later_offsets])
    if end < synced_offset:
        raise damaged(directory, f"{name} at offset {end}")
    # Records after the last sync may exist only in the page cache, and Linux marks such pages clean
    # after a failed sync. Rewriting them makes them dirty, so that the sync below covers them.
    start = max(durable, header.filled_bytes)
    if start < end:
        segment.file.pwrite(segment.file.pread(end - start, start), start)
    segment.file.fdatasync()
    return Recovered(
        entries=len(log.positions.offsets),
        torn_tail=bool(tail),
        segments_dropped=log.recovered.segments_dropped,
    )


def _tail(file: File, start: int, size: int) -> bytes:
    """Return the bytes from the first nonzero block in [start, size), or none if all are zero."""
    for at in range(start, size, len(_ZEROS)):
        block = file.pread(min(len(_ZEROS), size - at), at)
        if block != (_ZEROS if len(block) == len(_ZEROS) else bytes(len(block))):
            return file.pread(size - at, at)
    return b""
