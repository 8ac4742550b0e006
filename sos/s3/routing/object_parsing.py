"""Requests about objects and their sub-resources, from head to operation. Pure.

Source: s3.md 1.1, 1.3, 4.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from sos.base.limits import XML_CONFIG_BYTES_MAX
from sos.catalog.schema.model import ALWAYS, SOURCE_ALWAYS, WriteCondition
from sos.s3.access.acl import GRANT_HEADERS, parse_acl
from sos.s3.auth.sigv4 import Payload
from sos.s3.documents.attributes import parse_attributes, parse_parts_page
from sos.s3.documents.object_lock import (
    BYPASS_HEADER,
    LOCK_HEADERS,
    parse_bypass,
    parse_lock_headers,
)
from sos.s3.documents.tagging import parse_tags
from sos.s3.errors import (
    FeatureNotImplemented,
    InvalidArgument,
    InvalidRequest,
    NoSuchBucket,
)
from sos.s3.http.head import RequestHead, check_header_value
from sos.s3.protocol.body_plan import has_body, plan_document, plan_object
from sos.s3.protocol.checksums import parse_algorithm
from sos.s3.protocol.conditional import (
    READ_CONDITIONS,
    parse_read_conditions,
    parse_source_condition,
    parse_write_condition,
    source_condition_names,
)
from sos.s3.protocol.copy_source import parse_copy_source
from sos.s3.protocol.metadata import parse_storage_class, parse_stored_headers
from sos.s3.routing.operations import (
    CopyObject,
    DeleteObject,
    DeleteObjectTagging,
    GetObject,
    GetObjectAcl,
    GetObjectAttributes,
    GetObjectLock,
    GetObjectTagging,
    HeadObject,
    Operation,
    PutObject,
    PutObjectLock,
    PutObjectTagging,
)
from sos.s3.routing.target import Kind, S3Settings, Target, is_bucket_name
from sos.s3.routing.unsupported_headers import refuse_auto_extract, refuse_headers

_OF_WRITES: Final = READ_CONDITIONS | GRANT_HEADERS | LOCK_HEADERS
_OF_DELETES: Final = READ_CONDITIONS | {BYPASS_HEADER}
_OVERRIDES: Final = {
    "response-content-type": "Content-Type",
    "response-content-language": "Content-Language",
    "response-content-encoding": "Content-Encoding",
    "response-content-disposition": "Content-Disposition",
    "response-cache-control": "Cache-Control",
    "response-expires": "Expires",
}


def parse_read(target: Target, head: RequestHead) -> GetObject | HeadObject:
    """A GET or HEAD, with its conditions. Raises: NotImplemented, InvalidArgument, InvalidRequest."""
    headers, params = head.headers, head.params
    refuse_headers(headers, READ_CONDITIONS)
    overrides: tuple[tuple[str, str], ...] = ()
    version_id: str | None = None
    if params:
        overrides = _parse_overrides(params)
        version_id = parse_version_id(params)
    make = GetObject if target.kind is Kind.GET_OBJECT else HeadObject
    return make(
        bucket=target.bucket,
        expected_owner=headers.get("x-amz-expected-bucket-owner"),
        key=target.key,
        conditions=parse_read_conditions(headers, params),
        overrides=overrides,
        shows_checksum=headers.get("x-amz-checksum-mode", "").upper() == "ENABLED",
        version_id=version_id,
    )


def _parse_overrides(params: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    found = [(header, params[name]) for name, header in _OVERRIDES.items() if name in params]
    for header, value in found:
        check_header_value(f"response-{header.lower()}", value)
    return tuple(found)


def parse_version_id(params: Mapping[str, str]) -> str | None:
    """``versionId`` as it was sent; the handler knows which ids are ours. Raises: InvalidArgument, for an empty one."""
    version_id = params.get("versionId")
    if version_id == "":
        raise InvalidArgument("versionId", "", message="Version id cannot be the empty string")
    return version_id


def parse_delete(target: Target, head: RequestHead, settings: S3Settings) -> DeleteObject:
    """Raises: NotImplemented, InvalidArgument."""
    headers = head.headers
    refuse_headers(headers, _OF_DELETES)
    return DeleteObject(
        bucket=target.bucket,
        expected_owner=headers.get("x-amz-expected-bucket-owner"),
        key=target.key,
        condition=parse_write_condition(headers, is_delete=True, superset=settings.superset),
        version_id=parse_version_id(head.params),
        bypasses=parse_bypass(headers),
    )


def parse_put(
    target: Target, head: RequestHead, payload: Payload, settings: S3Settings
) -> PutObject | CopyObject:
    """A PUT, or the copy that a header makes of it. Raises: NotImplemented, InvalidArgument, InvalidRequest, ..."""
    headers, params = head.headers, head.params
    is_conditional = refuse_headers(headers, _OF_WRITES)
    if params:
        _refuse_put_parameters(params)
    acl = check_stored(headers)
    condition = ALWAYS
    if is_conditional:
        condition = parse_write_condition(headers, is_delete=False, superset=settings.superset)
    if "x-amz-copy-source" in headers:
        return _parse_copy(target, headers, payload, condition, acl)
    if settings.minio_compat:
        refuse_auto_extract(headers)
    stored = parse_stored_headers(headers)
    body = plan_object(headers, payload, settings)
    lock = parse_lock_headers(headers)
    if lock is not None and not body.digests.is_promised:
        raise InvalidRequest(
            message="Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock"
            " parameters"
        )
    return PutObject(
        bucket=target.bucket,
        expected_owner=headers.get("x-amz-expected-bucket-owner"),
        key=target.key,
        headers=stored,
        condition=condition,
        body=body,
        tags=parse_tags(headers),
        acl=acl,
        lock=lock,
    )


def check_stored(headers: Mapping[str, str]) -> str:
    """The canned ACL that an object is to be stored with; empty: none is named.

    Raises: NotImplemented, InvalidArgument, InvalidStorageClass, for what it cannot be stored with.
    """
    if "x-amz-storage-class" in headers:
        parse_storage_class(headers)
    return parse_acl(headers)


def _refuse_put_parameters(params: Mapping[str, str]) -> None:
    if "partNumber" in params:  # with an uploadId, it would not have come here
        raise InvalidArgument(
            "uploadId", "", message="This operation does not accept partNumber without uploadId"
        )
    if "versionId" in params:
        raise InvalidArgument(
            "versionId", params["versionId"], message="This operation does not accept a version-id."
        )


def _parse_copy(
    target: Target,
    headers: Mapping[str, str],
    payload: Payload,
    condition: WriteCondition,
    acl: str,
) -> CopyObject:
    if payload.is_chunked or has_body(headers):
        raise InvalidRequest(message="A copy takes no body.")
    if "x-amz-copy-source-range" in headers:
        raise FeatureNotImplemented("x-amz-copy-source-range")
    source = parse_copy_source(headers["x-amz-copy-source"])
    replaces = _parse_directive(headers, "x-amz-metadata-directive")
    replaces_tags = _parse_directive(headers, "x-amz-tagging-directive")
    algorithm = headers.get("x-amz-checksum-algorithm")
    names = source_condition_names(headers)
    if not is_bucket_name(source.bucket):
        raise NoSuchBucket(source.bucket)
    return CopyObject(
        bucket=target.bucket,
        expected_owner=headers.get("x-amz-expected-bucket-owner"),
        key=target.key,
        source=source,
        source_condition=parse_source_condition(headers) if names else SOURCE_ALWAYS,
        source_condition_names=names,
        expected_source_owner=headers.get("x-amz-source-expected-bucket-owner"),
        condition=condition,
        headers=parse_stored_headers(headers) if replaces else None,
        algorithm=parse_algorithm(algorithm) if algorithm is not None else None,
        tags=parse_tags(headers) if replaces_tags else None,
        acl=acl,
        lock=parse_lock_headers(headers),
        storage_class=parse_storage_class(headers),
        changes_something=(
            replaces
            or replaces_tags
            or algorithm is not None
            or source.version_id is not None
            or condition.if_match is not None
            or "x-amz-storage-class" in headers
        ),
    )


def _parse_directive(headers: Mapping[str, str], name: str) -> bool:
    """Whether a directive says REPLACE. Raises: InvalidArgument."""
    text = headers.get(name, "COPY")
    if text not in ("COPY", "REPLACE"):
        raise InvalidArgument(name, text, message="Unknown metadata directive.")
    return text == "REPLACE"


# --- sub-resources of objects -----------------------------------------------------------------------
OF_VERSIONS: Final = frozenset(
    {
        Kind.GET_OBJECT_TAGGING,
        Kind.PUT_OBJECT_TAGGING,
        Kind.DELETE_OBJECT_TAGGING,
        Kind.GET_OBJECT_ATTRIBUTES,
        Kind.GET_OBJECT_ACL,
        Kind.GET_OBJECT_LOCK,
    }
)


def parse_of_version(
    target: Target, head: RequestHead, payload: Payload, settings: S3Settings
) -> Operation:
    """An operation on tags, attributes, ACL or locks of one version, but for those that have their own."""
    bucket, key = target.bucket, target.key
    owner = head.headers.get("x-amz-expected-bucket-owner")
    version_id = parse_version_id(head.params)
    match target.kind:
        case Kind.GET_OBJECT_TAGGING:
            return GetObjectTagging(
                bucket=bucket, expected_owner=owner, key=key, version_id=version_id
            )
        case Kind.GET_OBJECT_ACL:
            return GetObjectAcl(bucket=bucket, expected_owner=owner, key=key, version_id=version_id)
        case Kind.GET_OBJECT_LOCK:
            return GetObjectLock(
                bucket=bucket,
                expected_owner=owner,
                key=key,
                version_id=version_id,
                selector=target.selector,
            )
        case Kind.DELETE_OBJECT_TAGGING:
            return DeleteObjectTagging(
                bucket=bucket, expected_owner=owner, key=key, version_id=version_id
            )
        case Kind.PUT_OBJECT_TAGGING:
            return PutObjectTagging(
                bucket=bucket,
                expected_owner=owner,
                key=key,
                version_id=version_id,
                body=plan_document(head.headers, payload, settings, XML_CONFIG_BYTES_MAX),
            )
        case _:
            after, max_parts = parse_parts_page(head.headers)
            return GetObjectAttributes(
                bucket=bucket,
                expected_owner=owner,
                key=key,
                version_id=version_id,
                wanted=parse_attributes(head.headers),
                after=after,
                max_parts=max_parts,
            )


def parse_put_lock(
    target: Target, head: RequestHead, payload: Payload, settings: S3Settings
) -> PutObjectLock:
    """PutObjectRetention or PutObjectLegalHold."""
    refuse_headers(head.headers, frozenset({BYPASS_HEADER}))
    return PutObjectLock(
        bucket=target.bucket,
        expected_owner=head.headers.get("x-amz-expected-bucket-owner"),
        key=target.key,
        version_id=parse_version_id(head.params),
        selector=target.selector,
        bypasses=parse_bypass(head.headers),
        body=plan_document(head.headers, payload, settings, XML_CONFIG_BYTES_MAX),
    )
