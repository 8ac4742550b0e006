"""The client's side of the authorization code flow with PKCE.

Sources: OpenID Connect Core 1.0, section 3.1; RFC 7636 (PKCE); RFC 9207 (the parameter ``iss``).
"""

import asyncio
import base64
import hashlib
from copy import replace
from typing import Any, Final
from urllib.parse import quote, urlencode

import msgspec

from sos.base.reporting.telemetry import log
from sos.base.text.redaction import repr_without
from sos.base.timing.clock import Clock
from sos.iam.oidc.issuers import (
    Discovery,
    Issuer,
    Issuers,
    IssuerUnavailable,
    request,
    sign_in_page,
)
from sos.iam.oidc.tokens import TokenRefused, WebIdentity, check_client, parse_token, verify
from sos.s3.auth.session_endings import ENDING_CLAIMS

NAME_CLAIMS: Final = ("preferred_username", "email", "name")
_NAME_SCOPES: Final = ("profile", "email")
_NAME_CHARS_MAX: Final = 255
_NAMES_WAIT_S: Final = 5.0


class Client(msgspec.Struct, frozen=True, kw_only=True):
    """The console's registration at an issuer."""

    provider_id: str
    issuer: Issuer
    client_id: str
    client_secret: str  # empty for a public client
    scopes: tuple[str, ...]
    policy_claim: str
    has_level_20_defaults: bool

    __repr__ = repr_without("client_secret")


class Attempt(msgspec.Struct, frozen=True):
    """The values that tie the two halves of one sign-in together."""

    redirect_uri: str
    state: str
    nonce: str
    code_verifier: str


class _Tokens(msgspec.Struct, frozen=True):
    id_token: str
    access_token: str = ""


class CodeFlow:
    """Runs sign-ins. Its methods raise IssuerUnavailable or TokenRefused."""

    def __init__(self, issuers: Issuers, clock: Clock) -> None:
        self._issuers = issuers
        self._clock = clock

    async def authorization_url(self, client: Client, attempt: Attempt) -> str:
        """Return the issuer's page at which the person signs in."""
        published = await self._issuers.cached(client.issuer)
        endpoint = sign_in_page(client.issuer, published.discovery)
        challenge = hashlib.sha256(attempt.code_verifier.encode()).digest()
        scopes = requested_scopes(
            client.scopes,
            client.policy_claim,
            published.discovery,
            chooses=client.has_level_20_defaults,
        )
        query = {
            "response_type": "code",
            "client_id": client.client_id,
            "redirect_uri": attempt.redirect_uri,
            "scope": " ".join(scopes),
            "state": attempt.state,
            "nonce": attempt.nonce,
            "code_challenge": base64.urlsafe_b64encode(challenge, padded=False).decode(),
            "code_challenge_method": "S256",
        }
        return endpoint + ("&" if "?" in endpoint else "?") + urlencode(query)

    async def redeem(self, client: Client, attempt: Attempt, code: str, iss: str) -> WebIdentity:
        """Exchange the ``code`` and ``iss`` that the browser has brought back for an identity."""
        issuer = client.issuer
        discovery = (await self._issuers.cached(issuer)).discovery
        has_iss = iss or discovery.authorization_response_iss_parameter_supported
        if has_iss and not issuer.is_named(iss):
            raise TokenRefused("The answer is not from the issuer at which the sign-in started.")
        tokens = await _request_tokens(client, discovery, attempt, code)
        token = parse_token(tokens.id_token)
        check_client(token, client.client_id)
        identity = await verify(token, issuer, [client.client_id], self._issuers, self._clock)
        if identity.claim("nonce") != attempt.nonce:
            raise TokenRefused("The token's nonce is not that of this sign-in.")
        if not discovery.userinfo_endpoint:
            return identity
        # In this flow, an issuer may keep the claims of scopes out of the ID token (section 5.4).
        if identity.claim(client.policy_claim) is None:
            more = await _user_info(issuer, discovery, tokens, identity.subject)
            return replace(identity, claims={**more, **identity.claims})
        if all(identity.claim(claim) for claim in ENDING_CLAIMS):
            return identity
        names = await _user_info_names(issuer, discovery, tokens, identity.subject)
        return replace(identity, user_info_names=names)


def requested_scopes(
    configured: tuple[str, ...], claim: str, discovery: Discovery, *, chooses: bool
) -> tuple[str, ...]:
    """Return the scopes to request for a sign-in.

    With ``chooses`` and no configured scopes, SOS selects them. It selects only scopes that the
    issuer lists, because Keycloak refuses others.
    """
    scopes = configured
    if chooses and not configured:
        listed = discovery.scopes_supported or _NAME_SCOPES
        wanted = (*_NAME_SCOPES, claim, *claim.split("."))
        scopes = tuple(scope for scope in wanted if scope in listed)
    return tuple(dict.fromkeys(("openid", *scopes)))


async def _user_info(
    issuer: Issuer, discovery: Discovery, tokens: _Tokens, subject: str
) -> dict[str, Any]:
    bearer = f"Bearer {tokens.access_token}"
    info = await request(issuer, discovery.userinfo_endpoint, dict[str, Any], authorization=bearer)
    if info.get("sub") != subject:
        raise TokenRefused("The issuer's user info is about another subject than its token.")
    return info


async def _user_info_names(
    issuer: Issuer, discovery: Discovery, tokens: _Tokens, subject: str
) -> dict[str, str]:
    """Return a person's names by claim. A failure is only logged."""
    try:
        async with asyncio.timeout(_NAMES_WAIT_S):
            info = await _user_info(issuer, discovery, tokens, subject)
    except (IssuerUnavailable, TokenRefused, TimeoutError) as error:
        reason = str(error) or f"no answer within {_NAMES_WAIT_S:.0f} s"
        log.warning("oidc.user_info.failed", issuer=issuer.url, subject=subject, reason=reason)
        return {}
    return {
        claim: name
        for claim in NAME_CLAIMS
        if isinstance(name := info.get(claim), str) and 0 < len(name) <= _NAME_CHARS_MAX
    }


async def _request_tokens(
    client: Client, discovery: Discovery, attempt: Attempt, code: str
) -> _Tokens:
    form = {
        "grant_type": "authorization_code",
        "code": code,
        "redirect_uri": attempt.redirect_uri,
        "code_verifier": attempt.code_verifier,
    }
    authorization = ""
    if not client.client_secret:
        form["client_id"] = client.client_id
    elif "client_secret_basic" in discovery.token_endpoint_auth_methods_supported:
        pair = f"{quote(client.client_id, safe='')}:{quote(client.client_secret, safe='')}"
        authorization = f"Basic {base64.b64encode(pair.encode()).decode()}"
    else:
        form |= {"client_id": client.client_id, "client_secret": client.client_secret}
    return await request(
        client.issuer, discovery.token_endpoint, _Tokens, form=form, authorization=authorization
    )
