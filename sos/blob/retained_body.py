"""Keeps the bytes of an upload in memory, so that they can be written in either of two forms."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator
from typing import TYPE_CHECKING, Final

from sos.base.checksum import crc64nvme
from sos.base.errors import Unavailable
from sos.base.limits import BLOCK_BYTES
from sos.blob.store.buffers import PAGE_BYTES, block_buffer

if TYPE_CHECKING:
    from sos.blob.block_fetch import Blocks
    from sos.blob.upload_memory import UploadMemory

Chunks = AsyncIterator[bytes | memoryview]
_BUFFER_BYTES: Final = BLOCK_BYTES + 2 * PAGE_BYTES  # The memory behind one block.


class RetainedBody:
    """The part of ``chunks`` that has arrived. Announced bytes take no memory before that."""

    def __init__(self, chunks: Chunks, memory: UploadMemory) -> None:
        self.size_bytes = 0
        self.crc = 0
        self.is_complete = False
        self._chunks = chunks
        self._memory = memory
        self._blocks: deque[memoryview] = deque()  # All but the last are full.
        self._overflow = b""  # Received, but not retained for lack of memory.

    async def receive(self) -> bool:
        """Read one chunk, and return whether it fit. Raises: the errors of ``chunks``."""
        chunk = await anext(self._chunks, None)
        self.is_complete = chunk is None
        rest = memoryview(chunk or b"")
        while rest:
            filled = self.size_bytes % BLOCK_BYTES
            if not filled:
                if self._memory.spare_bytes < _BUFFER_BYTES:
                    # The replica writer may wait until the chunk's own buffer is released.
                    self._overflow = bytes(rest)
                    return False
                self._blocks.append(block_buffer(BLOCK_BYTES))
                self._memory.retained.take(_BUFFER_BYTES)
            part, rest = rest[: BLOCK_BYTES - filled], rest[BLOCK_BYTES - filled :]
            self.crc = crc64nvme(part, self.crc)
            # A copy, because a chunk may be a small view of a large buffer.
            self._blocks[-1][filled : filled + len(part)] = part
            self.size_bytes += len(part)
        return True

    async def read(self, start: int, stop: int) -> Blocks:
        """Yield a range of the retained bytes."""
        while start < stop:
            number, offset = divmod(start, BLOCK_BYTES)
            piece = self._blocks[number][offset : offset + stop - start]
            start += len(piece)
            yield piece

    async def replay(self) -> AsyncGenerator[bytes | memoryview, None]:
        """Yield and release the retained bytes, then yield the rest. Raises: Unavailable."""
        crc = 0
        for start in range(0, self.size_bytes, BLOCK_BYTES):
            # The replica writer copies a read-only view into a buffer that it accounts for.
            piece = self._blocks[0][: self.size_bytes - start].toreadonly()
            crc = crc64nvme(piece, crc)
            yield piece
            del piece, self._blocks[0]
            self._memory.retained.release(_BUFFER_BYTES)
        if crc != self.crc:
            raise Unavailable("the body was corrupted in memory")
        if self._overflow:
            yield self._overflow
            self._overflow = b""
        async for chunk in self._chunks:
            yield chunk
            del chunk

    def close(self) -> None:
        """Release the remaining memory."""
        self._memory.retained.release(len(self._blocks) * _BUFFER_BYTES)
        self._blocks.clear()
