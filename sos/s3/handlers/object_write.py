"""PutObject, CopyObject, DeleteObject, DeleteObjects, and changes of object tags."""

from contextlib import suppress
from copy import replace
from typing import Final

from sos.base.errors import NotAllowed, Unavailable
from sos.base.limits import DELETE_KEYS_MAX
from sos.base.timing.batch_size import TARGET_S, batch_sizes
from sos.base.timing.clock import Clock
from sos.catalog.schema.commands import DeleteEntry
from sos.catalog.schema.model import ALWAYS, Stored
from sos.catalog.schema.results import Deleted, DeletedMany, Done, Rejection, Result
from sos.s3.access.policy.context import context_of_tags
from sos.s3.audit import DONE, ChangeAudit
from sos.s3.cluster_info import ClusterInfo
from sos.s3.documents.lifecycle import expiration_headers
from sos.s3.documents.tagging import OBJECT_TAGS_MAX, Tags, parse_tagging
from sos.s3.error_map import Subject, s3_error_for, unavailable_error
from sos.s3.errors import AccessDenied, InvalidArgument, S3Error
from sos.s3.exchange import Exchange, Response, xml_response
from sos.s3.handlers.common import (
    DELETE_MARKER_HEADER,
    BucketChecker,
    change_headers,
    handles,
    invocation_if,
    rejected,
)
from sos.s3.http.cooperative import TimeSlicer
from sos.s3.http.upload_admission import UploadAdmission
from sos.s3.leading_slash import only_slashes, resolve_deletes
from sos.s3.protocol.body import Upload, read_document
from sos.s3.protocol.checksums import (
    checksum_headers,
)
from sos.s3.protocol.xml import (
    DeleteRequest,
    parse_delete,
    render_copy_result,
    render_delete_result,
)
from sos.s3.routing.operations import (
    CopyObject,
    DeleteObject,
    DeleteObjects,
    DeleteObjectTagging,
    PutObject,
    PutObjectTagging,
    VersionOperation,
)
from sos.service.catalog_access.session import conflict_attempts
from sos.service.encryption.defaults import EncryptionDefaults
from sos.service.objects.copying import CopyService
from sos.service.objects.requests import CopyRequest, Invocation, ObjectRef, PutRequest
from sos.service.objects.service import ObjectService

# This marks a version id that SOS never issued, so that apply cannot take it for "null".
_FOREIGN_ID_PREFIX: Final = "?"
_ID_CHARS_MAX: Final = 1024

_Outcome = Rejection | Deleted | S3Error | None


