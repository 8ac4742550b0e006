"""Checks whether a grant or a removal has its effect, by the decisions that requests use.

A policy is read as a list of rights, such as "write in photos/2026/*". After a change, each added
right should be allowed, and each removed right denied. ``predict`` decides both in the best case
for the request, so a grant that is reported as void is certainly void.
"""

from collections.abc import Iterable, Iterator, Mapping
from copy import replace
from typing import Final, NamedTuple

from sos.catalog.schema.model import AccessKeyRecord
from sos.catalog.schema.security.signers import NO_KEY
from sos.s3.access.actions import GET
from sos.s3.access.decisions import Decision
from sos.s3.access.permissions import BucketRules
from sos.s3.access.policy.model import S3_SCOPE, Effect, Policy, Statement
from sos.s3.access.policy.patterns import WILDCARD, Pattern, Template
from sos.s3.access.principals.principal import Principal
from sos.s3.access.reports.prediction import OPERATIONS, Target, exceeded_limit, predict
from sos.s3.access.reports.rights import RightsSummary
from sos.s3.auth.caller import unlimited_key
from sos.s3.routing.declaration import KeyScope

# The abilities that the access levels stand for, each with its typical operation.
_OPERATION_NAMES: Final = {
    "list": "ListObjectsV2",
    "read": "GetObject",
    "write": "PutObject",
    "delete": "DeleteObject",
    "deploy": "DeployWebsite",
}
ABILITIES: Final = {ability: OPERATIONS[name] for ability, name in _OPERATION_NAMES.items()}
_SOURCES_MAX: Final = 5  # of one right that is still granted


class Right(NamedTuple):
    """One of ``ABILITIES`` in one place. The target's bucket may be a pattern."""

    ability: str
    target: Target

    def in_bucket(self, name: str) -> Right:
        return Right(self.ability, self.target._replace(bucket=name))

    def includes(self, other: Right) -> bool:
        own = self.target
        others = other.target
        if self.ability != other.ability or not Pattern(own.bucket).matches(others.bucket):
            return False
        return own == others if own.key else (others.key or others.prefix).startswith(own.prefix)


def rights_in(policy: Policy, context: Mapping[str, str]) -> Iterator[Right]:
    """Yield what the Allow statements name. ``context`` has the values of policy variables."""
    for statement in policy.statements:
        for ability, (declaration, actions) in ABILITIES.items():
            if all(map(statement.covers, actions)):
                targets = allowed_targets(statement, declaration.key_scope, context)
                yield from (Right(ability, target) for target in targets)


def allowed_targets(
    statement: Statement, scope: KeyScope, context: Mapping[str, str]
) -> Iterator[Target]:
    """Yield the places that an Allow names for operations of ``scope``, whatever its actions."""
    if statement.effect is Effect.DENY or statement.is_not_resources:
        return
    for resource in statement.resources:
        path = resource.path
        pattern = (path.pattern(context) if isinstance(path, Template) else None) or path
        bucket, slash, key = pattern.text.partition("/")
        if not (resource.scope.matches(S3_SCOPE) and bucket and bucket.isascii()):
            continue
        if scope is not KeyScope.OBJECT:
            prefixes = _listed_prefixes(statement, context) if scope is KeyScope.LISTING else [""]
            if not slash:
                yield from (Target(bucket, prefix=prefix) for prefix in prefixes)
        elif key and not WILDCARD.search(key):
            yield Target(bucket, key=key)
        elif key or bucket.endswith("*"):
            yield Target(bucket, prefix=_literal_start(pattern, context).partition("/")[2])


def _listed_prefixes(statement: Statement, context: Mapping[str, str]) -> list[str]:
    for condition in statement.conditions:
        if condition.key == "s3:prefix" and not condition.is_negated:
            paths: list[Pattern | Template] = [*condition.templates]
            paths += (Pattern(text) for text in condition.values if "${" not in text)
            return [_literal_start(path, context) for path in paths]
    return [""]


def _literal_start(path: Pattern | Template, context: Mapping[str, str]) -> str:
    prefix = path.open_prefix(context)
    return WILDCARD.split(path.text)[0] if prefix is None else prefix


