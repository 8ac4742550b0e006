"""The S3 port's server: accepts connections, enforces limits and deadlines, and drains on close."""

import asyncio
import socket
import ssl
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, cast

from sos.base.limits import DRAIN_S_MAX, FEED_WAITERS_MAX, GIB, KIB, LISTEN_BACKLOG
from sos.base.reporting.telemetry import log
from sos.base.timing.ticks import until_tick_s
from sos.host.resources import open_files_max
from sos.net.connection_limits import connection_limit
from sos.net.listener import Listener, adopt
from sos.net.tls_handshake import accept_tls
from sos.s3.errors import SlowDown
from sos.s3.http.connection import LINGER_S_MAX, Connection, RequestHandler, half_close
from sos.s3.http.parser import render_head
from sos.s3.http.unauthenticated import UnauthenticatedConnections
from sos.shared.xml_text import DECLARATION, element

# One timer checks the deadlines of all connections. That is precise enough, because they are
# seconds long.
_SWEEP_S: Final = 0.5
# The most connections closed in one sweep. Thousands that opened together also expire together, and
# other work must run between the batches.
_SWEPT_MAX: Final = 100
_SWEPT_PAUSE_S: Final = 0.02
# Clients get one in two file descriptors. The rest are for blobs and for connections to nodes.
_CLIENTS_SHARE: Final = 2
# The connection limit. An idle connection takes 6 KiB, or 48 to 600 KiB with TLS.
CLIENTS_MAX: Final = 20_000
_TLS_CLIENT_BYTES: Final = 128 * KIB  # includes what is read before a request can be rejected
# Below this many connections, a memory shortage refuses none: they cannot be its cause.
CLIENTS_MIN: Final = 16
_REFUSED_MAX: Final = 16  # concurrent 503 responses; further connections are just closed
_LOG_S: Final = 10.0
_DESCRIPTOR_SHARE: Final = 4  # Half of the descriptors that clients get.


class _Client(Connection):
    """A connection that registers with its server when it opens, which is after any TLS handshake.

    If ``on_open`` returns a refusal, that protocol takes over the transport.
    """

    __slots__ = ("_on_open", "_unauthenticated", "_waiting", "handshake")

    def __init__(
        self,
        handler: RequestHandler,
        loop: asyncio.AbstractEventLoop,
        unauthenticated: UnauthenticatedConnections[_Client],
        waiting: WaitingRequests,
        on_open: Callable[[_Client, asyncio.BaseTransport], _Refusal | None],
        on_close: Callable[[Connection], None],
    ) -> None:
        super().__init__(handler, loop, on_close)
        self._unauthenticated = unauthenticated
        self._waiting = waiting
        self._on_open = on_open
        self.handshake: asyncio.Task[None] | None = None  # set during the TLS handshake

    def data_received(self, data: bytes) -> None:
        super().data_received(data)
        if not self.is_authenticated:
            self._unauthenticated.note_received(self, len(data))

    def note_authenticated(self) -> None:
        super().note_authenticated()
        self._unauthenticated.discard(self)

    def start_waiting(self) -> asyncio.Future[None]:
        self._waiting.add()
        return super().start_waiting()

    def stop_waiting(self) -> None:
        self._waiting.remove()
        super().stop_waiting()

    def connection_lost(self, exc: Exception | None) -> None:
        self._unauthenticated.discard(self)
        super().connection_lost(exc)

    def abort(self) -> None:
        if self.handshake is not None:
            self.handshake.cancel()
        super().abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        refusal = self._on_open(self, transport)
        if refusal is None:
            super().connection_made(transport)
        else:
            transport.set_protocol(refusal)
            refusal.connection_made(transport)


