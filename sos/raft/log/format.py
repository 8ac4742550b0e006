"""The journal's on-disk format: segment headers, records, the vote and the progress sector. Pure.

A segment is a one-sector header followed by records, which are never overwritten. Each segment
seeds its record CRCs differently, so leftover bytes from another segment never parse. Each record
also stores the offset up to which the segment was durable when the record was written. A gap is
corruption if a later record shows a sync past it, and a torn tail otherwise.
"""

import struct
from collections.abc import Iterable, Iterator
from typing import Final
from zlib import crc32

from msgspec import Struct

from sos.base.features import check_version

Entry = tuple[bytes, int, int]  # (command, index, term). PySyncObj reads the fields by position.

HEADER_BYTES: Final = 512  # One sector, which a torn write leaves either whole or absent.
SECTOR_BYTES: Final = 512
RECORD_BYTES: Final = 32  # The record header that precedes each payload.
FORMAT_VERSION: Final = 1
# Limits the read that a corrupt length field can cause.
RECORD_PAYLOAD_BYTES_MAX: Final = 64 * 1024 * 1024

_SEGMENT_MAGIC: Final = b"SOSJRNL\x00"
_VOTE_MAGIC: Final = b"SOSVOTE\x00"
_PROGRESS_MAGIC: Final = b"SOSPROG\x00"
RECORD_MAGIC: Final = b"\xc5SJ\xa9"

_HEADER: Final = struct.Struct("<8sII16sQQQQ")
_RECORD_HEAD: Final = struct.Struct("<4sI")  # magic, CRC of the rest of the record
_RECORD_TAIL: Final = struct.Struct("<IIQQ")  # payload bytes, durable offset, index, term
_RECORD: Final = struct.Struct("<4sIIIQQ")
_VOTE: Final = struct.Struct("<8sI16sQi")
_PROGRESS: Final = struct.Struct("<8sI16sQQQ")
_CRC: Final = struct.Struct("<I")
_BASE: Final = 1


class SegmentHeader(Struct, frozen=True, kw_only=True):
    """The first sector of a segment. It is durable before the file gets its final name.

    The segment supersedes all records of earlier segments from ``first_index`` on. With ``base``,
    the log starts here and earlier segments are obsolete. ``filled_bytes`` is the length that was
    durable before the rename.
    """

    segment_id: int
    first_index: int
    allocated_bytes: int
    filled_bytes: int
    base: bool
    incarnation: str


class RecordHead(Struct, frozen=True):
    """The header of a record. It is a tuple because a scan creates one per entry."""

    payload_bytes: int
    durable_offset: int
    log_index: int
    term: int


class StoredVote(Struct, frozen=True, kw_only=True):
    """The highest term that this node has seen, and its vote in that term."""

    term: int
    voted_for: str | None


class ProgressHint(Struct, frozen=True, kw_only=True):
    """A periodic hint of how much of the log was already durable and committed."""

    commit_index: int
    segment_id: int
    durable_offset: int


def segment_seed(incarnation: str, segment_id: int) -> int:
    """Return the CRC seed of a segment's records, which is unique among 2^32 segments."""
    return crc32(incarnation.encode()) ^ (segment_id & 0xFFFFFFFF)


def encode_header(header: SegmentHeader) -> bytes:
    head = _HEADER.pack(
        _SEGMENT_MAGIC,
        FORMAT_VERSION,
        _BASE if header.base else 0,
        header.incarnation.encode(),
        header.segment_id,
        header.first_index,
        header.allocated_bytes,
        header.filled_bytes,
    )
    return _padded(head)


def parse_header(data: bytes) -> SegmentHeader | None:
    """Parse a segment header, or return None if it is invalid. Raises: NewerFormat."""
    head = _checked_sector(data, _SEGMENT_MAGIC)
    if head is None:
        return None
    _, _, flags, incarnation, segment_id, first_index, allocated, filled = _HEADER.unpack_from(head)
    return SegmentHeader(
        segment_id=segment_id,
        first_index=first_index,
        allocated_bytes=allocated,
        filled_bytes=filled,
        base=bool(flags & _BASE),
        incarnation=incarnation.decode("ascii", "replace"),
    )


def encode_records(entries: Iterable[Entry], *, seed: int, durable_offset: int) -> bytes:
    """Encode ``entries`` as consecutive records."""
    parts: list[bytes] = []
    for command, index, term in entries:
        tail = _RECORD_TAIL.pack(len(command), durable_offset, index, term)
        parts.append(_RECORD_HEAD.pack(RECORD_MAGIC, crc32(command, crc32(tail, seed))))
        parts.append(tail)
        parts.append(command)
    return b"".join(parts)


