"""The calls of ``mc admin accesskey`` and ``mc admin user svcacct``. Pure.

Unlike in MinIO, listings have no temporary credentials, because SOS does not store them.
"""

import hmac
import json
from copy import replace
from typing import Final, Literal

from msgspec import UNSET

from sos.catalog.schema.model import AccessKeyRecord
from sos.catalog.schema.security.master_keys import with_plain_secret
from sos.iam.actions import keys, minio
from sos.iam.declaration import USER
from sos.iam.scope import Scope
from sos.minio.admin import errors
from sos.minio.admin.policies import shown_document
from sos.minio.admin.routes import own_name, require, root_name, route, signed
from sos.minio.admin.users import identity
from sos.s3.access.principals.group_lockout import is_locked_out, without_stale_lockout
from sos.s3.errors import AccessDenied
from sos.shared.iam_shapes import Text, date_of

_Status = Literal["on", "enabled", "off", "disabled"]
_ACTIVE: Final = ("on", "enabled")
_LIST: Final = "ListServiceAccounts"


def _authorize(scope: Scope, permission: str, user: str) -> Scope:
    """Authorize a call about the keys of ``user``, which is "" for the account itself."""
    is_account = signed(scope).caller.principal.policies is None
    if not user and not is_account and permission != _LIST:
        raise AccessDenied(message="Access Denied: only root can change root's service accounts.")
    return require(scope, permission, is_own=user == own_name(scope))


def _for_user(scope: Scope, permission: str, given: str) -> tuple[Scope, str]:
    """Authorize a call that names a user, by default the caller's, and return that user."""
    name = own_name(scope) if given in ("", signed(scope).caller.access_key) else given
    if name is None:
        raise errors.XMinioAdminInvalidArgument(message="Name a user, because the caller is none.")
    user = "" if name == root_name(scope) else name
    return _authorize(scope, permission, user), user


def _for_key(scope: Scope, permission: str, access_key: str) -> tuple[Scope, str, AccessKeyRecord]:
    """Authorize a call that names a service account, and return its user and its record."""
    key = scope.draft.access_key(access_key)
    if key is not None and key.incarnation and key.account == scope.account:
        owner = scope.draft.identity(key.user)
        if (user := owner.name if owner else "") != access_key:
            return _authorize(scope, permission, user), user, key
    require(scope, permission, is_own=True)
    raise errors.XMinioInvalidIAMCredentials


def _keys_of(scope: Scope, user: str) -> list[AccessKeyRecord]:
    owner = identity(scope, USER, user).unique_id if user else ""
    return [key for key in scope.draft.keys_of(scope.account, owner) if key.access_key != user]


def _shown(scope: Scope, user: str, key: AccessKeyRecord) -> dict[str, object]:
    return {
        "accessKey": key.access_key,
        "parentUser": user or root_name(scope),
        "accountStatus": "on" if key.is_usable and not key.is_expired(scope.now_ms) else "off",
        "impliedPolicy": not key.policy,
        "name": key.name,
        "description": key.description,
        "expiration": date_of(key.expires_ms),
    }


@route("PUT add-service-account", encrypted=True)
def add(
    scope: Scope,
    *,
    target_user: str = "",
    access_key: keys.KeyId = "",
    secret_key: keys.Secret = "",
    policy: str = "",
    name: Text = "",
    description: Text = "",
    comment: Text = "",
    expiration: keys.Time | None = None,
    status: _Status = "on",
) -> object:
    """Unlike in MinIO, the call can be repeated with the same user and secret."""
    allowed, user = _for_user(scope, "CreateServiceAccount", target_user)
    access_key = access_key or scope.new_id("SOS")
    secret_key = secret_key or scope.ids.random_bytes(20).hex()
    owned = _keys_of(scope, user)
    if old := scope.draft.access_key(access_key):
        old_secret = with_plain_secret(old, scope.master_keys).secret_key
        if old not in owned or not hmac.compare_digest(old_secret.encode(), secret_key.encode()):
            raise errors.XMinioIAMServiceAccountNotAllowed
        _authorize(scope, "UpdateServiceAccount", user)
    minio.put_service_account(
        allowed,
        name=user,
        access_key_id=access_key,
        secret_access_key=secret_key,
        policy_document=policy,
        expiration=expiration,
        display_name=name,
        description=description or comment,
        enabled=None if status in _ACTIVE else False,
    )
    key = minio.stored_key(scope, access_key)
    if old:  # An init script must not lift the limits that were set since its last run.
        expires_ms = key.expires_ms or old.expires_ms
        key = replace(key, policy=key.policy or old.policy, expires_ms=expires_ms)
        scope.draft.put(key)
    expiry = date_of(key.expires_ms)
    return {"credentials": {"accessKey": access_key, "secretKey": secret_key, "expiration": expiry}}


