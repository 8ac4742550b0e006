"""What each kind of broker implements."""

import ssl
from functools import cache
from typing import Final, Protocol

from sos.net.trust import verifying_context
from sos.workers.webhooks.attempts import Message

WRONG_LOGIN: Final = "the broker rejected the login: check the credentials in the URL"


class PublishFailed(Exception):
    """A failure whose text is fit for ``Failure.reason``."""


class BrokerBlocked(Exception):
    """The broker accepts no messages for now. Unlike PublishFailed, this keeps the connection."""


class Unroutable(Exception):
    """The broker has returned a message that no queue wants. This also keeps the connection."""


class Publisher(Protocol):
    """One connection of a client library. It never reconnects after a failure.

    ``connect`` and ``publish`` raise PublishFailed, OSError or an error of the library. ``publish``
    can also raise BrokerBlocked or Unroutable.
    """

    @property
    def is_lost(self) -> bool:
        """Whether the connection has closed since ``connect``. Other threads read this."""

    async def connect(self) -> None:
        """Connect and log in."""

    async def publish(self, message: Message, headers: dict[str, str]) -> None:
        """Return once the broker has confirmed the message, as far as the broker can."""

    async def close(self) -> None:
        """Close the connection, also after a failed ``connect``."""


@cache
def tls_context() -> ssl.SSLContext:
    """Return the context that verifies brokers. Loading it is slow, so connections share it."""
    return verifying_context()
