"""Publishes to a NATS subject with nats-py."""

import asyncio
import hashlib
from typing import Final

from nats import errors
from nats.aio.client import Client
from nats.js.errors import APIError, NoStreamResponseError

from sos.net.queue_urls import NatsSubject
from sos.workers.webhooks.attempts import ATTEMPT_S_MAX, Message
from sos.workers.webhooks.queues.publisher import WRONG_LOGIN, PublishFailed, tls_context

_LIBRARY_TIMEOUT_S: Final = int(2 * ATTEMPT_S_MAX)  # The limit of the attempt applies first.
_STREAM_S_MAX: Final = ATTEMPT_S_MAX - 2


class NatsPublisher:
    """Waits for JetStream's acknowledgement, or else until the server has read the message."""

    def __init__(self, subject: NatsSubject) -> None:
        self._subject = subject
        self._client = Client()
        # The first error that the library reported in the background.
        self._error: asyncio.Future[Exception] = asyncio.get_running_loop().create_future()

    @property
    def is_lost(self) -> bool:
        return self._client.is_closed

    async def connect(self) -> None:
        subject = self._subject
        login = subject.login
        await self._unless_error(
            asyncio.create_task(
                self._client.connect(
                    f"nats://{subject.server}",
                    name="sos",
                    tls=tls_context() if subject.uses_tls else None,
                    user=None if login is None else login.user,
                    password=None if login is None else login.password,
                    token=subject.token,
                    allow_reconnect=False,
                    connect_timeout=_LIBRARY_TIMEOUT_S,
                    error_cb=self._note_error,
                    closed_cb=self._note_close,
                )
            )
        )

    async def publish(self, message: Message, headers: dict[str, str]) -> None:
        send = self._store if self._subject.uses_jetstream else self._send
        await self._unless_error(asyncio.create_task(send(message, headers)))

    async def close(self) -> None:
        await self._client.close()

    async def _send(self, message: Message, headers: dict[str, str]) -> None:
        await self._client.publish(self._subject.subject, message.body, headers=headers)
        # The PING of the first flush can overtake the message. That of the second follows it.
        await self._client.flush(_LIBRARY_TIMEOUT_S)
        await self._client.flush(_LIBRARY_TIMEOUT_S)
        if not self._client.is_connected:  # ``flush`` then returns without a PONG.
            raise ConnectionError

    async def _store(self, message: Message, headers: dict[str, str]) -> None:
        subject = self._subject.subject
        # A stream drops a message whose id it has seen. Two webhooks can send one event to the
        # same stream, so the id also covers the subject and the body.
        digest = hashlib.sha256(f"{subject} ".encode() + message.body).hexdigest()[:16]
        headers = {**headers, "Nats-Msg-Id": f"{message.message_id}-{digest}"}
        stream = self._client.jetstream(timeout=_STREAM_S_MAX)
        await stream.publish(subject, message.body, headers=headers)

    async def _unless_error(self, operation: asyncio.Task[None]) -> None:
        """Wait for ``operation``, but fail as soon as the library reports an error.

        The server reports a forbidden subject out of band, and ``connect`` retries after an error.
        """
        try:
            await asyncio.wait((operation, self._error), return_when=asyncio.FIRST_COMPLETED)
            if self._error.done():
                raise self._error.result()
            operation.result()
        except errors.Error as error:
            raise PublishFailed(_reason(error)) from error
        finally:
            operation.cancel()

    async def _note_error(self, error: Exception) -> None:
        if not self._error.done():
            self._error.set_result(error)

    async def _note_close(self) -> None:
        await self._note_error(self._client.last_error or ConnectionError())


def _reason(error: errors.Error) -> str:
    text = str(error).lower()  # The NATS protocol has no error codes, only these fixed texts.
    match error:
        case NoStreamResponseError():
            return "no JetStream stream has the subject: create one"
        case errors.TimeoutError():
            return "no JetStream stream confirmed the event: check that one has the subject"
        case APIError(err_code=int(code)):
            return f"the JetStream stream rejected the event with error {code}"
        case errors.SecureConnWantedError():
            return "the NATS server offers no TLS"
        case errors.MaxPayloadError():
            return "the event exceeds the server's max_payload"
        case errors.StaleConnectionError() | errors.ConnectionClosedError():
            return "the connection closed without a response"
        case _ if "authorization violation" in text:
            return WRONG_LOGIN
        case _ if "permissions violation for subscription" in text:
            return "the user may not subscribe to _INBOX.>, where JetStream confirms events"
        case _ if "permissions violation" in text:
            return "the user may not publish to the subject"
        case _:
            return "the server closed the connection, or does not speak NATS"
