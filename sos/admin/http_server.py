"""Runs aiohttp on the admin port, with the limits that protect Raft's event loop.

Any client can reach the port without a credential, and each API request costs the core time. The
server therefore bounds request sizes, transfer times, the number of connections and the request
rate. Console requests stay in this process, so they may be large and are not rate-limited.
"""

import asyncio
import socket
from collections.abc import Callable, Collection
from functools import partial
from typing import Final, Protocol

from aiohttp import HttpVersion10, HttpVersion11, web

from sos.admin.bulk.frames import PROTOCOL, SESSION_PATH
from sos.admin.bulk.relay import relay
from sos.admin.connection_table import ConnectionTable
from sos.admin.http_connection import (
    BROWSER_HEAD_BYTES_MAX,
    Connection,
    encode,
    refusal,
)
from sos.admin.messages import READ_METHODS, Request, RequestHandler, Response, error_response
from sos.admin.tls_acceptor import TlsAcceptor
from sos.base.limits import GIB, LISTEN_BACKLOG
from sos.base.reporting.telemetry import log
from sos.net.private_socket import PrivateAddress
from sos.net.tls import Certificate

_CONSOLE_PATH: Final = "/console/"
_HEAD_BYTES_MAX: Final = 16 * 1024
_BODY_BYTES_MAX: Final = 64 * 1024
_CONSOLE_BODY_BYTES_MAX: Final = 5 * GIB  # S3's limit for one request
_TRANSFER_S_MAX: Final = 10.0  # to receive a body, or to send a response
_STALL_S_MAX: Final = 60.0  # for a console client to send or take the next bytes
_REQUEST_INTERVAL_S: Final = 0.004  # between any two requests, over all clients
_COALESCED_INTERVAL_S: Final = 0.02  # per path, because a status costs a Raft round trip


class ConsoleApp(Protocol):
    """The web console, which reads its requests and writes its responses as streams."""

    async def handle(self, raw: web.BaseRequest) -> web.StreamResponse: ...

    async def close(self) -> None: ...


