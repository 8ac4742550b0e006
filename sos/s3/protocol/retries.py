"""The headers with which AWS SDKs mark the attempts of one call."""

import re
from collections.abc import Mapping
from typing import Final

from sos.service.objects.requests import Invocation

_ATTEMPT: Final = re.compile(r"\battempt=(\d{1,6})", re.ASCII)


def parse_invocation(headers: Mapping[str, str]) -> Invocation | None:
    """The call that a request belongs to; None if the client sends no invocation id."""
    invocation_id = headers.get("amz-sdk-invocation-id")
    if not invocation_id:
        return None
    return Invocation(invocation_id, is_first_attempt=attempt_number(headers) == 1)


def attempt_number(headers: Mapping[str, str]) -> int:
    """The attempt that ``amz-sdk-request`` names, counted from 1; 0 if the client does not say."""
    found = _ATTEMPT.search(headers.get("amz-sdk-request", ""))
    return int(found[1]) if found else 0