class _Refusal(asyncio.Protocol):
    """Sends a 503 without reading the request, when no descriptors or memory are left."""

    def __init__(self, others: set[_Refusal]) -> None:
        self._others = others

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast("asyncio.Transport", transport)
        if len(self._others) >= _REFUSED_MAX:
            transport.abort()
            return
        self._others.add(self)
        transport.write(_overload_response())
        if transport.can_write_eof():  # half-close, so that the client can read the response
            half_close(transport)
            asyncio.get_running_loop().call_later(LINGER_S_MAX, transport.close)
        else:
            transport.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self._others.discard(self)


def _overload_response() -> bytes:
    error = SlowDown(message="Too many connections are open. Please try again later.")
    text = element("Code", error.code) + element("Message", error.message)
    body = f"{DECLARATION}<Error>{text}</Error>".encode()
    headers = [
        *error.headers,
        ("Content-Type", "application/xml"),
        ("Content-Length", str(len(body))),
        ("Connection", "close"),
    ]
    return render_head(error.status, headers) + body


class HttpServer:
    """Accepts connections and passes their requests to ``handler`` until it is closed."""

    def __init__(
        self,
        handler: RequestHandler,
        *,
        is_memory_short: Callable[[], bool] = lambda: False,
        on_refused: Callable[[], None] = lambda: None,
        tls_bytes_max: int = GIB,
        track: Callable[[int, int | None], None] | None = None,
    ) -> None:
        """Create a server that does not listen yet.

        ``tls_bytes_max`` is the memory budget of the TLS connections if all of them start a request
        at once. Unauthenticated connections have a budget of the same size. ``track`` receives a
        key and the descriptor when a TCP connection opens, and the key and None when it closes.
        """
        self._track = track
        self._tls_clients_max = tls_bytes_max // _TLS_CLIENT_BYTES
        self._on_refused = on_refused
        self._handler = handler
        self._is_memory_short = is_memory_short
        self._connections: set[Connection] = set()
        self._unauthenticated: UnauthenticatedConnections[_Client] = UnauthenticatedConnections(
            tls_bytes_max, self._evict
        )
        self.waiting = WaitingRequests()
        self._refused: set[_Refusal] = set()
        self._refused_handshakes = 0
        self._limit_logged_s = float("-inf")
        self._servers: list[asyncio.Server] = []
        self._listeners: list[tuple[Listener, socket.socket]] = []
        self._has_tls = False
        self._idle = asyncio.Event()
        self._idle.set()
        self._is_draining = False
        self._sweep_handle: asyncio.TimerHandle | None = None

    async def listen(
        self,
        listener: socket.socket,
        tls: ssl.SSLContext | None = None,
        may_accept: Callable[[], bool] | None = None,
        handler: RequestHandler | None = None,
    ) -> None:
        """Serve a listening socket that the caller has already bound, while ``may_accept``.

        A socket with its own ``handler`` still shares the server's limits.
        """
        handler = handler or self._handler
        loop = asyncio.get_running_loop()
        if tls is None and may_accept is not None:
            self._accept_from(
                listener, partial(self._accept_plain, handler, is_private=False), may_accept
            )
        elif tls is None:
            server = await loop.create_server(
                partial(self._make_connection, handler), sock=listener, backlog=LISTEN_BACKLOG
            )
            self._servers.append(server)
        else:  # the loop's own server hides a connection until its handshake is complete
            self._has_tls = True
            self._accept_from(listener, partial(self._accept_tls, handler, tls), may_accept)
        if self._sweep_handle is None:
            self._sweep_handle = loop.call_later(_SWEEP_S, self._sweep)

    def listen_privately(self, listener: socket.socket) -> None:
        """Also serve the node's private Unix socket, without TLS. Call ``listen`` first."""
        self._accept_from(listener, partial(self._accept_plain, self._handler, is_private=True))

    def _accept_from(
        self,
        listener: socket.socket,
        accept: Callable[[socket.socket], Coroutine[Any, Any, None]],
        may_accept: Callable[[], bool] | None = None,
    ) -> None:
        # Accept one at a time, so that a burst spreads over the gateways sharing the socket.
        accepting = Listener(listener, accept, name="s3", accepts_per_turn=1, may_accept=may_accept)
        accepting.start(asyncio.get_running_loop())
        self._listeners.append((accepting, listener))

    async def close(self, drain_s: float = DRAIN_S_MAX) -> None:
        """Stop accepting, wait up to ``drain_s`` for running requests, and abort the rest."""
        for server in self._servers:
            server.close()
        for accepting, listener in self._listeners:
            await accepting.stop()
            listener.close()
        self._is_draining = True
        for connection in list(self._connections):
            connection.start_draining()
        try:
            async with asyncio.timeout(drain_s):
                await self._idle.wait()
        except TimeoutError:
            for connection in list(self._connections):
                connection.abort()
        if self._sweep_handle is not None:
            self._sweep_handle.cancel()
        tasks = [task for connection in self._connections if (task := connection.task) is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def connections(self) -> list[Connection]:
        """The connections that are open now."""
        return list(self._connections)

    async def _accept_plain(
        self, handler: RequestHandler, sock: socket.socket, *, is_private: bool
    ) -> None:
        protocol = self._make_connection(handler)
        if isinstance(protocol, _Client):
            protocol.is_private = is_private
        try:
            await adopt(sock, protocol)
        except OSError:
            sock.close()

    async def _accept_tls(
        self, handler: RequestHandler, tls: ssl.SSLContext, sock: socket.socket
    ) -> None:
        protocol = self._make_connection(handler)
        try:
            if isinstance(protocol, _Client):
                await self._run_handshake(tls, sock, protocol)
            else:
                await self._refuse_tls(tls, sock, protocol)
        except OSError:  # includes TLS errors and the handshake timeout
            sock.close()

    async def _run_handshake(
        self, tls: ssl.SSLContext, sock: socket.socket, client: _Client
    ) -> None:
        """Run the TLS handshake.

        Even a silent client holds a descriptor and memory, so it counts towards the limits.
        """
        client.handshake = asyncio.current_task()
        try:
            self._unauthenticated.add_handshake(client, client.loop.time())
            on_read = partial(self._unauthenticated.note_received, client)
            await accept_tls(sock, tls, client, client.wants_body, on_read, client.set_below_tls)
        finally:
            # A cancelled task refers to this frame, and the cycle would keep the TLS buffers alive.
            client.handshake = None
            if client not in self._connections:
                self._unauthenticated.discard(client)

    async def _refuse_tls(
        self, tls: ssl.SSLContext, sock: socket.socket, refusal: _Refusal
    ) -> None:
        if self._refused_handshakes >= _REFUSED_MAX:
            sock.close()
            return
        self._refused_handshakes += 1
        try:
            await accept_tls(sock, tls, refusal, lambda: False, lambda _: None)
        finally:
            self._refused_handshakes -= 1

    def _make_connection(self, handler: RequestHandler) -> _Client | _Refusal:
        """Create the protocol for a new connection.

        This must not raise, or uvloop stops accepting.
        """
        try:
            return self._admit(handler)
        except MemoryError, OSError:
            return _Refusal(self._refused)

    def _admit(self, handler: RequestHandler) -> _Client | _Refusal:
        count = len(self._connections) + self._unauthenticated.handshakes
        if self._find_descriptor(count) and self._has_tls_slot() and self._find_memory(count):
            loop = asyncio.get_running_loop()
            return _Client(
                handler,
                loop,
                self._unauthenticated,
                self.waiting,
                self._register,
                self._unregister,
            )
        self._on_refused()
        return _Refusal(self._refused)

    def _find_descriptor(self, connections: int) -> bool:
        """Whether a descriptor is available. This may evict an unauthenticated connection."""
        most = connection_limit(CLIENTS_MAX, share=_CLIENTS_SHARE)
        if connections < most:
            return True
        now = asyncio.get_running_loop().time()
        if now - self._limit_logged_s >= _LOG_S:
            self._limit_logged_s = now
            log.warning("s3.crowded", connections=connections, descriptors_max=open_files_max())
        if not self._unauthenticated.exceed_share_of(most):
            return False
        self._unauthenticated.evict_oldest()
        return True

    def _find_memory(self, connections: int) -> bool:
        """Whether memory is available. May evict an unauthenticated connection to free some."""
        if not self._lacks_memory(connections):
            return True
        if not self._unauthenticated.exceed_memory_share():
            return False
        self._unauthenticated.evict_oldest()
        return True

    def _lacks_memory(self, connections: int) -> bool:
        # Call the memory check even with few connections, because it collects garbage when needed.
        return self._is_memory_short() and connections >= CLIENTS_MIN

    def _is_tls_full(self) -> bool:
        """Whether all TLS slots are taken.

        Handshakes do not count. They cannot start a request, and a silent client would hold a slot.
        Requests that wait for events have their own limit.
        """
        active = len(self._connections) - self.waiting.count
        return self._has_tls and active >= self._tls_clients_max

    def _has_tls_slot(self) -> bool:
        """Whether a TLS slot is free or can be freed. Eviction happens only after the handshake."""
        most = self._tls_clients_max
        return not self._is_tls_full() or self._unauthenticated.connections_exceed_share_of(most)

    def _evict(self, connection: _Client) -> None:
        # Remove the connection now, because its close callback runs only in the next loop
        # iteration.
        self._connections.discard(connection)
        connection.abort()

    def _register(self, client: _Client, transport: asyncio.BaseTransport) -> _Refusal | None:
        # Check again, because other connections may have opened during the handshake.
        if not self._has_tls_slot():
            self._on_refused()
            return _Refusal(self._refused)
        if self._is_tls_full():
            self._unauthenticated.evict_oldest_connection()
        self._connections.add(client)
        if self._track and not client.is_private and (raw := transport.get_extra_info("socket")):
            self._track(id(client), raw.fileno())
        self._unauthenticated.add_connection(client, client.loop.time())
        self._idle.clear()
        if self._is_draining:
            client.start_draining()
        return None

    def _unregister(self, connection: Connection) -> None:
        if self._track:
            self._track(id(connection), None)
        self._connections.discard(connection)
        if not self._connections:
            self._idle.set()

    def _sweep(self) -> None:
        loop = asyncio.get_running_loop()
        # Schedule the next sweep first, in case this one raises.
        self._sweep_handle = loop.call_later(until_tick_s(_SWEEP_S), self._sweep)
        now = loop.time()
        late = [
            connection
            for connection in self._connections
            if connection.deadline is not None and connection.deadline <= now
        ]
        for connection in late[:_SWEPT_MAX]:
            connection.on_deadline(now)
        lacks_memory = self._lacks_memory(len(self._connections) + self._unauthenticated.handshakes)
        # Evict only one batch per sweep, because freed memory takes up to a second to show.
        if lacks_memory:
            self._unauthenticated.evict_stalled(now, most=_SWEPT_MAX)
        # Close idle connections under pressure. TLS keeps buffers sized for the largest body so
        # far, and a client's pool simply reconnects.
        is_short = lacks_memory or self._is_tls_full()
        idle = (
            [connection for connection in self._connections if connection.is_idle(now)]
            if is_short
            else []
        )
        for connection in idle[:_SWEPT_MAX]:
            connection.abort()
        if max(len(late), len(idle)) > _SWEPT_MAX:
            self._sweep_handle.cancel()
            self._sweep_handle = loop.call_later(_SWEPT_PAUSE_S, self._sweep)


class WaitingRequests:
    """Limits the requests that wait for events, which hold a connection and do no work."""

    def __init__(self) -> None:
        self.count = 0

    def add(self) -> None:
        """Count another request. Raises: SlowDown at the limit."""
        if self.count >= connection_limit(FEED_WAITERS_MAX, share=_DESCRIPTOR_SHARE):
            raise SlowDown(
                message="Too many requests are waiting for events. Please try again later, or ask"
                " another node.",
                close=True,
            )
        self.count += 1

    def remove(self) -> None:
        self.count -= 1
