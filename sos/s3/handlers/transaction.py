"""Transactions and RenameObject."""

import asyncio
import hashlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from copy import replace
from typing import Final

from sos.base.errors import NotAllowed
from sos.base.limits import KIB
from sos.base.timing.clock import Clock
from sos.catalog.schema.results import Rejection, Result, Transacted, TransactionRefused
from sos.catalog.schema.transaction import CopyKey, KeyCondition, UndoKey
from sos.catalog.store.reading.views import View
from sos.s3.access.transactions import TransactionAuthorizer, undo_error
from sos.s3.audit import DONE, ChangeAudit
from sos.s3.cluster_info import ClusterInfo
from sos.s3.documents.transaction import (
    about_condition,
    about_step,
    conditions_failed,
    parse_transaction,
    render_results,
)
from sos.s3.error_map import Subject, s3_error_for
from sos.s3.errors import AccessDenied, MaxMessageLengthExceeded, PreconditionFailed, S3Error
from sos.s3.exchange import Exchange, Response
from sos.s3.handlers.common import BucketChecker, change_headers, handles, rejected
from sos.s3.http.cooperative import TimeSlicer
from sos.s3.http.upload_admission import UploadAdmission
from sos.s3.leading_slash import resolve_transaction
from sos.s3.protocol.body import read_document
from sos.s3.protocol.retries import parse_invocation
from sos.s3.routing.operations import RenameObject, Transaction
from sos.service.catalog_access.session import conflict_attempts
from sos.service.encryption.defaults import EncryptionDefaults
from sos.service.encryption.key_requests import EncryptionRequest
from sos.service.objects.transaction_requests import PutData, Step, TransactionRequest
from sos.service.objects.transactions import Call, Commit, TransactionService, TransactionTooLarge

_JSON: Final = (("Content-Type", "application/json"),)
# The command of a smaller document fits into a log entry, unless authorization adds to it.
_SMALL_DOCUMENT_BYTES: Final = 256 * KIB
# After these rejections, the command can succeed if it is authorized and prepared again.
_OUTDATED: Final = frozenset(
    {
        *(Rejection.ACCESS_CHANGED, Rejection.SOURCE_CHANGED, Rejection.HOLDERS_TOO_FEW),
        *(Rejection.ENCRYPTION_REQUIRED, Rejection.MASTER_KEY_NOT_IN_USE),
    }
)


