"""Turns a routed and authenticated request into an operation. Pure.

This module makes the checks that all operations share, and calls the declared parser. See "From the
socket to the handler" in docs/internals/architecture.md.

SOS refuses an unsupported condition, lock, ACL or encryption header with a 501 that names it. Other
unknown headers are ignored. For a configuration that SOS lacks, GET reports that it is unset and
DELETE succeeds. PUT succeeds only if it states the default.
"""

from copy import replace
from typing import Any, Final

from sos.base.names.bucket_names import is_bucket_name
from sos.base.names.snapshot_names import alias_of, is_alias
from sos.s3.auth.sigv4 import Payload
from sos.s3.documents.tagging import TAGGING_HEADER
from sos.s3.errors import AccessDenied, FeatureNotImplemented
from sos.s3.http.head import RequestHead, with_query_headers
from sos.s3.protocol.encryption import (
    AES256,
    AWS_KMS,
    KEY_ID_HEADER,
    KMS_HEADERS,
    SSE_HEADER,
    check_key_id,
)
from sos.s3.routing import operations as ops
from sos.s3.routing.declaration import Declaration, Request, Resource
from sos.s3.routing.operations import DeleteObjects, Operation
from sos.s3.routing.operations.common import streaming_refused
from sos.s3.routing.registry import COPIES
from sos.s3.routing.target import Target
from sos.s3.routing.unsupported_headers import refuse_headers
from sos.s3.settings import S3Settings

# Clients send empty headers and query values for "not set".
# Only the names listed here are removed. An empty condition, digest, expected owner, copy source
# or upload id, and an empty version id of a write, stay in the request and are refused: without
# them the request would do more than its sender asked for.
_OPTIONAL_HEADERS: Final = frozenset(
    {
        *("range", "x-amz-acl", "x-amz-bucket-namespace", "x-amz-bucket-object-lock-enabled"),
        *("x-amz-bypass-governance-retention", "x-amz-checksum-algorithm", "x-amz-checksum-type"),
        *("x-amz-copy-source-range", "x-amz-metadata-directive", "x-amz-mfa"),
        *("x-amz-object-ownership", "x-amz-storage-class", "x-amz-tagging"),
        *("x-amz-tagging-directive", "x-amz-transition-default-minimum-object-size"),
        "x-amz-website-redirect-location",
    }
)
_OPTIONAL_HEADER_PREFIXES: Final = (
    "x-amz-copy-source-server-side-encryption",
    "x-amz-grant-",
    "x-amz-object-lock-",
    "x-amz-server-side-encryption",
)
# An empty continuation token is not here, because the listing echoes it.
_OPTIONAL_IN_READS: Final = frozenset(
    {
        *("bucket-region", "encoding-type", "max-buckets", "max-keys", "max-parts", "max-uploads"),
        *("part-number-marker", "partNumber", "version-id-marker", "versionId"),
        *("response-cache-control", "response-content-disposition", "response-content-encoding"),
        *("response-content-language", "response-content-type", "response-expires"),
    }
)
SNAPSHOT_READS: Final = (
    *(ops.GetObject, ops.HeadObject, ops.GetObjectTagging, ops.GetObjectAttributes),
    *(ops.ListObjects, ops.ListObjectsV2),
    *(ops.HeadBucket, ops.GetBucketLocation, ops.GetBucketVersioning),
)


