"""Tests the server as it runs on Windows: on the standard loop, without the kernel's counters."""

import asyncio
import socket
import ssl
from contextlib import asynccontextmanager

import pytest

from sos.base.limits import KIB, MIB
from sos.net import tcp, tls_handshake
from sos.net.address import Address
from sos.net.binding import open_listener
from sos.net.tls import tls_context
from sos.s3.http.server import HttpServer
from tests.support.s3.tls import make_certificate

_SIZE_BYTES = 16 * MIB


class Download:
    def __init__(self):
        self.started = asyncio.Future()

    async def handle(self, head, body, connection):
        connection.write(bytes(_SIZE_BYTES))
        connection.close_after_response()
        self.started.set_result(connection)


def run(scenario):
    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        runner.run(asyncio.wait_for(scenario, 60))


@pytest.fixture(params=["http", "https"])
def download(request, tmp_path, monkeypatch):
    monkeypatch.setattr(tls_handshake, "SSLProtocol", tls_handshake.StandardTls)
    monkeypatch.setattr(tcp, "acknowledged_bytes", lambda _: None)
    context = trust = None
    if request.param == "https":
        certificate, key = map(str, make_certificate(tmp_path))
        context = tls_context(certificate, key)
        trust = ssl.create_default_context(cafile=certificate)

    @asynccontextmanager
    async def start():
        handler = Download()
        server = HttpServer(handler)
        listener = open_listener(Address(host="127.0.0.1", port=0), purpose="S3", flag="--s3")
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 128 * KIB)
        await server.listen(listener, context)
        reader, writer = await asyncio.open_connection(*listener.getsockname(), ssl=trust)
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 * KIB)
        writer.write(b"GET /b/k HTTP/1.1\r\nHost: h\r\n\r\n")
        try:
            yield await handler.started, reader
        finally:
            writer.transport.abort()
            await server.close()

    return start


def test_slow_download_outlasts_its_deadlines(download):
    async def scenario():
        async with download() as (connection, reader):
            for _ in range(2):
                await reader.readexactly(_SIZE_BYTES // 4)
                connection.on_deadline(connection.deadline)

            assert len(await reader.read()) == _SIZE_BYTES // 2

    run(scenario())


def test_stalled_download_is_dropped(download):
    async def scenario():
        async with download() as (connection, _):
            while not connection.is_lost:
                connection.on_deadline(connection.deadline)
                await asyncio.sleep(0.01)

    run(scenario())
