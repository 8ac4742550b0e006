"""Promotion of join candidates: the leader's next step in each situation."""

from copy import replace

import pytest

from sos.base.packing import pack, unpack
from sos.catalog.schema.model import Member, NodeId, Removal
from sos.cluster.membership.promotion import (
    LeaderView,
    ProposeList,
    Wait,
    learners,
    next_step,
    warnings,
)
from sos.cluster.peers import messages
from sos.cluster.peers.join_candidates import JoinCandidate, JoinCandidates
from sos.raft.member_list import MemberList
from tests.support.clock import ManualClock


def _node(name: str, incarnation: int = 0) -> NodeId:
    return NodeId(f"{name}@{incarnation:016x}")


def _member(name: str, incarnation: int = 0, *, leaving: bool = False) -> Member:
    return Member(node=_node(name, incarnation), address=f"{name}:9300", leaving=leaving)


def _list(*members: Member) -> MemberList:
    return MemberList(members=tuple(sorted(members, key=lambda member: member.node)))


def _candidate(name: str, *, address: str | None = None, asks: bool = False) -> JoinCandidate:
    return JoinCandidate(
        node=_node(name, 1),
        address=f"{name}:9300" if address is None else address,
        blob_address=f"{name}:9301",
        s3_address=f"{name}:9000",
        requests_promotion=asks,
        version="1",
    )


THREE = _list(_member("a"), _member("b"), _member("c"))
TWO = _list(_member("a"), _member("b"))
WIPED = _candidate("c")
GONE = Removal(node=_node("c"), leaving=False)
LEFT = Removal(node=_node("c"), leaving=True)


def _situation(
    members: MemberList = THREE,
    *candidates: JoinCandidate,
    connected: str = "ab",
    away_s: float = 60.0,
    match: int = 100,
    removals: tuple[Removal, ...] = (),
    may_change: bool = True,
) -> LeaderView:
    """Build a situation in which ``a`` is the leader.

    ``connected`` names members. Every candidate is a learner that holds ``match`` of 100 entries.
    """
    up = {_node(name) for name in connected}
    candidates = {candidate.node: candidate for candidate in candidates}
    return LeaderView(
        leader=_node("a"),
        members=members,
        may_change=may_change,
        commit_index=100,
        connected=frozenset({*up, *candidates}),
        unreachable_s={NodeId(node): away_s for node in members.nodes - up},
        candidates=candidates,
        learners=frozenset(candidates),
        match_index=dict.fromkeys(candidates, match),
        removals=removals,
    )


FIRST = "without the old incarnation"
SECOND = "with the candidate"


@pytest.mark.parametrize(
    ("situation", "expected"),
    [
        (_situation(THREE), None),
        (_situation(THREE, WIPED), FIRST),
        (_situation(THREE, WIPED, match=0), FIRST),
        (_situation(THREE, WIPED, away_s=9.9), "away for 10 s"),
        (_situation(THREE, WIPED, connected="abc"), "away for 10 s"),
        (_situation(THREE, WIPED, may_change=False), "under way"),
        (_situation(THREE, _candidate("c", address="x:1")), "two nodes carry the name c"),
        (_situation(THREE, WIPED, connected="a"), "quorum_impossible"),
        (_situation(TWO, _candidate("b"), connected="a"), FIRST),
        (_situation(_list(_member("a")), _candidate("a"), connected=""), "quorum_impossible"),
        (_situation(_list(_member("a"), _member("c", leaving=True)), WIPED, connected="a"), None),
        (_situation(TWO, WIPED, removals=(GONE,)), SECOND),
        (_situation(TWO, WIPED, removals=(GONE,), match=35), "35 of 100"),
        (_situation(TWO, WIPED, removals=(GONE,), match=36), SECOND),
        (_situation(TWO, WIPED, removals=(GONE,), match=0), "0 of 100"),
        (_situation(TWO, WIPED, removals=(GONE,), may_change=False), "under way"),
        (_situation(TWO, WIPED, removals=(GONE,), connected="a"), SECOND),
        (_situation(TWO, WIPED, removals=(LEFT,)), "sos member add c=c:9300"),
        (_situation(TWO, WIPED, removals=(LEFT, GONE)), SECOND),
        (_situation(TWO, WIPED, removals=(GONE, LEFT)), "sos member add c=c:9300"),
        (_situation(TWO, WIPED), "sos member add c=c:9300"),
        (_situation(TWO, _candidate("c", asks=True), removals=(LEFT,)), SECOND),
        (_situation(TWO, _candidate("d", asks=True), match=3), "3 of 100"),
        (_situation(TWO, _candidate("d", address="b:9300", asks=True)), "is that of b"),
        (_situation(THREE, _candidate("d", asks=True), connected="a"), "b, c cannot be reached"),
    ],
    ids=range(25),
)
def test_next_promotion_step_matches_the_table(situation: LeaderView, expected: str | None) -> None:
    """P8, P16: readmission takes two entries, a majority, a 10 s absence and a caught-up log."""
    step = next_step(situation)
    before = situation.members
    if expected == FIRST:
        (candidate,) = situation.candidates.values()
        assert isinstance(step, ProposeList)
        assert step.members.nodes == before.nodes - {_node(candidate.name)}
    elif expected == SECOND:
        (candidate,) = situation.candidates.values()
        assert isinstance(step, ProposeList)
        assert step.members.nodes == before.nodes | {candidate.node}
    elif expected is None:
        assert step is None
    else:
        assert isinstance(step, Wait)
        assert expected in step.reason
        assert step.reason in warnings(situation)


