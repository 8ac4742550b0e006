"""Lists object versions, by key in byte order and then newest first.

Most keys have no noncurrent version, so current versions are read in bulk as in an object listing.
"""

from collections.abc import Iterator
from copy import replace
from itertools import islice

from sos.catalog.schema import keys
from sos.catalog.schema.model import NULL_VERSION, Switch
from sos.catalog.schema.records import decode_listed, decode_object, is_marker_row
from sos.catalog.schema.results import ListedObject, VersionPage, VersionPosition
from sos.catalog.schema.snapshots.history_tables import IMAGE_KEYS
from sos.catalog.store.environment import Transaction
from sos.catalog.store.listing.list_objects import (
    SLICE_SKIPS,
    common_prefix,
    first_target,
    may_end_page,
    visible_rows,
)
from sos.catalog.store.reading.seek import rows_of

__all__ = ["scan_versions"]

_Row = tuple[bytes, bytes, bytes]
_ORDER_MAX = (1 << 64) - 1


def scan_versions(
    transaction: Transaction,
    bucket_id: int,
    *,
    prefix: str,
    delimiter: str,
    after: VersionPosition | None,
    limit: int,
    switch: Switch | None = None,
) -> Iterator[VersionPage]:
    """Yield the first ``limit`` versions and common prefixes after ``after``, like ``scan_keys``.

    A running ``switch`` adds at most one version to a key. The key's before-image therefore has the
    right count of noncurrent versions.
    """
    page = _Page(limit)
    start = prefix.encode()
    cut = delimiter.encode()
    if limit > 0 and after is not None and after.version is not None:
        key = after.key.encode()
        grouped = cut and key.startswith(start) and key.find(cut, len(start)) >= 0
        if key.startswith(start) and not grouped:
            _rest_of_key(transaction, bucket_id, after, page, switch)
    target = first_target(start, cut, after.key.encode() if after is not None else b"")
    skipped = 0
    while target is not None and not page.is_full():
        rows = visible_rows(transaction, bucket_id, start, target, switch)
        target = None
        block: list[_Row] = []
        common: bytes | None = None
        for row in rows:
            if switch is not None and _is_absent(row):
                skipped += 1
                if skipped % SLICE_SKIPS:
                    continue
                _add_block(transaction, bucket_id, block, page)
                block = []
                if may_end_page(limit, page.room(), skipped):
                    yield replace(page.finish(), truncated=True)
                    return
                position = VersionPosition(key=row[0].decode())
                yield replace(page.finish(), last=position, truncated=True, is_partial=True)
                continue
            if cut and (common := common_prefix(row, start, cut)) is not None:
                break
            block.append(row)
            if len(block) > page.room():
                break
        _add_block(transaction, bucket_id, block, page)
        if common is not None:
            page.add_prefix(common.decode())
            target = keys.successor(common)
    yield page.finish()


def _is_absent(row: _Row) -> bool:
    """Return whether one of ``visible_rows`` stands for a key that has no version at all."""
    _, row_key, value = row
    if row_key.startswith(IMAGE_KEYS):
        return True
    return is_marker_row(value) and not decode_object(row_key, value).commit_index


def _add_block(transaction: Transaction, bucket_id: int, block: list[_Row], page: _Page) -> None:
    entries = decode_listed(block)
    if not any(entry.older for entry in entries):
        page.add_latest(entries)
        return
    for row, entry in zip(block, entries, strict=True):
        if page.is_full():
            return
        page.add(entry, is_latest=True)
        if entry.older:
            _add_older(transaction, bucket_id, row[0], entry.number or _ORDER_MAX, page)


def _add_older(
    transaction: Transaction, bucket_id: int, key: bytes, below: int, page: _Page
) -> None:
    """Add the noncurrent versions whose order is below ``below``."""
    rows = [
        (key, *row)
        for row in islice(_older_rows(transaction, bucket_id, key, below), page.room() + 1)
    ]
    for entry in decode_listed(rows):
        page.add(entry, is_latest=False)


def _older_rows(
    transaction: Transaction, bucket_id: int, key: bytes, below: int
) -> Iterator[tuple[bytes, bytes]]:
    table = keys.version_prefix(bucket_id, key)
    return rows_of(transaction, table, keys.version_key(bucket_id, key, below - 1))


def _rest_of_key(
    transaction: Transaction,
    bucket_id: int,
    after: VersionPosition,
    page: _Page,
    switch: Switch | None,
) -> None:
    """Add the remaining versions of the position's own key."""
    key = after.key.encode()
    row = next(visible_rows(transaction, bucket_id, key, key, switch), None)
    if row is None or row[0] != key or _is_absent(row):
        return
    current = decode_object(row[1], row[2])
    order = after.version or after.order
    if not order:  # Look up the null version, if it still exists.
        order = current.order if current.is_null else current.null_order
    if not order:
        return
    if current.order < order:
        page.add(decode_listed([row])[0], is_latest=True)
    if current.older:
        _add_older(transaction, bucket_id, key, min(order, current.order), page)


class _Page:
    """Collects entries up to the limit. One further entry marks the page as truncated."""

    def __init__(self, limit: int) -> None:
        self._left = max(limit, 0)
        self._versions: list[ListedObject] = []
        self._is_latest: list[bool] = []
        self._prefixes: list[str] = []
        self._last_prefix: str | None = None  # Set if the last entry is a common prefix.
        self._is_truncated = False
        self._wants_nothing = limit <= 0

    def room(self) -> int:
        return self._left

    def is_full(self) -> bool:
        """Whether the page is known to be truncated, or the limit is 0."""
        return self._is_truncated or self._wants_nothing

    def add(self, entry: ListedObject, *, is_latest: bool) -> None:
        if self._take():
            self._versions.append(entry)
            self._is_latest.append(is_latest)
            self._last_prefix = None

    def add_latest(self, entries: list[ListedObject]) -> None:
        """Add many current versions that have no noncurrent ones, which is the usual case."""
        room = self._left
        if len(entries) > room:
            self._is_truncated = True
            entries = entries[:room]
        if entries:
            self._versions += entries
            self._is_latest += [True] * len(entries)
            self._left = room - len(entries)
            self._last_prefix = None

    def add_prefix(self, prefix: str) -> None:
        if self._take():
            self._prefixes.append(prefix)
            self._last_prefix = prefix

    def _take(self) -> bool:
        if not self._left:
            self._is_truncated = True
            return False
        self._left -= 1
        return True

    def finish(self) -> VersionPage:
        return VersionPage(
            versions=self._versions,
            is_latest=self._is_latest,
            common_prefixes=self._prefixes,
            last=self._position(),
            truncated=self._is_truncated,
        )

    def _position(self) -> VersionPosition | None:
        """Return the position of the last entry."""
        if self._last_prefix is not None:
            return VersionPosition(key=self._last_prefix)
        if not self._versions:
            return None
        entry = self._versions[-1]
        has_more = entry.older or not self._is_latest[-1]
        order = entry.number if has_more and entry.version == NULL_VERSION else 0
        return VersionPosition(key=entry.key, version=entry.version, order=order)
