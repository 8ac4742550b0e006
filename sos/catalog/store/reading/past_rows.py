"""Finds the rows that show a bucket's keys at an earlier number."""

from collections.abc import Iterator

from sos.base.errors import Corruption
from sos.catalog.schema.keys import describe
from sos.catalog.schema.model import Switch
from sos.catalog.schema.records import unseal
from sos.catalog.schema.snapshots.history_tables import IMAGES, decode_newest_image, key_digest
from sos.catalog.store.environment import Cursor
from sos.catalog.store.reading.seek import seek

Row = tuple[bytes, bytes, bytes]  # The S3 key, the database key and the value.


def image_row(cursor: Cursor, bucket_id: int, key: bytes, number: int) -> tuple[bytes, bytes]:
    """Return the unverified before-image of a key that has changed after ``number``."""
    start = IMAGES.row_key((bucket_id, key_digest(key), number + 1))
    if not seek(cursor, start) or cursor.key()[:-8] != start[:-8]:
        raise Corruption(f"{describe(start)}: missing")
    return cursor.key(), cursor.value()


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
        has_changed = decode_newest_image(row_key, value) > number
        while ahead is not None and ahead[0] < key:
            yield ahead
            ahead = next(live, None)
        if ahead is not None:
            # A damaged key must not hide this key, or be mistaken for it.
            unseal(ahead[1], ahead[2])
            if ahead[0] == key:
                shown = ahead
                ahead = next(live, None)
        if has_changed and key.startswith(prefix):
            shown = (key, *image_row(cursor, bucket_id, key, number))
        yield shown
    if ahead is not None:
        yield ahead
        yield from live
