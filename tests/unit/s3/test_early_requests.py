"""What the S3 port of `sos minio server` answers while the node cannot serve."""

import asyncio
import socket
from contextlib import closing

import uvloop

from sos.base.reporting.metrics import Metrics
from sos.base.timing.clock import SystemClock, SystemIds
from sos.s3.app import S3App
from sos.s3.http.server import HttpServer
from sos.s3.settings import S3Settings


async def status_of(path):
    settings = S3Settings(holds_early_requests=True)
    app = S3App(settings=settings, ids=SystemIds(), metrics=Metrics(), clock=SystemClock())
    server, listener = HttpServer(app), socket.create_server(("127.0.0.1", 0))
    reader, writer = await asyncio.open_connection(*listener.getsockname())
    with listener, closing(writer):
        await server.listen(listener)
        writer.write(b"GET %b HTTP/1.1\r\nHost: localhost\r\n\r\n" % path)
        line = await reader.readline()
        await server.close(1)
    return line[9:12]


def test_only_the_probes_of_sos_get_an_answer(monkeypatch):
    monkeypatch.setattr("sos.s3.app._HOLD_S_MAX", 0.05)
    paths = (b"/_sos/healthz", b"/_sos/readyz", b"/minio/health/live", b"/")
    assert [uvloop.run(status_of(path)) for path in paths] == [b"200", b"503", b"", b""]
