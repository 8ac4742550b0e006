"""Membership changes: request validation, the leader's steps, and the responses (P12, P16)."""

import asyncio
import socket
from copy import replace
from typing import Any

import pytest

from sos.catalog.census import Census, Departure
from sos.catalog.schema import model
from sos.catalog.schema.model import NodeId, Removal
from sos.cluster.membership.addresses import misplaced, moved
from sos.cluster.membership.change_types import Action, BadChange, Change, ChangeState, parse_change
from sos.cluster.membership.pending_change import PendingChange
from sos.cluster.membership.promotion import (
    Absent,
    LeaderView,
    ProposeList,
    RemovalCheckState,
    TransferLeadership,
    Wait,
)
from sos.cluster.membership.requests import ChangeRequests
from sos.cluster.membership.rules import evaluate_change
from sos.cluster.peers.join_candidates import JoinCandidate
from sos.raft.member_list import MemberList
from sos.shared.redundancy import write_quorum
from tests.support.samples.membership import leader_view as _situation
from tests.support.samples.membership import learner as _candidate
from tests.support.samples.membership import member_list as _list
from tests.support.samples.membership import named_member as _member
from tests.support.samples.membership import node_id as _node
from tests.support.samples.membership import replacement as _replace


def _census(name: str, *, held: int = 0, short: int = 0) -> Census:
    """Return a census in which only ``name`` has ``held`` blobs, and ``short`` depend on it."""
    node = _node(name)
    return Census(unreachable=held, held={node: held}, departures={node: Departure(short, held)})


def _away(name: str, held: int | None, *, for_s: float = 0.0, **more: Any) -> LeaderView:
    """Return three members, with ``name`` unreachable and the only holder of some blobs.

    A count of None means that those blobs have not been counted yet.
    """
    others = frozenset(map(_node, ("n1", "n2", "n3"))) - {_node(name)}
    given: dict[str, Any] = {
        "connected": others,
        "in_sync": others,
        "unreachable_s": {_node(name): for_s},
        "census": Census() if held is None else _census(name, held=held),
    }
    return _situation("n1", "n2", "n3", **given | more)


def test_stuck_addition_reports_that_writes_have_stopped() -> None:
    """Three members can write with one low disk, but four members with two low disks cannot."""
    names, low = ("n1", "n2", "n3", "n4"), frozenset(map(_node, ("n2", "n4")))
    situation = _situation(
        *names, in_sync=frozenset(), blobs_missing={_node("n4"): 1}, disk_low=low
    )

    answer = evaluate_change(_add("n4"), situation).answer

    assert answer.needs_operator
    assert "writes are refused" in answer.step
    assert "`sos member remove n4`" in answer.step
    alone = evaluate_change(_add("n4"), replace(situation, disk_low=low - {_node("n2")})).answer
    assert alone.needs_operator
    assert "writes are refused" not in alone.step


def _add(name: str) -> Change:
    return Change(action=Action.ADD, name=name, address=_member(name).address)


def _remove(name: str, *, lost: int = 0) -> Change:
    return Change(action=Action.REMOVE, name=name, lost=lost)


async def _nobody(_: object) -> None:
    """Refuse every connection."""


def _proposed(change: Change, situation: LeaderView) -> MemberList:
    step = evaluate_change(change, situation).step
    assert isinstance(step, ProposeList), step
    return step.members


# --- Request validation ---------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("document", "message"),
    [
        ({"action": "drop", "name": "n1"}, "add, remove, replace, move, promote or demote"),
        ({"action": "remove", "name": "N 1"}, "no node name"),
        ({"action": "add", "name": "n4"}, "expected HOST:PORT"),
        ({"action": "add", "name": "n4", "address": "h:99999"}, "expected HOST:PORT"),
        ({"action": "move", "name": "n4", "address": "h:40000"}, "outside 32768-60999"),
        ({"action": "move", "name": "n4", "address": "n4=h:7000"}, "expected HOST:PORT"),
        ({"action": "move", "name": "n4", "address": "0.0.0.0:7000"}, "a host that they reach"),
        (
            {"action": "replace", "name": "n1", "new": "n1", "address": "h:1"},
            "cannot replace itself",
        ),
        ({"action": "remove", "name": 7}, "must be strings"),
        ({"action": "remove", "name": "n1", "lost": "all"}, "a number of blobs"),
        ({"action": "remove", "name": "n1", "lost": -1}, "a number of blobs"),
        ({"action": "remove", "name": "n1", "lost": 1 << 64}, "a number of blobs"),
        (["remove"], "add, remove, replace, move, promote or demote"),
    ],
)
def test_invalid_request_is_refused_in_one_line(document: object, message: str) -> None:
    """Invalid input yields a one-line reason before any node is contacted."""
    with pytest.raises(BadChange, match=message):
        parse_change(document)


# --- Add ------------------------------------------------------------------------------------------
def test_learner_catches_up_before_promotion() -> None:
    """A learner must have nearly caught up with the log before it votes."""
    ready = _situation("n1", "n2", "n3", **_candidate("n4"))
    assert _proposed(_add("n4"), ready) == _list("n1", "n2", "n3", "n4")
    behind = replace(ready, match_index={_node("n4"): 35})
    assert isinstance(evaluate_change(_add("n4"), behind).step, Wait)
    unfed = replace(ready, learners=frozenset())
    assert isinstance(evaluate_change(_add("n4"), unfed).step, Wait)
    busy = replace(ready, may_change=False)
    assert isinstance(evaluate_change(_add("n4"), busy).step, Wait)


def test_pending_entry_is_not_reported_as_done() -> None:
    """The entry is not yet proposed when the line is printed, and after Ctrl-C it may never be."""
    three = _situation("n1", "n2", "n3")
    marked = _situation("n1", "n2", "n3", leaving="n3", census=_census("n3"))
    cases = {
        "n3 is to be marked as leaving": (_remove("n3"), three),
        "n3 is to be removed": (_remove("n3"), marked),
        "n3 is to stay: its removal is being cancelled": (_add("n3"), marked),
        "n4 is to become a member": (_add("n4"), replace(three, **_candidate("n4"))),
        "n3 is to move to h:7000": (Change(action=Action.MOVE, name="n3", address="h:7000"), three),
    }
    for message, (change, situation) in cases.items():
        verdict = evaluate_change(change, situation)
        assert isinstance(verdict.step, ProposeList)
        assert verdict.answer.step == message


def test_an_added_member_is_done_when_it_is_in_sync() -> None:
    """The command ends when the member is in sync, and a repeated command reports that."""
    situation = _situation("n1", "n2", "n3")
    assert evaluate_change(_add("n3"), situation).answer.state is ChangeState.DONE
    lagging = replace(
        situation, in_sync=frozenset(), blobs_missing={_node("n3"): 7}, eta_s={_node("n3"): 2.0}
    )
    answer = evaluate_change(_add("n3"), lagging).answer
    assert (answer.state, answer.progress, answer.eta_s) == (
        ChangeState.WORKING,
        {"blobs owed": 7},
        2.0,
    )


