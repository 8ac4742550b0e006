"""Authorizes one request: its operation, the source of a copy, and each key of a batch delete.

``sos.service.catalog_access.session`` calls ``authorize`` in each view that answers the
request, and ``fence`` on each command that it proposes. ``sos.s3.access.evaluation`` evaluates
policies and ACLs.

A bucket whose access settings have never changed has access epoch 0. Only its owner may use it,
which apply checks by itself, so the common case needs one comparison. That shortcut never applies
to a restricted caller, whose identity or session policies must allow each request, even for a
missing bucket.

The ``Authorizer`` checks the limits of the access key beforehand. They are checked again here if
the caller has changed in a view.
"""

from collections.abc import Callable, Iterable, Mapping
from copy import replace
from typing import TYPE_CHECKING, Final

from sos.base.errors import NotAllowed
from sos.base.names.snapshot_names import is_alias
from sos.catalog.schema.commands import Command, CopyObject, DeleteEntry
from sos.catalog.schema.model import (
    NOBODY,
    ROOT_ACCOUNT,
    AccountId,
    BucketRecord,
    ObjectLock,
    ObjectRecord,
    UploadRecord,
)
from sos.catalog.schema.results import ListedObject, Rejection, Result
from sos.catalog.store.reading.views import View
from sos.s3.access.actions import Permission, entry_permissions
from sos.s3.access.decisions import Grant
from sos.s3.access.evaluation import (
    PLAIN_READS,
    WITH_DOCUMENT,
    Evaluator,
    SharedState,
    SourceAccess,
)
from sos.s3.access.fencing import FencingToken, with_signer, with_token
from sos.s3.access.kms import KmsUse, label_in
from sos.s3.access.limited_keys import allows_key, check_limits
from sos.s3.access.permissions import BucketRules, check_acl, find_grant, may, owner_of
from sos.s3.access.policy.context import (
    context_of_object,
    has_existing_tag_keys,
    with_entry,
    with_version,
)
from sos.s3.access.principals.principal import Principal
from sos.s3.auth.caller import Caller
from sos.s3.errors import AccessDenied, S3Error
from sos.s3.http.head import RequestHead
from sos.s3.routing import operations as ops
from sos.service.catalog_access.lookups import Lookups
from sos.shared.canned_acls import NO_OP_ACLS

if TYPE_CHECKING:
    from sos.s3.client import Client

Check = Callable[[Principal, BucketRules], None]  # raises NotAllowed


