"""Fixed schedules that check the Raft engine's behaviour in specific situations."""

import errno
from copy import replace
from typing import Any

import pytest

from sos.base.errors import EXIT_DAMAGE, EXIT_DISK, Corruption, FatalStop
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.model import Member
from sos.raft.api import (
    Applied,
    LogDetached,
    LogEntry,
    ProposeOutcome,
    Refused,
    RefusedReason,
    Unknown,
)
from sos.raft.log.journal import open_journal
from sos.raft.messages import (
    ConfirmTerm,
    MessageRefused,
    ReadIndexReply,
    ReadIndexRequest,
    Transfer,
    decode,
    encode,
    encode_members,
)
from sos.raft.node import RaftNode
from sos.raft.snapshot import InstallDecision, SnapshotPoint
from tests.support.faults.simdisk import SimDisk
from tests.support.raft_sim.cluster import JOURNAL, Bed, BedSettings, Crash, Host
from tests.support.raft_sim.schedule import take_all_back


def _raft(host: Host) -> RaftNode:
    assert host.raft is not None
    return host.raft


def _ready(nodes: int = 3, seed: int = 1) -> tuple[Bed, Host, list[Host]]:
    bed = Bed(seed, BedSettings(nodes=nodes))
    leader = bed.wait_leader()
    bed.world.run_for(0.5)
    return bed, leader, [host for host in bed.hosts.values() if host is not leader]


def _propose(bed: Bed, host: Host, payload: bytes, seconds: float = 1.0) -> list[ProposeOutcome]:
    outcomes: list[ProposeOutcome] = []
    host.run(lambda raft: raft.propose(payload, outcomes.append))
    bed.world.run_for(seconds)
    return outcomes


def _wiped(bed: Bed, host: Host) -> Host:
    """Replace ``host`` with a fresh node, whose state machine is in its initial state."""
    new = bed.wipe(host)
    bed.world.run_for(1.0)
    return new


def test_a_killed_leader_is_replaced_with_one_election() -> None:
    """P17: this holds after ten idle seconds too, when unmodified PySyncObj needs two elections."""
    for seed in range(5):
        bed, leader, others = _ready(seed=seed)
        bed.world.run_for(10.0)
        term, start = _raft(leader).term, bed.world.now

        leader.kill()
        assert bed.world.wait_for(lambda b=bed, o=others: b.leader() in o, 4.0)

        assert bed.world.now - start < 1.0
        assert max(bed.checker.leaders) == term + 1
        assert {term for _, term in bed.checker.votes} <= {*range(1, term + 2)}
        bed.check()


def test_a_silent_leader_is_replaced_within_the_timeouts() -> None:
    """P17: a paused or partitioned leader closes no connection."""
    bed, leader, others = _ready()
    start = bed.world.now

    leader.paused = True
    assert bed.world.wait_for(lambda: bed.leader() in others, 4.0)

    assert bed.world.now - start < 2.0
    leader.resume()
    bed.settle()


def test_long_conflicting_tail_is_replaced_in_one_step() -> None:
    """P17: unmodified PySyncObj backs off one entry per heartbeat, or 110 s for a thousand."""
    bed, leader, _ = _ready()
    for host in bed.hosts.values():
        assert host.journal is not None
    bed.network.isolate(leader.name)
    for _ in range(20):
        for _ in range(50):
            bed.write(leader)
        bed.world.run_for(0.03)
    assert leader.journal is not None
    assert leader.journal.last_index > 900
    bed.world.run_for(4.0)
    new = bed.wait_leader()
    assert new is not leader

    start = bed.world.now
    bed.network.heal()
    bed.write(new)
    bed.settle()

    assert bed.world.now - start < 3.0
    assert bed.world.counts["truncation"] == 1


def test_every_proposal_gets_an_outcome() -> None:
    """P17: the proposals of a partitioned leader end as unknown at their deadline."""
    bed, leader, _ = _ready()
    bed.network.isolate(leader.name)
    outcomes: list[ProposeOutcome] = []
    for _ in range(5):
        bed.write(leader, then=outcomes.append)

    bed.world.run_for(bed.settings.raft.commit_s_max + 0.5)

    assert outcomes == [Unknown()] * 5
    bed.network.heal()
    bed.settle()


def test_barriers_fail_at_their_deadline_without_a_majority() -> None:
    """P15: without a majority no barrier passes, and each one fails at its deadline."""
    bed, leader, others = _ready()
    for host in bed.hosts.values():
        bed.network.isolate(host.name)
    answers: list[int | None] = []
    for host in (leader, *others):
        bed.read(host, then=answers.append)

    bed.world.run_for(bed.settings.raft.barrier_s_max + 0.5)

    assert answers == [None] * 3


