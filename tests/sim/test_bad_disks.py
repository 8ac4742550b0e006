"""Simulated nodes whose disks fail reads, write short, or return corrupt data."""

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
from sos.node.core import startup
from sos.raft.log.vote import VOTE_NAME
from sos.service.objects.requests import CreateUploadRequest
from tests.support.crash.calls import PATHS, Run, _read, _target
from tests.support.faults.corruption import corrupt_inline_body, overwrite_bytes
from tests.support.faults.simdisk import SimDisk
from tests.support.node_sim.schedule import capturing_logs
from tests.support.node_sim.workloads.clients import BUCKET, Body, body_of, etag_of

_BLOB_BYTES: Final = 20_000


def _store(run: Run, key: str, size: int = _BLOB_BYTES) -> str:
    """Store a blob on every node, and return the path of its replica on ``run.machine``."""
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


def _is_repaired(run: Run, path: str, intact: bytes) -> bool:
    disk = run.machine.disk
    is_quarantined = run.cluster.world.counts["blob.quarantined"] == 1
    return is_quarantined and path in disk.durable_names and disk.content(path) == intact


# --- blobs ----------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("size", "good_reads"), [(_BLOB_BYTES, 0), (MIB + 1000, 2)], ids=["at once", "second block"]
)
def test_unreadable_replica_is_repaired(run: Run, size: int, good_reads: int) -> None:
    """P7: the client gets the bytes from another replica, even in the middle of a response."""
    path, disk = _store(run, "key", size), run.machine.disk
    intact = disk.content(path)
    read = disk.fail("pread", 1 + good_reads, "eio", part=path)
    # The node reads the replica once more before it quarantines the file.
    read_again = disk.fail("pread", 1 + good_reads, "eio", part=path)

    assert run.ask(partial(_read, "key")) == run.stored["key"]

    run.until(lambda: _is_repaired(run, path, intact))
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
def test_truncated_or_swapped_replica_is_repaired(run: Run, damage: str) -> None:
    """P7: a swap is detected although the other blob is intact and has the same length."""
    path, other, disk = _store(run, "key"), _store(run, "other"), run.machine.disk
    intact = disk.content(path)
    _DAMAGES[damage](disk, path, other)

    assert run.ask(partial(_read, "key")) == run.stored["key"]

    run.until(lambda: _is_repaired(run, path, intact))
    run.check_everywhere()


def _corrupt_everywhere(run: Run, path: str, blocks: Sequence[int]) -> None:
    """Corrupt one block of every replica of the blob that ``run.machine`` stores at ``path``.

    ``blocks`` has the number of the block to corrupt for each member.
    """
    for block, machine in zip(blocks, run.cluster.machines.values(), strict=True):
        machine.disk.flip_bit(machine.blobs + path.removeprefix(run.machine.blobs), 8 * MIB * block)


def _scrub(run: Run) -> list[int]:
    """Scrub as `sos scrub --now` does, and return each member's count of damaged blobs."""
    members = [machine.member for machine in run.cluster.machines.values()]
    scrubs = [member.replication.scrubs for member in members if member is not None]
    before = scrubs[-1].own()["request"]
    run.machine.loops()[0].call_soon(scrubs[-1].start_now)
    run.until(lambda: all(s.own()["request"] != before and s.own()["is_done"] for s in scrubs))
    return [one.own()["damaged_blobs"] for one in scrubs]


def test_blob_with_only_corrupt_replicas_reads_as_an_error(run: Run) -> None:
    """P7: a read returns neither bytes nor "no such key", and the scrub lists the object."""
    _corrupt_everywhere(run, _store(run, "key"), (0, 0, 0))

    assert isinstance(run.ask(partial(_read, "key")), Corruption)
    run.cluster.world.run_for(3.0)  # time for repair attempts
    assert isinstance(run.ask(partial(_read, "key")), Corruption)
    assert run.machine.member is not None
    scrubs = run.machine.member.replication.scrubs
    run.machine.loops()[0].call_soon(scrubs.start_now)
    run.until(lambda: bool(scrubs.own().get("damaged_objects")))
    assert f"{BUCKET}/key" in str(scrubs.own()["damaged_objects"])


def test_scrub_rebuilds_a_blob_from_corrupt_replicas(run: Run) -> None:
    """P7: each replica has a different corrupt block, so the scrub must not report a loss."""
    _corrupt_everywhere(run, _store(run, "key", 3 * MIB), (0, 1, 2))

    assert _scrub(run) == [0, 0, 0]

    assert run.cluster.world.counts["scrub.replica.repaired"] == 3


