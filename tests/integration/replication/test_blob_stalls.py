"""A stalled disk or a cancelled call must not harm other members and requests."""

import asyncio
import gc
import os
import threading
import tracemalloc
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, cast

import pytest

from sos.base.limits import GIB, MIB
from sos.base.timing.slowdown import Slowdown
from sos.blob import block_fetch as fetch
from sos.blob import slow_peers
from sos.blob.fanout import FanOut
from sos.blob.replica_stream import Piece, ReplicaStream
from sos.blob.rpc import server
from sos.blob.rpc.errors import PeerRefused, PeerUnreachable
from sos.blob.rpc.exchange import PeerExchange
from sos.blob.store.directory import THREADS
from sos.blob.store.format import Buffer
from sos.blob.store.writer import StoredBlob
from sos.blob.upload_memory import UploadMemory
from sos.catalog.schema.model import BlobId
from sos.service.objects.parts import PartsStream, PinnedSegments, Segment, SourceStream
from sos.service.objects.server_side_copy import one_piece
from tests.support.clock import ManualClock
from tests.support.cluster.blob_nodes import (
    DeafPeer,
    Node,
    blob,
    body,
    chunked,
    node_id,
    run,
    until,
)


@contextmanager
def _stalled(node: Node, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """Block every directory fsync on ``node``, and yield the blocked calls."""
    released, waiting = threading.Event(), list[str]()
    disk = node.disk
    plain = disk.syncing_directory

    @contextmanager
    def sync(path: str) -> Iterator[None]:
        with plain(path):
            yield
            waiting.append(path)
            released.wait(60)

    monkeypatch.setattr(disk, "syncing_directory", sync)
    try:
        yield waiting
    finally:
        released.set()


def _opened() -> set[str]:
    """List the open files. A count would be unreliable, as earlier tests' files may close."""
    names = set()
    for number in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):  # The descriptor of the listing itself is already closed.
            names.add(os.readlink(f"/proc/self/fd/{number}"))
    return names


@pytest.mark.parametrize("uploads", [4, 8])
def test_stalled_member_does_not_exhaust_upload_memory(tmp_path: Path, uploads: int) -> None:
    """No single write fills its window for that member, but together they exhaust the budget."""

    async def test(made: list[Node]) -> None:
        deaf = DeafPeer(made[2])
        await deaf.start()
        room = UploadMemory(32 * MIB)
        writer = made[0].new_writer(room=room)
        members, data = [made[0].address, made[1].address, deaf.address], body(16 * MIB)
        write = partial(writer.write, members=members, quorum=2)
        try:
            # If one write fails, the others must end before the nodes close their thread pools.
            async with asyncio.TaskGroup() as group:
                writes = [
                    group.create_task(write(chunked(data, MIB), blob_id=blob(n)))
                    for n in range(uploads)
                ]
        finally:
            await deaf.stop()
            await writer.close()

        assert [set(one.result().holders) for one in writes] == [{made[0].id, made[1].id}] * uploads
        await until(lambda: room.ledger.held_bytes == 0)

    run(tmp_path, 3, test)


@pytest.mark.parametrize(("behind_s", "is_slow"), [(0.2, False), (0.4, True)])
def test_a_member_that_cost_a_long_write_much_time_is_not_waited_for_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, behind_s: float, is_slow: bool
) -> None:
    """A long write waits long enough for a stalled disk to finish, but that disk is still slow."""

    async def test(made: list[Node]) -> None:
        clock, wait_for_rest = ManualClock(), FanOut.wait_for_rest
        writer = made[0].new_writer(clock=clock)

        async def for_a_second() -> AsyncIterator[bytes]:
            clock.advance(1.0)
            yield body(100_000)

        with ExitStack() as stall:
            stall.enter_context(_stalled(made[2], monkeypatch))

            async def after_the_quorum(upload: FanOut, *arguments: Any) -> None:
                clock.advance(behind_s)
                stall.close()
                await wait_for_rest(upload, *arguments)

            monkeypatch.setattr(FanOut, "wait_for_rest", after_the_quorum)
            members = [node.address for node in made]
            written = await writer.write(for_a_second(), blob_id=blob(1), members=members, quorum=2)

        assert len(written.holders) == 3
        assert [writer.is_slow(node.id) for node in made] == [False, False, is_slow]

    run(tmp_path, 3, test)


