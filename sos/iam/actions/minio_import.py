"""The actions of `sos import --identities`. Pure.

Each one creates an entry whole, or confirms that an equal one exists. The only change to an entry
is to disable a key or a group that MinIO has disabled, and to add members to such a group.
In a dry run, the policies, groups and user that an entry refers to need not exist yet.
"""

from copy import replace

from sos.catalog.rules.security.identity_draft import IdentityDraft
from sos.catalog.schema.model import AccessKeyRecord
from sos.catalog.schema.security.identities import IdentityRecord
from sos.catalog.schema.security.identity_tables import DELETED_HOLDERS, holder_digest
from sos.catalog.schema.security.master_keys import with_plain_secret
from sos.iam.actions import groups, identities, keys, minio
from sos.iam.declaration import GROUP, USER, On, action
from sos.iam.errors import EntityAlreadyExists, InvalidInput
from sos.iam.scope import BUILTIN_RECORDS, Scope, policy_errors
from sos.s3.access.policy.containment import allows_no_more, rows_of
from sos.s3.access.policy.references import Row
from sos.s3.access.policy.text import in_minio_dialect, is_same_policy
from sos.s3.access.principals.group_lockout import has_lockout, is_locked_out, without_lockout
from sos.shared.iam_shapes import Name, PolicyName, Shape, Text


class Imported(Shape, frozen=True):
    is_new: bool
    is_newly_disabled: bool = False


class ImportedGroup(Imported, frozen=True):
    has_lockout: bool = False  # Release 0.9.0 never sets this.


class Compared(Shape, frozen=True):
    may_allow_more: bool


@action("ImportMinioPolicy", On.OPERATOR_ONLY)
def import_policy(
    scope: Scope, *, policy_name: PolicyName, policy_document: str, dry_run: bool = False
) -> Imported:
    """Create a policy from MinIO, unless an equal one exists."""
    old = minio.find_policy(scope, policy_name)
    if old and old.unique_id not in BUILTIN_RECORDS:
        with policy_errors():
            document = in_minio_dialect(policy_document)
        return _require_equal(statements=is_same_policy(old.document, document))
    scope = _rehearsal(scope) if dry_run else scope
    scope = replace(scope, is_import=True)
    minio.put_policy(scope, policy_name=policy_name, policy_document=policy_document)
    return Imported(is_new=True)


@action("ImportMinioGroup", On.OPERATOR_ONLY, GROUP)
def import_group(
    scope: Scope,
    *,
    name: Name,
    enabled: bool,
    policies: tuple[PolicyName, ...] = (),
    dry_run: bool = False,
) -> ImportedGroup:
    """Create an empty group from MinIO, unless one with the same rights exists."""
    if old := minio.find_identity(scope, GROUP, name):
        _require_equal(
            status=old.enabled or not enabled,
            policies=_has_exactly_policies(scope, without_lockout(old), policies),
        )
        is_newly_disabled = not enabled and not has_lockout(old)
        if is_newly_disabled and not dry_run:
            minio.put_group(scope, name=name, enabled=False)
        return ImportedGroup(
            is_new=False, is_newly_disabled=is_newly_disabled, has_lockout=not enabled
        )
    scope = _rehearsal(scope, policies) if dry_run else scope
    minio.put_group(scope, name=name, enabled=enabled, policies=policies)
    return ImportedGroup(is_new=True, has_lockout=not enabled)


@action("ImportMinioUser", On.OPERATOR_ONLY, USER)
def import_user(
    scope: Scope,
    *,
    name: Name,
    secret_access_key: keys.Secret,
    enabled: bool,
    policies: tuple[PolicyName, ...] = (),
    member_of: tuple[Name, ...] = (),
    dry_run: bool = False,
) -> Imported:
    """Create a user from MinIO with its memberships, unless an equal one exists."""
    if old := minio.find_identity(scope, USER, name):
        key = scope.draft.access_key(name)
        if key is None or key.user != old.unique_id:
            return _require_equal(key=False)
        if old.enabled and not enabled and _secret(scope, key) == secret_access_key:
            identities.set_status(
                _rehearsal(scope) if dry_run else scope, USER, name=name, enabled=False
            )
            return Imported(is_new=False, is_newly_disabled=True)
        locking = _new_lockouts(scope, old, member_of)
        if locking and _secret(scope, key) == secret_access_key:
            for group in locking:
                groups.add_member(
                    _rehearsal(scope) if dry_run else scope, name=group, user_name=name
                )
            return Imported(is_new=False, is_newly_disabled=True)
        return _require_equal(
            secret=_secret(scope, key) == secret_access_key,
            # Release 0.9.0 imported the members of a disabled group as disabled.
            status=(old.enabled == enabled or is_locked_out(scope.draft, old)) and key.is_usable,
            policies=_has_exactly_policies(scope, old, policies),
            groups={group.name for group in scope.groups_of(old)} == set(member_of),
        )
    _refuse_deleted(scope, f"user {name}", f"key {name}")
    scope = _rehearsal(scope, policies) if dry_run else scope
    minio.put_user(
        scope, name=name, secret_access_key=secret_access_key, enabled=enabled, policies=policies
    )
    for group in member_of:
        if dry_run:
            minio.put_group(scope, name=group)
        groups.add_member(scope, name=group, user_name=name)
    return Imported(is_new=True)


