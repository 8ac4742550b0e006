"""Catalog snapshot transfer: one snapshot per member, resumable, and cleaned up afterwards."""

import asyncio
import errno
import os
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from sos.base.errors import EXIT_DISK, FatalStop, Unavailable
from sos.base.limits import COPY_SYNC_BYTES, SNAPSHOT_KEPT_S
from sos.blob.rpc.client import PeerClient
from sos.blob.rpc.errors import NotHere, PeerUnreachable
from sos.blob.rpc.handshake import PeerAddress
from sos.blob.rpc.messages import Status
from sos.catalog.schema.commands import CreateBucket
from sos.catalog.schema.model import NodeId
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import LmdbError, copy_environment
from sos.service.replicas.peers import MemberAddresses
from sos.workers.resync import snapshot_transfer
from sos.workers.resync.snapshot_transfer import SnapshotFetcher, verify_in_child
from tests.support.clock import ManualIds
from tests.support.fakes.snapshot_server import (
    COPY,
    FLOOR,
    N2,
    N3,
    FakeExchange,
    FakeReader,
    Served,
    _die,
)
from tests.support.samples.catalog import ROOT, Log, formation, run


def _space(free_bytes: int) -> SimpleNamespace:
    return SimpleNamespace(f_bavail=free_bytes, f_frsize=1, f_files=0, f_blocks=0, f_flag=0)


def _token(number: int) -> str:
    return f"{number:032x}"


def test_snapshot_is_deleted_after_it_is_served(tmp_path: Path) -> None:
    """The current catalog generation is served, and the file is deleted once it has been read."""

    async def run() -> None:
        served = Served(tmp_path)
        exchange = await served.ask(FakeExchange(N2, _token(1)))
        assert exchange.body == COPY
        assert exchange.size_bytes == len(COPY)
        assert served.reader.refreshed == 1
        assert list(served.directory.iterdir()) == []

    asyncio.run(run())


def test_interrupted_snapshot_is_served_from_an_offset(tmp_path: Path) -> None:
    """Only one snapshot is written, and its remainder is read by offset."""

    async def run() -> None:
        served = Served(tmp_path)
        first = FakeExchange(N2, _token(1), cut_after=2_000_000)
        with pytest.raises(PeerUnreachable):
            await served.ask(first)
        rest = await served.ask(FakeExchange(N2, _token(1), offset=len(first.body)))
        assert first.body + rest.body == COPY
        assert served.reader.copies == 1

    asyncio.run(run())


def test_new_fetch_replaces_the_members_previous_snapshot(tmp_path: Path) -> None:
    """A member that dies or is wiped in every fetch neither fills the disk nor locks itself out."""

    async def run() -> None:
        served = Served(tmp_path)
        for number in range(5):
            with pytest.raises(PeerUnreachable):
                await served.ask(
                    FakeExchange(NodeId(f"n2@{number // 2:016x}"), _token(number), cut_after=0)
                )
            assert len(list(served.directory.iterdir())) == 1
        # Another member's snapshot is left alone.
        with pytest.raises(PeerUnreachable):
            await served.ask(FakeExchange(N3, _token(9), cut_after=0))
        assert len(list(served.directory.iterdir())) == 2

    asyncio.run(run())


def test_abandoned_snapshot_is_evicted_for_a_new_request(tmp_path: Path) -> None:
    """Two abandoned snapshots must not block all other members for ten minutes."""

    async def run() -> None:
        served = Served(tmp_path)
        for node in (N2, N3):
            with pytest.raises(PeerUnreachable):
                await served.ask(FakeExchange(node, _token(1), cut_after=0))
        fourth = NodeId("n4@0000000000000004")
        with pytest.raises(Unavailable, match="too many"):
            await served.ask(FakeExchange(fourth, _token(1)))
        served.clock.advance(SNAPSHOT_KEPT_S / 5)
        assert (await served.ask(FakeExchange(fourth, _token(1)))).body == COPY

    asyncio.run(run())


