"""Which events a listener's event types select."""

import pytest

from sos.catalog.schema.changes import Cause, CurrentVersion, Event
from sos.s3.documents.listener_records import is_selected, parse_event_types


@pytest.mark.parametrize(
    ("cause", "current", "event_type", "expected"),
    [
        (Cause.PUT, None, "s3:ObjectAccessed:*", False),
        (Cause.PUT, None, "s3:ObjectCreated:Copy", False),
        (Cause.PUT_TAGS, None, "s3:ObjectCreated:*", True),
        (Cause.PUT_TAGS, None, "s3:ObjectCreated:Put", False),
        (Cause.PUT_TAGS, None, "s3:ObjectTagging:*", True),
        (Cause.EXPIRE, None, "s3:ObjectRemoved:*", True),
        (Cause.EXPIRE, CurrentVersion(2, "e", 1), "s3:ObjectRemoved:*", False),
        (Cause.EXPIRE, CurrentVersion(2, "e", 1), "s3:LifecycleExpiration:*", True),
    ],
)
def test_event_types_select_events(cause, current, event_type, expected):
    event = Event(
        cause=cause, key="k", version=1, etag="e", size_bytes=1, time_ms=1, current=current
    )
    assert is_selected(event, parse_event_types([event_type])) is expected
