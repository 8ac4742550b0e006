"""Whole listings, page by page, while others write (``faults.md`` 2.5).

Each page is the catalog at one moment, so it says something of every key between the one before it and its last: there,
with that value, or not there. That is one listing of each key alone, and the checker of single keys judges it: a key that was there
all the time and is missing is found, as is one that never was. What is left is the order, in which nothing can come twice.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise

from tests.support.checkers.history import Kind, Op


@dataclass(frozen=True, slots=True, kw_only=True)
class Page:
    """One answer. It tells of the keys in ``(after, last]``; ``last is None``: of all behind ``after``."""

    id: int
    called: float
    returned: float
    after: str
    last: str | None
    listed: tuple[tuple[str, str], ...]  # key and value, as they stood in the answer
    node: str = ""
    position: tuple[int, int] | None = None

    def covers(self, key: str) -> bool:
        """Whether this page would have shown ``key``."""
        raw = key.encode()
        return self.after.encode() < raw and (self.last is None or raw <= self.last.encode())


def disorder(walk: Sequence[Page]) -> list[str]:
    """Keys that do not come in ascending order of their UTF-8 bytes, over all pages of one walk."""
    keys = [(key, page) for page in walk for key, _ in page.listed]
    return [
        f"page {page.id} of {page.node} shows {later!r} after {earlier!r}"
        for (earlier, _), (later, page) in pairwise(keys)
        if earlier.encode() >= later.encode()
    ]


def reads(pages: Iterable[Page], keys: Iterable[str]) -> Iterator[Op]:
    """What the pages say of ``keys``, and of whatever else they showed, each as a listing of that key alone."""
    known = set(keys)
    for page in pages:
        listed = dict(page.listed)
        for key in sorted(known | listed.keys()):
            if key in listed or page.covers(key):
                yield Op(
                    id=page.id, kind=Kind.LIST, keys=(key,), called=page.called, returned=page.returned,
                    listed={key: listed[key]} if key in listed else {}, node=page.node, position=page.position,
                )  # fmt: skip