def test_reads_wait_for_the_catalog_commit_but_write_replies_do_not() -> None:
    """P8, P22: a result is final once its entry is committed, but reads see the state machine."""
    bed, leader, _ = _ready()
    bed.world.run_for(0.2)
    acked: list[ProposeOutcome] = []
    bed.write(leader, then=acked.append)
    assert bed.world.wait_for(lambda: bool(acked), 1.0, 1e-4)
    outcome = acked[0]
    assert isinstance(outcome, Applied)
    assert _raft(leader).applied_index == leader.machine.index < outcome.index
    index: list[int | None] = []
    start = bed.world.now

    bed.read(leader, then=index.append)
    assert bed.world.wait_for(lambda: _raft(leader).applied_index >= outcome.index, 1.0, 1e-4)

    assert bed.world.now - start < bed.settings.raft.apply_gather_s / 2
    assert bed.world.wait_for(lambda: index == [outcome.index], 1.0, 1e-4)
    assert leader.machine.index == outcome.index
    bed.check()


def test_next_append_or_an_early_heartbeat_carries_the_commit_index() -> None:
    """A write costs one append and one reply for each follower."""
    bed, leader, others = _ready()
    acked: list[ProposeOutcome] = []
    frames_before = bed.network.frames
    for count in range(1, 51):
        bed.write(leader, then=acked.append)
        assert bed.world.wait_for(lambda count=count: len(acked) == count, 1.0, 1e-4)
    assert bed.network.frames - frames_before <= 50 * 2 * len(others)

    bed.world.run_for(bed.settings.raft.heartbeat_s * 0.6)

    assert {_raft(host).commit_index for host in others} == {_raft(leader).commit_index}
    bed.check()


