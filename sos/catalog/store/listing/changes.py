"""Reads a bucket's change feed, and the positions of its webhooks, from a view.

Clients hold cursors, which expire with a recovery or a restore. A position that is stored in the
catalog is recovered and restored together with the events, so its holder uses ``read_events``.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

from msgspec import Struct

from sos.base.errors import Corruption, SosError
from sos.catalog.schema.feed.change_tables import EVENTS, FEEDS, event_position, events_prefix
from sos.catalog.schema.feed.changes import Event, EventPosition, FeedEntry, FeedRange, is_recording
from sos.catalog.schema.feed.cursors import CursorCodec, CursorExpired
from sos.catalog.schema.feed.webhooks import BucketDeliveries, Period
from sos.catalog.schema.model import BucketRecord
from sos.catalog.schema.tables import DELIVERIES
from sos.catalog.store.reading.row_reader import RowReader
from sos.catalog.store.reading.seek import key_before
from sos.catalog.store.reading.views import View

NOW: Final = "now"  # In place of a cursor, this stands for the end of the feed.
SCAN_ROWS_MAX: Final = 2000  # A read ends after this many events, even if none of them matched.


class NotRecording(SosError):
    """The bucket has no enabled feed, no notification configuration and no listener."""


class EventPage(Struct, frozen=True, kw_only=True):
    """The matching events up to ``position``, which also advances over the other events."""

    entries: tuple[FeedEntry, ...]
    position: EventPosition
    has_more: bool  # Whether events follow ``position``. They may not match.


class ChangePage(Struct, frozen=True, kw_only=True):
    """An ``EventPage`` for a client."""

    entries: tuple[FeedEntry, ...]
    cursor: str
    has_more: bool
    cursors: CursorCodec

    def cursor_of(self, entry: FeedEntry) -> str:
        """Return the cursor that continues after one of the page's events."""
        return self.cursors.encode(entry.position, entry.event.time_ms)


def read_changes(
    view: View,
    bucket: BucketRecord,
    after: str | None,
    prefix: str = "",
    limit: int = 1000,
    *,
    accepts: Callable[[Event], bool] | None = None,
) -> ChangePage:
    """Return the events after a cursor, after ``NOW``, or from the oldest if ``after`` is None.

    The view must be at least as new as the one that issued the cursor.
    Raises: NotRecording, MalformedCursor, CursorExpired.
    """
    cursors = cursor_codec(view, bucket)
    if after is None or not is_recording(bucket):
        start = oldest_position(view, bucket)
    elif after == NOW:
        start = newest_position(view, bucket)
    else:
        start, time_ms = cursors.decode_with_time(after)
        _check_same_history(view, bucket, start, time_ms)
    page = read_events(view, bucket, start, prefix, limit, accepts=accepts)
    last = view.get(EVENTS, (bucket.bucket_id, page.position))
    cursor = cursors.encode(page.position, 0 if last is None else last.time_ms)
    return ChangePage(entries=page.entries, cursor=cursor, has_more=page.has_more, cursors=cursors)


def _check_same_history(
    view: View, bucket: BucketRecord, position: EventPosition, time_ms: int
) -> None:
    """Raise CursorExpired if the cursor's event is missing for another reason than a trim.

    This happens if a single node is started from an older copy of its directory. The node keeps its
    epoch, and reuses positions.
    """
    if position > oldest_position(view, bucket):
        event = view.get(EVENTS, (bucket.bucket_id, position))
        if event is None or time_ms not in (0, event.time_ms):
            raise CursorExpired("the cluster has returned to a state from before the cursor")


def read_events(
    view: View,
    bucket: BucketRecord,
    after: EventPosition,
    prefix: str = "",
    limit: int = 1000,
    *,
    accepts: Callable[[Event], bool] | None = None,
) -> EventPage:
    """Return the events after a position whose keys have ``prefix`` and that ``accepts`` passes.

    A page exceeds ``limit`` only to complete a transaction. Raises: NotRecording, CursorExpired.
    """
    if after < oldest_position(view, bucket):
        raise CursorExpired(
            "events after the cursor are past their retention, or recording was interrupted"
        )
    entries: list[FeedEntry] = []
    position = after
    has_more = False
    for scanned, entry in enumerate(events_after(view, bucket, after)):
        event = entry.event
        is_full = len(entries) >= limit or scanned >= SCAN_ROWS_MAX
        if is_full and not (event.in_transaction and entry.position.number == position.number):
            has_more = True
            break
        position = entry.position
        if event.key.startswith(prefix) and (accepts is None or accepts(event)):
            entries.append(entry)
    return EventPage(entries=tuple(entries), position=position, has_more=has_more)


