"""Searches depth first for one linearization (Wing and Gong 1993, with Lowe's memoization).

``linearizability`` tracks all orders, and gives up when, say, twenty writes were waiting for one
election. Such writes take effect roughly in call order, so trying that order first is fast.
"""

from copy import replace
from math import inf

from sos.tools.checkers.prove.history import READS, UNSEEN, Op
from sos.tools.checkers.prove.linearizability import noticed_values, steps_for
from sos.tools.checkers.prove.model import State, changes_nothing

_TRIES_MAX = 500_000


def finds_order(group: list[Op], *, tries_max: int = _TRIES_MAX) -> bool:
    """Return True if ``group`` is linearizable. False may also mean that the search gave up."""
    ops = [op for op in group if op.returned is not None or op.kind not in READS]
    ops.sort(key=lambda op: inf if op.returned is None else op.returned)
    registers = sorted({name for op in ops for name in op.touched()})
    index = {name: at for at, name in enumerate(registers)}
    steps = [steps_for(op, index) for op in ops]
    shown = [noticed_values([replace(op, condition="", parts=())]) - {UNSEEN} for op in ops]
    # A search node is a state, and a bit set of the linearized operations.
    start: tuple[State, int] = ((None,) * len(registers), 0)
    stack = [start]
    tried = {start}
    while stack and len(tried) < tries_max:
        state, placed = stack.pop()
        left = [n for n in range(len(ops)) if not placed >> n & 1]
        due = ops[left[0]].returned if left else None
        if due is None:
            return True  # the remaining operations may never have taken effect
        at_hand = {*state, *(value for n in left for value in (ops[n].value, *ops[n].choices))}
        if not all(shown[n] <= at_hand for n in left):
            continue  # a remaining operation observed a value that can no longer appear
        moves = [
            (n, after)
            for n in left
            if ops[n].called <= due
            for step in steps[n]
            if (after := step(state)) is not None
        ]
        harmless = [move for move in moves if changes_nothing(ops[move[0]])]
        for n, after in harmless[:1] or sorted(moves, key=lambda move: -ops[move[0]].called):
            if (successor := (after, placed | 1 << n)) not in tried:
                tried.add(successor)
                stack.append(successor)
    return False
