"""Describes the change feed of a bucket for the operator."""

from __future__ import annotations

from sos.admin.backend import FeedRow
from sos.catalog.rules.feed_state import feed_setting, has_notifications, retention_s
from sos.catalog.schema.changes import is_recording
from sos.catalog.schema.model import BucketRecord
from sos.catalog.store.changes import event_times_ms
from sos.catalog.store.views import View
from sos.s3.protocol.dates import format_iso_ms


def feed_row(view: View, bucket: BucketRecord) -> FeedRow:
    """Return why the bucket records its changes, and which events it keeps."""
    if not is_recording(bucket):
        return FeedRow()
    setting, times_ms = feed_setting(view, bucket), event_times_ms(view, bucket)
    oldest, newest = (None, None) if times_ms is None else map(format_iso_ms, times_ms)
    return FeedRow(
        is_enabled=setting.keep_s > 0,
        has_notifications=has_notifications(bucket),
        has_listeners=setting.lease > 0,
        keep_s=retention_s(bucket, setting),
        oldest_event=oldest,
        newest_event=newest,
    )
