"""Reads multipart objects: maps a byte range to parts, and streams those parts in order."""

from bisect import bisect_left, bisect_right
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from copy import replace
from itertools import accumulate
from typing import TYPE_CHECKING, Protocol, Self

from msgspec import Struct

from sos.base.checksum import combine_crc64nvme, crc64nvme
from sos.base.errors import Corruption
from sos.catalog.schema.extents import extents_of, overlaps
from sos.catalog.schema.model import (
    BlobRecord,
    Checksum,
    Extent,
    Manifest,
    UploadId,
)
from sos.catalog.store.reading.views import View

if TYPE_CHECKING:
    from sos.blob.rpc.pin_keeper import PinKeeper


class Segment(Struct, frozen=True):
    """Bytes ``[start, stop)`` of one stored body.

    An inline body has ``data``. Any other has the record of its ``blob``.
    ``size_bytes`` is the size of that body. If the part has a ``salt``, the body is ciphertext,
    while ``start`` and ``stop`` still count plaintext.
    """

    start: int
    stop: int
    data: bytes | None
    blob: BlobRecord | None
    size_bytes: int
    number: int = 0
    salt: bytes = b""
    crc64: bytes = b""  # See ``Extent.crc64``.


class PartSpan(Struct, frozen=True):
    """The byte range of a part within its object, and the checksum that the client sent for it."""

    start: int
    stop: int
    checksum: Checksum | None


def find_span(view: View, manifest: UploadId, number: int) -> PartSpan | None:
    """Return the span of part ``number``, or None if the object has no such part."""
    parts = view.manifest(manifest)
    if number not in parts.numbers:
        return None
    at = parts.numbers.index(number)
    record = view.part(manifest, number)
    return PartSpan(
        start=parts.ends[at - 1] if at else 0,
        stop=parts.ends[at],
        checksum=None if record is None else record.sent,
    )


def count_parts(manifest: Manifest, start: int, stop: int) -> int:
    """Return how many parts the bytes ``[start, stop)`` of an object span."""
    return bisect_left(manifest.ends, stop) - bisect_right(manifest.ends, start) + 1


def part_at(manifest: Manifest, start: int, stop: int) -> tuple[int, int, int]:
    """Return the number of the first part of ``[start, stop)``, and the range within that part."""
    at = bisect_right(manifest.ends, start)
    begin = manifest.ends[at - 1] if at else 0
    return manifest.numbers[at], start - begin, min(manifest.ends[at], stop) - begin


def part_ranges(manifest: Manifest, start: int, stop: int) -> Iterator[tuple[int, int, int]]:
    """Yield what ``part_at`` returns, for each part of ``[start, stop)``."""
    while start < stop:
        number, part_start, part_stop = part_at(manifest, start, stop)
        yield number, part_start, part_stop
        start += part_stop - part_start


def find_segments(
    view: View, upload: UploadId, manifest: Manifest, start: int, stop: int
) -> list[Segment] | None:
    """Map bytes ``[start, stop)`` of an object to segments. Returns None if the object is gone."""
    segments: list[Segment] = []
    for number, part_start, part_stop in part_ranges(manifest, start, stop):
        if (found := part_segments(view, upload, number, part_start, part_stop)) is None:
            return None
        segments += found
    return segments


def part_segments(
    view: View, upload: UploadId, number: int, start: int = 0, stop: int | None = None
) -> list[Segment] | None:
    """Map a range of a part to segments. Returns None if the part is gone. Raises: Corruption."""
    part = view.part(upload, number)
    if part is None:
        return None
    if stop is None:
        stop = part.size_bytes
    elif stop > part.size_bytes:
        raise Corruption("a part is shorter than its manifest says")
    return [
        replace(
            segment_of(view, extent),
            start=inner_start,
            stop=inner_stop,
            number=number,
            salt=part.salt,
            crc64=b"",
        )
        for extent, inner_start, inner_stop in overlaps(extents_of(part), start, stop)
    ]


def segment_of(view: View, extent: Extent) -> Segment:
    """Look up the body of an extent. Raises: Corruption."""
    if extent.inline:
        if (data := view.inline_body(extent.blob)) is not None:
            return Segment(extent.start, extent.stop, data, None, len(data))
    elif (blob := view.blob_file(extent.blob)) is not None:
        return Segment(extent.start, extent.stop, None, blob, blob.size_bytes, crc64=extent.crc64)
    raise Corruption(f"the blob {extent.blob.hex()} has no row")


def stored_crc64(segments: Sequence[Segment]) -> bytes:
    """Return the CRC64NVME of segments from ``segment_of``, without reading a file."""
    total = 0
    for segment in segments:
        if segment.blob is None:
            total = crc64nvme((segment.data or b"")[segment.start : segment.stop], total)
        else:
            crc = int.from_bytes(segment.crc64 or segment.blob.crc64)
            total = combine_crc64nvme(total, crc, segment.stop - segment.start)
    return total.to_bytes(8)


class SourceStream(Struct, frozen=True):
    """An open stream of a part's bytes."""

    chunks: AsyncIterator[memoryview]
    close: Callable[[], Awaitable[None]]


class Segments(Protocol):
    """The segments of a range. Their files outlast a deletion until ``release``."""

    async def starting_at(self, position: int) -> Segment | None:
        """Return the rest of the segment at ``position`` bytes into the range, if there is one."""

    def release(self) -> None: ...


class PinnedSegments:
    """Segments that were all looked up and pinned in advance."""

    def __init__(self, segments: Sequence[Segment], pins: PinKeeper) -> None:
        self._segments = segments
        self._ends = [*accumulate(segment.stop - segment.start for segment in segments)]
        self._pins = pins

    async def starting_at(self, position: int) -> Segment | None:
        at = bisect_right(self._ends, position)
        if at == len(self._segments):
            return None
        segment = self._segments[at]
        return replace(segment, start=segment.stop - (self._ends[at] - position))

    def release(self) -> None:
        self._pins.stop()


class PartsStream:
    """An async iterator and context manager over the bytes of segments. It opens one at a time."""

    def __init__(
        self, segments: Segments, open_one: Callable[[Segment], Awaitable[SourceStream]]
    ) -> None:
        self._segments = segments
        self._open_one = open_one
        self._position = 0  # The offset in the range at which the next segment is opened.
        self._current: SourceStream | None = None

    async def begin(self) -> None:
        """Open the next segment, and verify its first block."""
        if self._current is None and (segment := await self._segments.starting_at(self._position)):
            self._current = await self._open_one(segment)
            self._position += segment.stop - segment.start

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> memoryview:
        """Raises: Unavailable or Corruption if no holder can continue the stream."""
        await self.begin()
        while self._current is not None:
            async for view in self._current.chunks:
                return view
            await self._close_current()
            await self.begin()
        raise StopAsyncIteration

    async def restart(self, position: int) -> None:
        """Release the buffers, and continue at ``position`` bytes into the range."""
        await self._close_current()
        self._position = position

    async def aclose(self) -> None:
        self._segments.release()
        await self._close_current()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def _close_current(self) -> None:
        current = self._current
        self._current = None
        if current is not None:
            await current.close()