def test_addition_reports_why_a_node_does_not_connect() -> None:
    """An unreachable node is waited for. A node of another cluster or key is refused."""
    situation = _situation("n1", "n2", "n3")
    absent = Absent(address=_member("n4").address, why="not reachable: refused", is_permanent=False)
    assert (
        evaluate_change(_add("n4"), situation).answer.step
        == "waiting for n4 at 10.0.0.4:7000 to connect"
    )
    answer = evaluate_change(_add("n4"), replace(situation, absent={"n4": absent})).answer
    assert answer.state is ChangeState.WORKING
    assert "not reachable" in answer.step
    other = replace(absent, why="it belongs to another cluster", is_permanent=True)
    verdict = evaluate_change(_add("n4"), replace(situation, absent={"n4": other}))
    assert verdict.answer.state is ChangeState.REFUSED
    assert verdict.step is None


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (Change(action=Action.ADD, name="n4", address="10.0.0.2:7000"), "is the address of n2"),
        (Change(action=Action.ADD, name="n2", address="10.0.0.9:7000"), "sos member move n2"),
        (Change(action=Action.MOVE, name="n2", address="10.0.0.3:7000"), "is the address of n3"),
        (Change(action=Action.MOVE, name="n2", address="10.0.0.3:7001"), "is the address of n3"),
        (Change(action=Action.MOVE, name="n9", address="10.0.0.9:7000"), "unknown member n9"),
        (_remove("n9"), "unknown member n9; members are n1, n2, n3"),
        (_replace("n9", "n4"), "unknown member n9"),
    ],
)
def test_impossible_change_is_refused(change: Change, message: str) -> None:
    """The refusal is one line, and nothing changes."""
    verdict = evaluate_change(change, _situation("n1", "n2", "n3"))
    assert verdict.answer.state is ChangeState.REFUSED
    assert message in verdict.answer.reason
    assert verdict.step is None


# --- Remove ---------------------------------------------------------------------------------------
def test_a_removal_marks_waits_and_removes() -> None:
    """The removal waits for a census in which no blob depends on the member."""
    assert _proposed(_remove("n3"), _situation("n1", "n2", "n3")) == _list(
        "n1", "n2", "n3", leaving="n3"
    )
    marked = _situation("n1", "n2", "n3", leaving="n3")
    verdict = evaluate_change(_remove("n3"), marked)
    assert isinstance(verdict.step, Wait)
    half = replace(marked, census=_census("n3", short=1))
    assert isinstance(evaluate_change(_remove("n3"), half).step, Wait)
    whole = replace(marked, census=_census("n3"))
    assert _proposed(_remove("n3"), whole) == _list("n1", "n2")
    gone = _situation("n1", "n2", removals=(Removal(node=_node("n3"), leaving=True),))
    answer = evaluate_change(_remove("n3"), gone).answer
    assert answer.state is ChangeState.DONE
    assert "if either fails, nothing is read or written" in answer.reason


def test_member_is_compared_before_leaving_if_others_miss_blobs() -> None:
    """The member may hold the only good replica of a blob that the catalog considers lost."""
    nodes = dict.fromkeys(map(_node, ("n1", "n2")), 1)
    situation = _situation("n1", "n2", "n3", blobs_missing=nodes)
    verdict = evaluate_change(_remove("n3"), situation)
    assert isinstance(verdict.step, Wait)
    assert "n3 is compared first" in verdict.answer.step
    compared = replace(situation, blobs_missing=nodes | {_node("n3"): 1})
    assert isinstance(evaluate_change(_remove("n3"), compared).step, ProposeList)
    gone = replace(situation, connected=frozenset(nodes), census=_census("n3", held=0))
    assert isinstance(evaluate_change(_remove("n3"), gone).step, ProposeList)


@pytest.mark.parametrize("leaving", ["", "n4"])
def test_removal_waits_for_a_stalled_disk_unless_it_removes_that_disk(leaving: str) -> None:
    situation = _situation("n1", "n2", "n3", "n4", leaving=leaving, census=_census("n4"))

    verdict = evaluate_change(_remove("n4"), replace(situation, disk_stalled={_node("n2")}))

    assert isinstance(verdict.step, Wait)
    assert verdict.answer.step == "n4 is not removed while the disk of n2 is stalled"
    assert _proposed(_remove("n4"), replace(situation, disk_stalled={_node("n4")}))


def test_removal_is_refused_if_the_last_member_has_unreadable_replicas() -> None:
    """The unreadable replicas may be intact, but that is unknown."""
    reading = _situation("n1", "n2", removal_check=RemovalCheckState(read_mib=7, eta_s=3.0))
    answer = evaluate_change(_remove("n2"), reading).answer
    assert (answer.progress, answer.eta_s) == ({"MiB read": 7}, 3.0)

    verdict = evaluate_change(
        _remove("n2"), replace(reading, removal_check=RemovalCheckState(trouble="no memory"))
    )

    assert (verdict.answer.state, verdict.step) == (ChangeState.REFUSED, None)
    assert "n1 could not read all its replicas" in verdict.answer.reason
    assert "no memory" in verdict.answer.reason


def test_removal_names_a_last_member_without_space_for_repairs() -> None:
    """P16: the repairs wait for an operator."""
    look, low = RemovalCheckState(read_mib=7, unrepaired=3), frozenset({_node("n1")})

    verdict = evaluate_change(
        _remove("n2"), _situation("n1", "n2", removal_check=look, disk_low=low)
    )

    assert isinstance(verdict.step, Wait)
    assert verdict.answer.step.endswith("before n2 leaves, but the disk of n1 is nearly full")
    assert verdict.answer.progress == {"bad copies": 3}


def test_removal_check_also_runs_for_unreachable_and_newly_last_members() -> None:
    """A rebooting member still has its replicas, and a third member may be lost after the mark."""
    due = RemovalCheckState(is_due=True)
    for situation, staying in (
        (_away("n3", 0, removal_check=due), {"n1", "n2"}),
        (_situation("n1", "n3", leaving="n3", census=_census("n3"), removal_check=due), {"n1"}),
    ):
        step = evaluate_change(_remove("n3"), situation).step
        assert isinstance(step, Wait)
        assert step.members_to_check == {*map(_node, staying)}


def test_new_leader_compares_inventories_before_a_removal() -> None:
    """Before any comparison, the absence of known missing replicas proves nothing."""
    situation = _situation("n1", "n2", "n3", in_sync=frozenset())
    assert "n3 is compared first" in evaluate_change(_remove("n3"), situation).answer.step
    for name in ("n1", "n3"):
        compared = replace(situation, blobs_missing={_node(name): 0})
        assert isinstance(evaluate_change(_remove("n3"), compared).step, ProposeList)


