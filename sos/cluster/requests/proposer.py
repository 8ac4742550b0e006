"""Turns the gateways' operations into log entries, and answers each operation exactly once.

The leader batches queued operations into one entry, and keeps several entries in flight. A follower
forwards operations to the leader, whose answers are matched by request id. An operation that may
have reached the log has an *unknown* outcome until its result arrives. See
docs/internals/architecture.md.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Sequence
from math import inf
from typing import Final, Protocol

from sos.base.errors import OutcomeUnknown
from sos.base.features import LEVEL_BASE
from sos.base.limits import COMMIT_S_MAX, ENTRY_BYTES_TARGET, PROPOSALS_QUEUED_MAX
from sos.base.timing.clock import Clock
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.codec import (
    command_level,
    command_weight,
    decode_result,
    encode_command,
    encode_entry,
)
from sos.catalog.schema.commands import Command, Operation, RaiseLevel
from sos.catalog.schema.model import NodeId, RequestId
from sos.catalog.schema.results import Rejection, Result
from sos.cluster.peers.messages import Answers, Proposals
from sos.link.pending import Operations
from sos.link.protocol import DISKS_FULL, Answer, answer_of, answers_by_frame
from sos.raft.api import Applied, ProposeOutcome, Refused, RefusedReason
from sos.raft.node import RaftNode

# An entry costs every member a message, a tick and a sync, whatever its size. A few entries are
# proposed at once, so that the leader and its followers work in parallel. A further entry first
# gathers operations for a short time, so that a slow network or disk still gets a deep pipeline.
_ENTRIES_AT_ONCE: Final = 2
_ENTRIES_IN_FLIGHT_MAX: Final = 8
_GATHER_S: Final = 0.005
_RETRY_S: Final = 0.025

Row = tuple[bytes, int, bytes]  # (request id, first index, command)


class Origin(Protocol):
    """The party that waits for an operation's answer."""

    def answer(self, request_id: bytes, answer: Answer, payload: bytes = b"") -> None: ...


class _Nobody:
    def answer(self, request_id: bytes, answer: Answer, payload: bytes = b"") -> None:
        """Discard the answer to an operation that nobody waits for."""


_NOBODY: Final = _Nobody()


