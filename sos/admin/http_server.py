"""Runs aiohttp on the admin port, with the limits that protect Raft's event loop.

The server shares its loop with Raft, and any client can reach it without a credential. It
therefore bounds request sizes, transfer times, the number of connections and the request rate.
No error may reach the loop's exception handler, because that handler stops the core process.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Collection
from contextlib import suppress
from operator import attrgetter
from typing import Final, cast

from aiohttp import HttpVersion10, HttpVersion11, web
from aiohttp.http_exceptions import LineTooLong

from sos.admin.messages import READ_METHODS, Request, RequestHandler, Response
from sos.base.limits import LISTEN_BACKLOG
from sos.base.telemetry import log
from sos.net.connection_limits import choose_evictions, connection_limit

_HEAD_BYTES_MAX: Final = 16 * 1024
_HEADERS_MAX: Final = 100
_BODY_BYTES_MAX: Final = 64 * 1024
# aiohttp limits each header, but not the total of the requests that it buffers. So a connection
# is closed after the response at which it has sent this much, and is never read past twice this.
_KEEP_ALIVE_BYTES_MAX: Final = 128 * 1024
_TRANSFER_S_MAX: Final = 10.0  # to receive a body, or to send a response
_IDLE_S_MAX: Final = 60.0  # to receive the head of the next request
_REQUEST_INTERVAL_S: Final = 0.004  # between any two requests, over all clients
_COALESCED_INTERVAL_S: Final = 0.02  # per path, because a status costs a Raft round trip
_CONNECTIONS_MAX: Final = 64
_DESCRIPTOR_SHARE: Final = 8  # connections take at most 1/8 of the process's file descriptors


class HttpServer:
    """Serves ``handler`` on a listening socket.

    Requests for the paths in ``immediate`` are exempt from the rate limit. Concurrent reads of a
    path in ``coalesced`` share one response, which is computed after all of them have arrived.
    """

    def __init__(
        self,
        handler: RequestHandler,
        *,
        listener: socket.socket,
        immediate: Collection[str] = (),
        coalesced: Collection[str] = (),
        request_interval_s: float = _REQUEST_INTERVAL_S,
        transfer_s_max: float = _TRANSFER_S_MAX,
    ) -> None:
        self._handler = handler
        self._listener = listener
        self._immediate = immediate
        self._transfer_s_max = transfer_s_max
        self._rate_limit = _RateLimit(request_interval_s)
        self._path_limits = {path: _RateLimit(_COALESCED_INTERVAL_S) for path in coalesced}
        self._next_shared: dict[str, asyncio.Task[Response]] = {}
        self._shared_tasks: set[asyncio.Task[Response]] = set()
        self._connections = _ConnectionTable()

    async def start(self) -> None:
        server = web.Server(self._handle)
        self._accepting = await asyncio.get_running_loop().create_server(
            lambda: _Connection(server, self._connections, self._transfer_s_max),
            sock=self._listener,
            backlog=LISTEN_BACKLOG,
        )

    async def close(self) -> None:
        """Stop listening and abort every connection."""
        self._accepting.close()
        tasks = [*self._connections.tasks(), *self._shared_tasks]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _handle(self, raw: web.BaseRequest) -> web.StreamResponse:
        connection = raw.protocol
        assert isinstance(connection, _Connection)
        if (status := _refusal_status(raw)) is not None:
            return _refusal(status)
        try:
            async with asyncio.timeout(self._transfer_s_max):
                body = await raw.read()
            request = Request(
                method=raw.method,
                path=raw.rel_url.raw_path or "/",
                headers={name.lower(): value for name, value in raw.headers.items()},
                body=body,
                client=connection.host,
            )
            response = await self._schedule(connection, request)
        except (ConnectionError, TimeoutError):
            connection.abort()  # the client has disconnected or is too slow
            return _refusal(408)
        except Exception:  # noqa: BLE001 - a bug in one request must not stop the core
            log.error("admin.request.bug", exc_info=True)
            connection.abort()  # without a response, the client treats the outcome as unknown
            return _refusal(500)
        self._connections.mark_served(connection)
        return _encode(response)

    async def _schedule(self, connection: _Connection, request: Request) -> Response:
        """Call the handler as soon as the rate limit allows."""
        is_read, path = request.method in READ_METHODS, request.path
        if is_read and path in self._path_limits:
            if path not in self._next_shared:
                task = self._next_shared[path] = asyncio.create_task(self._handle_shared(request))
                self._shared_tasks.add(task)
                task.add_done_callback(self._shared_tasks.discard)
            return await asyncio.shield(self._next_shared[path])
        if path in self._immediate:
            await asyncio.sleep(0)
        else:
            async with connection.host_lock:
                await self._rate_limit.wait()
        connection.is_mutating = not is_read
        try:
            return await self._handler(request)
        finally:
            connection.is_mutating = False

    async def _handle_shared(self, request: Request) -> Response:
        await self._path_limits[request.path].wait()
        await self._rate_limit.wait()
        del self._next_shared[request.path]  # a request that arrives later needs a newer response
        try:
            return await self._handler(request)
        except Exception:  # noqa: BLE001 - if no client is left, the error would stop the core
            log.error("admin.request.bug", exc_info=True)
            return Response(status=500, body=b"")


class _RateLimit:
    """Lets callers pass in order of arrival, at least ``interval_s`` apart."""

    def __init__(self, interval_s: float) -> None:
        self._interval_s = interval_s
        self._queue = asyncio.Lock()
        self._next_s = 0.0

    async def wait(self) -> None:
        loop = asyncio.get_running_loop()
        async with self._queue:
            await asyncio.sleep(self._next_s - loop.time())
            self._next_s = loop.time() + self._interval_s


class _ConnectionTable:
    """The open connections with their tasks, least recently served first."""

    def __init__(self) -> None:
        self._tasks: dict[_Connection, asyncio.Task[None]] = {}

    def add(self, connection: _Connection, task: asyncio.Task[None]) -> None:
        """Add a connection. At the limit, evict another, so that a flood cannot lock probes out."""
        for other in self._tasks:
            if other.host == connection.host:
                connection.host_lock = other.host_lock
                break
        self._tasks[connection] = task
        evictable = [other for other in self._tasks if not other.is_mutating]
        slots = connection_limit(_CONNECTIONS_MAX, share=_DESCRIPTOR_SHARE)
        slots = max(slots - (len(self._tasks) - len(evictable)), 0)
        for evicted in choose_evictions(evictable, attrgetter("host"), most=slots):
            self._tasks.pop(evicted).cancel()

    def mark_served(self, connection: _Connection) -> None:
        if connection in self._tasks:
            self._tasks[connection] = self._tasks.pop(connection)

    def remove(self, connection: _Connection) -> None:
        self._tasks.pop(connection, None)

    def tasks(self) -> list[asyncio.Task[None]]:
        return [*self._tasks.values()]


class _Connection(web.RequestHandler):
    """aiohttp's protocol for one connection, with limits, and without logging for invalid input."""

    def __init__(self, server: web.Server, table: _ConnectionTable, transfer_s_max: float) -> None:
        super().__init__(
            server,
            loop=asyncio.get_running_loop(),
            access_log=None,  # type: ignore[arg-type]
            keepalive_timeout=_IDLE_S_MAX,
            lingering_time=0,
            max_line_size=_HEAD_BYTES_MAX,
            max_field_size=_HEAD_BYTES_MAX,
            max_headers=_HEADERS_MAX,
            auto_decompress=False,
        )
        self.host = ""
        # All connections of a host share this lock, so each host has one request in the queue of
        # the rate limit and hosts are served in turn.
        self.host_lock = asyncio.Lock()
        # A request that may change something must get its response, so it prevents eviction.
        self.is_mutating = False
        self._table = table
        self._transfer_s_max = transfer_s_max
        self._received_bytes = 0
        self._awaits_response = False
        self._is_half_closed = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast(asyncio.Transport, transport)
        self._socket_transport = transport  # aiohttp clears its own reference when it closes
        transport.set_write_buffer_limits(0)  # so that a write waits for its last byte
        self.host = (transport.get_extra_info("peername") or ("",))[0]
        super().connection_made(transport)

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
        finally:
            self._table.remove(self)
            self.abort()

    def data_received(self, data: bytes) -> None:
        if not self._awaits_response:
            data = _with_host_header(data)
        allowed_bytes = max(2 * _KEEP_ALIVE_BYTES_MAX - self._received_bytes, 0)
        self._received_bytes += len(data)
        self._awaits_response |= bool(data)
        if len(data) > allowed_bytes:
            self._socket_transport.pause_reading()
        try:
            super().data_received(data[:allowed_bytes])
        except Exception:  # noqa: BLE001 - invalid input must not stop the core
            self.abort()

    def eof_received(self) -> bool:  # type: ignore[override]
        """Stay open for the response if the client has shut down only its sending side."""
        self._is_half_closed = True
        return self._awaits_response

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        """Send a response within the deadline. The second result is True if the client is gone."""
        self._awaits_response = False
        if self._is_half_closed or self._received_bytes > _KEEP_ALIVE_BYTES_MAX:
            resp.force_close()
        try:
            async with asyncio.timeout(self._transfer_s_max):
                return await super().finish_response(request, resp, start_time)
        except TimeoutError:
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
        return _refusal(431 if is_too_large else status)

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