def parse_operation(
    target: Target,
    head: RequestHead,
    payload: Payload,
    settings: S3Settings,
    *,
    presigned: bool,
    is_https: bool = False,
) -> Operation:
    """Parse the operation that ``target`` names.

    Raises: NotImplemented, then the errors of the operation's parser, and last NoSuchBucket or
    InvalidBucketName for a name that no bucket can have.
    """
    if presigned:
        head = with_query_headers(head)
    declaration = target.declaration
    bucket = target.bucket
    selector = target.selector
    if declaration is None:
        if target.resource is Resource.CONTROL and not selector:
            raise FeatureNotImplemented(
                message="Of S3 Control, SOS implements only the tags of arn:aws:s3:::BUCKET."
            )
        raise FeatureNotImplemented(selector, f"{head.method} ?{selector}")
    headers = head.headers
    # Routing cannot decide this, because a presigned URL may carry the header in its query.
    if "x-amz-copy-source" in headers:
        declaration = COPIES.get(declaration, declaration)
    if TAGGING_HEADER in headers and TAGGING_HEADER not in declaration.headers:
        raise FeatureNotImplemented(TAGGING_HEADER)
    accepted = declaration.headers
    if (
        settings.minio_compat
        and headers.get(SSE_HEADER) in (AES256, AWS_KMS)
        and _stores_nothing(declaration)
    ):
        accepted |= KMS_HEADERS  # Some clients add these to every request.
    if ops.TIGRIS_VERSION in headers and declaration.operation in SNAPSHOT_READS:
        accepted |= {ops.TIGRIS_VERSION}
        if not is_bucket_name(bucket):
            raise declaration.invalid_name_error(bucket)
        bucket = alias_of(bucket, ops.parse_snapshot_name("version", headers[ops.TIGRIS_VERSION]))
    has_options = refuse_headers(headers, accepted)
    owner = headers.get("x-amz-expected-bucket-owner")
    assert declaration.parse is not None, "the handler of a form parses it"
    operation: Operation = declaration.parse(
        Request(
            bucket,
            target.key,
            selector,
            headers,
            head.params,
            payload,
            settings,
            owner,
            has_options,
            is_https or settings.superset,
            head.query,
        )
    )
    if KEY_ID_HEADER in headers:
        check_key_id(headers[KEY_ID_HEADER], settings.kms_key)
    if not declaration.streams and payload.is_chunked:
        raise streaming_refused()
    if bucket and not is_bucket_name(bucket):
        _check_snapshot_read(declaration, operation, bucket)
    return operation


def _check_snapshot_read(declaration: Declaration[Any], operation: Operation, name: str) -> None:
    """Refuse a name that no bucket can have, unless the operation reads a snapshot under it."""
    if not is_alias(name) or declaration.operation is ops.CreateBucket:
        raise declaration.invalid_name_error(name)
    if declaration.method not in ("GET", "HEAD"):
        raise AccessDenied(message="Access Denied: a snapshot is read-only.")
    if declaration.operation not in SNAPSHOT_READS:
        raise FeatureNotImplemented(declaration.selector, f"{declaration.label} on a snapshot")
    ops.check_readable(name, getattr(operation, "version_id", None))


def _stores_nothing(declaration: Declaration[Any]) -> bool:
    return declaration.method in ("GET", "HEAD", "DELETE") or declaration.operation is DeleteObjects


def without_empty_values(head: RequestHead, settings: S3Settings) -> RequestHead:
    """Return ``head`` without its empty optional values.

    Call this after the signature is verified and before the request is parsed or authorized. A
    bucket policy that requires a header must not be satisfied by an empty one.
    """
    if not all(head.headers.values()):
        headers = {
            name: value
            for name, value in head.headers.items()
            if value or not _is_optional_header(name)
        }
        head = replace(head, headers=headers)
    if not head.query:
        return head
    query = [
        pair for pair in head.query if pair[1].strip() or not _is_optional(head, settings, *pair)
    ]
    if len(query) == len(head.query):
        return head
    params: dict[str, str] = {}
    for name, value in query:
        params.setdefault(name, value)
    return replace(head, query=tuple(query), params=params)


def _is_optional_header(name: str) -> bool:
    return name in _OPTIONAL_HEADERS or name.startswith(_OPTIONAL_HEADER_PREFIXES)


def _is_optional(head: RequestHead, settings: S3Settings, name: str, value: str) -> bool:
    """Whether a blank parameter means "not set". A presigned URL has headers in its query."""
    if name == "versionId" and settings.minio_compat:
        return not value
    if name in _OPTIONAL_IN_READS:
        return not value and head.method in ("GET", "HEAD")
    return _is_optional_header(name.lower())
