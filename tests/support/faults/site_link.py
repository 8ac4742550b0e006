"""A TCP proxy on loopback that acts as the link to another site and as its load balancer."""

import asyncio
import threading
import time
from contextlib import suppress

_CHUNK_BYTES = 256 * 1024


class SiteLink:
    """Forwards each connection to the first of ``ports`` that accepts. Use as a context manager."""

    def __init__(self, ports):
        self.ports = ports
        self.delay_s = 0.0  # In each direction. It does not limit the bandwidth.
        self.received_bytes = 0  # From ``ports``.
        self.cut_at_bytes = None  # The link is cut when ``received_bytes`` would pass this.
        self.alter = lambda data: data  # Applied to the bytes from ``ports``.
        self.is_cut = False
        self._connections = set()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)

    def __enter__(self):
        self._thread.start()
        self._server = self._call(asyncio.start_server(self._accept, "127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    def __exit__(self, *error):
        self._call(self._close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def cut(self):
        """Close every connection, and each new one until ``heal``."""
        self.is_cut = True
        self._loop.call_soon_threadsafe(self._disconnect)

    def heal(self):
        self.cut_at_bytes = None
        self.is_cut = False

    def _call(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    def _disconnect(self):
        for writer in self._connections:
            writer.transport.abort()

    async def _close(self):
        self.is_cut = True
        self._loop.remove_reader(self._server.sockets[0])  # Accepted connections still need it.
        while len(asyncio.all_tasks()) > 1:
            self._disconnect()
            await asyncio.sleep(0.01)
        self._server.close()

    async def _accept(self, reader, writer):
        writers = [writer]
        for port in self.ports:
            with suppress(OSError):
                far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
                writers.append(far_writer)
                break
        self._connections.update(writers)
        if len(writers) == 2:
            await asyncio.gather(
                self._forward(reader, far_writer, is_reply=False),
                self._forward(far_reader, writer, is_reply=True),
            )
        for each in writers:
            self._connections.discard(each)
            each.close()
            with suppress(OSError):
                await each.wait_closed()

    async def _forward(self, reader, writer, *, is_reply):
        in_flight = asyncio.Queue(64)
        delivery = asyncio.create_task(self._deliver(in_flight, writer))
        with suppress(OSError):
            while (data := await reader.read(_CHUNK_BYTES)) and not self.is_cut:
                if is_reply:
                    if self.cut_at_bytes and self.received_bytes + len(data) > self.cut_at_bytes:
                        self.cut()
                        break
                    self.received_bytes += len(data)
                    data = self.alter(data)
                await in_flight.put((time.monotonic() + self.delay_s, data))
        await in_flight.put(None)
        await delivery

    async def _deliver(self, in_flight, writer):
        while item := await in_flight.get():
            due_s, data = item
            await asyncio.sleep(due_s - time.monotonic())
            if not writer.is_closing():
                with suppress(OSError):
                    writer.write(data)
                    await writer.drain()
        writer.close()
