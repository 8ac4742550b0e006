"""Nodes connect whether or not an editor added a byte order mark to their cluster key."""

import asyncio

import pytest

from sos.blob.rpc.errors import PeerRefused
from sos.config.cluster_key import KeyRing
from tests.support.cluster import blob_nodes
from tests.support.cluster.node_ports import close_all, connected, credentials_of, make_node, until

PLAIN = b"0123456789abcdef0123"
MARKED = b"\xef\xbb\xbf" + PLAIN
# Pairs of caller and callee. Each side is a key, and whether the node runs release 0.2.0, which
# accepts only the exact key.
PAIRS = [
    ((PLAIN, False), (MARKED, False)),
    ((MARKED, False), (PLAIN, False)),
    ((PLAIN + b"\r", False), (PLAIN + b" ", False)),
    ((PLAIN, False), (MARKED, True)),
    ((MARKED, False), (PLAIN, True)),
    ((PLAIN, True), (MARKED, False)),
    ((MARKED, True), (PLAIN, False)),
    ((PLAIN + b"\r", True), (PLAIN + b"\r", False)),
]


def build(make, key, is_released):
    with pytest.MonkeyPatch.context() as patch:
        if is_released:
            patch.setattr("sos.config.cluster_key.key_spellings", lambda key: (key,))
        return make(key)


@pytest.mark.parametrize("has_tls", [True, False])
@pytest.mark.parametrize(("caller", "callee"), PAIRS)
def test_node_port_connects_when_only_one_side_dials(caller, callee, has_tls):
    def node(name, key):
        return make_node(name, credentials=credentials_of(key, is_enabled=has_tls))

    async def scenario():
        one = build(lambda key: node("n1", key), *caller)
        two = build(lambda key: node("n2", key), *callee)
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


@pytest.mark.parametrize(("caller", "callee"), PAIRS)
def test_blob_port_connects_by_the_second_attempt(caller, callee, tmp_path):
    async def scenario():
        one = build(lambda key: blob_nodes.Node(1, tmp_path / "1", key=key), *caller)
        two = build(lambda key: blob_nodes.Node(2, tmp_path / "2", key=key), *callee)
        await one.start()
        await two.start()

        async def put():
            async with one.peers.put(two.address, blob_nodes.blob(1)) as stream:
                await stream.write(b"hello")
                await stream.commit()

        try:
            await put()
        except PeerRefused:
            assert caller[0] != callee[0]
            await asyncio.sleep(0.05)  # Let the callee notice the closed connection.
            await put()
        assert two.stored() == [blob_nodes.blob(1).hex()]
        await one.close()
        await two.close()

    asyncio.run(scenario())


def test_timeouts_do_not_change_a_spelling_that_worked():
    keys = KeyRing(MARKED)
    keys.confirm("n2", MARKED)
    keys.abandon("n2", MARKED)
    assert keys.choose("n2") == MARKED


def test_a_key_of_blanks_does_not_admit_an_empty_key():
    assert all(b" " * 16 in key for key in KeyRing(b" " * 16).spellings)
