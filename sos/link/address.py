"""The address of the link socket, which works for a data directory path of any length."""

import os
import socket
from contextlib import suppress
from typing import Final, Protocol

from sos.host.filesystem.anchor import anchored
from sos.net.in_process import InProcessListener
from sos.net.private_socket import connect_now, descriptor_path, unix_socket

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


class InProcessAddress:
    """The link of a node in one process. It lasts as long as that process."""

    def __init__(self) -> None:
        self._listener = InProcessListener()

    def listen(self) -> socket.socket:
        """Return the listener, which has queued connections since the constructor ran."""
        return self._listener

    def connect(self) -> socket.socket:
        return self._listener.dial()

    def remove(self) -> None:
        """There is no socket file."""

    def close(self) -> None:
        """The server closes the listener."""


class LinkAddress:
    """DATA/link.sock, reached through a descriptor of DATA, as AF_UNIX allows only 107 bytes."""

    def __init__(self, directory: str) -> None:
        self._descriptor = os.open(anchored(os.path.join(directory, "")), os.O_RDONLY)

    @property
    def _path(self) -> str:
        return f"{descriptor_path(self._descriptor)}/{SOCKET_NAME}"

    def listen(self) -> socket.socket:
        """Return a listening socket with mode 0600, replacing the socket file of a dead core."""
        if os.path.lexists(self._path):
            os.unlink(self._path)
        listener = unix_socket()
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
        return connect_now(self._path)

    def remove(self) -> None:
        """Remove the socket file. After a crash it remains until the next ``listen``."""
        with suppress(OSError):
            os.unlink(self._path)

    def close(self) -> None:
        """Close the directory's descriptor."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1