def test_lagging_follower_batches_its_commits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each commit of the state machine costs a sync, which would slow down catching up."""
    settings = BedSettings()
    bed = Bed(1, replace(settings, raft=replace(settings.raft, held_bytes_max=1_000_000)))
    leader = bed.wait_leader()
    behind = next(host for host in bed.hosts.values() if host is not leader)
    bed.network.isolate(behind.name)
    for _ in range(100):
        bed.write(leader)
        bed.world.run_for(0.01)
    assert leader.machine.index > 100
    commits: list[int] = []
    commit = behind.machine.commit

    def counted() -> None:
        commit()
        commits.append(behind.machine.index)

    monkeypatch.setattr(behind.machine, "commit", counted)
    bed.network.heal()
    bed.settle()

    assert behind.machine.index > 100
    assert len(commits) < 10
    bed.check()


@pytest.mark.parametrize("writes_s", [0, 500])
def test_rate_limited_learner_catches_up_with_any_writer(writes_s: int) -> None:
    """The base rate for a learner is 250 entries per second here, less than the write rate."""
    bed = Bed(1, BedSettings(kept_bytes=1 << 20))
    leader = bed.wait_leader()
    for _ in range(150):
        bed.write(leader, padding=120)
        bed.world.run_for(0.005)
    new = _wiped(bed, next(host for host in bed.hosts.values() if host is not leader))
    leader.run(lambda raft: raft.set_learners([new.name]))

    def behind_after(seconds: float) -> int:
        for _ in range(round(seconds * writes_s)):
            bed.write(leader, padding=120)
            bed.world.run_for(1 / writes_s)
        bed.world.run_for(0 if writes_s else seconds)
        return _raft(leader).commit_index - _raft(leader).match_index(new.name)

    assert behind_after(0.4) > 40 or writes_s
    assert behind_after(1.0) < 20
    bed.check()


def test_follower_read_does_not_wait_for_a_heartbeat() -> None:
    """P8: the read index reply also carries the commit index to the follower."""
    bed, leader, others = _ready()
    acked: list[ProposeOutcome] = []
    bed.write(leader, then=acked.append)
    assert bed.world.wait_for(lambda: bool(acked), 1.0, 1e-4)
    outcome = acked[0]
    assert isinstance(outcome, Applied)
    index: list[int | None] = []
    start = bed.world.now

    bed.read(others[0], then=index.append)
    assert bed.world.wait_for(lambda: _raft(others[0]).applied_index >= outcome.index, 1.0, 1e-4)

    assert bed.world.now - start < 0.02
    assert bed.world.wait_for(lambda: index == [outcome.index], 1.0, 1e-4)
    bed.check()


@pytest.mark.parametrize(
    ("nodes", "behind", "asks_others"), [(3, 0, False), (3, 1, True), (5, 0, True)]
)
def test_read_index_request_in_the_leaders_term_confirms_leadership(
    nodes: int, behind: int, asks_others: bool
) -> None:
    """P8: with three voters, the requester and the leader are a majority.

    A requester from another term, or one of five voters, is not enough.
    """
    bed, leader, others = _ready(nodes)
    frames: list[object] = []

    def keep(source: str, target: str, data: bytes) -> bool:
        if source == leader.name:
            frames.append(decode(data))
        return False

    bed.network.drop = keep
    ask = encode(ReadIndexRequest(7, _raft(leader).term - behind))
    leader.frame(others[0].name, ask)
    bed.world.run_for(0.05)

    assert [frame.seq for frame in frames if isinstance(frame, ReadIndexReply)] == [7]
    assert any(isinstance(frame, ConfirmTerm) for frame in frames) == asks_others


@pytest.mark.parametrize(("nodes", "silent"), [(3, 0), (3, 1), (4, 1), (5, 2)])
def test_read_during_a_round_starts_the_next_round_at_once(nodes: int, silent: int) -> None:
    """If only a bare majority replies, no message follows the round. The read must not need a
    tick.
    """
    bed, leader, others = _ready(nodes)
    bed.network.delay_s = (0.0005, 0.0005)
    for host in others[:silent]:
        bed.network.isolate(host.name)
    answered_at: list[float] = []

    for _ in range(10):  # a tick may happen to fall into some of the rounds
        bed.world.run_for(0.033)
        start = bed.world.now
        answered_at.clear()
        for _ in range(2):
            bed.read(leader, then=lambda _: answered_at.append(bed.world.now))
        assert bed.world.wait_for(lambda: len(answered_at) == 2, 1.0, 1e-4)

        assert answered_at[1] - start < 0.003, "more than two round trips"
    bed.check()


def test_lost_confirmation_request_is_resent() -> None:
    """A gateway has one barrier pending at a time, so no further read would start a new round."""
    bed, leader, (silent, needed) = _ready()
    bed.network.isolate(silent.name)
    answers: list[int | None] = []

    bed.read(leader, then=answers.append)
    bed.network.reset(leader.name, needed.name)

    assert bed.world.wait_for(lambda: bool(answers), 1.0, 0.01)
    assert answers[0] is not None
    bed.check()


@pytest.mark.parametrize("seed", range(1, 6))
def test_a_read_asks_a_new_leader_at_once(seed: int) -> None:
    """The read does not wait 250 ms more for the old leader, which is silent but connected."""
    settings = BedSettings()  # the read must outlast an election of several rounds
    bed = Bed(seed, replace(settings, raft=replace(settings.raft, barrier_s_max=5.0)))
    leader = bed.wait_leader()
    bed.world.run_for(0.5)
    others = [host for host in bed.hosts.values() if host is not leader]
    bed.network.drop = lambda source, target, _: leader.name in (source, target)
    answers: list[int | None] = []
    for host in others:
        bed.read(host, then=answers.append)

    assert bed.world.wait_for(lambda: any(_raft(host).is_leader for host in others), 3.0, 0.001)

    assert bed.world.wait_for(lambda: len(answers) == 2, 0.04, 0.001)
    assert None not in answers
    bed.check()


def test_only_the_leader_takes_proposals() -> None:
    """P3: a follower refuses a proposal, which then certainly has no effect."""
    bed, _, others = _ready()

    assert _propose(bed, others[0], b"\x01\x93\x01\x01\xc4\x00") == [
        Refused(reason=RefusedReason.NOT_LEADER)
    ]


def test_leadership_is_handed_over() -> None:
    """P17: a planned stop costs no election timeout and loses no proposal."""
    bed, leader, others = _ready()
    outcomes: list[ProposeOutcome] = []
    for _ in range(10):
        bed.write(leader, then=outcomes.append)
    start = bed.world.now

    leader.run(lambda raft: raft.transfer_leadership())
    assert bed.world.wait_for(lambda: bed.leader() in others, 2.0)

    assert bed.world.now - start < 0.1
    bed.settle()
    assert len(outcomes) == 10
    assert not any(isinstance(outcome, Unknown) for outcome in outcomes)


def test_transfer_request_of_an_old_term_starts_no_election() -> None:
    """P17: a former leader's transfer request that could not be served then is ignored later."""
    bed, leader, others = _ready()
    raft = _raft(others[0])
    raft._election._transfer_term = raft.term - 1

    bed.world.run_for(2.0)

    assert bed.leader() is leader
    assert raft.term == _raft(leader).term
    bed.settle()


