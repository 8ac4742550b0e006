"""Raft's decision rules: append checks, member lists, read index, pre-vote and snapshots."""

from dataclasses import dataclass

import pytest

from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.model import Member
from sos.raft.api import LogDetached
from sos.raft.election import PreVoteRound, grants_pre_vote
from sos.raft.follower import (
    Fresh,
    Matched,
    Rejected,
    Verdict,
    WouldTruncateCommitted,
    check_append,
)
from sos.raft.member_list import ChangeRefusal, ListHistory, MemberList, check_change
from sos.raft.messages import Append
from sos.raft.read_index import LocalBarrier, ReadIndexRequests, ReadRounds
from sos.raft.snapshot import (
    InstallDecision,
    SnapshotPoint,
    check_attached,
    decide_install,
    must_finish_install,
    will_attach,
)


@dataclass
class FakeLog:
    """A log that has only the terms of its entries, from ``first_index`` on."""

    first_index: int
    terms: list[int]

    @property
    def last_index(self) -> int:
        return self.first_index + len(self.terms) - 1

    def term_at(self, index: int, /) -> int:
        assert index >= self.first_index
        return self.terms[index - self.first_index]


LOG = FakeLog(10, [1, 1, 2, 2, 3])  # entries 10 to 14


def _append(prev_index: int, prev_term: int, *terms: int) -> Append:
    return Append(9, 0, prev_index, prev_term, list(terms), [b"\x01"] * len(terms))


@pytest.mark.parametrize(
    ("message", "verdict"),
    [
        (_append(14, 3), Matched(14)),
        (_append(12, 2), Matched(12)),  # A heartbeat says nothing about later entries.
        (_append(10, 1, 1, 2, 2), Matched(13)),  # A delayed append truncates nothing.
        (_append(14, 3, 3, 4), Fresh(0, 14, 3, False, 16)),
        (_append(12, 2, 2, 3, 4), Fresh(2, 14, 3, False, 15)),
        (_append(12, 2, 2, 4), Fresh(1, 13, 2, True, 14)),
        (_append(13, 2, 4), Fresh(0, 13, 2, True, 14)),
        (_append(14, 2, 4), Rejected()),
        (_append(15, 3, 4), Rejected()),
        (_append(9, 1, 1), Rejected()),
        (_append(10, 1, 1, 5), WouldTruncateCommitted(12)),
        (_append(11, 1, 5), WouldTruncateCommitted(12)),
    ],
)
def test_only_a_conflicting_entry_truncates(message: Append, verdict: Verdict) -> None:
    """P1: matching entries stay in the log (Raft dissertation 3.5)."""
    assert check_append(LOG, 12, message) == verdict


A, B, C, D = (Member(node=f"{name}@{0:016x}", address="x") for name in "abcd")
B2 = Member(node=f"b@{1:016x}", address="x")
ABC = MemberList(members=(A, B, C))


def _check(proposed: MemberList, *, own: bool = True, last: bool = True) -> ChangeRefusal | None:
    return check_change(
        ABC, proposed, leader=A.node, own_term_committed=own, last_list_committed=last
    )


def test_one_member_at_a_time() -> None:
    """P10: lists that differ by one member have overlapping quorums."""
    leaving = Member(node=B.node, address="x", leaving=True)

    assert _check(ABC.with_member(D)) is None
    assert _check(ABC.without(C.node)) is None
    assert _check(ABC.with_member(leaving)) is None
    assert _check(ABC.without(B.node).with_member(B2)) is ChangeRefusal.NOT_ONE_MEMBER
    assert _check(ABC.without(B.node).without(C.node)) is ChangeRefusal.NOT_ONE_MEMBER
    assert _check(ABC) is ChangeRefusal.NOT_ONE_MEMBER


def test_a_list_waits_for_the_one_before() -> None:
    """P10: two concurrent changes could cause a split brain."""
    assert _check(ABC.with_member(D), own=False) is ChangeRefusal.OWN_TERM_NOT_COMMITTED
    assert _check(ABC.with_member(D), last=False) is ChangeRefusal.LAST_LIST_NOT_COMMITTED


def test_other_lists_are_refused() -> None:
    """In particular, a leader must transfer leadership before it is removed."""
    assert _check(ABC.without(A.node)) is ChangeRefusal.REMOVES_LEADER
    assert _check(MemberList(members=())) is ChangeRefusal.WOULD_BE_EMPTY


def test_one_name_has_one_incarnation() -> None:
    """P16: a wiped node is a different member."""
    with pytest.raises(AssertionError):
        MemberList(members=(A, B, B2))


