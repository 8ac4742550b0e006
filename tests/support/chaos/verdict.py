"""Checks the history of a run against the guarantees in ``docs/reference/limits.md``."""

import math
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final

from tests.support.chaos.load import Recorder
from tests.support.checkers.history import Kind, Op
from tests.support.checkers.judging import check_history

_PREFIXES: Final = {"P2": "linear", "P6": "listed", "P8": "fresh", "load": "load"}
# Prefixes of the problems that no order of operations explains. Any other problem may come from a
# node that is not ready yet.
_CONTRADICTIONS: Final = ("linear: ", "listed: ")


def find(ops: Sequence[Op]) -> list[str]:
    """Return the violations in a history."""
    return [f"{_PREFIXES[promise]}: {what}" for promise, what in check_history(ops)]


def extend(recorder: Recorder, reads: Iterable[Op]) -> list[str]:
    """Append the final reads to the history and check all of it again.

    The reads stay in the history. A value that the nodes returned before a restart must therefore
    survive the restart, even if the outcome of its write was unknown.
    """
    recorder.ops += reads
    return find(recorder.ops)


def leaders_without_swaps(ops: Iterable[Op], kills: Sequence[float]) -> list[str]:
    """Report each interval after a leader kill, up to the next, in which no swap succeeded."""
    swaps = sorted(
        op.returned
        for op in ops
        if op.kind is Kind.CONDITIONAL_PUT and op.answer == "ok" and op.returned is not None
    )
    return [
        f"alive: no swap succeeded after the leader kill at {start:.1f} s"
        for start, stop in pairwise([*kills, math.inf])
        if bisect_left(swaps, start) == bisect_left(swaps, stop)
    ]


def contradictions(problems: Iterable[str]) -> list[str]:
    """Return the problems that prove a lost write or a wrong response."""
    return [problem for problem in problems if problem.startswith(_CONTRADICTIONS)]
