"""Short reads of blobs: from the page cache, from the disk and from peers."""

import asyncio
import os
import threading
from contextlib import closing
from copy import replace

import pytest

from sos.base.errors import Corruption
from sos.base.limits import BLOCK_BYTES, KIB
from sos.blob.store import directory
from sos.host.storage.cached_disk import CachedDisk, cached_read_obstacle
from tests.support.cluster.blob_nodes import blob, body, run, until

DATA = body(2 * BLOCK_BYTES + 100 * KIB)
RANGES = [
    (0, 1),
    (1000, 1000 + 64 * KIB),
    (64 * KIB, 128 * KIB),
    (BLOCK_BYTES - 5, BLOCK_BYTES + 5),
    (BLOCK_BYTES, 2 * BLOCK_BYTES),
    (7, len(DATA) - 7),
    (len(DATA) - 8, len(DATA)),
]


@pytest.fixture
def cached_path(tmp_path):
    (probe := tmp_path / "probe").write_bytes(b"x")
    if obstacle := cached_read_obstacle(str(tmp_path)):
        pytest.skip(obstacle)
    try:
        with closing(CachedDisk().open(str(probe))) as file:
            file.pread(1, 0)
    except BlockingIOError:
        pytest.skip("this kernel has no cached reads")
    return tmp_path


def _evict(node):
    with closing(node.disk.open(str(node.file(blob(1))))) as file:
        file.drop_cache()


@pytest.mark.parametrize("source", ["local", "peer", "peer without TLS"])
def test_ranges_are_exact_with_a_cold_and_a_warm_cache(tmp_path, source):
    async def test(made):
        holder, reader = made[0], made[source != "local"]
        stored = await holder.put(blob(1), DATA)
        if source == "peer without TLS":
            holder.set_tls(is_enabled=False)
        for start, stop in RANGES:
            _evict(holder)
            for _ in range(3):
                assert await reader.read(stored, [holder], start, stop) == DATA[start:stop]

    run(tmp_path, 2, test)


def test_peer_sends_only_the_range(tmp_path):
    async def test(made):
        holder, reader = made
        await holder.put(blob(1), DATA)
        for start, stop in RANGES * 2:
            async with reader.peers.get(holder.address, blob(1), start, stop) as answer:
                assert b"".join([piece async for piece, _ in answer.body()]) == DATA[start:stop]

    run(tmp_path, 2, test)


@pytest.mark.parametrize("size_bytes", [64 * KIB, len(DATA)])
@pytest.mark.parametrize("is_remote", [False, True])
@pytest.mark.parametrize("reads_before", [0, 3])
def test_corrupt_range_in_the_page_cache_is_not_served(
    tmp_path, size_bytes, is_remote, reads_before
):
    async def test(made):
        bad, reader = made[0], made[2 if is_remote else 0]
        stored, _ = [await node.put(blob(1), DATA[:size_bytes]) for node in made[:2]]
        for _ in range(reads_before):
            await reader.read(stored, [bad], 1000, 2000)
        with bad.file(blob(1)).open("r+b") as file:
            file.read()
            os.pwrite(file.fileno(), b"wrong", 1500)

        assert await reader.read(stored, made[:2], 1000, 2000) == DATA[1000:2000]
        await until(lambda: blob(1) in bad.lost)

    run(tmp_path, 3, test)


def test_cached_replica_must_match_the_catalog(tmp_path):
    async def test(made):
        stored = await made[0].put(blob(1), body(64 * KIB))
        await made[0].read(stored, made)
        with pytest.raises(Corruption):
            await made[0].read(replace(stored, crc64=bytes(8)), made)

    run(tmp_path, 1, test)


def test_uncached_read_waits_in_a_thread_while_cached_reads_continue(cached_path, monkeypatch):
    monkeypatch.setattr(directory, "BUSY_S", 60.0)

    async def test(made):
        (node,), data = made, body(64 * KIB)
        cold, warm = [await node.put(blob(number), data) for number in (1, 2)]
        await node.read(warm, made)
        _evict(node)
        resume, threads, open_file = threading.Event(), [], node.disk.open

        def stalled(path):
            threads.append(threading.current_thread())
            resume.wait(30)
            return open_file(path)

        monkeypatch.setattr(node.disk, "open", stalled)
        waiting = asyncio.ensure_future(node.read(cold, made))
        await until(lambda: bool(threads))
        assert await node.read(warm, made) == data
        assert not waiting.done()
        resume.set()
        assert await waiting == data
        assert threading.current_thread() not in threads

    run(cached_path, 1, test)


def test_other_file_systems_are_not_opened_on_the_event_loop():
    assert cached_read_obstacle("/proc")
