"""Signs messages by the Standard Webhooks convention, and sends them to one webhook."""

import asyncio
import base64
import hmac
import importlib
from typing import TYPE_CHECKING, Final

from sos.base.timing.clock import Clock
from sos.catalog.schema.feed.webhooks import WebhookTarget
from sos.net.queue_urls import broker_of
from sos.shared.events import SECRET_PREFIX
from sos.workers.webhooks.attempts import Failure, Message
from sos.workers.webhooks.queues.connection import QueueConnection

if TYPE_CHECKING:
    from sos.workers.webhooks.http_sender import HttpSender

_ATTEMPTS_MAX: Final = 16  # Concurrent attempts for one webhook, each for a different bucket.


class WebhookSender:
    """The connections to one webhook. Webhooks share none, so a dead one delays no other.

    The URL can change between attempts, also from HTTP to a queue.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._slots = asyncio.Semaphore(_ATTEMPTS_MAX)
        self._http: HttpSender | None = None
        self._queue: QueueConnection | None = None

    async def send(self, target: WebhookTarget, message: Message) -> Failure | None:
        """Make one attempt. Return None if the receiver accepted the message."""
        async with self._slots:
            headers = _signed_headers(target.secret, message, self._clock.wall_ms() // 1000)
            if self._queue is not None and not self._queue.serves(target.url):
                self._close_queue()
            if broker_of(target.url) is None:
                http = await self._http_sender()
                return await http.post(target, message.body, headers)
            if self._queue is None:
                self._queue = QueueConnection(target.url)
            return await self._queue.publish(message, headers)

    async def close(self) -> None:
        self._close_queue()
        if self._http is not None:
            await self._http.close()

    def _close_queue(self) -> None:
        if self._queue is not None:
            self._queue.close()
            self._queue = None

    async def _http_sender(self) -> HttpSender:
        if self._http is None:
            # Importing aiohttp and loading the CA certificates would stall the event loop.
            name = "sos.workers.webhooks.http_sender"
            module = await asyncio.to_thread(importlib.import_module, name)
            self._http = self._http or module.HttpSender()  # Another attempt may have been first.
        return self._http


def _signed_headers(secret: str, message: Message, timestamp_s: int) -> dict[str, str]:
    key = base64.b64decode(secret.removeprefix(SECRET_PREFIX))
    signed = f"{message.message_id}.{timestamp_s}.".encode() + message.body
    return {
        "webhook-id": message.message_id,
        "webhook-timestamp": str(timestamp_s),
        "webhook-signature": f"v1,{base64.b64encode(hmac.digest(key, signed, 'sha256')).decode()}",
    }
