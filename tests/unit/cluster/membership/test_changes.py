"""Member changes by command: what is asked, what the leader does next, what is told (protocols.md 3; P12, P16)."""

from __future__ import annotations

import asyncio
import socket
from dataclasses import replace
from typing import Any, cast

import pytest

from sos.catalog.rules.blob import write_quorum
from sos.catalog.schema import model
from sos.catalog.schema.model import BlobId, NodeId, Removal
from sos.catalog.schema.results import OwedBlob
from sos.cluster.membership.addresses import misplaced, moved
from sos.cluster.membership.change_types import Action, BadChange, Change, ChangeState, parse_change
from sos.cluster.membership.decommission import holds_all_before
from sos.cluster.membership.join_candidates import Newcomer
from sos.cluster.membership.pending_change import Changes
from sos.cluster.membership.promotion import Absent, HandOver, Look, ProposeList, Situation, Wait
from sos.cluster.membership.requests import ChangeRequests
from sos.cluster.membership.rules import judge
from sos.raft.members import Member, MemberList


def _node(name: str) -> NodeId:
    return NodeId(f"{name}@{name.encode().hex():0>16}")


def _member(name: str, *, leaving: bool = False) -> Member:
    number = int(name[1:])
    return Member(
        node=_node(name),
        address=f"10.0.0.{number}:7000",
        blob_address=f"10.0.0.{number}:7001",
        s3_address=f"10.0.0.{number}:9000",
        leaving=leaving,
    )


def _list(*names: str, leaving: str = "") -> MemberList:
    return MemberList(members=tuple(_member(name, leaving=name == leaving) for name in names))


def _situation(*names: str, leader: str = "n1", leaving: str = "", **more: Any) -> Situation:
    nodes = frozenset(map(_node, names))
    given: dict[str, Any] = {
        "leader": _node(leader),
        "members": _list(*names, leaving=leaving),
        "may_change": True,
        "commit_index": 100,
        "connected": nodes,
        "in_sync": nodes,
    }
    return Situation(**given | more)


def _away(name: str, held: int | None, *, for_s: float = 0.0, **more: Any) -> Situation:
    """``name`` of n1, n2 and n3 is away, with so many blobs that only it has; None: not counted yet."""
    others = frozenset(map(_node, ("n1", "n2", "n3"))) - {_node(name)}
    given: dict[str, Any] = {
        "connected": others,
        "in_sync": others,
        "unreachable_s": {_node(name): for_s},
        "held_alone": {} if held is None else {_node(name): held},
    }
    return _situation("n1", "n2", "n3", **given | more)


def test_a_command_that_gives_up_says_that_writes_have_stopped() -> None:
    """Three members wrote on with one low disk; four with two do not."""
    names, low = ("n1", "n2", "n3", "n4"), frozenset(map(_node, ("n2", "n4")))
    situation = _situation(*names, in_sync=frozenset(), blobs_owed={_node("n4"): 1}, disk_low=low)

    answer = judge(_add("n4"), situation).answer

    assert answer.needs_person
    assert "writes are refused" in answer.step
    assert "`sos member remove n4`" in answer.step
    alone = judge(_add("n4"), replace(situation, disk_low=low - {_node("n2")})).answer
    assert alone.needs_person
    assert "writes are refused" not in alone.step


def _newcomer(name: str, *, asks: bool = False) -> dict[str, Any]:
    """A newcomer that has all of the log and is fed."""
    member = _member(name)
    newcomer = Newcomer(
        node=_node(name),
        address=member.address,
        blob_address=member.blob_address,
        s3_address=member.s3_address,
        asks=asks,
        version="1",
    )
    connected = frozenset(map(_node, ("n1", "n2", "n3", name)))
    return {
        "newcomers": {newcomer.node: newcomer},
        "learners": frozenset({newcomer.node}),
        "match_index": {newcomer.node: 100},
        "connected": connected,
        "in_sync": connected,
    }


def _add(name: str) -> Change:
    return Change(action=Action.ADD, name=name, address=_member(name).address)


def _remove(name: str, *, lost: int = 0) -> Change:
    return Change(action=Action.REMOVE, name=name, lost=lost)


def _replace(old: str, new: str, *, lost: int = 0) -> Change:
    return Change(action=Action.REPLACE, name=old, new=new, address=_member(new).address, lost=lost)


async def _nobody(_: object) -> None:
    """Takes no connection."""


def _proposed(change: Change, situation: Situation) -> MemberList:
    step = judge(change, situation).step
    assert isinstance(step, ProposeList), step
    return step.members


# --- what is asked --------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("document", "told"),
    [
        ({"action": "drop", "name": "n1"}, "add, remove, replace or move"),
        ({"action": "remove", "name": "N 1"}, "no node name"),
        ({"action": "add", "name": "n4"}, "expected HOST:PORT"),
        ({"action": "add", "name": "n4", "address": "h:99999"}, "expected HOST:PORT"),
        ({"action": "move", "name": "n4", "address": "h:40000"}, "outside 32768-60999"),
        ({"action": "move", "name": "n4", "address": "n4=h:7000"}, "expected HOST:PORT"),
        ({"action": "move", "name": "n4", "address": "0.0.0.0:7000"}, "the host that they reach"),
        ({"action": "replace", "name": "n1", "new": "n1", "address": "h:1"}, "cannot replace itself"),
        ({"action": "remove", "name": 7}, "are texts"),
        ({"action": "remove", "name": "n1", "lost": "all"}, "a number of blobs"),
        ({"action": "remove", "name": "n1", "lost": -1}, "a number of blobs"),
        ({"action": "remove", "name": "n1", "lost": 1 << 64}, "a number of blobs"),
        (["remove"], "add, remove, replace or move"),
    ],
)  # fmt: skip
def test_nonsense_is_refused_with_a_line(document: object, told: str) -> None:
    """Bad input is one line that says what is wrong, nothing is asked of anybody."""
    with pytest.raises(BadChange, match=told):
        parse_change(document)


# --- add ------------------------------------------------------------------------------------------
def test_a_newcomer_is_fed_and_then_added() -> None:
    """Decision 40: it has the log but for moments before it votes."""
    ready = _situation("n1", "n2", "n3", **_newcomer("n4"))
    assert _proposed(_add("n4"), ready) == _list("n1", "n2", "n3", "n4")
    behind = replace(ready, match_index={_node("n4"): 35})
    assert isinstance(judge(_add("n4"), behind).step, Wait)
    unfed = replace(ready, learners=frozenset())
    assert isinstance(judge(_add("n4"), unfed).step, Wait)
    busy = replace(ready, may_change=False)
    assert isinstance(judge(_add("n4"), busy).step, Wait)


