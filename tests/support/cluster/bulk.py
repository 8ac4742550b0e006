"""Helpers for tests of the bulk channel: clients, whole exports, and a relay that alters frames."""

import asyncio
import struct
from contextlib import aclosing, asynccontextmanager, suppress

from sos.net.address import Address
from sos.tools.transfer.bulk_client import BulkClient
from sos.tools.transfer.export_client import MissingBody
from tests.support.cluster.nodes import ROOT_SECRET_KEY

UP, DOWN = "to the node", "to the client"


def client_of(port, secret=ROOT_SECRET_KEY, **options):
    return BulkClient(Address(host="127.0.0.1", port=port), secret, **options)


async def all_rows(export):
    return [row async for batch in export.rows() for row in batch]


async def all_bodies(export, blobs=None, after_batch=None):
    """Return each body, or its MissingBody, by blob id."""
    if blobs is None:
        blobs = [row.body.blob for row in await all_rows(export) if row.body]
    bodies, ended = {}, []
    async with aclosing(export.bodies(blobs)) as batches:
        async for batch in batches:
            for item in batch:
                if isinstance(item, MissingBody):
                    bodies[item.blob] = item
                else:
                    assert item.offset == len(bodies.get(item.blob, b""))
                    bodies[item.blob] = bodies.get(item.blob, b"") + item.data
                if isinstance(item, MissingBody) or item.is_last:
                    ended.append(item.blob)
            if after_batch:
                await after_batch()
    assert ended == blobs
    return bodies


class Relay:
    """Records the traffic to an admin port, and passes each frame through ``edit``.

    ``edit(direction, number, frame)`` returns the bytes to send, or None to cut the connection.
    Frames are numbered for each connection and direction.
    """

    def __init__(self, target_port):
        self.port = 0
        self.edit = lambda direction, number, frame: frame
        self.recorded = {UP: bytearray(), DOWN: bytearray()}
        self._target_port = target_port
        self._tasks = []

    @asynccontextmanager
    async def running(self):
        def accept(reader, writer):
            self._tasks.append(asyncio.create_task(self._serve(reader, writer)))

        async with await asyncio.start_server(accept, "127.0.0.1", 0) as server:
            self.port = server.sockets[0].getsockname()[1]
            try:
                yield self
            finally:
                for task in self._tasks:
                    task.cancel()
                await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _serve(self, client_reader, client_writer):
        node_reader, node_writer = await asyncio.open_connection("127.0.0.1", self._target_port)
        pumps = [
            asyncio.create_task(self._pump(UP, client_reader, node_writer)),
            asyncio.create_task(self._pump(DOWN, node_reader, client_writer)),
        ]
        try:
            await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for pump in pumps:
                pump.cancel()
            client_writer.transport.abort()
            node_writer.transport.abort()
            await asyncio.wait(pumps)

    async def _pump(self, direction, reader, writer):
        async def forward(data):
            self.recorded[direction] += data
            writer.write(data)
            await writer.drain()

        with suppress(OSError, EOFError):
            await forward(await reader.readuntil(b"\r\n\r\n"))
            await forward(await reader.readuntil(b"\r\n\r\n" if direction == UP else b"}\n"))
            if direction == DOWN:  # That was the challenge, and this is the 101.
                await forward(await reader.readuntil(b"\r\n\r\n"))
            number = 0
            while True:
                header = await reader.readexactly(5)
                frame = header + await reader.readexactly(struct.unpack(">IB", header)[0] + 16)
                if (edited := self.edit(direction, number, frame)) is None:
                    return
                await forward(edited)
                number += 1
