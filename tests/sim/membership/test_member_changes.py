"""Members are replaced, added, removed and moved while nodes die and disks fail or fill up."""

import asyncio
from collections.abc import Callable
from copy import replace
from typing import Any, Final

import pytest

from sos.base.errors import MembersChanged
from sos.base.limits import KIB
from sos.blob.fanout import WrittenBlob
from sos.blob.store.layout import blob_path
from sos.catalog.schema.model import Stored, StoredHeaders
from sos.catalog.schema.results import Result
from sos.cli.operations.status import show
from sos.cluster.bootstrap.quarantine import DamageNote, leave_note
from sos.raft.node import RaftNode
from sos.service.objects.bodies import StagedBlob
from sos.service.objects.requests import PutRequest
from sos.status.doctor.diagnosis import diagnose
from tests.support.crash.calls import Run, _target
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.status import status, warnings
from tests.support.node_sim.workloads.clients import Body, body_of, etag_of

_BLOB_BYTES: Final = 20_000
_NEAR_BYTES: Final = 1000 * KIB  # just below the reserve
_LOW_BYTES: Final = 512 * KIB
_FULL_BYTES: Final = 128 * KIB
_ADD: Final = {"action": "add", "name": "n4", "address": "10.0.0.4:9300"}


def _replace(old: Machine) -> dict[str, str]:
    return {**_ADD, "action": "replace", "name": old.name, "new": "n4"}


def _remove(machine: Machine) -> dict[str, str]:
    return {"action": "remove", "name": machine.name}


def _raft(machine: Machine) -> RaftNode:
    assert machine.member is not None
    return machine.member.raft


def _carry_out(run: Run, document: dict[str, str]) -> None:
    said = run.cluster.change(document)
    assert said["state"] in ("done", "already"), said


def _take_away(run: Run, machine: Machine) -> None:
    """Shut down a removed member for good, and wait until the cluster is healthy."""
    run.cluster.retire(machine)
    run.until(run.cluster.is_whole)


def _ask_until(run: Run, document: dict[str, str], condition: Callable[[], bool]) -> None:
    """Repeat a `sos member` request, and stop at the moment when ``condition`` holds."""
    for _ in range(60):
        run.cluster.ask_change(document)
        if run.cluster.world.wait_for(condition, 0.5, step_s=0.0002):
            return
    raise AssertionError(run.cluster.describe_state())


# --- replace --------------------------------------------------------------------------------------
def _step(leader: Machine) -> tuple[int, bool, bool]:
    """Return the member count, whether a member is leaving, and whether that list is applied."""
    raft = _raft(leader)
    members = raft.members.members
    return len(members), any(member.leaving for member in members), raft.may_change_members


_STEPS: Final = {
    "learner": None,
    "promotion appended": (4, False, False),
    "promotion applied": (4, False, True),
    "mark appended": (4, True, False),
    "mark applied": (4, True, True),
    "removal appended": (3, False, False),
}


@pytest.mark.parametrize("step", _STEPS)
@pytest.mark.parametrize("victim", ["leader", "old", "new"])
def test_replacement_survives_a_power_loss_at_any_step(run: Run, victim: str, step: str) -> None:
    """P1, P12: the steps are learner, promotion, leaving mark and removal.

    Whichever node fails at any step, the others accept blobs again within seconds, even though the
    command is not repeated meanwhile.
    """
    cluster, (leader, old, other) = run.cluster, run.roles()
    new = cluster.add("n4", "10.0.0.4")
    old.is_leaving = True
    steps = [*_STEPS]
    for passed in steps[: steps.index(step) + 1]:
        if passed == "learner":
            _ask_until(run, _replace(old), lambda: any(p.learner for p in _raft(leader).peers()))
        else:
            _ask_until(run, _replace(old), lambda: _step(leader) == _STEPS[passed])  # noqa: B023

    gone = {"leader": leader, "old": old, "new": new}[victim]
    gone.kill(power=True)
    cluster.retire(gone)

    run.asked, end = other, cluster.world.now + 10.0
    while not isinstance(run.put("meanwhile", _BLOB_BYTES), Stored) and cluster.world.now < end:
        cluster.world.run_for(0.2)
    assert "meanwhile" in run.stored
    cluster.machines[gone.name] = gone
    _carry_out(run, _replace(old))
    assert cluster.listed() == {leader.name, other.name, "n4"}
    _take_away(run, old)
    run.check_everywhere()


