"""Reduces sign-in rights and role trust policies to rules that two sites can compare."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.security.identities import IdentityKind, IdentityRecord, ProviderRecord
from sos.catalog.schema.security.identity_tables import holder_digest, issuer_digest
from sos.catalog.store.reading.row_reader import RowReader
from sos.s3.access.policy.context import context_of_claims
from sos.s3.access.policy.model import (
    Effect,
    Policy,
    PolicyKind,
    PolicyRequest,
    Statement,
    split_arn,
)
from sos.s3.access.policy.parser import parse_policy
from sos.s3.access.policy.trust import CLIENT_CLAIM, WEB_IDENTITY_ACTION
from sos.s3.access.principals.principal import Principal, principal_of
from sos.s3.access.principals.stored_principals import identity_arn
from sos.s3.access.reports.holders import Holder, IdentityHolder, KeyHolder, SignOnHolder
from sos.s3.access.reports.sign_on_groups import POLICIES_MAX, policy_names
from sos.s3.protection.identity_rights import RuleReader, make_rule, undecided_conditions
from sos.service.ingest.messages import encode
from sos.service.mirror.messages import (
    GroupRights,
    Layers,
    RoleTrust,
    Rule,
    SessionRights,
    SignOnRights,
    TrusteeRights,
)

ASSUME_ROLE: Final = "sts:assumerole"
# The values of these condition keys depend on the token, and not only on the accepted audience.
_TOKEN_DEPENDENT_KEYS: Final = (":oaud", CLIENT_CLAIM)
# Limits the groups and the roles separately. Each round stores both in the target's Raft log.
_BYTES_MAX: Final = 128_000
# Limits the pairs of a role and a user or key, because both sites evaluate them on an event loop.
_PAIRS_MAX: Final = 20_000

# A user, key or OIDC issuer that may assume a role.
Trustee = IdentityHolder | KeyHolder | ProviderRecord


def session_rights(rows: RowReader, reader: RuleReader, holders: Sequence[Holder]) -> SessionRights:
    """Describe the sign-on groups and the roles among one account's ``holders``."""
    providers = IdentityReader(rows).providers()
    groups: dict[str, list[GroupRights]] = {provider.unique_id: [] for provider in providers}
    size_bytes = 0
    has_all_groups = True
    for holder in holders:
        if isinstance(holder, SignOnHolder) and holder.is_enabled:
            has_all_groups &= size_bytes < _BYTES_MAX
            if has_all_groups and (group := _group_rights(rows, reader, holder)):
                groups[holder.provider.unique_id].append(group)
                size_bytes += len(encode(group))
    return SessionRights(
        issuers=tuple(issuer_digest(provider.name) for provider in providers),
        sign_ons=tuple(
            SignOnRights(provider.name, provider.sign_in.policy_claim, tuple(found))
            for provider in providers
            if provider.sign_in and (found := groups[provider.unique_id])
        ),
        has_all_groups=has_all_groups,
        roles=tuple(_role_trusts(rows, holders)),
    )


def _role_trusts(rows: RowReader, holders: Sequence[Holder]) -> Iterator[RoleTrust]:
    reader = TrustReader(rows, holders)
    size_bytes = 0
    for holder in holders:
        if not isinstance(holder, IdentityHolder) or holder.identity.kind is not IdentityKind.ROLE:
            continue
        if holder.is_enabled and (trustees := reader.trustees(holder.identity)) is not None:
            listed = (
                TrusteeRights(trustee_digest(trustee), trustee_label(trustee), layers)
                for trustee, layers in trustees
            )
            trust = RoleTrust(holder_digest(holder.label), tuple(listed))
            size_bytes += len(encode(trust))
            if size_bytes > _BYTES_MAX:
                return
            yield trust


def may_sign_in(person: Principal) -> bool:
    """Whether a sign-in succeeds: it needs at least one policy, and at most ``POLICIES_MAX``."""
    return 0 < len(person.policies or ()) <= POLICIES_MAX


def _group_rights(rows: RowReader, reader: RuleReader, holder: SignOnHolder) -> GroupRights | None:
    principal = reader.principal(holder)
    if not may_sign_in(principal):
        return None
    mapped = policy_names(IdentityReader(rows), dict(holder.provider.grants).get(holder.group, ()))
    (rules,) = reader.layers(holder, principal)
    return GroupRights(holder.group, rules, tuple(mapped.values()))


def trustee_digest(trustee: Trustee) -> bytes:
    if isinstance(trustee, ProviderRecord):
        return issuer_digest(trustee.name)
    return holder_digest(trustee.label)


