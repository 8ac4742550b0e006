"""Starts and stops the recording of a bucket's changes. Pure.

Every rule that changes a setting in ``RECORDING_BITS`` uses this module, so that no cursor outlives
an interruption of the recording.
"""

from copy import replace

from sos.catalog.rules.view import CatalogView, PutBucket, PutRow, PutSetting, Write
from sos.catalog.schema.commands import Position
from sos.catalog.schema.feed.change_tables import FEEDS
from sos.catalog.schema.feed.changes import (
    KEEP_DEFAULT_S,
    LISTENER_KEEP_S,
    EventPosition,
    FeedRange,
    FeedSetting,
    is_recording,
)
from sos.catalog.schema.feed.webhooks import Period
from sos.catalog.schema.model import BucketRecord, BucketSetting
from sos.catalog.schema.tables import DELIVERIES


def feed_setting(view: CatalogView, bucket: BucketRecord) -> FeedSetting:
    """Return the retention that the operator chose, and the listeners' lease."""
    if not bucket.has(BucketSetting.CHANGES):
        return FeedSetting()
    return FeedSetting.unpack(view.setting(bucket.bucket_id, BucketSetting.CHANGES))


def recording_bucket(view: CatalogView, bucket_id: int, feed: FeedRange) -> BucketRecord | None:
    """Return the bucket of a feed, unless the bucket was deleted or has stopped recording."""
    bucket = view.bucket(feed.bucket)
    is_same = bucket is not None and bucket.bucket_id == bucket_id and is_recording(bucket)
    return bucket if is_same else None


def has_notifications(bucket: BucketRecord) -> bool:
    """Return whether the bucket has a notification configuration."""
    return bucket.has(BucketSetting.NOTIFICATION)


def notification_document(view: CatalogView, bucket: BucketRecord | None) -> bytes:
    """Return the stored notification configuration, or empty bytes if there is none."""
    if bucket is None or not has_notifications(bucket):
        return b""
    return view.setting(bucket.bucket_id, BucketSetting.NOTIFICATION) or b""


def former_periods(view: CatalogView, bucket_id: int, feed: FeedRange) -> list[Period]:
    """Return the ended periods whose events the feed still holds, even below its floor."""
    row = view.get(DELIVERIES, feed.bucket)
    periods = () if row is None else row.former
    return [
        period for period in periods if period.bucket_id == bucket_id and period.floor < period.end
    ]


def garbage_end(feed: FeedRange, periods: list[Period]) -> EventPosition:
    """Return the position up to which neither a cursor nor a webhook needs the feed's events."""
    return min([feed.floor, *(period.floor for period in periods)])


def retention_s(bucket: BucketRecord, setting: FeedSetting) -> int:
    """Return how long a recording bucket keeps its events."""
    return setting.keep_s or (KEEP_DEFAULT_S if has_notifications(bucket) else LISTENER_KEEP_S)


def setting_writes(
    bucket: BucketRecord, setting: BucketSetting, document: bytes | None, position: Position
) -> list[Write]:
    """Return the writes that store or remove a document, and start or stop recording with it."""
    bit = 1 << setting.value
    configured = bucket.configured & ~bit if document is None else bucket.configured | bit
    changed = replace(bucket, configured=configured)
    writes: list[Write] = [PutSetting(bucket.bucket_id, setting, document), PutBucket(changed)]
    if is_recording(changed) != is_recording(bucket):
        writes.append(expire_events(bucket, position))
    return writes


def expire_events(bucket: BucketRecord, position: Position) -> Write:
    """Return the write that expires all earlier events and cursors. The leader deletes the rows."""
    floor = EventPosition(position.number, 0)
    return PutRow(FEEDS, bucket.bucket_id, FeedRange(bucket=bucket.name, floor=floor))
