"""Verifies and enforces the signed policy that limits a browser form upload. Pure.

Signature Versions 4 and 2 both sign the base64 text of the ``policy`` field. Each form field must
be covered by a condition, except for the exempt fields listed below. Source: S3 API, POST Object
and POST Policy.
"""

import binascii
import hmac
import json
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct

from sos.base.text.base64_text import decode_base64
from sos.base.text.iso_8601 import parse_any_form
from sos.s3.auth import sigv2
from sos.s3.auth.redaction import shown_policy, shown_value
from sos.s3.auth.sigv4 import parse_scope, wrong_region
from sos.s3.errors import (
    AccessDenied,
    InvalidArgument,
    InvalidPolicyDocument,
    InvalidRequest,
    MaxPostPreDataLengthExceededError,
    SignatureDoesNotMatch,
)
from sos.s3.protocol.form import FIELD_BYTES_MAX
from sos.s3.settings import S3Settings
from sos.shared.dates import parse_amz_date
from sos.shared.signing_keys import ALGORITHM, SigningKeys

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
_V4_FIELDS: Final = ("x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature")
_V2_FIELDS: Final = ("awsaccesskeyid", "signature")


class PostPolicy(Struct, frozen=True, kw_only=True):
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
        data = decode_base64("".join(text.split()))  # Some encoders wrap lines.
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
    """Build a JSON object. Raises: InvalidPolicyDocument for a repeated name.

    A repeated name would silently replace a condition.
    """
    if len({name.lower() for name, _ in pairs}) < len(pairs):
        raise _invalid("An object has a repeated name.")
    return dict(pairs)


def _parse_time(text: object) -> int:
    if isinstance(text, str) and _EXPIRATION.fullmatch(text):
        with suppress(ValueError):
            return int(parse_any_form(text).timestamp() * 1000)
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


class FormClaim(Struct, frozen=True):
    """The access key that a form names, not yet verified."""

    access_key: str
    policy: str
    signature: str
    scope: tuple[str, str] | None  # the date and the region; None for Version 2
    token: str = ""  # the session token


def claimed_access_key(fields: Mapping[str, str]) -> str:
    """The access key that the fields name, even if they are malformed; empty if there is none."""
    return fields.get("awsaccesskeyid") or fields.get("x-amz-credential", "").rsplit("/", 4)[0]


def parse_form_claim(fields: Mapping[str, str], settings: S3Settings) -> FormClaim | None:
    """Read the signature fields, whose names are in lower case. Returns None for an anonymous form.

    Raises: InvalidArgument, InvalidRequest.
    """
    token = fields.get("x-amz-security-token", "")
    is_v4 = any(name in fields for name in _V4_FIELDS)
    if any(name in fields for name in _V2_FIELDS):
        if is_v4:
            raise InvalidRequest(message="A form takes the fields of one signature version only.")
        sigv2.check_enabled(settings)
        _require(fields, "policy", *_V2_FIELDS)
        return FormClaim(
            fields["awsaccesskeyid"], fields["policy"], fields["signature"], None, token
        )
    if not (is_v4 or token or "policy" in fields):
        return None
    _require(fields, "policy", *_V4_FIELDS)
    if fields["x-amz-algorithm"] != ALGORITHM:
        raise InvalidRequest(message="Please use AWS4-HMAC-SHA256.")
    credential = fields["x-amz-credential"]
    timestamp = fields["x-amz-date"]
    scope = parse_scope(credential)
    if isinstance(scope, str) or parse_amz_date(timestamp) is None or timestamp[:8] != scope[1]:
        raise InvalidArgument("x-amz-credential", credential, message="Invalid credential or date.")
    access_key, date, region = scope
    if region != settings.region and not settings.any_region:
        message = f"Invalid credential; {wrong_region(region, settings.region)}"
        raise InvalidArgument("x-amz-credential", credential, message=message)
    return FormClaim(access_key, fields["policy"], fields["x-amz-signature"], (date, region), token)


def _require(fields: Mapping[str, str], *names: str) -> None:
    for name in names:
        if not fields.get(name):
            raise InvalidArgument(
                name, "", message=f"Bucket POST must contain a field named '{name}'."
            )


def verify_form(claim: FormClaim, secret_key: str, keys: SigningKeys) -> None:
    """Verify the signature of the form's policy. Raises: SignatureDoesNotMatch."""
    if claim.scope is None:
        expected = sigv2.sign(secret_key, claim.policy)
    else:
        expected = keys.derive(secret_key, *claim.scope).sign(claim.policy)
    if not hmac.compare_digest(expected.encode(), claim.signature.encode()):
        raise SignatureDoesNotMatch(claim.access_key, shown_policy(claim.policy), claim.signature)