def rights_of_limits(key: AccessKeyRecord) -> Iterator[Right]:
    """Yield what the limits of an access key leave open, if they name buckets or prefixes."""
    if not (key.buckets or key.prefixes):
        return
    for ability in ("list", "read", "write", "delete"):
        for bucket in key.buckets or ("*",):
            for prefix in key.prefixes or ("",):
                target = Target(bucket, prefix=prefix)
                if not exceeded_limit(key, ABILITIES[ability].declaration, target):
                    yield Right(ability, target)


class EffectCheck:
    """Checks the rights of one principal.

    ``rules`` are those of the right's bucket, if it exists.
    """

    def __init__(self, principal: Principal, context: Mapping[str, str]) -> None:
        self._principal = principal
        self._context = context

    def obstacle(self, right: Right, rules: BucketRules | None, owner: str) -> str:
        """Return why no request can use ``right``, or "".

        ``owner`` names the bucket's account. It is "" if the settings of another account's bucket
        must stay secret.
        """
        principal = self._principal
        target = right.target
        decision = self._decide(principal, right, rules)
        if rules is None:
            return "" if decision.is_allowed else decision.reason
        is_foreign = rules.owner != principal.account
        if is_foreign and not owner:
            return "" if decision.is_allowed else "the bucket belongs to another account"
        if not rules.can_hold(target.key or target.prefix):
            return "the bucket drops leading slashes, so no key starts with one"
        if decision.is_allowed:
            return ""
        if decision.is_explicit_deny or not is_foreign:
            return decision.reason
        open_block = rules.block._replace(restrict=False, ignore_acls=False)
        if self._decide(principal, right, replace(rules, block=open_block)).is_allowed:
            return "the bucket's public access block suspends the policy or ACL that grants it"
        if self._decide(replace(principal, policies=None, narrowing=()), right, rules).is_allowed:
            return decision.reason  # The owner has granted it, so the obstacle is in this account.
        cause = f"the bucket belongs to the account {owner}, and no bucket policy grants this"
        if rules.has_acls and GET in ABILITIES[right.ability].actions:
            cause += ", so only the ACL of a single object can"
        return f"{cause}; that account can add a grant with PutBucketPolicy"

    def is_certain(self, right: Right, rules: BucketRules | None) -> bool:
        """Whether every request that ``right`` stands for is allowed."""
        return self._decide(self._principal, right, rules, is_best_case=False).is_allowed

    def sources(
        self, right: Right, rules: BucketRules | None, ignored: Iterable[str] = ()
    ) -> list[Decision]:
        """Return the decisions that allow some of ``right``: one for each policy, or for an ACL.

        The Allows of the policies named in ``ignored`` are skipped, but their Denies still apply.
        """
        target = right.target
        if rules is not None and not rules.can_hold(target.key or target.prefix):
            return []
        principal = _without_allows(self._principal, set(ignored))
        found: list[Decision] = []
        while len(found) < _SOURCES_MAX:
            decision = self._decide(principal, right, rules)
            if not decision.is_allowed:
                break
            found.append(decision)
            if decision.statement is None or decision.statement.is_of_bucket:
                break
            principal = _without_allows(principal, {decision.statement.policy_name})
        return [] if found and self._reaches_no_key(right, rules) else found

    def _reaches_no_key(self, right: Right, rules: BucketRules | None) -> bool:
        """Whether each folder that is granted in the bucket is denied, or can hold no key."""
        key = unlimited_key(NO_KEY, self._principal.account)
        summary = RightsSummary(self._principal, key, self._context)
        return summary.extent(_OPERATION_NAMES[right.ability], right.target.bucket, rules) == ()

    def _decide(
        self,
        principal: Principal,
        right: Right,
        rules: BucketRules | None,
        *,
        is_best_case: bool = True,
    ) -> Decision:
        declaration, actions = ABILITIES[right.ability]
        scope = declaration.key_scope
        if scope is KeyScope.LISTING and not right.target.prefix:
            scope = KeyScope.BUCKET  # This leaves s3:prefix unknown.
        target = right.target
        context = self._context
        decisions = [
            predict(principal, rules, action, scope, target, context, is_best_case=is_best_case)
            for action in actions
        ]
        return next((decision for decision in decisions if not decision.is_allowed), decisions[0])


def _without_allows(principal: Principal, names: set[str]) -> Principal:
    if principal.policies is None or not names:
        return principal
    policies = (
        policy.only_denials() if policy.name in names else policy for policy in principal.policies
    )
    return replace(principal, policies=tuple(policies))