class HttpServer:
    """Serves ``handler`` on a listening socket.

    Requests for the paths in ``immediate`` are exempt from the rate limit. Concurrent reads of a
    path in ``coalesced`` share one response, which is computed after all of them have arrived.
    ``open_console`` is called at the first request for the console. If ``handler`` raises
    ConnectionError, the client gets no response. Bulk sessions that ``handler`` accepts are relayed
    to the gateways at ``bulk_socket``. With a ``certificate``, the port serves only HTTPS.
    """

    def __init__(
        self,
        handler: RequestHandler,
        *,
        listener: socket.socket,
        immediate: Collection[str] = (),
        coalesced: Collection[str] = (),
        needs_credential: Callable[[Request], bool] = lambda _: False,
        open_console: Callable[[], ConsoleApp] | None = None,
        bulk_socket: PrivateAddress | None = None,
        certificate: Certificate | None = None,
        request_interval_s: float = _REQUEST_INTERVAL_S,
        transfer_s_max: float = _TRANSFER_S_MAX,
        stall_s_max: float = _STALL_S_MAX,
    ) -> None:
        self._handler = handler
        self._listener = listener
        self._immediate = immediate
        self._needs_credential = needs_credential
        self._open_console = open_console
        self._bulk_socket = bulk_socket
        self._certificate = certificate
        self._accepting: list[asyncio.Server | TlsAcceptor] = []
        self._console: ConsoleApp | None = None
        self._console_lock = asyncio.Lock()  # the rate limit counts the console as one host
        self._stall_s_max = stall_s_max
        self._transfer_s_max = transfer_s_max
        self._rate_limit = _RateLimit(request_interval_s)
        self._path_limits = {path: _RateLimit(_COALESCED_INTERVAL_S) for path in coalesced}
        self._next_shared: dict[str, asyncio.Task[Response | None]] = {}
        self._shared_tasks: set[asyncio.Task[Response | None]] = set()
        self._connections = ConnectionTable()

    async def start(self) -> None:
        await self.listen(self._listener)

    async def listen(self, listener: socket.socket) -> None:
        """Serve one more listening socket."""
        server = web.Server(self._handle)
        connection = partial(Connection, server, self._connections, self._transfer_s_max)
        accepting: asyncio.Server | TlsAcceptor
        if self._certificate is None:
            accepting = await asyncio.get_running_loop().create_server(
                connection, sock=listener, backlog=LISTEN_BACKLOG
            )
        else:
            accepting = TlsAcceptor(
                listener, self._certificate, connection, handshake_s_max=self._transfer_s_max
            )
            accepting.start()
        self._accepting.append(accepting)

    async def close(self, drain_s: float = 0.0) -> None:
        """Stop listening, wait up to ``drain_s`` for responses, and abort every connection."""
        for accepting in self._accepting:
            if isinstance(accepting, TlsAcceptor):
                await accepting.close()
            else:
                accepting.close()
        if answering := self._connections.start_draining():
            await asyncio.wait(answering, timeout=drain_s)
        tasks = [*self._connections.tasks(), *self._shared_tasks]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if self._console is not None:
            await self._console.close()

    async def call(self, request: Request) -> Response:
        """Answer an API request that the console makes. Raises: ConnectionError."""
        if self._is_coalesced(request):
            return await self._share(request)
        await self._wait_for_turn(request, self._console_lock)
        return await self._handler(request)

    def mark_authenticated(self, raw: web.BaseRequest) -> None:
        """Protect a console request from eviction until its handler returns."""
        assert isinstance(raw.protocol, Connection)
        self._connections.protect_transfer(raw.protocol.slot)

    async def _handle(self, raw: web.BaseRequest) -> web.StreamResponse:
        connection = raw.protocol
        assert isinstance(connection, Connection)
        is_console = self._open_console is not None and _is_for_console(raw)
        if (status := _refusal_status(raw, is_console=is_console)) is not None:
            return refusal(status)
        serve = self._serve_console if is_console else self._serve_api
        try:
            response = await serve(connection, raw)
        except ConnectionError, TimeoutError:
            connection.abort()  # the client or the core has disconnected, or the client is too slow
            return refusal(408)
        except Exception:  # noqa: BLE001 - a bug must end only its own request
            log.error("admin.request.bug", exc_info=True)
            connection.abort()  # without a response, the client treats the outcome as unknown
            return refusal(500)
        self._connections.mark_served(connection.slot)
        return response

    async def _serve_console(
        self, connection: Connection, raw: web.BaseRequest
    ) -> web.StreamResponse:
        if raw.rel_url.raw_path == "/":
            return web.Response(status=302, headers={"Location": _CONSOLE_PATH, "Server": "SOS"})
        if self._console is None:
            assert self._open_console is not None
            self._console = self._open_console()
        with connection.streaming(raw, self._stall_s_max):
            response = await self._console.handle(raw)
        if not response.prepared:
            response.headers.setdefault("Server", "SOS")
        return response

    async def _serve_api(self, connection: Connection, raw: web.BaseRequest) -> web.StreamResponse:
        async with asyncio.timeout(self._transfer_s_max):
            body = await raw.read()
        tls = raw.get_extra_info("ssl_object")
        request = Request(
            method=raw.method,
            path=raw.rel_url.raw_path or "/",
            headers={name.lower(): value for name, value in raw.headers.items()},
            body=body,
            client=connection.slot.host,
            scheme="http" if tls is None else "https",
            tls_version="" if tls is None else str(tls.version()).removeprefix("TLSv"),
        )
        if self._is_coalesced(request):
            return encode(await self._share(request))
        await self._wait_for_turn(request, connection.slot.host_lock)
        connection.slot.is_protected = request.method not in READ_METHODS
        try:
            response = await self._handler(request)
        finally:
            connection.slot.is_protected = False
        if response.status == 200 and _opens_bulk_session(request):
            return await self._serve_bulk(connection, request)
        return encode(response)

    async def _serve_bulk(self, connection: Connection, request: Request) -> web.StreamResponse:
        """Relay a session that the core has authenticated. Raises: ConnectionError at its end."""
        assert self._bulk_socket is not None
        if connection.transport is None:
            raise ConnectionResetError("the client has disconnected")
        self._connections.protect_transfer(connection.slot)
        if not connection.slot.is_protected:
            return encode(error_response(503, "too many transfers are running on this node"))
        try:
            await relay(connection.transport, request, self._bulk_socket)
        except OSError as error:
            return encode(error_response(503, f"cannot reach a gateway: {error.strerror}"))
        finally:
            connection.slot.is_protected = False
        raise ConnectionResetError("the session has ended")

    async def _wait_for_turn(self, request: Request, host_lock: asyncio.Lock) -> None:
        if request.path in self._immediate:
            await asyncio.sleep(0)
        else:
            async with host_lock:
                await self._rate_limit.wait()

    def _is_coalesced(self, request: Request) -> bool:
        is_shared = request.method in READ_METHODS and request.path in self._path_limits
        return is_shared and not self._needs_credential(request)  # The core must see each one.

    async def _share(self, request: Request) -> Response:
        """Return the next response for the request's path. Raises: ConnectionError."""
        path = request.path
        if path not in self._next_shared:
            task = self._next_shared[path] = asyncio.create_task(self._handle_shared(request))
            self._shared_tasks.add(task)
            task.add_done_callback(self._shared_tasks.discard)
        response = await asyncio.shield(self._next_shared[path])
        if response is None:
            raise ConnectionResetError("the core did not answer")
        return response

    async def _handle_shared(self, request: Request) -> Response | None:
        await self._path_limits[request.path].wait()
        await self._rate_limit.wait()
        del self._next_shared[request.path]  # a request that arrives later needs a newer response
        try:
            return await self._handler(request)
        except ConnectionError:
            return None
        except Exception:  # noqa: BLE001 - no client may be left to receive the error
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


def _opens_bulk_session(request: Request) -> bool:
    is_session = (request.method, request.path) == ("POST", SESSION_PATH)
    return is_session and request.headers.get("upgrade") == PROTOCOL


def _is_for_console(raw: web.BaseRequest) -> bool:
    path = raw.rel_url.raw_path
    return f"{path}/".startswith(_CONSOLE_PATH) or (path == "/" and raw.method in READ_METHODS)


def _refusal_status(raw: web.BaseRequest, *, is_console: bool) -> int | None:
    """Return the status for a request that aiohttp accepts and the admin port does not."""
    fields = [name + value for name, value in raw.raw_headers]
    head_bytes_max = BROWSER_HEAD_BYTES_MAX if is_console else _HEAD_BYTES_MAX
    if len(raw.raw_path) + sum(map(len, fields)) > head_bytes_max:
        return 431
    if raw.version not in (HttpVersion10, HttpVersion11):
        return 400
    if not raw.raw_path.lower().startswith(("/", "http://", "https://")):  # RFC 9112 3.2
        return 400
    if not raw.raw_path.isascii() or not (is_console or all(field.isascii() for field in fields)):
        return 400
    signed = [name.lower() for name in raw.headers if name.lower().startswith("x-sos-")]
    if any(len(raw.headers.getall(name)) > 1 for name in signed):
        return 400
    if "Transfer-Encoding" in raw.headers:
        return 411
    if (raw.content_length or 0) > (_CONSOLE_BODY_BYTES_MAX if is_console else _BODY_BYTES_MAX):
        return 413
    return None
