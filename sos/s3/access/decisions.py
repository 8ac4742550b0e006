"""Combines the policies of a principal with the policy of a resource. Pure.

1. A Deny in any policy refuses the request.
2. The policies of the access key and of the session must each allow it.
3. Within an account, a resource that grants access to the user or role itself needs no more.
4. Otherwise the resource must be open to the account, and an identity policy must allow it.

``permissions`` applies this to buckets. Source: IAM User Guide, policy evaluation logic. At AWS,
a resource that names a session bypasses step 2. In SOS, nothing does.
"""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final

from msgspec import Struct

from sos.catalog.schema.security.condition_keys import RESOURCE_ACCOUNT_KEYS
from sos.s3.access.policy.model import S3_SCOPE, Effect, Policy, PolicyRequest, Statement, split_arn
from sos.s3.access.policy.trust import WEB_IDENTITY_ACTION
from sos.s3.access.principals.principal import Principal


class Grant(Enum):
    """The reason why a request is allowed."""

    OWNER = auto()  # the principal has all rights of the account that owns the resource
    POLICY = auto()
    ACL = auto()


class Decision(Struct, frozen=True):
    """The outcome for one action, with the statement that decides or else another ``cause``."""

    grant: Grant | None
    statement: Statement | None = None
    cause: str = ""

    @property
    def is_allowed(self) -> bool:
        return self.grant is not None

    @property
    def is_explicit_deny(self) -> bool:
        return self.grant is None and self.statement is not None

    @property
    def reason(self) -> str:
        """A clause for a message, such as "statement 1 of the session policy denies it"."""
        return self.cause or f"{self.statement} {'allows' if self.is_allowed else 'denies'} it"


AS_OWNER: Final = Decision(Grant.OWNER, cause="the account owns the resource")
_NO_IDENTITY_POLICY: Final = Decision(None, cause="no identity policy allows it")
_NOT_TRUSTED: Final = Decision(None, cause="no statement of the role's trust policy allows it")


def decision_of(statement: Statement) -> Decision:
    return Decision(Grant.POLICY if statement.effect is Effect.ALLOW else None, statement)


def combine(
    principal: Principal, request: PolicyRequest, resource: Decision, direct: Decision | None = None
) -> Decision:
    """Apply the principal's own policies to what the ``resource`` allows its account.

    ``direct`` is a grant by the resource that needs no identity policy.
    """
    if not principal.is_restricted or resource.is_explicit_deny:
        return resource
    allowing = None
    for policy in principal.policies or ():
        statement = policy.deciding_statement(request)
        if statement is not None and statement.effect is Effect.DENY:
            return decision_of(statement)
        allowing = allowing or statement
    outside = None
    for policy in principal.narrowing:
        statement = policy.deciding_statement(request)
        if statement is None:
            outside = policy
        elif statement.effect is Effect.DENY:
            return decision_of(statement)
        elif principal.policies is None:
            allowing = statement
    if outside is not None:
        return Decision(None, cause=f"{outside.name} does not allow it")
    if allowing is None:
        return direct or _NO_IDENTITY_POLICY
    return decision_of(allowing) if resource is AS_OWNER else resource


def decide(
    principal: Principal, action: str, resource: str, context: Mapping[str, str]
) -> Decision:
    """Decide an action on a resource of the principal's account that has no policy of its own.

    ``resource`` is an ARN, or ``*`` for an action that has none.
    """
    if not principal.names:
        return _NO_IDENTITY_POLICY
    return combine(principal, _request(principal, action, resource, context), AS_OWNER)


def decide_trust(
    principal: Principal, trust: Policy, action: str, role_arn: str, context: Mapping[str, str]
) -> Decision:
    """Decide sts:AssumeRole or sts:TagSession. A role trusts its own account only if it says so."""
    request = _request(principal, action, role_arn, context)
    statement = trust.deciding_statement(request)
    if statement is None or not principal.names:
        return _NOT_TRUSTED
    trusted = decision_of(statement)
    is_own_role = request.scope == _iam_scope(principal)
    is_direct = is_own_role and not statement.is_delegated(principal.identity_id)
    return combine(principal, request, trusted, trusted if is_direct else None)


def decide_web_identity(
    trust: Policy,
    provider_id: str,
    context: Mapping[str, str],
    action: str = WEB_IDENTITY_ACTION,
    restricting: Mapping[str, str] | None = None,
) -> Decision:
    """Decide whether a verified token, whose claims are in ``context``, may assume a role."""
    request = PolicyRequest(frozenset(), action, "*", context, provider_id, restricting=restricting)
    statement = trust.deciding_statement(request)
    if statement is not None:
        return decision_of(statement)
    unmet = {
        condition.key
        for statement in trust.covering(action)
        if statement.effect is Effect.ALLOW and provider_id in (statement.principals or ())
        for condition in statement.conditions
        if not (condition.holds(context) and condition.holds({**context, **(restricting or {})}))
    }
    if not unmet:
        return Decision(None, cause="the role's trust policy does not allow the token's issuer")
    keys = ", ".join(sorted(unmet))
    return Decision(None, cause=f"the trust policy's condition on {keys} is not met")


def _request(
    principal: Principal, action: str, resource: str, context: Mapping[str, str]
) -> PolicyRequest:
    action = action.lower()
    if resource == "*":
        scope = _iam_scope(principal) if action.startswith(("iam:", "sts:")) else S3_SCOPE
    else:
        scope, resource = split_arn(resource)
    owner = scope.rpartition(":")[2] or principal.number
    context = {**context, **dict.fromkeys(RESOURCE_ACCOUNT_KEYS, owner)}
    return principal.request(action, resource, context, scope)


def _iam_scope(principal: Principal) -> str:
    return f"arn:aws:iam::{principal.number}"
