"""Unit tests of the proposer, replica reports, resync scheduling, GC watermark, digests and
messages.
"""

import asyncio
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sos.base.errors import (
    FatalStop,
    MajorityLostWrites,
    OutcomeUnknown,
    Unavailable,
)
from sos.base.limits import COMMIT_S_MAX, LINK_FRAME_BYTES_MAX, PROPOSALS_QUEUED_MAX
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.codec import decode_entry, encode_command, encode_result
from sos.catalog.schema.commands import (
    Command,
    DeleteEntry,
    DeleteObjects,
    ReportHolders,
    RevokeAccessKey,
)
from sos.catalog.schema.model import AccessKeyId, BlobId, NodeId
from sos.catalog.schema.results import Done, Rejection, Result
from sos.cluster.health.leader_transfer import DiskReport
from sos.cluster.monitors.digests import check_digests, diverged_members
from sos.cluster.peers import messages
from sos.cluster.peers.messages import (
    NodeReport,
)
from sos.cluster.peers.state import REPORT_S, ApplyBacklog, PeerState, check_leader
from sos.cluster.requests.proposer import CoreProposals, Proposer, RemoteOrigin
from sos.cluster.schedulers.gc_watermark import WatermarkSamples
from sos.cluster.schedulers.replica_reports import ReplicaReportQueue
from sos.cluster.time.clocks import is_clock_off
from sos.link.protocol import Answer
from sos.link.server import GatewayConnection
from sos.raft.api import Applied, ProposeOutcome, Refused, RefusedReason, Unknown
from sos.status.status_types import LeaderTable, MemberStatus
from tests.support.clock import ManualClock
from tests.support.fakes.consensus import N1, N2, FakeConsensus, FakeOrigin


def _rows(count: int, size: int = 10) -> list[tuple[bytes, int, bytes]]:
    return [(number.to_bytes(16, "big"), 1, b"c" * size) for number in range(count)]


def _with_loop(test: Callable[[], Any]) -> None:
    async def body() -> None:
        result = test()
        if asyncio.iscoroutine(result):
            await result

    asyncio.run(body())


async def _run_loop(count: int = 5) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


async def _until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(5):
        while not condition():  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(0.005)


def test_waiting_operations_share_an_entry_and_are_answered_in_order() -> None:
    """Each operation of a batched entry receives its own result."""

    async def test() -> None:
        raft, origin = FakeConsensus(), FakeOrigin()
        proposer = Proposer(raft, clock=ManualClock(), slowdown=Slowdown())
        proposer.submit(_rows(3), origin)
        await _run_loop()
        ((payload, done),) = raft.entries
        assert [o.request_id for o in decode_entry(payload)] == [row[0] for row in _rows(3)]
        done(Applied(index=2, term=1, result=[b"a", b"b", b"c"]))
        assert [origin.answers[row[0]] for row in _rows(3)] == [
            (Answer.RESULT, text) for text in (b"a", b"b", b"c")
        ]

    _with_loop(test)


def test_operations_gather_behind_entries_in_flight_without_waiting_for_them() -> None:
    async def test() -> None:
        raft, origin = FakeConsensus(), FakeOrigin()
        proposer = Proposer(raft, clock=ManualClock(), slowdown=Slowdown())
        for row in _rows(2):
            proposer.submit([row], origin)
            proposer.pump()
        for row in _rows(5)[2:]:
            proposer.submit([row], origin)
            proposer.pump()
        assert len(raft.entries) == 2

        await _until(lambda: proposer.waiting == 0)

        assert [len(decode_entry(payload)) for payload, _ in raft.entries] == [1, 1, 3]

    _with_loop(test)


