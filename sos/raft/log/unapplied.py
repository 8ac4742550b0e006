"""Reads the entries that follow a catalog's last entry, even from a damaged journal.

The entries belong to a log that this node once had, and may be uncommitted. Nothing is written.
"""

import re
from collections.abc import Iterator
from contextlib import closing

from sos.host.storage.disk_interface import Disk
from sos.raft.log.format import (
    HEADER_BYTES,
    RECORD_BYTES,
    RECORD_MAGIC,
    Entry,
    parse_header,
    parse_record,
    segment_seed,
)
from sos.raft.log.load import NO_INDEX, SEGMENT_SUFFIX, segment_path


def read_unapplied(
    disk: Disk, directory: str, *, incarnation: str, applied: tuple[int, int]
) -> Iterator[Entry]:
    """Yield the intact entries after the index and term ``applied``, up to the first gap.

    Nothing is yielded unless the log is known to continue the catalog. That is known if the log's
    entry at the applied index has the applied term. If that entry is corrupt, it suffices that the
    next entry has the applied term, because one leader then wrote both.

    Raises: OSError, NewerFormat.
    """
    last_index, applied_term = applied
    is_attached = False
    for segment_id, stop in _live_segments(disk, directory, incarnation, last_index):
        for entry in _intact_entries(disk, directory, incarnation, segment_id):
            _, index, term = entry
            if index >= stop:
                break
            if index < last_index:
                continue
            if index > last_index + 1 or not (is_attached or term == applied_term):
                return
            is_attached = True
            if index > last_index:
                last_index = index
                yield entry


def _live_segments(
    disk: Disk, directory: str, incarnation: str, from_index: int
) -> list[tuple[int, int]]:
    """Return the id and the first superseded index of each segment from ``from_index`` on."""
    pattern = re.compile("([0-9a-f]{16})" + re.escape(SEGMENT_SUFFIX))
    names = disk.listing(directory) if disk.exists(directory) else []
    segment_ids = [int(match[1], 16) for name in names if (match := pattern.fullmatch(name))]
    live: list[tuple[int, int]] = []
    stop = NO_INDEX
    for segment_id in sorted(segment_ids, reverse=True):
        with closing(disk.open(segment_path(directory, segment_id))) as file:
            header = parse_header(file.pread(HEADER_BYTES, 0))
        if header and (header.incarnation, header.segment_id) == (incarnation, segment_id):
            first_index = header.first_index
        elif first := next(_intact_entries(disk, directory, incarnation, segment_id), None):
            header = None
            first_index = first[1]
        else:
            continue
        if live and not _is_continued(disk, directory, incarnation, segment_id, live[-1][0]):
            live.clear()  # Lost records may have superseded the end of this segment.
        live.append((segment_id, stop))
        stop = min(stop, first_index)
        if stop <= from_index or (header and header.base):
            break
    return live[::-1]


def _is_continued(
    disk: Disk, directory: str, incarnation: str, segment_id: int, next_id: int
) -> bool:
    """Whether segment ``next_id`` directly follows ``segment_id``, from a known index on."""
    with closing(disk.open(segment_path(directory, next_id))) as file:
        return next_id == segment_id + 1 and bool(
            parse_header(file.pread(HEADER_BYTES, 0))
            or parse_record(
                memoryview(file.pread(file.size(), 0)),
                HEADER_BYTES,
                segment_seed(incarnation, next_id),
            )
        )


def _intact_entries(
    disk: Disk, directory: str, incarnation: str, segment_id: int
) -> Iterator[Entry]:
    with closing(disk.open(segment_path(directory, segment_id))) as file:
        data = file.pread(file.size(), 0)
    seed = segment_seed(incarnation, segment_id)
    offset = HEADER_BYTES
    while (offset := data.find(RECORD_MAGIC, offset)) >= 0:
        head = parse_record(memoryview(data), offset, seed)
        if head is None:
            offset += 1
            continue
        start = offset + RECORD_BYTES
        offset = start + head.payload_bytes
        yield data[start:offset], head.log_index, head.term
