"""The tags that an object got after a before-image of it was kept. Pure.

Policies judge an old object by these tags too. A key and an ETag identify the object. Each row
belongs to a before-image, and passes to an older one of the same object when that is trimmed.
"""

from __future__ import annotations

from typing import Final

from sos.catalog.rules.view import CatalogView
from sos.catalog.schema.fields import NUMBER_MAX, Tags
from sos.catalog.schema.history_tables import (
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
    end = LAST_TAGS.row_key(((bucket_id, key_digest(key.encode()), NUMBER_MAX), etag))
    prefix = end.removesuffix(_END)
    row = view.row_before(prefix, end)
    if row is None or row[0] <= prefix + packed(number):
        return None
    return LAST_TAGS.decode(*row).tags


def image_before(view: CatalogView, later: ImageId, etag: str) -> ImageId | None:
    """Return the key's newest before-image that has ``etag`` and precedes ``later``."""
    end = IMAGES.row_key(later)
    prefix = end[: -len(_END)]
    for _ in range(_SEARCHED_MAX):
        if (row := view.row_before(prefix, end)) is None:
            break
        end = row[0]
        if IMAGES.decode(*row).etag == etag:
            return image_id(end)
    return None
