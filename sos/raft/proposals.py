"""Tracks each proposal from the leader's queue through the log to its outcome."""

from collections import deque
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from sos.base.failpoints import hit
from sos.base.timing.clock import Clock
from sos.base.timing.slowdown import Slowdown
from sos.raft.api import (
    Applied,
    Entry,
    EntryKind,
    Log,
    ProposeDone,
    RaftSettings,
    Refused,
    RefusedReason,
    Unknown,
)
from sos.raft.engine import COMMAND, RaftEngine
from sos.raft.membership import Membership

PROPOSED_KINDS: Final = {kind.value: kind for kind in EntryKind if kind is not EntryKind.NOOP}


class _Waiting(Struct, frozen=True):
    """A proposal that is in the log and waits to be applied."""

    term: int
    done: ProposeDone
    began_s: float


class Proposals:
    """Gives every proposal exactly one outcome, no later than its deadline."""

    def __init__(
        self,
        *,
        engine: RaftEngine,
        log: Log,
        membership: Membership,
        clock: Clock,
        slowdown: Slowdown,
        settings: RaftSettings,
    ) -> None:
        self._engine = engine
        self._log = log
        self._membership = membership
        self._clock = clock
        self._slowdown = slowdown
        self._settings = settings
        self._queue: deque[tuple[bytes, ProposeDone]] = deque()
        self._waiting: dict[int, _Waiting] = {}  # Keyed by log index, oldest first.
        # Proposals stay queued until this time, for a leadership transfer.
        self.held_until_s = float("-inf")

    @property
    def are_queued(self) -> bool:
        return bool(self._queue)

    @property
    def are_pending(self) -> bool:
        return bool(self._queue or self._waiting)

    @property
    def are_held(self) -> bool:
        return self.held_until_s > self._clock.monotonic()

    def add(self, payload: bytes, done: ProposeDone) -> bool:
        """Queue ``payload``. Returns False if it was refused at once."""
        assert payload[0] in PROPOSED_KINDS
        hit("raft.propose.before")
        if not self._engine.is_leader:
            done(Refused(reason=RefusedReason.NOT_LEADER))
            return False
        if len(self._queue) >= self._settings.proposals_max:
            done(Refused(reason=RefusedReason.QUEUE_FULL))
            return False
        self._queue.append((payload, done))
        return True

    def take(self) -> bool:
        """Append the queued proposals to the log. Returns True if there are new entries to send."""
        engine = self._engine
        log = self._log
        queue = self._queue
        if not engine.is_leader:
            self.refuse_queued()
            return False
        now = self._clock.monotonic()
        if self.held_until_s > now:
            return False
        term = engine.term
        room = engine.commit_index + self._settings.uncommitted_entries_max - log.last_index
        is_new = False
        while queue and room > 0 and log.unsynced_bytes < self._settings.unsynced_bytes_max:
            payload, done = queue.popleft()
            index = log.last_index + 1
            if payload[0] == EntryKind.MEMBERS.value and not self._membership.append_own(
                index, payload
            ):
                done(Refused(reason=RefusedReason.MEMBERS_RULE))
                continue
            log.add(COMMAND + payload, index, term)
            # A proposal from an earlier term whose entry was truncated.
            replaced = self._waiting.pop(index, None)
            if replaced is not None:
                replaced.done(Unknown())
            self._waiting[index] = _Waiting(term, done, now)
            room -= 1
            is_new = True
            hit("raft.propose.after")
        return is_new

    def answer(self, entries: Sequence[Entry], results: Sequence[object]) -> None:
        """Answer the proposals at the indexes of the applied ``entries``.

        If the entry is from another term, it replaced the proposal, which can then never be
        applied.
        """
        waiting = self._waiting
        if not waiting:
            return
        for (_, index, term), result in zip(entries, results, strict=True):
            waiter = waiting.pop(index, None)
            if waiter is None:
                continue
            if waiter.term == term:
                waiter.done(Applied(index=index, term=term, result=result))
            else:
                waiter.done(Refused(reason=RefusedReason.DISCARDED))

    def skipped_to(self, index: int) -> None:
        """End the proposals up to ``index`` as unknown, because a snapshot skipped them."""
        for at in [at for at in self._waiting if at <= index]:
            self._waiting.pop(at).done(Unknown())

    def sweep(self, now: float) -> None:
        """End the proposals whose deadline has passed as unknown."""
        while self._waiting:
            index = next(iter(self._waiting))
            if (
                self._waiting[index].began_s
                + self._slowdown.disk_stretched(self._settings.commit_s_max)
                > now
            ):
                break
            self._waiting.pop(index).done(Unknown())

    def refuse_queued(self) -> None:
        """Refuse the queued proposals. They never reached the log, so the refusal is definite."""
        while self._queue:
            self._queue.popleft()[1](Refused(reason=RefusedReason.NOT_LEADER))

    def close(self) -> None:
        """Answer all pending proposals."""
        self.refuse_queued()
        for waiting in self._waiting.values():
            waiting.done(Unknown())
        self._waiting.clear()
