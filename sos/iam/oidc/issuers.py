"""Fetches and caches what registered issuers publish: their endpoints and signing keys."""

import asyncio
import importlib
import math
import ssl
from collections.abc import Mapping
from ipaddress import ip_address
from typing import Final, NamedTuple
from urllib.parse import urlsplit

import msgspec

from sos.base.errors import SosError
from sos.base.reporting.metrics import Metrics
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.catalog.schema.security.identities import ProviderRecord
from sos.net.trust import context_trusting
from sos.shared.oidc import DISCOVERY_PATH, KEYS_MAX, Jwk, KeySet, parse_keys

FRESH_S: Final = 300.0  # A key that its issuer has withdrawn is accepted for at most this long.
STALE_S_MAX: Final = 24 * 3600.0  # While an issuer is down, its last keys are used for this long.
OUTAGE_S: Final = 60.0  # After a failed fetch, the issuer counts as down for this long.
# Anyone can send a token that names an unknown key, so a token bucket limits the fetches.
FETCH_BURST: Final = 3
FETCH_INTERVAL_S: Final = 10.0
_GOOGLE: Final = "accounts.google.com"  # Google documents this `iss` beside the one with a scheme.
CHOOSE_A_KEY: Final = "At the issuer, choose an RSA or EC signing key for this client."


class IssuerUnavailable(SosError):
    """An issuer did not answer, or its answer is unusable. The message says which."""


class Issuer(NamedTuple):
    """Where a registered issuer is. With ``ca_pem``, only that CA is trusted for it."""

    url: str
    ca_pem: str = ""
    internal_url: str = ""
    keys: str = ""
    allows_http: bool = False
    accepts_azp: bool = False

    @classmethod
    def of(cls, record: ProviderRecord) -> Issuer:
        options = (record.internal_url, record.keys, record.allows_http, record.accepts_azp)
        return cls(record.url, record.ca_certificate, *options)

    def is_named(self, url: str) -> bool:
        """Whether ``url`` is this issuer's name.

        A final slash is ignored, because a provider's ARN cannot distinguish the two forms.
        """
        if url == _GOOGLE:
            url = f"https://{url}"
        return url.removesuffix("/") == self.url.removesuffix("/")


class Discovery(msgspec.Struct, frozen=True):
    """OpenID Connect Discovery 1.0, section 3. An issuer for workloads has no endpoints."""

    issuer: str
    jwks_uri: str
    authorization_endpoint: str = ""
    token_endpoint: str = ""
    userinfo_endpoint: str = ""
    scopes_supported: tuple[str, ...] | None = None
    token_endpoint_auth_methods_supported: tuple[str, ...] = ("client_secret_basic",)
    authorization_response_iss_parameter_supported: bool = False


class _Failure(msgspec.Struct, frozen=True):
    """The error response of a token endpoint (RFC 6749, section 5.2)."""

    error: str


class Published(msgspec.Struct, frozen=True):
    discovery: Discovery
    keys: list[Jwk]


class _Entry(msgspec.Struct):
    published: Published | None = None
    fetched_s: float = -math.inf
    failure: str = ""  # why the last fetch failed; empty if it succeeded
    failed_s: float = -math.inf
    bucket_full_at_s: float = -math.inf
    fetching: asyncio.Task[None] | None = None


