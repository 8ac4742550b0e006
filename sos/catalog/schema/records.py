"""The codecs of the rows of buckets, objects, blobs, access keys and metadata. Pure.

``rows`` describes the format and verifies the checksums. Its functions are also available here.
"""

import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from copy import replace
from functools import partial
from typing import Any, Final

from msgspec import Struct

from sos.base.checksum import crc64nvme
from sos.base.errors import Corruption
from sos.base.names.roles import Role
from sos.base.packing import PackingError, pack, unpack, unpack_each
from sos.catalog.schema.fields import ALGORITHMS
from sos.catalog.schema.keys import INLINE_KEY_BYTES, describe
from sos.catalog.schema.later_fields import forbid_later_fields
from sos.catalog.schema.model import (
    NULL_VERSION,
    STANDARD_CLASS,
    AccessKeyId,
    AccessKeyRecord,
    BlobRecord,
    BucketRecord,
    Fragment,
    NodeId,
    ObjectRecord,
    Removal,
)
from sos.catalog.schema.released import records as released
from sos.catalog.schema.released.records import PLAIN_BUCKET as PLAIN_BUCKET
from sos.catalog.schema.released.records import bucket_details as bucket_details
from sos.catalog.schema.released.records import history_fields as history_fields
from sos.catalog.schema.released.values import storage_class_from
from sos.catalog.schema.results import ListedObject, MemberReplicas
from sos.catalog.schema.rows import CHECKSUM_BYTES as CHECKSUM_BYTES
from sos.catalog.schema.rows import SUM_MODULUS as SUM_MODULUS
from sos.catalog.schema.rows import RowCodec
from sos.catalog.schema.rows import bad_row as bad_row
from sos.catalog.schema.rows import checksum as checksum
from sos.catalog.schema.rows import is_sealed as is_sealed
from sos.catalog.schema.rows import record_hash as record_hash
from sos.catalog.schema.rows import seal as seal
from sos.catalog.schema.rows import unseal as unseal
from sos.catalog.schema.rows import unseal_fields as unseal_fields
from sos.shared.redundancy import Scheme

_U64: Final = struct.Struct(">Q")


# Record tags: 32-41 base records, 48-51 metadata, 60-64 versions, 65-69 multipart uploads, 70-72
# settings, 73-75 keys and access control, 76-77 usage counters, 80-81 backups and pauses.
_BUCKET: Final = RowCodec(BucketRecord, 32, released.encode_bucket, released.decode_bucket)
encode_bucket: Final = _BUCKET.encode
decode_bucket: Final = _BUCKET.decode

_OBJECT: Final = RowCodec(ObjectRecord, 33, released.encode_object, released.decode_object)
encode_object: Final = _OBJECT.encode
decode_object: Final = _OBJECT.decode

_BLOB: Final = RowCodec(BlobRecord, 35, released.encode_blob, released.decode_blob)
encode_blob: Final = _BLOB.encode
decode_blob: Final = _BLOB.decode

_ACCESS_KEY: Final = RowCodec(
    AccessKeyRecord, 41, released.encode_access_key, released.decode_access_key
)
encode_access_key: Final = _ACCESS_KEY.encode
decode_access_key: Final = _ACCESS_KEY.decode


# --- reading parts of object rows -----------------------------------------------------------------


def has_acl_and_older(row_key: bytes, value: bytes) -> tuple[bool, bool]:
    """Return whether a version has an ACL or an owner of its own, and whether older ones exist.

    This costs a fraction of ``decode_object``. Raises: Corruption.
    """
    if _OBJECT.extended_starts:
        value = _OBJECT.base_value(row_key, value)
    fields = unseal_fields(row_key, value, 33, *released.OBJECT_COUNTS)
    if fields[1] == 1:
        return False, False
    _, _, older, _, _, _, _, _, acl, owner = fields[13:23]
    return bool(acl or owner), older > 0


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
    for (key, row_key, value), body, fields in zip(rows, bodies, unpacked, strict=True):
        if body.startswith(_PLAIN_START):
            _, _, size_bytes, modified_ms, etag, md5, algorithm, _, _, _, _, headers = fields
            more = _PLAIN_LISTED
        elif body.startswith(_DETAILED_START):
            # fmt: off
            (_, _, is_marker, size_bytes, modified_ms, etag, md5, algorithm, _, _, _, _, headers,
             number, is_null, older, _, composite, _, _, _, _, owner) = fields  # Slicing is slower.
            # fmt: on
            more = (composite, is_marker, NULL_VERSION if is_null else number, older, number, owner)
        elif body.startswith(_LONGER_STARTS):  # Listings show none of the added fields.
            _, _, is_marker, size_bytes, modified_ms, etag, md5, algorithm = fields[:8]
            headers, number, is_null, older, _, composite, _, _, _, _, owner = fields[12:23]
            more = (composite, is_marker, NULL_VERSION if is_null else number, older, number, owner)
        elif _OBJECT.is_extended(value):
            listed += decode_listed([(key, row_key, _OBJECT.base_value(row_key, value))])
            continue
        else:
            raise _first_error(rows)
        entry = (key.decode(), size_bytes, etag or md5.hex(), modified_ms, ALGORITHMS[algorithm])
        label = storage_class_from(headers) if headers and type(headers) is list else STANDARD_CLASS
        listed.append(_listed_object((*entry, *more, label)))
    return listed


