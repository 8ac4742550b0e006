"""Tests of the verdict that a chaos run derives from its final reads."""

from collections.abc import Iterator

from tests.support.chaos.load import Recorder
from tests.support.chaos.verdict import contradictions, extend, leaders_without_swaps
from tests.support.checkers.history import Kind, Op

# The outcome of this write is unknown.
PUT = Op(id=1, kind=Kind.PUT, key="k", called=0.0, returned=None, value="v")


def _reads(at: float, value: str | None) -> Iterator[Op]:
    """Yield one read through each node."""
    for number in range(3):
        called = at + number
        yield Op(
            id=2, kind=Kind.GET, key="k", called=called, returned=called + 0.5, answer=value,
            node=f"n{number}",
        )  # fmt: skip


def test_observed_write_must_survive_a_restart() -> None:
    """P1: a write with an unknown outcome must be durable once a client has read it."""
    recorder = Recorder(ops=[PUT])

    assert extend(recorder, _reads(10.0, "v")) == []
    assert extend(recorder, _reads(20.0, "v")) == []
    found = extend(recorder, _reads(30.0, None))

    assert len(found) == 1
    assert contradictions(found) == found


def test_unobserved_write_with_unknown_outcome_may_be_lost() -> None:
    """A write with an unknown outcome may never take effect."""
    recorder = Recorder(ops=[PUT])

    assert extend(recorder, _reads(10.0, None)) == []
    assert extend(recorder, _reads(20.0, None)) == []


def test_unavailable_node_is_not_a_lost_write() -> None:
    """A control run must detect its injected data loss; an unavailable node does not count."""
    problems = ["alive: k cannot be read through n1: TimeoutError()", "state: the nodes differ"]

    assert contradictions([*problems, "load: 3 operations are too hard to judge"]) == []


def test_every_term_needs_a_successful_swap() -> None:
    """Every term needs a successful swap. Rejected swaps and unknown outcomes do not count."""
    ops = [
        Op(
            id=number, kind=Kind.CONDITIONAL_PUT, key="k", called=returned - 0.5, returned=returned,
            value=f"v{number}", condition="v", answer=answer,
        )
        for number, (returned, answer) in enumerate([(1.0, "ok"), (6.0, "412"), (11.0, "ok")])
    ]  # fmt: skip

    assert leaders_without_swaps(ops, [0.5, 10.0]) == []
    assert len(leaders_without_swaps([*ops, PUT], [0.5, 5.0, 10.0])) == 1
    assert len(leaders_without_swaps(ops, [12.0])) == 1
