"""Applies committed entries to the state machine in bounded batches that share a transaction.

The result of a committed entry is final as soon as the state machine has computed it, so proposers
do not wait for the state machine's transaction to commit. Readers do wait, because
``applied_index`` advances only with that commit.

Each batch is a job (``steps``), so on a slow disk its page faults and commit block no heartbeat.
Fast syncs do not imply fast page faults, so a bulk entry uses the thread on any disk.
"""

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Final

from sos.base.errors import EXIT_BUG, FatalStop
from sos.base.features import LEVEL_UNKNOWN, check_level
from sos.base.limits import KIB
from sos.base.timing.clock import Clock
from sos.raft.api import DecodedPayload, Entry, EntryKind, Log, LogEntry, RaftSettings, StateMachine
from sos.raft.decoded import DecodedPayloads
from sos.raft.engine import COMMAND, NO_OP, RaftEngine
from sos.raft.membership import Membership
from sos.raft.proposals import PROPOSED_KINDS, Proposals
from sos.raft.steps import StepRunner, Steps, Worker

# The time limit for applying in one tick. Entry sizes do not predict the time, and heartbeats wait
# meanwhile.
_APPLY_S_MAX: Final = 0.05
_RUN_BYTES: Final = 16 * KIB  # The most bytes applied between two checks of the clock.
# The most entries applied between two checks. Even an empty entry continues work that earlier
# entries deferred.
_RUN_ENTRIES: Final = 4
# A learner commits its transaction after this much work, because a large commit stalls every
# process on the same disk. On a slow disk it works for a multiple of its last commit's duration
# instead, so that it still catches up.
_LEARNER_WORK_S: Final = 0.005
_LEARNER_WORK_FACTOR: Final = 2
# How long a new commit index waits for the next append to carry it. A heartbeat for each commit
# would double the messages of a write. A reader gets the commit index with its read index.
_COMMIT_NOTICE_S: Final = 0.02


