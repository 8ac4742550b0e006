"""Signs people in through an OpenID Connect issuer.

The issuer sends the browser back to the console's page, which posts the answer to the API. Both
steps are therefore same-origin requests. Between them, the node stores nothing: a cookie names the
attempt, and its state, nonce and PKCE verifier are derived from the cookie with a secret key.
"""

import asyncio
import hmac
import secrets
from typing import Annotated, Final

import msgspec
from aiohttp import web

from sos.admin import console_calls
from sos.admin.console_messages import Person
from sos.admin.messages import JsonObject
from sos.base.reporting.metrics import Metrics
from sos.base.reporting.telemetry import log
from sos.base.text.validation import text_form
from sos.base.timing.clock import Clock
from sos.console.admin_client import AdminClient
from sos.console.call import read_json
from sos.console.logins import Logins, cookie_of, is_equal, require_privacy, set_cookie
from sos.console.origin import Browser
from sos.console.responses import ConsoleError, NotSignedIn, respond_json
from sos.iam.oidc.code_flow import NAME_CLAIMS, Attempt, Client, CodeFlow
from sos.iam.oidc.grants import claim_values
from sos.iam.oidc.issuers import Issuers, IssuerUnavailable
from sos.iam.oidc.session_tags import token_tags
from sos.iam.oidc.tokens import TokenRefused, WebIdentity
from sos.s3.access.policy.context import context_of_session_tags, context_of_web_session
from sos.s3.auth.session_endings import context_of_user_info, ending_names
from sos.shared.signer import Credentials

ATTEMPT_S_MAX: Final = 600
_COOKIE: Final = "sos_sign_in"
_NAME_CHARS_MAX: Final = 64


class _Start(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    provider: Annotated[str, text_form("[A-Za-z0-9]{1,128}", "1 to 128 letters or digits")]


class _Answer(msgspec.Struct, frozen=True):
    """The issuer's parameters. A client must ignore unknown ones (RFC 6749, section 4.1.2)."""

    state: str
    code: str = ""
    iss: str = ""
    error: str = ""
    error_description: str = ""


class SingleSignOn:
    """Serves the routes ``sso``, ``sso/start`` and ``sso/finish``, which need no session."""

    def __init__(self, logins: Logins, admin: AdminClient, clock: Clock) -> None:
        self._logins = logins
        self._admin = admin
        self._clock = clock
        # The admin process is not scraped. Its failed fetches are logged, and shown to the person.
        self._flow = CodeFlow(Issuers(clock, Metrics()), clock)
        self._key = secrets.token_bytes()
        self._asking_core = asyncio.Lock()

    async def list_providers(self, raw: web.BaseRequest, browser: Browser) -> web.StreamResponse:
        """Return the id and name of each issuer that has a button on the sign-in page."""
        require_privacy(browser)
        return respond_json(await self._ask_core(console_calls.PROVIDERS, {}))

    async def start(self, raw: web.BaseRequest, browser: Browser) -> web.StreamResponse:
        """Set the attempt's cookie, and return the URL of the issuer's sign-in page."""
        require_privacy(browser)
        client = await self._client((await read_json(raw, _Start)).provider)
        cookie = f"{client.provider_id}.{self._clock.wall_ms()}.{secrets.token_urlsafe()}"
        try:
            url = await self._flow.authorization_url(client, self._attempt(cookie, browser))
        except IssuerUnavailable as error:
            raise ConsoleError(502, str(error)) from error
        response = respond_json({"url": url})
        set_cookie(response, browser, cookie, name=_COOKIE)
        return response

    async def finish(self, raw: web.BaseRequest, browser: Browser) -> web.StreamResponse:
        """Check the issuer's answer, and start a session with temporary credentials."""
        require_privacy(browser)
        answer = await read_json(raw, _Answer)
        with self._logins.attempt(browser):
            client, identity = await self._identify(
                answer, cookie_of(raw, browser, name=_COOKIE), browser
            )
            person = _person(client, identity)
            issued = await self._admin.ask_core(
                "POST", console_calls.SIGN_IN, msgspec.to_builtins(person)
            )
        credentials = Credentials(**issued)
        log.info(
            "console.sign_in",
            access_key=credentials.access_key,
            issuer=client.issuer.url,
            subject=person.subject,
            names=" ".join(sorted(ending_names(person.context.items()))),
            client=browser.address,
        )
        owner = f"{client.provider_id} {person.subject}"
        session = self._logins.start(raw, browser, credentials, owner)
        response = respond_json({})
        set_cookie(response, browser, session.id)
        set_cookie(response, browser, "", name=_COOKIE)
        return response

    async def _identify(
        self, answer: _Answer, cookie: str, browser: Browser
    ) -> tuple[Client, WebIdentity]:
        attempt = self._attempt(cookie, browser)
        if not is_equal(answer.state, attempt.state):
            raise NotSignedIn(
                "This sign-in was not started in this browser on this node, or the node has "
                "restarted since. Sign in again."
            )
        provider_id, started_ms, _ = cookie.split(".")  # The state has authenticated the cookie.
        if self._clock.wall_ms() - int(started_ms) > ATTEMPT_S_MAX * 1000:
            raise NotSignedIn(f"The sign-in took over {ATTEMPT_S_MAX // 60} minutes. Try again.")
        if answer.error or not answer.code:
            reason = answer.error_description or answer.error or "it sent no code"
            raise NotSignedIn(f"The issuer did not sign you in: {reason:.300}")
        client = await self._client(provider_id)
        try:
            return client, await self._flow.redeem(client, attempt, answer.code, answer.iss)
        except TokenRefused as error:
            raise NotSignedIn(str(error)) from error
        except IssuerUnavailable as error:
            raise ConsoleError(502, str(error)) from error

    def _attempt(self, cookie: str, browser: Browser) -> Attempt:
        def derive(purpose: str) -> str:
            message = f"{purpose} {browser.origin} {cookie}".encode(errors="replace")
            return hmac.digest(self._key, message, "sha256").hex()

        return Attempt(
            redirect_uri=f"{browser.origin}/console/",
            state=derive("state"),
            nonce=derive("nonce"),
            code_verifier=derive("verifier"),
        )

    async def _client(self, provider_id: str) -> Client:
        answer = await self._ask_core(console_calls.CLIENT, {"provider_id": provider_id})
        return msgspec.convert(answer, Client)

    async def _ask_core(self, path: str, arguments: JsonObject) -> JsonObject:
        """Anyone can cause these calls, so only one at a time queues with those of logins."""
        async with self._asking_core:
            return await self._admin.ask_core("GET", path, arguments)


def _person(client: Client, identity: WebIdentity) -> Person:
    names = [name for claim in NAME_CLAIMS for name in identity.values(claim) if name]
    names += [*identity.user_info_names.values(), identity.subject]
    try:
        policies = claim_values(
            identity, client.policy_claim, reads_objects=client.has_level_20_defaults
        )
        tags = context_of_session_tags(token_tags(identity.claims), can_grant=False)
    except TokenRefused as error:
        raise NotSignedIn(str(error)) from error
    context = context_of_web_session(client.issuer.url, identity.claims, client.client_id)
    return Person(
        provider_id=client.provider_id,
        client_id=client.client_id,
        policy_claim=client.policy_claim,
        subject=identity.subject,
        name=names[0][:_NAME_CHARS_MAX],
        policy_names=policies,
        context=context | tags | context_of_user_info(identity.user_info_names),
    )