def test_the_list_in_force_follows_the_log() -> None:
    """A list takes effect when it is appended, and truncation restores the previous list."""
    lists = ListHistory(base_index=5, base=ABC)
    with_d = ABC.with_member(D)

    lists.append(8, with_d)
    lists.append(11, with_d.without(B.node))
    assert (lists.effective_index, lists.effective) == (11, with_d.without(B.node))
    assert not lists.truncate_from(12)
    assert lists.truncate_from(9)
    assert (lists.effective_index, lists.effective) == (8, with_d)
    lists.applied(8)
    assert not lists.truncate_from(9)
    assert lists.effective == with_d
    lists.reset(20, ABC)
    assert (lists.effective_index, lists.effective) == (20, ABC)


VOTERS = frozenset({"a", "b", "c"})


def test_a_round_needs_a_majority_after_it_began() -> None:
    """P8: only a voter's reply to this round in this term counts (Raft dissertation 6.4)."""
    rounds: ReadRounds[str] = ReadRounds(seq=100, retry_s=1.0)
    rounds.add("first")
    seq = rounds.begin(now_s=0.0, term=3, commit_index=7)
    assert seq == 101

    rounds.answered("b", 100, 3)
    rounds.answered("b", 101, 2)
    rounds.answered("non-member", 101, 3)
    assert rounds.finished(term=3, voters=VOTERS, self_node="a") == []
    rounds.answered("b", 101, 3)
    assert rounds.finished(term=4, voters=VOTERS, self_node="a") == []
    assert rounds.finished(term=3, voters=VOTERS, self_node="a") == [(7, ["first"])]
    assert rounds.idle


def test_waiters_share_rounds_and_none_blocks() -> None:
    """P17: earlier waiters share a round, and a lost reply does not delay the next round."""
    rounds: ReadRounds[str] = ReadRounds(seq=0, retry_s=1.0)
    rounds.add("one")
    rounds.add("two")
    assert rounds.begin(now_s=0.0, term=3, commit_index=7) == 1
    rounds.add("three")
    assert rounds.begin(now_s=0.5, term=3, commit_index=8) is None
    assert rounds.begin(now_s=1.0, term=3, commit_index=9) == 2

    rounds.answered("c", 2, 3)

    done = rounds.finished(term=3, voters=VOTERS, self_node="a")
    assert done == [(7, ["one", "two"]), (9, ["three"])]


def test_a_leader_alone_confirms_itself() -> None:
    """A single node is its own quorum."""
    rounds: ReadRounds[str] = ReadRounds(seq=0, retry_s=1.0)
    rounds.add("one")
    rounds.begin(now_s=0.0, term=1, commit_index=4)

    assert rounds.finished(term=1, voters=frozenset({"a"}), self_node="a") == [(4, ["one"])]


def _nobody(index: int | None) -> None:
    """A callback that is never called."""


def test_a_read_index_request_is_retried() -> None:
    """One request is in flight at a time and is retried. A rejected request serves no waiter."""
    requests = ReadIndexRequests(seq=5, retry_s=1.0, pause_s=0.1)
    waiter = LocalBarrier(_nobody, 3.0)
    requests.add(waiter)
    assert requests.next_request(now_s=0.0) == 6
    assert requests.next_request(now_s=0.9) is None
    assert requests.next_request(now_s=1.0) == 7

    requests.unanswered(7, now_s=1.0)
    assert requests.answered(6) == []
    assert requests.answered(7) == []
    assert requests.next_request(now_s=1.05) is None
    assert requests.next_request(now_s=1.1) == 9
    assert requests.answered(9) == [waiter]
    assert requests.idle


def test_a_late_reply_serves_only_earlier_waiters() -> None:
    """P8: a distant leader's replies are all late, and a later waiter may know of a newer write."""
    requests = ReadIndexRequests(seq=5, retry_s=1.0, pause_s=0.1)
    first, second, third = (LocalBarrier(_nobody, deadline_s) for deadline_s in (3.0, 4.0, 5.0))
    for number, waiter in enumerate((first, second, third)):
        requests.add(waiter)
        assert requests.next_request(now_s=float(number)) == 6 + number

    assert requests.answered(9) == []  # This reply is for a request from before a restart.
    assert requests.answered(6) == [first]
    assert requests.answered(6) == []
    assert requests.answered(8) == [second, third]
    assert requests.idle