def test_failing_replacement_does_not_block_a_leaving_member() -> None:
    """With four members and one of them leaving, every write needs the other three."""
    old = frozenset(map(_node, ("n1", "n2", "n3")))
    situation = _situation(
        "n1", "n2", "n3", "n4", leaving="n3", connected=old, in_sync=old, census=_census("n3")
    )
    assert _proposed(_replace("n3", "n4"), situation) == _list("n1", "n2", "n4")


def test_sole_holder_is_not_removed_during_a_restart() -> None:
    """The member may return with its blobs, so it is not marked and the client gets advice."""
    for unknown in (_away("n3", None), _away("n3", 24)):
        verdict = evaluate_change(_remove("n3"), unknown)
        assert verdict.answer.state is ChangeState.WORKING
        assert isinstance(verdict.step, Wait)
    verdict = evaluate_change(_remove("n3"), _away("n3", 24, for_s=11.0))
    assert verdict.answer.state is ChangeState.REFUSED
    assert not isinstance(verdict.step, ProposeList)
    assert verdict.answer.reason == (
        "24 blobs are only on n3, which cannot be reached: start it; if the disk of n3 is lost "
        "for good, repeat this "
        "with `--lost 24`"
    )
    # A count that stays unavailable does not block the mark, because the mark alone loses nothing.
    assert isinstance(
        evaluate_change(_remove("n3"), _away("n3", None, for_s=11.0)).step, ProposeList
    )


def test_unreachable_leaving_member_is_kept_for_its_blobs() -> None:
    """The removal waits for the member, or for an operator to accept the loss with --lost."""
    marked = _list("n1", "n2", "n3", leaving="n3")
    away = _away("n3", 24, for_s=30.0, members=marked)
    assert isinstance(evaluate_change(_remove("n3"), away).step, Wait)
    assert isinstance(evaluate_change(_remove("n3", lost=23), away).step, Wait)
    assert _proposed(_remove("n3", lost=24), away) == _list("n1", "n2")
    long = replace(away, unreachable_s={_node("n3"): 61.0})
    assert evaluate_change(_remove("n3"), long).answer.state is ChangeState.REFUSED
    # The member's return has invalidated the census.
    back = replace(away, census=Census(), connected=frozenset(map(_node, ("n1", "n2", "n3"))))
    assert isinstance(evaluate_change(_remove("n3", lost=24), back).step, Wait)


def test_removal_waiting_for_its_member_blocks_other_changes() -> None:
    """No other change may start meanwhile, but the same removal with --lost proceeds at once."""
    changes = PendingChange(clock=_Clock())
    away = _away("n3", 24, for_s=61.0, members=_list("n1", "n2", "n3", leaving="n3"))
    assert changes.ask(_remove("n3"), away).state is ChangeState.REFUSED
    assert "cancels it" in changes.ask(_remove("n2"), away).reason
    assert isinstance(changes.next_step(away), Wait)
    assert changes.ask(_remove("n3", lost=24), away).state is ChangeState.WORKING
    assert isinstance(changes.next_step(away), ProposeList)


def test_new_incarnation_of_a_leaving_member_may_have_kept_its_blobs() -> None:
    """A leaving member is not readmitted automatically, and its old incarnation never returns."""
    candidate = replace(_candidate("n3")["candidates"][_node("n3")], node=NodeId(f"n3@{7:016x}"))
    marked = _list("n1", "n2", "n3", leaving="n3")
    away = _away("n3", 5, for_s=61.0, members=marked, candidates={candidate.node: candidate})
    assert "`sos member add n3=10.0.0.3:7000`" in evaluate_change(_remove("n3"), away).answer.reason


def test_addition_reports_blobs_without_a_good_replica() -> None:
    """The member is in sync without the blobs that are corrupt everywhere, and the response says
    so.
    """
    answer = evaluate_change(
        _add("n3"), _situation("n1", "n2", "n3", blobs_lost={_node("n3"): 2})
    ).answer
    assert answer.state is ChangeState.DONE
    assert "2 blobs that no member has a good copy of: `sos scrub` lists them" in answer.reason


def test_addition_completes_while_another_member_is_lost() -> None:
    """Blobs that only a lost member holds must not block the command, but a restart is waited
    for.
    """
    owed = {"blobs_missing": {_node("n3"): 24}, "in_sync": frozenset()}
    gone = _away("n2", 24, for_s=61.0, **owed)
    answer = evaluate_change(_add("n3"), gone).answer
    assert answer.state is ChangeState.DONE
    assert answer.reason.endswith("it lacks 24 blobs until n2 can be reached")
    restarts = evaluate_change(_add("n3"), replace(gone, unreachable_s={_node("n2"): 30.0})).answer
    assert (restarts.state, restarts.step) == (ChangeState.WORKING, answer.reason)
    behind = replace(gone, blobs_missing={_node("n3"): 25})
    assert evaluate_change(_add("n3"), behind).answer.state is ChangeState.WORKING


@pytest.mark.parametrize("was_leaving", [False, True])
def test_earlier_removal_of_the_name_does_not_complete_a_new_one(was_leaving: bool) -> None:
    """The removal is not done until its own entry is committed, even if the name was rebuilt
    before.
    """
    earlier = (Removal(node=NodeId(f"n3@{1:016x}"), leaving=was_leaving),)
    between = _situation("n1", "n2", removals=earlier, may_change=False)
    assert evaluate_change(_remove("n3"), between).answer.state is ChangeState.WORKING


def test_just_removed_member_is_not_reported_as_unknown() -> None:
    """A list takes effect just before it is applied. A request in between must not be refused."""
    changes = PendingChange(clock=_Clock())
    assert changes.ask(_remove("n3"), _situation("n1", "n2", "n3")).state is ChangeState.WORKING
    between = _situation("n1", "n2", may_change=False)
    assert changes.ask(_remove("n3"), between).state is ChangeState.WORKING
    applied = _situation("n1", "n2", removals=(Removal(node=_node("n3"), leaving=True),))
    assert changes.ask(_remove("n3"), applied).state is ChangeState.DONE


def test_wiped_member_is_removed_after_it_rejoins() -> None:
    """A wiped member between its two entries rejoins within moments, so "already" would be
    wrong.
    """
    lost = (Removal(node=NodeId(f"n3@{1:016x}"), leaving=False),)
    between = _situation("n1", "n2", removals=lost, **_candidate("n3"))
    for change in (_remove("n3"), _replace("n3", "n2")):
        verdict = evaluate_change(change, between)
        assert verdict.answer.state is ChangeState.WORKING
        assert "removed after that" in verdict.answer.step
    away = evaluate_change(_remove("n3"), _situation("n1", "n2", removals=lost)).answer
    assert away.state is ChangeState.DONE
    assert "started again it comes back" in away.reason


