"""The event types and the lines of MinIO's ListenBucketNotification. Pure.

A record is that of a webhook, with the differences that MinIO's clients rely on: the key is not
URL-encoded, and the event has MinIO's name.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import msgspec

from sos.catalog.schema.feed.notifications import EventName, EventSource, event_name, names_of_type
from sos.s3.documents.event_records import event_record
from sos.s3.errors import InvalidArgument

if TYPE_CHECKING:
    from collections.abc import Iterable, Set

    from sos.catalog.schema.feed.changes import Event, FeedEntry

KEEP_ALIVE_LINE: Final = b'{"Records":[]}\n'
_CONFIGURATION_ID: Final = "listener"
_TAG_NAMES: Final = {
    EventName.PUT_TAGS: "ObjectCreated:PutTagging",
    EventName.DELETE_TAGS: "ObjectCreated:DeleteTagging",
}
_REMOVAL_NAMES: Final = {
    EventName.EXPIRE: EventName.DELETE,
    EventName.EXPIRE_MARKER: EventName.DELETE_MARKER,
}
# Types that only MinIO has. Clients request some by default, and SOS emits only those for tags.
_MINIO_TYPES: Final = re.compile(
    r"s3:(ObjectAccessed|Replication|ObjectRestore|ObjectTransition|Scanner):(\*|\w+)"
    r"|s3:Bucket(Created|Removed)(:\*)?"
    r"|s3:ObjectCreated:(Post|PutRetention|PutLegalHold|PutTagging|DeleteTagging)"
)


def parse_event_types(event_types: Iterable[str]) -> frozenset[str]:
    """Validate the values of the ``events`` parameter. Raises: InvalidArgument."""
    requested = frozenset(event_types)
    for each in sorted(requested):
        if not names_of_type(each) and not _MINIO_TYPES.fullmatch(each):
            message = "The event type is not supported. An example is s3:ObjectCreated:*."
            raise InvalidArgument("events", each, message=message)
    return requested


def is_selected(event: Event, event_types: Set[str]) -> bool:
    """Return whether one of ``event_types`` covers the event, by MinIO's name or by AWS's."""
    return any(
        f"s3:{name}" in event_types or f"s3:{name.partition(':')[0]}:*" in event_types
        for name in (_listener_name(event), event_name(event))
    )


def render_lines(entries: Iterable[FeedEntry], source: EventSource) -> bytes:
    """Return a line of JSON for each event, or the keep-alive line if there is no event."""
    lines = []
    for entry in entries:
        record = event_record(entry, source, _CONFIGURATION_ID)
        record["eventName"] = f"s3:{_listener_name(entry.event)}"
        record["s3"]["object"]["key"] = entry.event.key
        # A listener may be anonymous, and no listing shows the access key of a writer.
        record["userIdentity"] = {"principalId": ""}
        lines.append(msgspec.json.encode({"Records": [record]}) + b"\n")
    return b"".join(lines) or KEEP_ALIVE_LINE


def _listener_name(event: Event) -> str:
    name = event_name(event)
    # A mirror deletes its file at a removal, so the expiry of an old version must not be one.
    if name in _REMOVAL_NAMES and event.current is None:
        return _REMOVAL_NAMES[name]
    return _TAG_NAMES.get(name, name)
