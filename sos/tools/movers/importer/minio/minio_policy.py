"""Carries a bucket policy over from MinIO, which applies it only to anonymous callers. Pure.

SOS applies a bucket policy to every caller. An import therefore limits the Allows to anonymous
callers. It either limits the Denies too, or reports whom they affect.
"""

from typing import Final, NamedTuple

from sos.s3.access.policy.anonymous_only import (
    CALLER_TYPE,
    denies_of_versions,
    for_anonymous,
    is_for_everyone,
    principals_of,
)
from sos.s3.access.policy.minio_bucket import translated_statement
from sos.s3.access.policy.parser import load_policy_json
from sos.s3.access.policy.references import Row, values_of
from sos.s3.access.policy.text import serialize_policy, statements_of
from sos.s3.errors import S3Error
from sos.shared.differences import Consequence
from sos.tools.movers.importer.configuration.policy import readable_policy

_REMEDY: Final = (
    "MinIO applies a bucket policy only to anonymous callers. For the same effect, import"
    " again with --minio-policies --replace policy."
)
_PUBLIC: Final = (
    "unlike in MinIO, an Allow for everyone without conditions also applies to signed requests."
    " Users gain only what anyone may do without a key"
)
_WITHHELD: Final = (
    "as in MinIO, the Allows of its policy apply only to anonymous callers. To extend them to users"
)
_LIMITED: Final = (
    f"its policy has a new condition on {CALLER_TYPE}, and applies only to anonymous callers:"
    " storing it again keeps that, unless it has a new Deny or names a user"
)


class Translation(NamedTuple):
    policy: bytes | None  # None if no statement has an effect.
    notes: list[str]
    differences: list[tuple[Consequence, str]]


def translate_policy(
    data: bytes, bucket: str, *, is_anonymous_only: bool, adding_command: str = ""
) -> Translation:
    """Return the input for ``readable_policy``, which reports the parts that are invalid.

    With ``adding_command``, the Allows are limited to anonymous callers, and a note names that
    command as the way to extend them to users.
    """
    ignored: list[str] = []
    try:
        document = load_policy_json(data)
        given = statements_of(document) if document.get("Statement") else []
        if not all(map(_is_well_formed, given)):
            return Translation(data, [], [])
        rows = [row for statement in given if (row := translated_statement(statement, ignored))]
    except S3Error:
        return Translation(data, [], [])
    notes = []
    differences = []
    has_allow = any(row["Effect"] == "Allow" for row in rows)
    if is_anonymous_only:
        ignored += [f"the {r['Effect']} for {_whom(r)}" for r in rows if not is_for_everyone(r)]
        rows = [row | {"Principal": {"AWS": ["*"]}} for row in rows if is_for_everyone(row)]
    if all(map(_is_plainly_public, rows)):
        # Users gain only what anyone may do.
        notes += [_PUBLIC] if rows else []
    elif is_anonymous_only:
        rows = [for_anonymous(row) for row in rows]
        notes.append(_LIMITED)
    elif adding_command and has_allow:
        denies = [row for row in rows if row["Effect"] != "Allow"]
        allows = [row for row in rows if row["Effect"] == "Allow" and is_for_everyone(row)]
        rows = [*map(for_anonymous, allows), *denies]
        differences = [_difference(row) for row in denies]
        notes.append(f"{_WITHHELD}: {adding_command}")
    else:
        differences = [_difference(row) for row in rows]
    if ignored:
        notes.append(f"its policy omits what has no effect in MinIO: {', '.join(ignored)}")
    if not rows:
        return Translation(None, notes, differences)
    stored, _, _ = readable_policy(serialize_policy(document | {"Statement": rows}), bucket)
    rows += denies_of_versions(stored, bucket) if stored else []
    policy = data if rows == given else serialize_policy(document | {"Statement": rows})
    return Translation(policy, notes, differences)


def _is_well_formed(row: object) -> bool:
    if not isinstance(row, dict) or not row.keys() >= {"Effect", "Principal"}:
        return False
    block = row.get("Condition", {})
    return isinstance(block, dict) and all(isinstance(keys, dict) for keys in block.values())


def _whom(row: Row) -> str:
    return "every user and root" if is_for_everyone(row) else ", ".join(sorted(principals_of(row)))


def _is_plainly_public(row: Row) -> bool:
    """Whether the statement is of the kind that `mc anonymous set` writes."""
    keys = {key for tests in row.get("Condition", {}).values() for key in tests}
    is_same_for_all = keys <= {"s3:prefix"} and b"${" not in serialize_policy(row)
    return row["Effect"] == "Allow" and is_for_everyone(row) and is_same_for_all


def _difference(row: Row) -> tuple[Consequence, str]:
    what = f"{_listed(row, 'Action')} on {_listed(row, 'Resource')}"
    if row["Effect"] == "Allow":
        return Consequence.MORE_OPEN, f"The Allow of {what} now covers {_whom(row)}. {_REMEDY}"
    return Consequence.STRICTER, f"The Deny of {what} now stops {_whom(row)}. {_REMEDY}"


def _listed(row: Row, field: str) -> str:
    names = ", ".join(sorted(map(str, values_of(row, field) or values_of(row, f"Not{field}"))))
    return names if row.get(field) else f"all but {names}"
