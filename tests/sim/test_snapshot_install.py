"""A node installs a catalog snapshot while its gateway serves reads."""

import asyncio
import errno
import shutil
from collections.abc import AsyncIterator
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import Any, Final

import lmdb
import pytest

from sos.base.errors import Corruption, Unavailable
from sos.base.limits import KIB, MIB
from sos.blob.rpc.exchange import PeerExchange
from sos.catalog.schema.results import Rejection
from sos.catalog.store.environment import generation_directory
from sos.catalog.store.reader import CatalogReader
from sos.service.services import Services
from sos.status.doctor.diagnosis import diagnose
from sos.workers.resync.snapshot_transfer import ROUTE as SNAPSHOT_ROUTE
from tests.support.crash.calls import Run, _read, _target
from tests.support.node_sim.status import status, warnings
from tests.support.node_sim.workloads.clients import etag_of

_INSTALLED: Final = "core.snapshot.installed install"
_GAP_S_MAX: Final = 1.0


def _leave_behind(run: Run) -> None:
    """Partition ``run.machine`` while the others write more than the log retains."""
    cluster, name = run.cluster, run.machine.name
    cluster.heal(cluster.machines.keys() - {name})
    run.until(lambda: cluster.leader() not in (None, run.machine))
    run.asked = cluster.leader()
    for number in range(150):
        run.put(f"missed-{number % 3}", 9_000)
    cluster.world.run_for(3.0)
    run.asked = None


async def _read_slowly(key: str, go_on: asyncio.Event, begun: list[int], cases: Services) -> str:
    """GET ``key``, pausing after the first chunk until ``go_on``. Return the ETag of the bytes."""
    found = await cases.reader.find(cases.sessions.internal(), _target(key), with_body=True)
    assert not isinstance(found, Rejection)
    data = b""
    async with aclosing(
        cases.reader.read(cases.sessions.internal(), found, 0, found.record.size_bytes)
    ) as chunks:
        async for chunk in chunks:
            data += chunk
            begun.append(len(data))
            await go_on.wait()
    return etag_of(data)


def test_views_and_streams_survive_a_snapshot_install(run: Run) -> None:
    """P7, P8: this holds after the old catalog is deleted and the streamed object is
    overwritten.
    """
    cluster, machine, world = run.cluster, run.machine, run.cluster.world
    run.put("large", 3 * MIB)
    run.until(cluster.is_whole)
    gateway, streamed = machine.gateways[0], run.stored["large"]
    assert gateway.parts is not None
    go_on, begun = asyncio.Event(), list[int]()
    stream = cluster.call(partial(_read_slowly, "large", go_on, begun), gateway)
    run.until(lambda: bool(begun))
    with gateway.parts.access._reader.view() as view:
        index, old = view.applied_index, view.generation
        _leave_behind(run)
        cluster.heal()
        run.until(lambda: world.counts[_INSTALLED] == 1)
        run.put("large", 100)
        run.until(lambda: not generation_directory(machine.catalog.directory, old).exists())

        assert view.applied_index == index
        assert view.scan_digest() == view.digests().record_sum
    assert begun[-1] < 3 * MIB
    gateway.loop.call_soon(go_on.set)
    run.until(lambda: bool(stream))

    assert stream == [streamed]
    assert machine.gateways[0] is gateway
    run.check()


def test_reads_are_correct_or_refused_during_a_snapshot_install(run: Run) -> None:
    """P8: no read sees the old catalog, and the new catalog serves within a second."""
    cluster, world, gateway = run.cluster, run.cluster.world, run.machine.gateways[0]
    run.put("missed-0", 100)
    assert run.ask(partial(_read, "missed-0")) == run.stored["missed-0"]
    _leave_behind(run)
    reads = []

    def read() -> None:
        reads.append(cluster.call(partial(_read, "missed-0"), gateway))

    read()
    cluster.heal()
    while not world.counts[_INSTALLED] and len(reads) < 1000:
        read()
        world.run_for(0.02)
    read()
    world.run_for(_GAP_S_MAX)

    assert world.counts[_INSTALLED] == 1
    assert reads[-1] == [run.stored["missed-0"]]
    run.until(lambda: all(reads))
    answers = {answer for (answer,) in reads if not isinstance(answer, Unavailable)}
    assert answers == {run.stored["missed-0"]}
    assert run.machine.gateways[0] is gateway


def test_snapshot_is_requested_again_after_its_source_lost_power(run: Run) -> None:
    """P17: an idle connection does not reveal the power loss.

    If the source becomes leader again, the receiver must not wait for its ten-minute timeout.
    """
    cluster, world = run.cluster, run.cluster.world
    _leave_behind(run)
    source = cluster.leader()
    assert source is not None
    (third,) = (one for one in cluster.machines.values() if one not in (source, run.machine))
    cluster.heal()
    assert world.wait_for(lambda: world.counts["snapshot.copy.started"] > 0, 30.0, step_s=0.00001)

    source.kill(power=True)
    cluster.retire(third)  # so that the source is elected again

    assert world.wait_for(lambda: world.counts[_INSTALLED] == 1, 15.0)


