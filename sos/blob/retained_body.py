"""Keeps the bytes of an upload in memory, so that they can be written in either of two forms."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Final

from sos.base.checksum import crc64nvme
from sos.base.errors import Unavailable
from sos.base.limits import BLOCK_BYTES
from sos.blob.block_fetch import Blocks
from sos.blob.store.buffers import PAGE_BYTES, aligned_buffer, is_aligned
from sos.blob.upload_memory import UploadMemory

Chunks = AsyncIterator[bytes | memoryview]
_BUFFER_BYTES: Final = BLOCK_BYTES + 2 * PAGE_BYTES  # The memory behind one block.


def buffer_bytes(size_bytes: int) -> int:
    """Return the memory that a retained body of this size takes."""
    return -(-size_bytes // BLOCK_BYTES) * _BUFFER_BYTES


def _is_own_block(chunk: memoryview) -> bool:
    """Whether ``chunk`` is an aligned block that keeps no more memory than a copy would."""
    is_block = len(chunk) == BLOCK_BYTES and is_aligned(chunk)
    return is_block and memoryview(chunk.obj).nbytes <= _BUFFER_BYTES


class RetainedBody:
    """The part of ``chunks`` that has arrived.

    A task of its own waits for the client, so that the memory of a silent client can be released.
    """

    def __init__(self, chunks: Chunks, memory: UploadMemory) -> None:
        self.size_bytes = 0
        self.crc = 0
        self.is_complete = False
        self._chunks = chunks
        self._memory = memory
        self._reserved_bytes = 0  # Covers at least ``_blocks``.
        self._blocks: deque[memoryview] = deque()  # All but the last are full.
        self._overflow: list[bytes | memoryview] = []  # The chunk that was not retained, if any.
        self._is_retaining = True
        self._receiving: asyncio.Task[None] | None = None

    def reserve(self, total_bytes: int) -> bool:
        """Raise the reservation to ``total_bytes``, and return whether memory allowed it."""
        if (missing_bytes := total_bytes - self._reserved_bytes) > 0:
            if not self._memory.retain(missing_bytes):
                return False
            self._reserved_bytes = total_bytes
        return True

    async def receive(self, timeout_s: float) -> bool:
        """Wait up to ``timeout_s``, and return whether receiving has ended.

        It ends when the body is complete or no more memory is available. Raises: the errors of
        ``chunks``.
        """
        self._receiving = self._receiving or asyncio.create_task(self._retain())
        await asyncio.wait((self._receiving,), timeout=timeout_s)
        if is_done := self._receiving.done():
            self._receiving.result()
        return is_done

    async def _retain(self) -> None:
        async for chunk in self._chunks:
            needed_bytes = buffer_bytes(self.size_bytes + len(chunk))
            if not self._is_retaining or not self.reserve(needed_bytes):
                self._overflow.append(chunk)
                return
            self._append(memoryview(chunk))
            del chunk
        self.is_complete = True

    def _append(self, rest: memoryview) -> None:
        """Keep a whole block as it is. Copy other chunks, which may be views of large buffers."""
        self.crc = crc64nvme(rest, self.crc)
        if not self.size_bytes % BLOCK_BYTES and _is_own_block(rest):
            self._blocks.append(rest)
            self.size_bytes += BLOCK_BYTES
            return
        while rest:
            filled = self.size_bytes % BLOCK_BYTES
            if not filled:
                self._blocks.append(aligned_buffer(BLOCK_BYTES))
            part = rest[: BLOCK_BYTES - filled]
            rest = rest[BLOCK_BYTES - filled :]
            self._blocks[-1][filled : filled + len(part)] = part
            self.size_bytes += len(part)

    async def read(self, start: int, stop: int) -> Blocks:
        """Yield a range of the retained bytes."""
        while start < stop:
            number, offset = divmod(start, BLOCK_BYTES)
            piece = self._blocks[number][offset : offset + stop - start]
            start += len(piece)
            yield piece

    async def replay(self) -> AsyncGenerator[bytes | memoryview]:
        """Yield and release the retained bytes, then yield the rest. Raises: Unavailable."""
        self._is_retaining = False
        self._release_unused()
        crc = 0
        for start in range(0, self.size_bytes, BLOCK_BYTES):
            # The replica writer copies a read-only view into a buffer that it accounts for.
            piece = self._blocks[0][: self.size_bytes - start].toreadonly()
            crc = crc64nvme(piece, crc)
            yield piece
            del piece, self._blocks[0]
            self._release_unused()
        if crc != self.crc:
            raise Unavailable("the body was corrupted in memory")
        if self._receiving is not None:
            await self._receiving
        if self._overflow:
            yield self._overflow.pop()
        async for chunk in self._chunks:
            yield chunk
            del chunk

    async def aclose(self) -> None:
        """Release the memory, and stop reading ``chunks`` so that their owner can close them."""
        self._is_retaining = False
        self._blocks.clear()
        self._release_unused()
        # A failed task and this object would otherwise form a cycle that holds a chunk.
        receiving = self._receiving
        self._receiving = None
        if receiving is not None and receiving.cancel():
            await asyncio.gather(receiving, return_exceptions=True)

    def _release_unused(self) -> None:
        used_bytes = len(self._blocks) * _BUFFER_BYTES
        self._memory.release(self._reserved_bytes - used_bytes)
        self._reserved_bytes = used_bytes
