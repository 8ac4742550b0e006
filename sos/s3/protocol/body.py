"""Reads a request body: decodes aws-chunked framing, computes digests, and verifies them.

Nothing that depends on a body may be committed until its iteration has ended without an exception.
Large blocks are hashed in a thread, because the MD5 of 1 MiB would block the event loop for 2 ms.
One block is hashed while the next is received, so an upload holds at most two blocks plus the
connection's queue.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import TYPE_CHECKING, Final

from sos.base.limits import BLOCK_BYTES, KIB, LOOP_HASH_BYTES_MAX
from sos.blob.erasure.codec import fast_crc32
from sos.blob.store.buffers import aligned_buffer
from sos.s3.errors import (
    EntityTooLarge,
    IncompleteBody,
    MaxMessageLengthExceeded,
    RequestTimeout,
    SlowDown,
)
from sos.s3.exchange import Exchange, RawBody
from sos.s3.http.request_body import BodyTruncated, ClientTimeout, RequestBody
from sos.s3.protocol.body_plan import BodyPlan
from sos.s3.protocol.checksums import BodyDigests
from sos.s3.protocol.chunked import AwsChunkedDecoder, ChunkSigning
from sos.service.objects.requests import UploadDigests

if TYPE_CHECKING:
    from sos.s3.http.upload_admission import UploadAdmission

# Blocks end at a multiple of one of these sizes, so that no bytes wait for the next block before
# they are written.
_UNITS: Final = (512 * KIB, 128 * KIB)
_SMALL_DOCUMENT_BYTES: Final = 64 * KIB  # accepted even while memory is short
Buffer = bytes | memoryview


async def read_piece(raw: RawBody) -> bytes:
    """Return the next piece of a raw body, and translate its failures into S3 errors.

    Raises: IncompleteBody, RequestTimeout.
    """
    try:
        return await raw.read()
    except BodyTruncated as error:
        raise IncompleteBody from error
    except ClientTimeout as error:
        raise RequestTimeout(close=True) from error


async def gather(raw: RawBody, bytes_max: int) -> None:
    """Wait until about ``bytes_max`` bytes of a raw body are queued. Raises: RequestTimeout."""
    try:
        await raw.gather(bytes_max)
    except ClientTimeout as error:
        raise RequestTimeout(close=True) from error


class Upload:
    """The body of one upload. Iterate it once. ``expected_bytes`` is the announced size, if any."""

    def __init__(
        self,
        exchange: Exchange,
        plan: BodyPlan,
        admission: UploadAdmission,
    ) -> None:
        self.expected_bytes = plan.size_bytes
        self._bytes_max = plan.bytes_max
        self._raw = exchange.raw_body
        self._running = BodyDigests(plan.digests, crc32=fast_crc32)
        self._admission = admission
        self._decoder: AwsChunkedDecoder | None = None
        self._digests: UploadDigests | None = None
        if plan.is_chunked:
            assert plan.size_bytes is not None, "aws-chunked needs its decoded length"
            self._decoder = AwsChunkedDecoder(
                decoded_bytes=plan.size_bytes,
                trailer_name=plan.digests.trailer,
                signing=ChunkSigning.continue_from(exchange.verified),
                allows_small_chunks=plan.payload.allows_small_chunks,
            )

    def digests(self) -> UploadDigests:
        """Return the computed digests. They are available only after the iteration has ended."""
        assert self._digests is not None, "the body was not read to its end"
        return self._digests

    async def __aiter__(self) -> AsyncGenerator[Buffer]:
        """Yield the body in blocks of BLOCK_BYTES.

        Blocks are smaller for a small body, for a slow client, and during many concurrent uploads.

        Raises: IncompleteBody, RequestTimeout, ClientGone, EntityTooLarge, BadDigest,
        XAmzContentSHA256Mismatch and the errors of the chunk decoder.
        """
        running = self._running
        admission = self._admission
        hashing: asyncio.Future[None] | None = None
        total = 0
        try:
            async with aclosing(self._blocks()) as blocks:
                async for block in blocks:
                    total += len(block)
                    if total > self._bytes_max:
                        raise EntityTooLarge(str(total), str(self._bytes_max))
                    if hashing is not None:
                        await hashing
                        hashing = None
                    if len(block) <= LOOP_HASH_BYTES_MAX:
                        running.update(block)
                    else:
                        hashing = admission.start_hashing(running.update, block)
                    yield block
                    if hashing is not None and admission.slots.locked():
                        # Other uploads are waiting, so free the block together with its slot.
                        await hashing
                        hashing = None
                    del block
        finally:
            if hashing is not None:
                await hashing
        self._verify()

    async def read_whole(self) -> bytes:
        """Read a body that is known to be small, without threads. Raises: as iterating does."""
        pieces: list[bytes | memoryview] = []
        while piece := await read_piece(self._raw):
            if self._decoder is None:
                pieces.append(piece)
            else:
                pieces += self._decoder.feed(piece)
        data = b"".join(pieces)
        self._running.update(data)
        self._verify()
        return data

    def _verify(self) -> None:
        trailer = self._decoder.finish() if self._decoder is not None else None
        verified = self._running.finish(trailer)
        self._digests = UploadDigests(verified.md5, verified.checksum, verified.also)

    async def _blocks(self) -> AsyncGenerator[Buffer]:
        """Yield the decoded bytes in blocks. Each block costs one thread hand-off and one write."""
        raw = self._raw
        admission = self._admission
        rest: Buffer = b""
        is_ended = False
        with admission.upload():
            while not is_ended:
                wanted = BLOCK_BYTES - len(rest)
                if (direct := self._direct()) is None or not await direct.wait_for_arrival(wanted):
                    await gather(raw, admission.queue_bytes)
                async with admission.slots:
                    if (direct := self._direct()) is not None and direct.has_arrived(wanted):
                        block = _receive_block(direct, rest)
                        rest = b""
                    else:
                        pieces, is_ended = await self._take(wanted)
                        if rest:
                            pieces.insert(0, rest)
                        block, rest = _cut(pieces, is_ended=is_ended)
                        del pieces
                    if block:
                        yield block
                    del block

    def _direct(self) -> RequestBody | None:
        """Return the body if its bytes can go directly from the socket into blocks.

        A block is allocated only for bytes that have arrived, so a slow client never holds one.
        """
        raw = self._raw
        if self._decoder is not None or self._admission.queue_bytes < BLOCK_BYTES:
            return None
        return raw if isinstance(raw, RequestBody) else None

    async def _take(self, bytes_min: int) -> tuple[list[Buffer], bool]:
        """Decode queued pieces until ``bytes_min`` is reached, and say if the body has ended."""
        pieces: list[Buffer] = []
        size = 0
        while size < bytes_min and self._raw.is_ready:
            piece = await read_piece(self._raw)
            if not piece:
                return pieces, True
            views = [piece] if self._decoder is None else self._decoder.feed(piece)
            pieces += views
            size += sum(map(len, views))
        return pieces, False


def _receive_block(body: RequestBody, start: Buffer) -> Buffer:
    block = aligned_buffer(BLOCK_BYTES)
    block[: len(start)] = start
    return block[: len(start) + body.read_into(block[len(start) :])]


def _cut(pieces: list[Buffer], *, is_ended: bool) -> tuple[Buffer, bytes]:
    """Join ``pieces`` into an aligned block and a remainder.

    The last block, and a slow client's block that is smaller than any unit, leave no remainder. A
    large block is a pooled buffer, which is hashed, sent and written without another copy.
    """
    size = sum(map(len, pieces))
    unit = next((unit for unit in _UNITS if size >= unit), None)
    if unit is None:
        return b"".join(pieces), b""
    block = space = aligned_buffer(size if is_ended else size - size % unit)
    rest: list[Buffer] = []
    for piece in pieces:
        view = memoryview(piece)
        count = min(len(view), len(space))
        space[:count] = view[:count]
        space = space[count:]
        rest.append(view[count:])
    return block, b"".join(rest)


async def read_document(exchange: Exchange, plan: BodyPlan) -> bytes:
    """Read and verify a whole request document.

    Raises: MaxMessageLengthExceeded, SlowDown, and the errors of iterating an upload.
    """
    running = BodyDigests(plan.digests)
    pieces: list[bytes] = []
    size = 0
    while piece := await read_piece(exchange.raw_body):
        size += len(piece)
        if size > plan.bytes_max:
            raise MaxMessageLengthExceeded
        if size > _SMALL_DOCUMENT_BYTES and exchange.is_memory_short():
            raise SlowDown(message="No memory is left for a document of this size.")
        running.update(piece)
        pieces.append(piece)
    running.finish()
    return b"".join(pieces)