def test_waiting_candidate_does_not_block_another() -> None:
    """The leader takes the first step that is possible for any candidate."""
    waits = _candidate("b", address="x:1")
    situation = _situation(THREE, waits, WIPED)
    step = next_step(situation)
    assert isinstance(step, ProposeList)
    assert step.members == TWO
    assert len(warnings(situation)) == 1


def test_only_eligible_candidates_become_learners() -> None:
    """Only candidates that may become members receive the log. The others wait for an operator."""
    asks, waits = _candidate("d", asks=True), _candidate("e")
    situation = _situation(THREE, WIPED, asks, waits)
    assert learners(situation) == {WIPED.node, asks.node}
    halfway = _situation(TWO, WIPED, removals=(GONE,))
    assert learners(halfway) == {WIPED.node}
    leaving = _list(_member("a"), _member("b"), _member("c", leaving=True))
    assert not learners(_situation(leaving, WIPED))


def test_silent_and_disconnected_candidates_expire() -> None:
    """A candidate must be connected and have announced itself within 3 s. The table is bounded."""
    clock = ManualClock()
    candidates = JoinCandidates(clock=clock, stretch=lambda seconds: seconds)
    candidates.take(WIPED)
    candidates.take(_candidate("d"))
    assert list(candidates.known()) == [WIPED.node, _node("d", 1)]
    candidates.forget(_node("d", 1))
    assert candidates.known() == {WIPED.node: WIPED}
    clock.advance(3.1)
    assert candidates.known() == {}
    for number in range(1000):
        candidates.take(replace(WIPED, node=_node("x", number)))
    assert len(candidates.known()) < 100


def test_join_messages_are_validated() -> None:
    """P20: a message that does not match the schema is refused as a whole."""
    _, *fields = unpack(messages.Join.of(WIPED).encode())
    assert messages.decode(pack([8, *fields])).candidate(WIPED.node) == WIPED
    assert messages.decode(messages.Members.of(THREE.members).encode()).members() == THREE.members
    for bad in ([], [1, "", "", True, ""], ["x" * 1000, "", "", True, ""]):
        with pytest.raises(messages.InvalidMessage):
            messages.decode(pack([8, *bad])).candidate(WIPED.node)
    for wrong in ([], ["x"], [[["a@1", "", "", "", False]]], [[[_node("a"), "", "", ""]]]):
        with pytest.raises(messages.InvalidMessage):
            messages.decode(pack([9, *wrong]))


def test_no_promotion_while_a_member_advertises_a_wildcard_address() -> None:
    """`--listen 0.0.0.0:9300` works for a single node, but a second node cannot dial that
    address.
    """
    everywhere = _list(replace(_member("a"), address="0.0.0.0:9300"))
    step = next_step(_situation(everywhere, _candidate("b", asks=True), connected="a"))
    assert isinstance(step, Wait)
    assert "a advertises 0.0.0.0:9300, which no other node can dial" in step.reason


@pytest.mark.parametrize(
    ("first", "new", "expected"),
    [
        ("10.0.0.1", "127.0.0.1", "start b with"),
        ("a", "localhost", "start b with"),
        ("[::1]", "10.0.0.2", "start a again with"),
        ("127.0.0.1", "127.0.0.2", None),
    ],
)
def test_loopback_and_other_addresses_do_not_mix(
    first: str, new: str, expected: str | None
) -> None:
    """The leader may reach a node that no other member can, which would then get none of their
    blobs.
    """
    members = _list(replace(_member("a"), address=f"{first}:9300"))
    candidate = _candidate("b", address=f"{new}:9400", asks=True)

    step = next_step(_situation(members, candidate, connected="a"))

    if expected is None:
        assert isinstance(step, ProposeList)
    else:
        assert isinstance(step, Wait)
        assert step.needs_operator
        assert expected in step.reason
