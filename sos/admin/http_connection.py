"""The connections of the admin port: their number, their buffers and their deadlines."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from operator import attrgetter
from typing import Final, cast

from aiohttp import web
from aiohttp.http_exceptions import LineTooLong

from sos.admin.messages import Response
from sos.base.reporting.telemetry import log
from sos.net.connection_limits import choose_evictions, connection_limit

# A browser sends the cookies of every application on the host, whatever its port.
BROWSER_HEAD_BYTES_MAX: Final = 64 * 1024
_HEADERS_MAX: Final = 100
# aiohttp limits each header, but not the total of the requests that it buffers. So a connection
# is closed after the response at which it has sent this much, and is never read past twice this.
# The bodies of console requests do not count, because they are streamed.
_KEEP_ALIVE_BYTES_MAX: Final = 128 * 1024
_IDLE_S_MAX: Final = 60.0  # to receive the head of the next request
_CONNECTIONS_MAX: Final = 64
_DESCRIPTOR_SHARE: Final = 8  # connections take at most 1/8 of the process's file descriptors


class ConnectionTable:
    """The open connections with their tasks, least recently served first."""

    def __init__(self) -> None:
        self._tasks: dict[Connection, asyncio.Task[None]] = {}

    def add(self, connection: Connection, task: asyncio.Task[None]) -> None:
        """Add a connection. At the limit, evict another, so that a flood cannot lock probes out."""
        for other in self._tasks:
            if other.host == connection.host:
                connection.host_lock = other.host_lock
                break
        self._tasks[connection] = task
        evictable = [other for other in self._tasks if not other.is_protected]
        slots = max(slot_count() - (len(self._tasks) - len(evictable)), 0)
        for evicted in choose_evictions(evictable, attrgetter("host"), most=slots):
            self._tasks.pop(evicted).cancel()

    def protect_transfer(self, connection: Connection) -> None:
        """Exempt a transfer from eviction, unless half of the slots are exempt already."""
        if sum(other.is_protected for other in self._tasks) < slot_count() // 2:
            connection.is_protected = True

    def mark_served(self, connection: Connection) -> None:
        if connection in self._tasks:
            self._tasks[connection] = self._tasks.pop(connection)

    def remove(self, connection: Connection) -> None:
        self._tasks.pop(connection, None)

    def tasks(self) -> list[asyncio.Task[None]]:
        return [*self._tasks.values()]

    def start_draining(self) -> list[asyncio.Task[None]]:
        """Close each connection after its response, and return the tasks that owe a response."""
        for connection in self._tasks:
            connection.is_draining = True
        return [task for connection, task in self._tasks.items() if connection.awaits_response]


def slot_count() -> int:
    """The limit for open connections, and also for unfinished TLS handshakes."""
    return connection_limit(_CONNECTIONS_MAX, share=_DESCRIPTOR_SHARE)


class Connection(web.RequestHandler):
    """aiohttp's protocol for one connection, with limits, and without logging for invalid input."""

    def __init__(self, server: web.Server, table: ConnectionTable, transfer_s_max: float) -> None:
        super().__init__(
            server,
            loop=asyncio.get_running_loop(),
            access_log=None,  # type: ignore[arg-type]
            keepalive_timeout=_IDLE_S_MAX,
            lingering_time=0,
            max_line_size=BROWSER_HEAD_BYTES_MAX,
            max_field_size=BROWSER_HEAD_BYTES_MAX,
            max_headers=_HEADERS_MAX,
            auto_decompress=False,
        )
        self.host = ""
        # All connections of a host share this lock, so each host has one request in the queue of
        # the rate limit and hosts are served in turn.
        self.host_lock = asyncio.Lock()
        # Prevents eviction during a request that may change something, which must get its
        # response, and during a transfer of a signed-in user.
        self.is_protected = False
        self.is_draining = False
        self._table = table
        self._transfer_s_max = transfer_s_max
        self._received_bytes = 0
        self._withheld = b""  # received beyond the limit, and not passed to aiohttp
        self._progress = 0  # counts reads and completed writes
        self._is_browser = False  # the connection has carried a console request
        self.awaits_response = False
        self._is_half_closed = False
        self._is_lost = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast(asyncio.Transport, transport)
        self._socket_transport = transport  # aiohttp clears its own reference when it closes
        self._is_tls = transport.get_extra_info("ssl_object") is not None
        # A write waits for its last byte. TLS pauses at its limit, and a socket above its limit.
        transport.set_write_buffer_limits(int(self._is_tls), 0)
        self.host = (transport.get_extra_info("peername") or ("",))[0].removeprefix("::ffff:")
        super().connection_made(transport)

    def connection_lost(self, exc: BaseException | None) -> None:
        self._is_lost.set()
        super().connection_lost(exc)

    def abort(self) -> None:
        """Close at once. A normal close would wait forever for a client that does not read."""
        self._socket_transport.abort()

    async def start(self) -> None:
        """Serve the connection. It keeps its slot until its last handler has returned."""
        task = asyncio.current_task()
        assert task is not None
        self._table.add(self, task)
        try:
            # aiohttp lets some errors escape, such as that for an invalid port in an absolute URL.
            with suppress(Exception):
                await super().start()
            if self._is_tls:  # The end of the last response may still be buffered below TLS.
                self._socket_transport.close()
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._is_lost.wait(), self._transfer_s_max)
        finally:
            self._table.remove(self)
            self.abort()

    @contextmanager
    def streaming(self, request: web.BaseRequest, stall_s_max: float) -> Iterator[None]:
        """Allow a body of any size, and abort if the client makes no progress for a period."""
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def check(progress: int, was_waiting: bool) -> None:
            nonlocal timer
            transport = self._socket_transport
            is_paused = not (transport.is_reading() or self._is_half_closed)
            awaits_body = not (is_paused or request.content.is_eof())
            is_waiting = awaits_body or transport.get_write_buffer_size() > 0
            if was_waiting and is_waiting and progress == self._progress:
                self.abort()
            else:
                timer = loop.call_later(stall_s_max, check, self._progress, is_waiting)

        self._is_browser = True
        self._received_bytes -= request.content_length or 0
        if self._withheld:
            self._socket_transport.resume_reading()
            self.data_received(b"")
        timer = loop.call_later(stall_s_max, check, self._progress, True)
        try:
            yield
        finally:
            timer.cancel()
            self.is_protected = False

    def data_received(self, data: bytes) -> None:
        if not (self.awaits_response or self._is_browser):
            data = _with_host_header(data)
        self.awaits_response |= bool(data)
        self._progress += bool(data)
        data = self._withheld + data
        allowed_bytes = max(2 * _KEEP_ALIVE_BYTES_MAX - self._received_bytes, 0)
        self._withheld = data[allowed_bytes:]
        data = data[:allowed_bytes]
        self._received_bytes += len(data)
        if self._withheld:
            self._socket_transport.pause_reading()
        try:
            super().data_received(data)
        except Exception:  # noqa: BLE001 - invalid input must end only its own connection
            self.abort()

    def resume_writing(self) -> None:
        self._progress += 1
        super().resume_writing()

    def eof_received(self) -> bool:  # type: ignore[override]
        """Stay open for the response if the client has shut down only its sending side.

        A browser never does that, so its end of input cancels the transfer. The event loop's TLS
        cannot stay half open.
        """
        self._is_half_closed = True
        return self.awaits_response and not (self._is_browser or self._is_tls)

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        """Send a response within the deadline. The second result is True if the client is gone."""
        self.awaits_response = False
        if self._is_half_closed or self.is_draining or self._received_bytes > _KEEP_ALIVE_BYTES_MAX:
            resp.force_close()
        try:
            async with asyncio.timeout(self._transfer_s_max):
                resp, is_gone = await super().finish_response(request, resp, start_time)
                # A browser reads the response only after it has sent its whole body.
                while self._is_browser and not is_gone and await request.content.readany():
                    pass
                return resp, is_gone
        except TimeoutError, ConnectionError:
            return resp, True

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Refuse input that the parser has rejected. aiohttp would log a traceback and echo it."""
        is_too_large = isinstance(exc, LineTooLong) or "Too many headers" in (message or "")
        return refusal(431 if is_too_large else status)

    def log_exception(self, *args: object, **kwargs: object) -> None:
        log.error("admin.request.bug", exc_info=True)


def _with_host_header(data: bytes) -> bytes:
    """Add ``Host`` to a complete HTTP/1.1 read request that has none, which aiohttp would refuse.

    Health checks of load balancers and shell scripts often omit it.
    """
    request_line, _, rest = data.partition(b"\r\n")
    is_read = request_line.startswith((b"GET ", b"HEAD ")) and request_line.endswith(b" HTTP/1.1")
    if is_read and data.endswith(b"\r\n\r\n") and b"\r\nhost:" not in data.lower():
        return request_line + b"\r\nHost: localhost\r\n" + rest
    return data


def refusal(status: int) -> web.Response:
    """Return an empty response after which the connection closes."""
    response = encode(Response(status=status, body=b""))
    response.force_close()
    return response


def encode(response: Response) -> web.Response:
    # aiohttp's default Server header would reveal the versions of Python and aiohttp.
    headers = {"Content-Type": response.content_type, "Server": "SOS"}
    if response.status == 503:
        headers["Retry-After"] = "1"
    elif response.status == 401:
        headers["WWW-Authenticate"] = 'Bearer realm="SOS"'
    return web.Response(status=response.status, body=response.body, headers=headers)