def events_after(view: View, bucket: BucketRecord, after: EventPosition) -> Iterator[FeedEntry]:
    """Yield the stored events after a position, without checking for a gap."""
    return _events_between(view, bucket.bucket_id, after, _visible_end(bucket))


def events_of_period(view: View, period: Period, after: EventPosition) -> Iterator[FeedEntry]:
    """Yield the kept events of a former period after a position."""
    end = EVENTS.row_key((period.bucket_id, period.end))
    return _events_between(view, period.bucket_id, max(after, period.floor), end)


def _events_between(
    view: View, bucket_id: int, after: EventPosition, end: bytes
) -> Iterator[FeedEntry]:
    start = EVENTS.row_key((bucket_id, after)) + b"\0"
    for row_key, stored in view.scan_rows(events_prefix(bucket_id), start):
        event = EVENTS.decode(row_key, stored)
        if row_key >= end:
            return
        yield FeedEntry(event_position(row_key), event)


def _visible_end(bucket: BucketRecord) -> bytes:
    """Return the database key at which the feed ends. A running switch holds back later events."""
    if bucket.switch is None:
        return events_prefix(bucket.bucket_id + 1)
    return EVENTS.row_key((bucket.bucket_id, EventPosition(bucket.switch.number + 1, 0)))


def oldest_position(view: View, bucket: BucketRecord) -> EventPosition:
    """Return the position before the oldest event that is kept. Raises: NotRecording."""
    if not is_recording(bucket):
        raise NotRecording(f"the bucket {bucket.name} does not record its changes")
    feed = view.get(FEEDS, bucket.bucket_id)
    if feed is None:
        raise Corruption(f"the feed state of the bucket {bucket.name} is missing")
    return feed.floor


def newest_position(view: View, bucket: BucketRecord) -> EventPosition:
    """Return the position after which the view has no event. Raises: NotRecording."""
    floor = oldest_position(view, bucket)
    last = key_before(view.transaction, _visible_end(bucket))
    if not last.startswith(events_prefix(bucket.bucket_id)):
        return floor
    return max(floor, event_position(last))


def event_times_ms(view: View, bucket: BucketRecord) -> tuple[int, int] | None:
    """Return the times of the oldest and the newest kept event, if any. Raises: NotRecording."""
    oldest = next(events_after(view, bucket, oldest_position(view, bucket)), None)
    newest = view.get(EVENTS, (bucket.bucket_id, newest_position(view, bucket)))
    return None if oldest is None or newest is None else (oldest.event.time_ms, newest.time_ms)


def feeds_from(view: View, bucket_id: int) -> Iterator[tuple[int, FeedRange]]:
    """Yield the bucket id and state of each feed from ``bucket_id`` on, including stopped ones."""
    for row_key, stored in view.scan_rows(FEEDS.prefix, FEEDS.row_key(bucket_id)):
        yield int.from_bytes(row_key[len(FEEDS.prefix) :], "big"), FEEDS.decode(row_key, stored)


def cursor_codec(view: View, bucket: BucketRecord) -> CursorCodec:
    """Return the codec for the cursors that are valid in this view."""
    return CursorCodec(
        cluster_id=view.formation().cluster_id,
        epoch=view.member_list().epoch,
        bucket_id=bucket.bucket_id,
        bucket=bucket.name,
    )


def list_deliveries(
    view: RowReader, *, after: str = "", limit: int | None
) -> list[BucketDeliveries]:
    """Return the rows of the buckets after the name ``after``, sorted by name."""
    rows = view.scan_rows(DELIVERIES.prefix, DELIVERIES.row_key(after) + b"\0")
    return [DELIVERIES.decode(*row) for row in islice(rows, limit)]
