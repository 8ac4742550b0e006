"""Lists the deleted and overwritten objects that a bucket's snapshots and history window hold."""

from bisect import bisect_left
from collections.abc import Iterator
from typing import Final, NamedTuple

from sos.base.names.snapshot_names import window_alias
from sos.catalog.rules.history.reads import is_in_window, is_same_object, marks_from
from sos.catalog.schema.fields import NUMBER_MAX
from sos.catalog.schema.keys import successor
from sos.catalog.schema.model import BucketRecord, ObjectRecord, Window
from sos.catalog.schema.snapshots import history_tables as tables
from sos.catalog.schema.snapshots.history_tables import IMAGE_LOG, IMAGES, SNAPSHOT_ORDER, packed
from sos.catalog.store.listing.list_objects import common_prefix, rows_under
from sos.catalog.store.reading.row_reader import RowReader

IMAGES_MAX: Final = 250  # A page ends after this many before-images, even if it is empty.
Cursor = tuple[int, str]  # The number and key of the next before-image to examine.


class PastObject(NamedTuple):
    """An earlier object of a key, which clients read under ``alias``."""

    key: str
    record: ObjectRecord
    alias: str
    snapshot: str | None  # The newest snapshot that holds it.
    replaced_ms: int | None  # Both times are None unless the window holds it.
    expires_ms: int | None


PastPage = tuple[list[PastObject], Cursor | None]


def list_past(
    view: RowReader, bucket: BucketRecord, prefix: str, scope: str, cursor: Cursor
) -> PastPage:
    """Return, in key order, the newest object of each key that differs from the current one.

    The scope "folder" takes one object from each subfolder. The scope "key" takes all objects of
    the key ``prefix``, newest first.
    """
    found: list[PastObject] = []
    start = prefix.encode()
    examined = 0
    target: bytes | None = max(start, cursor[1].encode())
    while target is not None:
        rows = rows_under(view.transaction, bucket.bucket_id, start, target, tables.IMAGE_KEYS)
        if (row := next(rows, None)) is None or (scope == "key" and row[0] != start):
            break
        newest = tables.decode_key_history(*row[1:]).newest
        key = row[0].decode()
        target = row[0] + b"\0"
        if key == cursor[1]:
            newest = min(newest, cursor[0])
        current = view.visible_object(bucket, key)
        for image, record in _images(view, bucket.bucket_id, row[0], newest):
            if (examined := examined + 1) > IMAGES_MAX:
                return found, (image[2], key)
            differs = not record.is_marker and not is_same_object(record, current)
            if differs and (held := _held(view, bucket, image, record)):
                found.append(held)
                if scope == "folder" and (folder := common_prefix(row, start, b"/")):
                    target = successor(folder)
                if scope != "key":
                    break
    return found, None


def _images(
    view: RowReader, bucket_id: int, key: bytes, newest: int
) -> Iterator[tuple[tables.ImageId, ObjectRecord]]:
    """Yield a key's before-images from the number ``newest`` backwards."""
    of_key = IMAGES.prefix + packed(bucket_id) + tables.key_digest(key)
    end = of_key + packed(newest + 1)
    while row := view.row_before(of_key, end):
        end = row[0]
        yield tables.image_id(end), IMAGES.decode(*row)


def _held(
    view: RowReader, bucket: BucketRecord, image: tables.ImageId, record: ObjectRecord
) -> PastObject | None:
    """Return what holds a before-image, or None if it only waits to be trimmed."""
    key, since, until = view.require_row(IMAGE_LOG.row_key(image), IMAGE_LOG.decode)
    replaced_ms = expires_ms = None
    if bucket.window is not None and is_in_window(bucket, until - 1):
        replaced_ms = _second_of(view, bucket.bucket_id, bucket.window, until) * 1000
        expires_ms = replaced_ms + bucket.window.keep_s * 1000
    of_bucket = SNAPSHOT_ORDER.prefix + packed(bucket.bucket_id)
    row = view.row_before(of_bucket, of_bucket + packed(until))
    if row is not None and (snapshot := SNAPSHOT_ORDER.decode(*row)).number >= since:
        return PastObject(key, record, snapshot.alias, snapshot.name, replaced_ms, expires_ms)
    if replaced_ms is None:
        return None
    alias = window_alias(bucket.name, bucket.bucket_id, until - 1)
    return PastObject(key, record, alias, None, replaced_ms, expires_ms)


def _second_of(view: RowReader, bucket_id: int, window: Window, number: int) -> int:
    """Return the second of the change ``number``: the last one that started before it."""

    def number_at(time_s: int) -> int:
        marks = marks_from(view, bucket_id, window, time_s)
        return next((mark.number for mark in marks), NUMBER_MAX)

    seconds = range(window.since_ms // 1000, window.unmarked_s)
    return seconds.start + bisect_left(seconds, number, key=number_at) - 1
