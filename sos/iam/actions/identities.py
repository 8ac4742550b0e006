"""The actions that users, groups and roles have in common. Pure."""

from copy import replace
from typing import Final

from sos.catalog.schema.security.identities import IdentityKind, IdentityRecord
from sos.catalog.schema.security.identity_tables import folded
from sos.iam.actions.attachments import attached_policy
from sos.iam.actions.keys import shown_key
from sos.iam.actors import SignedCaller
from sos.iam.bucket_grants import stored_grants
from sos.iam.declaration import GROUP, ROLE, USER, On, action
from sos.iam.errors import DeleteConflict, EntityAlreadyExists
from sos.iam.scope import Scope, noun
from sos.iam.tags import shown_tags, with_tags, without_tags
from sos.s3.access.policy.binding import shown_policy
from sos.s3.access.principals.group_lockout import without_lockout, without_stale_lockout
from sos.shared.iam_results import Description, Identity, NamedDocument
from sos.shared.iam_shapes import (
    Name,
    NewName,
    Page,
    Paging,
    Path,
    Single,
    Tag,
    TagKeys,
    Tags,
    Text,
    date_of,
    named,
    page_of,
    single,
)

_ID_PREFIXES: Final = {USER: "AIDA", GROUP: "AGPA", ROLE: "AROA"}


def shown_identity(scope: Scope, record: IdentityRecord) -> Identity:
    is_role = record.kind is ROLE
    trust = scope.shown(shown_policy(scope.view, record.trust_policy)) if is_role else None
    return named(Identity, record.kind.name.title())(
        unique_id=record.unique_id,
        arn=scope.arn_of(record),
        create_date=date_of(record.created_ms),
        name=record.name,
        path=record.path,
        enabled=record.enabled,
        tags=shown_tags(record.tags) or None,
        description=record.description or None,
        assume_role_policy_document=trust,
        max_session_duration=record.max_session_s if is_role else None,
    )


def identity_result(scope: Scope, record: IdentityRecord) -> Single[Identity]:
    return single(record.kind.name.title(), shown_identity(scope, record))


def add_identity(
    scope: Scope, kind: IdentityKind, name: str, path: str, tags: Tags = ()
) -> IdentityRecord:
    _require_free_name(scope, kind, name)
    record = IdentityRecord(
        unique_id=scope.new_id(_ID_PREFIXES[kind]),
        kind=kind,
        account=scope.account,
        name=name,
        path=path,
        created_ms=scope.now_ms,
        tags=with_tags((), tags),
    )
    scope.draft.put(record)
    return record


def _require_free_name(scope: Scope, kind: IdentityKind, name: str) -> None:
    if (other := scope.find_identity(kind, name)) is not None:
        raise EntityAlreadyExists(message=f"The {noun(kind)} {other.name} already exists.")


@action("CreateUser", On.IDENTITY, USER)
def create_user(
    scope: Scope, *, name: NewName, path: Path = "/", tags: Tags = ()
) -> Single[Identity]:
    """Create a user without permissions or keys."""
    return identity_result(scope, add_identity(scope, USER, name, path, tags))


@action("GetUser", On.IDENTITY, USER)
def get_user(scope: Scope, *, name: Name = "") -> Single[Identity]:
    """Return a user, by default the caller."""
    if not name and isinstance(scope.actor, SignedCaller) and scope.actor.caller.is_root:
        created = date_of(scope.actor.caller.key.created_ms)
        root = named(Identity, "User")(scope.account_number, scope.arn("root"), created)
        return single("User", root)
    return identity_result(scope, scope.identity(USER, name))


@action("List{}s", On.COLLECTION, USER, GROUP, ROLE)
def list_identities(
    scope: Scope,
    kind: IdentityKind,
    paging: Paging,
    *,
    path_prefix: Text = "/",
    name_prefix: Text = "",
) -> Page[Identity]:
    """List the account's {}s by name."""
    records = scope.draft.identities(
        scope.account, kind, prefix=name_prefix, after=paging.marker, limit=paging.limit
    )
    records, marker = paging.cut(records, lambda record: folded(record.name).decode())
    shown = [shown_identity(scope, row) for row in records if row.path.startswith(path_prefix)]
    return page_of(f"{kind.name.title()}s", shown, marker)


