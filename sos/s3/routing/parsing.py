"""Turns a routed and authenticated request into an operation. Pure.

This module makes the checks that all operations share, and calls the declared parser. See "Order
of checks" and "Unsupported features" in docs/internals/s3-rules.md.
"""

from __future__ import annotations

from typing import Any

from sos.base.bucket_names import is_bucket_name
from sos.s3.auth.sigv4 import Payload
from sos.s3.documents.tagging import TAGGING_HEADER
from sos.s3.errors import FeatureNotImplemented
from sos.s3.http.head import RequestHead, with_query_headers
from sos.s3.protocol.encryption import AES256, SSE_HEADER
from sos.s3.routing.declaration import Declaration, Request
from sos.s3.routing.operations import DeleteObjects, Operation
from sos.s3.routing.operations.common import streaming_refused
from sos.s3.routing.registry import COPIES
from sos.s3.routing.target import Target
from sos.s3.routing.unsupported_headers import refuse_headers
from sos.s3.settings import S3Settings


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
    _, declaration, _, bucket, key, selector = target
    if declaration is None:
        raise FeatureNotImplemented(selector, f"{head.method} ?{selector}")
    headers = head.headers
    # Routing cannot decide this, because a presigned URL may carry the header in its query.
    if "x-amz-copy-source" in headers:
        declaration = COPIES.get(declaration, declaration)
    if TAGGING_HEADER in headers and TAGGING_HEADER not in declaration.headers:
        raise FeatureNotImplemented(TAGGING_HEADER)
    accepted = declaration.headers
    if settings.minio_compat and headers.get(SSE_HEADER) == AES256 and _stores_nothing(declaration):
        accepted |= {SSE_HEADER}  # Some clients add this header to every request.
    is_conditional = refuse_headers(headers, accepted)
    owner = headers.get("x-amz-expected-bucket-owner")
    assert declaration.parse is not None, "the handler of a form parses it"
    operation: Operation = declaration.parse(
        Request(
            bucket,
            key,
            selector,
            headers,
            head.params,
            payload,
            settings,
            owner,
            is_conditional,
            is_https or settings.superset,
            head.query,
        )
    )
    if payload.is_chunked and not declaration.streams:
        raise streaming_refused()
    if bucket and not is_bucket_name(bucket):
        raise declaration.invalid_name_error(bucket)
    return operation


def _stores_nothing(declaration: Declaration[Any]) -> bool:
    return declaration.method in ("GET", "HEAD", "DELETE") or declaration.operation is DeleteObjects
