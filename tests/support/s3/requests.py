"""Builds requests for the tests of ``sos.s3``. botocore signs them, independently of SOS."""

from collections.abc import Mapping, Sequence
from copy import replace
from datetime import UTC, datetime
from typing import Any
from urllib.parse import urlsplit

import pytest
from botocore.auth import S3SigV4Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from sos.s3.auth.sigv4 import UNSIGNED, Payload
from sos.s3.errors import S3Error
from sos.s3.http.head import RequestHead, parse_head
from sos.s3.http.parser import parse_head as parse_wire_head
from sos.s3.routing.operations import Operation
from sos.s3.routing.parsing import parse_operation
from sos.s3.routing.target import Target, parse_target
from sos.s3.settings import S3Settings

ACCESS_KEY = "AKIDEXAMPLE"
SECRET_KEY = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY"
REGION = "us-east-1"
SETTINGS = S3Settings()
HOST = "127.0.0.1:9000"
FRAMING = (b"content-length", b"transfer-encoding")
EMPTY_SHA256 = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"


def make_head(
    method: str, target: str | bytes, headers: Mapping[str, str] | None = None
) -> RequestHead:
    """Build a request head that has a ``Host`` header."""
    pairs = [(b"host", HOST.encode())]
    pairs += [(name.encode(), value.encode()) for name, value in (headers or {}).items()]
    return sent_head(method, target, pairs)


def sent_head(
    method: str, target: str | bytes, pairs: Sequence[tuple[bytes, bytes]]
) -> RequestHead:
    """Build a head with exactly these headers, even framing headers that the parser would refuse.

    Raises: WireError, S3Error.
    """
    if isinstance(target, str):
        target = target.encode()
    version = b"HTTP/1.1" if any(name.lower() == b"host" for name, _ in pairs) else b"HTTP/1.0"
    lines = [b"%s %s %s" % (method.encode(), target, version)]
    lines += [b"%s: %s" % pair for pair in pairs if pair[0].lower() not in FRAMING]
    head = parse_head(parse_wire_head(b"\r\n".join(lines)))
    framing = {n.lower().decode(): v.decode() for n, v in pairs if n.lower() in FRAMING}
    return replace(head, headers=head.headers | framing)


def find_target(
    method: str,
    target: str,
    headers: Mapping[str, str] | None = None,
    settings: S3Settings = SETTINGS,
) -> Target:
    """Parse and route a request."""
    return parse_target(make_head(method, target, headers), settings)


def find_operation(
    method: str,
    target: str,
    headers: Mapping[str, str] | None = None,
    *,
    settings: S3Settings = SETTINGS,
    payload: Payload = UNSIGNED,
    presigned: bool = False,
) -> Operation:
    """Route a request and parse its operation, without authenticating it."""
    head = make_head(method, target, headers)
    found = parse_target(head, settings)
    return parse_operation(found, head, payload, settings, presigned=presigned)


def refusal(call: Any, *arguments: Any, **named: Any) -> S3Error:
    """Return the S3 error that the call raises."""
    with pytest.raises(S3Error) as caught:
        call(*arguments, **named)
    return caught.value


def now_ms() -> int:
    """Return the machine's time, which botocore uses for signing."""
    return int(datetime.now(UTC).timestamp() * 1000)


def sign(
    method: str,
    url: str,
    headers: Mapping[str, str] | None = None,
    *,
    body: bytes = b"",
    payload: str | None = None,
    expires: int | None = None,
    region: str = REGION,
    secret: str = SECRET_KEY,
) -> RequestHead:
    """Sign a request with botocore: in the headers, or in the URL if ``expires`` is given."""
    request = AWSRequest(method=method, url=url, headers=dict(headers or {}), data=body)
    if payload is not None:
        request.headers["X-Amz-Content-SHA256"] = payload
        request.context["payload_signing_enabled"] = payload != "UNSIGNED-PAYLOAD"
    credentials = Credentials(ACCESS_KEY, secret)
    if expires is None:
        signer: Any = S3SigV4Auth(credentials, "s3", region)
        if payload is not None:
            signer.payload = lambda _request: payload
    else:
        signer = S3SigV4QueryAuth(credentials, "s3", region, expires=expires)
    signer.add_auth(request)
    return head_of(request)


def head_of(request: AWSRequest) -> RequestHead:
    """Return the head that botocore would send."""
    parts = urlsplit(request.url)
    target = parts.path + (f"?{parts.query}" if parts.query else "")
    pairs = [(b"host", parts.netloc.encode())]
    for name, value in request.headers.items():
        raw = value if isinstance(value, bytes) else value.encode()
        pairs.append((name.lower().encode(), raw))
    return sent_head(request.method, target, pairs)
