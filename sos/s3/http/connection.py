"""One client connection: reads requests from the stream, runs the handler, and writes responses.

The connection guarantees the following:

- Requests are handled one at a time, in the order in which they were sent.
- A body is read only as fast as the handler consumes it.
- Every wait for the client has a deadline.
- A client that is still sending receives its response, because the server half-closes and reads
  briefly before it closes (RFC 9112, 9.6).
- A connection that stays open is always positioned at the start of the next request.
"""

import asyncio
import re
import socket
from collections.abc import Callable
from typing import Final, Protocol, cast

from sos.base.limits import HEADERS_S_MAX, KIB
from sos.net import tcp
from sos.s3.http.delivery import DeliveryPeriod, Progress
from sos.s3.http.parser import HEAD_BYTES_MAX, WireError, WireHead, cannot_be_head, parse_head
from sos.s3.http.request_body import BodyTruncated, ClientGone, ClientTimeout, RequestBody

# A load balancer must close an idle connection first, or it may send a request into a closing one.
# Some keep theirs for 600 s.
KEEP_ALIVE_S_MAX: Final = 620.0
LINGER_S_MAX: Final = 1.0  # time for the client to read the last response before the close
_IDLE_AFTER_S: Final = 2.0  # a connection in active use sends its next request sooner
WRITE_QUEUE_BYTES_MAX: Final = 512 * KIB  # half a block; sending it leaves time to read the next
_PENDING_BYTES_MAX: Final = 128 * KIB  # larger than any request head
_HELD_BYTES_MAX: Final = 20 * KIB  # a response with an inline body
_TLS_RECORD_BYTES: Final = 16 * KIB  # RFC 8446, 5.1
_TLS_AHEAD_BYTES: Final = 4 * KIB  # TLS reads ahead this much, plus one read, while paused
_BLANK_LINES: Final = re.compile(rb"(?:\r\n)++")  # ignored before a request (RFC 9112, 2.2)


def half_close(transport: asyncio.Transport) -> None:
    try:
        transport.write_eof()
    except OSError:  # The standard loop raises if the client has reset the connection.
        transport.abort()


class RequestHandler(Protocol):
    """Handles the requests of a connection. Neither method raises."""

    async def handle(self, head: WireHead, body: RequestBody, connection: Connection) -> None: ...

    def refuse(self, error: WireError | ClientTimeout, connection: Connection) -> None:
        """Write the error response for an invalid or timed-out head. The connection then closes."""
        ...


