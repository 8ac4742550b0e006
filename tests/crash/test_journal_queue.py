"""Tests every crash state of the journal while a worker makes its calls, also after a fault.

The loop appends, truncates, votes and compacts without waiting for the worker. The pace is the
number of calls that end between two such actions, so each pace gives other overlaps.
"""

from contextlib import suppress
from functools import partial

import pytest

from sos.base.errors import EXIT_DISK, DiskFull, FatalStop
from tests.support.crash.small_journal import DIRECTORY, open_small, recover
from tests.support.faults.simdisk import SimDisk
from tests.support.raft_sim.workers import ManualWorker


class Run:
    """A journal with a worker, and what its callers may rely on."""

    def __init__(self, pace):
        self.pace = pace
        self.disk = SimDisk()
        self.disk.stale_cache = True
        self.disk.add_directories([DIRECTORY])
        self.journal = open_small(self.disk)
        self.log = []
        self.replaced_logs = []
        self.terms = [0]  # The saved term, and the term being saved, if any.
        self.compacted_index = 1
        self.torn_tails = 0
        self.cuts_during_calls = 0
        self.refused_writes = 0
        self.add(1)
        self.journal.sync()
        self.worker = ManualWorker()
        self.journal.use_worker(self.worker)

    def add(self, count, size_bytes=150):
        term = self.terms[0]
        for index in range(len(self.log) + 1, len(self.log) + 1 + count):
            self.log.append(((b"%d/%d" % (index, term)).ljust(size_bytes, b"."), index, term))
            self.journal.add(*self.log[-1])

    def replace_tail(self, count, new_count):
        self.terms.append(self.terms[0] + 1)
        self.journal.setCurrentTerm(self.terms[-1], None)
        del self.terms[0]
        self.replaced_logs.append(self.log)
        self.log = self.log[:-count]
        self.cuts_during_calls += not self.worker.call.has_ended
        self.journal.deleteEntriesFrom(len(self.journal) - count)
        self.add(new_count)

    def compact(self):
        self.compacted_index = self.journal.synced_index
        self.journal.setRaftCommitIndex(self.compacted_index)
        self.journal.onOneSecondTimer()
        self.journal.deleteEntriesTo(self.compacted_index - self.journal.first_index)

    def actions(self):
        return [
            partial(self.add, 4),
            partial(self.add, 9),
            partial(self.replace_tail, 11, 1),
            partial(self.add, 4),
            partial(self.replace_tail, 2, 2),
            partial(self.add, 1, 2000),
            self.compact,
            partial(self.add, 5),
            partial(self.replace_tail, 3, 0),
            partial(self.add, 3),
            self.compact,
        ]

    def play(self, full_at=None):
        """The disk is full during the action ``full_at`` and the next two."""
        for number, action in enumerate(self.actions()):
            self.disk.is_full = full_at is not None and 0 <= number - full_at <= 2
            action()
            self.tick()
            for _ in range(self.pace):
                self.worker.call.end()
                self.tick()
        self.disk.is_full = False
        while self.journal.synced_index < len(self.log) or not self.worker.call.has_ended:
            self.worker.call.end()
            self.tick()

    def tick(self):
        synced_index = self.journal.synced_index
        try:
            self.journal.start_sync()
        except DiskFull:
            self.refused_writes += 1
        assert self.journal[:] == self.log[self.journal.first_index - 1 :]
        if self.journal.synced_index > synced_index:
            self.disk.done()  # A new promise is a crash point too.

    def check_power_cuts(self):
        for state in self.disk.power_loss_states():
            self.torn_tails += self.check_recovery(state).recovered.torn_tail

    def check_recovery(self, disk):
        """The result has every synced entry, and is a part of a log that once existed."""
        recovered = recover(disk)
        found = recovered[:]
        start = recovered.first_index - 1
        synced = self.log[start : self.journal.synced_index]
        assert recovered.first_index <= self.compacted_index
        assert found[: len(synced)] == synced, "a synced entry was lost"
        assert found in [log[start:][: len(found)] for log in (self.log, *self.replaced_logs)]
        assert recovered.getCurrentTerm() in self.terms
        assert recovered.getRaftCommitIndex() <= self.compacted_index
        return recovered


