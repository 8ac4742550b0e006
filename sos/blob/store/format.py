"""The format of a blob file: body, block table and footer. Pure.

``body | table: CRC64NVME of each 1 MiB block (8 each) | footer (56)``

The footer's last checksum covers the table, the id, the length and the checksum of the whole body.
A file that is truncated, extended, stored under another id or mixed from two writes is therefore
detected before its body is used.

The metadata follows the body for two reasons: a stream's length is unknown at its start, and direct
I/O needs the blocks at multiples of 1 MiB. All integers are big-endian.
"""

import struct
import sys
from array import array
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from sos.base.checksum import combine_crc64nvme, crc64nvme
from sos.base.errors import Corruption
from sos.base.limits import BLOCK_BYTES
from sos.catalog.schema.model import BlobId

Buffer = bytes | bytearray | memoryview

FORMAT_VERSION: Final = 1
BLOB_ID_BYTES: Final = 16

# Fields: magic, version, reserved, block size, blob id, body size, CRC64 of the body, and CRC64 of
# the table and all preceding fields.
_FOOTER: Final = struct.Struct(">8sHHI16sQQQ")
_MAGIC: Final = b"SOSBLOB\n"
FOOTER_BYTES: Final = _FOOTER.size
_SEAL_BYTES: Final = 8


class BlobLayout(Struct, frozen=True, kw_only=True):
    """The body size and checksum that a footer records."""

    size_bytes: int
    crc64: int

    @property
    def block_count(self) -> int:
        return block_count(self.size_bytes)

    @property
    def table_bytes(self) -> int:
        return 8 * self.block_count


