"""TLS on the blob port: peers with `--node-tls off`, and changes of the credentials."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from copy import replace

import pytest

from sos.base.limits import MIB
from sos.blob.rpc.errors import PeerRefused, PeerUnreachable
from tests.support.cluster.blob_nodes import KEY, Node, blob, body, listener, run, until

NEW_KEY = b"the next cluster key of this test"
TEXT = b"bytes that must stay private " * 100_000
TLS_HANDSHAKE = 22


class Relay:
    """Forwards connections to a node, and records their bytes."""

    def __init__(self, node: Node, *, cuts_tls: bool) -> None:
        self.address = node.address
        self.recorded = bytearray()
        self.open_count = 0
        self._host, self._port = node.address.address.split(":")
        self._cuts_tls = cuts_tls

    async def forward(self, reader, writer) -> None:
        first = await reader.read(1)
        if self._cuts_tls and first[0] == TLS_HANDSHAKE:
            writer.close()
            return
        self.open_count += 1
        far_reader, far_writer = await asyncio.open_connection(self._host, int(self._port))
        far_writer.write(first)
        with suppress(asyncio.CancelledError):
            await asyncio.gather(self._copy(reader, far_writer), self._copy(far_reader, writer))
        self.open_count -= 1

    async def _copy(self, reader, writer) -> None:
        try:
            with suppress(OSError):
                while data := await reader.read(MIB):
                    self.recorded += data
                    writer.write(data)
        finally:
            writer.close()


@asynccontextmanager
async def relay_to(node: Node, *, cuts_tls: bool = False) -> AsyncIterator[Relay]:
    relay = Relay(node, cuts_tls=cuts_tls)
    async with await asyncio.start_server(relay.forward, sock=listener()) as server:
        port = server.sockets[0].getsockname()[1]
        relay.address = replace(node.address, address=f"127.0.0.1:{port}")
        try:
            yield relay
        finally:
            server.abort_clients()  # Closing the server would wait for the pooled connections.


async def copy_both_ways(client: Node, address, number: int) -> None:
    async with client.peers.put(address, blob(number)) as stream:
        for start in range(0, len(TEXT), MIB):
            await stream.write(TEXT[start : start + MIB])
        await stream.commit()
    async with client.peers.get(address, blob(number), 0, len(TEXT)) as answer:
        assert b"".join([bytes(view) async for view, _ in answer.body()]) == TEXT


@pytest.mark.parametrize("client_has_tls", [True, False])
@pytest.mark.parametrize("server_has_tls", [True, False])
def test_blobs_are_encrypted_exactly_if_both_nodes_have_tls(
    tmp_path, client_has_tls, server_has_tls
):
    async def test(made):
        client, server = made
        client.set_tls(is_enabled=client_has_tls)
        server.set_tls(is_enabled=server_has_tls)
        async with relay_to(server) as relay:
            await copy_both_ways(client, relay.address, 1)
        assert (TEXT[:100] not in relay.recorded) == (client_has_tls and server_has_tls)
        assert not client.peers.is_suspect(server.id)

    run(tmp_path, 2, test)


def test_two_tls_nodes_cannot_be_downgraded(tmp_path):
    async def test(made):
        client, server = made
        async with relay_to(server, cuts_tls=True) as relay:
            with pytest.raises(PeerRefused, match="both nodes have TLS"):
                await copy_both_ways(client, relay.address, 1)
        assert server.connected == []

    run(tmp_path, 2, test)


@pytest.mark.parametrize("requiring", [0, 1], ids=["client", "server"])
def test_requiring_tls_closes_pooled_plain_connections(tmp_path, requiring):
    async def test(made):
        client, server = made
        made[1 - requiring].set_tls(is_enabled=False)
        async with relay_to(server) as relay:
            await client.peers.ping(relay.address)
            await until(lambda: relay.open_count == 1)

            made[requiring].set_tls(is_required=True)

            await until(lambda: relay.open_count == 0)
            with pytest.raises(PeerUnreachable):
                await client.peers.ping(relay.address)
        assert server.connected == [client.id]

    run(tmp_path, 2, test)


def test_key_rotation_fails_no_request(tmp_path):
    """One upload lasts through the whole rotation, and others start after each step."""

    async def test(made):
        client, server = made
        async with client.peers.put(server.address, blob(100)) as stream:
            for step, keys in enumerate([(KEY, NEW_KEY), (NEW_KEY, KEY), (NEW_KEY,)]):
                for index, node in enumerate(made):
                    node.set_tls(keys=keys)
                    await stream.write(body(1000))
                    await copy_both_ways(client, server.address, 2 * step + index)
            assert (await stream.commit()).size_bytes == 6000
        await client.peers.ping(server.address)
        assert not client.peers.is_suspect(server.id)

    run(tmp_path, 2, test)


def test_key_rotation_during_a_handshake_fails_no_request(tmp_path):
    """On a busy machine, a whole rotation can pass at any step of a new connection."""

    async def test(made):
        client, server = made
        for steps in range(40):
            for node in made:
                node.set_tls(keys=(KEY,))
            request = asyncio.create_task(client.peers.ping(server.address))
            for _ in range(steps):
                await asyncio.sleep(0)
            for node in made:
                node.set_tls(keys=(NEW_KEY,))
            await request
            assert not client.peers.is_suspect(server.id)

    run(tmp_path, 2, test)


@pytest.mark.parametrize("is_busy", [False, True])
def test_connection_under_a_retired_key_takes_no_further_request(tmp_path, is_busy):
    async def test(made):
        client, server = made
        async with client.peers.put(server.address, blob(1)) as stream:
            if is_busy:
                server.set_tls(keys=(NEW_KEY,))
            await stream.commit()
        server.set_tls(keys=(NEW_KEY,))

        with pytest.raises(PeerRefused, match="cluster key is different"):
            await client.peers.drop(server.address, blob(1))

        assert server.stored() == [blob(1).hex()]

    run(tmp_path, 2, test)
