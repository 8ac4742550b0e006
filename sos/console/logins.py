"""Signs users in and out, and ends a login when its key is no longer valid."""

import hmac
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import msgspec
from aiohttp import web

from sos.admin import console_calls
from sos.admin.client import RESPONSE_S_MAX
from sos.admin.console_messages import Profile
from sos.base.names.admin_actions import Admin
from sos.base.reporting.telemetry import RateLimitedLog, log
from sos.base.timing.clock import Clock
from sos.console.admin_client import AdminClient
from sos.console.call import Call, Caller, read_json
from sos.console.origin import Browser
from sos.console.responses import ConsoleError, NodeUnavailable, NotSignedIn
from sos.console.s3_client import S3Client, S3Request
from sos.console.sessions import Session, Sessions, SignInLimit
from sos.s3.probes import UNCOUNTED_HEADER
from sos.shared.signer import Credentials

_COOKIE: Final = "sos_console"
_COOKIE_PATH: Final = "/console/api/"
_CSRF_HEADER: Final = "X-CSRF-Token"
_KEY_CHARS_MAX: Final = 1024
_LOOKUP_S_MAX: Final = 3.0
_QUICK_CHECK_S_MAX: Final = 0.5
# No limit and no policy denies this call. The gateway checks its key behind a read barrier.
_KEY_CHECK: Final = S3Request(
    service="sts",
    method="POST",
    headers={"content-type": "application/x-www-form-urlencoded", UNCOUNTED_HEADER: "1"},
    body=b"Action=GetCallerIdentity&Version=2011-06-15",
)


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
        require_privacy(browser)
        form = await read_json(raw, _SignIn)
        credentials = Credentials(form.access_key.strip(), form.secret_key)
        with self.attempt(browser):
            if not await self._may_sign_in(Caller(credentials=credentials, browser=browser)):
                # The access key is not logged, because users paste secrets into the wrong field.
                raise NotSignedIn(
                    "The access key or the secret key is wrong, or the key is disabled, is revoked "
                    "or has expired."
                )
        log.info("console.sign_in", access_key=credentials.access_key, client=browser.address)
        return self.start(raw, browser, credentials)

    @contextmanager
    def attempt(self, browser: Browser) -> Iterator[None]:
        """Enclose the checks of a sign-in, to limit and log failures. Raises: ConsoleError."""
        client = browser.address
        self._limit.take(client)
        try:
            yield
        except ConsoleError as error:
            if error.status != 503:
                self._throttled_log.warning(
                    "console.sign_in.refused", client, client=client, reason=str(error)
                )
            raise
        self._limit.refund(client)

    def start(
        self, raw: web.BaseRequest, browser: Browser, credentials: Credentials, owner: str = ""
    ) -> Session:
        """Start a session for checked credentials, in place of the browser's former session."""
        if (former := self._session_of(raw, browser)) is not None:
            self._sessions.end(former)
        return self._sessions.start(credentials, owner)

    def authenticate(self, raw: web.BaseRequest, browser: Browser) -> Session:
        """Return the request's session, and check a write's CSRF token. Raises: ConsoleError."""
        if browser.sign_in_refusal:
            raise NotSignedIn(browser.sign_in_refusal, can_sign_in=False)
        session = self._session_of(raw, browser)
        if session is None:
            raise NotSignedIn("You are not signed in.")
        is_read = raw.method in ("GET", "HEAD")
        if not is_read and not is_equal(raw.headers.get(_CSRF_HEADER, ""), session.csrf_token):
            raise ConsoleError(403, f"The {_CSRF_HEADER} header is wrong. Reload the page.")
        return session

    async def check_key(self, call: Call) -> None:
        """End the login if its key is invalid, or an administrator has ended the user's sessions.

        Raises: NotSignedIn in both cases, and NodeUnavailable.
        """
        await self._check_key(call, RESPONSE_S_MAX)

    async def check_key_if_available(self, call: Call) -> None:
        """Like ``check_key``, but keep the login if the cluster does not answer.

        After one unanswered check, the next ones wait only briefly, so that pages stay live.
        """
        try:
            await self._check_key(call, _LOOKUP_S_MAX if self._is_available else _QUICK_CHECK_S_MAX)
        except NodeUnavailable:
            self._is_available = False

    async def profile(self, call: Call) -> Profile:
        """Fetch the login's profile from the core, and update the session from it.

        The core reads this node's catalog, which may be stale. The caller should therefore check
        the key first, because that check waits until the catalog is current.

        Raises: ConsoleError. If an administrator has ended the user's sessions, this ends the
        login and raises NotSignedIn.
        """
        answer = await self._admin.ask_core("GET", console_calls.PROFILE, call.login)
        profile = msgspec.convert(answer, Profile)
        call.session.is_plain_key = profile.is_plain_key
        if call.session.sessions_ended_ms is None:
            call.session.sessions_ended_ms = profile.sessions_ended_ms
        elif (profile.sessions_ended_ms or 0) > call.session.sessions_ended_ms:
            self._sessions.end(call.session)
            raise NotSignedIn("An administrator has ended your sessions. Sign in again.")
        return profile

    async def has(self, call: Call, action: Admin) -> bool:
        """Whether the login may perform ``action``. This calls ``profile``, with its errors."""
        return action in (await self.profile(call)).admin_actions

    async def _check_key(self, call: Call, timeout_s: float) -> None:
        if not await self._is_valid(call.caller, timeout_s):
            self._sessions.end(call.session)
            raise NotSignedIn("The login's credentials were revoked or replaced, or have expired.")
        is_user_key = call.session.sessions_ended_ms is not None
        if is_user_key:
            await self.profile(call)  # This ends a login that an administrator has ended.

    async def _may_sign_in(self, caller: Caller) -> bool:
        credentials = caller.credentials
        for text in (credentials.access_key, credentials.secret_key):
            if not 0 < len(text) <= _KEY_CHARS_MAX or not text.isprintable():
                return False
        if not await self._admin.is_root(credentials):
            return await self._is_valid(caller, RESPONSE_S_MAX)
        try:
            return await self._is_valid(caller, _LOOKUP_S_MAX)
        except NodeUnavailable:
            return True  # The operator needs the cluster page most when there is no majority.

    async def _is_valid(self, caller: Caller, timeout_s: float) -> bool:
        """Whether the cluster accepts the caller's key. Raises: NodeUnavailable."""
        reply = await self._s3.fetch(caller, _KEY_CHECK, timeout_s=timeout_s)
        if reply.status >= 500:
            raise NodeUnavailable(f"This node cannot check the key now. {reply.text('Message')}")
        self._is_available = True
        return reply.status == 200

    def _session_of(self, raw: web.BaseRequest, browser: Browser) -> Session | None:
        return self._sessions.use(cookie_of(raw, browser))