def test_lost_member_is_removed_once_its_replacement_votes() -> None:
    """Four members need three, so one more failure during the resync of n4 would stop the
    cluster.
    """
    here = frozenset(map(_node, ("n1", "n2", "n4")))
    whole = frozenset(map(_node, ("n1", "n2")))
    now: dict[str, Any] = {"connected": here, "in_sync": whole, "census": _census("n3")}
    situation = _situation("n1", "n2", "n3", "n4", unreachable_s={_node("n3"): 61.0}, **now)
    change = _replace("n3", "n4")

    marked = _proposed(change, situation)
    assert [member.name for member in marked.members if member.leaving] == ["n3"]
    assert _proposed(change, replace(situation, members=marked)) == _list("n1", "n2", "n4")
    restarting = replace(situation, unreachable_s={_node("n3"): 10.0})
    assert evaluate_change(change, restarting).step is None
    holds_some = replace(situation, census=_census("n3", held=16))
    verdict = evaluate_change(change, holds_some)
    assert (verdict.answer.state, type(verdict.step)) == (ChangeState.REFUSED, Wait)
    given_up = _proposed(
        _replace("n3", "n4", lost=16), replace(restarting, census=_census("n3", held=16))
    )
    assert given_up == marked
    copying = evaluate_change(
        change,
        _situation("n1", "n2", "n4", removals=(Removal(node=_node("n3"), leaving=True),), **now),
    )
    assert copying.answer.state is ChangeState.WORKING


def test_removal_waits_for_a_rebuilding_member() -> None:
    """P12: with one of three wiped, the list has two members. A removal would leave a single
    disk.
    """
    lost = (Removal(node=NodeId(f"n2@{1:016x}"), leaving=False),)
    rebuilding = _situation("n1", "n3", removals=lost, **_candidate("n2"))

    verdict = evaluate_change(_remove("n3"), rebuilding)
    assert verdict.answer.state is ChangeState.WORKING
    assert "n2 lost its disk" in verdict.answer.step
    assert isinstance(verdict.step, Wait)

    rebuilt = _situation("n1", "n2", "n3", removals=lost)
    assert isinstance(evaluate_change(_remove("n3"), rebuilt).step, ProposeList)


def test_leaving_member_does_not_wait_for_its_own_rebuild() -> None:
    """A member that is wiped while leaving is never readmitted, even if it was rebuilt before."""
    lost = (Removal(node=NodeId(f"n3@{1:016x}"), leaving=False),)
    again = replace(_candidate("n3")["candidates"][_node("n3")], node=NodeId(f"n3@{7:016x}"))
    marked = _list("n1", "n2", "n3", leaving="n3")
    situation = _away("n3", 0, members=marked, removals=lost, candidates={again.node: again})

    assert _proposed(_remove("n3"), situation) == _list("n1", "n2")


@pytest.mark.parametrize("owed", [{}, {_node("n4"): 0}, {_node("n4"): 6}])
@pytest.mark.parametrize("change", [_add("n4"), _replace("n3", "n4")])
def test_change_reports_a_full_disk_on_the_new_member(
    change: Change, owed: dict[NodeId, int]
) -> None:
    """P16: the new member receives nothing until an operator frees disk space."""
    old, new = frozenset(map(_node, ("n1", "n2", "n3"))), frozenset({_node("n4")})
    copying = _situation("n1", "n2", "n3", "n4", in_sync=old, blobs_missing=owed)

    low = evaluate_change(change, replace(copying, disk_low=new)).answer
    full = evaluate_change(change, replace(copying, disk_low=new, disk_full=new)).answer

    assert low.step.endswith(", but the disk of n4 is nearly full")
    assert full.step.endswith(", but the disk of n4 is full")
    assert "disk" not in evaluate_change(change, replace(copying, disk_low=old)).answer.step


def test_rebuilding_member_is_promoted_despite_a_low_disk() -> None:
    """Removals wait for the readmission, which only restores the previous cluster."""
    lost = (Removal(node=NodeId(f"n4@{1:016x}"), leaving=False),)
    low = frozenset(map(_node, ("n1", "n4")))
    situation = _situation("n1", "n2", "n3", disk_low=low, **_candidate("n4"))
    assert isinstance(evaluate_change(_add("n4"), situation).step, Wait)
    assert isinstance(
        evaluate_change(_add("n4"), replace(situation, removals=lost)).step, ProposeList
    )


def test_second_member_always_needs_a_reachable_blob_port() -> None:
    """After `sos recover`, a new machine may reuse a lost name. Every write would need its blob
    port.
    """
    lost = (Removal(node=NodeId(f"n4@{1:016x}"), leaving=False),)
    situation = _situation("n1", removals=lost, **_candidate("n4"))
    assert isinstance(evaluate_change(_add("n4"), situation).step, ProposeList)
    unreached = dict.fromkeys(situation.candidates, "no answer")
    assert isinstance(
        evaluate_change(_add("n4"), replace(situation, unreached=unreached)).step, Wait
    )


def test_second_member_always_needs_disk_space() -> None:
    """After `sos recover`, lost writes may fill the node's disk.

    As a member, it would block all writes and could not be emptied.
    """
    lost = (Removal(node=NodeId(f"n4@{1:016x}"), leaving=False),)
    low = frozenset({_node("n4")})
    situation = _situation("n1", removals=lost, disk_low=low, **_candidate("n4"))
    step = evaluate_change(_add("n4"), situation).step
    assert isinstance(step, Wait)
    assert "the disk of n4 is nearly full" in step.reason


def test_leader_transfers_leadership_before_its_removal() -> None:
    """PySyncObj always counts the leader towards the majority, even after its removal."""
    match = {_node("n1"): 5, _node("n2"): 99}
    situation = _situation("n1", "n2", "n3", leader="n3", match_index=match)
    assert isinstance(evaluate_change(_remove("n3"), situation).step, TransferLeadership)
    marked = replace(situation, members=_list("n1", "n2", "n3", leaving="n3"))
    assert isinstance(evaluate_change(_remove("n3"), marked).step, TransferLeadership)
    # Writes would be blocked until another member has the log.
    behind = replace(situation, commit_index=5000)
    assert isinstance(evaluate_change(_remove("n3"), behind).step, Wait)


def test_a_removal_leaves_a_working_majority() -> None:
    """A removal that would lose the majority is refused with the names. A marked member waits."""
    away = frozenset({_node("n1"), _node("n3")})
    verdict = evaluate_change(_remove("n3"), _situation("n1", "n2", "n3", connected=away))
    assert verdict.answer.state is ChangeState.REFUSED
    assert "n2 cannot be reached" in verdict.answer.reason
    marked = _situation("n1", "n2", "n3", connected=away, leaving="n3")
    verdict = evaluate_change(_remove("n3"), marked)
    assert (verdict.answer.state, verdict.step) == (ChangeState.WORKING, None)
    unreachable = _away("n3", 0)
    assert isinstance(evaluate_change(_remove("n3"), unreachable).step, ProposeList)
    assert evaluate_change(_remove("n1"), _situation("n1")).answer.state is ChangeState.REFUSED


