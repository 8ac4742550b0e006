"""Sends the requests that only SOS has through a boto3 client.

botocore has no public way to add an operation. Each request therefore starts as GetBucketPolicy,
whose response is also JSON, and event handlers replace its method, query and body before it is
signed. The endpoint, credentials, addressing style, TLS settings and retries remain the client's.
The handlers leave the application's own calls of GetBucketPolicy unchanged.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final, TypeVar, cast
from urllib.parse import quote, urlencode

from botocore.exceptions import ClientError

from sos.client._errors import UnexpectedResponse, error_from

Parsed = TypeVar("Parsed")

_PARAMETER: Final = "SosRequest"


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """A request to a bucket. ``name`` appears in error messages."""

    name: str
    method: str
    bucket: str
    query: Mapping[str, str]
    body: bytes = b""


class Transport:
    """Sends each ``Request`` through one boto3 S3 client."""

    def __init__(self, s3: object) -> None:
        if not hasattr(s3, "get_bucket_policy"):
            raise TypeError(f'expected the result of boto3.client("s3"), not {type(s3).__name__}')
        self._s3 = cast(Any, s3)
        events = self._s3.meta.events
        for event, handler in (("provide-client-params", _take_request), ("before-call", _rewrite)):
            events.register(f"{event}.s3.GetBucketPolicy", handler, unique_id=f"sos-client-{event}")

    @property
    def read_timeout_s(self) -> float | None:
        """How long the client waits for a response, or None for no limit."""
        timeout_s: float | None = self._s3.meta.config.read_timeout
        return timeout_s

    def send(self, request: Request, parse: Callable[[Any], Parsed]) -> Parsed:
        """Send the request, and parse its JSON response. Raises: botocore's exceptions."""
        try:
            response = self._s3.get_bucket_policy(Bucket=request.bucket, **{_PARAMETER: request})
        except ClientError as error:
            raise error_from(error.response, request.name, type(error)) from None
        try:
            return parse(json.loads(response["Policy"]))
        except (KeyError, TypeError, ValueError) as error:
            message = "Check that the endpoint is the S3 port of SOS 0.5.0 or later."
            response["Error"] = {"Code": "UnexpectedResponse", "Message": message}
            raise UnexpectedResponse(response, request.name) from error


def _take_request(params: dict[str, Any], context: dict[str, Any], **_: object) -> None:
    """Remove the extra parameter before botocore validates the parameters."""
    if _PARAMETER in params:
        context[_PARAMETER] = params.pop(_PARAMETER)


def _rewrite(params: dict[str, Any], context: dict[str, Any], **_: object) -> None:
    request: Request | None = context.get(_PARAMETER)
    if request is None:
        return
    params["method"] = request.method
    params["url"] = f"{params['url'].partition('?')[0]}?{urlencode(request.query, quote_via=quote)}"
    if params.get("auth_path"):  # Signature version 2 signs this path instead of the URL's.
        params["auth_path"] = params["auth_path"].partition("?")[0]
    if request.body:
        params["body"] = request.body
        params["headers"]["Content-Type"] = "application/json"
