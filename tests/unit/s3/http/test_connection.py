"""Tests connections and the server: deadlines, body reads, connection limits and eviction."""

import asyncio
import errno
import gc
import gzip
import socket
import ssl
from concurrent.futures import Executor
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import create_autospec

import pytest
import uvloop

from sos.base.limits import HEADERS_S_MAX, KIB, MIB
from sos.base.reporting.metrics import Metrics
from sos.catalog.schema.model import ChecksumAlgorithm
from sos.net.tls import tls_context
from sos.s3.app import S3App
from sos.s3.auth.sigv4 import Payload, PayloadMode
from sos.s3.exchange import Exchange
from sos.s3.http.connection import Connection
from sos.s3.http.parser import HEAD_BYTES_MAX, WireError, WireHead
from sos.s3.http.request_body import ClientTimeout, RequestBody
from sos.s3.http.server import HttpServer
from sos.s3.http.upload_admission import UploadAdmission
from sos.s3.protocol.body import Upload
from sos.s3.protocol.body_plan import BodyPlan
from sos.s3.protocol.checksums import DigestPlan
from sos.s3.settings import S3Settings
from tests.support.clock import ManualClock, ManualIds
from tests.support.s3.tls import make_certificate


class Handler:
    """Reads each body like an upload. It also has a connection with a mock transport."""

    def __init__(self) -> None:
        self.bodies: asyncio.Queue[bytes] = asyncio.Queue()
        self.refused: list[Exception] = []
        self.connection = Connection(self, asyncio.get_running_loop(), lambda _: None)
        transport = create_autospec(asyncio.Transport, instance=True)
        transport.is_closing.return_value = False
        transport.get_write_buffer_size.return_value = 0
        self.transport = transport
        self.connection.connection_made(transport)

    async def handle(self, head: WireHead, body: RequestBody, connection: Connection) -> None:
        connection.note_authenticated()
        plan = BodyPlan(
            payload=Payload(mode=PayloadMode.UNSIGNED, text=PayloadMode.UNSIGNED.value),
            digests=DigestPlan(ChecksumAlgorithm.CRC32),
            size_bytes=head.content_length,
            bytes_max=MIB,
            is_chunked=False,
        )
        exchange = cast(Exchange, SimpleNamespace(raw_body=body))
        self.bodies.put_nowait(
            await Upload(exchange, plan, UploadAdmission(Executor())).read_whole()
        )

    def refuse(self, error: WireError | ClientTimeout, connection: Connection) -> None:
        self.refused.append(error)


def test_compressed_body_is_not_decoded() -> None:
    """P7: Content-Encoding belongs to the object, not to the transfer (RFC 9110, 8.4)."""
    body = gzip.compress(bytes(1000))
    head = b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Encoding: gzip\r\nContent-Length: %d\r\n\r\n"

    async def received() -> bytes:
        handler = Handler()
        handler.connection.data_received(head % len(body) + body)
        return await handler.bodies.get()

    assert asyncio.run(received()) == body


def test_oversized_pipelined_head_is_rejected_at_once() -> None:
    """The connection must not wait for another byte and then report a timeout."""
    first = b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\na"

    async def refused() -> list[Exception]:
        handler = Handler()
        handler.connection.data_received(first + b"GET / HTTP/1.1\r\nx: " + b"a" * HEAD_BYTES_MAX)
        assert handler.connection.task is not None
        await asyncio.wait_for(handler.connection.task, 5)
        return handler.refused

    (error,) = asyncio.run(refused())
    assert "too large" in str(error)


@pytest.mark.parametrize("then", ["nothing", "write", "write_soon", "drain", "eof"])
def test_held_response_is_sent_before_whatever_follows(then: str) -> None:
    async def calls() -> list[Any]:
        handler = Handler()
        connection = handler.connection
        await asyncio.sleep(0)
        handler.transport.reset_mock()
        handler.transport.writelines = lambda pieces: [*map(handler.transport.write, pieces)]

        connection.write_soon(b"first")
        {
            "nothing": lambda: None,
            "write": lambda: connection.write(b"second"),
            "write_soon": lambda: connection.write_soon(b"second"),
            "drain": connection.start_draining,
            "eof": connection.eof_received,
        }[then]()
        await asyncio.sleep(0)
        made = handler.transport.method_calls
        return [args or name for name, args, _ in made if name in ("write", "close")]

    following = {"nothing": [], "drain": ["close"], "eof": ["close"]}.get(then, [(b"second",)])
    assert asyncio.run(calls()) == [(b"first",), *following]


