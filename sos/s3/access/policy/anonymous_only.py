"""Limits the statements of an imported policy to anonymous callers, as in MinIO. Pure.

The limit is a condition, which every release evaluates and every copy of the policy keeps. The
condition's second value matches no caller, and distinguishes it from a condition that a user wrote.
"""

import json
from typing import Final

from sos.s3.access.actions import ACTIONS, OBJECT
from sos.s3.access.policy.minio import covers_in_minio
from sos.s3.access.policy.model import Effect
from sos.s3.access.policy.parser import load_policy_json, parse_bucket_policy
from sos.s3.access.policy.references import Row, values_of
from sos.s3.access.policy.text import (
    is_same_policy,
    load_minio_policy,
    normalize_policy,
    serialize_policy,
    statements_of,
)

CALLER_TYPE: Final = "aws:PrincipalType"
_MARK: Final = "AsInMinIO"


def principals_of(row: Row) -> list[str]:
    given = row.get("Principal")
    return list(map(str, values_of(given, "AWS"))) if isinstance(given, dict) else [str(given)]


def is_for_everyone(row: Row) -> bool:
    return any(not name.strip("*") for name in principals_of(row))


def for_anonymous(row: Row) -> Row:
    block = row.get("Condition") or {}
    equal = block.get("StringEquals", {})
    is_excluded = CALLER_TYPE in equal and "Anonymous" not in values_of(equal, CALLER_TYPE)
    equal = equal | {CALLER_TYPE: ["Nobody"] if is_excluded else ["Anonymous", _MARK]}
    return row | {"Condition": block | {"StringEquals": equal}}


def denies_of_versions(stored: bytes, bucket: str) -> list[Row]:
    """Return the extra Denies that a policy from MinIO needs for old versions.

    In MinIO, a Deny of an action also covers its counterpart for versions. SOS needs an explicit
    statement wherever a public Allow would otherwise open the versions.
    """
    return [for_anonymous(row) for row in _implied_denies(stored, bucket)]


def _implied_denies(stored: bytes, bucket: str) -> list[Row]:
    """Repeat each public Deny for the publicly allowed actions that it covers only in MinIO."""
    statements = parse_bucket_policy(stored, bucket).statements
    public = [statement for statement in statements if statement.principals is None]
    allows = [statement for statement in public if statement.effect is Effect.ALLOW]
    on_objects = [name for name, kind in ACTIONS.items() if kind is OBJECT]
    allowed = sorted(name for name in on_objects if any(allow.covers(name) for allow in allows))
    rows = []
    for deny in (statement for statement in public if statement.effect is Effect.DENY):
        uncovered = [name for name in allowed if not deny.covers(name)]
        if missed := [name for name in uncovered if covers_in_minio(deny, name)]:
            rows.append(load_policy_json(deny.text.encode()) | {"Action": missed})
    return rows


def with_denies_of_versions(data: bytes, bucket: str) -> bytes:
    """Keep a public Allow from opening, by version id, what a Deny closes. MinIO does the same.

    A Deny of only the action for versions stays as it is, because it is meant to hide old versions.

    Raises: PolicyTooLarge, MalformedPolicy.
    """
    stored = normalize_policy(data, bucket, minio_compat=True)
    document = load_minio_policy(data)
    rows = statements_of(document)
    added = []
    for row in _implied_denies(stored, bucket):
        row.pop("Sid", None)
        row["Action"] = [action for action in row["Action"] if "version" in action]
        if row["Action"] and not _is_among(row, rows):
            added.append(row)
    return serialize_policy(document | {"Statement": rows + added}) if added else data


def without_limit(shown: bytes) -> bytes:
    """Return the policy without the limit, as MinIO showed it.

    `mc anonymous set` ignores statements that have a condition, so it could not change them.
    """
    document = json.loads(shown) if _MARK.encode() in shown else {}
    if not _is_limited(rows := statements_of(document)):
        return shown
    for row in rows:
        del row["Condition"]["StringEquals"][CALLER_TYPE]
        if rest := {operator: keys for operator, keys in row.pop("Condition").items() if keys}:
            row["Condition"] = rest
    return serialize_policy(document)


def with_former_limit(data: bytes, shown: str, bucket: str) -> bytes:
    """Keep the limit if a client stores the policy again, perhaps with other public Allows.

    A new Deny or a named principal makes it a new policy, which applies to everyone.

    Raises: PolicyTooLarge, MalformedPolicy.
    """
    if _MARK not in shown or not _is_limited(former := statements_of(json.loads(shown))):
        return data
    stored = normalize_policy(data, bucket, minio_compat=True)
    document = load_minio_policy(data)
    if not all(map(is_for_everyone, statements_of(document))):
        return data
    rows = [for_anonymous(row) for row in statements_of(document)]
    added = [row for row in rows if not _is_among(row, former)]
    if added == rows or not _is_limited(rows) or any(row["Effect"] != "Allow" for row in added):
        return data
    rows += [row for row in denies_of_versions(stored, bucket) if not _is_among(row, rows)]
    return serialize_policy(document | {"Statement": rows})


def _is_limited(rows: list[Row]) -> bool:
    equals = [(row.get("Condition") or {}).get("StringEquals", {}) for row in rows]
    return bool(rows) and all(_MARK in values_of(condition, CALLER_TYPE) for condition in equals)


def _is_among(row: Row, others: list[Row]) -> bool:
    def rule(statement: Row) -> bytes:
        return serialize_policy(statement | {"Sid": "", "Principal": "*"})

    return any(is_same_policy(rule(row), rule(other)) for other in others)
