"""A violation is shown by the shortest history there is, and blamed on the answer that lied."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import replace
from itertools import combinations

import pytest

from sos.tools.prove.history import NONE, WRITES, Kind, Op, groups
from sos.tools.prove.linearizability import find_culprit, noticed_values
from sos.tools.prove.minimize import shortest
from sos.tools.prove.properties import Property, find_broken, is_plain
from tests.support.checkers.random_history import small

PLAIN = {Kind.CONDITIONAL_PUT: Kind.PUT, Kind.CONDITIONAL_DELETE: Kind.DELETE}


def _op(n: int, kind: Kind, answer: str | None, *, value: str = "", condition: str = "") -> Op:
    """One after the other, on one key."""
    return Op(
        id=n, kind=kind, called=float(n), returned=n + 0.5, key="a", value=value, condition=condition, answer=answer
    )  # fmt: skip


def _is_impossible(part: Sequence[Op], group: list[Op]) -> bool:
    """Whether no order explains ``part``, whatever became of the other writes."""
    others = [
        replace(op, kind=PLAIN.get(op.kind, op.kind), condition="", returned=None)
        for op in group
        if op not in part and op.kind in WRITES and (op.returned is None or op.answer == "ok")
    ]
    return find_culprit([*part, *others]) is not None


def _shown(part: Sequence[Op], group: list[Op]) -> int:
    """How many ops a person must see: also the writes of the values that are named."""
    named = noticed_values(part)
    return sum(op in part or (op.value in named and op.kind in WRITES) for op in group)


def test_no_shorter_part_shows_it() -> None:
    """Against all parts of random histories."""
    r = random.Random(2)
    found = 0
    for _ in range(500):
        for group in groups(small(r)):
            if any(op.kind in (Kind.COPY, Kind.COMPLETE) or op.condition == NONE for op in group):
                continue  # no plain writes when in doubt; a 412 brings the write that it met
            violation = shortest(group, is_thorough=True)
            if violation is None:
                continue
            found += 1
            assert find_culprit(list(violation.ops)) is not None
            answered = [op for op in group if op.returned is not None]
            lengths = [
                _shown(part, group)
                for size in range(1, len(violation.ops))
                for part in combinations(answered, size)
                if _is_impossible(part, group)
            ]
            assert len(violation.ops) <= min(lengths, default=99), group
    assert found > 100


def test_what_is_shown_of_a_stale_read() -> None:
    """Two writes and the read that came back with the older one; the right answer is named."""
    history = [
        _op(1, Kind.PUT, "ok", value="v1"),
        _op(2, Kind.GET, "v1"),
        _op(3, Kind.PUT, "ok", value="v2"),
        _op(4, Kind.GET, "v2"),
        _op(5, Kind.GET, "v1"),
        _op(6, Kind.PUT, "ok", value="v3"),
        _op(7, Kind.GET, "v3"),
    ]

    violation = shortest(history)

    assert violation is not None
    assert [op.id for op in violation.ops] == [1, 3, 5]
    assert violation.culprit.id == 5
    assert violation.right == ("v2",)


def test_what_was_over_before_the_lie_began_is_not_shown() -> None:
    """Whatever the deletes left behind, the GET had to see the PUT."""
    deletes = [_op(n, Kind.DELETE, "ok") for n in (1, 2, 3)]

    violation = shortest([*deletes, _op(4, Kind.PUT, "ok", value="v1"), _op(5, Kind.GET, None)])

    assert violation is not None
    assert [op.id for op in violation.ops] == [4, 5]
    assert violation.right == ("v1",)


def test_of_a_value_that_was_copied_about_only_the_write_to_the_key_is_shown() -> None:
    """Copies are judged as writes of their value."""
    others = [replace(_op(n, Kind.PUT, "ok", value="v1"), key="b") for n in (1, 2, 3)]
    writes = [_op(4, Kind.PUT, "ok", value="v1"), _op(5, Kind.PUT, "ok", value="v2")]

    violation = shortest([*others, *writes, _op(6, Kind.GET, "v1")])

    assert violation is not None
    assert [op.id for op in violation.ops] == [4, 5, 6]


@pytest.mark.parametrize(
    ("lie", "broken"),
    [
        ([_op(3, Kind.GET, "v1")], Property.GET),
        ([_op(3, Kind.HEAD, "v1")], Property.HEAD),
        ([_op(3, Kind.CONDITIONAL_PUT, "ok", value="v3", condition=NONE)], Property.CREATE),
        ([_op(3, Kind.CONDITIONAL_PUT, "ok", value="v3", condition="v1")], Property.SWAP),
        ([_op(3, Kind.CONDITIONAL_DELETE, "ok", condition="v1")], Property.CONDITIONAL_DELETE),
    ],
    ids=lambda one: one.value if isinstance(one, Property) else "",
)
def test_the_answer_that_lied_is_blamed(lie: list[Op], broken: Property) -> None:
    """After two writes the store answers as if there had been only the first."""
    writes = [_op(1, Kind.PUT, "ok", value="v1"), _op(2, Kind.PUT, "ok", value="v2")]

    found, _ = find_broken([*writes, *lie])

    assert set(found) == {broken}


def _upload_op(n: int, kind: Kind, answer: str = "ok", *, part: str = "v1") -> Op:
    key = {Kind.PART: "u#1", Kind.COMPLETE: "a"}.get(kind, "")
    parts = ((1, part),) if kind is Kind.COMPLETE else ()
    return replace(_op(n, kind, answer, value=part), key=key, upload="u", parts=parts)


@pytest.mark.parametrize(
    "history",
    [
        [_upload_op(1, Kind.PART), _upload_op(2, Kind.ABORT), _upload_op(3, Kind.COMPLETE)],
        [
            _upload_op(1, Kind.PART),
            _upload_op(2, Kind.PART, part="v2"),
            _upload_op(3, Kind.COMPLETE),
        ],
        [_upload_op(1, Kind.PART), _upload_op(2, Kind.COMPLETE, "404")],
        [_upload_op(1, Kind.PART), _upload_op(2, Kind.COMPLETE, "400")],
        [_upload_op(1, Kind.PART), _upload_op(2, Kind.ABORT), _upload_op(3, Kind.PART, part="v3")],
    ],
    ids=["completed though aborted", "of an old part", "lost", "refused", "part after the end"],
)
def test_a_lie_about_an_upload_is_no_extra(history: list[Op]) -> None:
    """Each shows without a look at two registers at once."""
    found, _ = find_broken(history)

    assert set(found) == {Property.MULTIPART}


def test_an_honest_answer_is_not_blamed_for_a_known_lie() -> None:
    """Two writes at the same time, then GET and HEAD differ: one of them lies, and other histories say which."""
    writes = [
        replace(_op(n, Kind.PUT, "ok", value=f"v{n}"), called=0.0, returned=1.0) for n in (1, 2)
    ]
    history = [*writes, _op(3, Kind.GET, "v1"), _op(4, Kind.HEAD, "v2")]

    found, _ = find_broken(history)
    known, _ = find_broken(history, frozenset({Property.GET}))

    assert set(found) == {Property.HEAD}
    assert not is_plain(Property.HEAD, found[Property.HEAD])
    assert set(known) == {Property.GET}
