"""The base forms of the rows that are encoded by hand, to keep them small and fast. Pure.

Only ``records`` and ``upload_records`` may use these codecs, because they omit later fields.
"""

import struct
from collections.abc import Sequence
from typing import Any, Final

from sos.base.crypto.key_wrapping import WrappedKey
from sos.base.packing import pack
from sos.catalog.schema.fields import (
    ALGORITHM_NUMBERS,
    ALGORITHMS,
    ID_BYTES,
    checksum_fields,
    checksum_from,
    tags_from,
)
from sos.catalog.schema.keys import PREFIX_BYTES
from sos.catalog.schema.layout import decode_versioned
from sos.catalog.schema.model import (
    AccessKeyId,
    AccessKeyRecord,
    AccountId,
    BlobId,
    BlobRecord,
    BucketRecord,
    Checksum,
    FinishedUpload,
    Fragment,
    History,
    Manifest,
    ObjectRecord,
    Origin,
    PartRecord,
    Quota,
    Stored,
    Switch,
    UploadId,
    UploadRecord,
    Versioning,
    Window,
)
from sos.catalog.schema.released.results import COMPACT_RESULT_DECODERS, encode_compact_result
from sos.catalog.schema.released.values import (
    etag_field,
    headers_fields,
    headers_from,
    lock_fields,
    lock_from,
)
from sos.catalog.schema.rows import unseal_fields
from sos.catalog.schema.security.encryption import encryption_fields, encryption_from
from sos.shared.redundancy import Scheme


def encode_bucket(record: BucketRecord) -> bytes:
    plain = (
        record.name,
        record.created_ms,
        record.object_count,
        record.size_bytes,
        record.bucket_id,
    )
    more = bucket_details(record)
    if record.history is not None:
        limits = record.quota or Quota()
        past = history_fields(record.history, record.switch)
        return pack((32, 4, *plain, *more, limits.size_bytes, limits.object_count, past))
    if (quota := record.quota) is not None:
        return pack((32, 3, *plain, *more, quota.size_bytes, quota.object_count))
    return pack((32, 1, *plain) if more == PLAIN_BUCKET else (32, 2, *plain, *more))


PLAIN_BUCKET: Final = (0, 0, AccountId(""), 0, 0, 0)


def bucket_details(record: BucketRecord) -> tuple[int, int, str, int, int, int]:
    """Return the fields that version 2 adds. Version 1 is written if all have their defaults."""
    return (
        record.versioning._value_,  # Every PUT reads this, and ``value`` is a slow property.
        record.version_count,
        record.owner,
        record.access_epoch,
        record.configured,
        record.upload_count,
    )


def history_fields(history: History, switch: Switch | None) -> tuple[object, ...]:
    """Return the field that version 4 adds. Retained copies can add up to more than 64 bits."""
    snapshot_count, newest, image_count, retained_bytes, window = history[:5]
    retained = retained_bytes.to_bytes(16, "big")
    return (
        snapshot_count,
        newest,
        image_count,
        retained,
        window and window[:5],
        switch and switch[:2],
    )


def _history_from(fields: Sequence[Any]) -> tuple[History, Switch | None]:
    snapshot_count, newest, image_count, retained, window, switch = fields
    retained_bytes = int.from_bytes(retained, "big")
    history = History(
        snapshot_count, newest, image_count, retained_bytes, window and Window(*window)
    )
    return history, switch and Switch(*switch)


def decode_bucket(row_key: bytes, value: bytes) -> BucketRecord:
    _, version, name, created_ms, object_count, size_bytes, bucket_id, *more = unseal_fields(
        row_key, value, 32, 5, 11, 13, 14
    )
    history, switch = _history_from(more.pop()) if version == 4 else (None, None)
    versioning, versions, owner, access_epoch, configured, uploads, *limits = more or PLAIN_BUCKET
    has_quota = limits and limits != [None, None]
    return BucketRecord(
        name=name,
        created_ms=created_ms,
        object_count=object_count,
        size_bytes=size_bytes,
        bucket_id=bucket_id,
        versioning=Versioning(versioning),
        version_count=versions,
        owner=owner,
        access_epoch=access_epoch,
        configured=configured,
        upload_count=uploads,
        quota=Quota(size_bytes=limits[0], object_count=limits[1]) if has_quota else None,
        history=history,
        switch=switch,
    )


