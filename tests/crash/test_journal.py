"""Tests every crash state of the journal and vote file on the simulated disk.

A script runs once. After each change, the disk is copied together with the promises made so far.
Each copy then loses power in every way that the disk models, and the journal is reopened.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass

import pytest

from sos.raft.log.format import Entry
from sos.raft.log.journal import FileJournal
from tests.support.crash.small_journal import DIRECTORY, open_small, recover
from tests.support.faults.simdisk import SimDisk

Vote = tuple[int, str | None]


@dataclass(frozen=True, slots=True, kw_only=True)
class Point:
    """A crash point: the disk, and the states that recovery may find."""

    disk: SimDisk
    promised: list[Entry]  # The log as of the last completed sync.
    in_memory: list[Entry]  # The log in memory.
    votes: tuple[Vote, ...]  # The last saved vote, and the vote being saved, if any.
    floor: int  # Entries before this index may be dropped or may reappear.
    resetting: bool


class Recorder:
    """Runs operations on a journal and records every crash point."""

    def __init__(self, *, segment_bytes: int = 1536) -> None:
        self.disk = SimDisk()
        self.disk.mkdir(DIRECTORY)
        self.disk.fsync_directory("/")
        self.points: list[Point] = []
        self.segment_bytes = segment_bytes
        self.promised: list[Entry] = []
        self.in_memory: list[Entry] = []
        self.votes: tuple[Vote, ...] = ((0, None),)
        self.floor = 1
        self.resetting = False
        self.disk.on_change = self._keep
        self.journal = open_small(self.disk, segment_bytes)

    def _keep(self) -> None:
        self.points.append(
            Point(
                disk=self.disk.clone(),
                promised=list(self.promised),
                in_memory=list(self.in_memory),
                votes=self.votes,
                floor=self.floor,
                resetting=self.resetting,
            )
        )

    def add(self, count: int, *, term: int, size: int = 60) -> None:
        for _ in range(count):
            index = self.in_memory[-1][1] + 1 if self.in_memory else 1
            entry = (b"%d/%d:" % (index, term)).ljust(size, b"."), index, term
            self.in_memory.append(entry)
            self.journal.add(*entry)

    def sync(self) -> None:
        self.journal.sync()
        self.promised = list(self.in_memory)
        self._keep()

    def cut(self, index: int) -> None:
        """Delete the entries from ``index`` on."""
        del self.in_memory[index - self.in_memory[0][1] :]
        self.journal.deleteEntriesFrom(index - self.journal.first_index)

    def reset(self, index: int, *, term: int, size: int = 60) -> None:
        new = [(b"%d" % at * size, at, term) for at in (index - 1, index)]
        self.in_memory = list(new)
        self.resetting = True
        self.journal.reset_to(new)
        self.resetting = False
        self.promised = list(new)
        self.floor = index - 1
        self._keep()

    def drop(self, index: int) -> None:
        self.floor = index
        self.journal.deleteEntriesTo(index - self.journal.first_index)
        assert self.journal.first_index <= index

    def vote(self, term: int, name: str | None) -> None:
        self.votes = (self.votes[-1], (term, name))
        self.journal.setCurrentTerm(term, name)
        self.votes = ((term, name),)
        self._keep()

    def progress(self) -> None:
        self.journal.setRaftCommitIndex(self.promised[-1][1])
        self.journal.onOneSecondTimer()


def is_valid_recovery(found: list[Entry], point: Point) -> bool:
    """Return whether ``found`` is the synced log or a step from it towards the in-memory log."""
    found, promised, in_memory = (
        [entry for entry in log if entry[1] >= point.floor]
        for log in (found, point.promised, point.in_memory)
    )
    if point.resetting or found == promised:
        return found in (promised, in_memory)
    common = 0
    for old, new in zip(promised, in_memory, strict=False):
        if old != new:
            break
        common += 1
    return len(found) >= common and found == in_memory[: len(found)]


def check(point: Point, state: SimDisk) -> FileJournal:
    """The oracle: the journal opens with all synced entries and the last acknowledged vote."""
    journal = recover(state)
    found = journal[:]
    assert not found or found[0][1] <= point.floor or point.resetting
    assert is_valid_recovery(found, point), (found, point.promised, point.in_memory)
    assert (journal.getCurrentTerm(), journal.getVotedForNodeId()) in point.votes
    assert journal.synced_index == journal.last_index
    return journal


def contents(disk: SimDisk) -> dict[str, bytes]:
    names = disk.listing(DIRECTORY)
    return {name: disk.content(f"{DIRECTORY}/{name}") for name in names}


def script_append(run: Recorder) -> None:
    """Start from an empty journal and append batches across several segments."""
    run.add(1, term=0)
    run.vote(1, "n1@00")
    run.sync()
    for count in (1, 3, 8, 1, 14, 2):
        run.add(count, term=1)
        run.sync()
    run.progress()
    run.add(2, term=1, size=3000)
    run.sync()
    run.add(3, term=1)
    run.progress()
    run.sync()


def script_truncate(run: Recorder) -> None:
    """Replace conflicting tails: with equal and fewer entries, across segments, and twice."""
    run.add(1, term=0)
    run.sync()
    run.add(12, term=0)
    run.sync()
    run.vote(2, None)
    run.add(1, term=2)
    run.sync()
    run.vote(3, None)
    run.add(6, term=3)
    run.sync()
    run.cut(15)  # The new leader's entry has a lower term than the one it replaces.
    run.vote(4, None)
    run.add(1, term=2)
    run.sync()
    run.add(1, term=4)
    run.sync()
    run.cut(5)
    run.cut(4)
    run.sync()
    run.add(2, term=4)
    run.sync()
    run.add(2, term=4)
    run.cut(6)
    run.add(1, term=4, size=200)
    run.sync()


def script_reset(run: Recorder) -> None:
    """Install snapshots over a log, with entries that fill more than a segment."""
    for count in (1, 20, 20):
        run.add(count, term=0)
        run.sync()
    run.vote(5, None)
    run.progress()
    run.reset(100, term=5)
    run.add(2, term=5)
    run.sync()
    run.progress()
    run.reset(300, term=5, size=500)
    run.add(12, term=5)
    run.sync()


def script_drop(run: Recorder) -> None:
    """Drop old segments while adding new ones, with a truncation in between."""
    run.add(1, term=0)
    run.sync()
    run.vote(2, "n3@11")
    for _ in range(4):
        run.add(10, term=2)
        run.sync()
        run.progress()
        run.drop(run.in_memory[-1][1] - 4)
    run.vote(3, None)
    run.add(3, term=2)
    run.sync()
    run.cut(run.in_memory[-1][1] - 1)
    run.add(1, term=3)
    run.sync()
    run.add(12, term=3)
    run.sync()
    run.drop(run.in_memory[-1][1])


def script_vote(run: Recorder) -> None:
    """Save terms and votes, starting with an empty log on disk."""
    run.add(1, term=0)
    for term in (1, 2, 7):
        run.vote(term, None)
        run.vote(term, f"n{term}@00")
        run.add(1, term=term)
        run.sync()


SCRIPTS = [script_append, script_truncate, script_reset, script_drop, script_vote]


@pytest.mark.parametrize("script", SCRIPTS)
def test_every_crash_state_recovers(script: Callable[[Recorder], None]) -> None:
    """P1, P9: after a power loss at any point, the log opens with everything that was synced.

    A second recovery changes nothing, and entries appended after a recovery are durable.
    """
    run = Recorder()
    script(run)
    states = 0
    for at, point in enumerate(run.points):
        for number, state in enumerate(point.disk.power_loss_states()):
            states += 1
            first = check(point, state)
            after_first = contents(state)
            second = recover(state)
            assert second[:] == first[:]
            assert contents(state) == after_first
            if (at + number) % 5 == 0:
                _check_later_appends(second, state)
    assert states > 300, states


def _check_later_appends(journal: FileJournal, disk: SimDisk) -> None:
    """Check that entries appended after recovery survive and no old entry reappears after them."""
    index = max(journal.last_index, 0) + 1
    term = journal.getCurrentTerm() + 1
    journal.add(b"after".ljust(60, b"."), index, term - 1)
    journal.sync()
    journal.setCurrentTerm(term, None)
    expected = journal[:]
    journal.add(b"not synced".ljust(60, b"."), index + 1, term)
    for state in disk.power_loss_states():
        assert recover(state)[:] == expected
    journal.sync()
    for state in disk.power_loss_states():
        assert recover(state)[-1][1] == index + 1


@pytest.mark.parametrize("script", SCRIPTS)
def test_crash_during_recovery_is_recovered(script: Callable[[Recorder], None]) -> None:
    """The journal also recovers from a crash during recovery."""
    run = Recorder()
    script(run)
    rng = random.Random(1)
    recoveries = 0
    for point in run.points:
        for state in point.disk.power_loss_states():
            if rng.random() > 0.03:
                continue
            inner: list[SimDisk] = []
            state.on_change = lambda state=state, inner=inner: inner.append(state.clone())
            check(point, state)
            for cut in inner:
                recoveries += 1
                for again in cut.power_loss_states():
                    check(point, again)
    assert recoveries > 5


@pytest.mark.parametrize("script", SCRIPTS)
def test_kill_loses_nothing_and_torn_tails_are_truncated(
    script: Callable[[Recorder], None],
) -> None:
    """SIGKILL keeps the page cache, and a power loss after the restart loses nothing."""
    run = Recorder()
    script(run)
    rng = random.Random(7)
    torn = 0
    for point in run.points:
        killed = point.disk.clone()
        killed.crash()
        journal = check(point, killed)
        for _ in range(24):  # About one draw in 400 tears a tail.
            cut = killed.clone()
            cut.power_loss(rng)
            assert open_small(cut)[:] == journal[:]
            cut = point.disk.clone()
            cut.power_loss(rng)
            torn += check(point, cut).recovered.torn_tail
    if script in (script_append, script_drop):
        assert torn > 0


def test_oracle_detects_missing_syncs() -> None:
    """Control: if syncs do nothing, the oracle finds that promised entries are missing."""
    run = Recorder()
    run.disk.ignore_syncs = True
    script_append(run)

    lost = 0
    for state in run.points[-1].disk.power_loss_states():
        try:
            check(run.points[-1], state)
        except Exception:  # noqa: BLE001 - any complaint will do
            lost += 1
    assert lost > 0
