"""Presents the bytes of a stored object as an upload, for copies that must read their source."""

import asyncio
import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from concurrent.futures import Executor
from contextlib import asynccontextmanager
from typing import Final

from sos.base.checksum import Hasher
from sos.base.errors import QueueFull
from sos.base.limits import BLOCK_BYTES, BODY_IDLE_S_MAX, GIB, KIB, LOOP_HASH_BYTES_MAX
from sos.catalog.schema.model import Checksum, ChecksumAlgorithm
from sos.service.objects.requests import UploadDigests

# The memory that a copy uses outside the upload budget: the current block, the next block, and a
# copy of each.
_COPY_BYTES: Final = 4 * BLOCK_BYTES
_SMALL_BYTES: Final = 128 * KIB


class Copier:
    """Creates the upload bodies of server-side copies, and limits how many run at once."""

    def __init__(
        self,
        new_hash: Callable[[ChecksumAlgorithm], Hasher],
        executor: Executor,
        budget_bytes: int = GIB,
    ) -> None:
        """``budget_bytes`` is the memory budget of all uploads. Copies use at most half of it."""
        self._slots = asyncio.Semaphore(max(1, budget_bytes // 2 // _COPY_BYTES))
        self._new_hash = new_hash
        self._executor = executor

    @asynccontextmanager
    async def slot(self, size_bytes: int) -> AsyncIterator[None]:
        """Hold a slot while a copy reads its source. Small copies need none. Raises: QueueFull."""
        if size_bytes <= _SMALL_BYTES:
            yield
            return
        try:
            async with asyncio.timeout(BODY_IDLE_S_MAX):
                await self._slots.acquire()
        except TimeoutError as error:
            raise QueueFull("no memory is left for another copy") from error
        try:
            yield
        finally:
            self._slots.release()

    def body(
        self, chunks: AsyncIterator[memoryview], size_bytes: int, algorithm: ChecksumAlgorithm
    ) -> CopiedBody:
        """Wrap ``chunks`` in an ``UploadBody`` that computes a checksum with ``algorithm``."""
        return CopiedBody(chunks, size_bytes, algorithm, self._new_hash(algorithm), self._executor)


class CopiedBody:
    """An ``UploadBody`` that computes the digests of a stream, and compares them with none."""

    def __init__(
        self,
        chunks: AsyncIterator[memoryview],
        size_bytes: int,
        algorithm: ChecksumAlgorithm,
        running: Hasher,
        executor: Executor,
    ) -> None:
        self.expected_bytes = size_bytes
        self._chunks = chunks
        self._algorithm = algorithm
        self._running = running
        self._md5 = hashlib.md5(usedforsecurity=False)  # Only for the ETag.
        self._executor = executor

    async def __aiter__(self) -> AsyncGenerator[bytes]:
        loop = asyncio.get_running_loop()
        async for view in self._chunks:
            chunk = bytes(view)
            if len(chunk) <= LOOP_HASH_BYTES_MAX:
                self._update(chunk)
            else:
                await loop.run_in_executor(self._executor, self._update, chunk)
            yield chunk

    async def read_whole(self) -> bytes:
        """Read all bytes. Use this only for a body that is known to be small."""
        return b"".join([chunk async for chunk in self])

    async def drain(self) -> UploadDigests:
        """Read all bytes only for their digests."""
        async for _ in self:
            continue
        return self.digests()

    def digests(self) -> UploadDigests:
        """Return the digests. The body must have been read to its end."""
        checksum = Checksum(algorithm=self._algorithm, digest=self._running.digest())
        return UploadDigests(md5=self._md5.digest(), checksum=checksum)

    def _update(self, chunk: bytes) -> None:
        self._md5.update(chunk)
        self._running.update(chunk)


async def one_piece(data: bytes) -> AsyncGenerator[memoryview]:
    """Yield ``data`` as a stream of one chunk."""
    yield memoryview(data)
