"""Writes under a number of replicas: members that are down, full or failing are substituted."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from copy import replace
from types import SimpleNamespace

import pytest

from sos.base.checksum import crc64nvme
from sos.base.errors import StorageFull
from sos.base.timing.slowdown import Slowdown
from sos.blob.quorum_writer import BlobWriter
from sos.blob.rpc.errors import PeerFull
from sos.catalog.schema.replicas.placement import NodePlacement, PlacementPolicy
from sos.link.protocol import NodeState
from sos.service.replicas.peers import MemberAddresses
from sos.service.replicas.placed_writer import PlacedWriter
from tests.support.fakes.object_service import Stream
from tests.support.samples.members import member

NODES = [f"n{number}@0" for number in range(5)]
BLOB = b"b" * 16
DATA = b"x" * 700_000


class Peers:
    """The blob ports of all members, and a reader of their replicas."""

    def __init__(self):
        self.slowdown = Slowdown()
        self.stored = {}
        self.refusing = set()
        self.asked = []

    @asynccontextmanager
    async def put(self, peer, blob_id, claim=None):
        self.asked.append(peer.node)
        data = bytearray()

        async def write(piece, crc, ledger=None):
            if peer.node in self.refusing:
                raise PeerFull("no space")
            data.extend(piece)

        async def commit():
            self.stored[peer.node] = bytes(data)
            return SimpleNamespace(size_bytes=len(data), crc64=crc64nvme(data).to_bytes(8, "big"))

        yield SimpleNamespace(write=write, commit=commit, unsent_bytes=0)

    async def put_small(self, peer, blob):
        async with self.put(peer, blob.blob_id) as stream:
            await stream.write(blob.data, blob.crc)
            await stream.commit()

    async def drop(self, peer, blob_id):
        self.stored.pop(peer.node, None)

    async def open(self, *, holders, **_):
        return Stream(self.stored[holders[0].node])

    def is_down(self, peer):
        return False

    def is_suspect(self, node):
        return False


class Gateway:
    def __init__(self, replicas=3, nodes=()):
        policy = PlacementPolicy(replicas=replicas, nodes=nodes)
        state = NodeState(node=NODES[0], members=tuple(map(member, NODES)), policy=policy)
        self.link = SimpleNamespace(state=state)
        self.members = MemberAddresses(self.link)
        self.placement = self.members.placement(policy)
        self.ranked = self.placement.rank(BLOB)
        self.peers = Peers()

    def write(self):
        async def chunks():
            yield DATA

        async def run():
            writer = BlobWriter(
                None,
                self.peers,
                self_id="other@0",
                is_named=bool,
                was_deleted=bool,
                on_late_holder=print,
            )
            try:
                placed = PlacedWriter(self.members, writer, self.peers)
                return await placed.write(BLOB, chunks(), self.placement)
            finally:
                await writer.close()

        holders = asyncio.run(run()).holders
        assert self.peers.stored == dict.fromkeys(holders, DATA)
        return set(holders)


def test_members_known_to_be_down_or_full_are_not_asked():
    gateway = Gateway()
    down, full, *rest = gateway.ranked
    state = gateway.link.state
    members = tuple(replace(one, is_reachable=one.node != down) for one in state.members)
    gateway.link.state = replace(state, members=members, without_room=(full,))
    assert gateway.write() == set(rest)
    assert gateway.peers.asked == rest


@pytest.mark.parametrize("refusing", [(), (0,), (0, 2), (1, 3), (0, 1, 3)])
def test_members_that_refuse_during_the_body_are_substituted(refusing):
    gateway = Gateway()
    gateway.peers.refusing = {gateway.ranked[rank] for rank in refusing}
    willing = [node for node in gateway.ranked if node not in gateway.peers.refusing]
    assert gateway.write() == set(willing[:3])


@pytest.mark.parametrize("refusing", [(0, 1, 2), (0, 1, 3, 4)])
def test_write_without_a_quorum_fails_and_leaves_no_replica(refusing):
    gateway = Gateway()
    gateway.peers.refusing = {gateway.ranked[rank] for rank in refusing}
    with pytest.raises(StorageFull):
        gateway.write()
    assert gateway.peers.stored == {}


def test_full_members_are_blamed_if_the_substitutes_fill_up_during_the_body():
    gateway = Gateway()
    gateway.peers.refusing = set(gateway.ranked[:2])
    put = gateway.peers.put

    def put_and_fill(*arguments):
        gateway.link.state = replace(gateway.link.state, without_room=tuple(gateway.ranked[3:]))
        return put(*arguments)

    gateway.peers.put = put_and_fill
    with pytest.raises(StorageFull):
        gateway.write()


def test_reads_are_spread_over_the_holders_and_prefer_the_own_zone():
    holders = frozenset(NODES[1:4])
    members = Gateway().members
    first = Counter(members.of(holders)[0].node for _ in range(300))
    assert all(90 <= first[node] <= 110 for node in holders)
    zones = tuple(NodePlacement(name=name, zone="near") for name in ("n0", "n2"))
    members = Gateway(nodes=zones).members
    assert {members.of(holders)[0].node for _ in range(10)} == {NODES[2]}
