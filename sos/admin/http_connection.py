"""One connection of the admin port: aiohttp's protocol, with bounded buffers and deadlines.

aiohttp buffers pipelined requests without a total limit, waits forever for a client that does not
read, and logs invalid input. ``Connection`` overrides its hooks, which run in this order:

1. ``connection_made`` for a new client. aiohttp then runs ``start`` as the connection's task.
2. ``data_received`` for each piece of input. aiohttp parses it, and calls the server's handler for
   each request, or ``handle_error`` for invalid input.
3. ``finish_response`` for each response.
4. ``eof_received`` if the client stops sending, and ``connection_lost`` at the end.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final, cast

from aiohttp import web
from aiohttp.http_exceptions import LineTooLong

from sos.admin.connection_table import ConnectionTable, Slot
from sos.admin.messages import Response
from sos.base.reporting.telemetry import log

# A browser sends the cookies of every application on the host, whatever its port.
BROWSER_HEAD_BYTES_MAX: Final = 64 * 1024
_HEADERS_MAX: Final = 100
# aiohttp limits each header, but not the total of the requests that it buffers. So a connection
# is closed after the response at which it has sent this much, and is never read past twice this.
# The bodies of console requests do not count, because they are streamed.
_KEEP_ALIVE_BYTES_MAX: Final = 128 * 1024
_IDLE_S_MAX: Final = 60.0  # to receive the head of the next request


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
        self.slot = Slot()
        self._table = table
        self._transfer_s_max = transfer_s_max
        self._received_bytes = 0
        self._withheld = b""  # received beyond the limit, and not passed to aiohttp
        self._transfer_count = 0  # counts reads and completed writes
        self._is_browser = False  # the connection has carried a console request
        self._is_half_closed = False  # the client has shut down its sending side
        self._is_lost = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast(asyncio.Transport, transport)
        self._socket_transport = transport  # aiohttp clears its own reference when it closes
        self._is_tls = transport.get_extra_info("ssl_object") is not None
        # A write waits for its last byte. TLS pauses at its limit, and a socket above its limit.
        transport.set_write_buffer_limits(int(self._is_tls), 0)
        peer = transport.get_extra_info("peername") or ("",)
        self.slot.host = peer[0].removeprefix("::ffff:")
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
        self._table.add(self.slot, task)
        try:
            # aiohttp lets some errors escape, such as that for an invalid port in an absolute URL.
            with suppress(Exception):
                await super().start()
            if self._is_tls:  # The end of the last response may still be buffered below TLS.
                self._socket_transport.close()
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._is_lost.wait(), self._transfer_s_max)
        finally:
            self._table.remove(self.slot)
            self.abort()

    @contextmanager
    def streaming(self, request: web.BaseRequest, stall_s_max: float) -> Iterator[None]:
        """Allow a body of any size, and abort if the client makes no progress for a period."""
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def check(transfer_count: int, was_waiting: bool) -> None:
            """Abort if the server has waited for the client since the previous check."""
            nonlocal timer
            transport = self._socket_transport
            # While the server has paused reading, the missing input is not the client's fault.
            is_paused = not (transport.is_reading() or self._is_half_closed)
            awaits_body = not (is_paused or request.content.is_eof())
            is_waiting = awaits_body or transport.get_write_buffer_size() > 0
            if was_waiting and is_waiting and transfer_count == self._transfer_count:
                self.abort()
            else:
                timer = loop.call_later(stall_s_max, check, self._transfer_count, is_waiting)

        self._is_browser = True
        self._received_bytes -= request.content_length or 0  # A streamed body is not buffered.
        if self._withheld:
            self._socket_transport.resume_reading()
            self.data_received(b"")
        timer = loop.call_later(stall_s_max, check, self._transfer_count, True)
        try:
            yield
        finally:
            timer.cancel()
            self.slot.is_protected = False

    def data_received(self, data: bytes) -> None:
        """Pass input to aiohttp up to the connection's limit, and withhold the rest."""
        if not (self.slot.awaits_response or self._is_browser):
            data = _with_host_header(data)
        self.slot.awaits_response |= bool(data)
        self._transfer_count += bool(data)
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
        self._transfer_count += 1
        super().resume_writing()

    def eof_received(self) -> bool:  # type: ignore[override]
        """Stay open for the response if the client has shut down only its sending side.

        A browser never does that, so its end of input cancels the transfer. The event loop's TLS
        cannot stay half open.
        """
        self._is_half_closed = True
        return self.slot.awaits_response and not (self._is_browser or self._is_tls)

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        """Send a response within the deadline. The second result is True if the client is gone."""
        self.slot.awaits_response = False
        if (
            self._is_half_closed
            or self.slot.is_draining
            or self._received_bytes > _KEEP_ALIVE_BYTES_MAX
        ):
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
