"""Admin requests and responses as plain values, which can be used without importing aiohttp."""

import json
from collections.abc import Awaitable, Callable
from typing import Any, Final

from msgspec import Struct

from sos.admin.operations.codes import default_code

# A JSON object that is passed on or printed as it is. Other releases may add or omit fields.
JsonObject = dict[str, Any]

READ_METHODS: Final = ("GET", "HEAD")
CREDENTIAL_FIELD: Final = "needs_credential"  # marks the 401 of a public route
NOTICES_FIELD: Final = "notices"  # in a reply: texts that say why a change has no effect
ROOT_ACCOUNT: Final = "root"  # the account that every cluster has from its formation
ACCESS_LEVELS: Final = ("read", "write", "admin")
HOLD_LEASE_S: Final = 300  # the default time for which a GC hold outlives its last renewal


class Request(Struct, frozen=True, kw_only=True):
    """A complete HTTP request."""

    method: str
    path: str  # not percent-decoded, and without the query
    headers: dict[str, str]  # ASCII, with lower-case names
    body: bytes
    client: str = ""  # the peer's IP address
    scheme: str = "http"
    tls_version: str = ""  # as in "1.3"; empty without TLS, and for the console
    is_from_browser: bool = False  # the console has signed it for the browser at ``client``
    # See console_calls.py. A gateway also sets it for an authorized scrape. No HTTP request can.
    is_console_call: bool = False


class Response(Struct, frozen=True, kw_only=True):
    """A complete HTTP response. The HTTP server adds ``Retry-After`` to every 503."""

    status: int
    body: bytes
    content_type: str = "text/plain; charset=utf-8"


RequestHandler = Callable[[Request], Awaitable[Response]]


def json_response(document: JsonObject, status: int = 200) -> Response:
    body = json.dumps(document).encode() + b"\n"
    return Response(status=status, body=body, content_type="application/json")


def error_response(status: int, message: str, code: str = "", **details: object) -> Response:
    document = {"error": message, "code": code or default_code(status), **details}
    return json_response(document, status)


class OperationFailed(ValueError):
    """Ends an operation with this error reply."""

    def __init__(self, status: int, message: str, code: str = "", **details: object) -> None:
        super().__init__(message)
        self.response = error_response(status, message, code, **details)
