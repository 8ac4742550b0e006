"""Copies the bytes of a bulk session between a client and a gateway, in the admin process.

The gateway first receives one line of JSON with the signed request. It derives the session's keys
from that request and the root secret, so the admin process cannot read what it relays.
"""

import asyncio
import json
from typing import Final, cast

from sos.admin.bulk.frames import BUFFER_BYTES, PROTOCOL, STALL_S_MAX
from sos.admin.messages import Request
from sos.net.listener import adopt
from sos.net.private_socket import PrivateAddress, connect_now

_SWITCHING: Final = (
    f"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: {PROTOCOL}\r\n\r\n"
).encode()


class _End(asyncio.Protocol):
    """One of the two connections. It stops reading while the other one's buffer is full."""

    def __init__(self) -> None:
        self.transport: asyncio.Transport
        self.other = self
        self.read_count = 0
        self.closed = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.transport.set_write_buffer_limits(BUFFER_BYTES)

    def data_received(self, data: bytes) -> None:
        self.read_count += 1
        if not self.other.transport.is_closing():
            self.other.transport.write(data)

    def pause_writing(self) -> None:
        if not self.other.transport.is_closing():
            self.other.transport.pause_reading()

    def resume_writing(self) -> None:
        if not self.other.transport.is_closing():
            self.other.transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        self.closed.set()
        self.other.transport.close()  # This sends what is buffered first.


async def relay(transport: asyncio.Transport, request: Request, address: PrivateAddress) -> None:
    """Take over a client's connection until it closes. The core has authenticated ``request``.

    Raises: OSError if no gateway can be reached. The connection is then left as it was.
    """
    client = _End()
    gateway = _End()
    await adopt(connect_now(address), gateway)
    http = transport.get_protocol()
    try:
        if transport.is_closing() or gateway.transport.is_closing():
            return
        transport.set_protocol(client)
        client.connection_made(transport)
        client.other = gateway
        gateway.other = client
        opening = {"headers": request.headers, "body": request.body.hex(), "client": request.client}
        gateway.transport.write(json.dumps(opening).encode() + b"\n")
        transport.write(_SWITCHING)
        await _wait_for_end(client, gateway)
    finally:
        gateway.transport.abort()
        if client.closed.is_set():
            http.connection_lost(None)
        elif transport.get_protocol() is client:
            transport.set_protocol(http)


async def _wait_for_end(client: _End, gateway: _End) -> None:
    """Return when the client's connection has closed, or when no bytes move any more."""
    counts = None
    while counts != (client.read_count, gateway.read_count):
        counts = (client.read_count, gateway.read_count)
        try:
            async with asyncio.timeout(STALL_S_MAX):
                await client.closed.wait()
        except TimeoutError:
            continue
        return