class Applier:
    """Applies each committed entry to the state machine exactly once."""

    def __init__(
        self,
        *,
        engine: RaftEngine,
        log: Log,
        machine: StateMachine,
        membership: Membership,
        proposals: Proposals,
        clock: Clock,
        settings: RaftSettings,
        payloads: DecodedPayloads,
        wake: Callable[[], None],
        flush_results: Callable[[], None],
        has_space: Callable[[], bool],
        on_applied: Callable[[int], None] = lambda _: None,
        prefetch: Callable[[int, DecodedPayload | None], None] = lambda *_: None,
        worker: Worker | None = None,
    ) -> None:
        """``RaftListener`` documents the last four callbacks."""
        self._engine = engine
        self._log = log
        self._machine = machine
        self._membership = membership
        self._proposals = proposals
        self._clock = clock
        self._settings = settings
        self._payloads = payloads
        self._wake = wake
        self._flush_results = flush_results
        self._has_space = has_space
        self._on_applied = on_applied
        self._prefetch = prefetch
        self._prefetched_index = 0
        self._runner = StepRunner(worker)
        self._began_s = 0.0  # When the current batch began.
        self._lacked_space = False
        self._is_space_checked = False  # Whether the current batch has checked for space.
        self._seen_index = 0  # The last index that was checked for being slow to apply.
        # The last index in the open transaction. It is stale once the applied index reaches it.
        self._held_index = 0
        # The deadline for committing the entries that are not applied yet.
        self._commit_at_s: float | None = None
        # The deadline for the open transaction, even if a backlog remains.
        self._transaction_ends_s = inf
        self._commit_s = 0.0  # The duration of the last commit.
        self._is_notice_urgent = False  # Whether this tick applied a member list or a no-op.
        # Indexes that readers are waiting for, in ascending order.
        self._wanted: deque[int] = deque()

    def want(self, index: int) -> None:
        """Commit as soon as ``index`` is applied, because a reader is waiting for it."""
        wanted = self._wanted
        if not wanted or index > wanted[-1]:
            wanted.append(index)
        elif index < wanted[0]:
            wanted.appendleft(index)

    @property
    def busy_s(self) -> float:
        """How long the current batch has taken so far, or 0."""
        return self._clock.monotonic() - self._began_s if self._runner.is_busy else 0.0

    def release_machine(self) -> None:
        """Block until the worker has no transaction, so that the loop may write."""
        self._runner.finish()
        if self._runner.uses_thread and self._is_transaction_open:
            self._runner.start(self._commit(self._held_index), in_same_thread=True)
            self._runner.finish()

    @property
    def _is_transaction_open(self) -> bool:
        return self._held_index > self._engine.applied_index

    def tick(self) -> bool:
        """Apply a bounded number of entries, answer their proposers, and commit if that is due.

        Returns whether the followers should be sent the commit index now. Otherwise they get it
        with the next append or an early heartbeat.
        """
        engine = self._engine
        self._lacked_space = False
        self._runner.poll()
        has_work = engine.commit_index > engine.applied_index
        # The end of a space check requests a tick, which must not check again at once.
        if has_work and not self._runner.is_busy and not self._lacked_space:
            self._began_s = self._clock.monotonic()
            self._runner.start(self._batch(), in_same_thread=self._is_transaction_open)
        if self._runner.is_disk_slow:
            self._prefetch_appended()
        is_urgent = self._is_notice_urgent
        self._is_notice_urgent = False
        return is_urgent and engine.is_leader

    def _prefetch_appended(self) -> None:
        first = max(self._prefetched_index, self._engine.commit_index) + 1
        self._prefetched_index = self._log.last_index
        if (count := self._prefetched_index - first + 1) > 0:
            entries = self._log.entries_at_hand(first, count, self._settings.apply_bytes_max)
            for entry in entries:
                self._prefetch(entry[1], self._payloads.peek(entry))

    def _batch(self) -> Steps[None]:
        engine = self._engine
        commit_index = engine.commit_index
        applied = engine.applied_index
        held = max(self._held_index, applied)
        is_leader = engine.is_leader
        is_due = self._is_due(commit_index - applied) or self._has_slow_entry(held, commit_index)
        # No proposer waits for a follower's results, so a follower applies only when a commit is
        # due.
        has_new = commit_index > held and (is_leader or is_due)
        is_waiting_for_log = has_new and not self._log.is_at_hand(held + 1)
        if is_waiting_for_log or not (has_new or is_due):
            return
        self._is_space_checked = False
        if not has_new:
            yield self._has_space  # This reserves space for the whole open transaction.
        else:
            if held == applied:
                self._transaction_ends_s = self._clock.monotonic() + self._work_s()
            held = yield from self._apply_from(held + 1, commit_index)
            if held == applied:
                return
            if self._lacked_space:
                if self._is_transaction_open:  # It passed the space check earlier.
                    yield from self._commit(held)
                return
            self._held_index = held
            if is_leader:
                engine.heartbeat_within(_COMMIT_NOTICE_S)
            self._on_applied(held)
            is_due = is_due or bool(self._wanted)
            if held < commit_index:
                self._wake()
                # The next batch shares this commit and its sync, unless a reader waits for this
                # batch.
                has_waiting_reader = bool(self._wanted) and self._wanted[0] <= held
                is_due = self._is_transaction_full() or has_waiting_reader
        if is_due:
            if has_new and is_leader:
                self._flush_results()
            yield from self._commit(held)
            if not is_leader and held < commit_index:
                # In a backlog, allocating new page cache for the next batch costs more than
                # applying it, so release the pages that were just used.
                self._log.forget_cached(held)
                self._commit_at_s = -inf  # The remaining entries have already waited.

    def _work_s(self) -> float:
        """How long the entries of a backlog may share one transaction."""
        if self._engine.is_leader or not self._membership.is_joining:
            return inf
        return max(_LEARNER_WORK_S, _LEARNER_WORK_FACTOR * self._commit_s)

    def _is_transaction_full(self) -> bool:
        is_large = self._machine.held_bytes >= self._settings.held_bytes_max
        return is_large or self._clock.monotonic() >= self._transaction_ends_s

    def _commit(self, held: int) -> Steps[None]:
        self._commit_at_s = None
        began_s = self._clock.monotonic()
        yield self._machine.commit
        while self._wanted and self._wanted[0] <= held:
            self._wanted.popleft()
        self._commit_s = self._clock.monotonic() - began_s
        self._engine.set_applied(held)
        self._membership.applied(held)

    def _apply_from(self, first: int, commit_index: int) -> Steps[int]:
        """Apply entries from ``first`` on in the open transaction, and return the last index."""
        settings = self._settings
        stop = min(commit_index + 1, first + settings.apply_entries_max)
        applied_bytes = 0
        ends_s = min(self._clock.monotonic() + _APPLY_S_MAX, self._transaction_ends_s)
        while True:
            # Read only what is applied now, because the next tick would read the rest again.
            entries = self._log.entries_at_hand(first, min(stop - first, _RUN_ENTRIES), _RUN_BYTES)
            run_bytes = sum([len(entry[0]) for entry in entries])
            is_full = applied_bytes and applied_bytes + run_bytes > settings.apply_bytes_max
            if is_full or not entries:
                return first - 1
            log_entries = [decode_entry(entry, self._payloads.take(entry)) for entry in entries]
            if self._runner.can_move_to_thread and self._may_block(log_entries):
                yield from self._leave_loop(first - 1)
            if not (yield from self._apply(entries, log_entries)):
                self._lacked_space = True
                return first - 1
            first += len(entries)
            applied_bytes += run_bytes
            if first == stop or self._clock.monotonic() >= ends_s:
                return first - 1

    def _may_block(self, entries: list[LogEntry]) -> bool:
        """Whether applying may block the loop, because the disk is slow or an entry is bulk."""
        for entry in entries:
            if entry.decoded is not None and entry.decoded.is_bulk:
                return True
        return self._runner.is_disk_slow

    def _leave_loop(self, held: int) -> Steps[None]:
        """Continue in the thread. A transaction that the loop began must end on the loop."""
        if held > self._engine.applied_index:
            self._on_applied(held)
            yield from self._commit(held)
        self._runner.move_to_thread()

    def _apply(self, entries: list[Entry], log_entries: list[LogEntry]) -> Steps[bool]:
        """Apply the entries and answer their proposers. Return False if there is no space."""

        def check_and_apply() -> object:  # One call saves a change of thread.
            has_space = self._is_space_checked or self._has_space()
            return self._machine.apply(log_entries, hold=True) if has_space else None

        results = yield check_and_apply
        if results is None:
            return False
        self._is_space_checked = True
        for entry in log_entries:
            # Code that reacts to a new member list reads it from the catalog, so commit it
            # promptly.
            if entry.kind is EntryKind.MEMBERS:
                self.want(entry.index)
            if entry.kind in (EntryKind.MEMBERS, EntryKind.NOOP):
                self._is_notice_urgent = True
        if len(results) != len(entries):
            raise FatalStop(
                "the state machine did not return one result per entry", exit_code=EXIT_BUG
            )
        self._proposals.answer(entries, results)
        return True

    def _is_due(self, count: int) -> bool:
        """Whether to commit the ``count`` unapplied entries now.

        A commit is due if a reader is waiting, the batch is full, or the oldest entry has waited
        for ``apply_gather_s``. The first call after a commit starts that wait.
        """
        settings = self._settings
        now = self._clock.monotonic()
        if self._commit_at_s is None:
            self._commit_at_s = now + settings.apply_gather_s
        return bool(self._wanted) or count >= settings.apply_entries_max or now >= self._commit_at_s

    def _has_slow_entry(self, held: int, commit_index: int) -> bool:
        """Whether an entry that was committed since the last check is slow to apply."""
        seen = max(self._seen_index, held)
        if seen >= commit_index:
            return False
        self._seen_index = commit_index
        entries = self._log.entries_at_hand(
            seen + 1, commit_index - seen, self._settings.apply_bytes_max
        )
        for entry in entries:
            decoded = self._payloads.peek(entry)
            if decoded is not None and decoded.is_slow_to_apply:
                return True
        return False


def decode_entry(entry: Entry, decoded: DecodedPayload | None = None) -> LogEntry:
    """Decode a journal entry. Raises: NewerFormat or FatalStop if its kind is unknown."""
    command, index, term = entry
    if command == NO_OP:
        return LogEntry(index=index, term=term, kind=EntryKind.NOOP, payload=b"")
    kind = PROPOSED_KINDS.get(command[1]) if command[:1] == COMMAND and len(command) > 1 else None
    if kind is None and command[:1] == COMMAND:
        check_level(f"log entry {index}", LEVEL_UNKNOWN)
    if kind is None:
        raise FatalStop(f"entry {index} is of an unknown kind", exit_code=EXIT_BUG)
    return LogEntry(index=index, term=term, kind=kind, payload=command[1:], decoded=decoded)
