"""Does the judge of whole listings tell right from wrong? Five keys, read in pages of two while others write."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import pytest

from tests.support.checkers.history import Kind, Op
from tests.support.checkers.judging import judge
from tests.support.checkers.walks import Page, disorder, reads

KEYS = ("a", "b", "c", "d", "e")


def _write(key: str, called: float, returned: float | None, value: str = "") -> Op:
    kind = Kind.PUT if value else Kind.DELETE
    return Op(
        id=1, kind=kind, key=key, called=called, returned=returned, value=value,
        answer=None if returned is None else "ok",
    )  # fmt: skip


def _page(at: float, after: str, last: str | None, *listed: str) -> Page:
    entries = tuple((key, f"v{key}") for key in listed)
    return Page(id=2, called=at, returned=at + 0.5, after=after, last=last, listed=entries)


PUTS = [_write(key, 0.0, 1.0, f"v{key}") for key in KEYS]
WALK = [_page(10, "", "b", "a", "b"), _page(11, "b", "d", "c", "d"), _page(12, "d", None, "e")]


def _problems(ops: Sequence[Op], walk: Sequence[Page]) -> list[str]:
    keys = {op.key for op in ops}
    return [promise for promise, _ in judge([*ops, *reads(walk, keys)])] + disorder(walk)


def test_a_whole_walk_is_accepted() -> None:
    """P6: every key once, in order."""
    assert _problems(PUTS, WALK) == []


@pytest.mark.parametrize(
    ("lie", "page"),
    [
        ("a key in the middle of a page is left out", _page(11, "b", "d", "d")),
        ("a key between two pages is left out", _page(12, "d", None)),
        ("a key comes twice", _page(11, "b", "d", "b", "c", "d")),
        ("a key that never was", _page(11, "b", "d", "c", "cc", "d")),
        ("keys out of order", _page(11, "b", "d", "d", "c")),
    ],
)
def test_a_walk_that_lies_is_found(lie: str, page: Page) -> None:
    """P6 (faults.md 2.5): present all the time: exactly once; never there: never; ascending."""
    walk = [page if page.called == one.called else one for one in WALK]

    assert _problems(PUTS, walk), lie


def test_what_changes_meanwhile_may_be_seen_or_not() -> None:
    """P6: one state that was true while the page was made; not one from before, be it a page earlier."""
    without = [WALK[0], _page(11, "b", "d", "d"), WALK[2]]
    during, before, unknown = (
        _write("c", 11.2, 11.3),
        _write("c", 10.1, 10.2),  # while the walk was at its first page
        _write("c", 5.0, None),
    )

    assert _problems([*PUTS, during], WALK) == []
    assert _problems([*PUTS, during], without) == []
    assert _problems([*PUTS, before], WALK) == ["P6"]
    assert _problems([*PUTS, before], without) == []
    assert _problems([*PUTS, unknown], without) == []


def test_an_old_value_is_found() -> None:
    """P6, P8: the ETag in a listing is that of its moment."""
    newer = _write("c", 5.0, 6.0, "newer")

    assert _problems([*PUTS, newer], WALK) == ["P6"]


def test_order_is_that_of_bytes() -> None:
    """S3 API, ListObjectsV2: UTF-8 binary order, in which U+FFEE stands before U+1F600."""
    walk = [_page(1, "", None, "\uffee", "\U0001f600")]

    assert disorder(walk) == []
    assert disorder([replace(walk[0], listed=walk[0].listed[::-1])])
