"""Encoding on arrival with hung and full disks, slow clients and little memory."""

import asyncio
import errno
import threading
import tracemalloc
from collections import Counter
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace

import pytest

from sos.base.errors import DiskFull, Unavailable
from sos.base.free_space import EncodingRoom
from sos.base.limits import MIB
from sos.base.timing.clock import SystemClock, SystemIds
from sos.base.timing.slowdown import Slowdown
from sos.blob.ids import BlobIds, is_fragment_id
from sos.blob.retained_body import RetainedBody
from sos.blob.store.buffers import forget_unneeded
from sos.blob.upload_memory import UploadMemory
from sos.catalog.schema.replicas.placement import PlacementPolicy
from sos.service.erasure.on_arrival import ArrivalEncoder
from sos.service.erasure.streaming import StreamingEncoder
from sos.service.replicas.peers import MemberAddresses
from sos.service.replicas.placed_writer import PlacedWriter
from sos.shared.redundancy import Scheme
from tests.support.cluster.blob_nodes import body, chunked, run, until

SCHEME = Scheme(2, 1)


class SkippingClock(SystemClock):
    skipped_s = 0

    def monotonic(self):
        return super().monotonic() + self.skipped_s


class Gateway:
    """The first node's encoder. It may retain 40 MiB."""

    def __init__(self, made, scheme=SCHEME, *, is_converting=False, slowdown=None):
        self.scheme = scheme
        first, self.made = made[0], made
        self.memory, self.clock, self.outcomes = UploadMemory(128 * MIB), SkippingClock(), Counter()
        self.ids = BlobIds(SystemIds())
        member = partial(SimpleNamespace, leaving=False, is_reachable=True)
        state = SimpleNamespace(
            policy=PlacementPolicy(erasure=scheme, may_have_fragments=True),
            members=[member(node=one.id, blob_address=one.address.address) for one in made],
            others=(),
            without_room=(),
            rooms=(),
            encoding_room=EncodingRoom(),
            stalled=(),
        )
        link = SimpleNamespace(state=state, applied_index=1, slowdown=slowdown or Slowdown())
        members = MemberAddresses(link)
        counter = SimpleNamespace(add=lambda _, outcome: self.outcomes.update([outcome]))
        first.writer = first.new_writer(room=self.memory)
        self.placed = PlacedWriter(members, first.writer, first.reader)
        streaming = StreamingEncoder(
            members=members,
            files=first.files,
            peers=first.peers,
            reader=first.reader,
            self_id=first.id,
        )
        self.encoder = ArrivalEncoder(
            SimpleNamespace(
                link=link, peek=lambda query: query(SimpleNamespace(get=lambda *_: None))
            ),
            members=members,
            writer=first.writer,
            memory=self.memory,
            ids=self.ids,
            clock=self.clock,
            metrics=SimpleNamespace(counter=lambda *_: counter),
            streaming=streaming if is_converting else None,
        )

    async def write(self, chunks, size_bytes):
        blob, members = self.ids.of_file(1), [node.address for node in self.made]
        replicate = partial(self.made[0].writer.write, blob_id=blob, members=members, quorum=2)
        written = await self.encoder.write(blob, chunks, size_bytes, self.scheme, replicate)
        if written.scheme is not None:
            self.encoder.count_commit(is_listed=True)
        return written

    async def put(self, size_bytes, *, is_announced=True, chunks=None):
        data = body(size_bytes)
        chunks = chunks or chunked(data, 300_000)
        written = await self.write(chunks, size_bytes if is_announced else None)
        async with await self.placed.open(written) as stream:
            assert b"".join([bytes(view) async for view in stream]) == data
        return written

    async def assert_no_fragment_remains(self):
        await self.made[0].writer.close()
        await until(lambda: not any(node.temporary() for node in self.made))
        names = [name for node in self.made for name in node.stored()]
        assert not [name for name in names if is_fragment_id(bytes.fromhex(name))]
        assert self.memory.spare_bytes == self.memory.retained_bytes_max