@pytest.mark.parametrize(("away_s", "passes"), [(5.0, True), (60.0, False)])
def test_scrub_retries_its_barrier_for_a_bounded_time(
    run: Run, away_s: float, passes: bool
) -> None:
    """A restart or an election may delay the barrier beyond the 3 s of a single attempt."""
    machine, streams = run.machine, run.cluster.streams
    assert machine.member is not None
    scrubs = machine.member.replication.scrubs
    pairs = {(machine.name, other) for other in run.cluster.machines if other != machine.name}
    streams.cut |= pairs
    run.cluster.world.at(away_s, lambda: streams.heal_pairs(pairs))

    machine.loops()[0].call_soon(scrubs.start_here)
    run.until(lambda: scrubs.own()["request"] is not None and scrubs.own()["is_done"])

    assert (scrubs.own()["error"] is None) == passes


def test_scrub_does_not_wait_for_a_known_damaged_blob(run: Run) -> None:
    """No repair is running for that blob. A wait would also delay member removal by up to 90 s."""
    _corrupt_everywhere(run, _store(run, "key"), (0, 0, 0))
    assert _scrub(run) == [1, 1, 1]
    loop = run.machine.loops()[0]
    began = loop.time()

    assert _scrub(run) == [1, 1, 1]

    assert loop.time() - began < 3.0


