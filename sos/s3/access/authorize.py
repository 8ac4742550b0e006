"""Authorizes one request: its operation, the source of a copy, and each key of a batch delete.

``sos.service.session`` calls ``authorize`` in each view that answers the request, and ``fence`` on
each command that it proposes.

A bucket whose access settings have never changed has access epoch 0. Only its owner may use it, so
the common case needs one comparison. The ``Authorizer`` checks the limits of the access key
beforehand. They are checked again here if a view has a newer revision of them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from enum import Enum, auto
from functools import cached_property
from typing import TYPE_CHECKING, Final, NamedTuple

from sos.base.errors import NotAllowed
from sos.catalog.schema.commands import CopyObject, SeenSource
from sos.catalog.schema.model import NOBODY, ROOT_ACCOUNT, AccountId, EncryptionMode, account_number
from sos.catalog.schema.results import Rejection
from sos.s3.access.acl import (
    BUCKET_OWNER,
    NO_OP_ACLS,
    accounts_in,
    grants_nothing_but_to,
    simplified,
    unknown_grantee,
)
from sos.s3.access.actions import (
    DELETE,
    PUT,
    PUT_ACL,
    PUT_TAGGING,
    Permission,
    entry_permissions,
    required_permissions,
    source_permission,
    source_tags_permission,
)
from sos.s3.access.fencing import FencingToken, with_key_revision, with_token
from sos.s3.access.limited_keys import allows_key, check_limits
from sos.s3.access.permissions import (
    CONTENT_ACTIONS,
    BucketRules,
    Grant,
    Principal,
    check_acl,
    denial_error,
    find_grant,
    is_denied,
    may,
    may_list_key,
    owner_of,
    principal_of,
    stored_acl,
)
from sos.s3.access.policy_context import (
    context_of_object,
    context_of_operation,
    context_of_principal,
    context_of_request,
    context_of_tags,
    has_existing_tag_keys,
    uses_encryption_keys,
    with_encryption,
    with_entry,
    with_version,
)
from sos.s3.errors import AccessDenied, InvalidArgument
from sos.s3.routing import operations as ops

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from sos.base.clock import Clock
    from sos.catalog.schema.commands import Command, DeleteEntry
    from sos.catalog.schema.model import AccessKeyRecord, BucketRecord, ObjectRecord, UploadRecord
    from sos.catalog.schema.results import ListedObject, Result
    from sos.catalog.store.views import View
    from sos.s3.access.rules_cache import RulesCache
    from sos.s3.client import Client
    from sos.s3.cluster_info import ClusterInfo
    from sos.s3.documents.tagging import Tags
    from sos.s3.http.head import RequestHead
    from sos.service.lookups import Lookups

_NO_CONTEXT: Final[dict[str, str]] = {}
Check = Callable[[Principal, BucketRules], None]  # raises NotAllowed


class SourceAccess(Enum):
    """What the caller may learn about the source of a copy."""

    READABLE = auto()
    MISSING = auto()
    DENIED = auto()  # by a Deny statement, whether or not the object exists
    HIDDEN = auto()  # nothing lets the caller read it, or learn that it is missing


class SharedState(NamedTuple):
    """What the authorizations of all requests of a gateway use."""

    cluster: ClusterInfo
    clock: Clock
    rules: RulesCache


class RequestAuthorization:
    """The authorization state of one request. Implements ``sos.service.session.Authorization``.

    The defaults are class attributes, because most requests never change them and need not pay to
    initialize them.
    """

    is_authorized = False
    _checks: tuple[Check, ...] = ()
    _epoch = 0  # the bucket's access epoch at the last ``authorize``
    _source_epoch = 0
    _rules: BucketRules | None = None  # the bucket's rules, if they were needed
    # The commit index of the copy source if the decision depends on it, or 0 for a missing source.
    _seen_index: int | None = None
    _seen_source: SeenSource | None = None  # the tags and ACL of that source
    _copied_tags: Tags = ()  # the tags that a copy takes from its source
    _copies_any_version = False  # False if the service has read the bytes of one version
    _grant: Grant | None = None  # what allows the write or delete
    _new_object_acl = ""
    _owner: AccountId | None = None  # the bucket's owner; None means the caller
    _requested_acl = ""  # for the bucket or for an existing object
    _document_context: Mapping[str, str] | None = None  # None until the body is read
    _context: Mapping[str, str] | None = None  # the condition keys, computed on first use
    # For a part of a transaction, the condition keys that replace the request's. None removes one.
    _part_context: Mapping[str, str | None] = _NO_CONTEXT
    # Set if the decision used an object or an upload, which change without a new access epoch.
    depends_on_object = False

    def __init__(
        self,
        shared: SharedState,
        key: AccessKeyRecord,
        operation: ops.BucketOperation,
        head: RequestHead,
        client: Client,
        auth_type: str,
    ) -> None:
        self._shared = shared
        self._key = key
        self._operation = operation
        self._head = head
        self._client = client
        self._auth_type = auth_type

    @property
    def bucket(self) -> str:
        return self._operation.bucket

    @property
    def needs_precheck(self) -> bool:
        """Whether more must be checked than bucket ownership, which apply checks by itself."""
        return (
            self._checks != ()
            or getattr(self._operation, "acl", "") not in NO_OP_ACLS
            or self._requested_acl not in NO_OP_ACLS
            or self._document_context is not None
        )

    @property
    def handler_retries(self) -> bool:
        """Whether the handler must retry by itself, because the access rules shape its command."""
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
        self._document_context, self._context = keys, None
        self.is_authorized = False

    def renew_time(self) -> None:
        """Make the next ``authorize`` evaluate the conditions of a policy at its own time."""
        self._context = None

    # --- called by the session --------------------------------------------------------------------
    def authorize(self, view: View, lookups: Lookups) -> None:
        """Check that the request is allowed in ``view``. Raises: NotAllowed."""
        if self._auth_type and not self._key.root:
            self._follow_key_limits(view, lookups)
        bucket = lookups.bucket(view, self._operation.bucket)
        if (
            bucket is None
            or bucket.access_epoch
            or bucket.owner != self._key.account
            or self.needs_precheck
            or type(self._operation) in WITH_SOURCE
        ):
            self._authorize_fully(view, lookups, bucket)
        elif self._epoch:  # the bucket was deleted and created again
            self._epoch, self._rules, self._owner = 0, None, None
        self.is_authorized = True

    def _follow_key_limits(self, view: View, lookups: Lookups) -> None:
        key = lookups.enabled_key(view, self._key.access_key)
        if key is None or key.revision <= self._key.revision:
            return
        try:
            check_limits(key, self._operation)
        except AccessDenied as error:
            raise NotAllowed(error) from error
        self._key = key

    def fence(self, command: Command) -> Command:
        """Return ``command`` with the fencing token of the last ``authorize``."""
        assert not self._awaits_document, "fenced before the body's condition keys were read"
        if self._key.revision:
            command = with_key_revision(command, self._key)
        if not (self._epoch or self._source_epoch):
            return command
        self._copies_any_version = (
            isinstance(command, CopyObject) and command.expect_commit_index is None
        )
        return with_token(command, self._token())

    def _token(self) -> FencingToken:
        return FencingToken(
            access_epoch=self._epoch,
            source_access_epoch=self._source_epoch,
            acl=self._new_object_acl,
            # An ACL's WRITE grant does not cover the existing objects of other accounts (S3 User
            # Guide, ACL overview).
            own_objects_only=self._grant is Grant.ACL,
            seen_index=self._seen_index,
            seen_source=self._seen_source,
        )

    def is_stale(self, result: Result) -> bool:
        """Whether apply rejected the command only because its fencing token was stale."""
        return result is Rejection.ACCESS_CHANGED or (
            result is Rejection.SOURCE_CHANGED and self._copies_any_version
        )

    # --- called by handlers -----------------------------------------------------------------------
    def source_access(self, view: View, lookups: Lookups) -> SourceAccess:
        """Authorize only the source of a copy, and report whether it exists in ``view``."""
        permission = source_permission(self._operation)
        assert permission is not None
        bucket = lookups.bucket(view, permission.bucket)
        if bucket is None:
            return SourceAccess.MISSING
        rules = self._shared.rules.of(view, bucket)
        if is_denied(
            self._principal, rules, permission, with_version(self._context_for(rules), permission)
        ):
            return SourceAccess.DENIED
        try:
            record = self._check_permission(view, bucket, permission)
        except NotAllowed:
            return SourceAccess.HIDDEN
        return SourceAccess.MISSING if record is None else SourceAccess.READABLE

    def authorize_entry(self, entry: DeleteEntry) -> DeleteEntry | None:
        """Authorize one key of a DeleteObjects under the rules of the last ``authorize``.

        Returns the entry to propose, or None if the key is denied.
        """
        if not allows_key(self._key, entry.key):
            return None
        if self._rules is None:
            return entry
        assert isinstance(self._operation, ops.DeleteObjects)
        principal, rules = self._principal, self._rules
        context = with_entry(self._context_for(rules), entry)
        grants = [
            find_grant(principal, rules, permission, with_version(context, permission))
            for permission in entry_permissions(self._operation, entry)
        ]
        if None in grants:
            return None
        return replace(entry, own_objects_only=True) if grants[0] is Grant.ACL else entry

    @property
    def allows_every_key(self) -> bool:
        """Whether the last ``authorize`` found the bucket's owner, with no rule or key prefix."""
        return self.is_authorized and self._rules is None and not self._key.prefixes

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
        try:
            check_limits(self._key, operation)
        except AccessDenied as error:
            raise NotAllowed(error) from error
        part = RequestAuthorization(
            self._shared, self._key, operation, self._head, self._client, self._auth_type
        )
        part._part_context = context
        part.authorize(view, lookups)
        return part._token()

    def may_disclose(self, action: str, record: ObjectRecord) -> bool:
        """Whether the response may include data about ``record`` that requires ``action``."""
        if self._rules is None:
            return True
        assert isinstance(self._operation, ops.ReadOperation)
        key, version_id = self._operation.key, self._operation.version_id
        permission = Permission(action, self.bucket, key, version_id)
        context = with_version(self._context_for(self._rules), permission)
        if has_existing_tag_keys(permission):
            context = {**context, **context_of_object(record.tags)}
        return may(self._principal, self._rules, permission, context, record)

    @property
    def has_acls(self) -> bool:
        """Whether ACLs are enabled on the bucket."""
        return self._rules is not None and self._rules.has_acls

    def owner_id(self, record: ObjectRecord | ListedObject | None = None) -> str:
        """Return the canonical id of the owner of ``record``, or of the bucket."""
        owner = self._key.account if self._owner is None else self._owner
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
            each: canonical_id(AccountId("") if each == ROOT_ACCOUNT else each) for each in accounts
        }

    # --- evaluation of policies and ACLs ----------------------------------------------------------
    def _authorize_fully(self, view: View, lookups: Lookups, bucket: BucketRecord | None) -> None:
        if bucket is None:
            self._hide_missing_bucket()
            return
        rules = self._shared.rules.of(view, bucket)
        self._owner, self._epoch, self._rules = bucket.owner, bucket.access_epoch, rules
        self._copied_tags = self._authorize_source(view, lookups)
        for permission in required_permissions(self._operation):
            self._check_permission(view, bucket, permission)
        if self._copied_tags and isinstance(self._operation, ops.CopyObject):
            self._check_permission(
                view, bucket, Permission(PUT_TAGGING, bucket.name, self._operation.key)
            )
        if isinstance(self._operation, _WithAcl):
            self._authorize_new_acl(view, rules, self._operation)
        if self._requested_acl:
            check_acl(rules, self._requested_acl)
            self._check_grantees(view, self._requested_acl)
        for check in self._checks:
            check(self._principal, rules)

    def _authorize_new_acl(self, view: View, rules: BucketRules, operation: _WithAcl) -> None:
        """Authorize and compute the ACL of a new object.

        A caller who writes under a policy also needs s3:PutObjectAcl to grant access to other
        accounts.
        """
        acl = operation.acl
        if acl:
            permission = Permission(PUT_ACL, operation.bucket, operation.key)
            context = self._context_for(rules)
            if is_denied(self._principal, rules, permission, context):
                raise NotAllowed(AccessDenied())
            owners = {
                BUCKET_OWNER,
                self.owner_id(),
                self._shared.cluster.canonical_id(self._key.account),
            }
            needs_grant = self._grant is Grant.POLICY and not grants_nothing_but_to(owners, acl)
            if needs_grant and not may(self._principal, rules, permission, context):
                raise NotAllowed(AccessDenied())
            owner = self._key.account if rules.has_acls else rules.owner
            acl = simplified(
                acl,
                owner_id=self._shared.cluster.canonical_id(owner),
                bucket_owner_id=self.owner_id(),
            )
            self._check_grantees(view, acl)
        self._new_object_acl = stored_acl(self._principal, rules, acl)

    def _check_grantees(self, view: View, acl: str) -> None:
        """Check that all grantees exist. Accounts are never removed. Raises: NotAllowed."""
        unknown = accounts_in(acl) - self._shared.cluster.builtin_ids
        for canonical_id in sorted(unknown):
            account = view.account(account_number(AccountId(canonical_id)))
            if account is None or account.account != canonical_id:
                raise NotAllowed(unknown_grantee(canonical_id))

    def _hide_missing_bucket(self) -> None:
        """Deny an anonymous request for a missing bucket. Other callers get NoSuchBucket later."""
        if self._key.account == NOBODY:
            raise NotAllowed(AccessDenied())

    def _authorize_source(self, view: View, lookups: Lookups) -> Tags:
        """Authorize the source of a copy, and return the copied tags that need a permission.

        Raises: NotAllowed.
        """
        self._source_epoch, self._seen_index, self._seen_source = 0, None, None
        self._copied_tags = ()
        permission = source_permission(self._operation)
        bucket = None if permission is None else lookups.bucket(view, permission.bucket)
        if permission is None or bucket is None:
            return ()
        self._source_epoch = bucket.access_epoch
        record = self._check_permission(view, bucket, permission)
        if not (self._epoch or self._source_epoch):
            return ()
        # The decision used this version's tags and ACL, so apply must copy exactly this version.
        self._seen_index = 0 if record is None else record.commit_index
        if record is None:
            return ()
        self._seen_source = SeenSource(record.tags, record.acl)
        tags_permission = source_tags_permission(self._operation)
        if tags_permission is None or not record.tags:
            return ()
        self._check_permission(view, bucket, tags_permission)
        return record.tags

    def _check_permission(
        self, view: View, bucket: BucketRecord, permission: Permission
    ) -> ObjectRecord | None:
        """Check one permission. Return its object if the decision used it. Raises: NotAllowed."""
        rules, principal = self._shared.rules.of(view, bucket), self._principal
        policy = rules.policy
        if self._awaits_document and policy is not None and policy.uses_document_keys:
            return None  # checked after the body is read; ``fence`` asserts that
        context = with_version(self._context_for(rules), permission)
        if (
            permission.action == PUT
            and policy is not None
            and uses_encryption_keys(policy.condition_keys)
        ):
            context = self._with_upload_encryption(view, rules, permission, context)
        reads = permission.key != "" and permission.action.startswith("s3:getobject")
        sees_tags = (
            policy is not None and policy.uses_object_tags and has_existing_tag_keys(permission)
        )
        record = None
        if reads or sees_tags or permission.action in CONTENT_ACTIONS:
            record = self._find(view, bucket, permission)
        if sees_tags:
            self.depends_on_object = True
            context = {**context, **context_of_object(() if record is None else record.tags)}
        grant = find_grant(principal, rules, permission, context, record)
        if permission.action in (PUT, DELETE):
            self._grant = grant
        is_allowed = grant is not None
        if reads and record is not None and principal.account != bucket.owner:
            # The key may be gone in a newer view, and only a caller who may list it may learn that.
            self.depends_on_object = True
        if reads and record is None:
            # Exactly the callers who may list a key learn that it is missing (S3 API: GetObject). A
            # conditional delete still needs its grant, because the key may exist when it is
            # applied.
            if rules.has_acls or not isinstance(self._operation, ops.DeleteObject):
                is_allowed |= not is_denied(principal, rules, permission, context)
            is_allowed = is_allowed and may_list_key(principal, rules, permission.key, context)
        if not is_allowed and self._is_own_upload(view, bucket):
            is_allowed = not is_denied(principal, rules, permission, context)
        if not is_allowed:
            raise NotAllowed(denial_error(principal, rules, permission, context, self._head.method))
        if not self._auth_type:
            self._client.note_authenticated()
        return record

    def _with_upload_encryption(
        self, view: View, rules: BucketRules, permission: Permission, context: Mapping[str, str]
    ) -> Mapping[str, str]:
        """Give a part or a completion the encryption keys of its upload, as it has no such headers.

        A missing upload takes any mode that the policy allows, so that the caller gets NoSuchUpload
        or the result of its earlier completion.
        """
        if not isinstance(self._operation, ops.UploadOperation):
            return context
        upload = view.upload(self._operation.upload)
        if upload is not None:
            encryption = upload.encryption
            return with_encryption(context, None if encryption is None else encryption.mode)
        self.depends_on_object = True  # an older view may not have the upload yet
        choices = (with_encryption(context, mode) for mode in (None, *EncryptionMode))
        allowed = (each for each in choices if may(self._principal, rules, permission, each))
        return next(allowed, context)

    def _is_own_upload(self, view: View, bucket: BucketRecord) -> bool:
        """Whether the caller aborts or lists an upload that it started, which needs no grant.

        See S3 User Guide, Multipart upload API and permissions. A missing upload counts as the
        caller's if the caller may write the key, so that an abort can be retried.
        """
        operation = self._operation
        if not isinstance(operation, ops.AbortMultipartUpload | ops.ListParts):
            return False
        self.depends_on_object = True  # an older view may not have the upload yet
        upload = view.upload(operation.upload)
        if upload is None:
            permission = Permission(PUT, operation.bucket, operation.key)
            rules = self._shared.rules.of(view, bucket)
            return may(self._principal, rules, permission, self._context_for(rules))
        account = self._key.account or ROOT_ACCOUNT
        return upload.bucket_id == bucket.bucket_id and upload.initiator == account != NOBODY

    @property
    def _awaits_document(self) -> bool:
        return self._document_context is None and type(self._operation) in _WITH_DOCUMENT

    def _find(
        self, view: View, bucket: BucketRecord, permission: Permission
    ) -> ObjectRecord | None:
        if permission.version_id is None:
            record = view.object(bucket.bucket_id, permission.key)
            return None if record is None or record.is_marker else record
        try:
            version = self._shared.cluster.parse_version_id(permission.version_id)
        except InvalidArgument:
            return None
        return view.version(bucket.bucket_id, permission.key, version)

    @cached_property
    def _principal(self) -> Principal:
        return principal_of(self._key.account, self._shared.cluster.constants.owner_id)

    def _context_for(self, rules: BucketRules) -> Mapping[str, str]:
        """Return the request's condition keys, or none if the policy has no conditions."""
        if rules.policy is None or not rules.policy.condition_keys:
            return _NO_CONTEXT
        if self._context is None:
            self._context = self._read_context()
        if self._copied_tags:
            return {**self._context, **context_of_tags(self._copied_tags)}
        return self._context

    def _read_context(self) -> Mapping[str, str]:
        """Compute the condition keys. This runs on first use, which fixes the request's time."""
        now_ms = self._shared.clock.wall_ms()
        found = {
            **context_of_request(
                self._head,
                self._client,
                auth_type=self._auth_type,
                region=self._shared.cluster.constants.region,
                now_ms=now_ms,
            ),
            **context_of_principal(self._principal),
            **context_of_operation(self._operation, now_ms),
            **(self._document_context or _NO_CONTEXT),
            **self._part_context,
        }
        return {key: text for key, text in found.items() if text is not None}


_WITH_DOCUMENT: Final = (ops.PutObjectTagging, ops.PutObjectLock)
_HANDLER_RETRIES: Final = (
    ops.DeleteObjects,
    ops.PutObjectAcl,
    ops.Transaction,
    ops.RenameObject,
)
WITH_SOURCE: Final = (ops.CopyObject, ops.UploadPartCopy)
_WithAcl = ops.PutObject | ops.PostObject | ops.CopyObject | ops.CreateMultipartUpload
