"""GetObject, HeadObject, and the reads of an object's tags, attributes and annotations."""

from typing import Final

from msgspec import Struct

from sos.base.errors import Corruption
from sos.base.timing.clock import Clock
from sos.catalog.schema.fields import NO_HEADERS
from sos.catalog.schema.model import STANDARD_CLASS, ObjectRecord, StoredHeaders
from sos.catalog.schema.results import Rejection
from sos.s3.access.authorize import RequestAuthorization
from sos.s3.cluster_info import ClusterInfo
from sos.s3.documents.attributes import render_attributes
from sos.s3.documents.lifecycle import expiration_headers
from sos.s3.documents.object_lock import lock_headers
from sos.s3.documents.subresources import render_no_annotations
from sos.s3.documents.tagging import render_tagging
from sos.s3.errors import MethodNotAllowed, NoSuchKey, S3Error
from sos.s3.exchange import Exchange, Response, xml_response
from sos.s3.handlers.common import DELETE_MARKER_HEADER, BucketChecker, handles, rejected
from sos.s3.protocol.checksums import (
    COMPOSITE,
    FULL_OBJECT,
    TYPE_HEADER,
    checksum_header,
    checksum_headers,
)
from sos.s3.protocol.conditional import Full, NotModified, evaluate_read
from sos.s3.protocol.encryption import encryption_headers
from sos.s3.protocol.metadata import (
    DEFAULT_CONTENT_TYPE,
    META_PREFIX,
    REDIRECT_HEADER,
    STORAGE_CLASS_HEADER,
    decoded_value,
    encoded_value,
)
from sos.s3.routing.operations import (
    GetObject,
    GetObjectAttributes,
    GetObjectTagging,
    HeadObject,
    ListObjectAnnotations,
    ReadOperation,
    VersionOperation,
)
from sos.service.encryption.key_requests import check_customer_key
from sos.service.objects.reader import ObjectReader
from sos.service.objects.requests import FoundObject, ObjectRef
from sos.shared.dates import format_http_date

# A key can be overwritten, and its blob deleted, between the read barrier and the first byte.
READ_ATTEMPTS_MAX: Final = 3


