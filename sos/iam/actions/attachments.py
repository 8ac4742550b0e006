"""The actions that give inline and managed policies to users, groups and roles. Pure."""

from copy import replace
from typing import Final

from sos.base.limits import KIB
from sos.catalog.schema.security.identities import IdentityKind, IdentityRecord, PolicyRecord
from sos.iam.declaration import GROUP, ROLE, USER, On, action
from sos.iam.errors import LimitExceeded, NoSuchEntity
from sos.iam.scope import Scope, noun
from sos.shared.iam_results import AttachedPolicy
from sos.shared.iam_shapes import (
    Arn,
    Name,
    NewPolicyName,
    Page,
    Paging,
    PolicyName,
    Shape,
    Text,
    named,
)

ATTACHED_POLICIES_MAX: Final = 20
INLINE_POLICY_BYTES_MAX: Final = 40 * KIB  # All names and documents of one identity.


class InlinePolicy(Shape, frozen=True):
    name: str
    policy_name: str
    policy_document: str


def _inline_policy(record: IdentityRecord, policy_name: str) -> tuple[str, str]:
    for name, document in record.inline_policies:
        if name.lower() == policy_name.lower():
            return name, document
    raise NoSuchEntity(
        message=f"The {noun(record.kind)} {record.name} has no inline policy {policy_name}."
    )


def _other_policies(record: IdentityRecord, policy_name: str) -> tuple[tuple[str, str], ...]:
    return tuple(pair for pair in record.inline_policies if pair[0].lower() != policy_name.lower())


@action("Put{}Policy", On.IDENTITY, USER, GROUP, ROLE)
def put_inline_policy(
    scope: Scope,
    kind: IdentityKind,
    *,
    name: Name,
    policy_name: NewPolicyName,
    policy_document: str,
) -> None:
    """Add or replace an inline policy of a {}."""
    record = scope.identity(kind, name)
    stored = {label.lower(): text for label, text in record.inline_policies}
    scope.checked_policy(policy_document, stored.get(policy_name.lower(), ""))
    policies = sorted([*_other_policies(record, policy_name), (policy_name, policy_document)])
    if sum(len(label) + len(text.encode()) for label, text in policies) > INLINE_POLICY_BYTES_MAX:
        raise LimitExceeded(
            message=f"The inline policies of a {noun(kind)} have at most "
            f"{INLINE_POLICY_BYTES_MAX} bytes in all. Use a managed policy."
        )
    scope.draft.put(replace(record, inline_policies=tuple(policies)))


@action("Get{}Policy", On.IDENTITY, USER, GROUP, ROLE)
def get_inline_policy(
    scope: Scope, kind: IdentityKind, *, name: Name, policy_name: PolicyName
) -> InlinePolicy:
    """Return an inline policy of a {}."""
    record = scope.identity(kind, name)
    stored_name, document = _inline_policy(record, policy_name)
    return named(InlinePolicy, kind.name.title())(record.name, stored_name, scope.shown(document))


@action("Delete{}Policy", On.IDENTITY, USER, GROUP, ROLE)
def delete_inline_policy(
    scope: Scope, kind: IdentityKind, *, name: Name, policy_name: PolicyName
) -> None:
    """Delete an inline policy of a {}."""
    record = scope.identity(kind, name)
    stored_name, _ = _inline_policy(record, policy_name)
    scope.draft.put(replace(record, inline_policies=_other_policies(record, stored_name)))


@action("List{}Policies", On.IDENTITY, USER, GROUP, ROLE)
def list_inline_policies(
    scope: Scope, kind: IdentityKind, paging: Paging, *, name: Name
) -> Page[str]:
    """List the names of a {}'s inline policies."""
    return paging.page("PolicyNames", dict(scope.identity(kind, name).inline_policies), str.lower)


def attached_policy(scope: Scope, policy: PolicyRecord) -> AttachedPolicy:
    return AttachedPolicy(policy.name, scope.arn_of(policy))


@action("Attach{}Policy", On.IDENTITY, USER, GROUP, ROLE)
def attach_policy(scope: Scope, kind: IdentityKind, *, name: Name, policy_arn: Arn) -> None:
    """Attach a managed policy to a {}."""
    record = scope.identity(kind, name)
    policies = (*scope.policies_of(record), scope.policy(policy_arn))
    attached = tuple(dict.fromkeys(policy.unique_id for policy in policies))
    if len(attached) > ATTACHED_POLICIES_MAX:
        raise LimitExceeded(
            message=f"A {noun(kind)} has at most {ATTACHED_POLICIES_MAX} attached policies."
        )
    scope.draft.put(replace(record, attached_policies=attached))


@action("Detach{}Policy", On.IDENTITY, USER, GROUP, ROLE)
def detach_policy(scope: Scope, kind: IdentityKind, *, name: Name, policy_arn: Arn) -> None:
    """Detach a managed policy from a {}."""
    record = scope.identity(kind, name)
    policy = scope.policy(policy_arn)
    if policy.unique_id not in record.attached_policies:
        raise NoSuchEntity(
            message=f"The policy {policy.name} is not attached to the {noun(kind)} {record.name}."
        )
    attached = tuple(other for other in record.attached_policies if other != policy.unique_id)
    scope.draft.put(replace(record, attached_policies=attached))


@action("ListAttached{}Policies", On.IDENTITY, USER, GROUP, ROLE)
def list_attached_policies(
    scope: Scope, kind: IdentityKind, paging: Paging, *, name: Name, path_prefix: Text = "/"
) -> Page[AttachedPolicy]:
    """List the managed policies that are attached to a {}."""
    policies = scope.policies_of(scope.identity(kind, name))
    shown = [attached_policy(scope, row) for row in policies if row.path.startswith(path_prefix)]
    return paging.page("AttachedPolicies", shown, lambda policy: policy.policy_name)
