"""Additions and removals as judged by a census of holder sets."""

from copy import replace

import pytest

from sos.base.limits import MIB
from sos.catalog.census import Census, CensusMember, Scope, Tally, estimate_room
from sos.catalog.schema.model import Member
from sos.catalog.schema.replicas.holder_sets import HolderSet
from sos.cluster.membership.change_types import Action, Change, ChangeState
from sos.cluster.membership.promotion import LeaderView, ProposeList
from sos.cluster.membership.rules import evaluate_change
from sos.raft.member_list import MemberList
from sos.shared.redundancy import Scheme
from sos.status.capacity_types import MoveProgress

REMOVE = Change(action=Action.REMOVE, name="n5")
ADD = Change(action=Action.ADD, name="n5", address="10.0.0.5:7000")


def node(number):
    return f"n{number}@{number:016x}"


def nodes(*numbers):
    return frozenset(map(node, numbers))


def held_by(*numbers, mib=10):
    return HolderSet(holders=tuple(sorted(nodes(*numbers))), blob_count=7, size_bytes=mib * MIB)


def situation(
    *sets, replicas=3, is_leaving=False, down=(), out=(), uncompared=(), room_mib=100, **more
):
    """Return five members, of which n5 may be leaving."""
    members = tuple(
        Member(
            node=node(number),
            address=f"10.0.0.{number}:7000",
            blob_address=f"10.0.0.{number}:7001",
            s3_address=f"10.0.0.{number}:9000",
            leaving=is_leaving and number == 5,
        )
        for number in range(1, 6)
    )
    connected = nodes(1, 2, 3, 4, 5) - nodes(*down)
    compared = connected - nodes(*uncompared)
    counted = tuple(
        CensusMember(
            node=one.node,
            leaving=one.leaving,
            is_out=one.node in out,
            is_reachable=one.node in connected,
            is_compared=one.node in compared,
        )
        for one in members
    )
    scope = Scope(replicas, counted)
    census = Tally(scope).add(sets).census()
    room_bytes = dict.fromkeys(connected, room_mib * MIB)
    census.room[node(5)] = estimate_room(sets, scope.redundancy(without=node(5)), room_bytes)
    return LeaderView(
        leader=node(1),
        members=MemberList(members=members),
        may_change=True,
        commit_index=100,
        connected=connected,
        in_sync=connected,
        blobs_missing=dict.fromkeys(compared, 0),
        replicas=replicas,
        census=census,
        **more,
    )


def is_removed(view, change=REMOVE):
    step = evaluate_change(change, view).step
    return isinstance(step, ProposeList) and node(5) not in step.members.nodes


@pytest.mark.parametrize(
    ("view", "reason"),
    [
        (situation(replicas=5), "there would be 4 members, and each blob needs 5 replicas"),
        (situation(held_by(1, 2, 5), room_mib=4), "10.0 MiB must be copied, and 2.0 MiB of that"),
    ],
)
def test_impossible_removal_is_refused_before_any_step(view, reason):
    for leader in (node(1), node(5)):
        verdict = evaluate_change(REMOVE, replace(view, leader=leader))
        assert verdict.answer.state is ChangeState.REFUSED
        assert reason in verdict.answer.reason
        assert verdict.step is None


def test_removal_that_just_fits_marks_the_member():
    step = evaluate_change(REMOVE, situation(held_by(1, 2, 5), room_mib=5)).step
    assert [one.name for one in step.members.members if one.leaving] == ["n5"]


def test_room_on_a_member_that_holds_the_blobs_does_not_count():
    room = {node(1): 1000 * MIB, node(2): 1000 * MIB, node(3): 4 * MIB}
    remaining = Scope(3, tuple(CensusMember(node=one) for one in room)).redundancy()
    estimate = estimate_room([held_by(1, 2, 5)], remaining, room)
    assert estimate == (10 * MIB, 6 * MIB)


def test_member_leaves_only_when_its_blobs_have_all_replicas_elsewhere():
    waiting = situation(held_by(1, 2, 5), held_by(1, 2, 3, 5), is_leaving=True)
    assert not is_removed(waiting)
    assert evaluate_change(REMOVE, waiting).answer.progress == {"blobs left": 7}
    assert is_removed(situation(held_by(1, 2, 3, 5), held_by(1), is_leaving=True))


def test_removal_needs_a_write_quorum_of_compared_replicas():
    assert not is_removed(situation(held_by(1, 2, 3, 5), is_leaving=True, uncompared=(2, 3)))
    assert is_removed(situation(held_by(1, 2, 3, 5), is_leaving=True, uncompared=(3, 4)))


def test_full_replication_needs_each_readable_blob_on_a_majority_of_the_rest():
    assert is_removed(situation(held_by(1, 2, 3), held_by(), replicas=None, is_leaving=True))
    for short in (held_by(1, 2, 5), held_by(1, 2)):
        assert not is_removed(situation(short, replicas=None, is_leaving=True))


