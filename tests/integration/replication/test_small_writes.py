"""Small blobs share one connection to each peer, and are committed in groups."""

import asyncio
import errno
import gc
from copy import replace

import pytest

from sos.base.checksum import crc64nvme
from sos.base.errors import DiskFull, NoMajority, StorageFull
from sos.base.limits import KIB, MIB, PEER_DEAD_S, SMALL_BLOB_BYTES_MAX
from sos.base.timing.clock import SystemClock
from sos.blob.rpc.errors import Damaged, PeerFull, PeerRefused, PeerUnreachable
from sos.blob.store import group_commit
from sos.blob.store.batch import SmallBlob
from sos.blob.upload_memory import UploadMemory
from sos.host.storage.disk import SystemFile
from tests.support.cluster.blob_nodes import (
    KEY,
    SIZE,
    DeafPeer,
    blob,
    body,
    run,
    stalled,
    until,
    write,
)

SIZES = (1, SIZE, 64 * KIB, MIB, SMALL_BLOB_BYTES_MAX, SMALL_BLOB_BYTES_MAX + 1)


def small(number, size=SIZE):
    """Return a blob in directory 00."""
    data = body(size + number)
    return SmallBlob(blob_id=blob(number), data=data, crc=crc64nvme(data))


async def put_all(sender, receiver, blobs):
    """Return the type of each blob's error, or None."""
    puts = (sender.peers.put_small(receiver.address, one) for one in blobs)
    return [error and type(error) for error in await asyncio.gather(*puts, return_exceptions=True)]


def directory_syncs(node):
    synced, syncing = [], node.disk.syncing_directory
    node.disk.syncing_directory = lambda path: synced.append(path) or syncing(path)
    return synced


@pytest.mark.parametrize("peer", ["with TLS", "without TLS"])
def test_sizes_around_the_limit_reach_every_member(tmp_path, peer):
    async def test(made):
        if peer == "without TLS":
            made[1].set_tls(is_enabled=False)

        results = await asyncio.gather(*(write(made[0], n, made, size=n) for n in SIZES))

        for size, written in zip(SIZES, results, strict=True):
            for node in made:
                assert await node.read(written, [node]) == body(size)

    run(tmp_path, 2, test)


def test_concurrent_writes_share_a_connection_and_directory_syncs(tmp_path):
    async def test(made):
        syncs = [directory_syncs(node) for node in made]

        await asyncio.gather(*(write(made[0], n, made, size=1000) for n in range(32)))

        assert made[1].connected == [made[0].id]
        assert [len(node.stored()) for node in made] == [32, 32]
        assert max(map(len, syncs)) <= 16
        await until(lambda: not any(node.memory.ledger.held_bytes for node in made))

    run(tmp_path, 2, test)


def test_lone_write_waits_for_no_timer(tmp_path, monkeypatch):
    monkeypatch.setattr(group_commit, "_WAIT_S_MAX", 3600)

    async def test(made):
        for number in range(3):
            assert len((await write(made[0], number, made)).holders) == 2

    run(tmp_path, 2, test)


def test_stalled_group_does_not_hold_up_later_writes(tmp_path):
    async def test(made):
        with stalled(made[1], calls=1) as blocked:
            first = asyncio.ensure_future(write(made[0], 1, made))
            await until(lambda: blocked)
            await write(made[0], 2, made)
            assert not first.done(), "P12: a replica counts before it is durable"
        await first

    run(tmp_path, 2, test)


def test_disk_with_slow_syncs_writes_in_parallel(tmp_path, monkeypatch):
    now = [0.0]
    monkeypatch.setattr(SystemClock, "monotonic", lambda _: sum(now))
    monkeypatch.setattr(SystemFile, "fsync", lambda _: now.append(0.01))

    async def test(made):
        for number in range(10):
            await made[0].files.commit_small(small(number))
        with stalled(made[0]) as blocked:
            commits = [made[0].files.commit_small(small(n)) for n in range(10, 14)]
            await until(lambda: len(blocked) == 4)
        await asyncio.gather(*commits)

    run(tmp_path, 1, test)


def test_corrupt_blob_fails_alone(tmp_path):
    async def test(made):
        errors = await put_all(*made, [small(1), replace(small(2), crc=7), small(3)])

        assert errors == [None, Damaged, None], "P7: a peer stored a corrupt blob"
        assert made[1].stored() == [blob(1).hex(), blob(3).hex()]
        assert len(made[1].connected) == 1

    run(tmp_path, 2, test)