def block_count(size_bytes: int) -> int:
    """Return the number of blocks in a body. The last may be short, and an empty body has none."""
    return -(-size_bytes // BLOCK_BYTES)


def block_size(size_bytes: int, index: int) -> int:
    """Return the length of block ``index`` in a body of ``size_bytes``."""
    return min(BLOCK_BYTES, size_bytes - index * BLOCK_BYTES)


def piece_stop(start: int, stop: int) -> int:
    """Return where the range ``[start, stop)`` ends within its first block."""
    return min(stop, start - start % BLOCK_BYTES + BLOCK_BYTES)


def file_bytes(size_bytes: int) -> int:
    """Return the file size for a body of ``size_bytes``."""
    return size_bytes + 8 * block_count(size_bytes) + FOOTER_BYTES


class BlockChecksums:
    """Computes the per-block and whole-body checksums from pieces of any size."""

    __slots__ = ("_block", "_block_bytes", "_table", "_whole", "size_bytes")

    def __init__(self) -> None:
        self.size_bytes = 0
        self._table: array[int] = array("Q")
        self._whole = 0  # The checksum of all completed blocks.
        self._block = 0
        self._block_bytes = 0

    def update(self, data: Buffer, crc: int | None = None) -> None:
        """Add the next piece. Passing its CRC64NVME saves rereading a piece within one block."""
        count = len(data)
        if crc is not None and self._block_bytes + count <= BLOCK_BYTES:
            self._add(crc, count)
            return
        view = memoryview(data)
        position = 0
        while position < count:
            step = min(count - position, BLOCK_BYTES - self._block_bytes)
            piece = view[position : position + step]
            self._add(crc64nvme(piece), step)
            position += step

    def _add(self, crc: int, count: int) -> None:
        if count == 0:
            return
        self._block = combine_crc64nvme(self._block, crc, count) if self._block_bytes else crc
        self._block_bytes += count
        self.size_bytes += count
        if self._block_bytes == BLOCK_BYTES:
            self._close_block()

    def _close_block(self) -> None:
        self._whole = combine_crc64nvme(self._whole, self._block, self._block_bytes)
        self._table.append(self._block)
        self._block = self._block_bytes = 0

    def finish(self) -> array[int]:
        """Return the block table. Call this once, after the last piece."""
        if self._block_bytes:
            self._close_block()
        return self._table

    @property
    def crc64(self) -> int:
        """The CRC64NVME of all data so far."""
        if self._block_bytes:
            return combine_crc64nvme(self._whole, self._block, self._block_bytes)
        return self._whole


def encode_tail(blob_id: BlobId, checksums: BlockChecksums) -> bytes:
    """Encode the table and footer for the body that ``checksums`` has seen."""
    assert len(blob_id) == BLOB_ID_BYTES
    table = _table_to_bytes(checksums.finish())
    fields = (
        _MAGIC,
        FORMAT_VERSION,
        0,
        BLOCK_BYTES,
        blob_id,
        checksums.size_bytes,
        checksums.crc64,
    )
    unsealed = _FOOTER.pack(*fields, 0)[:-_SEAL_BYTES]
    return table + unsealed + crc64nvme(unsealed, crc64nvme(table)).to_bytes(8, "big")


def decode_footer(footer: Buffer, blob_id: BlobId, actual_file_bytes: int) -> BlobLayout:
    """Decode ``footer``, and check its id and length against the file.

    ``decode_table`` verifies the footer's own checksum. Raises: Corruption.
    """
    if len(footer) != FOOTER_BYTES:
        raise Corruption(f"blob {blob_id.hex()}: the file is too short for a footer")
    magic, version, _, block_bytes, found_id, size_bytes, crc64, _ = _FOOTER.unpack(footer)
    if magic != _MAGIC:
        raise Corruption(f"blob {blob_id.hex()}: no footer at the end of the file")
    if (version, block_bytes) != (FORMAT_VERSION, BLOCK_BYTES):
        raise Corruption(
            f"blob {blob_id.hex()}: blob format {version} with blocks of {block_bytes}"
        )
    if found_id != blob_id:
        raise Corruption(f"blob {blob_id.hex()}: the file holds blob {found_id.hex()}")
    if file_bytes(size_bytes) != actual_file_bytes:
        raise Corruption(f"blob {blob_id.hex()}: the file has another length than its footer says")
    return BlobLayout(size_bytes=size_bytes, crc64=crc64)


def decode_table(table: Buffer, footer: Buffer, blob_id: BlobId) -> Sequence[int]:
    """Verify table and footer, and return each block's checksum. Raises: Corruption."""
    view = memoryview(footer)
    seal = int.from_bytes(view[-_SEAL_BYTES:], "big")
    if crc64nvme(view[:-_SEAL_BYTES], crc64nvme(table)) != seal:
        raise Corruption(f"blob {blob_id.hex()}: block table or footer is damaged")
    checksums = array("Q")
    checksums.frombytes(table)
    if sys.byteorder == "little":
        checksums.byteswap()
    return checksums


def check_block(data: Buffer, table: Sequence[int], index: int, blob_id: BlobId) -> None:
    """Raise Corruption unless ``data`` matches entry ``index`` of ``table``."""
    if crc64nvme(data) != table[index]:
        raise Corruption(f"blob {blob_id.hex()}: block {index} fails its checksum")


def decode_small(content: Buffer, blob_id: BlobId) -> tuple[memoryview, int]:
    """Verify a whole single-block file, and return its body and CRC64NVME.

    Raises: Corruption, also if the file has another number of blocks.
    """
    view = memoryview(content)
    footer = view[-FOOTER_BYTES:]
    size_bytes = decode_footer(footer, blob_id, len(view)).size_bytes
    body = view[:size_bytes]
    table = decode_table(view[size_bytes:-FOOTER_BYTES], footer, blob_id)
    if len(table) != 1:
        raise Corruption(f"blob {blob_id.hex()}: {len(table)} blocks instead of one")
    check_block(body, table, 0, blob_id)
    return body, table[0]


def _table_to_bytes(table: array[int]) -> bytes:
    if sys.byteorder == "little":
        table = table[:]
        table.byteswap()
    return table.tobytes()
