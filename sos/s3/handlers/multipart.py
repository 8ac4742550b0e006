"""The S3 operations on multipart uploads."""

from copy import replace
from functools import partial

from sos.base.limits import OBJECT_BYTES_MAX, PART_BYTES_MIN
from sos.catalog.rules.objects.multipart import part_refusal, whole_algorithm
from sos.catalog.schema.commands import ListedPart
from sos.catalog.schema.model import ALWAYS, EncryptionMode, Stored, UploadRecord
from sos.catalog.schema.results import (
    Done,
    PartFault,
    PartRefused,
    Rejection,
    Result,
    UploadCreated,
)
from sos.catalog.store.reading.views import View
from sos.s3.cluster_info import ClusterInfo
from sos.s3.documents.lifecycle import abort_headers, expiration_headers
from sos.s3.documents.multipart import (
    parse_complete,
    render_complete,
    render_copy_part,
    render_initiate,
    render_list_parts,
    render_list_uploads,
)
from sos.s3.error_map import Subject, s3_error_for
from sos.s3.errors import (
    EntityTooSmall,
    InvalidArgument,
    InvalidPart,
    InvalidPartOrder,
    InvalidRequest,
    S3Error,
)
from sos.s3.exchange import Exchange, Response, xml_response
from sos.s3.handlers.common import BucketChecker, change_headers, handles, invocation_if
from sos.s3.http.upload_admission import UploadAdmission
from sos.s3.protocol.body import Upload, read_document
from sos.s3.protocol.checksums import COMPOSITE, FULL_OBJECT, TYPE_HEADER, checksum_header
from sos.s3.protocol.display_names import with_display_names
from sos.s3.protocol.encryption import (
    check_upload_encryption,
    customer_key_of,
    encryption_headers,
    mode_of,
)
from sos.s3.routing.addressing import object_url
from sos.s3.routing.operations import (
    AbortMultipartUpload,
    CompleteMultipartUpload,
    CreateMultipartUpload,
    ListMultipartUploads,
    ListParts,
    UploadOperation,
    UploadPart,
    UploadPartCopy,
)
from sos.s3.settings import S3Settings
from sos.service.encryption.defaults import EncryptionDefaults
from sos.service.encryption.key_requests import kms_label_of
from sos.service.objects.multipart import UploadService
from sos.service.objects.requests import (
    CompleteRequest,
    CreateUploadRequest,
    FoundObject,
    ObjectRef,
    PartCopyRequest,
)