class ObjectReadHandlers:
    """The operations that read an object or its metadata."""

    def __init__(
        self,
        reader: ObjectReader,
        checker: BucketChecker,
        cluster: ClusterInfo,
        clock: Clock,
        *,
        minio_compat: bool,
    ) -> None:
        self._served_value = decoded_value if minio_compat else encoded_value
        self._reader = reader
        self._checker = checker
        self._cluster = cluster
        self._clock = clock

    @handles(GetObject)
    async def get_object(self, exchange: Exchange, operation: GetObject) -> Response:
        """GetObject (S3 API). Every byte is verified before it is sent."""
        lost_index = -1
        for _ in range(READ_ATTEMPTS_MAX):
            found = await self._find(exchange, operation, with_body=True, is_retry=lost_index >= 0)
            plan = self._plan(exchange, operation, found)
            if plan.status == 304 or found.data is not None:
                data = found.data or b""
                whole = plan.stop - plan.start == len(data)
                body = data if whole else data[plan.start : plan.stop]
                return Response(plan.status, plan.headers, body)
            try:
                stream = await self._reader.open(exchange.session, found, plan.start, plan.stop)
            except Corruption:
                # No replica is left. That is corruption only if the key still has this version.
                if found.record.commit_index == lost_index:
                    raise
                lost_index = found.record.commit_index
                continue
            return Response(
                status=plan.status,
                headers=plan.headers,
                stream=stream,
                content_length=plan.stop - plan.start,
            )
        raise Corruption("the object was replaced over and over while it was read")

    @handles(HeadObject)
    async def head_object(self, exchange: Exchange, operation: HeadObject) -> Response:
        """HeadObject (S3 API). The response is that of GetObject without the body."""
        found = await self._find(exchange, operation, with_body=False)
        plan = self._plan(exchange, operation, found)
        return Response(plan.status, plan.headers, b"", None, plan.stop - plan.start)

    def _plan(self, exchange: Exchange, operation: ReadOperation, found: FoundObject) -> ReadPlan:
        record = found.record
        access = exchange.authorization
        plan = plan_read(operation, found, record.etag, access, self._cluster, self._clock)
        if record.headers.user:
            plan.headers[:] = [
                (name, self._served_value(text) if name.startswith(META_PREFIX) else text)
                for name, text in plan.headers
            ]
        return plan

    async def _find(
        self,
        exchange: Exchange,
        operation: ReadOperation,
        *,
        with_body: bool,
        is_retry: bool = False,
    ) -> FoundObject:
        if (owner := operation.expected_owner) is not None:
            await self._checker.check_owner(exchange, operation.bucket, owner, operation.key)
        target = ObjectRef(
            exchange.access_key,
            operation.bucket,
            operation.key,
            self._cluster.parse_optional_version(operation.version_id),
        )
        # The session authorizes the request in the same view that finds the object.
        found = await self._reader.find(
            exchange.session,
            target,
            with_body=with_body,
            part_number=operation.conditions.part_number,
            skips_other_keys=not is_retry,  # A retry needs the newest replica locations.
        )
        if isinstance(found, Rejection):
            raise rejected(found, exchange, operation.bucket, operation.key, operation.version_id)
        if found.record.is_marker:
            raise self._marker_error(exchange, operation, found.record)
        if found.record.encryption is None and operation.customer_key is None:
            return found
        if with_body:
            return self._reader.unlock(found, operation.customer_key)
        check_customer_key(found.record.encryption, operation.customer_key)
        return found

    # --- tags and attributes ------------------------------------------------------------------
    @handles(GetObjectTagging)
    async def get_tagging(self, exchange: Exchange, operation: GetObjectTagging) -> Response:
        """GetObjectTagging (S3 API). An object without tags has an empty tag set."""
        found = await self._find_version(exchange, operation)
        return xml_response(render_tagging(found.record.tags), self._version_headers(found))

    @handles(ListObjectAnnotations)
    async def list_annotations(
        self, exchange: Exchange, operation: ListObjectAnnotations
    ) -> Response:
        """ListObjectAnnotations (S3 API). No object has annotations."""
        found = await self._find_version(exchange, operation)
        headers = [("x-amz-object-version-id", text) for _, text in self._version_headers(found)]
        return xml_response(render_no_annotations(operation), headers)

    @handles(GetObjectAttributes)
    async def get_attributes(self, exchange: Exchange, operation: GetObjectAttributes) -> Response:
        """GetObjectAttributes (S3 API)."""
        found = await self._find_version(exchange, operation)
        record = found.record
        check_customer_key(record.encryption, operation.customer_key)
        parts = await self._reader.list_parts(
            exchange.session, found, after=operation.after, limit=operation.max_parts + 1
        )
        document = render_attributes(
            operation.wanted,
            record,
            parts,
            after=operation.after,
            max_parts=operation.max_parts,
        )
        modified = ("Last-Modified", format_http_date(record.modified_ms // 1000))
        return xml_response(document, [modified, *self._version_headers(found)])

    async def _find_version(self, exchange: Exchange, operation: VersionOperation) -> FoundObject:
        """Find the version without its body. Raises: as ``get_object``."""
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        version = self._cluster.parse_optional_version(operation.version_id)
        target = ObjectRef(exchange.access_key, operation.bucket, operation.key, version)
        found = await self._reader.find(exchange.session, target, with_body=False)
        if isinstance(found, Rejection):
            raise rejected(found, exchange, operation.bucket, operation.key, operation.version_id)
        if found.record.is_marker:
            raise self._marker_error(exchange, operation, found.record)
        return found

    def _version_headers(self, found: FoundObject) -> list[tuple[str, str]]:
        return [self._cluster.version_header(found.record.version)] if found.is_versioned else []

    def _marker_error(
        self, exchange: Exchange, operation: ReadOperation | VersionOperation, record: ObjectRecord
    ) -> S3Error:
        """A delete marker gives 404 as the current version, and 405 when its id is requested."""
        headers = (DELETE_MARKER_HEADER, self._cluster.version_header(record.version))
        if operation.version_id is None:
            return NoSuchKey(operation.key, headers=headers)
        modified = ("Last-Modified", format_http_date(record.modified_ms // 1000))
        return MethodNotAllowed(
            exchange.head.method,
            "DeleteMarker",
            headers=(*headers, modified, ("Allow", "DELETE")),
        )


def plan_read(
    operation: ReadOperation,
    found: FoundObject,
    etag: str,
    authorization: RequestAuthorization | None,
    cluster: ClusterInfo,
    clock: Clock,
) -> ReadPlan:
    """Compute the status, headers and byte range. Raises: PreconditionFailed, InvalidRange."""
    record = found.record
    span = found.span
    outcome = evaluate_read(
        operation.conditions,
        etag=etag,
        modified_ms=record.modified_ms,
        size_bytes=record.size_bytes,
        wall_ms=clock.wall_ms,
        part_count=record.part_count,
        span=None if span is None else (span.start, span.stop),
    )
    headers = [
        ("Last-Modified", format_http_date(record.modified_ms // 1000)),
        ("ETag", f'"{etag}"'),
    ]
    if found.is_versioned:
        headers.append(cluster.version_header(record.version))
    stored = record.headers
    if isinstance(outcome, NotModified):
        if stored.cache_control is not None:
            headers.append(("Cache-Control", stored.cache_control))
        if stored.expires is not None:
            headers.append(("Expires", stored.expires))
        return ReadPlan(304, headers, 0, 0)
    headers.append(("Accept-Ranges", "bytes"))
    if record.encryption is not None:
        headers += encryption_headers(
            record.encryption.mode,
            record.encryption.kms_label,
            operation.customer_key,
            cluster.kms_key_for(record.encryption.kms_label),
        )
    if found.expiry is not None:
        headers += expiration_headers(found.expiry)
    if (record.lock is not None or record.tags) and authorization is not None:
        headers += _restricted_headers(authorization, found)
    headers += _stored_headers(stored, operation.overrides)
    if isinstance(outcome, Full):
        status = 200
        start = 0
        stop = record.size_bytes
        shows_checksum = operation.shows_checksum
    else:
        status = 206
        start = outcome.start
        stop = outcome.stop
        shows_checksum = operation.shows_checksum and outcome.shows_checksum
        headers.append(("Content-Range", f"bytes {start}-{stop - 1}/{record.size_bytes}"))
    if operation.conditions.part_number is not None and record.part_count:
        headers.append(("x-amz-mp-parts-count", str(record.part_count)))
        if operation.shows_checksum and span is not None and span.checksum is not None:
            headers.append(checksum_header(span.checksum))
            headers.append((TYPE_HEADER, COMPOSITE if record.composite else FULL_OBJECT))
    elif shows_checksum:
        parts = record.part_count if record.composite else 0
        headers += checksum_headers(record.checksum, parts)
    return ReadPlan(status, headers, start, stop)


def _restricted_headers(
    authorization: RequestAuthorization, found: FoundObject
) -> list[tuple[str, str]]:
    """Return the lock and tag headers. Each needs its own permission (S3 API: GetObject)."""
    record = found.record
    headers = []
    if found.lock is not None:
        headers = lock_headers(authorization.disclosed_lock(found.lock, record))
    if record.tags and authorization.may_disclose_tags(record):
        headers.append(("x-amz-tagging-count", str(len(record.tags))))
    return headers


class ReadPlan(Struct, frozen=True):
    """The status and headers of a read, and the bytes ``[start, stop)`` to send."""

    status: int
    headers: list[tuple[str, str]]
    start: int
    stop: int


def _stored_headers(
    stored: StoredHeaders, overrides: tuple[tuple[str, str], ...]
) -> list[tuple[str, str]]:
    headers = [("Content-Type", stored.content_type or DEFAULT_CONTENT_TYPE)]
    if stored is not NO_HEADERS:
        if stored.cache_control is not None:
            headers.append(("Cache-Control", stored.cache_control))
        if stored.content_disposition is not None:
            headers.append(("Content-Disposition", stored.content_disposition))
        if stored.content_encoding is not None:
            headers.append(("Content-Encoding", stored.content_encoding))
        if stored.content_language is not None:
            headers.append(("Content-Language", stored.content_language))
        if stored.expires is not None:
            headers.append(("Expires", stored.expires))
        if stored.storage_class != STANDARD_CLASS:
            headers.append((STORAGE_CLASS_HEADER, stored.storage_class))
        if stored.redirect_location is not None:
            headers.append((REDIRECT_HEADER, stored.redirect_location))
        if stored.user:
            headers += [(META_PREFIX + name, text) for name, text in stored.user]
    if overrides:
        replaced = {name for name, _ in overrides}
        headers = [header for header in headers if header[0] not in replaced]
        headers += overrides
    return headers
