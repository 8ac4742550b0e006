"""The calls of ``mc admin user`` and ``mc admin group``. Pure."""

from typing import Literal

from sos.catalog.schema.security.identities import IdentityKind, IdentityRecord
from sos.iam.actions import groups, identities, minio
from sos.iam.actions.keys import Secret
from sos.iam.declaration import GROUP, USER
from sos.iam.scope import Scope
from sos.minio.admin import errors
from sos.minio.admin.routes import own_name, require, route, signed
from sos.shared.iam_shapes import Name

_Status = Literal["enabled", "disabled"]


def identity(scope: Scope, kind: IdentityKind, name: str) -> IdentityRecord:
    if (record := minio.find_identity(scope, kind, name)) is None:
        raise errors.XMinioAdminNoSuchUser if kind is USER else errors.XMinioAdminNoSuchGroup
    return record


def policy_names(scope: Scope, record: IdentityRecord) -> list[str]:
    return sorted(map(minio.name_of, scope.policies_of(record)))


def _shown_user(scope: Scope, user: IdentityRecord) -> dict[str, object]:
    fields = {
        "status": "enabled" if user.enabled else "disabled",
        "policyName": ",".join(policy_names(scope, user)),
        "memberOf": sorted(group.name for group in scope.groups_of(user)),
    }
    return {name: value for name, value in fields.items() if value}


@route("PUT add-user", encrypted=True)
def add_user(
    scope: Scope, *, access_key: Name, secret_key: Secret, status: _Status = "enabled"
) -> None:
    """Create a user, or change its secret and status.

    A user can change its own secret without a permission, but its service accounts cannot.
    """
    is_own = access_key == signed(scope).caller.access_key == own_name(scope)
    scope = require(scope, "CreateUser", is_own=is_own)
    minio.put_user(
        scope, name=access_key, secret_access_key=secret_key, enabled=status == "enabled"
    )


@route("GET user-info")
def user_info(scope: Scope, *, access_key: str) -> object:
    scope = require(scope, "GetUser", is_own=access_key == own_name(scope))
    return _shown_user(scope, identity(scope, USER, access_key))


@route("GET list-users", "ListUsers", encrypted=True)
def list_users(scope: Scope) -> object:
    users = scope.draft.identities(scope.account, USER)
    return {user.name: _shown_user(scope, user) for user in users}


@route("PUT set-user-status")
def set_user_status(scope: Scope, *, access_key: str, status: _Status) -> None:
    scope = require(scope, "EnableUser" if status == "enabled" else "DisableUser")
    name = identity(scope, USER, access_key).name
    identities.set_status(scope, USER, name=name, enabled=status == "enabled")


@route("PUT set-group-status")
def set_group_status(scope: Scope, *, group: str, status: _Status) -> None:
    """A disabled group locks its members out, whatever else allows their requests."""
    scope = require(scope, "EnableGroup" if status == "enabled" else "DisableGroup")
    minio.put_group(scope, name=identity(scope, GROUP, group).name, enabled=status == "enabled")


@route("DELETE remove-user", "DeleteUser")
def remove_user(scope: Scope, *, access_key: str) -> None:
    scope.draft.delete(identity(scope, USER, access_key))


@route("PUT update-group-members")
def update_members(
    scope: Scope, *, group: Name, members: tuple[str, ...] = (), is_remove: bool = False
) -> None:
    """Adding members creates the group, and removing no members deletes it."""
    scope = require(scope, "RemoveUserFromGroup" if is_remove else "AddUserToGroup")
    users = [identity(scope, USER, name) for name in dict.fromkeys(members)]
    if not is_remove:
        minio.put_group(scope, name=group, members=members)
        return
    record = identity(scope, GROUP, group)
    for user in users:
        if record.unique_id in user.groups:
            groups.remove_member(scope, name=group, user_name=user.name)
    if not users:
        if scope.draft.referrers(scope.account, record.unique_id, limit=1):
            raise errors.XMinioAdminGroupNotEmpty
        scope.draft.delete(record)


@route("GET groups", "ListGroups")
def list_groups(scope: Scope) -> object:
    return [group.name for group in scope.draft.identities(scope.account, GROUP)]


@route("GET group", "GetGroup")
def group_info(scope: Scope, *, group: str) -> object:
    record = identity(scope, GROUP, group)
    return {
        "name": record.name,
        "status": "enabled" if record.enabled else "disabled",
        "members": sorted(
            user.name for user in scope.draft.referrers(scope.account, record.unique_id)
        ),
        "policy": ",".join(policy_names(scope, record)),
    }
