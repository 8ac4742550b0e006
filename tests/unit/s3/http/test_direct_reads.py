"""Tests reading a body from a real socket directly into the reader's buffer."""

import asyncio
import errno
import os
import socket
from contextlib import asynccontextmanager
from random import Random
from unittest.mock import Mock

import pytest
import uvloop

from sos.base.limits import MIB
from sos.s3.http import request_body
from sos.s3.http.connection import Connection
from sos.s3.http.request_body import BodyTruncated, ClientGone

BODY = Random(1).randbytes(9000)
HEAD = b"PUT /b/k HTTP/1.1\r\nHost: h\r\nContent-Length: 9000\r\n\r\n"


class Handler:
    """Passes each body to the test, and ends the request when the test asks for the next one."""

    def __init__(self):
        self.bodies = asyncio.Queue()

    async def handle(self, head, body, connection):
        self.bodies.put_nowait(body)
        await self.bodies.join()

    async def next_body(self):
        self.bodies.task_done()
        return await self.bodies.get()


@asynccontextmanager
async def request(start, connect=socket.socketpair):
    """Send ``start``. Later bytes stay in the kernel until the test yields to the event loop."""
    loop, handler = asyncio.get_running_loop(), Handler()
    client, server = connect()
    transport, _ = await loop.connect_accepted_socket(
        lambda: Connection(handler, loop, lambda _: None), server
    )
    with client:
        client.sendall(start)
        async with asyncio.timeout(60):
            yield client, await handler.bodies.get(), handler
        transport.abort()


def take(body, count):
    assert body.has_arrived(count)
    space = memoryview(bytearray(count))
    return bytes(space[: body.read_into(space)])


@pytest.mark.parametrize("queued", [0, 1, 3000, 4000, 8999, 9000])
def test_body_keeps_its_order_and_ends_before_the_next_request(queued):
    async def scenario():
        async with request(HEAD + BODY[:queued]) as (client, body, handler):
            client.sendall(BODY[queued:] + HEAD + BODY[::-1])

            assert not body.has_arrived(9001)
            assert take(body, 3000) + take(body, 6000) == BODY
            assert (await body.read(), body.received_bytes) == (b"", 9000)
            assert take(await handler.next_body(), 9000) == BODY[::-1]

    uvloop.run(scenario())


def test_truncation_after_a_direct_read_is_reported():
    async def scenario():
        async with request(HEAD) as (client, body, _):
            client.sendall(BODY[:5000])
            client.shutdown(socket.SHUT_WR)

            assert not body.has_arrived(5001)
            assert take(body, 3000) + await body.read() == BODY[:5000]
            with pytest.raises(BodyTruncated):
                await body.read()

    uvloop.run(scenario())


def test_socket_error_fails_the_body(monkeypatch):
    monkeypatch.setattr(os, "readv", Mock(side_effect=OSError(errno.ECONNRESET, "reset")))

    async def scenario():
        async with request(HEAD + BODY[:10]) as (client, body, _):
            client.sendall(BODY[10:])

            assert take(body, 9000) == BODY[:10]
            assert not body.has_arrived(1)
            with pytest.raises(ClientGone):
                await body.read()

    uvloop.run(scenario())


def test_chunk_framing_is_never_taken_for_the_body():
    async def scenario():
        head = HEAD.replace(b"Content-Length: 9000", b"Transfer-Encoding: chunked")
        async with request(head) as (client, body, _):
            client.sendall(b"3\r\nabc\r\n0\r\n\r\n")

            assert not body.has_arrived(3)
            assert await body.read() == b"abc"

    uvloop.run(scenario())


# --- waiting for a whole block --------------------------------------------------------------------
LARGE_BODY = Random(2).randbytes(MIB + 10)
LARGE_HEAD = HEAD.replace(b"9000", b"%d" % len(LARGE_BODY))


def tcp_pair():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = socket.create_connection(listener.getsockname())
        return client, listener.accept()[0]


@pytest.fixture
def endless_wait(monkeypatch):
    """A wait that only its timeout would end then fails the test."""
    monkeypatch.setattr(request_body, "_ARRIVAL_S_MAX", 3600)


