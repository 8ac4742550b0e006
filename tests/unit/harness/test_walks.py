"""Tests the listing checker on five keys, read in pages of two during concurrent writes."""

from collections.abc import Sequence
from copy import replace

import pytest

from tests.support.checkers.history import Kind, Op
from tests.support.checkers.judging import check_history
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
    return [promise for promise, _ in check_history([*ops, *reads(walk, keys)])] + disorder(walk)


def test_complete_listing_is_accepted() -> None:
    """P6: every key appears once, in order."""
    assert _problems(PUTS, WALK) == []


@pytest.mark.parametrize(
    ("anomaly", "page"),
    [
        ("a key in the middle of a page is missing", _page(11, "b", "d", "d")),
        ("a key between two pages is missing", _page(12, "d", None)),
        ("a key is listed twice", _page(11, "b", "d", "b", "c", "d")),
        ("a listed key never existed", _page(11, "b", "d", "c", "cc", "d")),
        ("keys out of order", _page(11, "b", "d", "d", "c")),
    ],
)
def test_incorrect_listing_is_detected(anomaly: str, page: Page) -> None:
    """P6: a key that existed throughout appears once, in order, and no unwritten key appears."""
    walk = [page if page.called == one.called else one for one in WALK]

    assert _problems(PUTS, walk), anomaly


def test_concurrent_write_may_or_may_not_be_listed() -> None:
    """P6: a page must show a state from during its own request, not from an earlier page."""
    without = [WALK[0], _page(11, "b", "d", "d"), WALK[2]]
    during, before, unknown = (
        _write("c", 11.2, 11.3),
        _write("c", 10.1, 10.2),  # This delete runs during the request for the first page.
        _write("c", 5.0, None),
    )

    assert _problems([*PUTS, during], WALK) == []
    assert _problems([*PUTS, during], without) == []
    assert _problems([*PUTS, before], WALK) == ["P6"]
    assert _problems([*PUTS, before], without) == []
    assert _problems([*PUTS, unknown], without) == []


def test_stale_etag_is_detected() -> None:
    """P6, P8: a listing must show the ETag that was current during the request."""
    newer = _write("c", 5.0, 6.0, "newer")

    assert _problems([*PUTS, newer], WALK) == ["P6"]


def test_keys_are_ordered_by_utf8_bytes() -> None:
    """S3 API, ListObjectsV2: keys are in UTF-8 binary order, so U+FFEE precedes U+1F600."""
    walk = [_page(1, "", None, "\uffee", "\U0001f600")]

    assert disorder(walk) == []
    assert disorder([replace(walk[0], listed=walk[0].listed[::-1])])
