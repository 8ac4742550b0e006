"""Unix sockets through which the processes of one node reach each other.

The socket's file is removed before it listens, and clients connect through an inherited descriptor
of that file. So the address fits AF_UNIX's 107 bytes, a crash leaves nothing behind, and a second
node on the same directory cannot replace it. Only the owner of the processes can reach the
descriptor.
"""

import errno
import os
import secrets
import socket
import struct
import sys
from contextlib import ExitStack
from typing import Final

from sos.base.limits import LISTEN_BACKLOG
from sos.net.in_process import InProcessListener

_CREDENTIALS: Final = struct.Struct("iII")  # ``struct ucred`` of unix(7)
# The path of a Unix socket or, for a node in one process, the listener itself.
type PrivateAddress = str | InProcessListener


def open_private_socket(directory: str) -> tuple[socket.socket, int]:
    """Return a listener and the descriptor of its address. Raises: OSError.

    The file exists in ``directory`` only during this call.
    """
    if sys.platform != "linux":
        raise OSError(errno.EAFNOSUPPORT, "private sockets need Linux")
    with ExitStack() as always, ExitStack() as on_error:
        parent = os.open(directory, os.O_PATH | os.O_DIRECTORY)
        always.callback(os.close, parent)
        path = f"{descriptor_path(parent)}/.sos-{secrets.token_hex(8)}.sock"
        listener = on_error.enter_context(socket.socket(socket.AF_UNIX))
        os.fchmod(listener.fileno(), 0o600)  # Linux gives the file this mode.
        listener.bind(path)
        try:
            address = os.open(path, os.O_PATH | os.O_NOFOLLOW)
            on_error.callback(os.close, address)
        finally:
            os.unlink(path)
        listener.listen(LISTEN_BACKLOG)
        on_error.pop_all()
        return listener, address


def unix_socket() -> socket.socket:
    """Return a new stream socket. Raises: OSError."""
    if sys.platform == "win32":
        raise OSError(errno.EAFNOSUPPORT, "Windows has no Unix sockets")
    return socket.socket(socket.AF_UNIX)


def connect_now(address: PrivateAddress) -> socket.socket:
    """Connect without waiting. Raises: OSError, also if the backlog is full."""
    if isinstance(address, InProcessListener):
        return address.dial()
    connected = unix_socket()
    try:
        connected.setblocking(False)
        connected.connect(address)
    except OSError:
        connected.close()
        raise
    return connected


def peer_pid(connected: socket.socket) -> int:
    """Return the process at the other end, or 0 if the system does not say. Raises: OSError."""
    if sys.platform != "linux":
        return 0
    credentials = connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return int(_CREDENTIALS.unpack(credentials)[0])


def descriptor_path(descriptor: int) -> str:
    """Return a path that leads to an open file of this process."""
    return f"/proc/self/fd/{descriptor}"
