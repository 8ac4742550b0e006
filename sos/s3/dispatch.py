"""Parses an authenticated request, starts its authorization and calls its handler."""

from collections.abc import Awaitable, Coroutine
from contextlib import suppress
from typing import Any, Final, NoReturn

from msgspec.structs import replace

from sos.base.errors import Unavailable
from sos.base.timing.clock import Clock
from sos.catalog.rules.objects.versions import has_lock
from sos.catalog.schema.model import ALWAYS
from sos.catalog.store.reading.views import View
from sos.s3.access.authorize import WITH_SOURCE, RequestAuthorization
from sos.s3.access.authorizer import Authorizer
from sos.s3.access.evaluation import SourceAccess
from sos.s3.access.limited_keys import allows_key
from sos.s3.access.policy.context import PRESIGNED, SIGNED
from sos.s3.access.transactions import equivalent_copy
from sos.s3.auth.authenticate import Authenticator
from sos.s3.auth.caller import ANONYMOUS_CALLER
from sos.s3.cluster_info import ClusterInfo
from sos.s3.errors import AccessDenied, S3Error
from sos.s3.exchange import Exchange, Response
from sos.s3.handlers.acl import AclHandlers
from sos.s3.handlers.bucket import BucketHandlers
from sos.s3.handlers.bucket_config import SettingHandlers
from sos.s3.handlers.bucket_snapshots import SnapshotHandlers
from sos.s3.handlers.changes import ChangeHandlers
from sos.s3.handlers.common import BucketChecker, bind_handlers
from sos.s3.handlers.listing import ListingHandlers
from sos.s3.handlers.mirror import MirrorHandlers
from sos.s3.handlers.multipart import MultipartHandlers
from sos.s3.handlers.object_lock import LockHandlers
from sos.s3.handlers.object_read import ObjectReadHandlers
from sos.s3.handlers.object_write import ObjectWriteHandlers
from sos.s3.handlers.post import PostHandlers
from sos.s3.handlers.resource_tags import ResourceTagHandlers
from sos.s3.handlers.transaction import TransactionHandlers
from sos.s3.http.upload_admission import UploadAdmission
from sos.s3.leading_slash import WITH_OTHER_KEY, other_key, resolve_deletes, resolve_operation
from sos.s3.protocol.body import read_document
from sos.s3.protocol.xml import parse_delete
from sos.s3.routing import operations as ops
from sos.s3.routing.parsing import parse_operation, without_empty_values
from sos.s3.settings import S3Settings
from sos.service.catalog_access.client import CatalogClient
from sos.service.encryption.defaults import EncryptionDefaults
from sos.service.services import Services

_DELETES: Final = (ops.DeleteObject, ops.DeleteObjects)


