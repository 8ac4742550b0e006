"""A violation is shown by its shortest history, and attributed to the wrong response."""

import random
from collections.abc import Sequence
from copy import replace
from itertools import combinations

import pytest

from sos.tools.checkers.prove.history import NONE, WRITES, Kind, Op, groups
from sos.tools.checkers.prove.linearizability import find_culprit, noticed_values
from sos.tools.checkers.prove.minimize import shortest
from sos.tools.checkers.prove.properties import Property, find_broken, is_plain
from tests.support.checkers.random_history import small_history

PLAIN = {Kind.CONDITIONAL_PUT: Kind.PUT, Kind.CONDITIONAL_DELETE: Kind.DELETE}


def _op(n: int, kind: Kind, answer: str | None, *, value: str = "", condition: str = "") -> Op:
    """Return operation ``n`` of a sequential history on one key."""
    return Op(
        id=n, kind=kind, called=float(n), returned=n + 0.5, key="a", value=value,
        condition=condition, answer=answer
    )  # fmt: skip


def _is_impossible(part: Sequence[Op], group: list[Op]) -> bool:
    """Whether ``part`` is not linearizable, whatever the outcomes of the other writes."""
    others = [
        replace(op, kind=PLAIN.get(op.kind, op.kind), condition="", returned=None)
        for op in group
        if op not in part and op.kind in WRITES and (op.returned is None or op.answer == "ok")
    ]
    return find_culprit([*part, *others]) is not None


def _shown(part: Sequence[Op], group: list[Op]) -> int:
    """Count the operations that a reader must see, including the writes of observed values."""
    named = noticed_values(part)
    return sum(op in part or (op.value in named and op.kind in WRITES) for op in group)


def test_result_is_a_shortest_violating_subset() -> None:
    """The result is compared with all subsets of random histories."""
    r = random.Random(2)
    found = 0
    for _ in range(500):
        for group in groups(small_history(r)):
            if any(op.kind in (Kind.COPY, Kind.COMPLETE) or op.condition == NONE for op in group):
                continue  # these are not modelled as plain writes, and a 412 adds the write it met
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


def test_stale_read_shrinks_to_two_writes_and_the_read() -> None:
    """The result has both writes, the stale read and the correct response."""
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


def test_operations_before_the_violation_are_dropped() -> None:
    """The GET had to see the PUT, whatever state the deletes left."""
    deletes = [_op(n, Kind.DELETE, "ok") for n in (1, 2, 3)]

    violation = shortest([*deletes, _op(4, Kind.PUT, "ok", value="v1"), _op(5, Kind.GET, None)])

    assert violation is not None
    assert [op.id for op in violation.ops] == [4, 5]
    assert violation.right == ("v1",)


def test_copies_to_other_keys_are_dropped() -> None:
    """Copies are checked as writes of their value."""
    others = [replace(_op(n, Kind.PUT, "ok", value="v1"), key="b") for n in (1, 2, 3)]
    writes = [_op(4, Kind.PUT, "ok", value="v1"), _op(5, Kind.PUT, "ok", value="v2")]

    violation = shortest([*others, *writes, _op(6, Kind.GET, "v1")])

    assert violation is not None
    assert [op.id for op in violation.ops] == [4, 5, 6]


@pytest.mark.parametrize(
    ("wrong", "broken"),
    [
        ([_op(3, Kind.GET, "v1")], Property.GET),
        ([_op(3, Kind.HEAD, "v1")], Property.HEAD),
        ([_op(3, Kind.CONDITIONAL_PUT, "ok", value="v3", condition=NONE)], Property.CREATE),
        ([_op(3, Kind.CONDITIONAL_PUT, "ok", value="v3", condition="v1")], Property.SWAP),
        ([_op(3, Kind.CONDITIONAL_DELETE, "ok", condition="v1")], Property.CONDITIONAL_DELETE),
    ],
    ids=lambda one: one.value if isinstance(one, Property) else "",
)
def test_wrong_response_is_blamed(wrong: list[Op], broken: Property) -> None:
    """After two writes, the store responds as if only the first had happened."""
    writes = [_op(1, Kind.PUT, "ok", value="v1"), _op(2, Kind.PUT, "ok", value="v2")]

    found, _ = find_broken([*writes, *wrong])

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
def test_upload_violation_is_not_an_extra(history: list[Op]) -> None:
    """Each violation is visible without assuming atomicity across two registers."""
    found, _ = find_broken(history)

    assert set(found) == {Property.MULTIPART}


def test_known_violation_is_blamed_first() -> None:
    """After concurrent writes, GET and HEAD disagree. Other histories decide which is wrong."""
    writes = [
        replace(_op(n, Kind.PUT, "ok", value=f"v{n}"), called=0.0, returned=1.0) for n in (1, 2)
    ]
    history = [*writes, _op(3, Kind.GET, "v1"), _op(4, Kind.HEAD, "v2")]

    found, _ = find_broken(history)
    known, _ = find_broken(history, frozenset({Property.GET}))

    assert set(found) == {Property.HEAD}
    assert not is_plain(Property.HEAD, found[Property.HEAD])
    assert set(known) == {Property.GET}