@pytest.mark.parametrize(
    ("outcome", "answer"),
    [
        (Refused(reason=RefusedReason.NOT_LEADER), Answer.NO_LEADER),
        (Refused(reason=RefusedReason.DISCARDED), Answer.NO_LEADER),
        (Refused(reason=RefusedReason.QUEUE_FULL), Answer.QUEUE_FULL),
        (Unknown(), Answer.UNKNOWN),
    ],
)
def test_outcomes_keep_their_certainty(outcome: ProposeOutcome, answer: Answer) -> None:
    """Only a refused proposal is definitely not applied. Any other failure is an unknown
    outcome.
    """

    async def test() -> None:
        raft, origin = FakeConsensus(), FakeOrigin()
        Proposer(raft, clock=ManualClock(), slowdown=Slowdown()).submit(_rows(1), origin)
        await _run_loop()
        raft.entries[0][1](outcome)
        assert origin.answers[_rows(1)[0][0]][0] is answer

    _with_loop(test)


def test_batches_of_deletes_do_not_share_an_entry() -> None:
    """P17: deleting 1,000 keys takes 20 ms on every member, so 50 such batches in one entry would
    outlast an election timeout.
    """

    async def test() -> None:
        raft = FakeConsensus()
        keys = tuple(DeleteEntry(key=f"{number:016d}") for number in range(1000))
        command = encode_command(
            DeleteObjects(access_key=AccessKeyId("k"), bucket="b", entries=keys)
        )
        Proposer(raft, clock=ManualClock(), slowdown=Slowdown()).submit(
            [(request_id, 1, command) for request_id, _, _ in _rows(50)], FakeOrigin()
        )
        await _run_loop()

        assert {len(decode_entry(payload)) for payload, _ in raft.entries} == {1}

    _with_loop(test)


def test_large_answers_are_split_into_frames_that_fit() -> None:
    """An answer can be 11 KB, and a frame over the limit would stop the core or be dropped."""

    async def test() -> None:
        raft, frames = FakeConsensus(), list[bytes]()
        server = SimpleNamespace(loop=asyncio.get_running_loop(), applied_index=1)
        link = GatewayConnection(cast(Any, server), cast(Any, None))
        link.connection_made(
            cast(Any, SimpleNamespace(write=frames.append, get_extra_info=lambda _: None))
        )
        for origin in (link, RemoteOrigin(raft, N2)):
            for request_id, _, _ in _rows(1000):
                origin.answer(request_id, Answer.RESULT, bytes(11_000))
        await _run_loop()

        for sent in (frames, [message for _, message in raft.sent]):
            assert sum(map(len, sent)) > 1000 * 11_000
            assert max(map(len, sent)) < LINK_FRAME_BYTES_MAX

    _with_loop(test)


def test_the_queue_is_bounded_and_refuses_definitely() -> None:
    """Operations beyond PROPOSALS_QUEUED_MAX are rejected, which clients see as 503 SlowDown."""

    async def test() -> None:
        raft, origin = FakeConsensus(), FakeOrigin()
        proposer = Proposer(raft, clock=ManualClock(), slowdown=Slowdown())
        proposer.submit(_rows(PROPOSALS_QUEUED_MAX + 7), origin)
        refused = [answer for answer, _ in origin.answers.values()]
        assert refused == [Answer.QUEUE_FULL] * 7

    _with_loop(test)


def test_losing_leadership_rejects_queued_operations() -> None:
    """A queued operation never reached the log, so it was certainly not applied."""

    async def test() -> None:
        raft, origin = FakeConsensus(), FakeOrigin()
        proposer = Proposer(raft, clock=ManualClock(), slowdown=Slowdown())
        proposer.submit(_rows(2), origin)
        proposer.reject_queued()
        await _run_loop()
        assert raft.entries == []
        assert {answer for answer, _ in origin.answers.values()} == {Answer.NO_LEADER}

    _with_loop(test)


