"""Parses an authenticated request, starts its authorization and calls its handler."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from sos.s3.access.authorize import WITH_SOURCE
from sos.s3.access.authorizer import Authorizer
from sos.s3.access.policy_context import PRESIGNED, SIGNED
from sos.s3.auth.authenticate import ANONYMOUS_KEY
from sos.s3.cluster_info import ClusterInfo
from sos.s3.handlers.acl import AclHandlers
from sos.s3.handlers.bucket import BucketHandlers
from sos.s3.handlers.bucket_config import SettingHandlers
from sos.s3.handlers.changes import ChangeHandlers
from sos.s3.handlers.common import BucketChecker
from sos.s3.handlers.listing import ListingHandlers
from sos.s3.handlers.multipart import MultipartHandlers
from sos.s3.handlers.object_lock import LockHandlers
from sos.s3.handlers.object_read import ObjectReadHandlers
from sos.s3.handlers.object_write import ObjectWriteHandlers
from sos.s3.handlers.post import PostHandlers
from sos.s3.handlers.transaction import TransactionHandlers
from sos.s3.routing import operations as ops
from sos.s3.routing.empty_values import without_empty_values
from sos.s3.routing.parsing import parse_operation
from sos.s3.routing.registry import DECLARATIONS
from sos.s3.routing.resolution import Resolver
from sos.service.encryption.defaults import EncryptionDefaults

if TYPE_CHECKING:
    from collections.abc import Awaitable, Coroutine

    from sos.base.clock import Clock
    from sos.s3.auth.authenticate import Authenticator
    from sos.s3.exchange import Exchange, Response
    from sos.s3.http.upload_admission import UploadAdmission
    from sos.s3.settings import S3Settings
    from sos.service.services import Services


class Handlers:
    """Holds the handlers of all operations, and dispatches requests to them."""

    # Each declaration picks its handler from one of these.
    buckets: BucketHandlers
    listings: ListingHandlers
    changes: ChangeHandlers
    reads: ObjectReadHandlers
    writes: ObjectWriteHandlers
    settings: SettingHandlers
    acls: AclHandlers
    locks: LockHandlers
    multipart: MultipartHandlers
    transactions: TransactionHandlers

    def __init__(
        self,
        *,
        services: Services,
        gate: Authenticator,
        settings: S3Settings,
        clock: Clock,
        admission: UploadAdmission,
    ) -> None:
        sessions, buckets = services.sessions, services.buckets
        reader, objects = services.reader, services.objects
        cluster = ClusterInfo(sessions.catalog)
        checker = BucketChecker(buckets, cluster)
        defaults = EncryptionDefaults(services.keys, clock)
        self.authorizer = Authorizer(sessions, cluster, clock)
        self.forms = PostHandlers(
            objects, defaults, gate, self.authorizer, cluster, settings, clock
        )
        self._settings = settings
        self._resolver = Resolver(sessions.catalog, self.authorizer)
        self.buckets = BucketHandlers(buckets, checker, cluster, settings)
        self.listings = ListingHandlers(buckets, checker, cluster, settings)
        self.changes = ChangeHandlers(services.changes, checker, cluster)
        self.reads = ObjectReadHandlers(reader, checker, cluster, clock)
        self.writes = ObjectWriteHandlers(
            objects, services.copies, defaults, checker, cluster, clock, admission
        )
        self.settings = SettingHandlers(buckets, defaults, sessions, checker, settings)
        self.acls = AclHandlers(buckets, objects, reader, checker, cluster, settings)
        self.locks = LockHandlers(objects, reader, checker, cluster, clock)
        self.multipart = MultipartHandlers(
            services.uploads, defaults, checker, cluster, settings, admission
        )
        self.transactions = TransactionHandlers(
            services.transactions, defaults, checker, cluster, clock, admission
        )
        self._handlers = {
            each.operation: each.handler(self) for each in DECLARATIONS if each.handler is not None
        }

    def dispatch(self, exchange: Exchange) -> Coroutine[Any, Any, Response]:
        """Parse the operation and return the coroutine that answers it. Raises: S3Error.

        This method is not a coroutine itself, because each coroutine in the chain adds CPU time to
        every request and to every await in it.
        """
        verified = exchange.verified
        exchange.head = without_empty_values(exchange.head)
        operation = parse_operation(
            exchange.target,
            exchange.head,
            verified.payload,
            self._settings,
            presigned=verified.presigned,
            is_https=exchange.client.scheme == "https",
        )
        auth_type = PRESIGNED if verified.presigned else SIGNED
        if exchange.key is ANONYMOUS_KEY:
            auth_type = ""
        elif not exchange.key.root and self.authorizer.needs_current_key(exchange.key, operation):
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
        self.authorizer.begin(exchange, operation, auth_type)
        return self._handlers[type(operation)](exchange, operation)


_DELETES: Final = (ops.DeleteObject, ops.DeleteObjects)