def parse_record(data: memoryview, offset: int, seed: int) -> RecordHead | None:
    """Parse the record at ``offset``, or return None if it is invalid or incomplete."""
    start = offset + RECORD_BYTES
    if start > len(data):
        return None
    magic, crc, payload_bytes, durable_offset, index, term = _RECORD.unpack_from(data, offset)
    if magic != RECORD_MAGIC or start + payload_bytes > len(data):
        return None
    if crc32(data[offset + _RECORD_HEAD.size : start + payload_bytes], seed) != crc:
        return None
    return RecordHead(payload_bytes, durable_offset, index, term)


def claimed_record_bytes(data: memoryview, offset: int) -> int:
    """Return the unverified length of the record at ``offset``, or 0 if there is no record."""
    if offset + RECORD_BYTES > len(data):
        return 0
    magic, _, payload_bytes, _, _, _ = _RECORD.unpack_from(data, offset)
    if magic != RECORD_MAGIC or payload_bytes > RECORD_PAYLOAD_BYTES_MAX:
        return 0
    return RECORD_BYTES + int(payload_bytes)


def find_records(data: bytes, seed: int) -> Iterator[RecordHead]:
    """Yield every valid record at any offset of ``data``. Used to search past a gap."""
    view = memoryview(data)
    at = data.find(RECORD_MAGIC)
    while at >= 0:
        head = parse_record(view, at, seed)
        if head is not None:
            yield head
        at = data.find(RECORD_MAGIC, at + 1)


def encode_vote(vote: StoredVote, incarnation: str) -> bytes:
    """Encode the vote as a fixed head, the candidate's id and a CRC, without padding."""
    name = b"" if vote.voted_for is None else vote.voted_for.encode()
    name_bytes = -1 if vote.voted_for is None else len(name)
    body = (
        _VOTE.pack(_VOTE_MAGIC, FORMAT_VERSION, incarnation.encode(), vote.term, name_bytes) + name
    )
    return body + _CRC.pack(crc32(body))


def parse_vote(data: bytes, incarnation: str) -> StoredVote | None:
    """Parse a vote, or return None if it is invalid or of another incarnation.

    Raises: NewerFormat.
    """
    if len(data) < _VOTE.size + _CRC.size:
        return None
    body = data[: -_CRC.size]
    if _CRC.unpack_from(data, len(body))[0] != crc32(body):
        return None
    magic, version, owner, term, name_bytes = _VOTE.unpack_from(body)
    if magic != _VOTE_MAGIC:
        return None
    check_version("the vote file", version, FORMAT_VERSION)
    if version != FORMAT_VERSION or owner != incarnation.encode():
        return None
    name = body[_VOTE.size :]
    if len(name) != max(name_bytes, 0):
        return None
    return StoredVote(term=term, voted_for=None if name_bytes < 0 else name.decode())


def encode_progress(progress: ProgressHint, incarnation: str) -> bytes:
    """Encode the hint as one sector. After a crash it is new, old, or invalid and ignored."""
    body = _PROGRESS.pack(
        _PROGRESS_MAGIC,
        FORMAT_VERSION,
        incarnation.encode(),
        progress.commit_index,
        progress.segment_id,
        progress.durable_offset,
    )
    return _padded(body)


def parse_progress(data: bytes, incarnation: str) -> ProgressHint | None:
    """Parse the hint, or return None if it is invalid. Raises: NewerFormat."""
    body = _checked_sector(data, _PROGRESS_MAGIC)
    if body is None:
        return None
    _, _, owner, commit_index, segment_id, durable_offset = _PROGRESS.unpack_from(body)
    if owner != incarnation.encode():
        return None
    return ProgressHint(
        commit_index=commit_index, segment_id=segment_id, durable_offset=durable_offset
    )


def _padded(body: bytes) -> bytes:
    """Pad ``body`` with zeros to a sector that ends in a CRC."""
    filled = body.ljust(SECTOR_BYTES - _CRC.size, b"\x00")
    return filled + _CRC.pack(crc32(filled))


def _checked_sector(data: bytes, magic: bytes) -> bytes | None:
    """Return the sector without its CRC, or None if it is invalid. Raises: NewerFormat."""
    if len(data) != SECTOR_BYTES or not data.startswith(magic):
        return None
    body = data[: -_CRC.size]
    if _CRC.unpack_from(data, len(body))[0] != crc32(body):
        return None
    version = int.from_bytes(data[8:12], "little")
    check_version("the journal", version, FORMAT_VERSION)
    return body if version == FORMAT_VERSION else None