def test_another_member_sends_the_snapshot_if_the_leader_cannot(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader's catalog has a corrupt page that only the snapshot reads."""
    cluster = run.cluster
    _leave_behind(run)
    leader, copy_snapshot = cluster.leader(), CatalogReader.copy_snapshot
    assert leader is not None

    def corrupt(reader: CatalogReader, path: Path) -> None:
        if path.is_relative_to(leader.catalog.directory):
            raise lmdb.PageNotFoundError("MDB_PAGE_NOTFOUND")
        copy_snapshot(reader, path)

    monkeypatch.setattr(CatalogReader, "copy_snapshot", corrupt)
    cluster.heal()
    run.until(lambda: cluster.world.counts[_INSTALLED] == 1)

    assert cluster.leader() is leader
    run.check()


@pytest.fixture
def slow_link(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make snapshots arrive in chunks of 4 KiB, ten per second."""
    answer_body = PeerExchange.answer_body

    async def delayed(pieces: AsyncIterator[tuple[bytes, int]]) -> AsyncIterator[tuple[bytes, int]]:
        async for piece in pieces:
            await asyncio.sleep(0.1)
            yield piece

    async def slowly(exchange: PeerExchange, pieces: Any, **options: Any) -> None:
        is_snapshot = exchange.path.startswith(SNAPSHOT_ROUTE)
        await answer_body(exchange, delayed(pieces) if is_snapshot else pieces, **options)

    monkeypatch.setattr("sos.workers.resync.snapshot_transfer.BLOCK_BYTES", 4 * KIB)
    monkeypatch.setattr(PeerExchange, "answer_body", slowly)


@pytest.mark.usefixtures("slow_link")
def test_every_node_shows_snapshot_progress(run: Run) -> None:
    """A large catalog takes hours to transfer, so "not in sync" alone would say too little."""
    cluster, name = run.cluster, run.machine.name
    _leave_behind(run)
    (third,) = (m for m in cluster.machines.values() if m not in (cluster.leader(), run.machine))

    def row() -> dict[str, Any]:
        return next(one for one in status(third)["members"] if one["name"] == name)

    cluster.heal()
    run.until(lambda: bool(row().get("catalog_copy")) and row()["catalog_copy"]["bytes_done"] > 0)
    first = row()["catalog_copy"]
    cluster.world.run_for(1.0)
    later, eta_s, began = row()["catalog_copy"], row()["eta_s"], cluster.world.now

    assert first["bytes_done"] < later["bytes_done"] < later["bytes_total"]
    assert any(f"{name} is not in sync: a copy of" in one.what for one in diagnose(status(third)))
    run.until(lambda: cluster.world.counts[_INSTALLED] == 1)
    assert cluster.world.now - began == pytest.approx(eta_s, abs=1.5)
    run.until(lambda: row()["catalog_copy"] is None)


@pytest.mark.usefixtures("slow_link")
def test_member_add_shows_snapshot_progress(run: Run) -> None:
    """A count of log entries would stay at 0 for the whole transfer."""
    cluster = run.cluster
    for number in range(150):  # more than the log retains
        run.put(f"written-{number % 30}", 9_000)
    cluster.world.run_for(3.0)
    new = cluster.add("n4", "10.0.0.4")
    new.start()
    add = {"action": "add", "name": "n4", "address": str(new.config.node.address)}

    said = cluster.change(add, seconds=3.0)

    assert "MiB/s" in said["step"], said
    assert said["eta_s"] > 0


def test_node_reports_that_it_has_no_space_for_the_snapshot(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """The reason why the node stays behind shows in status and doctor, not only in its log."""
    _leave_behind(run)
    free_bytes[run.machine.name] = 260 * KIB  # just above the free-space floor
    run.cluster.heal()

    run.until(lambda: any("no room for a copy" in text for text in warnings(run.machine)))
    leader = run.cluster.leader()
    assert leader is not None
    run.until(lambda: any("no room for a copy" in one.what for one in diagnose(status(leader))))
    assert not any(one.do.startswith("wait") for one in diagnose(status(leader)))

    free_bytes.clear()
    run.check_everywhere()
    assert not warnings(run.machine)


def _corrupt_snapshot(_: str) -> None:
    raise Corruption("a page is stale")


async def _no_point(*_: Any) -> None:
    return None


@pytest.mark.parametrize(
    ("name", "broken", "message"),
    [
        ("check_snapshot", _corrupt_snapshot, "a page is stale"),
        ("SnapshotFetch._ask_point", _no_point, "did not give the log entries"),
    ],
    ids=["damaged", "detached"],
)
def test_unusable_snapshot_is_reported(
    run: Run, monkeypatch: pytest.MonkeyPatch, name: str, broken: object, message: str
) -> None:
    """The transfer would repeat forever, so the doctor must not advise waiting."""
    _leave_behind(run)
    leader = run.cluster.leader()
    assert leader is not None

    with monkeypatch.context() as patch:
        patch.setattr(f"sos.cluster.schedulers.snapshot_install.{name}", broken)
        run.cluster.heal()
        run.until(lambda: any(message in one.what for one in diagnose(status(leader))))
        assert not any(one.do.startswith("wait") for one in diagnose(status(leader)))

    run.check_everywhere()
    assert not warnings(run.machine)


def test_idle_gateway_closes_the_replaced_catalog(run: Run) -> None:
    """P14: the space of a deleted file is freed only when the file is closed."""
    _leave_behind(run)
    run.cluster.heal()
    run.until(lambda: run.cluster.world.counts[_INSTALLED] == 1)
    run.cluster.world.run_for(0.05)

    for gateway in run.machine.gateways.values():
        assert gateway.parts is not None
        with gateway.parts.access._reader.view() as view:
            assert view.generation == gateway.parts.link.state.generation > 1


def test_removal_of_the_replaced_catalog_is_retried(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the files would stay until the next start, even after a compaction to free
    space.
    """
    old = generation_directory(run.machine.catalog.directory, 1)
    errors, rmtree = [OSError(errno.EMFILE, "Too many open files")], shutil.rmtree

    def fail_once(path: Path, **options: Any) -> None:
        if errors and old.samefile(path):
            raise errors.pop()
        rmtree(path, **options)

    monkeypatch.setattr(shutil, "rmtree", fail_once)
    _leave_behind(run)

    run.cluster.heal()

    run.until(lambda: not errors)
    run.until(lambda: not old.exists())
