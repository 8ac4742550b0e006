"""Builds the principal of a user, an access key or a session from the catalog's records. Pure."""

from collections.abc import Iterable, Iterator
from copy import replace
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from sos.base.names.admin_actions import ADMIN_ACTIONS
from sos.catalog.schema.model import AccessKeyRecord
from sos.catalog.schema.security.identities import IdentityRecord
from sos.s3.access.policy.builtin import BUILTIN_POLICIES
from sos.s3.access.policy.model import Effect, Policy, PolicyKind, merge_policies
from sos.s3.access.policy.parser import parse_policy
from sos.s3.access.principals.group_lockout import without_stale_lockout

if TYPE_CHECKING:
    from sos.catalog.rules.security.identity_reader import IdentityReader
    from sos.s3.access.principals.principal import Principal
    from sos.s3.auth.session_token import SessionClaims

_parsed = lru_cache(maxsize=1024)(parse_policy)
# A deleted policy may have had a Deny, so a session that names one keeps no rights.
_AFTER_DELETION: Final = Policy(name="a session with a deleted policy", statements=())
_ADMIN_POLICIES: Final = "sos:adminpolicies"  # in the context of a session; no condition can use it


def as_user(account: Principal, reader: IdentityReader, user: IdentityRecord) -> Principal:
    """Return ``user`` with its own policies and its groups'. A disabled group only denies."""
    policies = list(policies_of(reader, user))
    for group in filter(None, map(reader.identity, user.groups)):
        attached = policies_of(reader, group)
        policies += attached if group.enabled else map(Policy.only_denials, attached)
    return account.as_user(
        unique_id=user.unique_id,
        arn=identity_arn(account, user),
        name=user.name,
        policies=policies,
        tags=user.tags,
    )


def as_role(
    account: Principal, reader: IdentityReader, role: IdentityRecord, session_name: str
) -> Principal:
    return account.as_role(
        unique_id=role.unique_id,
        arn=identity_arn(account, role),
        session_name=session_name,
        policies=policies_of(reader, role),
        tags=role.tags,
    )


def as_signed_in(account: Principal, reader: IdentityReader, claims: SessionClaims) -> Principal:
    """Return a person who has signed in to the console.

    A policy keeps its administrative actions only if it came from the issuer's group mapping. If
    any granted policy was deleted, the person has no rights.

    There is no ``aws:username``, because a name at the issuer must not pass as that of a user.
    """
    mapped = dict(claims.context).get(_ADMIN_POLICIES, "").split()
    policies = [
        policy if unique_id in mapped else _without_administration(policy)
        for unique_id in claims.granted_policy_ids
        for policy in managed_policies(reader, [unique_id])
    ]
    person = as_person(account, claims.provider_id, claims.subject, policies)
    if len(policies) < len(claims.granted_policy_ids):
        person = person.narrowed(_AFTER_DELETION)
    return person


def as_person(
    account: Principal, provider_id: str, subject: str, policies: Iterable[Policy]
) -> Principal:
    person = account.as_role(
        unique_id=f"{provider_id}:sign-in",
        arn=f"arn:aws:sts::{account.number}:federated-user/{subject}",
        session_name=subject,
        policies=policies,
    )
    return person.with_context({"aws:principaltype": "FederatedUser"})


def administrator_context(reader: IdentityReader, mapped_ids: Iterable[str]) -> dict[str, str]:
    """Return the session context that lists the administrative policies among ``mapped_ids``.

    ``mapped_ids`` come from the issuer's group mapping. ``as_signed_in`` reads the context.
    """
    ids = [
        policy_id
        for policy_id in mapped_ids
        for policy in managed_policies(reader, [policy_id])
        if policy.administers
    ]
    return {_ADMIN_POLICIES: " ".join(ids)} if ids else {}


def _without_administration(policy: Policy) -> Policy:
    """Remove the administrative actions from a policy's Allows.

    Anyone who can create a group at the issuer can put any policy's name into a claim, so a name
    alone must not make an administrator.
    """
    if not policy.administers:
        return policy
    statements = [
        replace(
            statement,
            actions=tuple(
                action for action in statement.actions if action.text not in ADMIN_ACTIONS
            ),
        )
        if statement.effect is Effect.ALLOW
        else statement
        for statement in policy.statements
    ]
    return replace(policy, statements=tuple(statements))


def narrowed_by_key(principal: Principal, key: AccessKeyRecord) -> Principal:
    if not key.policy:
        return principal
    return principal.narrowed(_parsed(key.policy, PolicyKind.IDENTITY, "the access key's policy"))


def narrowed_by_session(
    principal: Principal, reader: IdentityReader, claims: SessionClaims
) -> Principal:
    """Limit ``principal`` to the session's policies. If one was deleted, it keeps no rights."""
    if not (claims.policy or claims.policy_ids):
        return principal
    policies = list(managed_policies(reader, claims.policy_ids))
    if len(policies) < len(claims.policy_ids):
        return principal.narrowed(_AFTER_DELETION)
    if claims.policy:
        policies.append(_parsed(claims.policy, PolicyKind.SESSION, "the session policy"))
    return principal.narrowed(merge_policies(policies))


def identity_arn(account: Principal, record: IdentityRecord) -> str:
    return f"arn:aws:iam::{account.number}:{record.kind.name.lower()}{record.path}{record.name}"


def policies_of(reader: IdentityReader, record: IdentityRecord) -> Iterator[Policy]:
    owner = f"{record.kind.name.lower()} {record.name}"
    for name, document in without_stale_lockout(record).inline_policies:
        yield _parsed(document, PolicyKind.IDENTITY, f"inline policy {name} of {owner}")
    yield from managed_policies(reader, record.attached_policies)


def managed_policies(reader: IdentityReader, unique_ids: Iterable[str]) -> Iterator[Policy]:
    """Yield the managed policies that still exist."""
    for unique_id in unique_ids:
        if unique_id in BUILTIN_POLICIES:
            yield _managed_policy(unique_id, BUILTIN_POLICIES[unique_id])
        elif (record := reader.policy(unique_id)) is not None:
            yield _managed_policy(record.name, record.document)


def _managed_policy(name: str, document: str) -> Policy:
    return _parsed(document, PolicyKind.IDENTITY, f"policy {name}", managed_name=name)