@action("Update{}", On.IDENTITY, USER, GROUP)
def rename(
    scope: Scope, kind: IdentityKind, *, name: Name, new_name: NewName = "", new_path: Path = ""
) -> None:
    """Change a {}'s name or path. The caller needs the permission for the new ARN too."""
    old = scope.identity(kind, name)
    new = replace(old, name=new_name or old.name, path=new_path or old.path)
    scope.require(f"Update{kind.name.title()}", scope.arn_of(new))
    if new.name.lower() != old.name.lower():
        _require_free_name(scope, kind, new.name)
    scope.draft.put(new)


@action("Delete{}", On.IDENTITY, USER, GROUP, ROLE)
def delete(scope: Scope, kind: IdentityKind, *, name: Name) -> None:
    """Delete a {} that has no policies, keys or memberships."""
    record = scope.identity(kind, name)
    dependents = {
        "access keys": scope.draft.keys_of(scope.account, record.unique_id),
        "inline policies": record.inline_policies,
        "attached policies": scope.policies_of(record),
        "group memberships": scope.groups_of(record),
        "members": scope.draft.referrers(scope.account, record.unique_id, limit=1),
    }
    if remaining := " and ".join(what for what, found in dependents.items() if found):
        raise DeleteConflict(
            message=f"The {noun(kind)} {record.name} still has {remaining}. Remove them first."
        )
    scope.draft.delete(record)


@action("Tag{}", On.IDENTITY, USER, ROLE)
def tag(scope: Scope, kind: IdentityKind, *, name: Name, tags: Tags) -> None:
    """Add or replace tags of a {}."""
    record = scope.identity(kind, name)
    scope.draft.put(replace(record, tags=with_tags(record.tags, tags)))


@action("Untag{}", On.IDENTITY, USER, ROLE)
def untag(scope: Scope, kind: IdentityKind, *, name: Name, tag_keys: TagKeys) -> None:
    """Remove tags from a {}."""
    record = scope.identity(kind, name)
    scope.draft.put(replace(record, tags=without_tags(record.tags, tag_keys)))


@action("List{}Tags", On.IDENTITY, USER, ROLE)
def list_tags(scope: Scope, kind: IdentityKind, paging: Paging, *, name: Name) -> Page[Tag]:
    """List a {}'s tags."""
    return paging.page("Tags", shown_tags(scope.identity(kind, name).tags), lambda tag: tag.key)


# --- for the operator -----------------------------------------------------------------------------
@action("Set{}Status", On.OPERATOR_ONLY, USER, GROUP, ROLE)
def set_status(scope: Scope, kind: IdentityKind, *, name: Name, enabled: bool) -> None:
    """Enable or disable a {}."""
    record = replace(without_stale_lockout(scope.identity(kind, name)), enabled=enabled)
    scope.draft.put(without_lockout(record) if enabled and kind is GROUP else record)


@action("Purge{}", On.OPERATOR_ONLY, USER, GROUP, ROLE)
def purge(scope: Scope, kind: IdentityKind, *, name: Name) -> None:
    """Delete a {} with its inline policies, keys and memberships."""
    scope.draft.delete(scope.identity(kind, name))


@action("Describe{}", On.OPERATOR_ONLY, USER, GROUP, ROLE)
def describe(scope: Scope, kind: IdentityKind, *, name: Name) -> Description:
    """Return a {} with its policies, groups and keys."""
    record = scope.identity(kind, name)
    keys = scope.draft.keys_of(scope.account, record.unique_id)
    return named(Description, kind.name.title())(
        content=shown_identity(scope, record),
        attached_policies=[attached_policy(scope, policy) for policy in scope.policies_of(record)],
        inline_policies=[NamedDocument(*policy) for policy in record.inline_policies],
        groups=[group.name for group in scope.groups_of(record)],
        access_keys=[shown_key(scope, key) for key in keys],
        grants=stored_grants(record),
    )
