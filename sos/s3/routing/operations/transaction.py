"""Operations that change several keys atomically: transactions and RenameObject. Pure."""

import re
from collections.abc import Mapping
from typing import Final

from sos.base.limits import MIB
from sos.catalog.schema.model import CopySourceCondition
from sos.s3.access.buckets.acl import parse_acl
from sos.s3.errors import (
    FeatureNotImplemented,
    InvalidArgument,
    InvalidRequest,
)
from sos.s3.protocol.body_plan import BodyPlan, has_body, plan_document
from sos.s3.protocol.conditional import parse_strict_condition
from sos.s3.protocol.copy_source import RENAME_SOURCE_HEADER, parse_rename_source
from sos.s3.protocol.encryption import KMS_HEADERS, parse_bucket_key, parse_encryption
from sos.s3.routing.declaration import Declaration, KeyLevel, KeyScope, Request, Resource, declare
from sos.s3.routing.operations.common import BucketOperation, ObjectOperation, streaming_refused
from sos.service.encryption.key_requests import EncryptionRequest

_DOCUMENT_BYTES_MAX: Final = MIB
_TOKEN_HEADER: Final = "x-amz-client-token"  # noqa: S105 - the name of a header
_CLIENT_TOKEN: Final = re.compile(r"[!-~]{1,64}")
_TESTS: Final = ("if-match", "if-none-match", "if-modified-since", "if-unmodified-since")
# These headers would have no effect here, but could satisfy a condition of a bucket policy.
_OBJECT_HEADERS: Final = (
    *("x-amz-copy-source", "x-amz-meta-", "x-amz-metadata-directive"),
    *("x-amz-storage-class", "x-amz-tagging-directive"),
)


class Transaction(BucketOperation, frozen=True, kw_only=True):
    """A transaction. Each operation in its body is authorized like the single operation.

    ``acl`` applies to every new object, and ``encryption`` to every put.
    """

    body: BodyPlan
    acl: str = ""
    encryption: EncryptionRequest | None = None
    has_bucket_key: bool | None = None


def _parse_transaction(request: Request) -> Transaction:
    headers = request.headers
    if request.payload.is_chunked:
        raise streaming_refused()
    _refuse_object_headers(headers)
    if _TOKEN_HEADER in headers:
        raise InvalidRequest(message='Send the token of a transaction in its field "token".')
    return Transaction(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        body=plan_document(headers, request.payload, request.settings, _DOCUMENT_BYTES_MAX),
        acl=parse_acl(headers),
        encryption=parse_encryption(headers, is_secure=request.is_secure),
        has_bucket_key=parse_bucket_key(headers),
    )


def _refuse_object_headers(headers: Mapping[str, str]) -> None:
    for name in headers:
        if name.startswith(_OBJECT_HEADERS):
            raise FeatureNotImplemented(name)


declare(
    Declaration(
        operation=Transaction,
        method="POST",
        resource=Resource.BUCKET,
        selector="sos-transaction",
        headers=KMS_HEADERS,
        parse=_parse_transaction,
        actions=(),
        key_level=KeyLevel.WRITE,
        key_scope=KeyScope.EACH_KEY,
        audit=("acl",),
    )
)


class RenameObject(ObjectOperation, frozen=True, kw_only=True):
    """A move of ``source`` to ``key``. It is authorized like a copy and a delete.

    ``source`` is one of the header's ``readings``, of which the first is the literal one.
    ``conditions`` test the destination, and each comes with the name of its header.
    """

    source: str
    readings: tuple[str, ...]
    source_condition: CopySourceCondition
    conditions: tuple[tuple[str, CopySourceCondition], ...]
    token: str
    acl: str = ""


def _parse_rename(request: Request) -> RenameObject:
    headers = request.headers
    if request.payload.is_chunked or has_body(headers):
        raise InvalidRequest(message="A rename takes no body.")
    _refuse_object_headers(headers)
    if "versionId" in request.params:
        raise InvalidArgument(
            "versionId",
            request.params["versionId"],
            message="This operation does not accept a version-id.",
        )
    source, *alternatives = parse_rename_source(
        headers.get(RENAME_SOURCE_HEADER, ""), request.bucket
    )
    if source == request.key:
        raise InvalidRequest(message="The source and the destination are the same key.")
    token = headers.get(_TOKEN_HEADER)
    if token is not None and not _CLIENT_TOKEN.fullmatch(token):
        raise InvalidArgument(
            _TOKEN_HEADER, token, message="A client token has 1 to 64 visible ASCII characters."
        )
    return RenameObject(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        key=request.key,
        source=source,
        readings=(
            source,
            *(alternative for alternative in alternatives if alternative != request.key),
        ),
        source_condition=parse_strict_condition(headers, f"{RENAME_SOURCE_HEADER}-"),
        conditions=_split_by_header(parse_strict_condition(headers, "")),
        token=token or "",
        acl=parse_acl(headers),
    )


def _split_by_header(whole: CopySourceCondition) -> tuple[tuple[str, CopySourceCondition], ...]:
    """Return one condition for each header. An ETag overrides its date (RFC 9110, 13.2.2)."""
    parts = []
    if whole.if_match is not None:
        parts.append(("If-Match", CopySourceCondition(if_match=whole.if_match)))
    elif (since_s := whole.if_unmodified_since_s) is not None:
        parts.append(("If-Unmodified-Since", CopySourceCondition(if_unmodified_since_s=since_s)))
    if whole.if_none_match is not None:
        parts.append(("If-None-Match", CopySourceCondition(if_none_match=whole.if_none_match)))
    elif (since_s := whole.if_modified_since_s) is not None:
        parts.append(("If-Modified-Since", CopySourceCondition(if_modified_since_s=since_s)))
    return tuple(parts)


declare(
    Declaration(
        operation=RenameObject,
        method="PUT",
        resource=Resource.OBJECT,
        selector="renameObject",
        headers=frozenset(
            {RENAME_SOURCE_HEADER, *_TESTS, *(f"{RENAME_SOURCE_HEADER}-{test}" for test in _TESTS)}
        ),
        parse=_parse_rename,
        actions=(),
        key_level=KeyLevel.WRITE,
        key_scope=KeyScope.EACH_KEY,
        audit=("source", "acl"),
    )
)