class Connection(asyncio.Protocol):
    """An HTTP/1.1 server connection. ``on_close`` is called once, after the connection is lost."""

    __slots__ = (
        "_below_tls",
        "_body",
        "_can_half_close",
        "_delivery",
        "_draining",
        "_eof",
        "_head_started",
        "_held",
        "_interrupt",
        "_is_body_wanted",
        "_lingering",
        "_lost",
        "_must_close",
        "_on_close",
        "_paused_reading",
        "_pending",
        "_scanned",
        "_task",
        "_transport",
        "_waiter",
        "_writable",
        "address",
        "deadline",
        "handler",
        "is_authenticated",
        "is_private",
        "loop",
        "scheme",
        "tls_version",
        "written_bytes",
    )

    def __init__(
        self,
        handler: RequestHandler,
        loop: asyncio.AbstractEventLoop,
        on_close: Callable[[Connection], None],
    ) -> None:
        self.handler = handler
        self.loop = loop
        self.deadline: float | None = None  # read by the server's sweep
        self.address = ""  # the peer's IP address; IPv4 also on a dual-stack socket
        self.is_authenticated = False  # a request was signed or allowed
        self.is_private = False  # on the node's Unix socket, whose peer is a trusted proxy
        self.scheme = "http"
        self.tls_version = ""  # as in "1.3"; empty without TLS
        self._below_tls: asyncio.Transport | None = None
        self.written_bytes = 0
        self._on_close = on_close
        self._transport: asyncio.Transport | None = None
        self._task: asyncio.Task[None] | None = None
        self._pending = bytearray()  # the next head, and any bytes pipelined after it
        self._scanned = 0  # this many bytes of _pending contain no end of a head
        self._head_started = False
        self._held = b""  # the bytes of ``write_soon`` that the transport does not have yet
        self._body: RequestBody | None = None
        self._is_body_wanted = False  # the handler has started to read the body
        self._waiter: asyncio.Future[None] | None = None  # set while waiting for a head
        self._writable: asyncio.Future[None] | None = None  # set while the client reads too slowly
        self._interrupt: asyncio.Future[None] | None = None  # set while waiting for events
        self._delivery: DeliveryPeriod | None = None  # set while the deadline is for sending
        self._can_half_close = False
        self._paused_reading = False
        self._eof = False
        self._lost = False
        self._lingering = False
        self._must_close = False
        self._draining = False

    # --- called by the transport ------------------------------------------------------------------
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast("asyncio.Transport", transport)  # uvloop's transport is not a subclass
        self._transport = transport
        if peer := transport.get_extra_info("peername"):
            self.address = str(peer[0]).removeprefix("::ffff:")
        if (tls := transport.get_extra_info("ssl_object")) is not None:
            self.scheme = "https"
            self.tls_version = str(tls.version()).removeprefix("TLSv")
        self._can_half_close = transport.can_write_eof()
        if hasattr(transport, "set_read_buffer_limits"):
            transport.set_read_buffer_limits(high=_TLS_AHEAD_BYTES, low=_TLS_AHEAD_BYTES // 2)
        self.limit_queue(WRITE_QUEUE_BYTES_MAX)
        self.deadline = self.loop.time() + KEEP_ALIVE_S_MAX
        self._task = self.loop.create_task(self._run())

    def data_received(self, data: bytes) -> None:
        if self._lingering:
            return
        body = self._body
        if body is not None and not body.complete:
            data = body.feed(data)
            if body.is_full:
                self._pause_reading()
            if not data:
                return
        self._pending += data
        if self._waiter is not None:
            if not self._head_started:
                self._head_started = True
                self.deadline = self.loop.time() + HEADERS_S_MAX
            if (
                self._head_end() >= 0
                or len(self._pending) > HEAD_BYTES_MAX
                or cannot_be_head(self._pending)
            ):
                self._wake()
                # With TLS, each byte read takes three times its size in memory, and the request may
                # still be rejected.
                if len(self._pending) >= _TLS_RECORD_BYTES and not self._can_half_close:
                    self._pause_reading()
        # This also applies directly after a head, because the event loop reads up to 8 MiB from one
        # socket before the handler runs.
        if len(self._pending) > _PENDING_BYTES_MAX:
            self._pause_reading()

    def eof_received(self) -> bool:
        self._eof = True
        self._interrupt_waiting()
        self._write_held()
        if self._body is not None:
            self._body.fail(BodyTruncated("the client ended the stream"))
        self._wake()
        # Stay half-open while a response is due. A TLS transport ignores the result and closes.
        return self._can_half_close and not self._lingering

    def connection_lost(self, exc: Exception | None) -> None:
        self._lost = True
        self._interrupt_waiting()
        if self._body is not None:
            self._body.fail(ClientGone())
        self._wake()
        self.resume_writing()
        self._on_close(self)
        if self._task is not None:
            self._task.add_done_callback(self._break_cycles)

    def _break_cycles(self, _: object) -> None:
        """Break the reference cycles with the body and the transport.

        Their buffers, about 1 MiB, would otherwise stay allocated until the cycle collector runs.
        """
        self._transport = self._below_tls = self._body = None

    def pause_writing(self) -> None:
        if self._writable is None:
            self._writable = self.loop.create_future()

    def resume_writing(self) -> None:
        if self._writable is not None:
            if not self._writable.done():
                self._writable.set_result(None)
            self._writable = None

    # --- called by the handler --------------------------------------------------------------------
    @property
    def is_lost(self) -> bool:
        return self._lost

    def note_authenticated(self) -> None:
        """Record that a request was signed or allowed. A subclass uses this to prevent eviction."""
        self.is_authenticated = True

    def start_waiting(self) -> asyncio.Future[None]:
        """Mark the request as waiting for events. The future is done when the wait must end."""
        interrupt = self._interrupt = self.loop.create_future()
        if self._eof or self._lost or self._draining:
            self._interrupt_waiting()
        return interrupt

    def stop_waiting(self) -> None:
        """End what ``start_waiting`` began."""
        self._interrupt = None

    def _interrupt_waiting(self) -> None:
        if self._interrupt is not None and not self._interrupt.done():
            self._interrupt.set_result(None)

    def close_after_response(self) -> None:
        """Make the next response the last one on this connection."""
        self._must_close = True

    def response_closes(self) -> bool:
        """Whether the response needs ``Connection: close``. Call it once, just before the head."""
        body = self._body
        if body is not None and body.ends_connection:
            self._must_close = True
        if self._draining or (self._eof and not self._pending):
            self._must_close = True
        return self._must_close

    def write(self, data: bytes | memoryview) -> None:
        """Queue bytes for the client. They are dropped if the connection is lost."""
        held = self._held
        self._held = b""
        self.written_bytes += len(data)
        if self._transport is None or self._lost:
            return
        if held:
            self._transport.writelines((held, data))
        else:
            self._transport.write(data)

    def write_soon(self, data: bytes) -> None:
        """Like ``write``, but hold a small response until the next iteration of the event loop.

        A write wakes a local client, which may preempt this process and evict its CPU caches. The
        requests that one barrier or commit releases are cheaper if all are answered before that.
        """
        if self._held or len(data) > _HELD_BYTES_MAX:
            self.write(data)
            return
        self.written_bytes += len(data)
        self._held = data
        self.loop.call_soon(self._write_held)

    def _write_held(self) -> None:
        data = self._held
        self._held = b""
        if data and self._transport is not None and not self._transport.is_closing():
            self._transport.write(data)

    async def drain(self) -> None:
        """Wait until the write buffer has room. Raises: ClientGone."""
        if self._writable is not None:
            assert self._transport is not None
            self._watch_delivery(self._transport, self.loop.time())
            try:
                await self._writable
            finally:
                self.deadline = self._delivery = None
        if self._lost:
            raise ClientGone

    def _watch_delivery(self, transport: asyncio.Transport, now: float) -> None:
        self._delivery = DeliveryPeriod(self._progress(transport))
        self.deadline = now + self._delivery.length_s

    def _progress(self, transport: asyncio.Transport) -> Progress:
        raw = transport.get_extra_info("socket")
        delivered_bytes = 0 if raw is None else tcp.acknowledged_bytes(raw)
        if delivered_bytes is None:  # Fall back to the bytes that the kernel has accepted.
            delivered_bytes = self.written_bytes - self._queued_bytes(transport)
        return Progress(delivered_bytes, transport.get_write_buffer_size())

    def _queued_bytes(self, transport: asyncio.Transport) -> int:
        below_bytes = 0 if self._below_tls is None else self._below_tls.get_write_buffer_size()
        return transport.get_write_buffer_size() + below_bytes

    async def drain_within(self, seconds: float) -> bool:
        """Like ``drain``, but return False if ``seconds`` pass first. Raises: ClientGone."""
        if self._writable is not None:
            await asyncio.wait((self._writable,), timeout=seconds)
        if self._lost:
            raise ClientGone
        return self._writable is None

    @property
    def is_writable(self) -> bool:
        """Whether ``drain`` would return at once."""
        return self._writable is None

    def limit_queue(self, bytes_max: int) -> None:
        """Make ``drain`` block above ``bytes_max`` buffered bytes, and resume at half of that."""
        if self._transport is not None and not self._lost:
            self._transport.set_write_buffer_limits(high=bytes_max, low=bytes_max // 2)

    def limit_unsent(self, bytes_max: int) -> None:
        """Limit the unsent bytes in the kernel. 0 restores the default, which may be megabytes."""
        raw = None if self._transport is None else self._transport.get_extra_info("socket")
        if raw is not None and not self._lost and not self.is_private:
            tcp.limit_unsent(raw, bytes_max)

    def abort(self) -> None:
        """Reset the connection, so that a partial response cannot pass as a complete one."""
        self._must_close = True
        self._write_held()
        if self._transport is not None:
            self._transport.abort()

    def body_consumed(self) -> None:
        """Called by the body when it may have room for more."""
        self._is_body_wanted = True
        if self._paused_reading and self._body is not None and self._body.has_room:
            self._resume_reading()

    def unread_bytes(self) -> int:
        """Return how many bytes ``receive_into`` can take now. With TLS it can take none."""
        raw = self._plain_socket()
        return 0 if raw is None else tcp.unread_bytes(raw)

    async def wait_for_unread(self, count: int, timeout_s: float) -> None:
        """Stop reading, and let ``count`` bytes collect in the kernel. The wait may end early."""
        if (raw := self._plain_socket()) is not None:
            self._pause_reading()
            await tcp.wait_for_unread(raw, count, timeout_s)

    def _plain_socket(self) -> socket.socket | None:
        transport = self._transport
        if transport is None or transport.is_closing() or self.tls_version:
            return None
        return cast("socket.socket | None", transport.get_extra_info("socket"))

    def receive_into(self, space: memoryview) -> int:
        """Read from the socket without the transport's copies, and return the count.

        The transport stays paused until a reader waits, so later bytes collect in the kernel too.
        """
        assert self._transport is not None
        self._pause_reading()
        try:
            return tcp.receive_into(self._transport.get_extra_info("socket"), space)
        except OSError:
            self.abort()
            return 0

    # --- called by the server ---------------------------------------------------------------------
    def set_below_tls(self, transport: asyncio.Transport) -> None:
        """Name the socket's transport, whose buffer a TLS transport does not report."""
        self._below_tls = transport

    def wants_body(self) -> bool:
        """Whether the next bytes belong to a body that the handler reads without throttling."""
        is_throttled = self._body is not None and self._body.is_throttled
        return self._is_body_wanted and self.is_reading_body and not is_throttled

    def on_deadline(self, now: float) -> None:
        """Handle an expired deadline: the client is too slow to send or to receive."""
        transport = self._transport
        if transport is not None and (self._writable is not None or transport.is_closing()):
            if self._delivery is not None and self._delivery.made_progress(
                self._progress(transport)
            ):
                self._watch_delivery(transport, now)
            else:
                self.abort()
            return
        self.deadline = None
        if self._body is not None and not self._body.complete and not self._lingering:
            self._body.fail(ClientTimeout())
        elif self._waiter is not None and self._head_started:
            self.handler.refuse(ClientTimeout(), self)
            self._close()
        else:
            self._close()

    def start_draining(self) -> None:
        """Accept no more requests. Close now if idle, and otherwise after the current response."""
        self._draining = True
        self._interrupt_waiting()
        if self._waiter is not None and not self._head_started:
            self._close()

    def is_idle(self, now: float) -> bool:
        """Whether the connection has waited a while for a request, and has no unsent bytes."""
        transport = self._transport
        deadline = self.deadline
        if transport is None or transport.is_closing() or deadline is None:
            return False
        if self._waiter is None or self._head_started:
            return False
        if now - (deadline - KEEP_ALIVE_S_MAX) < _IDLE_AFTER_S or self._queued_bytes(transport):
            return False
        raw = transport.get_extra_info("socket")
        return raw is not None and not tcp.has_unsent(raw)

    @property
    def is_reading_head(self) -> bool:
        """Whether part of a request head has arrived."""
        return self._waiter is not None and self._head_started

    @property
    def is_reading_body(self) -> bool:
        """Whether the body of the current request is still arriving."""
        return self._body is not None and not self._body.complete

    @property
    def task(self) -> asyncio.Task[None] | None:
        return self._task

    # --- the request loop -------------------------------------------------------------------------
    async def _run(self) -> None:
        try:
            while not (self._must_close or self._lost):
                head = await self._next_head()
                if head is None:
                    break
                body = RequestBody(head, self, self.loop.time())
                self._body = body
                self._is_body_wanted = False
                if not head.keep_alive:
                    self._must_close = True
                if body.complete:
                    pass
                elif self._pending:
                    self._feed_pending(body)
                elif self._eof:
                    body.fail(BodyTruncated("the client ended the stream"))
                await self.handler.handle(head, body, self)
                if not body.complete:
                    await self._finish_body(body)
                if not self._must_close:  # otherwise ``_end`` needs to know if the body is complete
                    self._body = None
                    del body  # free its unread bytes now, not at the next request
                    # Yield between pipelined requests. A rejected request never awaits, so a series
                    # of them would starve other connections.
                    if self._pending:
                        await asyncio.sleep(0)
        except WireError as error:
            self._must_close = True
            self.handler.refuse(error, self)
        finally:
            self._end()

    def _feed_pending(self, body: RequestBody) -> None:
        received = bytes(self._pending)
        self._pending.clear()
        rest = body.feed(received)
        self._pending += rest
        if self._eof:
            body.fail(BodyTruncated("the client ended the stream"))

    async def _next_head(self) -> WireHead | None:
        """Return the next request's head, or None if no request will follow. Raises: WireError."""
        self._head_started = bool(self._pending)
        end = self._head_end() if self._head_started else -1
        may_end = not self._eof and len(self._pending) <= HEAD_BYTES_MAX
        if end < 0 and may_end and not (self._head_started and cannot_be_head(self._pending)):
            wait_s = HEADERS_S_MAX if self._head_started else KEEP_ALIVE_S_MAX
            self.deadline = self.loop.time() + wait_s
            if self._paused_reading:
                self._resume_reading()
            self._waiter = self.loop.create_future()
            try:
                await self._waiter
            finally:
                self._waiter = None
                self.deadline = None
            end = self._head_end()
        if self._lost or self._must_close:
            return None
        if end < 0:
            if len(self._pending) > HEAD_BYTES_MAX:
                raise WireError("the request head is too large", too_large=True)
            if self._pending.strip(b"\r\n"):
                raise WireError("the request head is incomplete")
            return None
        if end > HEAD_BYTES_MAX:
            raise WireError("the request head is too large", too_large=True)
        head = bytes(self._pending[:end])
        del self._pending[: end + 4]
        self._scanned = 0
        return parse_head(head)

    def _head_end(self) -> int:
        """Return the offset of the CRLF CRLF that ends the next head, or -1."""
        pending = self._pending
        if (
            not self._scanned
            and pending.startswith(b"\r")
            and (blank := _BLANK_LINES.match(pending))
        ):
            del pending[: blank.end()]
        end = pending.find(b"\r\n\r\n", self._scanned)
        self._scanned = end if end >= 0 else max(len(pending) - 3, 0)
        return end

    async def _finish_body(self, body: RequestBody) -> None:
        """Discard the unread body to reach the next request, or mark the connection for closing."""
        if self._must_close or self._lost:
            return
        try:
            async with asyncio.timeout(LINGER_S_MAX):
                reached = await body.discard()
        except TimeoutError:
            reached = False
        if not reached:
            self._must_close = True

    def _end(self) -> None:
        """Close, or linger first when the client may still be sending (RFC 9112, 9.6)."""
        transport = self._transport
        if transport is None or self._lost:
            return
        self._write_held()
        busy = (self._body is not None and not self._body.complete) or bool(self._pending)
        if busy and not self._eof and self._can_half_close and not transport.is_closing():
            self._lingering = True
            self._pending.clear()
            self._resume_reading()
            half_close(transport)
            self.deadline = self.loop.time() + LINGER_S_MAX
        else:
            self._close_when_sent(transport)

    def _close(self) -> None:
        self._write_held()
        self._must_close = True
        self._wake()
        if self._transport is not None and (self._lingering or self._waiter is None):
            self._close_when_sent(self._transport)

    def _close_when_sent(self, transport: asyncio.Transport) -> None:
        """Close with a deadline, because a transport waits forever if the client never reads."""
        if not transport.is_closing():  # a second close makes TLS drop its unsent bytes
            transport.close()
        self._watch_delivery(transport, self.loop.time())

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def _pause_reading(self) -> None:
        if not self._paused_reading and self._transport is not None:
            self._paused_reading = True
            self._transport.pause_reading()

    def _resume_reading(self) -> None:
        transport = self._transport
        if self._paused_reading and transport is not None and not transport.is_closing():
            self._paused_reading = False
            transport.resume_reading()