def test_unread_snapshots_expire(tmp_path: Path) -> None:
    """P18: a member that never returns uses no disk space."""

    async def run() -> None:
        served = Served(tmp_path)
        served.server.remove_leftovers()
        for number in range(2):
            stale = served.directory / f"gone{number}@0000000000000009.{_token(number)}"
            stale.write_bytes(b"old")
            os.utime(stale, (1.0, 1.0))
        exchange = await served.ask(FakeExchange(N2, _token(1)))
        assert exchange.body == COPY
        assert list(served.directory.iterdir()) == []

        with pytest.raises(PeerUnreachable):
            await served.ask(FakeExchange(N2, _token(2), cut_after=0))
        await served.server.remove_unread()
        assert len(list(served.directory.iterdir())) == 1
        served.clock.advance(SNAPSHOT_KEPT_S + 1)
        await served.server.remove_unread()
        assert list(served.directory.iterdir()) == []

        ahead = served.directory / f"{N2}.{_token(3)}"
        ahead.write_bytes(b"read before the clock was set back")
        os.utime(ahead, (0, served.clock.wall_ms() / 1000 + SNAPSHOT_KEPT_S + 1))
        await served.server.remove_unread()
        assert not ahead.exists()

    asyncio.run(run())


@pytest.mark.parametrize("token", ["", "x" * 32, "../" + "0" * 29, "0" * 31, "0" * 33])
def test_a_token_is_a_token(tmp_path: Path, token: str) -> None:
    """P20: a token cannot be used as a path to another file."""

    async def run() -> None:
        exchange = await Served(tmp_path).ask(FakeExchange(N2, token))
        assert exchange.status is Status.BAD_REQUEST

    asyncio.run(run())


def test_snapshot_leaves_the_minimum_free_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A snapshot leaves space for journal and catalog, but may use the reserve that blocks
    writes.
    """
    free = FLOOR + len(COPY) - 1

    async def run() -> None:
        nonlocal free
        served = Served(tmp_path)
        monkeypatch.setattr(os, "statvfs", lambda _: _space(free))
        with pytest.raises(Unavailable, match="no room"):
            await served.ask(FakeExchange(N2, _token(1)))
        assert list(served.directory.iterdir()) == []
        with pytest.raises(Unavailable, match="no room"):
            await _fetcher(tmp_path, FakePeers()).fetch(N2)
        free += 1
        assert (await served.ask(FakeExchange(N2, _token(1)))).body == COPY
        await _fetcher(tmp_path, FakePeers()).fetch(N2)

    asyncio.run(run())


# --- the fetching side ----------------------------------------------------------------------------
class FakePeers:
    """A peer that serves ``COPY``. Each entry of ``cuts`` aborts one response at that offset."""

    def __init__(self, *cuts: int) -> None:
        self.cuts = list(cuts)
        self.offsets: list[int] = []
        self.has_copy = True

    @asynccontextmanager
    async def call(
        self, peer: PeerAddress, method: str, target: str, **_: object
    ) -> AsyncIterator[Any]:
        if not self.has_copy:
            raise NotHere("gone")
        offset = int(target.partition("offset=")[2])
        self.offsets.append(offset)
        cut = self.cuts.pop(0) if self.cuts else 1 << 40

        class Head:
            size_bytes = len(COPY)

        class Answer:
            head = Head()

            async def body(self) -> AsyncIterator[tuple[memoryview, int]]:
                for at in range(offset, len(COPY), 500_000):
                    if at >= cut:
                        raise PeerUnreachable("cut")
                    yield memoryview(COPY)[at : at + 500_000], 0
                if cut == len(COPY):  # Everything arrived except the END frame.
                    raise PeerUnreachable("cut")

        yield Answer()


class OneMember:
    def of(self, nodes: frozenset[NodeId]) -> tuple[PeerAddress, ...]:
        return tuple(PeerAddress(node=n, address="a:1") for n in nodes if n == N2)


async def _sound(*_: object) -> None:
    return


async def _damaged(*_: object) -> None:
    raise Unavailable("damaged")


def _fetcher(
    directory: Path, peers: FakePeers, verify: Callable[..., Awaitable[None]] = _sound
) -> SnapshotFetcher:
    return SnapshotFetcher(
        directory,
        floor_bytes=FLOOR,
        members=cast(MemberAddresses, OneMember()),
        peers=cast(PeerClient, peers),
        ids=ManualIds(),
        verify=verify,
        on_fatal=_die,
    )


@pytest.mark.parametrize(
    ("cuts", "offsets"),
    [
        ((), [0]),
        ((1_000_000, 0, 2_500_000), [0, 1_000_000, 1_000_000, 2_500_000]),
        ((len(COPY),), [0]),
        ((*[500_000] * 5, *[1_000_000] * 5), [0, *[500_000] * 5, *[1_000_000] * 5]),
    ],
    ids=["whole", "three cuts", "only the end lost", "many cuts on a long way"],
)
def test_a_fetch_resumes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cuts: tuple[int, ...], offsets: list[int]
) -> None:
    """Bytes that have arrived are not requested again."""
    monkeypatch.setattr(snapshot_transfer, "RETRY_PAUSE_S", 0.0)
    peers = FakePeers(*cuts)
    path = asyncio.run(_fetcher(tmp_path, peers).fetch(N2))

    assert Path(path).read_bytes() == COPY
    assert peers.offsets == offsets


def test_a_fetch_that_fails_leaves_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """P14: no partial snapshot remains, and the next fetch removes a dead process's file."""
    monkeypatch.setattr(snapshot_transfer, "RETRY_PAUSE_S", 0.0)
    directory = tmp_path / "incoming"
    directory.mkdir()
    (directory / "leftover").write_bytes(b"x")
    gone = FakePeers()
    gone.has_copy = False
    for peers in (FakePeers(*[0] * 8), gone):
        with pytest.raises(Unavailable):
            asyncio.run(_fetcher(tmp_path, peers).fetch(N2))
        assert list(directory.iterdir()) == []
    with pytest.raises(Unavailable):
        asyncio.run(_fetcher(tmp_path, FakePeers()).fetch(N3))
    with pytest.raises(Unavailable):
        asyncio.run(_fetcher(tmp_path, FakePeers(), _damaged).fetch(N2))
    assert list(directory.iterdir()) == []


