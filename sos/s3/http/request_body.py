"""Receives a request body, removes its transfer coding, and applies backpressure to the socket."""

import asyncio
from copy import copy
from math import inf
from typing import Final, Protocol

from sos.base.limits import (
    BODY_IDLE_S_MAX,
    BODY_S_MAX,
    CLIENT_BYTES_S_MIN,
    CLIENT_SLOW_S_MAX,
    DRAIN_BYTES_MAX,
    KIB,
)
from sos.s3.http.parser import CONTINUE, TransferDecoder, WireError, WireHead

# The connection stops reading at this many queued bytes, until the handler sets its own limit.
QUEUE_BYTES_MAX: Final = 128 * KIB
# A slow client's bytes are passed on after this time, so that peers see the upload make progress.
GATHER_S_MAX: Final = 5.0
# A client that needs longer for a block is read piece by piece.
_ARRIVAL_S_MAX: Final = 0.25


class BodyTruncated(Exception):
    """The body ended early or has invalid framing. The client may still read a response."""


class ClientTimeout(Exception):
    """The client is too slow.

    It sent nothing for BODY_IDLE_S_MAX, sent too little for CLIENT_SLOW_S_MAX, or took longer than
    BODY_S_MAX in total.
    """


class ClientGone(Exception):
    """The connection is lost, so no response can be sent."""


class BodySource(Protocol):
    """The interface that a body needs from its connection."""

    loop: asyncio.AbstractEventLoop
    deadline: float | None

    def write(self, data: bytes) -> None: ...

    def body_consumed(self) -> None: ...

    def unread_bytes(self) -> int: ...

    async def wait_for_unread(self, count: int, timeout_s: float) -> None: ...

    def receive_into(self, space: memoryview) -> int: ...