@pytest.mark.parametrize(
    ("hours", "goes"),
    [
        ((9, 0), False),
        ((0, 9), True),
        ((9, 0, 0), True),
        ((0, 0, -9), True),
        ((9, 9, 0, 0), False),
    ],
)
def test_removal_does_not_advance_the_cluster_time(hours: tuple[int, ...], goes: bool) -> None:
    """Expiration is permanent, so the last member with the earlier clock must not be removed."""
    clocks = {f"n{number}": one * 3_600_000 for number, one in enumerate(hours, 1)}
    *_, last = clocks
    situation = _situation(*clocks, clocks_ms={_node(name): ms for name, ms in clocks.items()})
    marked = replace(situation, members=_list(*clocks, leaving=last), census=_census(last))

    assert (evaluate_change(_remove(last), situation).answer.state is ChangeState.WORKING) is goes
    assert isinstance(evaluate_change(_remove(last), marked).step, ProposeList) is goes


def test_a_refusal_names_the_clocks_that_differ() -> None:
    """n4 replaces n3, which is dead and reports no time. The clock of n4 is the wrong one."""
    clocks_ms = {_node("n1"): 9_000_000, _node("n2"): 9_000_000, _node("n4"): 1}
    situation = _situation(
        "n1", "n2", "n3", "n4", connected=frozenset(clocks_ms), clocks_ms=clocks_ms
    )

    reason = evaluate_change(_remove("n3"), situation).answer.reason

    assert "of n1, n2 is more than 15 minutes ahead of that of n4: without n3," in reason


# --- Replace and move -----------------------------------------------------------------------------
def test_replace_adds_before_it_removes() -> None:
    """This order never reduces the number of replicas."""
    change = _replace("n3", "n4")
    first = _situation("n1", "n2", "n3", **_candidate("n4"))
    assert _proposed(change, first) == _list("n1", "n2", "n3", "n4")
    second = _situation("n1", "n2", "n3", "n4")
    assert _proposed(change, second) == _list("n1", "n2", "n3", "n4", leaving="n3")
    unready = replace(second, in_sync=frozenset())
    assert evaluate_change(change, unready).step is None
    over = _situation("n1", "n2", "n4", removals=(Removal(node=_node("n3"), leaving=True),))
    assert evaluate_change(change, over).answer.state is ChangeState.DONE


def test_replacement_with_a_wrong_address_removes_no_member() -> None:
    """The address is validated first, even if the old member is long gone and the new one votes."""
    here = frozenset(map(_node, ("n1", "n2", "n4")))
    now: dict[str, Any] = {"connected": here, "unreachable_s": {_node("n3"): 61.0}}
    change = replace(_replace("n3", "n4"), address="10.0.0.44:7000")

    verdict = evaluate_change(change, _situation("n1", "n2", "n3", "n4", **now))

    assert (verdict.answer.state, verdict.step) == (ChangeState.REFUSED, None)


def test_unlisted_wiped_member_can_be_replaced() -> None:
    """A member that was wiped and then died is in no list, but its name is still known."""
    lost = (Removal(node=_node("n3"), leaving=False),)
    between = _situation("n1", "n2", removals=lost, **_candidate("n4"))
    assert _proposed(_replace("n3", "n4"), between) == _list("n1", "n2", "n4")
    answer = evaluate_change(
        _replace("n3", "n4"), _situation("n1", "n2", "n4", removals=lost)
    ).answer
    assert answer.state is ChangeState.DONE
    assert "n3 lost its disk, and started again it comes back" in answer.reason


def test_move_of_an_unlisted_wiped_member_uses_its_announced_address() -> None:
    """The move that lets an empty node replace a member must still succeed after the first
    entry.
    """
    lost = (Removal(node=_node("n3"), leaving=False),)
    there = Change(action=Action.MOVE, name="n3", address=_member("n3").address)
    rebuilding = _situation("n1", "n2", removals=lost, candidates=_candidate("n3")["candidates"])
    assert evaluate_change(there, rebuilding).answer.state is ChangeState.DONE
    unapplied = replace(rebuilding, removals=(), may_change=False)
    assert evaluate_change(there, unapplied).answer.state is ChangeState.WORKING

    for situation in (rebuilding, replace(rebuilding, candidates={})):
        verdict = evaluate_change(replace(there, address="10.0.0.9:7000"), situation)
        assert (verdict.answer.state, verdict.step) == (ChangeState.REFUSED, None)
        assert "lost its disk" in verdict.answer.reason
        assert "start it with --listen 10.0.0.9:7000" in verdict.answer.reason
    taken = evaluate_change(replace(there, address=_member("n1").address), rebuilding).answer
    assert "is the address of n1" in taken.reason


def test_running_empty_node_is_not_reported_as_stopped() -> None:
    """Before the first entry, the list has the old incarnation, which never connects again."""
    (candidate,) = _candidate("n3")["candidates"].values()
    empty = replace(candidate, node=NodeId(f"n3@{7:016x}"))
    rebuilding = _away("n3", 0, candidates={empty.node: empty})

    added = evaluate_change(Change(action=Action.ADD, name="n3", address=empty.address), rebuilding)
    moved_there = evaluate_change(
        Change(action=Action.MOVE, name="n3", address=empty.address), rebuilding
    )

    assert added.answer.step.startswith("n3 came back without its data")
    assert added.step is None
    assert moved_there.answer.state is ChangeState.DONE
    assert "start it" not in moved_there.answer.reason


def test_candidates_and_removed_members_are_not_reported_as_unknown() -> None:
    """`sos member list` shows the candidate, and used to show the removed member."""
    gone = (Removal(node=_node("n5"), leaving=True),)
    situation = _situation("n1", "n2", "n3", removals=gone, **_candidate("n4"))
    move = Change(action=Action.MOVE, name="n4", address="10.0.0.9:7000")
    for change in (move, _remove("n4"), _replace("n4", "n9")):
        answer = evaluate_change(change, situation).answer
        assert answer.state is ChangeState.REFUSED
        assert "n4 at 10.0.0.4:7000 only waits to be admitted" in answer.reason
    for change in (replace(move, name="n5"), _replace("n5", "n9")):
        assert "n5 was removed" in evaluate_change(change, situation).answer.reason


