"""Sends streamed responses within a per-gateway memory budget.

A fast client holds a block for milliseconds, but a client that does not read would hold several MiB
until its deadline. Each stream therefore runs in one of two modes:

- With a share of the budget, it runs at full speed, queuing whole blocks and reading ahead.
- Without a share, it uses one of a few slots. It reads a block, sends small copies of it while the
  client keeps up, then releases block and slot until the client has read.

A slot is never held for long while waiting for a client, so stalled clients cannot starve active
ones.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from sos.base.limits import BLOCK_BYTES, KIB, MIB, STREAMED_BYTES_MAX
from sos.host.memory.memory_budget import MemoryBudget
from sos.s3.exchange import ByteStream
from sos.s3.http.connection import WRITE_QUEUE_BYTES_MAX, Connection

# The memory of a full-speed stream whose client has stalled: the queued block and the next one.
_SHARE_BYTES: Final = 2 * BLOCK_BYTES
# The size of one copied piece, and the write queue limit of a stream without a share.
_PIECE_BYTES: Final = 64 * KIB
_PIECE_BYTES_MIN: Final = 2 * KIB
_UNREAD_BYTES_MAX: Final = 4 * MIB  # The unread data of all streams without a share.
# Each such stream gets this fraction of what is left, so pieces shrink as streams are added.
_UNREAD_PIECES: Final = 64
# How many unsent pieces the kernel may buffer for such a stream.
_UNSENT_PIECES: Final = 8
_UNSENT_FIRST_BYTES: Final = 256 * KIB  # The same limit for the first block at full speed.
_SLOTS: Final = 4  # Each slot holds two blocks, in addition to the budget.
_SLOT_S_MAX: Final = 0.05  # A stream releases its slot after this time if others are waiting.

assert STREAMED_BYTES_MAX >= 4 * _SHARE_BYTES
assert WRITE_QUEUE_BYTES_MAX < BLOCK_BYTES


class ResponseSender:
    """Sends the streamed responses of one gateway."""

    def __init__(self, budget_bytes: int = STREAMED_BYTES_MAX) -> None:
        self._budget = MemoryBudget(budget_bytes)
        self._slots = asyncio.Semaphore(_SLOTS)
        self._unread = MemoryBudget(_UNREAD_BYTES_MAX)

    async def send(self, stream: ByteStream, size_bytes: int, connection: Connection) -> None:
        """Send the ``size_bytes`` of ``stream``. Raises: ClientGone, or the stream's errors."""
        share = min(size_bytes, _SHARE_BYTES)
        try:
            if share > self._budget.free_bytes:
                try:
                    if await self._send_with_slots(stream, share, connection):
                        return
                finally:
                    connection.limit_unsent(0)
            self._budget.take(share)
            try:
                await _send_at_full_speed(stream, connection, is_long=size_bytes > _SHARE_BYTES)
            finally:
                self._budget.release(share)
        finally:
            connection.limit_queue(WRITE_QUEUE_BYTES_MAX)

    async def _send_with_slots(
        self, stream: ByteStream, share: int, connection: Connection
    ) -> bool:
        """Send using slots. Return True at the end, or False once a share is available."""
        sent = 0
        if self._slots.locked():
            with self._piece_for(connection) as piece_bytes:
                sent = await self._send_first(stream, connection, piece_bytes)
                await connection.drain()
        while share > self._budget.free_bytes:
            if self._slots.locked():
                await stream.restart(sent)  # Release the block while waiting for a slot.
            with self._piece_for(connection) as piece_bytes:
                async with self._slots:
                    sent, ended = await self._send_in_slot(stream, sent, connection, piece_bytes)
                if ended:
                    return True
                await connection.drain()
        return False

    @contextmanager
    def _piece_for(self, connection: Connection) -> Iterator[int]:
        """Choose a piece size, and reserve memory for the unread pieces during the block.

        Up to two pieces stay unread: the one that filled the write queue, and the one before it.
        """
        fair = self._unread.free_bytes // _UNREAD_PIECES
        piece_bytes = max(_PIECE_BYTES_MIN, min(_PIECE_BYTES, fair))
        connection.limit_queue(piece_bytes)
        connection.limit_unsent(_UNSENT_PIECES * piece_bytes)
        self._unread.take(2 * piece_bytes)
        try:
            yield piece_bytes
        finally:
            self._unread.release(2 * piece_bytes)

    async def _send_first(
        self, stream: ByteStream, connection: Connection, piece_bytes: int
    ) -> int:
        """Send as much of the already verified first block as the client accepts immediately.

        Returns the bytes sent. Using a slot costs two disk reads, which thousands of clients that
        never read must not each cause.
        """
        view = await anext(aiter(stream))
        sent = 0
        while sent < len(view) and connection.is_writable:
            # A view would keep the whole block alive.
            piece = bytes(view[sent : sent + piece_bytes])
            connection.write(piece)
            sent += len(piece)
        del view
        await stream.restart(sent)
        return sent

    async def _send_in_slot(
        self, stream: ByteStream, sent: int, connection: Connection, piece_bytes: int
    ) -> tuple[int, bool]:
        """Send while the client keeps up. Return the total sent and whether the stream ended."""
        loop = asyncio.get_running_loop()
        ends = loop.time() + _SLOT_S_MAX
        async for view in stream:
            for start in range(0, len(view), piece_bytes):
                # A view would keep the whole block alive.
                piece = bytes(view[start : start + piece_bytes])
                connection.write(piece)
                sent += len(piece)
                left_s = ends - loop.time()
                if left_s <= 0 and not self._slots.locked():
                    left_s = _SLOT_S_MAX
                if left_s <= 0 or not await connection.drain_within(left_s):
                    await stream.restart(sent)
                    return sent, False
        return sent, True


async def _send_at_full_speed(stream: ByteStream, connection: Connection, *, is_long: bool) -> None:
    connection.limit_queue(WRITE_QUEUE_BYTES_MAX)
    # The kernel buffers megabytes even for a client that reads nothing, which would trigger
    # read-ahead. Limit that for the first block.
    is_first_block = is_long
    if is_first_block:
        connection.limit_unsent(_UNSENT_FIRST_BYTES)
    async for view in stream:
        connection.write(view)
        await connection.drain()
        if is_first_block:
            is_first_block = False
            connection.limit_unsent(0)
    # Keep the share until the write queue has drained.
    connection.limit_queue(_PIECE_BYTES)
    await connection.drain()
