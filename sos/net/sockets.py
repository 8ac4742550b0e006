"""Hands a socket that is connected already to the event loop, which alone closes it from then on."""

from __future__ import annotations

import asyncio
import socket


async def adopt(connected: socket.socket, protocol: asyncio.BaseProtocol) -> None:
    """Hand a connected socket, inbound or outbound, to the loop, which then owns it.

    ``create_connection(sock=...)`` is unsafe here, because uvloop takes ownership of the socket
    object only after ``connection_made``. If the first write fails, uvloop closes the descriptor.
    The object later closes the same number again, when it may belong to another file.

    Raises: OSError.
    """
    await asyncio.get_running_loop().connect_accepted_socket(lambda: protocol, connected)