class RequestAuthorization:
    """The authorization state of one request. Implements the session's ``Authorization``.

    The defaults are class attributes, because most requests never change them and need not pay to
    initialize them.
    """

    is_authorized = False
    _checks: tuple[Check, ...] = ()
    _epoch = 0  # the bucket's access epoch at the last ``authorize``
    _rules: BucketRules | None = None  # the bucket's rules, if they were needed
    _copies_any_version = False  # False if the service has read the bytes of one version
    _owner: AccountId | None = None  # the bucket's owner; None means the caller
    _requested_acl = ""  # for the bucket or for an existing object
    _evaluator: Evaluator | None = None  # created on first use
    _is_waiting = False  # whether the request waits for events, and so can outlive its credentials

    def __init__(
        self,
        shared: SharedState,
        caller: Caller,
        operation: ops.BucketOperation,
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

    @property
    def bucket(self) -> str:
        return self._operation.bucket

    @property
    def is_restricted(self) -> bool:
        """Whether identity or session policies apply to the caller."""
        return self._caller.is_restricted

    @property
    def needs_precheck(self) -> bool:
        """Whether more must be checked than bucket ownership, which apply checks by itself."""
        return (
            self._caller.is_restricted
            or (self._rules is not None and not self.is_authorized)  # an earlier check failed
            or self._checks != ()
            or getattr(self._operation, "acl", "") not in NO_OP_ACLS
            or self._requested_acl not in NO_OP_ACLS
            or (self._evaluator is not None and self._evaluator.has_document)
            or (
                isinstance(self._operation, WITH_SOURCE) and is_alias(self._operation.source.bucket)
            )
        )

    @property
    def depends_on_object(self) -> bool:
        """Whether a decision used an object or upload, which change without a new access epoch."""
        return self._evaluator is not None and self._evaluator.depends_on_object

    @property
    def handler_retries(self) -> bool:
        """Whether the handler must retry, because the access rules set its command's fields."""
        return isinstance(self._operation, _HANDLER_RETRIES)

    def require(self, check: Check) -> None:
        """Add ``check`` to every later ``authorize``."""
        self._checks = (*self._checks, check)
        self.is_authorized = False

    def require_acl(self, acl: str) -> None:
        """Make every later ``authorize`` check that the bucket accepts ``acl``.

        The ACL is for the bucket itself or for an existing object.
        """
        self._requested_acl = acl
        self.is_authorized = False

    def add_document_context(self, keys: Mapping[str, str]) -> None:
        """Add the condition keys from the request's XML body, and require a new ``authorize``."""
        self._ensure_evaluator().add_document_context(keys)
        self.is_authorized = False

    def note_waiting(self) -> None:
        """Note that the request waits for events, so time passes between its checks.

        The next ``authorize`` evaluates policy conditions at its own time, and every later one
        checks whether the caller's credentials have expired.
        """
        self._is_waiting = True
        if self._evaluator is not None:
            self._evaluator.renew_time()

    # --- called by the session --------------------------------------------------------------------
    def authorize(self, view: View, lookups: Lookups) -> None:
        """Check that the request is allowed in ``view``. Raises: NotAllowed."""
        caller = self._caller
        may_differ = not caller.is_root and (caller.valid_at != view.position or self._is_waiting)
        if may_differ and self._auth_type:
            self._follow_caller(view, lookups)
        bucket = lookups.bucket(view, self._operation.bucket)
        if caller.readable_prefixes and bucket and self._try_plain_read(view, lookups, bucket):
            self.is_authorized = True
            return
        needs_more_than_ownership = (
            bucket is None
            or bucket.access_epoch
            or bucket.owner != self._caller.account
            or self.needs_precheck
            or type(self._operation) in WITH_SOURCE
            or (bucket.switch is not None and self._caller.key.buckets)  # It may be a snapshot.
        )
        if needs_more_than_ownership:
            self._authorize_fully(view, lookups, bucket)
        elif self._rules is not None:  # The bucket was created again, or the caller has changed.
            self._epoch = 0
            self._rules = None
            self._owner = None
        self.is_authorized = True

    def _try_plain_read(self, view: View, lookups: Lookups, bucket: BucketRecord) -> bool:
        """Authorize a read by the caller's readable prefixes alone, and return whether that worked.

        The object must exist and belong to the caller's account, and the bucket must have no
        policy. On success, ``lookups`` keeps the object's record for the handler. False is no
        denial: the ordinary check follows.
        """
        operation = self._operation
        caller = self._caller
        readable = caller.readable_prefixes
        client = self._client
        if (
            not isinstance(operation, PLAIN_READS)
            or operation.version_id is not None
            or bucket.owner != caller.account
            or bucket.switch is not None
            or readable is None
            or not readable.allows(f"{bucket.name}/{operation.key}", client.address, client.scheme)
        ):
            return False
        self._rules = self._shared.rules.of(view, bucket)  # ``may_disclose`` needs them
        if self._rules.policy is not None:
            return False
        record = view.object(bucket.bucket_id, operation.key)
        if record is None or record.is_marker or record.owner:
            return False
        if record.encryption is not None and caller.principal.kms_denies:
            return False
        lookups.handed_over = (view, bucket, operation.key), record
        return True

    def _authorize_fully(self, view: View, lookups: Lookups, bucket: BucketRecord | None) -> None:
        self.is_authorized = False  # The fencing token changes below, even if a check fails.
        if is_alias(self.bucket):
            key = self._operation.key if isinstance(self._operation, ops.ObjectOperation) else ""
            self._ensure_evaluator().check_snapshot(view, lookups, self.bucket, key)
        if bucket is None:
            if self._caller.account == NOBODY:  # Other callers get NoSuchBucket later.
                raise NotAllowed(AccessDenied())
            if not self._caller.is_restricted:
                return
            bucket = self._ensure_evaluator().missing_bucket(self.bucket)
        evaluator = self._ensure_evaluator()
        rules = evaluator.rules_of(view, bucket)
        self._owner = bucket.owner
        self._epoch = bucket.access_epoch
        self._rules = rules
        evaluator.check_operation(view, lookups, bucket, rules)
        if self._requested_acl:
            check_acl(rules, self._requested_acl)
            evaluator.check_grantees(view, self._requested_acl)
        for check in self._checks:
            check(evaluator.principal, rules)

    def _ensure_evaluator(self) -> Evaluator:
        if self._evaluator is None:
            self._evaluator = Evaluator(
                self._shared,
                self._caller,
                self._operation,
                self._head,
                self._client,
                self._auth_type,
            )
        return self._evaluator

    def _follow_caller(self, view: View, lookups: Lookups) -> None:
        """Adopt the caller's rights in ``view``. Raises: NotAllowed."""
        caller = self._caller
        callers = self._shared.callers
        if caller.is_plain:  # The services reject a revoked key.
            key = lookups.enabled_key(view, caller.access_key)
            if key is None or key.revision <= caller.key.revision:
                return
        try:
            caller = callers.refresh(view, caller)
            if self._is_waiting and not caller.is_plain:
                caller.check_expiry(self._shared.clock.wall_ms())
            if caller is self._caller:
                return
            check_limits(caller.key, self._operation)
        except S3Error as error:
            raise NotAllowed(error) from error
        self._caller = caller
        if self._evaluator is not None:
            self._evaluator.principal = caller.principal
            self._evaluator.key = caller.key

    def has_valid_caller(self, view: View) -> bool:
        """Whether the caller's credentials are still valid in ``view``."""
        return not self._auth_type or self._shared.callers.is_valid(view, self._caller)

    def fence(self, command: Command) -> Command:
        """Return ``command`` with the tokens that let apply detect a change of access.

        The signer id covers the caller's rights. The token of the last ``authorize`` covers the
        bucket's rules, and is left out if ownership alone allowed the request.
        """
        evaluator = self._evaluator
        if type(self._operation) in WITH_DOCUMENT:
            assert evaluator is not None, "fenced before the body was read"
            assert evaluator.has_document, "fenced before the body's condition keys were read"
        caller = self._caller
        if caller.signer != caller.service_id:
            assert self.is_authorized or not caller.is_restricted, "fenced before it was authorized"
            command = with_signer(command, caller.signer)
        if evaluator is None or not (self._epoch or evaluator.source_epoch or caller.is_restricted):
            return command
        self._copies_any_version = (
            isinstance(command, CopyObject) and command.expect_commit_index is None
        )
        return with_token(command, evaluator.token(self._epoch))

    def is_stale(self, result: Result) -> bool:
        """Whether apply rejected the command only because its fencing token was stale."""
        if result is Rejection.INVALID_ACCESS_KEY:
            return not self._caller.is_plain  # The next ``authorize`` names the cause.
        return result is Rejection.ACCESS_CHANGED or (
            result is Rejection.SOURCE_CHANGED and self._copies_any_version
        )

    # --- called by handlers -----------------------------------------------------------------------
    def source_access(self, view: View, lookups: Lookups) -> SourceAccess:
        """Return whether the source of a copy is readable, missing, denied or hidden in ``view``.

        Raises: NotAllowed, if the caller's credentials or its access to a snapshot are the
        obstacle.
        """
        if not self._caller.is_plain:
            self._follow_caller(view, lookups)
        return self._ensure_evaluator().source_access(view, lookups)

    def authorize_entry(self, entry: DeleteEntry) -> DeleteEntry | None:
        """Authorize one key of a DeleteObjects under the rules of the last ``authorize``.

        Returns the entry to propose, or None if the key is denied.
        """
        if not allows_key(self._caller.key, entry.key):
            return None
        if self._rules is None:
            return entry
        assert isinstance(self._operation, ops.DeleteObjects)
        evaluator = self._ensure_evaluator()
        rules = self._rules
        context = with_entry(evaluator.context_for(rules), entry)
        grants = [
            find_grant(evaluator.principal, rules, permission, with_version(context, permission))
            for permission in entry_permissions(self._operation, entry)
        ]
        if None in grants:
            return None
        return replace(entry, own_objects_only=True) if grants[0] is Grant.ACL else entry

    @property
    def allows_every_key(self) -> bool:
        """Whether the last ``authorize`` found the bucket's owner, with no policy or key prefix."""
        return self.is_authorized and self._rules is None and not self._caller.key.prefixes

    def authorize_part(
        self,
        view: View,
        lookups: Lookups,
        operation: ops.ObjectOperation,
        context: Mapping[str, str | None],
    ) -> FencingToken:
        """Authorize one part of a transaction as if the caller had sent ``operation`` by itself.

        ``context`` replaces condition keys of the request. Raises: NotAllowed.
        """
        self._check_limits(operation)
        part = RequestAuthorization(
            self._shared, self._caller, operation, self._head, self._client, self._auth_type
        )
        evaluator = part._ensure_evaluator()
        evaluator.override_context(context)
        part.authorize(view, lookups)
        return evaluator.token(part._epoch)

    def authorize_read(
        self, view: View, lookups: Lookups, operation: ops.HeadObject
    ) -> RequestAuthorization:
        """Authorize ``operation`` as if the caller had sent it. Raises: NotAllowed.

        The result decides what else may be disclosed about the object.
        """
        self._check_limits(operation)
        read = RequestAuthorization(
            self._shared, self._caller, operation, self._head, self._client, self._auth_type
        )
        read.authorize(view, lookups)
        return read

    def _check_limits(self, operation: ops.ObjectOperation) -> None:
        try:
            check_limits(self._caller.key, operation)
        except AccessDenied as error:
            raise NotAllowed(error) from error

    @property
    def caller(self) -> Caller:
        """The caller, with the rights that the last ``authorize`` found."""
        return self._caller

    def context_for(self, rules: BucketRules) -> Mapping[str, str]:
        """Return the request's condition keys, for a ``Check``."""
        return self._ensure_evaluator().context_for(rules)

    def check_kms(self, action: str, key: str, record: ObjectRecord) -> None:
        """Check an action of KMS, if ``record`` is an ``aws:kms`` object. Raises: NotAllowed."""
        if label := label_in(record.encryption):
            self._ensure_evaluator().check_kms(KmsUse(action, self.bucket, key, label))

    def allows(self, action: str) -> bool:
        """Whether the rules of the last ``authorize`` also allow ``action`` on the bucket."""
        assert self.is_authorized
        if (rules := self._rules) is None:
            return True
        permission = Permission(action, rules.name)
        return may(self._ensure_evaluator().principal, rules, permission, self.context_for(rules))

    def may_disclose(self, action: str, record: ObjectRecord) -> bool:
        """Whether the response may include data about ``record`` that requires ``action``."""
        if self._rules is None:
            return True
        assert isinstance(self._operation, ops.ReadOperation)
        key = self._operation.key
        version_id = self._operation.version_id
        permission = Permission(action, self._rules.name, key, version_id)
        evaluator = self._ensure_evaluator()
        context = with_version(evaluator.context_for(self._rules), permission)
        if has_existing_tag_keys(permission):
            context = {**context, **context_of_object(record.tags)}
        return may(evaluator.principal, self._rules, permission, context, record)

    def may_disclose_tags(self, record: ObjectRecord) -> bool:
        """Whether the response to a read may show or count the tags of ``record``."""
        assert isinstance(self._operation, ops.ReadOperation)
        version = "" if self._operation.version_id is None else "version"
        return self.may_disclose(f"s3:getobject{version}tagging", record)

    def disclosed_lock(self, lock: ObjectLock, record: ObjectRecord) -> ObjectLock:
        """Return the parts of ``lock`` that a read may show. Each needs its own permission."""
        if not self.may_disclose("s3:getobjectretention", record):
            lock = ObjectLock(legal_hold=lock.legal_hold)
        if not self.may_disclose("s3:getobjectlegalhold", record):
            lock = lock._replace(legal_hold=None)
        return lock

    @property
    def has_acls(self) -> bool:
        """Whether ACLs are enabled on the bucket."""
        return self._rules is not None and self._rules.has_acls

    def owner_id(self, record: ObjectRecord | ListedObject | None = None) -> str:
        """Return the canonical id of the owner of ``record``, or of the bucket."""
        owner = self._caller.account if self._owner is None else self._owner
        if record is not None and self._rules is not None and self._rules.has_acls:
            owner = owner_of(record, self._rules)
        return self._shared.cluster.canonical_id(owner)

    def other_owners(self, entries: Iterable[ListedObject]) -> dict[AccountId, str]:
        """Map the owners of ``entries``, other than the bucket's owner, to their canonical ids."""
        if not self.has_acls:
            return {}
        return {entry.owner: self.owner_id(entry) for entry in entries if entry.owner}

    def other_initiators(self, uploads: Iterable[UploadRecord]) -> dict[AccountId, str]:
        """Map the initiators of ``uploads``, other than the bucket's owner, to canonical ids."""
        accounts = {upload.initiator for upload in uploads if upload.initiator}
        canonical_id = self._shared.cluster.canonical_id
        return {
            account: canonical_id(AccountId("") if account == ROOT_ACCOUNT else account)
            for account in accounts
        }


_HANDLER_RETRIES: Final = (
    ops.DeleteObjects,
    ops.PutObjectAcl,
    ops.Transaction,
    ops.RenameObject,
)
WITH_SOURCE: Final = (ops.CopyObject, ops.UploadPartCopy)
