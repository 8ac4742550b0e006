"""Copies the queued bodies from an export into packs.

Several streams receive while threads seal and write earlier packs.
"""

import asyncio
from collections.abc import Callable, Iterator, Set
from contextlib import aclosing
from typing import Final

from msgspec import Struct

from sos.base.concurrency import for_each
from sos.base.limits import MIB
from sos.blob.rate_limit import Throttle
from sos.catalog.schema.model import BlobId
from sos.tools.movers.backup.body_index import BodyIndex
from sos.tools.movers.backup.errors import BackupError
from sos.tools.movers.backup.memory import parallel_tasks
from sos.tools.movers.backup.packs import PIECE_BYTES, PackWriter, Piece, piece_bytes
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.backup.uploads import Uploads
from sos.tools.transfer.export_client import BodyPiece, Export, MissingBody
from sos.tools.transfer.locks import Lock
from sos.tools.transfer.meter import Meter

_STREAMS_MAX: Final = 3
_REQUEST_BODIES_MAX: Final = 4096
_REQUEST_BYTES: Final = 64 * MIB


class _Request(Struct, frozen=True):
    sizes: dict[BlobId, int]
    stored: Set[int]  # The numbers of the pieces to skip, if the request resumes one body.

    @property
    def offset(self) -> int:
        first_missing = next(n for n in range(len(self.stored) + 1) if n not in self.stored)
        return first_missing * PIECE_BYTES


class BodyCopier:
    """Copies the bodies that are queued in ``index``, and counts them."""

    def __init__(
        self,
        export: Export,
        repository: Repository,
        index: BodyIndex,
        *,
        lock: Lock,
        meter: Meter,
        throttle: Throttle,
        on_lost: Callable[[BlobId], None],
    ) -> None:
        self._export = export
        self._repository = repository
        self._index = index
        self._lock = lock
        self._meter = meter
        self._throttle = throttle
        self._on_lost = on_lost
        self._writing = asyncio.Lock()  # All streams wait while the destination is behind.
        self.copied_count = 0
        self.lost_count = 0

    async def run(self) -> None:
        """Return once every queued body is durable, or was reported as lost by the cluster."""
        count, size_bytes = self._index.queued_totals()
        self._meter.begin("copying data", total_bytes=size_bytes, total_count=count, unit="blobs")
        requests = self._requests()
        stream_count = parallel_tasks(_STREAMS_MAX)
        async with Uploads() as uploads:
            writer = PackWriter(self._repository, uploads)
            await for_each(requests, lambda request: self._copy(request, writer), stream_count)
            await writer.finish()

    def _requests(self) -> Iterator[_Request]:
        sizes: dict[BlobId, int] = {}
        total_bytes = 0
        for blob, size_bytes, stored_count in self._index.queued():
            if stored_count:
                yield _Request({blob: size_bytes}, self._index.reliable_pieces(blob))
                continue
            sizes[blob] = size_bytes
            total_bytes += size_bytes
            if total_bytes >= _REQUEST_BYTES or len(sizes) >= _REQUEST_BODIES_MAX:
                yield _Request(sizes, set())
                sizes = {}
                total_bytes = 0
        if sizes:
            yield _Request(sizes, set())

    async def _copy(self, request: _Request, writer: PackWriter) -> None:
        cutter = _Cutter()
        async with aclosing(self._export.bodies(list(request.sizes), request.offset)) as batches:
            async for batch in batches:
                self._lock.raise_if_lost()
                pieces: list[Piece] = []
                size_bytes = ended_count = 0
                for item in batch:
                    if isinstance(item, MissingBody):
                        cutter = _Cutter()
                        self._on_lost(item.blob)
                        self.lost_count += 1
                        ended_count += 1
                    else:
                        pieces += cutter.cut(item, request.sizes[item.blob])
                        self.copied_count += item.is_last
                        ended_count += item.is_last
                        size_bytes += len(item.data)
                await self._throttle(size_bytes)
                async with self._writing:
                    for piece in pieces:
                        if piece.offset // PIECE_BYTES not in request.stored:
                            await writer.add(piece)
                self._meter.advance(size_bytes, ended_count)


class _Cutter:
    """Regroups the consecutive chunks of a body into the pieces of the pack format."""

    def __init__(self) -> None:
        self._chunks: list[bytes] = []
        self._held_bytes = 0

    def cut(self, chunk: BodyPiece, size_bytes: int) -> list[Piece]:
        """Add a chunk of a body of ``size_bytes``, and return the pieces that it completes.

        Raises: BackupError if the chunk contradicts that size.
        """
        end = chunk.offset + len(chunk.data)
        if end > size_bytes or chunk.is_last != (end == size_bytes):
            raise BackupError(f"the node sent blob {chunk.blob.hex()} with the wrong size")
        self._chunks.append(chunk.data)
        self._held_bytes += len(chunk.data)
        pieces = []
        while self._chunks:
            offset = end - self._held_bytes
            wanted = piece_bytes(size_bytes, offset // PIECE_BYTES)
            if self._held_bytes < wanted:
                break
            data = b"".join(self._chunks)
            pieces.append(Piece(chunk.blob, size_bytes, offset, data[:wanted]))
            self._held_bytes -= wanted
            self._chunks = [data[wanted:]] if self._held_bytes else []
        return pieces
