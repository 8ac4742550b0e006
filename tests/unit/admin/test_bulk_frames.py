"""Frames that are written and read in bursts."""

import asyncio
import socket
from contextlib import asynccontextmanager

import pytest

from sos.admin.bulk.frames import FrameStream, Kind
from sos.admin.bulk.server import BulkCall
from sos.admin.signing import RequestSignature
from sos.base.limits import KIB, MIB
from sos.host.cpu.event_loop import run

PROOF = RequestSignature.of("secret", challenge="c", nonce="n", method="POST", path="/", body=b"")


@asynccontextmanager
async def session(timeout_s=30):
    streams = []
    for is_client, end in zip((True, False), socket.socketpair(), strict=True):
        reader, writer = await asyncio.open_connection(sock=end)
        streams.append(FrameStream(reader, writer, PROOF, is_client=is_client, timeout_s=timeout_s))
    try:
        yield streams
    finally:
        for stream in streams:
            stream.abort()
        await asyncio.sleep(0)


def test_frames_of_any_size_arrive_whole_and_in_order():
    sizes = [*range(600), *range(64 * KIB - 30, 64 * KIB + 2), 0, 3 * MIB, 1, 0]
    payloads = [bytes([size % 251]) * size for size in sizes]

    async def send(client):
        for payload in payloads:
            await client.send(Kind.BYTES, payload)

    async def exchange():
        async with session() as (client, gateway):
            sending = asyncio.create_task(send(client))
            received = [await gateway.receive() for _ in payloads]
            await sending
            return received

    assert run(exchange()) == [(Kind.BYTES, payload) for payload in payloads]


@pytest.mark.parametrize("yields", [False, True])
def test_sender_of_small_frames_waits_for_a_peer_that_does_not_read(yields):
    async def flood():
        async with session(timeout_s=0.05) as (client, _):
            for _ in range(16 * KIB):
                await client.send(Kind.BYTES, bytes(KIB))
                if yields:
                    await asyncio.sleep(0)

    with pytest.raises(ConnectionError, match="stalled"):
        run(flood())


def call_on(stream, check):
    return BulkCall(stream, "route", [], access_key="root", client="test", check=check)


def test_frame_that_is_sent_after_a_revocation_is_refused():
    revoked = []

    def check():
        if revoked:
            raise PermissionError

    async def exchange():
        async with session() as (client, gateway):
            call = call_on(gateway, check)
            for payload in (b"first", b"second"):
                await client.send(Kind.BYTES, payload)
            assert [await call.receive(), await call.receive()] == [b"first", b"second"]
            revoked.append(True)
            await client.send(Kind.BYTES, b"late")
            with pytest.raises(PermissionError):
                await call.receive()

    run(exchange())


def test_other_tasks_run_between_the_bursts_of_a_buffered_request():
    async def exchange():
        async with session() as (client, gateway):
            for _ in range(100):
                await client.send(Kind.BYTES, bytes(KIB))
            call = call_on(gateway, lambda: None)
            await call.receive()
            started = []
            asyncio.get_running_loop().call_soon(started.append, True)
            for _ in range(99):
                await call.receive()
            return bool(started)

    assert run(exchange())
