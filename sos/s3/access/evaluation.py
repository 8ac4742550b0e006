"""Evaluates the policies and ACLs that apply to one request.

``sos.s3.access.authorize`` decides when a request needs that, and fences its commands.
"""

from collections.abc import Mapping
from copy import replace
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from sos.base.errors import NotAllowed
from sos.base.names.kms_key import DEFAULT_KMS_KEY, KmsKey
from sos.base.names.snapshot_names import is_alias, split_alias
from sos.base.timing.clock import Clock
from sos.catalog.schema.commands import SeenSource
from sos.catalog.schema.model import (
    NOBODY,
    ROOT_ACCOUNT,
    AccountId,
    BucketRecord,
    BucketSetting,
    Encryption,
    EncryptionMode,
    KmsLabel,
    ObjectRecord,
    account_number,
)
from sos.catalog.schema.security.condition_keys import COPY_SOURCE, SLASHLESS_SOURCE
from sos.catalog.store.reading.views import View
from sos.s3.access.actions import (
    DELETE,
    PUT,
    PUT_ACL,
    PUT_TAGGING,
    Permission,
    deniable_permission,
    required_permissions,
    source_permission,
    source_tags_permission,
)
from sos.s3.access.buckets.acl import (
    BUCKET_OWNER,
    accounts_in,
    grants_nothing_but_to,
    simplified,
    unknown_grantee,
)
from sos.s3.access.buckets.rules_cache import RulesCache, read_rules
from sos.s3.access.decisions import Grant
from sos.s3.access.fencing import FencingToken
from sos.s3.access.history.bucket_snapshots import check_snapshot_operation
from sos.s3.access.history.past_objects import (
    PastKeys,
    check_past,
    decide_past,
    later_states,
    without_old_acl,
)
from sos.s3.access.kms import (
    KmsUse,
    check_fork,
    check_kms,
    label_in,
    label_of_write,
    needs_decryption,
)
from sos.s3.access.limited_keys import check_bucket
from sos.s3.access.permissions import (
    CONTENT_ACTIONS,
    BucketRules,
    denial_error,
    find_grant,
    is_denied,
    may,
    may_list_key,
    stored_acl,
)
from sos.s3.access.policy.context import (
    CONNECTION_KEYS,
    ENCRYPTION_CONTEXTS,
    PRESIGNED,
    context_of_connection,
    context_of_encryption,
    context_of_listing,
    context_of_object,
    context_of_operation,
    context_of_request,
    context_of_tags,
    has_existing_tag_keys,
    uses_encryption_keys,
    with_encryption,
    with_kms_key,
    with_version,
)
from sos.s3.access.policy.kms_denies import DECRYPT, GENERATE_DATA_KEY, KMS_ACTIONS
from sos.s3.auth.caller import Caller
from sos.s3.auth.callers import Callers
from sos.s3.cluster_info import ClusterInfo
from sos.s3.documents.tagging import Tags
from sos.s3.errors import AccessDenied, InvalidArgument, InvalidRequest, NoSuchBucket
from sos.s3.http.head import RequestHead
from sos.s3.protocol.encryption import SSE_HEADER
from sos.s3.routing import operations as ops
from sos.service.catalog_access.lookups import Lookups

if TYPE_CHECKING:
    from sos.s3.client import Client

_NO_CONTEXT: Final[dict[str, str]] = {}
_NO_BUCKET: Final = -1  # No bucket has this id.
WITH_DOCUMENT: Final = (ops.PutObjectTagging, ops.PutObjectLock)  # The body has condition keys.
PLAIN_READS: Final = (ops.GetObject, ops.HeadObject)
_OBJECT_READS: Final = (*PLAIN_READS, ops.GetObjectAttributes)
_WithAcl = ops.PutObject | ops.PostObject | ops.CopyObject | ops.CreateMultipartUpload


class SourceAccess(Enum):
    """What the caller may learn about the source of a copy."""

    READABLE = auto()
    MISSING = auto()
    DENIED = auto()  # by a Deny statement, whether or not the object exists
    HIDDEN = auto()  # no grant lets the caller read the object, or learn that it is missing


class SharedState(Struct, frozen=True):
    """The state that all authorizations in one gateway share."""

    cluster: ClusterInfo
    clock: Clock
    rules: RulesCache
    callers: Callers
    minio_compat: bool = False
    kms_key: KmsKey = DEFAULT_KMS_KEY


