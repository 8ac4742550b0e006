"""Parses and evaluates bucket policies. Pure.

A Deny statement overrides every Allow, and the policy grants nothing unless a statement matches.
PutBucketPolicy rejects anything that SOS could not evaluate: an unknown action, condition key or
operator, a policy variable, or a principal that is not an account. Sources: S3 API:
PutBucketPolicy; IAM User Guide, policy grammar and policy evaluation logic.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from functools import cached_property
from typing import Any, Final, NamedTuple

from sos.catalog.schema.model import CANONICAL_ID
from sos.s3.access.actions import ACTIONS, OBJECT
from sos.s3.access.policy_conditions import (
    ESCAPE,
    EXISTING_TAG_PREFIX,
    LOCK_KEY_PREFIX,
    REQUEST_TAG_PREFIX,
    TAG_KEYS,
    Condition,
    Pattern,
    parse_conditions,
)
from sos.s3.errors import MalformedPolicy, PolicyTooLarge

POLICY_BYTES_MAX: Final = 20 * 1024
_QUESTION_MARKS_MAX: Final = 100  # see ``Pattern``
ARN_PREFIX: Final = "arn:aws:s3:::"
_VERSIONS: Final = ("2012-10-17", "2008-10-17")
WITH_VARIABLES: Final = "2012-10-17"
_ACCOUNT: Final = re.compile(r"(?:arn:aws:iam::)?(\d{12})(?::root)?", re.ASCII)
POLICY_FIELDS: Final = frozenset({"Version", "Id", "Statement"})
PRINCIPAL_FIELDS: Final = frozenset({"AWS", "CanonicalUser"})
STATEMENT_FIELDS: Final = frozenset(
    {
        *("Sid", "Effect", "Principal", "NotPrincipal", "Action", "NotAction"),
        *("Resource", "NotResource", "Condition"),
    }
)


class Effect(Enum):
    """The outcome of a statement, or of a whole policy, for a request."""

    ALLOW = "Allow"
    DENY = "Deny"


class PolicyRequest(NamedTuple):
    """The request that a policy is evaluated against.

    ``names`` holds every id by which a policy may name the principal, and is empty for an anonymous
    request. ``action`` is in lower case. ``resource`` is ``bucket`` or ``bucket/key``. ``context``
    holds the request's condition keys.
    """

    names: frozenset[str]
    action: str
    resource: str
    context: Mapping[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Statement:
    """One policy statement. ``principals`` is None for the principal ``*``.

    Each ``is_not_*`` flag inverts its list, as NotPrincipal, NotAction and NotResource do.
    """

    effect: Effect
    principals: frozenset[str] | None
    is_not_principals: bool
    actions: tuple[Pattern, ...]
    is_not_actions: bool
    resources: tuple[Pattern, ...]
    is_not_resources: bool
    conditions: tuple[Condition, ...]

    def applies(self, request: PolicyRequest) -> bool:
        """Whether the principal, action, resource and all conditions match the request."""
        is_named = self.principals is None or not self.principals.isdisjoint(request.names)
        if is_named is self.is_not_principals:
            return False
        if _any_matches(self.actions, request.action) is self.is_not_actions:
            return False
        if _any_matches(self.resources, request.resource) is self.is_not_resources:
            return False
        return all(condition.holds(request.context) for condition in self.conditions)

    @property
    def is_public(self) -> bool:
        """Whether the statement is public as the S3 User Guide defines it for Block Public
        Access.
        """
        return (
            self.effect is Effect.ALLOW
            and (self.principals is None or self.is_not_principals)
            and not any(condition.narrows for condition in self.conditions)
        )


@dataclass(frozen=True, kw_only=True)
class Policy:
    """A parsed bucket policy, with the set of condition keys that its statements use."""

    statements: tuple[Statement, ...]
    condition_keys: frozenset[str]

    def evaluate(self, request: PolicyRequest) -> Effect | None:
        """Return DENY if a matching statement denies, ALLOW if one allows, and None if none
        matches.
        """
        effects = {each.effect for each in self.statements if each.applies(request)}
        if Effect.DENY in effects:
            return Effect.DENY
        return Effect.ALLOW if effects else None

    @property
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
        """The canonical ids and account numbers that the policy names."""
        return frozenset().union(*(each.principals or () for each in self.statements))


def _any_matches(patterns: tuple[Pattern, ...], text: str) -> bool:
    return any(pattern.matches(text) for pattern in patterns)


# --- parsing --------------------------------------------------------------------------------------
def parse_bucket_policy(data: bytes, bucket: str) -> Policy:
    """Parse the policy of ``bucket``. Raises: PolicyTooLarge, MalformedPolicy."""
    document = _checked(load_policy_json(data), POLICY_FIELDS)
    if data.count(b"?") > _QUESTION_MARKS_MAX:
        raise MalformedPolicy(message="The policy has too many wildcards")
    version = document.get("Version", "2008-10-17")
    if version not in _VERSIONS:
        raise MalformedPolicy(
            message=f"The policy must contain a valid version string, not {version!r}"
        )
    if not isinstance(document.get("Id", ""), str):
        raise MalformedPolicy(message="Policy has an invalid Id")
    statements = document.get("Statement")
    rows = statements if isinstance(statements, list) else [statements]
    if not rows:
        raise MalformedPolicy(message="Could not parse the policy: Statement is empty!")
    has_escapes = version == WITH_VARIABLES and b"${" in data
    if has_escapes and data.count(b"${") != sum(map(_count_escapes, rows)):
        raise MalformedPolicy(message="Policy variables are not supported")
    parsed = tuple([_parse_statement(row, bucket, has_escapes=has_escapes) for row in rows])
    keys = frozenset([condition.key for each in parsed for condition in each.conditions])
    return Policy(statements=parsed, condition_keys=keys)


def _count_escapes(row: object) -> int:
    """Count the escapes in a statement's resources. SOS supports them nowhere else."""
    fields = row if isinstance(row, dict) else {}
    return len(ESCAPE.findall(json.dumps([fields.get("Resource"), fields.get("NotResource")])))


