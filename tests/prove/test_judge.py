"""Nothing is called held by answers that could not tell, or beside histories that nobody looked into."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from sos.prove.history import UNMET, Kind, Op
from sos.prove.judge import Judge, Verdict
from sos.prove.linearizability import find_culprit
from sos.prove.load import Tally
from sos.prove.properties import Property
from sos.prove.recording import Cell


def _op(kind: Kind, answer: str | None, **more: Any) -> Op:
    return Op(id=0, kind=kind, called=0, returned=0, key="a", answer=answer, **more)


_PUT = _op(Kind.PUT, "ok", value="w1")
_GET = _op(Kind.GET, "w1")
_SWAP = _op(Kind.CONDITIONAL_PUT, "ok", value="w2", condition="w1")


def _take(judge: Judge, *ops: Op, times: int = 30) -> None:
    """Histories in which ``ops`` follow one another."""
    for _ in range(times):
        cell = Cell("any", "", ("a",), started=0.0)
        cell.ops = [replace(op, id=n, called=n, returned=n + 0.5) for n, op in enumerate(ops)]
        judge.take(cell)


def _verdicts(judge: Judge, tally: Tally) -> dict[Property, Verdict]:
    return {ruling.property: ruling.verdict for ruling in judge.rule(tally)}


def test_a_frequent_lie_hides_no_late_one() -> None:
    """Nor does it cast doubt on what it does not touch."""
    judge = Judge()
    _take(judge, _PUT, _GET, _SWAP)
    _take(judge, _PUT, _op(Kind.HEAD, None), times=100)
    _take(judge, _PUT, _SWAP, replace(_SWAP, value="w3"), times=1)

    verdicts = _verdicts(judge, Tally())

    assert verdicts[Property.HEAD] is verdicts[Property.SWAP] is Verdict.VIOLATED
    assert verdicts[Property.GET] is Verdict.HELD


@pytest.mark.parametrize(
    ("one", "op"),
    [
        (Property.HEAD, _op(Kind.HEAD, None)),
        (Property.COPY, _op(Kind.COPY, None, source="b")),
        (Property.SWAP, replace(_SWAP, answer=UNMET)),
    ],
)
def test_what_never_worked_has_not_held(one: Property, op: Op) -> None:
    """It rightly says "not there", and fails whenever there is something."""
    judge = Judge()
    _take(judge, op, _PUT, _GET)
    tally = Tally(reasons=Counter({(op.kind, "etag" if op.condition else "", "500"): 30}))

    assert _verdicts(judge, tally)[one] is Verdict.INCONCLUSIVE


@pytest.mark.parametrize(("last", "undecided"), [("w4", 0), ("w5", 1)])
def test_one_order_decides_where_there_are_too_many(
    monkeypatch: pytest.MonkeyPatch, last: str, undecided: int
) -> None:
    """Many writes waited for one election. Without such an order the history counts for nothing."""
    monkeypatch.setattr("sos.prove.judge.find_culprit", partial(find_culprit, expansions_max=20))
    judge, cell = Judge(), Cell("any", "", ("a",), started=0.0)
    cell.ops = [replace(_PUT, id=n, returned=9, value=f"w{n}") for n in range(9)]
    for n, answer in ((10, "w4"), (11, last)):
        cell.ops.append(replace(_GET, id=n, called=n, returned=n + 0.5, answer=answer))

    judge.take(cell)

    assert (judge.undecided, bool(judge.answers[Property.GET])) == (undecided, not undecided)
