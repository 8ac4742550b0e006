"""Parsed policies, and how a statement matches a request. Pure.

A Deny statement overrides every Allow, and a policy grants nothing unless a statement matches.
``policy.parser`` builds policies, and ``decisions`` combines those that apply to a request. Source:
IAM User Guide, policy evaluation logic.
"""

from collections.abc import Iterable, Mapping
from copy import replace
from enum import Enum
from functools import cached_property
from typing import Final, NamedTuple

from msgspec import Struct

from sos.base.names.admin_actions import ADMIN_ACTIONS, EXPLICIT_ACTIONS
from sos.catalog.schema.security.condition_keys import (
    EXISTING_TAG_PREFIX,
    LOCK_KEY_PREFIX,
    REQUEST_TAG_PREFIX,
    TAG_KEYS,
)
from sos.s3.access.policy.conditions import Condition
from sos.s3.access.policy.patterns import WILDCARD, Pattern, Template
from sos.s3.routing.operations import MIRROR_BUCKET

S3_SCOPE: Final = "arn:aws:s3::"
ARN_PREFIX: Final = f"{S3_SCOPE}:"
SOS_SERVICE: Final = "sos:"  # starts the names of the actions on snapshots and mirrors
_INDEXED_ACTIONS_MAX: Final = 256


class PolicyKind(Enum):
    """What a policy is attached to, which determines its grammar."""

    BUCKET = "bucket policy"
    IDENTITY = "identity policy"  # of a user, group, role or access key
    SESSION = "session policy"
    TRUST = "trust policy"


class Effect(Enum):
    """The outcome of a statement, or of a whole policy, for a request."""

    ALLOW = "Allow"
    DENY = "Deny"


class PolicyRequest(Struct, frozen=True):
    """The request that a policy is evaluated against."""

    names: frozenset[str]  # the ids of the principal's account; none if it is anonymous
    action: str  # in lower case
    resource: str  # the last field of the ARN, such as "bucket/key" or "user/alice"
    context: Mapping[str, str]  # the condition keys
    identity_id: str = ""  # the unique id of the user, role or OIDC provider
    scope: str = S3_SCOPE  # the first five fields of the ARN
    restricting: Mapping[str, str] | None = None  # keys that can restrict, but never grant


def split_arn(arn: str) -> tuple[str, str]:
    """Return the first five fields of an ARN, and the rest."""
    fields = arn.split(":", 5)
    return ":".join(fields[:5]), "".join(fields[5:])


class Resource(NamedTuple):
    """An ARN pattern. It is split, so that a wildcard in its scope cannot match part of a key."""

    scope: Pattern
    path: Pattern | Template

    def matches(self, request: PolicyRequest) -> bool:
        if self.scope.text != request.scope and not self.scope.matches(request.scope):
            return False
        if isinstance(self.path, Template):
            return self.path.matches(request.resource, request.context)
        return self.path.matches(request.resource)


class Statement(Struct, frozen=True, kw_only=True):
    """One policy statement. ``principals`` is None if it is for every principal.

    Each ``is_not_*`` flag inverts its list, as NotPrincipal, NotAction and NotResource do.
    """

    policy_name: str
    position: int  # from 1
    sid: str
    text: str  # as JSON
    effect: Effect
    principals: frozenset[str] | None
    is_not_principals: bool
    actions: tuple[Pattern, ...]
    is_not_actions: bool
    resources: tuple[Resource, ...]
    is_not_resources: bool
    conditions: tuple[Condition, ...]
    is_of_bucket: bool = False
    # What the statement also restricts in a bucket that drops leading slashes.
    slashless_resources: tuple[Resource, ...] = ()

    def __str__(self) -> str:
        return f"statement {self.sid or self.position!r} of {self.policy_name}"

    def covers(self, action: str) -> bool:
        if action.startswith(SOS_SERVICE):
            return self._covers_sos_action(action)
        return any(pattern.matches(action) for pattern in self.actions) is not self.is_not_actions

    def _covers_sos_action(self, action: str) -> bool:
        """Whether the statement covers an ``sos:`` action, such as reading a snapshot.

        A statement that was written for S3 can deny such an action, but cannot grant it.
        """
        matching = [pattern.text for pattern in self.actions if pattern.matches(action)]
        if self.is_not_actions:
            return self.effect is Effect.DENY and not matching
        if self.effect is Effect.DENY:
            return bool(matching) or any(pattern.text == "s3:*" for pattern in self.actions)
        # These actions read or publish every object, so no wildcard grants them.
        if action == MIRROR_BUCKET or action in EXPLICIT_ACTIONS:
            return action in matching
        return any(text.startswith(SOS_SERVICE) or not self.is_of_bucket for text in matching)

    def applies(self, request: PolicyRequest) -> bool:
        """Whether the principal, resource and all conditions match. ``covers`` tests the action."""
        if request.restricting:
            without = replace(request, restricting=None)
            both = (without, replace(without, context={**request.context, **request.restricting}))
            results = map(self.applies, both)
            return any(results) if self.effect is Effect.DENY else all(results)
        if self._names(request) is self.is_not_principals:
            return False
        is_listed = False
        for resource in self.resources:  # a loop costs less than any() with a generator
            if is_listed := resource.matches(request):
                break
        if is_listed is self.is_not_resources:
            return False
        for condition in self.conditions:
            if condition.is_undecided(request.context):
                # An undecided condition holds for a Deny, and fails for an Allow.
                if self.effect is Effect.ALLOW:
                    return False
            elif not condition.holds(request.context):
                return False
        return True

    def may_concern(self, bucket: str) -> bool:
        """False only if no resource can match the bucket or one of its objects."""
        for scope, path in self.resources:
            start, *rest = WILDCARD.split(path.text.partition("/")[0])
            if scope.matches(S3_SCOPE) and (bucket.startswith(start) if rest else bucket == start):
                return True
        return self.is_not_resources

    def is_for(self, request: PolicyRequest) -> bool:
        """Whether the principal matches."""
        return self._names(request) is not self.is_not_principals

    def _names(self, request: PolicyRequest) -> bool:
        if self.principals is None or request.identity_id in self.principals:
            return True
        if request.identity_id and self.is_not_principals and self.effect is Effect.DENY:
            return False  # exempting an account does not exempt its users and roles
        return not self.principals.isdisjoint(request.names)

    def is_delegated(self, identity_id: str) -> bool:
        """Whether a statement that applies to a user or role names only its account."""
        if self.principals is None or self.is_not_principals:
            return False
        return identity_id != "" and identity_id not in self.principals

    @property
    def condition_keys(self) -> set[str]:
        """The keys that the conditions and the variables use."""
        templates = [
            resource.path for resource in self.resources if isinstance(resource.path, Template)
        ]
        templates += [template for condition in self.conditions for template in condition.templates]
        return {condition.key for condition in self.conditions}.union(
            *(template.keys for template in templates)
        )

    @property
    def is_public(self) -> bool:
        """Whether the statement is public (S3 User Guide, Block Public Access)."""
        return (
            self.effect is Effect.ALLOW
            and (self.principals is None or self.is_not_principals)
            and not any(condition.narrows for condition in self.conditions)
        )


