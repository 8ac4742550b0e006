"""Posts signed messages to one webhook, by the Standard Webhooks convention.

This module imports aiohttp, so the delivery worker loads it only when it has an event to send.
"""

from __future__ import annotations

import asyncio
import base64
import hmac
from contextlib import suppress
from typing import Final

import aiohttp
from yarl import URL

from sos.base.timing.clock import Clock
from sos.catalog.schema.feed.webhooks import WebhookTarget
from sos.net.http_client import cause_of, open_session
from sos.net.trust import verifying_context
from sos.workers.webhooks.subscription import Failure

REQUEST_S_MAX: Final = 10.0  # From the DNS lookup to the end of the response.
REQUESTS_MAX: Final = 16  # Concurrent requests to one webhook, each for a different bucket.
# A body is read only so that the connection can be reused. A longer one closes the connection.
_RESPONSE_BYTES_MAX: Final = 64 * 1024
_RESPONSE_BODY_S_MAX: Final = 1.0
_TLS: Final = verifying_context()


def sign(secret: str, message_id: str, timestamp_s: int, body: bytes) -> str:
    """Return the ``webhook-signature`` header. ``secret`` is ``whsec_`` and a base64 key."""
    key = base64.b64decode(secret.removeprefix("whsec_"))
    digest = hmac.digest(key, f"{message_id}.{timestamp_s}.".encode() + body, "sha256")
    return f"v1,{base64.b64encode(digest).decode()}"


class WebhookSender:
    """The connections to one webhook. Webhooks share none, so a dead one delays no other."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._slots = asyncio.Semaphore(REQUESTS_MAX)
        self._session = open_session(_TLS, {"Content-Type": "application/json"})

    async def post(self, target: WebhookTarget, message_id: str, body: bytes) -> Failure | None:
        """Make one attempt. Return None after a 2xx status, and otherwise why it failed.

        The text appears in the public status. It never quotes the URL, which may hold a token, or
        text that the receiver sent.
        """
        try:
            async with self._slots, asyncio.timeout(REQUEST_S_MAX):
                status = await self._request(target, message_id, body)
        except (OSError, ValueError, aiohttp.ClientError) as error:
            return Failure(cause_of(error, REQUEST_S_MAX))
        if 300 <= status < 400:
            return Failure(f"HTTP {status}; redirects are not followed", status)
        return None if 200 <= status < 300 else Failure(f"HTTP {status}", status)

    async def close(self) -> None:
        await self._session.close()

    async def _request(self, target: WebhookTarget, message_id: str, body: bytes) -> int:
        timestamp_s = self._clock.wall_ms() // 1000
        headers = {
            "webhook-id": message_id,
            "webhook-timestamp": str(timestamp_s),
            "webhook-signature": sign(target.secret, message_id, timestamp_s, body),
        }
        if (token := target.auth_token) is not None:
            # A token of two words brings its own scheme.
            headers["Authorization"] = token if " " in token else f"Bearer {token}"
        url = URL(target.url, encoded=True)  # A token in the URL must arrive as it was written.
        request = self._session.post(url, data=body, headers=headers, allow_redirects=False)
        async with request as response:
            # The status decides, even if the body is cut off or never ends.
            with suppress(OSError, EOFError, aiohttp.ClientError):
                async with asyncio.timeout(_RESPONSE_BODY_S_MAX):
                    await response.content.readexactly(_RESPONSE_BYTES_MAX)
            return response.status
