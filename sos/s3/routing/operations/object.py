"""Operations that read, write, copy and delete objects. Pure."""

from collections.abc import Mapping
from copy import replace
from typing import Final, Self

from sos.base.limits import XML_BYTES_MAX
from sos.catalog.schema.model import (
    ALWAYS,
    SOURCE_ALWAYS,
    ChecksumAlgorithm,
    CopySourceCondition,
    ObjectLock,
    StoredHeaders,
    WriteCondition,
)
from sos.s3.access.buckets.acl import GRANT_HEADERS
from sos.s3.documents.attributes import parse_attributes, parse_parts_page
from sos.s3.documents.object_lock import (
    BYPASS_HEADER,
    LOCK_HEADERS,
    parse_bypass,
    parse_lock_headers,
)
from sos.s3.documents.tagging import TAGGING_HEADER, parse_tags
from sos.s3.errors import FeatureNotImplemented, InvalidArgument, InvalidRequest
from sos.s3.http.head import RequestHead, check_header_value
from sos.s3.protocol.body_plan import BodyPlan, has_body, plan_document, plan_object
from sos.s3.protocol.checksums import parse_algorithm
from sos.s3.protocol.conditional import (
    READ_CONDITIONS,
    ReadConditions,
    parse_read_conditions,
    parse_source_condition,
    parse_write_condition,
    source_condition_names,
)
from sos.s3.protocol.copy_source import CopySource, parse_copy_source
from sos.s3.protocol.encryption import (
    ENCRYPTION_HEADERS,
    SOURCE_KEY_HEADERS,
    parse_bucket_key,
    parse_encryption,
    parse_read_key,
    parse_source_key,
)
from sos.s3.protocol.metadata import (
    REDIRECT_HEADER,
    parse_redirect_location,
    parse_storage_class,
    parse_stored_headers,
)
from sos.s3.routing.declaration import Declaration, KeyLevel, KeyScope, Request, Resource, declare
from sos.s3.routing.operations.common import (
    BucketOperation,
    ObjectOperation,
    VersionOperation,
    check_readable,
    parse_new_object_acl,
    parse_version_id,
    streaming_refused,
)
from sos.s3.routing.unsupported_headers import refuse_auto_extract
from sos.service.encryption.key_requests import CustomerKey, EncryptionRequest

# Reads and deletes ignore x-amz-tagging. Every other operation without tags refuses it.
_COMMON_HEADERS: Final = READ_CONDITIONS | {TAGGING_HEADER}
_READ_HEADERS: Final = _COMMON_HEADERS | ENCRYPTION_HEADERS
_WRITE_HEADERS: Final = _READ_HEADERS | GRANT_HEADERS | LOCK_HEADERS | {REDIRECT_HEADER}
_OVERRIDES: Final = {
    "response-content-type": "Content-Type",
    "response-content-language": "Content-Language",
    "response-content-encoding": "Content-Encoding",
    "response-content-disposition": "Content-Disposition",
    "response-cache-control": "Cache-Control",
    "response-expires": "Expires",
}


# --- GetObject and HeadObject ---------------------------------------------------------------------
class ReadOperation(ObjectOperation, frozen=True, kw_only=True):
    """A GET or HEAD. ``overrides`` are the response headers to replace in a 200 or 206."""

    conditions: ReadConditions
    overrides: tuple[tuple[str, str], ...]
    shows_checksum: bool
    version_id: str | None
    customer_key: CustomerKey | None = None

    @classmethod
    def parse(cls, request: Request) -> Self:
        """Parse a GET or HEAD of an object. Raises: InvalidArgument, InvalidRequest."""
        headers = request.headers
        params = request.params
        overrides: tuple[tuple[str, str], ...] = ()
        version_id: str | None = None
        if params:
            overrides = _parse_overrides(params)
            version_id = parse_version_id(params)
        conditions = parse_read_conditions(headers, params)
        customer_key = None
        if request.has_options:
            customer_key = parse_read_key(headers, is_secure=request.is_secure)
        return cls(
            bucket=request.bucket,
            expected_owner=request.expected_owner,
            key=request.key,
            conditions=conditions,
            overrides=overrides,
            shows_checksum=headers.get("x-amz-checksum-mode", "").upper() == "ENABLED",
            version_id=version_id,
            customer_key=customer_key,
        )


