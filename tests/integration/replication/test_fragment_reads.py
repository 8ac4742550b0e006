"""Reads of an encoded blob over real blob ports. Node n holds fragment n."""

import asyncio
import random
import tracemalloc
from contextlib import suppress
from copy import replace
from itertools import combinations

import pytest

from sos.base.checksum import crc64nvme
from sos.base.errors import BlobLost, Corruption, ReplicasUnreachable
from sos.base.limits import MIB
from sos.blob.block_fetch import BlobRead
from sos.blob.erasure.codec import Coder
from sos.blob.location import Fragment, Location, Stripe
from sos.blob.rpc import pin_keeper
from tests.support.cluster.blob_nodes import blob, run, until

PARENT = blob(1)
DATA = random.Random(1).randbytes(4 * MIB + 4321)


async def _encode(nodes, k, data=DATA, first_id=10):
    size = -(-len(data) // k)
    pieces = [data[n * size : (n + 1) * size] for n in range(k)]
    pieces += Coder(range(k), range(k, len(nodes))).compute(pieces, size)
    fragments = []
    for number, (node, piece) in enumerate(zip(nodes, pieces, strict=True), first_id):
        node.members = [one.address for one in nodes]
        node.named.add(blob(number))
        stored = await node.put(blob(number), bytes(piece))
        fragments.append(Fragment(blob(number), len(piece), stored.crc64, (node.address,)))
    return Stripe(k, tuple(fragments))


def _lose(stripe, *numbers):
    """Return a stripe in which these fragments have neither a holder nor a file."""
    fragments = list(stripe.fragments)
    for number in numbers:
        fragments[number] = replace(fragments[number], blob_id=blob(99), holders=())
    return replace(stripe, fragments=tuple(fragments))


def _open(node, stripe, start=0, stop=None, *, data=DATA, holders=()):
    return node.reader.open(
        blob_id=PARENT,
        size_bytes=len(data),
        crc64=crc64nvme(data).to_bytes(8),
        holders=holders,
        stripe=stripe,
        start=start,
        stop=stop,
    )


async def _rest(stream):
    async with stream:
        return b"".join([piece async for piece in stream])


async def _check(node, stripe, start=0, stop=None, *, data=DATA):
    is_equal = await _rest(await _open(node, stripe, start, stop, data=data)) == data[start:stop]
    assert is_equal, (start, stop)


def _corrupt(nodes, number, block):
    with nodes[number].file(blob(10 + number)).open("r+b") as file:
        file.seek(block * MIB + 5)
        file.write(b"damaged")


def _record_requests(node):
    requests, get = [], node.peers.get

    def recording(peer, blob_id, start, stop, **options):
        requests.append((blob_id, start, stop))
        return get(peer, blob_id, start, stop, **options)

    node.peers.get = recording
    return requests


def test_a_healthy_read_fetches_only_its_range_and_decodes_nothing(tmp_path):
    async def test(nodes):
        stripe = await _encode(nodes, 2)
        size, requests = stripe.slice_bytes, _record_requests(nodes[2])
        await _check(nodes[2], stripe, size - 10, size + 20)
        assert requests == [(blob(10), size - 10, size), (blob(11), 0, 20)]
        for node in nodes:
            await _check(node, stripe)
            await _check(node, stripe, 7, 7)
            assert not node.decoded
        assert nodes[0].connected.count(nodes[2].id) == 1

    run(tmp_path, 3, test)


@pytest.mark.parametrize("size", [5, 4 * MIB + 1])
def test_reads_survive_every_choice_of_two_lost_fragments(tmp_path, size):
    async def test(nodes):
        data, rng = DATA[:size], random.Random(size)
        stripe = await _encode(nodes, 4, data)
        for lost in combinations(range(6), 2):
            await _check(nodes[1], _lose(stripe, *lost), data=data)
            span = sorted(rng.sample(range(size + 1), 2))
            await _check(nodes[5], _lose(stripe, *lost), *span, data=data)

    run(tmp_path, 6, test)


def test_degraded_reads_and_rebuilds_transfer_k_fragments(tmp_path):
    async def test(nodes):
        stripe = _lose(await _encode(nodes[:6], 4), 0, 3)
        requests = _record_requests(nodes[6])
        await _check(nodes[6], stripe)
        assert sum(stop - start for _, start, stop in requests) == 4 * stripe.slice_bytes
        requests.clear()
        rows = [row async for row in nodes[6].reader.fragments.decode(stripe, [0, 3])]
        assert sum(stop - start for _, start, stop in requests) == 4 * stripe.slice_bytes
        for number, pieces in zip([0, 3], zip(*rows, strict=True), strict=True):
            assert crc64nvme(b"".join(pieces)).to_bytes(8) == stripe.fragments[number].crc64

    run(tmp_path, 7, test)


def test_a_conversion_that_starts_within_a_block_transfers_each_byte_once(tmp_path):
    async def test(nodes):
        stripe, requests = await _encode(nodes, 2), _record_requests(nodes[2])
        crc64 = crc64nvme(DATA).to_bytes(8)
        wanted = BlobRead(PARENT, len(DATA), crc64, (), stripe=stripe, is_resync=True)
        pieces = [piece async for piece in nodes[2].reader.read(wanted, 1000, len(DATA))]
        assert crc64nvme(b"".join(pieces)) == crc64nvme(DATA[1000:])
        assert sum(stop - start for _, start, stop in requests) == len(DATA) - 1000

    run(tmp_path, 3, test)


def test_a_holder_that_the_core_cannot_reach_is_asked_only_if_needed(tmp_path):
    async def test(nodes):
        stripe, requests = await _encode(nodes, 2), _record_requests(nodes[2])
        nodes[2].unreachable.add(nodes[0].id)
        await _check(nodes[2], stripe)
        assert {blob_id for blob_id, _, _ in requests} == {blob(11)}
        await _check(nodes[2], _lose(stripe, 1))

    run(tmp_path, 3, test)


@pytest.mark.parametrize("span", [(0, None), (100, 200)])
@pytest.mark.parametrize("lost", [(0,), (0, 1)])
def test_a_wrongly_decoded_byte_is_never_served(tmp_path, monkeypatch, span, lost):
    def flip_once(*arguments):
        monkeypatch.undo()
        pieces = Coder.compute(*arguments)
        pieces[-1][5] ^= 1
        return pieces

    async def test(nodes):
        stripe = _lose(await _encode(nodes, 2), *lost)
        monkeypatch.setattr(Coder, "compute", flip_once)
        with pytest.raises(Corruption, match="decoded"):
            await _rest(await _open(nodes[2], stripe, *span))

    run(tmp_path, 4, test)


@pytest.mark.parametrize("lost", [0, 1])
def test_a_read_from_wrong_parity_fails_the_checksum_of_the_lost_fragment(tmp_path, lost):
    async def test(nodes):
        stripe, other = await _encode(nodes, 2), await _encode(nodes, 2, DATA[::-1], first_id=20)
        mixed = replace(stripe, fragments=(*stripe.fragments[:2], other.fragments[2]))
        with pytest.raises(Corruption, match="decoded"):
            await _rest(await _open(nodes[2], _lose(mixed, lost)))

    run(tmp_path, 3, test)


def test_a_holder_may_die_during_a_read(tmp_path):
    async def test(nodes):
        stream = await _open(nodes[2], await _encode(nodes, 2))
        await nodes[1].stop_serving()
        assert await _rest(stream) == DATA
        assert sum(nodes[2].decoded) == len(DATA) // 2

    run(tmp_path, 3, test)


def test_all_fragments_may_be_corrupt_in_different_blocks(tmp_path):
    async def test(nodes):
        stripe = await _encode(nodes, 2)
        for number in range(3):
            _corrupt(nodes, number, block=number)
        await _check(nodes[0], stripe)
        await until(lambda: all(blob(10 + n) in nodes[n].lost for n in range(3)))
        unlisted = Stripe(2, tuple(replace(one, holders=()) for one in stripe.fragments))
        await _check(nodes[1], unlisted)

    run(tmp_path, 3, test)


def test_too_much_damage_in_one_block_ends_the_stream_before_it(tmp_path):
    async def test(nodes):
        stripe = await _encode(nodes, 2)
        _corrupt(nodes, 0, block=1)
        _corrupt(nodes, 2, block=1)
        stream = await _open(nodes[1], stripe)
        assert bytes(await anext(stream)) == DATA[:MIB]
        with pytest.raises(BlobLost, match="block 1 can be read from 1 of 3 fragments"):
            await _rest(stream)

    run(tmp_path, 3, test)


def test_too_few_fragments_fail_before_the_first_byte(tmp_path):
    async def test(nodes):
        stripe = await _encode(nodes, 2)
        with pytest.raises(BlobLost):
            await _open(nodes[0], _lose(stripe, 1, 2), 1)
        await _check(nodes[0], _lose(stripe, 1, 2), 0, stripe.slice_bytes)
        await nodes[2].stop_serving()
        with pytest.raises(ReplicasUnreachable):
            await _open(nodes[0], _lose(stripe, 1))

    run(tmp_path, 3, test)


def test_a_stream_follows_its_blob_through_every_form(tmp_path, monkeypatch):
    monkeypatch.setattr(pin_keeper, "PIN_AFTER_S", 0)

    async def test(nodes):
        reader, pinned = nodes[3], []

        async def pin(_, blob_ids):
            pinned.extend(blob_ids)

        async def move_to(location, old_ids):
            reader.location = location
            for node, blob_id in zip(nodes, old_ids, strict=False):
                node.file(blob_id).unlink()
            await stream.restart(len(received))
            received.extend(await anext(stream))

        reader.peers.pin = pin
        await nodes[0].put(PARENT, DATA)
        stream = await _open(reader, None, holders=[nodes[0].address])
        received = bytearray(await anext(stream))
        await move_to(Location(stripe=await _encode(nodes[:3], 2)), [PARENT])
        await until(lambda: {blob(10), blob(11), blob(12)} <= set(pinned))
        wider = await _encode(nodes, 3, first_id=20)
        await move_to(Location(stripe=wider), map(blob, range(10, 13)))
        await nodes[1].put(PARENT, DATA)
        await move_to(Location([nodes[1].address]), map(blob, range(20, 24)))
        assert received + await _rest(stream) == DATA

    run(tmp_path, 4, test)


def test_a_stream_that_is_restarted_often_keeps_its_connections(tmp_path):
    async def test(nodes):
        stream = await _open(nodes[2], _lose(await _encode(nodes, 2), 0))
        received = bytearray()
        async with stream:
            while len(received) < len(DATA):
                await stream.restart(len(received))
                received += (await anext(stream))[:400_000]
        assert received == DATA
        assert len(nodes[1].connected) <= 2

    run(tmp_path, 3, test)


def test_abandoned_reads_return_their_read_ahead(tmp_path):
    async def test(nodes):
        stripe = _lose(await _encode(nodes[:3], 2), 0)
        for steps in range(1, 25):
            opening = asyncio.create_task(_open(nodes[3], stripe))
            for _ in range(steps):
                await asyncio.sleep(0)
            opening.cancel()
            with suppress(asyncio.CancelledError):
                await (await opening).aclose()
        requests = _record_requests(nodes[3])
        await _check(nodes[3], stripe)
        assert len(requests) == 2

    run(tmp_path, 4, test)


def test_a_degraded_read_does_not_keep_a_slice_in_memory(tmp_path):
    async def test(nodes):
        data, crc = DATA * 12, 0
        stripe = _lose(await _encode(nodes, 2, data), 0)
        tracemalloc.start()
        try:
            async with await _open(nodes[2], stripe, data=data) as stream:
                async for piece in stream:
                    crc = crc64nvme(piece, crc)
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert crc == crc64nvme(data)
        assert peak_bytes < stripe.slice_bytes

    run(tmp_path, 3, test)
