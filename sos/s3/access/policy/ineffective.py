"""Finds the parts of Deny statements that are mistyped, so that no request can match them. Pure.

A mistyped Allow shows at the first request, but a mistyped Deny protects nothing and goes
unnoticed. A Deny for a service or feature that SOS lacks is not a mistake.
"""

import json
import re
from collections.abc import Iterator
from functools import cache
from typing import Any, Final

from sos.base.names.snapshot_names import is_alias
from sos.base.text.times import has_iso_time_form
from sos.catalog.schema.security.condition_keys import EXISTING_TAG_PREFIX, KEYS, Kind
from sos.s3.access.actions import BUCKET, OBJECT, Permission
from sos.s3.access.policy.conditions import Condition
from sos.s3.access.policy.context import has_existing_tag_keys
from sos.s3.access.policy.kms_denies import KMS_ACTIONS
from sos.s3.access.policy.minio import DIALECT_FIELD
from sos.s3.access.policy.model import (
    ARN_PREFIX,
    S3_SCOPE,
    Effect,
    Policy,
    PolicyKind,
    Resource,
    Statement,
)
from sos.s3.access.policy.parser import parse_policy, split_bindings, with_bindings
from sos.s3.access.policy.patterns import Pattern
from sos.s3.access.policy.references import Row, values_of
from sos.s3.access.policy.spelling import (
    IDENTITY,
    RESOURCE_TYPES,
    differs_by_one_keystroke,
    intended_action,
    misnames_s3,
)
from sos.s3.access.policy.text import is_same_policy, statements_of
from sos.s3.access.policy.trust import WEB_IDENTITY_ACTION, open_to_other_customers
from sos.s3.errors import MalformedPolicy, PolicyTooLarge

_Mistake = tuple[str, str]  # what the author wrote, and why it cannot match

_ARN_FORMS: Final = {
    OBJECT: f"{ARN_PREFIX}BUCKET/*",
    BUCKET: f"{ARN_PREFIX}BUCKET",
    IDENTITY: "* or arn:aws:iam::ACCOUNT:role/NAME",
}
# At AWS, these resources of S3 do have a region and an account.
_REGIONAL: Final = re.compile(
    r"(?:accesspoint|access-grants|async-request|job|storage-lens(?:-group)?)[/*]"
)
_BUCKET_START: Final = re.compile(r"[*?]|[a-z0-9][a-z0-9.-]*(?:[*?/]|\Z)")
_ACCOUNT: Final = re.compile(r"[0-9]{12}|aws|.*[*?].*")
_IAM_TYPES: Final = ("user", "group", "role", "policy", "oidc-provider")
_POSSIBLE_VALUES: Final = {
    "s3:object-lock-legal-hold": ("ON", "OFF"),
    "s3:object-lock-mode": ("GOVERNANCE", "COMPLIANCE"),
    **{key: ("true", "false") for key, kind in KEYS.items() if kind is Kind.FLAG},
}
_EPOCH_SECONDS: Final = re.compile(r"(?!20[0-9]{6}\Z)-?[0-9.]+")  # 20270105 is meant as a date


def ineffective_denies(text: str | bytes, kind: PolicyKind, *, bucket: str = "") -> list[str]:
    """Return a sentence for each mistake in the Deny statements of a valid policy."""
    data = text.encode(errors="surrogatepass") if isinstance(text, str) else text
    try:
        if kind is PolicyKind.BUCKET and split_bindings(data)[0] is None:
            data = with_bindings(data, {})  # The author's text may exceed the basic grammar.
        return list(_describe_mistakes(parse_policy(data, kind, bucket=bucket), data))
    except MalformedPolicy, PolicyTooLarge:
        return []