def test_the_next_entry_is_not_told_as_done() -> None:
    """It is not even proposed when the line is printed, and after Ctrl-C it may never be."""
    three = _situation("n1", "n2", "n3")
    marked = _situation("n1", "n2", "n3", leaving="n3", whole=_list("n1", "n2").nodes)
    cases = {
        "n3 is to be marked as leaving": (_remove("n3"), three),
        "n3 is to be removed": (_remove("n3"), marked),
        "n3 is to stay: its mark as leaving is to be taken back": (_add("n3"), marked),
        "n4 is to become a member": (_add("n4"), replace(three, **_newcomer("n4"))),
        "n3 is to move to h:7000": (Change(action=Action.MOVE, name="n3", address="h:7000"), three),
    }
    for told, (change, situation) in cases.items():
        verdict = judge(change, situation)
        assert isinstance(verdict.step, ProposeList)
        assert verdict.answer.step == told


def test_an_added_member_is_done_when_it_is_in_sync() -> None:
    """The command ends when the member counts; repeating it says so."""
    situation = _situation("n1", "n2", "n3")
    assert judge(_add("n3"), situation).answer.state is ChangeState.DONE
    lagging = replace(
        situation, in_sync=frozenset(), blobs_owed={_node("n3"): 7}, eta_s={_node("n3"): 2.0}
    )
    answer = judge(_add("n3"), lagging).answer
    assert (answer.state, answer.progress, answer.eta_s) == (
        ChangeState.WORKING,
        {"blobs owed": 7},
        2.0,
    )


def test_who_does_not_come_is_told_why() -> None:
    """Unreachable is waited for, another cluster or key is refused; nothing changes."""
    situation = _situation("n1", "n2", "n3")
    absent = Absent(address=_member("n4").address, why="not reachable: refused", is_hopeless=False)
    assert judge(_add("n4"), situation).answer.step == "waiting for n4 at 10.0.0.4:7000 to connect"
    answer = judge(_add("n4"), replace(situation, absent={"n4": absent})).answer
    assert answer.state is ChangeState.WORKING
    assert "not reachable" in answer.step
    other = replace(absent, why="it belongs to another cluster", is_hopeless=True)
    verdict = judge(_add("n4"), replace(situation, absent={"n4": other}))
    assert verdict.answer.state is ChangeState.REFUSED
    assert verdict.step is None


