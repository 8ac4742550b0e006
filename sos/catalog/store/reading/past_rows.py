"""Finds the rows that show a bucket's keys at an earlier number."""

from collections.abc import Iterator
from functools import partial
from itertools import islice
from typing import Final

from sos.base.errors import Corruption
from sos.catalog.rules.history.log_blocks import changed_keys
from sos.catalog.schema.fields import NUMBER_MAX
from sos.catalog.schema.keys import describe, tree_key
from sos.catalog.schema.model import Switch
from sos.catalog.schema.records import unseal
from sos.catalog.schema.snapshots.history_tables import (
    IMAGE_KEYS,
    IMAGES,
    decode_key_history,
    key_digest,
)
from sos.catalog.store.environment import Cursor, Transaction
from sos.catalog.store.reading.seek import rows_of, seek

Row = tuple[bytes, bytes, bytes]  # The S3 key, the database key and the value.

# ``differing_rows`` alternates between this many keys and half as many rows of the log. The steps
# of a fork depend on that, so the value is a part of the feature level.
TURN_KEYS: Final = 64


def image_row(cursor: Cursor, bucket_id: int, key: bytes, number: int) -> tuple[bytes, bytes]:
    """Return the unverified before-image of a key that has changed after ``number``."""
    start = IMAGES.row_key((bucket_id, key_digest(key), number + 1))
    if not seek(cursor, start) or cursor.key()[:-8] != start[:-8]:
        raise Corruption(f"{describe(start)}: missing")
    return cursor.key(), cursor.value()


def differing_rows(
    transaction: Transaction, bucket_id: int, number: int, prefix: bytes, changed: Iterator[Row]
) -> Iterator[Row]:
    """Yield the rows of ``changed``, without many keys that have the same object at ``number``.

    ``changed`` has the sorted rows of ``IMAGE_KEYS`` under ``prefix``, which include all deleted
    keys that history keeps. The log after ``number`` names the keys that matter, but not in their
    order. This reads both in turns, and continues with the keys of the log if that ends first.
    """
    log = changed_keys(partial(rows_of, transaction), bucket_id, number, NUMBER_MAX)
    log_rows = TURN_KEYS // 2
    found: list[bytes] = []
    for count, row in enumerate(changed, 1):
        yield row
        if count % TURN_KEYS == 0:
            turn = list(islice(log, log_rows))
            found += [key.encode() for _, key in turn if key is not None]
            if len(turn) < log_rows:
                break
    else:
        return
    for key in sorted(key for key in found if key > row[0] and key.startswith(prefix)):
        row_key = tree_key(IMAGE_KEYS, bucket_id, key)
        if (value := transaction.get(row_key)) is None:
            raise Corruption(f"{describe(row_key)}: missing")
        yield key, row_key, value


def merge_past(
    cursor: Cursor, bucket_id: int, switch: Switch, live: Iterator[Row], changed: Iterator[Row]
) -> Iterator[Row]:
    """Merge rows of ``OBJECTS`` and ``IMAGE_KEYS`` into the rows that ``switch`` shows.

    An absent key yields a row too, so that callers can bound their work: a delete marker, or its
    row of ``IMAGE_KEYS``. ``is_marker_row`` is true for both.
    """
    prefix = switch.prefix.encode()
    number = switch.number
    ahead = next(live, None)
    for row in changed:
        key, row_key, value = shown = row
        newest, created = decode_key_history(row_key, value)
        while ahead is not None and ahead[0] < key:
            yield ahead
            ahead = next(live, None)
        if ahead is not None:
            # A damaged key must not hide this key, or be mistaken for it.
            unseal(ahead[1], ahead[2])
            if ahead[0] == key:
                shown = ahead
                ahead = next(live, None)
        if newest > number and key.startswith(prefix):
            shown = row if created > number else (key, *image_row(cursor, bucket_id, key, number))
        yield shown
    if ahead is not None:
        yield ahead
        yield from live
