"""What the history of a run proves, in the words of ``docs/consistency.md``."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final

from tests.chaos.load import Recorder
from tests.support.checkers.history import Kind, Op
from tests.support.checkers.judging import judge

_WORDS: Final = {"P2": "linear", "P6": "listed", "P8": "fresh", "load": "load"}
# Answers of the nodes that no order of events explains. All else may be a node that is not there yet.
_CONTRADICTIONS: Final = ("linear: ", "listed: ")


def find(ops: Sequence[Op]) -> list[str]:
    """What is wrong with a history."""
    return [f"{_WORDS[promise]}: {what}" for promise, what in judge(ops)]


def extend(recorder: Recorder, reads: Iterable[Op]) -> list[str]:
    """Add what was read at rest, and judge the whole history again.

    The reads stay in it: what the nodes showed before a restart, be it of a write whose outcome nobody knew, must be there
    after it.
    """
    recorder.ops += reads
    return find(recorder.ops)


def idle_reigns(ops: Iterable[Op], falls: Sequence[float]) -> list[str]:
    """Times between two falls of the leader, and after the last one, in which nobody swapped a value."""
    swaps = sorted(
        op.returned
        for op in ops
        if op.kind is Kind.CONDITIONAL_PUT and op.answer == "ok" and op.returned is not None
    )
    return [
        f"alive: no value was swapped between two falls of the leader, from {start:.1f} s on"
        for start, stop in pairwise([*falls, math.inf])
        if bisect_left(swaps, start) == bisect_left(swaps, stop)
    ]


def contradictions(problems: Iterable[str]) -> list[str]:
    """Those of ``problems`` that prove a lost write, or a wrong answer."""
    return [problem for problem in problems if problem.startswith(_CONTRADICTIONS)]
