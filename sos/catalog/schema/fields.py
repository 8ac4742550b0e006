"""Validators and codecs for the fields of commands and records. Pure.

A validator raises ``PackingError``. A value of the wrong shape raises ValueError, TypeError or
KeyError, which ``layout.decode_versioned`` converts to ``PackingError``.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Annotated, Any, Final, NamedTuple

from sos.base.limits import KEY_BYTES_MAX, PARTS_MAX
from sos.base.names.node_id import NODE_ID
from sos.base.packing import PackingError
from sos.catalog.schema.model import (
    ALWAYS,
    CANONICAL_ID,
    SOURCE_ALWAYS,
    STANDARD_CLASS,
    AccessKeyId,
    AccountId,
    BlobBody,
    BlobId,
    Body,
    Checksum,
    ChecksumAlgorithm,
    CopySourceCondition,
    Fragment,
    InlineBody,
    LockMode,
    NodeId,
    ObjectLock,
    Scheme,
    StoredHeaders,
    UploadId,
    VersionNumber,
    WriteCondition,
)

ID_BYTES: Final = 16  # The length of blob, request and upload ids.
ORIGIN_BYTES: Final = 16  # The length of the digest that identifies the source of an import.

# These bounds protect LMDB keys (511 bytes) and headers. The S3 handlers enforce S3's own limits.
_TEXT_MAX: Final = 64 * 1024
_BUCKET_CHARACTERS_MAX: Final = 100
NUMBER_MAX: Final = (1 << 63) - 1
# This exceeds any S3 object. It keeps the 64-bit counters from overflowing, which would make apply
# fail on every node.
_BLOB_BYTES_MAX: Final = 1 << 46

# A key's id, and what ``signers`` adds for a revised id or an identity id.
_ACCESS_KEY: Final = re.compile(
    r"[!-~][!-~\t]{0,127}"
    r"( [0-9]{1,19}|( [0-9]{1,19}){3} @([0-9a-f]{64})?( [!-~]{1,128} [0-9]{1,19}){0,8})?"
)

# These numbers are stored in every object row. Never reuse one.
ALGORITHM_NUMBERS: Final = {
    ChecksumAlgorithm.CRC32: 1,
    ChecksumAlgorithm.CRC32C: 2,
    ChecksumAlgorithm.CRC64NVME: 3,
    ChecksumAlgorithm.SHA1: 4,
    ChecksumAlgorithm.SHA256: 5,
    ChecksumAlgorithm.SHA512: 6,
    ChecksumAlgorithm.MD5: 7,
    ChecksumAlgorithm.XXHASH64: 8,
    ChecksumAlgorithm.XXHASH3: 9,
    ChecksumAlgorithm.XXHASH128: 10,
}
# Every release can read these algorithms.
FIRST_ALGORITHMS: Final = frozenset([*ALGORITHM_NUMBERS][:5])
DIGEST_BYTES_MAX: Final = 64
ALGORITHMS: Final = {number: algorithm for algorithm, number in ALGORITHM_NUMBERS.items()}
NO_HEADERS: Final = StoredHeaders()
# The metadata of a dataclass field that was appended to a released value (see ``layout``).
SINCE_V2: Final = {"version": 2}
SINCE_V3: Final = {"version": 3}


# --- field checks ---------------------------------------------------------------------------------
def refuse(what: str) -> PackingError:
    return PackingError(f"not a valid {what}")


def text(value: object) -> str:
    if type(value) is not str or len(value) > _TEXT_MAX:
        raise refuse("text")
    return value


def text_or_none(value: object) -> str | None:
    return None if value is None else text(value)


def number(value: object) -> int:
    if type(value) is not int or not 0 <= value <= NUMBER_MAX:
        raise refuse("number")
    return value


def _blob_size(value: object) -> int:
    size_bytes = number(value)
    if size_bytes > _BLOB_BYTES_MAX:
        raise refuse("size of a blob")
    return size_bytes


def exact_bytes(value: object, count: int) -> bytes:
    if type(value) is not bytes or len(value) != count:
        raise refuse(f"{count} bytes")
    return value


def flag(value: object) -> bool:
    if type(value) is not bool:
        raise refuse("flag")
    return value


def items(value: object) -> list[Any]:
    if type(value) is not list:
        raise refuse("list")
    return value


def blob_id(value: object) -> BlobId:
    if type(value) is not bytes or len(value) != ID_BYTES:
        raise refuse("blob id")
    return BlobId(value)


def key_text(value: object) -> str:
    """Validate an object key. It cannot be empty, because "" means the start of a listing."""
    if type(value) is not str or not 0 < len(value) <= KEY_BYTES_MAX:
        raise refuse("key")
    return value


def bucket_name(value: object) -> str:
    if type(value) is not str or not 0 < len(value) <= _BUCKET_CHARACTERS_MAX:
        raise refuse("bucket name")
    return value


@lru_cache(maxsize=256)
def _is_access_key(value: str) -> bool:
    return _ACCESS_KEY.fullmatch(value) is not None


def access_key_id(value: object) -> AccessKeyId:
    if type(value) is not str or not _is_access_key(value):
        raise refuse("access key")
    return AccessKeyId(value)


def account_id(value: object) -> AccountId:
    if type(value) is not str or not CANONICAL_ID.fullmatch(value):
        raise refuse("account")
    return AccountId(value)


@lru_cache(maxsize=256)
def _is_node(value: str) -> bool:
    return NODE_ID.fullmatch(value) is not None


def node_id(value: object) -> NodeId:
    if type(value) is not str or not _is_node(value):
        raise refuse("node")
    return NodeId(value)


def version_or_none(value: object) -> VersionNumber | None:
    return None if value is None else VersionNumber(number(value))


# --- values ---------------------------------------------------------------------------------------
def tags_from(value: object) -> tuple[tuple[str, str], ...]:
    pairs = items(value)
    return tuple([_pair(pair) for pair in pairs]) if pairs else ()


def etag_field(etag: str, md5: bytes) -> str:
    """Return the stored form of an ETag, which is "" if the ETag is the MD5 in hex."""
    return "" if etag == md5.hex() else etag


def checksum_fields(checksum: Checksum | None) -> tuple[int, bytes] | None:
    """Return the stored form of a checksum."""
    return None if checksum is None else (ALGORITHM_NUMBERS[checksum.algorithm], checksum.digest)


def checksum_digest(value: object) -> bytes:
    if type(value) is not bytes or not 4 <= len(value) <= DIGEST_BYTES_MAX:
        raise refuse("digest")
    return value


def checksum_from(value: object) -> Checksum:
    number, digest = items(value)
    return Checksum(algorithm=ALGORITHMS[number], digest=checksum_digest(digest))


def headers_fields(headers: StoredHeaders | None) -> tuple[object, ...] | str | None:
    """Return the stored form of headers. In the usual case, that is only the content type."""
    if headers is None:
        return None
    plain = (
        headers.cache_control,
        headers.content_disposition,
        headers.content_encoding,
        headers.content_language,
        headers.expires,
    )
    if (location := headers.redirect_location) is not None:  # This needs feature level 20.
        return (headers.content_type, *plain, headers.user, headers.storage_class, location)
    if headers.storage_class != STANDARD_CLASS:  # This needs feature level 7.
        return (headers.content_type, *plain, headers.user, headers.storage_class)
    if plain == _NONE_PLAIN and not headers.user:
        return headers.content_type if headers.content_type is not None else ()
    return (headers.content_type, *plain, headers.user)


_HEADER_FIELDS: Final = 7  # The length of the list form without a storage class and a redirect.
_NONE_PLAIN: Final = (None, None, None, None, None)


@lru_cache(maxsize=1024)
def _typed_headers(content_type: str) -> StoredHeaders:
    return StoredHeaders(content_type=content_type)


def _pair(value: object) -> tuple[str, str]:
    name, content = items(value)
    return text(name), text(content)


def headers_from(value: object) -> StoredHeaders:
    """Decode the output of ``headers_fields``. Raises: PackingError, ValueError."""
    if type(value) is str:
        return _typed_headers(text(value))
    fields = items(value)
    if not fields:
        return NO_HEADERS
    content_type, cache, disposition, encoding, language, expires, user, *optional = fields
    if len(optional) > 2:
        raise refuse("headers")
    pairs = tuple(_pair(pair) for pair in items(user))
    return StoredHeaders(
        content_type=text_or_none(content_type),
        cache_control=text_or_none(cache),
        content_disposition=text_or_none(disposition),
        content_encoding=text_or_none(encoding),
        content_language=text_or_none(language),
        expires=text_or_none(expires),
        user=pairs,
        storage_class=storage_class_from(fields),
        redirect_location=text(optional[1]) if len(optional) == 2 else None,
    )


def storage_class_from(fields: list[Any]) -> str:
    """Return the storage class from the list form of headers. Raises: PackingError, ValueError."""
    if len(fields) <= _HEADER_FIELDS:
        return STANDARD_CLASS
    return text(fields[_HEADER_FIELDS])


def condition_fields(condition: WriteCondition) -> tuple[bool, str | None] | None:
    if condition is ALWAYS:
        return None
    if not condition.if_none_match_any and condition.if_match is None:
        return None
    return (condition.if_none_match_any, condition.if_match)


def condition_from(value: object) -> WriteCondition:
    if value is None:
        return ALWAYS
    none_match, match = items(value)
    return WriteCondition(if_none_match_any=flag(none_match), if_match=text_or_none(match))


def source_condition_fields(condition: CopySourceCondition) -> tuple[object, ...] | None:
    if condition == SOURCE_ALWAYS:
        return None
    return (
        condition.if_match,
        condition.if_none_match,
        condition.if_modified_since_s,
        condition.if_unmodified_since_s,
    )


def _texts_or_none(value: object) -> tuple[str, ...] | None:
    return None if value is None else tuple(text(item) for item in items(value))


def _seconds_or_none(value: object) -> int | None:
    """Validate a time from a client, which can be before 1970."""
    if value is not None and (type(value) is not int or abs(value) > NUMBER_MAX):
        raise refuse("time")
    return value


def source_condition_from(value: object) -> CopySourceCondition:
    if value is None:
        return SOURCE_ALWAYS
    match, none_match, modified, unmodified = items(value)
    return CopySourceCondition(
        if_match=_texts_or_none(match),
        if_none_match=_texts_or_none(none_match),
        if_modified_since_s=_seconds_or_none(modified),
        if_unmodified_since_s=_seconds_or_none(unmodified),
    )


def body_fields(body: Body | None) -> tuple[object, ...] | None:
    if body is None:
        return None
    if type(body) is InlineBody:
        return (body.blob, body.data)
    assert type(body) is BlobBody
    return (body.blob, body.size_bytes, body.crc64, body.holders)


def body_from(value: object) -> Body | None:
    if value is None:
        return None
    fields = items(value)
    if len(fields) == 2:
        blob, data = fields
        if type(data) is not bytes:
            raise refuse("body")
        return InlineBody(blob=blob_id(blob), data=data)
    blob, size_bytes, crc64, holders = fields
    return BlobBody(
        blob=blob_id(blob),
        size_bytes=_blob_size(size_bytes),
        crc64=exact_bytes(crc64, 8),
        holders=tuple(node_id(holder) for holder in items(holders)),
    )


def _scheme(value: object) -> Scheme:
    scheme = Scheme(*map(number, items(value)))
    if not scheme.is_valid:
        raise refuse("erasure scheme")
    return scheme


def _new_fragment(value: object) -> Fragment:
    blob, size_bytes, crc64, holder = items(value)
    return Fragment(blob_id(blob), _blob_size(size_bytes), exact_bytes(crc64, 8), node_id(holder))


LockFields = tuple[int, int, bool | None]


def lock_fields(lock: ObjectLock) -> LockFields:
    """Return the stored form of a lock."""
    return (0 if lock.mode is None else lock.mode.value, lock.until_ms, lock.legal_hold)


def lock_from(value: object) -> ObjectLock:
    """Decode the output of ``lock_fields``. Raises: PackingError, ValueError."""
    mode, until_ms, legal_hold = items(value)
    return ObjectLock(
        mode=LockMode(number(mode)) if mode else None,
        until_ms=number(until_ms),
        legal_hold=None if legal_hold is None else flag(legal_hold),
    )


# --- multipart uploads ----------------------------------------------------------------------------
DIGEST_BYTES: Final = {
    ChecksumAlgorithm.CRC32: 4,
    ChecksumAlgorithm.CRC32C: 4,
    ChecksumAlgorithm.CRC64NVME: 8,
    ChecksumAlgorithm.SHA1: 20,
    ChecksumAlgorithm.SHA256: 32,
    ChecksumAlgorithm.SHA512: 64,
    ChecksumAlgorithm.MD5: 16,
    ChecksumAlgorithm.XXHASH64: 8,
    ChecksumAlgorithm.XXHASH3: 8,
    ChecksumAlgorithm.XXHASH128: 16,
}
FULL_ALGORITHMS: Final = frozenset(
    {ChecksumAlgorithm.CRC32, ChecksumAlgorithm.CRC32C, ChecksumAlgorithm.CRC64NVME}
)


def _part_number(value: object) -> int:
    part = number(value)
    if not 1 <= part <= PARTS_MAX:
        raise refuse("part number")
    return part


def _part_checksum(value: object) -> Checksum:
    """Apply combines the checksums of parts, so each digest must have its algorithm's length."""
    checksum = checksum_from(value)
    if len(checksum.digest) != DIGEST_BYTES[checksum.algorithm]:
        raise refuse("digest")
    return checksum


