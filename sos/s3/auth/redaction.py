"""Keeps SSE-C customer keys and session tokens out of errors that quote a request. Pure."""

import re
from base64 import b64decode
from typing import Final

HIDDEN: Final = "(hidden)"
_SUFFIXES: Final = ("server-side-encryption-customer-key", "x-amz-security-token")
_NAME: Final = "|".join(_SUFFIXES).encode()
# A header line, or a parameter of the canonical query.
_KEY_VALUE: Final = re.compile(rb"(%b)(?:(:)[^\n]*|(=)[^&\n]*)" % _NAME, re.IGNORECASE)


def without_secrets(signed: bytes) -> bytes:
    """Hide the secrets in a canonical request, or in a string to sign of Signature Version 2."""
    return _KEY_VALUE.sub(rb"\1\2\3" + HIDDEN.encode(), signed)


def shown_value(name: str, value: str) -> str:
    """Return the value of a header or form field as an error may quote it."""
    return HIDDEN if name.endswith(_SUFFIXES) else value


def shown_policy(policy: str) -> str:
    """Return a form's base64 policy as an error may quote it. A condition can hold a secret."""
    try:
        return HIDDEN if re.search(_NAME, b64decode(policy).lower()) else policy
    except ValueError:
        return HIDDEN
