"""A read of many parts, on a real catalog. The blob reader only records what is read and pinned."""

import asyncio
import sys
from copy import replace
from types import SimpleNamespace

import pytest

from sos.base.errors import Corruption, Unavailable
from sos.base.features import LEVEL
from sos.base.limits import PARTS_RELEASED_MAX, UNLINK_DELAY_S
from sos.blob.rpc.pin_keeper import PinKeeper
from sos.catalog.schema.commands import RaiseLevel, ReportHolders
from sos.catalog.schema.replicas.erasure import SetErasure
from sos.catalog.store.reader import StoreReader
from sos.catalog.store.reading.views import View
from sos.link import Barrier
from sos.link.protocol import NodeState
from sos.service.catalog_access.client import CatalogClient
from sos.service.objects.long_reads import LongReads
from sos.service.objects.reader import ObjectReader
from sos.service.objects.server_side_copy import one_piece
from sos.service.replicas.peers import MemberAddresses
from tests.support.clock import VirtualLoop
from tests.support.samples.catalog import NODES, blob_id, delete
from tests.support.samples.erasure import SCHEME, SIZE_BYTES, encoding, replacement
from tests.support.samples.members import member
from tests.support.samples.uploads import open_catalog

PARTS = 40
IN_TIME_S = UNLINK_DELAY_S / 2 - 0.1


class Blobs:
    """Each opened range yields its blob's id as its only piece."""

    def __init__(self):
        self.opened = []
        self.pinned = set()
        self.blocks = SimpleNamespace(is_up=bool)

    def seems_readable(self, location):
        return any(location)

    async def open(self, *, blob_id, holders, stripe, start, stop, **_):
        if not holders and stripe is None:
            raise Corruption("no replica")
        self.opened.append((blob_id, start, stop))
        return one_piece(blob_id)

    def pin(self, copies):
        async def record(*arguments):
            self.pinned.update(arguments[-1])

        holders = SimpleNamespace(pin=record, is_down=lambda _: False)
        return PinKeeper(holders, holders, self_id=NODES[0], copies=copies)


class Gateway:
    """It is also its own link to the core."""

    def __init__(self, catalog, count=PARTS):
        self.catalog = catalog
        self.state = NodeState(node=NODES[0], members=tuple(map(member, NODES[:3])))
        self.client = CatalogClient(self, StoreReader(catalog.store.file.parents[1]))
        self.blobs = Blobs()
        members = MemberAddresses(self)
        long_reads = LongReads(self.client, members, self.blobs)
        self.reader = ObjectReader(
            members=members, blobs=self.blobs, long_reads=long_reads, keys=None, encryption=None
        )
        catalog.do(RaiseLevel(level=LEVEL))
        upload = catalog.create()
        numbers = range(1, count + 1)
        for number in numbers:
            catalog.part(upload, number, catalog.body(SIZE_BYTES))
        catalog.complete(upload, *numbers)
        self.ids = [*map(blob_id, numbers)]
        with catalog.store.view() as view:
            self.found = self.reader.locate(view, view.object(catalog.bucket().bucket_id, "k"))

    async def barrier(self, key=None):
        return Barrier(index=0, generation=0)

    def open(self, start=0, unread=0):
        stop = self.found.record.size_bytes - unread
        return self.reader.open(self.client, self.found, start, stop)

    async def check_survives(self, stream, files=None):
        await asyncio.sleep(IN_TIME_S)
        assert self.blobs.pinned == set(files or self.ids), "P13"
        assert await rest_of(stream) == self.ids


async def rest_of(stream):
    return [bytes(piece) async for piece in stream]


def run(test):
    async def leave_no_task():
        await test
        await asyncio.sleep(1)
        assert len(asyncio.all_tasks()) == 1

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(leave_no_task())


@pytest.fixture
def catalog(tmp_path):
    with open_catalog(tmp_path) as catalog:
        yield catalog


