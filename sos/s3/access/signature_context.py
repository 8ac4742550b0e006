"""The policy condition keys that describe the signature of an authenticated request. Pure."""

from __future__ import annotations

from sos.s3.auth import sigv2
from sos.s3.auth.sigv4 import ALGORITHM, has_sigv4_query
from sos.s3.http.head import RequestHead
from sos.s3.protocol.dates import parse_request_date


def context_of_signature(head: RequestHead, *, is_form: bool, now_ms: int) -> dict[str, str]:
    """``s3:signatureversion`` and ``s3:signatureAge``. A form's head has its fields as headers.

    A Version 2 URL or form does not say when it was signed. Its age counts from the epoch, so
    that it cannot bypass a policy that limits the age of signatures.
    """
    headers = head.headers
    is_v2 = "x-amz-algorithm" not in headers if is_form else sigv2.is_used(head)
    if is_v2 and not headers.get("authorization"):
        date = ""
    elif has_sigv4_query(head):
        date = head.params["X-Amz-Date"]
    else:
        date = headers.get("x-amz-date") or headers.get("date", "")
    signed_s = parse_request_date(date) or 0
    return {
        "s3:signatureversion": sigv2.SCHEME if is_v2 else ALGORITHM,
        "s3:signatureage": str(now_ms - signed_s * 1000),
    }