class Issuers:
    """The cache of one process. It runs at most one fetch at a time for each issuer."""

    def __init__(self, clock: Clock, metrics: Metrics) -> None:
        self._clock = clock
        self._entries: dict[Issuer, _Entry] = {}
        self._failures = metrics.counter(
            "sos_oidc_fetch_failures",
            "Failed attempts to fetch the signing keys of an OpenID Connect issuer.",
        )

    async def cached(self, issuer: Issuer) -> Published:
        """Return recent documents, or older ones during an outage. Raises: IssuerUnavailable."""
        entry = self._entries.setdefault(issuer, _Entry())
        if self._age_s(entry) >= FRESH_S:
            fetching = self._start_fetch(issuer, entry)
            # Once an outage is known, requests do not wait for the next attempt to time out.
            is_down = self._clock.monotonic() - entry.failed_s < OUTAGE_S
            if fetching and (not is_down or self._age_s(entry) >= STALE_S_MAX):
                await asyncio.shield(fetching)
        if entry.published is None or self._age_s(entry) >= STALE_S_MAX:
            raise IssuerUnavailable(entry.failure)
        return entry.published

    async def refreshed(self, issuer: Issuer) -> Published:
        """Fetch the documents again if the rate limit allows it. Raises: IssuerUnavailable."""
        entry = self._entries.setdefault(issuer, _Entry())
        if fetching := self._start_fetch(issuer, entry):
            await asyncio.shield(fetching)
        if entry.published is None or entry.failure:
            raise IssuerUnavailable(entry.failure)
        return entry.published

    def _age_s(self, entry: _Entry) -> float:
        return self._clock.monotonic() - entry.fetched_s

    def _start_fetch(self, issuer: Issuer, entry: _Entry) -> asyncio.Task[None] | None:
        now_s = self._clock.monotonic()
        has_token = entry.bucket_full_at_s - now_s <= (FETCH_BURST - 1) * FETCH_INTERVAL_S
        if entry.fetching is None and has_token:
            entry.bucket_full_at_s = max(entry.bucket_full_at_s, now_s) + FETCH_INTERVAL_S
            entry.fetching = asyncio.create_task(self._update(issuer, entry))
        return entry.fetching

    async def _update(self, issuer: Issuer, entry: _Entry) -> None:
        try:
            discovery = await fetch_discovery(issuer)
            entry.published = Published(discovery, await fetch_keys(issuer, discovery))
            entry.fetched_s = self._clock.monotonic()
            entry.failure = ""
        except IssuerUnavailable as error:
            entry.failed_s = self._clock.monotonic()
            entry.failure = str(error)
            self._failures.add()
            log.warning("oidc.fetch.failed", issuer=issuer.url, reason=entry.failure)
        finally:
            entry.fetching = None


def check_issuer(issuer: Issuer) -> None:
    """Check an issuer before it is registered, without contacting it. Raises: ValueError."""
    urls = (issuer.url, issuer.internal_url or issuer.url)
    if any(not _is_allowed_url(url, issuer.allows_http) or "?" in url for url in urls):
        raise ValueError(
            "An issuer's URL must start with https://, and cannot have a user, a query or a "
            "fragment. Without HTTPS, it needs a loopback address or --allow-http."
        )
    if urlsplit(issuer.internal_url).path not in ("", urlsplit(issuer.url).path):
        raise ValueError("The internal URL must have the path of the issuer's URL, or no path.")
    if issuer.keys:
        parse_keys(issuer.keys)
    if not issuer.ca_pem:
        return
    if not any(url.startswith("https://") for url in urls):
        raise ValueError("A CA certificate needs an issuer whose URL starts with https://.")
    if "PRIVATE KEY" in issuer.ca_pem:
        raise ValueError("The CA file contains a private key. Give only the certificate.")
    try:
        context_trusting(issuer.ca_pem)
    except (ssl.SSLError, ValueError) as error:
        raise ValueError("The CA certificate is not a certificate in PEM format.") from error


def check_endpoint(issuer: Issuer, url: str) -> None:
    """Refuse an endpoint with plain HTTP, unless the issuer uses it too.

    Raises: IssuerUnavailable.
    """
    is_downgrade = issuer.url.startswith("https://") and not url.startswith("https://")
    if is_downgrade or not _is_allowed_url(url, issuer.allows_http):
        raise IssuerUnavailable(f"The issuer's endpoint {url!r:.200} is not an HTTPS URL.")


def sign_in_page(issuer: Issuer, discovery: Discovery) -> str:
    """Return the URL that a person's browser opens. Raises: IssuerUnavailable."""
    if not discovery.authorization_endpoint:
        raise IssuerUnavailable("The issuer has no sign-in page (authorization_endpoint).")
    check_endpoint(issuer, discovery.authorization_endpoint)
    return discovery.authorization_endpoint


