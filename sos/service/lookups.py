"""A cache of the rows that nearly every request reads: access keys and buckets.

A generation and an applied index identify one state of the catalog. The cache is valid until either
changes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sos.catalog.schema.model import ANONYMOUS

if TYPE_CHECKING:
    from sos.catalog.schema.model import AccessKeyId, BucketRecord
    from sos.catalog.store.views import View

_ROWS_MAX: Final = 4096


class Lookups:
    """Caches the access keys and buckets of the most recently used view."""

    def __init__(self) -> None:
        self._position = (0, 0)
        self._keys: dict[AccessKeyId, bool] = {}
        self._buckets: dict[str, BucketRecord | None] = {}

    def is_valid_key(self, view: View, access_key: AccessKeyId) -> bool:
        """Whether the key exists and is enabled in ``view``. The anonymous key is always valid."""
        self._move_to(view)
        known = self._keys.get(access_key)
        if known is None:
            record = None if access_key == ANONYMOUS else view.access_key(access_key)
            known = access_key == ANONYMOUS or (record is not None and record.enabled)
            self._keys[access_key] = known
        return known

    def bucket(self, view: View, name: str) -> BucketRecord | None:
        """Return the bucket with this name in ``view``."""
        self._move_to(view)
        if name in self._buckets:
            return self._buckets[name]
        record = view.bucket(name)
        self._buckets[name] = record
        return record

    def _move_to(self, view: View) -> None:
        position = (view.generation, view.applied_index)
        if position != self._position or len(self._keys) + len(self._buckets) > _ROWS_MAX:
            self._position = position
            self._keys.clear()
            self._buckets.clear()