def test_slightly_slower_member_is_not_dropped() -> None:
    """Under full load the slowest member always fills the buffer, and each drop costs a resync."""

    class Paced(AbstractAsyncContextManager["Paced"]):
        unsent_bytes = 0

        def __init__(self, turns: asyncio.Semaphore) -> None:
            self._turns = turns

        async def __aexit__(self, *_: object) -> None:
            pass

        async def write(self, data: Buffer, crc: int | None = None, ledger=None) -> None:
            await self._turns.acquire()

        async def commit(self) -> StoredBlob:
            raise AssertionError("the body has not ended")

    async def test() -> None:
        clock, turns = ManualClock(), asyncio.Semaphore(0)
        watch = slow_peers.SlowPeers(clock, buffer_bytes_max=16 * MIB, slowdown=Slowdown())
        upload = FanOut(blob_id=blob(1), quorum=1, clock=clock, slowdown=Slowdown())
        for number, its in enumerate((asyncio.Semaphore(1000), turns)):
            upload.streams.append(
                ReplicaStream(node_id(number), partial(Paced, its), upload.moved, clock)
            )
        slow, piece = upload.streams[1], Piece(bytes(MIB), 0)

        async def one_second(*, pushed: int, taken: int) -> None:
            for _ in range(pushed):
                await upload.push(piece, GIB)
            for _ in range(taken):
                turns.release()
            await until(turns.locked)
            await asyncio.sleep(0)
            clock.advance(1.0)
            watch.shed_load()

        with watch.watching(upload):
            await one_second(pushed=16, taken=0)
            for _ in range(5):
                await one_second(pushed=16, taken=16)
            assert slow.is_alive
            await one_second(pushed=2, taken=2)
            assert not slow.is_alive

    asyncio.run(test())


def test_reads_from_peers_do_not_use_upload_memory(tmp_path: Path) -> None:
    """A new node reads all blobs from peers, and Python may not collect those buffers for long."""

    async def test(made: list[Node]) -> None:
        stored = await made[1].put(blob(1), body(MIB))
        gc.disable()
        tracemalloc.start()
        try:
            for _ in range(20):
                await made[0].read(stored, made[1:])
            kept_bytes, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
            gc.enable()
        waiting = await made[0].reader.open(
            blob_id=blob(1), size_bytes=MIB, crc64=stored.crc64, holders=[made[1].address]
        )
        async with waiting:
            assert made[0].memory.ledger.held_bytes == 0
        assert kept_bytes < 8 * MIB

    run(tmp_path, 2, test)


def test_parts_whose_client_waits_hold_nothing() -> None:
    """Most large objects are multipart, and many slow clients share a few slots."""
    opened: list[int] = []

    async def open_one(segment: Segment) -> SourceStream:
        assert segment.data is not None
        opened.append(segment.start)

        async def close() -> None:
            opened.pop()

        return SourceStream(one_piece(segment.data[segment.start :]), close)

    async def test() -> None:
        segments = [Segment(0, 3, data, None, 3) for data in (b"abc", b"def", b"ghi")]
        stream = PartsStream(PinnedSegments(segments, cast(Any, None)), open_one)
        await stream.begin()
        for position in (4, 0, 3, 9):
            await stream.restart(position)
            assert opened == []
            assert b"".join([view async for view in stream]) == b"abcdefghi"[position:]

    asyncio.run(test())


def test_backlogged_member_gets_no_replicas_until_it_catches_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No write waits for that member, so nothing else would bound its backlog."""
    monkeypatch.setattr(slow_peers, "BACKLOG_S", 0.0)

    async def test(made: list[Node]) -> None:
        with _stalled(made[2], monkeypatch):
            for number in range(3 * slow_peers.BACKLOG_BLOBS):
                await made[0].write(blob(number), body(100_000), made)
        await made[0].writer.close()
        assert sum(node == made[2].id for _, node in made[0].late) == slow_peers.BACKLOG_BLOBS

        await made[0].write(blob(99), body(100_000), made)
        await until(made[2].file(blob(99)).exists)

    run(tmp_path, 3, test)


def test_stalled_disk_rejects_replicas_before_memory_runs_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A memory shortage alone rejects no replica, and the node recovers by itself."""
    monkeypatch.setattr(server, "BACKLOG_S", 0.0)

    async def test(made: list[Node]) -> None:
        sender, node = made
        node.server.held_bytes_max = -1

        async def put(number: int) -> None:
            async with sender.peers.put(node.address, blob(number)) as stream:
                await stream.write(body(100_000))
                await stream.commit()

        with _stalled(node, monkeypatch) as waiting:
            first = asyncio.ensure_future(put(1))
            await until(lambda: bool(waiting))
            with pytest.raises(PeerRefused, match="disk is behind"):
                await asyncio.wait_for(put(2), 10)
        await first
        await put(2)

    run(tmp_path, 2, test)


