"""The actions for groups and their members. Pure."""

from copy import replace
from typing import Final

from sos.iam.actions.identities import add_identity, identity_result, shown_identity
from sos.iam.declaration import GROUP, USER, On, action
from sos.iam.errors import LimitExceeded, NoSuchEntity
from sos.iam.scope import Scope
from sos.shared.iam_results import Identity
from sos.shared.iam_shapes import Name, NewName, Page, Paging, Path, Shape, Single

GROUPS_PER_USER_MAX: Final = 20


class GroupPage(Shape, frozen=True):
    group: Identity
    users: list[Identity]
    is_truncated: bool
    marker: str | None = None


@action("CreateGroup", On.IDENTITY, GROUP)
def create_group(scope: Scope, *, name: NewName, path: Path = "/") -> Single[Identity]:
    """Create an empty group."""
    return identity_result(scope, add_identity(scope, GROUP, name, path))


@action("GetGroup", On.IDENTITY, GROUP)
def get_group(scope: Scope, paging: Paging, *, name: Name) -> GroupPage:
    """Return a group and a page of its members."""
    group = scope.identity(GROUP, name)
    members = scope.draft.referrers(
        scope.account, group.unique_id, after=paging.marker, limit=paging.limit
    )
    members, marker = paging.cut(members, lambda user: user.unique_id)
    users = [shown_identity(scope, user) for user in members]
    return GroupPage(shown_identity(scope, group), users, marker is not None, marker)


@action("AddUserToGroup", On.IDENTITY, GROUP)
def add_member(scope: Scope, *, name: Name, user_name: Name) -> None:
    """Add a user to a group."""
    added = scope.identity(GROUP, name)
    user = scope.identity(USER, user_name)
    groups = tuple(dict.fromkeys(group.unique_id for group in (*scope.groups_of(user), added)))
    if len(groups) > GROUPS_PER_USER_MAX:
        raise LimitExceeded(message=f"A user is in at most {GROUPS_PER_USER_MAX} groups.")
    scope.draft.put(replace(user, groups=groups))


@action("RemoveUserFromGroup", On.IDENTITY, GROUP)
def remove_member(scope: Scope, *, name: Name, user_name: Name) -> None:
    """Remove a user from a group."""
    group = scope.identity(GROUP, name)
    user = scope.identity(USER, user_name)
    if group.unique_id not in user.groups:
        raise NoSuchEntity(message=f"The user {user.name} is not in the group {group.name}.")
    groups = tuple(other for other in user.groups if other != group.unique_id)
    scope.draft.put(replace(user, groups=groups))


@action("ListGroupsForUser", On.IDENTITY, USER)
def list_groups_for_user(scope: Scope, paging: Paging, *, name: Name) -> Page[Identity]:
    """List the groups that a user is in."""
    groups = [shown_identity(scope, group) for group in scope.groups_of(scope.identity(USER, name))]
    return paging.page("Groups", groups, lambda group: group.arn)
