"""Unix sockets through which the processes of one node reach each other.

The socket's file is removed before it listens, and clients connect through an inherited descriptor
of that file. So the address fits AF_UNIX's 107 bytes, a crash leaves nothing behind, and a second
node on the same directory cannot replace it. Only the owner of the processes can reach the
descriptor.
"""

from __future__ import annotations

import os
import secrets
import socket
from contextlib import ExitStack

from sos.base.limits import LISTEN_BACKLOG


def open_private_socket(directory: str) -> tuple[socket.socket, int]:
    """Return a listener and the descriptor of its address. Raises: OSError.

    The file exists in ``directory`` only during this call.
    """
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


def descriptor_path(descriptor: int) -> str:
    """Return a path that leads to an open file of this process."""
    return f"/proc/self/fd/{descriptor}"
