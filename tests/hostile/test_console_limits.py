"""Console requests on the admin port stream freely, but cannot lock out probes."""

import asyncio
import hashlib
import os
import socket
from contextlib import AsyncExitStack, asynccontextmanager

import uvloop
from aiohttp import web

from sos.admin.http_server import HttpServer
from sos.admin.messages import Response

_MIB = 1024 * 1024
_FLOOD = 100  # more connections than the port has slots


class _Port:
    """An admin port whose console returns the digest of a body. ``?user`` counts as signed in."""

    def __init__(self, stack, **limits):
        self.started = asyncio.Queue()
        self.ended = asyncio.Queue()
        self._stack = stack
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.server = HttpServer(
            self._api, listener=self._listener, open_console=lambda: self, **limits
        )

    async def _api(self, request):
        return Response(status=200, body=b"ok")

    async def handle(self, raw):
        if "user" in raw.query:
            self.server.mark_authenticated(raw)
        self.started.put_nowait(raw.path)
        try:
            if raw.path == "/console/refuse":
                return web.Response(status=403)
            if raw.path == "/console/endless":
                response = web.StreamResponse()
                await response.prepare(raw)
                while True:
                    await response.write(bytes(_MIB))
            digest = hashlib.sha256()
            async for chunk in raw.content.iter_any():
                digest.update(chunk)
            return web.Response(body=digest.digest())
        finally:
            self.ended.put_nowait(raw.path)

    async def close(self):
        pass

    async def connect(self, data=b""):
        reader, writer = await asyncio.open_connection(*self._listener.getsockname())
        self._stack.callback(lambda: writer.transport.abort())
        writer.write(data)
        return reader, writer


@asynccontextmanager
async def _served(**limits):
    async with asyncio.timeout(20), AsyncExitStack() as stack:
        port = _Port(stack, **limits)
        await port.server.start()
        stack.push_async_callback(port.server.close)
        yield port


def _head(target, size_bytes, extra=b""):
    method = b"PUT" if size_bytes else b"GET"
    lines = b"%s %s HTTP/1.1\r\nHost: n1\r\nContent-Length: %d\r\n" % (method, target, size_bytes)
    return lines + extra + b"\r\n"


async def _status(reader):
    return int((await reader.readuntil(b"\r\n\r\n")).split()[1])


def test_large_bodies_arrive_intact_on_one_connection():
    async def scenario():
        async with _served() as port:
            reader, writer = await port.connect()
            for size_bytes in (20 * _MIB, 300_000, 1, 3 * _MIB):
                body = os.urandom(size_bytes)
                writer.write(_head(b"/console/up", size_bytes) + body)
                assert await _status(reader) == 200
                assert await reader.readexactly(32) == hashlib.sha256(body).digest()

    uvloop.run(scenario())


def test_foreign_cookies_are_accepted_only_by_the_console():
    cookies = b"Cookie: " + "; ".join(f"c{n}=é{'x' * 400}" for n in range(100)).encode() + b"\r\n"

    async def scenario():
        async with _served() as port:
            for target, status in ((b"/console/", 200), (b"/", 302), (b"/status", 431)):
                reader, _ = await port.connect(_head(target, 0, cookies))
                assert await _status(reader) == status

    uvloop.run(scenario())


def test_refusal_reaches_a_client_that_sends_its_whole_body_first():
    async def scenario():
        async with _served() as port:
            reader, writer = await port.connect(_head(b"/console/refuse", 20 * _MIB))
            writer.write(bytes(20 * _MIB))
            await writer.drain()
            assert await _status(reader) == 403

    uvloop.run(scenario())


def test_flood_does_not_evict_the_upload_of_a_signed_in_user():
    async def scenario():
        async with _served() as port:
            reader, writer = await port.connect(_head(b"/console/up?user", 1))
            await port.started.get()
            for _ in range(_FLOOD):
                await port.connect(_head(b"/console/anonymous", 1))
                await port.started.get()
            assert await port.ended.get() == "/console/anonymous"
            writer.write(b"x")
            assert await _status(reader) == 200

    uvloop.run(scenario())


def test_signed_in_users_cannot_lock_out_probes():
    async def scenario():
        async with _served() as port:
            for _ in range(_FLOOD):
                await port.connect(_head(b"/console/up?user", 1))
                await port.started.get()
            reader, _ = await port.connect(_head(b"/healthz", 0))
            assert await _status(reader) == 200

    uvloop.run(scenario())


def test_stalled_transfers_are_ended():
    async def scenario():
        async with _served(stall_s_max=0.1) as port:
            for head in (_head(b"/console/up?user", 1), _head(b"/console/endless?user", 0)):
                await port.connect(head)
                assert await port.ended.get() == await port.started.get()

    uvloop.run(scenario())


def test_upload_that_ends_early_does_not_keep_its_slot():
    async def scenario():
        async with _served(stall_s_max=0.1) as port:
            _, writer = await port.connect(_head(b"/console/up?user", 1))
            writer.write_eof()
            await port.ended.get()

    uvloop.run(scenario())


def test_cancelled_upload_ends_at_once():
    async def scenario():
        async with _served(stall_s_max=1000) as port:
            _, writer = await port.connect(_head(b"/console/up?user", 2) + b"x")
            await port.started.get()
            writer.close()
            await port.ended.get()

    uvloop.run(scenario())


def test_shutdown_delivers_a_response_that_is_under_way():
    async def scenario():
        async with _served() as port:
            reader, writer = await port.connect(_head(b"/console/up", 1))
            await port.started.get()
            closing = asyncio.create_task(port.server.close(drain_s=30))
            await asyncio.sleep(0)
            writer.write(b"x")
            assert await _status(reader) == 200
            await closing

    uvloop.run(scenario())
