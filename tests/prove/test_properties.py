"""Tests that a violation is attributed to the right property, and never to a correct response."""

from copy import replace

from sos.tools.checkers.prove.history import Kind, Op
from sos.tools.checkers.prove.linearizability import find_culprit
from sos.tools.checkers.prove.properties import Property, find_broken


def _op(number: int, kind: Kind, called: float, *, key: str = "a", value: str = "") -> Op:
    return Op(
        id=number, kind=kind, called=called, returned=called + 0.5, answer="ok", key=key,
        value=value,
    )  # fmt: skip


def _complete(number: int, called: float) -> Op:
    op = _op(number, Kind.COMPLETE, called, value="w1")
    return replace(op, upload="u", parts=((1, "w1"),))


def test_repeated_complete_is_not_a_second_write() -> None:
    """S3 returns 200 for the repeat and does nothing, so a write in between stays current."""
    ops = [
        replace(_op(1, Kind.PART, 0, key="u#1", value="w1"), upload="u"),
        _complete(2, 1),
        _op(3, Kind.PUT, 2, value="w3"),
        _complete(4, 3),
        replace(_op(5, Kind.GET, 10), answer="w3", is_final_read=True),
    ]
    assert find_culprit(ops) is None
    old = replace(_op(6, Kind.GET, 5), answer=None)

    broken, _ = find_broken([*ops, old])

    assert set(broken) == {Property.GET}


def test_late_copy_of_a_copy_violates_only_atomicity() -> None:
    """The response to the copy was lost, and its source was itself written by a copy. S3 does not
    promise that a copy is atomic across its two keys.
    """
    ops = [
        _op(1, Kind.PUT, 0, value="w1"),
        replace(_op(2, Kind.COPY, 1, key="b"), source="a", answer="w1"),
        replace(_op(3, Kind.COPY, 2, key="c"), source="b", returned=None, answer=None),
        _op(4, Kind.PUT, 3, key="b", value="w4"),
        replace(_op(5, Kind.GET, 4, key="c"), answer=None),
        replace(_op(6, Kind.COPY, 5, key="d"), source="c", answer="w1"),
    ]

    broken, _ = find_broken(ops)

    assert set(broken) == {Property.COPY_AT_ONCE}