class Proposer:
    """Queues, batches and forwards the operations that pass through this core."""

    def __init__(
        self,
        raft: RaftNode,
        *,
        clock: Clock,
        slowdown: Slowdown,
        applied_level: Callable[[], int] = lambda: LEVEL_BASE,
        supported_level: Callable[[], int] = lambda: LEVEL_BASE,
        is_level_uncertain: Callable[[], bool] = lambda: False,
        first_rows: Callable[[], Sequence[Row]] = tuple,
    ) -> None:
        """The three functions about feature levels are those of ``FeatureGate``.

        ``first_rows`` returns the operations that must precede the others in the next entry.
        """
        self._raft = raft
        self._clock = clock
        self._slowdown = slowdown
        self._applied_level = applied_level
        self._supported_level = supported_level
        self._is_level_uncertain = is_level_uncertain
        self._first_rows = first_rows
        self._active_level = LEVEL_BASE  # The catalog has at least this level.
        self.level = LEVEL_BASE  # The highest level to which this node has proposed a raise.
        self._raising_until_s = -inf  # Until then, that raise may be on its way.
        # Full disks block commits, so a new entry would only time out with an unknown outcome.
        self.is_blocked_by_full_disks = False
        self._queue: deque[tuple[Row, Origin, float]] = deque()  # With the time of arrival.
        self._in_flight = 0
        self._is_closed = False
        # When an entry was last applied, or operations arrived after an idle period.
        self._progress_at_s = 0.0
        self._failed_at_s = -inf  # When an entry last failed, if none was applied since.
        self._is_pump_due = False
        self._gather_timer: asyncio.TimerHandle | None = None
        # By request id: (leader, origin, time of sending).
        self._forwarded: dict[bytes, tuple[str, Origin, float]] = {}
        self._loop = asyncio.get_running_loop()
        self.operations_count = 0
        self.entries_count = 0
        # Receives each entry's commit latency in seconds.
        self.on_committed: Callable[[float], None] = _ignore

    @property
    def waiting(self) -> int:
        return len(self._queue)

    @property
    def stalled_s(self) -> float:
        """How long this leader has had pending operations without applying any.

        A failed operation counts as pending for one commit deadline, in case it is retried.
        """
        return self._clock.monotonic() - self._progress_at_s if self._has_pending_work() else 0.0

    def _has_pending_work(self) -> bool:
        if self._queue or self._in_flight:
            return True
        return self._clock.monotonic() - self._failed_at_s < COMMIT_S_MAX

    def _record_progress(self) -> None:
        self._progress_at_s = self._clock.monotonic()
        self._failed_at_s = -inf

    def submit(self, rows: Sequence[Row], origin: Origin) -> None:
        """Queue the operations on the leader, or forward them. Each is answered exactly once."""
        if self._raft.is_leader:
            self.enqueue(rows, origin)
        else:
            self._forward(rows, origin)

    def enqueue(self, rows: Sequence[Row], origin: Origin) -> None:
        """Queue operations for the log, and reject at once those that cannot be proposed."""
        free_slots = 0 if self.is_blocked_by_full_disks else PROPOSALS_QUEUED_MAX - len(self._queue)
        if self._is_closed or not self._raft.is_leader:
            for row in rows:
                origin.answer(row[0], Answer.NO_LEADER)
            return
        if not self._has_pending_work():
            self._record_progress()
        # After a forced recovery, commands wait until the survivors' list is in the log. Otherwise
        # a command could reuse the index, and so the version id, of a lost write.
        is_recovering = self._raft.is_recovering
        now = self._clock.monotonic()
        for row in rows[:free_slots]:
            if is_recovering:
                origin.answer(row[0], Answer.NO_LEADER)
            elif self._may_propose(row[2]):
                self._queue.append((row, origin, now))
            # This is normal just after an election or a raise, and the gateway retries.
            elif self._is_level_uncertain() or now < self._raising_until_s:
                origin.answer(row[0], Answer.NO_LEADER)
            else:
                origin.answer(row[0], Answer.NOT_YET)
        for row in rows[free_slots:]:
            origin.answer(
                row[0], Answer.QUEUE_FULL, DISKS_FULL if self.is_blocked_by_full_disks else b""
            )
        if not self._is_pump_due:
            self._is_pump_due = True
            self._loop.call_soon(self.pump)

    def _may_propose(self, command: bytes) -> bool:
        """Return whether the feature level lets ``command`` enter the log.

        Apply raises the catalog to the level of any command, which rules out a downgrade. So only
        ``RaiseLevel`` may exceed the catalog's level, and only if every member can apply it.
        """
        level = command_level(command)
        if level > self._active_level:
            self._active_level = self._applied_level()
        if level <= self._active_level:
            return True
        if level > self._supported_level() or command != encode_command(RaiseLevel(level=level)):
            return False
        self.level = max(self.level, level)
        self._raising_until_s = self._clock.monotonic() + COMMIT_S_MAX
        return True

    def pump(self) -> None:
        """Propose the queued operations, or let them gather while the pipeline is busy."""
        self._is_pump_due = False
        if self._in_flight < _ENTRIES_AT_ONCE:
            self._propose_queued()
        elif self._queue and self._gather_timer is None:
            self._gather_timer = self._loop.call_later(_GATHER_S, self._propose_queued)

    def _propose_queued(self) -> None:
        """Propose queued operations in batches, up to the limit on entries in flight."""
        if self._gather_timer is not None:
            self._gather_timer.cancel()
            self._gather_timer = None
        self._refuse_overdue()
        if self._in_flight and self.stalled_s > _admission_s(self._slowdown):
            return  # Once in the log, these operations could no longer be refused.
        while self._queue and self._in_flight < _ENTRIES_IN_FLIGHT_MAX:
            batch: list[tuple[Row, Origin]] = []
            size = 0
            while self._queue and size < ENTRY_BYTES_TARGET:
                row, origin, _ = self._queue.popleft()
                batch.append((row, origin))
                size += command_weight(row[2])
            self._in_flight += 1
            self.entries_count += 1
            self.operations_count += len(batch)
            if not self._raft.is_recovering and (rows := self._first_rows()):
                batch[:0] = [(row, _NOBODY) for row in rows if self._may_propose(row[2])]
            operations = [
                Operation(request_id=RequestId(request_id), first_index=index, command=command)
                for (request_id, index, command), _ in batch
            ]
            self._raft.propose(encode_entry(operations), _EntryCallback(self, batch))

    def _refuse_overdue(self) -> None:
        """Refuse the queued operations that have too little time left to commit."""
        overdue_s = self._clock.monotonic() - _admission_s(self._slowdown)
        while self._queue and self._queue[0][2] < overdue_s:
            row, origin, _ = self._queue.popleft()
            origin.answer(row[0], Answer.QUEUE_FULL)

    def entry_done(self, batch: list[tuple[Row, Origin]], outcome: ProposeOutcome) -> None:
        """Answer every operation of one entry. Raft calls this during its tick."""
        self._in_flight -= 1
        if isinstance(outcome, Applied):
            self._record_progress()
            results = outcome.result
            assert isinstance(results, list)
            assert len(results) == len(batch)
            for (row, origin), result in zip(batch, results, strict=True):
                origin.answer(row[0], Answer.RESULT, result)
        else:
            self._failed_at_s = self._clock.monotonic()
            answer = _answer_of(outcome)
            for row, origin in batch:
                origin.answer(row[0], answer)
        if self._queue and not self._is_pump_due:
            self._is_pump_due = True
            self._loop.call_soon(self.pump)

    def _forward(self, rows: Sequence[Row], origin: Origin) -> None:
        leader = self._raft.leader
        if leader is None:
            for row in rows:
                origin.answer(row[0], Answer.NO_LEADER)
            return
        if len(self._forwarded) + len(rows) > PROPOSALS_QUEUED_MAX:
            for row in rows:
                origin.answer(row[0], Answer.QUEUE_FULL)
            return
        now = self._clock.monotonic()
        for row in rows:
            self._forwarded[row[0]] = (leader, origin, now)
        if not self._raft.send_app(leader, Proposals(rows).encode()):
            for row in rows:
                del self._forwarded[row[0]]
                origin.answer(row[0], Answer.NO_LEADER)

    def take_answers(self, peer: str, rows: Sequence[tuple[bytes, int, bytes]]) -> None:
        """Deliver the answers to forwarded operations, even if an earlier leader sent them."""
        for request_id, answer, payload in rows:
            waiting = self._forwarded.pop(request_id, None)
            if waiting is not None:
                waiting[1].answer(request_id, answer_of(answer), payload)

    def abandon_forwarded(self, is_lost: Callable[[str], bool]) -> None:
        """Answer UNKNOWN for the operations that were forwarded to a leader that ``is_lost``."""
        if not self._forwarded:
            return
        for request_id, (leader, origin, _) in list(self._forwarded.items()):
            if is_lost(leader):
                del self._forwarded[request_id]
                origin.answer(request_id, Answer.UNKNOWN)

    def expire(self) -> None:
        """Refuse overdue queued operations, and answer UNKNOWN for overdue forwarded ones."""
        self._refuse_overdue()
        now = self._clock.monotonic()
        for request_id, (_, origin, sent_s) in list(self._forwarded.items()):
            if sent_s + self._slowdown.disk_stretched(COMMIT_S_MAX) > now:
                break  # The dictionary is ordered by deadline.
            del self._forwarded[request_id]
            origin.answer(request_id, Answer.UNKNOWN)

    def close(self) -> None:
        """Reject queued operations, and retries whose timers fire after the catalog has closed."""
        self._is_closed = True
        self.reject_queued()

    def reject_queued(self) -> None:
        """Answer NO_LEADER for queued operations, which certainly never reached the log."""
        self._record_progress()
        queue = self._queue
        self._queue = deque()
        for row, origin, _ in queue:
            origin.answer(row[0], Answer.NO_LEADER)