def test_an_apply_that_raises_stops_the_process(monkeypatch: pytest.MonkeyPatch) -> None:
    """P19: the entry is neither retried forever nor skipped, and nothing is acknowledged."""
    bed, leader, _ = _ready()
    stops: list[FatalStop] = []

    def note(host: Host, stop: FatalStop) -> bool:
        stops.append(stop)
        return True

    bed.may_stop = note

    def explode(entries: list[LogEntry]) -> list[object]:
        raise ZeroDivisionError

    monkeypatch.setattr(leader.machine, "apply", explode)
    acked = bed.checker.acked_max
    bed.write(leader)
    bed.world.run_for(0.5)

    assert [stop.exit_code for stop in stops] == [70]
    assert bed.checker.acked_max == acked


def test_corruption_in_a_listener_exits_as_damage() -> None:
    """The core reads its catalog when a barrier passes, which happens inside a Raft tick."""
    bed, leader, _ = _ready()
    codes: list[int] = []

    def note(host: Host, stop: FatalStop) -> bool:
        codes.append(stop.exit_code)
        return True

    def read(index: int | None) -> None:
        raise Corruption("a corrupt key")

    bed.may_stop = note
    _raft(leader).barrier(read)
    bed.world.run_for(0.5)

    assert codes == [EXIT_DAMAGE]


def test_disk_error_stops_the_process() -> None:
    """P19: nothing is acknowledged after a failed sync."""
    bed, _, others = _ready()
    codes: list[int] = []

    def note(host: Host, stop: FatalStop) -> bool:
        codes.append(stop.exit_code)
        return host is others[0]

    bed.may_stop = note
    others[0].disk.fail("fdatasync", 1, "eio")
    leader = bed.leader()
    assert leader is not None
    bed.write(leader)
    bed.world.run_for(0.5)

    assert codes == [74]
    assert not others[0].is_up
    bed.check()


def test_foreign_frame_is_refused() -> None:
    """P20: the engine raises ``MessageRefused``, so that the transport closes the connection."""
    _, leader, others = _ready()

    with pytest.raises(MessageRefused):
        _raft(leader).on_frame(others[0].name, b"\x80\x02}q\x00.")

    assert _raft(leader).is_leader


def test_a_cluster_of_one_works() -> None:
    """A single node elects itself, commits and passes barriers without peers."""
    bed = Bed(3, BedSettings(nodes=1))
    leader = bed.wait_leader()
    answers: list[int | None] = []
    bed.write(leader)
    bed.read(leader, then=answers.append)
    bed.world.run_for(0.5)

    assert bed.checker.acked_max == 3
    assert answers[0] is not None
    leader.kill(power=True)
    bed.heal()
    bed.settle()


# --- members --------------------------------------------------------------------------------------
def test_a_wiped_member_is_admitted_by_two_entries() -> None:
    """P16: an unlisted node has no vote. One entry removes the old incarnation, one adds the
    new.
    """
    bed, leader, others = _ready()
    old, other = others
    new = _wiped(bed, old)
    last = leader.journal.last_index if leader.journal is not None else 0

    # An unlisted node is connected, but receives no entries.
    assert new.name not in [peer.node for peer in _raft(leader).peers()]
    assert _raft(new).applied_index == 1

    # A learner receives entries, but does not count towards the quorum.
    leader.run(lambda raft: raft.set_learners([new.name]))
    bed.write(leader)
    bed.world.run_for(1.0)
    assert _raft(new).applied_index == last + 1
    assert [_raft(host)._membership.is_joining for host in (new, other)] == [True, False]
    other.paused = True
    acked = bed.checker.acked_max
    bed.write(leader)
    bed.world.run_for(0.5)
    assert bed.checker.acked_max == acked
    other.resume()
    bed.world.run_for(1.0)

    # The learner becomes a voter in two steps.
    swap = bed.members.without(old.name).with_member(Member(node=new.name, address="x"))
    refused = Refused(reason=RefusedReason.MEMBERS_RULE)
    assert _propose(bed, leader, encode_members(swap)) == [refused]
    for members in (bed.members.without(old.name), swap):
        (outcome,) = _propose(bed, leader, encode_members(members))
        assert isinstance(outcome, Applied)
        assert outcome.result == members
    assert new.name in _raft(new).members.nodes
    other.paused = True
    acked = bed.checker.acked_max
    bed.write(leader)
    bed.world.run_for(0.5)
    assert bed.checker.acked_max > acked


