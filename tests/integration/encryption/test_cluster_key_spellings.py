"""Nodes connect whether or not an editor added a byte order mark to their cluster key."""

import asyncio

import pytest

from sos.config.cluster_key import key_spellings
from sos.peer.plain import blob as plain
from tests.support.cluster import blob_nodes
from tests.support.cluster.node_ports import close_all, connected, credentials_of, make_node, until

PLAIN = b"0123456789abcdef0123"
MARKED = b"\xef\xbb\xbf" + PLAIN
PAIRS = [(PLAIN, MARKED), (MARKED, PLAIN), (PLAIN + b"\r", PLAIN + b" ")]


@pytest.mark.parametrize("has_tls", [True, False])
@pytest.mark.parametrize(("caller", "callee"), PAIRS)
def test_node_port_connects_when_only_one_side_dials(caller, callee, has_tls):
    def node(name, key):
        return make_node(name, credentials=credentials_of(key, is_enabled=has_tls))

    async def scenario():
        one = node("n1", caller)
        two = node("n2", callee)
        one.transport.set_peers({"n2": two.address})
        await two.transport.start()
        await one.transport.start()
        errors = set()
        await until(
            lambda: (
                errors.update(link.trouble for link in one.transport.status())
                or one.transport.connected()
            ),
            "connected",
        )
        await connected(one, two)
        # This error would abort a node's startup.
        assert not any("cluster key" in str(text) for text in errors)
        await close_all(one, two)

    asyncio.run(scenario())


@pytest.mark.parametrize("has_tls", [True, False])
@pytest.mark.parametrize(("caller", "callee"), PAIRS)
def test_blob_port_connects(caller, callee, has_tls, tmp_path):
    async def scenario():
        one = blob_nodes.Node(1, tmp_path / "1", key=caller)
        two = blob_nodes.Node(2, tmp_path / "2", key=callee)
        for node in (one, two):
            await node.start()
            node.set_tls(is_enabled=has_tls)

        async with one.peers.put(two.address, blob_nodes.blob(1)) as stream:
            await stream.write(b"hello")
            await stream.commit()

        assert two.stored() == [blob_nodes.blob(1).hex()]
        await one.close()
        await two.close()

    asyncio.run(scenario())


def test_blob_port_of_0_9_0_may_prove_the_key_with_its_mark(tmp_path, monkeypatch):
    receive = plain.receive
    marked = b"\xef\xbb\xbf" + blob_nodes.KEY
    monkeypatch.setattr(
        plain, "receive", lambda channel, _, **rest: receive(channel, marked, **rest)
    )

    async def test(made):
        for node in made:
            node.set_tls(is_enabled=False)
        await made[0].peers.ping(made[1].address)

    blob_nodes.run(tmp_path, 2, test)


def test_a_key_of_blanks_does_not_admit_an_empty_key():
    assert all(b" " * 16 in key for key in key_spellings(b" " * 16))