@contextmanager
def hung_disk(node):
    released, create = threading.Event(), node.disk.create
    node.disk.create = lambda *words, **options: released.wait() and create(*words, **options)
    try:
        yield
    finally:
        released.set()


@pytest.mark.parametrize("size", [MIB, 5 * MIB])
@pytest.mark.parametrize("hung", [0, 2], ids=["local", "remote"])
def test_hung_disk_delays_one_write_and_is_used_again_later(tmp_path, hung, size):
    async def test(made):
        gateway = Gateway(made)
        with hung_disk(made[hung]):
            for _ in range(2):
                await gateway.put(size)
        assert gateway.outcomes == {"target_slow": 1, "no_targets": 1}
        await gateway.assert_no_fragment_remains()

        gateway.clock.skipped_s = 60
        assert (await gateway.put(size)).scheme == SCHEME

    run(tmp_path, 3, test)


def test_earlier_hang_of_the_local_disk_does_not_lengthen_the_wait_for_another(tmp_path):
    async def test(made):
        # With the tenfold wait, the hung disk would recover in time to store its fragment.
        gateway = Gateway(made, slowdown=Slowdown(disk_wait_s=lambda: 10.0))
        with hung_disk(made[2]):
            write = asyncio.ensure_future(gateway.put(MIB))
            await asyncio.wait([write], timeout=10)
        await write
        assert gateway.outcomes == {"target_slow": 1}

    run(tmp_path, 3, test)


def test_spare_member_stands_in_for_a_hung_one(tmp_path):
    async def test(made):
        gateway = Gateway(made)
        with hung_disk(made[3]):
            while not gateway.outcomes["target_slow"]:
                await gateway.put(MIB)
            assert [(await gateway.put(MIB)).scheme for _ in range(5)] == [SCHEME] * 5

    run(tmp_path, 4, test)


@pytest.mark.parametrize("size", [MIB, 5 * MIB])
def test_full_disk_gives_replicas(tmp_path, size):
    def refuse(*_, **__):
        raise DiskFull(errno.ENOSPC, "No space left on device")

    async def test(made):
        gateway, made[1].disk.create = Gateway(made), refuse
        await gateway.put(size)
        assert gateway.outcomes == {"target_full": 1}
        await gateway.assert_no_fragment_remains()

    run(tmp_path, 3, test)


@pytest.mark.parametrize(("is_announced", "outcome"), [(True, "too_large"), (False, "no_memory")])
def test_body_above_the_memory_limit_gives_replicas(tmp_path, is_announced, outcome):
    async def test(made):
        gateway = Gateway(made)
        await gateway.put(41 * MIB, is_announced=is_announced)
        assert gateway.outcomes == {outcome: 1}
        await gateway.assert_no_fragment_remains()

    run(tmp_path, 3, test)


def test_silent_client_gives_its_memory_back_before_its_body_ends(tmp_path):
    async def test(made):
        gateway, data = Gateway(made), body(12 * MIB)

        async def slow():
            yield data[:-1]
            await until(lambda: gateway.memory.retained.used_bytes == 0)
            await gateway.put(16 * MIB)
            yield data[-1:]

        await gateway.put(len(data), chunks=slow())
        assert gateway.outcomes == {"slow_client": 1, "encoded": 1}

    run(tmp_path, 3, test)


def test_cancelled_write_leaves_nothing(tmp_path):
    async def test(made):
        gateway = Gateway(made)
        with hung_disk(made[2]):
            writing = asyncio.create_task(gateway.put(3 * MIB))
            await until(made[1].stored)
            writing.cancel()
            await asyncio.wait([writing])
        await gateway.assert_no_fragment_remains()

    run(tmp_path, 3, test)


def test_write_that_is_cancelled_while_it_waits_for_the_client_releases_its_memory(tmp_path):
    async def silent():
        yield body(MIB)
        await asyncio.Event().wait()

    async def test(made):
        gateway, chunks = Gateway(made), silent()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(gateway.write(chunks, 2 * MIB), 0.05)
        await chunks.aclose()
        await gateway.assert_no_fragment_remains()

    run(tmp_path, 3, test)