class ObjectWriteHandlers:
    """The operations that create, change or delete objects."""

    def __init__(
        self,
        objects: ObjectService,
        copies: CopyService,
        defaults: EncryptionDefaults,
        checker: BucketChecker,
        cluster: ClusterInfo,
        clock: Clock,
        admission: UploadAdmission,
        *,
        minio_compat: bool,
    ) -> None:
        self._minio_compat = minio_compat
        self._objects = objects
        self._copies = copies
        self._defaults = defaults
        self._checker = checker
        self._cluster = cluster
        self._clock = clock
        self._admission = admission
        self._batch_size = batch_sizes(clock, DELETE_KEYS_MAX)

    @handles(PutObject)
    async def put_object(self, exchange: Exchange, operation: PutObject) -> Response:
        """PutObject (S3 API). The response is sent after the write is committed."""
        target = ObjectRef(exchange.access_key, operation.bucket, operation.key)
        if operation.expected_owner is not None:
            await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        invocation = invocation_if(exchange, is_conditional=operation.condition is not ALWAYS)
        encryption = operation.encryption
        if encryption is not None or self._defaults.may_exist():
            encryption = await self._defaults.for_write(
                exchange.session,
                operation.bucket,
                encryption,
                has_bucket_key=operation.has_bucket_key,
            )
        # The session authorizes the request before the body is read, and sees the same default.
        rejection = await self._objects.check_write(
            exchange.session, target, operation.condition, operation.body.size_bytes, invocation
        )
        if rejection is not None:
            raise rejected(rejection, exchange, operation.bucket, operation.key)
        upload = Upload(exchange, operation.body, self._admission)
        request = PutRequest(
            target=target,
            headers=operation.headers,
            condition=operation.condition,
            tags=operation.tags,
            lock=operation.lock,
            invocation=invocation,
            encryption=encryption,
        )
        # The command carries a fencing token, so apply rejects it if access has changed since.
        result = await self._objects.put(exchange.session, request, upload)
        if not isinstance(result, Stored):
            raise rejected(result, exchange, operation.bucket, operation.key)
        headers = [("ETag", f'"{result.etag}"'), *checksum_headers(result.checksum)]
        headers += self._cluster.written_version_headers(result.version)
        headers += change_headers(exchange, result)
        if result.encryption_mode is not None:
            headers += self._cluster.encryption_headers(result, operation.encryption)
        if result.expiry is not None:
            headers += expiration_headers(result.expiry)
        return Response(headers=headers)

    @handles(CopyObject)
    async def copy_object(self, exchange: Exchange, operation: CopyObject) -> Response:
        """CopyObject (S3 API). Source and destination are decided at one log index."""
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        source = operation.source
        await self._checker.check_owner(exchange, source.bucket, operation.expected_source_owner)
        is_conditional = operation.condition != ALWAYS or bool(operation.source_condition_names)
        encryption = await self._defaults.for_write(
            exchange.session,
            operation.bucket,
            operation.encryption,
            has_bucket_key=operation.has_bucket_key,
        )
        result = await self._copies.copy(
            exchange.session,
            CopyRequest(
                target=ObjectRef(exchange.access_key, operation.bucket, operation.key),
                source=ObjectRef(
                    access_key=exchange.access_key,
                    bucket=source.bucket,
                    key=source.key,
                    version=self._cluster.parse_source_version(source),
                ),
                headers=operation.headers,
                source_condition=operation.source_condition,
                condition=operation.condition,
                changes_something=operation.changes_something or encryption is not None,
                algorithm=operation.algorithm,
                tags=operation.tags,
                lock=operation.lock,
                storage_class=operation.storage_class,
                redirect_location=operation.redirect_location,
                encryption=encryption,
                names_encryption=operation.encryption is not None,
                source_customer_key=operation.source_customer_key,
                invocation=invocation_if(exchange, is_conditional=is_conditional),
            ),
        )
        if isinstance(result, Rejection):
            names = operation.source_condition_names
            subject = Subject(
                bucket=operation.bucket,
                key=operation.key,
                source_bucket=source.bucket,
                source_key=source.key,
                version_id=source.version_id or "",
                source_condition=names[0] if len(names) == 1 else "",
                access_key=exchange.access_key,
            )
            raise s3_error_for(result, subject)
        assert isinstance(result, Stored)
        document = render_copy_result(
            etag=result.etag, modified_ms=result.modified_ms, checksum=result.checksum
        )
        headers = expiration_headers(result.expiry)
        headers += self._cluster.written_version_headers(result.version)
        headers += self._cluster.encryption_headers(result, encryption)
        headers += change_headers(exchange, result)
        if result.source_version is not None:
            name = "x-amz-copy-source-version-id"
            headers.append((name, self._cluster.version_id(result.source_version)))
        return xml_response(document, headers)

    @handles(DeleteObject)
    async def delete_object(self, exchange: Exchange, operation: DeleteObject) -> Response:
        """DeleteObject (S3 API). The status is 204 even if the key does not exist."""
        if operation.expected_owner is not None:
            await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        target = ObjectRef(
            exchange.access_key,
            operation.bucket,
            operation.key,
            self._cluster.parse_optional_version(operation.version_id),
        )
        result = await self._objects.delete(
            exchange.session,
            target,
            operation.condition,
            bypasses=operation.bypasses,
            invocation=invocation_if(exchange, is_conditional=operation.condition != ALWAYS),
        )
        if isinstance(result, Deleted):
            headers = [self._cluster.version_header(result.version)]
            if result.is_marker:
                headers.append(DELETE_MARKER_HEADER)
            return Response(status=204, headers=headers)
        if not isinstance(result, Done):
            raise rejected(result, exchange, operation.bucket, operation.key, operation.version_id)
        return Response(status=204)

    @handles(DeleteObjects)
    async def delete_objects(self, exchange: Exchange, operation: DeleteObjects) -> Response:
        """DeleteObjects (S3 API). It is atomic per key, and the 200 lists the failed keys."""
        bucket = operation.bucket
        await self._checker.check_owner(exchange, bucket, operation.expected_owner)
        rejection = await self._objects.check_bucket(exchange.session, exchange.access_key, bucket)
        if rejection is not None:
            raise rejected(rejection, exchange, bucket)
        document = await read_document(exchange, operation.body)
        with self._admission.document(len(document)):
            request = parse_delete(document, minio_compat=self._minio_compat)
            return await self._delete_all(exchange, operation, request)

    async def _delete_all(
        self, exchange: Exchange, operation: DeleteObjects, request: DeleteRequest
    ) -> Response:
        bucket = operation.bucket
        request = await resolve_deletes(exchange.session, bucket, request)
        for entry in request.entries:
            exchange.audit.note_key("DeleteObject", entry.key, version_id=entry.version_id)
        # A key may be denied only by a view taken after a read barrier.
        await self._checker.find_bucket(exchange, bucket)
        is_conditional = any(
            entry.etag is not None or entry.size_bytes is not None for entry in request.entries
        )
        invocation = invocation_if(exchange, is_conditional=is_conditional)
        if invocation is None:
            outcomes = await self._delete_in_batches(exchange, operation, request)
        # Use one command. A retry looks up the saved result by all of the request's keys, even on a
        # node of another release.
        else:
            outcomes = await self._delete_batch(exchange, operation, request, invocation)
        return xml_response(render_delete_result(request, outcomes, self._cluster.version_id))

    async def _delete_in_batches(
        self, exchange: Exchange, operation: DeleteObjects, request: DeleteRequest
    ) -> list[_Outcome]:
        """Delete the keys in several commands, each short enough not to delay other requests.

        A refused request must have changed nothing. After the first deletion, a refusal is
        therefore reported for each remaining key instead.
        """
        size = self._batch_size(operation.bucket)
        outcomes: list[_Outcome] = []
        while remaining := request.entries[len(outcomes) :]:
            batch = replace(request, entries=remaining[: size.keys])
            began_s = self._clock.monotonic()
            try:
                outcomes += await self._delete_batch(exchange, operation, batch, None)
            except (Unavailable, NotAllowed, S3Error) as error:
                if all(isinstance(outcome, Rejection | S3Error) for outcome in outcomes):
                    raise
                refusal = _error_for_key(error)
                exchange.audit.settle_remaining_keys(refusal.code)
                return [*outcomes, *[refusal] * len(remaining)]
            is_slow = self._clock.monotonic() - began_s > TARGET_S / 2
            if is_slow and len(outcomes) < len(request.entries):
                with suppress(Unavailable):  # Let this node's catalog and its readers catch up.
                    await exchange.session.read_unauthorized(lambda _: None)
        return outcomes

    async def _delete_batch(
        self,
        exchange: Exchange,
        operation: DeleteObjects,
        request: DeleteRequest,
        invocation: Invocation | None,
    ) -> list[_Outcome]:
        """Authorize the keys, and delete the allowed keys in one command."""
        bucket = operation.bucket
        for _ in conflict_attempts(exchange.session.slowdown):
            allowed = await self._authorize_entries(exchange, request)
            entries = tuple(self._with_version(entry) for entry in allowed if entry is not None)
            result: Result = DeletedMany()
            began_s = self._clock.monotonic()
            if entries:
                result = await self._objects.delete_many(
                    exchange.session,
                    exchange.access_key,
                    bucket,
                    entries,
                    if_deleted=operation.if_deleted,
                    bypasses=operation.bypasses,
                    invocation=invocation,
                )
            if result is not Rejection.ACCESS_CHANGED:
                break
        if not isinstance(result, DeletedMany):
            raise rejected(result, exchange, bucket, "")
        if entries and invocation is None:
            self._batch_size(bucket).note(len(entries), began_s)
        decided = iter(result.outcomes)
        outcomes: list[_Outcome] = [
            _refusal(asked) if entry is None else next(decided)
            for asked, entry in zip(request.entries, allowed, strict=True)
        ]
        for outcome in outcomes:
            self._settle_key(exchange.audit, outcome)
        return outcomes

    def _settle_key(self, audit: ChangeAudit, outcome: _Outcome) -> None:
        if isinstance(outcome, Rejection):
            outcome = s3_error_for(outcome, Subject())
        if isinstance(outcome, S3Error):
            audit.settle_key(outcome.code)
        elif outcome is not None and outcome.is_marker:
            version_id = self._cluster.version_id(outcome.version)
            audit.settle_key(DONE, version_id=version_id, delete_marker=True)
        else:
            audit.settle_key(DONE)

    async def _authorize_entries(
        self, exchange: Exchange, request: DeleteRequest
    ) -> list[DeleteEntry | None]:
        """Authorize each key under one state of the bucket's rules. A denied key gives None.

        A long policy takes milliseconds for each key, so this yields to the event loop in between.
        """
        turns = TimeSlicer(self._clock)
        allowed: list[DeleteEntry | None] = []
        for entry in request.entries:
            allowed.append(exchange.authorization.authorize_entry(entry) if entry.key else None)
            await turns.yield_if_due()
        return allowed

    def _with_version(self, entry: DeleteEntry) -> DeleteEntry:
        """Replace a version id by its number. An id that SOS never issued matches no version."""
        if entry.version_id is None:
            return entry
        try:
            version = self._cluster.parse_version_id(entry.version_id)
        except InvalidArgument:
            return replace(
                entry, version_id=f"{_FOREIGN_ID_PREFIX}{entry.version_id}"[:_ID_CHARS_MAX]
            )
        return replace(entry, version_id=None, version=version)

    @handles(PutObjectTagging)
    async def put_tagging(self, exchange: Exchange, operation: PutObjectTagging) -> Response:
        """PutObjectTagging (S3 API)."""
        await self._checker.check_access(exchange, operation)
        tags = parse_tagging(await read_document(exchange, operation.body), OBJECT_TAGS_MAX)
        exchange.authorization.add_document_context(context_of_tags(tags))
        return await self._put_tags(exchange, operation, tags, 200)

    @handles(DeleteObjectTagging)
    async def delete_tagging(self, exchange: Exchange, operation: DeleteObjectTagging) -> Response:
        """DeleteObjectTagging (S3 API)."""
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        return await self._put_tags(exchange, operation, (), 204)

    async def _put_tags(
        self, exchange: Exchange, operation: VersionOperation, tags: Tags, status: int
    ) -> Response:
        version = self._cluster.parse_optional_version(operation.version_id)
        target = ObjectRef(exchange.access_key, operation.bucket, operation.key, version)
        result = await self._objects.put_tags(exchange.session, target, tags)
        if not isinstance(result, Stored):
            raise rejected(result, exchange, operation.bucket, operation.key, operation.version_id)
        if result.version is None:
            return Response(status=status)
        return Response(status=status, headers=[self._cluster.version_header(result.version)])


def _error_for_key(error: Unavailable | NotAllowed | S3Error) -> S3Error:
    if isinstance(error, Unavailable):
        return unavailable_error(error)
    answer = error.answer if isinstance(error, NotAllowed) else error
    return answer if isinstance(answer, S3Error) else AccessDenied()


def _refusal(entry: DeleteEntry) -> AccessDenied | InvalidArgument:
    return AccessDenied() if entry.key else only_slashes()
