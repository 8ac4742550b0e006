"""When a node that is behind shows what it applied."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, cast

from sos.clock import Clock, ManualClock
from sos.raft.api import Entry, LogEntry, RaftSettings
from sos.raft.applying import Applying
from sos.raft.engine import COMMAND, NO_OP
from sos.raft.members import MemberList
from tests.sim.machine import MapMachine
from tests.sim.world import SimClock, World


class _Behind:
    """What applying sees of the engine and its log: ``last`` entries, all of them committed."""

    def __init__(self, last: int) -> None:
        self.last, self.applied = last, 1
        self.commands: dict[int, bytes] = {}  # all others are NO_OPs

    def commit_index(self) -> int:
        return self.last

    def applied_index(self) -> int:
        return self.applied

    def is_leader(self) -> bool:
        return False

    def set_applied(self, index: int) -> None:
        self.applied = index

    def sync(self) -> None:
        """They are durable."""

    def forget_cached(self, index: int) -> None:
        """Their pages are free."""

    def read_entries(self, first: int, count: int, _: int) -> list[Entry]:
        return [
            (self.commands.get(index, NO_OP), index, 1) for index in range(first, first + count)
        ]


class _Nobody:
    """Of a follower nobody waits for results, and lists are not followed here."""

    def answer(self, *_: object) -> None: ...
    def applied(self, _: int) -> None: ...


def _applying(
    node: _Behind, machine: MapMachine, *, gather_s: float = 0.0, clock: Clock | None = None
) -> Applying:
    return Applying(
        core=cast(Any, node),
        log=cast(Any, node),
        machine=machine,
        membership=cast(Any, _Nobody()),
        proposals=cast(Any, _Nobody()),
        clock=clock or SimClock(World(1)),
        settings=RaftSettings(apply_entries_max=10, apply_gather_s=gather_s),
        wake=lambda: None,
        flush_results=lambda: None,
        has_room=lambda: True,
        is_laborious=lambda payload: len(payload) > 500,
    )


def test_who_asked_first_waits_for_no_later_reader() -> None:
    """P8: under load somebody asks all the time, and a read has three seconds."""
    node = _Behind(last=1000)
    machine = MapMachine(MemberList(members=()))
    applying = _applying(node, machine)
    asked: list[int] = []

    for _ in range(300):
        asked.append(node.last)
        applying.want(node.last)
        node.last += 5
        applying.turn()
        held = 1 + 10 * (len(asked))
        late = [index for index in asked if node.applied < index <= min(held, node.last)]
        assert not late

    assert node.applied > 2000


def test_no_reader_finds_a_laborious_entry_waiting() -> None:
    """Decision 54: it shows at once, with what came before it; light ones gather again after it."""
    node = _Behind(last=1)
    machine = MapMachine(MemberList(members=()))
    applying = _applying(node, machine, gather_s=1.0)
    shown = []

    for padding in (0, 0, 1000, 0, 0, 1000):
        node.last += 1
        node.commands[node.last] = COMMAND + machine.encode(node.last, padding)
        applying.turn()
        applying.turn()
        shown.append(machine.applied()[0])

    assert shown == [1, 1, 4, 4, 4, 7]


def test_a_turn_ends_in_time_however_long_its_entries_take() -> None:
    """P17: heartbeats are sent and answered by the same thread."""
    clock, node = ManualClock(), _Behind(last=11)

    class Slow(MapMachine):
        def apply(self, entries: Sequence[LogEntry], /, *, hold: bool = False) -> Sequence[object]:
            clock.advance(0.1 * len(entries))
            return super().apply(entries, hold=hold)

    machine = Slow(MemberList(members=()))
    node.commands = {index: COMMAND + machine.encode(index, 20_000) for index in range(2, 12)}
    applying = _applying(node, machine, clock=clock)

    for _ in range(10):
        before = clock.monotonic()
        applying.turn()
        assert clock.monotonic() - before < 0.2

    assert node.applied == 11
