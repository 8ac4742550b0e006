"""From an authenticated request head to one operation. Pure.

Step 4 of s3.md 1.0: unsupported features, header syntax, 411, sizes. Nothing a client says is dropped silently: what
we do not do is refused by name (s3.md 1.4, 1.5).
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from sos.base.limits import XML_BYTES_MAX, XML_CONFIG_BYTES_MAX
from sos.s3.access.acl import GRANT_HEADERS, parse_acl
from sos.s3.access.bucket_settings import Ownership
from sos.s3.auth.sigv4 import Payload
from sos.s3.documents import multipart
from sos.s3.documents.listing import (
    parse_list_parameters,
    parse_max_buckets,
    parse_upload_marker,
    parse_version_marker,
)
from sos.s3.documents.object_lock import (
    BYPASS_HEADER,
    ENABLED_HEADER,
    LOCK_HEADERS,
    parse_bypass,
    parse_lock_headers,
)
from sos.s3.errors import (
    FeatureNotImplemented,
    InvalidArgument,
    InvalidBucketName,
    InvalidRequest,
    MissingSecurityHeader,
    NoSuchBucket,
)
from sos.s3.http.head import RequestHead, with_query_headers
from sos.s3.protocol.body_plan import has_body, plan_document
from sos.s3.protocol.conditional import READ_CONDITIONS
from sos.s3.protocol.copy_source import parse_copy_source
from sos.s3.routing.object_parsing import (
    OF_VERSIONS,
    check_stored,
    parse_delete,
    parse_of_version,
    parse_put,
    parse_put_lock,
    parse_read,
    parse_version_id,
)
from sos.s3.routing.operations import (
    BodyPlan,
    CreateBucket,
    DeleteBucket,
    DeleteBucketSetting,
    DeleteObjects,
    DeleteSubresource,
    GetBucketAcl,
    GetBucketLocation,
    GetBucketPolicyStatus,
    GetBucketSetting,
    GetBucketVersioning,
    GetSubresource,
    HeadBucket,
    ListBuckets,
    ListMultipartUploads,
    ListObjects,
    ListObjectsV2,
    ListObjectVersions,
    Operation,
    PutBucketAcl,
    PutBucketSetting,
    PutBucketVersioning,
    PutObjectAcl,
    PutSubresource,
)
from sos.s3.routing.target import SETTINGS, Kind, S3Settings, Target, is_bucket_name
from sos.s3.routing.unsupported_headers import (
    FORCE_CREATE,
    FORCE_DELETE,
    NO_CONDITIONS,
    refuse_headers,
)

_OWNERSHIPS: Final = frozenset(each.value for each in Ownership)


def parse_operation(
    target: Target, head: RequestHead, payload: Payload, settings: S3Settings, *, presigned: bool
) -> Operation:
    """The operation that ``target`` names, from an authenticated head.

    Raises: NotImplemented, InvalidArgument, InvalidRequest, MissingContentLength, EntityTooLarge, the errors of the
    parsers it calls; NoSuchBucket or InvalidBucketName last, for a name that cannot exist.
    """
    if presigned:
        head = with_query_headers(head)
    kind = target.kind
    if kind is Kind.UNSUPPORTED:
        raise FeatureNotImplemented(target.selector, f"{head.method} ?{target.selector}")
    if kind is Kind.GET_OBJECT or kind is Kind.HEAD_OBJECT:
        operation: Operation = parse_read(target, head)
    elif kind is Kind.PUT_OBJECT:
        operation = parse_put(target, head, payload, settings)
    elif kind is Kind.DELETE_OBJECT:
        operation = parse_delete(target, head, settings)
    else:
        operation = _parse_other(target, head, payload, settings)
    if payload.is_chunked and kind not in (Kind.PUT_OBJECT, Kind.UPLOAD_PART):
        raise InvalidRequest(
            message="A streaming payload is only for uploads of objects and parts."
        )
    if not is_bucket_name(target.bucket) and target.bucket:
        raise (InvalidBucketName if kind is Kind.CREATE_BUCKET else NoSuchBucket)(target.bucket)
    return operation


def _parse_other(
    target: Target, head: RequestHead, payload: Payload, settings: S3Settings
) -> Operation:
    if "x-amz-tagging" in head.headers and target.kind is not Kind.CREATE_MULTIPART_UPLOAD:
        raise FeatureNotImplemented("x-amz-tagging")
    if target.kind in _MULTIPART:
        return _parse_multipart(target, head, payload, settings)
    params, bucket = head.params, target.bucket
    owner = head.headers.get("x-amz-expected-bucket-owner")
    match target.kind:  # those with an ACL first
        case Kind.CREATE_BUCKET:
            return _parse_create_bucket(target, head, payload, settings)
        case Kind.PUT_BUCKET_ACL:
            acl, plan = _parse_put_acl(head, payload, settings)
            return PutBucketAcl(bucket=bucket, expected_owner=owner, acl=acl, body=plan)
        case Kind.PUT_OBJECT_ACL:
            acl, plan = _parse_put_acl(head, payload, settings)
            return PutObjectAcl(
                bucket=bucket,
                expected_owner=owner,
                key=target.key,
                version_id=parse_version_id(params),
                acl=acl,
                body=plan,
            )
        case Kind.PUT_OBJECT_LOCK:
            return parse_put_lock(target, head, payload, settings)
        case Kind.DELETE_OBJECTS:
            return _parse_delete_objects(target, head, payload, settings)
        case Kind.DELETE_BUCKET:
            refuse_headers(head.headers, FORCE_DELETE)
            return DeleteBucket(bucket=bucket, expected_owner=owner)
        case _:
            refuse_headers(head.headers, NO_CONDITIONS)
    match target.kind:
        case Kind.LIST_BUCKETS:
            return _parse_list_buckets(params)
        case Kind.GET_BUCKET_ACL:
            return GetBucketAcl(bucket=bucket, expected_owner=owner)
        case Kind.GET_BUCKET_POLICY_STATUS:
            return GetBucketPolicyStatus(bucket=bucket, expected_owner=owner)
        case Kind.HEAD_BUCKET:
            return HeadBucket(bucket=bucket, expected_owner=owner)
        case Kind.GET_BUCKET_LOCATION:
            return GetBucketLocation(bucket=bucket, expected_owner=owner)
        case Kind.GET_BUCKET_SETTING:
            return GetBucketSetting(
                bucket=bucket, expected_owner=owner, setting=SETTINGS[target.selector]
            )
        case Kind.DELETE_BUCKET_SETTING:
            return DeleteBucketSetting(
                bucket=bucket, expected_owner=owner, setting=SETTINGS[target.selector]
            )
        case Kind.PUT_BUCKET_SETTING:
            plan = plan_document(head.headers, payload, settings, XML_CONFIG_BYTES_MAX)
            return PutBucketSetting(
                bucket=bucket, expected_owner=owner, setting=SETTINGS[target.selector], body=plan
            )
        case kind if kind in OF_VERSIONS:
            return parse_of_version(target, head, payload, settings)
        case Kind.GET_BUCKET_VERSIONING:
            return GetBucketVersioning(bucket=bucket, expected_owner=owner)
        case Kind.PUT_BUCKET_VERSIONING:
            plan = plan_document(head.headers, payload, settings, XML_CONFIG_BYTES_MAX)
            return PutBucketVersioning(bucket=bucket, expected_owner=owner, body=plan)
        case Kind.GET_SUBRESOURCE:
            return GetSubresource(
                bucket=bucket,
                expected_owner=owner,
                selector=target.selector,
                configuration_id=params.get("id"),
            )
        case Kind.PUT_SUBRESOURCE:
            plan = plan_document(head.headers, payload, settings, XML_CONFIG_BYTES_MAX)
            return PutSubresource(
                bucket=bucket, expected_owner=owner, selector=target.selector, body=plan
            )
        case Kind.DELETE_SUBRESOURCE:
            return DeleteSubresource(bucket=bucket, expected_owner=owner, selector=target.selector)
        case _:
            return _parse_list(target, params, owner)


def _parse_put_acl(
    head: RequestHead, payload: Payload, settings: S3Settings
) -> tuple[str, BodyPlan | None]:
    """The ACL that headers name, or where its document is. Raises: MissingSecurityHeader, for neither."""
    refuse_headers(head.headers, GRANT_HEADERS)
    acl = parse_acl(head.headers)
    if not has_body(head.headers):
        if not acl:
            raise MissingSecurityHeader("x-amz-acl")
        return acl, None
    if acl:
        raise InvalidRequest(message="An ACL is given by headers or by a document, not by both.")
    return "", plan_document(head.headers, payload, settings, XML_CONFIG_BYTES_MAX)


# --- multipart uploads ------------------------------------------------------------------------------
_MULTIPART: Final = frozenset(
    {
        Kind.CREATE_MULTIPART_UPLOAD,
        Kind.UPLOAD_PART,
        Kind.LIST_PARTS,
        Kind.COMPLETE_MULTIPART_UPLOAD,
        Kind.ABORT_MULTIPART_UPLOAD,
    }
)


_LATER_OF_UPLOADS: Final = {
    Kind.COMPLETE_MULTIPART_UPLOAD: READ_CONDITIONS,
    Kind.CREATE_MULTIPART_UPLOAD: GRANT_HEADERS | LOCK_HEADERS,
}


def _parse_multipart(
    target: Target, head: RequestHead, payload: Payload, settings: S3Settings
) -> Operation:
    headers = head.headers
    refuse_headers(headers, _LATER_OF_UPLOADS.get(target.kind, NO_CONDITIONS))
    match target.kind:
        case Kind.UPLOAD_PART:
            if "x-amz-copy-source" not in headers:
                return multipart.parse_upload_part(target, head, payload, settings)
            source = parse_copy_source(headers["x-amz-copy-source"])
            if not is_bucket_name(source.bucket):
                raise NoSuchBucket(source.bucket)
            return multipart.parse_upload_part_copy(target, head, payload, source)
        case Kind.LIST_PARTS:
            return multipart.parse_list_parts(target, head)
        case Kind.COMPLETE_MULTIPART_UPLOAD:
            return multipart.parse_complete_upload(target, head, payload, settings)
        case Kind.ABORT_MULTIPART_UPLOAD:
            return multipart.parse_abort(target, head)
        case _:
            acl = check_stored(headers)
            return replace(
                multipart.parse_create(target, head), acl=acl, lock=parse_lock_headers(headers)
            )


# --- buckets ----------------------------------------------------------------------------------------
def _parse_list_buckets(params: Mapping[str, str]) -> ListBuckets:
    region = params.get("bucket-region")
    if region is not None and not re.fullmatch(r"[a-z0-9-]{1,64}", region):
        raise InvalidArgument("bucket-region", region, message="Invalid bucket region")
    named = ("prefix", "continuation-token", "bucket-region", "max-buckets")
    return ListBuckets(
        prefix=params.get("prefix", ""),
        continuation_token=params.get("continuation-token", ""),
        bucket_region=region,
        max_buckets=parse_max_buckets(params),
        shows_region=any(name in params for name in named),
    )


def _parse_create_bucket(
    target: Target, head: RequestHead, payload: Payload, settings: S3Settings
) -> CreateBucket:
    headers = head.headers
    refuse_headers(headers, GRANT_HEADERS | FORCE_CREATE)
    has_lock = headers.get(ENABLED_HEADER, "false").lower()
    if has_lock not in ("true", "false"):
        raise InvalidArgument(ENABLED_HEADER, has_lock)
    ownership = headers.get("x-amz-object-ownership", "")
    if ownership and ownership not in _OWNERSHIPS:
        raise InvalidArgument("x-amz-object-ownership", ownership)
    body = None
    if has_body(headers):
        body = plan_document(headers, payload, settings, XML_CONFIG_BYTES_MAX)
    return CreateBucket(
        bucket=target.bucket,
        body=body,
        acl=parse_acl(headers),
        ownership=ownership,
        has_lock=has_lock == "true",
    )


def _parse_list(target: Target, params: Mapping[str, str], owner: str | None) -> Operation:
    if target.kind is Kind.LIST_MULTIPART_UPLOADS:
        key_marker, upload_marker = parse_upload_marker(params)
        return ListMultipartUploads(
            bucket=target.bucket,
            expected_owner=owner,
            list=parse_list_parameters(params, size_name="max-uploads"),
            key_marker=key_marker,
            upload_marker=upload_marker,
        )
    parameters = parse_list_parameters(params)
    if target.kind is Kind.LIST_OBJECTS_V2:
        return ListObjectsV2(
            bucket=target.bucket,
            expected_owner=owner,
            list=parameters,
            continuation_token=params.get("continuation-token"),
            start_after=params.get("start-after"),
            fetch_owner=params.get("fetch-owner", "").lower() == "true",
        )
    if target.kind is Kind.LIST_OBJECTS:
        return ListObjects(
            bucket=target.bucket,
            expected_owner=owner,
            list=parameters,
            marker=params.get("marker", ""),
        )
    assert target.kind is Kind.LIST_OBJECT_VERSIONS, target.kind
    key_marker, version_id_marker = parse_version_marker(params)
    return ListObjectVersions(
        bucket=target.bucket,
        expected_owner=owner,
        list=parameters,
        key_marker=key_marker,
        version_id_marker=version_id_marker,
    )


def _parse_delete_objects(
    target: Target, head: RequestHead, payload: Payload, settings: S3Settings
) -> DeleteObjects:
    refuse_headers(head.headers, frozenset({BYPASS_HEADER}))
    if payload.is_chunked:
        raise InvalidRequest(
            message="A streaming payload is only for uploads of objects and parts."
        )
    body = plan_document(head.headers, payload, settings, XML_BYTES_MAX)
    if not body.digests.is_promised:
        raise InvalidRequest(
            message="Missing required header for this request: Content-MD5 OR x-amz-checksum-*"
        )
    return DeleteObjects(
        bucket=target.bucket,
        expected_owner=head.headers.get("x-amz-expected-bucket-owner"),
        body=body,
        bypasses=parse_bypass(head.headers),
    )
