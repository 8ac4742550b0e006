"""Encodes database values as an 8-byte checksum and msgpack ``[tag, version, fields...]``. Pure.

The checksum is the big-endian CRC64NVME of the key and the body. A corrupt or misplaced record
therefore raises ``Corruption``, which names the table and key. The fields of a record with a valid
checksum are trusted. A record with an unknown tag, version or length comes from a newer release or
a bug, and is rejected.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from sos.base.checksum import crc64nvme
from sos.base.crypto.key_wrapping import WrappedKey
from sos.base.errors import Corruption, CorruptRow
from sos.base.features import check_version
from sos.base.names.roles import Role
from sos.base.packing import PackingError, pack, unpack, unpack_each
from sos.catalog.schema.fields import (
    ALGORITHM_NUMBERS,
    ALGORITHMS,
    etag_field,
    headers_fields,
    headers_from,
    lock_fields,
    lock_from,
    storage_class_from,
    tags_from,
)
from sos.catalog.schema.keys import INLINE_KEY_BYTES, PREFIX_BYTES, describe
from sos.catalog.schema.model import (
    NULL_VERSION,
    STANDARD_CLASS,
    AccessKeyId,
    AccessKeyRecord,
    AccountId,
    BlobId,
    BlobRecord,
    BucketRecord,
    Checksum,
    Fragment,
    History,
    NodeId,
    ObjectRecord,
    Origin,
    Quota,
    Removal,
    Scheme,
    Switch,
    Versioning,
    Window,
)
from sos.catalog.schema.results import ListedObject, MemberReplicas
from sos.catalog.schema.security.encryption import encryption_fields, encryption_from

CHECKSUM_BYTES: Final = 8
_JOINED_BYTES_MAX: Final = 1024  # Below this size, one copy is cheaper than a second CRC call.
SUM_MODULUS: Final = 1 << 128
_U64: Final = struct.Struct(">Q")


# --- checksums ------------------------------------------------------------------------------------
def checksum(row_key: bytes, body: bytes) -> int:
    """Return the checksum of a row, which is also its contribution to the record sum."""
    if len(body) < _JOINED_BYTES_MAX:
        return crc64nvme(row_key + body)
    return crc64nvme(body, crc64nvme(row_key))


def seal(row_key: bytes, body: bytes) -> bytes:
    """Return the value to store under ``row_key``: the checksum followed by ``body``."""
    return checksum(row_key, body).to_bytes(CHECKSUM_BYTES, "big") + body


def unseal(row_key: bytes, value: bytes) -> bytes:
    """Verify a stored value and return its body. Raises: Corruption."""
    body = value[CHECKSUM_BYTES:]
    if checksum(row_key, body).to_bytes(CHECKSUM_BYTES, "big") != value[:CHECKSUM_BYTES]:
        raise bad_row(row_key, value)
    return body


def is_sealed(row_key: bytes, value: bytes) -> bool:
    """Return whether the checksum of a stored value is valid."""
    return seal(row_key, value[CHECKSUM_BYTES:]) == value


def bad_row(row_key: bytes, value: bytes) -> CorruptRow:
    """Return the exception for a value with an invalid checksum."""
    return CorruptRow(f"{describe(row_key)}: checksum does not match", row_key, value)


def record_hash(value: bytes) -> int:
    """Return the stored checksum of a value, which is its contribution to the record sum."""
    number: int = _U64.unpack_from(value)[0]
    return number


def unseal_fields(row_key: bytes, value: bytes, tag: int, *counts: int) -> list[Any]:
    """Verify a record and return ``[tag, version, fields...]``.

    ``counts`` gives the number of fields in version 1, 2 and so on. Raises: Corruption,
    NewerFormat.
    """
    body = value[CHECKSUM_BYTES:]
    if checksum(row_key, body).to_bytes(CHECKSUM_BYTES, "big") != value[:CHECKSUM_BYTES]:
        raise bad_row(row_key, value)
    try:
        fields = unpack(body)
    except PackingError as error:
        raise Corruption(f"{describe(row_key)}: {error}") from error
    if type(fields) is list and len(fields) > 2 and fields[0] == tag:
        version = fields[1]
        if version == 1 and len(fields) == counts[0] + 2:
            return fields
        if (
            type(version) is int
            and 1 < version <= len(counts)
            and len(fields) == counts[version - 1] + 2
        ):
            return fields
    raise _unknown_record_error(row_key, fields, tag, len(counts))


def _unknown_record_error(row_key: bytes, fields: object, tag: int, known: int) -> Corruption:
    """Return the error for an unknown record with a valid checksum. Raises: NewerFormat."""
    match fields:
        case [number, version, *_] if number == tag:
            check_version(describe(row_key), version, known)
    return Corruption(f"{describe(row_key)}: written by another version")


# Record tags: 32-41 base records, 48-51 metadata, 60-64 versions, 65-69 multipart uploads, 70-72
# settings, 73-75 keys and access control, 76-77 usage counters, 80-81 backups and pauses.
# --- records --------------------------------------------------------------------------------------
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
    snapshot_count, newest, image_count, retained_bytes, window = history
    return snapshot_count, newest, image_count, retained_bytes.to_bytes(16, "big"), window, switch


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
        return pack((33, 5, record.is_marker, *plain, *more, lock, record.origin, encryption))
    if record.origin is not None:
        lock = None if record.lock is None else lock_fields(record.lock)
        return pack((33, 4, record.is_marker, *plain, *more, lock, tuple(record.origin)))
    if record.lock is not None:
        return pack((33, 3, record.is_marker, *plain, *more, lock_fields(record.lock)))
    if more == _PLAIN_OBJECT and not record.is_marker:
        return pack((33, 1, *plain))
    return pack((33, 2, record.is_marker, *plain, *more))


_PLAIN_OBJECT: Final = (0, True, 0, 0, False, 0, None, (), "", "")
_OBJECT_COUNTS: Final = (10, 21, 22, 23, 24)  # The number of fields in each version.


def decode_object(row_key: bytes, value: bytes) -> ObjectRecord:
    fields = unseal_fields(row_key, value, 33, *_OBJECT_COUNTS)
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


def has_acl_and_older(row_key: bytes, value: bytes) -> tuple[bool, bool]:
    """Return whether a version has an ACL or an owner of its own, and whether older ones exist.

    This costs a fraction of ``decode_object``. Raises: Corruption.
    """
    fields = unseal_fields(row_key, value, 33, *_OBJECT_COUNTS)
    if fields[1] == 1:
        return False, False
    _, _, older, _, _, _, _, _, acl, owner = fields[13:23]
    return bool(acl or owner), older > 0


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


def decode_listed(rows: Sequence[tuple[bytes, bytes, bytes]]) -> list[ListedObject]:
    """Decode (S3 key, database key, value) rows for a listing. Raises: Corruption.

    This is the hot loop of a 1,000-key page, so it inlines ``unseal_fields``. All checksums are
    compared at once, before any row is decoded.
    """
    bodies = [value[CHECKSUM_BYTES:] for _, _, value in rows]
    checksums = [crc64nvme(row[1] + body) for row, body in zip(rows, bodies, strict=True)]
    stored = b"".join([value[:CHECKSUM_BYTES] for _, _, value in rows])
    if struct.pack(f">{len(rows)}Q", *checksums) != stored:
        raise _first_error(rows)
    try:
        unpacked = unpack_each(bodies)
    except PackingError as error:
        raise _first_error(rows) from error
    listed = []
    for (key, _, _), body, fields in zip(rows, bodies, unpacked, strict=True):
        if body.startswith(_PLAIN_START):
            _, _, size_bytes, modified_ms, etag, md5, algorithm, _, _, _, _, headers = fields
            more = _PLAIN_LISTED
        elif body.startswith(_DETAILED_START):
            # fmt: off
            (_, _, is_marker, size_bytes, modified_ms, etag, md5, algorithm, _, _, _, _, headers,
             number, is_null, older, _, composite, _, _, _, _, owner) = fields  # Slicing is slower.
            # fmt: on
            more = (composite, is_marker, NULL_VERSION if is_null else number, older, number, owner)
        elif body.startswith(_LONGER_STARTS):  # Listings show none of the later fields.
            _, _, is_marker, size_bytes, modified_ms, etag, md5, algorithm = fields[:8]
            headers, number, is_null, older, _, composite, _, _, _, _, owner = fields[12:23]
            more = (composite, is_marker, NULL_VERSION if is_null else number, older, number, owner)
        else:
            raise _first_error(rows)
        entry = (key.decode(), size_bytes, etag or md5.hex(), modified_ms, ALGORITHMS[algorithm])
        label = storage_class_from(headers) if type(headers) is list else STANDARD_CLASS
        listed.append(_listed_object((*entry, *more, label)))
    return listed


def _first_error(rows: Sequence[tuple[bytes, bytes, bytes]]) -> Corruption:
    """Return the error that a point lookup would raise for the first damaged row."""
    for _, row_key, value in rows:
        try:
            unseal_fields(row_key, value, 33, *_OBJECT_COUNTS)
        except Corruption as error:
            return error
    return Corruption(f"{describe(rows[0][1])}: written by another version")


_PLAIN_LISTED: Final[tuple[Any, ...]] = (False, False, NULL_VERSION, 0, 0, "")


def is_marker_row(value: bytes) -> bool:
    """Return whether a listed row shows no object, from six bytes and without verifying it."""
    return value.startswith(_MARKER_STARTS, CHECKSUM_BYTES)


# The packed array length, tag and version of each kind of object row.
_PLAIN_START: Final = pack((33, 1, *range(10)))[:3]
_DETAILED_START: Final = pack((33, 2, *range(21)))[:5]
_LONGER_STARTS: Final = tuple(
    pack((33, version, *range(count)))[:5] for version, count in enumerate(_OBJECT_COUNTS[2:], 3)
)
_MARKER_STARTS: Final = (
    pack((33, 2, True, *range(20)))[:6],
    pack((33, 4, True, *range(22)))[:6],
    pack((221, 1, 0))[:4],  # A key that has only before-images (``history_tables.IMAGE_KEYS``).
)
# This bypasses the named tuple's constructor, which is written in Python.
_listed_object: Final = partial(tuple.__new__, ListedObject)


def encode_pointer(count: int) -> bytes:
    return pack((34, 1, count))


def decode_pointer(row_key: bytes, value: bytes) -> int:
    count: int = unseal_fields(row_key, value, 34, 1)[2]
    return count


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


def with_holders(
    row_key: bytes, value: bytes, change: Callable[[tuple[NodeId, ...]], tuple[NodeId, ...]]
) -> tuple[bytes, int, tuple[NodeId, ...]]:
    """Return a blob's row body with changed holders, its size and its former holders.

    This is faster than decoding and encoding a record. Raises: Corruption.
    """
    fields = unseal_fields(row_key, value, 35, 4, 8)
    size_bytes = fields[2]
    listed = fields[5]
    holders = tuple(listed)
    listed[:] = change(holders)
    return pack(fields), size_bytes, holders


_PAGE_BYTES: Final = 4096  # Fixed, so that all nodes write the same rows whatever their page size.
# The page header, the checksum and the longest msgpack framing.
_INLINE_EXTRA_BYTES: Final = 16 + 8 + 11
_INLINE_REST_MAX: Final = 64


def inline_cut(size_bytes: int) -> int:
    """Return how many bytes of an inline body go in the row's value. The rest goes in its key.

    LMDB allocates whole pages for a value larger than half a page. Bodies are often exactly a page
    long, so the few bytes of overhead would otherwise take another page.
    """
    rest = (size_bytes + _INLINE_EXTRA_BYTES) % _PAGE_BYTES
    is_cut = rest <= _INLINE_REST_MAX and size_bytes + _INLINE_EXTRA_BYTES > _PAGE_BYTES
    return size_bytes - rest if is_cut else size_bytes


def encode_inline(reference_count: int, data: bytes) -> bytes:
    """Encode a body with its reference count.

    Sharing a row saves a write per PUT, and a copy rewrites at most 16 KiB.
    """
    return pack((36, 1, reference_count, data))


def decode_inline(row_key: bytes, value: bytes) -> tuple[int, bytes]:
    """Return the reference count and the body."""
    _, _, reference_count, data = unseal_fields(row_key, value, 36, 2)
    return reference_count, data + row_key[INLINE_KEY_BYTES:]


def is_inline_row(value: bytes) -> bool:
    """Return whether a value starts like an inline body, without verifying it."""
    return value.startswith(_INLINE_START, CHECKSUM_BYTES)


_INLINE_START: Final = encode_inline(0, b"")[:3]  # The array length, tag and version.


def encode_missing_replica(size_bytes: int) -> bytes:
    return pack((37, 1, size_bytes))


def decode_missing_replica(row_key: bytes, value: bytes) -> int:
    size_bytes: int = unseal_fields(row_key, value, 37, 1)[2]
    return size_bytes


def encode_forgotten(size_bytes: int, parent_index: int | None = None) -> bytes:
    """``parent_index`` is the index in the id of a fragment's parent. It needs level 19."""
    return pack((38, 1, size_bytes) if parent_index is None else (38, 2, size_bytes, parent_index))


