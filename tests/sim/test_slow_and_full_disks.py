"""Simulated nodes whose disks are slow or full. All times are virtual."""

import errno
import os
from copy import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest

from sos.base.errors import EXIT_DISK, FatalStop, StorageFull, Unavailable
from sos.base.limits import BLOB_DURABLE_S_MAX, KIB
from sos.blob.store.layout import PINS
from sos.catalog.schema.model import Stored, StoredHeaders, WriteCondition
from sos.catalog.store import catalog_store
from sos.catalog.store.environment import read_pointer
from sos.catalog.store.writing import upload_writer
from sos.cluster.reporting.member_status import member_views
from sos.service.objects.requests import CreateUploadRequest
from sos.service.services import Services
from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.findings import Severity
from tests.support.crash.calls import Run, _read, _target
from tests.support.faults.calls import failing
from tests.support.node_sim.machine import SYNC_S, Machine
from tests.support.node_sim.status import status, warnings
from tests.support.node_sim.workloads.clients import Body, body_of

_BLOB_BYTES: Final = 20_000
_INLINE_BYTES: Final = 16_000
_LOW_BYTES: Final = 512 * KIB
_NEARLY_LOW_BYTES: Final = 1200 * KIB
_FULL_BYTES: Final = 200 * KIB
_STALLED_S: Final = (0.2, 0.2)


def _put_s(run: Run, key: str) -> float:
    """PUT a blob, check that it is acknowledged, and return the latency."""
    began = run.cluster.world.now
    run.put(key, _BLOB_BYTES)
    assert key in run.stored
    return run.answered_at - began


def _missing_replicas(run: Run, machine: Machine) -> int:
    assert machine.store is not None
    with machine.store.view() as view:
        copies = view.member_replicas(machine.node_id)
    return 0 if copies is None else copies.blobs_missing


def test_stalled_follower_does_not_slow_down_writes(run: Run) -> None:
    """The majority determines the latency, and the follower catches up later."""
    run.asked, stalled, _ = run.roles()
    baseline_s = max(_put_s(run, f"calm-{number}") for number in range(20))
    stalled.sync_range_s = _STALLED_S

    took_s = [_put_s(run, f"stalled-{number}") for number in range(30)]

    # Each write waits briefly for the follower, until its first late replica is complete.
    assert max(took_s[:10]) < _STALLED_S[0] / 4
    assert max(took_s[10:]) <= 1.5 * baseline_s
    stalled.sync_range_s = SYNC_S
    run.check_everywhere()


def test_member_that_is_late_with_every_replica_is_in_sync(run: Run) -> None:
    """Under steady writes the member nearly always lacks some replicas, but none for long.

    It must count as in sync, because `sos member add` waits for that.
    """
    leader, late, _ = run.roles()
    run.asked, late.sync_range_s = leader, (0.02, 0.02)
    assert leader.member is not None
    world, seen = run.cluster.world, []

    end = world.now + 8.0
    while world.now < end:
        _put_s(run, f"steady-{world.now}")
        (view,) = (one for one in member_views(leader.member) if one.node == late.node_id)
        seen.append(
            (view.blobs_missing > 0, leader.member.replication.resync_scheduler.is_in_sync(view))
        )

    owes, in_sync = zip(*seen[10:], strict=True)
    assert sum(owes) >= 0.98 * len(owes), "the member was not late"
    assert all(in_sync)


def test_a_stalled_leader_hands_over(run: Run) -> None:
    """Writes are correct but slow until the transfer, which happens within seconds."""
    world, (stalled, run.asked, _) = run.cluster.world, run.roles()
    world.run_for(2.0)  # A new cluster first records its TLS mode, with two more syncs in a row.
    stalled.sync_range_s, began = _STALLED_S, world.now

    while run.cluster.leader() in (stalled, None) and world.now < began + 10.0:
        _put_s(run, f"slow-{world.now}")

    assert run.cluster.leader() not in (stalled, None)
    assert world.counts["core.leader.hands_over"]
    assert _put_s(run, "after") < _STALLED_S[0]
    stalled.sync_range_s = SYNC_S
    run.check_everywhere()