def test_removed_member_learns_of_its_removal_and_never_campaigns() -> None:
    """P17: the member receives the committed entry that removes it, and no later entry."""
    bed, leader, others = _ready()
    gone = others[0]
    without = bed.members.without(gone.name)

    (outcome,) = _propose(bed, leader, encode_members(without))
    assert isinstance(outcome, Applied)
    for _ in range(3):
        bed.write(leader)
        bed.world.run_for(0.5)
    term = _raft(leader).term
    bed.world.run_for(10.0)

    assert gone.journal is not None
    assert gone.journal.last_index == outcome.index
    assert gone.name not in _raft(gone).members.nodes
    assert (_raft(leader).is_leader, _raft(leader).term) == (True, term)


def test_truncated_member_list_is_reverted() -> None:
    """P10: when a new leader truncates the effective member list, the previous list applies."""
    bed, leader, others = _ready()
    bed.network.isolate(leader.name)
    without = bed.members.without(others[0].name)
    leader.run(lambda raft: raft.propose(encode_members(without), lambda _: None))
    bed.world.run_for(5.0)
    assert _raft(leader).members == without

    bed.network.heal()
    bed.settle()

    assert _raft(leader).members == bed.members
    assert leader.name in _raft(leader).members.nodes


def test_effective_member_list_survives_a_restart() -> None:
    """This includes a list that is in the log but not yet applied."""
    bed, leader, others = _ready()
    without = bed.members.without(others[0].name)
    for host in others:
        bed.network.cut_off(host.name, leader.name)  # no acknowledgement comes back
    leader.run(lambda raft: raft.propose(encode_members(without), lambda _: None))
    bed.world.run_for(0.3)
    assert _raft(others[1]).members == without

    others[1].kill(power=True)
    others[1].start()

    assert _raft(others[1]).members == without
    assert others[1].machine.members == bed.members


def test_queued_removal_is_also_undone_when_faults_end() -> None:
    """P17: the removal is proposed before the faults end, and appended after a failed transfer."""
    bed, leader, others = _ready()
    bed.is_static = False
    bed.network.drop = lambda source, target, data: isinstance(decode(data), Transfer)
    removed: list[ProposeOutcome] = []
    without = encode_members(bed.members.without(others[0].name))
    leader.run(lambda raft: raft.transfer_leadership())
    leader.run(lambda raft: raft.propose(without, removed.append))
    assert _raft(leader).members == bed.members

    bed.heal()
    take_all_back(bed)
    bed.settle()

    assert [type(outcome) for outcome in removed] == [Applied]
    assert {host.machine.members for host in bed.hosts.values()} == {bed.members}


# --- starts ---------------------------------------------------------------------------------------
def test_a_lost_journal_is_noticed() -> None:
    """P16: a catalog that is ahead of its log means that the node lost acknowledged entries."""
    bed, leader, others = _ready()
    for _ in range(5):
        bed.write(leader)
    bed.world.run_for(1.0)
    host, other = others
    state = host.machine
    host.kill()
    fresh = Bed(9, BedSettings(nodes=1)).hosts[f"n1@{1:016x}"]
    assert fresh.journal is not None

    class Machine:
        def applied(self) -> tuple[int, int]:
            return state.index, state.term

        def apply(self, entries: object, /, *, hold: bool = False) -> list[object]:
            raise AssertionError

        def commit(self) -> None:
            raise AssertionError

        held_bytes = 0

    with pytest.raises(LogDetached):
        RaftNode(
            self_id=host.name,
            members=state.members,
            journal=fresh.journal,
            machine=Machine(),
            links=other,
            clock=host.clock,
            slowdown=Slowdown(),
            ids=host.ids,
        )


