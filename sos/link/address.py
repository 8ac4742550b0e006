"""The address of the link socket, which works for a data directory path of any length."""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from typing import Final, Protocol

from sos.host.anchor import anchored

SOCKET_NAME: Final = "link.sock"


class Address(Protocol):
    """Where a core listens for the gateways of its node."""

    def listen(self) -> socket.socket: ...

    def connect(self) -> socket.socket:
        """Return a connected socket. Raises: OSError if no core is listening."""
        ...

    def remove(self) -> None:
        """Remove the address after the listener has closed."""
        ...

    def close(self) -> None: ...


class LinkAddress:
    """DATA/link.sock, reached through a descriptor of DATA because AF_UNIX allows only 107
    bytes.
    """

    def __init__(self, directory: str) -> None:
        self._descriptor = os.open(anchored(directory), os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)

    @property
    def _path(self) -> str:
        return f"/proc/self/fd/{self._descriptor}/{SOCKET_NAME}"

    def listen(self) -> socket.socket:
        """Return a listening socket with mode 0600, replacing the socket file of a dead core."""
        if os.path.lexists(self._path):
            os.unlink(self._path)
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        mask = os.umask(0o177)
        try:
            listener.bind(self._path)
        finally:
            os.umask(mask)
        listener.listen(64)
        listener.setblocking(False)
        return listener

    def connect(self) -> socket.socket:
        """Return a connected socket. Raises: OSError if no core is listening."""
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            connection.setblocking(False)
            connection.connect(self._path)
        except OSError:
            connection.close()
            raise
        return connection

    def remove(self) -> None:
        """Remove the socket file. After a crash it remains until the next ``listen``."""
        with suppress(OSError):
            os.unlink(self._path)

    def close(self) -> None:
        """Close the directory's descriptor."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1