async def request[Document](
    issuer: Issuer,
    url: str,
    kind: type[Document],
    *,
    form: Mapping[str, str] | None = None,
    authorization: str = "",
) -> Document:
    """Request a JSON document from an endpoint of ``issuer``. Raises: IssuerUnavailable."""
    url, headers = _route(issuer, url)
    module = await asyncio.to_thread(importlib.import_module, "sos.iam.oidc.fetch")
    if authorization:
        headers["Authorization"] = authorization
    failed = f"The request to {url:.200} failed"
    try:
        status, body = await module.fetch(url, issuer.ca_pem, form, headers)
    except ConnectionError as error:
        raise IssuerUnavailable(f"{failed}: {error}.") from error
    try:
        if status == 200:
            return msgspec.json.decode(body, type=kind)
        cause = f"HTTP {status}, {msgspec.json.decode(body, type=_Failure).error!r:.100}"
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        cause = f"the response is not valid: {error}" if status == 200 else f"HTTP {status}"
    if status in (401, 403) and kind in (Discovery, KeySet):
        cause += ". If the issuer requires a login, register its keys with --keys-file"
    raise IssuerUnavailable(f"{failed}: {cause}.")


def _route(issuer: Issuer, url: str) -> tuple[str, dict[str, str]]:
    """Return the URL at which this node reaches an endpoint, and the headers for that."""
    if issuer.internal_url and _is_allowed_url(url, allows_http=True):
        public, internal, endpoint = map(urlsplit, (issuer.url, issuer.internal_url, url))
        if endpoint.netloc in (public.netloc, internal.netloc):
            # Many issuers derive their name from the request, so send what their proxy would.
            headers = {"Host": public.netloc, "X-Forwarded-Proto": public.scheme}
            endpoint = endpoint._replace(scheme=internal.scheme, netloc=internal.netloc)
            return endpoint.geturl(), headers
    check_endpoint(issuer, url)
    return url, {}


async def fetch_discovery(issuer: Issuer) -> Discovery:
    """Fetch the discovery document, and check that it names ``issuer``.

    Raises: IssuerUnavailable.
    """
    discovery = await request(issuer, issuer.url.removesuffix("/") + DISCOVERY_PATH, Discovery)
    if not issuer.is_named(discovery.issuer):
        raise IssuerUnavailable(
            f"The issuer at {issuer.url} calls itself {discovery.issuer!r:.200}. "
            "Register it under that URL, with --internal-url if nodes reach it at another address."
        )
    return discovery


async def fetch_keys(issuer: Issuer, discovery: Discovery) -> list[Jwk]:
    """Return the registered keys, or else the published ones. Raises: IssuerUnavailable."""
    if issuer.keys:
        return parse_keys(issuer.keys)
    keys = (await request(issuer, discovery.jwks_uri, KeySet)).keys
    if keys is None:  # An empty list is no outage: it withdraws the cached keys.
        raise IssuerUnavailable(f"The issuer {issuer.url} publishes no keys. {CHOOSE_A_KEY}")
    if len(keys) > KEYS_MAX:
        raise IssuerUnavailable(f"The issuer {issuer.url} publishes more than {KEYS_MAX} keys.")
    return keys


def _is_allowed_url(url: str, allows_http: bool) -> bool:
    """Whether ``url`` is well formed. Plain HTTP must be allowed, or stay on this machine."""
    if not (url.isascii() and url.isprintable()) or any(character in url for character in " \\#"):
        return False
    try:
        parts = urlsplit(url)
        if not parts.hostname or "@" in parts.netloc or parts.port == 0:
            return False
        if url.startswith("http://"):
            host = parts.hostname
            return allows_http or host == "localhost" or ip_address(host).is_loopback
    except ValueError:
        return False
    return url.startswith("https://")
