"""Translates a bucket policy that a client wrote for MinIO. Pure.

Only new input is translated. A policy from the catalog, a backup or a mirror keeps its meaning.
"""

import re
from typing import Final

from sos.s3.access.actions import (
    FULL_NAME_BUCKET_POLICY_ACTIONS,
    IDENTITY_ACTIONS,
    LISTEN,
    WITH_SOS_ACTIONS,
)
from sos.s3.access.policy.minio import with_aws_conditions
from sos.s3.access.policy.parser import POLICY_FIELDS
from sos.s3.access.policy.references import UNIQUE_ID, Row, values_of
from sos.s3.access.policy.text import load_minio_policy, serialize_policy, statements_of

# MinIO's users have no account. Twelve digits are the number of an account.
MINIO_USER: Final = re.compile(r"(?:arn:aws:iam:::user/|(?!arn:|\d{12}$))([\w+=,.@:-]+)", re.ASCII)
_S3_ACTION: Final = re.compile(r"s3:[a-z0-9]+")


def from_minio(data: bytes, account_number: str) -> tuple[bytes | None, list[str]]:
    """Return the policy, or None if no statement remains, and the parts that have no effect.

    The caller still has to parse the result. Raises: PolicyTooLarge, MalformedPolicy.
    """
    document = load_minio_policy(data)
    given = [] if document.get("Statement") is None else statements_of(document)
    has_known_fields = bool(document) and document.keys() <= POLICY_FIELDS
    if not has_known_fields or not all(isinstance(row, dict) for row in given):
        return data, []
    ignored: list[str] = []
    rows = []
    for row in given:
        translated = translated_statement(row, ignored)
        if translated is not None:
            translated = _with_users(translated, account_number, ignored)
        if translated is not None:
            rows.append(translated)
    if not rows:
        return None, ignored
    return data if rows == given else serialize_policy(document | {"Statement": rows}), ignored


def translated_statement(row: Row, ignored: list[str]) -> Row | None:
    """Translate the actions and conditions. Actions without effect move to ``ignored``."""
    actions = values_of(row, "Action")
    if unused := [action for action in actions if _has_no_effect(str(action).lower(), row)]:
        ignored += unused
        if unused == actions:
            return None
        row = row | {"Action": [action for action in actions if action not in unused]}
    return with_aws_conditions(row)


def _has_no_effect(action: str, row: Row) -> bool:
    if action in WITH_SOS_ACTIONS or action == LISTEN or not _S3_ACTION.fullmatch(action):
        return False
    if action in FULL_NAME_BUCKET_POLICY_ACTIONS and row.get("Effect") == "Deny":
        return False
    return action in IDENTITY_ACTIONS or row.get("Effect") == "Allow"  # A Deny may be misspelt.


def _with_users(row: Row, account_number: str, ignored: list[str]) -> Row | None:
    """Translate the principals that name users in MinIO's form.

    In a Deny, each becomes a user's ARN. In an Allow, each is dropped and added to ``ignored``.
    """
    principal = row.get("Principal")
    if not isinstance(principal, dict) or principal.keys() != {"AWS"}:
        return row
    names = []
    for name in values_of(principal, "AWS"):
        user = MINIO_USER.fullmatch(name) if isinstance(name, str) else None
        if user is None or UNIQUE_ID.fullmatch(name):
            names.append(name)
        elif row.get("Effect") == "Allow":
            ignored.append(f"the Allow for {name}")
        else:
            names.append(f"arn:aws:iam::{account_number}:user/{user[1]}")
    if names == values_of(principal, "AWS"):
        return row
    return row | {"Principal": {"AWS": names}} if names else None
