"""Bursts of calls to a peer, each of which needs a new connection."""

import asyncio
from contextlib import closing, suppress

from sos.base.limits import PEER_DEAD_S
from sos.blob.rpc.errors import PeerUnreachable
from sos.blob.rpc.handshake import PeerAddress
from tests.support.cluster.blob_nodes import listener, run

CALLS = 120


async def pump(reader, writer):
    with closing(writer), suppress(OSError):
        while data := await reader.read(65536):
            writer.write(data)


async def ping_all(sender, receiver, serve):
    """Ping ``receiver`` many times at once through ``serve``, and return the results."""
    with closing(await asyncio.start_server(serve, sock=listener(), backlog=CALLS)) as relay:
        port = relay.sockets[0].getsockname()[1]
        peer = PeerAddress(node=receiver.id, address=f"127.0.0.1:{port}")
        calls = [sender.peers.ping(peer) for _ in range(CALLS)]
        return await asyncio.gather(*calls, return_exceptions=True)


def test_peer_that_is_busy_with_handshakes_answers_every_call(tmp_path):
    async def test(made):
        one, two = made
        processor = asyncio.Lock()

        async def serve(reader, writer):
            async with processor:  # All handshakes together take longer than the deadline of one.
                await asyncio.sleep(1.5 * PEER_DEAD_S / CALLS)
            far_reader, far_writer = await asyncio.open_connection(*two.address.address.split(":"))
            await asyncio.gather(pump(reader, far_writer), pump(far_reader, writer))

        assert await ping_all(one, two, serve) == [None] * CALLS

    run(tmp_path, 2, test)


def test_calls_that_wait_to_dial_a_silent_peer_fail_with_the_first(tmp_path):
    async def test(made):
        accepted = []

        async def serve(reader, writer):
            accepted.append(writer)
            with closing(writer), suppress(OSError):
                await reader.read()

        results = await ping_all(*made, serve)

        assert {type(result) for result in results} == {PeerUnreachable}
        assert 0 < len(accepted) < CALLS // 4

    run(tmp_path, 2, test)
