"""Posts signed messages to one webhook, by the Standard Webhooks convention.

This module imports aiohttp, so the delivery worker loads it only when it has an event to send.
"""

from __future__ import annotations

import asyncio
import base64
import hmac
import socket
import ssl
from contextlib import suppress
from typing import Final

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from yarl import URL

from sos import __version__
from sos.base.clock import Clock
from sos.catalog.schema.feed.webhooks import WebhookTarget
from sos.net.resolver import Resolver, reason_of
from sos.net.trust import verifying_context

REQUEST_S_MAX: Final = 10.0  # From the DNS lookup to the end of the response.
REQUESTS_MAX: Final = 16  # Concurrent requests to one webhook, each for a different bucket.
# A body is read only so that the connection can be reused. A longer one closes the connection.
_RESPONSE_BYTES_MAX: Final = 64 * 1024
_RESPONSE_BODY_S_MAX: Final = 1.0
_TLS: Final = verifying_context()
_WRONG_HOST_CODES: Final = (62, 64)  # X509_V_ERR_HOSTNAME_MISMATCH and IP_ADDRESS_MISMATCH


def sign(secret: str, message_id: str, timestamp_s: int, body: bytes) -> str:
    """Return the ``webhook-signature`` header. ``secret`` is ``whsec_`` and a base64 key."""
    key = base64.b64decode(secret.removeprefix("whsec_"))
    digest = hmac.digest(key, f"{message_id}.{timestamp_s}.".encode() + body, "sha256")
    return f"v1,{base64.b64encode(digest).decode()}"


class WebhookSender:
    """The connections to one webhook. Webhooks share none, so a dead one delays no other.

    The sender verifies certificates, ignores proxy variables and cookies, and never redirects.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._slots = asyncio.Semaphore(REQUESTS_MAX)
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(resolver=_OwnThreadResolver(), ssl=_TLS),
            cookie_jar=aiohttp.DummyCookieJar(),
            trust_env=False,
            timeout=aiohttp.ClientTimeout(),
            auto_decompress=False,
            skip_auto_headers=("Accept-Encoding",),
            headers={"Content-Type": "application/json", "User-Agent": f"sos/{__version__}"},
        )

    async def post(self, target: WebhookTarget, message_id: str, body: bytes) -> str | None:
        """Make one attempt. Return None after a 2xx status, and otherwise why it failed.

        The text appears in the public status. It never quotes the URL, which may hold a token, or
        text that the receiver sent.
        """
        try:
            async with self._slots, asyncio.timeout(REQUEST_S_MAX):
                status = await self._request(target, message_id, body)
        except (OSError, ValueError, aiohttp.ClientError) as error:
            return _cause(error)
        if 300 <= status < 400:
            return f"HTTP {status}; redirects are not followed"
        return None if 200 <= status < 300 else f"HTTP {status}"

    async def close(self) -> None:
        await self._session.close()

    async def _request(self, target: WebhookTarget, message_id: str, body: bytes) -> int:
        timestamp_s = self._clock.wall_ms() // 1000
        headers = {
            "webhook-id": message_id,
            "webhook-timestamp": str(timestamp_s),
            "webhook-signature": sign(target.secret, message_id, timestamp_s, body),
        }
        url = URL(target.url, encoded=True)  # A token in the URL must arrive as it was written.
        request = self._session.post(url, data=body, headers=headers, allow_redirects=False)
        async with request as response:
            # The status decides, even if the body is cut off or never ends.
            with suppress(OSError, EOFError, aiohttp.ClientError):
                async with asyncio.timeout(_RESPONSE_BODY_S_MAX):
                    await response.content.readexactly(_RESPONSE_BYTES_MAX)
            return response.status


class _OwnThreadResolver(AbstractResolver):
    """Keeps a hanging DNS lookup out of the thread pool that the gateway's requests need."""

    def __init__(self) -> None:
        self._resolvers: dict[tuple[str, int], Resolver] = {}

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        resolver = self._resolvers.setdefault((host, port), Resolver(host, port))
        found = await resolver.addresses(asyncio.get_running_loop())
        flags = socket.AI_NUMERICHOST | socket.AI_NUMERICSERV
        return [
            ResolveResult(hostname=host, host=ip, port=port, family=kind, proto=0, flags=flags)
            for kind, (ip, _) in found
        ]

    async def close(self) -> None:
        """Do nothing, because the thread of a lookup ends by itself."""


def _cause(error: Exception) -> str:
    match error:
        case TimeoutError():
            return f"no response within {REQUEST_S_MAX:.0f} s"
        case aiohttp.ClientConnectorCertificateError(
            certificate_error=ssl.SSLCertVerificationError() as failure
        ):
            if failure.verify_code in _WRONG_HOST_CODES:  # Their messages quote the host.
                return "the TLS certificate is for another host"
            return f"the TLS certificate is not trusted: {failure.verify_message}"
        case aiohttp.ClientSSLError() | ssl.SSLError():
            return "the TLS connection failed"
        case aiohttp.ClientConnectorDNSError():
            return "the host name has no address"
        case OSError() if error.errno:
            return f"the connection failed: {reason_of(error)}"
        case OSError() | aiohttp.ClientConnectionError():
            return "the connection closed without a response"
        case ValueError():
            return "the URL is not valid"
        case _:
            return "the response is not valid HTTP"