@pytest.mark.parametrize(
    ("change", "told"),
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
def test_what_cannot_be_is_refused(change: Change, told: str) -> None:
    """One line, nothing changed."""
    verdict = judge(change, _situation("n1", "n2", "n3"))
    assert verdict.answer.state is ChangeState.REFUSED
    assert told in verdict.answer.reason
    assert verdict.step is None


# --- remove ---------------------------------------------------------------------------------------
def test_a_removal_marks_waits_and_removes() -> None:
    """protocols.md 3.6: not before a majority of the rest holds every blob that was there at the mark."""
    assert _proposed(_remove("n3"), _situation("n1", "n2", "n3")) == _list(
        "n1", "n2", "n3", leaving="n3"
    )
    marked = _situation("n1", "n2", "n3", leaving="n3")
    verdict = judge(_remove("n3"), marked)
    assert isinstance(verdict.step, Wait)
    half = replace(marked, whole=frozenset({_node("n1"), _node("n3")}))
    assert isinstance(judge(_remove("n3"), half).step, Wait)
    whole = replace(marked, whole=frozenset({_node("n1"), _node("n2")}))
    assert _proposed(_remove("n3"), whole) == _list("n1", "n2")
    gone = _situation("n1", "n2", removals=(Removal(node=_node("n3"), leaving=True),))
    answer = judge(_remove("n3"), gone).answer
    assert answer.state is ChangeState.DONE
    assert "if either fails, nothing is read or written" in answer.reason


def test_nobody_leaves_uncompared_while_others_lack_something() -> None:
    """protocols.md 3.6: it may hold the only good copy of what the catalog takes for lost."""
    nodes = dict.fromkeys(map(_node, ("n1", "n2")), 1)
    situation = _situation("n1", "n2", "n3", blobs_owed=nodes)
    verdict = judge(_remove("n3"), situation)
    assert isinstance(verdict.step, Wait)
    assert "n3 is compared first" in verdict.answer.step
    compared = replace(situation, blobs_owed=nodes | {_node("n3"): 1})
    assert isinstance(judge(_remove("n3"), compared).step, ProposeList)
    gone = replace(situation, connected=frozenset(nodes), held_alone={_node("n3"): 0})
    assert isinstance(judge(_remove("n3"), gone).step, ProposeList)


def test_nobody_leaves_a_last_member_that_cannot_read_its_copies() -> None:
    """Decision 104: they may be sound, but nobody knows."""
    reading = _situation("n1", "n2", look=Look(read_mib=7, eta_s=3.0))
    answer = judge(_remove("n2"), reading).answer
    assert (answer.progress, answer.eta_s) == ({"MiB read": 7}, 3.0)

    verdict = judge(_remove("n2"), replace(reading, look=Look(trouble="no memory")))

    assert (verdict.answer.state, verdict.step) == (ChangeState.REFUSED, None)
    assert "n1 could not read all its copies" in verdict.answer.reason
    assert "no memory" in verdict.answer.reason


def test_a_last_member_that_has_no_room_for_its_repairs_is_named() -> None:
    """P16: they wait for a person."""
    look, low = Look(read_mib=7, unrepaired=3), frozenset({_node("n1")})

    verdict = judge(_remove("n2"), _situation("n1", "n2", look=look, disk_low=low))

    assert isinstance(verdict.step, Wait)
    assert verdict.answer.step.endswith("before n2 leaves, but the disk of n1 is nearly full")
    assert verdict.answer.progress == {"bad copies": 3}


def test_the_last_look_is_also_for_who_is_away_and_for_who_became_the_last_one() -> None:
    """Decision 104: a member that only reboots has its copies still; and a third one may go after the mark."""
    due, whole = Look(is_due=True), frozenset({_node("n1")})
    for situation, staying in (
        (_away("n3", 0, look=due), {"n1", "n2"}),
        (_situation("n1", "n3", leaving="n3", whole=whole, look=due), {"n1"}),
    ):
        step = judge(_remove("n3"), situation).step
        assert isinstance(step, Wait)
        assert step.looks_at == {*map(_node, staying)}


def test_a_new_leader_lets_nobody_leave_before_it_has_compared() -> None:
    """protocols.md 3.6: that nobody is known to lack something does not say that nobody does."""
    situation = _situation("n1", "n2", "n3", in_sync=frozenset())
    assert "n3 is compared first" in judge(_remove("n3"), situation).answer.step
    for name in ("n1", "n3"):
        compared = replace(situation, blobs_owed={_node(name): 0})
        assert isinstance(judge(_remove("n3"), compared).step, ProposeList)


def test_a_replacement_that_fails_does_not_hold_up_who_is_leaving() -> None:
    """Of four with one leaving, every blob needs the three others."""
    old = frozenset(map(_node, ("n1", "n2", "n3")))
    situation = _situation(
        "n1", "n2", "n3", "n4", leaving="n3", connected=old, in_sync=old, whole=old
    )
    assert _proposed(_replace("n3", "n4"), situation) == _list("n1", "n2", "n4")


def test_who_alone_has_blobs_is_not_removed_for_a_restart() -> None:
    """protocols.md 3.6: it comes back with them; the mark is not made, and who waits is told what to do."""
    for unknown in (_away("n3", None), _away("n3", 24)):
        verdict = judge(_remove("n3"), unknown)
        assert verdict.answer.state is ChangeState.WORKING
        assert isinstance(verdict.step, Wait)
    verdict = judge(_remove("n3"), _away("n3", 24, for_s=11.0))
    assert verdict.answer.state is ChangeState.REFUSED
    assert not isinstance(verdict.step, ProposeList)
    assert verdict.answer.reason == (
        "24 blobs are only on n3, which cannot be reached: start it; if the disk of n3 is lost for good, repeat this "
        "with `--lost 24`"
    )
    # What cannot be counted for long holds up nobody: the mark alone gives up nothing.
    assert isinstance(judge(_remove("n3"), _away("n3", None, for_s=11.0)).step, ProposeList)


def test_who_is_away_while_it_leaves_takes_nothing_along() -> None:
    """protocols.md 3.6: the removal waits for it, or for a person who names how much is lost."""
    marked = _list("n1", "n2", "n3", leaving="n3")
    away = _away("n3", 24, for_s=30.0, members=marked)
    assert isinstance(judge(_remove("n3"), away).step, Wait)
    assert isinstance(judge(_remove("n3", lost=23), away).step, Wait)
    assert _proposed(_remove("n3", lost=24), away) == _list("n1", "n2")
    long = replace(away, unreachable_s={_node("n3"): 61.0})
    assert judge(_remove("n3"), long).answer.state is ChangeState.REFUSED
    # Counted a moment ago.
    back = replace(away, connected=frozenset(map(_node, ("n1", "n2", "n3"))))
    assert isinstance(judge(_remove("n3", lost=24), back).step, Wait)


def test_a_removal_that_waits_for_its_member_stays_the_one_change() -> None:
    """Nobody else begins one meanwhile; the same with a word on what is lost goes on, at once."""
    changes = Changes(clock=_Clock())
    away = _away("n3", 24, for_s=61.0, members=_list("n1", "n2", "n3", leaving="n3"))
    assert changes.ask(_remove("n3"), away).state is ChangeState.REFUSED
    assert "takes it back" in changes.ask(_remove("n2"), away).reason
    assert isinstance(changes.next_step(away), Wait)
    assert changes.ask(_remove("n3", lost=24), away).state is ChangeState.WORKING
    assert isinstance(changes.next_step(away), ProposeList)


def test_who_came_back_under_another_incarnation_may_have_kept_its_blobs() -> None:
    """Marked as leaving it is not let in by itself, and its old incarnation never comes."""
    newcomer = replace(_newcomer("n3")["newcomers"][_node("n3")], node=NodeId(f"n3@{7:016x}"))
    marked = _list("n1", "n2", "n3", leaving="n3")
    away = _away("n3", 5, for_s=61.0, members=marked, newcomers={newcomer.node: newcomer})
    assert "`sos member add n3=10.0.0.3:7000`" in judge(_remove("n3"), away).answer.reason


def test_an_added_member_says_what_nobody_could_give_it() -> None:
    """It is in sync without the blobs that are damaged on all members; whoever waited is told."""
    answer = judge(_add("n3"), _situation("n1", "n2", "n3", blobs_lost={_node("n3"): 2})).answer
    assert answer.state is ChangeState.DONE
    assert "2 blobs that no member has a good copy of: `sos scrub` lists them" in answer.reason


def test_a_member_is_added_although_another_one_is_away_for_good() -> None:
    """Blobs that only that one has would keep the command for ever; a restart it waits for."""
    owed = {"unreachable_blobs": 24, "blobs_owed": {_node("n3"): 24}, "in_sync": frozenset()}
    gone = _away("n2", 24, for_s=61.0, **owed)
    answer = judge(_add("n3"), gone).answer
    assert answer.state is ChangeState.DONE
    assert answer.reason.endswith("it lacks 24 blobs until n2 can be reached")
    restarts = judge(_add("n3"), replace(gone, unreachable_s={_node("n2"): 30.0})).answer
    assert (restarts.state, restarts.step) == (ChangeState.WORKING, answer.reason)
    behind = replace(gone, blobs_owed={_node("n3"): 25})
    assert judge(_add("n3"), behind).answer.state is ChangeState.WORKING


@pytest.mark.parametrize("was_leaving", [False, True])
def test_an_earlier_removal_of_the_name_does_not_end_this_one(was_leaving: bool) -> None:
    """It was "done" before its entry was committed, and of one that had once healed: "it comes back by itself"."""
    earlier = (Removal(node=NodeId(f"n3@{1:016x}"), leaving=was_leaving),)
    between = _situation("n1", "n2", removals=earlier, may_change=False)
    assert judge(_remove("n3"), between).answer.state is ChangeState.WORKING


def test_who_was_just_removed_is_not_unknown() -> None:
    """The new list is in force a moment before it is applied: whoever asks then is not told of a mistake."""
    changes = Changes(clock=_Clock())
    assert changes.ask(_remove("n3"), _situation("n1", "n2", "n3")).state is ChangeState.WORKING
    between = _situation("n1", "n2", may_change=False)
    assert changes.ask(_remove("n3"), between).state is ChangeState.WORKING
    applied = _situation("n1", "n2", removals=(Removal(node=_node("n3"), leaving=True),))
    assert changes.ask(_remove("n3"), applied).state is ChangeState.DONE


def test_who_comes_back_by_itself_is_removed_after_that() -> None:
    """It lost its disk, and is between its two list entries: "already" would be undone within moments."""
    lost = (Removal(node=NodeId(f"n3@{1:016x}"), leaving=False),)
    between = _situation("n1", "n2", removals=lost, **_newcomer("n3"))
    for change in (_remove("n3"), _replace("n3", "n2")):
        verdict = judge(change, between)
        assert verdict.answer.state is ChangeState.WORKING
        assert "removed after that" in verdict.answer.step
    away = judge(_remove("n3"), _situation("n1", "n2", removals=lost)).answer
    assert away.state is ChangeState.DONE
    assert "started again it comes back" in away.reason


def test_a_member_that_is_gone_leaves_once_the_new_one_votes() -> None:
    """Four members need three: while n4 copies for hours, one more failure would stop the cluster."""
    here = frozenset(map(_node, ("n1", "n2", "n4")))
    whole = frozenset(map(_node, ("n1", "n2")))
    now: dict[str, Any] = {"connected": here, "in_sync": whole, "whole": whole}
    situation = _situation("n1", "n2", "n3", "n4", unreachable_s={_node("n3"): 61.0}, **now)
    change = _replace("n3", "n4")

    marked = _proposed(change, situation)
    assert [member.name for member in marked.members if member.leaving] == ["n3"]
    assert _proposed(change, replace(situation, members=marked)) == _list("n1", "n2", "n4")
    restarting = replace(situation, unreachable_s={_node("n3"): 10.0})
    assert judge(change, restarting).step is None
    holds_some = replace(situation, held_alone={_node("n3"): 16})
    verdict = judge(change, holds_some)
    assert (verdict.answer.state, type(verdict.step)) == (ChangeState.REFUSED, Wait)
    given_up = _proposed(
        _replace("n3", "n4", lost=16), replace(restarting, held_alone={_node("n3"): 16})
    )
    assert given_up == marked
    copying = judge(
        change,
        _situation("n1", "n2", "n4", removals=(Removal(node=_node("n3"), leaving=True),), **now),
    )
    assert copying.answer.state is ChangeState.WORKING


def test_nobody_leaves_while_another_one_heals() -> None:
    """P12: of three with one wiped, the list in force names two; without the second a write would lie on one disk."""
    lost = (Removal(node=NodeId(f"n2@{1:016x}"), leaving=False),)
    healing = _situation("n1", "n3", removals=lost, **_newcomer("n2"))

    verdict = judge(_remove("n3"), healing)
    assert verdict.answer.state is ChangeState.WORKING
    assert "n2 lost its disk" in verdict.answer.step
    assert isinstance(verdict.step, Wait)

    healed = _situation("n1", "n2", "n3", removals=lost)
    assert isinstance(judge(_remove("n3"), healed).step, ProposeList)


def test_who_leaves_does_not_wait_for_its_own_healing() -> None:
    """It had lost a disk before, and loses this one while it is marked: it is never let in, and was waited for."""
    lost = (Removal(node=NodeId(f"n3@{1:016x}"), leaving=False),)
    again = replace(_newcomer("n3")["newcomers"][_node("n3")], node=NodeId(f"n3@{7:016x}"))
    rest = frozenset(map(_node, ("n1", "n2")))
    marked = _list("n1", "n2", "n3", leaving="n3")
    situation = _away(
        "n3", 0, members=marked, removals=lost, newcomers={again.node: again}, whole=rest
    )

    assert _proposed(_remove("n3"), situation) == _list("n1", "n2")


@pytest.mark.parametrize("owed", [{}, {_node("n4"): 0}, {_node("n4"): 6}])
@pytest.mark.parametrize("change", [_add("n4"), _replace("n3", "n4")])
def test_a_change_that_waits_for_room_on_the_new_member_says_so(
    change: Change, owed: dict[NodeId, int]
) -> None:
    """P16: it gets nothing meanwhile, and only a person can make room."""
    old, new = frozenset(map(_node, ("n1", "n2", "n3"))), frozenset({_node("n4")})
    copying = _situation("n1", "n2", "n3", "n4", in_sync=old, blobs_owed=owed)

    low = judge(change, replace(copying, disk_low=new)).answer
    full = judge(change, replace(copying, disk_low=new, disk_full=new)).answer

    assert low.step.endswith(", but the disk of n4 is nearly full")
    assert full.step.endswith(", but the disk of n4 is full")
    assert "disk" not in judge(change, replace(copying, disk_low=old)).answer.step


def test_who_heals_is_let_in_however_full_its_disk_is() -> None:
    """Removals wait for that, and the cluster is then as it was before."""
    lost = (Removal(node=NodeId(f"n4@{1:016x}"), leaving=False),)
    low = frozenset(map(_node, ("n1", "n4")))
    situation = _situation("n1", "n2", "n3", disk_low=low, **_newcomer("n4"))
    assert isinstance(judge(_add("n4"), situation).step, Wait)
    assert isinstance(judge(_add("n4"), replace(situation, removals=lost)).step, ProposeList)


def test_the_second_member_answers_at_its_blob_port_whatever_its_name() -> None:
    """After `sos recover` a new machine may have the name of a lost one; with it no blob would find two holders."""
    lost = (Removal(node=NodeId(f"n4@{1:016x}"), leaving=False),)
    situation = _situation("n1", removals=lost, **_newcomer("n4"))
    assert isinstance(judge(_add("n4"), situation).step, ProposeList)
    unreached = dict.fromkeys(situation.newcomers, "no answer")
    assert isinstance(judge(_add("n4"), replace(situation, unreached=unreached)).step, Wait)


def test_the_second_member_has_room_whatever_its_name() -> None:
    """After `sos recover` lost writes may fill its disk: let in, it would stop all writes, and could not be emptied."""
    lost = (Removal(node=NodeId(f"n4@{1:016x}"), leaving=False),)
    low = frozenset({_node("n4")})
    situation = _situation("n1", removals=lost, disk_low=low, **_newcomer("n4"))
    step = judge(_add("n4"), situation).step
    assert isinstance(step, Wait)
    assert "the disk of n4 is nearly full" in step.reason


def test_a_leader_hands_over_before_it_is_removed() -> None:
    """protocols.md 3.5: the library's leader counts itself always."""
    match = {_node("n1"): 5, _node("n2"): 99}
    situation = _situation("n1", "n2", "n3", leader="n3", match_index=match)
    assert isinstance(judge(_remove("n3"), situation).step, HandOver)
    marked = replace(situation, members=_list("n1", "n2", "n3", leaving="n3"))
    assert isinstance(judge(_remove("n3"), marked).step, HandOver)
    # Writes would wait for as long as nobody else has the log.
    behind = replace(situation, commit_index=5000)
    assert isinstance(judge(_remove("n3"), behind).step, Wait)


def test_a_removal_leaves_a_working_majority() -> None:
    """What would leave none is refused with the names; one that is marked waits for them."""
    away = frozenset({_node("n1"), _node("n3")})
    verdict = judge(_remove("n3"), _situation("n1", "n2", "n3", connected=away))
    assert verdict.answer.state is ChangeState.REFUSED
    assert "n2 cannot be reached" in verdict.answer.reason
    marked = _situation("n1", "n2", "n3", connected=away, leaving="n3")
    verdict = judge(_remove("n3"), marked)
    assert (verdict.answer.state, verdict.step) == (ChangeState.WORKING, None)
    unreachable = _away("n3", 0)
    assert isinstance(judge(_remove("n3"), unreachable).step, ProposeList)
    assert judge(_remove("n1"), _situation("n1")).answer.state is ChangeState.REFUSED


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
def test_a_removal_does_not_put_the_time_forward(hours: tuple[int, ...], goes: bool) -> None:
    """What expires is gone for good. It is the last of these clocks that is to go."""
    clocks = {f"n{number}": one * 3_600_000 for number, one in enumerate(hours, 1)}
    *_, last = clocks
    situation = _situation(*clocks, clocks_ms={_node(name): ms for name, ms in clocks.items()})
    marked = replace(situation, members=_list(*clocks, leaving=last), whole=situation.connected)

    assert (judge(_remove(last), situation).answer.state is ChangeState.WORKING) is goes
    assert isinstance(judge(_remove(last), marked).step, ProposeList) is goes


def test_a_refusal_names_the_clocks_that_differ() -> None:
    """n4 came for n3, which is dead and tells no time, and it is the clock of n4 that is wrong."""
    clocks_ms = {_node("n1"): 9_000_000, _node("n2"): 9_000_000, _node("n4"): 1}
    situation = _situation(
        "n1", "n2", "n3", "n4", connected=frozenset(clocks_ms), clocks_ms=clocks_ms
    )

    reason = judge(_remove("n3"), situation).answer.reason

    assert "of n1, n2 is more than 15 minutes ahead of that of n4: without n3," in reason


# --- replace and move -----------------------------------------------------------------------------
def test_replace_adds_before_it_removes() -> None:
    """One request, in the order that never leaves fewer copies."""
    change = _replace("n3", "n4")
    first = _situation("n1", "n2", "n3", **_newcomer("n4"))
    assert _proposed(change, first) == _list("n1", "n2", "n3", "n4")
    second = _situation("n1", "n2", "n3", "n4")
    assert _proposed(change, second) == _list("n1", "n2", "n3", "n4", leaving="n3")
    unready = replace(second, in_sync=frozenset())
    assert judge(change, unready).step is None
    over = _situation("n1", "n2", "n4", removals=(Removal(node=_node("n3"), leaving=True),))
    assert judge(change, over).answer.state is ChangeState.DONE


def test_a_wrong_address_removes_nobody() -> None:
    """The old one is gone for long and the new one votes: it was removed first, and the slip was told after that."""
    here = frozenset(map(_node, ("n1", "n2", "n4")))
    now: dict[str, Any] = {"connected": here, "unreachable_s": {_node("n3"): 61.0}}
    change = replace(_replace("n3", "n4"), address="10.0.0.44:7000")

    verdict = judge(change, _situation("n1", "n2", "n3", "n4", **now))

    assert (verdict.answer.state, verdict.step) == (ChangeState.REFUSED, None)


def test_who_is_between_its_two_entries_can_be_replaced() -> None:
    """It lost its disk, and died again: it is in no list, and is no unknown member."""
    lost = (Removal(node=_node("n3"), leaving=False),)
    between = _situation("n1", "n2", removals=lost, **_newcomer("n4"))
    assert _proposed(_replace("n3", "n4"), between) == _list("n1", "n2", "n4")
    answer = judge(_replace("n3", "n4"), _situation("n1", "n2", "n4", removals=lost)).answer
    assert answer.state is ChangeState.DONE
    assert "n3 lost its disk, and started again it comes back" in answer.reason


def test_who_is_between_its_two_entries_is_where_it_says() -> None:
    """The move that lets an empty node take a member's place ends after the first of them, and with "unknown member"."""
    lost = (Removal(node=_node("n3"), leaving=False),)
    there = Change(action=Action.MOVE, name="n3", address=_member("n3").address)
    healing = _situation("n1", "n2", removals=lost, newcomers=_newcomer("n3")["newcomers"])
    assert judge(there, healing).answer.state is ChangeState.DONE
    unapplied = replace(healing, removals=(), may_change=False)
    assert judge(there, unapplied).answer.state is ChangeState.WORKING

    for situation in (healing, replace(healing, newcomers={})):
        verdict = judge(replace(there, address="10.0.0.9:7000"), situation)
        assert (verdict.answer.state, verdict.step) == (ChangeState.REFUSED, None)
        assert "lost its disk" in verdict.answer.reason
        assert "start it with --listen 10.0.0.9:7000" in verdict.answer.reason
    taken = judge(replace(there, address=_member("n1").address), healing).answer
    assert "is the address of n1" in taken.reason


def test_an_empty_node_that_runs_is_not_waited_for_or_to_be_started() -> None:
    """Before the first entry the list has the old incarnation, which never connects again."""
    (newcomer,) = _newcomer("n3")["newcomers"].values()
    empty = replace(newcomer, node=NodeId(f"n3@{7:016x}"))
    healing = _away("n3", 0, newcomers={empty.node: empty})

    added = judge(Change(action=Action.ADD, name="n3", address=empty.address), healing)
    moved_there = judge(Change(action=Action.MOVE, name="n3", address=empty.address), healing)

    assert added.answer.step.startswith("n3 came back without its data")
    assert added.step is None
    assert moved_there.answer.state is ChangeState.DONE
    assert "start it" not in moved_there.answer.reason


def test_who_waits_or_was_removed_is_no_unknown_member() -> None:
    """`sos member list` shows the one, and showed the other."""
    gone = (Removal(node=_node("n5"), leaving=True),)
    situation = _situation("n1", "n2", "n3", removals=gone, **_newcomer("n4"))
    move = Change(action=Action.MOVE, name="n4", address="10.0.0.9:7000")
    for change in (move, _remove("n4"), _replace("n4", "n9")):
        answer = judge(change, situation).answer
        assert answer.state is ChangeState.REFUSED
        assert "n4 at 10.0.0.4:7000 only waits to be admitted" in answer.reason
    for change in (replace(move, name="n5"), _replace("n5", "n9")):
        assert "n5 was removed" in judge(change, situation).answer.reason


def test_a_new_machine_at_the_old_address_is_told_its_two_ways() -> None:
    """Two members cannot have one address, also for a moment; that alone helps nobody."""
    change = replace(_replace("n3", "n4"), address=_member("n3").address)
    answer = judge(change, _away("n3", 0, for_s=61.0)).answer
    assert answer.state is ChangeState.REFUSED
    assert "`sos member remove n3` first, then `sos member add n4=10.0.0.3:7000`" in answer.reason
    assert "start the new node as n3 with an empty directory" in answer.reason


def test_a_replacement_says_how_many_members_it_leaves() -> None:
    """A new member that came long ago looks like one that came for this: then it only removes the old one."""
    since = {_node("n1"): 1, _node("n2"): 20, _node("n3"): 30}
    grown = _situation("n1", "n2", "n3", leader="n2", since_index=since)
    answer = judge(_replace("n1", "n3"), grown).answer
    assert answer.step.startswith(
        "n3 is a member; without n1 there will be 2 members: n1 is to be marked"
    )
    gone = (Removal(node=_node("n1"), leaving=True),)
    answer = judge(_replace("n1", "n3"), _situation("n2", "n3", removals=gone)).answer
    assert answer.reason == "n3 at 10.0.0.3:7000 is a member, n1 is none: 2 members"


def test_who_heals_is_not_counted_off_twice_by_its_replacement() -> None:
    """It is in no list: a person who reads of two members stops a change that leaves three."""
    lost = (Removal(node=_node("n3"), leaving=False),)
    healing = _situation("n1", "n2", "n4", removals=lost, newcomers=_newcomer("n3")["newcomers"])
    assert "there will be 3 members" in judge(_replace("n3", "n4"), healing).answer.step


def test_a_replacement_waits_for_a_new_member_that_lost_its_disk() -> None:
    """The old one has just gone, and the new one is between its two entries: nothing is wrong with the command."""
    removals = (
        Removal(node=_node("n3"), leaving=True),
        Removal(node=NodeId(f"n4@{1:016x}"), leaving=False),
    )
    healing = _situation("n1", "n2", removals=removals, **_newcomer("n4"))
    assert _proposed(_replace("n3", "n4"), healing) == _list("n1", "n2", "n4")
    down = judge(_replace("n3", "n4"), _situation("n1", "n2", removals=removals)).answer
    assert (down.needs_person, "waiting for n4" in down.step) == (True, True)
    assert judge(_replace("n9", "n4"), healing).answer.state is ChangeState.REFUSED


def test_a_replacement_is_not_refused_before_a_lost_disk_is_in_the_catalog() -> None:
    """The list without the one that heals, old or new, is in force a moment before the catalog tells why it went."""
    gone = (Removal(node=_node("n3"), leaving=True),)
    for healing, removals in (("n3", ()), ("n4", gone)):
        between = _situation("n1", "n2", removals=removals, may_change=False, **_newcomer(healing))
        assert judge(_replace("n3", "n4"), between).answer.state is ChangeState.WORKING


def test_a_name_that_never_was_is_not_replaced() -> None:
    """A slip of the pen must not read as done while the member that was meant stays."""
    situation = _situation("n1", "n2", "n3", "n4")
    answer = judge(_replace("n33", "n4"), situation).answer
    assert answer.state is ChangeState.REFUSED
    assert "unknown member n33; members are n1, n2, n3, n4" in answer.reason
    gone = (Removal(node=_node("n33"), leaving=True),)
    done = judge(_replace("n33", "n4"), replace(situation, removals=gone)).answer
    assert done.state is ChangeState.DONE


def test_an_old_member_replaces_nobody() -> None:
    """A slip of the pen would only remove one: three members became two. Who came in for it is newer, and goes on."""
    since = {_node("n1"): 1, _node("n2"): 1, _node("n3"): 1, _node("n4"): 90}
    situation = _situation("n1", "n2", "n3", "n4", since_index=since)
    verdict = judge(_replace("n3", "n2"), situation)
    assert (verdict.answer.state, verdict.step) == (ChangeState.REFUSED, None)
    assert "n2 is no new member" in verdict.answer.reason
    assert "`sos member remove n3`" in verdict.answer.reason
    assert isinstance(judge(_replace("n3", "n4"), situation).step, ProposeList)
    marked = replace(situation, members=_list("n1", "n2", "n3", "n4", leaving="n3"))
    assert judge(_replace("n3", "n2"), marked).answer.state is ChangeState.WORKING


def test_an_old_member_does_not_replace_one_that_has_healed() -> None:
    """Healed, n3 is the youngest; only one that made the number even may have come for it."""
    since = {_node("n1"): 1, _node("n2"): 50, _node("n3"): 900, _node("n4"): 800}
    lost = (Removal(node=NodeId(f"n3@{1:016x}"), leaving=False),)
    three = _situation("n1", "n2", "n3", since_index=since, removals=lost)
    four = _situation("n1", "n2", "n3", "n4", since_index=since, removals=lost)
    for situation in (three, four):
        assert judge(_replace("n3", "n2"), situation).answer.state is ChangeState.REFUSED
    assert isinstance(judge(_replace("n3", "n4"), four).step, ProposeList)


def test_a_move_takes_the_other_ports_along() -> None:
    """They are right until the node says itself where they are."""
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
    assert judge(change, after).answer.state is ChangeState.DONE


# --- one at a time --------------------------------------------------------------------------------
class _Clock:
    def __init__(self) -> None:
        self.now = 0.0

    def monotonic(self) -> float:
        return self.now

    def wall_ms(self) -> int:
        return 0


def test_one_change_at_a_time() -> None:
    """A second one is refused with the name of the first; what nobody repeats lapses."""
    clock = _Clock()
    changes = Changes(clock=clock)
    situation = _situation("n1", "n2", "n3", **_newcomer("n4") | {"match_index": {}})
    assert changes.ask(_add("n4"), situation).state is ChangeState.WORKING
    clock.now = 14.0
    answer = changes.ask(_remove("n3"), situation)
    assert answer.state is ChangeState.REFUSED
    assert "under way: add n4=10.0.0.4:7000; it lapses 15 s after" in answer.reason
    clock.now = 16.0
    assert changes.ask(_remove("n3"), situation).state is ChangeState.WORKING


def test_a_mistyped_address_does_not_hold_up_the_right_one() -> None:
    """Bad input: once its command has ended; while that runs it is the one change."""
    clock = _Clock()
    changes = Changes(clock=clock)
    situation = _situation("n1", "n2", "n3")
    assert changes.ask(replace(_add("n4"), address="10.0.0.44:7000"), situation).needs_person
    assert "it lapses 2 s after" in changes.ask(_add("n4"), situation).reason
    clock.now = 3.0
    assert changes.ask(_add("n4"), situation).state is ChangeState.WORKING


@pytest.mark.parametrize(
    ("more", "needs_person"),
    [
        ({"match_index": {}}, False),
        ({"unreached": {_node("n4"): ""}}, False),
        ({"unreached": {_node("n4"): "connection refused"}}, True),
        ({"level": 99}, True),
        ({"newcomers": {}}, True),
    ],
)
@pytest.mark.parametrize("change", [_add("n4"), _replace("n3", "n4")], ids=str)
def test_what_waiting_does_not_mend_is_told_apart(
    change: Change, more: dict[str, Any], needs_person: bool
) -> None:
    """Bad input: a closed blob port, an old release, nobody there. The command ends then; it would wait for ever."""
    answer = judge(change, _situation("n1", "n2", "n3", **_newcomer("n4") | more)).answer
    assert (answer.state, answer.needs_person) == (ChangeState.WORKING, needs_person)


def test_done_once_is_already_later() -> None:
    """Who worked for it hears done; who repeats it, already."""
    changes = Changes(clock=_Clock())
    lagging = _situation("n1", "n2", "n3", in_sync=frozenset())
    assert changes.ask(_add("n3"), lagging).state is ChangeState.WORKING
    situation = _situation("n1", "n2", "n3")
    assert changes.ask(_add("n3"), situation).state is ChangeState.DONE
    assert changes.ask(_add("n3"), situation).state is ChangeState.ALREADY
    assert changes.next_step(situation) is None


def test_who_runs_at_its_new_address_is_not_to_be_started() -> None:
    """It was started there first, or the command is repeated."""
    move = Change(action=Action.MOVE, name="n3", address=_member("n3").address)
    says = replace(_newcomer("n3")["newcomers"][_node("n3")], address="10.0.9.3:7000")
    elsewhere = _situation("n1", "n2", "n3", relocated={says.node: says})
    assert judge(move, _situation("n1", "n2", "n3")).answer.reason == "n3 is at 10.0.0.3:7000"
    assert "start it with --listen" in judge(move, _away("n3", 0)).answer.reason
    assert "start it with --listen" in judge(move, elsewhere).answer.reason


def test_what_is_over_is_in_nobodys_way() -> None:
    """The node that was removed may have told it: then nobody asks the leader again."""
    changes = Changes(clock=_Clock())
    assert changes.ask(_remove("n3"), _situation("n1", "n2", "n3")).state is ChangeState.WORKING
    gone = _situation("n1", "n2", removals=(Removal(node=_node("n3"), leaving=True),))
    assert changes.ask(_remove("n2"), gone).state is ChangeState.WORKING


def test_a_removal_that_is_over_does_not_mean_the_next_member_of_that_name() -> None:
    """Nobody asked for its end, as after Ctrl-C: `add` was refused for it, and the new n3 was to leave."""
    changes = Changes(clock=_Clock())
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
def test_a_node_tells_of_its_own_removal_whom_it_kept_waiting(
    document: dict[str, str], state: str
) -> None:
    """Its leader's answer is lost with the connection; the command would end with "no answer" after a change that is done."""
    removed: list[NodeId] = []

    class Follower:
        is_leader = False
        leader = _node("n1")

        def send_app(self, peer: str, payload: bytes, /) -> bool:
            return True

    requests = ChangeRequests(
        Follower(),
        Changes(clock=_Clock()),
        barrier=lambda _: None,
        situation=lambda: _situation("n1", "n2", "n3"),
        running=_list,
        who_answers=_nobody,
        removed=lambda: removed[0] if removed else None,
    )

    async def run() -> str:
        asked = asyncio.ensure_future(requests.ask(document))
        await asyncio.sleep(0)
        removed.append(_node("n3"))
        requests.end()
        return str((await asked)["state"])

    assert asyncio.run(run()) == state


@pytest.mark.parametrize(
    ("host", "state"), [("nosuchhost.invalid", "refused"), ("host2", "unknown")]
)
def test_nobody_moves_to_a_host_without_an_address(
    host: str, state: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A slip of the pen was "done", and the others could not find the member after their next start."""

    def look_up(name: str, port: int, **_: object) -> list[object]:
        if name == "host2":
            return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("10.0.0.2", port))]
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    requests = _requests_without_leader()
    answer = asyncio.run(requests.ask({"action": "move", "name": "n2", "address": f"{host}:7000"}))
    assert answer["state"] == state
    told = f"{host} has no address: Name or service not known"
    assert (answer["reason"] == told) == (state == "refused")


def test_a_member_moves_to_loopback_only_once_it_runs_there() -> None:
    """A leader that listens everywhere answers its own call at 127.0.0.1, where no other machine finds it."""
    move = Change(action=Action.MOVE, name="n1", address="127.0.0.1:7000")
    answer = judge(move, _situation("n1", "n2", "n3")).answer
    assert answer.state is ChangeState.REFUSED
    assert "only its own machine reaches" in answer.reason
    says = replace(_newcomer("n1")["newcomers"][_node("n1")], address=move.address)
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
        Changes(clock=_Clock()),
        barrier=lambda _: None,
        situation=lambda: _situation("n1", "n2", "n3"),
        running=_list,
        who_answers=_nobody,
        removed=lambda: None,
    )


def test_the_mark_carries_a_removal_through() -> None:
    """Command, node and leader may die: the next leader goes on; and it can be taken back."""
    clock = _Clock()
    changes = Changes(clock=clock)
    marked = _situation("n1", "n2", "n3", leaving="n3", whole=frozenset({_node("n1"), _node("n2")}))
    step = changes.next_step(marked)
    assert isinstance(step, ProposeList)
    assert step.members == _list("n1", "n2")
    answer = changes.ask(_add("n4"), marked)
    assert "remove n3; `sos member add n3=10.0.0.3:7000` takes it back" in answer.reason
    assert changes.ask(_add("n3"), marked).state is ChangeState.WORKING
    step = changes.next_step(marked)
    assert isinstance(step, ProposeList)
    assert step.members == _list("n1", "n2", "n3")


@pytest.mark.parametrize("change", [_remove("n3"), _replace("n3", "n4")], ids=str)
def test_no_removal_begins_after_its_command_was_interrupted(change: Change) -> None:
    """P16: what it had waited for came seconds after Ctrl-C, and the member went."""
    clock = _Clock()
    changes = Changes(clock=clock)
    ready = _situation("n1", "n2", "n3", "n4")
    assert changes.ask(change, replace(ready, look=Look(is_due=True))).state is ChangeState.WORKING

    clock.now = 3.0

    assert changes.next_step(ready) is None
    changes.ask(change, ready)
    assert isinstance(changes.next_step(ready), ProposeList)


def test_a_removal_that_is_asked_for_is_not_taken_back() -> None:
    """One person waits for it: another one hears that."""
    clock = _Clock()
    changes = Changes(clock=clock)
    marked = _situation("n1", "n2", "n3", leaving="n3")
    assert changes.ask(_remove("n3"), marked).state is ChangeState.WORKING
    assert changes.ask(_add("n3"), marked).state is ChangeState.REFUSED
    clock.now = 3.0
    assert changes.ask(_add("n3"), marked).state is ChangeState.WORKING


def test_the_list_follows_a_member_that_says_where_its_ports_are() -> None:
    """After a move: blobs and requests reach it where it listens."""
    member = _member("n2")
    says = Newcomer(
        node=_node("n2"),
        address=member.address,
        blob_address="10.0.0.2:7777",
        s3_address=member.s3_address,
        asks=False,
        version="1",
    )
    situation = _situation("n1", "n2", "n3", relocated={_node("n2"): says})
    step = Changes(clock=_Clock()).next_step(situation)
    assert isinstance(step, ProposeList)
    assert step.members == situation.members.with_member(
        replace(member, blob_address="10.0.0.2:7777")
    )


def test_a_member_that_is_elsewhere_is_warned_of() -> None:
    """It is connected, for it dials the others; two such members could not find each other without a third."""
    says = replace(_newcomer("n2")["newcomers"][_node("n2")], address="10.0.9.2:7000")
    here = _newcomer("n3")["newcomers"][_node("n3")]
    situation = _situation("n1", "n2", "n3", relocated={_node("n2"): says, _node("n3"): here})
    (warning,) = misplaced(situation)
    assert warning == (
        "n2 runs at 10.0.9.2:7000, and the others look for it at 10.0.0.2:7000: `sos member move n2 10.0.9.2:7000`, "
        "or start it with --listen 10.0.0.2:7000"
    )


def test_nobody_is_advised_to_move_a_member_to_loopback() -> None:
    """There it runs when its --seeds were forgotten."""
    says = replace(_newcomer("n2")["newcomers"][_node("n2")], address="127.0.0.1:9300")
    (warning,) = misplaced(_situation("n1", "n2", "n3", relocated={_node("n2"): says}))
    assert warning.endswith("at 10.0.0.2:7000: start it with --listen 10.0.0.2:7000")


def test_the_advice_for_a_leaving_member_that_is_elsewhere_can_be_followed() -> None:
    """It was `sos member move` alone, which is refused while the mark stands."""
    says = replace(_newcomer("n3")["newcomers"][_node("n3")], address="10.0.9.3:7000")
    situation = _situation("n1", "n2", "n3", leaving="n3", relocated={_node("n3"): says})
    (warning,) = misplaced(situation)
    refusal = judge(replace(_add("n3"), address=says.address), situation).answer.reason
    advice = "`sos member add n3=10.0.0.3:7000`, then `sos member move n3 10.0.9.3:7000`"
    assert advice in warning
    assert advice in refusal

    changes = Changes(clock=_Clock())
    for change in (_add("n3"), Change(action=Action.MOVE, name="n3", address=says.address)):
        assert changes.ask(change, situation).state is ChangeState.WORKING
        step = changes.next_step(situation)
        assert isinstance(step, ProposeList)
        situation = replace(situation, members=step.members)
    assert misplaced(situation) == []


def test_a_cluster_of_one_says_itself_where_it_is() -> None:
    """Others may have been told by `sos member move`, and know better; also while somebody waits for a change."""
    member = _member("n1")
    says = replace(_newcomer("n1")["newcomers"][_node("n1")], address="10.0.9.1:7000")
    situation = _situation("n1", relocated={_node("n1"): says})
    changes = Changes(clock=_Clock())
    assert changes.ask(_add("n2"), situation).state is ChangeState.WORKING
    step = changes.next_step(situation)
    assert isinstance(step, ProposeList)
    assert step.members.members == (replace(member, address="10.0.9.1:7000"),)
    group = _situation("n1", "n2", relocated={_node("n1"): says})
    assert Changes(clock=_Clock()).next_step(group) is None


# --- what a leaving member holds ------------------------------------------------------------------
@pytest.mark.parametrize("count", [1, 2, 3, 4, 5])
def test_gateways_ask_for_the_quorum_that_apply_demands(count: int) -> None:
    """protocols.md 3.6, 4.2: one rule on both sides, or every write would be made twice."""
    names = [f"n{number + 1}" for number in range(count)]
    for leaving in ("", *(names if count > 1 else ())):
        rows = _list(*names, leaving=leaving).members
        listed = tuple(
            model.Member(
                node=NodeId(row.node),
                name=row.name,
                address=row.address,
                blob_address=row.blob_address,
                s3_address=row.s3_address,
                leaving=row.leaving,
            )
            for row in rows
        )
        assert MemberList(members=rows).blob_quorum == write_quorum(listed)


class _Owed:
    """A catalog in which somebody owes these blobs."""

    def __init__(self, holders: dict[BlobId, tuple[NodeId, ...]]) -> None:
        self._holders = holders

    def owed(self, node: NodeId, after: bytes = b"", limit: int = 1000) -> list[OwedBlob]:
        rows = [OwedBlob(blob=blob, size_bytes=1) for blob in sorted(self._holders)]
        return rows[:limit]

    def holders(self, blob: BlobId) -> tuple[NodeId, ...]:
        return self._holders[blob]


def _blob(index: int, number: int = 0) -> BlobId:
    return BlobId(index.to_bytes(8, "big") + number.to_bytes(8, "big"))


def test_only_blobs_from_before_the_mark_hold_a_leaving_member() -> None:
    """protocols.md 3.6: writes that go on are in nobody's way; what nobody has, nobody can bring."""
    node, giver = _node("n1"), frozenset({_node("n2")})

    def holds(holders: dict[BlobId, tuple[NodeId, ...]]) -> bool:
        return holds_all_before(cast("Any", _Owed(holders)), node, 100, others=giver)

    assert holds({})
    assert holds({_blob(100): (_node("n2"),), _blob(101): (_node("n2"),)})
    assert not holds({_blob(99): (_node("n2"),), _blob(101): (_node("n2"),)})
    assert holds({_blob(99): (_node("n7"),), _blob(100): (_node("n2"),)})
    # More than it looks at: it does not know.
    assert not holds({_blob(1, number): () for number in range(300)})
