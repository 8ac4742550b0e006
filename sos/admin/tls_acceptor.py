"""Accepts the connections of an admin port with HTTPS, and bounds their handshakes."""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from sos.admin.connection_table import slot_count
from sos.admin.fallback_server import REQUEST_BYTES_MAX, TLS_FIRST_BYTE, USE_HTTPS
from sos.admin.http_connection import Connection
from sos.net.connection_limits import choose_evictions
from sos.net.listener import Listener
from sos.net.tls import Certificate
from sos.net.tls_handshake import accept_tls

_ACCEPTS_PER_TURN: Final = 8  # A connection can be evicted only once its task has started.


class TlsAcceptor:
    """Hands each client to a new ``Connection`` after its handshake. Owns ``listener``.

    Unfinished handshakes have slots of their own, so they cannot evict an open connection. A plain
    HTTP request gets a response that names the right scheme.
    """

    def __init__(
        self,
        listener: socket.socket,
        certificate: Certificate,
        new_connection: Callable[[], Connection],
        *,
        handshake_s_max: float,
    ) -> None:
        self._socket = listener
        self._certificate = certificate
        self._new_connection = new_connection
        self._handshake_s_max = handshake_s_max
        self._listener = Listener(
            listener, self._accept, name="admin", accepts_per_turn=_ACCEPTS_PER_TURN
        )
        self._hosts: dict[asyncio.Task[None], str] = {}  # of unfinished handshakes, oldest first

    def start(self) -> None:
        """Accept clients, and reload the certificate when its files change."""
        self._watching = asyncio.create_task(self._certificate.watch())
        self._listener.start(asyncio.get_running_loop())

    async def close(self) -> None:
        self._watching.cancel()
        await self._listener.stop()
        await asyncio.wait([self._watching])
        self._socket.close()

    async def _accept(self, client: socket.socket) -> None:
        """Run the handshake under a timeout. At the limit, first evict other handshakes."""
        task = asyncio.current_task()
        assert task is not None
        try:
            self._hosts[task] = client.getpeername()[0]
            for evicted in choose_evictions(
                self._hosts, self._hosts.__getitem__, most=slot_count()
            ):
                del self._hosts[evicted]
                evicted.cancel()
            async with asyncio.timeout(self._handshake_s_max):
                await self._handshake(client)
        except OSError:  # Any client can cause a TLS error or a timeout, so neither is logged.
            client.close()
        finally:
            self._hosts.pop(task, None)

    async def _handshake(self, client: socket.socket) -> None:
        if await _first_byte(client) != TLS_FIRST_BYTE:
            await _refuse_plain(client)
            return
        context = await self._certificate.context()
        connection = self._new_connection()
        await accept_tls(
            client, context, connection, lambda: connection.slot.is_protected, lambda _: None
        )


async def _first_byte(client: socket.socket) -> bytes:
    """Wait for the first byte, and leave it in the socket. Raises: OSError."""
    loop = asyncio.get_running_loop()
    is_readable = asyncio.Event()
    loop.add_reader(client.fileno(), is_readable.set)
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(client.fileno())
    return client.recv(1, socket.MSG_PEEK)


async def _refuse_plain(client: socket.socket) -> None:
    with client, suppress(OSError):
        client.send(USE_HTTPS)
        client.shutdown(socket.SHUT_WR)
        # Closing a socket with unread data sends a reset, which would discard the response.
        unread_bytes = REQUEST_BYTES_MAX
        while unread_bytes and await _first_byte(client):
            unread_bytes -= len(client.recv(unread_bytes))
