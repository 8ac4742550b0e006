"""The private Unix sockets that the drives of one store use in place of each other's TCP ports.

A drive's supervisor opens each socket as ``private_socket`` describes, and publishes its process id
and the descriptor of the address in a memory file that all drives inherit. The others connect
through ``/proc/PID/fd``, which Linux closes to other users.

Both ends check the other's user id and run the same TLS handshake. After one record from the
acceptor, the frames follow unencrypted. If a socket cannot be made or reached, the drives use TLS
over loopback.
"""

import os
import socket
import struct
import sys
from contextlib import suppress
from typing import Final

from sos.host.filesystem.files import pread, pwrite
from sos.net.private_socket import unix_socket

_ENTRY: Final = struct.Struct("256pii")  # Host, process id and descriptor. The port is the index.
_PEER: Final = struct.Struct("iII")  # struct ucred: process, user and group


class LocalPorts:
    """The table of a store's sockets, in the sparse memory file ``descriptor``."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor

    def publish(self, host: str, port: int, private_address: int) -> None:
        """Announce a private socket of this process."""
        entry = _ENTRY.pack(host.encode(), os.getpid(), private_address)
        pwrite(self.descriptor, entry, port * _ENTRY.size)

    def withdraw(self, port: int) -> None:
        """Remove an entry, because its process id or descriptor may be reused."""
        pwrite(self.descriptor, bytes(_ENTRY.size), port * _ENTRY.size)

    def connect(self, host: str, port: int) -> socket.socket | None:
        """Connect without waiting, or return None if the caller must use TCP. Raises: OSError."""
        entry = pread(self.descriptor, _ENTRY.size, port * _ENTRY.size)
        published_host, pid, private_address = _ENTRY.unpack(entry.ljust(_ENTRY.size, b"\0"))
        if published_host != host.encode():
            return None
        sock = unix_socket()
        sock.setblocking(False)
        with suppress(OSError):
            sock.connect(f"/proc/{pid}/fd/{private_address}")
            if is_same_user(sock):
                return sock
        sock.close()
        return None


def is_same_user(sock: socket.socket) -> bool:
    """Return whether the other end of a Unix socket belongs to this process's user."""
    if sys.platform != "linux":
        return False
    _, user, _ = _PEER.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size))
    return bool(user == os.geteuid())