def encode_object(record: ObjectRecord) -> bytes:
    plain = (
        record.size_bytes,
        record.modified_ms,
        etag_field(record.etag, record.md5),
        record.md5,
        ALGORITHM_NUMBERS[record.checksum.algorithm],
        record.checksum.digest,
        record.blob,
        record.inline,
        record.commit_index,
        headers_fields(record.headers),
    )
    more = (
        record.number,
        record.is_null,
        record.older,
        record.null_order,
        record.composite,
        record.part_count,
        record.manifest,
        record.tags,
        record.acl,
        record.owner,
    )
    if record.encryption is not None:
        lock = None if record.lock is None else lock_fields(record.lock)
        encryption = encryption_fields(record.encryption)
        origin = record.origin and record.origin[:4]
        return pack((33, 5, record.is_marker, *plain, *more, lock, origin, encryption))
    if record.origin is not None:
        lock = None if record.lock is None else lock_fields(record.lock)
        return pack((33, 4, record.is_marker, *plain, *more, lock, record.origin[:4]))
    if record.lock is not None:
        return pack((33, 3, record.is_marker, *plain, *more, lock_fields(record.lock)))
    if more == _PLAIN_OBJECT and not record.is_marker:
        return pack((33, 1, *plain))
    return pack((33, 2, record.is_marker, *plain, *more))


_PLAIN_OBJECT: Final = (0, True, 0, 0, False, 0, None, (), "", "")
OBJECT_COUNTS: Final = (10, 21, 22, 23, 24)  # The number of fields in each version.


def decode_object(row_key: bytes, value: bytes) -> ObjectRecord:
    fields = unseal_fields(row_key, value, 33, *OBJECT_COUNTS)
    is_plain = fields[1] == 1
    (
        size_bytes,
        modified_ms,
        etag,
        md5,
        algorithm,
        digest,
        blob,
        inline,
        commit_index,
        headers,
        *more,
    ) = fields[2:] if is_plain else fields[3:]
    details = {} if is_plain else _details(fields[2], more)
    return ObjectRecord(
        blob=blob,
        inline=inline,
        size_bytes=size_bytes,
        etag=etag or md5.hex(),
        md5=md5,
        modified_ms=modified_ms,
        checksum=Checksum(algorithm=ALGORITHMS[algorithm], digest=digest),
        headers=headers_from(headers),
        commit_index=commit_index,
        **details,
    )


def _details(is_marker: bool, more: Sequence[Any]) -> dict[str, Any]:
    number, is_null, older, null_order, composite, parts, manifest, tags, acl, owner, *rest = more
    lock, origin, encryption = (*rest, None, None, None)[:3]
    return {
        "number": number,
        "is_null": is_null,
        "is_marker": is_marker,
        "older": older,
        "null_order": null_order,
        "composite": composite,
        "part_count": parts,
        "manifest": manifest,
        "tags": tags_from(tags),
        "acl": acl,
        "owner": owner,
        "lock": None if lock is None else lock_from(lock),
        "origin": None if origin is None else Origin(*origin),
        "encryption": None if encryption is None else encryption_from(encryption),
    }


def encode_blob(record: BlobRecord) -> bytes:
    plain = (record.size_bytes, record.crc64, record.reference_count, record.holders)
    more = (record.scheme, record.fragments, record.parent, record.is_exempt)
    return pack((35, 1, *plain) if more == _PLAIN_BLOB else (35, 2, *plain, *more))


