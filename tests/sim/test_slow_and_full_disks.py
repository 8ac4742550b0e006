"""Whole nodes whose disks are slow or full. Times are virtual."""

from __future__ import annotations

import errno
import os
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest

from sos.base.errors import EXIT_DISK, FatalStop, StorageFull, Unavailable
from sos.base.limits import BLOB_DURABLE_S_MAX, KIB
from sos.blob.store.layout import PINS
from sos.catalog.schema.model import Stored, StoredHeaders, WriteCondition
from sos.catalog.store import catalog_store, upload_writer
from sos.catalog.store.environment import read_pointer
from sos.cli.doctor import Severity, diagnose
from sos.cluster.health.member_status import member_views
from sos.node.gateway import UseCases
from sos.service.requests import CreateUploadRequest
from tests.support.crash.calls import Run, _read, _target
from tests.support.faults.calls import failing
from tests.support.node_sim.clients import Body, body_of
from tests.support.node_sim.machine import SYNC_S, Machine
from tests.support.node_sim.status import status, warnings

_BLOB_BYTES: Final = 20_000
_INLINE_BYTES: Final = 16_000
_LOW_BYTES: Final = 512 * KIB
_FULL_BYTES: Final = 200 * KIB
_STALLED_S: Final = (0.2, 0.2)


def _put_s(run: Run, key: str) -> float:
    """How long a PUT of a blob takes that is acknowledged."""
    began = run.cluster.world.now
    run.put(key, _BLOB_BYTES)
    assert key in run.stored
    return run.answered_at - began


def _owed(run: Run, machine: Machine) -> int:
    assert machine.store is not None
    with machine.store.view() as view:
        copies = view.member_copies(machine.node_id)
    return 0 if copies is None else copies.blobs_owed


def test_a_stalled_follower_costs_the_others_nothing(run: Run) -> None:
    """Scenario 34: the majority sets the pace, and it is caught up later."""
    run.asked, stalled, _ = run.roles()
    calm_s = max(_put_s(run, f"calm-{number}") for number in range(20))
    stalled.sync_range_s = _STALLED_S

    took_s = [_put_s(run, f"stalled-{number}") for number in range(30)]

    # Until its first late copy is done, each write gives it a moment.
    assert max(took_s[:10]) < _STALLED_S[0] / 4
    assert max(took_s[10:]) <= 1.5 * calm_s
    stalled.sync_range_s = SYNC_S
    run.check_everywhere()


def test_a_member_that_is_late_with_every_copy_is_in_sync(run: Run) -> None:
    """Design 5: under steady writes it nearly always owes some blobs, and none for long; `sos member add` waits for that."""
    leader, late, _ = run.roles()
    run.asked, late.sync_range_s = leader, (0.02, 0.02)
    assert leader.member is not None
    world, seen = run.cluster.world, []

    end = world.now + 8.0
    while world.now < end:
        _put_s(run, f"steady-{world.now}")
        (view,) = (one for one in member_views(leader.member) if one.node == late.node_id)
        seen.append((view.blobs_owed > 0, leader.member.catch_up.is_in_sync(view)))

    owes, in_sync = zip(*seen[10:], strict=True)
    assert sum(owes) >= 0.98 * len(owes), "it keeps up"
    assert all(in_sync)


def test_a_stalled_leader_hands_over(run: Run) -> None:
    """Scenario 35: right and slow until then, and as fast as before within seconds."""
    world, (stalled, run.asked, _) = run.cluster.world, run.roles()
    stalled.sync_range_s, began = _STALLED_S, world.now

    while run.cluster.leader() in (stalled, None) and world.now < began + 10.0:
        _put_s(run, f"slow-{world.now}")

    assert run.cluster.leader() not in (stalled, None)
    assert world.counts["core.leader.hands_over"]
    assert _put_s(run, "after") < _STALLED_S[0]
    stalled.sync_range_s = SYNC_S
    run.check_everywhere()


