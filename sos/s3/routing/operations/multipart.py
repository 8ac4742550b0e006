"""Operations on one multipart upload. ListMultipartUploads is in ``listing``. Pure."""

import re
from collections.abc import Mapping
from typing import Final

from sos.base.limits import LIST_KEYS_MAX, PARTS_MAX, XML_BYTES_MAX
from sos.catalog.schema.fields import FULL_ALGORITHMS
from sos.catalog.schema.model import (
    SOURCE_ALWAYS,
    Checksum,
    ChecksumAlgorithm,
    CopySourceCondition,
    ObjectLock,
    StoredHeaders,
    UploadId,
    WriteCondition,
)
from sos.s3.access.buckets.acl import GRANT_HEADERS
from sos.s3.documents.listing import INT32_MAX
from sos.s3.documents.object_lock import LOCK_HEADERS, parse_lock_headers
from sos.s3.documents.tagging import TAGGING_HEADER, parse_tags
from sos.s3.errors import InvalidArgument, InvalidRequest, NoSuchUpload
from sos.s3.protocol.body_plan import BodyPlan, has_body, plan_document, plan_object
from sos.s3.protocol.checksums import (
    COMPOSITE,
    FULL_OBJECT,
    HEADER_PREFIX,
    TYPE_HEADER,
    parse_algorithm,
    parse_object_checksum,
)
from sos.s3.protocol.conditional import (
    READ_CONDITIONS,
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
    parse_source_key,
)
from sos.s3.protocol.metadata import REDIRECT_HEADER, parse_stored_headers
from sos.s3.routing.declaration import Declaration, KeyLevel, KeyScope, Request, Resource, declare
from sos.s3.routing.operations.common import ObjectOperation, check_readable, parse_new_object_acl
from sos.service.encryption.key_requests import CustomerKey, EncryptionRequest

_COMPOSITE_ALGORITHMS: Final = frozenset(ChecksumAlgorithm) - {ChecksumAlgorithm.CRC64NVME}
_UPLOAD_ID: Final = re.compile(r"[0-9a-f]{32}")
_SOURCE_RANGE: Final = re.compile(r"bytes=(\d{1,18})-(\d{1,18})", re.ASCII)
_DIGITS: Final = re.compile(r"\d{1,10}", re.ASCII)


# --- CreateMultipartUpload ------------------------------------------------------------------------
class CreateMultipartUpload(ObjectOperation, frozen=True, kw_only=True):
    """``algorithm`` is None if the request names no checksum algorithm."""

    headers: StoredHeaders
    algorithm: ChecksumAlgorithm | None
    composite: bool
    tags: tuple[tuple[str, str], ...] = ()
    acl: str = ""
    lock: ObjectLock | None = None
    encryption: EncryptionRequest | None = None
    has_bucket_key: bool | None = None


def _parse_create(request: Request) -> CreateMultipartUpload:
    headers = request.headers
    acl = parse_new_object_acl(headers)
    name = headers.get("x-amz-checksum-algorithm")
    algorithm = None if name is None else parse_algorithm(name)
    return CreateMultipartUpload(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        key=request.key,
        headers=parse_stored_headers(headers, minio_compat=request.settings.minio_compat),
        algorithm=algorithm,
        composite=_is_composite(algorithm, headers.get(TYPE_HEADER)),
        tags=parse_tags(headers),
        acl=acl,
        lock=parse_lock_headers(headers),
        encryption=parse_encryption(request.headers, is_secure=request.is_secure),
        has_bucket_key=parse_bucket_key(headers),
    )


def _is_composite(algorithm: ChecksumAlgorithm | None, kind: str | None) -> bool:
    """Return whether the checksum is composite. Raises: InvalidRequest for an invalid pair."""
    if kind is not None and kind.upper() not in (COMPOSITE, FULL_OBJECT):
        raise InvalidRequest(message=f"Value for {TYPE_HEADER} header is invalid.")
    if algorithm is None:
        if kind is not None:
            raise InvalidRequest(
                message="The x-amz-checksum-type header can only be used with the"
                " x-amz-checksum-algorithm header."
            )
        return False
    composite = kind.upper() == COMPOSITE if kind else algorithm in _COMPOSITE_ALGORITHMS
    if algorithm not in (_COMPOSITE_ALGORITHMS if composite else FULL_ALGORITHMS):
        raise InvalidRequest(
            message=f"The {COMPOSITE if composite else FULL_OBJECT} checksum type cannot be used"
            " with the"
            f" {algorithm.name.lower()} checksum algorithm."
        )
    return composite