def test_wiped_catalog_directory_is_not_recreated(tmp_path: Path) -> None:
    """P13: the next start would reject a non-empty data directory that has no identity."""
    wiped = tmp_path / "catalog"
    with pytest.raises(FileNotFoundError):
        asyncio.run(_fetcher(wiped, FakePeers()).fetch(N2))
    Served(wiped)

    assert not wiped.exists()


def test_a_cancelled_fetch_writes_into_no_other_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """P1: the thread keeps running, and a closed descriptor's number is reused for the next
    file.
    """
    entered, released, plain = threading.Event(), threading.Event(), os.pwrite

    def late_write(descriptor: int, data: bytes, offset: int) -> int:
        entered.set()
        released.wait(20)
        return plain(descriptor, data, offset)

    async def run() -> list[int]:
        task = asyncio.ensure_future(_fetcher(tmp_path, FakePeers()).fetch(N2))
        await asyncio.to_thread(entered.wait, 20)
        for _ in range(3):  # The core repeats the cancellation with every heartbeat.
            task.cancel()
            await asyncio.wait((task,), timeout=0.03)
        others = [os.open(tmp_path / "other", os.O_WRONLY | os.O_CREAT) for _ in range(8)]
        released.set()
        await asyncio.wait((task,))
        return others

    monkeypatch.setattr(os, "pwrite", late_write)
    for descriptor in asyncio.run(run()):
        os.close(descriptor)

    assert (tmp_path / "other").read_bytes() == b""