def test_replacement_at_the_old_address_is_refused_with_alternatives() -> None:
    """Two members can never share an address, so the refusal offers both alternatives."""
    change = replace(_replace("n3", "n4"), address=_member("n3").address)
    answer = evaluate_change(change, _away("n3", 0, for_s=61.0)).answer
    assert answer.state is ChangeState.REFUSED
    assert "`sos member remove n3` first, then `sos member add n4=10.0.0.3:7000`" in answer.reason
    assert "start the new node as n3 with an empty directory" in answer.reason


def test_replacement_reports_the_resulting_member_count() -> None:
    """A member that joined long ago may be taken for the replacement, and then the cluster
    shrinks.
    """
    since = {_node("n1"): 1, _node("n2"): 20, _node("n3"): 30}
    grown = _situation("n1", "n2", "n3", leader="n2", since_index=since)
    answer = evaluate_change(_replace("n1", "n3"), grown).answer
    assert answer.step.startswith(
        "n3 is a member; without n1 there will be 2 members: n1 is to be marked"
    )
    gone = (Removal(node=_node("n1"), leaving=True),)
    answer = evaluate_change(_replace("n1", "n3"), _situation("n2", "n3", removals=gone)).answer
    assert answer.reason == "n3 at 10.0.0.3:7000 is a member, n1 is none: 2 members"


def test_replacement_subtracts_a_rebuilding_member_only_once() -> None:
    """A rebuilding member is in no list. Too low a count would make an operator cancel the
    change.
    """
    lost = (Removal(node=_node("n3"), leaving=False),)
    rebuilding = _situation(
        "n1", "n2", "n4", removals=lost, candidates=_candidate("n3")["candidates"]
    )
    assert (
        "there will be 3 members" in evaluate_change(_replace("n3", "n4"), rebuilding).answer.step
    )


def test_a_replacement_waits_for_a_new_member_that_lost_its_disk() -> None:
    """The old member is already removed and the new one is between its two entries, which is
    valid.
    """
    removals = (
        Removal(node=_node("n3"), leaving=True),
        Removal(node=NodeId(f"n4@{1:016x}"), leaving=False),
    )
    rebuilding = _situation("n1", "n2", removals=removals, **_candidate("n4"))
    assert _proposed(_replace("n3", "n4"), rebuilding) == _list("n1", "n2", "n4")
    down = evaluate_change(_replace("n3", "n4"), _situation("n1", "n2", removals=removals)).answer
    assert (down.needs_operator, "waiting for n4" in down.step) == (True, True)
    assert evaluate_change(_replace("n9", "n4"), rebuilding).answer.state is ChangeState.REFUSED


def test_a_replacement_is_not_refused_before_a_lost_disk_is_in_the_catalog() -> None:
    """The list without a wiped member takes effect just before the catalog records the reason."""
    gone = (Removal(node=_node("n3"), leaving=True),)
    for rebuilding, removals in (("n3", ()), ("n4", gone)):
        between = _situation(
            "n1", "n2", removals=removals, may_change=False, **_candidate(rebuilding)
        )
        assert evaluate_change(_replace("n3", "n4"), between).answer.state is ChangeState.WORKING


def test_replacement_of_an_unknown_name_is_refused() -> None:
    """A mistyped name must not be reported as done while the intended member stays."""
    situation = _situation("n1", "n2", "n3", "n4")
    answer = evaluate_change(_replace("n33", "n4"), situation).answer
    assert answer.state is ChangeState.REFUSED
    assert "unknown member n33; members are n1, n2, n3, n4" in answer.reason
    gone = (Removal(node=_node("n33"), leaving=True),)
    done = evaluate_change(_replace("n33", "n4"), replace(situation, removals=gone)).answer
    assert done.state is ChangeState.DONE


def test_older_member_is_refused_as_a_replacement() -> None:
    """A mistyped name would shrink the cluster from three to two. A real replacement joined
    later.
    """
    since = {_node("n1"): 1, _node("n2"): 1, _node("n3"): 1, _node("n4"): 90}
    situation = _situation("n1", "n2", "n3", "n4", since_index=since)
    verdict = evaluate_change(_replace("n3", "n2"), situation)
    assert (verdict.answer.state, verdict.step) == (ChangeState.REFUSED, None)
    assert "n2 is not a new member" in verdict.answer.reason
    assert "`sos member remove n3`" in verdict.answer.reason
    assert isinstance(evaluate_change(_replace("n3", "n4"), situation).step, ProposeList)
    marked = replace(situation, members=_list("n1", "n2", "n3", "n4", leaving="n3"))
    assert evaluate_change(_replace("n3", "n2"), marked).answer.state is ChangeState.WORKING


def test_older_member_cannot_replace_a_rebuilt_member() -> None:
    """The rebuilt n3 is the newest member. Only a member that made the count even may replace
    it.
    """
    since = {_node("n1"): 1, _node("n2"): 50, _node("n3"): 900, _node("n4"): 800}
    lost = (Removal(node=NodeId(f"n3@{1:016x}"), leaving=False),)
    three = _situation("n1", "n2", "n3", since_index=since, removals=lost)
    four = _situation("n1", "n2", "n3", "n4", since_index=since, removals=lost)
    for situation in (three, four):
        assert evaluate_change(_replace("n3", "n2"), situation).answer.state is ChangeState.REFUSED
    assert isinstance(evaluate_change(_replace("n3", "n4"), four).step, ProposeList)


def test_move_updates_the_blob_and_s3_addresses() -> None:
    """The derived addresses hold until the node announces its own."""
    now = moved(_member("n2"), "10.9.9.9:7500")
    assert (now.address, now.blob_address, now.s3_address) == (
        "10.9.9.9:7500",
        "10.9.9.9:7501",
        "10.9.9.9:9000",
    )
    change = Change(action=Action.MOVE, name="n2", address="10.9.9.9:7500")
    situation = _situation("n1", "n2", "n3")
    assert _proposed(change, situation) == situation.members.with_member(now)
    after = replace(situation, members=situation.members.with_member(now))
    assert evaluate_change(change, after).answer.state is ChangeState.DONE


# --- One change at a time -------------------------------------------------------------------------
class _Clock:
    def __init__(self) -> None:
        self.now = 0.0

    def monotonic(self) -> float:
        return self.now

    def wall_ms(self) -> int:
        return 0


def test_one_change_at_a_time() -> None:
    """A second change is refused with the name of the first. A request that is not repeated
    expires.
    """
    clock = _Clock()
    changes = PendingChange(clock=clock)
    situation = _situation("n1", "n2", "n3", **_candidate("n4") | {"match_index": {}})
    assert changes.ask(_add("n4"), situation).state is ChangeState.WORKING
    clock.now = 14.0
    answer = changes.ask(_remove("n3"), situation)
    assert answer.state is ChangeState.REFUSED
    assert "under way: add n4=10.0.0.4:7000; it expires 15 s after" in answer.reason
    clock.now = 16.0
    assert changes.ask(_remove("n3"), situation).state is ChangeState.WORKING


