"""A cache of the rows that nearly every request reads: access keys and buckets.

A generation and an applied index identify one state of the catalog. The cache is valid until either
changes.
"""

import hashlib
from typing import Final

import msgspec

from sos.catalog.rules.history.reads import snapshot_as_bucket
from sos.catalog.schema.mirroring.mirrors import is_staging
from sos.catalog.schema.model import (
    ANONYMOUS,
    AccessKeyId,
    AccessKeyRecord,
    BucketRecord,
    ObjectRecord,
)
from sos.catalog.store.reading.views import View

_ROWS_MAX: Final = 4096
# Starts the id of a caller that is more than an access key, such as a user or a session. The
# request's authorization validates such a caller in each view, and replaces the id in each command.
CALLER_PREFIX: Final = "!caller:"


def caller_id(identity: object) -> AccessKeyId:
    digest = hashlib.blake2b(msgspec.msgpack.encode(identity), digest_size=16)
    return AccessKeyId(CALLER_PREFIX + digest.hexdigest())


def managed_key_id(key: AccessKeyRecord) -> AccessKeyId:
    return caller_id((key.access_key, key.incarnation))


class Lookups:
    """Caches the access keys and buckets of the most recently used view."""

    def __init__(self) -> None:
        self._position = (0, 0)
        self._keys: dict[AccessKeyId, AccessKeyRecord | None] = {}
        self._buckets: dict[str, BucketRecord | None] = {}
        # The view, bucket and key of the object that an authorization has just read.
        self.handed_over: tuple[tuple[View, BucketRecord, str], ObjectRecord] | None = None

    def is_valid_key(self, view: View, access_key: AccessKeyId) -> bool:
        """Whether the key exists and is enabled in ``view``. The anonymous key is always valid."""
        return (
            access_key == ANONYMOUS
            or self.enabled_key(view, access_key) is not None
            or access_key.startswith(CALLER_PREFIX)
        )

    def enabled_key(self, view: View, access_key: AccessKeyId) -> AccessKeyRecord | None:
        """Return the key with this id in ``view``, unless it is revoked."""
        if view.position == self._position and access_key in self._keys:
            return self._keys[access_key]
        self._make_room(view)
        record = view.access_key(access_key)
        key = self._keys[access_key] = record if record is not None and record.is_usable else None
        return key

    def bucket(self, view: View, name: str) -> BucketRecord | None:
        """Return the bucket with this name in ``view``, or the snapshot with this alias."""
        if view.position == self._position and name in self._buckets:
            return self._buckets[name]
        if is_staging(name):
            return None
        self._make_room(view)
        record = self._buckets[name] = view.bucket(name) or snapshot_as_bucket(view, name)
        return record

    def take_object(self, view: View, bucket: BucketRecord, key: str) -> ObjectRecord | None:
        """Return the current version of ``key`` if it was handed over, to save a second read.

        Requests share views, and a snapshot has its bucket's id, so the whole record must match.
        """
        handed = self.handed_over
        self.handed_over = None
        return handed[1] if handed and handed[0] == (view, bucket, key) else None

    def _make_room(self, view: View) -> None:
        """Empty the cache if it is full, or if its rows are from another state than ``view``."""
        if view.position != self._position or len(self._keys) + len(self._buckets) > _ROWS_MAX:
            self._position = view.position
            self._keys.clear()
            self._buckets.clear()