def test_long_range_looks_up_only_what_is_read_and_pins_nothing_else(catalog, monkeypatch):
    gateway = Gateway(catalog)
    numbers = []
    part = View.part
    monkeypatch.setattr(View, "part", lambda *call: numbers.append(call[-1]) or part(*call))

    async def test():
        async with await gateway.open(SIZE_BYTES + 5, unread=7) as stream:
            await asyncio.sleep(60)
            assert (numbers, gateway.blobs.pinned) == ([2], set())
            assert await rest_of(stream) == gateway.ids[1:]
            await stream.restart(SIZE_BYTES)
            await anext(stream)

    run(test())
    first, *_, last, restarted = gateway.blobs.opened
    assert first == (blob_id(2), 5, SIZE_BYTES)
    assert last == (blob_id(PARTS), 0, SIZE_BYTES - 7)
    assert restarted == (blob_id(3), 5, SIZE_BYTES)


@pytest.mark.parametrize("count", [PARTS, PARTS_RELEASED_MAX + 1])
def test_waiting_read_survives_a_delete_and_the_end_of_another_read(catalog, count):
    gateway = Gateway(catalog, count)

    async def test():
        async with await gateway.open() as stream:
            async with await gateway.open() as other:
                await other.aclose()
            await asyncio.sleep(20)
            catalog.do(delete("k"))
            await gateway.check_survives(stream)
            with pytest.raises(Corruption, match="deleted"):
                await gateway.open()

    run(test())


def test_running_read_survives_an_overwrite(catalog):
    gateway = Gateway(catalog)

    async def test():
        async with await gateway.open() as stream:
            catalog.put("k", SIZE_BYTES)
            assert await rest_of(stream) == gateway.ids

    run(test())


def test_delete_pins_the_files_to_which_a_part_has_moved(catalog):
    gateway = Gateway(catalog)

    async def test():
        async with await gateway.open() as stream:
            catalog.do(SetErasure(scheme=SCHEME))
            encode = replace(encoding(first=100), blob=gateway.ids[-1])
            move = replace(replacement(encode.fragments[0], NODES[0], 103), blob=encode.blob)
            assert catalog.do(encode).existed
            assert catalog.do(move).existed
            await asyncio.sleep(UNLINK_DELAY_S)
            catalog.do(delete("k"))
            fragments = map(blob_id, (101, 102, 103))
            await gateway.check_survives(stream, [*gateway.ids[:-1], *fragments])

    run(test())


@pytest.mark.parametrize("delay_s", [0, 3600])
def test_lagging_catalog_pins_every_part(catalog, delay_s):
    gateway = Gateway(catalog)

    async def fail(key=None):
        await asyncio.sleep(delay_s)
        raise Unavailable("no leader")

    async def test():
        async with await gateway.open() as stream:
            await asyncio.sleep(20)
            gateway.barrier = fail
            await gateway.check_survives(stream)

    run(test())


def test_full_disk_replaces_the_view_with_pins(catalog):
    gateway = Gateway(catalog)

    async def test():
        async with await gateway.open() as stream:
            gateway.state = replace(gateway.state, without_room=(NODES[0],))
            await gateway.check_survives(stream)
        async with await gateway.open() as stream:
            assert await rest_of(stream) == gateway.ids

    run(test())


@pytest.mark.skipif(sys.platform != "linux", reason="commits sync on other systems")
def test_long_read_lets_the_catalog_begin_checkpoints(catalog):
    gateway = Gateway(catalog)

    async def test():
        async with await gateway.open() as stream:
            catalog.store.wants_checkpoints = True
            catalog.put("other", 0)
            await gateway.check_survives(stream)
            catalog.put("other", 0)
            assert catalog.store.unsynced_bytes

    run(test())


def test_lost_part_fails_the_read_before_its_first_byte(catalog):
    gateway = Gateway(catalog)
    for node in NODES[:3]:
        catalog.do(ReportHolders(node=node, sequence=1, gained=(), lost=(gateway.ids[-1],)))

    with pytest.raises(Corruption, match="no replica"):
        run(gateway.open())
