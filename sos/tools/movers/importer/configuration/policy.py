"""Keeps as much of another store's bucket policy as SOS can evaluate, without widening it. Pure."""

from contextlib import suppress
from typing import Final

from sos.s3.access.policy.minio_bucket import MINIO_USER
from sos.s3.access.policy.parser import load_policy_json
from sos.s3.access.policy.references import UNIQUE_ID, Row
from sos.s3.access.policy.text import normalize_policy, serialize_policy, statements_of
from sos.s3.errors import S3Error

# MinIO's users have no account. This number stands for an account of unknown name.
_NO_ACCOUNT: Final = "arn:aws:iam::000000000000"


def readable_policy(data: bytes, bucket: str) -> tuple[bytes | None, list[str], bool]:
    """Return the stored form, each omission, and whether a Deny may be among the omissions."""
    with suppress(S3Error):
        return normalize_policy(data, bucket, minio_compat=True), [], False

    def stored(rows: list[Row]) -> bytes:
        text = serialize_policy(document | {"Statement": rows})
        return normalize_policy(text, bucket, minio_compat=True)

    kept = []
    omissions = []
    lacks_deny = False
    try:
        document = load_policy_json(data)
        for position, row in enumerate(map(_with_local_principals, statements_of(document)), 1):
            try:
                stored([row])
            except S3Error as error:
                omissions.append(f"statement {position}: {error.message}")
                lacks_deny |= row.get("Effect") != "Allow"
            else:
                kept.append(row)
        return stored(kept) if kept or not omissions else None, omissions, lacks_deny
    except S3Error as error:
        return None, [f"every statement: {error.message}"], True


def _with_local_principals(row: object) -> Row:
    """Spell users as ARNs. Leave out services and deleted users, which never call SOS."""
    if not isinstance(row, dict):
        return {}
    field = "Principal" if row.get("Principal") else "NotPrincipal"
    if not isinstance(row.get(field), dict):
        return row
    principals = dict(row[field])
    given = principals.pop("AWS", [])
    names = [
        _as_arn(str(principal)) for principal in (given if isinstance(given, list) else [given])
    ]
    names = [name for name in names if name]
    has_service = principals.pop("Service", None) is not None
    if not names and not principals and (given or has_service):
        names = [f"{_NO_ACCOUNT}:role/nobody-in-sos"]
    return row | {field: principals | ({"AWS": names} if names else {})}


def _as_arn(name: str) -> str:
    """Return a principal as an ARN, or "" for a deleted user or role, which appears as its id."""
    if UNIQUE_ID.fullmatch(name):
        return ""
    user = MINIO_USER.fullmatch(name)
    return f"{_NO_ACCOUNT}:user/{user[1]}" if user else name
