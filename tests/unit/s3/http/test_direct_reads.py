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
async def request(start):
    """Send ``start``. Later bytes stay in the kernel until the test yields to the event loop."""
    loop, handler = asyncio.get_running_loop(), Handler()
    client, server = socket.socketpair()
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