def test_body_is_not_read_ahead_of_its_handler() -> None:
    """P18: otherwise hundreds of connections each buffer megabytes before their handlers run."""
    head = b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n" % (MIB // 2)

    async def scenario() -> None:
        handler = Handler()
        await asyncio.sleep(0)

        handler.connection.data_received(head + bytes(MIB // 4))

        handler.transport.pause_reading.assert_called_once()
        await asyncio.sleep(0)
        handler.transport.resume_reading.assert_called_once()
        handler.connection.data_received(bytes(MIB // 4))
        assert await handler.bodies.get() == bytes(MIB // 2)

    asyncio.run(scenario())


@pytest.mark.parametrize("line", [b"POST /bucket", b"PUT /bucket/k"])
def test_upload_is_not_read_ahead_during_the_cors_lookup(line: bytes) -> None:
    """The lookup waits for a read barrier. With TLS, read-ahead would hold 174 KiB uncounted."""
    head = (
        b" HTTP/1.1\r\nHost: h\r\nOrigin: http://a\r\nContent-Length: 8000000\r\n"
        b"Content-Type: multipart/form-data; boundary=b\r\n\r\n"
    )

    async def scenario() -> None:
        looking = asyncio.Event()

        async def cors_headers(*_: object) -> None:
            looking.set()
            await asyncio.Event().wait()

        cluster: Any = SimpleNamespace(cors_headers=cors_headers)
        app = S3App(settings=S3Settings(), ids=ManualIds(), metrics=Metrics(), clock=ManualClock())
        app.open(cluster, cluster, cors=cluster, forms=cluster)
        client = Handler()
        client.connection.handler = app
        client.connection.data_received(line + head)
        await asyncio.wait_for(looking.wait(), 5)

        client.connection.data_received(bytes(16 * KIB))

        client.transport.pause_reading.assert_called_once()

    asyncio.run(scenario())


@pytest.mark.parametrize("is_awaited", [False, True])
def test_head_deadline_starts_at_the_first_byte(is_awaited: bool) -> None:
    """P18: later bytes do not extend the deadline."""

    async def trickle() -> None:
        handler = Handler()
        connection = handler.connection
        if is_awaited:
            await asyncio.sleep(0)
        connection.data_received(b"GET / HTTP/1.1\r\n")
        await asyncio.sleep(0)
        due = connection.loop.time() + HEADERS_S_MAX

        connection.data_received(b"Host: h\r\n")

        assert connection.deadline is not None
        assert connection.deadline <= due
        connection.on_deadline(due)
        assert [type(error) for error in handler.refused] == [ClientTimeout]

    asyncio.run(trickle())


def test_a_closed_connection_whose_client_reads_nothing_is_dropped() -> None:
    """P18: a transport with unsent bytes waits forever, so the client would keep its slot."""

    async def scenario() -> None:
        loop, handler = asyncio.get_running_loop(), Handler()
        lost: asyncio.Future[Connection] = loop.create_future()
        connection = Connection(handler, loop, lost.set_result)
        ours, theirs = socket.socketpair()
        ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        with theirs:
            await loop.connect_accepted_socket(lambda: connection, ours)
            connection.write(bytes(60_000))
            connection.start_draining()
            theirs.shutdown(socket.SHUT_WR)
            assert connection.task is not None
            await connection.task

            assert connection.deadline is not None
            connection.on_deadline(connection.deadline)

            await asyncio.wait_for(lost, 5.0)

    uvloop.run(scenario())


def test_idle_connections_are_closed_while_memory_is_short(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With TLS each keeps buffers for its largest body, so one pool could lock out new clients."""
    monkeypatch.setattr("sos.s3.http.server.CLIENTS_MIN", 1)
    head = b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\n"

    async def scenario() -> None:
        handler, is_short = Handler(), False
        server = HttpServer(handler, is_memory_short=lambda: is_short)
        listener = socket.create_server(("127.0.0.1", 0))
        address = listener.getsockname()
        await server.listen(listener)
        clients = [await asyncio.open_connection(*address) for _ in range(3)]
        *idle, (_, busy) = clients
        busy.write(head + b"ab" + head + b"c")
        assert await handler.bodies.get() == b"ab"

        is_short = True

        async with asyncio.timeout(20):
            assert [await reader.read() for reader, _ in idle] == [b""] * 2
            busy.write(b"d")
            assert await handler.bodies.get() == b"cd"
        for _, writer in clients:
            writer.close()
        await server.close()

    asyncio.run(scenario())


class Tls:
    """A certificate, and what a client needs to trust it."""

    def __init__(self, directory: Path) -> None:
        certificate, key = map(str, make_certificate(directory))
        self._context = tls_context(certificate, key)
        self.trust = ssl.create_default_context(cafile=certificate)

    async def serve(self, *, bytes_max: int) -> tuple[Handler, HttpServer, socket.socket]:
        handler = Handler()
        server = HttpServer(handler, tls_bytes_max=bytes_max)
        listener = socket.create_server(("127.0.0.1", 0))
        await server.listen(listener, self._context)
        return handler, server, listener


@pytest.fixture
def tls(tmp_path: Path) -> Tls:
    return Tls(tmp_path)


def test_tls_connections_are_limited_by_the_memory_budget(tls: Tls) -> None:
    """Cheap idle connections could otherwise exhaust memory by all starting an upload at once."""

    async def scenario() -> None:
        handler, server, listener = await tls.serve(bytes_max=2 * 128 * KIB)
        clients = []
        for _ in range(2):
            clients.append(await asyncio.open_connection(*listener.getsockname(), ssl=tls.trust))
            clients[-1][1].write(b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\naPUT /")
            await asyncio.wait_for(handler.bodies.get(), 10)

        clients.append(await asyncio.open_connection(*listener.getsockname(), ssl=tls.trust))

        assert await asyncio.wait_for(clients[-1][0].read(12), 10) == b"HTTP/1.1 503"
        assert len(server.connections()) == 2
        for _, writer in clients:
            writer.transport.abort()
        await server.close()

    uvloop.run(scenario())


def test_new_connections_do_not_evict_each_other_from_the_last_slots(tls: Tls) -> None:
    """Otherwise each connection in a burst is evicted by the next before it sends a request."""
    upload = b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\na"

    async def scenario() -> None:
        handler, server, listener = await tls.serve(bytes_max=5 * 128 * KIB)
        connect = partial(asyncio.open_connection, *listener.getsockname(), ssl=tls.trust)
        clients = []
        async with asyncio.timeout(10):
            for _ in range(4):
                clients.append((await connect())[1])
                clients[-1].write(upload + b"PUT /")  # so that the connection is not idle
                await handler.bodies.get()
            _, first = await connect()

            refused, second = await connect()

            assert await refused.read(12) == b"HTTP/1.1 503"
            first.write(upload)
            assert await handler.bodies.get() == b"a"
        for writer in (*clients, first, second):
            writer.transport.abort()
        await server.close()

    uvloop.run(scenario())


def test_silent_socket_takes_no_tls_slot(tls: Tls) -> None:
    """Otherwise 512 silent sockets lock every client out of a node with 256 MiB."""

    async def scenario() -> None:
        handler, server, listener = await tls.serve(bytes_max=128 * KIB)
        late_reader, late = await asyncio.open_connection(*listener.getsockname())
        _, client = await asyncio.open_connection(*listener.getsockname(), ssl=tls.trust)
        client.write(b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\na")
        assert await asyncio.wait_for(handler.bodies.get(), 5) == b"a"

        await late.start_tls(tls.trust, server_hostname="127.0.0.1")
        assert await asyncio.wait_for(late_reader.read(12), 5) == b"HTTP/1.1 503"
        for writer in (late, client):
            writer.transport.abort()
        await server.close()

    uvloop.run(scenario())


@pytest.mark.parametrize("short_of", ["descriptors", "memory"])
def test_unfinished_handshakes_are_evicted_for_new_connections(
    tls: Tls, monkeypatch: pytest.MonkeyPatch, short_of: str
) -> None:
    """Otherwise silent sockets that reconnect after each timeout can exhaust either resource."""
    if short_of == "descriptors":
        monkeypatch.setattr("sos.s3.http.server.CLIENTS_MAX", 16)

    async def scenario() -> None:
        handler, server, listener = await tls.serve(
            bytes_max=800 * KIB if short_of == "memory" else 100 * MIB
        )
        connect = partial(asyncio.open_connection, *listener.getsockname())
        async with asyncio.timeout(5):
            silent = [await connect() for _ in range(16)]

            _, client = await connect(ssl=tls.trust)

            client.write(b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\na")
            assert await handler.bodies.get() == b"a"
            assert await silent[0][0].read() == b""
            assert not silent[1][0].at_eof()
        for writer in (client, *(writer for _, writer in silent)):
            writer.transport.abort()
        await server.close()

    uvloop.run(scenario())


def test_slow_handshake_survives_a_burst_within_the_budget(tls: Tls) -> None:
    """Handshakes are limited by their memory, and not by the smaller number of TLS slots."""

    async def scenario() -> None:
        handler, server, listener = await tls.serve(bytes_max=16 * 128 * KIB)
        connect = partial(asyncio.open_connection, *listener.getsockname())
        burst = [(await connect())[1] for _ in range(39)]
        try:
            async with asyncio.timeout(5):
                # Once this connects, all earlier sockets have been accepted.
                burst.append((await connect(ssl=tls.trust))[1])

                await burst[0].start_tls(tls.trust, server_hostname="127.0.0.1")

                burst[0].write(b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\na")
                assert await handler.bodies.get() == b"a"
        finally:
            for writer in burst:
                writer.transport.abort()
            await server.close()

    uvloop.run(scenario())


def test_unauthenticated_are_evicted_while_memory_is_short(monkeypatch: pytest.MonkeyPatch) -> None:
    """Connections that stall in a form can hold more than their estimate, and lock out new ones."""
    request = b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\na"

    async def scenario() -> None:
        handler, is_short = Handler(), False
        server = HttpServer(handler, is_memory_short=lambda: is_short, tls_bytes_max=512 * KIB)
        listener = socket.create_server(("127.0.0.1", 0))
        await server.listen(listener)
        connect = partial(asyncio.open_connection, *listener.getsockname())
        clients = [await connect() for _ in range(20)]
        for _, connection in clients[:-1]:
            connection.write(b"GET /")  # so that the connection is not idle
        try:
            async with asyncio.timeout(5):
                clients[-1][1].write(request)
                await handler.bodies.get()
                is_short = True

                clients.append(await connect())

                clients[-1][1].write(request)
                assert await handler.bodies.get() == b"a"
                assert await clients[0][0].read() == b""
                # Eviction also happens without a new connection.
                monkeypatch.setattr("sos.s3.http.unauthenticated.STALLED_AFTER_S", 0.0)
                assert await clients[1][0].read() == b""
        finally:
            for _, writer in clients:
                writer.transport.abort()
            await server.close()

    asyncio.run(scenario())


@pytest.mark.parametrize(("sent_bytes", "left"), [(0, 40), (100, 40), (22 * KIB, 16)])
def test_unauthenticated_are_limited_by_bytes_received(sent_bytes: int, left: int) -> None:
    """Thousands of partial heads must not exhaust memory, but many small requests must fit."""

    async def scenario() -> None:
        handler = Handler()
        server = HttpServer(handler, tls_bytes_max=16 * 32 * KIB)
        listener = socket.create_server(("127.0.0.1", 0))
        await server.listen(listener)
        clients = [await asyncio.open_connection(*listener.getsockname()) for _ in range(41)]
        request = b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\na"
        clients[-1][1].write(request)
        await asyncio.wait_for(handler.bodies.get(), 5)

        for connection in server.connections():
            connection.data_received(b"GET /".ljust(sent_bytes, b"a")[:sent_bytes])

        assert len(server.connections()) == left + 1
        if left < 40:
            assert await asyncio.wait_for(clients[0][0].read(), 5) == b""
        for _, writer in clients:
            writer.transport.abort()
        await server.close()

    asyncio.run(scenario())


def test_oversized_handshake_is_aborted(tmp_path: Path) -> None:
    """TLS would buffer a first message of 128 KiB, and 500 of those exhaust a 256 MiB node."""
    tls = tls_context(*map(str, make_certificate(tmp_path)))
    record = b"\x16\x03\x01\x40\x00"  # RFC 8446, 5.1: 16 KiB of a handshake

    async def scenario() -> None:
        server = HttpServer(Handler())
        listener = socket.create_server(("127.0.0.1", 0))
        await server.listen(listener, tls)
        reader, writer = await asyncio.open_connection(*listener.getsockname())

        writer.write(record + b"\x01\x01\xff\x00".ljust(16 * KIB, b"\0"))

        assert await asyncio.wait_for(reader.read(), 5) == b""
        writer.transport.abort()
        await server.close()

    uvloop.run(scenario())


def test_a_handshake_that_fails_as_the_server_closes_is_no_error(tmp_path: Path) -> None:
    """The event loop must not report an exception that was never retrieved."""
    tls = tls_context(*map(str, make_certificate(tmp_path)))
    reported: list[object] = []

    async def scenario() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, what: reported.append(what))
        # Keep a reference, or the loop would report the handler's task when it is collected.
        handler = Handler()
        for turns in range(8):
            server = HttpServer(handler)
            listener = socket.create_server(("127.0.0.1", 0))
            await server.listen(listener, tls)
            socket.create_connection(listener.getsockname()).close()
            for _ in range(turns):
                await asyncio.sleep(0)
            await server.close()

    uvloop.run(scenario())
    gc.collect()
    assert not reported


def test_deadline_sweep_survives_an_error() -> None:
    """If a failed memory check stopped the sweep, no silent client would ever time out."""

    async def scenario() -> None:
        errors, asked_again = [MemoryError()], asyncio.Event()

        def is_memory_short() -> bool:
            if errors:
                raise errors.pop()
            asked_again.set()
            return False

        server = HttpServer(Handler(), is_memory_short=is_memory_short)
        await server.listen(socket.create_server(("127.0.0.1", 0)))

        await asyncio.wait_for(asked_again.wait(), 10)
        await server.close()

    asyncio.run(scenario())


@pytest.mark.parametrize("error", [MemoryError(), OSError(errno.ENOMEM, "Cannot allocate memory")])
def test_server_keeps_accepting_after_an_error(error: Exception) -> None:
    """Otherwise one failed memory check stops all accepts while the node still reports ready."""

    async def scenario() -> None:
        handler, errors = Handler(), [error]

        def is_memory_short() -> bool:
            if errors:
                raise errors.pop()
            return False

        server = HttpServer(handler, is_memory_short=is_memory_short)
        listener = socket.create_server(("127.0.0.1", 0))
        address = listener.getsockname()
        await server.listen(listener)

        with socket.create_connection(address), socket.create_connection(address) as second:
            second.sendall(b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\nab")
            try:
                assert await asyncio.wait_for(handler.bodies.get(), 10) == b"ab"
            finally:
                await server.close(0)

    uvloop.run(scenario())


def test_connection_with_unsent_kernel_bytes_is_not_idle() -> None:
    """With TLS, the kernel's send queue is the only sign of a slow download in progress."""

    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        connection = Connection(Handler(), loop, lambda _: None)
        ours, theirs = socket.socketpair()
        with theirs:
            await loop.connect_accepted_socket(lambda: connection, ours)
            connection.write(b"the end")

            assert not connection.is_idle(loop.time() + 10)
            assert theirs.recv(100) == b"the end"
            assert connection.is_idle(loop.time() + 10)
            connection.abort()
            assert connection.task is not None
            await connection.task

    asyncio.run(scenario())
