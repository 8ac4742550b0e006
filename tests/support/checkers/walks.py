"""Checks paginated listings that run concurrently with writes.

Each page reflects the catalog at one moment. For every key in its range, it shows either a value or
that the key is absent. A page therefore converts to one single-key listing per key, which the
per-key checker can verify. That detects both a missing key that existed throughout and a listed key
that never existed. A separate check of the key order rules out duplicates.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise

from tests.support.checkers.history import Kind, Op


@dataclass(frozen=True, slots=True, kw_only=True)
class Page:
    """One listing response, covering the keys in ``(after, last]``.

    If ``last`` is None, the page covers all keys greater than ``after``.
    """

    id: int
    called: float
    returned: float
    after: str
    last: str | None
    listed: tuple[tuple[str, str], ...]  # (key, value) pairs in response order.
    node: str = ""
    position: tuple[int, int] | None = None

    def covers(self, key: str) -> bool:
        """Whether this page would have shown ``key``."""
        raw = key.encode()
        return self.after.encode() < raw and (self.last is None or raw <= self.last.encode())


def disorder(walk: Sequence[Page]) -> list[str]:
    """Report the keys that break ascending UTF-8 byte order across the pages of one listing."""
    keys = [(key, page) for page in walk for key, _ in page.listed]
    return [
        f"page {page.id} of {page.node} shows {later!r} after {earlier!r}"
        for (earlier, _), (later, page) in pairwise(keys)
        if earlier.encode() >= later.encode()
    ]


def reads(pages: Iterable[Page], keys: Iterable[str]) -> Iterator[Op]:
    """Convert pages to single-key listings, for ``keys`` and any other keys that they show."""
    known = set(keys)
    for page in pages:
        listed = dict(page.listed)
        for key in sorted(known | listed.keys()):
            if key in listed or page.covers(key):
                yield Op(
                    id=page.id,
                    kind=Kind.LIST,
                    keys=(key,),
                    called=page.called,
                    returned=page.returned,
                    listed={key: listed[key]} if key in listed else {},
                    node=page.node,
                    position=page.position,
                )
