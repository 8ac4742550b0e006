"""What answers at the admin port while a node without processes waits for room (docs/decisions/0111).

Its supervisor has no loop, and must wait for no client: it answers those whose request is there already.
"""

from __future__ import annotations

import json
import socket
from contextlib import suppress
from typing import Final

WAITS_FIELD: Final = "waits_for_room"
_CLIENTS_MAX: Final = 64  # of one look
_REQUEST_BYTES_MAX: Final = 64 * 1024
_SILENT_S: Final = 5  # so long the kernel keeps a connection to itself that has sent nothing


class StandIn:
    """Answers every request with 503 and ``words``. Owns ``listener``."""

    def __init__(self, listener: socket.socket, words: str) -> None:
        listener.setblocking(False)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, _SILENT_S)
        self._listener = listener
        body = json.dumps({"error": words, WAITS_FIELD: True})
        self._answer = (
            "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\n"
            f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n{body}"
        ).encode()

    def answer(self) -> None:
        """Those who have asked since the last call."""
        for _ in range(_CLIENTS_MAX):
            try:
                client, _ = self._listener.accept()
            except OSError:  # nobody is left; else the next look tries again
                return
            with client, suppress(OSError):
                client.setblocking(False)
                client.recv(_REQUEST_BYTES_MAX)  # to close it unread would take the answer back
                client.send(self._answer)

    def close(self) -> None:
        self._listener.close()