@pytest.mark.parametrize("replicas", [1, None])
@pytest.mark.parametrize("is_leaving", [False, True])
@pytest.mark.parametrize("down", [(), (5,)])
def test_blobs_that_may_be_on_a_missing_disk_need_consent(replicas, is_leaving, down):
    def proceeds(view, lost):
        return isinstance(evaluate_change(replace(REMOVE, lost=lost), view).step, ProposeList)

    sound = situation(held_by(), replicas=replicas, is_leaving=is_leaving, down=down)
    broken = replace(sound, disk_broken=nodes(5))
    assert not proceeds(broken, lost=6), "P1: a removal gives up blobs without consent"
    assert "`--lost 7`" in evaluate_change(REMOVE, broken).answer.reason
    assert not proceeds(replace(broken, census=Census()), lost=7)
    assert proceeds(broken, lost=7)
    # A new leader has seen no report of a stopped member's disks.
    assert proceeds(sound, lost=0) == (replicas is None or not down)
    assert proceeds(sound, lost=7)


def test_replicas_of_a_member_that_is_out_do_not_count():
    assert not is_removed(situation(held_by(1, 2, 3, 5), is_leaving=True, down=[3], out=nodes(3)))


def test_only_replicas_on_an_unreachable_member_need_consent():
    view = situation(held_by(5), is_leaving=True, down=[5])
    assert not is_removed(view, replace(REMOVE, lost=6))
    assert is_removed(view, replace(REMOVE, lost=7))


def test_three_replicas_need_only_two_writable_members():
    view = replace(situation(), disk_low=nodes(3, 4, 5))
    assert view.has_write_quorum(view.members)
    assert not replace(view, replicas=None).has_write_quorum(view.members)


def test_addition_shows_the_rebalancing_until_it_ends_or_is_blocked():
    def answer(**replication):
        return evaluate_change(ADD, situation(**replication)).answer

    moving = {"phase": "rebalance", "blobs_done": 3, "blobs_total": 10, "bytes_done": 2 * MIB}
    running = answer(is_rebalancing=True, progress=MoveProgress(**moving, eta_s=9.0))
    assert (running.state, running.eta_s) == (ChangeState.WORKING, 9.0)
    assert running.progress == {"blobs left": 7, "MiB copied": 2}
    stalled = MoveProgress(**moving, stalled_s=60.0, last_error="waiting for n2")
    assert "continues later: waiting for n2" in answer(is_rebalancing=True, progress=stalled).reason
    assert answer().state is ChangeState.DONE


def removal_with_fragments(scheme, holders, lost=0, **state):
    encoded = replace(held_by(*holders), scheme=scheme)
    view = situation(encoded, replicas=None, may_have_fragments=True, **state)
    return evaluate_change(replace(REMOVE, lost=lost), view)


@pytest.mark.parametrize(
    ("scheme", "holders", "state", "words"),
    [
        (Scheme(2, 1), (3, 4, 5), {"erasure": Scheme(3, 2)}, "erasure 3+2 needs 5"),
        (Scheme(3, 2), (1, 2, 3, 4, 5), {}, "still have 5 fragments"),
        (Scheme(2, 1), (3, 4, 5), {"room_mib": 2}, "5.0 MiB must be copied, and 1.0 MiB"),
    ],
)
def test_removal_needs_members_and_room_for_the_fragments(scheme, holders, state, words):
    answer = removal_with_fragments(scheme, holders, **state).answer
    assert answer.state is ChangeState.REFUSED
    assert words in answer.reason


@pytest.mark.parametrize(("holders", "is_removed"), [((2, 3, 4, 5), False), ((1, 2, 3, 4), True)])
def test_leaving_member_stays_until_its_fragments_have_moved(holders, is_removed):
    verdict = removal_with_fragments(Scheme(2, 2), holders, is_leaving=True)
    assert isinstance(verdict.step, ProposeList) == is_removed


@pytest.mark.parametrize(
    ("holders", "down"), [((4, 5), (5,)), ((4, 5), (4,)), ((5,), ()), ((5,), (5,))]
)
def test_fragments_of_unreadable_blobs_are_given_up_only_with_consent(holders, down):
    kept = removal_with_fragments(Scheme(2, 1), holders, is_leaving=True, down=down)
    assert not isinstance(kept.step, ProposeList)
    assert "`--lost 7`" in kept.step.reason
    given_up = removal_with_fragments(Scheme(2, 1), holders, lost=7, is_leaving=True, down=down)
    assert isinstance(given_up.step, ProposeList)


def test_added_member_is_not_in_sync_while_it_lacks_fragments():
    view = situation(awaiting_fragments=nodes(5))
    assert evaluate_change(ADD, view).answer.state is ChangeState.WORKING
    stalled = MoveProgress(phase="repair", stalled_s=60.0, last_error="no room")
    answer = evaluate_change(ADD, replace(view, progress=stalled)).answer
    assert answer.state is ChangeState.DONE
    assert answer.reason.endswith("is a member, but still lacks fragments: no room")
