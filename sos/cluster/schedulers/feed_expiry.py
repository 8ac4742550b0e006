"""Trims the change feeds and ends the leases of listeners. Runs on the leader."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from itertools import islice
from typing import Final

from sos.base.clock import Clock
from sos.base.errors import OutcomeUnknown, Unavailable
from sos.base.telemetry import log
from sos.catalog.rules.feed.feed_state import feed_setting, recording_bucket, retention_s
from sos.catalog.schema.feed.change_tables import FEEDS
from sos.catalog.schema.feed.changes import (
    LEASE_S,
    TRIM_ROWS_MAX,
    EndFeedLease,
    EventPosition,
    FeedRange,
    TrimFeed,
)
from sos.catalog.schema.model import BucketRecord
from sos.catalog.schema.results import Done, Result
from sos.catalog.store.changes import events_after, feeds_from
from sos.catalog.store.views import View

FEEDS_EXAMINED_MAX: Final = 50  # For each step, which runs on Raft's event loop.
# A trim waits until the oldest event is overdue by a tenth of the retention, or by this long.
# A slow stream of writes then costs few log entries.
_SLACK_MS_MAX: Final = 60_000

_Command = TrimFeed | EndFeedLease


class FeedExpiry:
    """Visits the feeds in turn, and proposes a command for each one that has something expired.

    Each step visits the next few feeds, and those that the last step changed. Steps follow each
    other without a pause while there is a backlog, so trimming keeps up with writes. A new leader
    starts every lease again, so a lease can end late, but never early.
    """

    def __init__(
        self,
        *,
        clock: Clock,
        open_view: Callable[[], View],
        propose: Callable[[_Command], Awaitable[Result]],
        majority_time_ms: Callable[[], int | None],
    ) -> None:
        self._clock = clock
        self._open_view = open_view
        self._propose = propose
        self._majority_time_ms = majority_time_ms
        self._next_id = 0
        self._leases: dict[int, tuple[int, float]] = {}  # The lease, and when it was first seen.
        self._task: asyncio.Task[None] | None = None

    def reset(self) -> None:
        """Stop, and forget all times, because this node has gained or lost leadership."""
        if self._task is not None:
            self._task.cancel()
        self._task = None
        self._leases = {}

    def update(self) -> None:
        """Start a run if there is any feed, unless the last run is still going on."""
        if self._task is not None and not self._task.done():
            return
        with self._open_view() as view:
            if next(feeds_from(view, 0), None) is None:
                return
        self._task = asyncio.get_running_loop().create_task(self.run())
        # A bug or corruption reaches the event loop's handler, which stops the process.
        self._task.add_done_callback(lambda task: task.cancelled() or task.result())

    async def run(self) -> None:
        """Take steps until one changes nothing. After a failure, the next run tries again."""
        backlog: list[int] = []
        try:
            while True:
                bucket_ids = dict.fromkeys(backlog + self._next_feeds())
                backlog = [each for each in bucket_ids if await self._visit(each)]
                if not backlog:
                    return
        except (Unavailable, OutcomeUnknown) as error:
            log.info("feed.expiry.later", why=str(error))

    def _next_feeds(self) -> list[int]:
        with self._open_view() as view:
            feeds = dict(islice(feeds_from(view, self._next_id), FEEDS_EXAMINED_MAX))
        self._next_id = max(feeds) + 1 if len(feeds) == FEEDS_EXAMINED_MAX else 0
        return list(feeds)

    async def _visit(self, bucket_id: int) -> bool:
        """Commit the command that is due for a feed, and return whether it changed anything."""
        with self._open_view() as view:
            feed = view.get(FEEDS, bucket_id)
            command = None if feed is None else self._due(view, bucket_id, feed)
        return command is not None and await self._propose(command) == Done()

    def _due(self, view: View, bucket_id: int, feed: FeedRange) -> _Command | None:
        bucket = recording_bucket(view, bucket_id, feed)
        if bucket is None:
            self._leases.pop(bucket_id, None)
            return TrimFeed(bucket_id=bucket_id, through=feed.floor)
        setting = feed_setting(view, bucket)
        if self._has_expired(bucket_id, setting.lease):
            return EndFeedLease(bucket=bucket.name, lease=setting.lease)
        oldest = view.event_positions(bucket_id, 1)
        if oldest and oldest[0] <= feed.floor:
            return TrimFeed(bucket_id=bucket_id, through=feed.floor)
        through = self._last_expired(view, bucket, feed, retention_s(bucket, setting) * 1000)
        return None if through is None else TrimFeed(bucket_id=bucket_id, through=through)

    def _has_expired(self, bucket_id: int, lease: int) -> bool:
        now_s = self._clock.monotonic()
        seen, since_s = self._leases.pop(bucket_id, (0, now_s))
        if not lease:
            return False
        if lease != seen:
            since_s = now_s
        self._leases[bucket_id] = lease, since_s
        return now_s - since_s >= LEASE_S

    def _last_expired(
        self, view: View, bucket: BucketRecord, feed: FeedRange, keep_ms: int
    ) -> EventPosition | None:
        """Return the end of the next batch of expired events. It never splits a transaction."""
        majority_ms = self._majority_time_ms()
        if majority_ms is None:
            return None
        # One fast clock must not expire events early.
        expired_ms = min(self._clock.wall_ms(), majority_ms) - keep_ms
        overdue_ms = expired_ms - min(keep_ms // 10, _SLACK_MS_MAX)
        last: EventPosition | None = None
        for count, (position, event) in enumerate(events_after(view, bucket, feed.floor)):
            is_inside = last is not None and event.in_transaction and position.number == last.number
            due_ms = overdue_ms if last is None else expired_ms
            if not is_inside and (count >= TRIM_ROWS_MAX or event.time_ms > due_ms):
                break
            last = position
        return last
