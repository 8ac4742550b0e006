"""Stores MinIO's users, groups, policies and service accounts as IAM identities. Pure.

A MinIO user is a user with an access key whose id is the user's name. Its service accounts are its
other keys. MinIO's built-in policies can be replaced, so they become ordinary managed policies when
they are first attached. Every action here can be repeated.
"""

import json
import re
from collections.abc import Iterable
from copy import replace
from datetime import datetime
from typing import Final

from sos.catalog.schema.model import AccessKeyRecord
from sos.catalog.schema.security.identities import (
    LEVEL_16_POLICIES,
    IdentityKind,
    IdentityRecord,
    PolicyRecord,
)
from sos.iam.actions import attachments, groups, identities, keys, policies
from sos.iam.declaration import GROUP, USER, On, action
from sos.iam.errors import EntityAlreadyExists, InvalidInput, NoSuchEntity
from sos.iam.scope import BUILTIN_RECORDS, Scope, policy_errors
from sos.s3.access.policy.parser import load_policy_json
from sos.s3.access.policy.text import in_minio_dialect
from sos.s3.access.principals.group_lockout import with_lockout
from sos.shared.iam_shapes import Name, PolicyName, Text


def _allowing(actions: list[str], *without_resource: str) -> str:
    """Return a policy that allows ``actions`` on all buckets, and ``without_resource`` as such."""
    statements = [{"Effect": "Allow", "Action": [name]} for name in without_resource]
    statements.append({"Effect": "Allow", "Action": actions, "Resource": ["arn:aws:s3:::*"]})
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


_DIAGNOSTICS: Final = (
    "BandwidthMonitor ConsoleLog OBDInfo Profiling Prometheus ServerInfo ServerTrace TopLocksInfo"
)
CANNED_POLICIES: Final = {
    "consoleAdmin": _allowing(["s3:*"], "admin:*", "kms:*"),
    "diagnostics": _allowing([f"admin:{name}" for name in _DIAGNOSTICS.split()]),
    "readonly": _allowing(["s3:GetBucketLocation", "s3:GetObject"]),
    "readwrite": _allowing(["s3:*"]),
    "writeonly": _allowing(["s3:PutObject"]),
}
# Names such as "read-only" and "ReadWrite" are free in MinIO, so they are stored with a suffix.
_RESERVED: Final = {
    name.lower() for name in {*BUILTIN_RECORDS, *CANNED_POLICIES} - LEVEL_16_POLICIES
}
_SUFFIX: Final = "@minio"


def _stored_name(name: str) -> str:
    """Return the name under which a MinIO policy is stored. A reserved name gets a suffix."""
    return name + _SUFFIX if name.lower() in _RESERVED and name not in CANNED_POLICIES else name


def name_of(policy: PolicyRecord) -> str:
    """Return the name that MinIO's clients use for a policy."""
    name = policy.name.removesuffix(_SUFFIX)
    return name if _stored_name(name) == policy.name else policy.name


def find_policy(scope: Scope, name: str) -> PolicyRecord | None:
    record = scope.find_policy_named(_stored_name(name)) or scope.find_policy_named(name)
    return record if record and name_of(record) == name else None


def find_identity(scope: Scope, kind: IdentityKind, name: str) -> IdentityRecord | None:
    """Find a user or group by its exact name. Unlike IAM, MinIO distinguishes case."""
    record = scope.find_identity(kind, name)
    return record if record and record.name == name else None


def attach(scope: Scope, holder: IdentityRecord, names: Iterable[str]) -> None:
    for name in names:
        if name in CANNED_POLICIES and find_policy(scope, name) is None:
            put_policy(scope, policy_name=name, policy_document=CANNED_POLICIES[name])
        if (policy := find_policy(scope, name)) is None:
            raise NoSuchEntity(message=f"The policy {name} does not exist.")
        attachments.attach_policy(scope, holder.kind, name=holder.name, policy_arn=policy.name)


@action("PutMinioPolicy", On.OPERATOR_ONLY)
def put_policy(scope: Scope, *, policy_name: PolicyName, policy_document: str) -> None:
    """Create or replace a policy that was written for MinIO."""
    name = _stored_name(policy_name)
    if (other := scope.find_policy_named(name)) and other.name != name:
        raise EntityAlreadyExists(message=f"The policy {other.name} differs only in case.")
    with policy_errors():
        document = in_minio_dialect(policy_document)
    policies.put_policy(scope, policy_name=name, policy_document=document)


