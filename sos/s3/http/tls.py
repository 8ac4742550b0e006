"""TLS that takes little from its socket until somebody wants a body (docs/decisions/0110).

The loop's own reads 256 KiB at a look, into buffers that never shrink, and looks at every socket before any request has
its turn: each of a crowd of uploads held a megabyte before the first could be refused.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from uvloop.loop import SSLProtocol  # type: ignore[attr-defined]

from sos.base.limits import BODY_S_MAX, HEADERS_S_MAX, KIB

if TYPE_CHECKING:
    import socket
    import ssl
    from collections.abc import Callable

_SIP_BYTES: Final = 8 * KIB  # most heads, and small bodies with them
# A client sends 2 KiB, for it has no certificate; TLS would gather 128 of it, and keep them twice.
_HANDSHAKE_BYTES_MAX: Final = 16 * KIB


async def accept_tls(
    sock: socket.socket,
    context: ssl.SSLContext,
    protocol: asyncio.Protocol,
    wants_much: Callable[[], bool],
    on_read: Callable[[int], None],
) -> None:
    """As ``connect_accepted_socket`` with ``ssl``: until the handshake is over, of whose bytes ``on_read`` is told.

    Raises: OSError, also of TLS and its deadline.
    """
    loop = asyncio.get_running_loop()
    shaken = loop.create_future()
    tls = SSLProtocol(
        loop,
        protocol,
        context,
        shaken,
        server_side=True,
        ssl_handshake_timeout=HEADERS_S_MAX,
        # The default would drop the unsent end of a slow download 30 s after ``close``.
        # The connection has its own deadline for a client that stops reading.
        ssl_shutdown_timeout=BODY_S_MAX,
    )
    try:
        transport, _ = await loop.connect_accepted_socket(
            partial(_Sips, tls, shaken, wants_much, on_read), sock
        )
    except BaseException:
        shaken.cancel()  # also if it has failed already: else the loop logs that
        raise
    try:
        await shaken
    except BaseException:
        transport.abort()
        raise


class _Sips(asyncio.BufferedProtocol):
    """Between a socket and its TLS; changes only how much one look takes, and how much a handshake."""

    __slots__ = ("_handshake_bytes", "_on_read", "_shaken", "_tls", "_transport", "_wants_much")

    def __init__(
        self,
        tls: asyncio.BufferedProtocol,
        shaken: asyncio.Future[None],
        wants_much: Callable[[], bool],
        on_read: Callable[[int], None],
    ) -> None:
        self._tls = tls
        self._shaken = shaken
        self._handshake_bytes = 0
        self._wants_much = wants_much
        self._on_read = on_read

    def get_buffer(self, sizehint: int) -> memoryview:
        buffer = memoryview(self._tls.get_buffer(sizehint))
        return buffer if self._wants_much() else buffer[:_SIP_BYTES]

    def buffer_updated(self, nbytes: int) -> None:
        self._tls.buffer_updated(nbytes)
        if not self._shaken.done():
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