declare(
    Declaration(
        operation=CreateMultipartUpload,
        method="POST",
        resource=Resource.OBJECT,
        selector="uploads",
        headers=GRANT_HEADERS
        | LOCK_HEADERS
        | ENCRYPTION_HEADERS
        | {TAGGING_HEADER, REDIRECT_HEADER},
        parse=_parse_create,
        actions=("s3:putobject",),
        key_level=KeyLevel.WRITE,
        key_scope=KeyScope.OBJECT,
        audit=("acl", "lock"),
    )
)


# --- UploadPart and UploadPartCopy ----------------------------------------------------------------
class UploadOperation(ObjectOperation, frozen=True, kw_only=True):
    """An operation on an upload that already exists. ``encryption`` must match the upload's."""

    upload: UploadId
    encryption: EncryptionRequest | None = None


def _parse_upload_id(params: Mapping[str, str]) -> UploadId:
    """Return ``uploadId``. Raises: NoSuchUpload if SOS cannot have issued it."""
    text = params.get("uploadId", "")
    if not _UPLOAD_ID.fullmatch(text):
        raise NoSuchUpload(text)
    return UploadId(bytes.fromhex(text))


def _parse_part_number(params: Mapping[str, str]) -> int:
    """Return ``partNumber``. Raises: InvalidArgument."""
    text = params.get("partNumber", "")
    number = int(text) if _DIGITS.fullmatch(text) else 0
    if not 1 <= number <= PARTS_MAX:
        raise InvalidArgument(
            "partNumber",
            text,
            message="Part number must be an integer between 1 and 10000, inclusive",
        )
    return number


class UploadPart(UploadOperation, frozen=True, kw_only=True):
    number: int
    body: BodyPlan


def _parse_upload_part(request: Request) -> UploadPart:
    body = plan_object(request.headers, request.payload, request.settings)
    return UploadPart(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        key=request.key,
        upload=_parse_upload_id(request.params),
        number=_parse_part_number(request.params),
        body=body,
        encryption=parse_encryption(request.headers, is_secure=request.is_secure),
    )


declare(
    Declaration(
        operation=UploadPart,
        method="PUT",
        resource=Resource.OBJECT,
        selector="uploadId",
        parameters=("partNumber",),
        headers=ENCRYPTION_HEADERS,
        parse=_parse_upload_part,
        actions=("s3:putobject",),
        key_level=KeyLevel.WRITE,
        key_scope=KeyScope.OBJECT,
        streams=True,
        audit=("upload", "number"),
    )
)


class UploadPartCopy(UploadOperation, frozen=True, kw_only=True):
    """``span`` is the byte range ``[start, stop)`` of the source, or None for all of it."""

    number: int
    source: CopySource
    span: tuple[int, int] | None
    source_condition: CopySourceCondition
    source_condition_names: tuple[str, ...]
    expected_source_owner: str | None
    source_customer_key: CustomerKey | None = None


def _parse_upload_part_copy(request: Request) -> UploadPartCopy:
    headers = request.headers
    source = parse_copy_source(headers["x-amz-copy-source"])
    check_readable(source.bucket, source.version_id)
    if request.payload.is_chunked or has_body(headers):
        raise InvalidRequest(message="A copy takes no body.")
    names = source_condition_names(headers)
    return UploadPartCopy(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        key=request.key,
        upload=_parse_upload_id(request.params),
        number=_parse_part_number(request.params),
        source=source,
        span=_parse_source_range(headers),
        source_condition=parse_source_condition(headers) if names else SOURCE_ALWAYS,
        source_condition_names=names,
        expected_source_owner=headers.get("x-amz-source-expected-bucket-owner"),
        encryption=parse_encryption(request.headers, is_secure=request.is_secure),
        source_customer_key=parse_source_key(headers, is_secure=request.is_secure),
    )


def _parse_source_range(headers: Mapping[str, str]) -> tuple[int, int] | None:
    """Return ``x-amz-copy-source-range`` as ``[start, stop)``. The header needs both offsets."""
    text = headers.get("x-amz-copy-source-range")
    if text is None:
        return None
    found = _SOURCE_RANGE.fullmatch(text)
    if found is None or int(found[1]) > int(found[2]):
        raise InvalidArgument(
            "x-amz-copy-source-range",
            text,
            message="The x-amz-copy-source-range value must be of the form bytes=first-last where"
            " first and last"
            " are the zero-based offsets of the first and last bytes to copy",
        )
    return int(found[1]), int(found[2]) + 1


declare(
    Declaration(
        operation=UploadPartCopy,
        method="PUT",
        resource=Resource.OBJECT,
        selector="uploadId",
        is_copy=True,
        label="UploadPart",
        parameters=("partNumber",),
        headers=ENCRYPTION_HEADERS | SOURCE_KEY_HEADERS,
        parse=_parse_upload_part_copy,
        actions=("s3:putobject",),
        key_level=KeyLevel.WRITE,
        key_scope=KeyScope.OBJECT,
        audit=("upload", "number", "source"),
    )
)