def test_only_continuous_failures_count_as_a_stall() -> None:
    """Steady writes and a single old failure are not stalls, because scripts wait on `sos
    doctor`.
    """
    stalled_s = []

    def test() -> None:
        clock, raft = ManualClock(), FakeConsensus()
        proposer = Proposer(raft, clock=clock, slowdown=Slowdown())
        applied = Applied(index=2, term=1, result=[b"a"])
        steps: list[tuple[ProposeOutcome, int]]
        steps = [(applied, 0), (applied, 0), (Unknown(), 1), (Unknown(), 60), (applied, 0)]
        for outcome, rest_s in steps:
            proposer.submit(_rows(1), FakeOrigin())
            proposer.pump()
            clock.advance(5)
            stalled_s.append(proposer.stalled_s)
            raft.entries.pop()[1](outcome)
            clock.advance(rest_s)

    _with_loop(test)
    assert stalled_s == [5, 5, 5, 11, 5]


def test_followers_forward_and_answer_unknown_when_the_leader_is_lost() -> None:
    """The outcome is unknown if the leader is lost after forwarding, and definite if the send
    fails.
    """

    async def test() -> None:
        clock = ManualClock()
        raft, origin = FakeConsensus(is_leader=False, leader=N2), FakeOrigin()
        proposer = Proposer(raft, clock=clock, slowdown=Slowdown())
        rows = _rows(4)
        proposer.submit(rows[:1], origin)
        assert messages.decode(raft.sent[0][1]) == messages.Proposals(rows[:1])
        proposer.take_answers(N2, [(rows[0][0], int(Answer.RESULT), b"r")])
        proposer.submit(rows[1:2], origin)
        proposer.abandon_forwarded(lambda leader: leader == N2)
        proposer.submit(rows[2:3], origin)
        clock.advance(COMMIT_S_MAX + 1)
        proposer.expire()
        raft.is_connected = False
        proposer.submit(rows[3:], origin)
        assert [origin.answers[row[0]][0] for row in rows] == [
            *(Answer.RESULT, Answer.UNKNOWN, Answer.UNKNOWN, Answer.NO_LEADER)
        ]
        proposer.take_answers(N2, [(rows[1][0], int(Answer.RESULT), b"late")])

    _with_loop(test)


def test_writes_behind_a_stalled_entry_are_refused_and_never_reach_the_log() -> None:
    async def test() -> None:
        clock = ManualClock()
        raft, origin = FakeConsensus(), FakeOrigin()
        proposer = Proposer(raft, clock=clock, slowdown=Slowdown())
        stalled, refused, delayed = _rows(3)
        for row in stalled, refused:
            proposer.submit([row], origin)
            await _run_loop()
            assert not origin.answers
            clock.advance(0.6 * COMMIT_S_MAX)
        proposer.submit([delayed], origin)
        proposer.expire()
        assert origin.answers == {refused[0]: (Answer.QUEUE_FULL, b"")}
        raft.entries[0][1](Applied(index=1, term=1, result=[b"r"]))
        await _run_loop()
        raft.entries[1][1](Applied(index=2, term=1, result=[b"s"]))
        assert origin.answers[delayed[0]] == (Answer.RESULT, b"s")
        assert len(raft.entries) == 2

    _with_loop(test)


def test_own_commands_are_resent_under_one_id() -> None:
    """The core retries its own commands by the same rules as a gateway."""

    async def test() -> None:
        raft = FakeConsensus()
        proposer = Proposer(raft, clock=ManualClock(), slowdown=Slowdown())
        own = CoreProposals(
            proposer, clock=ManualClock(), slowdown=Slowdown(), session=b"s" * 8, applied=lambda: 5
        )
        command = RevokeAccessKey(access_key=AccessKeyId("k"))
        call = asyncio.create_task(own.propose(command))
        await _run_loop()
        raft.entries[0][1](Unknown())
        await _until(lambda: len(raft.entries) == 2)
        first, second = (decode_entry(payload)[0] for payload, _ in raft.entries)
        assert first == second
        assert first.command == encode_command(command)
        raft.entries[1][1](Applied(index=6, term=1, result=[encode_result(Done())]))
        assert await call == Done()

    _with_loop(test)


