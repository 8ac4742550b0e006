"""Searches that a damaged key cannot mislead unnoticed. LMDB has no checksums: such a key sends a search to the wrong side.

A misled search ends beside that key, or at the edge of the wrong branch. So "no row here" is true if the rows on both
sides are sound and lie on the right sides (docs/decisions/0094).
"""

from __future__ import annotations

from collections.abc import Iterator

from sos.base.errors import Corruption
from sos.catalog.schema.keys import INLINE, describe
from sos.catalog.schema.records import is_inline_row, unseal
from sos.catalog.store.environment import Cursor, Transaction


def seek(cursor: Cursor, start: bytes) -> bool:
    """Put ``cursor`` on the first row from ``start`` on, which is not checked; False if there is none. Raises: Corruption."""
    is_found = cursor.set_range(start)
    if is_found and cursor.key() < start:
        raise _misplaced(cursor.key())
    has_before = _check_before(cursor, start, is_found=is_found)
    return is_found and (cursor.next() if has_before else cursor.set_range(start))


def check_absent(transaction: Transaction, row_key: bytes) -> None:
    """After a lookup that found nothing. Raises: Corruption."""
    cursor = transaction.cursor()
    is_found = cursor.set_range(row_key)
    if is_found:
        behind = cursor.key()
        _check_neighbour(behind, cursor.value(), row_key)
        if behind <= row_key:
            raise _misplaced(behind)
    _check_before(cursor, row_key, is_found=is_found)


def _check_before(cursor: Cursor, row_key: bytes, *, is_found: bool) -> bool:
    """Step back from where the search ended; whether a row is there."""
    if not (cursor.prev() if is_found else cursor.last()):
        return False
    before = cursor.key()
    _check_neighbour(before, cursor.value(), row_key)
    if before >= row_key:
        raise _misplaced(before)
    return True


def _check_neighbour(row_key: bytes, value: bytes, sought: bytes) -> None:
    """The row cannot have misled the search for ``sought``. Raises: Corruption.

    A small body that stands in its own table misleads no search in another, whatever else of it has rotted: that is left to those who can put it back.
    """
    if not is_small_body(row_key, value) or sought.startswith(INLINE):
        unseal(row_key, value)


def is_small_body(row_key: bytes, value: bytes) -> bool:
    """Whether both key and value of a row say so, whatever else of it has rotted."""
    return row_key.startswith(INLINE) and is_inline_row(value)


def rows_of(transaction: Transaction, table: bytes, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    """(database key, value) from ``start`` on, while keys begin with ``table``; unchecked. Raises: Corruption."""
    cursor = transaction.cursor()
    # After a search that finds nothing, iteration would start at the first key of all: a pager without end.
    if not seek(cursor, start):
        return
    for row_key, value in cursor.iternext(keys=True, values=True):
        if not row_key.startswith(table):
            _check_neighbour(row_key, value, start)  # a damaged key must not end the walk
            return
        yield row_key, value


def check_row(transaction: Transaction, row_key: bytes, value: bytes) -> None:
    """A row that a walk has met is sound, and a lookup finds it: walks do not use the keys of branches. Raises: Corruption."""
    unseal(row_key, value)
    if transaction.get(row_key) is None:
        raise _misplaced(row_key)


def _misplaced(row_key: bytes) -> Corruption:
    return Corruption(f"{describe(row_key)}: not where a search looks for it")
