"""Parses and enforces the signed policy that limits a browser form upload. Pure.

Each form field must be covered by a condition, except for the exempt fields listed below. Source:
S3 API, POST Policy.
"""

from __future__ import annotations

import binascii
import json
import re
from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from sos.s3.auth.redaction import shown_value
from sos.s3.errors import AccessDenied, InvalidPolicyDocument, MaxPostPreDataLengthExceededError
from sos.s3.protocol.form import FIELD_BYTES_MAX

_EXEMPT: Final = frozenset({"policy", "file", "x-amz-signature", "awsaccesskeyid", "signature"})
_EXEMPT_PREFIX: Final = "x-ignore-"
_LENGTH: Final = "content-length-range"
_FILE_NAME: Final = "${filename}"
_OPERATORS: Final = ("eq", "starts-with")
# ISO 8601 with a time and a zone. Without a zone, the moment of expiry would be a guess.
_EXPIRATION: Final = re.compile(
    r"\d{4}-?\d\d-?\d\dT\d\d:?\d\d(:?\d\d(\.\d{1,9})?)?(Z|[+-]\d\d:?\d\d)", re.ASCII
)
_STRING_OR_TRAILING_COMMA: Final = re.compile(r'("(?:[^"\\]|\\.)*"?)|,(?=\s*[\]}])', re.DOTALL)
_ESCAPE: Final = re.compile(r"\\.")
_EXTRA_ESCAPES: Final = {"\\$": "$", "\\v": "\\u000b"}


@dataclass(frozen=True, slots=True, kw_only=True)
class PostPolicy:
    """A parsed POST policy.

    Each condition is (operator, field, value). ``length`` is the minimum and maximum file size in
    bytes, or None if any size is allowed.
    """

    expires_ms: int
    conditions: tuple[tuple[str, str, str], ...]
    length: tuple[int, int] | None


def parse_policy(text: str) -> PostPolicy:
    """Parse the base64 ``policy`` field. Raises: InvalidPolicyDocument."""
    try:
        data = b64decode("".join(text.split()), validate=True)  # Some encoders wrap lines.
        document = json.loads(_as_json(data.decode("utf-8-sig")), object_pairs_hook=_unique_names)
        # Reject lone surrogates, which no response could encode.
        json.dumps(document, ensure_ascii=False).encode()
    except (binascii.Error, ValueError, RecursionError) as error:
        raise _invalid("Invalid JSON.") from error
    if not isinstance(document, dict):
        raise _invalid("Invalid JSON.")
    if "expiration" not in document or "conditions" not in document:
        raise _invalid("Policy is missing expiration or conditions.")
    conditions: list[tuple[str, str, str]] = []
    length = None
    if not isinstance(document["conditions"], list):
        raise _invalid("Invalid conditions.")
    for condition in document["conditions"]:
        match condition:
            case [str(operator), least, greatest] if operator.lower() == _LENGTH:
                length = _narrow(length, _parse_size(least), _parse_size(greatest))
            case _:
                conditions += _parse_condition(condition)
    return PostPolicy(
        expires_ms=_parse_time(document["expiration"]),
        conditions=tuple(conditions),
        length=length,
    )


def _as_json(text: str) -> str:
    """Remove what S3's policy syntax adds to JSON: two escapes, and trailing commas."""
    text = _STRING_OR_TRAILING_COMMA.sub(lambda found: found[1] or "", text)
    return _ESCAPE.sub(lambda found: _EXTRA_ESCAPES.get(found[0], found[0]), text)


def _unique_names(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """A repeated name would silently replace a condition. Raises: InvalidPolicyDocument."""
    if len({name.lower() for name, _ in pairs}) < len(pairs):
        raise _invalid("An object has a repeated name.")
    return dict(pairs)


def _parse_time(text: object) -> int:
    if isinstance(text, str) and _EXPIRATION.fullmatch(text):
        with suppress(ValueError):
            return int(datetime.fromisoformat(text).timestamp() * 1000)
    raise _invalid("Invalid 'expiration' value. Use the form 2030-01-31T12:00:00Z.")


def _parse_size(value: object) -> int:
    if isinstance(value, int | float | str) and not isinstance(value, bool):
        with suppress(ValueError, OverflowError):
            return int(value)
    raise _invalid("Invalid content-length-range.")


def _narrow(length: tuple[int, int] | None, least: int, greatest: int) -> tuple[int, int]:
    """Intersect two size ranges, because every ``content-length-range`` of a policy applies."""
    if length is None:
        return least, greatest
    return max(length[0], least), min(length[1], greatest)


def _parse_condition(condition: object) -> list[tuple[str, str, str]]:
    if isinstance(condition, dict) and condition:
        found = []
        for name, value in condition.items():
            if not isinstance(value, str):
                raise _invalid("Invalid Simple-Condition: value must be a string.")
            found.append(("eq", name.lower(), value))
        return found
    match condition:
        case [str(operator), str(name), str(value)] if (
            operator.lower() in _OPERATORS and name.startswith("$")
        ):
            return [(operator.lower(), name[1:].lower(), value)]
    raise _invalid("Invalid Condition.")


def expand_file_name(
    fields: Mapping[str, str], file_name: str, policy: PostPolicy | None
) -> dict[str, str]:
    """Replace ``${filename}`` in the fields, before the policy is checked (S3 API: POST Object).

    Except for ``key``, a field stays as it is if the policy requires the literal ``${filename}``.
    Raises: MaxPostPreDataLengthExceededError.
    """
    base_name = re.split(r"[\\/]", file_name)[-1]  # Some browsers send a whole path.
    if sum(value.count(_FILE_NAME) for value in fields.values()) * len(base_name) > FIELD_BYTES_MAX:
        raise MaxPostPreDataLengthExceededError
    conditions = () if policy is None else policy.conditions
    literal = {name for _, name, wanted in conditions if _FILE_NAME in wanted and name != "key"}
    return {
        name: value if name in literal else value.replace(_FILE_NAME, base_name)
        for name, value in fields.items()
    }


def check_policy(
    policy: PostPolicy, fields: Mapping[str, str], *, bucket: str, now_ms: int
) -> None:
    """Check ``fields``, whose names are in lower case, against the policy. Raises: AccessDenied."""
    if now_ms >= policy.expires_ms:
        raise AccessDenied(message="Invalid according to Policy: Policy expired.")
    values = {**fields, "bucket": bucket}
    covered = set()
    for operator, name, wanted in policy.conditions:
        value = values.get(name, "")
        covered.add(name)
        if not _holds(operator, name, value, wanted):
            raise AccessDenied(
                message=f'Invalid according to Policy: Policy Condition failed: ["{operator}",'
                f' "${name}", "{shown_value(name, wanted)}"]'
            )
    for name in values:
        if name not in covered and name not in _EXEMPT and not name.startswith(_EXEMPT_PREFIX):
            raise AccessDenied(message=f"Invalid according to Policy: Extra input fields: {name}")


def _holds(operator: str, name: str, value: str, wanted: str) -> bool:
    if operator == "eq":
        return value == wanted
    if name == "content-type":  # each item of a comma-separated list must match
        return all(item.strip().startswith(wanted) for item in value.split(","))
    return value.startswith(wanted)


def _invalid(what: str) -> InvalidPolicyDocument:
    return InvalidPolicyDocument(message=f"Invalid Policy: {what}")