class KmsDeny(NamedTuple):
    """A Deny as it applies to the store's KMS key, unless that has one of ``exempt_names``."""

    statement: Statement
    exempt_names: tuple[Pattern, ...]


class Policy(Struct, frozen=True, kw_only=True, dict=True):
    """A parsed policy. ``name`` describes it in messages, such as "the session policy"."""

    name: str
    statements: tuple[Statement, ...]
    # These are apart from ``statements``, so that they cost other requests nothing.
    kms_denies: tuple[KmsDeny, ...] = ()
    # The bare name of an attached managed policy, such as "read-only". Only lists show it.
    managed_name: str = ""

    @cached_property
    def _by_action(self) -> dict[str, list[Statement]]:
        """The statements that cover each action seen so far, with the Deny statements first."""
        return {}

    def deciding_statement(self, request: PolicyRequest) -> Statement | None:
        """Return a matching Deny, or else a matching Allow, preferably not a delegated one."""
        delegated = None
        for statement in self.covering(request.action):
            if not statement.applies(request):
                continue
            if statement.effect is Effect.DENY or not statement.is_delegated(request.identity_id):
                return statement
            delegated = delegated or statement
        return delegated

    def covering(self, action: str) -> list[Statement]:
        found = self._by_action.get(action)
        if found is None:
            found = [statement for statement in self.statements if statement.covers(action)]
            found.sort(key=lambda statement: statement.effect is Effect.ALLOW)
            if len(self._by_action) < _INDEXED_ACTIONS_MAX:
                self._by_action[action] = found
        return found

    @cached_property
    def condition_keys(self) -> frozenset[str]:
        return frozenset().union(*(statement.condition_keys for statement in self.statements))

    @cached_property
    def has_slash_denies(self) -> bool:
        return any(
            statement.slashless_resources or any(test.slashless for test in statement.conditions)
            for statement in self.statements
        )

    def only_denials(self) -> Policy:
        denials = (row for row in self.statements if row.effect is Effect.DENY)
        return replace(self, statements=tuple(denials))

    def slashless(self) -> Policy:
        """Return the policy as it applies in a bucket that drops leading slashes."""
        widened = (
            replace(
                row,
                resources=row.resources + row.slashless_resources,
                slashless_resources=(),
                conditions=tuple(test.slashless or test for test in row.conditions),
            )
            for row in self.statements
        )
        return replace(self, statements=tuple(widened))

    @cached_property
    def administers(self) -> bool:
        """Whether a statement allows an administrative action, under any condition."""
        covering = (statement for action in ADMIN_ACTIONS for statement in self.covering(action))
        return any(statement.effect is Effect.ALLOW for statement in covering)

    @cached_property
    def is_public(self) -> bool:
        return any(statement.is_public for statement in self.statements)

    @cached_property
    def uses_object_tags(self) -> bool:
        return any(key.startswith(EXISTING_TAG_PREFIX) for key in self.condition_keys)

    @cached_property
    def uses_document_keys(self) -> bool:
        """Whether a condition uses a key that may come from the request's XML body."""
        return any(
            key.startswith((REQUEST_TAG_PREFIX, TAG_KEYS, LOCK_KEY_PREFIX))
            for key in self.condition_keys
        )

    @property
    def principals(self) -> frozenset[str]:
        """The account ids, unique ids and unbound ARNs that the policy names."""
        return frozenset().union(*(statement.principals or () for statement in self.statements))


def merge_policies(policies: Iterable[Policy], name: str = "the session policy") -> Policy:
    """Return one policy with the statements of all ``policies``."""
    merged = list(policies)
    return Policy(
        name=name,
        statements=tuple([statement for policy in merged for statement in policy.statements]),
        kms_denies=tuple([deny for policy in merged for deny in policy.kms_denies]),
    )