class TransactionHandlers:
    """The operations that change several keys in one log entry."""

    def __init__(
        self,
        transactions: TransactionService,
        defaults: EncryptionDefaults,
        checker: BucketChecker,
        cluster: ClusterInfo,
        clock: Clock,
        admission: UploadAdmission,
        *,
        minio_compat: bool,
    ) -> None:
        self._minio_compat = minio_compat
        self._transactions = transactions
        self._defaults = defaults
        self._checker = checker
        self._cluster = cluster
        self._clock = clock
        self._admission = admission
        self._large_parse = asyncio.Lock()

    @handles(Transaction)
    async def transact(self, exchange: Exchange, operation: Transaction) -> Response:
        """``POST /BUCKET?sos-transaction``. See docs/guides/transactions.md."""
        await self._checker.check_access(exchange, operation)
        document = await read_document(exchange, operation.body)
        with self._admission.document(len(document), values=document.count(b",")):
            request = await self._parse(document)
            call = await self._identify(exchange, operation.bucket, request)
            request = await resolve_transaction(exchange.session, operation.bucket, request)
            request, result = await self._commit(exchange, operation, request, call, len(document))
        if isinstance(result, TransactionRefused) and result.conditions:
            raise conditions_failed(request.conditions, result.conditions)
        if not isinstance(result, Transacted):
            raise _refusal(exchange, operation, request, result)
        version_id = None if result.version is None else self._cluster.version_id(result.version)
        exchange.audit.settle_remaining_keys(DONE)
        exchange.audit.note_result(version_id=version_id)
        etags = list(_etags(request.steps, result))
        body = render_results(request.steps, etags, version_id, result.dropped_acls)
        return Response(headers=[*_JSON, *change_headers(exchange, result)], body=body)

    @handles(RenameObject)
    async def rename_object(self, exchange: Exchange, operation: RenameObject) -> Response:
        """RenameObject (S3 API). The response also has the ETag and the new version."""
        await self._checker.check_access(exchange, operation)
        move = CopyKey(
            key=operation.key,
            source=operation.source,
            is_move=True,
            source_condition=operation.source_condition,
        )
        conditions = tuple(
            [KeyCondition(operation.key, condition) for _, condition in operation.conditions]
        )
        request = TransactionRequest((move,), conditions, operation.token)
        # A retry is the same call, although its source may now resolve to another reading.
        literal = replace(request, steps=(replace(move, source=operation.readings[0]),))
        call = await self._identify(exchange, operation.bucket, literal)
        _, result = await self._commit(exchange, operation, request, call, 0)
        if isinstance(result, TransactionRefused) and result.conditions:
            header, _ = operation.conditions[result.conditions[0]]
            raise PreconditionFailed(header)
        if not isinstance(result, Transacted):
            raise _refusal(exchange, operation, request, result)
        exchange.audit.settle_remaining_keys(DONE)
        headers = [("ETag", f'"{result.copied_etags[0]}"')]
        headers += change_headers(exchange, result)
        return Response(headers=headers + self._cluster.written_version_headers(result.version))

    async def _parse(self, document: bytes) -> TransactionRequest:
        """Parse in time slices. Only one large JSON tree is in memory at a time."""
        async with self._large_parse if len(document) > _SMALL_DOCUMENT_BYTES else nullcontext():
            pause = TimeSlicer(self._clock).yield_if_due
            return await parse_transaction(document, pause, minio_compat=self._minio_compat)

    async def _identify(
        self, exchange: Exchange, bucket: str, request: TransactionRequest
    ) -> Call | None:
        invocation = parse_invocation(exchange.head.headers)
        invocation_id = invocation.id if invocation else ""
        return await self._transactions.identify(
            exchange.session, exchange.access_key, bucket, request, invocation_id
        )

    async def _commit(
        self,
        exchange: Exchange,
        operation: Transaction | RenameObject,
        request: TransactionRequest,
        call: Call | None,
        document_bytes: int,
    ) -> tuple[TransactionRequest, Result]:
        """Authorize and propose the request until apply decides on it, or the deadline passes.

        Returns the request as it was authorized, and the result.
        """
        service = self._transactions
        session = exchange.session
        access_key = exchange.access_key
        _note_keys(exchange.audit, request.steps)
        for _ in conflict_attempts(session.slowdown):
            try:
                allowed = await self._authorize(exchange, operation, request)
            except S3Error as denial:
                return request, await service.saved_result(session, access_key, call, denial)
            commit = Commit(
                access_key=access_key,
                bucket=operation.bucket,
                request=allowed,
                call=call,
                encryption=await self._encryption(exchange, operation, request),
                may_be_large=document_bytes > _SMALL_DOCUMENT_BYTES or allowed is not request,
            )
            try:
                result = await service.commit(session, commit)
            except TransactionTooLarge as error:
                raise MaxMessageLengthExceeded(
                    message="The transaction is too large with its encoded metadata and the tags"
                    " of its sources. Split it."
                ) from error
            if not isinstance(result, Rejection) or result not in _OUTDATED:
                break
        return allowed, result

    async def _encryption(
        self, exchange: Exchange, operation: Transaction | RenameObject, request: TransactionRequest
    ) -> EncryptionRequest | None:
        if not any(isinstance(step, PutData) for step in request.steps):
            return None
        assert isinstance(operation, Transaction)
        return await self._defaults.for_write(
            exchange.session,
            operation.bucket,
            operation.encryption,
            has_bucket_key=operation.has_bucket_key,
        )

    async def _authorize(
        self, exchange: Exchange, operation: Transaction | RenameObject, request: TransactionRequest
    ) -> TransactionRequest:
        """Return the request with the fields that authorization determines. Raises: S3Error."""
        # Even the owner's key may have limits that exclude the history.
        has_undo = any(isinstance(step, UndoKey) for step in request.steps)
        if exchange.authorization.allows_every_key and not has_undo:
            return request
        # A key may be denied only by a view taken after a read barrier.
        await self._checker.find_bucket(exchange, operation.bucket)
        authorizer = TransactionAuthorizer(
            exchange.authorization,
            exchange.session.lookups,
            self._cluster,
            request.conditions,
            operation.acl,
        )
        is_named = isinstance(operation, Transaction)
        steps = await self._authorize_each(
            exchange, request.steps, authorizer.authorize_step, about_step if is_named else None
        )
        conditions = await self._authorize_each(
            exchange,
            request.conditions,
            authorizer.authorize_condition,
            about_condition if is_named else None,
        )
        return replace(request, steps=tuple(steps), conditions=tuple(conditions))

    async def _authorize_each[Part, Answer](
        self,
        exchange: Exchange,
        parts: Sequence[Part],
        authorize: Callable[[View, Part], Answer],
        name_part: Callable[[S3Error, int, Part], S3Error] | None,
    ) -> list[Answer]:
        """Authorize the parts in time slices, because a long policy takes milliseconds for each."""
        slicer = TimeSlicer(self._clock)
        answers: list[Answer] = []

        def authorize_slice(view: View) -> None:
            for part in parts[len(answers) :]:
                answers.append(authorize(view, part))
                if slicer.is_due:
                    return

        while len(answers) < len(parts):
            try:
                exchange.session.peek(authorize_slice)
            except NotAllowed as denial:
                error = denial.answer if isinstance(denial.answer, S3Error) else AccessDenied()
                index = len(answers)
                raise (name_part(error, index, parts[index]) if name_part else error) from denial
            await slicer.yield_if_due()
        return answers