def test_expired_waiters_are_removed() -> None:
    """P17: every barrier ends by its deadline."""
    requests = ReadIndexRequests(seq=5, retry_s=1.0, pause_s=0.1)
    waiters = [LocalBarrier(_nobody, deadline_s) for deadline_s in (1.0, 2.0)]
    for waiter in waiters:
        requests.add(waiter)

    assert requests.drop(lambda waiter: waiter.deadline_s <= 1.5) == waiters[:1]
    assert requests.take_all() == waiters[1:]


def test_a_majority_of_grants_lets_an_election_begin() -> None:
    """P17: an isolated node cannot disrupt the cluster (Raft dissertation 9.6)."""
    round_ = PreVoteRound(round_s=0.5, resend_s=0.1, slowdown=Slowdown())
    assert not round_.due(now_s=0.0, term=4, voters=VOTERS, self_node="a")
    assert round_.ask(now_s=0.0)
    assert not round_.ask(now_s=0.05)

    round_.granted_by("non-member", 4)
    round_.granted_by("b", 3)
    assert not round_.due(now_s=0.1, term=4, voters=VOTERS, self_node="a")
    round_.granted_by("b", 4)
    assert round_.due(now_s=0.2, term=4, voters=VOTERS, self_node="a")
    assert not round_.due(now_s=0.3, term=4, voters=VOTERS, self_node="a")


def test_grants_of_an_old_round_are_void() -> None:
    """A grant only says that the voter has no leader at that moment."""
    round_ = PreVoteRound(round_s=0.5, resend_s=0.1, slowdown=Slowdown())
    round_.due(now_s=0.0, term=4, voters=VOTERS, self_node="a")
    round_.granted_by("b", 4)

    assert not round_.due(now_s=0.6, term=4, voters=VOTERS, self_node="a")


@pytest.mark.parametrize(
    ("candidate", "heard_s", "leads", "granted"),
    [
        ((3, 9), 1.0, False, True),
        ((4, 1), 1.0, False, True),
        ((3, 8), 1.0, False, False),
        ((2, 99), 1.0, False, False),
        ((3, 9), 0.4, False, False),
        ((3, 9), 1.0, True, False),
    ],
)
def test_when_a_pre_vote_is_granted(
    candidate: tuple[int, int], heard_s: float, leads: bool, granted: bool
) -> None:
    """P17: a grant needs an up-to-date log and no live leader."""
    assert granted == grants_pre_vote(
        candidate_log=candidate,
        own_log=(3, 9),
        leader_heard_s_ago=heard_s,
        election_s_min=0.5,
        leads_with_quorum=leads,
    )


def _point(index: int, term: int) -> SnapshotPoint:
    entries = ((b"\x01", index - 1, term), (b"\x01", index, term))
    return SnapshotPoint(index=index, term=term, entries=entries)


@pytest.mark.parametrize(
    ("point", "decision"),
    [
        (_point(12, 2), InstallDecision.IGNORE),
        (_point(11, 1), InstallDecision.IGNORE),
        (_point(13, 2), InstallDecision.RAISE_COMMIT),
        (_point(14, 3), InstallDecision.RAISE_COMMIT),
        (_point(14, 4), InstallDecision.INSTALL),
        (_point(20, 4), InstallDecision.INSTALL),
    ],
)
def test_a_matching_log_is_kept(point: SnapshotPoint, decision: InstallDecision) -> None:
    """P1: entries after a snapshot may be acknowledged (Raft paper, section 7)."""
    assert decide_install(LOG, 12, point) is decision


def test_an_interrupted_install_is_finished() -> None:
    """P22: the crash came after the catalog swap and before the journal reset."""
    point = _point(20, 4)

    assert must_finish_install(LOG, (20, 4), point)
    assert not must_finish_install(LOG, (14, 3), None)
    # The catalog has applied entries since, so this is not an interrupted install.
    assert not must_finish_install(LOG, (21, 4), point)
    assert not must_finish_install(LOG, (13, 2), _point(13, 2))


def test_a_restored_snapshot_does_not_erase_the_log() -> None:
    """The catalog is a restored backup of a fresh snapshot that is older than the whole journal."""
    old = (LOG.first_index - 1, 1)

    assert not must_finish_install(LOG, old, _point(*old))
    assert not will_attach(LOG, old, is_as_installed=True)


@pytest.mark.parametrize("applied", [(15, 3), (14, 2), (9, 1)])
def test_a_log_without_the_applied_entry_is_refused(applied: tuple[int, int]) -> None:
    """P16: such a node must rejoin as a wiped member."""
    check_attached(LOG, (14, 3))

    with pytest.raises(LogDetached):
        check_attached(LOG, applied)