# --- ListParts ------------------------------------------------------------------------------------
class ListParts(UploadOperation, frozen=True, kw_only=True):
    """Lists the parts whose numbers are above ``after``."""

    after: int
    max_parts: int


def _parse_list_parts(request: Request) -> ListParts:
    params = request.params
    return ListParts(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        key=request.key,
        upload=_parse_upload_id(request.params),
        encryption=parse_encryption(request.headers, is_secure=request.is_secure),
        after=_parse_number(params, "part-number-marker", 0),
        max_parts=min(_parse_number(params, "max-parts", LIST_KEYS_MAX), LIST_KEYS_MAX),
    )


def _parse_number(params: Mapping[str, str], name: str, default: int) -> int:
    text = params.get(name)
    if text is None:
        return default
    number = int(text) if _DIGITS.fullmatch(text) else INT32_MAX + 1
    if number > INT32_MAX:
        raise InvalidArgument(
            name, text, message=f"Argument {name} must be an integer between 0 and 2147483647"
        )
    return number


declare(
    Declaration(
        operation=ListParts,
        method="GET",
        resource=Resource.OBJECT,
        selector="uploadId",
        parameters=("part-number-marker", "max-parts"),
        headers=ENCRYPTION_HEADERS,
        parse=_parse_list_parts,
        actions=("s3:listmultipartuploadparts",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.OBJECT,
    )
)


# --- CompleteMultipartUpload and AbortMultipartUpload ---------------------------------------------
class CompleteMultipartUpload(UploadOperation, frozen=True, kw_only=True):
    """``checksum``, ``composite`` and ``size_bytes`` are what the client expects of the object.

    Each is None if the client does not send it.
    """

    body: BodyPlan
    condition: WriteCondition
    checksum: Checksum | None
    composite: bool | None
    size_bytes: int | None
    host: str


def _parse_complete(request: Request) -> CompleteMultipartUpload:
    headers = request.headers
    settings = request.settings
    # A checksum header describes the assembled object here, not the request body.
    body_headers = {
        name: text
        for name, text in headers.items()
        if not name.startswith(HEADER_PREFIX) and name != "x-amz-sdk-checksum-algorithm"
    }
    kind = headers.get(TYPE_HEADER)
    if kind is not None and kind.upper() not in (COMPOSITE, FULL_OBJECT):
        raise InvalidRequest(message=f"Value for {TYPE_HEADER} header is invalid.")
    return CompleteMultipartUpload(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        key=request.key,
        upload=_parse_upload_id(request.params),
        body=plan_document(body_headers, request.payload, settings, XML_BYTES_MAX),
        condition=parse_write_condition(headers, is_delete=False, superset=settings.superset),
        checksum=_parse_checksum(headers),
        composite=None if kind is None else kind.upper() == COMPOSITE,
        size_bytes=_parse_size(headers),
        host=headers.get("host", ""),
        encryption=parse_encryption(request.headers, is_secure=request.is_secure),
    )


def _parse_checksum(headers: Mapping[str, str]) -> Checksum | None:
    found = [
        parse_object_checksum(name, value)
        for name, value in headers.items()
        if name.startswith(HEADER_PREFIX)
    ]
    known = [checksum for checksum in found if checksum is not None]
    if len(known) > 1:
        raise InvalidRequest(
            message="Expecting a single x-amz-checksum- header. Multiple checksum Types are not"
            " allowed."
        )
    return known[0] if known else None


def _parse_size(headers: Mapping[str, str]) -> int | None:
    text = headers.get("x-amz-mp-object-size")
    if text is None:
        return None
    if not text.isascii() or not text.isdigit() or len(text) > 18:
        raise InvalidRequest(message="Value for x-amz-mp-object-size header is invalid.")
    return int(text)


declare(
    Declaration(
        operation=CompleteMultipartUpload,
        method="POST",
        resource=Resource.OBJECT,
        selector="uploadId",
        headers=READ_CONDITIONS | ENCRYPTION_HEADERS,
        parse=_parse_complete,
        actions=("s3:putobject",),
        key_level=KeyLevel.WRITE,
        key_scope=KeyScope.OBJECT,
        audit=("upload",),
    )
)


class AbortMultipartUpload(UploadOperation, frozen=True, kw_only=True):
    pass


def _parse_abort(request: Request) -> AbortMultipartUpload:
    return AbortMultipartUpload(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        key=request.key,
        upload=_parse_upload_id(request.params),
    )


declare(
    Declaration(
        operation=AbortMultipartUpload,
        method="DELETE",
        resource=Resource.OBJECT,
        selector="uploadId",
        parse=_parse_abort,
        actions=("s3:abortmultipartupload",),
        key_level=KeyLevel.WRITE,
        key_scope=KeyScope.OBJECT,
        audit=("upload",),
    )
)