class RequestBody:
    """One request's body without transfer coding, queued in the pieces in which it arrived."""

    __slots__ = (
        "_connection",
        "_continue_due",
        "_decoder",
        "_error",
        "_expires",
        "_gathers_until",
        "_has_missed_arrival",
        "_next",
        "_queue",
        "_queue_bytes_max",
        "_queued_bytes",
        "_remaining",
        "_slow_bytes",
        "_slow_s",
        "_waiter",
        "complete",
        "is_throttled",
        "received_bytes",
    )

    def __init__(self, head: WireHead, connection: BodySource, now: float) -> None:
        self._connection = connection
        self._decoder = TransferDecoder() if head.chunked else None
        self._remaining = head.content_length or 0
        self.complete = not (head.chunked or head.content_length)  # all bytes were received
        self.received_bytes = 0
        self.is_throttled = False  # if set, the socket is read only while a reader is waiting
        # An empty body needs its 100 Continue too. After a final response without one, botocore
        # misreads the next response on the connection.
        self._continue_due = head.expects_continue and (
            not self.complete or head.content_length == 0
        )
        # Two lists replace a deque, which takes 600 bytes even when empty. Thousands of bodies may
        # be waiting.
        self._queue: list[bytes] = []
        self._next: list[bytes] = []  # read before _queue; in reverse order
        self._queued_bytes = 0
        self._queue_bytes_max = QUEUE_BYTES_MAX
        self._error: Exception | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._gathers_until = 0.0  # until this time, only a full queue wakes the reader
        self._has_missed_arrival = False
        self._expires = now + BODY_S_MAX
        self._slow_s = 0.0  # time spent waiting for the client; _slow_bytes arrived in that time
        self._slow_bytes = 0

    @property
    def remaining_bytes(self) -> float:
        """The number of bytes still to be received, or infinity for an unfinished chunked body."""
        return inf if self._decoder is not None and not self.complete else self._remaining

    @property
    def cannot_be_drained(self) -> bool:
        """Whether the rest of the body is too large to discard, or may never arrive."""
        return self._continue_due or self._error is not None or self._remaining > DRAIN_BYTES_MAX

    @property
    def ends_connection(self) -> bool:
        """Whether a response must close the connection: bytes are unread, or a 100 is unsent."""
        return self._continue_due if self.complete else self.cannot_be_drained

    def feed(self, data: bytes) -> bytes:
        """Queue the bytes that belong to this body, and return the bytes that follow it."""
        self._continue_due = False  # a client that sends is not waiting for 100 Continue
        decoder = self._decoder
        rest = b""
        if decoder is not None:
            try:
                pieces, rest = decoder.feed(data)
            except WireError as error:
                self.fail(BodyTruncated(str(error)))
                return b""
            self._queue.extend(pieces)
            size_bytes = sum(map(len, pieces))
            self.complete = decoder.finished
        else:
            if len(data) > self._remaining:
                rest = data[self._remaining :]
                data = data[: self._remaining]
            self._queue.append(data)
            size_bytes = len(data)
            self._remaining -= size_bytes
            self.complete = not self._remaining
        self._queued_bytes += size_bytes
        self.received_bytes += size_bytes
        if self.complete or self.is_full or self._connection.loop.time() >= self._gathers_until:
            self._wake()
        return rest

    def fail(self, error: Exception) -> None:
        """End the body with ``error``. The reader first gets the pieces that are already queued."""
        if not self.complete and self._error is None:
            self._error = error
            self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    @property
    def is_full(self) -> bool:
        return self._queued_bytes >= (1 if self.is_throttled else self._queue_bytes_max)

    @property
    def has_room(self) -> bool:
        """Whether to resume reading the socket: a reader is waiting, or the queue is half empty."""
        if self._waiter is not None:
            return True
        return not self.is_throttled and self._queued_bytes < self._queue_bytes_max // 2

    @property
    def is_ready(self) -> bool:
        """Whether ``read`` would not wait."""
        return bool(self._next or self._queue) or self.complete or self._error is not None

    async def gather(self, bytes_max: int) -> None:
        """Wait until about ``bytes_max`` bytes are queued, the body ends, or the client is slow.

        Raises: ClientTimeout.
        """
        self._queue_bytes_max = bytes_max
        if self.is_full or self.complete or self._error is not None:
            return
        # Batch the wake-ups, so that thousands of trickling clients do not each run a task per
        # packet.
        self._gathers_until = self._connection.loop.time() + GATHER_S_MAX
        try:
            await self._wait()
        finally:
            self._gathers_until = 0.0

    async def read(self) -> bytes:
        """Return the next piece, or empty bytes at the end. Sends 100 Continue if it is due.

        Raises: BodyTruncated, ClientTimeout, ClientGone.
        """
        while not (self._next or self._queue):
            if self._error is not None:
                raise copy(self._error)  # a traceback on the stored error would form a cycle
            if self.complete:
                self._send_continue()
                return b""
            await self._wait()
        piece = self._pop()
        self._slow_bytes += len(piece)
        if not self.complete:
            self._connection.body_consumed()
        return piece

    def has_arrived(self, count: int) -> bool:
        """Return whether the queue and the socket together hold the body's next ``count`` bytes."""
        missing = count - self._queued_bytes
        if missing > self._remaining or self._decoder is not None or self._error is not None:
            return False
        return missing <= 0 or missing <= self._connection.unread_bytes()

    async def wait_for_arrival(self, count: int) -> bool:
        """Wait briefly for ``has_arrived`` without reading the socket, and return its result.

        A body waits in vain at most once. Bytes that never arrive as a whole, such as those of a
        short last block, are not waited for.
        """
        if self.has_arrived(count):
            return True
        missing = count - self._queued_bytes
        is_plain = self._decoder is None and self._error is None and not self.is_throttled
        if self._has_missed_arrival or missing > self._remaining or not is_plain:
            return False
        self._send_continue()
        await self._connection.wait_for_unread(missing, _ARRIVAL_S_MAX)
        self._has_missed_arrival = not self.has_arrived(count)
        return not self._has_missed_arrival

    def read_into(self, space: memoryview) -> int:
        """Fill ``space`` with bytes for which ``has_arrived`` is true, and return their count.

        The count is short if the connection fails, which the next ``read`` reports.
        """
        filled = 0
        while self._queued_bytes and filled < len(space):
            piece = self._pop()
            count = min(len(piece), len(space) - filled)
            space[filled : filled + count] = memoryview(piece)[:count]
            filled += count
            if count < len(piece):
                self._next.append(piece[count:])
                self._queued_bytes += len(piece) - count
        if filled < len(space):
            count = self._connection.receive_into(space[filled:])
            filled += count
            self.received_bytes += count
            self._remaining -= count
            self.complete = not self._remaining
            self._continue_due = False
        self._slow_bytes += filled
        return filled

    def _pop(self) -> bytes:
        if not self._next:
            self._next = self._queue[::-1]
            self._queue = []
        piece = self._next.pop()
        self._queued_bytes -= len(piece)
        return piece

    def _send_continue(self) -> None:
        if self._continue_due:
            self._continue_due = False
            self._connection.write(CONTINUE)

    async def _wait(self) -> None:
        self._send_continue()
        connection = self._connection
        loop = connection.loop
        self._waiter = loop.create_future()
        connection.body_consumed()
        began = loop.time()
        connection.deadline = min(max(began, self._gathers_until) + BODY_IDLE_S_MAX, self._expires)
        try:
            await self._waiter
        finally:
            self._waiter = None
            connection.deadline = None
        self._check_rate(loop.time() - began)

    def _check_rate(self, waited_s: float) -> None:
        """Raise ClientTimeout below the minimum rate. A trickle could otherwise last hours."""
        self._slow_s += waited_s
        if self._slow_s >= CLIENT_SLOW_S_MAX and not self.complete and self._error is None:
            if self._slow_bytes + self._queued_bytes < CLIENT_BYTES_S_MIN * self._slow_s:
                self.fail(ClientTimeout())
                raise ClientTimeout
            self._slow_s = 0.0
            self._slow_bytes = 0

    async def discard(self) -> bool:
        """Read and drop up to DRAIN_BYTES_MAX bytes. Return whether the body ended."""
        dropped = 0
        while dropped <= DRAIN_BYTES_MAX:
            try:
                piece = await self.read()
            except BodyTruncated, ClientTimeout, ClientGone:
                return False
            if not piece:
                return True
            dropped += len(piece)
        return False