@route("POST update-service-account", encrypted=True, status=204)
def update(
    scope: Scope,
    *,
    access_key: str,
    new_secret_key: keys.Secret = "",
    new_policy: str | None = None,
    new_name: Text = "",
    new_description: Text | None = None,
    new_expiration: keys.Time | None = None,
    new_status: _Status | None = None,
) -> None:
    scope, user, key = _for_key(scope, "UpdateServiceAccount", access_key)
    scope.draft.put(replace(key, name=new_name or key.name))
    keys.edit_key(
        scope,
        name=user,
        access_key_id=access_key,
        secret_access_key=new_secret_key,
        expiration=UNSET if new_expiration is None else minio.expiry(new_expiration),
        policy_document=None if new_policy is None else minio.key_policy(new_policy),
        description=new_description,
    )
    if new_status is not None:
        status: Literal["Active", "Inactive"] = "Active" if new_status in _ACTIVE else "Inactive"
        keys.update_key(scope, name=user, access_key_id=access_key, status=status)


@route("DELETE delete-service-account", status=204)
def delete(scope: Scope, *, access_key: str) -> None:
    scope, _, key = _for_key(scope, "RemoveServiceAccount", access_key)
    scope.draft.delete(key)


@route("GET info-access-key", encrypted=True)
@route("GET info-service-account", encrypted=True)
def info(scope: Scope, *, access_key: str) -> object:
    scope, user, key = _for_key(scope, _LIST, access_key)
    documents = [key.policy] if key.policy else _inherited_documents(scope, user)
    statements = [row for text in documents for row in shown_document(text)["Statement"]]
    return _shown(scope, user, key) | {
        "policy": json.dumps({"Version": "2012-10-17", "Statement": statements}),
        "expiration": date_of(key.expires_ms) if key.expires_ms else None,
        "userType": "Service Account",
        "userProvider": "builtin",
    }


def _inherited_documents(scope: Scope, user: str) -> list[str]:
    if not user:
        return [minio.CANNED_POLICIES["consoleAdmin"]]
    record = identity(scope, USER, user)
    if is_locked_out(scope.draft, record):
        return []
    groups = map(without_stale_lockout, scope.groups_of(record))
    holders = [record, *(group for group in groups if group.enabled)]
    inline = [text for holder in holders for _, text in holder.inline_policies]
    return inline + [policy.document for holder in holders for policy in scope.policies_of(holder)]


@route("GET list-service-accounts", encrypted=True)
def list_of_user(scope: Scope, *, user: str = "") -> dict[str, object]:
    scope, user = _for_user(scope, _LIST, user)
    return {"accounts": [_shown(scope, user, key) for key in _keys_of(scope, user)]}


@route("GET list-access-keys-bulk", encrypted=True)
def list_of_users(
    scope: Scope,
    *,
    users: tuple[str, ...] = (),
    all_: bool = False,
    list_type: Literal["all", "users-only", "svcacc-only", "sts-only"] = "all",
) -> object:
    if list_type == "sts-only":
        raise errors.XMinioAdminInvalidArgument(message="SOS stores no temporary credentials.")
    if all_:
        try:
            require(scope, "ListUsers")
        except AccessDenied as error:
            # With exactly this message, mc asks again for the caller's own keys.
            raise AccessDenied(message="Access Denied.") from error
        records = scope.draft.identities(scope.account, USER)
        users = (root_name(scope), *(record.name for record in records))
    listed = {}
    for name in users or (own_name(scope) or "",):
        accounts = list_of_user(scope, user=name)["accounts"] or None
        if accounts or list_type != "svcacc-only":
            listed[name] = {"serviceAccounts": None if list_type == "users-only" else accounts}
    return listed
