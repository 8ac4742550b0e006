"""The signature of a browser form, in Version 4 or Version 2. Pure.

Both versions sign the base64 text of the ``policy`` field (S3 API: POST Object).
"""

from __future__ import annotations

import hmac
from collections.abc import Mapping
from typing import Final, NamedTuple

from sos.s3.auth import sigv2
from sos.s3.auth.redaction import shown_policy
from sos.s3.auth.sigv4 import (
    ALGORITHM,
    SigningKeys,
    parse_scope,
    refuse_session_token,
    wrong_region,
)
from sos.s3.errors import InvalidArgument, InvalidRequest, SignatureDoesNotMatch
from sos.s3.protocol.dates import parse_amz_date
from sos.s3.settings import S3Settings

_V4_FIELDS: Final = ("x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature")
_V2_FIELDS: Final = ("awsaccesskeyid", "signature")


class FormClaim(NamedTuple):
    """The access key that a form names, not yet verified."""

    access_key: str
    policy: str
    signature: str
    scope: tuple[str, str] | None  # the date and the region; None for Version 2


def claimed_access_key(fields: Mapping[str, str]) -> str:
    """The access key that the fields name, even if they are malformed; empty if there is none."""
    return fields.get("awsaccesskeyid") or fields.get("x-amz-credential", "").rsplit("/", 4)[0]


def parse_form_claim(fields: Mapping[str, str], settings: S3Settings) -> FormClaim | None:
    """Read the signature fields, whose names are in lower case. Returns None for an anonymous form.

    Raises: InvalidArgument, InvalidRequest, InvalidToken.
    """
    refuse_session_token(fields.get("x-amz-security-token"))
    is_v4 = any(name in fields for name in _V4_FIELDS)
    if any(name in fields for name in _V2_FIELDS):
        if is_v4:
            raise InvalidRequest(message="A form takes the fields of one signature version only.")
        sigv2.check_enabled(settings)
        _require(fields, "policy", *_V2_FIELDS)
        return FormClaim(fields["awsaccesskeyid"], fields["policy"], fields["signature"], None)
    if not is_v4 and "policy" not in fields:
        return None
    _require(fields, "policy", *_V4_FIELDS)
    if fields["x-amz-algorithm"] != ALGORITHM:
        raise InvalidRequest(message="Please use AWS4-HMAC-SHA256.")
    credential, timestamp = fields["x-amz-credential"], fields["x-amz-date"]
    scope = parse_scope(credential)
    if isinstance(scope, str) or parse_amz_date(timestamp) is None or timestamp[:8] != scope[1]:
        raise InvalidArgument("x-amz-credential", credential, message="Invalid credential or date.")
    access_key, date, region = scope
    if region != settings.region and not settings.any_region:
        message = f"Invalid credential; {wrong_region(region, settings.region)}"
        raise InvalidArgument("x-amz-credential", credential, message=message)
    return FormClaim(access_key, fields["policy"], fields["x-amz-signature"], (date, region))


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