def runs_with_fault(operation, kind):
    """Yield a run for each call of ``operation`` on a segment, with a fault planned for it."""
    healthy = Run(pace=2)
    healthy.disk.changed = []
    healthy.play()
    part = DIRECTORY if operation == "fsync_directory" else ".seg"
    call_count = sum(called == operation and part in path for called, path in healthy.disk.changed)
    assert call_count
    for nth in range(1, call_count + 1):
        run = Run(pace=2)
        yield run, run.disk.fail(operation, nth, kind, part=part)


def check_until_progress(run, fault, synced_indexes):
    """Check the crash points from ``fault`` on, until the synced index has changed."""
    if fault.hits and len(synced_indexes) < 2:
        run.check_power_cuts()
        synced_indexes.add(run.journal.synced_index)


@pytest.mark.parametrize("pace", [0, 1, 2, 3])
def test_every_crash_state_has_the_synced_entries(pace):
    """P1 P12: this includes truncations during a write."""
    run = Run(pace)
    run.disk.on_change = run.check_power_cuts

    run.play()

    assert run.torn_tails
    assert run.cuts_during_calls


@pytest.mark.parametrize("full_at", [0, 2, 4, 6, 8])
def test_every_crash_state_of_a_full_disk_opens_without_space(full_at):
    """P1 P19: the journal also catches up once space returns."""
    run = Run(pace=2)
    run.disk.on_change = run.check_power_cuts

    run.play(full_at)

    assert run.refused_writes


@pytest.mark.parametrize(
    ("operation", "kind"),
    [("pwrite", "short"), ("fallocate", "enospc"), ("rename", "enospc"), ("truncate", "enospc")],
)
def test_disk_may_fill_during_any_call(operation, kind):
    """P1 P19: a copy-on-write file system can refuse even an overwrite or a truncation."""
    for run, fault in runs_with_fault(operation, kind):
        run.disk.on_change = partial(check_until_progress, run, fault, set())

        run.play()

        assert run.refused_writes == 1
        run.check_power_cuts()


@pytest.mark.parametrize(
    "operation", ["fdatasync", "fsync", "fsync_directory", "pwrite", "rename", "truncate", "unlink"]
)
def test_failed_call_stops_the_journal_and_loses_nothing(operation):
    """P19: a restart sees the pages of a failed sync in the cache, and must make them durable."""
    for run, _ in runs_with_fault(operation, "eio"):
        with pytest.raises(FatalStop) as stop:
            run.play()
        assert stop.value.exit_code == EXIT_DISK
        synced_index = run.journal.synced_index
        if len(run.terms) == 1:  # Otherwise the vote failed, and the log is intact.
            with suppress(FatalStop):
                run.journal.sync()
            assert run.journal.synced_index == synced_index
        run.check_power_cuts()

        run.disk.crash()
        restarted = run.check_recovery(run.disk)

        for state in run.disk.power_loss_states():
            assert recover(state)[:] == restarted[:]


def test_check_detects_missing_syncs():
    """Control: the check fails if syncs do nothing."""
    run = Run(pace=1)
    run.disk.ignore_syncs = True
    run.disk.on_change = run.check_power_cuts

    with pytest.raises(AssertionError, match="a synced entry was lost"):
        run.play()


def test_vote_fails_if_the_thread_took_the_error_of_their_directory(monkeypatch):
    run = Run(1)
    run.add(1, 2000)  # This needs a new segment.
    run.tick()
    rename = run.disk.rename

    def rename_beside_the_thread(old, new):
        rename(old, new)
        if new.endswith("/vote"):
            run.disk.fail("fsync_directory", 1, "eio")
            run.worker.call.run()

    monkeypatch.setattr(run.disk, "rename", rename_beside_the_thread)

    with pytest.raises(FatalStop):
        run.journal.setCurrentTerm(1, "n1@00")
