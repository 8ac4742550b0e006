"""One API request of a signed-in user, and how its body is read."""

import asyncio
from collections.abc import AsyncIterator
from typing import Final, get_args

import msgspec
from aiohttp import web
from msgspec import Struct

from sos.admin.operations.usage import UsageRange
from sos.base.limits import KIB
from sos.base.text.validation import in_words
from sos.console.origin import Browser
from sos.console.responses import ConsoleError
from sos.console.sessions import Session
from sos.shared.signer import Credentials

SILENCE_S_MAX: Final = 30.0  # How long a transfer to or from a browser may stall.
_JSON_BYTES_MAX: Final = 64 * KIB
_DOCUMENT_S_MAX: Final = 10.0


class Caller(Struct, frozen=True, kw_only=True):
    """The key that signs a request to S3 or to the core, and the browser that it is sent for."""

    credentials: Credentials
    browser: Browser


class Call(Struct, frozen=True, kw_only=True):
    """What the handler of a route receives."""

    raw: web.BaseRequest
    browser: Browser
    session: Session

    @property
    def caller(self) -> Caller:
        return Caller(credentials=self.session.credentials, browser=self.browser)

    @property
    def login(self) -> dict[str, str]:
        """The arguments that identify this login and its browser to the core."""
        return {
            "access_key": self.session.credentials.access_key,
            "session_token": self.session.credentials.session_token,
            "address": self.browser.address,
            "scheme": self.browser.scheme,
        }


def read_range(call: Call) -> UsageRange:
    """Return the parameter ``range``, which is an hour by default. Raises: ConsoleError."""
    ranges: tuple[UsageRange, ...] = get_args(UsageRange)
    for usage_range in ranges:
        if usage_range == call.raw.query.get("range", "hour"):
            return usage_range
    raise ConsoleError(400, f"The range must be one of: {', '.join(ranges)}.")


async def read_json[Body](
    raw: web.BaseRequest, kind: type[Body], bytes_max: int = _JSON_BYTES_MAX
) -> Body:
    """Read and validate a JSON body. Raises: ConsoleError."""
    # A page of another origin cannot send this type without a preflight, which always fails.
    if raw.content_type != "application/json":
        raise ConsoleError(415, "The request needs the header Content-Type: application/json.")
    try:
        return msgspec.json.decode(await read_body(raw, bytes_max), type=kind)
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        raise ConsoleError(400, f"The request is not valid: {in_words(error)}") from error


async def read_body(raw: web.BaseRequest, bytes_max: int) -> bytes:
    """Read a small body whole. Raises: ConsoleError."""
    if body_length(raw) > bytes_max:
        raise ConsoleError(413, f"The request body is larger than {bytes_max} bytes.")
    try:
        async with asyncio.timeout(_DOCUMENT_S_MAX):
            return await raw.content.read()
    except (TimeoutError, ConnectionError, web.RequestPayloadError) as error:
        raise ConsoleError(408, "The request body did not arrive.") from error


def body_length(raw: web.BaseRequest) -> int:
    """Return the Content-Length, or 0 without one. Raises: ConsoleError for a chunked body."""
    if "Transfer-Encoding" in raw.headers:
        raise ConsoleError(411, "The request needs a Content-Length header.")
    return raw.content_length or 0


async def stream_body(raw: web.BaseRequest) -> AsyncIterator[bytes]:
    """Yield the body as it arrives. Raises: TimeoutError, ConnectionError."""
    while True:
        async with asyncio.timeout(SILENCE_S_MAX):
            piece = await raw.content.readany()
        if not piece:
            return
        yield piece
