"""Finds the stored bytes that a copy can reference, and the digests that are known for them.

Only unencrypted bytes are found. A part's ciphertext is bound to its upload's data key and to its
number, so no other upload can use it.
"""

from collections.abc import AsyncIterator, Sequence
from itertools import accumulate
from typing import Final

from msgspec import Struct

from sos.base.checksum import combine_crc64nvme, crc64nvme
from sos.base.limits import PART_EXTENTS_MAX
from sos.catalog.schema.extents import extents_of, overlaps
from sos.catalog.schema.model import (
    Checksum,
    ChecksumAlgorithm,
    Extent,
    ObjectRecord,
    PartRecord,
)
from sos.catalog.store.reading.views import View
from sos.service.objects.parts import part_ranges
from sos.service.objects.reader import ObjectReader
from sos.service.objects.requests import UploadDigests

# A completion releases all unlisted parts in one log entry. Part N may have 1/N of this many
# extents, which keeps an upload below 160,000.
_NUMBERED_EXTENTS_MAX: Final = 32_768
_RETAINED_FACTOR_MAX: Final = 2

_Owner = ObjectRecord | PartRecord


class SharedRange(Struct, frozen=True):
    """A range of an object as extents. A newly cut extent has no ``crc64`` yet.

    ``owner`` is the part, or the object without parts, that has exactly these bytes.
    """

    extents: Sequence[Extent]
    owner: _Owner | None

    @property
    def size_bytes(self) -> int:
        return sum(extent.stop - extent.start for extent in self.extents)

    def stored_digests(self, algorithm: ChecksumAlgorithm) -> UploadDigests | None:
        """Return the digests of the range, or None if they require reading it."""
        owner = self.owner
        if owner is None:
            return None
        known = (owner.sent, owner.whole) if isinstance(owner, PartRecord) else (owner.checksum,)
        for checksum in (*known, self._crc64()):
            if checksum is not None and checksum.algorithm is algorithm:
                return UploadDigests(md5=owner.md5, checksum=checksum)
        return None

    def fits_part(self, number: int) -> bool:
        """Whether part ``number`` may reference the range.

        An extent keeps its whole body stored, while a quota counts only the extent. A small range
        of a large body is therefore copied.
        """
        extents = self.extents
        retained_bytes = sum({extent.blob: extent.size_bytes for extent in extents}.values())
        count_max = min(PART_EXTENTS_MAX, _NUMBERED_EXTENTS_MAX // number)
        is_dense = retained_bytes <= _RETAINED_FACTOR_MAX * self.size_bytes
        return is_dense and len(extents) <= count_max

    def _crc64(self) -> Checksum:
        total = 0
        for extent in self.extents:
            length = extent.stop - extent.start
            total = combine_crc64nvme(total, int.from_bytes(extent.crc64), length)
        return Checksum(algorithm=ChecksumAlgorithm.CRC64NVME, digest=total.to_bytes(8))


def find_shared_range(
    view: View, reader: ObjectReader, record: ObjectRecord, start: int, stop: int
) -> SharedRange | None:
    """Look up bytes ``[start, stop)`` of an unencrypted object. Raises: Corruption.

    Returns None if a body has been deleted or is listed as lost. The caller then copies the bytes,
    which either fails or gives the copy intact replicas.
    """
    ranges = _owner_ranges(view, record, start, stop)
    if ranges is None:
        return None
    extents = []
    for owner, owner_start, owner_stop in ranges:
        for extent, *span in overlaps(extents_of(owner), owner_start, owner_stop):
            if (shared := _cut(view, reader, extent, *span)) is None:
                return None
            extents.append(shared)
    if not record.part_count and stop - start == record.size_bytes:
        return SharedRange(extents, record)
    is_one_owner = len(ranges) == 1 and stop - start == ranges[0][0].size_bytes
    return SharedRange(extents, ranges[0][0] if is_one_owner else None)


def _owner_ranges(
    view: View, record: ObjectRecord, start: int, stop: int
) -> list[tuple[_Owner, int, int]] | None:
    upload = record.manifest
    if upload is None:
        return [(record, start, stop)]
    if not view.has_all_parts(upload):
        return None
    ranges: list[tuple[_Owner, int, int]] = []
    for number, part_start, part_stop in part_ranges(view.manifest(upload), start, stop):
        if (part := view.part(upload, number)) is None:
            return None
        ranges.append((part, part_start, part_stop))
    return ranges


def _cut(view: View, reader: ObjectReader, extent: Extent, start: int, stop: int) -> Extent | None:
    """Return a range of an extent with its CRC, if that is known without reading a file."""
    crc64 = b""
    if extent.inline:
        if (data := view.inline_body(extent.blob)) is None:
            return None
        crc64 = crc64nvme(data[start:stop]).to_bytes(8)
    elif (blob := view.blob_file(extent.blob)) is None or reader.lacks_replicas(blob):
        return None
    elif (start, stop) == (extent.start, extent.stop):
        crc64 = extent.crc64 or blob.crc64
    return extent._replace(start=start, stop=stop, crc64=crc64)


class CutChecksums:
    """Computes the CRCs that the extents of a range lack, while the range is read."""

    def __init__(self, extents: Sequence[Extent]) -> None:
        self._extents = extents
        self._offsets = [0, *accumulate(extent.stop - extent.start for extent in extents)]
        self._running = {index: 0 for index, extent in enumerate(extents) if not extent.crc64}

    async def observe(self, chunks: AsyncIterator[memoryview]) -> AsyncIterator[memoryview]:
        """Yield ``chunks``, which must be the bytes of the whole range."""
        position = 0
        async for chunk in chunks:
            for index, crc in self._running.items():
                start = max(self._offsets[index] - position, 0)
                stop = max(self._offsets[index + 1] - position, 0)
                self._running[index] = crc64nvme(chunk[start:stop], crc)
            position += len(chunk)
            yield chunk

    def extents(self) -> tuple[Extent, ...]:
        """Return the extents with their CRCs. ``observe`` must have ended."""
        return tuple(
            extent if extent.crc64 else extent._replace(crc64=self._running[index].to_bytes(8))
            for index, extent in enumerate(self._extents)
        )
