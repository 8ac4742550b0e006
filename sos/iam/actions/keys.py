"""The actions for users' access keys. Pure."""

from copy import replace
from datetime import datetime
from typing import Annotated, Final, Literal

from msgspec import UNSET, Meta, UnsetType

from sos.base.names.admin_actions import DEPLOY_WEBSITE
from sos.base.text.validation import text_form
from sos.catalog.rules.security.access_keys import recorded_creator
from sos.catalog.schema.model import AccessKeyId, AccessKeyRecord
from sos.catalog.schema.security.master_keys import with_plain_secret
from sos.iam.access_levels import Access, Names, requested_policy
from sos.iam.declaration import USER, On, action
from sos.iam.errors import EntityAlreadyExists, InvalidInput, LimitExceeded, NoSuchEntity
from sos.iam.scope import Scope
from sos.s3.access.policy.model import Effect
from sos.s3.access.principals.principal import Principal, principal_of
from sos.s3.access.principals.stored_principals import as_user
from sos.shared.iam_results import AccessKey
from sos.shared.iam_shapes import Name, Page, Paging, Single, Text, date_of, single

KEYS_PER_USER_MAX: Final = 100
_LIFETIME_MS_MAX: Final = 100 * 365 * 86400 * 1000

# The pattern omits the characters that separate the fields of a Signature Version 4 credential.
KEY_ID_PATTERN: Final = "(?! )[A-Za-z0-9 ._@+:~-]{3,128}(?<! )"
KEY_ID_CHARACTERS: Final = "ASCII letters, digits, inner spaces and ._@+:~-"
KeyId = Annotated[str, text_form(KEY_ID_PATTERN, f"3 to 128 {KEY_ID_CHARACTERS}")]
Secret = Annotated[str, Meta(min_length=8, max_length=128)]
Time = Annotated[datetime, Meta(tz=True)]


def shown_key(scope: Scope, key: AccessKeyRecord, secret: str | None = None) -> AccessKey:
    user = scope.draft.identity(key.user)
    return AccessKey(
        access_key_id=key.access_key,
        status="Active" if key.is_usable and not key.is_expired(scope.now_ms) else "Inactive",
        create_date=date_of(key.created_ms),
        user_name=None if user is None else user.name,
        secret_access_key=secret,
        expiration=date_of(key.expires_ms) if key.expires_ms else None,
        policy_document=scope.shown(key.policy) or None,
        description=key.description or None,
    )


def _owner(scope: Scope, name: str) -> str:
    """Return a user's id. If the operator names no user, the keys act for the account itself."""
    return "" if scope.is_operator and not name else scope.identity(USER, name).unique_id


def _key(scope: Scope, name: str, access_key_id: str) -> AccessKeyRecord:
    for key in scope.draft.keys_of(scope.account, _owner(scope, name)):
        if key.access_key == access_key_id:
            return key
    # The message omits the id, because a secret may have been pasted in its place.
    raise NoSuchEntity(message="The user has no access key with this id.")


@action("CreateAccessKey", On.IDENTITY, USER)
def create_key(scope: Scope, *, name: Name = "") -> Single[AccessKey]:
    """Create a key for a user, by default the caller. Only this result has the secret."""
    return issue_key(scope, name=scope.identity(USER, name).name)


@action("ListAccessKeys", On.IDENTITY, USER)
def list_keys(scope: Scope, paging: Paging, *, name: Name = "") -> Page[AccessKey]:
    """List a user's keys. A revoked or expired key is `Inactive`."""
    keys = scope.draft.keys_of(scope.account, _owner(scope, name))
    shown = [shown_key(scope, key) for key in keys]
    return paging.page("AccessKeyMetadata", shown, lambda key: key.access_key_id)


@action("UpdateAccessKey", On.IDENTITY, USER)
def update_key(
    scope: Scope, *, access_key_id: KeyId, status: Literal["Active", "Inactive"], name: Name = ""
) -> None:
    """Activate or deactivate a key."""
    key = replace(_key(scope, name, access_key_id), active=status == "Active")
    if key.active and (not key.enabled or key.is_expired(scope.now_ms)):
        raise InvalidInput(message="The key is revoked or has expired. Create a new one.")
    scope.draft.put(key)


@action("DeleteAccessKey", On.IDENTITY, USER)
def delete_key(scope: Scope, *, access_key_id: KeyId, name: Name = "") -> None:
    """Delete a key, which ends its sessions."""
    scope.draft.delete(_key(scope, name, access_key_id))