@action("ImportMinioServiceAccount", On.OPERATOR_ONLY, USER)
def import_service_account(
    scope: Scope,
    *,
    access_key_id: keys.KeyId,
    secret_access_key: keys.Secret,
    enabled: bool,
    name: Name = "",
    policy_document: str = "",
    expiration: keys.Time | None = None,
    display_name: Text = "",
    description: Text = "",
    dry_run: bool = False,
) -> Imported:
    """Create a service account from MinIO, unless an equal one exists.

    A new account that has already expired is refused.
    """
    expires = minio.expiry(expiration)
    expires_ms = int(expires.timestamp() * 1000) if expires else 0
    if old := scope.draft.access_key(access_key_id):
        owner = scope.draft.identity(old.user)
        is_same_key = old.account == scope.account and _secret(scope, old) == secret_access_key
        if is_same_key and old.is_usable and not enabled:
            if not dry_run:
                scope.draft.put(replace(old, active=False))
            return Imported(is_new=False, is_newly_disabled=True)
        return _require_equal(
            owner=old.account == scope.account and (owner.name if owner else "") == name,
            secret=_secret(scope, old) == secret_access_key,
            status=old.is_usable == enabled,
            policy=is_same_policy(old.policy, minio.key_policy(policy_document)),
            expiry=old.expires_ms == expires_ms,
        )
    _refuse_deleted(scope, f"key {access_key_id}")
    if 0 < expires_ms <= scope.now_ms:
        raise InvalidInput(message="The service account has expired.")
    scope = _rehearsal(scope) if dry_run else scope
    if dry_run and name and not minio.find_identity(scope, USER, name):
        identities.add_identity(scope, USER, name, "/")
    minio.put_service_account(
        replace(scope, is_import=True),
        name=name,
        access_key_id=access_key_id,
        secret_access_key=secret_access_key,
        policy_document=policy_document,
        expiration=expiration,
        display_name=display_name,
        description=description,
        enabled=enabled,
    )
    return Imported(is_new=True)


@action("CompareMinioKey", On.OPERATOR_ONLY, USER)
def compare_key(
    scope: Scope,
    *,
    access_key_id: keys.KeyId,
    secret_access_key: keys.Secret,
    enabled: bool,
    name: Name = "",
    user_policies: tuple[str, ...] = (),
    policy_document: str = "",
    expiration: keys.Time | None = None,
) -> Compared:
    """Report whether a key may allow more than it does in MinIO.

    The arguments describe the key in MinIO, with the documents of its user and its groups.
    """
    key = scope.draft.access_key(access_key_id)
    if key is None or key.account != scope.account or key.root or not key.is_usable:
        return Compared(may_allow_more=False)
    user = scope.draft.identity(key.user)
    if user and (not user.enabled or is_locked_out(scope.draft, user)):
        return Compared(may_allow_more=False)
    with policy_errors():
        user_limit = rows_of(map(in_minio_dialect, user_policies))
    key_limit = minio.key_policy(policy_document)
    expires = minio.expiry(expiration)
    is_within = (
        enabled
        and _secret(scope, key) == secret_access_key
        and (user.name if user else "") == name
        and (not expires or 0 < key.expires_ms <= int(expires.timestamp() * 1000))
        and (not user or allows_no_more(_statements_for(scope, user), user_limit))
        and (not key_limit or _is_limited_to(key, key_limit))
    )
    return Compared(may_allow_more=not is_within)


def _statements_for(scope: Scope, user: IdentityRecord) -> list[Row]:
    """Return the statements that apply to a user. A disabled group keeps only its Denies."""
    rows: list[Row] = []
    for holder in (user, *scope.groups_of(user)):
        documents = [policy.document for policy in scope.policies_of(holder)]
        documents += (document for _, document in holder.inline_policies)
        rows += (row for row in rows_of(documents) if holder.enabled or row["Effect"] == "Deny")
    return rows


def _is_limited_to(key: AccessKeyRecord, document: str) -> bool:
    return bool(key.policy) and allows_no_more(rows_of([key.policy]), rows_of([document]))


def _new_lockouts(scope: Scope, user: IdentityRecord, member_of: tuple[str, ...]) -> list[str]:
    """Return the groups in ``member_of`` that lock their members out, and lack ``user``."""
    found = filter(None, (minio.find_identity(scope, GROUP, name) for name in member_of))
    return [
        group.name for group in found if has_lockout(group) and group.unique_id not in user.groups
    ]


def _refuse_deleted(scope: Scope, *labels: str) -> None:
    """Raise InvalidInput if the account has deleted one of these, so that it stays deleted."""
    deleted = scope.view.get(DELETED_HOLDERS, scope.account)
    if deleted and any(holder_digest(label) in deleted.digests for label in labels):
        raise InvalidInput(message="It was deleted in SOS, and stays deleted.")


def _rehearsal(scope: Scope, policies: tuple[str, ...] = ()) -> Scope:
    """Return a scope whose changes are discarded, with placeholders for missing ``policies``."""
    scope = replace(scope, draft=IdentityDraft(scope.view))
    placeholder = minio.CANNED_POLICIES["readonly"]
    for name in policies:
        if minio.find_policy(scope, name) is None:
            minio.put_policy(scope, policy_name=name, policy_document=placeholder)
    return scope


def _require_equal(**is_equal: bool) -> Imported:
    """Report an entry as existing, or raise EntityAlreadyExists with the aspects that differ."""
    if different := ", ".join(aspect for aspect in is_equal if not is_equal[aspect]):
        raise EntityAlreadyExists(message=f"SOS keeps its own, which differs in: {different}.")
    return Imported(is_new=False)


def _secret(scope: Scope, key: AccessKeyRecord) -> str:
    return with_plain_secret(key, scope.master_keys).secret_key


def _has_exactly_policies(scope: Scope, holder: IdentityRecord, policies: tuple[str, ...]) -> bool:
    wanted = {minio.find_policy(scope, name) for name in policies}
    return set(scope.policies_of(holder)) == wanted and not holder.inline_policies