def _refusal_status(raw: web.BaseRequest) -> int | None:
    """Return the status for a request that aiohttp accepts and the admin port does not."""
    fields = [name + value for name, value in raw.raw_headers]
    if len(raw.raw_path) + sum(map(len, fields)) > _HEAD_BYTES_MAX:
        return 431
    if raw.version not in (HttpVersion10, HttpVersion11):
        return 400
    if not raw.raw_path.lower().startswith(("/", "http://", "https://")):  # RFC 9112 3.2
        return 400
    if not raw.raw_path.isascii() or not all(field.isascii() for field in fields):
        return 400
    signed = [name.lower() for name in raw.headers if name.lower().startswith("x-sos-")]
    if any(len(raw.headers.getall(name)) > 1 for name in signed):
        return 400
    if "Transfer-Encoding" in raw.headers:
        return 411
    if (raw.content_length or 0) > _BODY_BYTES_MAX:
        return 413
    return None


def _refusal(status: int) -> web.Response:
    """Return an empty response after which the connection closes."""
    response = _encode(Response(status=status, body=b""))
    response.force_close()
    return response


def _encode(response: Response) -> web.Response:
    # aiohttp's default Server header would reveal the versions of Python and aiohttp.
    headers = {"Content-Type": response.content_type, "Server": "SOS"}
    if response.status == 503:
        headers["Retry-After"] = "1"
    return web.Response(status=response.status, body=response.body, headers=headers)
