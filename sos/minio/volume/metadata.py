"""Parses ``xl.meta``, which lists a key's versions on one drive.

After an 8-byte signature come MessagePack values: the journal as a byte string, its checksum, and
a map of the inline shards. MinIO describes the journal in its Bucket Versioning Design Guide.
"""

import io
from collections.abc import Iterator
from contextlib import suppress
from typing import Annotated, BinaryIO, Final
from uuid import UUID

from msgspec import Meta, Raw, Struct, field, msgpack

from sos.base.checksum import xxhash64
from sos.base.limits import MIB
from sos.minio.volume.model import Fault, Problem

METADATA_FILE: Final = "xl.meta"
_JOURNAL_BYTES_MAX: Final = 64 * MIB
_ENTRY_BYTES_MAX: Final = 4 * MIB
_VERSION_ID_BYTES_MAX: Final = 36
_MINOR_VERSIONS: Final = {b"1   ": 0, b"\1\0\1\0": 1, b"\1\0\2\0": 2, b"\1\0\3\0": 3}
# MessagePack encodes an integer or a length either in the tag byte or in the bytes after it. A type
# is the range of the tags that hold the number, and the number's width in bytes for each other tag.
_Type = tuple[range, dict[int, int]]
_INTEGER: Final[_Type] = (range(0x80), {0xCC: 1, 0xCD: 2, 0xCE: 4, 0xD1: 2, 0xD2: 4})
_BYTES: Final[_Type] = (range(0), {0xC4: 1, 0xC5: 2, 0xC6: 4})
_TEXT: Final[_Type] = (range(0xA0, 0xC0), {0xD9: 1, 0xDA: 2, 0xDB: 4})
_MAP: Final[_Type] = (range(0x80, 0x90), {0xDE: 2, 0xDF: 4})

_Uuid = Annotated[bytes, Meta(min_length=16, max_length=16)]
_Natural = Annotated[int, Meta(ge=0)]
_ShardCount = Annotated[int, Meta(ge=1, le=32)]
_PerPart = Annotated[tuple[_Natural, ...], Meta(max_length=10_000)]


class Entry(Struct, kw_only=True):
    """The fields of a delete marker, which every version also has."""

    uuid: _Uuid = field(name="ID")
    modified_ns: _Natural = field(name="MTime")
    internal: dict[str, bytes | None] | None = field(name="MetaSys", default=None)

    @property
    def version_id(self) -> str:
        return str(UUID(bytes=self.uuid)) if any(self.uuid) else "null"


class ObjectEntry(Entry, kw_only=True):
    data_id: _Uuid = field(name="DDir")
    data_count: _ShardCount = field(name="EcM")
    shard_position: _ShardCount = field(name="EcIndex")  # The first shard has position 1.
    block_bytes: Annotated[int, Meta(ge=1, le=10 * MIB)] = field(name="EcBSize")
    part_numbers: _PerPart | None = field(name="PartNums")
    part_sizes: _PerPart | None = field(name="PartSizes")
    size_bytes: _Natural = field(name="Size")
    # The values are raw, because MinIO stores a header's bytes as text even if they are not UTF-8.
    raw_headers: dict[str, Raw] | None = field(name="MetaUsr", default=None)

    def headers(self) -> dict[str, str]:
        """Raises: Fault."""
        headers = {}
        for name, raw in (self.raw_headers or {}).items():
            value = _read_string(io.BytesIO(raw), _TEXT, len(raw))
            headers[name.lower()] = value.decode(errors="surrogateescape")
        return headers


class _Record(Struct):
    version: ObjectEntry | None = field(name="V2Obj", default=None)
    marker: Entry | None = field(name="DelObj", default=None)


class _OldJournal(Struct):
    records: Annotated[list[Raw], Meta(max_length=100_000)] = field(name="Versions")


_RECORD: Final = msgpack.Decoder(_Record)


def parse_metadata(file: BinaryIO) -> list[tuple[Entry, int | None]]:
    """Return each entry with the offset of its inline shard, if it has one. Raises: Fault."""
    if file.read(4) != b"XL2 ":
        raise Fault("xl.meta has no signature")
    minor = _MINOR_VERSIONS.get(_read(file, 4))
    if minor is None:
        raise Fault("xl.meta has an unknown version", Problem.LEGACY)
    if minor == 0:
        journal = file.read(_JOURNAL_BYTES_MAX)
    else:
        journal = _read_string(file, _BYTES, _JOURNAL_BYTES_MAX)
    if minor >= 2 and _read_number(file, _INTEGER) != int.from_bytes(xxhash64(journal)[4:]):
        raise Fault("the checksum of xl.meta is wrong")
    entries: dict[bytes, Entry] = {}
    try:
        for entry in map(_decode, _records(journal, minor)):
            entries.setdefault(entry.version_id.encode(), entry)
    except (ValueError, RecursionError) as error:
        raise Fault(f"xl.meta is invalid: {error}") from error
    offsets = {name: offset for name, offset in _inline_offsets(file) if name in entries}
    return [(entry, offsets.get(name)) for name, entry in entries.items()]


def _records(journal: bytes, minor: int) -> Iterator[bytes]:
    if minor < 3:
        yield from map(bytes, msgpack.decode(journal, type=_OldJournal).records)
        return
    stream = io.BytesIO(journal)
    if max(_read(stream, 2)) > 3:
        raise Fault("the entries of xl.meta have an unknown version", Problem.LEGACY)
    for _ in range(_read_number(stream, _INTEGER)):
        _read_string(stream, _BYTES, _ENTRY_BYTES_MAX)  # A summary of the record that follows.
        yield _read_string(stream, _BYTES, _JOURNAL_BYTES_MAX)


def _decode(raw: bytes) -> Entry:
    if len(raw) > _ENTRY_BYTES_MAX:
        raise Fault("an entry of xl.meta is too long")
    record = _RECORD.decode(raw)
    entry = record.version or record.marker
    if entry is None:
        raise Fault("a version dates from before xl.meta", Problem.LEGACY)
    return entry


def _inline_offsets(file: BinaryIO) -> Iterator[tuple[bytes, int]]:
    """Locate the inline shards. Damage here affects only bodies, and reading them reports it."""
    with suppress(Fault):
        _read(file, 1)  # The version of this section.
        for _ in range(_read_number(file, _MAP)):
            version_id = _read_string(file, _TEXT, _VERSION_ID_BYTES_MAX)
            size_bytes = _read_number(file, _BYTES)
            yield version_id, file.seek(size_bytes, io.SEEK_CUR) - size_bytes


def _read_number(file: BinaryIO, expected: _Type) -> int:
    """Read an integer, or the length of a string or a map."""
    short_tags, widths = expected
    (tag,) = _read(file, 1)
    if tag in short_tags:
        return tag - short_tags.start
    if tag not in widths:
        raise Fault("xl.meta has a value of the wrong type")
    return int.from_bytes(_read(file, widths[tag]))


def _read_string(file: BinaryIO, expected: _Type, bytes_max: int) -> bytes:
    size_bytes = _read_number(file, expected)
    if size_bytes > bytes_max:
        raise Fault("a value in xl.meta is too long")
    return _read(file, size_bytes)


def _read(file: BinaryIO, size_bytes: int) -> bytes:
    data = file.read(size_bytes)
    if len(data) < size_bytes:
        raise Fault("xl.meta is truncated")
    return data