class Handlers:
    """Holds the handlers of all operations, and dispatches requests to them."""

    def __init__(
        self,
        *,
        services: Services,
        gate: Authenticator,
        settings: S3Settings,
        clock: Clock,
        admission: UploadAdmission,
    ) -> None:
        sessions = services.sessions
        buckets = services.buckets
        reader = services.reader
        objects = services.objects
        cluster = ClusterInfo(sessions.catalog, settings.kms_key)
        checker = BucketChecker(buckets, cluster)
        defaults = EncryptionDefaults(services.keys, clock)
        self.authorizer = Authorizer(
            sessions, cluster, clock, gate.callers, minio_compat=settings.minio_compat
        )
        self.forms = PostHandlers(
            objects, sessions, defaults, gate, self.authorizer, cluster, settings, clock
        )
        self._settings = settings
        self._sessions = sessions
        self._admission = admission
        self._resolver = _Resolver(sessions.catalog, self.authorizer)
        self.settings = SettingHandlers(buckets, defaults, sessions, checker, settings)
        self._handlers = bind_handlers(
            self.settings,
            BucketHandlers(buckets, checker, cluster, settings),
            ResourceTagHandlers(buckets, checker),
            ListingHandlers(buckets, checker, cluster, settings, clock),
            ChangeHandlers(services.changes, checker, cluster),
            SnapshotHandlers(services.snapshots, checker, settings, clock),
            MirrorHandlers(services, checker, settings.kms_key, clock),
            ObjectReadHandlers(reader, checker, cluster, clock, minio_compat=settings.minio_compat),
            ObjectWriteHandlers(
                objects,
                services.copies,
                defaults,
                checker,
                cluster,
                clock,
                admission,
                minio_compat=settings.minio_compat,
            ),
            AclHandlers(buckets, objects, reader, checker, cluster, settings),
            LockHandlers(objects, reader, checker, cluster, clock),
            MultipartHandlers(services.uploads, defaults, checker, cluster, settings, admission),
            TransactionHandlers(
                services.transactions,
                defaults,
                checker,
                cluster,
                clock,
                admission,
                minio_compat=settings.minio_compat,
            ),
        )

    def dispatch(self, exchange: Exchange) -> Coroutine[Any, Any, Response]:
        """Parse the operation and return the coroutine that answers it. Raises: S3Error.

        This method is not a coroutine itself, because each coroutine in the chain adds CPU time to
        every request and to every await in it.
        """
        verified = exchange.verified
        exchange.head = without_empty_values(exchange.head, self._settings)
        operation = parse_operation(
            exchange.target,
            exchange.head,
            verified.payload,
            self._settings,
            presigned=verified.presigned,
            is_https=exchange.client.scheme == "https",
        )
        if exchange.target.key[:1] == "/" or (
            type(operation) in WITH_OTHER_KEY and other_key(operation)[:1] == "/"
        ):
            return self._dispatch_with_stored_keys(exchange, operation)
        return self._dispatch_parsed(exchange, operation)

    async def _dispatch_with_stored_keys(
        self, exchange: Exchange, operation: ops.Operation
    ) -> Response:
        operation = await resolve_operation(self._sessions.internal(), operation)
        if isinstance(operation, ops.ObjectOperation):
            exchange.client.key = operation.key
        return await self._dispatch_parsed(exchange, operation)

    def _dispatch_parsed(
        self, exchange: Exchange, operation: ops.Operation
    ) -> Coroutine[Any, Any, Response]:
        auth_type = PRESIGNED if exchange.verified.presigned else SIGNED
        caller = exchange.caller
        if caller is ANONYMOUS_CALLER:
            auth_type = ""
        elif not caller.is_root and self.authorizer.needs_current_key(caller, operation):
            return self._resolve_with_current_key(exchange, operation, auth_type)
        return self._resolve(exchange, operation, auth_type)

    async def _resolve_with_current_key(
        self, exchange: Exchange, operation: ops.Operation, auth_type: str
    ) -> Response:
        await self.authorizer.refresh_key(exchange)
        return await self._resolve(exchange, operation, auth_type)

    def _resolve(
        self, exchange: Exchange, operation: ops.Operation, auth_type: str
    ) -> Coroutine[Any, Any, Response]:
        """Settle what the request leaves ambiguous, and start the operation."""
        if isinstance(operation, WITH_SOURCE) and operation.source.alternatives and auth_type:
            choosing = self._resolver.choose_source(exchange, operation, auth_type)
            return self._start_resolved(exchange, choosing, auth_type)
        if isinstance(operation, ops.RenameObject) and len(operation.readings) > 1 and auth_type:
            renaming = self._resolver.choose_rename_source(exchange, operation, auth_type)
            return self._start_resolved(exchange, renaming, auth_type)
        if self._settings.minio_compat and isinstance(operation, _DELETES) and operation.bypasses:
            dropping = self._resolver.drop_needless_bypass(operation)
            return self._start_resolved(exchange, dropping, auth_type)
        return self._start(exchange, operation, auth_type)

    async def _start_resolved(
        self, exchange: Exchange, resolving: Awaitable[ops.Operation], auth_type: str
    ) -> Response:
        return await self._start(exchange, await resolving, auth_type)

    def _start(
        self, exchange: Exchange, operation: ops.Operation, auth_type: str
    ) -> Coroutine[Any, Any, Response]:
        """Begin the authorization of ``operation`` and call its handler."""
        if exchange.client.audit is not None:
            exchange.client.audit.note_operation(operation)
        try:
            self.authorizer.begin(exchange, operation, auth_type)
        except AccessDenied as refusal:
            if auth_type and isinstance(operation, ops.DeleteObjects):
                return self._refuse_deletes(exchange, operation, refusal)
            raise
        return self._handlers[type(operation)](exchange, operation)

    async def _refuse_deletes(
        self, exchange: Exchange, operation: ops.DeleteObjects, refusal: AccessDenied
    ) -> NoReturn:
        """Read the keys for the audit log. An unreadable document does not change the refusal."""
        with suppress(S3Error, Unavailable):
            document = await read_document(exchange, operation.body)
            with self._admission.document(len(document)):
                session = self._sessions.internal()
                request = parse_delete(document, minio_compat=self._settings.minio_compat)
                request = await resolve_deletes(session, operation.bucket, request)
                for entry in request.entries:
                    exchange.audit.note_key("DeleteObject", entry.key, version_id=entry.version_id)
        raise refusal