@action("PutMinioUser", On.OPERATOR_ONLY, USER)
def put_user(
    scope: Scope,
    *,
    name: Name,
    secret_access_key: keys.Secret,
    enabled: bool | None = None,
    policies: tuple[PolicyName, ...] = (),
) -> None:
    """Create or update a user whose name is its access key, and attach policies."""
    if not re.fullmatch(keys.KEY_ID_PATTERN, name):
        raise InvalidInput(
            message=f"A user name has at least 3 characters: {keys.KEY_ID_CHARACTERS}"
        )
    user = _put_identity(scope, USER, name, enabled)
    store = keys.edit_key if _has_key(scope, user.unique_id, name) else keys.issue_key
    store(scope, name=name, access_key_id=name, secret_access_key=secret_access_key)
    attach(scope, user, policies)


@action("PutMinioGroup", On.OPERATOR_ONLY, GROUP)
def put_group(
    scope: Scope,
    *,
    name: Name,
    members: tuple[Name, ...] = (),
    enabled: bool | None = None,
    policies: tuple[PolicyName, ...] = (),
) -> None:
    """Create or update a group, add members and attach policies."""
    attach(scope, _put_identity(scope, GROUP, name, enabled), policies)
    if enabled is False:
        scope.draft.put(with_lockout(scope.identity(GROUP, name)))
    for member in members:
        groups.add_member(scope, name=name, user_name=_user(scope, member).name)


@action("PutMinioServiceAccount", On.OPERATOR_ONLY, USER)
def put_service_account(
    scope: Scope,
    *,
    access_key_id: keys.KeyId,
    secret_access_key: keys.Secret,
    name: Name = "",
    policy_document: str = "",
    expiration: keys.Time | None = None,
    display_name: Text = "",
    description: Text = "",
    enabled: bool | None = None,
) -> None:
    """Create or replace a further key of a user, or of the account."""
    if find_identity(scope, USER, access_key_id):
        raise EntityAlreadyExists(message=f"The access key id {access_key_id} is a user's name.")
    owner = _user(scope, name).unique_id if name else ""
    store = keys.edit_key if _has_key(scope, owner, access_key_id) else keys.issue_key
    store(
        scope,
        name=name,
        access_key_id=access_key_id,
        secret_access_key=secret_access_key,
        expiration=expiry(expiration),
        policy_document=key_policy(policy_document),
        description=description,
    )
    key = stored_key(scope, access_key_id)
    is_active = key.active if enabled is None else enabled
    scope.draft.put(replace(key, name=display_name, active=is_active))


def stored_key(scope: Scope, access_key: str) -> AccessKeyRecord:
    """Return the draft's record of a key that is known to exist."""
    key = scope.draft.access_key(access_key)
    assert key is not None
    return key


def expiry(expiration: datetime | None) -> datetime | None:
    """Return the expiry time, or None for "never", which MinIO's clients send as year 1 or 1970."""
    return expiration if expiration and expiration.timestamp() > 0 else None


def key_policy(document: str) -> str:
    """Return a service account's stored policy. With an empty one it has its user's rights."""
    with policy_errors():
        fields = load_policy_json(document.encode(errors="surrogatepass") or b"{}")
        return in_minio_dialect(document) if any(fields.values()) else ""


def _user(scope: Scope, name: str) -> IdentityRecord:
    if (user := find_identity(scope, USER, name)) is None:
        raise NoSuchEntity(message=f"The user {name} does not exist.")
    return user


def _put_identity(
    scope: Scope, kind: IdentityKind, name: str, enabled: bool | None
) -> IdentityRecord:
    """Find or create an identity, set its status, and return the record with its old status."""
    record = find_identity(scope, kind, name) or identities.add_identity(scope, kind, name, "/")
    if enabled is not None:
        identities.set_status(scope, kind, name=name, enabled=enabled)
    return record


def _has_key(scope: Scope, owner: str, access_key: str) -> bool:
    """Whether ``owner`` has this key, and it is not revoked.

    The id of a revoked key stays taken until the key is deleted.
    """
    owned = scope.draft.keys_of(scope.account, owner)
    return any(key.access_key == access_key and key.enabled for key in owned)