def test_replacement_continues_after_the_old_member_was_rebuilt(
    run: Run,
) -> None:
    """A member that is being replaced often has a bad disk, and returns as the newest member."""
    cluster, (leader, old, other) = run.cluster, run.roles()
    cluster.add("n4", "10.0.0.4")
    _carry_out(run, _ADD)
    old.wipe()
    run.until(cluster.is_whole)
    old.is_leaving = True

    _carry_out(run, _replace(old))

    assert cluster.listed() == {leader.name, other.name, "n4"}


_REBUILD_STEPS: Final = {
    "removal appended": (2, False, False),
    "promotion appended": (3, False, False),
}


@pytest.mark.parametrize("step", _REBUILD_STEPS)
@pytest.mark.parametrize("victim", ["leader", "other", "wiped"])
def test_rebuild_survives_a_power_loss_at_any_step(run: Run, victim: str, step: str) -> None:
    """P1, P16: the rebuild finishes without an operator after a failure at either entry."""
    cluster, (leader, wiped, other) = run.cluster, run.roles()
    before = wiped.node_id
    wiped.wipe()
    wanted = _REBUILD_STEPS[step]
    assert cluster.world.wait_for(lambda: _step(leader) == wanted, 60.0, step_s=0.0002)

    {"leader": leader, "other": other, "wiped": wiped}[victim].kill(power=True)

    run.until(cluster.is_whole)
    assert cluster.listed() == set(cluster.machines)
    assert wiped.node_id != before
    run.check_everywhere()


def test_doctor_advises_restarting_a_node_that_died_mid_rebuild(
    run: Run, capsys: pytest.CaptureFixture[str]
) -> None:
    """The node is in no member list then. Status still shows it, and no new node is advised."""
    cluster, (leader, wiped, other) = run.cluster, run.roles()
    wiped.wipe()
    assert cluster.world.wait_for(lambda: _step(leader)[0] == 2, 60.0, step_s=0.0002)
    wiped.kill()
    del cluster.machines[wiped.name]  # so that it is not restarted
    cluster.world.run_for(3.0)

    (found,) = diagnose(status(other))
    show(status(other))

    assert f"start {wiped.name} again" in found.do
    assert f"{found.what}\n    {found.do}" in capsys.readouterr().out
    cluster.machines[wiped.name] = wiped
    run.until(cluster.is_whole)
    assert status(leader)["may_come_back"] == []


