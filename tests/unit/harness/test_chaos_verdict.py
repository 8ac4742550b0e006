"""What a chaos run concludes from what it read at rest."""

from __future__ import annotations

from collections.abc import Iterator

from tests.chaos.load import Recorder
from tests.chaos.verdict import contradictions, extend, idle_reigns
from tests.support.checkers.history import Kind, Op

PUT = Op(id=1, kind=Kind.PUT, key="k", called=0.0, returned=None, value="v")  # nobody knows


def _reads(at: float, value: str | None) -> Iterator[Op]:
    """Through every node."""
    for number in range(3):
        called = at + number
        yield Op(
            id=2, kind=Kind.GET, key="k", called=called, returned=called + 0.5, answer=value,
            node=f"n{number}",
        )  # fmt: skip


def test_what_all_nodes_showed_must_outlive_their_restart() -> None:
    """P1: a write whose outcome nobody knew is kept from the moment that somebody was shown it."""
    recorder = Recorder(ops=[PUT])

    assert extend(recorder, _reads(10.0, "v")) == []
    assert extend(recorder, _reads(20.0, "v")) == []
    found = extend(recorder, _reads(30.0, None))

    assert len(found) == 1
    assert contradictions(found) == found


def test_a_write_that_nobody_saw_may_be_lost() -> None:
    """faults.md 2.2: an unknown write took effect, or never will."""
    recorder = Recorder(ops=[PUT])

    assert extend(recorder, _reads(10.0, None)) == []
    assert extend(recorder, _reads(20.0, None)) == []


def test_a_node_that_does_not_answer_proves_no_lost_write() -> None:
    """The control run must find what it was made for, not that something is down."""
    problems = ["alive: k cannot be read through n1: TimeoutError()", "state: the nodes differ"]

    assert contradictions([*problems, "load: 3 operations are too hard to judge"]) == []


def test_each_leader_must_let_somebody_swap() -> None:
    """Scenario 99: progress in every term; a refused swap is none, nor is one whose outcome nobody knows."""
    ops = [
        Op(
            id=number, kind=Kind.CONDITIONAL_PUT, key="k", called=returned - 0.5, returned=returned,
            value=f"v{number}", condition="v", answer=answer,
        )
        for number, (returned, answer) in enumerate([(1.0, "ok"), (6.0, "412"), (11.0, "ok")])
    ]  # fmt: skip

    assert idle_reigns(ops, [0.5, 10.0]) == []
    assert len(idle_reigns([*ops, PUT], [0.5, 5.0, 10.0])) == 1
    assert len(idle_reigns(ops, [12.0])) == 1
