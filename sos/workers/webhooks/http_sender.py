"""Posts messages to one HTTP webhook.

This module imports aiohttp, so ``sender`` loads it only when it has an event to post.
"""

import asyncio
from contextlib import suppress
from typing import Final

import aiohttp
from yarl import URL

from sos.catalog.schema.feed.webhooks import WebhookTarget
from sos.net.http_client import cause_of, open_session
from sos.net.trust import verifying_context
from sos.workers.webhooks.attempts import ATTEMPT_S_MAX, Failure

# A body is read only so that the connection can be reused. A longer one closes the connection.
_RESPONSE_BYTES_MAX: Final = 64 * 1024
_RESPONSE_BODY_S_MAX: Final = 1.0
_TLS: Final = verifying_context()


class HttpSender:
    """A pool of HTTP connections."""

    def __init__(self) -> None:
        self._session = open_session(_TLS, {"Content-Type": "application/json"})

    async def post(
        self, target: WebhookTarget, body: bytes, headers: dict[str, str]
    ) -> Failure | None:
        """Make one attempt. Return None after a 2xx status, and otherwise why it failed."""
        try:
            async with asyncio.timeout(ATTEMPT_S_MAX):
                status = await self._request(target, body, headers)
        except (OSError, ValueError, aiohttp.ClientError) as error:
            return Failure(cause_of(error, ATTEMPT_S_MAX))
        if 300 <= status < 400:
            return Failure(f"HTTP {status}; redirects are not followed", status)
        return None if 200 <= status < 300 else Failure(f"HTTP {status}", status)

    async def close(self) -> None:
        await self._session.close()

    async def _request(self, target: WebhookTarget, body: bytes, headers: dict[str, str]) -> int:
        if (token := target.auth_token) is not None:
            # A token of two words brings its own scheme.
            headers = {**headers, "Authorization": token if " " in token else f"Bearer {token}"}
        url = URL(target.url, encoded=True)  # A token in the URL must arrive as it was written.
        request = self._session.post(url, data=body, headers=headers, allow_redirects=False)
        async with request as response:
            # The status decides, even if the body is cut off or never ends.
            with suppress(OSError, EOFError, aiohttp.ClientError):
                async with asyncio.timeout(_RESPONSE_BODY_S_MAX):
                    await response.content.readexactly(_RESPONSE_BYTES_MAX)
            return response.status
