"""The plan that `sos recover` derives from a survivor's member list, and its refusals."""

import socket
from copy import replace

import pytest

from sos.base.errors import StartRefused
from sos.catalog.schema.codec import decode_member_list
from sos.catalog.schema.model import Member, NodeId
from sos.cli.offline import recover
from sos.cli.offline.recover import next_steps
from sos.cli.options import CommandFailed
from sos.cluster.recovery.force_recover import Survey, plan
from sos.cluster.recovery.salvage import Salvage, SalvageMode
from sos.raft.epochs import next_epoch
from sos.raft.member_list import ChangeRefusal, ListHistory, MemberList, check_change
from sos.raft.messages import MessageRefused, decode_members, encode_members

MEMBERS = tuple(Member(node=f"{name}@{0:016x}", address=f"{name}:1") for name in "abcde")
A, B, C, D, E = MEMBERS
ALL = MemberList(members=MEMBERS)


def _survey(members: MemberList = ALL, *counted: MemberList) -> Survey:
    return Survey(
        node=NodeId(A.node),
        epoch=members.epoch,
        members=members,
        counted=counted or (members,),
        last_index=9,
        applied_index=7,
    )


def _damaged(survey: Survey) -> Survey:
    return replace(
        survey, salvage=Salvage(damage="corrupt", use=SalvageMode.CATALOG, applied=(7, 1))
    )


def test_survivors_continue_in_a_new_epoch() -> None:
    """No entry is lost with at least members - majority + 1 survivors. With fewer, some may be."""
    made = plan(_survey(), ["a", "c", "e"])
    assert [m.node for m in made.survivors.members] == [A.node, C.node, E.node]
    assert made.lost == (B.node, D.node)
    assert (made.may_lose, made.is_done) == (False, False)
    assert made.survivors.epoch == next_epoch(0, [E.node, A.node, C.node])
    assert plan(_survey(), ["a", "b"]).may_lose


def test_paused_member_is_not_reported_as_responding(monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel accepts connections for a paused process. It may resume, so recovery is
    refused.
    """
    monkeypatch.setattr(recover, "PEER_DEAD_S", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as still:
        paused = replace(B, address=f"127.0.0.1:{still.getsockname()[1]}")
        survey = _survey(MemberList(members=(A, paused)))

        with pytest.raises(CommandFailed, match=f"b at {paused.address} .* does not answer"):
            recover.refuse_running_members(survey, plan(survey, ["a"]))


def test_member_whose_connection_times_out_is_named(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The accept queue of a long-paused process is full, so it looks like a machine that is off."""
    monkeypatch.setattr(recover, "PEER_CONNECT_S_MAX", 0.05)
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as still,
        socket.create_connection(still.getsockname()),
    ):
        paused = replace(B, address=f"127.0.0.1:{still.getsockname()[1]}")
        survey = _survey(MemberList(members=(A, paused)))

        recover.refuse_running_members(survey, plan(survey, ["a"]))

    assert f"no sign from b at {paused.address}" in capsys.readouterr().out


def test_different_survivor_lists_get_different_epochs() -> None:
    """P10: two different sets of survivors never connect, even if they share a node."""
    epochs = {next_epoch(0, [A.node, other.node]) for other in (B, C, D, E)}
    assert len(epochs) == 4
    assert min(next_epoch(max(epochs), [A.node]), next_epoch(min(epochs), [A.node])) > max(epochs)
    assert all(0 < epoch < 2**63 for epoch in epochs)


def test_a_second_recover_counts_from_what_was_acknowledged() -> None:
    """P1: a list that is not in the log has acknowledged nothing, so the previous list decides."""
    first = plan(_survey(), ["a", "b", "c"]).survivors
    again = plan(_survey(first, ALL), ["a", "b", "c"])
    assert again.is_done
    assert again.survivors.epoch == first.epoch

    second = plan(_survey(first, ALL), ["a", "b"])

    assert second.may_lose
    assert second.survivors.epoch >> 32 == 2
    grown = MemberList(members=(A, B, C, D))
    assert plan(_survey(grown, MemberList(members=(A, B, C)), grown), ["a", "d"]).may_lose


@pytest.mark.parametrize(
    ("only", "words"),
    [
        (["b", "c"], "whose directory this is"),
        (["a", "x"], "is not a member"),
        (["a", f"b@{1:016x}"], "is not a member"),
        (["a", "b", "c", "d", "e"], "names every member"),
        ([], "whose directory this is"),
    ],
)
def test_invalid_survivor_list_is_refused(only: list[str], words: str) -> None:
    """The refusal is one line, and nothing changes."""
    with pytest.raises(StartRefused, match=words):
        plan(_survey(), only)


def test_damaged_members_can_recover_without_excluding_any_member() -> None:
    """The intact members follow by running the command that the first member prints."""
    made = plan(_damaged(_survey()), "abcde")
    assert (made.lost, made.may_lose, made.is_done) == ((), False, False)
    followed = plan(_survey(), made.others.split(","), begun=1)
    assert (followed.survivors, followed.is_done) == (made.survivors, False)