def test_full_member_does_not_request_snapshots_repeatedly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the leader would write its whole catalog every few seconds for a full follower."""
    monkeypatch.setattr(snapshot_transfer, "RETRY_PAUSE_S", 0.0)
    free, peers = FLOOR + len(COPY) - 1, FakePeers()
    monkeypatch.setattr(os, "statvfs", lambda _: _space(free))
    fetcher = _fetcher(tmp_path, peers)

    async def run() -> None:
        nonlocal free
        for _ in range(5):
            with pytest.raises(Unavailable, match="no room"):
                await fetcher.fetch(N2)
        assert len(peers.offsets) == 1
        free += 1
        await fetcher.fetch(N2)

    asyncio.run(run())


@pytest.mark.parametrize("side", ["served", "fetched"])
def test_io_error_in_a_snapshot_stops_the_process(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, side: str
) -> None:
    """P19: otherwise the transfer would be retried forever, and the disk never scrubbed."""

    def fail(*_: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(os, "fsync", fail)
    monkeypatch.setattr(FakeReader, "copy_snapshot", fail)

    async def run() -> None:
        if side == "served":
            await Served(tmp_path).ask(FakeExchange(N2, _token(1)))
        else:
            await _fetcher(tmp_path, FakePeers()).fetch(N2)

    with pytest.raises(FatalStop) as stop:
        asyncio.run(run())
    assert stop.value.exit_code == EXIT_DISK


def test_lmdb_io_error_is_recognized_by_its_message(tmp_path: Path) -> None:
    """LMDB's errors have no errno."""

    def copyfd(*_: object, **__: object) -> None:
        raise LmdbError(f"mdb_env_copyfd2: {os.strerror(errno.EIO)}")

    with pytest.raises(OSError, match="copyfd") as raised:
        copy_environment(cast(Any, SimpleNamespace(copyfd=copyfd)), tmp_path / "copy")
    assert raised.value.errno == errno.EIO


def test_snapshot_is_verified_before_the_core_gets_it(tmp_path: Path) -> None:
    """A peer's corrupt record must not spread, and a truncated file may crash only a child
    process.
    """
    store = CatalogStore.create(tmp_path / "catalog", formation())
    run(store, Log(), CreateBucket(access_key=ROOT, bucket="precious", created_ms=1))
    store.copy_snapshot(tmp_path / "copy")
    store.close()
    asyncio.run(verify_in_child(tmp_path / "copy"))
    data = (tmp_path / "copy").read_bytes()
    at = data.rfind(b"precious")
    for damaged in (
        data[:at] + b"P" + data[at + 1 :],
        data[: len(data) // 2],
        b"",
        bytes(len(data)),
    ):
        (tmp_path / "copy").write_bytes(damaged)
        with pytest.raises(Unavailable, match="damaged"):
            asyncio.run(verify_in_child(tmp_path / "copy"))


def test_operator_may_remove_the_snapshot_directory(tmp_path: Path) -> None:
    """An operator may remove it to free space. Serving snapshots and cleanup must keep working."""

    async def run() -> None:
        served = Served(tmp_path)
        served.server.remove_leftovers()
        served.directory.rmdir()
        await served.server.remove_unread()
        assert (await served.ask(FakeExchange(N2, _token(1)))).body == COPY

    asyncio.run(run())


def test_snapshot_is_synced_while_it_is_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One fsync of a whole snapshot can delay the leader's journal enough to cause an election."""
    synced = threading.Event()
    monkeypatch.setattr(os, "fdatasync", lambda _: synced.set())

    def copyfd(descriptor: int, **_: object) -> None:
        os.ftruncate(descriptor, COPY_SYNC_BYTES)
        assert synced.wait(5)

    copy_environment(cast(Any, SimpleNamespace(copyfd=copyfd)), tmp_path / "copy")


def test_snapshot_is_synced_while_it_is_downloaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes: list[int] = []
    monkeypatch.setattr(snapshot_transfer, "COPY_SYNC_BYTES", 1_000_000)
    monkeypatch.setattr(os, "fdatasync", lambda file: sizes.append(os.fstat(file).st_size))

    asyncio.run(_fetcher(tmp_path, FakePeers()).fetch(N2))

    assert sizes == [1_000_000, 2_000_000, 3_000_000]
