"""Signs users in and out, and ends a login when its key is no longer valid."""

from __future__ import annotations

import asyncio
import hmac
from contextlib import suppress
from typing import Final

import msgspec
from aiohttp import web

from sos.admin import console_calls
from sos.admin.messages import JsonObject
from sos.base.clock import Clock
from sos.base.telemetry import RateLimitedLog, log
from sos.console.admin_client import AdminClient
from sos.console.call import Call, Caller, read_json
from sos.console.origin import Browser
from sos.console.responses import ConsoleError, NodeUnavailable, NotSignedIn
from sos.console.s3_client import S3Client, S3Request
from sos.console.sessions import Session, Sessions, SignInLimit
from sos.s3.auth.signer import Credentials
from sos.s3.probes import UNCOUNTED_HEADER

_COOKIE_PATH: Final = "/console/api/"
_CSRF_HEADER: Final = "X-CSRF-Token"
_KEY_CHARS_MAX: Final = 1024
_CHECK_S_MAX: Final = 15.0
_LOOKUP_S_MAX: Final = 3.0
_QUICK_CHECK_S_MAX: Final = 0.5
# No limit and no policy denies ListBuckets. S3 checks its key behind a read barrier.
_KEY_CHECK: Final = S3Request(query=(("max-buckets", "1"),), headers={UNCOUNTED_HEADER: "1"})


class _SignIn(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    access_key: str
    secret_key: str


class Logins:
    """Connects cookies, sessions and access keys."""

    def __init__(self, sessions: Sessions, s3: S3Client, admin: AdminClient, clock: Clock) -> None:
        self._sessions = sessions
        self._s3 = s3
        self._admin = admin
        self._is_available = True  # S3 has answered the last key check
        self._limit = SignInLimit(clock)
        self._throttled_log = RateLimitedLog(clock)

    async def sign_in(self, raw: web.BaseRequest, browser: Browser) -> Session:
        """Start a session for the key in the request's body. Raises: ConsoleError."""
        if browser.sign_in_refusal:
            raise NotSignedIn(browser.sign_in_refusal, can_sign_in=False, status=403)
        form = await read_json(raw, _SignIn)
        credentials = Credentials(form.access_key.strip(), form.secret_key)
        self._limit.take(browser.address)
        if not await self._may_sign_in(Caller(credentials=credentials, browser=browser)):
            # The access key is not logged, because users paste secrets into the wrong field.
            self._throttled_log.warning(
                "console.sign_in.refused", browser.address, client=browser.address
            )
            raise NotSignedIn(
                "The access key or the secret key is wrong, or the key is revoked or has expired."
            )
        self._limit.refund(browser.address)
        if (former := self._session_of(raw, browser)) is not None:
            self._sessions.end(former)
        log.info("console.sign_in", access_key=credentials.access_key, client=browser.address)
        return self._sessions.start(credentials)

    def authenticate(self, raw: web.BaseRequest, browser: Browser) -> Session:
        """Return the request's session, and check a write's CSRF token. Raises: ConsoleError."""
        if browser.sign_in_refusal:
            raise NotSignedIn(browser.sign_in_refusal, can_sign_in=False)
        session = self._session_of(raw, browser)
        if session is None:
            raise NotSignedIn("You are not signed in.")
        is_read = raw.method in ("GET", "HEAD")
        if not is_read and not _is_equal(raw.headers.get(_CSRF_HEADER, ""), session.csrf_token):
            raise ConsoleError(403, f"The {_CSRF_HEADER} header is wrong. Reload the page.")
        return session

    async def check_key(self, call: Call) -> None:
        """End the login if its key is no longer valid. Raises: NotSignedIn, NodeUnavailable."""
        await self._check_key(call, _CHECK_S_MAX)

    async def check_key_if_available(self, call: Call) -> None:
        """Like ``check_key``, but keep the login if the cluster does not answer.

        After one unanswered check, the next ones wait only briefly, so that pages stay live.
        """
        try:
            await self._check_key(call, _LOOKUP_S_MAX if self._is_available else _QUICK_CHECK_S_MAX)
        except NodeUnavailable:
            self._is_available = False

    async def limits_of(self, caller: Caller) -> JsonObject:
        """Return the key's ``buckets`` and ``prefixes``, which tell the page where to start.

        S3 enforces the limits, so they are left empty if the core does not answer promptly.
        """
        arguments = {"access_key": caller.credentials.access_key}
        with suppress(ConsoleError, TimeoutError):
            async with asyncio.timeout(_LOOKUP_S_MAX):
                if not await self._admin.is_root(caller.credentials):
                    return await self._admin.ask_core("GET", console_calls.KEY_LIMITS, arguments)
        return {"buckets": [], "prefixes": []}

    async def _check_key(self, call: Call, timeout_s: float) -> None:
        if not await self._is_valid(call.caller, timeout_s):
            self._sessions.end(call.session)
            raise NotSignedIn("The access key was revoked or replaced, or it has expired.")

    async def _may_sign_in(self, caller: Caller) -> bool:
        credentials = caller.credentials
        for text in (credentials.access_key, credentials.secret_key):
            if not 0 < len(text) <= _KEY_CHARS_MAX or not text.isprintable():
                return False
        if not await self._admin.is_root(credentials):
            return await self._is_valid(caller, _CHECK_S_MAX)
        try:
            return await self._is_valid(caller, _LOOKUP_S_MAX)
        except NodeUnavailable:
            return True  # The operator needs the cluster page most when there is no majority.

    async def _is_valid(self, caller: Caller, timeout_s: float) -> bool:
        """Raises: NodeUnavailable."""
        reply = await self._s3.fetch(caller, _KEY_CHECK, timeout_s=timeout_s)
        if reply.status >= 500:
            raise NodeUnavailable(f"This node cannot check the key now. {reply.text('Message')}")
        self._is_available = True
        return reply.status == 200

    def _session_of(self, raw: web.BaseRequest, browser: Browser) -> Session | None:
        return self._sessions.use(raw.cookies.get(_cookie_name(browser), ""))


def set_cookie(response: web.StreamResponse, browser: Browser, session: Session | None) -> None:
    """Set the session's cookie, or delete the cookie if ``session`` is None."""
    response.set_cookie(
        _cookie_name(browser),
        "" if session is None else session.id,
        max_age=0 if session is None else None,
        path=_COOKIE_PATH,
        httponly=True,
        samesite="Strict",
        secure=browser.scheme == "https",
    )


def _cookie_name(browser: Browser) -> str:
    """The ports of a host share their cookies, and each port may be another node."""
    return f"sos_console_{browser.port}"


def _is_equal(left: str, right: str) -> bool:
    return hmac.compare_digest(left.encode(errors="replace"), right.encode(errors="replace"))
