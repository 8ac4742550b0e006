"""The compact forms of headers, conditions, bodies and locks, and the codec of each basic type.

Pure. These encoders omit later fields, which ``later_fields`` adds to the enclosing value.
"""

from functools import lru_cache
from typing import Any, Final

from sos.catalog.schema.fields import (
    ALGORITHM_NUMBERS,
    ALGORITHMS,
    ID_BYTES,
    NO_HEADERS,
    NUMBER_MAX,
    Codec,
    access_key_id,
    account_id,
    blob_id,
    checksum_fields,
    checksum_from,
    exact_bytes,
    fixed_bytes,
    flag,
    items,
    node_id,
    number,
    refuse,
    text,
    text_or_none,
    text_pair,
)
from sos.catalog.schema.model import (
    ALWAYS,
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
    StoredHeaders,
    UploadId,
    VersionNumber,
    WriteCondition,
)
from sos.shared.redundancy import Scheme

# This exceeds any S3 object. It keeps the 64-bit counters from overflowing, which would make apply
# fail on every node.
_BLOB_BYTES_MAX: Final = 1 << 46


def _blob_size(value: object) -> int:
    size_bytes = number(value)
    if size_bytes > _BLOB_BYTES_MAX:
        raise refuse("size of a blob")
    return size_bytes


def etag_field(etag: str, md5: bytes) -> str:
    """Return the stored form of an ETag, which is "" if the ETag is the MD5 in hex."""
    return "" if etag == md5.hex() else etag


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
    pairs = tuple(text_pair(pair) for pair in items(user))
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


def _any_bytes(value: object) -> bytes:
    if type(value) is not bytes:
        raise refuse("byte string")
    return value


# ``layout.base_codec`` derives the codecs of optional values, tuples, enums and nested records.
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
