"""Renders a page of the change feed as JSON. Pure. See docs/reference/s3-compatibility.md."""

from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec

from sos.shared.dates import format_iso_ms

if TYPE_CHECKING:
    from sos.catalog.schema.feed.changes import CurrentVersion, Event
    from sos.catalog.schema.model import VersionNumber
    from sos.catalog.store.listing.changes import ChangePage


def render_changes(page: ChangePage, version_id: Callable[[VersionNumber], str]) -> bytes:
    """Return the body of a ``?sos-changes`` response."""

    def version_fields(subject: Event | CurrentVersion) -> dict[str, object]:
        return {
            "version_id": None if subject.version is None else version_id(subject.version),
            "etag": f'"{subject.etag}"' if subject.etag else None,
            "size": subject.size_bytes,
        }

    events = []
    for entry in page.entries:
        event = entry.event
        events.append(
            {
                "cursor": page.cursor_of(entry),
                "type": event.event_type,
                "key": event.key,
                **version_fields(event),
                "time": format_iso_ms(event.time_ms),
                "delete_marker": event.is_marker,
                "permanent": event.is_permanent,
                "current": None if event.current is None else version_fields(event.current),
                "transaction": entry.transaction,
            }
        )
    return msgspec.json.encode({"events": events, "cursor": page.cursor, "more": page.has_more})
