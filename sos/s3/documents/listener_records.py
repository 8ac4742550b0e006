"""The event types and the lines of MinIO's ListenBucketNotification. Pure.

A record is that of a webhook, with the differences that MinIO's clients rely on: the key is not
URL-encoded, and the event has MinIO's name.
"""

import re
from collections.abc import Iterable
from typing import Final

import msgspec

from sos.catalog.schema.feed.changes import FeedEntry
from sos.catalog.schema.feed.minio_rules import minio_event_name
from sos.catalog.schema.feed.notifications import EventSource, names_of_type
from sos.s3.documents.event_records import event_record
from sos.s3.errors import InvalidArgument

KEEP_ALIVE_LINE: Final = b'{"Records":[]}\n'
_CONFIGURATION_ID: Final = "listener"
_WILDCARDS_MAX: Final = 16  # In one prefix or suffix.
# Types that only MinIO has. Clients request some by default, and SOS emits only those for tags.
MINIO_TYPES: Final = re.compile(
    r"s3:(ObjectAccessed|Replication|ObjectRestore|ObjectTransition|Scanner):(\*|\w{1,64})"
    r"|s3:Bucket(Created|Removed)(:\*)?"
    r"|s3:ObjectCreated:(PutRetention|PutLegalHold|PutTagging|DeleteTagging)"
)


def parse_event_types(event_types: Iterable[str]) -> frozenset[str]:
    """Validate the values of the ``events`` parameter. Raises: InvalidArgument."""
    requested = frozenset(event_types)
    for event_type in sorted(requested):
        if not names_of_type(event_type) and not MINIO_TYPES.fullmatch(event_type):
            message = "The event type is not supported. An example is s3:ObjectCreated:*."
            raise InvalidArgument("events", event_type, message=message)
    return requested


def check_wildcards(name: str, text: str) -> None:
    """Bound the cost of matching a prefix or suffix. Raises: InvalidArgument."""
    if text.count("*") > _WILDCARDS_MAX:
        raise InvalidArgument(
            name, message=f"A {name} can have at most {_WILDCARDS_MAX} wildcards."
        )


def render_lines(entries: Iterable[FeedEntry], source: EventSource) -> bytes:
    """Return a line of JSON for each event, or the keep-alive line if there is no event."""
    lines = []
    for entry in entries:
        record = event_record(entry, source, _CONFIGURATION_ID)
        record["eventName"] = f"s3:{minio_event_name(entry.event)}"
        record["s3"]["object"]["key"] = entry.event.key
        # A listener may be anonymous, and no listing shows the access key of a writer.
        record["userIdentity"] = {"principalId": ""}
        lines.append(msgspec.json.encode({"Records": [record]}) + b"\n")
    return b"".join(lines) or KEEP_ALIVE_LINE