class MultipartHandlers:
    """Creates, fills, completes, aborts and lists multipart uploads."""

    def __init__(
        self,
        uploads: UploadService,
        defaults: EncryptionDefaults,
        checker: BucketChecker,
        cluster: ClusterInfo,
        settings: S3Settings,
        admission: UploadAdmission,
    ) -> None:
        self._uploads = uploads
        self._defaults = defaults
        self._checker = checker
        self._cluster = cluster
        self._settings = settings
        self._admission = admission

    @handles(CreateMultipartUpload)
    async def create(self, exchange: Exchange, operation: CreateMultipartUpload) -> Response:
        """CreateMultipartUpload (S3 API)."""
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        target = ObjectRef(
            access_key=exchange.access_key, bucket=operation.bucket, key=operation.key
        )
        encryption = await self._defaults.for_write(
            exchange.session,
            operation.bucket,
            operation.encryption,
            has_bucket_key=operation.has_bucket_key,
        )
        result = await self._uploads.create(
            exchange.session,
            CreateUploadRequest(
                target=target,
                headers=operation.headers,
                algorithm=operation.algorithm,
                composite=operation.composite,
                tags=operation.tags,
                lock=operation.lock,
                encryption=encryption,
            ),
        )
        if not isinstance(result, UploadCreated):
            raise self._rejected(result, exchange, target)
        headers = abort_headers(result.expiry)
        headers += encryption_headers(
            mode_of(encryption),
            kms_label_of(encryption),
            encryption,
            self._cluster.kms_key_for(kms_label_of(encryption)),
        )
        if operation.algorithm is not None:
            kind = COMPOSITE if operation.composite else FULL_OBJECT
            headers += [
                ("x-amz-checksum-algorithm", operation.algorithm.name),
                (TYPE_HEADER, kind),
            ]
        return xml_response(render_initiate(target.bucket, target.key, result.upload), headers)

    @handles(UploadPart)
    async def upload_part(self, exchange: Exchange, operation: UploadPart) -> Response:
        """UploadPart (S3 API). The response has a checksum only if the client sent one."""
        target, upload = await self._find(exchange, operation)
        plan = operation.body
        digests = plan.digests
        sent = digests.algorithm if digests.has_checksum else None
        rejection = part_refusal(upload, sent)
        if rejection is not None:
            raise self._rejected(rejection, exchange, target, upload)
        wanted = whole_algorithm(upload)
        if sent is None:
            assert wanted is not None, "a COMPOSITE upload was refused without a checksum"
            digests = replace(digests, algorithm=wanted)
        elif wanted is not None and wanted is not sent:
            digests = replace(digests, also=wanted)
        body = Upload(exchange, replace(plan, digests=digests), self._admission)
        result = await self._uploads.put_part(
            exchange.session,
            target,
            upload,
            operation.number,
            body,
            is_checksum_sent=sent is not None,
            customer_key=customer_key_of(operation.encryption),
        )
        if not isinstance(result, Stored):
            raise self._rejected(result, exchange, target, upload)
        headers = [("ETag", f'"{result.etag}"')]
        headers += self._cluster.encryption_headers(result, operation.encryption)
        if sent is not None:
            headers.append(checksum_header(result.checksum))
        return Response(headers=headers)

    @handles(UploadPartCopy)
    async def upload_part_copy(self, exchange: Exchange, operation: UploadPartCopy) -> Response:
        """UploadPartCopy (S3 API)."""
        target, upload = await self._find(exchange, operation)
        source = operation.source
        await self._checker.check_owner(exchange, source.bucket, operation.expected_source_owner)
        result = await self._uploads.copy_part(
            exchange.session,
            PartCopyRequest(
                target=target,
                number=operation.number,
                source=ObjectRef(
                    access_key=exchange.access_key,
                    bucket=source.bucket,
                    key=source.key,
                    version=self._cluster.parse_source_version(source),
                ),
                span=operation.span,
                source_condition=operation.source_condition,
                customer_key=customer_key_of(operation.encryption),
                source_customer_key=operation.source_customer_key,
            ),
            upload,
        )
        if isinstance(result, FoundObject):
            raise _bad_span(operation, result.record.size_bytes)
        if isinstance(result, Rejection):
            names = operation.source_condition_names
            subject = Subject(
                bucket=target.bucket,
                key=target.key,
                source_bucket=source.bucket,
                source_key=source.key,
                source_condition=names[0] if len(names) == 1 else "",
                access_key=exchange.access_key,
                upload=upload.upload.hex(),
                version_id=source.version_id or "",
            )
            raise s3_error_for(result, subject)
        assert isinstance(result, Stored)
        headers = self._cluster.encryption_headers(result, operation.encryption)
        if result.source_version is not None:
            source_id = self._cluster.version_id(result.source_version)
            headers.append(("x-amz-copy-source-version-id", source_id))
        return xml_response(render_copy_part(result), headers)

    @handles(CompleteMultipartUpload)
    async def complete(self, exchange: Exchange, operation: CompleteMultipartUpload) -> Response:
        """CompleteMultipartUpload (S3 API). No bytes move, so a 200 never contains an error."""
        await self._checker.check_access(exchange, operation)
        parts = parse_complete(await read_document(exchange, operation.body))
        target = ObjectRef(
            access_key=exchange.access_key, bucket=operation.bucket, key=operation.key
        )
        is_key_verified = await self._check_completion_key(exchange, operation, target)
        wants_checksum = await self._wants_checksum(exchange, operation, parts)
        result = await self._uploads.complete(
            exchange.session,
            CompleteRequest(
                target=target,
                upload=operation.upload,
                parts=parts,
                condition=operation.condition,
                checksum=operation.checksum,
                composite=operation.composite,
                size_bytes=operation.size_bytes,
                invocation=invocation_if(exchange, is_conditional=operation.condition != ALWAYS),
            ),
        )
        if isinstance(result, PartRefused):
            raise _part_error(result, parts, operation.upload.hex())
        if not isinstance(result, Stored):
            raise self._rejected(result, exchange, target, upload_id=operation.upload.hex())
        location = object_url(
            self._settings, exchange.client.scheme, operation.host, target.bucket, target.key
        )
        shows_checksum = is_key_verified or result.encryption_mode is not EncryptionMode.SSE_C
        document = render_complete(
            target.bucket,
            target.key,
            location,
            result,
            shows_checksum=shows_checksum and wants_checksum,
        )
        headers = expiration_headers(result.expiry)
        headers += self._cluster.encryption_headers(result, operation.encryption)
        headers += self._cluster.written_version_headers(result.version)
        headers += change_headers(exchange, result)
        return xml_response(document, headers)

    async def _wants_checksum(
        self, exchange: Exchange, operation: CompleteMultipartUpload, parts: tuple[ListedPart, ...]
    ) -> bool:
        """Whether the result may have a checksum. Like MinIO, MinIO mode sends none unasked.

        minio-java 8 cannot parse a result that has one.
        """
        if not self._settings.minio_compat or operation.checksum is not None:
            return True
        upload = await _peek_upload(exchange, operation)
        if upload is None:  # This may be a repeated completion.
            return any(part.checksum is not None for part in parts)
        return upload.algorithm is not None

    async def _check_completion_key(
        self, exchange: Exchange, operation: CompleteMultipartUpload, target: ObjectRef
    ) -> bool:
        """Return whether encryption headers were sent and verified. Raises: InvalidRequest."""
        session = exchange.session
        if operation.encryption is None:
            known = await _peek_upload(exchange, operation)
            if known is None or not _always_needs_key(known):
                return False
        upload = await self._uploads.find(session, target, operation.upload)
        if isinstance(upload, Rejection):
            return False  # This may be a repeated completion.
        check_upload_encryption(upload.encryption, operation.encryption)
        return True

    @handles(AbortMultipartUpload)
    async def abort(self, exchange: Exchange, operation: AbortMultipartUpload) -> Response:
        """AbortMultipartUpload (S3 API)."""
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        target = ObjectRef(
            access_key=exchange.access_key, bucket=operation.bucket, key=operation.key
        )
        result = await self._uploads.abort(exchange.session, target, operation.upload)
        if not isinstance(result, Done):
            raise self._rejected(result, exchange, target, upload_id=operation.upload.hex())
        return Response(status=204)

    @handles(ListParts)
    async def list_parts(self, exchange: Exchange, operation: ListParts) -> Response:
        """ListParts (S3 API)."""
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        target = ObjectRef(
            access_key=exchange.access_key, bucket=operation.bucket, key=operation.key
        )
        found = await self._uploads.list_parts(
            exchange.session,
            target,
            operation.upload,
            after=operation.after,
            limit=operation.max_parts + 1,
        )
        if isinstance(found, Rejection):
            raise self._rejected(found, exchange, target, upload_id=operation.upload.hex())
        parts = found.parts
        if operation.encryption is not None or _always_needs_key(found.record):
            check_upload_encryption(found.record.encryption, operation.encryption)
        elif _has_customer_key(found.record):
            # Without the customer key, hide the checksums, which describe the plaintext.
            parts = [replace(part, sent=None) for part in parts]
        authorization = exchange.authorization
        document = render_list_parts(
            operation,
            found.record,
            parts,
            owner_id=authorization.owner_id(),
            others=authorization.other_initiators([found.record]),
        )
        return xml_response(
            with_display_names(document, self._settings), abort_headers(found.expiry)
        )

    @handles(ListMultipartUploads)
    async def list_uploads(self, exchange: Exchange, operation: ListMultipartUploads) -> Response:
        """ListMultipartUploads (S3 API)."""
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        page = await self._uploads.list_uploads(
            exchange.session,
            exchange.access_key,
            operation.bucket,
            prefix=operation.list.prefix,
            delimiter=operation.list.delimiter,
            after_key=operation.key_marker,
            after_upload=operation.upload_marker,
            limit=operation.list.max_keys,
        )
        if isinstance(page, Rejection):
            target = ObjectRef(access_key=exchange.access_key, bucket=operation.bucket, key="")
            raise self._rejected(page, exchange, target)
        authorization = exchange.authorization
        others = authorization.other_initiators(page.uploads)
        document = render_list_uploads(
            operation, page, owner_id=authorization.owner_id(), others=others
        )
        return xml_response(with_display_names(document, self._settings))

    async def _find(
        self, exchange: Exchange, operation: UploadOperation
    ) -> tuple[ObjectRef, UploadRecord]:
        """Return the upload that a part belongs to. Raises: S3Error, such as NoSuchUpload."""
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        target = ObjectRef(
            access_key=exchange.access_key, bucket=operation.bucket, key=operation.key
        )
        upload = await self._uploads.find(exchange.session, target, operation.upload)
        if isinstance(upload, Rejection):
            raise self._rejected(upload, exchange, target, upload_id=operation.upload.hex())
        check_upload_encryption(upload.encryption, operation.encryption)
        # Apply would reject the part too, but only after its bytes were written in clear.
        if upload.encryption is None and await self._defaults.applies_to(
            exchange.session, target.bucket
        ):
            raise self._rejected(Rejection.UPLOAD_IN_CLEAR, exchange, target, upload)
        return target, upload

    def _rejected(
        self,
        result: Result,
        exchange: Exchange,
        target: ObjectRef,
        upload: UploadRecord | None = None,
        *,
        upload_id: str = "",
    ) -> S3Error:
        """Return the S3 error for a rejection. Any other ``result`` here is a bug."""
        assert isinstance(result, Rejection), f"the catalog answered {type(result).__name__}"
        if upload is not None:
            upload_id = upload.upload.hex()
            if result in (Rejection.PART_CHECKSUM_TYPE, Rejection.PART_CHECKSUM_MISSING):
                assert upload.algorithm is not None
                return InvalidRequest(
                    message="Checksum Type mismatch occurred, expected checksum Type:"
                    f" {upload.algorithm.value}, actual checksum Type: another or none"
                )
        subject = Subject(
            bucket=target.bucket,
            key=target.key,
            access_key=exchange.access_key,
            upload=upload_id,
        )
        return s3_error_for(result, subject)


