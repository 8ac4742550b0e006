"""The tags that an object got after a before-image of it was kept. Pure.

A policy that tests tags applies to an old object's later tags too. A key and an ETag identify the
object. Each row belongs to a before-image. When that before-image is trimmed, the row moves to an
older before-image of the same object. If the bounded search does not reach one, the row stays until
the key has no before-images.
"""

from typing import Final

from sos.catalog.rules.view import CatalogView
from sos.catalog.schema.fields import NUMBER_MAX, Tags
from sos.catalog.schema.model import ObjectRecord
from sos.catalog.schema.snapshots.history_tables import (
    IMAGES,
    LAST_TAGS,
    ImageId,
    image_id,
    key_digest,
    packed,
)

_SEARCHED_MAX: Final = 16  # Bounds the work of one change. The first before-image usually fits.
_END: Final = packed(NUMBER_MAX)


def last_tags(view: CatalogView, bucket_id: int, key: str, etag: str, number: int) -> Tags | None:
    """Return the last tags of the object that ``key`` had at ``number``, if they were changed."""
    digest = key_digest(key.encode())
    until = _row_before(view, (bucket_id, digest, NUMBER_MAX), etag)
    row = view.get(LAST_TAGS, ((bucket_id, digest, until), etag)) if until > number else None
    return None if row is None else row.tags


def place_for_tags(view: CatalogView, later: ImageId, record: ObjectRecord) -> ImageId | None:
    """Return the before-image that should hold the object's tags row, or None if it has none.

    Only before-images that precede ``later`` count. Readers use the newest row, so the result never
    precedes an existing row.
    """
    bucket_id, digest, _ = later
    until = max(_image_before(view, later, record), _row_before(view, later, record.etag))
    return (bucket_id, digest, until) if until else None


def _row_before(view: CatalogView, later: ImageId, etag: str) -> int:
    """Return the number of the object's newest row that precedes ``later``, or 0."""
    end = LAST_TAGS.row_key((later, etag))
    prefix = end[: -len(_END)]
    row = view.row_before(prefix, end)
    return 0 if row is None else int.from_bytes(row[0][len(prefix) :])


def _image_before(view: CatalogView, later: ImageId, record: ObjectRecord) -> int:
    """Return the number of the object's newest before-image that precedes ``later``, or 0.

    If the search ends before it reaches the object's creation, the result is an upper bound.
    """
    end = IMAGES.row_key(later)
    prefix = end[: -len(_END)]
    for _ in range(_SEARCHED_MAX):
        if (row := view.row_before(prefix, end)) is None:
            return 0
        end = row[0]
        _, _, until = image_id(end)
        if IMAGES.decode(*row).etag == record.etag:
            return until
    return until if until > record.order else 0
