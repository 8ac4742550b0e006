"""Starts the authorization of each request, and opens the catalog session that enforces it."""

from typing import TYPE_CHECKING, Final

from sos.base.timing.clock import Clock
from sos.s3.access.account import AccountAuthorization
from sos.s3.access.authorize import WITH_SOURCE, RequestAuthorization
from sos.s3.access.buckets.rules_cache import RulesCache
from sos.s3.access.evaluation import SharedState
from sos.s3.access.limited_keys import check_limits
from sos.s3.auth.caller import Caller
from sos.s3.auth.callers import Callers
from sos.s3.cluster_info import ClusterInfo
from sos.s3.errors import AccessDenied, InvalidRequest
from sos.s3.exchange import Exchange
from sos.s3.http.head import RequestHead
from sos.s3.routing import operations as ops
from sos.s3.routing.operations import Operation
from sos.service.catalog_access.session import CatalogSession, SessionFactory

if TYPE_CHECKING:
    from sos.s3.client import Client

# These concern the caller's own account, so no bucket policy or ACL applies to them.
_ACCOUNT_OPERATIONS: Final = (ops.ListBuckets, ops.ListMirrorBuckets, ops.CreateBucket)
# The handlers of these operations apply the key's limits themselves.
_NEED_CURRENT_KEY: Final = (*_ACCOUNT_OPERATIONS, ops.PutObjectAcl, ops.DeleteObjects)


class Authorizer:
    """Makes the checks that need no catalog, and hands the others to a ``CatalogSession``.

    ``auth_type`` is the value of the policy key ``s3:authType``, and is empty for an anonymous
    request. The methods raise AccessDenied or InvalidRequest.
    """

    def __init__(
        self,
        sessions: SessionFactory,
        cluster: ClusterInfo,
        clock: Clock,
        callers: Callers,
        *,
        minio_compat: bool,
    ) -> None:
        self._sessions = sessions
        self.shared = SharedState(
            cluster, clock, RulesCache(), callers, minio_compat, cluster.kms_key
        )

    def needs_current_key(self, caller: Caller, operation: Operation) -> bool:
        """Whether ``refresh_key`` must precede ``begin``, because the key may be out of date.

        That is so if the limits of the key deny the operation, or if its handler applies the limits
        itself. Any other operation may proceed on stale limits, because its session checks the key
        again.
        """
        if isinstance(operation, _NEED_CURRENT_KEY):
            return True
        try:
            if caller.is_limited:
                check_limits(caller.key, operation)
        except AccessDenied:
            return True
        return False

    async def refresh_key(self, exchange: Exchange) -> None:
        """Resolve the caller again after a read barrier. Raises: S3Error, Unavailable."""
        exchange.caller = await self._sessions.catalog.read(
            lambda view: self.shared.callers.refresh(view, exchange.caller)
        )

    def begin(self, exchange: Exchange, operation: Operation, auth_type: str) -> None:
        """Check the credentials, and give ``exchange`` its authorization and its session.

        The session authorizes ``operation`` in each read and write. The client gets the same
        session.
        """
        caller = exchange.caller
        client = exchange.client
        self._check_credentials(caller, operation, client, auth_type)
        if isinstance(operation, _ACCOUNT_OPERATIONS):
            exchange.account_authorization = AccountAuthorization(
                self.shared, caller, operation, exchange.head, client, auth_type
            )
            if caller.is_plain:
                session = self._sessions.internal()
            else:
                session = self._sessions.for_request(exchange.account_authorization)
        else:
            authorization = exchange.authorization = RequestAuthorization(
                self.shared, caller, operation, exchange.head, client, auth_type
            )
            session = self._sessions.for_request(authorization)
        exchange.session = client.session = session

    def begin_form(
        self,
        caller: Caller,
        operation: ops.PostObject,
        head: RequestHead,
        client: Client,
        auth_type: str,
    ) -> CatalogSession:
        """Return the session for a PostObject, which is authenticated by its form fields."""
        self._check_credentials(caller, operation, client, auth_type)
        authorization = RequestAuthorization(
            self.shared, caller, operation, head, client, auth_type
        )
        session = client.session = self._sessions.for_request(authorization)
        return session

    def _check_credentials(
        self,
        caller: Caller,
        operation: Operation | ops.PostObject,
        client: Client,
        auth_type: str,
    ) -> None:
        """Enforce the restrictions of the access key, and those of anonymous requests.

        A signed request that passes marks its connection as authenticated.
        """
        if caller.is_limited:
            check_limits(caller.key, operation)
        if auth_type:
            client.note_authenticated()
        else:
            _check_anonymous(operation, minio_compat=self.shared.minio_compat)


def _check_anonymous(operation: Operation | ops.PostObject, *, minio_compat: bool) -> None:
    """Reject what no policy or ACL can allow for an anonymous request."""
    if isinstance(operation, (*_ACCOUNT_OPERATIONS, ops.Transaction, ops.RenameObject)):
        raise AccessDenied
    if isinstance(operation, ops.MirrorOperation):  # There is no secret to seal data keys with.
        raise AccessDenied
    if isinstance(operation, ops.CreateMultipartUpload) and not minio_compat:
        raise AccessDenied(
            message="Anonymous users cannot initiate multipart uploads.  Please authenticate."
        )
    if isinstance(operation, WITH_SOURCE):
        raise AccessDenied(message="Anonymous users cannot copy objects.  Please authenticate.")
    if isinstance(operation, ops.ReadOperation) and operation.overrides:
        raise InvalidRequest(
            message="Request specific response headers cannot be used for anonymous GET requests."
        )
