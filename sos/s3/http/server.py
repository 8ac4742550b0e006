"""The listening end of the S3 port: inherited sockets, TLS, deadlines, bounded connections, graceful drain."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from sos.base.limits import DRAIN_S_MAX, GIB, KIB, LISTEN_BACKLOG
from sos.base.telemetry import log
from sos.net.connection_limits import descriptors_max, places
from sos.net.listener import Listener
from sos.s3.errors import SlowDown
from sos.s3.http.connection import LINGER_S_MAX, Connection
from sos.s3.http.parser import render_head
from sos.s3.http.tls import accept_tls
from sos.s3.http.unauthenticated import Strangers
from sos.s3.protocol.xml import DECLARATION, element

if TYPE_CHECKING:
    import socket
    import ssl
    from collections.abc import Callable

    from sos.s3.http.connection import RequestHandler

_SWEEP_S: Final = 0.5  # deadlines are seconds: one timer for all connections instead of one each
_SWEPT_MAX: Final = 100  # at a time: thousands that came together also end together, and others have their turn between
_SWEPT_PAUSE_S: Final = 0.02
# Of the descriptors one in two: the others are for blobs and links to nodes.
_CLIENTS_SHARE: Final = 2
_CLIENTS_MAX: Final = 20_000  # an idle one costs 6 KiB, with TLS 48 to 600
_TLS_CLIENT_BYTES: Final = 128 * KIB  # with what is read before its request can be refused
_CLIENTS_MIN: Final = 16  # so few are not why memory is short
_REFUSED_MAX: Final = 16  # refusals under way; beyond that a newcomer is closed without a word
_LOG_S: Final = 10.0


class _Client(Connection):
    """Known to its server from the moment it is open: one whose TLS handshake fails never is.

    ``on_open`` may give a refusal, which takes its place.
    """

    __slots__ = ("_on_open", "_strangers", "handshake")

    def __init__(
        self,
        handler: RequestHandler,
        loop: asyncio.AbstractEventLoop,
        strangers: Strangers[_Client],
        on_open: Callable[[_Client], _Refusal | None],
        on_close: Callable[[Connection], None],
    ) -> None:
        super().__init__(handler, loop, on_close)
        self._strangers = strangers
        self._on_open = on_open
        self.handshake: asyncio.Task[None] | None = None  # while it is under way

    def data_received(self, data: bytes) -> None:
        super().data_received(data)
        self._strangers.note_received(self, len(data))

    def note_admitted(self) -> None:
        self._strangers.discard(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self._strangers.discard(self)
        super().connection_lost(exc)

    def abort(self) -> None:
        if self.handshake is not None:
            self.handshake.cancel()
        super().abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        refusal = self._on_open(self)
        if refusal is None:
            super().connection_made(transport)
        else:
            transport.set_protocol(refusal)
            refusal.connection_made(transport)


class _Refusal(asyncio.Protocol):
    """A newcomer for whom no descriptors or memory are left: 503, whatever it was going to ask."""

    def __init__(self, others: set[_Refusal]) -> None:
        self._others = others

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast("asyncio.Transport", transport)
        if len(self._others) >= _REFUSED_MAX:
            transport.abort()
            return
        self._others.add(self)
        transport.write(_crowded())
        if transport.can_write_eof():  # then let it read the answer before the rest is torn down
            transport.write_eof()
            asyncio.get_running_loop().call_later(LINGER_S_MAX, transport.close)
        else:
            transport.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self._others.discard(self)


def _crowded() -> bytes:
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
    """Accepts connections and hands their requests to ``handler`` until it is closed."""

    def __init__(
        self,
        handler: RequestHandler,
        *,
        is_memory_short: Callable[[], bool] = lambda: False,
        on_refused: Callable[[], None] = lambda: None,
        tls_bytes_max: int = GIB,
    ) -> None:
        """``tls_bytes_max``: for connections with TLS, should all begin a request in one moment; and for strangers."""
        self._tls_clients_max = tls_bytes_max // _TLS_CLIENT_BYTES
        self._on_refused = on_refused
        self._handler = handler
        self._is_memory_short = is_memory_short
        self._connections: set[Connection] = set()
        self._strangers: Strangers[_Client] = Strangers(tls_bytes_max, self._cut_off)
        self._refused: set[_Refusal] = set()
        self._refused_handshakes = 0
        self._crowded_logged_s = float("-inf")
        self._servers: list[asyncio.Server] = []
        self._tls_ports: list[tuple[Listener, socket.socket]] = []
        self._idle = asyncio.Event()
        self._idle.set()
        self._is_draining = False
        self._sweep_handle: asyncio.TimerHandle | None = None

    async def listen(self, listener: socket.socket, tls: ssl.SSLContext | None = None) -> None:
        """Serve a listening socket that somebody else bound."""
        loop = asyncio.get_running_loop()
        if tls is None:
            server = await loop.create_server(
                self._make_connection, sock=listener, backlog=LISTEN_BACKLOG
            )
            self._servers.append(server)
        else:  # the loop's own server tells of nobody before the handshake is over
            # One at a time: gateways that share the socket also share a burst.
            accepting = Listener(
                listener, partial(self._accept_tls, tls), name="s3", accepts_per_turn=1
            )
            accepting.start(loop)
            self._tls_ports.append((accepting, listener))
        if self._sweep_handle is None:
            self._sweep_handle = loop.call_later(_SWEEP_S, self._sweep)

    async def close(self, drain_s: float = DRAIN_S_MAX) -> None:
        """Accept nothing more, let requests under way be answered, cut off what is left after ``drain_s``."""
        for server in self._servers:
            server.close()
        for accepting, listener in self._tls_ports:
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
        tasks = [task for each in self._connections if (task := each.task) is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def connections(self) -> list[Connection]:
        """The connections that are open now."""
        return list(self._connections)

    async def _accept_tls(self, tls: ssl.SSLContext, sock: socket.socket) -> None:
        protocol = self._make_connection()
        try:
            if isinstance(protocol, _Client):
                await self._shake_hands(tls, sock, protocol)
            else:
                await self._refuse_tls(tls, sock, protocol)
        except OSError:  # also of TLS, and its deadline
            sock.close()

    async def _shake_hands(self, tls: ssl.SSLContext, sock: socket.socket, client: _Client) -> None:
        """Who is still silent holds a descriptor and memory, too."""
        client.handshake = asyncio.current_task()
        try:
            self._strangers.add_handshake(client, client.loop.time())
            on_read = partial(self._strangers.note_received, client)
            await accept_tls(sock, tls, client, client.wants_body, on_read)
        finally:
            # Cancelled, it refers to this frame: a cycle, in which the buffers of TLS would stay.
            client.handshake = None
            if client not in self._connections:
                self._strangers.discard(client)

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

    def _make_connection(self) -> _Client | _Refusal:
        """After an error in here uvloop would accept nobody ever again."""
        try:
            return self._admit()
        except (MemoryError, OSError):
            return _Refusal(self._refused)

    def _admit(self) -> _Client | _Refusal:
        count = len(self._connections) + self._strangers.handshakes
        if self._find_descriptor(count) and self._has_tls_place() and self._find_memory(count):
            loop = asyncio.get_running_loop()
            return _Client(self._handler, loop, self._strangers, self._remember, self._forget)
        self._on_refused()
        return _Refusal(self._refused)

    def _find_descriptor(self, connections: int) -> bool:
        """Whether one is left for a newcomer, if need be that of a stranger."""
        most = places(_CLIENTS_MAX, share=_CLIENTS_SHARE)
        if connections < most:
            return True
        now = asyncio.get_running_loop().time()
        if now - self._crowded_logged_s >= _LOG_S:
            self._crowded_logged_s = now
            log.warning("s3.crowded", connections=connections, descriptors_max=descriptors_max())
        if not self._strangers.are_many_of(most):
            return False
        self._strangers.end_oldest()
        return True

    def _find_memory(self, connections: int) -> bool:
        """Whether some is left for a newcomer, if need be that of a stranger."""
        if not self._lacks_memory(connections):
            return True
        if not self._strangers.hold_much():
            return False
        self._strangers.end_oldest()
        return True

    def _lacks_memory(self, connections: int) -> bool:
        # Asked also of few: the question collects garbage, if need be.
        return self._is_memory_short() and connections >= _CLIENTS_MIN

    def _is_tls_full(self) -> bool:
        """Handshakes do not count: they can begin no request, and a stranger would hold a place by saying nothing."""
        return bool(self._tls_ports) and len(self._connections) >= self._tls_clients_max

    def _has_tls_place(self) -> bool:
        """Nobody gives way for it before the handshake is over."""
        most = self._tls_clients_max
        return not self._is_tls_full() or self._strangers.are_many_connections_of(most)

    def _cut_off(self, stranger: _Client) -> None:
        self._connections.discard(stranger)  # it tells of its end only in the next turn
        stranger.abort()

    def _remember(self, client: _Client) -> _Refusal | None:
        # Others may have come since its handshake began.
        if not self._has_tls_place():
            self._on_refused()
            return _Refusal(self._refused)
        if self._is_tls_full():
            self._strangers.end_oldest_connection()
        self._connections.add(client)
        self._strangers.add_connection(client, client.loop.time())
        self._idle.clear()
        if self._is_draining:
            client.start_draining()
        return None

    def _forget(self, connection: Connection) -> None:
        self._connections.discard(connection)
        if not self._connections:
            self._idle.set()

    def _sweep(self) -> None:
        loop = asyncio.get_running_loop()
        self._sweep_handle = loop.call_later(_SWEEP_S, self._sweep)  # also if this one fails
        now = loop.time()
        late = [
            one for one in self._connections if one.deadline is not None and one.deadline <= now
        ]
        for connection in late[:_SWEPT_MAX]:
            connection.on_deadline(now)
        lacks_memory = self._lacks_memory(len(self._connections) + self._strangers.handshakes)
        if lacks_memory:  # no more until the next sweep: what they free shows only within a second
            self._strangers.end_stalled(now, most=_SWEPT_MAX)
        # TLS keeps the buffers of the largest body that came; a client whose pool lost a connection makes another one.
        is_short = lacks_memory or self._is_tls_full()
        resting = [one for one in self._connections if one.is_resting(now)] if is_short else []
        for connection in resting[:_SWEPT_MAX]:
            connection.abort()
        if max(len(late), len(resting)) > _SWEPT_MAX:
            self._sweep_handle.cancel()
            self._sweep_handle = loop.call_later(_SWEPT_PAUSE_S, self._sweep)
