"""Encodes the database values of multipart uploads and multipart objects. Pure.

The format is that of ``records``.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Iterator
from typing import Final

from sos.base.packing import pack
from sos.catalog.schema.codec import decode_result, encode_result
from sos.catalog.schema.fields import (
    ALGORITHM_NUMBERS,
    ALGORITHMS,
    checksum_fields,
    checksum_from,
    headers_fields,
    headers_from,
    lock_fields,
    lock_from,
    tags_from,
)
from sos.catalog.schema.model import (
    Checksum,
    FinishedUpload,
    Manifest,
    PartRecord,
    Stored,
    UploadId,
    UploadRecord,
)
from sos.catalog.schema.records import unseal_fields
from sos.catalog.schema.security.encryption import encryption_fields, encryption_from

_ID_BYTES: Final = 16


def encode_upload(record: UploadRecord) -> bytes:
    algorithm = record.algorithm
    lock = None if record.lock is None else lock_fields(record.lock)
    more: tuple[object, ...] = () if lock is None else (lock,)
    if record.initiator:
        more = (lock, record.initiator)
    if record.encryption is not None:
        more = (lock, record.initiator, encryption_fields(record.encryption))
    return pack(
        (
            65,
            1 + len(more),
            record.bucket_id,
            record.key,
            record.initiated_ms,
            headers_fields(record.headers),
            None if algorithm is None else ALGORITHM_NUMBERS[algorithm],
            record.composite,
            record.key_order,
            record.tags,
            record.acl,
            *more,
        )
    )


def decode_upload(row_key: bytes, value: bytes) -> UploadRecord:
    _, _, bucket_id, key, initiated_ms, headers, algorithm, composite, order, tags, acl, *more = (
        unseal_fields(row_key, value, 65, 9, 10, 11, 12)
    )
    more += _NO_MORE[len(more) :]
    lock, initiator, encryption = more
    return UploadRecord(
        upload=UploadId(row_key[-_ID_BYTES:]),
        bucket_id=bucket_id,
        key=key,
        initiated_ms=initiated_ms,
        headers=headers_from(headers),
        algorithm=None if algorithm is None else ALGORITHMS[algorithm],
        composite=composite,
        key_order=order,
        tags=tags_from(tags),
        acl=acl,
        lock=None if lock is None else lock_from(lock),
        initiator=initiator,
        encryption=None if encryption is None else encryption_from(encryption),
    )


_NO_MORE: Final = (None, "", None)  # Defaults for the fields that versions 1 to 3 lack.


def encode_uploads_of(uploads: tuple[bytes, ...]) -> bytes:
    """Encode a key's uploads in order of creation. Each item is one id or several joined ids."""
    return pack((66, 1, b"".join(uploads)))


def decode_uploads_of(row_key: bytes, value: bytes) -> tuple[UploadId, ...]:
    return tuple(each_upload_of(row_key, value))


def each_upload_of(row_key: bytes, value: bytes) -> Iterator[UploadId]:
    """Yield the ids lazily, for callers that need only the first few of thousands."""
    joined = decode_joined_uploads(row_key, value)
    return (UploadId(joined[at : at + _ID_BYTES]) for at in range(0, len(joined), _ID_BYTES))


def decode_joined_uploads(row_key: bytes, value: bytes) -> bytes:
    """Return the ids as one byte string, for ``uploads_around``."""
    joined: bytes = unseal_fields(row_key, value, 66, 1)[2]
    return joined


def uploads_around(joined: bytes, upload: bytes) -> tuple[bytes, bytes]:
    """Return the ids before and after ``upload``. This bisects, because a key can have
    thousands.
    """
    places = range(0, len(joined), _ID_BYTES)
    at = _ID_BYTES * bisect_left(places, upload, key=lambda at: joined[at : at + _ID_BYTES])
    return joined[:at], joined[at:].removeprefix(upload)


def encode_part(record: PartRecord) -> bytes:
    sent = checksum_fields(record.sent)
    whole = checksum_fields(record.whole)
    more = (record.salt,) if record.salt else ()
    return pack(
        (
            67,
            1 + len(more),
            record.blob,
            record.inline,
            record.size_bytes,
            record.md5,
            record.modified_ms,
            sent,
            None if whole == sent else whole,
            record.whole is not None,
            *more,
        )
    )


def decode_part(row_key: bytes, value: bytes) -> PartRecord:
    fields = unseal_fields(row_key, value, 67, 8, 9)
    _, _, blob, inline, size_bytes, md5, modified_ms, sent, whole, has_whole, *more = fields
    sent_checksum = None if sent is None else checksum_from(sent)
    return PartRecord(
        number=int.from_bytes(row_key[-2:], "big"),
        blob=blob,
        inline=inline,
        size_bytes=size_bytes,
        md5=md5,
        modified_ms=modified_ms,
        sent=sent_checksum,
        whole=_whole(sent_checksum, whole) if has_whole else None,
        salt=more[0] if more else b"",
    )


def _whole(sent: Checksum | None, whole: object) -> Checksum | None:
    return sent if whole is None else checksum_from(whole)


def encode_manifest(manifest: Manifest) -> bytes:
    """Encode a manifest in ten bytes per part, so that a read loads only the part rows it needs."""
    count = len(manifest.numbers)
    numbers = struct.pack(f">{count}H", *manifest.numbers)
    return pack((68, 1, numbers, struct.pack(f">{count}Q", *manifest.ends)))


def decode_manifest(row_key: bytes, value: bytes) -> Manifest:
    _, _, numbers, ends = unseal_fields(row_key, value, 68, 2)
    count = len(numbers) // 2
    return Manifest(
        numbers=struct.unpack(f">{count}H", numbers), ends=struct.unpack(f">{count}Q", ends)
    )


def encode_finished_upload(record: FinishedUpload) -> bytes:
    return pack(
        (
            69,
            1,
            record.bucket_id,
            record.key,
            record.finished_ms,
            record.parts_digest,
            None if record.result is None else encode_result(record.result),
        )
    )


def decode_finished_upload(row_key: bytes, value: bytes) -> FinishedUpload:
    _, _, bucket_id, key, finished_ms, digest, result = unseal_fields(row_key, value, 69, 5)
    stored = None if result is None else decode_result(result)
    assert stored is None or isinstance(stored, Stored)
    return FinishedUpload(
        bucket_id=bucket_id,
        key=key,
        finished_ms=finished_ms,
        parts_digest=digest,
        result=stored,
    )


def encode_releasing() -> bytes:
    """Encode the marker for an upload whose parts are being released. The key names the upload."""
    return pack((65, 1))


def encode_abandoned() -> bytes:
    """Encode the marker for a deleted bucket whose uploads are being removed."""
    return pack((74, 1))