class _EntryCallback:
    """The completion callback of one entry. It is cheaper than a closure."""

    __slots__ = ("_batch", "_proposed", "_proposer")

    def __init__(self, proposer: Proposer, batch: list[tuple[Row, Origin]]) -> None:
        self._proposer = proposer
        self._batch = batch
        self._proposed = time.perf_counter()

    def __call__(self, outcome: ProposeOutcome) -> None:
        if isinstance(outcome, Applied):
            self._proposer.on_committed(time.perf_counter() - self._proposed)
        self._proposer.entry_done(self._batch, outcome)


def _admission_s(slowdown: Slowdown) -> float:
    """Return how long an operation may wait for its place in the log."""
    return slowdown.disk_stretched(COMMIT_S_MAX) / 2


def _ignore(seconds: float) -> None:
    """Discard a measurement while no metric is registered."""


def _answer_of(outcome: ProposeOutcome) -> Answer:
    """Map a failed proposal to its answer. Only a refused proposal was certainly not applied."""
    if isinstance(outcome, Refused):
        is_full = outcome.reason is RefusedReason.QUEUE_FULL
        return Answer.QUEUE_FULL if is_full else Answer.NO_LEADER
    return Answer.UNKNOWN


class RemoteOrigin:
    """A peer that forwarded operations. The answers of one loop iteration share a message."""

    def __init__(self, raft: RaftNode, peer: NodeId) -> None:
        self._raft = raft
        self._peer = peer
        self._answers: list[tuple[bytes, int, bytes]] = []
        self._loop = asyncio.get_running_loop()

    def answer(self, request_id: bytes, answer: Answer, payload: bytes = b"") -> None:
        if not self._answers:
            self._loop.call_soon(self.flush)
        self._answers.append((request_id, int(answer), payload))

    def flush(self) -> None:
        """Send the pending answers."""
        answers = self._answers
        self._answers = []
        for rows in answers_by_frame(answers):
            # If the message is lost, the peer sees an unknown outcome and resends the request id.
            self._raft.send_app(self._peer, Answers(rows).encode())