def test_replica_reports_are_sequenced_and_the_newest_wins() -> None:
    """The sequence rises with every report and every restart, so a late report cannot undo a newer
    one.
    """

    async def test() -> None:
        proposed: list[ReportHolders] = []
        failing = [False]

        async def propose(command: Command) -> Result:
            assert isinstance(command, ReportHolders)
            proposed.append(command)
            if failing[0]:
                raise OutcomeUnknown("?")
            return Done()

        reports = _reports(propose, boot=3)
        blobs = [BlobId(bytes([number]) * 16) for number in range(3)]
        answers: list[bool] = []
        reports.add((blobs[0], blobs[1]), (), answers.append)
        reports.add((blobs[2],), (blobs[0],), answers.append)
        await _until(lambda: len(answers) == 2)
        failing[0] = True
        reports.add((blobs[0],), (), answers.append)
        await _until(lambda: len(answers) == 3)

        assert answers == [True, True, False]
        assert [p.sequence for p in proposed] == [(3 << 32) + 1, (3 << 32) + 2]
        assert proposed[0].gained == (blobs[1], blobs[2])
        assert proposed[0].lost == (blobs[0],)

    _with_loop(test)


def test_replica_reports_from_a_restored_backup_are_recorded() -> None:
    """P12: the log knows later starts of a restored directory, so it ignores that directory's first
    report. The report must be repeated, and not confirmed.
    """

    async def test() -> None:
        last, known = (9 << 32) + 4, [0]
        counted: list[BlobId] = []
        answers: list[bool] = []

        async def propose(command: Command) -> Result:
            assert isinstance(command, ReportHolders)
            known[0] = last  # The node's own catalog was behind.
            counted.extend(command.lost if command.sequence > last else ())
            return Done(existed=command.sequence > last)

        reports = _reports(propose, boot=5, last_sequence=lambda: known[0])
        reports.add((), (BlobId(bytes(16)),), answers.append)
        await _until(lambda: bool(counted))

        assert answers == [False]

    _with_loop(test)


def _no_overflow() -> None:
    raise AssertionError("nothing was left out")


def _reports(
    propose: Callable[[Command], Awaitable[Result]],
    *,
    boot: int = 1,
    on_overflow: Callable[[], None] = _no_overflow,
    last_sequence: Callable[[], int] = int,
) -> ReplicaReportQueue:
    return ReplicaReportQueue(
        propose,
        node=N1,
        boot=boot,
        on_overflow=on_overflow,
        last_sequence=last_sequence,
    )


@pytest.mark.parametrize("failure", [OutcomeUnknown("?"), Unavailable("no leader")])
def test_lost_replica_is_reported_until_the_catalog_records_it(failure: Exception) -> None:
    """A lost replica is reported again after a failure, and the newest state of each blob wins."""

    async def test() -> None:
        proposed: list[ReportHolders] = []
        blobs = [BlobId(bytes([number]) * 16) for number in range(3)]
        answers: list[bool] = []

        async def propose(command: Command) -> Result:
            assert isinstance(command, ReportHolders)
            proposed.append(command)
            if len(proposed) == 1:
                # The replica is restored in the meantime.
                reports.add((blobs[1],), (), answers.append)
                raise failure
            return Done()

        reports = _reports(propose)
        reports.add((), (blobs[0], blobs[1]), answers.append)
        await _until(lambda: len(answers) == 2)

        assert answers == [False, True]
        assert [set(p.lost) for p in proposed] == [{blobs[0], blobs[1]}, {blobs[0]}]
        assert proposed[1].gained == (blobs[1],)
        assert proposed[0].sequence < proposed[1].sequence

    _with_loop(test)


