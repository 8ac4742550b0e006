"""Checks S3 histories for linearizability, by just-in-time linearization. Pure.

See Wing and Gong 1993, and Lowe 2017, "Testing for linearizability". The checker does not rely on
any position or timestamp that the server reports.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from copy import replace
from itertools import product
from math import prod

from msgspec import Struct

from sos.tools.checkers.prove.history import ANY, NONE, READS, UNMET, UNSEEN, Kind, Op, groups
from sos.tools.checkers.prove.model import (
    COMPLETED,
    REFUSALS,
    State,
    Step,
    changes_nothing,
    step_for,
)

EXPANSIONS_MAX = 200_000
_NO_VALUES = REFUSALS | {"", "ok", ANY, NONE, UNSEEN}
_STARTS_MAX = 500
_SOME = "\0an unobserved value"


class CheckResult(Struct, frozen=True, kw_only=True):
    """The result of a check.

    Each violation is a group with the operation that no linearization explains. An ``undecided``
    group counts as a failure of the workload.
    """

    groups: int
    violations: list[tuple[list[Op], Op]]
    undecided: list[list[Op]]

    @property
    def holds(self) -> bool:
        return not self.violations and not self.undecided


class Undecided(Exception):
    """The search gave up, because there are too many possible orders."""


def check(ops: Iterable[Op]) -> CheckResult:
    """Check a whole history, group by group."""
    violations: list[tuple[list[Op], Op]] = []
    undecided: list[list[Op]] = []
    count = 0
    for group in groups(ops):
        count += 1
        try:
            culprit = find_culprit(group)
        except Undecided:
            undecided.append(group)
            continue
        if culprit is not None:
            violations.append((group, culprit))
    return CheckResult(groups=count, violations=violations, undecided=undecided)


def find_culprit(
    group: list[Op], *, expansions_max: int = EXPANSIONS_MAX, is_start_known: bool = True
) -> Op | None:
    """Return the first operation to return that no linearization explains, or None.

    All registers start empty, or with arbitrary values if ``is_start_known`` is false.

    Raises: Undecided.
    """
    ops = _prune(group)
    registers = sorted({name for op in ops for name in op.touched()})
    starts: list[State] = [(None,) * len(registers)]
    if not is_start_known:
        choices = [_possible_values(ops, name) for name in registers]
        if prod(map(len, choices)) > _STARTS_MAX:
            raise Undecided
        starts = list(product(*choices))
    return _Search(ops, registers, expansions_max).run(starts)


def _possible_values(ops: Iterable[Op], register: str) -> list[str | None]:
    """Return the initial values of ``register`` that ``ops`` can distinguish."""
    named: dict[str | None, None] = {None: None, _SOME: None, COMPLETED: None}
    for op in ops:
        if register in op.touched():
            named.update(dict.fromkeys((op.answer, op.condition, (op.listed or {}).get(register))))
            named.update(dict.fromkeys(value for _, value in op.parts))
    return [value for value in named if value not in _NO_VALUES]


def noticed_values(ops: Iterable[Op]) -> set[str]:
    """Return the values that appear in a response or a condition."""
    noticed: set[str | None] = set()
    for op in ops:
        noticed.add(op.condition)
        noticed.update(value for _, value in op.parts)
        if op.returned is not None:
            if op.kind in (Kind.GET, Kind.HEAD, Kind.COPY):
                noticed.add(op.answer)
            noticed.update((op.listed or {}).values())
    return {value for value in noticed if value}


def _prune(ops: list[Op]) -> list[Op]:
    """Drop reads with an unknown outcome, and such writes if no client observed their value.

    A 412, an ``If-Match: *`` or a copy of an unseen value observes that some value exists, and any
    unknown write may explain that. In that case the unobserved writes stay, but become
    interchangeable. The search always takes the earliest, so n of them do not make 2^n choices.
    """
    noticed = noticed_values(ops)
    is_some_noticed = any(
        op.condition == ANY
        or op.answer == UNSEEN
        or (op.condition and op.answer in ("412", UNMET) and op.returned is not None)
        for op in ops
    )
    kept = []
    for op in ops:
        if op.returned is None:
            if op.kind in READS:
                continue
            writes_value = op.kind in (Kind.PUT, Kind.CONDITIONAL_PUT)
            if writes_value and noticed.isdisjoint((op.value, *op.choices)):
                if not is_some_noticed:
                    continue
                if op.kind is Kind.PUT:
                    op = replace(op, value=_SOME, choices=())
        kept.append(op)
    return kept


def _twin_name(op: Op) -> str:
    if op.kind is Kind.DELETE or (op.kind is Kind.PUT and op.value == _SOME):
        return f"{op.kind.value} {op.key}"
    return ""


def steps_for(op: Op, index: Mapping[str, int]) -> tuple[Step, ...]:
    """Return the possible state transitions of ``op``: one, or one for each of its choices."""
    if not op.choices:
        return (step_for(op, index),)
    return tuple(step_for(replace(op, value=value), index) for value in op.choices)


class _Search(Struct):
    """Processes calls and returns in time order, keeping every configuration that is possible.

    A configuration is (state, bit set of linearized pending operations, bit set of used operations
    with an unknown outcome). When an operation returns, each configuration is extended until it
    includes that operation.

    Two rules keep the sets small. An operation that cannot change the state is linearized as soon
    as it fits. Of two configurations that differ only in the used unknown operations, the one that
    used a subset dominates.
    """

    ops: list[Op]
    registers: list[str]
    expansions_max: int
    pure: dict[int, int] = {}
    certain: dict[int, int] = {}
    unknown: dict[int, int] = {}
    steps: list[tuple[Step, ...]] = []
    twins: list[str] = []  # interchangeable operations share a name

    def run(self, starts: list[State]) -> Op | None:
        """Return the first operation that no order explains, or None. Raises: Undecided."""
        index = {name: at for at, name in enumerate(self.registers)}
        self.steps = [steps_for(op, index) for op in self.ops]
        self.twins = [_twin_name(op) for op in self.ops]
        events = [(op.called, 0, n) for n, op in enumerate(self.ops)]
        events += [(op.returned, 1, n) for n, op in enumerate(self.ops) if op.returned is not None]
        events.sort()
        configurations: list[tuple[State, int, int]] = [(state, 0, 0) for state in starts]
        bit_of: dict[int, int] = {}
        free: list[int] = []
        highest = 0
        for _, is_return, n in events:
            if not is_return:
                if free:
                    bit = free.pop()
                else:
                    bit = 1 << highest
                    highest = highest + 1
                bit_of[n] = bit
                self._pending(n)[bit] = n
                continue
            bit = bit_of.pop(n)
            configurations = self._place(configurations, bit)
            if not configurations:
                return self.ops[n]
            self.pure.pop(bit, None)
            self.certain.pop(bit, None)
            free.append(bit)
        return None

    def _pending(self, n: int) -> dict[int, int]:
        op = self.ops[n]
        if changes_nothing(op):
            return self.pure
        return self.unknown if op.returned is None else self.certain

    def _place(
        self, configurations: list[tuple[State, int, int]], bit: int
    ) -> list[tuple[State, int, int]]:
        """Return the reachable configurations that include the operation of ``bit``."""
        best: dict[tuple[State, int], list[int]] = {}
        done: dict[tuple[State, int], list[int]] = {}
        queue: deque[tuple[State, int, int]] = deque()

        def add(state: State, placed: int, spent: int) -> None:
            for b, n in self.pure.items():
                if not placed & b and self.steps[n][0](state) is not None:
                    placed |= b
            known = best.setdefault((state, placed), [])
            if any(other & spent == other for other in known):
                return
            known.append(spent)
            if placed & bit:
                done.setdefault((state, placed), []).append(spent)
            else:
                queue.append((state, placed, spent))

        for state, placed, spent in configurations:
            add(state, placed, spent)
        work = 0
        while queue:
            state, placed, spent = queue.popleft()
            work += 1
            if work > self.expansions_max:
                raise Undecided
            for b, n in self.certain.items():
                if not placed & b:
                    for step in self.steps[n]:
                        if (after := step(state)) is not None:
                            add(after, placed | b, spent)
            for b, n in self._choices(spent):
                for step in self.steps[n]:
                    after = step(state)
                    if after is not None and after is not state:
                        add(after, placed, spent | b)
        return [
            (state, placed & ~bit, spent)
            for (state, placed), all_spent in done.items()
            for spent in all_spent
            if not any(other != spent and other & spent == other for other in all_spent)
        ]

    def _choices(self, spent: int) -> list[tuple[int, int]]:
        """Return the unknown operations that may take effect next.

        Of interchangeable operations, only the earliest is returned. The dict is in call order.
        """
        choices = []
        offered: set[str] = set()
        for b, n in self.unknown.items():
            if spent & b:
                continue
            if name := self.twins[n]:
                if name in offered:
                    continue
                offered.add(name)
            choices.append((b, n))
        return choices