class Evaluator:
    """Checks the permissions of one operation, and records what the decision depended on.

    The defaults are class attributes, because most requests never change them.
    """

    # Set if a decision used an object or an upload, which change without a new access epoch.
    depends_on_object = False
    source_epoch = 0  # the access epoch of the bucket that a copy reads
    # The commit index of the copy source if the decision depends on it, or 0 for a missing source.
    _seen_index: int | None = None
    _seen_source: SeenSource | None = None  # the tags and ACL of that source
    _source_encryption: Encryption | None = None
    _copied_tags: Tags = ()  # the tags that a copy takes from its source
    _grant: Grant | None = None  # what allows the write or delete
    _new_object_acl = ""
    _document_context: Mapping[str, str] | None = None  # None until the body is read
    _context: Mapping[str, str] | None = None  # the condition keys, computed on first use
    _now_ms: int | None = None
    _overrides: Mapping[str, str | None] = _NO_CONTEXT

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
        self.principal = caller.principal
        self.key = caller.key
        self._operation = operation
        self._head = head
        self._client = client
        self._auth_type = auth_type

    @property
    def has_document(self) -> bool:
        """Whether the condition keys of the request's body have been added."""
        return self._document_context is not None

    def add_document_context(self, keys: Mapping[str, str]) -> None:
        """Add the condition keys from the request's XML body."""
        self._document_context = keys
        self.renew_time()

    def override_context(self, keys: Mapping[str, str | None]) -> None:
        """Replace condition keys, for a part of a transaction. A value of None removes its key."""
        self._overrides = keys
        self.renew_time()

    def renew_time(self) -> None:
        """Make the next check evaluate the conditions of a policy at its own time."""
        self._context = self._now_ms = None

    def missing_bucket(self, name: str) -> BucketRecord:
        """Return an empty bucket of the caller's account, which stands in for a missing one.

        The bucket may exist by the time a write is applied, so the caller's policies must decide.
        """
        self.depends_on_object = True
        return BucketRecord(
            name=name,
            bucket_id=_NO_BUCKET,
            created_ms=0,
            object_count=0,
            size_bytes=0,
            owner=self.principal.account,
        )

    def rules_of(self, view: View, bucket: BucketRecord) -> BucketRules:
        if bucket.bucket_id == _NO_BUCKET:
            return read_rules(view, bucket)
        return self._shared.rules.of(view, bucket)

    def check_operation(
        self, view: View, lookups: Lookups, bucket: BucketRecord, rules: BucketRules
    ) -> None:
        """Check the operation, its source and the ACL of a new object. Raises: NotAllowed."""
        self._copied_tags = self._authorize_source(view, lookups, bucket)
        for permission in required_permissions(self._operation):
            record = self._check_permission(view, bucket, permission)
            is_read = isinstance(self._operation, PLAIN_READS)
            if is_read and record is not None and permission.version_id is None:
                lookups.handed_over = (view, bucket, permission.key), record
            if record is not None and record.encryption is not None:
                self._check_kms_read(bucket, permission.key, record.encryption.kms_label)
        if deniable := deniable_permission(self._operation):
            self._check_permission(view, bucket, deniable, is_implied=True)
        if self._copied_tags and isinstance(self._operation, ops.CopyObject):
            tagging = Permission(PUT_TAGGING, bucket.name, self._operation.key)
            self._check_permission(view, bucket, tagging, is_implied=self._implies_tagging(rules))
        if isinstance(self._operation, _WithAcl):
            self._authorize_new_acl(view, rules, self._operation)
            if self.principal.kms_denies or not self._auth_type:
                self._check_kms_write(view, bucket, self._operation.key)
        elif isinstance(self._operation, ops.UploadOperation):
            self._check_kms_upload(view, bucket, self._operation)
        elif isinstance(self._operation, ops.SnapshotOperation):
            context = self.context_for(rules)
            check_snapshot_operation(self.principal, rules, self._operation, context)
            if isinstance(self._operation, ops.ForkBucket):
                check_fork(self.principal)
        elif isinstance(self._operation, ops.GetBucketChanges):
            # The feed needs no grant of the history, but it names the keys that were deleted.
            keys = PastKeys(self._operation.list.prefix, is_prefix=True)
            context = self.context_for(rules)
            if decide_past(self.principal, rules, keys, context).is_explicit_deny:
                check_past(self.principal, rules, keys, context)

    def check_kms(self, use: KmsUse) -> None:
        """Check that the caller may use the KMS key in this way. Raises: NotAllowed."""
        self._check_is_signed(use.label)
        if self.principal.kms_denies:
            check_kms(self.principal, use, self._read_context(), self._shared.kms_key)

    def _check_is_signed(self, label: KmsLabel) -> None:
        if self.principal.account != NOBODY:
            return
        message = "Access Denied: an aws:kms object needs a signed request."
        if self._shared.kms_key.minio_compat:
            if self._shared.cluster.kms_key_for(label).minio_compat:
                return
            message += " The store has run in AWS mode, and --s3-anonymous-kms is not set."
        raise NotAllowed(AccessDenied(message=message))

    def _check_kms_read(self, bucket: BucketRecord, key: str, label: KmsLabel | None) -> None:
        if label is None or not isinstance(self._operation, _OBJECT_READS):
            return
        self._check_is_signed(label)
        if needs_decryption(self._operation):
            self.check_kms(KmsUse(DECRYPT, bucket.name, key, label))

    def _check_kms_write(self, view: View, bucket: BucketRecord, key: str) -> None:
        """Check a new object. ``view`` must be as new as the one that chose its encryption."""
        may_be_named = SSE_HEADER in self._head.headers or self._auth_type == PRESIGNED
        if not (may_be_named or self._source_encryption or bucket.has(BucketSetting.ENCRYPTION)):
            return
        context = self._read_context()
        if label := label_of_write(view, bucket, context, self._source_encryption):
            self.check_kms(KmsUse(GENERATE_DATA_KEY, bucket.name, key, label))

    def _check_kms_upload(
        self, view: View, bucket: BucketRecord, operation: ops.UploadOperation
    ) -> None:
        """Check a later step of an upload, whose encryption was fixed at its start."""
        source = self._source_encryption
        has_encrypted_source = source is not None and source.mode is EncryptionMode.SSE_S3
        may_be_refused = has_encrypted_source or self.principal.kms_denies or not self._auth_type
        if not may_be_refused or isinstance(operation, ops.AbortMultipartUpload):
            return
        upload = view.upload(operation.upload)
        if upload is None or (upload.bucket_id, upload.key) != (bucket.bucket_id, operation.key):
            self.depends_on_object = True  # an older view may not have the upload yet
        elif label := label_in(upload.encryption):
            for action in (DECRYPT,) if isinstance(operation, ops.ListParts) else KMS_ACTIONS:
                self.check_kms(KmsUse(action, bucket.name, operation.key, label))
        elif has_encrypted_source and upload.encryption is None:
            message = (
                "The source is encrypted, and this upload would store it in clear. Start"
                f" the upload with {SSE_HEADER}, or give the bucket a default encryption."
            )
            raise NotAllowed(InvalidRequest(message=message))

    def _implies_tagging(self, rules: BucketRules) -> bool:
        """Whether a copy may keep its tags without a grant.

        MinIO mode allows that, unless a policy depends on tags.
        """
        return self._shared.minio_compat and not any(
            source.uses_object_tags or source.uses_document_keys
            for source in (self.principal, rules.policy)
            if source is not None
        )

    def check_snapshot(self, view: View, lookups: Lookups, alias: str, key: str) -> None:
        """Check that the caller may read the snapshot, and that it exists. Raises: NotAllowed.

        ``key`` is the object that the request reads, or "".
        """
        bucket = found = lookups.bucket(view, alias)
        if found is None and (names := split_alias(alias)):
            # Authorize against the real bucket first, so that a caller without the permission
            # cannot learn which snapshots exist.
            bucket = view.bucket(names[0])
        if bucket is not None:
            try:
                check_bucket(self.key, bucket.name)
            except AccessDenied as error:
                raise NotAllowed(error) from error
            rules = self.rules_of(view, bucket)
            if key:
                check_past(self.principal, rules, PastKeys(key), self.context_for(rules))
            else:
                self._check_permission(view, bucket, Permission(ops.READ_SNAPSHOT, bucket.name))
            if isinstance(self._operation, ops.ListObjects | ops.ListObjectsV2):
                listed = PastKeys(self._operation.list.prefix, is_prefix=True)
                check_past(self.principal, rules, listed, self.context_for(rules))
        if found is None:
            missing = NoSuchBucket(alias, message="No snapshot has this alias.")
            raise NotAllowed(missing if self._auth_type else AccessDenied())

    def token(self, access_epoch: int) -> FencingToken:
        """Return the fencing token for the last ``check_operation``."""
        return FencingToken(
            access_epoch=access_epoch,
            source_access_epoch=self.source_epoch,
            acl=self._new_object_acl,
            # An ACL's WRITE grant does not cover the existing objects of other accounts (S3 User
            # Guide, ACL overview).
            own_objects_only=self._grant is Grant.ACL,
            seen_index=self._seen_index,
            seen_source=self._seen_source,
        )

    def source_access(self, view: View, lookups: Lookups) -> SourceAccess:
        """Authorize only the source of a copy, and report whether it exists in ``view``."""
        permission = source_permission(self._operation)
        assert permission is not None
        if is_alias(permission.bucket):
            self.check_snapshot(view, lookups, permission.bucket, permission.key)
        bucket = lookups.bucket(view, permission.bucket)
        if bucket is None:
            return SourceAccess.MISSING
        rules = self.rules_of(view, bucket)
        in_bucket = replace(permission, bucket=bucket.name)
        if is_denied(
            self.principal, rules, in_bucket, with_version(self.context_for(rules), permission)
        ):
            return SourceAccess.DENIED
        try:
            record = self._check_permission(view, bucket, permission)
        except NotAllowed:
            return SourceAccess.HIDDEN
        return SourceAccess.MISSING if record is None else SourceAccess.READABLE

    def _authorize_new_acl(self, view: View, rules: BucketRules, operation: _WithAcl) -> None:
        """Authorize and compute the ACL of a new object.

        A caller who writes under a policy also needs s3:PutObjectAcl to grant access to other
        accounts.
        """
        acl = operation.acl
        if acl:
            permission = Permission(PUT_ACL, operation.bucket, operation.key)
            context = self.context_for(rules)
            if is_denied(self.principal, rules, permission, context):
                raise NotAllowed(AccessDenied())
            canonical_id = self._shared.cluster.canonical_id
            bucket_owner_id = canonical_id(rules.owner)
            owners = {BUCKET_OWNER, bucket_owner_id, canonical_id(self.principal.account)}
            is_by_policy = self._grant is Grant.POLICY or self.principal.is_restricted
            needs_grant = is_by_policy and not grants_nothing_but_to(owners, acl)
            if needs_grant and not may(self.principal, rules, permission, context):
                raise NotAllowed(AccessDenied())
            owner = self.principal.account if rules.has_acls else rules.owner
            acl = simplified(acl, owner_id=canonical_id(owner), bucket_owner_id=bucket_owner_id)
            self.check_grantees(view, acl)
        self._new_object_acl = stored_acl(self.principal, rules, acl)
        if self._shared.minio_compat and self.principal.account == NOBODY:
            # Give the object to the bucket's owner. If the anonymous account owned it, every
            # anonymous client could read it, and the bucket's owner could not.
            self._new_object_acl = ""

    def check_grantees(self, view: View, acl: str) -> None:
        """Check that all grantees exist. Accounts are never removed. Raises: NotAllowed."""
        unknown = accounts_in(acl) - self._shared.cluster.builtin_ids
        for canonical_id in sorted(unknown):
            account = view.account(account_number(AccountId(canonical_id)))
            if account is None or account.account != canonical_id:
                raise NotAllowed(unknown_grantee(canonical_id))

    def _authorize_source(self, view: View, lookups: Lookups, target: BucketRecord) -> Tags:
        """Authorize the source of a copy, and return the copied tags that need a permission.

        Raises: NotAllowed.
        """
        self.source_epoch = 0
        self._seen_index = None
        self._seen_source = None
        self._source_encryption = None
        self._copied_tags = ()
        permission = source_permission(self._operation)
        if permission is None:
            return ()
        if is_alias(permission.bucket):
            self.check_snapshot(view, lookups, permission.bucket, permission.key)
        bucket = lookups.bucket(view, permission.bucket)
        if bucket is None:
            if not self.principal.is_restricted:
                return ()
            bucket = self.missing_bucket(permission.bucket)
        if bucket.name != permission.bucket:  # A condition on the source also covers its aliases.
            source = f"{bucket.name}/{permission.key}"
            self.override_context({**self._overrides, COPY_SOURCE: source})
        if bucket.drops_leading_slash or (
            bucket.is_mirror and self.rules_of(view, bucket).drops_leading_slash
        ):
            self.override_context({**self._overrides, SLASHLESS_SOURCE: "true"})
        self.source_epoch = bucket.access_epoch
        record = self._check_permission(view, bucket, permission)
        self._source_encryption = None if record is None else record.encryption
        if label := label_in(self._source_encryption):
            self.check_kms(KmsUse(DECRYPT, bucket.name, permission.key, label))
        if not (target.access_epoch or self.source_epoch or self.principal.is_restricted):
            return ()
        # The decision used this version's tags and ACL, so apply must copy exactly this version.
        self._seen_index = 0 if record is None else record.commit_index
        if record is None:
            return ()
        self._seen_source = SeenSource(record.tags, record.acl)
        tags_permission = source_tags_permission(self._operation)
        if tags_permission is None or not record.tags:
            return ()
        is_implied = self._shared.minio_compat and not self._reveals(view, target, record.tags)
        self._check_permission(view, bucket, tags_permission, is_implied=is_implied)
        return record.tags

    def _reveals(self, view: View, target: BucketRecord, tags: Tags) -> bool:
        """Whether the caller could read the source's tags from its copy."""
        assert isinstance(self._operation, ops.CopyObject)
        rules = self.rules_of(view, target)
        key = self._operation.key
        context = {**self.context_for(rules), **context_of_object(tags)}
        return any(
            may(self.principal, rules, Permission(action, target.name, key), context)
            for action in ("s3:getobjecttagging", "s3:getobjectversiontagging")
        )

    def _check_permission(
        self, view: View, bucket: BucketRecord, permission: Permission, *, is_implied: bool = False
    ) -> ObjectRecord | None:
        """Check one permission. Return its object if the decision used it. Raises: NotAllowed.

        An implied permission needs no grant, but a Deny still applies.
        """
        rules = self.rules_of(view, bucket)
        principal = self.principal
        policy = rules.policy
        is_past = permission.bucket != bucket.name
        if is_past:
            permission = replace(permission, bucket=bucket.name)
            self._check_later_states(view, bucket, permission)
        if self._awaits_document and (
            principal.uses_document_keys or (policy is not None and policy.uses_document_keys)
        ):
            return None  # checked after the body is read; ``fence`` asserts that
        context = with_version(self.context_for(rules), permission)
        if permission.action == PUT and (
            uses_encryption_keys(principal.condition_keys)
            or (policy is not None and uses_encryption_keys(policy.condition_keys))
        ):
            context = self._with_upload_encryption(view, rules, permission, context)
        reads = permission.key != "" and permission.action.startswith("s3:getobject")
        sees_tags = (
            principal.uses_object_tags or (policy is not None and policy.uses_object_tags)
        ) and has_existing_tag_keys(permission)
        record = None
        if reads or sees_tags or permission.action in CONTENT_ACTIONS:
            record = self._find(view, bucket, permission)
        if sees_tags:
            self.depends_on_object = True
            context = {**context, **context_of_object(() if record is None else record.tags)}
        is_owner = principal.account == bucket.owner and not principal.is_restricted
        judged = without_old_acl(principal, rules, record) if is_past and record else record
        grant = find_grant(principal, rules, permission, context, judged)
        if permission.action in (PUT, DELETE):
            self._grant = grant
        is_allowed = grant is not None
        if reads and record is not None and not is_owner:
            # The key may be gone in a newer view, and only a caller who may list it may learn that.
            self.depends_on_object = True
        is_missing = reads and record is None and bucket.bucket_id != _NO_BUCKET
        if is_missing and not (is_allowed and self._shared.minio_compat):
            # The callers who may list a key learn that it is missing (S3 API: GetObject), and in
            # MinIO mode so do those who may read it. A conditional delete still needs its grant,
            # because the key may exist when it is applied.
            has_acl_grants = rules.has_acls and not principal.is_restricted
            if has_acl_grants or not isinstance(self._operation, ops.DeleteObject):
                is_allowed |= not is_denied(principal, rules, permission, context)
            is_allowed = is_allowed and may_list_key(principal, rules, permission.key, context)
        if not is_allowed and (is_implied or self._is_own_upload(view, bucket)):
            is_allowed = not is_denied(principal, rules, permission, context)
        if not is_allowed:
            raise NotAllowed(denial_error(principal, rules, permission, context, self._head.method))
        if not self._auth_type:
            self._client.note_authenticated()
        return record

    def _check_later_states(self, view: View, past: BucketRecord, permission: Permission) -> None:
        """Refuse a read of an old object if a later state's tags or ACL deny it.

        Raises: NotAllowed.
        """
        rules = self.rules_of(view, past)
        principal = self.principal
        for record in later_states(view, principal, rules, past, permission.key):
            self.depends_on_object = True
            context = {**self.context_for(rules), **context_of_object(record.tags)}
            if not may(principal, rules, permission, context, record):
                error = denial_error(principal, rules, permission, context, self._head.method)
                raise NotAllowed(error)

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
        kms_key = self._shared.kms_key
        if upload is not None:
            return with_encryption(context, context_of_encryption(upload.encryption), kms_key)
        self.depends_on_object = True  # an older view may not have the upload yet
        choices = (with_encryption(context, keys, kms_key) for keys in ENCRYPTION_CONTEXTS)
        allowed = (choice for choice in choices if may(self.principal, rules, permission, choice))
        return next(allowed, context)

    def _is_own_upload(self, view: View, bucket: BucketRecord) -> bool:
        """Whether the caller aborts or lists an upload that it started, which needs no grant.

        See S3 User Guide, Multipart upload API and permissions. A missing upload counts as the
        caller's if the caller may write the key, so that an abort can be retried.

        An upload records only the account that started it, so a restricted caller needs the grant.
        """
        if self.principal.is_restricted:
            return False
        operation = self._operation
        if not isinstance(operation, ops.AbortMultipartUpload | ops.ListParts):
            return False
        self.depends_on_object = True  # an older view may not have the upload yet
        upload = view.upload(operation.upload)
        if upload is None:
            permission = Permission(PUT, operation.bucket, operation.key)
            rules = self.rules_of(view, bucket)
            return may(self.principal, rules, permission, self.context_for(rules))
        account = self.principal.account or ROOT_ACCOUNT
        return upload.bucket_id == bucket.bucket_id and upload.initiator == account != NOBODY

    @property
    def _awaits_document(self) -> bool:
        return not self.has_document and type(self._operation) in WITH_DOCUMENT

    def _find(
        self, view: View, bucket: BucketRecord, permission: Permission
    ) -> ObjectRecord | None:
        if bucket.bucket_id == _NO_BUCKET:
            return None
        if permission.version_id is None:
            record = view.visible_object(bucket, permission.key)
            return None if record is None or record.is_marker else record
        try:
            version = self._shared.cluster.parse_version_id(permission.version_id)
        except InvalidArgument:
            return None
        return view.visible_version(bucket, permission.key, version)

    def context_for(self, rules: BucketRules) -> Mapping[str, str]:
        """Return the request's condition keys, or none if no policy uses them."""
        has_conditions = rules.policy is not None and rules.policy.condition_keys
        if not (has_conditions or self.principal.needs_request_context):
            return _NO_CONTEXT
        if self._context is None:
            if not has_conditions and self.principal.condition_keys <= CONNECTION_KEYS:
                return context_of_connection(
                    self._client.address,
                    self._client.scheme,
                    region=self._shared.cluster.constants.region,
                    now_ms=self._request_time_ms(),
                )
            self._context = self._read_context()
        if self._copied_tags:
            return {**self._context, **context_of_tags(self._copied_tags)}
        return self._context

    def _request_time_ms(self) -> int:
        """Return the time for the conditions, which the first call fixes."""
        if self._now_ms is None:
            self._now_ms = self._shared.clock.wall_ms()
        return self._now_ms

    def _read_context(self) -> Mapping[str, str]:
        now_ms = self._request_time_ms()
        found = {
            **context_of_request(
                self._head,
                self._client,
                auth_type=self._auth_type,
                region=self._shared.cluster.constants.region,
                now_ms=now_ms,
            ),
            **context_of_listing(self._operation, self._head.params),
            **context_of_operation(self._operation, now_ms),
            **(self._document_context or _NO_CONTEXT),
            **self._overrides,
        }
        present = {key: text for key, text in found.items() if text is not None}
        return with_kms_key(present, self._shared.kms_key)
