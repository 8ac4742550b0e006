"""Searches that detect when a corrupt key has misdirected them.

LMDB has no checksums, and a corrupt key can send a search the wrong way. Such a search ends next to
that key or at the edge of the wrong branch. A row is therefore provably absent if both of its
neighbours are intact and sort on the correct sides.
"""

from collections.abc import Iterator

from sos.base.errors import Corruption
from sos.catalog.schema.keys import INLINE, describe
from sos.catalog.schema.records import is_inline_row, unseal
from sos.catalog.store.environment import Cursor, Transaction


def seek(cursor: Cursor, start: bytes) -> bool:
    """Move ``cursor`` to the first row at or after ``start``. Return False if there is none.

    That row's checksum is not verified. Raises: Corruption.
    """
    is_found = cursor.set_range(start)
    if is_found and cursor.key() < start:
        raise _misplaced(cursor.key())
    has_before = _check_before(cursor, start, is_found=is_found)
    return is_found and (cursor.next() if has_before else cursor.set_range(start))


def check_absent(transaction: Transaction, row_key: bytes) -> None:
    """Verify that a row which a lookup did not find is really absent. Raises: Corruption."""
    cursor = transaction.cursor()
    is_found = cursor.set_range(row_key)
    if is_found:
        next_key = cursor.key()
        _check_neighbour(next_key, cursor.value(), row_key)
        if next_key <= row_key:
            raise _misplaced(next_key)
    _check_before(cursor, row_key, is_found=is_found)


def key_before(transaction: Transaction, row_key: bytes) -> bytes:
    """Return the key of the last row before ``row_key``, or b"". Raises: Corruption."""
    cursor = transaction.cursor()
    is_found = cursor.set_range(row_key)
    if is_found:
        _check_neighbour(cursor.key(), cursor.value(), row_key)
    return cursor.key() if _check_before(cursor, row_key, is_found=is_found) else b""


def _check_before(cursor: Cursor, row_key: bytes, *, is_found: bool) -> bool:
    """Move ``cursor`` back to the row before ``row_key``, and verify it. Return False if none.

    ``is_found`` is the result of the cursor's ``set_range(row_key)``.
    """
    if not (cursor.prev() if is_found else cursor.last()):
        return False
    before = cursor.key()
    _check_neighbour(before, cursor.value(), row_key)
    if before >= row_key:
        raise _misplaced(before)
    return True


def _check_neighbour(row_key: bytes, value: bytes, sought: bytes) -> None:
    """Verify that this row did not misdirect the search for ``sought``. Raises: Corruption.

    A corrupt inline body that is still within its own table cannot misdirect a search in another
    table. It is tolerated here and left to row repair.
    """
    # This inlines ``is_inline_body``, because every PUT of a new key checks two neighbours.
    if not (row_key.startswith(INLINE) and is_inline_row(value)) or sought.startswith(INLINE):
        unseal(row_key, value)


def is_inline_body(row_key: bytes, value: bytes) -> bool:
    """Return whether both key and value mark a row as an inline body, even a corrupt one."""
    return row_key.startswith(INLINE) and is_inline_row(value)


def rows_of(transaction: Transaction, table: bytes, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the unverified (database key, value) pairs of ``table`` from ``start`` on.

    Raises: Corruption.
    """
    cursor = transaction.cursor()
    # After a failed search, iteration would restart at the very first key, and paging would never
    # end.
    if not seek(cursor, start):
        return
    for row_key, value in cursor.iternext(keys=True, values=True):
        if not row_key.startswith(table):
            _check_neighbour(row_key, value, start)  # A corrupt key must not end the scan silently.
            return
        yield row_key, value


def check_row(transaction: Transaction, row_key: bytes, value: bytes) -> None:
    """Verify a scanned row, and that a lookup finds it too. Raises: Corruption.

    A scan does not use the keys in branch pages, so only the lookup checks them.
    """
    unseal(row_key, value)
    if transaction.get(row_key) is None:
        raise _misplaced(row_key)


def _misplaced(row_key: bytes) -> Corruption:
    return Corruption(f"{describe(row_key)}: not where a search looks for it")
