"""Trims the change feeds and ends the leases of listeners. Runs on the leader."""

from collections.abc import Iterator
from itertools import chain, islice
from typing import Final

from sos.base.timing.clock import Clock
from sos.catalog.rules.feed.feed_state import (
    feed_setting,
    former_periods,
    garbage_end,
    recording_bucket,
    retention_s,
)
from sos.catalog.rules.trusted_time import age_start_ms
from sos.catalog.schema.commands import Command
from sos.catalog.schema.feed.change_tables import FEEDS
from sos.catalog.schema.feed.changes import (
    LEASE_S,
    TRIM_ROWS_MAX,
    EndFeedLease,
    EventPosition,
    FeedEntry,
    FeedRange,
    FeedSetting,
    TrimFeed,
)
from sos.catalog.schema.results import Done, Result
from sos.catalog.schema.trusted_time import TOLERANCE_MS
from sos.catalog.store.listing.changes import events_after, events_of_period, feeds_from
from sos.catalog.store.reading.views import View
from sos.cluster.schedulers.steps import StepWork
from sos.cluster.time.trusted_clock import ClusterTime
from sos.status.status_types import Pending

_FEEDS_LISTED_MAX: Final = 1000
FEEDS_EXAMINED_MAX: Final = 50  # The limit for each update, which runs on Raft's event loop.
# A trim waits until the oldest event is overdue by a tenth of the retention, or by this long.
# A slow stream of writes then costs few log entries.
_SLACK_MS_MAX: Final = 60_000

_Command = TrimFeed | EndFeedLease


class FeedExpiry:
    """Visits the feeds in turn, and proposes a command for each one that has something expired.

    A feed's steps follow each other without a pause, so trimming keeps up with writes. A new leader
    starts every lease again, so a lease can end late, but never early.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._next_id = 0
        # For each bucket id, the lease and the time when this leader first saw it.
        self._leases: dict[int, tuple[int, float]] = {}
        self.work = StepWork(
            due=self._due,
            following=self._following,
            pending=self._pending,
            reset=self._leases.clear,
            failure_event="feed.expiry.later",
        )

    def _due(self, view: View, time: ClusterTime | None) -> list[_Command]:
        feeds = dict(islice(feeds_from(view, self._next_id), FEEDS_EXAMINED_MAX))
        self._next_id = max(feeds) + 1 if len(feeds) == FEEDS_EXAMINED_MAX else 0
        steps = (self._step(view, time, bucket_id, feed) for bucket_id, feed in feeds.items())
        return [step for step in steps if step is not None]

    def _following(
        self, view: View, time: ClusterTime | None, step: Command, result: Result
    ) -> _Command | None:
        assert isinstance(step, _Command)
        owner = step if isinstance(step, TrimFeed) else view.bucket(step.bucket)
        if owner is None or result != Done() or (feed := view.get(FEEDS, owner.bucket_id)) is None:
            return None
        return self._step(view, time, owner.bucket_id, feed)

    def _pending(self, view: View) -> Iterator[Pending]:
        feeds = islice(feeds_from(view, 0), _FEEDS_LISTED_MAX)
        if any(_has_discarded_events(view, bucket_id, feed) for bucket_id, feed in feeds):
            yield Pending("discarded-events", "cleanup")

    def _step(
        self, view: View, time: ClusterTime | None, bucket_id: int, feed: FeedRange
    ) -> _Command | None:
        bucket = recording_bucket(view, bucket_id, feed)
        setting = FeedSetting() if bucket is None else feed_setting(view, bucket)
        if self._has_expired(bucket_id, setting.lease):
            return EndFeedLease(bucket=feed.bucket, lease=setting.lease)
        periods = former_periods(view, bucket_id, feed)
        if (bucket is None and not periods) or _has_discarded_events(view, bucket_id, feed):
            return TrimFeed(bucket_id=bucket_id, through=garbage_end(feed, periods))
        events = [events_of_period(view, period, period.floor) for period in periods]
        keeps_s = [period.keep_s for period in periods]
        if bucket is not None:
            events.append(events_after(view, bucket, feed.floor))
            keeps_s.append(retention_s(bucket, setting))
        keep_ms = (setting.keep_s or max(keeps_s)) * 1000
        through = self._last_expired(view, chain(*events), keep_ms, time)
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
        self, view: View, events: Iterator[FeedEntry], keep_ms: int, time: ClusterTime | None
    ) -> EventPosition | None:
        """Return the end of the next batch of expired events. It never splits a transaction."""
        if time is None:
            return None
        # One fast clock must not expire events early.
        expired_ms = min(self._clock.wall_ms(), time.earlier_ms) - keep_ms
        overdue_ms = expired_ms - min(keep_ms // 10, _SLACK_MS_MAX)
        last: EventPosition | None = None
        for count, (position, event) in enumerate(events):
            continues_transaction = (
                last is not None and event.in_transaction and position.number == last.number
            )
            due_ms = overdue_ms if last is None else expired_ms
            if not continues_transaction and (
                count >= TRIM_ROWS_MAX or _age_start_ms(view, event.time_ms, time) > due_ms
            ):
                break
            last = max(last or position, position)  # A period and the feed can share events.
        return last


def _age_start_ms(view: View, date_ms: int, time: ClusterTime) -> int:
    """Return the time from which the age of an event dated ``date_ms`` counts.

    An event that a fast clock dated in the future counts from the end of the period of wrong dates.
    It would otherwise keep all later events from expiring.
    """
    if time.record is not None and date_ms > time.later_ms + TOLERANCE_MS:
        for period in reversed(time.record.wrong_dates):
            if date_ms <= period.end_ms + period.late_ms + TOLERANCE_MS:
                return age_start_ms(view, period.end_ms)
    return age_start_ms(view, date_ms)


def _has_discarded_events(view: View, bucket_id: int, feed: FeedRange) -> bool:
    end = garbage_end(feed, former_periods(view, bucket_id, feed))
    return any(oldest <= end for oldest in view.event_positions(bucket_id, 1))
