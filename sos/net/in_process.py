"""Connections between the components of one process. They have no address that others can dial."""

import errno
import socket
from collections import deque
from typing import Final

_WAITING_MAX: Final = 128  # Each waiting connection takes a byte of a socket's buffer.


def private_pair() -> tuple[socket.socket, socket.socket]:
    """Return two non-blocking sockets that are connected to each other. Raises: OSError."""
    first, second = socket.socketpair()
    try:
        for end in (first, second):
            end.setblocking(False)
            if end.family in (socket.AF_INET, socket.AF_INET6):  # Windows uses loopback.
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    except OSError:
        first.close()
        second.close()
        raise
    return first, second


class InProcessListener(socket.socket):
    """A listener that only ``dial`` reaches. Serve it with ``sos.net.listener.Listener``.

    Like a listening socket, it is readable while a connection waits to be accepted.
    """

    def __init__(self) -> None:
        readable, self._wake = private_pair()
        super().__init__(readable.family, readable.type, readable.proto, readable.detach())
        self.setblocking(False)
        self._waiting: deque[socket.socket] = deque()

    def dial(self) -> socket.socket:
        """Connect without waiting. Raises: OSError, also if the backlog is full."""
        if self._wake.fileno() < 0 or len(self._waiting) >= _WAITING_MAX:
            raise OSError(errno.ECONNREFUSED, "Connection refused")
        client, server = private_pair()
        self._wake.send(b"\0")
        self._waiting.append(server)
        return client

    def accept(self) -> tuple[socket.socket, str]:
        self.recv(1)
        return self._waiting.popleft(), ""

    def close(self) -> None:
        for sock in (self._wake, *self._waiting):
            sock.close()
        super().close()