def trustee_label(trustee: Trustee) -> str:
    return f"tokens of {trustee.url}" if isinstance(trustee, ProviderRecord) else trustee.label


def trust_policy(role: IdentityRecord) -> Policy:
    return parse_policy(role.trust_policy, PolicyKind.TRUST)


class TrustReader:
    """Finds the users and keys among ``holders``, and the issuers, that may assume a role."""

    def __init__(self, rows: RowReader, holders: Sequence[Holder]) -> None:
        self._rows = rows
        self._holders = holders
        self._callers: list[tuple[Trustee, Principal]] | None = None
        self._pairs = 0

    def trustees(self, role: IdentityRecord) -> list[tuple[Trustee, Layers]] | None:
        """Return each caller that may assume ``role``, with the rules that it must satisfy.

        Return None once this reader has exceeded ``_PAIRS_MAX``.
        """
        trust = trust_policy(role)
        found: list[tuple[Trustee, Layers]] = [
            (provider, (tuple(sorted(set(_token_rules(trust, provider)))),))
            for provider in IdentityReader(self._rows).providers()
        ]
        if trust.covering(ASSUME_ROLE):
            callers = self._users_and_keys()
            self._pairs += len(callers)
            if self._pairs > _PAIRS_MAX:
                return None
            arn = identity_arn(principal_of(role.account, self._rows.formation().owner_id), role)
            found += [
                (caller, _caller_layers(trust, arn, principal)) for caller, principal in callers
            ]
        return [(trustee, layers) for trustee, layers in found if all(map(_has_allow, layers))]

    def _users_and_keys(self) -> list[tuple[Trustee, Principal]]:
        if self._callers is None:
            self._callers = [
                (holder, holder.principal(self._rows))
                for holder in self._holders
                if not isinstance(holder, SignOnHolder) and holder.is_enabled and _is_user(holder)
            ]
        return self._callers


def _is_user(holder: IdentityHolder | KeyHolder) -> bool:
    """Whether ``holder`` is a user or a user's key.

    Only these and the root key can assume a role. Each site has its own root key, so it is not
    compared.
    """
    identity = holder.identity if isinstance(holder, IdentityHolder) else holder.user
    return identity is not None and identity.kind is IdentityKind.USER


def _has_allow(layer: tuple[Rule, ...]) -> bool:
    return any(not rule.is_deny for rule in layer)


def _caller_layers(trust: Policy, role_arn: str, principal: Principal) -> Layers:
    """Return the layers that decide whether ``principal`` may assume the role.

    As in ``decide_trust``, a user that the trust policy names directly needs no Allow of its own.
    """
    scope, resource = split_arn(role_arn)
    request = principal.request(ASSUME_ROLE, resource, {}, scope)

    def on_role(policies: Iterable[Policy]) -> list[Statement]:
        return [
            statement
            for policy in policies
            for statement in policy.covering(ASSUME_ROLE)
            if any(resource_pattern.matches(request) for resource_pattern in statement.resources)
            is not statement.is_not_resources
        ]

    trusting = [statement for statement in trust.covering(ASSUME_ROLE) if statement.is_for(request)]
    if not trusting:
        return ((),)
    direct = [
        statement for statement in trusting if not statement.is_delegated(principal.identity_id)
    ]
    layers = [trusting, on_role(principal.policies or ()) + direct]
    layers += [on_role([policy]) for policy in principal.narrowing]
    return tuple(tuple(sorted(set(_rules(layer, principal.context, "*")))) for layer in layers)


def _token_rules(trust: Policy, provider: ProviderRecord) -> Iterator[Rule]:
    """Yield rules whose keys are the audiences that both the issuer and a statement accept."""
    request = PolicyRequest(frozenset(), WEB_IDENTITY_ACTION, "*", {}, provider.unique_id)
    statements = [
        statement for statement in trust.covering(WEB_IDENTITY_ACTION) if statement.is_for(request)
    ]
    if not statements:
        return
    for audience in provider.audiences:
        context = context_of_claims(provider.url, {}, audience)
        known = {
            key: text for key, text in context.items() if not key.endswith(_TOKEN_DEPENDENT_KEYS)
        }
        yield from _rules(statements, known, audience)


def _rules(statements: Iterable[Statement], known: Mapping[str, str], key: str) -> Iterator[Rule]:
    for statement in statements:
        if (conditions := undecided_conditions(statement, known)) is not None:
            is_deny = statement.effect is Effect.DENY
            yield make_rule(1, [key], is_deny=is_deny, conditions=conditions)