def refuse_mistakes(
    policy: Policy,
    text: str | bytes,
    previous: str | bytes | None = None,
    *,
    needs_unique_sids: bool = True,
) -> None:
    """Refuse an ineffective Deny, an ambiguity or a wide trust, unless ``previous`` is the same.

    ``policy`` is the parsed ``text``. A Deny that works may also have ineffective parts, which are
    reported but not refused: an impossible bucket, or an action that misnames S3 or fits no
    resource. Raises: MalformedPolicy.
    """
    mistakes = _describe_mistakes(policy, text, allows_extras=True)
    mistake = next(mistakes, None) or _ambiguous_time(policy)
    if needs_unique_sids:
        mistake = mistake or _repeated_sid(text)
    if any(statement.principals and not statement.is_of_bucket for statement in policy.statements):
        mistake = mistake or open_to_other_customers(policy)
    if mistake and not (previous and is_same_policy(text, previous)):
        raise MalformedPolicy(message=mistake)


def _repeated_sid(text: str | bytes) -> str | None:
    """Describe a repeated Sid, if there is one.

    IAM refuses it in an identity policy, unlike MinIO.
    """
    document = json.loads(text)
    rows = [] if DIALECT_FIELD in document else statements_of(document)
    sids = [row.get("Sid") for row in rows if row.keys().isdisjoint(("Principal", "NotPrincipal"))]
    repeated = next((sid for sid in sids if sid and sids.count(sid) > 1), None)
    return f"Several statements have the Sid {repeated!r}. Rename one." if repeated else None


def _ambiguous_time(policy: Policy) -> str | None:
    conditions = (
        condition for statement in policy.statements for condition in statement.conditions
    )
    for text in (
        text
        for condition in conditions
        if "Date" in condition.operator
        for text in condition.values
    ):
        if not _EPOCH_SECONDS.fullmatch(text) and (text.isdigit() or not has_iso_time_form(text)):
            return f"The time {text!r} is ambiguous. Use the form 2027-01-05T14:30:00Z."
    return None


def _describe_mistakes(
    policy: Policy, text: str | bytes, *, allows_extras: bool = False
) -> Iterator[str]:
    for position, row in enumerate(statements_of(json.loads(text)), 1):
        if row["Effect"] != Effect.DENY.value:
            continue
        # The parser drops a statement for other services, and splits one in MinIO's dialect.
        parsed = [statement for statement in policy.statements if statement.position == position]
        name = row.get("Sid") or position
        mismatches = _mismatches(row, parsed, allows_extras=allows_extras)
        is_working = allows_extras and any(map(_can_match, parsed))
        mistakes = _misspelt_names(row, parsed, allows_extras=is_working) or list(mismatches)
        if not is_working and all(kms.statement.position != position for kms in policy.kms_denies):
            mistakes += [
                (action, "it needs the resource * or the ARN of a KMS key")
                for action in values_of(row, "Action")
                if action.lower() in KMS_ACTIONS
            ]
        for written, cause in mistakes:
            yield f"The Deny in statement {name!r} can never match {written!r}: {cause}."


def _can_match(statement: Statement) -> bool:
    types = _resource_types(statement)
    return any(statement.covers(action) for action, kind in RESOURCE_TYPES.items() if kind in types)


def _misspelt_names(row: Row, parsed: list[Statement], *, allows_extras: bool) -> list[_Mistake]:
    """Check each action and each resource by itself."""
    mistakes = [
        (action, f"the action is spelt {intended}")
        for action in values_of(row, "Action")
        if (intended := intended_action(action.lower()))
        if not (allows_extras and misnames_s3(action))
    ]
    if parsed and "Resource" in row:
        for arn, resource in zip(values_of(row, "Resource"), parsed[0].resources, strict=True):
            is_extra = resource.scope.matches(S3_SCOPE) and not _BUCKET_START.match(
                resource.path.text
            )
            if (cause := _fault_of_resource(resource)) and not (allows_extras and is_extra):
                mistakes.append((arn, cause))
    return mistakes