def load_policy_json(data: bytes) -> dict[str, Any]:
    """Decode a policy from UTF-8 JSON. Raises: PolicyTooLarge, MalformedPolicy."""
    if len(data) > POLICY_BYTES_MAX:
        raise PolicyTooLarge
    if not data.lstrip().startswith(b"{"):
        raise MalformedPolicy(message="Policies must be valid JSON and the first byte must be '{'")
    try:
        document: dict[str, Any] = json.loads(data.decode(), object_pairs_hook=_object)
        # Reject lone surrogates, which no response could encode.
        json.dumps(document, ensure_ascii=False).encode()
    except json.JSONDecodeError as error:
        raise MalformedPolicy(message=f"This policy contains invalid Json: {error}") from error
    except (ValueError, RecursionError) as error:
        raise MalformedPolicy(message="This policy contains invalid Json") from error
    return document


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Build a JSON object. Reject a repeated name, which its author and SOS may read
    differently.
    """
    found: dict[str, Any] = {}
    for name, value in pairs:
        if name in found:
            raise MalformedPolicy(
                message=f"This policy contains invalid Json: {name!r} is repeated"
            )
        found[name] = value
    return found


def _checked(document: object, known: frozenset[str]) -> dict[str, Any]:
    if not isinstance(document, dict):
        raise MalformedPolicy(message="Statement is not an object")
    for name in document:
        if name not in known:
            raise MalformedPolicy(message=f"Unknown field {name}")
    return document


def _parse_statement(row: object, bucket: str, *, has_escapes: bool) -> Statement:
    row = _checked(row, STATEMENT_FIELDS)
    if not isinstance(row.get("Sid", ""), str):
        raise MalformedPolicy(message="Policy has an invalid Sid")
    try:
        effect = Effect(row.get("Effect"))
    except ValueError as error:
        raise MalformedPolicy(message=f"Invalid effect: {row.get('Effect')!r}") from error
    principal, is_not_principals = _one_of(row, "Principal")
    actions, is_not_actions = _one_of(row, "Action")
    resources, is_not_resources = _one_of(row, "Resource")
    action_texts = _texts(actions, "action")
    resource_texts = _texts(resources, "resource")
    for text in resource_texts:
        _check_resource(text, bucket)
    if not is_not_actions and not is_not_resources:
        _check_actions(action_texts, resource_texts, bucket)
    else:
        for text in action_texts:
            _check_action_exists(text)
    paths = [text.removeprefix(ARN_PREFIX) for text in resource_texts]
    return Statement(
        effect=effect,
        principals=_parse_principal(principal),
        is_not_principals=is_not_principals,
        actions=tuple([Pattern(text.lower()) for text in action_texts]),
        is_not_actions=is_not_actions,
        resources=tuple([Pattern(path, has_escapes=has_escapes) for path in paths]),
        is_not_resources=is_not_resources,
        conditions=parse_conditions(row["Condition"]) if "Condition" in row else (),
    )


def _one_of(row: dict[str, Any], name: str) -> tuple[Any, bool]:
    """Return the value of ``name`` or of its ``Not`` form, and whether it was the ``Not`` form."""
    given = [each for each in (name, f"Not{name}") if each in row]
    if len(given) != 1:
        raise MalformedPolicy(
            message=f"Missing required field {name}"
            if not given
            else f"A statement cannot have both {name} and Not{name}"
        )
    return row[given[0]], given[0] != name


def _texts(value: object, what: str) -> list[str]:
    items = value if isinstance(value, list) else [value]
    texts = [item for item in items if isinstance(item, str) and item]
    if not texts or len(texts) != len(items):
        raise MalformedPolicy(message=f"Policy has invalid {what}")
    return texts


def _parse_principal(value: object) -> frozenset[str] | None:
    """Return the account numbers and canonical ids of a principal, or None for ``*``."""
    if value == "*":
        return None
    if not isinstance(value, dict) or not value or not value.keys() <= PRINCIPAL_FIELDS:
        raise MalformedPolicy(message="Invalid principal in policy")
    names: set[str] = set()
    for kind, given in value.items():
        for text in _texts(given, "principal"):
            if kind == "AWS" and text == "*":
                return None
            form = _ACCOUNT if kind == "AWS" else CANONICAL_ID
            found = form.fullmatch(text)
            if found is None:
                raise MalformedPolicy(message=f"Invalid principal in policy: {text!r}")
            names.add(found[form.groups])
    return frozenset(names)


def _check_resource(text: str, bucket: str) -> None:
    """Check that the resource matches ``bucket``. A policy cannot cover another bucket."""
    name = text.removeprefix(ARN_PREFIX).partition("/")[0]
    if not text.startswith(ARN_PREFIX) or not Pattern(name).matches(bucket):
        raise MalformedPolicy(message=f"Policy has invalid resource: {text!r}")


def _check_actions(actions: list[str], resources: list[str], bucket: str) -> None:
    """Check that each action applies to at least one resource of the statement."""
    paths = [text.removeprefix(ARN_PREFIX) for text in resources]
    on_objects = any("/" in path or path.endswith("*") for path in paths)
    on_bucket = any(Pattern(path).matches(bucket) for path in paths)
    for text in dict.fromkeys(actions):
        if any(on_objects if ACTIONS[each] is OBJECT else on_bucket for each in _actions_of(text)):
            continue
        _check_action_exists(text)
        raise MalformedPolicy(
            message=f"Action does not apply to any resource(s) in statement: {text!r}"
        )


def _check_action_exists(text: str) -> None:
    if not any(_actions_of(text)):
        raise MalformedPolicy(message=f"Policy has invalid action: {text!r}")


def _actions_of(text: str) -> Iterator[str]:
    """Yield the actions that match a pattern. This is lazy, because callers mostly need only
    one.
    """
    pattern = Pattern(text.lower())
    return (action for action in ACTIONS if pattern.matches(action))
