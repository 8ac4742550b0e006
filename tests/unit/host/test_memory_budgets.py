"""A node's memory budgets, and the requests that it rejects before memory runs out."""

import asyncio
from concurrent.futures import Executor
from pathlib import Path

import pytest

from sos.base.errors import DiskFull, QueueFull
from sos.base.limits import GIB, KIB, MIB, STREAMED_BYTES_MAX
from sos.blob.replica_stream import Piece, ReplicaStream
from sos.blob.rpc.errors import PeerUnreachable
from sos.blob.store.buffer_ledger import BufferLedger
from sos.blob.store.buffers import Buffer, aligned_buffer
from sos.blob.store.writer import StoredBlob
from sos.blob.upload_memory import UploadMemory
from sos.catalog.schema.model import NodeId
from sos.host.memory.memory_budget import gateways_for, memory_bytes, sizes_for, spare_memory_bytes
from sos.s3.http.upload_admission import UploadAdmission
from sos.s3.protocol.checksums import new_hasher
from sos.service.objects import server_side_copy
from tests.support.clock import ManualClock


def test_a_small_machine_gets_less_of_everything() -> None:
    """256 MiB suffice for one gateway, and its budgets fit beside the idle processes."""
    small, large = sizes_for(256 * MIB, 1), sizes_for(16 * GIB, 4)

    assert small.uploads + small.responses <= 96 * MIB
    assert large.responses == STREAMED_BYTES_MAX
    assert large.uploads > GIB
    assert [gateways_for(size, 8) for size in (64 * MIB, 256 * MIB, GIB)] == [1, 1, 4]
    assert gateways_for(GIB, 2) == 2


@pytest.mark.parametrize(
    ("groups", "limits", "expected"),
    [
        ("0::/a/b\n", {"a/memory.max": "5000", "a/b/memory.max": "max"}, 5000),
        ("0::/\n", {"memory.max": "7000"}, 7000),  # In a container.
        ("0::/\n", {"memory.max": "7000", "memory.high": "6000"}, 6000),
        ("4:memory:/x\n0::/\n", {"memory/x/memory.limit_in_bytes": "9000"}, 9000),
        ("4:memory:/not-seen-here\n", {"memory/memory.limit_in_bytes": "9000"}, 9000),
    ],
)
def test_the_tightest_control_group_counts(
    tmp_path: Path, groups: str, limits: dict[str, str], expected: int
) -> None:
    """Both cgroup versions are read, including ancestor groups."""
    own = tmp_path / "own"
    own.write_text(groups)
    for name, text in limits.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")

    assert memory_bytes(str(tmp_path), str(own)) == expected
    assert memory_bytes(str(tmp_path / "none"), str(own)) > GIB // 4  # The machine's memory.


@pytest.mark.parametrize(
    ("groups", "files", "expected"),
    [
        ("0::/\n", {"memory.max": "9000", "memory.stat": "anon 3000\nfile 5000\nshmem 500"}, 5500),
        ("0::/a\n", {"a/memory.max": "900", "memory.max": "1000", "memory.stat": "anon 600"}, 400),
        ("0::/\n", {"memory.high": "100", "memory.stat": "anon 600"}, 0),
        (
            "4:memory:/\n",
            {"memory/memory.limit_in_bytes": "900", "memory/memory.stat": "rss 1\ntotal_rss 200"},
            700,
        ),
        ("0::/\n", {"memory.max": "max"}, 64 * KIB),
    ],
)
def test_spare_memory_counts_other_processes_but_not_the_page_cache(
    tmp_path, groups, files, expected
):
    for name, text in (files | {"own": groups, "meminfo": "MemAvailable:  64 kB"}).items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)

    assert spare_memory_bytes(str(tmp_path), f"{tmp_path}/own", f"{tmp_path}/meminfo") == expected


def test_buffer_counts_once_until_its_last_hold_is_released() -> None:
    """A buffer counts until every disk and member has consumed it, whatever still refers to it."""
    ledger, buffer = BufferLedger(), aligned_buffer(MIB)
    first = ledger.hold(buffer[1000:2000])
    second = ledger.hold(buffer[2000:].toreadonly())
    counted_bytes = ledger.held_bytes
    assert MIB <= counted_bytes < 2 * MIB

    first.release()
    first.release()
    assert ledger.held_bytes == counted_bytes

    second.release()
    assert ledger.held_bytes == 0


def test_released_buffer_is_not_reused_while_it_has_a_view() -> None:
    view = aligned_buffer(MIB)[:4]
    view[:] = b"kept"

    BufferLedger().hold(view).release()
    for other in [aligned_buffer(MIB) for _ in range(20)]:
        other[:4] = b"lost"

    assert view == b"kept"


class _Target:
    """Accepts every write, or fails with ``error``."""

    unsent_bytes = 0

    def __init__(self, error: type[Exception] | None = None) -> None:
        self._error = error

    async def __aenter__(self) -> _Target:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass

    async def write(self, data: Buffer, crc: int | None = None, ledger=None) -> None:
        if self._error is not None:
            raise self._error("no room")

    async def commit(self) -> StoredBlob:
        raise AssertionError("the body has not ended")