# --- for the operator -----------------------------------------------------------------------------
@action("IssueAccessKey", On.OPERATOR_ONLY, USER)
def issue_key(
    scope: Scope,
    *,
    name: Name = "",
    access_key_id: KeyId = "",
    secret_access_key: Secret = "",
    expiration: Time | None = None,
    policy_document: Annotated[str, Meta(min_length=1)] = "",  # An empty one would not narrow.
    description: Text = "",
    access: Access | None = None,
    buckets: Names = (),
    prefixes: Names = (),
) -> Single[AccessKey]:
    """Create a key, which a policy can narrow. Without a user, the key acts for the account."""
    policy_document = narrowing_policy(policy_document, access, buckets, prefixes)
    owner = _owner(scope, name)
    if access == "deploy" and owner:
        user = scope.identity(USER, name)
        account = principal_of(scope.account, scope.view.formation().owner_id)
        remedy = f"run `sos user add-access {user.name} --bucket BUCKET --access deploy`"
        require_deployer(as_user(account, scope.draft, user), buckets, remedy)
    if len(scope.draft.keys_of(scope.account, owner)) >= KEYS_PER_USER_MAX:
        raise LimitExceeded(message=f"A user has at most {KEYS_PER_USER_MAX} access keys.")
    key = AccessKeyRecord(
        access_key=AccessKeyId(access_key_id or scope.new_id("SOS")),
        secret_key="",
        root=False,
        enabled=True,
        created_ms=scope.now_ms,
        account=scope.account,
        user=owner,
        expires_ms=expiry_ms(scope, expiration),
        policy=policy_document and scope.checked_policy(policy_document),
        description=description,
        creator=recorded_creator(scope.view, scope.actor.title),
    )
    if scope.draft.access_key(key.access_key) is not None:
        raise EntityAlreadyExists(message=f"The access key id {key.access_key} is taken.")
    secret = secret_access_key or scope.ids.random_bytes(20).hex()
    scope.draft.put(_with_secret(scope, key, secret))
    return single("AccessKey", shown_key(scope, key, None if secret_access_key else secret))


@action("EditAccessKey", On.OPERATOR_ONLY, USER)
def edit_key(
    scope: Scope,
    *,
    access_key_id: KeyId,
    name: Name = "",
    secret_access_key: Secret = "",
    expiration: Time | UnsetType | None = UNSET,
    policy_document: str | None = None,
    description: Text | None = None,
) -> Single[AccessKey]:
    """Change a key. A null expiry time or an empty policy removes that limit."""
    key = _key(scope, name, access_key_id)
    # A new secret ends the key's sessions, so a script that sets the same secret changes nothing.
    if secret_access_key not in ("", with_plain_secret(key, scope.master_keys).secret_key):
        key = _with_secret(scope, key, secret_access_key)
    if expiration is not UNSET:
        key = replace(key, expires_ms=expiry_ms(scope, expiration))
    if policy_document is not None:
        policy = policy_document and scope.checked_policy(policy_document, key.policy)
        key = replace(key, policy=policy)
    if description is not None:
        key = replace(key, description=description)
    scope.draft.put(key)
    return single("AccessKey", shown_key(scope, key))


def narrowing_policy(document: str, access: Access | None, buckets: Names, prefixes: Names) -> str:
    """Return the policy that the arguments of IssueAccessKey describe, or ""."""
    if access and not document:
        return requested_policy(access, buckets, prefixes)
    if access or buckets or prefixes:
        raise InvalidInput(message="Give either a policy, or Access with its buckets and prefixes.")
    return document


def require_deployer(owner: Principal, buckets: Names, remedy: str) -> None:
    """Refuse a deploy key if no policy of its owner allows sos:DeployWebsite.

    Even SOSAdministrator does not allow that action.
    """
    grants = [
        statement
        for policy in owner.policies or ()
        for statement in policy.covering(DEPLOY_WEBSITE)
        if statement.effect is Effect.ALLOW
    ]
    for bucket in buckets or ("",):
        if not any(not bucket or grant.may_concern(bucket) for grant in grants):
            raise InvalidInput(
                message="A key has no more rights than its owner, who lacks sos:DeployWebsite in "
                f"{bucket or 'every bucket'}. An administrator can {remedy}."
            )


def _with_secret(scope: Scope, key: AccessKeyRecord, secret: str) -> AccessKeyRecord:
    if not secret.isprintable():
        raise InvalidInput(message="A secret key is one line of printable characters.")
    if secret == with_plain_secret(scope.view.root_key(), scope.master_keys).secret_key:
        raise InvalidInput(message="This is the root secret key. Choose another secret.")
    return scope.draft.with_secret(key, secret, scope.master_keys)


def expiry_ms(scope: Scope, expiration: datetime | None) -> int:
    if expiration is None:
        return 0
    expires_ms = int(expiration.timestamp() * 1000)
    if not 0 < expires_ms - scope.now_ms <= _LIFETIME_MS_MAX:
        raise InvalidInput(message="The expiry time must be within the next 100 years.")
    return expires_ms
