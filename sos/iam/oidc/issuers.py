"""Fetches and caches what registered issuers publish: their endpoints and signing keys."""

from __future__ import annotations

import asyncio
import importlib
import math
import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any, Final, NamedTuple, TypeVar
from urllib.parse import urlsplit

import msgspec

from sos.base.clock import Clock
from sos.base.errors import SosError
from sos.base.metrics import Metrics
from sos.base.telemetry import log
from sos.net.trust import context_trusting

Document = TypeVar("Document")
Jwk = dict[str, Any]

FRESH_S: Final = 300.0  # A key that its issuer has withdrawn is accepted for at most this long.
STALE_S_MAX: Final = 24 * 3600.0  # While an issuer is down, its last keys are used for this long.
OUTAGE_S: Final = 60.0  # After a failed fetch, the issuer counts as down for this long.
# Anyone can send a token that names an unknown key, so a token bucket limits the fetches.
FETCH_BURST: Final = 3
FETCH_INTERVAL_S: Final = 10.0
KEYS_MAX: Final = 100
_DISCOVERY_PATH: Final = "/.well-known/openid-configuration"


class IssuerUnavailable(SosError):
    """An issuer did not answer, or its answer is unusable. The message says which."""


class Issuer(NamedTuple):
    """Where a registered issuer is. With ``ca_pem``, only that CA is trusted for it."""

    url: str
    ca_pem: str = ""

    def is_named(self, url: str) -> bool:
        """A final slash is ignored, because a provider's ARN cannot tell the two forms apart."""
        return url.removesuffix("/") == self.url.removesuffix("/")


class Discovery(msgspec.Struct, frozen=True):
    """OpenID Connect Discovery 1.0, section 3. An issuer for workloads has no endpoints."""

    issuer: str
    jwks_uri: str
    authorization_endpoint: str = ""
    token_endpoint: str = ""
    userinfo_endpoint: str = ""
    token_endpoint_auth_methods_supported: tuple[str, ...] = ("client_secret_basic",)
    authorization_response_iss_parameter_supported: bool = False


class _KeySet(msgspec.Struct, frozen=True):
    keys: list[Jwk]


class _Failure(msgspec.Struct, frozen=True):
    """RFC 6749, section 5.2."""

    error: str


class Published(NamedTuple):
    discovery: Discovery
    keys: list[Jwk]


@dataclass(slots=True)
class _Entry:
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
            entry.published = await _fetch_published(issuer)
            entry.fetched_s, entry.failure = self._clock.monotonic(), ""
        except IssuerUnavailable as error:
            entry.failed_s, entry.failure = self._clock.monotonic(), str(error)
            self._failures.add()
            log.warning("oidc.fetch.failed", issuer=issuer.url, reason=entry.failure)
        finally:
            entry.fetching = None


def check_issuer(issuer: Issuer) -> None:
    """Check an issuer before it is registered, without contacting it. Raises: ValueError."""
    if not _is_private_url(issuer.url) or "?" in issuer.url:
        raise ValueError(
            "An issuer's URL must start with https://, or with http:// for a loopback address, "
            "and cannot have a user, a query or a fragment."
        )
    if not issuer.ca_pem:
        return
    if not issuer.url.startswith("https://"):
        raise ValueError("A CA certificate needs an issuer whose URL starts with https://.")
    if "PRIVATE KEY" in issuer.ca_pem:
        raise ValueError("The CA file contains a private key. Give only the certificate.")
    try:
        context_trusting(issuer.ca_pem)
    except (ssl.SSLError, ValueError) as error:
        raise ValueError("The CA certificate is not a certificate in PEM format.") from error


def check_endpoint(issuer: Issuer, url: str) -> None:
    """Only an issuer that uses plain HTTP itself may refer to it. Raises: IssuerUnavailable."""
    is_downgrade = issuer.url.startswith("https://") and not url.startswith("https://")
    if is_downgrade or not _is_private_url(url):
        raise IssuerUnavailable(f"The issuer's endpoint {url!r:.200} is not an HTTPS URL.")


async def request(
    issuer: Issuer,
    url: str,
    kind: type[Document],
    *,
    form: Mapping[str, str] | None = None,
    authorization: str = "",
) -> Document:
    """Request a JSON document from an endpoint of ``issuer``. Raises: IssuerUnavailable."""
    check_endpoint(issuer, url)
    module = await asyncio.to_thread(importlib.import_module, "sos.iam.oidc.fetch")
    headers = {"Authorization": authorization} if authorization else {}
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
    raise IssuerUnavailable(f"{failed}: {cause}.")


async def _fetch_published(issuer: Issuer) -> Published:
    discovery = await request(issuer, issuer.url.removesuffix("/") + _DISCOVERY_PATH, Discovery)
    if not issuer.is_named(discovery.issuer):
        raise IssuerUnavailable(
            f"The issuer at {issuer.url} calls itself {discovery.issuer!r:.200}. "
            "Register it under that URL."
        )
    keys = (await request(issuer, discovery.jwks_uri, _KeySet)).keys
    if len(keys) > KEYS_MAX:
        raise IssuerUnavailable(f"The issuer {issuer.url} publishes more than {KEYS_MAX} keys.")
    return Published(discovery, keys)


def _is_private_url(url: str) -> bool:
    """Whether ``url`` is well formed, and uses HTTPS or stays on this machine."""
    if not (url.isascii() and url.isprintable()) or any(each in url for each in " \\#"):
        return False
    try:
        parts = urlsplit(url)
        if not parts.hostname or "@" in parts.netloc or parts.port == 0:
            return False
        if url.startswith("http://"):
            return parts.hostname == "localhost" or ip_address(parts.hostname).is_loopback
    except ValueError:
        return False
    return url.startswith("https://")
