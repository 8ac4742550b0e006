"""Keeps SSE-C customer keys out of the error documents that quote a request. Pure."""

from __future__ import annotations

import re
from base64 import b64decode
from typing import Final

HIDDEN: Final = "(hidden)"
_KEY_SUFFIX: Final = "server-side-encryption-customer-key"
# A header line, or a parameter of the canonical query.
_KEY_VALUE: Final = re.compile(rf"({_KEY_SUFFIX})(?:(:)[^\n]*|(=)[^&\n]*)".encode(), re.IGNORECASE)


def without_customer_keys(signed: bytes) -> bytes:
    """Hide the keys in a canonical request, or in a string to sign of Signature Version 2."""
    return _KEY_VALUE.sub(rb"\1\2\3" + HIDDEN.encode(), signed)


def shown_value(name: str, value: str) -> str:
    """Return the value of a header or form field as an error may quote it."""
    return HIDDEN if name.endswith(_KEY_SUFFIX) else value


def shown_policy(policy: str) -> str:
    """Return a form's base64 policy as an error may quote it. A condition can hold the key."""
    try:
        return HIDDEN if _KEY_SUFFIX.encode() in b64decode(policy).lower() else policy
    except ValueError:
        return HIDDEN
