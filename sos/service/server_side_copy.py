"""Bytes of one object on their way into another: an upload whose sender is this cluster."""

from __future__ import annotations

import asyncio
import hashlib
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final, Protocol

from sos.base.errors import QueueFull
from sos.base.limits import BLOCK_BYTES, BODY_IDLE_S_MAX, GIB, KIB
from sos.catalog.schema.model import Checksum
from sos.service.requests import UploadDigests

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, AsyncIterator, Callable
    from concurrent.futures import Executor

    from sos.catalog.schema.model import ChecksumAlgorithm

# What a copy holds before its upload counts it: a block, the next one, and copies of two.
_COPY_BYTES: Final = 4 * BLOCK_BYTES
_SMALL_BYTES: Final = 128 * KIB


class RunningHash(Protocol):
    """What ``hashlib`` objects offer."""

    def update(self, data: bytes, /) -> None: ...

    def digest(self) -> bytes: ...


class Copier:
    """Makes bodies of bytes that are read here."""

    def __init__(
        self,
        new_hash: Callable[[ChecksumAlgorithm], RunningHash],
        executor: Executor,
        budget_bytes: int = GIB,
    ) -> None:
        """``budget_bytes``: for uploads in all; copies take up to half of it."""
        self._slots = asyncio.Semaphore(max(1, budget_bytes // 2 // _COPY_BYTES))
        self._new_hash = new_hash
        self._executor = executor

    @asynccontextmanager
    async def turn(self, size_bytes: int) -> AsyncIterator[None]:
        """For as long as a copy reads its source; a small one does not wait behind gigabytes. Raises: QueueFull."""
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
        """An ``UploadBody`` of ``size_bytes`` bytes with a checksum of ``algorithm``."""
        return CopiedBody(chunks, size_bytes, algorithm, self._new_hash(algorithm), self._executor)


class CopiedBody:
    """``sos.service.requests.UploadBody`` over verified bytes."""

    def __init__(
        self,
        chunks: AsyncIterator[memoryview],
        size_bytes: int,
        algorithm: ChecksumAlgorithm,
        running: RunningHash,
        executor: Executor,
    ) -> None:
        self.expected_bytes = size_bytes
        self._chunks = chunks
        self._algorithm = algorithm
        self._running = running
        self._md5 = hashlib.md5(usedforsecurity=False)  # S3's ETag; no security rests on it
        self._executor = executor

    async def __aiter__(self) -> AsyncGenerator[bytes, None]:
        loop = asyncio.get_running_loop()
        async for view in self._chunks:
            chunk = bytes(view)
            await loop.run_in_executor(self._executor, self._update, chunk)
            yield chunk

    async def read_whole(self) -> bytes:
        """Only for a body that is known to be small."""
        return b"".join([chunk async for chunk in self])

    def digests(self) -> UploadDigests:
        """After the iteration ended."""
        checksum = Checksum(algorithm=self._algorithm, digest=self._running.digest())
        return UploadDigests(md5=self._md5.digest(), checksum=checksum)

    def _update(self, chunk: bytes) -> None:
        self._md5.update(chunk)
        self._running.update(chunk)


async def one_piece(data: bytes) -> AsyncGenerator[memoryview, None]:
    """Bytes that are in memory, as a stream."""
    yield memoryview(data)
