"""Says which stored bytes a part or an object references. Pure.

An uploaded part has one body. A copied part can instead have a list of extents, each of which is
one reference to a body of its source. The list stays packed in the record, because a completion
reads up to 10,000 parts and needs none of their extents.
"""

import struct
from collections.abc import Iterable, Iterator
from typing import Final, Protocol

from sos.base.limits import PART_BYTES_MIN
from sos.catalog.schema.model import Extent, ObjectRecord, PartRecord
from sos.catalog.schema.security.encryption import body_size

_EXTENT: Final = struct.Struct(">16s?QQQ8s")


class _Range(Protocol):
    @property
    def start(self) -> int: ...

    @property
    def stop(self) -> int: ...


def pack_extents(extents: Iterable[Extent]) -> bytes:
    """Return the value of ``PartRecord.packed_extents``."""
    return b"".join([_EXTENT.pack(*extent) for extent in extents])


def extents_of(owner: ObjectRecord | PartRecord) -> list[Extent]:
    """Return the extents in the order of the bytes. A multipart object has none of its own."""
    if owner.blob is not None:
        size_bytes = body_size(owner)
        return [Extent(owner.blob, owner.inline, size_bytes, 0, size_bytes, b"")]
    if isinstance(owner, ObjectRecord):
        return []
    return [Extent(*fields) for fields in _EXTENT.iter_unpack(owner.packed_extents)]


def lookup_cost(record: ObjectRecord) -> int:
    """Estimate the parts that hold a version's bytes, for the budget of a scan."""
    if record.manifest is None:
        return 0
    return record.part_count or 1 + record.size_bytes // PART_BYTES_MIN


def overlaps[R: _Range](ranges: Iterable[R], start: int, stop: int) -> Iterator[tuple[R, int, int]]:
    """Map bytes ``[start, stop)`` of the joined ``ranges`` to a new start and stop in each."""
    position = 0
    for item in ranges:
        shift = item.start - position
        position += item.stop - item.start
        inner_start = max(start + shift, item.start)
        inner_stop = min(stop + shift, item.stop)
        if inner_start < inner_stop:
            yield item, inner_start, inner_stop