def test_blob_that_does_not_fit_fails_alone(tmp_path, monkeypatch):
    pwrite = SystemFile.pwrite

    def nearly_full(file, data, offset):
        if len(data) > 2000:
            raise DiskFull(errno.ENOSPC, "simulated")
        pwrite(file, data, offset)

    monkeypatch.setattr(SystemFile, "pwrite", nearly_full)

    async def test(made):
        errors = await put_all(*made, [small(1, 1000), small(2, 3000), small(3, 1000)])

        assert errors == [None, PeerFull, None], "P12: an answer differs from the disk"
        assert made[1].stored() == [blob(1).hex(), blob(3).hex()]
        with pytest.raises(StorageFull):
            await write(made[0], 4, made)

    run(tmp_path, 2, test)


def test_disk_error_stops_the_peer_without_an_acknowledgement(tmp_path):
    def broken(old, new):
        raise OSError(errno.EIO, "simulated")

    async def test(made):
        made[1].disk.rename = broken

        errors = await put_all(*made, [small(number) for number in range(3)])

        assert set(errors) <= {PeerRefused, PeerUnreachable}
        assert made[1].fatal

    run(tmp_path, 2, test)


def test_peer_with_a_slow_disk_stays_up_and_is_reported_late(tmp_path):
    async def test(made):
        with stalled(made[2]):
            results = await asyncio.gather(*(write(made[0], n, made, quorum=2) for n in range(4)))
            await asyncio.sleep(PEER_DEAD_S + 0.5)
        await made[0].writer.close()

        assert {written.holders for written in results} == {(made[0].id, made[1].id)}
        assert sorted(made[0].late) == [(blob(n), made[2].id) for n in range(4)]

    run(tmp_path, 3, test)


def test_silent_peer_fails_only_the_write_that_needs_it(tmp_path):
    async def test(made):
        deaf = DeafPeer(made[2])
        await deaf.start()

        await write(made[0], 1, [*made[:2], deaf], quorum=2)
        with pytest.raises(NoMajority, match="no answer in time"):
            await write(made[0], 2, [made[0], deaf])

        await made[0].writer.close()
        assert made[0].stored() == [blob(1).hex()]
        # The proxy would leak the connection of a probe that is still dialing.
        await until(lambda: not made[0].peers.is_suspect(made[2].id))
        await deaf.stop()

    run(tmp_path, 3, test)


def test_key_rotation_fails_no_blob_in_flight(tmp_path):
    async def test(made):
        with stalled(made[1]) as blocked:
            puts = asyncio.ensure_future(put_all(*made, [small(1), small(2)]))
            await until(lambda: blocked)
            for node in made:
                node.set_tls(keys=(KEY[::-1],))

        assert await puts == [None, None]

    run(tmp_path, 2, test)


def test_retired_key_loses_its_open_channel(tmp_path):
    async def test(made):
        assert await put_all(*made, [small(1)]) == [None]

        made[1].set_tls(keys=(KEY[::-1],))

        assert await put_all(*made, [small(2)]) != [None]
        assert made[1].stored() == [blob(1).hex()]

    run(tmp_path, 2, test)


def test_stalled_clients_neither_block_other_writes_nor_leave_files(tmp_path):
    async def test(made):
        gone = asyncio.Event()

        async def stalls():
            yield b"x"
            await gone.wait()
            raise ConnectionResetError

        room = UploadMemory(32 * MIB)
        made[0].writer = made[0].new_writer(room=room)
        writes = (write(made[0], n, made, size=MIB, chunks=stalls()) for n in range(20))
        stalling = asyncio.gather(*writes, return_exceptions=True)

        await asyncio.ensure_future(write(made[0], 99, made))

        gone.set()
        assert {type(error) for error in await stalling} == {ConnectionResetError}
        await made[0].writer.close()
        assert made[0].stored() == [blob(99).hex()]

    run(tmp_path, 1, test)


def test_refused_blobs_free_their_memory_without_a_collection(tmp_path, monkeypatch):
    def full(file, data, offset):
        raise DiskFull(errno.ENOSPC, "simulated")

    monkeypatch.setattr(SystemFile, "pwrite", full)

    async def test(made):
        assert await put_all(*made, [small(n, 200 * KIB) for n in range(8)]) == [PeerFull] * 8
        await until(lambda: not any(node.memory.ledger.held_bytes for node in made))

    gc.disable()
    try:
        run(tmp_path, 2, test)
    finally:
        gc.enable()


def test_drain_does_not_seal_a_disk_with_a_queued_blob(tmp_path):
    async def test(made):
        with stalled(made[0]):
            commit = made[0].files.commit_small(small(1))
            assert await made[0].files.home.is_writing(seals=True)
        await commit

    run(tmp_path, 1, test)
