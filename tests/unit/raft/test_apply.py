"""When a lagging node commits the entries that it has applied."""

from collections.abc import Sequence
from concurrent.futures import Future
from types import SimpleNamespace
from typing import Any, cast

import pytest

from sos.base.timing.clock import Clock
from sos.raft.api import Entry, LogEntry, RaftSettings
from sos.raft.apply import Applier
from sos.raft.decoded import DecodedPayloads
from sos.raft.engine import COMMAND, NO_OP
from sos.raft.member_list import MemberList
from tests.support.clock import ManualClock
from tests.support.raft_sim.machine import MapMachine
from tests.support.raft_sim.world import SimClock, World


class _Behind:
    """A fake engine and log with ``last`` entries, all of them committed."""

    def __init__(self, last: int) -> None:
        self.last, self.applied = last, 1
        self.commands: dict[int, bytes] = {}  # All other entries are no-ops.
        self.entries_read = 0

    @property
    def commit_index(self) -> int:
        return self.last

    @property
    def applied_index(self) -> int:
        return self.applied

    @property
    def is_leader(self) -> bool:
        return False

    def set_applied(self, index: int) -> None:
        self.applied = index

    def is_at_hand(self, index: int) -> bool:
        return True

    def forget_cached(self, index: int) -> None:
        """Do nothing, because there is no page cache."""

    def entries_at_hand(self, first: int, count: int, bytes_max: int) -> list[Entry]:
        entries: list[Entry] = []
        for index in range(first, first + count):
            command = self.commands.get(index, NO_OP)
            bytes_max -= len(command)
            if entries and bytes_max < 0:
                break
            entries.append((command, index, 1))
        self.entries_read += len(entries)
        return entries


class _Slow(MapMachine):
    """A slow state machine. ``commits`` records the number of entries in each commit."""

    def __init__(self, *, entry_s: float, commit_s: float = 0.0) -> None:
        super().__init__(MemberList(members=()))
        self.clock, self._entry_s, self._commit_s = ManualClock(), entry_s, commit_s
        self.commits: list[int] = []

    def apply(self, entries: Sequence[LogEntry], /, *, hold: bool = False) -> Sequence[object]:
        self.clock.advance(self._entry_s * len(entries))
        return super().apply(entries, hold=hold)

    def commit(self) -> None:
        self.clock.advance(self._commit_s)
        before = self.index
        super().commit()
        self.commits.append(self.index - before)

    def backlog(self, count: int) -> _Behind:
        node = _Behind(last=1 + count)
        node.commands = {n: COMMAND + self.encode(n, 20_000) for n in range(2, 2 + count)}
        return node


class _Nobody:
    """A stub for the proposals and membership of a follower."""

    def __init__(self, *, is_joining: bool = False) -> None:
        self.is_joining = is_joining

    def answer(self, *_: object) -> None: ...
    def applied(self, _: int) -> None: ...


def _applier(
    node: _Behind,
    machine: MapMachine,
    *,
    gather_s: float = 0.0,
    clock: Clock | None = None,
    is_joining: bool = False,
    entries_max: int = 10,
    is_bulk: bool = False,
    **options: Any,
) -> Applier:
    def decode(payload: bytes) -> Any:
        return SimpleNamespace(
            is_bulk=is_bulk and bool(payload), is_slow_to_apply=len(payload) > 500
        )

    return Applier(
        engine=cast(Any, node),
        log=cast(Any, node),
        machine=machine,
        membership=cast(Any, _Nobody(is_joining=is_joining)),
        proposals=cast(Any, _Nobody()),
        clock=clock or SimClock(World(1)),
        settings=RaftSettings(apply_entries_max=entries_max, apply_gather_s=gather_s),
        wake=lambda: None,
        flush_results=lambda: None,
        has_space=lambda: True,
        payloads=DecodedPayloads(decode),
        **options,
    )


def test_a_reader_does_not_wait_for_later_readers() -> None:
    """P8: under load, new readers arrive constantly, and each read has three seconds."""
    node = _Behind(last=1000)
    machine = MapMachine(MemberList(members=()))
    applier = _applier(node, machine)
    asked: list[int] = []

    for _ in range(300):
        asked.append(node.last)
        applier.want(node.last)
        node.last += 5
        applier.tick()
        held = 1 + 10 * (len(asked))
        late = [index for index in asked if node.applied < index <= min(held, node.last)]
        assert not late

    assert node.applied > 2000


