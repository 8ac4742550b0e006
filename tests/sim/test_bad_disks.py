"""Whole nodes whose disk cannot read, writes a part, or gives back something else than it was given."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest

from sos.base.errors import EXIT_DAMAGE, EXIT_DISK, Corruption, StartRefused
from sos.base.limits import MIB
from sos.blob.store.layout import blob_path
from sos.catalog.integrity import check_markers
from sos.catalog.integrity.probe import probe
from sos.catalog.schema.model import StoredHeaders
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.environment import DATA_FILE
from sos.cluster.bootstrap.identity import DataDirectory
from sos.node import startup
from sos.raft.log.vote import VOTE_NAME
from sos.service.requests import CreateUploadRequest
from tests.support.crash.calls import PATHS, Run, _read, _target
from tests.support.faults.corruption import rot_body, write_over
from tests.support.faults.simdisk import SimDisk
from tests.support.node_sim.clients import BUCKET, Body, body_of, etag_of
from tests.support.node_sim.schedule import listening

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
    run.check_everywhere()


def _rot_everywhere(run: Run, path: str, blocks: Sequence[int]) -> None:
    """``path``: at ``run.machine``. ``blocks``: which one is bad, for each member."""
    for block, machine in zip(blocks, run.cluster.machines.values(), strict=True):
        machine.disk.flip_bit(machine.blobs + path.removeprefix(run.machine.blobs), 8 * MIB * block)


def _scrub(run: Run) -> list[int]:
    """As `sos scrub --now`; how many blobs each member calls damaged at its end."""
    members = [machine.member for machine in run.cluster.machines.values()]
    scrubs = [member.scrubs for member in members if member is not None]
    before = scrubs[-1].own()["request"]
    run.machine.loops()[0].call_soon(scrubs[-1].start_now)
    run.until(lambda: all(s.own()["request"] != before and s.own()["is_done"] for s in scrubs))
    return [one.own()["damaged_blobs"] for one in scrubs]


def test_a_blob_that_is_rotten_everywhere_is_an_error(run: Run) -> None:
    """Scenario 49; P7: never bytes, and never "no such key"; the scrub lists it."""
    _rot_everywhere(run, _store(run, "key"), (0, 0, 0))

    assert isinstance(run.ask(partial(_read, "key")), Corruption)
    run.cluster.world.run_for(3.0)  # whatever is done about it
    assert isinstance(run.ask(partial(_read, "key")), Corruption)
    assert run.machine.member is not None
    scrubs = run.machine.member.scrubs
    run.machine.loops()[0].call_soon(scrubs.start_now)
    run.until(lambda: bool(scrubs.own().get("damaged_objects")))
    assert f"{BUCKET}/key" in str(scrubs.own()["damaged_objects"])


def test_a_scrub_does_not_call_damaged_what_bad_copies_make_whole(run: Run) -> None:
    """P7: each member has another bad block. `sos scrub --now` ended with the advice to delete the object."""
    _rot_everywhere(run, _store(run, "key", 3 * MIB), (0, 1, 2))

    assert _scrub(run) == [0, 0, 0]

    assert run.cluster.world.counts["scrub.replica.repaired"] == 3


@pytest.mark.parametrize(("away_s", "passes"), [(5.0, True), (60.0, False)])
def test_a_scrub_waits_a_while_for_its_barrier(run: Run, away_s: float, passes: bool) -> None:
    """A member that was asked again after its restart, or during an election, gave up after 3 s."""
    machine, streams = run.machine, run.cluster.streams
    assert machine.member is not None
    scrubs = machine.member.scrubs
    pairs = {(machine.name, other) for other in run.cluster.machines if other != machine.name}
    streams.cut |= pairs
    run.cluster.world.at(away_s, lambda: streams.mend(pairs))

    machine.loops()[0].call_soon(scrubs.start_here)
    run.until(lambda: scrubs.own()["request"] is not None and scrubs.own()["is_done"])

    assert (scrubs.own()["error"] is None) == passes


def test_a_scrub_does_not_wait_for_what_was_damaged_before(run: Run) -> None:
    """Nobody is at work on it; the last look before a removal waited as well, up to 90 s."""
    _rot_everywhere(run, _store(run, "key"), (0, 0, 0))
    assert _scrub(run) == [1, 1, 1]
    loop = run.machine.loops()[0]
    began = loop.time()

    assert _scrub(run) == [1, 1, 1]

    assert loop.time() - began < 3.0


def test_bad_copies_are_put_together_once_there_is_room(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """P7: the only attempt found none, and the next one came after an hour."""
    _rot_everywhere(run, _store(run, "key", MIB + 1000), (0, 1, 1))
    free_bytes.update(dict.fromkeys(run.cluster.machines, 900_000))
    run.cluster.world.run_for(2.0)
    assert _scrub(run) == [1, 1, 1]
    run.until(lambda: run.cluster.world.counts["core.resync.failed"] >= 3)

    free_bytes.clear()

    assert run.cluster.world.wait_for(run.cluster.is_whole, 10.0)


def test_a_loss_is_tried_though_an_earlier_one_is_deleted_in_that_moment(run: Run) -> None:
    """P7: as many blobs are lost as before."""
    hopeless, path = _store(run, "hopeless"), _store(run, "key", MIB + 1000)
    _rot_everywhere(run, hopeless, (0, 0, 0))
    assert _scrub(run) == [1, 1, 1]
    _rot_everywhere(run, path, (0, 1, 1))
    assert run.machine.member is not None

    run.machine.loops()[0].call_soon(run.machine.member.scrubs.start_now)
    run.cluster.world.run_for(0.27)  # the finds are reported now
    run.delete("hopeless")

    assert run.cluster.world.wait_for(run.cluster.is_whole, 10.0)
    assert run.cluster.world.counts["scrub.replica.lost"] == 6


def test_many_blobs_of_which_no_file_is_left_are_not_asked_for_one_by_one(run: Run) -> None:
    """With thousands, each comparison took a minute, and a change of members several of those."""
    mendable = _store(run, "key", MIB + 1000)
    for number in range(20):
        run.put(f"gone-{number}", _BLOB_BYTES)
    run.until(run.cluster.is_whole)
    for machine in run.cluster.machines.values():
        for path in _files(run) - {mendable}:
            machine.disk.lose_file(machine.blobs + path.removeprefix(run.machine.blobs))
    _rot_everywhere(run, mendable, (0, 1, 1))

    assert _scrub(run) == [20, 20, 20]

    assert not run.cluster.world.counts["resync.blob.failed"]


def test_a_scrub_finds_a_lost_blob_that_was_put_back(run: Run) -> None:
    """P7: from a backup, by hand. `sos scrub --now` went on advising to delete the object."""
    path, disk = _store(run, "key"), run.machine.disk
    sound = disk.content(path)
    _rot_everywhere(run, path, (0, 0, 0))
    assert _scrub(run) == [1, 1, 1]
    with closing(disk.create(path)) as file:
        file.pwrite(sound, 0)
    disk.write_back()

    assert _scrub(run) == [0, 0, 0]

    run.check_everywhere()


def test_a_rotten_part_names_its_unfinished_upload(run: Run) -> None:
    """Scenario 49: no object has it yet, and it stays listed until somebody aborts that upload."""
    target, body = _target("parts"), Body(body_of(1, _BLOB_BYTES), 0.0, tells_length=True)
    request = CreateUploadRequest(target, StoredHeaders(), None, composite=False)
    upload = run.ask(lambda cases: cases.uploads.create(cases.sessions.internal(), request)).upload
    found = run.ask(lambda cases: cases.uploads.find(cases.sessions.internal(), target, upload))
    run.ask(
        lambda cases: cases.uploads.put_part(
            cases.sessions.internal(), target, found, 1, body, is_checksum_sent=False
        )
    )
    run.until(run.cluster.is_whole)
    assert run.machine.store is not None
    assert run.machine.member is not None
    with run.machine.store.view() as view:
        (row,) = view.blobs()
    for machine in run.cluster.machines.values():
        machine.disk.flip_bit(blob_path(machine.blobs, row.blob), 0)

    scrubs = run.machine.member.scrubs
    run.machine.loops()[0].call_soon(scrubs.start_now)

    run.until(lambda: bool(scrubs.own().get("damaged_objects")))
    assert scrubs.own()["damaged_objects"] == [f"{BUCKET}/parts (unfinished upload {upload.hex()})"]


# --- short writes -------------------------------------------------------------------------------------
@pytest.mark.parametrize("part", ["/blobs/", ".seg"])
@pytest.mark.parametrize("node", ["n1", "n2", "n3"])
def test_half_a_write_is_never_taken_for_the_whole(run: Run, node: str, part: str) -> None:
    """Scenario 43; P1, P12: the rest finds no room, in a blob or in the log, whichever node it is."""
    machine = run.cluster.machines[node]
    fault = machine.disk.fail("pwrite", 1, "short", part=part)
    machine.io_errors.append(fault)  # a core may end for it

    run.put("struck", _BLOB_BYTES)
    run.put("later", _BLOB_BYTES)

    assert fault.hits
    assert "later" in run.stored
    run.until(run.cluster.is_whole)
    machine.kill(power=True)
    run.check_everywhere()
    assert not run.cluster.world.counts["blob.quarantined"], "a part of a blob got its name"


def test_all_is_whole_when_no_write_is_taken_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Scenario 43; P1, P11: every write of every node is interrupted, before its first byte or after some.

    From the first start to a copy of the catalog, whose files are real ones, and a resync.
    """
    run = Run(PATHS["install"])
    world, write, pwrite = run.cluster.world, os.write, os.pwrite

    def takes(count: int) -> int:
        world.count("short_write")
        return count if count == 1 else world.disk.randrange(count)

    def some(data: bytes) -> bytes:
        return data[: takes(len(data))]

    for machine in run.cluster.machines.values():
        machine.disk.takes = takes
    monkeypatch.setattr(os, "write", lambda fd, data: write(fd, some(data)))
    monkeypatch.setattr(os, "pwrite", lambda fd, data, offset: pwrite(fd, some(data), offset))
    with listening(run.cluster), closing(run.cluster):
        run.begin()
        run.put("inline", 300)
        run.put("blocks", MIB + 1000)
        PATHS["install"].prepare(run)
        run.cluster.keep_up(lambda: 0.2)
        run.until(run.cluster.is_whole)
        for machine in run.cluster.machines.values():
            machine.kill(power=True)

        run.check_everywhere()

    assert len(run.stored) == 5
    assert world.counts["short_write"] > 1000
    assert world.counts["core.snapshot.installed install"]
    assert not world.counts["snapshot.fetch.resumed"]
    assert not world.counts["blob.quarantined"]


