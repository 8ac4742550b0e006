"""Describes what a catalog stores as ingest messages, for another cluster."""

from collections.abc import Sequence

from sos.base.features import LEVEL_MIRRORS
from sos.catalog.schema.buckets.bucket_aspects import IMPORTED_SETTINGS, SETTINGS
from sos.catalog.schema.extents import extents_of
from sos.catalog.schema.model import BucketRecord, BucketSetting, Extent, ObjectRecord, PartRecord
from sos.catalog.store.reading.row_reader import RowReader
from sos.service.ingest.messages import (
    Ciphertext,
    EncryptedPart,
    NewVersion,
    Part,
    Setting,
)


def settings_of(rows: RowReader, bucket: BucketRecord) -> tuple[Setting, ...]:
    """Return the bucket's settings that every release can decode.

    The newer settings travel only in a ``BucketProtection``.
    """
    return tuple(
        Setting(setting=setting, document=document, is_stored=True)
        for setting in BucketSetting
        if setting in IMPORTED_SETTINGS and SETTINGS[setting].level <= LEVEL_MIRRORS
        if (document := rows.setting(bucket.bucket_id, setting)) is not None
    )


def parts_of(rows: RowReader, record: ObjectRecord) -> list[PartRecord]:
    """Return the parts that clients see. Another cluster stores a version without as one body."""
    return _stored_parts(rows, record) if record.part_count else []


def stored_extents(rows: RowReader, record: ObjectRecord) -> list[Extent]:
    """Return the extents that hold a version's bytes, in order."""
    owners: Sequence[ObjectRecord | PartRecord] = _stored_parts(rows, record) or [record]
    return [extent for owner in owners for extent in extents_of(owner)]


def _stored_parts(rows: RowReader, record: ObjectRecord) -> list[PartRecord]:
    if record.manifest is None:
        return []
    parts = rows.parts(record.manifest)
    return [parts[number] for number in rows.manifest(record.manifest).numbers]


def version_of(
    key: str, record: ObjectRecord, parts: Sequence[PartRecord], origin: bytes
) -> NewVersion:
    """Return ``record`` as a private null version that belongs to the bucket's owner."""
    return NewVersion(
        key=key,
        origin=origin,
        follows=None,
        modified_ms=record.modified_ms,
        is_null=True,
        is_marker=record.is_marker,
        size_bytes=record.size_bytes,
        etag=record.etag,
        is_etag_digest=False,  # An imported ETag may be opaque. The checksum is verified.
        checksum=None if record.is_marker else record.checksum,
        is_composite=record.composite,
        parts=tuple(Part(number=part.number, size_bytes=part.size_bytes) for part in parts),
        headers=record.headers,
        tags=record.tags,
        lock=record.lock,
        ciphertext=_ciphertext(record, parts),
    )


def _ciphertext(record: ObjectRecord, parts: Sequence[PartRecord]) -> Ciphertext | None:
    if record.encryption is None:
        return None
    encrypted = []
    for part in parts:
        checksum = part.whole or part.sent
        assert checksum is not None, "every part has a checksum"
        encrypted.append(EncryptedPart(salt=part.salt, md5=part.md5, checksum=checksum))
    return Ciphertext(encryption=record.encryption, md5=record.md5, parts=tuple(encrypted))