def test_replica_reports_continue_after_a_failed_catalog_read() -> None:
    """A shortage while reading the catalog must not end the task that sends the reports."""

    async def test() -> None:
        troubles, submitted = [Unavailable("catalog: no memory")], asyncio.Queue[Command]()

        def last_sequence() -> int:
            if troubles:
                raise troubles.pop()
            return 0

        async def propose(command: Command) -> Result:
            submitted.put_nowait(command)
            return Done()

        reports = _reports(propose, last_sequence=last_sequence)
        reports.add((), [BlobId(bytes(16))], lambda _: None)
        assert isinstance(await asyncio.wait_for(submitted.get(), 5), ReportHolders)

    _with_loop(test)


def test_report_overflow_triggers_a_full_comparison() -> None:
    """When the bounded queue overflows, the leader is asked for a full inventory comparison."""

    async def test() -> None:
        doubts: list[int] = []
        answers: list[bool] = []

        async def propose(command: Command) -> Result:
            raise Unavailable("no leader")

        reports = _reports(propose, on_overflow=lambda: doubts.append(1))
        many = [BlobId(number.to_bytes(16, "big")) for number in range(150_000)]
        reports.add((), many, answers.append)
        assert not doubts
        reports.add((), many, answers.append)
        assert (doubts, answers) == ([1], [False])

    _with_loop(test)


def test_own_commands_that_the_catalog_forgot_are_unknown() -> None:
    """A request that is too old to deduplicate may have been applied, so it is not a rejection."""

    async def test() -> None:
        raft = FakeConsensus()
        proposer = Proposer(raft, clock=ManualClock(), slowdown=Slowdown())
        own = CoreProposals(
            proposer, clock=ManualClock(), slowdown=Slowdown(), session=b"s" * 8, applied=lambda: 5
        )
        call = asyncio.create_task(own.propose(RevokeAccessKey(access_key=AccessKeyId("k"))))
        await _run_loop()
        forgotten = encode_result(Rejection.TOO_OLD_TO_REMEMBER)
        raft.entries[0][1](Applied(index=6, term=1, result=[forgotten]))
        with pytest.raises(OutcomeUnknown):
            await call

    _with_loop(test)


# The GC watermark, digests and messages.
@given(st.lists(st.tuples(st.floats(0.1, 50), st.integers(0, 9)), max_size=60))
def test_gc_watermark_is_never_younger_than_the_minimum_age(
    steps: list[tuple[float, int]],
) -> None:
    """An orphaned blob survives at least the minimum age, by this node's monotonic clock."""
    clock, index = ManualClock(), 1
    samples = WatermarkSamples(clock=clock, age_s=60.0)
    history: list[tuple[float, int]] = []
    for seconds, entries in steps:
        clock.advance(seconds)
        index += entries
        samples.sample(index)
        history.append((clock.monotonic(), index))
        floor = samples.floor()
        old = [i for at, i in history if at <= clock.monotonic() - 60.0]
        assert floor == (old[-1] if old else None)


def test_watermark_entries_of_a_busy_period_do_not_repeat_while_idle() -> None:
    """One entry in each period remains, which collects an upload that failed meanwhile."""
    clock, index, watermark = ManualClock(), 1, 0
    samples = WatermarkSamples(clock=clock, age_s=60.0)
    late_entries = 0
    for second in range(600):
        clock.advance(1.0)
        index += second < 100  # A client's write.
        samples.sample(index, watermark)
        if (floor := samples.floor() or 0) > watermark:
            index, watermark = index + 1, floor
            late_entries += second >= 300

    assert 4 <= late_entries <= 5
    assert watermark == index - 1


def test_digests_that_differ_at_one_index_stop_the_node() -> None:
    """A node stops if its digest differs from the majority's at the same index."""
    good, bad = {1024: b"a", 2048: b"b"}, {1024: b"a", 2048: b"x"}
    assert _differing(good, good, {3072: b"c"}, majority=2) == []
    with pytest.raises(FatalStop):
        check_digests(bad, [_report(good), _report(good)], majority=2)