def _has_customer_key(upload: UploadRecord) -> bool:
    return upload.encryption is not None and upload.encryption.mode is EncryptionMode.SSE_C


async def _peek_upload(
    exchange: Exchange, operation: CompleteMultipartUpload
) -> UploadRecord | None:
    """Return the upload for its encryption and algorithm. They are the same in every view."""
    query = partial(View.upload, upload=operation.upload)
    return exchange.session.peek(query) or await exchange.session.read_unauthorized(query)


def _always_needs_key(upload: UploadRecord) -> bool:
    """Whether listing and completing need the customer key too (S3 API, ListParts)."""
    return _has_customer_key(upload) and upload.algorithm is not None


def _bad_span(operation: UploadPartCopy, size_bytes: int) -> S3Error:
    """Return the error for a copy range that exceeds the source or the maximum part size."""
    if operation.span is None:
        return InvalidRequest(
            message="The specified copy source is larger than the maximum allowable size for a"
            " copy source:"
            f" {OBJECT_BYTES_MAX}"
        )
    first, stop = operation.span
    text = f"bytes={first}-{stop - 1}"
    if stop > size_bytes:
        return InvalidArgument(
            "x-amz-copy-source-range",
            text,
            message=f"Range specified is not valid for source object of size: {size_bytes}",
        )
    return InvalidRequest(
        message=f"The range is larger than the maximum allowable size of a part: {OBJECT_BYTES_MAX}"
    )


def _part_error(refused: PartRefused, parts: tuple[ListedPart, ...], upload: str) -> S3Error:
    etag = next((part.etag for part in parts if part.number == refused.number), "")
    match refused.fault:
        case PartFault.INVALID:
            return InvalidPart(upload, str(refused.number), etag)
        case PartFault.ORDER:
            return InvalidPartOrder(upload)
        case PartFault.TOO_SMALL:
            return EntityTooSmall(
                str(refused.size_bytes), str(PART_BYTES_MIN), str(refused.number), etag
            )
        case PartFault.CHECKSUM_MISSING:
            return InvalidRequest(
                message="The upload was created using a checksum. The complete request must"
                " include the checksum"
                f" for each part. It was missing for part {refused.number} in the request."
            )