# --- catalog and vote ---------------------------------------------------------------------------------
def _check_comes_back_empty(run: Run) -> None:
    """``run.machine`` is down, and damaged: it finds out, and the others make a new member of it."""
    machine, before = run.machine, run.machine.node_id
    machine.may_be_damaged, run.cluster.watch.is_static = True, False

    run.check_everywhere()

    assert run.cluster.world.counts[f"exit_{EXIT_DAMAGE}"] == 1
    assert machine.node_id != before


def _zero_pages(file: Path) -> None:
    """Both meta pages: others may be free ones."""
    with file.open("r+b") as opened:
        opened.write(bytes(2 * 4096))


def _flip_row(file: Path) -> None:
    """One bit of an ETag, in every page that has it."""
    sound, etag = file.read_bytes(), etag_of(body_of(1, _BLOB_BYTES)).encode()
    assert etag in sound
    file.write_bytes(sound.replace(etag, bytes([etag[0] ^ 1]) + etag[1:]))


_CATALOG_DAMAGES: Final[dict[str, Callable[[Path], None]]] = {
    "empty": lambda file: os.truncate(file, 0),
    "cut": lambda file: os.truncate(file, 3 * 4096),
    "zeroed": _zero_pages,
    "flipped": _flip_row,
}


@pytest.mark.parametrize("damage", _CATALOG_DAMAGES)
def test_a_damaged_catalog_makes_a_new_member(
    run: Run, damage: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scenarios 50, 51; P7, P16. A real core probes in a child, which a simulated one has not: here it is the same process."""
    open_catalog = startup.open_catalog

    def open_probed(directory: DataDirectory, *more: Any) -> CatalogStore:
        if startup.has_catalog(directory):
            try:
                probe(directory.part("catalog"))
            except Corruption as error:
                raise StartRefused(str(error), exit_code=EXIT_DAMAGE) from error
        return open_catalog(directory, *more)

    monkeypatch.setattr(startup, "open_catalog", open_probed)
    _store(run, "key")
    run.machine.kill()
    run.machine.catalog.close()
    (file,) = run.machine.catalog.directory.glob(f"[0-9]*/{DATA_FILE}")

    _CATALOG_DAMAGES[damage](file)

    _check_comes_back_empty(run)


def test_a_member_gets_a_catalog_although_a_small_body_has_rotted_on_each_other() -> None:
    """It refused copy after copy, until somebody read those objects, or asked for a scrub."""
    run = Run(PATHS["install"])
    counts = run.cluster.world.counts
    with listening(run.cluster), closing(run.cluster):
        run.begin()
        others = [one for one in run.cluster.machines.values() if one is not run.machine]
        for machine in others:
            run.put(machine.name, 5_000)
        PATHS["install"].prepare(run)
        for number, machine in enumerate(others, 1):
            assert machine.store is not None
            rot_body(machine.store.file, body_of(number, 5_000))

        run.cluster.keep_up(lambda: 0.2)
        run.until(run.cluster.is_whole)

        assert counts["core.snapshot.installed install"]
        assert not counts[f"exit_{EXIT_DAMAGE}"]
        run.check_everywhere()


@pytest.mark.parametrize(("rotten_bytes", "is_put_back"), [(1, True), (600, False)])
def test_who_started_with_a_rotten_small_body_is_in_sync_only_once_it_is_whole(
    run: Run, monkeypatch: pytest.MonkeyPatch, rotten_bytes: int, *, is_put_back: bool
) -> None:
    """Else the next member is restarted, and half a minute later two are empty at once."""
    monkeypatch.setattr("sos.workers.inline_repair._PASSES_MAX", 8)
    machine, body = run.machine, body_of(1, 3_000)
    run.put("key", len(body))
    run.until(run.cluster.is_whole)
    assert machine.store is not None
    file, node = machine.store.file, machine.node_id
    machine.kill()
    machine.catalog.close()
    write_over(file, body, bytes(byte ^ 1 for byte in body[:rotten_bytes]))
    probe(machine.catalog.directory, will_serve=True)
    machine.may_be_damaged, run.cluster.watch.is_static = True, False

    run.cluster.keep_up(lambda: 0.2)
    run.until(run.cluster.is_whole)

    assert (machine.node_id == node) == is_put_back
    run.check_everywhere()


def test_rotten_small_bodies_are_put_back_although_the_look_at_their_mark_fails(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scenario 45: the node was never in sync again, and its status said to wait."""
    catalog, stat = run.machine.catalog.directory, os.stat
    errors = [OSError(errno.ENOMEM, "Cannot allocate memory")]

    def fail_once(path: Path, **options: Any) -> os.stat_result:
        if errors and path == catalog / "rotten":
            raise errors.pop()
        return stat(path, **options)

    check_markers.note_rotten_bodies(catalog)
    monkeypatch.setattr(os, "stat", fail_once)

    run.machine.kill_gateway(0)

    run.until(lambda: not errors)
    assert run.cluster.world.wait_for(lambda: not check_markers.has_rotten_bodies(catalog), 5.0)


def test_a_background_task_of_a_gateway_begins_again_after_an_error(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scenario 45: it ended with one line in the log; here the node was never in sync again."""
    catalog, clear = run.machine.catalog.directory, check_markers.clear_rotten_bodies
    errors = [MemoryError()]

    def fail_once(directory: Path) -> None:
        if errors:
            raise errors.pop()
        clear(directory)

    check_markers.note_rotten_bodies(catalog)
    monkeypatch.setattr(check_markers, "clear_rotten_bodies", fail_once)
    monkeypatch.setattr("tests.support.node_sim.schedule._BUGS", frozenset())

    run.machine.kill_gateway(0)

    run.until(lambda: not errors)
    assert run.cluster.world.wait_for(lambda: not check_markers.has_rotten_bodies(catalog), 10.0)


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

    run.check_everywhere()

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


def test_an_io_error_that_no_part_of_the_core_expects_ends_it(run: Run) -> None:
    """P19: it was taken for the error of a socket, and the core went on with what was half done."""
    _, failing, _ = run.roles()
    assert failing.core is not None
    failing.io_errors.append(failing.disk.fail("pread", 1, "eio", part=VOTE_NAME))
    (vote,) = (name for name in failing.disk.names if name.endswith(f"/{VOTE_NAME}"))

    failing.core.loop.call_soon(failing.disk.open(vote).pread, 1, 0)
    run.cluster.world.run_for(0.1)

    assert run.cluster.world.counts[f"exit_{EXIT_DISK}"] == 1