_PLAIN_BLOB: Final = (None, (), None, False)


def decode_blob(row_key: bytes, value: bytes) -> BlobRecord:
    _, _, size_bytes, crc64, reference_count, holders, *more = unseal_fields(
        row_key, value, 35, 4, 8
    )
    scheme, fragments, parent, is_exempt = more or _PLAIN_BLOB
    return BlobRecord(
        blob=BlobId(row_key[-16:]),
        size_bytes=size_bytes,
        crc64=crc64,
        reference_count=reference_count,
        inline=False,
        holders=tuple(holders),
        scheme=scheme and Scheme(*scheme),
        fragments=tuple(map(Fragment._make, fragments)) if fragments else (),
        parent=parent,
        is_exempt=is_exempt,
    )


def encode_access_key(record: AccessKeyRecord) -> bytes:
    plain = (record.secret_key, record.root, record.enabled, record.created_ms)
    more = (record.name, record.account, record.read_only, record.buckets, record.prefixes)
    limits = (record.objects_only, record.expires_ms, record.revision)
    secret = record.sealed_secret
    sealed = None if secret is None else (secret.key_id, secret.ciphertext)
    managed = [getattr(record, name) for name in _MANAGED_KEY_FIELDS]
    if record.creator:
        return pack((41, 7, *plain, *more, *limits, sealed, managed, record.creator))
    if record.incarnation:
        return pack((41, 6, *plain, *more, *limits, sealed, managed))
    if sealed is not None:
        return pack((41, 5, *plain, *more, *limits, sealed))
    if record.expires_ms or record.revision:
        return pack((41, 4, *plain, *more, *limits))
    if record.objects_only:
        return pack((41, 3, *plain, *more, True))
    return pack((41, 1, *plain) if more == _PLAIN_ACCESS_KEY else (41, 2, *plain, *more))


_PLAIN_ACCESS_KEY: Final = ("", AccountId(""), False, (), ())
_MANAGED_KEY_FIELDS: Final = ("incarnation", "user", "active", "policy", "description")


def decode_access_key(row_key: bytes, value: bytes) -> AccessKeyRecord:
    fields = unseal_fields(row_key, value, 41, 4, 9, 10, 12, 13, 14, 15)
    _, version, secret_key, root, enabled, created_ms, *more = fields
    creator = more.pop() if version == 7 else ""
    managed = dict(zip(_MANAGED_KEY_FIELDS, more.pop(), strict=True)) if version >= 6 else {}
    more += (*_PLAIN_ACCESS_KEY, False, 0, 0, None)[len(more) :]
    name, account, read_only, buckets, prefixes, objects_only, expires_ms, revision, sealed = more
    return AccessKeyRecord(
        access_key=AccessKeyId(row_key[PREFIX_BYTES:].decode()),
        secret_key=secret_key,
        root=root,
        enabled=enabled,
        created_ms=created_ms,
        name=name,
        account=account,
        read_only=read_only,
        buckets=tuple(buckets),
        prefixes=tuple(prefixes),
        objects_only=objects_only,
        expires_ms=expires_ms,
        revision=revision,
        sealed_secret=None if sealed is None else WrappedKey(*sealed),
        creator=creator,
        **managed,
    )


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
        upload=UploadId(row_key[-ID_BYTES:]),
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
            None if record.result is None else encode_compact_result(record.result),
        )
    )


def decode_finished_upload(row_key: bytes, value: bytes) -> FinishedUpload:
    _, _, bucket_id, key, finished_ms, digest, result = unseal_fields(row_key, value, 69, 5)
    stored = None if result is None else decode_versioned(COMPACT_RESULT_DECODERS, result, "result")
    assert stored is None or isinstance(stored, Stored)
    return FinishedUpload(
        bucket_id=bucket_id,
        key=key,
        finished_ms=finished_ms,
        parts_digest=digest,
        result=stored,
    )
