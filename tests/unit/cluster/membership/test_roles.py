"""Roles: the formats that carry them, and the rules for changing them."""

from copy import replace

import pytest

from sos.base.names.roles import Role
from sos.base.packing import PackingError, pack, unpack
from sos.catalog.schema import codec
from sos.catalog.schema.model import Removal
from sos.cluster.membership.change_types import Action, BadChange, Change, ChangeState, parse_change
from sos.cluster.membership.promotion import ProposeList, TransferLeadership, Wait, next_step
from sos.cluster.membership.role_change import demote_temporary_voter
from sos.cluster.membership.rules import evaluate_change
from sos.cluster.peers import messages
from sos.cluster.recovery.force_recover import Survey, plan
from sos.raft.member_list import ChangeRefusal, MemberList, check_change
from sos.raft.messages import MEMBERS_MAX, MessageRefused, decode_members, encode_members
from tests.support.samples.membership import leader_view as _situation
from tests.support.samples.membership import learner as _candidate
from tests.support.samples.membership import named_member as _member
from tests.support.samples.membership import node_id as _node
from tests.support.samples.membership import replacement as _replace

ROLES = {"v": Role.VOTER, "s": Role.STORAGE, "t": Role.TEMPORARY_VOTER}


def members(roles):
    """Return n1, n2 and so on, with one letter for the role of each."""
    rows = [replace(_member(f"n{at}"), role=ROLES[role]) for at, role in enumerate(roles, 1)]
    return MemberList(members=tuple(sorted(rows, key=lambda row: row.node)))


def situation(roles, *, away=(), **more):
    listed = members(roles)
    there = listed.nodes - {_node(name) for name in away}
    given = {"members": listed, "connected": there, "match_index": dict.fromkeys(there, 100)}
    return _situation(*(one.name for one in listed.members), **given | more)


def promote(name):
    return Change(action=Action.PROMOTE, name=name)


def demote(name):
    return Change(action=Action.DEMOTE, name=name)


def storage_candidate(name):
    joining = _candidate(name, asks=True)
    candidate = replace(joining["candidates"][_node(name)], role=Role.STORAGE, level=9)
    return joining | {"candidates": {candidate.node: candidate}}


@pytest.mark.parametrize(("roles", "version"), [("vvv", 1), ("vvs", 3), ("vts", 3)])
def test_raft_and_the_catalog_agree_on_the_bytes_of_a_list(roles, version):
    payload = encode_members(members(roles))
    listed = codec.decode_members(payload)

    assert payload[3] == version
    assert codec.encode_members(listed) == payload
    assert decode_members(payload) == MemberList.of(listed) == members(roles)


@pytest.mark.parametrize("role", ["witness", 1, [], None])
def test_list_with_an_unknown_role_is_rejected(role):
    payload = b"\x02" + pack([1, 3, 0, [[_node("n1"), "n1", "a:1", "", "", False, role]]])
    with pytest.raises(MessageRefused):
        decode_members(payload)
    with pytest.raises(PackingError):
        codec.decode_members(payload)


def test_announcement_of_a_storage_node_survives_a_round_trip():
    (candidate,) = storage_candidate("n4")["candidates"].values()
    _, *fields = unpack(messages.Join.of(candidate).encode())

    assert messages.decode(pack([8, *fields])).candidate(candidate.node) == candidate


def test_storage_nodes_are_in_no_majority():
    """P12: two storage nodes do not replace one voter."""
    listed = members("vvvss")

    assert listed.is_majority(map(_node, ("n1", "n2")))
    assert not listed.is_majority(map(_node, ("n1", "n4", "n5")))


def test_raft_rejects_a_list_that_demotes_the_leader_or_swaps_two_roles():
    def refusal(roles):
        return check_change(
            members("vvs"),
            members(roles),
            leader=_node("n1"),
            own_term_committed=True,
            last_list_committed=True,
        )

    assert refusal("vvv") is refusal("vss") is None
    assert refusal("svs") is ChangeRefusal.REMOVES_LEADER
    assert refusal("vsv") is ChangeRefusal.NOT_ONE_MEMBER