def test_epoch_begins_only_while_all_other_members_are_stopped() -> None:
    """A running member could rebuild this one, and would be fenced. Later survivors only follow."""
    assert plan(_damaged(_survey()), "abcde").idle == (B, C, D, E)
    assert plan(_survey(), "abc").idle == (B, C, D, E)
    assert plan(_survey(), "abc", begun=1).idle == (D, E)


def test_a_recover_that_is_repeated_changes_nothing() -> None:
    """P16: this holds before and after the survivors' list is in the log, and after others join."""
    first = plan(_survey(), "ab")
    grown = first.survivors.with_member(C)
    for survey, only, begun in (
        (_survey(first.survivors, ALL), "ab", 0),
        (_survey(first.survivors), "ab", 0),
        (_survey(first.survivors), first.others.split(","), 1),
        (_survey(grown), first.others.split(","), 1),
    ):
        again = plan(survey, only, begun=begun)
        assert (again.is_done, again.lost, again.survivors) == (True, (), first.survivors)
    assert plan(_survey(grown), "ab").lost == (C.node,)
    assert not plan(_survey(first.survivors), "ab", begun=2).is_done


def test_outdated_command_names_the_members_that_joined_since() -> None:
    """Two earlier survivors are no majority of four members, so "already done" would mislead."""
    first = plan(_survey(), "ab")
    survey = _survey(first.survivors.with_member(C).with_member(D))
    (line,) = next_steps(survey, plan(survey, first.others.split(","), begun=1))
    assert "c, d joined since" in line
    assert "repeat this without --epoch" in line


def test_damaged_directory_never_stays_in_its_epoch() -> None:
    """The node may have voted in that epoch, and lacks entries that it acknowledged."""
    first = plan(_survey(), "ab").survivors
    for begun in (0, 1):
        again = plan(_damaged(_survey(first, ALL)), "ab", begun=begun)
        assert (again.is_done, again.survivors.epoch >> 32) == (False, 2)


def test_a_survivor_that_is_named_twice_survives_once() -> None:
    made = plan(_survey(), ["a", "b", "a", A.node])
    assert [m.node for m in made.survivors.members] == [A.node, B.node]


@pytest.mark.parametrize("only", [["a", "b"], ["new=10.0.0.9:7000"]])
def test_a_node_that_is_no_member_is_no_survivor(only: list[str]) -> None:
    """P16: neither a wiped member nor a new node without entries has anything to recover."""
    survey = replace(_survey(), node=NodeId(f"a@{9:016x}"))
    with pytest.raises(StartRefused, match="nothing that counts"):
        plan(survey, only)


def test_survivor_list_overrides_older_lists_until_it_is_in_the_log() -> None:
    """The list also overrides lists that are appended later, and applies again after a
    truncation.
    """
    survivors = MemberList(members=(A, B), epoch=7)
    lists = ListHistory(base_index=5, base=ALL, recovered=survivors)

    def stand() -> tuple[MemberList, MemberList | None]:
        return lists.effective, lists.unrecorded

    assert stand() == (survivors, survivors)
    lists.append(6, ALL.without(E.node))
    assert lists.effective == survivors
    assert lists.recorded == (ALL, ALL.without(E.node))

    lists.append(8, survivors)
    assert stand() == (survivors, None)
    assert lists.truncate_from(8)
    assert stand() == (survivors, survivors)
    lists.append(8, survivors)
    lists.append(9, survivors.with_member(C))
    lists.applied(9)
    assert stand() == (survivors.with_member(C), None)


def test_survivor_list_is_the_first_change_of_an_epoch() -> None:
    """Exactly one entry may change several members. Later changes in the epoch take one at a
    time.
    """
    survivors = MemberList(members=(A, B), epoch=7)

    def check(proposed: MemberList, *, must_record: bool) -> ChangeRefusal | None:
        return check_change(
            survivors,
            proposed,
            leader=A.node,
            own_term_committed=True,
            last_list_committed=True,
            must_record=must_record,
        )

    assert check(survivors, must_record=True) is None
    assert check(survivors.with_member(C), must_record=True) is ChangeRefusal.RECOVERY_NOT_RECORDED
    assert check(survivors.with_member(C), must_record=False) is None
    older = replace(survivors.with_member(C), epoch=0)
    assert check(older, must_record=False) is ChangeRefusal.OTHER_EPOCH


def test_a_list_with_an_epoch_is_the_same_for_raft_and_catalog() -> None:
    """Without an epoch, the bytes equal those of the previous release. With one, they are
    versioned.
    """
    survivors = MemberList(members=(A, B), epoch=next_epoch(0, [A.node, B.node]))
    payload = encode_members(survivors)
    assert decode_members(payload) == survivors
    epoch, members = decode_member_list(payload)
    assert epoch == survivors.epoch
    assert [member.node for member in members] == [A.node, B.node]
    assert decode_member_list(encode_members(ALL))[0] == 0
    assert payload[1:4] != encode_members(ALL)[1:4]
    broken = payload.replace(b"\xcf", b"\xd3", 1)[:8] + b"\xff" + payload[9:]
    with pytest.raises(MessageRefused):
        decode_members(broken[:20])
