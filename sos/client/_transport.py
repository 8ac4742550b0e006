"""Sends the requests that only SOS has through a boto3 client.

botocore has no public way to add an operation. Each request therefore starts as GetBucketPolicy,
whose response is also JSON, and event handlers replace its method, query and body before it is
signed. The endpoint, credentials, addressing style, TLS settings and retries remain the client's.
The handlers leave the application's own calls of GetBucketPolicy unchanged.
"""

import json
import random
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final, cast
from urllib.parse import quote, urlencode

from botocore import exceptions

from sos.client._errors import UnexpectedResponse, error_from

_PARAMETER: Final = "SosRequest"
_FIRST_PAUSE_S: Final = 0.1
_PAUSE_S_MAX: Final = 2.0
_TRANSIENT_STATUSES: Final = frozenset({408, 429, 500, 502, 503, 504})
_NETWORK_ERRORS: Final = (
    exceptions.ConnectionError,
    exceptions.HTTPClientError,
    exceptions.IncompleteReadError,
)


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

    def send[Parsed](self, request: Request, parse: Callable[[Any], Parsed]) -> Parsed:
        """Send the request, and parse its JSON response. Raises: botocore's exceptions."""
        try:
            response = self._s3.get_bucket_policy(Bucket=request.bucket, **{_PARAMETER: request})
        except exceptions.ClientError as error:
            raise error_from(error.response, request.name, type(error)) from None
        is_empty = response["ResponseMetadata"]["HTTPStatusCode"] == 204
        try:
            return parse({} if is_empty else json.loads(response["Policy"]))
        except (KeyError, TypeError, ValueError) as error:
            message = "Check that the endpoint is the S3 port of SOS 0.9.0 or later."
            response["Error"] = {"Code": "UnexpectedResponse", "Message": message}
            raise UnexpectedResponse(response, request.name) from error

    def send_with_retries[Parsed](
        self,
        request: Request,
        parse: Callable[[Any], Parsed],
        reconnect_s: float,
        retry: Request | None = None,
    ) -> Parsed:
        """Send a read. While the node is unavailable, repeat it or ``retry``, up to a deadline."""
        deadline_s = None
        pause_s = _FIRST_PAUSE_S
        while True:
            try:
                return self.send(request, parse)
            except (exceptions.ClientError, *_NETWORK_ERRORS) as error:
                deadline_s = deadline_s or time.monotonic() + reconnect_s
                if not _is_transient(error) or time.monotonic() >= deadline_s:
                    raise
            time.sleep(pause_s * random.uniform(0.5, 1))  # noqa: S311 - only jitter
            pause_s = min(2 * pause_s, _PAUSE_S_MAX)
            request = retry or request


def _is_transient(error: Exception) -> bool:
    """Whether a retry may succeed: after a network error, a timeout, throttling or an outage."""
    if isinstance(error, exceptions.ClientError):
        return error.response["ResponseMetadata"]["HTTPStatusCode"] in _TRANSIENT_STATUSES
    return True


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
