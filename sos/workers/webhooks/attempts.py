"""The input and the result of one attempt to deliver an event. Pure."""

from typing import Final

from msgspec import Struct

ATTEMPT_S_MAX: Final = 10.0  # From the DNS lookup to the response or the broker's confirmation.


class Message(Struct, frozen=True):
    """The request for one event. ``message_id`` is the same in every attempt, on every leader."""

    message_id: str
    body: bytes
    bucket: str = ""  # A test event has no bucket and no key.
    key: str = ""
    skip_statuses: tuple[int, ...] = ()  # After these responses, the event is not sent again.
    minio_event_name: str = ""  # Only the event of an arn:minio: rule has this.


class Failure(Struct, frozen=True):
    """Why an attempt failed. ``status`` is None if there was no HTTP response.

    ``reason`` appears in the public status. It never quotes the URL, which may hold a token or a
    password, or text that the receiver sent.
    """

    reason: str
    status: int | None = None
    is_unroutable: bool = False  # The broker works, but has no queue for the message.