@pytest.mark.parametrize("error", [None, DiskFull], ids=["stalled", "failed"])
def test_an_upload_holds_nothing_that_was_written(error: type[Exception] | None) -> None:
    """P17, P18: pieces kept by slow clients or failed writes would exhaust the shared budget."""

    async def run() -> int:
        ledger = BufferLedger()
        lane = ReplicaStream(
            NodeId("n1@a"), lambda: _Target(error), lambda: None, ManualClock(), ledger
        )
        lane.push(Piece(aligned_buffer(MIB), 0))
        for _ in range(5):
            await asyncio.sleep(0)
        assert lane.is_alive == (error is None)
        held = ledger.held_bytes
        lane.abort_stream("the test is over")
        return held

    assert asyncio.run(run()) == 0


@pytest.mark.parametrize("is_dropped", [True, False], ids=["dropped", "timed_out"])
def test_stream_that_ends_within_a_write_releases_its_piece(is_dropped: bool) -> None:
    """P17, P18: uploads that wait for memory would otherwise wait for a garbage collection."""

    async def run() -> None:
        sent = asyncio.Event()

        class Stalled(_Target):
            async def write(self, data: Buffer, crc: int | None = None, ledger=None) -> None:
                sent.set()
                try:
                    async with asyncio.timeout(None if is_dropped else 0):
                        await asyncio.Event().wait()
                except TimeoutError as error:
                    raise PeerUnreachable("timed out") from error

        ledger = BufferLedger()
        stream = ReplicaStream(NodeId("n1@a"), Stalled, lambda: None, ManualClock(), ledger)
        stream.push(Piece(aligned_buffer(MIB), 0))
        stream.push(Piece(aligned_buffer(MIB), 0))
        assert ledger.held_bytes >= 2 * MIB
        await sent.wait()
        if is_dropped:
            stream.abort_stream("fell behind")
        await asyncio.wait([stream.task])

        assert isinstance(stream.error, PeerUnreachable)
        assert ledger.held_bytes == 0

    asyncio.run(run())


def test_copy_without_a_slot_is_rejected_and_leaks_none(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A large copy gets SlowDown instead of waiting forever, and a small one passes."""
    monkeypatch.setattr(server_side_copy, "BODY_IDLE_S_MAX", 0.0)
    copier = server_side_copy.Copier(new_hasher, Executor(), 8 * MIB)

    async def copy(size_bytes: int) -> None:
        async with copier.slot(size_bytes):
            pass

    async def run() -> None:
        for _ in range(2):
            async with copier.slot(GIB):
                await copy(KIB)
                with pytest.raises(QueueFull):
                    await copy(MIB)

    asyncio.run(run())


def test_new_uploads_are_rejected_while_memory_is_short() -> None:
    """New uploads get SlowDown, running ones wait for the disks, and the node recovers by
    itself.
    """
    room = UploadMemory(20 * MIB)

    async def run() -> None:
        with room.upload():
            room.ledger.hold(bytes(5 * MIB))
            hold = room.ledger.hold(bytes(15 * MIB))
            with pytest.raises(QueueFull), room.upload():
                pass
            waiting = asyncio.ensure_future(room.wait(lambda: None))
            await asyncio.sleep(0)
            assert not waiting.done()
            hold.release()
            await asyncio.wait_for(waiting, 5.0)
            with room.upload():
                pass
        room.ledger.hold(bytes(15 * MIB))  # These bytes belong to replicas that other members send.
        with room.upload():
            pass

    asyncio.run(run())


def test_slow_clients_cost_little() -> None:
    """Thousands of slow uploads fit on an ordinary machine."""
    room = UploadMemory(sizes_for(8 * GIB, 2).uploads)
    uploads = [room.upload() for _ in range(1000)]

    for upload in uploads:
        upload.__enter__()

    for upload in uploads:
        upload.__exit__(None, None, None)


def test_large_deletes_that_wait_share_a_budget() -> None:
    """Without a quorum, pending 1 MB DeleteObjects requests could exhaust a gateway's memory."""
    admission = UploadAdmission(Executor(), 64 * MIB)

    with admission.document(7 * MIB):
        with admission.document(MIB):
            pass
        with pytest.raises(QueueFull), admission.document(MIB + 1):
            pass
    with admission.document(9 * MIB):
        pass


def test_document_of_many_small_values_is_charged_for_its_parsed_form() -> None:
    admission = UploadAdmission(Executor(), 64 * MIB)

    with admission.document(MIB, values=100_000):
        with admission.document(MIB, values=1000):
            pass
        with pytest.raises(QueueFull), admission.document(MIB, values=100_000):
            pass


def test_pending_values_are_limited_on_a_large_machine_too() -> None:
    admission = UploadAdmission(Executor(), 8192 * MIB)

    with admission.document(MIB, values=150_000), admission.document(MIB, values=150_000):
        with admission.document(MIB, values=5000):
            pass
        with pytest.raises(QueueFull), admission.document(MIB, values=150_000):
            pass