def test_concurrent_bodies_stay_within_the_budget(tmp_path, monkeypatch):
    """Replicas have their own limit, so they are discarded here. The odd size forces copies."""

    async def interleaved():
        for _ in range(16):
            await asyncio.sleep(0)
            yield block

    async def discard(chunks):
        async for _ in chunks:
            pass

    async def test(made):
        gateway = Gateway(made)
        await gateway.put(MIB)  # Connect first: tracing makes the first handshakes very slow.
        for _ in range(2):  # Empty the pool, so that every buffer is traced.
            forget_unneeded()
        tracemalloc.start()
        write = partial(gateway.encoder.write, gateway.ids.of_file(1))
        written = await asyncio.gather(
            *(write(interleaved(), size, SCHEME, discard) for _ in range(8))
        )
        receivers_bytes = size  # Two fragments arrive in this same process.
        assert not gateway.outcomes["no_memory"]
        assert any(one and one.scheme == SCHEME for one in written), gateway.outcomes
        assert tracemalloc.get_traced_memory()[1] < 40 * MIB + receivers_bytes

    monkeypatch.setattr("sos.blob.upload_memory._QUEUED_S_MAX", 200)
    block = body(MIB + 1)
    size = 16 * len(block)
    try:
        run(tmp_path, 3, test)
    finally:
        tracemalloc.stop()


def test_corruption_in_memory_does_not_reach_the_replicas():
    async def test():
        retained = RetainedBody(chunked(body(MIB), MIB), UploadMemory())
        await retained.receive(60)
        async for piece in retained.read(0, 1):
            piece[0] ^= 1
        with pytest.raises(Unavailable, match="corrupted in memory"):
            _ = [chunk async for chunk in retained.replay()]

    asyncio.run(test())


# --- a store that receives a conversion -----------------------------------------------------------
@contextmanager
def without_memory(gateway):
    with gateway.memory.retained.admit(gateway.memory.retained_bytes_max, "test"):
        yield


@pytest.mark.parametrize("scheme", [SCHEME, Scheme(4, 2)], ids=str)
def test_conversion_writes_the_same_fragments_without_memory(tmp_path, scheme):
    def contents(written):
        return [(fragment.size_bytes, fragment.crc64) for fragment in written.fragments]

    async def test(made):
        gateway = Gateway(made, scheme, is_converting=True)
        for size in (MIB, 4 * MIB, 4 * MIB + 1, 9 * MIB - 5):
            from_memory = await gateway.put(size)
            with without_memory(gateway):
                assert contents(await gateway.put(size)) == contents(from_memory)
        assert gateway.outcomes == {"encoded": 8}

    run(tmp_path, scheme.total, test)


@pytest.mark.parametrize("sent_bytes", [MIB, 3 * MIB, 4 * MIB + 1])
def test_conversion_keeps_no_fragment_of_a_body_that_fails(tmp_path, sent_bytes):
    async def chunks():
        yield body(sent_bytes)
        raise ValueError("wrong digest")

    async def test(made):
        gateway = Gateway(made, is_converting=True)
        with without_memory(gateway), pytest.raises(ValueError, match="wrong digest"):
            await gateway.write(chunks(), 4 * MIB + 1)
        await gateway.assert_no_fragment_remains()

    run(tmp_path, 3, test)


@pytest.mark.parametrize("full", [0, 2], ids=["local", "remote"])
def test_conversion_writes_no_replicas_beside_a_full_disk(tmp_path, full):
    def refuse(*_, **__):
        raise DiskFull(errno.ENOSPC, "No space left on device")

    async def test(made):
        gateway = Gateway(made, is_converting=True)
        made[full].disk.create = refuse
        with pytest.raises(Unavailable):
            await gateway.put(5 * MIB)
        await gateway.assert_no_fragment_remains()
        assert not any(node.stored() for node in made)

    run(tmp_path, 3, test)
