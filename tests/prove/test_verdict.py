"""Tests that uninformative responses and unchecked histories never yield the verdict "held"."""

from collections import Counter
from copy import replace
from functools import partial
from typing import Any

import pytest

from sos.tools.checkers.prove.history import UNMET, Kind, Op
from sos.tools.checkers.prove.linearizability import Undecided, find_culprit
from sos.tools.checkers.prove.properties import Property
from sos.tools.checkers.prove.recording import Cell
from sos.tools.checkers.prove.verdict import HistoryChecker, Verdict
from sos.tools.checkers.prove.workload import Tally


def _op(kind: Kind, answer: str | None, **more: Any) -> Op:
    return Op(id=0, kind=kind, called=0, returned=0, key="a", answer=answer, **more)


_PUT = _op(Kind.PUT, "ok", value="w1")
_GET = _op(Kind.GET, "w1")
_SWAP = _op(Kind.CONDITIONAL_PUT, "ok", value="w2", condition="w1")


def _take(checker: HistoryChecker, *ops: Op, times: int = 30) -> None:
    """Give the checker ``times`` histories in which ``ops`` run sequentially."""
    for _ in range(times):
        cell = Cell("any", "", ("a",), started=0.0)
        cell.ops = [replace(op, id=n, called=n, returned=n + 0.5) for n, op in enumerate(ops)]
        for op in ops:
            cell.learn(op.value, op.value)  # the ETag that conditions refer to
        checker.take(cell)


def _verdicts(checker: HistoryChecker, tally: Tally) -> dict[Property, Verdict]:
    return {ruling.property: ruling.verdict for ruling in checker.rule(tally)}


def test_frequent_violation_does_not_hide_a_later_one() -> None:
    """The frequent violation also leaves unrelated properties held."""
    checker = HistoryChecker()
    _take(checker, _PUT, _GET, _SWAP)
    _take(checker, _PUT, _op(Kind.HEAD, None), times=100)
    _take(checker, _PUT, _SWAP, replace(_SWAP, value="w3"), times=1)

    verdicts = _verdicts(checker, Tally())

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
def test_operation_that_never_succeeded_is_inconclusive(one: Property, op: Op) -> None:
    """The operation responds correctly for a missing key, and fails whenever the key exists."""
    checker = HistoryChecker()
    _take(checker, op, _PUT, _GET)
    tally = Tally(reasons=Counter({(op.kind, "etag" if op.condition else "", "500"): 30}))

    assert _verdicts(checker, tally)[one] is Verdict.INCONCLUSIVE


@pytest.mark.parametrize(("last", "undecided"), [("w4", 0), ("w5", 1)])
def test_single_order_is_tried_when_the_search_is_too_large(
    monkeypatch: pytest.MonkeyPatch, last: str, undecided: int
) -> None:
    """Many writes overlap, as during an election, and the search exceeds its limit.

    Unless a single candidate order explains the history, it may hide a violation, however many
    other histories pass.
    """
    monkeypatch.setattr(
        "sos.tools.checkers.prove.verdict.find_culprit", partial(find_culprit, expansions_max=20)
    )
    checker, cell = HistoryChecker(), Cell("any", "", ("a",), started=0.0)
    cell.ops = [replace(_PUT, id=n, returned=9, value=f"w{n}") for n in range(9)]
    for n, answer in ((10, "w4"), (11, last)):
        cell.ops.append(replace(_GET, id=n, called=n, returned=n + 0.5, answer=answer))

    checker.take(cell)

    assert (checker.undecided, bool(checker.answers[Property.GET])) == (undecided, not undecided)
    _take(checker, _PUT, _GET, _SWAP)
    verdicts = _verdicts(checker, Tally())
    assert verdicts[Property.GET] is (Verdict.INCONCLUSIVE if undecided else Verdict.HELD)
    assert verdicts[Property.SWAP] is Verdict.HELD


def test_violation_stands_when_its_classification_is_undecided(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The undecided step is whether the history violates only what S3 does not promise."""

    def too_hard(_: list[Op]) -> bool:
        raise Undecided

    monkeypatch.setattr("sos.tools.checkers.prove.verdict.breaks_only_extras", too_hard)
    checker = HistoryChecker()
    _take(checker, _PUT, replace(_GET, is_final_read=True))
    _take(checker, _PUT, _op(Kind.GET, None, is_final_read=True), times=1)

    assert _verdicts(checker, Tally())[Property.KEPT] is Verdict.VIOLATED


@pytest.mark.parametrize("later", ["w1", None])
def test_404_for_delete_of_an_existing_key_is_a_violation(later: str | None) -> None:
    """A 404 states that the key is absent, whatever a later read returns."""
    checker = HistoryChecker()
    _take(checker, _op(Kind.DELETE, "404"), _PUT, _GET)
    assert not checker.broken()

    _take(
        checker,
        _PUT,
        _GET,
        _op(Kind.DELETE, "404"),
        _op(Kind.GET, later, is_final_read=True),
        times=1,
    )

    assert Verdict.VIOLATED in _verdicts(checker, Tally()).values()