def require_privacy(browser: Browser) -> None:
    """Refuse to sign in over a connection that others can read. Raises: NotSignedIn."""
    if browser.sign_in_refusal:
        raise NotSignedIn(browser.sign_in_refusal, can_sign_in=False, status=403)


def cookie_of(raw: web.BaseRequest, browser: Browser, *, name: str = _COOKIE) -> str:
    """Return a cookie's value, or an empty string."""
    # aiohttp's parser would also find the name inside another cookie.
    pairs = ";".join(raw.headers.getall("Cookie", ())).split(";")
    cookies = dict(pair.strip(" ").split("=", 1) for pair in pairs if "=" in pair)
    return cookies.get(_cookie_name(name, browser), "")


def set_cookie(
    response: web.StreamResponse, browser: Browser, value: str, *, name: str = _COOKIE
) -> None:
    """Set a cookie, by default the session's. An empty ``value`` deletes the cookie."""
    response.set_cookie(
        _cookie_name(name, browser),
        value,
        max_age=None if value else 0,
        path=_COOKIE_PATH,
        httponly=True,
        samesite="Strict",
        secure=browser.scheme == "https",
    )


def _cookie_name(name: str, browser: Browser) -> str:
    """Return ``name`` with the port as a suffix and, over HTTPS, the prefix ``__Http-``.

    The ports of a host share their cookies, and each port may be another node.

    With the prefix, a browser refuses the cookie from a script. A website or a stored page on the
    same host therefore cannot put a visitor into its owner's session.
    """
    prefix = "__Http-" if browser.scheme == "https" else ""
    return f"{prefix}{name}_{browser.port}"


def is_equal(left: str, right: str) -> bool:
    return hmac.compare_digest(left.encode(errors="replace"), right.encode(errors="replace"))