@pytest.mark.parametrize("effects", range(1, 12))
def test_an_install_survives_a_crash_at_each_step(
    effects: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """P22: the node crashes between the catalog swap and the journal reset, or during the reset."""
    bed, leader, others = _ready()
    bed.sync_every = 1
    host = others[0]
    host.kill()
    for _ in range(60):
        for _ in range(5):
            bed.write(leader, padding=300)
        bed.world.run_for(0.1)
    bed.fetch_s_max = 0.06
    host.start()
    fired: list[int] = []
    plain: Any = host.machine.swap

    def swap(state: Any) -> None:
        fired.append(effects)
        plain(state)
        host.crash_in = effects

    monkeypatch.setattr(host.machine, "swap", swap)
    assert bed.world.wait_for(lambda: bool(fired) and not host.is_up, 5.0) or host.is_up
    assert fired
    host.crash_in = None
    if not host.is_up:
        host.start()
    bed.settle()
    bed.check()


@pytest.mark.parametrize("crash", ["nowhere", "before the swap", "before the reset"])
def test_snapshot_of_a_newer_term_persists_that_term_first(crash: str) -> None:
    """P1, P9: the snapshot's source follows a leader that the receiver has never heard from.

    Otherwise the journal would hold entries of a term that the vote file lacks, and the next start
    would report damage.
    """
    bed, leader, others = _ready()
    near, far = others
    bed.network.isolate(far.name)
    bed.world.run_for(3.0)
    near.campaign()
    assert bed.world.wait_for(lambda: _raft(near).is_leader, 2.0)
    for _ in range(5):
        bed.write(near)
    bed.world.run_for(1.0)
    point = _raft(leader).snapshot_point()
    assert point is not None
    state, members = leader.machine.copy_at(point), leader.machine.members
    assert point.term > _raft(far).term

    def swap() -> None:
        if crash == "before the swap":
            raise Crash
        far.machine.swap(state)
        if crash == "before the reset":
            raise Crash

    far.run(lambda raft: raft.install(point, members, swap))
    assert far.is_up == (crash == "nowhere")
    if far.is_up:
        assert _raft(far).term == point.term
        far.kill(power=True)
    for _ in range(2):  # the first start may finish an install, the second reads the result
        far.start()
        bed.check()
        assert _raft(far).term >= point.term
        far.kill(power=True)
    bed.heal()
    bed.settle()


def test_late_snapshot_keeps_entries_acknowledged_after_it() -> None:
    """P1: a snapshot that the log has overtaken only raises the commit index."""
    bed, leader, (near, _) = _ready()
    committed = _raft(near).commit_index
    for _ in range(5):
        bed.write(leader)
    assert near.journal is not None
    journal, last = near.journal, committed + 5
    assert bed.world.wait_for(lambda: journal.last_index == last, 1.0, step_s=0.0001)
    assert _raft(near).commit_index == committed
    entries = journal.read_entries(committed + 1, 2, 1 << 20)
    point = SnapshotPoint(index=committed + 2, term=entries[1][2], entries=(entries[0], entries[1]))

    near.run(lambda raft: raft.install(point, leader.machine.members, lambda: None))

    assert near.journal.last_index == last
    bed.settle()


@pytest.mark.parametrize("decision", [InstallDecision.IGNORE, InstallDecision.RAISE_COMMIT])
def test_fetched_snapshot_overtaken_by_the_log_is_not_installed(decision: InstallDecision) -> None:
    """P1: the snapshot's entries arrived meanwhile, with or without their commit index."""
    bed, leader, (near, _) = _ready()
    bed.copy_starts_in_s, bed.fetch_s_max = lambda host, source: 0.0, 0.1
    bed.network.delay_s = (0.003, 0.0031)
    before = leader.machine.index
    bed.write(leader)
    assert bed.world.wait_for(lambda: _raft(leader).commit_index > before, 1.0, step_s=0.0001)
    near.paused = decision is InstallDecision.RAISE_COMMIT
    bed.world.run_for(0.1)
    near.on_need_snapshot(leader.name, before)
    bed.world.run_for(0.2)

    assert bed.world.counts[f"snapshot_{decision.value}"] == 1
    assert not bed.world.counts["snapshot_install"]
    bed.heal()
    bed.settle()


def test_torn_tail_is_truncated_without_losing_acknowledged_entries() -> None:
    """P1: the power fails between a write of several sectors and its sync."""
    for seed in range(1, 41):  # The surviving sectors are random, and few choices tear.
        bed, leader, (near, _) = _ready(seed=seed)
        for _ in range(60):
            near.power_fails_at_write = True
            bed.write(leader, padding=600)
            assert bed.world.wait_for(lambda near=near: not near.is_up, 1.0)
            bed.heal()
            bed.settle()
        if bed.world.counts["torn_tail"]:
            break

    assert bed.world.counts["torn_tail"]
    bed.power_cut_everywhere()
    bed.heal()
    bed.settle()


def test_lost_journal_is_not_mistaken_for_an_interrupted_install() -> None:
    """P16: an empty journal beside an installed catalog has lost its vote too, so it is not
    reset.
    """
    bed, leader, others = _ready()
    for _ in range(5):
        bed.write(leader)
    bed.world.run_for(1.0)
    point = _raft(leader).snapshot_point()
    assert point is not None
    installed = (point.index, point.term)
    fresh = SimDisk()
    fresh.mkdir(JOURNAL)
    fresh.fsync_directory("/")
    journal = open_journal(fresh, JOURNAL, incarnation="0" * 16)

    class Machine:
        def applied(self) -> tuple[int, int]:
            return installed

        def apply(self, entries: object, /, *, hold: bool = False) -> list[object]:
            raise AssertionError

        def commit(self) -> None:
            raise AssertionError

        held_bytes = 0

    with pytest.raises(LogDetached):
        RaftNode(
            self_id=others[0].name,
            members=bed.members,
            journal=journal,
            machine=Machine(),
            links=others[0],
            clock=others[0].clock,
            slowdown=Slowdown(),
            ids=others[0].ids,
            installed_at=point,
        )


# --- disk errors outside a tick -------------------------------------------------------------------
def _with_old_segments() -> tuple[Bed, Host]:
    bed, leader, _ = _ready()
    bed.sync_every = 10**9  # nothing is compacted meanwhile
    for _ in range(40):
        for _ in range(5):
            bed.write(leader, padding=300)
        bed.world.run_for(0.1)
    leader.machine.sync()
    return bed, leader


def test_an_io_error_of_compaction_stops_the_process() -> None:
    """P19: Raft must report a disk error, because the loop takes an OSError for a socket error."""
    _, leader = _with_old_segments()
    leader.disk.fail("unlink", 2, "eio")

    with pytest.raises(FatalStop) as stop:
        _raft(leader).compact(leader.machine.durable_index)

    assert stop.value.exit_code == EXIT_DISK


def test_an_io_error_of_an_install_stops_the_process() -> None:
    """P19: this holds whichever step of the install fails."""
    bed, leader, others = _ready()
    far = others[0]
    bed.network.isolate(far.name)
    for _ in range(5):
        bed.write(leader)
    bed.world.run_for(1.0)
    point = _raft(leader).snapshot_point()
    assert point is not None

    def swap() -> None:
        raise OSError(errno.EIO, "simulated")

    with pytest.raises(FatalStop) as stop:
        _raft(far).install(point, bed.members, swap)

    assert stop.value.exit_code == EXIT_DISK


def test_an_io_error_at_the_close_stops_with_its_code(monkeypatch: pytest.MonkeyPatch) -> None:
    """P19: this includes the last writes of a process that is exiting anyway."""
    _, leader, _ = _ready()

    def fail() -> None:
        raise OSError(errno.EIO, "simulated")

    assert leader.journal is not None
    monkeypatch.setattr(leader.journal, "close", fail)
    with pytest.raises(FatalStop) as stop:
        _raft(leader).close()

    assert stop.value.exit_code == EXIT_DISK


def test_full_member_takes_no_entries_and_catches_up_later() -> None:
    """The full member stays up, follows its leader and votes, while the others commit."""
    bed, leader, others = _ready()
    full = others[0]
    raft = _raft(full)
    full.is_full = True
    before = raft._log.last_index

    outcomes: list[ProposeOutcome] = []
    for _ in range(50):
        bed.write(leader, then=outcomes.append)
        bed.world.run_for(0.1)
    assert [type(outcome) for outcome in outcomes] == [Applied] * 50
    assert raft._log.last_index == before
    assert (raft.leader, bed.leader()) == (leader.name, leader), "a full disk caused an election"

    full.is_full = False
    bed.world.run_for(1.0)
    assert raft.applied_index == _raft(leader).applied_index
    bed.settle()


def test_full_majority_keeps_its_leader() -> None:
    """P17: reads continue, and pending writes are committed as soon as there is space."""
    bed, leader, others = _ready()
    for host in others:
        host.is_full = True
    term, frames = _raft(leader).term, bed.network.frames
    outcomes: list[ProposeOutcome] = []
    answers: list[int | None] = []
    for _ in range(15):
        bed.write(leader, padding=300, then=outcomes.append)  # more than the window holds
        bed.read(leader, then=answers.append)
        bed.world.run_for(0.1)
    bed.world.run_for(0.5)

    assert (bed.leader(), _raft(leader).term) == (leader, term)
    assert outcomes == []
    assert len(answers) == 15
    assert None not in answers
    assert bed.network.frames - frames < 1000, "a refused append was resent at once"

    for host in others:
        host.is_full = False
    bed.world.run_for(1.0)
    assert [type(outcome) for outcome in outcomes] == [Applied] * 15
    bed.settle()


def _segments(host: Host) -> list[str]:
    return [name for name in host.disk.listing(JOURNAL) if name.endswith(".seg")]


def test_full_member_starts_no_segment_for_a_new_term() -> None:
    """P19: a new segment would stop the node. The leader must not keep resending the entries."""
    bed, leader, (full, away) = _ready()
    away.kill()
    full.is_full = True
    for _ in range(15):
        bed.write(leader, padding=600)
    bed.world.run_for(0.5)
    segments, term = _segments(full), _raft(leader).term

    leader.kill()
    leader.start()
    bed.world.run_for(5.0)
    frames = bed.network.frames
    bed.world.run_for(1.0)

    assert bed.leader() is leader
    assert _raft(leader).term > term
    assert _segments(full) == segments
    assert bed.network.frames - frames < 60, "more than heartbeats and replies"


@pytest.mark.parametrize(("missed", "follows"), [(3, True), (6, False)])
def test_full_member_enters_a_new_term_only_if_nearly_caught_up(
    monkeypatch: pytest.MonkeyPatch, missed: int, follows: bool
) -> None:
    """If the others make progress without it, the member saves its remaining space."""
    monkeypatch.setattr("sos.raft.follower.NEAR_ENTRIES", 5)
    bed, leader, (full, successor) = _ready()
    full.is_full = True
    before = _raft(full)._log.last_index
    for _ in range(missed):
        bed.write(leader)
        bed.world.run_for(0.2)

    leader.run(lambda raft: raft.transfer_leadership(successor.name))
    bed.world.run_for(2.0)

    assert bed.leader() is successor
    assert _raft(full)._log.last_index == (_raft(successor)._log.last_index if follows else before)


@pytest.mark.parametrize("is_answer_lost", [False, True])
def test_a_full_member_takes_a_terms_first_entry_without_what_follows(is_answer_lost: bool) -> None:
    """Gateways resend the previous leader's pending writes, and those may not fit."""
    bed, old, (full, successor) = _ready()
    full.is_full = True
    raft, log = _raft(successor), _raft(full)._log
    raft._replicator._settings = replace(
        raft._replicator._settings, append_bytes_max=1 << 18, unacked_bytes_max=1 << 22
    )
    bed.write(old)
    bed.world.run_for(0.3)
    old.kill()
    assert bed.world.wait_for(lambda: raft.is_leader, 5.0, step_s=0.00005)
    first = raft._log.last_index

    bed.write(successor, padding=20_000)
    if is_answer_lost:
        assert bed.world.wait_for(lambda: log.last_index >= first, 5.0, step_s=0.00001)
        assert raft.commit_index < first
        bed.network.reset(full.name, successor.name)
    bed.world.run_for(5.0)

    assert (raft.commit_index, log.last_index) == (first, first)


def test_a_full_member_replaces_no_entry_for_a_new_term() -> None:
    """P19: a truncation would start a new segment."""
    bed, old, others = _ready()
    bed.network.isolate(old.name)
    bed.write(old)
    assert bed.world.wait_for(lambda: bed.leader() in others, 5.0)
    old.is_full = True
    segments = _segments(old)

    bed.network.heal()
    bed.world.run_for(3.0)

    assert _raft(old).leader in [host.name for host in others]
    assert _segments(old) == segments


def test_full_leader_refuses_proposals_and_can_hand_over() -> None:
    """A refused proposal certainly has no effect, and only the chosen successor takes over."""
    bed, leader, others = _ready()
    raft, successor = _raft(leader), others[1]
    leader.is_full = True

    outcomes: list[ProposeOutcome] = []
    bed.write(leader, then=outcomes.append)
    bed.world.run_for(1.0)
    assert outcomes == [Refused(reason=RefusedReason.QUEUE_FULL)]
    assert raft.transfer_leadership(successor.name)
    leader.run(RaftNode.tick)
    assert bed.world.wait_for(lambda: bed.leader() is successor, 2.0)
    assert not raft.transfer_leadership(successor.name), "a former leader began a transfer"

    leader.is_full = False
    bed.world.run_for(1.0)
    assert raft.applied_index == _raft(successor).applied_index
    bed.settle()


def test_torn_vote_file_cannot_cause_a_second_leader() -> None:
    """P9: the vote is in the very first term, where no log entry shows that the node has voted."""
    bed = Bed(1)
    first, voter, second = bed.hosts.values()
    bed.world.run_for(0.1)
    second.kill()
    first.campaign()
    assert bed.world.wait_for(lambda: (voter.name, 1) in bed.checker.votes, 1.0, step_s=0.00001)
    voter.paused = True  # so that it appends no entry of that term
    assert bed.wait_leader() is first
    first.kill()
    voter.kill(power=True)
    voter.disk.open(f"{JOURNAL}/vote", writable=True).truncate(10)

    voter.start()
    second.start()
    bed.world.run_for(5.0)

    assert bed.leader() is None
    (refusal,) = bed.checker.violations
    assert "vote file" in str(refusal)