class CoreProposals:
    """Proposes the core's own commands, and retries them as a gateway would.

    These commands are replica reports, GC watermarks, feature levels and access keys.
    """

    def __init__(
        self,
        proposer: Proposer,
        *,
        clock: Clock,
        slowdown: Slowdown,
        session: bytes,
        applied: Callable[[], int],
    ) -> None:
        self._proposer = proposer
        self._slowdown = slowdown
        self._operations = Operations(clock=clock, slowdown=slowdown, session=session)
        self._applied = applied
        # One timer serves all commands. A retry resends every refused command, so with a timer
        # for each command, the timers would multiply with every retry.
        self._is_retry_due = False
        self._loop = asyncio.get_running_loop()

    async def propose(self, command: Command, *, deadline_s: float = COMMIT_S_MAX) -> Result:
        """Commit ``command`` and return its result. Raises: Unavailable, OutcomeUnknown."""
        payload = await self._operations.add(
            encode_command(command), self._applied(), deadline_s, self._flush
        )
        result = decode_result(payload)
        if result is Rejection.TOO_OLD_TO_REMEMBER:
            raise OutcomeUnknown("the catalog no longer remembers this command")
        return result

    def answer(self, request_id: bytes, answer: Answer, payload: bytes = b"") -> None:
        """Accept an answer from the proposer, and schedule a retry if one is needed."""
        if self._operations.answer([(request_id, answer, payload)]) and not self._is_retry_due:
            self._is_retry_due = True
            self._loop.call_later(_RETRY_S, self._retry)

    def expire(self) -> None:
        self._operations.expire()

    def _retry(self) -> None:
        self._is_retry_due = False
        self._flush()

    def _flush(self) -> None:
        for rows in self._operations.take_batches():
            self._proposer.submit(rows, self)
