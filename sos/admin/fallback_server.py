"""Answers on the admin port while a node is stopped because its disk is full.

This server runs in the supervisor, which has no event loop and must never block on a client. It
therefore does not use aiohttp: it sends a fixed response to the requests that have already arrived.
"""

from __future__ import annotations

import json
import socket
from contextlib import suppress
from typing import Final

WAITING_FIELD: Final = "waits_for_room"
_CLIENTS_PER_CALL_MAX: Final = 64
_REQUEST_BYTES_MAX: Final = 64 * 1024
_DEFER_ACCEPT_S: Final = 5  # how long the kernel holds back a connection that has sent nothing


class FallbackServer:
    """Answers every request with 503 and ``message``. Takes ownership of ``listener``."""

    def __init__(self, listener: socket.socket, message: str) -> None:
        listener.setblocking(False)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, _DEFER_ACCEPT_S)
        self._listener = listener
        body = json.dumps({"error": message, WAITING_FIELD: True})
        self._response = (
            "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\n"
            f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n{body}"
        ).encode()

    def answer(self) -> None:
        """Answer the requests that have arrived since the last call."""
        for _ in range(_CLIENTS_PER_CALL_MAX):
            try:
                client, _ = self._listener.accept()
            except OSError:  # the backlog is empty; after any other error, the next call retries
                return
            with client, suppress(OSError):
                client.setblocking(False)
                # Closing a socket with unread data sends a reset, which would discard the response.
                client.recv(_REQUEST_BYTES_MAX)
                client.send(self._response)

    def close(self) -> None:
        self._listener.close()
