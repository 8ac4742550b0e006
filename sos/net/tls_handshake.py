"""Accepts TLS connections, and limits their read size until a handler reads a body.

The event loop's own TLS reads 256 KiB at a time into buffers that never shrink, and it reads every
socket before any handler runs. In a burst of uploads, each connection would then hold 1 MiB before
the first request could be rejected.
"""

import asyncio
import socket
import ssl
import sys
from asyncio import sslproto
from collections.abc import Callable
from functools import partial
from typing import Final, cast

from sos.base.limits import BODY_S_MAX, HEADERS_S_MAX, KIB

_SMALL_READ_BYTES: Final = 8 * KIB  # enough for most heads, together with a small body
# A client without a certificate sends about 2 KiB. TLS would buffer up to 128 KiB, in two copies.
_HANDSHAKE_BYTES_MAX: Final = 16 * KIB


class StandardTls(sslproto.SSLProtocol):
    """The standard loop's TLS, which allocates ``max_size`` even for a silent client."""

    max_size = 16 * KIB


if sys.platform == "win32":
    SSLProtocol = StandardTls
else:
    from uvloop.loop import SSLProtocol  # type: ignore[attr-defined]


async def accept_tls(
    sock: socket.socket,
    context: ssl.SSLContext,
    protocol: asyncio.Protocol,
    wants_body: Callable[[], bool],
    on_read: Callable[[int], None],
    on_transport: Callable[[asyncio.Transport], None] = lambda _: None,
) -> None:
    """Run the server's handshake on ``sock``, like ``connect_accepted_socket`` with ``ssl``.

    ``on_read`` receives the size of each read during the handshake. Reads are small unless
    ``wants_body`` returns True. ``on_transport`` receives the transport below TLS.

    Raises: OSError, also for a TLS error or a handshake timeout.
    """
    loop = asyncio.get_running_loop()
    handshake = loop.create_future()
    tls = SSLProtocol(
        loop,
        protocol,
        context,
        handshake,
        server_side=True,
        ssl_handshake_timeout=int(HEADERS_S_MAX),
        # The default would drop the unsent end of a slow download 30 s after ``close``.
        # The connection has its own deadline for a client that stops reading.
        ssl_shutdown_timeout=BODY_S_MAX,
    )
    try:
        transport, _ = await loop.connect_accepted_socket(
            partial(_BoundedReader, tls, handshake, wants_body, on_read), sock
        )
    except BaseException:
        handshake.cancel()  # even if it has already failed, or the loop would log that error
        raise
    on_transport(transport)
    try:
        await handshake
    except BaseException:
        transport.abort()
        raise


class _BoundedReader(asyncio.BufferedProtocol):
    """Sits between the socket and TLS, and limits the size of each read and of the handshake."""

    __slots__ = ("_handshake", "_handshake_bytes", "_on_read", "_tls", "_transport", "_wants_body")

    def __init__(
        self,
        tls: asyncio.BufferedProtocol,
        handshake: asyncio.Future[None],
        wants_body: Callable[[], bool],
        on_read: Callable[[int], None],
    ) -> None:
        self._tls = tls
        self._handshake = handshake
        self._handshake_bytes = 0
        self._wants_body = wants_body
        self._on_read = on_read

    def get_buffer(self, sizehint: int) -> memoryview:
        buffer = memoryview(self._tls.get_buffer(sizehint))
        return buffer if self._wants_body() else buffer[:_SMALL_READ_BYTES]

    def buffer_updated(self, nbytes: int) -> None:
        self._tls.buffer_updated(nbytes)
        if not self._handshake.done():
            self._handshake_bytes += nbytes
            self._on_read(nbytes)
            if self._handshake_bytes > _HANDSHAKE_BYTES_MAX:
                self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._tls.connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._tls.connection_lost(exc)

    def eof_received(self) -> bool | None:
        return self._tls.eof_received()

    def pause_writing(self) -> None:
        self._tls.pause_writing()

    def resume_writing(self) -> None:
        self._tls.resume_writing()
