"""Describes a bucket's current objects for `sos mirror verify`, in the same way on both sides.

It reads what an S3 client would list and get. It uses no snapshot, diff or body identity, and none
of the code that converts records for a round.
"""

import hashlib
from typing import Final

from msgspec.structs import asdict

from sos.base.packing import pack
from sos.catalog.schema.extents import lookup_cost
from sos.catalog.schema.model import (
    BucketRecord,
    EncryptionMode,
    ObjectLock,
    ObjectRecord,
    StoredHeaders,
)
from sos.catalog.store.reading.views import View
from sos.service.encryption.keys import DataKeys
from sos.service.ingest.records import parts_of, stored_extents
from sos.service.mirror.messages import Facts, Inventory
from sos.service.objects.parts import Segment, segment_of, stored_crc64
from sos.shared.since import field_defaults, field_levels

_ROWS_MAX: Final = 500  # The objects and parts of a page, which is read on the event loop.
# The default of each header that has ``Since``.
_LATER_HEADERS: Final = {
    name: field_defaults(StoredHeaders)[name] for name in sorted(field_levels(StoredHeaders))
}


def read_inventory(
    view: View, bucket: BucketRecord, keys: DataKeys, *, after: str = "", key: str = ""
) -> Inventory:
    """Describe only ``key``, or else the next objects in key order."""
    names = [key]
    cursor = None
    if not key:
        page = view.list_keys(bucket.bucket_id, after=after, limit=_ROWS_MAX, switch=bucket.switch)
        names = [listed.key for listed in page.objects]
        cursor = page.last if page.truncated else None
    objects = []
    row_count = 0
    for name in names:
        record = view.visible_object(bucket, name)
        if record is not None and not record.is_marker:
            objects.append(_facts(view, name, record, keys))
            row_count += 1 + lookup_cost(record)
        if row_count > _ROWS_MAX:
            return Inventory(objects=tuple(objects), cursor=name)
    return Inventory(objects=tuple(objects), cursor=cursor)


def stored_segments(view: View, record: ObjectRecord) -> list[Segment]:
    return [segment_of(view, extent) for extent in stored_extents(view, record)]


def digest(*values: object) -> bytes:
    return hashlib.blake2b(pack(values), digest_size=8).digest()


def _headers_digest(record: ObjectRecord) -> bytes:
    """Return a digest of the object's headers.

    An unset redirect or later field is left out, so that a site whose release lacks that field
    computes the same digest.
    """
    fields = asdict(record.headers)
    if record.headers.redirect_location is None:
        del fields["redirect_location"]
    later = {name: fields.pop(name) for name in _LATER_HEADERS}
    set_later = [(name, field) for name, field in later.items() if field != _LATER_HEADERS[name]]
    return digest(tuple(fields.values()), *set_later)


def _facts(view: View, key: str, record: ObjectRecord, keys: DataKeys) -> Facts:
    lock = record.lock or ObjectLock()
    parts = parts_of(view, record)
    encryption = b""
    if stored := record.encryption:
        # The clusters wrap an SSE-S3 data key with different master keys.
        opened = keys.open(stored, None) if stored.mode is EncryptionMode.SSE_S3 else None
        secret = opened.secret if opened else stored.wrapped_key
        labels = [stored.kms_label.value] if stored.kms_label else []
        encryption = digest(secret, stored.salt, [part.salt for part in parts], *labels)
    return Facts(
        key=key,
        size=record.size_bytes,
        content=stored_crc64(stored_segments(view, record)),
        etag=record.etag,
        time=record.modified_ms,
        checksum=digest(record.checksum.algorithm.value, record.checksum.digest, record.composite),
        parts=digest([(part.number, part.size_bytes) for part in parts]),
        metadata=_headers_digest(record),
        tags=digest(sorted(record.tags)),
        lock=digest(lock.mode and lock.mode.value, lock.until_ms, lock.legal_hold),
        encryption=encryption,
    )