class _Resolver:
    """Completes operations whose meaning depends on the catalog, before they are authorized.

    Authorization then sees exactly the operation that runs. Nothing here grants a permission. Each
    method raises Unavailable.
    """

    def __init__(self, catalog: CatalogClient, authorizer: Authorizer) -> None:
        self._catalog = catalog
        self._authorizer = authorizer

    async def choose_source(
        self, exchange: Exchange, operation: ops.CopyObject | ops.UploadPartCopy, auth_type: str
    ) -> ops.CopyObject | ops.UploadPartCopy:
        """Return the copy with the first reading of its source that the caller can read.

        A key that the caller has no permission for counts as absent, so the answer does not
        reveal whether it exists. A key that a policy explicitly denies ends the search.
        """
        source = operation.source
        caller = exchange.caller
        permitted = [
            replace(operation, source=reading)
            for reading in (source, *source.alternatives)
            if allows_key(caller.key, reading.key)
        ]

        def choose(view: View) -> ops.CopyObject | ops.UploadPartCopy:
            missing = []
            for copy in permitted:
                authorization = RequestAuthorization(
                    self._authorizer.shared, caller, copy, exchange.head, exchange.client, auth_type
                )
                access = authorization.source_access(view, self._catalog.lookups)
                if access in (SourceAccess.READABLE, SourceAccess.DENIED):
                    return copy
                if access is SourceAccess.MISSING:
                    missing.append(copy)
            return missing[0] if missing else operation

        return await self._catalog.read(choose)

    async def choose_rename_source(
        self, exchange: Exchange, rename: ops.RenameObject, auth_type: str
    ) -> ops.RenameObject:
        """Return the rename with the reading of its source that a copy would choose."""
        copy = equivalent_copy(rename.bucket, rename.key, rename.source, ALWAYS, rename.acl)
        others = tuple(replace(copy.source, key=key) for key in rename.readings[1:])
        copy = replace(copy, source=replace(copy.source, alternatives=others))
        chosen = await self.choose_source(exchange, copy, auth_type)
        return replace(rename, source=chosen.source.key)

    async def drop_needless_bypass(
        self, operation: ops.DeleteObject | ops.DeleteObjects
    ) -> ops.DeleteObject | ops.DeleteObjects:
        """Return the delete without its governance bypass if the bucket has no object lock.

        If object lock is enabled in the meantime, the delete honours every retention.
        """

        def is_needed(view: View) -> bool:
            bucket = view.bucket(operation.bucket)
            return bucket is not None and has_lock(bucket)

        return replace(operation, bypasses=await self._catalog.read(is_needed))
