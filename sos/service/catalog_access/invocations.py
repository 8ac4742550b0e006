"""Fingerprints that identify one SDK call across its retries. Pure.

A fingerprint has two halves. The first covers what the request head says: invocation id, access
key, operation, target and conditions. The second covers the content, which for a PUT is known only
after the body has been read. Nodes of different releases must compute the same fingerprint, so the
inputs use the catalog's stored encodings.
"""

import hashlib
from typing import TYPE_CHECKING

from msgspec import Struct

from sos.base.packing import pack
from sos.catalog.schema.commands import FINGERPRINT_BYTES, DeleteEntry, listed_fields
from sos.catalog.schema.fields import checksum_fields
from sos.catalog.schema.model import AccessKeyId, WriteCondition
from sos.catalog.schema.released.values import (
    condition_fields,
    headers_fields,
    lock_fields,
    source_condition_fields,
)
from sos.service.catalog_access.unless_etag import UnlessETag

if TYPE_CHECKING:
    from sos.service.objects.requests import (
        CompleteRequest,
        CopyRequest,
        Invocation,
        ObjectRef,
        PutRequest,
        UploadDigests,
    )


class Attempt(Struct, frozen=True):
    """One attempt of the call with this fingerprint, made at ``now_ms``."""

    access_key: AccessKeyId
    fingerprint: bytes
    now_ms: int


def put_prefix(invocation: Invocation, target: ObjectRef, condition: WriteCondition) -> bytes:
    """The first half of a PUT's fingerprint."""
    return _head(invocation, "put", target, condition)


def of_put(request: PutRequest, digests: UploadDigests, now_ms: int) -> Attempt | None:
    if request.invocation is None:
        return None
    content = _digest(
        digests.md5,
        checksum_fields(digests.checksum),
        headers_fields(request.headers),
        request.tags,
        request.lock and lock_fields(request.lock),
    )
    prefix = put_prefix(request.invocation, request.target, request.condition)
    return Attempt(request.target.access_key, prefix + content, now_ms)


def of_copy(request: CopyRequest, now_ms: int) -> Attempt | None:
    if request.invocation is None:
        return None
    content = _digest(
        request.source,
        source_condition_fields(request.source_condition),
        headers_fields(request.headers),
        request.algorithm and request.algorithm.value,
        request.tags,
        request.lock and lock_fields(request.lock),
        request.storage_class,
        *filter(None, [request.redirect_location]),  # Without one, all releases get one digest.
    )
    prefix = _head(request.invocation, "copy", request.target, request.condition)
    return Attempt(request.target.access_key, prefix + content, now_ms)


def of_complete(request: CompleteRequest, now_ms: int) -> Attempt | None:
    if request.invocation is None:
        return None
    content = _digest(
        request.upload,
        listed_fields(request.parts),
        checksum_fields(request.checksum),
        request.composite,
        request.size_bytes,
    )
    prefix = _head(request.invocation, "complete", request.target, request.condition)
    return Attempt(request.target.access_key, prefix + content, now_ms)


def of_delete(
    invocation: Invocation | None,
    target: ObjectRef,
    condition: WriteCondition,
    entries: tuple[DeleteEntry, ...],
    *,
    bypasses: bool,
    now_ms: int,
) -> Attempt | None:
    """Identify a DeleteObject (no ``entries``) or a DeleteObjects (no key in ``target``)."""
    if invocation is None:
        return None
    rows = [(entry.key, entry.etag, entry.version_id, entry.version) for entry in entries]
    sizes = [entry.size_bytes for entry in entries]
    # Without a size, all releases get one digest.
    later = [sizes] if any(size is not None for size in sizes) else []
    return Attempt(
        target.access_key,
        _head(invocation, "delete", target, condition) + _digest(rows, bypasses, *later),
        now_ms,
    )


def of_call(
    invocation: Invocation | None, key: AccessKeyId, bucket: str, arguments: object, now_ms: int
) -> Attempt | None:
    """Identify an operation on a whole bucket, such as a rollback."""
    if invocation is None:
        return None
    return Attempt(key, _digest(invocation.id, key, bucket) + _digest(arguments), now_ms)


def _head(
    invocation: Invocation, operation: str, target: ObjectRef, condition: WriteCondition
) -> bytes:
    fields = condition.etag if isinstance(condition, UnlessETag) else condition_fields(condition)
    return _digest(invocation.id, operation, target, fields)


def _digest(*fields: object) -> bytes:
    return hashlib.blake2b(pack(fields), digest_size=FINGERPRINT_BYTES // 2).digest()
