"""Packs, the files that hold bodies, and the index files that list the contents of many packs.

A body is cut into pieces, and each piece is one sealed block. A pack ends with a list of its
pieces, so the packs of an interrupted backup can be used without an index file.
"""

import asyncio
import io
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from sos.base import failpoints
from sos.base.limits import MIB
from sos.base.packing import PackingError, pack, unpack
from sos.catalog.schema.model import BlobId
from sos.tools.movers.backup.errors import DamagedFile
from sos.tools.movers.backup.repository import INDEXES, PACKS, Repository, random_name
from sos.tools.movers.backup.sealing import Sealer
from sos.tools.movers.backup.uploads import Uploads

PIECE_BYTES: Final = 4 * MIB
PACK_BYTES: Final = 16 * MIB
_PACK_PIECES_MAX: Final = 16_384
_INDEX_BYTES: Final = MIB
_INDEX_PACKS_MAX: Final = 256  # After a crash, the trailers of this many packs have to be read.
# The blob id, the size of the whole body, the number of the piece, and its offset in the pack.
_ENTRY: Final = struct.Struct(">16sQII")
_FOOTER: Final = struct.Struct(">I")  # The offset of the trailer.


class Piece(NamedTuple):
    """The bytes of a body from ``offset``. Only the last piece is shorter than ``PIECE_BYTES``."""

    blob: BlobId
    size_bytes: int  # Of the whole body.
    offset: int
    data: bytes

    @property
    def is_last(self) -> bool:
        return self.offset + len(self.data) == self.size_bytes

    def within(self, start: int, stop: int) -> bytes:
        """Return the data that lies in bytes ``[start, stop)`` of the body."""
        return self.data[max(start - self.offset, 0) : max(stop - self.offset, 0)]


class PackContents(NamedTuple):
    """The name and size of a pack, and the encoded entries of its pieces."""

    name: str
    size_bytes: int
    trailer: bytes

    def entries(self) -> Iterator[tuple[BlobId, int, int, int]]:
        """Yield the blob id, the body's size, the number and the offset of each piece."""
        return _ENTRY.iter_unpack(self.trailer)


def piece_count(size_bytes: int) -> int:
    """Return the number of pieces of a body. An empty body has one."""
    return max(1, -(-size_bytes // PIECE_BYTES))


def piece_bytes(size_bytes: int, number: int) -> int:
    """Return the length of one piece of a body."""
    return min(PIECE_BYTES, size_bytes - number * PIECE_BYTES)


async def read_trailer(repository: Repository, name: str, size_bytes: int) -> PackContents:
    """Read the contents of a pack from its end. Raises: DamagedFile."""
    end = size_bytes - _FOOTER.size
    footer = await repository.read_range(name, end, _FOOTER.size) if end > 0 else b""
    start = int.from_bytes(footer, "big")
    if 0 < end - start <= _PACK_PIECES_MAX * _ENTRY.size + repository.sealing.overhead_bytes:
        block = await repository.read_range(name, start, end - start)
        trailer = repository.sealing.of_file(name).unseal(start, block)
        if trailer is not None:
            return PackContents(name, size_bytes, trailer)
    raise DamagedFile(name, "is truncated or corrupt")


async def read_index(repository: Repository, name: str) -> list[PackContents]:
    """Read an index file. Raises: DamagedFile."""
    try:
        return [PackContents(*fields) for fields in unpack(await repository.read(name))]
    except (PackingError, TypeError) as error:
        raise DamagedFile(name, "is invalid") from error


class IndexWriter:
    """Writes index files of bounded size for packs that are durable."""

    def __init__(self, repository: Repository) -> None:
        self._repository = repository
        self._packs: list[PackContents] = []

    async def add(self, contents: PackContents) -> None:
        self._packs.append(contents)
        size_bytes = sum(len(waiting.trailer) for waiting in self._packs)
        if size_bytes >= _INDEX_BYTES or len(self._packs) >= _INDEX_PACKS_MAX:
            await self.flush()

    async def flush(self) -> None:
        packs = self._packs
        self._packs = []
        if packs:
            await self._repository.write(random_name(INDEXES), pack(list(map(tuple, packs))))
            failpoints.hit("backup.index.written")


class PackWriter:
    """Collects pieces into packs, and seals and writes the packs in the background."""

    def __init__(self, repository: Repository, uploads: Uploads) -> None:
        self._repository = repository
        self._uploads = uploads
        self._index = IndexWriter(repository)
        self._pieces: list[Piece] = []
        self._size_bytes = 0

    async def add(self, piece: Piece) -> None:
        number, rest = divmod(piece.offset, PIECE_BYTES)
        assert not rest
        assert len(piece.data) == piece_bytes(piece.size_bytes, number)
        self._pieces.append(piece)
        self._size_bytes += len(piece.data)
        if self._size_bytes >= PACK_BYTES or len(self._pieces) >= _PACK_PIECES_MAX:
            await self._flush()

    async def finish(self) -> None:
        """Return once all pieces are durable and are listed in index files."""
        if self._pieces:
            await self._flush()
        await self._uploads.drain()
        await self._index.flush()

    async def _flush(self) -> None:
        pieces = self._pieces
        self._pieces = []
        self._size_bytes = 0
        await self._uploads.start(lambda: self._write(pieces))

    async def _write(self, pieces: list[Piece]) -> None:
        name = random_name(PACKS)
        sealer = self._repository.sealing.of_file(name)
        content, trailer = await asyncio.to_thread(_encode_pack, sealer, pieces)
        failpoints.hit("backup.pack.before_write")
        await self._repository.write_sealed(name, content)
        failpoints.hit("backup.pack.written")
        await self._index.add(PackContents(name, len(content), trailer))


def _encode_pack(sealer: Sealer, pieces: list[Piece]) -> tuple[bytes, bytes]:
    """Return the content of a pack, and its trailer before sealing. Empties ``pieces``."""
    content = io.BytesIO()  # Unlike a join, this does not hold the pack twice.
    entries = []
    pieces.reverse()
    while pieces:
        piece = pieces.pop()  # This frees each piece once it is sealed.
        offset = content.tell()
        content.write(sealer.seal(offset, piece.data))
        number = piece.offset // PIECE_BYTES
        entries.append(_ENTRY.pack(piece.blob, piece.size_bytes, number, offset))
    trailer = b"".join(entries)
    offset = content.tell()
    content.write(sealer.seal(offset, trailer) + _FOOTER.pack(offset))
    return content.getvalue(), trailer