def test_concurrent_reads_from_one_holder_are_limited(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A holder buffers blocks for each response, so hundreds at once could exhaust its memory."""
    monkeypatch.setattr(fetch, "PEER_SLOT_S_MAX", 60.0)

    async def test(made: list[Node]) -> None:
        reader, holder = made
        data = body(300_000)
        stored = await holder.put(blob(0), data)

        read = await asyncio.gather(*(reader.read(stored, [holder]) for _ in range(60)))

        assert read == [data] * 60
        assert len(holder.connected) < 30  # Each response in flight has its own connection.

    run(tmp_path, 2, test)


def test_stalled_reads_do_not_block_other_reads_from_a_holder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise stalled reads would hold their slots until they time out, eight at a time."""

    async def test(made: list[Node]) -> None:
        reader, holder = made
        stuck, sound = [await holder.put(blob(n), body(300_000)) for n in range(2)]
        open_file, resume = holder.files.open, asyncio.Event()

        async def stalling(blob_id: BlobId, **options: Any) -> Any:
            if blob_id == stuck.blob_id:
                await resume.wait()
            return await open_file(blob_id, **options)

        monkeypatch.setattr(holder.files, "open", stalling)
        waiting = [asyncio.ensure_future(reader.read(stuck, [holder])) for _ in range(8)]
        await asyncio.sleep(0)

        assert await reader.read(sound, [holder]) == body(300_000)

        resume.set()
        assert await asyncio.gather(*waiting) == [body(300_000)] * 8

    run(tmp_path, 2, test)


def test_reads_avoid_a_stalled_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fetch, "READ_ELSEWHERE_S", 0.0)

    async def test(made: list[Node]) -> None:
        written = await made[0].write(blob(0), body(100_000), made)
        with _stalled(made[0], monkeypatch) as waiting:
            puts = asyncio.gather(*(made[0].put(blob(n + 1), b"x") for n in range(THREADS)))
            await until(lambda: len(waiting) == THREADS)
            assert await asyncio.wait_for(made[0].read(written, made), 10) == body(100_000)
        await puts

    run(tmp_path, 2, test)


def test_a_cancelled_call_keeps_no_connection(tmp_path: Path) -> None:
    """P18: a cancelled resync cancels sixteen calls at once."""

    async def test(made: list[Node]) -> None:
        caller, holder = made
        asked = asyncio.Event()

        async def slow(_: PeerExchange) -> None:
            asked.set()
            await asyncio.Event().wait()

        async def call() -> None:
            async with caller.peers.call(holder.address, "GET", "/slow"):
                pass

        holder.server.add_route("GET", "/slow", slow)
        before = _opened()
        await caller.peers.ping(holder.address)
        task = asyncio.ensure_future(call())
        await asked.wait()
        task.cancel()

        await until(lambda: _opened() <= before)

    run(tmp_path, 2, test)


def test_a_cancelled_open_keeps_no_descriptor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def test(made: list[Node]) -> None:
        (node,) = made
        await node.put(blob(1), body(2 * MIB))
        name, disk = str(node.file(blob(1))), node.disk
        plain, released = disk.open, threading.Event()

        def slow_open(path: str) -> object:
            file = plain(path)
            released.wait(60)
            return file

        monkeypatch.setattr(disk, "open", slow_open)
        task = asyncio.ensure_future(node.files.open(blob(1)))
        await until(lambda: name in _opened())
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task
        released.set()

        await until(lambda: name not in _opened())

    run(tmp_path, 1, test)


def test_idle_connection_is_closed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """P18: a member that lost power closes nothing, and the port has a connection limit."""
    monkeypatch.setattr(server, "IDLE_S_MAX", 0.2)

    async def test(made: list[Node]) -> None:
        before = _opened()
        # On a busy machine, the request itself may exceed the timeout.
        with suppress(PeerUnreachable):
            await made[0].peers.try_out(made[1].address)
        await until(lambda: _opened() <= before)
        monkeypatch.undo()
        await made[0].peers.ping(made[1].address)

    run(tmp_path, 2, test)