def test_mistyped_address_does_not_block_the_corrected_request() -> None:
    """The mistyped request blocks the corrected one only while its command is still running."""
    clock = _Clock()
    changes = PendingChange(clock=clock)
    situation = _situation("n1", "n2", "n3")
    assert changes.ask(replace(_add("n4"), address="10.0.0.44:7000"), situation).needs_operator
    assert "it expires 2 s after" in changes.ask(_add("n4"), situation).reason
    clock.now = 3.0
    assert changes.ask(_add("n4"), situation).state is ChangeState.WORKING


@pytest.mark.parametrize(
    ("more", "needs_operator"),
    [
        ({"match_index": {}}, False),
        ({"unreached": {_node("n4"): ""}}, False),
        ({"unreached": {_node("n4"): "connection refused"}}, True),
        ({"level": 99}, True),
        ({"candidates": {}}, True),
    ],
)
@pytest.mark.parametrize("change", [_add("n4"), _replace("n3", "n4")], ids=str)
def test_steps_that_need_an_operator_are_flagged(
    change: Change, more: dict[str, Any], needs_operator: bool
) -> None:
    """A closed blob port, an old release or an absent node would make the command wait forever."""
    answer = evaluate_change(change, _situation("n1", "n2", "n3", **_candidate("n4") | more)).answer
    assert (answer.state, answer.needs_operator) == (ChangeState.WORKING, needs_operator)


def test_repeated_change_is_reported_as_already_done() -> None:
    """The client that drove the change gets DONE, and a later repetition gets ALREADY."""
    changes = PendingChange(clock=_Clock())
    lagging = _situation("n1", "n2", "n3", in_sync=frozenset())
    assert changes.ask(_add("n3"), lagging).state is ChangeState.WORKING
    situation = _situation("n1", "n2", "n3")
    assert changes.ask(_add("n3"), situation).state is ChangeState.DONE
    assert changes.ask(_add("n3"), situation).state is ChangeState.ALREADY
    assert changes.next_step(situation) is None


def test_move_does_not_advise_starting_a_running_member() -> None:
    """The node was started at the new address first, or the command is repeated."""
    move = Change(action=Action.MOVE, name="n3", address=_member("n3").address)
    says = replace(_candidate("n3")["candidates"][_node("n3")], address="10.0.9.3:7000")
    elsewhere = _situation("n1", "n2", "n3", relocated={says.node: says})
    assert (
        evaluate_change(move, _situation("n1", "n2", "n3")).answer.reason
        == "n3 is at 10.0.0.3:7000"
    )
    assert "start it with --listen" in evaluate_change(move, _away("n3", 0)).answer.reason
    assert "start it with --listen" in evaluate_change(move, elsewhere).answer.reason


def test_finished_change_does_not_block_the_next() -> None:
    """The removed node may have sent the final response, so the client never asks the leader
    again.
    """
    changes = PendingChange(clock=_Clock())
    assert changes.ask(_remove("n3"), _situation("n1", "n2", "n3")).state is ChangeState.WORKING
    gone = _situation("n1", "n2", removals=(Removal(node=_node("n3"), leaving=True),))
    assert changes.ask(_remove("n2"), gone).state is ChangeState.WORKING


def test_finished_removal_does_not_affect_a_new_member_of_that_name() -> None:
    """After Ctrl-C, no client collects the result. A new n3 must still be able to join and stay."""
    changes = PendingChange(clock=_Clock())
    assert changes.ask(_remove("n3"), _situation("n1", "n2", "n3")).state is ChangeState.WORKING
    removals = (Removal(node=NodeId(f"n3@{1:016x}"), leaving=True),)
    assert changes.next_step(_situation("n1", "n2", removals=removals)) is None

    again = _situation("n1", "n2", "n3", removals=removals)

    assert changes.next_step(again) is None
    assert changes.ask(_add("n3"), again).state is ChangeState.ALREADY


@pytest.mark.parametrize(
    ("document", "state"),
    [
        ({"action": "remove", "name": "n3"}, "done"),
        ({"action": "replace", "name": "n3", "new": "n4", "address": "h:1"}, "done"),
        ({"action": "remove", "name": "n2"}, "unknown"),
    ],
)
def test_removed_node_reports_its_removal_to_a_waiting_client(
    document: dict[str, str], state: str
) -> None:
    """The leader's response is lost with the connection, but the command must still report
    success.
    """
    removed: list[NodeId] = []

    class Follower:
        is_leader = False
        leader = _node("n1")

        def send_app(self, peer: str, payload: bytes, /) -> bool:
            return True

    requests = ChangeRequests(
        Follower(),
        PendingChange(clock=_Clock()),
        barrier=lambda _: None,
        situation=lambda: _situation("n1", "n2", "n3"),
        running=_list,
        probe_identity=_nobody,
        removed=lambda: removed[0] if removed else None,
    )

    async def run() -> str:
        asked = asyncio.ensure_future(requests.ask(document, "root"))
        await asyncio.sleep(0)
        removed.append(_node("n3"))
        requests.end()
        return str((await asked)["state"])

    assert asyncio.run(run()) == state


