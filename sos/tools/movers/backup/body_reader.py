"""Reads bodies from packs. Nearby pieces share one request, and the next ones are read ahead."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Iterator, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final

from msgspec import Struct

from sos.base.concurrency import batches, for_each
from sos.base.limits import MIB
from sos.catalog.schema.model import BlobId
from sos.tools.movers.backup.body_index import BodyIndex, Location
from sos.tools.movers.backup.errors import DamagedFile
from sos.tools.movers.backup.packs import Piece, piece_count
from sos.tools.movers.backup.repository import Repository

__all__ = ["Piece", "Unreadable", "next_body", "read_bodies", "read_pieces", "whole_body"]

_WINDOW_BYTES: Final = 16 * MIB
_WINDOW_PIECES: Final = 4096
_GAP_BYTES_MAX: Final = 256 * 1024  # Reading this much is cheaper than another request.
_READS_MAX: Final = 4


class Unreadable(Struct, frozen=True):
    """The destination cannot supply the rest of a body. Discard its earlier pieces."""

    blob: BlobId
    reason: str


_Step = Location | Unreadable


async def read_bodies(
    repository: Repository, index: BodyIndex, blobs: Iterable[BlobId], *, readers: int = 1
) -> AsyncGenerator[Piece | Unreadable]:
    """Yield the verified pieces of each body, in the order of ``blobs``.

    A body ends with a piece that ``is_last``, or with ``Unreadable``. ``blobs`` is read ahead.
    The read-ahead is divided by ``readers``, the number of concurrent calls that share the memory.
    """
    steps = (step for blob in blobs for step in _plan(index, blob))
    windows = batches(steps, _size_of, _WINDOW_PIECES, _WINDOW_BYTES // readers)

    def read_ahead() -> tuple[list[_Step], asyncio.Task[dict[Location, Piece]]]:
        window = next(windows, [])
        wanted = [step for step in window if isinstance(step, Location)]
        return window, asyncio.create_task(read_pieces(repository, wanted))

    upcoming, reading = read_ahead()
    has_failed = False  # Whether the current body has ended as unreadable.
    try:
        while window := upcoming:
            pieces = await reading
            upcoming, reading = read_ahead()
            for step in window:
                if isinstance(step, Unreadable):
                    yield step
                elif not has_failed or step.number == 0:
                    item = pieces.get(step) or await _read_duplicate(repository, index, step)
                    has_failed = isinstance(item, Unreadable)
                    yield item
    finally:
        reading.cancel()
        await asyncio.gather(reading, return_exceptions=True)


async def read_pieces(
    repository: Repository, locations: Iterable[Location]
) -> dict[Location, Piece]:
    """Read pieces into memory. The result lacks those that are damaged."""
    pieces: dict[Location, Piece] = {}

    async def read(span: list[Location]) -> None:
        pieces.update(await _read_span(repository, span))

    await for_each(_spans(locations, repository.sealing.overhead_bytes), read, _READS_MAX)
    return pieces


def _plan(index: BodyIndex, blob: BlobId) -> Sequence[_Step]:
    """Return the best location of each piece of a body."""
    best = [next(same) for _, same in groupby(index.locations(blob), attrgetter("number"))]
    if not best or len(best) != piece_count(best[0].size_bytes):
        return [Unreadable(blob, "no pack holds all of it")]
    return best


def _size_of(step: _Step) -> int:
    return step.data_bytes if isinstance(step, Location) else 0


def _spans(locations: Iterable[Location], overhead_bytes: int) -> Iterator[list[Location]]:
    """Group the pieces that are close together in one pack."""
    span: list[Location] = []
    end = 0
    for location in sorted(set(locations), key=attrgetter("pack", "offset")):
        if span and (location.pack != span[0].pack or location.offset - end > _GAP_BYTES_MAX):
            yield span
            span = []
        span.append(location)
        end = location.offset + location.data_bytes + overhead_bytes
    if span:
        yield span


async def _read_span(repository: Repository, span: list[Location]) -> dict[Location, Piece]:
    pack = span[0].pack
    start = span[0].offset
    overhead_bytes = repository.sealing.overhead_bytes
    end = span[-1].offset + span[-1].data_bytes + overhead_bytes
    try:
        content = memoryview(await repository.read_range(pack, start, end - start))
    except DamagedFile:
        return {}

    def unseal() -> dict[Location, Piece]:
        sealer = repository.sealing.of_file(pack)
        pieces = {}
        for location in span:
            at = location.offset - start
            block = content[at : at + location.data_bytes + overhead_bytes]
            if (data := sealer.unseal(location.offset, block)) is not None:
                pieces[location] = Piece(
                    location.blob, location.size_bytes, location.body_offset, data
                )
        return pieces

    return await asyncio.to_thread(unseal)


async def _read_duplicate(
    repository: Repository, index: BodyIndex, damaged: Location
) -> Piece | Unreadable:
    for location in index.locations(damaged.blob):
        if location.number == damaged.number and location != damaged:
            pieces = await _read_span(repository, [location])
            if pieces:
                return pieces[location]
    return Unreadable(damaged.blob, f"the backup file {damaged.pack} is damaged")


# --- single bodies of the stream ------------------------------------------------------------------
async def next_body(items: AsyncIterator[Piece | Unreadable]) -> AsyncIterator[Piece | Unreadable]:
    """Yield the items of the next body. The caller must consume all of them."""
    async for item in items:
        yield item
        if isinstance(item, Unreadable) or item.is_last:
            return


async def whole_body(items: AsyncIterator[Piece | Unreadable], bytes_max: int) -> bytes | None:
    """Return the next body, or None if it is unreadable or longer than ``bytes_max``."""
    data: bytes | None = b""
    async for item in next_body(items):
        if data is None or isinstance(item, Unreadable) or len(data) + len(item.data) > bytes_max:
            data = None
        else:
            data += item.data
    return data