def test_one_bad_leader_stops_no_good_member() -> None:
    """The leader's digest has no extra weight, so only the node in the minority stops."""
    good, bad = {1024: b"a", 2048: b"b"}, {1024: b"a", 2048: b"x"}
    assert _differing(good, bad, good, majority=2) == [2048]


def test_member_stays_diverged_until_it_agrees_or_leaves() -> None:
    """The warning outlasts the few seconds in which both nodes report the same index."""
    other = NodeId("n2@0000000000000002")
    found = diverged_members(
        {1024: b"a", 1500: b"b"}, {other: _report({1024: b"a", 1500: b"x"})}, {}
    )
    assert found == {other: 1500}

    own = {1024: b"a", 1600: b"c"}
    assert diverged_members(own, {other: _report({1024: b"a", 1601: b"y"})}, found) == found
    assert diverged_members(own, {other: None}, found) == found
    assert not diverged_members(own, {other: _report(own)}, found)
    assert not diverged_members(own, {}, found)


def test_no_node_stops_without_a_majority_of_digests() -> None:
    """In a tie, both sides report the difference until a further report decides."""
    good, bad = {1024: b"a"}, {1024: b"x"}
    assert _differing(good, bad, majority=2) == [1024]
    assert _differing(bad, good, majority=2) == [1024]
    assert _differing(good, bad, {1024: b"y"}, majority=2) == [1024, 1024]
    assert _differing(good, bad, bad, good, majority=3) == [1024, 1024], "two and two of five"
    with pytest.raises(FatalStop):
        _differing(good, bad, bad, good, bad, majority=3)


def _differing(own: dict[int, bytes], *others: dict[int, bytes], majority: int) -> list[int]:
    """Return the log indexes at which other nodes differ. Raises: FatalStop, if this node must
    stop.
    """
    reports = {NodeId(f"n{number}"): _report(digests) for number, digests in enumerate(others)}
    check_digests(own, list(reports.values()), majority=majority)
    return list(diverged_members(own, dict(reports), {}).values())


def _report(digests: dict[int, bytes] | None = None, applied: int = 9) -> NodeReport:
    return NodeReport(
        applied_index=applied,
        digests=tuple((digests or {}).items()),
        is_disk_low=True,
        is_fit=False,
        version="1",
        free_bytes=7,
        inventory_generation=(3 << 32) + 1,
    )


def test_up_to_date_means_the_previous_commit_index_is_applied() -> None:
    """A member that is stuck near the end of the log is not up to date, nor is a silent one."""
    clock = ManualClock()
    peers = PeerState(clock=clock, slowdown=Slowdown())
    assert not peers.is_up_to_date(N1)
    peers.take_report(N1, _report(applied=100), commit_index=150)
    assert not peers.is_up_to_date(N1), "the first report is behind the commit index"
    clock.advance(0.5)
    peers.take_report(N1, _report(applied=150), commit_index=900)
    assert peers.is_up_to_date(N1)
    clock.advance(0.5)
    peers.take_report(N1, _report(applied=899), commit_index=901)
    assert not peers.is_up_to_date(N1)
    clock.advance(0.5)
    peers.take_report(N1, _report(applied=901), commit_index=950)
    clock.advance(1.6)
    assert not peers.is_up_to_date(N1), "silent"
    assert peers.report(N1) is not None


@pytest.mark.parametrize(("sync_s", "noticed_s"), [(0.02, 1.0), (0.25, 2.5), (10.0, 5.5)])
def test_member_that_stops_applying_gets_the_time_that_its_disk_needs(sync_s, noticed_s):
    clock = ManualClock()
    peers = PeerState(clock=clock, slowdown=Slowdown())
    up_to_date = []
    for commit_index in range(100, 120):
        peers.take_disk(N1, DiskReport(sync_s=sync_s, is_full=False))
        peers.take_report(N1, _report(applied=100), commit_index=commit_index)
        up_to_date.append(peers.is_up_to_date(N1))
        clock.advance(0.5)

    assert up_to_date == [number * 0.5 < noticed_s for number in range(20)]