def _first_error(rows: Sequence[tuple[bytes, bytes, bytes]]) -> Corruption:
    """Return the error that a point lookup would raise for the first damaged row."""
    for _, row_key, value in rows:
        try:
            unseal_fields(row_key, _OBJECT.base_value(row_key, value), 33, *released.OBJECT_COUNTS)
        except Corruption as error:
            return error
    return Corruption(f"{describe(rows[0][1])}: written by another version")


_PLAIN_LISTED: Final[tuple[Any, ...]] = (False, False, NULL_VERSION, 0, 0, "")


def is_marker_row(value: bytes) -> bool:
    """Return whether a listed row shows no object, from six bytes and without verifying it."""
    if _OBJECT.is_extended(value):
        with suppress(PackingError):  # The caller's next step verifies the row.
            base = unpack(value[CHECKSUM_BYTES:])[2]
            return type(base) is bytes and base.startswith(_MARKER_STARTS)
    return value.startswith(_MARKER_STARTS, CHECKSUM_BYTES)


# The packed array length, tag and version of each kind of object row.
_PLAIN_START: Final = pack((33, 1, *range(10)))[:3]
_DETAILED_START: Final = pack((33, 2, *range(21)))[:5]
_LONGER_STARTS: Final = tuple(
    pack((33, version, *range(count)))[:5]
    for version, count in enumerate(released.OBJECT_COUNTS[2:], 3)
)
_MARKER_STARTS: Final = (
    pack((33, 2, True, *range(20)))[:6],
    pack((33, 4, True, *range(22)))[:6],
    pack((221, 1, 0))[:4],  # A key that has only before-images (``history_tables.IMAGE_KEYS``).
    pack((221, 2, 0, 0))[:4],
)
# ``is_marker_row`` is False for any row whose body starts otherwise. A listing tests this first.
POSSIBLE_MARKER_STARTS: Final = _MARKER_STARTS + _OBJECT.extended_starts
# This bypasses the named tuple's constructor, which is written in Python.
_listed_object: Final = partial(tuple.__new__, ListedObject)


# --- small rows -----------------------------------------------------------------------------------
def encode_pointer(count: int) -> bytes:
    return pack((34, 1, count))


def decode_pointer(row_key: bytes, value: bytes) -> int:
    count: int = unseal_fields(row_key, value, 34, 1)[2]
    return count


def with_holders(
    row_key: bytes, value: bytes, change: Callable[[tuple[NodeId, ...]], tuple[NodeId, ...]]
) -> tuple[bytes, int, tuple[NodeId, ...]]:
    """Return a blob's row body with changed holders, its size and its former holders.

    This is faster than decoding and encoding a record. Raises: Corruption.
    """
    if _BLOB.extended_starts and _BLOB.is_extended(value):
        record = decode_blob(row_key, value)
        body = encode_blob(replace(record, holders=change(record.holders)))
        return body, record.size_bytes, record.holders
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
class CatalogState(Struct, kw_only=True):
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
        (
            removal.node,
            removal.leaving,
            *(() if removal.role is Role.VOTER else (removal.role.value,)),
        )
        for removal in removals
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


# The rows of the first three classes have no extended form. Several formats pack a ``Scheme`` or a
# ``Fragment`` as a plain tuple.
forbid_later_fields(CatalogState, MemberReplicas, Removal, Scheme, Fragment)
