"""Tests the two history checkers with brute force, valid histories and injected anomalies."""

import random
from functools import partial

import pytest

from sos.tools.checkers.prove import linearizability as checker
from sos.tools.checkers.prove.total_order import finds_order
from tests.support.checkers import linearizability, witness
from tests.support.checkers.history import Kind, Op
from tests.support.checkers.judging import check_history
from tests.support.checkers.random_history import (
    anomalous_histories,
    brute_force,
    compare_with_brute_force,
    correct_store,
    small_history,
)


def test_the_checker_agrees_with_brute_force() -> None:
    """P2: the checker agrees with trying every order on small histories.

    For a longer run, use ``python -m tests.support.checkers.random_history 250000``.
    """
    impossible = compare_with_brute_force(1, 4_000)

    assert 600 < impossible < 3_900


def test_correct_histories_are_accepted() -> None:
    """P2, P8: neither checker reports a false positive, with or without groups of keys."""
    for group_keys in (1, 4):
        ops = correct_store(7, size=4_000, groups=20, group_keys=group_keys, clients=8)
        assert linearizability.check(ops).holds
        assert witness.check(ops) == []


def test_injected_anomalies_are_found() -> None:
    """P2, P8: the checker finds at least 18 of 20 anomalies, and the witness check finds all.

    The remaining anomalies are linearizable because operations overlap.
    """
    found = [0, 0]
    for ops in anomalous_histories(20):
        found[0] += not linearizability.check(ops).holds
        found[1] += bool(witness.check(ops))
    assert found[0] >= 18
    assert found[1] == 20


def test_undecidable_history_does_not_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    """A history with too many possible orders fails as "load", unless a valid order is found."""
    few = partial(checker.find_culprit, expansions_max=20)
    monkeypatch.setattr(checker, "find_culprit", few)
    ops = [
        Op(id=n, kind=Kind.PUT, key="k", called=0.0, returned=9.0, value=f"v{n}", answer="ok")
        for n in range(9)
    ]
    ops.append(Op(id=9, kind=Kind.GET, key="k", called=10.0, returned=11.0, answer="v4"))
    assert list(check_history(ops)) == []

    ops.append(Op(id=10, kind=Kind.GET, key="k", called=12.0, returned=13.0, answer="v5"))
    assert [promise for promise, _ in check_history(ops)] == ["load"]


def test_order_search_agrees_with_brute_force() -> None:
    """``finds_order`` must be exact, because it decides the histories that the checker cannot."""
    draw = random.Random(2)
    for _ in range(1_500):
        ops = small_history(draw)
        assert finds_order(ops) == brute_force({}, ops), ops


@pytest.mark.parametrize(
    ("answer", "position", "is_fresh"),
    [(None, (5, 0), True), (None, (4, 0), False), ("v1", (5, 0), False), ("v1", (6, 0), True)],
)
def test_copy_of_a_missing_source_counts_as_a_read(answer, position, is_fresh) -> None:
    """P8: a gateway reads the source of an encrypted copy, and may answer 404 from that read."""
    put = Op(
        id=1, kind=Kind.PUT, key="a", called=0, returned=1, value="v1", answer="ok", position=(5, 0)
    )
    copy = Op(id=2, kind=Kind.COPY, key="b", called=2, returned=3, answer=answer, position=position)

    assert (witness.freshness([put, copy]) == []) is is_fresh
