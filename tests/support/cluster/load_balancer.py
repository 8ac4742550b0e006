"""A round-robin TCP load balancer that gives a cluster one endpoint.

Each connection goes to the next node that accepts it. The balancer also acts as an HTTP proxy that
maps every host name to the nodes, for clients that use virtual-hosted style. A plain request
through a proxy has an absolute URL in its request line, which SOS accepts unchanged.
"""

import asyncio
import contextlib
import itertools
import threading
from collections.abc import Sequence

_CHUNK = 256 * 1024


class LoadBalancer:
    """A context manager whose thread forwards connections round-robin to loopback ``ports``."""

    def __init__(self, ports: Sequence[int]) -> None:
        self._ports = ports
        self._counter = itertools.count()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self.port = 0
        self.connections = 0

    def __enter__(self) -> LoadBalancer:
        self._thread.start()
        start = asyncio.start_server(self._accept, "127.0.0.1", 0)
        server = asyncio.run_coroutine_threadsafe(start, self._loop).result()
        self.port = server.sockets[0].getsockname()[1]
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for _ in self._ports:
            port = self._ports[next(self._counter) % len(self._ports)]
            try:
                upstream = await asyncio.open_connection("127.0.0.1", port)
            except OSError:
                continue
            self.connections += 1
            first = await reader.read(_CHUNK)
            # After CONNECT, the client waits for the response before it sends more.
            if first.startswith(b"CONNECT "):
                writer.write(b"HTTP/1.1 200 Connection established\r\n\r\n")
            else:
                upstream[1].write(first)
            await asyncio.gather(_copy(reader, upstream[1]), _copy(upstream[0], writer))
            return
        writer.close()


async def _copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):
        while data := await source.read(_CHUNK):
            target.write(data)
            await target.drain()
    with contextlib.suppress(OSError):
        if target.can_write_eof():
            target.write_eof()
    if source.at_eof():
        await asyncio.sleep(0)
    target.close()