@pytest.mark.parametrize(
    ("host", "state"), [("nosuchhost.invalid", "refused"), ("host2", "unknown")]
)
def test_move_to_an_unresolvable_host_is_refused(
    host: str, state: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A move to a mistyped host would make the member unreachable after the next restart."""

    def look_up(name: str, port: int, **_: object) -> list[object]:
        if name == "host2":
            return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("10.0.0.2", port))]
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    requests = _requests_without_leader()
    answer = asyncio.run(
        requests.ask({"action": "move", "name": "n2", "address": f"{host}:7000"}, "root")
    )
    assert answer["state"] == state
    unresolved = f"{host} has no address: Name or service not known"
    assert (answer["reason"] == unresolved) == (state == "refused")


def test_a_member_moves_to_loopback_only_once_it_runs_there() -> None:
    """A leader on a wildcard address can reach itself at 127.0.0.1, but no other machine can."""
    move = Change(action=Action.MOVE, name="n1", address="127.0.0.1:7000")
    answer = evaluate_change(move, _situation("n1", "n2", "n3")).answer
    assert answer.state is ChangeState.REFUSED
    assert "only its own machine reaches" in answer.reason
    says = replace(_candidate("n1")["candidates"][_node("n1")], address=move.address)
    first = _proposed(move, _situation("n1", "n2", "n3", relocated={says.node: says}))
    second = _proposed(
        replace(move, name="n2", address="127.0.0.1:7010"), _situation(members=first)
    )
    assert [one.address for one in second.members][:2] == ["127.0.0.1:7000", "127.0.0.1:7010"]


def _requests_without_leader() -> ChangeRequests:
    class Alone:
        is_leader = False
        leader = None

        def send_app(self, peer: str, payload: bytes, /) -> bool:
            return False

    return ChangeRequests(
        Alone(),
        PendingChange(clock=_Clock()),
        barrier=lambda _: None,
        situation=lambda: _situation("n1", "n2", "n3"),
        running=_list,
        probe_identity=_nobody,
        removed=lambda: None,
    )


def test_marked_removal_continues_without_its_client() -> None:
    """The next leader continues the removal without the client, and `add` can cancel it."""
    clock = _Clock()
    changes = PendingChange(clock=clock)
    marked = _situation("n1", "n2", "n3", leaving="n3", census=_census("n3"))
    step = changes.next_step(marked)
    assert isinstance(step, ProposeList)
    assert step.members == _list("n1", "n2")
    answer = changes.ask(_add("n4"), marked)
    assert "remove n3; `sos member add n3=10.0.0.3:7000` cancels it" in answer.reason
    assert changes.ask(_add("n3"), marked).state is ChangeState.WORKING
    step = changes.next_step(marked)
    assert isinstance(step, ProposeList)
    assert step.members == _list("n1", "n2", "n3")


@pytest.mark.parametrize("change", [_remove("n3"), _replace("n3", "n4")], ids=str)
def test_no_removal_begins_after_its_command_was_interrupted(change: Change) -> None:
    """P16: the member stays even if the awaited condition arrives seconds after Ctrl-C."""
    clock = _Clock()
    changes = PendingChange(clock=clock)
    ready = _situation("n1", "n2", "n3", "n4")
    assert (
        changes.ask(change, replace(ready, removal_check=RemovalCheckState(is_due=True))).state
        is ChangeState.WORKING
    )

    clock.now = 3.0

    assert changes.next_step(ready) is None
    changes.ask(change, ready)
    assert isinstance(changes.next_step(ready), ProposeList)


def test_awaited_removal_cannot_be_cancelled() -> None:
    """While one client waits for the removal, a cancellation by another is refused."""
    clock = _Clock()
    changes = PendingChange(clock=clock)
    marked = _situation("n1", "n2", "n3", leaving="n3")
    assert changes.ask(_remove("n3"), marked).state is ChangeState.WORKING
    assert changes.ask(_add("n3"), marked).state is ChangeState.REFUSED
    clock.now = 3.0
    assert changes.ask(_add("n3"), marked).state is ChangeState.WORKING


def test_list_adopts_the_ports_that_a_member_announces() -> None:
    """After a move, blobs and requests must reach the member where it listens."""
    member = _member("n2")
    says = JoinCandidate(
        node=_node("n2"),
        address=member.address,
        blob_address="10.0.0.2:7777",
        s3_address=member.s3_address,
        requests_promotion=False,
        version="1",
    )
    situation = _situation("n1", "n2", "n3", relocated={_node("n2"): says})
    step = PendingChange(clock=_Clock()).next_step(situation)
    assert isinstance(step, ProposeList)
    assert step.members == situation.members.with_member(
        replace(member, blob_address="10.0.0.2:7777")
    )


def test_member_at_an_unlisted_address_causes_a_warning() -> None:
    """The member is connected because it dials out, but two such members could not find each
    other.
    """
    says = replace(_candidate("n2")["candidates"][_node("n2")], address="10.0.9.2:7000")
    here = _candidate("n3")["candidates"][_node("n3")]
    situation = _situation("n1", "n2", "n3", relocated={_node("n2"): says, _node("n3"): here})
    (warning,) = misplaced(situation)
    assert warning == (
        "n2 runs at 10.0.9.2:7000, and the others look for it at 10.0.0.2:7000: `sos member move "
        "n2 10.0.9.2:7000`, "
        "or start it with --listen 10.0.0.2:7000"
    )


def test_only_member_at_a_new_address_causes_no_warning() -> None:
    says = replace(_candidate("n1")["candidates"][_node("n1")], address="10.0.9.1:7000")
    assert misplaced(_situation("n1", relocated={_node("n1"): says})) == []


def test_move_to_loopback_is_never_advised() -> None:
    """A node listens on loopback if it was started without its --seeds."""
    says = replace(_candidate("n2")["candidates"][_node("n2")], address="127.0.0.1:9300")
    (warning,) = misplaced(_situation("n1", "n2", "n3", relocated={_node("n2"): says}))
    assert warning.endswith("at 10.0.0.2:7000: start it with --listen 10.0.0.2:7000")


def test_advice_for_a_relocated_leaving_member_works() -> None:
    """`sos member move` alone would be refused while the member is marked as leaving."""
    says = replace(_candidate("n3")["candidates"][_node("n3")], address="10.0.9.3:7000")
    situation = _situation("n1", "n2", "n3", leaving="n3", relocated={_node("n3"): says})
    (warning,) = misplaced(situation)
    refusal = evaluate_change(replace(_add("n3"), address=says.address), situation).answer.reason
    advice = "`sos member add n3=10.0.0.3:7000`, then `sos member move n3 10.0.9.3:7000`"
    assert advice in warning
    assert advice in refusal

    changes = PendingChange(clock=_Clock())
    for change in (_add("n3"), Change(action=Action.MOVE, name="n3", address=says.address)):
        assert changes.ask(change, situation).state is ChangeState.WORKING
        step = changes.next_step(situation)
        assert isinstance(step, ProposeList)
        situation = replace(situation, members=step.members)
    assert misplaced(situation) == []


def test_only_member_updates_its_own_address() -> None:
    """In a larger cluster, `sos member move` is the authority. This also holds during a change."""
    member = _member("n1")
    says = replace(_candidate("n1")["candidates"][_node("n1")], address="10.0.9.1:7000")
    situation = _situation("n1", relocated={_node("n1"): says})
    changes = PendingChange(clock=_Clock())
    assert changes.ask(_add("n2"), situation).state is ChangeState.WORKING
    step = changes.next_step(situation)
    assert isinstance(step, ProposeList)
    assert step.members.members == (replace(member, address="10.0.9.1:7000"),)
    group = _situation("n1", "n2", relocated={_node("n1"): says})
    assert PendingChange(clock=_Clock()).next_step(group) is None


# --- Blobs of a leaving member --------------------------------------------------------------------
@pytest.mark.parametrize("count", [1, 2, 3, 4, 5])
def test_gateways_and_apply_use_the_same_write_quorum(count: int) -> None:
    """Gateways and apply must use the same quorum, or every write would be retried."""
    names = [f"n{number + 1}" for number in range(count)]
    for leaving in ("", *(names if count > 1 else ())):
        rows = _list(*names, leaving=leaving).members
        listed = tuple(
            model.Member(
                node=NodeId(row.node),
                address=row.address,
                blob_address=row.blob_address,
                s3_address=row.s3_address,
                leaving=row.leaving,
            )
            for row in rows
        )
        assert write_quorum(rows, None) == write_quorum(listed, None)