def test_follower_below_its_reserve_votes_and_catches_up(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """The follower stores no blob and the others continue, but an election needs its vote."""
    cluster, (leader, low, run.asked) = run.cluster, run.roles()
    free_bytes[low.name] = _LOW_BYTES
    _put_s(run, "owed")
    cluster.world.run_for(3.0)
    assert _missing_replicas(run, low) == 1

    cluster.heal(cluster.machines.keys() - {leader.name})
    run.until(lambda: cluster.leader() not in (leader, None))
    run.delete("before")
    assert run.stored["before"] == ""

    free_bytes.clear()
    cluster.heal()
    run.check_everywhere()
    assert _missing_replicas(run, low) == 0


@pytest.mark.parametrize("low", [2, 3])
def test_below_the_reserve_only_new_writes_are_refused(
    run: Run, free_bytes: dict[str, int], low: int
) -> None:
    """Every node refuses them, even one with space. All accept them 5 s after space is freed."""
    cluster, machines = run.cluster, run.roles()
    run.put("to delete", _BLOB_BYTES)
    lives = [machine.life for machine in machines]
    free_bytes |= {machine.name: _LOW_BYTES for machine in machines[:low]}
    cluster.world.run_for(2.0)

    for run.asked in machines:
        for size in (100, _BLOB_BYTES):
            refusal = run.put("refused", size)
            assert isinstance(refusal, Unavailable)
            assert "full" in str(refusal)
        assert run.ask(partial(_read, "before")) == run.stored["before"]
    begin = CreateUploadRequest(_target("refused"), StoredHeaders(), None, composite=False)
    assert isinstance(
        run.ask(lambda cases: cases.uploads.create(cases.sessions.internal(), begin)), StorageFull
    )
    tag = run.ask(
        lambda cases: cases.objects.put_tags(
            cases.sessions.internal(), _target("before"), (("a", "b"),)
        )
    )
    assert isinstance(tag, StorageFull)
    assert isinstance(
        run.ask(
            lambda cases: cases.objects.put_tags(cases.sessions.internal(), _target("before"), ())
        ),
        Stored,
    )
    run.delete("to delete")
    assert run.stored["to delete"] == ""

    free_bytes.clear()
    cluster.world.run_for(5.0)
    for run.asked in machines:
        _put_s(run, f"after-{run.asked.name}")
    assert [machine.life for machine in machines] == lives


def test_writes_resume_just_above_the_reserve_after_a_dip(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """Encoding uses the reserve for a moment. Status counts all space above it as usable."""
    world, machines = run.cluster.world, run.roles()
    free_bytes |= {machine.name: _LOW_BYTES for machine in machines[:2]}
    world.run_for(2.0)
    assert isinstance(run.put("refused", _BLOB_BYTES), Unavailable)

    free_bytes |= dict.fromkeys(free_bytes, _NEARLY_LOW_BYTES)
    world.run_for(15.0)

    for run.asked in machines:
        _put_s(run, f"after-{run.asked.name}")


@pytest.mark.parametrize("full", [2, 3])
@pytest.mark.parametrize("who", ["leader", "follower"])
def test_reads_survive_a_restart_while_a_majority_is_full(
    run: Run, free_bytes: dict[str, int], who: str, full: int
) -> None:
    """Reads need a committed entry of the leader's term, which a full member must append."""
    cluster, (leader, *others) = run.cluster, run.roles()
    free_bytes |= {machine.name: _FULL_BYTES for machine in (*others, leader)[:full]}
    run.asked = leader
    run.delete("nothing")  # only a leader with space appends this entry

    restarted = leader if who == "leader" else others[0]
    restarted.kill()
    restarted.start()
    cluster.world.run_for(5.0)

    for run.asked in (leader, *others):
        assert run.ask(partial(_read, "before")) == run.stored["before"]
    free_bytes.clear()
    run.check_everywhere()


@pytest.mark.parametrize("is_one_away", [False, True])
def test_delete_blocked_by_full_disks_is_refused_at_once(
    run: Run, free_bytes: dict[str, int], is_one_away: bool
) -> None:
    """Otherwise the delete would wait ten seconds and end with an unknown outcome."""
    cluster, (leader, full, other) = run.cluster, run.roles()
    free_bytes[full.name] = _FULL_BYTES
    if is_one_away:
        cluster.heal((leader.name, full.name))
    else:
        free_bytes[other.name] = _FULL_BYTES
    cluster.world.run_for(6.0)

    for run.asked in (leader, full):
        answer = run.ask(
            lambda cases: cases.objects.delete(
                cases.sessions.internal(), _target("before"), WriteCondition()
            )
        )
        assert isinstance(answer, Unavailable)

    free_bytes.clear()
    cluster.world.run_for(3.0)
    run.check()
    run.delete("before")
    assert run.stored["before"] == ""


def test_reads_survive_leader_loss_after_disks_filled_one_by_one(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """The member whose disk filled first lacks an entry that the others committed."""
    cluster, (leader, second, first) = run.cluster, run.roles()
    run.asked = leader
    for machine in (first, second):
        free_bytes[machine.name] = _FULL_BYTES
        run.delete(f"after {machine.name}")
        cluster.world.run_for(1.0)

    cluster.heal(cluster.machines.keys() - {leader.name})
    cluster.world.run_for(6.0)

    for run.asked in (first, second):
        assert run.ask(partial(_read, "before")) == run.stored["before"]


def test_full_members_read_again_after_they_missed_an_election(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """Each leader is partitioned in turn, and the last election needs the first of them."""
    cluster, machines = run.cluster, run.roles()
    free_bytes |= dict.fromkeys(cluster.machines, _FULL_BYTES)

    for _ in range(2):
        cluster.heal([one.name for one in machines if one is not cluster.leader()])
        cluster.world.run_for(6.0)
        cluster.heal()
        cluster.world.run_for(8.0)

        for run.asked in machines:
            assert run.ask(partial(_read, "before")) == run.stored["before"]


def _store_small(run: Run, *, kept: int) -> None:
    """Store 1 MiB of inline objects for ``_delete_small``, and ``kept`` further objects."""
    for number in range(kept + 64):
        run.put(f"small-{number}", _INLINE_BYTES)


def _delete_small(run: Run) -> None:
    for number in range(64):
        run.delete(f"small-{number}")


def _low_after_deletes(run: Run, free_bytes: dict[str, int], *, kept: int) -> None:
    """Fill every disk below its reserve with inline objects, then delete all but ``kept``.

    The deletes free 1 MiB.
    """
    run.roles()
    _store_small(run, kept=kept)
    free_bytes |= dict.fromkeys(run.cluster.machines, 768 * KIB)
    run.cluster.world.run_for(2.0)
    assert isinstance(run.put("refused", 100), StorageFull)
    _delete_small(run)
    run.cluster.world.run_for(5.0)


def test_inline_objects_reuse_the_pages_of_deleted_ones(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """The catalog file does not shrink. Its free pages can hold inline objects, but no blob."""
    _low_after_deletes(run, free_bytes, kept=64)
    machines = list(run.cluster.machines.values())

    for run.asked in machines:
        assert isinstance(run.put("small", 100), Stored)
        assert isinstance(run.put("blob", _BLOB_BYTES), StorageFull)
    # The journal cannot use those pages.
    free_bytes |= {machine.name: 400 * KIB for machine in machines[:2]}
    run.cluster.world.run_for(2.0)
    for run.asked in machines:
        assert isinstance(run.put("refused", 100), StorageFull)
    assert not run.cluster.world.counts["core.catalog.compacted"]


def test_mostly_free_catalog_is_compacted_once(run: Run, free_bytes: dict[str, int]) -> None:
    """P1: compaction loses nothing, even if the power fails right afterwards."""
    _low_after_deletes(run, free_bytes, kept=2)

    assert run.cluster.world.counts["core.catalog.compacted"] == 3
    for machine in run.cluster.machines.values():
        assert machine.store is not None
        assert machine.store.boundary() is None, "the previous release cannot read an empty one"
    free_bytes.clear()
    for machine in run.cluster.machines.values():
        machine.kill(power=True)
    run.check_everywhere()


def test_leader_hands_over_before_it_compacts_its_catalog(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """Otherwise writes through every node would wait for the compaction."""
    leader, _, run.asked = run.roles()
    _store_small(run, kept=2)
    _delete_small(run)

    free_bytes[leader.name] = 768 * KIB

    run.until(lambda: run.cluster.world.counts["core.catalog.compacted"] == 1)
    assert run.cluster.leader() not in (None, leader)


@pytest.mark.parametrize(
    ("step", "code"),
    [
        ("copy_environment", errno.ENOSPC),
        ("copy_environment", errno.EIO),
        ("write_pointer", errno.EIO),
        ("open_writer", errno.ENOSPC),
    ],
)
def test_a_compaction_that_fails_loses_nothing(
    run: Run, free_bytes: dict[str, int], monkeypatch: pytest.MonkeyPatch, step: str, code: int
) -> None:
    """P1, P19: the node exits, or continues with the catalog that a restart would open.

    Either way the temporary file is removed.
    """
    _, low, run.asked = run.roles()
    _store_small(run, kept=2)
    _delete_small(run)
    real, failed = getattr(catalog_store, step), []

    def failing(*arguments: Any) -> Any:
        monkeypatch.setattr(catalog_store, step, real)
        if step == "copy_environment":
            real(*arguments)
        failed.append(step)
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(catalog_store, step, failing)
    low.was_full = True  # allows the node to exit with code 74
    life, free_bytes[low.name] = low.life, 768 * KIB
    run.until(lambda: bool(failed))
    free_bytes.clear()
    _put_s(run, "after")

    run.check_everywhere()
    assert (low.life == life) == (step == "copy_environment" and code == errno.ENOSPC)
    assert low.store is not None
    assert read_pointer(low.catalog.directory) == low.store.generation
    assert not list(low.catalog.directory.glob("*.mdb"))


def test_compacted_file_that_cannot_be_installed_is_removed(
    run: Run, free_bytes: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a low disk the leftover file would take the space that the next attempt needs."""
    _, low, run.asked = run.roles()
    _store_small(run, kept=2)
    _delete_small(run)
    read_bytes = Path.read_bytes

    def read(path: Path) -> bytes:
        if path.name != "boundary":
            return read_bytes(path)
        free_bytes[low.name] = 260 * KIB  # the space left beside the compacted file
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(Path, "read_bytes", read)

    life, free_bytes[low.name] = low.life, 768 * KIB
    run.cluster.world.run_for(4.0)

    assert not list(low.catalog.directory.glob("*.mdb"))
    assert run.cluster.world.counts["core.catalog.not_compacted"] == 1
    assert low.life == life


def test_member_without_space_adds_nothing_to_the_log(run: Run, free_bytes: dict[str, int]) -> None:
    """Reporting its missing replicas again at each attempt would use up the member's reserve."""
    world, (run.asked, low, _) = run.cluster.world, run.roles()
    free_bytes[low.name] = _LOW_BYTES
    _put_s(run, "owed")
    world.run_for(3.0)
    low.kill()

    world.run_for(5.0)  # the restart triggers an inventory comparison

    assert world.counts["core.resync.failed"]
    assert _missing_replicas(run, low) == 1
    assert low.store is not None
    with low.store.view() as view:
        assert view.report_sequence(low.node_id) == 0


def test_member_without_space_is_not_resynced_repeatedly(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """Each attempt would scan all of the member's missing replicas."""
    world, (run.asked, low, _) = run.cluster.world, run.roles()
    free_bytes[low.name] = _LOW_BYTES
    world.run_for(2.0)
    _put_s(run, "owed")

    world.run_for(10.0)

    assert not world.counts["core.resync.failed"]


def test_parts_of_a_large_upload_are_released_without_client_writes(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One entry releases a limited number of parts, and on full disks no client adds an entry."""
    monkeypatch.setattr(upload_writer, "PARTS_RELEASED_MAX", 1)
    target, store = _target("parts"), run.machine.store
    request = CreateUploadRequest(target, StoredHeaders(), None, composite=False)
    upload = run.ask(lambda cases: cases.uploads.create(cases.sessions.internal(), request)).upload
    found = run.ask(lambda cases: cases.uploads.find(cases.sessions.internal(), target, upload))

    def put_part(number: int, cases: Services) -> Any:
        body = Body(body_of(number, _BLOB_BYTES), 0.0, declares_length=True)
        return cases.uploads.put_part(
            cases.sessions.internal(), target, found, number, body, is_checksum_sent=False
        )

    for number in range(1, 6):
        run.ask(partial(put_part, number))

    run.ask(lambda cases: cases.uploads.abort(cases.sessions.internal(), target, upload))
    run.cluster.world.run_for(8.0)

    assert store is not None
    with store.view() as view:
        assert view.counters().forgotten_count == 5


def test_expired_pins_leave_no_file(run: Run) -> None:
    """P18: a long read creates a pin file for each blob, and these must not pile up."""
    run.roles()
    gateway = run.machine.gateways[0].parts
    assert gateway is not None
    assert run.machine.store is not None
    with run.machine.store.view() as view:
        (row,) = view.blobs()
    pin = Path(run.machine.blobs, PINS, row.blob.hex())
    run.ask(lambda _: gateway.files.pin([row.blob]))
    assert pin.exists()

    assert run.cluster.world.wait_for(lambda: not pin.exists(), 70.0, step_s=1.0)


def test_enomem_from_stat_is_not_a_missing_file(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """Status still responds, and reports neither the catalog nor the journal as missing."""
    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", failing(errno.ENOMEM))
        patch.setattr(os, "lstat", failing(errno.ENOMEM))
        reported = warnings(run.machine)

    assert reported == []


def test_enomem_from_statvfs_keeps_the_last_free_space(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Followers must not exit, and the leader must not leak a proposal slot at each error."""
    machines = run.roles()
    lives = [machine.life for machine in machines]

    with monkeypatch.context() as patch:
        patch.setattr(os, "statvfs", failing(errno.ENOMEM))
        run.put("meanwhile", 100)
        run.cluster.world.run_for(1.5)

    assert "meanwhile" in run.stored
    assert [machine.life for machine in machines] == lives


def test_leader_exits_on_eio_from_statvfs(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """A follower does the same. A leader that continued would leak all of its proposal slots."""
    leader, _, _ = run.roles()
    assert leader.member is not None
    monkeypatch.setattr(os, "statvfs", failing(errno.EIO))

    with pytest.raises(FatalStop) as raised:
        leader.member.raft.propose(b"an entry", lambda _: None)

    assert raised.value.exit_code == EXIT_DISK


def test_leader_that_applies_no_writes_is_reported_on_every_node(run: Run) -> None:
    """Barriers still pass, so every node looks ready and in sync. The test holds back entries."""
    leader, run.asked, other = run.roles()
    assert leader.member is not None
    run.until(lambda: not diagnose(status(other)))
    proposals = leader.member.raft._proposals
    usual = proposals._settings
    proposals._settings = replace(usual, uncommitted_entries_max=0)

    # The first write waits for the commit deadline. The others are refused after half of it.
    for number in range(4):
        assert not diagnose(status(other))
        run.put(f"held-{number}", 100)

    for machine in (leader, other):
        (finding,) = diagnose(status(machine))
        assert finding.severity is Severity.BROKEN
        assert f"the leader {leader.name} " in finding.what
    proposals._settings = usual
    run.until(lambda: not diagnose(status(other)))


def test_member_with_hung_blob_io_is_reported_on_every_node(run: Run) -> None:
    """Its core is healthy, and it misses no replica as long as no blob is committed."""
    leader, run.asked, other = run.roles()
    world, hung = run.cluster.world, run.asked
    gateway = hung.gateways[0]
    run.until(lambda: not diagnose(status(other)))

    def hang() -> None:
        gateway.loop.clock.spent_s += BLOB_DURABLE_S_MAX + 3.0

    async def begin(_: Services) -> None:
        assert gateway.parts is not None
        gateway.parts.files.home._threads.submit(hang)

    began = world.now
    run.ask(begin)

    run.until(lambda: bool(warnings(other)))
    assert world.now >= began + BLOB_DURABLE_S_MAX
    for machine in (leader, other):
        (finding,) = diagnose(status(machine))
        assert f"{hung.name} has waited for its disk" in finding.what
    run.until(lambda: not diagnose(status(other)))