def decode_forgotten_parent_index(row_key: bytes, value: bytes) -> int | None:
    _, _, _, *more = unseal_fields(row_key, value, 38, 1, 2)
    return more[0] if more else None


def encode_tombstone(forgotten_index: int) -> bytes:
    return pack((39, 1, forgotten_index))


def decode_tombstone(row_key: bytes, value: bytes) -> int:
    index: int = unseal_fields(row_key, value, 39, 1)[2]
    return index


def encode_member(record: MemberReplicas) -> bytes:
    return pack(
        (
            40,
            1,
            record.since_index,
            record.report_sequence,
            record.blobs_missing,
            record.bytes_missing,
        )
    )


def decode_member(node: NodeId, row_key: bytes, value: bytes) -> MemberReplicas:
    _, _, since_index, report_sequence, blobs_missing, bytes_missing = unseal_fields(
        row_key, value, 40, 4
    )
    return MemberReplicas(
        node=node,
        since_index=since_index,
        report_sequence=report_sequence,
        blobs_missing=blobs_missing,
        bytes_missing=bytes_missing,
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


def encode_root(access_key: AccessKeyId) -> bytes:
    return pack((74, 1, access_key))


def decode_root(row_key: bytes, value: bytes) -> AccessKeyId:
    return AccessKeyId(unseal_fields(row_key, value, 74, 1)[2])


def encode_setting(document: bytes) -> bytes:
    """Encode a bucket's configuration document, which is opaque here."""
    return pack((70, 1, document))


def decode_setting(row_key: bytes, value: bytes) -> bytes:
    document: bytes = unseal_fields(row_key, value, 70, 1)[2]
    return document


# --- meta -----------------------------------------------------------------------------------------
@dataclass(slots=True, kw_only=True)
class CatalogState:
    """The row that every batch rewrites: the applied index, the digests and the totals.

    It is mutable because a batch updates its own copy dozens of times per entry.
    """

    index: int
    term: int
    chain: bytes
    record_sum: int
    gc_watermark: int
    bucket_count: int
    object_count: int
    size_bytes: int
    blob_count: int
    blob_bytes: int
    forgotten_count: int


def encode_state(state: CatalogState) -> bytes:
    return pack(
        (
            48,
            1,
            state.index,
            state.term,
            state.chain,
            state.record_sum.to_bytes(16, "big"),
            state.gc_watermark,
            state.bucket_count,
            state.object_count,
            state.size_bytes,
            state.blob_count,
            state.blob_bytes,
            state.forgotten_count,
        )
    )


def decode_state(row_key: bytes, value: bytes) -> CatalogState:
    _, _, index, term, chain, record_sum, watermark, *counts = unseal_fields(row_key, value, 48, 11)
    bucket_count, object_count, size_bytes, blob_count, blob_bytes, forgotten_count = counts
    return CatalogState(
        index=index,
        term=term,
        chain=chain,
        record_sum=int.from_bytes(record_sum, "big"),
        gc_watermark=watermark,
        bucket_count=bucket_count,
        object_count=object_count,
        size_bytes=size_bytes,
        blob_count=blob_count,
        blob_bytes=blob_bytes,
        forgotten_count=forgotten_count,
    )


def encode_removals(removals: Sequence[Removal]) -> bytes:
    """Only the row of a storage node has a role, so clusters of voters keep the released bytes."""
    rows = [
        (one.node, one.leaving, *(() if one.role is Role.VOTER else (one.role.value,)))
        for one in removals
    ]
    return pack((49, 1, rows))


def decode_removals(row_key: bytes, value: bytes) -> tuple[Removal, ...]:
    rows = unseal_fields(row_key, value, 49, 1)[2]
    return tuple(
        Removal(node=NodeId(node), leaving=leaving, role=Role(role[0]) if role else Role.VOTER)
        for node, leaving, *role in rows
    )


def encode_nodes(nodes: Sequence[NodeId]) -> bytes:
    return pack((50, 1, nodes))


def decode_nodes(row_key: bytes, value: bytes) -> tuple[NodeId, ...]:
    return tuple(NodeId(node) for node in unseal_fields(row_key, value, 50, 1)[2])


def encode_level(level: int) -> bytes:
    return pack((51, 1, level))


def decode_level(row_key: bytes, value: bytes) -> int:
    level: int = unseal_fields(row_key, value, 51, 1)[2]
    return level


def encode_number_and_bytes(number: int, data: bytes) -> bytes:
    """Encode a number and opaque bytes, as used for results, member lists and chain digests."""
    return _U64.pack(number) + data


def decode_number_and_bytes(row_key: bytes, value: bytes) -> tuple[int, bytes]:
    body = unseal(row_key, value)
    if len(body) < 8:
        raise Corruption(f"{describe(row_key)}: too short")
    return _U64.unpack_from(body)[0], body[8:]