def test_a_follower_below_its_reserve_votes_and_comes_back(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """Scenario 37: it takes no blob, the others go on, and without it there would be no new leader."""
    cluster, (leader, low, run.asked) = run.cluster, run.roles()
    free_bytes[low.name] = _LOW_BYTES
    _put_s(run, "owed")
    cluster.world.run_for(3.0)
    assert _owed(run, low) == 1

    cluster.heal(cluster.machines.keys() - {leader.name})
    run.until(lambda: cluster.leader() not in (leader, None))
    run.delete("before")
    assert run.stored["before"] == ""

    free_bytes.clear()
    cluster.heal()
    run.check_everywhere()
    assert _owed(run, low) == 0


@pytest.mark.parametrize("low", [2, 3])
def test_below_the_reserve_only_new_writes_are_refused(
    run: Run, free_bytes: dict[str, int], low: int
) -> None:
    """Scenario 38: by every node, also one that has room; within 5 s after space is freed, by none."""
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


@pytest.mark.parametrize("full", [2, 3])
@pytest.mark.parametrize("who", ["leader", "follower"])
def test_reads_outlast_a_restart_while_a_majority_is_full(
    run: Run, free_bytes: dict[str, int], who: str, full: int
) -> None:
    """Scenario 38: no read passes before a leader has committed an entry of its term, and that needs a full member."""
    cluster, (leader, *others) = run.cluster, run.roles()
    free_bytes |= {machine.name: _FULL_BYTES for machine in (*others, leader)[:full]}
    run.asked = leader
    run.delete("nothing")  # a leader with room has this entry alone

    restarted = leader if who == "leader" else others[0]
    restarted.kill()
    restarted.start()
    cluster.world.run_for(5.0)

    for run.asked in (leader, *others):
        assert run.ask(partial(_read, "before")) == run.stored["before"]
    free_bytes.clear()
    run.check_everywhere()


@pytest.mark.parametrize("is_one_away", [False, True])
def test_a_delete_that_full_disks_hold_up_is_refused_at_once(
    run: Run, free_bytes: dict[str, int], is_one_away: bool
) -> None:
    """Scenario 38: it waited for ten seconds, and then nobody knew whether it would take effect."""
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


def test_reads_outlast_the_leader_of_disks_that_filled_one_by_one(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """Scenario 38: the first of them lacks an entry that the others committed."""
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
    """Scenario 38: each leader is away in turn, and the last election needs the first of them."""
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
    """A MiB of small objects for ``_delete_small``, and ``kept`` more."""
    for number in range(kept + 64):
        run.put(f"small-{number}", _INLINE_BYTES)


def _delete_small(run: Run) -> None:
    for number in range(64):
        run.delete(f"small-{number}")


def _low_after_deletes(run: Run, free_bytes: dict[str, int], *, kept: int) -> None:
    """Small objects took every disk below its reserve; a MiB of them is deleted, and ``kept`` stay."""
    run.roles()
    _store_small(run, kept=kept)
    free_bytes |= dict.fromkeys(run.cluster.machines, 768 * KIB)
    run.cluster.world.run_for(2.0)
    assert isinstance(run.put("refused", 100), StorageFull)
    _delete_small(run)
    run.cluster.world.run_for(5.0)


def test_small_objects_take_the_place_of_deleted_ones(run: Run, free_bytes: dict[str, int]) -> None:
    """Scenario 38: their pages are free within the catalog's file, which does not shrink; no blob fits there."""
    _low_after_deletes(run, free_bytes, kept=64)
    machines = list(run.cluster.machines.values())

    for run.asked in machines:
        assert isinstance(run.put("small", 100), Stored)
        assert isinstance(run.put("blob", _BLOB_BYTES), StorageFull)
    # The journal has no place in those pages.
    free_bytes |= {machine.name: 400 * KIB for machine in machines[:2]}
    run.cluster.world.run_for(2.0)
    for run.asked in machines:
        assert isinstance(run.put("refused", 100), StorageFull)
    assert not run.cluster.world.counts["core.catalog.compacted"]


def test_a_catalog_that_is_mostly_free_is_written_anew_once(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """P1: nothing is lost by it, also if the power fails next."""
    _low_after_deletes(run, free_bytes, kept=2)

    assert run.cluster.world.counts["core.catalog.compacted"] == 3
    for machine in run.cluster.machines.values():
        assert machine.store is not None
        assert machine.store.boundary() is None, "the release before cannot read an empty one"
    free_bytes.clear()
    for machine in run.cluster.machines.values():
        machine.kill(power=True)
    run.check_everywhere()


def test_a_leader_hands_over_before_it_writes_its_catalog_anew(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """Writes through all nodes would wait for it."""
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
    """P1, P19: the node goes on with the catalog that a start would open, or ends; the copy does not stay."""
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
    low.was_full = True  # so it may end with 74
    life, free_bytes[low.name] = low.life, 768 * KIB
    run.until(lambda: bool(failed))
    free_bytes.clear()
    _put_s(run, "after")

    run.check_everywhere()
    assert (low.life == life) == (step == "copy_environment" and code == errno.ENOSPC)
    assert low.store is not None
    assert read_pointer(low.catalog.directory) == low.store.generation
    assert not list(low.catalog.directory.glob("*.mdb"))


def test_a_whole_copy_that_cannot_take_the_place_of_the_catalog_goes(
    run: Run, free_bytes: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scenario 44: it stayed on the low disk, and took the room that the next attempt waited for."""
    _, low, run.asked = run.roles()
    _store_small(run, kept=2)
    _delete_small(run)
    read_bytes = Path.read_bytes

    def read(path: Path) -> bytes:
        if path.name != "boundary":
            return read_bytes(path)
        free_bytes[low.name] = 260 * KIB  # beside the copy
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(Path, "read_bytes", read)

    life, free_bytes[low.name] = low.life, 768 * KIB
    run.cluster.world.run_for(4.0)

    assert not list(low.catalog.directory.glob("*.mdb"))
    assert run.cluster.world.counts["core.catalog.not_compacted"] == 1
    assert low.life == life


def test_a_member_without_room_adds_nothing_to_the_log(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """Scenario 37: each attempt reported all that it owes as lost once more, on its own reserve."""
    world, (run.asked, low, _) = run.cluster.world, run.roles()
    free_bytes[low.name] = _LOW_BYTES
    _put_s(run, "owed")
    world.run_for(3.0)
    low.kill()

    world.run_for(5.0)  # it is compared when it is back

    assert world.counts["core.resync.failed"]
    assert _owed(run, low) == 1
    assert low.store is not None
    with low.store.view() as view:
        assert view.report_sequence(low.node_id) == 0


def test_a_member_without_room_is_not_asked_again_and_again(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """Scenario 37: each attempt goes through all that it owes."""
    world, (run.asked, low, _) = run.cluster.world, run.roles()
    free_bytes[low.name] = _LOW_BYTES
    world.run_for(2.0)
    _put_s(run, "owed")

    world.run_for(10.0)

    assert not world.counts["core.resync.failed"]


def test_the_parts_of_a_large_upload_go_although_nobody_writes(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scenario 38: an entry lets go of so many only, and on full disks no client makes the next one."""
    monkeypatch.setattr(upload_writer, "PARTS_RELEASED_MAX", 1)
    target, store = _target("parts"), run.machine.store
    request = CreateUploadRequest(target, StoredHeaders(), None, composite=False)
    upload = run.ask(lambda cases: cases.uploads.create(cases.sessions.internal(), request)).upload
    found = run.ask(lambda cases: cases.uploads.find(cases.sessions.internal(), target, upload))

    def put_part(number: int, cases: UseCases) -> Any:
        body = Body(body_of(number, _BLOB_BYTES), 0.0, tells_length=True)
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


def test_pins_that_ended_leave_no_file(run: Run) -> None:
    """P18: each long read left one for each of its blobs, until the gateway started again."""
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


def test_a_file_that_there_is_no_memory_to_look_at_is_not_gone(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scenario 45: status called the catalog gone; for the journal, status and metrics gave no answer."""
    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", failing(errno.ENOMEM))
        patch.setattr(os, "lstat", failing(errno.ENOMEM))
        told = warnings(run.machine)

    assert told == []


def test_free_space_that_there_is_no_memory_to_ask_for_is_as_it_was(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Scenario 45: followers ended, and a leader lost one of its places for entries each time, until none was left."""
    machines = run.roles()
    lives = [machine.life for machine in machines]

    with monkeypatch.context() as patch:
        patch.setattr(os, "statvfs", failing(errno.ENOMEM))
        run.put("meanwhile", 100)
        run.cluster.world.run_for(1.5)

    assert "meanwhile" in run.stored
    assert [machine.life for machine in machines] == lives


def test_a_leader_whose_disk_cannot_tell_its_free_space_ends(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As a follower does. It went on leading, and after eight such errors never proposed again."""
    leader, _, _ = run.roles()
    assert leader.member is not None
    monkeypatch.setattr(os, "statvfs", failing(errno.EIO))

    with pytest.raises(FatalStop) as raised:
        leader.member.raft.propose(b"an entry", lambda _: None)

    assert raised.value.exit_code == EXIT_DISK


def test_a_leader_that_takes_writes_and_applies_none_is_told_everywhere(run: Run) -> None:
    """Whatever the cause: barriers pass, so every node is ready and in sync. Here its entries are held back."""
    leader, run.asked, other = run.roles()
    assert leader.member is not None
    run.until(lambda: not diagnose(status(other)))
    proposals = leader.member.raft._proposals
    usual = proposals._settings
    proposals._settings = replace(usual, uncommitted_entries_max=0)

    for number in range(3):
        assert not diagnose(status(other))
        run.put(f"held-{number}", 100)

    for machine in (leader, other):
        (finding,) = diagnose(status(machine))
        assert finding.severity is Severity.BROKEN
        assert f"the leader {leader.name} " in finding.what
    proposals._settings = usual
    run.until(lambda: not diagnose(status(other)))


def test_a_member_whose_work_on_blobs_hangs_is_told_everywhere(run: Run) -> None:
    """Its core is well, and it owes nothing while no blob gets a quorum, or none is written."""
    leader, run.asked, other = run.roles()
    world, hung = run.cluster.world, run.asked
    gateway = hung.gateways[0]
    run.until(lambda: not diagnose(status(other)))

    def hang() -> None:
        gateway.loop.clock.spent_s += BLOB_DURABLE_S_MAX + 3.0

    async def begin(_: UseCases) -> None:
        assert gateway.parts is not None
        gateway.parts.files._threads.submit(hang)

    began = world.now
    run.ask(begin)

    run.until(lambda: bool(warnings(other)))
    assert world.now >= began + BLOB_DURABLE_S_MAX
    for machine in (leader, other):
        (finding,) = diagnose(status(machine))
        assert f"{hung.name} has waited for its disk" in finding.what
    run.until(lambda: not diagnose(status(other)))
