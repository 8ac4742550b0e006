"""The console's errors, and the security headers that every response carries."""

import json
from collections.abc import Mapping
from typing import Final

from aiohttp import web

from sos.admin.messages import JsonObject

PAGE_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob: data:; "
    "font-src 'self'; connect-src 'self'; frame-src 'self'; base-uri 'none'; form-action 'none'; "
    "media-src 'self'; frame-ancestors 'none'"
)
# A document with this policy has an origin of its own, and can neither run nor load anything.
SANDBOX_POLICY: Final = "sandbox; default-src 'none'; frame-ancestors 'none'"
POLICY_HEADER: Final = "Content-Security-Policy"

SECURITY_HEADERS: Final[Mapping[str, str]] = {
    POLICY_HEADER: SANDBOX_POLICY,
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Referrer-Policy": "same-origin",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Permissions-Policy": "camera=(), microphone=(), geolocation=()",
    "Cache-Control": "no-store",
    "Server": "SOS",
}


class ConsoleError(Exception):
    """A request fails with ``status``. The page shows the message to the user."""

    def __init__(
        self, status: int, message: str, *, headers: Mapping[str, str] | None = None
    ) -> None:
        super().__init__(message)
        self.status = status
        self.headers = headers or {}

    def document(self) -> JsonObject:
        return {"error": str(self)}


class NotSignedIn(ConsoleError):
    """The request has no session. ``can_sign_in`` is false if its connection is not private."""

    def __init__(self, message: str, *, can_sign_in: bool = True, status: int = 401) -> None:
        super().__init__(status, message)
        self._can_sign_in = can_sign_in

    def document(self) -> JsonObject:
        return {"error": str(self), "can_sign_in": self._can_sign_in}


class NodeUnavailable(ConsoleError):
    """The gateways or the core cannot serve a request now."""

    def __init__(self, message: str) -> None:
        super().__init__(503, message, headers={"Retry-After": "1"})


def respond(body: bytes, status: int = 200, *, headers: Mapping[str, str]) -> web.Response:
    """Return a response with the security headers, which ``headers`` may override."""
    return web.Response(status=status, body=body, headers={**SECURITY_HEADERS, **headers})


def respond_json(document: JsonObject, status: int = 200) -> web.Response:
    body = json.dumps(document).encode()
    return respond(body, status, headers={"Content-Type": "application/json"})


def respond_error(error: ConsoleError) -> web.Response:
    response = respond_json(error.document(), error.status)
    response.headers.update(error.headers)
    return response
