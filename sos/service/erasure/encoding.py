"""Computes the fragments of a blob one block at a time, and verifies that they decode."""

from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import AsyncExitStack, aclosing

from sos.base.checksum import combine_crc64nvme, crc64nvme
from sos.base.errors import Corruption
from sos.base.limits import BLOCK_BYTES
from sos.blob.block_fetch import Blocks
from sos.blob.erasure.codec import Coder
from sos.blob.store.buffers import aligned_buffer
from sos.catalog.schema.model import Fragment
from sos.shared.redundancy import Scheme

# Each item has the next block of each of several files. The block of a shorter file may be empty.
Rows = AsyncGenerator[Sequence[memoryview]]


async def encode(read: Callable[[int, int], Blocks], size_bytes: int, scheme: Scheme) -> Rows:
    """Yield the blocks of all fragments. ``read`` returns a verified range of the blob.

    Raises: the errors of ``read``, CodecMissing, Corruption if the parity does not decode.
    """
    slice_bytes = -(-size_bytes // scheme.data)
    coder = Coder(range(scheme.data), range(scheme.data, scheme.total))
    async with AsyncExitStack() as stack:
        slices = []
        for number in range(scheme.data):
            start = min(number * slice_bytes, size_bytes)
            stop = min(start + slice_bytes, size_bytes)
            blocks = whole_blocks(read(start, stop), stop - start)
            slices.append(await stack.enter_async_context(aclosing(blocks)))
        for _ in range(0, slice_bytes, BLOCK_BYTES):
            data = [await anext(blocks, memoryview(b"")) for blocks in slices]
            row = [*data, *await coder.run(data, len(data[0]))]
            await _verify(row, scheme)
            yield row


async def _verify(row: Sequence[memoryview], scheme: Scheme) -> None:
    """Check that the parity decodes back to the data. Raises: Corruption.

    Each round replaces some data blocks with up to K parity blocks, and decodes them. Every parity
    block takes part in one round.
    """
    for first in range(scheme.data, scheme.total, scheme.data):
        parity = range(first, min(first + scheme.data, scheme.total))
        sources = [*range(len(parity), scheme.data), *parity]
        coder = Coder(sources, range(len(parity)))
        decoded = await coder.run([row[number] for number in sources], len(row[0]))
        for original, block in zip(row, decoded, strict=False):
            if crc64nvme(block[: len(original)]) != crc64nvme(original):
                raise Corruption("the new parity does not decode to the blob's data")


def check_slices(slices: Sequence[Fragment], crc64: bytes) -> None:
    """Compare the data fragments with the checksum of their blob. Raises: Corruption."""
    crc = 0
    for fragment in slices:
        crc = combine_crc64nvme(crc, int.from_bytes(fragment.crc64), fragment.size_bytes)
    if crc.to_bytes(8) != crc64:
        raise Corruption("the data fragments do not match the checksum of the blob")


async def whole_blocks(pieces: Blocks, size_bytes: int) -> Blocks:
    """Regroup ``size_bytes`` in pieces of any length into blocks. Only the last one is short."""
    block = memoryview(b"")
    filled = 0
    async with aclosing(pieces):
        async for piece in pieces:
            rest = piece
            while rest:
                wanted = min(size_bytes, BLOCK_BYTES)
                part = rest[: wanted - filled]
                rest = rest[wanted - filled :]
                if len(part) == wanted:
                    block = part
                else:
                    block = block if filled else aligned_buffer(wanted)
                    block[filled : filled + len(part)] = part
                filled += len(part)
                if filled == wanted:
                    size_bytes = size_bytes - wanted
                    filled = 0
                    if size_bytes:
                        yield block
    # The last block is yielded only after the source has ended. The source's connection can then be
    # reused even if the caller stops reading here.
    yield block
