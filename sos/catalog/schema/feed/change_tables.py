"""The tables of the change feed. Pure."""

import struct
from typing import Final

from sos.catalog.schema import lives
from sos.catalog.schema.feed.changes import Event, EventPosition, FeedRange
from sos.catalog.schema.tables import Table, declare_table, id_key

_EVENT_KEY: Final = struct.Struct(">QQI")

# Both tables are keyed by bucket id.
FEEDS: Final[Table[int, FeedRange]] = declare_table(
    0x74, "feeds", FeedRange, lives.EVENTS, secret=None, tag=130, key=id_key
)
EVENTS: Final[Table[tuple[int, EventPosition], Event]] = declare_table(
    0x75,
    "events",
    Event,
    lives.EVENTS,
    secret=None,
    tag=131,
    key=lambda key: _EVENT_KEY.pack(key[0], *key[1]),
)


def events_prefix(bucket_id: int) -> bytes:
    """Return the prefix of the database keys of a bucket's events."""
    return EVENTS.prefix + bucket_id.to_bytes(8, "big")


def event_position(row_key: bytes) -> EventPosition:
    """Return the position that the database key of an event holds."""
    return EventPosition(*_EVENT_KEY.unpack(row_key[-_EVENT_KEY.size :])[1:])
