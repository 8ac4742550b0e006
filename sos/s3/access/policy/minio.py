"""Gives the statements of a policy with ``"Dialect": "MinIO"`` their meaning in MinIO. Pure.

The differences from AWS are listed in docs/reference/minio-server.md, "Policies".
"""

import re
from collections.abc import Iterable, Iterator
from copy import replace
from typing import Any, Final

from sos.catalog.schema.security.condition_keys import GROUPS, basic_key_type
from sos.s3.access.actions import ACTIONS, OBJECT
from sos.s3.access.policy.conditions import parse_conditions
from sos.s3.access.policy.model import S3_SCOPE, Effect, Resource, Statement
from sos.s3.access.policy.patterns import Pattern
from sos.s3.access.policy.references import values_of
from sos.s3.errors import MalformedPolicy

DIALECT_FIELD: Final = "Dialect"
MINIO: Final = "MinIO"
_WHOLE_BUCKET: Final = re.compile(r"(arn:aws:s3:::[^/]+)/\**")
_PATTERNS: Final = {
    name: Pattern(name) for name in (*ACTIONS, "s3:createbucket", "s3:listallmybuckets")
}
_ADMIN_RESOURCE: Final = Resource(Pattern("arn:aws:iam::*"), Pattern("*"))
_DURING_UPLOAD: Final = parse_conditions(
    {"Null": {"s3:ObjectCreationOperation": "false"}}, basic_key_type, has_variables=False
)
# For a request that lacks one of these keys, MinIO compares the empty string.
_EMPTY_IF_ABSENT: Final = ("aws:referer", "aws:useragent", "s3:versionid")


def with_aws_conditions(row: dict[str, Any]) -> dict[str, Any]:
    """Respell the conditions of an unchecked statement, so that they mean what they do in MinIO.

    This changes the text to store and not its evaluation, so stored policies keep their meaning.
    """
    given = row.get("Condition")
    if not isinstance(given, dict) or not all(isinstance(v, dict) and v for v in given.values()):
        return row  # The parser names the mistake.
    block: dict[str, dict[str, Any]] = {}
    for operator, keys in given.items():
        for key, values in keys.items():
            quantifier = ""
            means_absent = key.lower() in _EMPTY_IF_ABSENT and "" in values_of(keys, key)
            if means_absent and operator.startswith("String"):
                # Without the key, ForAnyValue is false and ForAllValues is true.
                quantifier = "ForAnyValue:" if "Not" in operator else "ForAllValues:"
            name = GROUPS if key.lower() == "aws:groups" else key
            if block.setdefault(quantifier + operator, {}).setdefault(name, values) != values:
                raise MalformedPolicy(message=f"The condition {operator} on {name} is repeated")
    return row | {"Condition": block}


def whole_buckets(arns: Iterable[str]) -> list[str]:
    """Return the ARN of the bucket for each ARN of the form ``BUCKET/*``."""
    return [found[1] for arn in arns if (found := _WHOLE_BUCKET.fullmatch(arn))]


def in_aws_terms(statement: Statement, buckets: Iterable[Resource]) -> Iterator[Statement]:
    """Yield the statements that replace ``statement``. ``buckets`` are its ``whole_buckets``."""
    covered = [name for name in _PATTERNS if covers_in_minio(statement, name)]
    on_objects = [name for name in covered if ACTIONS.get(name) is OBJECT]
    on_buckets = _with_actions(statement, [name for name in covered if name not in on_objects])
    yield _with_actions(statement, on_objects)
    yield replace(on_buckets, resources=(*statement.resources, *buckets))
    allows_upload = statement.effect is Effect.ALLOW and "s3:putobject" in covered
    if allows_upload and "s3:putobjecttagging" not in covered:
        tagging = _with_actions(statement, ["s3:putobjecttagging"])
        yield replace(tagging, conditions=(*statement.conditions, *_DURING_UPLOAD))
    yield from _for_other_services(statement)


def _for_other_services(statement: Statement) -> Iterator[Statement]:
    """Yield the parts of a statement that concern services other than S3.

    MinIO has no IAM API, so a statement allows IAM actions only if it names them explicitly.
    """
    is_deny = statement.effect is Effect.DENY
    if is_deny and not statement.is_not_resources and any(map(_is_all, statement.resources)):
        statement = replace(statement, resources=(*statement.resources, _ADMIN_RESOURCE))
    if statement.is_not_actions:
        excluded = ["s3:*"] if is_deny else ["s3:*", "iam:*"]
        yield replace(statement, actions=(*statement.actions, *map(Pattern, excluded)))
        return
    if not statement.is_not_resources:
        actions = statement.actions if is_deny else tuple(_without_implied_iam(statement.actions))
        yield replace(statement, actions=actions)
    if admin := tuple([action for action in statement.actions if action.text.startswith("admin:")]):
        yield replace(statement, actions=admin, resources=(), is_not_resources=True)


def _is_all(resource: Resource) -> bool:
    """Whether the resource is every bucket, which in MinIO includes the admin calls."""
    is_s3 = resource.scope.matches(S3_SCOPE)
    return is_s3 and isinstance(resource.path, Pattern) and resource.path.matches("/")


def _without_implied_iam(actions: Iterable[Pattern]) -> Iterator[Pattern]:
    for action in actions:
        service, _, name = action.text.partition(":")
        if service == "*":
            yield from (
                Pattern(f"{other_service}:{name or '*'}") for other_service in ("admin", "sts")
            )
        else:
            yield action


def covers_in_minio(statement: Statement, action: str) -> bool:
    """Whether ``statement`` covers ``action`` by MinIO's rules.

    In MinIO, an action such as s3:GetObject includes its counterpart for versions.
    """
    other = action.replace("objectversion", "object").replace("bucketversions", "bucket")
    if action == "s3:getobject":  # For reads, the reverse holds too.
        other = "s3:getobjectversion"
    elif action == "s3:putbucketacl":  # MinIO has no such action, and an ACL can open a bucket.
        other = "s3:putbucketpolicy"
    if statement.is_not_actions:
        return statement.covers(action) and statement.covers(other)
    return statement.covers(action) or statement.covers(other)


def _with_actions(statement: Statement, names: list[str]) -> Statement:
    actions = tuple([_PATTERNS[name] for name in names])
    return replace(statement, actions=actions, is_not_actions=False)