def _fault_of_resource(resource: Resource) -> str | None:
    scope = resource.scope
    path = resource.path.text
    first_segment = path.partition("/")[0]
    if _may_be_iam(scope):
        is_literal = first_segment.replace("-", "").isalpha()
        meant = [
            iam_type for iam_type in _IAM_TYPES if differs_by_one_keystroke(first_segment, iam_type)
        ]
        if meant and is_literal and not scope.matches(S3_SCOPE):
            return f"the type of resource is spelt {meant[0]}"
    elif scope.matches(S3_SCOPE):
        if not _BUCKET_START.match(path):
            return "a bucket's name has only a-z, 0-9, dots and hyphens"
        if is_alias(first_segment) and "*" not in first_segment:
            return "a snapshot has its bucket's ARN, on which sos:ReadSnapshot can be denied"
    elif ":s3:" in scope.text and not _REGIONAL.match(path):
        return f"an S3 ARN has no region and no account, as in {ARN_PREFIX}BUCKET/*"
    elif ":iam:" in scope.text:
        return "an IAM ARN has no region and an account of 12 digits"
    return None


def _may_be_iam(scope: Pattern) -> bool:
    account = scope.text.rpartition(":")[2]
    return _ACCOUNT.fullmatch(account) is not None and scope.matches(f"arn:aws:iam::{account}")


def _mismatches(row: Row, parsed: list[Statement], *, allows_extras: bool) -> Iterator[_Mistake]:
    """Check that the actions fit the resources, the principals and the conditions."""
    if not parsed:
        return
    for field in ("NotAction", "NotResource"):
        if "*" in values_of(row, field):
            yield field, "* excludes everything"
    typed = [(statement, _resource_types(statement)) for statement in parsed]

    @cache
    def has_resource(action: str) -> bool:
        return any(
            RESOURCE_TYPES[action] in types and statement.covers(action)
            for statement, types in typed
        )

    actions: set[str] = set()
    unmatched: dict[str, str] = {}
    for written in dict.fromkeys(values_of(row, "Action")):
        named = _actions_matching(written.lower())
        actions.update(named)
        if named and not written.startswith("*") and not any(map(has_resource, named)):
            form = _ARN_FORMS[RESOURCE_TYPES[named[0]]]
            unmatched[written] = f"it needs a resource such as {form}"
    if not (allows_extras and any(map(has_resource, actions))):
        yield from unmatched.items()
    if actions and parsed[0].principals:
        yield from _mismatched_principals(row.get("Principal", {}), actions)
    for condition in parsed[0].conditions:
        if cause := _fault_of_condition(condition, actions):
            yield condition.key, cause


def _actions_matching(pattern: str) -> list[str]:
    if pattern in RESOURCE_TYPES:
        return [pattern]
    return list(filter(Pattern(pattern).matches, RESOURCE_TYPES))


def _resource_types(statement: Statement) -> set[str]:
    """Return the types of resource that the statement might match."""
    types = set(_ARN_FORMS) if statement.is_not_resources else set()
    for scope, path in statement.resources:
        if _may_be_iam(scope):
            types.add(IDENTITY)
        if scope.matches(S3_SCOPE) and _BUCKET_START.match(path.text):
            bucket, slash, key = path.text.partition("/")
            if not slash:
                types.add(BUCKET)
            if key or "*" in bucket or "?" in bucket:
                types.add(OBJECT)
        elif _REGIONAL.match(path.text):
            types |= {BUCKET, OBJECT}
    return types


def _mismatched_principals(principals: dict[str, Any], actions: set[str]) -> Iterator[_Mistake]:
    if "Federated" in principals and actions == {"sts:assumerole"}:
        yield "Federated", "an issuer's tokens use sts:AssumeRoleWithWebIdentity"
    if "AWS" in principals and actions == {WEB_IDENTITY_ACTION}:
        yield "AWS", "users and accounts use sts:AssumeRole"


def _fault_of_condition(condition: Condition, actions: set[str]) -> str | None:
    key = condition.key
    if condition.when_absent or condition.templates:
        return None
    values = _POSSIBLE_VALUES.get(key)
    if values and not any(condition.holds({key: value}) for value in values):
        return f"its value is {' or '.join(values)}"
    if key == "s3:prefix" and {RESOURCE_TYPES[action] for action in actions} == {OBJECT}:
        return "only listings have this key, so put the prefix into the resource"
    sees_tags = any(
        has_existing_tag_keys(Permission(action, "bucket", "key")) for action in actions
    )
    if key.startswith(EXISTING_TAG_PREFIX) and actions and not sees_tags:
        return "only reads, and changes of tags and ACLs, see an object's tags"
    return None