def _note_keys(audit: ChangeAudit, steps: Sequence[Step]) -> None:
    for step in steps:
        if isinstance(step, PutData):
            audit.note_key("PutObject", step.key)
        elif isinstance(step, CopyKey):
            audit.note_key("CopyObject", step.key, source=step.source)
            if step.is_move:
                audit.note_key("DeleteObject", step.source, moved_to=step.key)
        elif isinstance(step, UndoKey):
            audit.note_key("Undo", step.key)
        else:
            audit.note_key("DeleteObject", step.key)


def _etags(steps: Sequence[Step], result: Transacted) -> Iterator[str | None]:
    """Yield each step's ETag. The saved result omits those that follow from the request."""
    copied = iter(result.copied_etags)
    for step in steps:
        if isinstance(step, PutData):
            yield hashlib.md5(step.data, usedforsecurity=False).hexdigest()
        else:
            yield next(copied) if isinstance(step, CopyKey) else None


def _refusal(
    exchange: Exchange,
    operation: Transaction | RenameObject,
    request: TransactionRequest,
    result: Result,
) -> S3Error:
    if not isinstance(result, TransactionRefused):
        return rejected(result, exchange, operation.bucket)
    if result.operation is None:
        return rejected(result.reason, exchange, operation.bucket)
    step = request.steps[result.operation]
    if isinstance(step, UndoKey):
        error = undo_error(result.reason, operation.bucket, step.key)
        return about_step(error, result.operation, step)
    source = step.source if isinstance(step, CopyKey) else ""
    subject = Subject(bucket=operation.bucket, key=step.key, source_key=source)
    error = s3_error_for(result.reason, subject)
    if isinstance(operation, Transaction):
        return about_step(error, result.operation, step)
    return error
