"""Whole nodes whose disk cannot read, writes a part, or gives back something else than it was given."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any, Final

import pytest

from sos.blob.layout import blob_path
from sos.blob.upload import WrittenBlob
from sos.catalog.answers import Result
from sos.catalog.environment import DATA_FILE
from sos.catalog.model import Stored, StoredHeaders
from sos.catalog.probe import probe
from sos.catalog.store import CatalogStore
from sos.core import start
from sos.errors import EXIT_DAMAGE, Corruption, StartRefused
from sos.limits import MIB
from sos.raft.identity import DataDirectory
from sos.raft.vote import VOTE_NAME
from sos.service.requests import PutRequest
from sos.service.storing import BodyStore
from tests.crash.calls import PATHS, Run, _read, _target
from tests.faults.simdisk import SimDisk
from tests.sim.nodes.clients import Body, body_of, etag_of

_BLOB_BYTES: Final = 20_000


def _store(run: Run, key: str, size: int = _BLOB_BYTES) -> str:
    """Every node has it; the file of ``run.machine``."""
    before = _files(run)
    run.put(key, size)
    assert key in run.stored
    run.until(run.cluster.is_whole)
    (path,) = _files(run) - before
    return path


def _files(run: Run) -> set[str]:
    assert run.machine.store is not None
    with run.machine.store.view() as view:
        return {blob_path(run.machine.blobs, record.blob) for record in view.blobs()}


def _is_made_again(run: Run, path: str, sound: bytes) -> bool:
    disk = run.machine.disk
    is_put_away = run.cluster.world.counts["blob.quarantined"] == 1
    return is_put_away and path in disk.durable_names and disk.content(path) == sound


def _check_at_every_node(run: Run) -> None:
    """Everything acknowledged is read through each gateway."""
    run.until(run.cluster.is_whole)
    for gateway in run.cluster.serving():
        for key, etag in run.stored.items():
            answers = run.cluster.call(partial(_read, key), gateway)
            run.until(partial(bool, answers))
            assert answers == [etag], f"{key} at {gateway.machine.name}"


# --- blobs --------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("size", "sound_reads"), [(_BLOB_BYTES, 0), (MIB + 1000, 2)], ids=["at once", "second block"]
)
def test_a_copy_that_cannot_be_read_is_made_again(run: Run, size: int, sound_reads: int) -> None:
    """Scenario 41; P7: the client has the bytes of another replica, also in the middle of its answer."""
    path, disk = _store(run, "key", size), run.machine.disk
    sound = disk.content(path)
    read = disk.fail("pread", 1 + sound_reads, "eio", part=path)
    read_again = disk.fail("pread", 1 + sound_reads, "eio", part=path)  # before it is put away

    assert run.ask(partial(_read, "key")) == run.stored["key"]

    run.until(lambda: _is_made_again(run, path, sound))
    assert read.hits
    assert read_again.hits


def _swap(disk: SimDisk, one: str, other: str) -> None:
    disk.rename(one, f"{one}.aside")
    disk.rename(other, one)
    disk.rename(f"{one}.aside", other)
    disk.write_back()


_DAMAGES: Final[dict[str, Callable[[SimDisk, str, str], None]]] = {
    "cut by a byte": lambda disk, path, _: disk.cut_file(path, disk.size(path) - 1),
    "cut in half": lambda disk, path, _: disk.cut_file(path, disk.size(path) // 2),
    "empty": lambda disk, path, _: disk.cut_file(path, 0),
    "swapped": _swap,
}


@pytest.mark.parametrize("damage", _DAMAGES)
def test_a_copy_that_is_cut_or_swapped_is_made_again(run: Run, damage: str) -> None:
    """Scenario 48; P7: the other blob is sound in itself, and as long."""
    path, other, disk = _store(run, "key"), _store(run, "other"), run.machine.disk
    sound = disk.content(path)
    _DAMAGES[damage](disk, path, other)

    assert run.ask(partial(_read, "key")) == run.stored["key"]

    run.until(lambda: _is_made_again(run, path, sound))
    _check_at_every_node(run)


def test_a_blob_that_is_rotten_everywhere_is_an_error(run: Run) -> None:
    """Scenario 49; P7: never bytes, and never "no such key"."""
    name = _store(run, "key").removeprefix(run.machine.blobs)
    for machine in run.cluster.machines.values():
        machine.disk.flip_bit(machine.blobs + name, 0)

    assert isinstance(run.ask(partial(_read, "key")), Corruption)
    run.cluster.world.run_for(3.0)  # whatever is done about it
    assert isinstance(run.ask(partial(_read, "key")), Corruption)


def test_a_holder_that_loses_its_disk_before_the_command_does_not_count(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scenario 98; P12: n2 and n3 took the bytes; when these are named, n2 is another member."""
    cluster, propose = run.cluster, BodyStore._propose_blob
    n1, n2, n3 = cluster.machines.values()
    go_on, blobs = asyncio.Event(), list[WrittenBlob]()

    async def propose_late(store: BodyStore, how: Any, blob: WrittenBlob, digests: Any) -> Result:
        blobs.append(blob)
        await go_on.wait()
        return await propose(store, how, blob, digests)

    monkeypatch.setattr(BodyStore, "_propose_blob", propose_late)
    n1.disk.fail("pwrite", 1, "enospc", part="/blobs/")
    data = body_of(1, _BLOB_BYTES)
    request, body = PutRequest(_target("key"), StoredHeaders()), Body(data, 0.0, tells_length=True)
    answers = cluster.call(lambda cases: cases.objects.put(request, body), n3.gateways[0])
    run.until(lambda: bool(blobs))
    assert set(blobs[0].holders) == {n2.node_id, n3.node_id}
    cluster.watch.is_static = False
    n2.wipe()
    run.until(cluster.is_whole)
    cluster.watch.is_static = True  # the copies are counted as the command is applied

    n3.gateways[0].loop.call_soon(go_on.set)
    run.until(lambda: bool(answers))

    assert isinstance(answers[0], Stored)
    assert len(blobs) == 2, "it was not written again"
    run.stored["key"] = etag_of(data)
    _check_at_every_node(run)


