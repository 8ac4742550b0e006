"""Authorizes the operations that name no existing bucket: CreateBucket and the lists of buckets."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from sos.base.errors import NotAllowed
from sos.catalog.schema.commands import Command
from sos.catalog.schema.model import BucketRecord
from sos.catalog.schema.results import Rejection, Result
from sos.catalog.store.reading.views import View
from sos.s3.access.authorize import RequestAuthorization
from sos.s3.access.bucket_listing import LIST_ALL, BucketListing
from sos.s3.access.decisions import Decision, decide
from sos.s3.access.evaluation import SharedState
from sos.s3.access.fencing import with_signer
from sos.s3.access.limited_keys import check_limits
from sos.s3.access.policy.context import context_of_request
from sos.s3.auth.caller import Caller
from sos.s3.documents.create_bucket import BucketConfiguration
from sos.s3.errors import AccessDenied, S3Error
from sos.s3.http.head import RequestHead
from sos.s3.routing import operations as ops
from sos.service.catalog_access.lookups import Lookups
from sos.shared.canned_acls import NO_OP_ACLS

if TYPE_CHECKING:
    from sos.s3.client import Client

_ARN_PREFIX: Final = "arn:aws:s3:::"
_OTHER_ACCOUNT: Final = "it belongs to another account: add it by name with a key of that account"
_NOT_ALLOWED: Final = "the key's policies do not allow sos:MirrorBucket on it"
_DENIED: Final = (
    "a Deny at the source keeps the key from mirroring or listing it, or from reading some "
    "objects or their tags: exempt the key from that Deny"
)


class AccountAuthorization:
    """The authorization state of one request. Implements the session's ``Authorization``."""

    needs_precheck = True
    depends_on_object = False
    handler_retries = False

    def __init__(
        self,
        shared: SharedState,
        caller: Caller,
        operation: ops.ListBuckets | ops.ListMirrorBuckets | ops.CreateBucket,
        head: RequestHead,
        client: Client,
        auth_type: str,
    ) -> None:
        self._shared = shared
        self._caller = caller
        self._operation = operation
        self._head = head
        self._client = client
        self._auth_type = auth_type
        self._configuration: BucketConfiguration | None = None
        self.bucket = operation.bucket if isinstance(operation, ops.CreateBucket) else "*"
        self.is_authorized = False

    def add_configuration(self, configuration: BucketConfiguration) -> None:
        """Add the body of a CreateBucket, and require a new ``authorize``."""
        self._configuration = configuration
        self.is_authorized = False

    def authorize(self, view: View, lookups: Lookups) -> None:
        """Check that the request is allowed in ``view``. Raises: NotAllowed."""
        try:
            self._caller = self._shared.callers.refresh(view, self._caller)
            check_limits(self._caller.key, self._operation)
        except S3Error as error:
            raise NotAllowed(error) from error
        for action in self._actions():
            resource = _ARN_PREFIX + self.bucket
            decision = decide(self._caller.principal, action.lower(), resource, self._context())
            if not decision.is_allowed:
                raise self._refusal(action, decision)
        self.is_authorized = True

    def listable(self, view: View) -> list[BucketRecord]:
        """Return the buckets that ListBuckets shows to the caller. Raises: NotAllowed."""
        caller = self._caller
        shared = self._shared
        listing = BucketListing(caller.principal, caller.key, self._context(), shared.rules)
        buckets = listing.visible(view, minio_compat=shared.minio_compat)
        if buckets is None:
            raise self._refusal(LIST_ALL, listing.decision)
        return buckets

    def _refusal(self, action: str, decision: Decision) -> NotAllowed:
        message = (
            f"Access Denied: {self._caller.principal.arn} may not perform {action} on"
            f" {_ARN_PREFIX}{self.bucket}: {decision.reason}."
        )
        return NotAllowed(AccessDenied(message=message))

    def mirrorable(self, view: View, lookups: Lookups) -> tuple[tuple[str, ...], dict[str, str]]:
        """Return the buckets of all accounts that the caller may mirror. Raises: NotAllowed.

        The second result has the reason for each other bucket whose name the caller may know.
        """
        caller = self._caller
        context = self._context()

        def allows(action: str, resource: str) -> bool:
            return decide(caller.principal, action, resource, context).is_allowed

        names = []
        skipped = {}
        may_list = allows(LIST_ALL, _ARN_PREFIX + "*")
        is_mirror_key = allows(ops.MIRROR_BUCKET, "*")
        for bucket in view.buckets():
            asked = ops.OpenMirrorRound(bucket=bucket.name)
            try:
                check_limits(caller.key, asked)
                RequestAuthorization(
                    self._shared, caller, asked, self._head, self._client, self._auth_type
                ).authorize(view, lookups)
                names.append(bucket.name)
            except AccessDenied:
                continue  # The key's limits hide the bucket, as in ListBuckets.
            except NotAllowed:
                if bucket.owner != caller.principal.account:
                    if caller.is_root:
                        skipped[bucket.name] = _OTHER_ACCOUNT
                elif allows(ops.MIRROR_BUCKET, _ARN_PREFIX + bucket.name):
                    skipped[bucket.name] = _DENIED
                    is_mirror_key = True
                elif may_list or allows(ops.MIRROR_BUCKET, "*"):
                    skipped[bucket.name] = _NOT_ALLOWED
        if not (names or is_mirror_key):
            message = "Access Denied: this key may mirror no bucket. Attach SOSMirrorAccess."
            raise NotAllowed(AccessDenied(message=message))
        return tuple(names), skipped

    def has_valid_caller(self, view: View) -> bool:
        return self._shared.callers.is_valid(view, self._caller)

    def fence(self, command: Command) -> Command:
        return with_signer(command, self._caller.signer)

    def is_stale(self, result: Result) -> bool:
        return result in (Rejection.ACCESS_CHANGED, Rejection.INVALID_ACCESS_KEY)

    def _actions(self) -> Iterator[str]:
        """Yield the required actions.

        Each setting of a new bucket needs one (S3 API: CreateBucket).
        """
        operation = self._operation
        if not isinstance(operation, ops.CreateBucket):
            return  # ``listable`` and ``mirrorable`` authorize the lists.
        yield "s3:CreateBucket"
        if operation.acl not in NO_OP_ACLS:
            yield "s3:PutBucketAcl"
        if operation.ownership:
            yield "s3:PutBucketOwnershipControls"
        if operation.has_lock:
            yield from ("s3:PutBucketObjectLockConfiguration", "s3:PutBucketVersioning")
        if self._configuration is not None and self._configuration.tags:
            yield "s3:PutBucketTagging"

    def _context(self) -> dict[str, str]:
        context = context_of_request(
            self._head,
            self._client,
            auth_type=self._auth_type,
            region=self._shared.cluster.constants.region,
            now_ms=self._shared.clock.wall_ms(),
        )
        if self._configuration is not None and self._configuration.constraint:
            context["s3:locationconstraint"] = self._configuration.constraint
        return context
