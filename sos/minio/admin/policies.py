"""The calls of ``mc admin policy``. Pure."""

import json
from collections.abc import Collection
from copy import replace
from typing import Any

from sos.catalog.schema.security.identities import IdentityRecord
from sos.iam.actions import minio
from sos.iam.declaration import GROUP, USER
from sos.iam.scope import Scope, noun
from sos.minio.admin import errors
from sos.minio.admin.routes import route
from sos.minio.admin.users import identity, policy_names
from sos.s3.access.policy.minio import DIALECT_FIELD
from sos.shared.iam_shapes import PolicyName, date_of


def shown_document(stored: str) -> dict[str, Any]:
    document: dict[str, Any] = json.loads(stored)
    document.pop(DIALECT_FIELD, None)
    if isinstance(document["Statement"], dict):  # mc reads only a list.
        document["Statement"] = [document["Statement"]]
    return document


def _document(scope: Scope, name: str) -> str:
    if record := minio.find_policy(scope, name):
        return record.document
    if name not in minio.CANNED_POLICIES:
        raise errors.XMinioAdminNoSuchPolicy
    return minio.CANNED_POLICIES[name]


@route("PUT add-canned-policy", "CreatePolicy")
def add_policy(scope: Scope, *, name: PolicyName, document: str) -> None:
    minio.put_policy(scope, policy_name=name, policy_document=document)


@route("DELETE remove-canned-policy", "DeletePolicy")
def remove_policy(scope: Scope, *, name: str) -> None:
    if name in minio.CANNED_POLICIES:
        raise errors.XMinioAdminInvalidArgument(message=f"The policy {name} is built in.")
    if record := minio.find_policy(scope, name):
        if scope.draft.referrers(scope.account, scope.own_policy(record.name).unique_id, limit=1):
            raise errors.XMinioIAMPolicyInUse
        scope.draft.delete(record)


@route("GET list-canned-policies", "ListUserPolicies")
def list_policies(scope: Scope) -> object:
    stored = {
        minio.name_of(policy): policy.document for policy in scope.draft.policies(scope.account)
    }
    return {name: shown_document(text) for name, text in (minio.CANNED_POLICIES | stored).items()}


@route("GET info-canned-policy", "GetPolicy")
def policy_info(scope: Scope, *, name: str, v: int = 1) -> object:
    info: dict[str, object] = {"PolicyName": name, "Policy": shown_document(_document(scope, name))}
    if record := minio.find_policy(scope, name):
        info["CreateDate"] = date_of(record.created_ms)
        info["UpdateDate"] = date_of(record.versions[-1].created_ms)
    return info if v == 2 else info["Policy"]


@route("POST idp/builtin/policy/attach", "UpdatePolicyAssociation", encrypted=True)
def attach(scope: Scope, *, policies: list[str], user: str = "", group: str = "") -> object:
    holder = _holder(scope, user, group)
    changed = _change(scope, holder, {*policy_names(scope, holder), *policies})
    return {"policiesAttached": changed, "updatedAt": date_of(scope.now_ms)}


@route("POST idp/builtin/policy/detach", "UpdatePolicyAssociation", encrypted=True)
def detach(scope: Scope, *, policies: list[str], user: str = "", group: str = "") -> object:
    holder = _holder(scope, user, group)
    for name in policies:
        _document(scope, name)  # A misspelt name must not pass as already detached.
    changed = _change(scope, holder, set(policy_names(scope, holder)) - set(policies))
    return {"policiesDetached": changed, "updatedAt": date_of(scope.now_ms)}


@route("PUT set-user-or-group-policy", "AttachUserOrGroupPolicy")
def set_policies(
    scope: Scope, *, user_or_group: str, is_group: bool = False, policy_name: str = ""
) -> None:
    holder = identity(scope, GROUP if is_group else USER, user_or_group)
    names = []
    for part in map(str.strip, policy_name.split(",")):
        names += [part] if minio.find_policy(scope, part) else part.split()
    _set(scope, holder, names)


def _holder(scope: Scope, user: str, group: str) -> IdentityRecord:
    if bool(user) == bool(group):
        raise errors.XMinioAdminInvalidArgument(message="Name either a user or a group.")
    return identity(scope, USER if user else GROUP, user or group)


def _change(scope: Scope, holder: IdentityRecord, names: set[str]) -> list[str]:
    """Set the holder's policies, and return the names that were added or removed."""
    changed = sorted(names.symmetric_difference(policy_names(scope, holder)))
    if not changed:
        raise errors.XMinioAdminPolicyChangeAlreadyApplied
    _set(scope, holder, names)
    return changed


def _set(scope: Scope, holder: IdentityRecord, names: Collection[str]) -> None:
    added = sorted(set(names).difference(policy_names(scope, holder)))
    for name in added:
        _document(scope, name)
    kept = [
        policy.unique_id for policy in scope.policies_of(holder) if minio.name_of(policy) in names
    ]
    scope.draft.put(replace(holder, attached_policies=tuple(kept)))
    minio.attach(scope, holder, added)


@route("GET idp/builtin/policy-entities", "ListUserPolicies", encrypted=True)
def entities(
    scope: Scope,
    *,
    user: tuple[str, ...] = (),
    group: tuple[str, ...] = (),
    policy: tuple[str, ...] = (),
) -> object:
    result: dict[str, object] = {"timestamp": date_of(scope.now_ms)}
    for kind, names in ((USER, user), (GROUP, group)):
        if found := [
            identity for name in names if (identity := minio.find_identity(scope, kind, name))
        ]:
            result[f"{noun(kind)}Mappings"] = [_mapping(scope, record) for record in found]
    if policy or not (user or group):
        result["policyMappings"] = [
            {"policy": name, **holders}
            for name, holders in sorted(_holders_by_policy(scope).items())
            if not policy or name in policy
        ]
    return result


def _mapping(scope: Scope, record: IdentityRecord) -> dict[str, object]:
    mapping: dict[str, object] = {
        noun(record.kind): record.name,
        "policies": policy_names(scope, record),
    }
    if groups := scope.groups_of(record):
        mapping["memberOfMappings"] = [_mapping(scope, group) for group in groups]
    return mapping


def _holders_by_policy(scope: Scope) -> dict[str, dict[str, list[str]]]:
    holders: dict[str, dict[str, list[str]]] = {}
    for kind in (USER, GROUP):
        for record in scope.draft.identities(scope.account, kind):
            for name in policy_names(scope, record):
                holders.setdefault(name, {}).setdefault(f"{noun(kind)}s", []).append(record.name)
    return holders
