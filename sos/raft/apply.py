"""From committed to applied: bounded batches, answered at once, in transactions that gather for a moment.

An entry that is committed in the log has its result as soon as the state machine worked it out, so proposers do
not wait for the state machine's own commit. Reads do: ``applied_index`` rises with that commit.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Final

from sos.base.clock import Clock
from sos.base.errors import EXIT_BUG, FatalStop
from sos.base.features import UNKNOWN, check_level
from sos.base.limits import KIB
from sos.raft.api import Entry, EntryKind, Log, LogEntry, RaftSettings, StateMachine
from sos.raft.engine import COMMAND, NO_OP, SosRaft
from sos.raft.membership import Membership
from sos.raft.proposals import PROPOSED_KINDS, Proposals

# Bytes do not tell how long entries take, and the heartbeats wait meanwhile.
_TURN_S: Final = 0.05
_RUN_BYTES: Final = 16 * KIB  # between two looks at the clock
_RUN_ENTRIES: Final = 4  # likewise: even an empty one goes on with what earlier ones left to do
# A newcomer commits after so much work, or after so many times what its last commit took: all who share its disk wait
# for each, and a slow disk must not keep it behind for ever (docs/decisions/0101).
_NEWCOMER_WORK_S: Final = 0.005
_NEWCOMER_WORK_TIMES: Final = 2


class Applying:
    """Brings committed entries to the state machine, each exactly once."""

    def __init__(
        self,
        *,
        core: SosRaft,
        log: Log,
        machine: StateMachine,
        membership: Membership,
        proposals: Proposals,
        clock: Clock,
        settings: RaftSettings,
        wake: Callable[[], None],
        flush_results: Callable[[], None],
        has_room: Callable[[], bool],
        is_laborious: Callable[[bytes], bool],
    ) -> None:
        """``flush_results``: what proposers were told leaves this process now, not at the end of the loop's turn.

        ``has_room``: whether the state machine's disk takes more now; asked only when that is needed.

        ``is_laborious``: whether a payload takes longer to apply than a commit does. Such an entry is not gathered with later
        ones: the next reader would wait for all of that work.
        """
        self._core = core
        self._log = log
        self._machine = machine
        self._membership = membership
        self._proposals = proposals
        self._clock = clock
        self._settings = settings
        self._wake = wake
        self._flush_results = flush_results
        self._has_room = has_room
        self._is_laborious = is_laborious
        self._seen_index = 0  # of the last entry that was asked whether it is
        # In the state machine's open transaction, unless that is applied already.
        self._held_index = 0
        # When what is not applied yet is committed at the latest.
        self._commit_at_s: float | None = None
        self._enough_at_s = inf  # when the open transaction ends, however many entries wait
        self._commit_s = 0.0  # how long the last one took
        self._wanted: deque[int] = deque()  # somebody waits until these are applied; ascending

    def want(self, index: int) -> None:
        """Somebody waits for ``index``, which is not applied yet: it is not gathered with later ones."""
        wanted = self._wanted
        if not wanted or index > wanted[-1]:
            wanted.append(index)
        elif index < wanted[0]:
            wanted.appendleft(index)

    def turn(self) -> bool:
        """Apply a bounded number of entries, answer their proposers, and commit if that is due.

        Returns: whether the followers should hear of the commit index now.
        """
        core = self._core
        commit_index, applied = core.commit_index(), core.applied_index()
        if commit_index <= applied:
            return False
        held, leads = max(self._held_index, applied), core.is_leader()
        is_due = self._is_due(commit_index - applied) or self._finds_labour(held, commit_index)
        # of a follower nobody waits for results
        is_news = commit_index > held and (leads or is_due)
        if not (is_news or is_due):
            return False
        if not self._has_room():
            if held > applied:  # it had room before
                self._commit(held)
            return False
        if is_news:
            if held == applied:
                self._enough_at_s = self._clock.monotonic() + self._work_s()
            held = self._held_index = self._apply_from(held + 1, commit_index)
            is_due = is_due or bool(self._wanted)
            if held < commit_index:
                self._wake()
                # what comes next shares the commit, and its sync, unless somebody waits for what is there
                is_due = self._is_enough() or (bool(self._wanted) and self._wanted[0] <= held)
        if is_due:
            if is_news and leads:
                self._flush_results()
            self._commit(held)
            if not leads and held < commit_index:
                # a backlog: new pages for the next part cost more than all that is done with them
                self._log.forget_cached(held)
                self._commit_at_s = -inf  # the rest has gathered already
        # with nothing on its way, no append would tell the followers before the next heartbeat
        return is_news and leads and self._log.last_index == commit_index

    def _work_s(self) -> float:
        """For how long entries of a backlog share a transaction."""
        if self._core.is_leader() or not self._membership.is_newcomer:
            return inf
        return max(_NEWCOMER_WORK_S, _NEWCOMER_WORK_TIMES * self._commit_s)

    def _is_enough(self) -> bool:
        is_large = self._machine.held_bytes >= self._settings.held_bytes_max
        return is_large or self._clock.monotonic() >= self._enough_at_s

    def _commit(self, held: int) -> None:
        self._commit_at_s = None
        while self._wanted and self._wanted[0] <= held:
            self._wanted.popleft()
        began_s = self._clock.monotonic()
        self._machine.commit()
        self._commit_s = self._clock.monotonic() - began_s
        self._core.set_applied(held)
        self._membership.applied(held)

    def _apply_from(self, first: int, commit_index: int) -> int:
        """Apply entries from ``first`` on in the open transaction; the index of the last."""
        self._log.sync()  # nothing is applied or answered before the own copy is durable
        settings = self._settings
        stop = min(commit_index + 1, first + settings.apply_entries_max)
        applied_bytes = 0
        ends_s = min(self._clock.monotonic() + _TURN_S, self._enough_at_s)
        while True:
            # No more than is applied: the next turn would read the rest again.
            entries = self._log.read_entries(first, min(stop - first, _RUN_ENTRIES), _RUN_BYTES)
            run_bytes = sum([len(entry[0]) for entry in entries])
            if applied_bytes and applied_bytes + run_bytes > settings.apply_bytes_max:
                return first - 1
            self._apply(entries)
            first += len(entries)
            applied_bytes += run_bytes
            if first == stop or self._clock.monotonic() >= ends_s:
                return first - 1

    def _apply(self, entries: list[Entry]) -> None:
        log_entries = [_log_entry(entry) for entry in entries]
        results = self._machine.apply(log_entries, hold=True)
        for entry in log_entries:
            if entry.kind is EntryKind.MEMBERS:  # who acts on a list finds it in the catalog
                self.want(entry.index)
        if len(results) != len(entries):
            raise FatalStop("the state machine lost count of its entries", exit_code=EXIT_BUG)
        self._proposals.answer(entries, results)

    def _is_due(self, count: int) -> bool:
        """Whether ``count`` entries that are not applied yet are to be committed now.

        Somebody waits for one of them, they are enough, or the first of them waited for ``apply_gather_s``.
        """
        settings, now = self._settings, self._clock.monotonic()
        if self._commit_at_s is None:
            self._commit_at_s = now + settings.apply_gather_s
        return bool(self._wanted) or count >= settings.apply_entries_max or now >= self._commit_at_s

    def _finds_labour(self, held: int, commit_index: int) -> bool:
        """Whether an entry that was committed since the last look is laborious."""
        seen = max(self._seen_index, held)
        if seen >= commit_index:
            return False
        self._seen_index = commit_index
        entries = self._log.read_entries(
            seen + 1, commit_index - seen, self._settings.apply_bytes_max
        )
        return any(self._is_laborious(command[1:]) for command, _, _ in entries)


def _log_entry(entry: Entry) -> LogEntry:
    command, index, term = entry
    if command == NO_OP:
        return LogEntry(index=index, term=term, kind=EntryKind.NOOP, payload=b"")
    kind = PROPOSED_KINDS.get(command[1]) if command[:1] == COMMAND and len(command) > 1 else None
    if kind is None and command[:1] == COMMAND:
        check_level(f"log entry {index}", UNKNOWN)
    if kind is None:
        raise FatalStop(f"entry {index} is of an unknown kind", exit_code=EXIT_BUG)
    return LogEntry(index=index, term=term, kind=kind, payload=command[1:])
