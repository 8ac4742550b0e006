"""Which events a listener's event types select, and what its records show."""

import json

import pytest

from sos.catalog.schema.feed.changes import Cause, CurrentVersion, Event, EventPosition, FeedEntry
from sos.catalog.schema.feed.minio_rules import is_selected
from sos.s3.documents.listener_records import parse_event_types, render_lines
from tests.support.samples.notifications import SOURCE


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


def test_a_listener_does_not_see_the_access_key_of_the_writer():
    event = Event(
        cause=Cause.PUT, key="k", version=None, etag="e", size_bytes=1, time_ms=1, access_key="ROOT"
    )
    line = render_lines([FeedEntry(EventPosition(1, 0), event)], SOURCE)
    assert json.loads(line)["Records"][0]["userIdentity"] == {"principalId": ""}