def test_leader_table_expires() -> None:
    """The status shows only fresh data."""
    clock = ManualClock()
    peers = PeerState(clock=clock, slowdown=Slowdown())
    peers.take_table(N1, LeaderTable(members=[]))
    assert peers.table(N1) == LeaderTable(members=[])
    assert peers.table(N2) is None
    clock.advance(10)
    assert peers.table(N1) is None


def test_end_of_a_backlog_is_signalled_once() -> None:
    """A member that was behind counts as out of sync until it reports that it has caught up."""
    clock = ManualClock()
    backlog = ApplyBacklog(clock=clock)
    assert not backlog.has_just_cleared(applied_index=1, commit_index=5)
    clock.advance(2 * REPORT_S)
    assert not backlog.has_just_cleared(applied_index=4, commit_index=9)
    assert backlog.has_just_cleared(applied_index=9, commit_index=9)
    assert not backlog.has_just_cleared(applied_index=9, commit_index=9)


def test_member_that_keeps_up_sends_no_extra_reports() -> None:
    """Every commit is applied slightly after it is known, which must not trigger extra reports."""
    clock = ManualClock()
    backlog = ApplyBacklog(clock=clock)
    for index in range(2, 50):
        assert not backlog.has_just_cleared(applied_index=index - 1, commit_index=index)
        clock.advance(REPORT_S / 10)
        assert not backlog.has_just_cleared(applied_index=index, commit_index=index)


def test_peer_that_lost_committed_entries_is_detected() -> None:
    """P16: a peer may lose uncommitted entries, but must keep committed ones across a
    disconnect.
    """
    peers = PeerState(clock=ManualClock(), slowdown=Slowdown())
    assert not peers.has_lost_entries(N2, 1)
    peers.record_durable_index(N2, 7)
    peers.forget(N2)
    peers.record_durable_index(N2, 5)
    assert not peers.has_lost_entries(N2, 7)
    assert peers.has_lost_entries(N2, 6)


def test_node_ahead_of_the_leaders_log_stops_and_keeps_its_data() -> None:
    """P1: after a rollback, two histories can share indexes and terms, and Raft cannot tell them
    apart.
    """
    check_leader(log_end=12, applied_index=12)
    with pytest.raises(MajorityLostWrites, match="keep this directory"):
        check_leader(log_end=12, applied_index=13)


@pytest.mark.parametrize(
    ("hours", "is_off"),
    [((0,), False), ((0, 0, 9), False), ((0, 9, 9), True), ((0, -9), True), ((0, 9, -9), True)],
)
def test_a_clock_is_off_if_half_of_all_differ(hours: tuple[int, ...], is_off: bool) -> None:
    """The clocks are those of the reachable members, and the first one is this node's."""
    assert is_clock_off(0, [one * 3_600_000 for one in hours]) is is_off


def test_shortage_of_cpu_does_not_keep_a_silent_member_in_sync():
    """Stopping or rebuilding another member relies on ``in_sync``."""
    slowdown = Slowdown()
    slowdown.cpu.factor = 10.0
    clock, peer = ManualClock(), NodeId("n2@0000000000000002")
    peers = PeerState(clock=clock, slowdown=slowdown)
    peers.take_report(peer, _report(applied=5), commit_index=5)
    row = MemberStatus(name="n2", reachable=True, in_sync=True)
    peers.take_table(peer, LeaderTable(members=[row]))
    assert peers.is_up_to_date(peer)
    assert peers.table(peer).members == [row]

    clock.advance(2.5)

    assert not peers.is_up_to_date(peer)
    assert [(one.reachable, one.in_sync) for one in peers.table(peer).members] == [(True, False)]
