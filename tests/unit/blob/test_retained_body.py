"""A retained body copies a chunk only if keeping it would take more memory."""

import asyncio
from random import Random

import pytest

from sos.base.limits import BLOCK_BYTES
from sos.blob.retained_body import RetainedBody, buffer_bytes
from sos.blob.store.buffers import aligned_buffer
from sos.blob.upload_memory import UploadMemory

BLOCK = Random(1).randbytes(BLOCK_BYTES)


def block_of(buffer_size):
    chunk = aligned_buffer(buffer_size)[:BLOCK_BYTES]
    chunk[:] = BLOCK
    return chunk


def retained_blocks(chunks):
    async def arriving():
        for chunk in chunks:
            yield chunk

    async def retain():
        body = RetainedBody(arriving(), UploadMemory())
        assert await body.receive(60)
        blocks = [block async for block in body.read(0, body.size_bytes)]
        assert b"".join([piece async for piece in body.replay()]) == b"".join(chunks)
        return blocks

    return asyncio.run(retain())


def test_whole_blocks_are_not_copied():
    chunks = [block_of(BLOCK_BYTES), block_of(BLOCK_BYTES), b"end"]

    first, second, last = retained_blocks(chunks)

    assert first.obj is chunks[0].obj
    assert second.obj is chunks[1].obj
    assert last == b"end"


@pytest.mark.parametrize("start", [b"", b"shifts the blocks"])
@pytest.mark.parametrize("buffer_size", [BLOCK_BYTES, 4 * BLOCK_BYTES])
def test_body_keeps_its_bytes_within_its_reservation(start, buffer_size):
    blocks = retained_blocks([start, block_of(buffer_size), BLOCK])

    assert b"".join(blocks) == start + BLOCK + BLOCK
    kept_bytes = sum(memoryview(block.obj).nbytes for block in blocks)
    assert kept_bytes <= buffer_bytes(len(start) + 2 * BLOCK_BYTES)