def check_checksum_type(algorithm: ChecksumAlgorithm | None, *, composite: bool) -> None:
    """Reject a checksum type (COMPOSITE or FULL_OBJECT) that S3 lacks for the algorithm."""
    if composite:
        if algorithm is None or algorithm is ChecksumAlgorithm.CRC64NVME:
            raise refuse("checksum type")
    elif algorithm is not None and algorithm not in FULL_ALGORITHMS:
        raise refuse("checksum type")


# --- codecs by type -------------------------------------------------------------------------------
class Codec(NamedTuple):
    """Converts a field from and to an array item. Without ``encode``, the field is packed as is."""

    decode: Callable[[Any], Any]
    encode: Callable[[Any], object] | None = None


def fixed_bytes(count: int) -> Codec:
    """Return the codec for exactly ``count`` bytes."""

    def decode(value: object) -> bytes:
        if type(value) is not bytes or len(value) != count:
            raise refuse(f"{count} bytes")
        return value

    return Codec(decode)


def _any_bytes(value: object) -> bytes:
    if type(value) is not bytes:
        raise refuse("byte string")
    return value


BucketName = Annotated[str, Codec(bucket_name)]
ObjectKey = Annotated[str, Codec(key_text)]
Md5 = Annotated[bytes, fixed_bytes(16)]
Tags = Annotated[tuple[tuple[str, str], ...], Codec(tags_from)]
PartNumber = Annotated[int, Codec(_part_number)]
PartChecksum = Annotated[Checksum, Codec(_part_checksum, checksum_fields)]

# ``layout.codec_of`` derives the codecs of optional values, tuples, enums and nested records.
CODECS: Final[dict[object, Codec]] = {
    bool: Codec(flag),
    int: Codec(number),
    str: Codec(text),
    bytes: Codec(_any_bytes),
    AccessKeyId: Codec(access_key_id),
    AccountId: Codec(account_id),
    BlobId: Codec(blob_id),
    NodeId: Codec(node_id),
    UploadId: fixed_bytes(ID_BYTES),
    VersionNumber: Codec(number),
    Body | None: Codec(body_from, body_fields),
    Checksum: Codec(checksum_from, checksum_fields),
    ChecksumAlgorithm: Codec(ALGORITHMS.__getitem__, ALGORITHM_NUMBERS.__getitem__),
    CopySourceCondition: Codec(source_condition_from, source_condition_fields),
    Fragment: Codec(_new_fragment, tuple),
    ObjectLock: Codec(lock_from, lock_fields),
    Scheme: Codec(_scheme, tuple),
    StoredHeaders: Codec(headers_from, headers_fields),
    WriteCondition: Codec(condition_from, condition_fields),
}