@pytest.mark.parametrize(
    ("change", "view", "after"),
    [
        (promote("n4"), situation("vvvs"), "vvvv"),
        (promote("n4"), situation("vvvs", away=["n3"]), "vvvv"),
        (promote("n2"), situation("vt"), "vv"),
        (demote("n3"), situation("vvvs", away=["n3", "n4"]), "vvss"),
        (_replace("n2", "n4"), situation("vvvs"), "vvvv"),
        (_replace("n2", "n4"), situation("vsvv"), "vsvs"),
    ],
)
def test_one_entry_changes_one_role(change, view, after):
    assert evaluate_change(change, view).step.members == members(after)


@pytest.mark.parametrize(
    ("change", "view", "reason"),
    [
        (demote("n1"), situation("vss"), "last voter"),
        (Change(action=Action.REMOVE, name="n1"), situation("vss"), "last voter"),
        (demote("n2"), situation("vvvss", away=["n3"]), "n3 cannot be reached, and 2 of 2"),
        (demote("n9"), situation("vvv"), "unknown member"),
        (promote("n2"), situation("vs", disk_full=frozenset({_node("n2")})), "full"),
        (
            demote("n2"),
            situation("vv", clocks_ms={_node("n1"): 10**9, _node("n2"): 1}),
            "clock of n1",
        ),
        (
            Change(action=Action.ADD, name="n2", address=_member("n2").address, role=Role.VOTER),
            situation("vs"),
            "`sos member promote n2`",
        ),
    ],
)
def test_unsafe_change_is_refused(change, view, reason):
    verdict = evaluate_change(change, view)

    assert (verdict.answer.state, verdict.step) == (ChangeState.REFUSED, None)
    assert reason in verdict.answer.reason


def test_promotion_waits_for_a_node_that_is_away_or_behind():
    for view in (situation("vs", away=["n2"]), situation("vs", commit_index=5000)):
        assert isinstance(evaluate_change(promote("n2"), view).step, Wait)


def test_leader_hands_over_only_to_a_voter_before_its_demotion():
    assert isinstance(evaluate_change(demote("n1"), situation("vvs")).step, TransferLeadership)
    only_storage_is_near = situation("vvs", match_index={_node("n3"): 100})
    assert isinstance(evaluate_change(demote("n1"), only_storage_is_near).step, Wait)


@pytest.mark.parametrize("role", [Role.VOTER, Role.STORAGE])
def test_wiped_member_keeps_its_role_whatever_it_announces(role):
    joining = storage_candidate("n4")
    if role is Role.STORAGE:
        joining["candidates"] = {
            node: replace(one, role=Role.VOTER) for node, one in joining["candidates"].items()
        }
    removal = Removal(node="n4@" + "f" * 16, leaving=False, role=role)

    step = next_step(situation("vvv", removals=(removal,), **joining))

    assert step.members.members[-1].role is role


def test_node_beyond_the_member_limit_is_not_admitted():
    full = members("v" + "s" * (MEMBERS_MAX - 1))
    step = next_step(_situation("n1", members=full, **_candidate("n99", asks=True)))

    assert "at most 64 members" in step.reason


def test_temporary_voters_are_demoted_with_the_leader_last():
    step = demote_temporary_voter(situation("tvt"))
    assert isinstance(step, ProposeList)
    assert step.members == members("tvs")
    assert isinstance(demote_temporary_voter(situation("tvs")), TransferLeadership)
    assert demote_temporary_voter(situation("ttv", away=["n3"])) is None


@pytest.mark.parametrize(
    ("only", "roles", "may_lose"),
    [("n1,n2,n4", "vvt", False), ("n1,n4,n5", "vtt", True), ("n4,n5", "vt", True)],
)
def test_recovery_counts_only_voters_as_proof(only, roles, may_lose):
    listed = members("vvvss")
    survey = Survey(
        node=_node("n4"), epoch=0, members=listed, counted=(listed,), last_index=9, applied_index=9
    )

    made = plan(survey, only.split(","))

    assert [one.role for one in made.survivors.members] == [ROLES[role] for role in roles]
    assert made.may_lose is may_lose


@pytest.mark.parametrize(
    "document",
    [
        {"action": "add", "name": "n2", "address": "a:1", "role": "temporary-voter"},
        {"action": "add", "name": "n2", "address": "a:1", "role": ["storage"]},
        {"action": "remove", "name": "n2", "role": "storage"},
    ],
)
def test_request_with_a_wrong_role_is_rejected(document):
    with pytest.raises(BadChange, match="role"):
        parse_change(document)
