"""Decides whether a principal has an action on every key under a prefix. Pure.

A fork, diff or rollback covers too many keys to authorize each one. Every statement that depends on
the object is resolved against the caller, so a grant is certain. ``prediction`` does the opposite.
"""

import re
from collections.abc import Mapping
from copy import replace
from typing import Final

from sos.catalog.schema.security.condition_keys import (
    EXISTING_TAG_PREFIX,
    REQUEST_TAG_PREFIX,
    TAG_KEYS,
)
from sos.s3.access.actions import Permission
from sos.s3.access.decisions import Decision
from sos.s3.access.permissions import BucketRules, decide_s3
from sos.s3.access.policy.model import S3_SCOPE, Effect, Policy, Resource, Statement
from sos.s3.access.policy.patterns import Pattern
from sos.s3.access.principals.principal import Principal

_OBJECT_KEYS: Final = (EXISTING_TAG_PREFIX, REQUEST_TAG_PREFIX, TAG_KEYS)
_WILDCARD: Final = re.compile(r"[*?$]")


def decide_on_prefix(
    principal: Principal,
    rules: BucketRules,
    action: str,
    prefix: str,
    context: Mapping[str, str],
    deferred: tuple[str, ...] = (),
) -> Decision:
    """Decide whether policies allow ``action`` on any key under ``prefix``, with any tags.

    Conditions on keys that start with one of ``deferred`` are resolved in the caller's favour. The
    action must then be decided again for each object.
    """
    start = f"{rules.name}/{prefix}"
    if rules.drops_leading_slash:
        principal = principal.slashless or principal

    def resolve(policy: Policy) -> Policy:
        remaining = (_without(deferred, statement) for statement in policy.covering(action))
        found = (
            _resolved(statement, start, principal.fixed_context)
            for statement in filter(None, remaining)
        )
        return Policy(name=policy.name, statements=tuple(filter(None, found)))

    worst_case = replace(
        principal,
        policies=principal.policies and tuple(map(resolve, principal.policies)),
        narrowing=tuple(map(resolve, principal.narrowing)),
    )
    rules = replace(rules, policy=rules.policy and resolve(rules.policy), acl="")
    return decide_s3(worst_case, rules, Permission(action, rules.name, f"{prefix}*"), context)


def _without(deferred: tuple[str, ...], statement: Statement) -> Statement | None:
    """Drop an Allow's conditions on the ``deferred`` keys, or a Deny that depends on them."""
    keys = statement.condition_keys
    uses_deferred = any(key.startswith(deferred) for key in keys)
    # A later decision about a new object does not know the tags of the object that it replaces.
    if not uses_deferred or any(key.startswith(EXISTING_TAG_PREFIX) for key in keys):
        return statement
    if statement.effect is Effect.DENY:
        return None
    others = (test for test in statement.conditions if not test.key.startswith(deferred))
    return replace(statement, conditions=tuple(others))


def _resolved(statement: Statement, start: str, known: Mapping[str, str]) -> Statement | None:
    """Keep an Allow that holds for all objects under ``start``, or a Deny that may hold for one."""
    resources = [resource for resource in statement.resources if resource.scope.matches(S3_SCOPE)]
    prefixes = [resource.path.open_prefix(known) for resource in resources]
    matches_all = any(prefix is not None and start.startswith(prefix) for prefix in prefixes)
    matches_some = any(_may_match(resource, start, known) for resource in resources)
    if statement.is_not_resources:
        # NotResource matches all keys if the list matches none, and some if the list misses some.
        matches_all, matches_some = not matches_some, not matches_all
    widened = replace(statement, resources=(), is_not_resources=True)
    uses_object = any(key.startswith(_OBJECT_KEYS) for key in statement.condition_keys)
    if statement.effect is Effect.ALLOW:
        return widened if matches_all and not uses_object else None
    if not matches_some:
        return None
    return replace(widened, conditions=()) if uses_object else widened


def _may_match(resource: Resource, start: str, known: Mapping[str, str]) -> bool:
    path = resource.path
    if isinstance(path, Pattern):
        fixed, *rest = _WILDCARD.split(path.text, maxsplit=1)
        return fixed.startswith(start) or (bool(rest) and start.startswith(fixed))
    fixed = path.open_prefix(known) or ""
    return fixed.startswith(start) or start.startswith(fixed)