def test_a_slow_entry_is_committed_at_once() -> None:
    """A slow entry is committed at once with its predecessors, and batching resumes after it."""
    node = _Behind(last=1)
    machine = MapMachine(MemberList(members=()))
    applier = _applier(node, machine, gather_s=1.0)
    shown = []

    for padding in (0, 0, 1000, 0, 0, 1000):
        node.last += 1
        node.commands[node.last] = COMMAND + machine.encode(node.last, padding)
        applier.tick()
        applier.tick()
        shown.append(machine.applied()[0])

    assert shown == [1, 1, 4, 4, 4, 7]


def test_a_tick_ends_in_time_however_long_its_entries_take() -> None:
    """P17: the same thread sends and answers heartbeats."""
    machine = _Slow(entry_s=0.1)
    clock, node = machine.clock, machine.backlog(10)
    applier = _applier(node, machine, clock=clock)

    for _ in range(10):
        before = clock.monotonic()
        applier.tick()
        assert clock.monotonic() - before < 0.2

    assert node.applied == 11
    assert node.entries_read == 10, "what a turn leaves is not read for it"


def test_a_tick_ends_in_time_even_with_empty_entries() -> None:
    """Even a no-op from an election cleans up 256 abandoned uploads."""
    machine = _Slow(entry_s=0.04)
    node = _Behind(last=200)
    applier = _applier(node, machine, clock=machine.clock, entries_max=1024)
    began_s = machine.clock.monotonic()

    applier.tick()

    assert 0 < machine.clock.monotonic() - began_s < 0.2


@pytest.mark.parametrize(("commit_s", "most"), [(0.001, 6), (0.04, 81)], ids=["ssd", "slow disk"])
def test_a_learner_commits_small_batches_and_still_catches_up(commit_s: float, most: int) -> None:
    """A 16 MiB commit would delay the syncs of clients on the same disk by about 30 ms."""
    machine = _Slow(entry_s=0.001, commit_s=commit_s)
    clock, node = machine.clock, machine.backlog(500)
    applier = _applier(node, machine, clock=clock, gather_s=0.04, is_joining=True, entries_max=1024)
    began_s = clock.monotonic()

    for _ in range(500):  # No time passes between ticks, so no entry waits for a batch.
        applier.tick()

    assert node.applied == node.last
    assert max(machine.commits) <= most
    assert clock.monotonic() - began_s < 1.7 * 500 * 0.001


def test_a_tick_respects_the_apply_byte_limit() -> None:
    """Free space is checked only once per tick."""
    machine = _Slow(entry_s=0.0)
    node = machine.backlog(300)
    applier = _applier(node, machine, clock=machine.clock, entries_max=1024)
    applier.want(2)

    applier.tick()

    applied_bytes = sum(len(node.commands[index]) for index in range(2, node.applied + 1))
    assert 0 < applied_bytes <= RaftSettings().apply_bytes_max


def test_bulk_entry_leaves_the_loop_on_a_fast_disk():
    node = _Behind(last=9)
    machine = MapMachine(MemberList(members=()))
    node.commands = {7: COMMAND + machine.encode(7, 100)}
    waiting = []

    def submit(step):
        waiting.append((step, Future()))
        return waiting[-1][1]

    worker = SimpleNamespace(
        is_needed=lambda: False,
        is_disk_slow=lambda: False,
        run_here=lambda step: step(),
        submit=submit,
    )
    applier = _applier(node, machine, worker=worker, is_bulk=True)

    applier.tick()
    assert 1 < node.applied == machine.index < 7, "the loop has ended its own transaction"

    while waiting:
        step, running = waiting.pop()
        running.set_result(step())
        applier.tick()
    assert node.applied == machine.index == 9


def test_uncommitted_entries_are_prefetched_once_on_a_slow_disk():
    node = _Behind(last=1)
    indexes = []
    applier = _applier(
        node,
        MapMachine(MemberList(members=())),
        worker=SimpleNamespace(is_disk_slow=lambda: True),
        prefetch=lambda index, _: indexes.append(index),
    )
    for last_index in (3, 3, 4):
        node.last_index = last_index
        applier.tick()
    assert indexes == [2, 3, 4]