def test_rebuild_from_corrupt_replicas_resumes_when_space_returns(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """P7: a rebuild that failed for lack of space is retried within seconds, not in an hour."""
    _corrupt_everywhere(run, _store(run, "key", MIB + 1000), (0, 1, 1))
    free_bytes.update(dict.fromkeys(run.cluster.machines, 900_000))
    run.cluster.world.run_for(2.0)
    assert _scrub(run) == [1, 1, 1]
    run.until(lambda: run.cluster.world.counts["core.resync.failed"] >= 3)

    free_bytes.clear()

    assert run.cluster.world.wait_for(run.cluster.is_whole, 10.0)


def test_new_loss_is_repaired_while_an_earlier_one_is_deleted(run: Run) -> None:
    """P7: the new loss starts a repair although the count of lost blobs stays the same."""
    unrepairable, path = _store(run, "unrepairable"), _store(run, "key", MIB + 1000)
    _corrupt_everywhere(run, unrepairable, (0, 0, 0))
    assert _scrub(run) == [1, 1, 1]
    _corrupt_everywhere(run, path, (0, 1, 1))
    assert run.machine.member is not None

    run.machine.loops()[0].call_soon(run.machine.member.replication.scrubs.start_now)
    run.cluster.world.run_for(0.27)  # the scrub's findings are being reported now
    run.delete("unrepairable")

    assert run.cluster.world.wait_for(run.cluster.is_whole, 10.0)
    assert run.cluster.world.counts["scrub.replica.lost"] == 6


def test_blobs_without_any_file_are_not_requested_one_by_one(run: Run) -> None:
    """With thousands of lost blobs, such requests add a minute to each inventory comparison.

    A membership change needs several comparisons.
    """
    repairable = _store(run, "key", MIB + 1000)
    for number in range(20):
        run.put(f"gone-{number}", _BLOB_BYTES)
    run.until(run.cluster.is_whole)
    for machine in run.cluster.machines.values():
        for path in _files(run) - {repairable}:
            machine.disk.lose_file(machine.blobs + path.removeprefix(run.machine.blobs))
    _corrupt_everywhere(run, repairable, (0, 1, 1))

    assert _scrub(run) == [20, 20, 20]

    assert not run.cluster.world.counts["resync.blob.failed"]


def test_scrub_finds_a_lost_blob_that_was_restored(run: Run) -> None:
    """P7: after an operator restores the file from a backup, the scrub stops reporting a loss."""
    path, disk = _store(run, "key"), run.machine.disk
    intact = disk.content(path)
    _corrupt_everywhere(run, path, (0, 0, 0))
    assert _scrub(run) == [1, 1, 1]
    with closing(disk.create(path)) as file:
        file.pwrite(intact, 0)
    disk.write_back()

    assert _scrub(run) == [0, 0, 0]

    run.check_everywhere()


def test_corrupt_part_is_reported_with_its_unfinished_upload(run: Run) -> None:
    """The part belongs to no object yet, and stays listed until that upload is aborted."""
    target, body = _target("parts"), Body(body_of(1, _BLOB_BYTES), 0.0, declares_length=True)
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

    scrubs = run.machine.member.replication.scrubs
    run.machine.loops()[0].call_soon(scrubs.start_now)

    run.until(lambda: bool(scrubs.own().get("damaged_objects")))
    assert scrubs.own()["damaged_objects"] == [f"{BUCKET}/parts (unfinished upload {upload.hex()})"]


# --- short writes ---------------------------------------------------------------------------------
@pytest.mark.parametrize("part", ["/blobs/", ".seg"])
@pytest.mark.parametrize("node", ["n1", "n2", "n3"])
def test_partial_write_is_never_taken_as_complete(run: Run, node: str, part: str) -> None:
    """P1, P12: the disk fills up in the middle of a write to a blob or the log, on any node."""
    machine = run.cluster.machines[node]
    fault = machine.disk.fail("pwrite", 1, "short", part=part)
    machine.io_errors.append(fault)  # the core may exit because of this fault

    run.put("struck", _BLOB_BYTES)
    run.put("later", _BLOB_BYTES)

    assert fault.hits
    assert "later" in run.stored
    run.until(run.cluster.is_whole)
    machine.kill(power=True)
    run.check_everywhere()
    assert not run.cluster.world.counts["blob.quarantined"], "a partial blob was renamed into place"


def test_short_writes_everywhere_corrupt_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """P1, P11: every write of every node is interrupted, before its first byte or after some.

    The run covers the first start, a catalog snapshot (which uses real files) and a resync.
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
    with capturing_logs(run.cluster), closing(run.cluster):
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


# --- catalog and vote -----------------------------------------------------------------------------
def _check_is_rebuilt(run: Run) -> None:
    """Check that the stopped ``run.machine`` detects its damage and is rebuilt as a new member."""
    machine, before = run.machine, run.machine.node_id
    machine.may_be_damaged, run.cluster.watch.is_static = True, False

    run.check_everywhere()

    assert run.cluster.world.counts[f"exit_{EXIT_DAMAGE}"] == 1
    assert machine.node_id != before


def _zero_pages(file: Path) -> None:
    """Zero both meta pages. Any other page might be unused."""
    with file.open("r+b") as opened:
        opened.write(bytes(2 * 4096))


def _flip_row(file: Path) -> None:
    """Flip one bit of an ETag in every page that contains the ETag."""
    intact, etag = file.read_bytes(), etag_of(body_of(1, _BLOB_BYTES)).encode()
    assert etag in intact
    file.write_bytes(intact.replace(etag, bytes([etag[0] ^ 1]) + etag[1:]))


_CATALOG_DAMAGES: Final[dict[str, Callable[[Path], None]]] = {
    "empty": lambda file: os.truncate(file, 0),
    "cut": lambda file: os.truncate(file, 3 * 4096),
    "zeroed": _zero_pages,
    "flipped": _flip_row,
}


@pytest.mark.parametrize("damage", _CATALOG_DAMAGES)
def test_node_with_a_corrupt_catalog_is_rebuilt(
    run: Run, damage: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """P7, P16: the node detects the damage at start-up and rejoins as a new member.

    A real core probes its catalog in a child process. This test probes in the same process.
    """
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

    _check_is_rebuilt(run)


def test_snapshot_installs_although_every_source_has_a_corrupt_inline_body() -> None:
    """The transfer must not depend on a client read or a scrub to repair those bodies first."""
    run = Run(PATHS["install"])
    counts = run.cluster.world.counts
    with capturing_logs(run.cluster), closing(run.cluster):
        run.begin()
        others = [one for one in run.cluster.machines.values() if one is not run.machine]
        for machine in others:
            run.put(machine.name, 5_000)
        PATHS["install"].prepare(run)
        for number, machine in enumerate(others, 1):
            assert machine.store is not None
            corrupt_inline_body(machine.store.file, body_of(number, 5_000))

        run.cluster.keep_up(lambda: 0.2)
        run.until(run.cluster.is_whole)

        assert counts["core.snapshot.installed install"]
        assert not counts[f"exit_{EXIT_DAMAGE}"]
        run.check_everywhere()


@pytest.mark.parametrize(("corrupt_bytes", "is_repaired"), [(1, True), (600, False)])
def test_node_with_a_corrupt_inline_body_is_in_sync_only_after_repair(
    run: Run, monkeypatch: pytest.MonkeyPatch, corrupt_bytes: int, *, is_repaired: bool
) -> None:
    """Otherwise a rolling restart would go on, and two members could be empty at once."""
    monkeypatch.setattr("sos.workers.resync.inline_repair.PASSES_MAX", 8)
    machine, body = run.machine, body_of(1, 3_000)
    run.put("key", len(body))
    run.until(run.cluster.is_whole)
    assert machine.store is not None
    file, node = machine.store.file, machine.node_id
    machine.kill()
    machine.catalog.close()
    overwrite_bytes(file, body, bytes(byte ^ 1 for byte in body[:corrupt_bytes]))
    probe(machine.catalog.directory, will_serve=True)
    machine.may_be_damaged, run.cluster.watch.is_static = True, False

    run.cluster.keep_up(lambda: 0.2)
    run.until(run.cluster.is_whole)

    assert (machine.node_id == node) == is_repaired
    run.check_everywhere()


def test_inline_repair_survives_a_failed_stat_of_its_marker(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The repair is retried. Otherwise the node would never be in sync again."""
    catalog, stat = run.machine.catalog.directory, os.stat
    errors = [OSError(errno.ENOMEM, "Cannot allocate memory")]

    def fail_once(path: Path, **options: Any) -> os.stat_result:
        if errors and path == catalog / "rotten":
            raise errors.pop()
        return stat(path, **options)

    check_markers.note_corrupt_bodies(catalog)
    monkeypatch.setattr(os, "stat", fail_once)

    run.machine.kill_gateway(0)

    run.until(lambda: not errors)
    assert run.cluster.world.wait_for(lambda: not check_markers.has_corrupt_bodies(catalog), 5.0)


def test_gateway_background_task_restarts_after_an_error(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the inline repair task ended at its first error, the node would stay out of sync."""
    catalog, clear = run.machine.catalog.directory, check_markers.clear_corrupt_bodies
    errors = [MemoryError()]

    def fail_once(directory: Path) -> None:
        if errors:
            raise errors.pop()
        clear(directory)

    check_markers.note_corrupt_bodies(catalog)
    monkeypatch.setattr(check_markers, "clear_corrupt_bodies", fail_once)
    monkeypatch.setattr("tests.support.node_sim.schedule.BUG_EVENTS", frozenset())

    run.machine.kill_gateway(0)

    run.until(lambda: not errors)
    assert run.cluster.world.wait_for(lambda: not check_markers.has_corrupt_bodies(catalog), 10.0)


def _roll_back_catalog(run: Run, writes: int) -> None:
    """Stop ``run.machine``, and roll back only its catalog by ``writes`` writes."""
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


def test_node_whose_catalog_predates_its_log_is_rebuilt(run: Run) -> None:
    """P8, P16: the catalog is intact, but the entries that follow it were compacted away."""
    _roll_back_catalog(run, writes=150)

    _check_is_rebuilt(run)


def test_old_catalog_within_the_log_catches_up(run: Run) -> None:
    """P8, P22: the member has lost nothing, so it keeps its identity."""
    before = run.machine.node_id
    _roll_back_catalog(run, writes=1)

    run.check_everywhere()

    assert run.machine.node_id == before


@pytest.mark.parametrize("is_gone", [False, True], ids=["corrupt", "missing"])
def test_node_that_lost_its_vote_is_rebuilt(run: Run, is_gone: bool) -> None:
    """P9, P16: under its old identity the node could vote twice in one term."""
    _store(run, "key")
    run.machine.kill()
    disk, path = run.machine.disk, f"{run.machine.config.node.data}/journal/{VOTE_NAME}"

    if is_gone:
        disk.lose_file(path)
    else:
        disk.flip_bit(path, 8 * (disk.size(path) // 2))

    _check_is_rebuilt(run)


def test_unexpected_disk_error_stops_the_core(run: Run) -> None:
    """P19: the core must not mistake it for a socket error and continue with partial work."""
    _, failing, _ = run.roles()
    assert failing.core is not None
    failing.io_errors.append(failing.disk.fail("pread", 1, "eio", part=VOTE_NAME))
    (vote,) = (name for name in failing.disk.names if name.endswith(f"/{VOTE_NAME}"))

    failing.core.loop.call_soon(failing.disk.open(vote).pread, 1, 0)
    run.cluster.world.run_for(0.1)

    assert run.cluster.world.counts[f"exit_{EXIT_DISK}"] == 1