def _parse_overrides(params: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    found = [(header, params[name]) for name, header in _OVERRIDES.items() if name in params]
    for header, text in found:
        check_header_value(f"response-{header.lower()}", text)
    return tuple(found)


class GetObject(ReadOperation, frozen=True, kw_only=True):
    pass


declare(
    Declaration(
        operation=GetObject,
        method="GET",
        resource=Resource.OBJECT,
        parameters=("versionId", "partNumber", *_OVERRIDES),
        headers=_READ_HEADERS,
        parse=GetObject.parse,
        actions=("s3:getobject",),
        version_actions=("s3:getobjectversion",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.OBJECT,
    )
)


class HeadObject(ReadOperation, frozen=True, kw_only=True):
    pass


declare(
    Declaration(
        operation=HeadObject,
        method="HEAD",
        resource=Resource.OBJECT,
        parameters=("versionId", "partNumber", *_OVERRIDES),
        headers=_READ_HEADERS,
        parse=HeadObject.parse,
        actions=("s3:getobject",),
        version_actions=("s3:getobjectversion",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.OBJECT,
    )
)


class GetObjectAttributes(VersionOperation, frozen=True, kw_only=True):
    """``wanted`` names the attributes. ``after`` and ``max_parts`` select a page of parts."""

    wanted: frozenset[str]
    after: int
    max_parts: int
    customer_key: CustomerKey | None = None


def _parse_get_attributes(request: Request) -> GetObjectAttributes:
    after, max_parts = parse_parts_page(request.headers)
    return GetObjectAttributes(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        key=request.key,
        version_id=parse_version_id(request.params),
        wanted=parse_attributes(request.headers),
        after=after,
        max_parts=max_parts,
        customer_key=parse_read_key(request.headers, is_secure=request.is_secure),
    )


declare(
    Declaration(
        operation=GetObjectAttributes,
        method="GET",
        resource=Resource.OBJECT,
        selector="attributes",
        parameters=("versionId",),
        headers=ENCRYPTION_HEADERS,
        parse=_parse_get_attributes,
        actions=("s3:getobjectattributes", "s3:getobject"),
        version_actions=("s3:getobjectversionattributes", "s3:getobjectversion"),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.OBJECT,
    )
)


# --- PutObject, PostObject and CopyObject ---------------------------------------------------------
class PutObject(ObjectOperation, frozen=True, kw_only=True):
    headers: StoredHeaders
    condition: WriteCondition
    body: BodyPlan
    tags: tuple[tuple[str, str], ...] = ()
    acl: str = ""
    lock: ObjectLock | None = None
    encryption: EncryptionRequest | None = None
    has_bucket_key: bool | None = None


def _parse_put(request: Request) -> PutObject:
    headers = request.headers
    acl, condition = _parse_destination(request)
    if request.settings.minio_compat:
        refuse_auto_extract(headers)
    put = PutObject(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        key=request.key,
        headers=parse_stored_headers(headers, minio_compat=request.settings.minio_compat),
        condition=condition,
        body=plan_object(headers, request.payload, request.settings),
        acl=acl,
    )
    return _with_put_options(put, request) if request.has_options else put


def _with_put_options(put: PutObject, request: Request) -> PutObject:
    headers = request.headers
    lock = parse_lock_headers(headers)
    if lock is not None and not put.body.digests.has_digest:
        raise InvalidRequest(
            message="Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object"
            " requests with Object Lock parameters"
        )
    return replace(
        put,
        lock=lock,
        tags=parse_tags(headers),
        encryption=parse_encryption(headers, is_secure=request.is_secure),
        has_bucket_key=parse_bucket_key(headers),
    )


def _parse_destination(request: Request) -> tuple[str, WriteCondition]:
    """Return the ACL and the write condition of a PutObject or CopyObject."""
    headers = request.headers
    if request.params:
        _refuse_put_parameters(request.params)
    if not request.has_options:
        return "", ALWAYS
    acl = parse_new_object_acl(headers)
    return acl, parse_write_condition(headers, is_delete=False, superset=request.settings.superset)


def _refuse_put_parameters(params: Mapping[str, str]) -> None:
    if "partNumber" in params:  # with an uploadId, the request is an UploadPart
        raise InvalidArgument(
            "uploadId", "", message="This operation does not accept partNumber without uploadId"
        )
    if "versionId" in params:
        raise InvalidArgument(
            "versionId", params["versionId"], message="This operation does not accept a version-id."
        )


declare(
    Declaration(
        operation=PutObject,
        method="PUT",
        resource=Resource.OBJECT,
        headers=_WRITE_HEADERS,
        parse=_parse_put,
        actions=("s3:putobject",),
        key_level=KeyLevel.WRITE,
        key_scope=KeyScope.OBJECT,
        streams=True,
        audit=("acl", "lock"),
    )
)


class PostObject(ObjectOperation, frozen=True, kw_only=True):
    """A browser form upload.

    The form carries its credentials and arguments in the body. The application therefore passes it
    to ``handlers.post`` before authentication, and the declaration has no parser and no handler.
    """

    acl: str = ""
    tags: tuple[tuple[str, str], ...] = ()
    lock: ObjectLock | None = None


def _is_form(head: RequestHead) -> bool:
    return head.headers.get("content-type", "").lower().startswith("multipart/form-data")


declare(
    Declaration(
        operation=PostObject,
        method="POST",
        resource=Resource.BUCKET,
        when=_is_form,
        parse=None,
        actions=("s3:putobject",),
        key_level=KeyLevel.WRITE,
        key_scope=KeyScope.OBJECT,
        audit=("acl", "lock"),
    )
)


class CopyObject(ObjectOperation, frozen=True, kw_only=True):
    """A copy of an object.

    If ``headers`` or ``tags`` is None, the copy keeps those of the source. ``algorithm`` asks for
    a new checksum. A copy onto itself is valid only if ``changes_something`` is true, or
    if it gets a new encryption.
    """

    source: CopySource
    source_condition: CopySourceCondition
    source_condition_names: tuple[str, ...]
    expected_source_owner: str | None
    condition: WriteCondition
    headers: StoredHeaders | None
    algorithm: ChecksumAlgorithm | None
    changes_something: bool
    storage_class: str  # from the request, never from the source
    redirect_location: str | None = None  # likewise
    tags: tuple[tuple[str, str], ...] | None = None
    acl: str = ""
    lock: ObjectLock | None = None
    encryption: EncryptionRequest | None = None
    has_bucket_key: bool | None = None
    source_customer_key: CustomerKey | None = None


def _parse_copy(request: Request) -> CopyObject:
    headers = request.headers
    acl, condition = _parse_destination(request)
    if request.payload.is_chunked or has_body(headers):
        raise InvalidRequest(message="A copy takes no body.")
    if "x-amz-copy-source-range" in headers:
        raise FeatureNotImplemented("x-amz-copy-source-range")
    source = parse_copy_source(headers["x-amz-copy-source"])
    replaces = _parse_directive(headers, "x-amz-metadata-directive")
    replaces_tags = _parse_directive(headers, "x-amz-tagging-directive")
    algorithm = headers.get("x-amz-checksum-algorithm")
    names = source_condition_names(headers)
    check_readable(source.bucket, source.version_id)
    minio_compat = request.settings.minio_compat
    return CopyObject(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        key=request.key,
        source=source,
        source_condition=parse_source_condition(headers) if names else SOURCE_ALWAYS,
        source_condition_names=names,
        expected_source_owner=headers.get("x-amz-source-expected-bucket-owner"),
        condition=condition,
        headers=parse_stored_headers(headers, minio_compat=minio_compat) if replaces else None,
        algorithm=parse_algorithm(algorithm) if algorithm is not None else None,
        tags=parse_tags(headers) if replaces_tags else None,
        acl=acl,
        lock=parse_lock_headers(headers),
        storage_class=parse_storage_class(headers),
        redirect_location=parse_redirect_location(headers),
        encryption=parse_encryption(headers, is_secure=request.is_secure),
        has_bucket_key=parse_bucket_key(headers),
        source_customer_key=parse_source_key(headers, is_secure=request.is_secure),
        changes_something=(
            replaces
            or replaces_tags
            or algorithm is not None
            or source.version_id is not None
            or condition.if_match is not None
            or "x-amz-storage-class" in headers
            or REDIRECT_HEADER in headers
            or not SOURCE_KEY_HEADERS.isdisjoint(headers)
        ),
    )


def _parse_directive(headers: Mapping[str, str], name: str) -> bool:
    """Return whether the directive is REPLACE. Raises: InvalidArgument."""
    text = headers.get(name, "COPY")
    if text not in ("COPY", "REPLACE"):
        raise InvalidArgument(name, text, message="Unknown metadata directive.")
    return text == "REPLACE"


declare(
    Declaration(
        operation=CopyObject,
        method="PUT",
        resource=Resource.OBJECT,
        is_copy=True,
        label="PutObject",
        headers=_WRITE_HEADERS | SOURCE_KEY_HEADERS,
        parse=_parse_copy,
        actions=("s3:putobject",),
        key_level=KeyLevel.WRITE,
        key_scope=KeyScope.OBJECT,
        audit=("source", "acl", "lock"),
    )
)


# --- DeleteObject and DeleteObjects ---------------------------------------------------------------
class DeleteObject(ObjectOperation, frozen=True, kw_only=True):
    """``bypasses`` asks to bypass a retention in governance mode."""

    condition: WriteCondition
    version_id: str | None
    bypasses: bool = False


def _parse_if_deleted(request: Request) -> bool:
    """Return whether a delete applies only to keys that have no current object."""
    name = "x-sos-if-deleted"
    if (text := request.headers.get(name)) not in (None, "true"):
        raise InvalidArgument(name, message=f"{name} must be true, or absent.")
    return text is not None


def _parse_delete(request: Request) -> DeleteObject:
    condition = ALWAYS
    bypasses = False
    if request.has_options:
        superset = request.settings.superset
        condition = parse_write_condition(request.headers, is_delete=True, superset=superset)
        if _parse_if_deleted(request):
            condition = replace(condition, if_none_match_any=True)
        bypasses = parse_bypass(request.headers)
    return DeleteObject(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        key=request.key,
        condition=condition,
        version_id=parse_version_id(request.params),
        bypasses=bypasses,
    )


declare(
    Declaration(
        operation=DeleteObject,
        method="DELETE",
        resource=Resource.OBJECT,
        parameters=("versionId",),
        headers=_COMMON_HEADERS | {BYPASS_HEADER},
        parse=_parse_delete,
        actions=("s3:deleteobject",),
        version_actions=("s3:deleteobjectversion",),
        key_level=KeyLevel.WRITE,
        key_scope=KeyScope.OBJECT,
        audit=("version_id", "bypasses"),
    )
)


class DeleteObjects(BucketOperation, frozen=True, kw_only=True):
    """A batch delete. Each key in the body is authorized like a DeleteObject."""

    body: BodyPlan
    bypasses: bool = False
    if_deleted: bool = False


def _parse_delete_objects(request: Request) -> DeleteObjects:
    if request.payload.is_chunked:
        raise streaming_refused()
    body = plan_document(request.headers, request.payload, request.settings, XML_BYTES_MAX)
    if not body.digests.has_digest:
        raise InvalidRequest(
            message="Missing required header for this request: Content-MD5 OR x-amz-checksum-*"
        )
    return DeleteObjects(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        body=body,
        bypasses=parse_bypass(request.headers),
        if_deleted=_parse_if_deleted(request),
    )


declare(
    Declaration(
        operation=DeleteObjects,
        method="POST",
        resource=Resource.BUCKET,
        selector="delete",
        headers=frozenset({BYPASS_HEADER}),
        parse=_parse_delete_objects,
        actions=(),
        key_level=KeyLevel.WRITE,
        key_scope=KeyScope.EACH_KEY,
        audit=("bypasses",),
    )
)
