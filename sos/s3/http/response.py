"""Sends streamed answers within one budget of memory per gateway.

A client that keeps up holds a block for milliseconds; one that does not read would hold some MiB until its deadline,
and a hundred of them hundreds. So a stream either gets a share of the budget and goes at full speed (blocks queued
whole, the next one read meanwhile), or it goes by turns: it reads a block, sends small copies of it for as long as the
client takes them at once, lets go of the block, and asks again when the client has read. A turn never waits for a
client, so whoever reads is served, however many do not.
"""

from __future__ import annotations

import asyncio
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from sos.base.limits import BLOCK_BYTES, KIB, MIB, STREAMED_BYTES_MAX
from sos.host.memory_sizes import MemoryBudget
from sos.s3.http.connection import WRITE_QUEUE_BYTES_MAX

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sos.s3.exchange import ByteStream
    from sos.s3.http.connection import Connection

# What a stream at full speed holds while its client does not read: the block that filled the queue, and the next one.
_SHARE_BYTES: Final = 2 * BLOCK_BYTES
# Copied and queued; also what a client without a share may leave unread.
_PIECE_BYTES: Final = 64 * KIB
_PIECE_BYTES_MIN: Final = 2 * KIB
_UNREAD_BYTES_MAX: Final = 4 * MIB  # by all clients without a share ...
# ... who get pieces of what is left: many small ones beside a few large ones.
_UNREAD_PIECES: Final = 64
# What the kernel may take of such a client's answer beyond what it has room for.
_UNSENT_PIECES: Final = 8
_UNSENT_FIRST_BYTES: Final = 256 * KIB  # the same of the first block at full speed
_TURNS: Final = 4  # at a time; each holds two blocks, beside the budget
_TURN_S_MAX: Final = 0.05  # after it others have their turn, if any wait

assert STREAMED_BYTES_MAX >= 4 * _SHARE_BYTES
assert WRITE_QUEUE_BYTES_MAX < BLOCK_BYTES


class AnswerSender:
    """The streamed answers of one gateway."""

    def __init__(self, budget_bytes: int = STREAMED_BYTES_MAX) -> None:
        self._budget = MemoryBudget(budget_bytes)
        self._turns = asyncio.Semaphore(_TURNS)
        self._unread = MemoryBudget(_UNREAD_BYTES_MAX)

    async def send(self, stream: ByteStream, size_bytes: int, connection: Connection) -> None:
        """Write the ``size_bytes`` of ``stream``. Raises: ClientGone; whatever the stream raises."""
        share = min(size_bytes, _SHARE_BYTES)
        try:
            if share > self._budget.free_bytes:
                try:
                    if await self._send_by_turns(stream, share, connection):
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

    async def _send_by_turns(self, stream: ByteStream, share: int, connection: Connection) -> bool:
        """Until there is a share (False) or nothing more to send (True)."""
        sent = 0
        if self._turns.locked():
            with self._piece_for(connection) as piece_bytes:
                sent = await self._send_first(stream, connection, piece_bytes)
                await connection.drain()
        while share > self._budget.free_bytes:
            if self._turns.locked():
                await stream.restart(sent)  # holds nothing while it waits
            with self._piece_for(connection) as piece_bytes:
                async with self._turns:
                    sent, ended = await self._take_turn(stream, sent, connection, piece_bytes)
                if ended:
                    return True
                await connection.drain()
        return False

    @contextmanager
    def _piece_for(self, connection: Connection) -> Iterator[int]:
        """The size of a piece, until the client has read enough of it.

        It leaves up to two unread: the one that filled its queue, and what was there before.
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
        """What the client takes at once of the block that is in memory since it was verified; returns how much.

        A turn costs two reads of the disk: thousands who never read must not take one each.
        """
        view = await anext(aiter(stream))
        sent = 0
        while sent < len(view) and connection.is_writable:
            piece = bytes(view[sent : sent + piece_bytes])  # a view would keep the block
            connection.write(piece)
            sent += len(piece)
        del view
        await stream.restart(sent)
        return sent

    async def _take_turn(
        self, stream: ByteStream, sent: int, connection: Connection, piece_bytes: int
    ) -> tuple[int, bool]:
        """Send what the client takes now; returns how far the answer is, and whether that is its end."""
        loop = asyncio.get_running_loop()
        ends = loop.time() + _TURN_S_MAX
        async for view in stream:
            for start in range(0, len(view), piece_bytes):
                piece = bytes(view[start : start + piece_bytes])  # a view would keep the block
                connection.write(piece)
                sent += len(piece)
                left_s = ends - loop.time()
                if left_s <= 0 and not self._turns.locked():
                    left_s = _TURN_S_MAX
                if left_s <= 0 or not await connection.drain_within(left_s):
                    await stream.restart(sent)
                    return sent, False
        return sent, True


async def _send_at_full_speed(stream: ByteStream, connection: Connection, *, is_long: bool) -> None:
    connection.limit_queue(WRITE_QUEUE_BYTES_MAX)
    # The kernel takes megabytes for a client that reads nothing, and further blocks would be read ahead for it.
    is_on_trial = is_long
    if is_on_trial:
        connection.limit_unsent(_UNSENT_FIRST_BYTES)
    async for view in stream:
        connection.write(view)
        await connection.drain()
        if is_on_trial:
            is_on_trial = False
            connection.limit_unsent(0)
    # The share is given back when the client has the rest, and not while it waits in the queue.
    connection.limit_queue(_PIECE_BYTES)
    await connection.drain()
