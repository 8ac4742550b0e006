"""A TCP proxy in front of a node's S3 port, which can drop a response.

Unlike a link proxy, it ends each direction separately, because a node may send an error and close
the connection while the client is still sending a body.
"""

import asyncio
import socket
from contextlib import suppress
from typing import Final

from sos.testing._node import HOST

_CHUNK_BYTES: Final = 256 * 1024
_BACKLOG: Final = 1024
_ACCEPT_RETRY_S: Final = 0.05
_CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
_STATUS_LINE: Final = b"HTTP/1.1 "


class S3Proxy:
    """Forwards ``port`` to ``s3_port`` on loopback. Raises: OSError."""

    def __init__(self, loop: asyncio.AbstractEventLoop, port: int, s3_port: int) -> None:
        self.pending_drops = 0
        self._loop = loop
        self._s3_port = s3_port
        self._listener = socket.create_server((HOST, port), backlog=_BACKLOG)
        self._listener.setblocking(False)
        self._accepting = loop.create_task(self._accept())
        self._connections: set[asyncio.Task[None]] = set()

    async def close(self) -> None:
        """Refuse new connections. Open ones end when the node closes them."""
        self._accepting.cancel()
        await asyncio.wait([self._accepting])
        self._listener.close()

    async def _accept(self) -> None:
        while True:
            try:
                client, _ = await self._loop.sock_accept(self._listener)
            except OSError:  # The process is out of descriptors until a connection ends.
                await asyncio.sleep(_ACCEPT_RETRY_S)
                continue
            task = self._loop.create_task(self._relay(client))
            self._connections.add(task)
            task.add_done_callback(self._connections.discard)

    async def _relay(self, client: socket.socket) -> None:
        with client, suppress(OSError), socket.socket() as node:
            for end in (client, node):
                end.setblocking(False)
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await self._loop.sock_connect(node, (HOST, self._s3_port))
            has_request = asyncio.Event()
            requests = self._loop.create_task(self._forward_requests(client, node, has_request))
            try:
                await self._forward_responses(node, client, has_request)
            finally:
                requests.cancel()
                await asyncio.wait([requests])

    async def _forward_requests(
        self, client: socket.socket, node: socket.socket, has_request: asyncio.Event
    ) -> None:
        with suppress(OSError):
            while data := await self._loop.sock_recv(client, _CHUNK_BYTES):
                has_request.set()
                await self._loop.sock_sendall(node, data)
        with suppress(OSError):
            node.shutdown(socket.SHUT_WR)

    async def _forward_responses(
        self, node: socket.socket, client: socket.socket, has_request: asyncio.Event
    ) -> None:
        """Forward until the node closes the connection, or a response is dropped."""
        while data := await self._loop.sock_recv(node, _CHUNK_BYTES):
            # ``has_request`` distinguishes a status line from the same bytes within a download.
            if has_request.is_set() and data.removeprefix(_CONTINUE).startswith(_STATUS_LINE):
                has_request.clear()
                if self.pending_drops:
                    self.pending_drops -= 1
                    return
            await self._loop.sock_sendall(client, data)
