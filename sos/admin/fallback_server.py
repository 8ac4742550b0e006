"""Answers on a port while no node runs: its disk is full, or a volume is being converted.

This server runs in the supervisor, which has no event loop and must never block on a client. It
therefore does not use aiohttp: it sends a fixed response to the requests that have already arrived.
"""

from __future__ import annotations

import json
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from sos.net.tcp import defer_accept

WAITING_FIELD: Final = "waits_for_room"
HTTPS_FIELD: Final = "needs_https"
TLS_FIRST_BYTE: Final = b"\x16"  # the content type of a handshake record (RFC 8446 section 5.1)
REQUEST_BYTES_MAX: Final = 64 * 1024
_CLIENTS_MAX: Final = 64  # accepted in one call, and waiting between two calls
_HANDSHAKE_S_MAX: Final = 10.0
_DEFER_ACCEPT_S: Final = 5  # how long the kernel holds back a connection that has sent nothing


def _fixed_response(status: str, message: str, field: str) -> bytes:
    body = json.dumps({"error": message, field: True})
    return (
        f"HTTP/1.1 {status}\r\nContent-Type: application/json\r\n"
        f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n{body}"
    ).encode()


# The response to a plain request on a port with TLS.
USE_HTTPS: Final = _fixed_response(
    "400 Bad Request", "this port uses HTTPS: start the address with https://", HTTPS_FIELD
)


def waiting_for_space(message: str) -> Callable[[bytes], bytes]:
    """Return a responder that answers every request with 503 and ``message``."""
    return lambda _: _fixed_response("503 Service Unavailable", message, WAITING_FIELD)


class FallbackServer:
    """Answers each request with ``respond(request)``. Takes ownership of ``listener``."""

    def __init__(
        self,
        listener: socket.socket,
        respond: Callable[[bytes], bytes],
        tls: ssl.SSLContext | None = None,
    ) -> None:
        listener.setblocking(False)
        defer_accept(listener, _DEFER_ACCEPT_S)
        self._listener = listener
        self._tls = tls
        self._response = respond
        self._deadlines_s: dict[ssl.SSLSocket, float] = {}  # of TLS clients, oldest first

    def answer(self) -> None:
        """Answer the requests that have arrived. A TLS handshake advances by one round trip."""
        for _ in range(_CLIENTS_MAX):
            try:
                client, _ = self._listener.accept()
            except OSError:  # the backlog is empty; after any other error, the next call retries
                break
            with client, suppress(OSError):
                client.setblocking(False)
                if self._tls is None:
                    _respond(client, self._response)
                elif client.recv(1, socket.MSG_PEEK) != TLS_FIRST_BYTE:
                    _respond(client, lambda _: USE_HTTPS)
                else:
                    secured = self._tls.wrap_socket(
                        client, server_side=True, do_handshake_on_connect=False
                    )
                    self._deadlines_s[secured] = time.monotonic() + _HANDSHAKE_S_MAX
        for secured, deadline_s in list(self._deadlines_s.items()):
            may_wait = time.monotonic() < deadline_s and len(self._deadlines_s) <= _CLIENTS_MAX
            if self._advance(secured) or not may_wait:
                del self._deadlines_s[secured]
                secured.close()

    def close(self) -> None:
        for secured in self._deadlines_s:
            secured.close()
        self._listener.close()

    def _advance(self, client: ssl.SSLSocket) -> bool:
        """Continue the handshake, and answer if the request is there. Returns True when done."""
        try:
            client.do_handshake()
            _respond(client, self._response)
        except OSError as error:
            return not isinstance(error, ssl.SSLWantReadError | ssl.SSLWantWriteError)
        return True


def _respond(client: socket.socket, respond: Callable[[bytes], bytes]) -> None:
    # Closing a socket with unread data sends a reset, which would discard the response.
    client.send(respond(client.recv(REQUEST_BYTES_MAX)))