def test_whole_block_is_awaited_and_the_short_rest_is_not(endless_wait):
    def send_in_packets(client):
        for start in range(0, MIB, 4096):
            client.sendall(LARGE_BODY[start : start + 4096])

    async def scenario():
        async with request(LARGE_HEAD, tcp_pair) as (client, body, handler):
            sending = asyncio.create_task(asyncio.to_thread(send_in_packets, client))

            assert await body.wait_for_arrival(MIB)
            assert body.received_bytes == 0, "the transport has read the packets one by one"
            assert take(body, MIB) == LARGE_BODY[:MIB]
            await sending
            assert not await body.wait_for_arrival(MIB)
            client.sendall(LARGE_BODY[MIB:])
            assert await body.read() == LARGE_BODY[MIB:]
            client.sendall(HEAD + BODY)
            assert await (await handler.next_body()).read()

    uvloop.run(scenario())


def test_slow_client_is_awaited_only_once(monkeypatch):
    async def scenario():
        async with request(LARGE_HEAD, tcp_pair) as (client, body, _):
            client.sendall(b"first")
            assert not await body.wait_for_arrival(MIB)
            assert await body.read() == b"first"

            monkeypatch.setattr(request_body, "_ARRIVAL_S_MAX", 3600)
            assert not await body.wait_for_arrival(MIB)
            client.sendall(b"second")
            assert await body.read() == b"second"

    uvloop.run(scenario())


def test_client_that_expects_continue_gets_it_before_the_wait(endless_wait):
    def send_after_continue(client):
        assert client.recv(100).startswith(b"HTTP/1.1 100")
        client.sendall(LARGE_BODY)

    async def scenario():
        head = LARGE_HEAD.replace(b"Host: h", b"Host: h\r\nExpect: 100-continue")
        async with request(head, tcp_pair) as (client, body, _):
            sending = asyncio.create_task(asyncio.to_thread(send_after_continue, client))

            assert await body.wait_for_arrival(MIB)
            await sending

    uvloop.run(scenario())


def test_wake_up_for_a_full_receive_window_does_not_end_the_wait(endless_wait):
    """Linux reports a socket as readable whenever its window is full, even if it then grows."""

    async def scenario():
        loop = asyncio.get_running_loop()
        add_reader = loop.add_reader
        async with request(LARGE_HEAD, tcp_pair) as (client, body, _):

            def add_reader_and_wake(descriptor, wake):
                add_reader(descriptor, wake)
                client.sendall(LARGE_BODY[:1000])
                loop.call_soon(wake)

            loop.add_reader = add_reader_and_wake
            waiting = asyncio.create_task(body.wait_for_arrival(MIB))
            await asyncio.wait([waiting], timeout=0.05)
            assert not waiting.done(), "a fast client would be read packet by packet"
            await asyncio.to_thread(client.sendall, LARGE_BODY[1000:])

            assert await waiting
            assert take(body, MIB) == LARGE_BODY[:MIB]

    uvloop.run(scenario())


def test_end_of_the_stream_ends_the_wait(endless_wait):
    async def scenario():
        async with request(LARGE_HEAD, tcp_pair) as (client, body, _):
            client.sendall(b"start")
            asyncio.get_running_loop().call_soon(client.shutdown, socket.SHUT_WR)

            assert not await body.wait_for_arrival(MIB)
            assert await body.read() == b"start"
            with pytest.raises(BodyTruncated):
                await body.read()

    uvloop.run(scenario())


def test_cancelled_wait_leaves_the_socket_readable(endless_wait):
    async def scenario():
        async with request(LARGE_HEAD, tcp_pair) as (client, body, _):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(body.wait_for_arrival(MIB), 0.01)

            client.sendall(b"start")
            assert await body.read() == b"start"

    uvloop.run(scenario())


@pytest.mark.parametrize(
    "obstacle", ["chunked", "small buffer", "no descriptor", "unix socket", "other system"]
)
def test_body_that_cannot_be_awaited_is_read_at_once(obstacle, endless_wait, monkeypatch):
    head, start = LARGE_HEAD, b"start"
    if obstacle == "chunked":
        head = HEAD.replace(b"Content-Length: 9000", b"Transfer-Encoding: chunked")
        start = b"5\r\nstart\r\n"

    def connect():
        client, server = socket.socketpair() if obstacle == "unix socket" else tcp_pair()
        if obstacle == "small buffer":
            server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 * 1024)
        return client, server

    async def scenario():
        async with request(head, connect) as (client, body, _):
            client.sendall(start)
            with monkeypatch.context() as patch:
                if obstacle == "no descriptor":
                    patch.setattr(os, "dup", Mock(side_effect=OSError(errno.EMFILE, "too many")))
                elif obstacle == "other system":
                    patch.setattr("sos.net.tcp.sys", Mock(platform="darwin"))
                assert not await body.wait_for_arrival(MIB)

            assert await body.read() == b"start"

    uvloop.run(scenario())
