"""Hands a socket that is connected already to the event loop, which alone closes it from then on."""

from __future__ import annotations

import asyncio
import socket


async def adopt(connected: socket.socket, protocol: asyncio.BaseProtocol) -> None:
    """Let ``protocol`` speak on ``connected``, whichever side began the connection. Raises: OSError.

    Not ``create_connection(sock=...)``: there uvloop takes the socket object only after ``connection_made``. If the first
    write fails, it closes the descriptor, and the object later closes that number again, when it is another file's.
    """
    await asyncio.get_running_loop().connect_accepted_socket(lambda: protocol, connected)