def test_leader_replicates_to_no_learner_before_its_first_commit(
    run: Run, free_bytes: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the leader then lost its disk, a learner with the newest log would block elections.

    That learner would vote for no candidate, and could not campaign itself (see ``tests/model``).
    """
    cluster, (leader, one, two) = run.cluster, run.roles()
    # These two members still vote, but append no entry, not even the first of a term.
    free_bytes |= dict.fromkeys((one.name, two.name), _FULL_BYTES)
    monkeypatch.setattr("sos.raft.follower.NEAR_ENTRIES", -1)
    cluster.world.run_for(2.0)
    term = _raft(leader).term
    leader.kill()
    run.until(lambda: cluster.leader() is leader)
    del free_bytes[one.name]
    one.wipe()  # a node that returns under a member's name becomes a learner automatically
    run.until(lambda: one.member is not None)

    cluster.world.run_for(5.0)

    assert cluster.leader() is leader
    assert one.journal is not None
    assert one.journal[len(one.journal) - 1][2] <= term


# --- remove ---------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("free", "message"), [(_FULL_BYTES, "is full"), (_LOW_BYTES, "is nearly full")]
)
def test_member_whose_disk_is_needed_is_not_removed(
    run: Run, free_bytes: dict[str, int], free: int, message: str
) -> None:
    """The remaining two could store nothing. With a full disk they could not even undo the
    change.
    """
    cluster, (_, filled, other) = run.cluster, run.roles()
    free_bytes[filled.name] = free
    cluster.world.run_for(2.0)

    said = cluster.change(_remove(other), 20.0)

    assert said["state"] == "refused", said
    assert f"the disk of {filled.name} {message}" in said["reason"]
    run.asked = other
    run.put("after", _BLOB_BYTES)
    assert "after" in run.stored
    filled.is_leaving = True
    _carry_out(run, _remove(filled))


def test_promotion_blocked_by_a_full_disk_needs_an_operator(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """Otherwise the command that `sos doctor` recommends for the absent member would never end."""
    cluster, (_, filled, away) = run.cluster, run.roles()
    free_bytes[filled.name] = _FULL_BYTES
    cluster.add("n4", "10.0.0.4")
    cluster.heal(cluster.machines.keys() - {away.name})
    cluster.world.run_for(6.0)

    said = cluster.change(_replace(away), 20.0)

    assert f"the disk of {filled.name} is full" in said["step"]
    assert said["needs_person"]


def test_full_disks_are_replaced_one_by_one(run: Run, free_bytes: dict[str, int]) -> None:
    """Writes already fail, and replacing members is the way to add capacity."""
    cluster, (_, old, _) = run.cluster, run.roles()
    free_bytes |= dict.fromkeys(cluster.machines, _LOW_BYTES)
    cluster.add("n4", "10.0.0.4")
    old.is_leaving = True

    _carry_out(run, _replace(old))

    assert old.name not in cluster.listed()


def _file_of(machine: Machine, number: int) -> str:
    assert machine.store is not None
    with machine.store.view() as view:
        return blob_path(machine.blobs, view.blobs()[number].blob)


@pytest.mark.parametrize("is_quorum", [True, False])
def test_full_members_need_not_fetch_a_blob_that_has_a_quorum(
    run: Run, free_bytes: dict[str, int], is_quorum: bool
) -> None:
    """Full members that lack different blobs do not block a replacement; lacking the same one
    does.
    """
    cluster, (leader, old, other) = run.cluster, run.roles()
    run.put("second", _BLOB_BYTES)
    cluster.world.run_for(3.0)
    free_bytes |= dict.fromkeys(cluster.machines, _LOW_BYTES)
    leader.disk.lose_file(_file_of(leader, 0))
    other.disk.lose_file(_file_of(other, 1 if is_quorum else 0))
    cluster.add("n4", "10.0.0.4")
    old.is_leaving = True

    said = cluster.change(_replace(old), 30.0)

    assert said["state"] == ("done" if is_quorum else "working"), said
    assert is_quorum or f"the disk of {other.name} is nearly full" in said["step"]


def test_corrupt_replica_is_repaired_on_a_disk_at_its_reserve(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """Otherwise a full cluster would repair nothing until space is freed."""
    cluster, (leader, corrupt, _) = run.cluster, run.roles()
    free_bytes |= dict.fromkeys(cluster.machines, _NEAR_BYTES)
    cluster.world.run_for(2.0)
    assert not isinstance(run.put("refused", _BLOB_BYTES), Stored)
    path = _file_of(corrupt, 0)
    corrupt.disk.flip_bit(path, 99)
    run.asked = corrupt
    run.check()
    run.until(lambda: not corrupt.disk.exists(path))

    assert cluster.world.wait_for(lambda: corrupt.disk.exists(path), 40.0, step_s=1.0)
    assert cluster.leader() is leader


def test_undetected_missing_replicas_are_restored_before_a_removal(run: Run) -> None:
    """The catalog lists replicas that are gone, and the leaving member holds the last real one."""
    leader, old, other = run.roles()
    for machine in (leader, other):
        machine.disk.lose_file(_file_of(machine, 0))
    old.is_leaving = True

    _carry_out(run, _remove(old))

    _take_away(run, old)
    run.check_everywhere()


def test_last_member_verifies_its_replicas_before_the_other_leaves(run: Run) -> None:
    """P1: its replica has a flipped bit, and the leaving member holds the only good one."""
    last, first, second = run.roles()
    first.is_leaving = True
    _carry_out(run, _remove(first))
    _take_away(run, first)
    last.disk.flip_bit(_file_of(last, 0), 99)
    second.is_leaving = True

    _carry_out(run, _remove(second))

    _take_away(run, second)
    run.check_everywhere()


def test_member_whose_disk_would_block_writes_is_not_added(
    run: Run, free_bytes: dict[str, int]
) -> None:
    """Four members need three replicas of a blob, but one is down and the new one has no space."""
    cluster, (leader, away, _) = run.cluster, run.roles()
    cluster.retire(away)
    free_bytes["n4"] = _LOW_BYTES
    cluster.add("n4", "10.0.0.4")

    said = cluster.change(_ADD, 10.0)

    assert "the disk of n4 is nearly full" in said["step"]
    run.asked = leader
    run.put("after", _BLOB_BYTES)
    assert "after" in run.stored


def test_writes_continue_while_one_of_four_is_leaving_and_one_is_down(run: Run) -> None:
    """The leaving mark is deferred, because a marked member counts towards no blob quorum.

    With the mark, writes would need all three other members for as long as the new one resyncs.
    """
    cluster, (leader, away, old) = run.cluster, run.roles()
    new = cluster.add("n4", "10.0.0.4")
    run.until(lambda: bool(new.gateways))
    _ask_until(run, _ADD, lambda: _step(leader) == (4, False, True))
    new.gateways[0].loop.pause()  # stalls the new member's resync
    cluster.retire(away)
    cluster.world.run_for(16.0)  # the add request has expired
    old.is_leaving, run.asked = True, leader

    said = cluster.change(_remove(old), 3.0)
    assert said["state"] == "working", said
    assert not any(member.leaving for member in _raft(leader).members.members)
    assert f"{away.name} cannot be reached" in said["step"]

    new.heal()
    _carry_out(run, _remove(old))
    run.put("after", _BLOB_BYTES)
    assert "after" in run.stored


@pytest.mark.parametrize("change", ["added", "marked", "removed", "wiped"])
def test_blob_quorum_is_checked_against_the_members_at_apply(
    run: Run, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    """P12: two of three members store a blob, and the member list changes before its commit.

    Two replicas are then too few, or one of them no longer counts, so the blob is written again.
    """
    cluster, propose, (leader, missing, holder) = run.cluster, StagedBlob.commit, run.roles()
    go_on, blobs = asyncio.Event(), list[WrittenBlob]()

    async def propose_late(staged: StagedBlob, *arguments: Any) -> Result:
        blobs.append(staged.written)
        await go_on.wait()
        return await propose(staged, *arguments)

    monkeypatch.setattr(StagedBlob, "commit", propose_late)
    missing.disk.fail("pwrite", 1, "enospc", part="/blobs/")
    data = body_of(99, _BLOB_BYTES)
    request, body = (
        PutRequest(_target("key"), StoredHeaders()),
        Body(data, 0.0, declares_length=True),
    )
    answers = cluster.call(
        lambda cases: cases.objects.put(cases.sessions.internal(), request, body),
        leader.gateways[0],
    )
    run.until(lambda: bool(blobs))
    assert set(blobs[0].holders) == {leader.node_id, holder.node_id}
    cluster.watch.is_static, holder.is_leaving = False, change in ("marked", "removed")
    if change == "added":
        cluster.add("n4", "10.0.0.4")
        _carry_out(run, _ADD)
    elif change == "wiped":
        holder.wipe()
        run.until(cluster.is_whole)
        cluster.watch.is_static = True  # check the replica count when the command is applied
    elif change == "marked":
        _ask_until(run, _remove(holder), lambda: _step(leader) == (3, True, False))
    else:
        _carry_out(run, _remove(holder))

    leader.gateways[0].loop.call_soon(go_on.set)
    run.until(lambda: bool(answers))

    assert isinstance(answers[0], Stored)
    assert len(blobs) == 2, "the blob was not written again"
    run.stored["key"] = etag_of(data)
    if change in ("marked", "removed"):
        _carry_out(run, _remove(holder))
        _take_away(run, holder)
    run.check_everywhere()


def test_upload_that_outlives_its_members_reports_a_member_change(run: Run) -> None:
    """Two of three members leave during the upload. The error must not blame a lost majority."""
    cluster, (leader, *others) = run.cluster, run.roles()
    slow = Body(body_of(99, 200_000), 5.0, declares_length=True)
    request = PutRequest(_target("key"), StoredHeaders())
    answers = cluster.call(
        lambda cases: cases.objects.put(cases.sessions.internal(), request, slow),
        leader.gateways[0],
    )
    for machine in others:
        machine.is_leaving = True
        _carry_out(run, _remove(machine))
        _take_away(run, machine)

    run.until(lambda: bool(answers))

    assert isinstance(answers[0], MembersChanged)


# --- move -----------------------------------------------------------------------------------------
@pytest.mark.parametrize("is_moved_first", [False, True], ids=["started first", "moved first"])
def test_moved_member_keeps_its_identity(run: Run, is_moved_first: bool) -> None:
    """The member receives blobs at its new address, under its old node id."""
    cluster, (leader, moving, other) = run.cluster, run.roles()
    move = {"action": "move", "name": moving.name, "address": "10.0.9.9:9300"}
    before = moving.node_id
    cluster.retire(moving)
    moving.place(cluster.config_at(moving.name, "10.0.9.9"))
    if is_moved_first:
        run.until(lambda: leader.member is not None and before not in leader.member.connected())
        _carry_out(run, move)
    cluster.machines[moving.name] = moving
    run.until(cluster.is_serving)
    _carry_out(run, move)
    run.until(cluster.is_whole)
    cluster.retire(other)

    run.asked = leader
    run.put("after", _BLOB_BYTES)

    assert "after" in run.stored
    assert moving.node_id == before


def test_unreachable_moved_member_is_reported_at_its_new_address(run: Run) -> None:
    """Its old seed address is still dialed in turn, but the warning must not point there."""
    cluster, (leader, moving, _) = run.cluster, run.roles()
    cluster.retire(moving)
    cluster.world.run_for(3.0)
    _carry_out(run, {"action": "move", "name": moving.name, "address": "10.0.9.9:9300"})
    cluster.world.run_for(6.0)
    assert leader.core is not None

    for _ in range(12):
        cluster.world.run_for(0.5)
        places = [one.text.partition(": ")[0] for one in leader.core.connection_warnings()]
        assert places == [f"{moving.name} at 10.0.9.9:9300"]


@pytest.mark.parametrize("victim", ["leader", "other"])
def test_move_survives_a_power_loss(run: Run, victim: str) -> None:
    """The power fails when the entry is appended but not committed. The command is repeated."""
    cluster, (leader, moving, other) = run.cluster, run.roles()
    move = {"action": "move", "name": moving.name, "address": "10.0.9.9:9300"}
    cluster.retire(moving)
    moving.place(cluster.config_at(moving.name, "10.0.9.9"))
    cluster.world.run_for(3.0)
    _ask_until(run, move, lambda: _step(leader) == (3, False, False))

    {"leader": leader, "other": other}[victim].kill(power=True)

    cluster.machines[moving.name] = moving
    _carry_out(run, move)
    run.until(cluster.is_whole)
    assert move["address"] in {member.address for member in _raft(other).members.members}
    run.check_everywhere()


@pytest.mark.parametrize("who", ["nothing", "something that is no node of this cluster"])
def test_running_member_is_not_moved_to_a_wrong_address(run: Run, who: str) -> None:
    """After a typo, such as the member's blob port, the others could no longer send it blobs."""
    cluster, (leader, member, _) = run.cluster, run.roles()
    members = _raft(leader).members
    address = "10.0.9.9:9300" if who == "nothing" else str(member.config.node.blob_listen)

    said = cluster.change({"action": "move", "name": member.name, "address": address})

    assert said["state"] == "refused"
    assert f"{who} answers at {address}" in said["reason"]
    assert _raft(leader).members == members


# --- learners -------------------------------------------------------------------------------------
def test_node_with_an_unreachable_blob_port_is_not_promoted(run: Run) -> None:
    """The node can follow the log, but would raise the quorum for blobs that it cannot receive."""
    cluster = run.cluster
    new = cluster.add("n4", "10.0.0.4")
    new.start()
    address = str(new.config.node.blob_listen)
    listener = cluster.streams.listeners.pop(address)  # as behind a firewall

    said = cluster.change(_ADD, seconds=10.0)

    assert (said["state"], said["needs_person"]) == ("working", True)
    assert f"blob port, {address}: open that port" in said["step"]
    assert "n4" not in cluster.listed()
    cluster.streams.listeners[address] = listener
    _carry_out(run, _ADD)


def test_closed_blob_port_of_a_member_causes_a_warning(run: Run) -> None:
    """The member is connected and in sync, but with two such members every large PUT fails."""
    cluster, (leader, closed, other) = run.cluster, run.roles()
    address = str(closed.config.node.blob_listen)
    listener = cluster.streams.listeners.pop(address)  # as behind a firewall
    leader.kill_gateway(0)  # closes the open connections

    run.until(lambda: any(f"blob port of {closed.name}, {address}" in w for w in warnings(other)))

    cluster.streams.listeners[address] = listener
    run.until(lambda: not warnings(other))


def test_new_member_never_reports_healthy_while_a_blob_is_lost(run: Run) -> None:
    """The new member's own scrub state shows the loss only seconds after the member is in sync."""
    cluster, (leader, *_) = run.cluster, run.roles()
    assert leader.store is not None
    assert leader.member is not None
    with leader.store.view() as view:
        (record,) = view.blobs()
    for machine in cluster.machines.values():
        machine.disk.flip_bit(blob_path(machine.blobs, record.blob), 0)
    leader.loops()[0].call_soon(leader.member.replication.scrubs.start_now)
    run.until(lambda: bool(status(leader)["damaged_blobs"]))
    new = cluster.add("n4", "10.0.0.4")

    def has_learnt() -> bool:
        if new.member is None:
            return False
        assert diagnose(status(new)), status(new)
        return bool(status(new)["damaged_blobs"])

    cluster.ask_change(_ADD)
    assert cluster.world.wait_for(has_learnt, 30.0, step_s=0.1)


def test_join_through_a_damaged_member_completes_after_its_rebuild(run: Run) -> None:
    """The damaged member announces no cluster while it waits, and the connection to it stays
    open.
    """
    cluster, (leader, damaged, other) = run.cluster, run.roles()
    for machine in (damaged, other):
        machine.kill()
        cluster.retire(machine)
    damaged.may_be_damaged = True
    note = DamageNote(incarnation=damaged.node_id.partition("@")[2], why="rot")
    leave_note(damaged.disk, damaged.config.node.data, note)
    damaged.start()
    new = cluster.add("n4", "10.0.0.4")
    join = (damaged.config.node.address,)
    new.config = replace(new.config, node=replace(new.config.node, join=join))
    new.start()
    cluster.world.run_for(3.0)
    assert new.member is None

    cluster.machines |= {damaged.name: damaged, other.name: other}

    run.until(lambda: new.member is not None)
    assert leader.is_up
