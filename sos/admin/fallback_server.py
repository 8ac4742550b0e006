"""Answers on a port while no node runs: its disk is full, or a volume is being converted.

This server runs in the supervisor, which has no event loop and must never block on a client. It
therefore does not use aiohttp: it sends a fixed response to the requests that have already arrived.
"""

import json
import socket
import ssl
import time
from collections.abc import Callable
from typing import Final

from sos.admin.operations.codes import Code
from sos.net.tcp import defer_accept

WAITING_FIELD: Final = "waits_for_room"
HTTPS_FIELD: Final = "needs_https"
CONVERTING_FIELD: Final = "is_converting"
TLS_FIRST_BYTE: Final = b"\x16"  # the content type of a handshake record (RFC 8446 section 5.1)
REQUEST_BYTES_MAX: Final = 64 * 1024
_CLIENTS_MAX: Final = 64  # accepted in one call, and waiting between two calls
_REQUEST_S_MAX: Final = 10.0  # including the TLS handshake
_DEFER_ACCEPT_S: Final = 5  # how long the kernel holds back a connection that has sent nothing


def _fixed_response(status: str, code: Code, message: str, field: str) -> bytes:
    body = json.dumps({"error": message, "code": code, field: True})
    return (
        f"HTTP/1.1 {status}\r\nContent-Type: application/json\r\n"
        f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n{body}"
    ).encode()


# The response to a plain request on a port with TLS.
USE_HTTPS: Final = _fixed_response(
    "400 Bad Request",
    Code.INVALID_REQUEST,
    "this port uses HTTPS: start the address with https://",
    HTTPS_FIELD,
)
CONVERTING: Final = _fixed_response(
    "503 Service Unavailable",
    Code.UNAVAILABLE,
    "SOS is converting or checking MinIO's volume, and serves once that has ended",
    CONVERTING_FIELD,
)


def waiting_for_space(message: str) -> Callable[[bytes], bytes]:
    """Return a responder that answers every request with 503 and ``message``."""
    return lambda _: _fixed_response(
        "503 Service Unavailable", Code.UNAVAILABLE, message, WAITING_FIELD
    )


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
        self._deadlines_s: dict[socket.socket, float] = {}  # of waiting clients, oldest first

    def answer(self) -> None:
        """Answer the requests that have arrived. A TLS handshake advances by one round trip."""
        for _ in range(_CLIENTS_MAX):
            try:
                client, _ = self._listener.accept()
            except OSError:  # the backlog is empty; after any other error, the next call retries
                break
            self._deadlines_s[client] = time.monotonic() + _REQUEST_S_MAX
        clients = self._deadlines_s
        self._deadlines_s = {}
        for index, (client, deadline_s) in enumerate(clients.items()):
            if (waiting := self._advance(client)) is None:
                continue
            if time.monotonic() < deadline_s and len(clients) - index <= _CLIENTS_MAX:
                self._deadlines_s[waiting] = deadline_s
            else:
                waiting.close()

    def close(self) -> None:
        for client in self._deadlines_s:
            client.close()
        self._listener.close()

    def _advance(self, client: socket.socket) -> socket.socket | None:
        """Answer and close, or return the socket on which the client has yet to send."""
        respond = self._response
        try:
            client.setblocking(False)
            if self._tls is not None and not isinstance(client, ssl.SSLSocket):
                if client.recv(1, socket.MSG_PEEK) == TLS_FIRST_BYTE:
                    client = self._tls.wrap_socket(
                        client, server_side=True, do_handshake_on_connect=False
                    )
                else:
                    respond = _ask_for_https
            if isinstance(client, ssl.SSLSocket):
                client.do_handshake()
            _respond(client, respond)
        except OSError as error:
            if isinstance(error, BlockingIOError | ssl.SSLWantReadError | ssl.SSLWantWriteError):
                return client
        client.close()
        return None


def _ask_for_https(_request: bytes) -> bytes:
    return USE_HTTPS


def _respond(client: socket.socket, respond: Callable[[bytes], bytes]) -> None:
    # Closing a socket with unread data sends a reset, which would discard the response.
    client.send(respond(client.recv(REQUEST_BYTES_MAX)))