# --- short writes -------------------------------------------------------------------------------------
@pytest.mark.parametrize("part", ["/blobs/", ".seg"])
@pytest.mark.parametrize("node", ["n1", "n2", "n3"])
def test_half_a_write_is_never_taken_for_the_whole(run: Run, node: str, part: str) -> None:
    """Scenario 43; P1, P12: the rest finds no room, in a blob or in the log, whichever node it is.

    A short write that can be finished is never seen here: ``SimDisk`` stands in the place of that loop in ``sos.disk``.
    """
    machine = run.cluster.machines[node]
    fault = machine.disk.fail("pwrite", 1, "short", part=part)
    machine.io_errors.append(fault)  # a core may end for it

    run.put("struck", _BLOB_BYTES)
    run.put("later", _BLOB_BYTES)

    assert fault.hits
    assert "later" in run.stored
    run.until(run.cluster.is_whole)
    machine.kill(power=True)
    _check_at_every_node(run)
    assert not run.cluster.world.counts["blob.quarantined"], "a part of a blob got its name"


def test_a_copy_of_the_catalog_is_whole_after_short_writes(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scenario 43; P11: it is written past ``sos.disk``, by a loop of its own."""
    pwrite, counts = os.pwrite, run.cluster.world.counts

    def write_some(descriptor: int, data: memoryview, offset: int) -> int:
        run.cluster.world.count("short_write", len(data) > 1000)
        return pwrite(descriptor, data[:1000], offset)

    with monkeypatch.context() as down:
        down.setattr(run.machine, "start", lambda: None)
        PATHS["install"].prepare(run)
    monkeypatch.setattr(os, "pwrite", write_some)

    _check_at_every_node(run)

    assert counts["short_write"]
    assert counts["core.snapshot.installed install"]
    assert not counts["snapshot.fetch.resumed"]


# --- catalog and vote ---------------------------------------------------------------------------------
def _check_comes_back_empty(run: Run) -> None:
    """``run.machine`` is down, and damaged: it finds out, and the others make a new member of it."""
    machine, before = run.machine, run.machine.node_id
    machine.may_be_damaged, run.cluster.watch.is_static = True, False

    _check_at_every_node(run)

    assert run.cluster.world.counts[f"exit_{EXIT_DAMAGE}"] == 1
    assert machine.node_id != before


@pytest.mark.parametrize("pages", [0, 3])
def test_a_catalog_that_is_cut_makes_a_new_member(
    run: Run, pages: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scenario 51; P7, P16. A real core probes in a child, which a simulated one has not: here it is the same process."""
    open_catalog = start.open_catalog

    def open_probed(directory: DataDirectory, *more: Any) -> CatalogStore:
        if start.has_catalog(directory):
            try:
                probe(directory.part("catalog"))
            except Corruption as error:
                raise StartRefused(str(error), exit_code=EXIT_DAMAGE) from error
        return open_catalog(directory, *more)

    monkeypatch.setattr(start, "open_catalog", open_probed)
    _store(run, "key")
    run.machine.kill()
    run.machine.catalog.close()
    (file,) = run.machine.catalog.directory.glob(f"[0-9]*/{DATA_FILE}")

    os.truncate(file, pages * 4096)

    _check_comes_back_empty(run)


def _put_back_catalog(run: Run, writes: int) -> None:
    """``run.machine`` is down, and its catalog alone is as it was so many writes ago."""
    directory = run.machine.catalog.directory
    _store(run, "key")
    old = shutil.copytree(directory, run.cluster.home / "old")
    for _ in range(writes):
        run.put("key", 9_000)
    run.cluster.world.run_for(3.0)  # the log is compacted
    assert run.machine.store is not None
    applied = run.machine.store.applied()
    run.machine.kill()
    run.machine.catalog.close()
    shutil.rmtree(directory)
    old.rename(directory)
    with closing(CatalogStore.open(directory)) as store:
        assert store.applied() < applied


def test_a_catalog_from_before_the_log_makes_a_new_member(run: Run) -> None:
    """Scenario 51; P8, P16: nothing in it is damaged, but the entries that follow it are gone."""
    _put_back_catalog(run, writes=150)

    _check_comes_back_empty(run)


def test_an_old_catalog_that_the_log_reaches_catches_up(run: Run) -> None:
    """Scenario 51; P8, P22: the member has lost nothing, and stays who it is."""
    before = run.machine.node_id
    _put_back_catalog(run, writes=1)

    _check_at_every_node(run)

    assert run.machine.node_id == before


@pytest.mark.parametrize("is_gone", [False, True], ids=["rotten", "gone"])
def test_a_lost_vote_makes_a_new_member(run: Run, is_gone: bool) -> None:
    """Scenario 53; P9, P16: under its old name it might vote twice in one term."""
    _store(run, "key")
    run.machine.kill()
    disk, path = run.machine.disk, f"{run.machine.config.node.data}/journal/{VOTE_NAME}"

    if is_gone:
        disk.lose_file(path)
    else:
        disk.flip_bit(path, 8 * (disk.size(path) // 2))

    _check_comes_back_empty(run)
