"""The rules that enable, lease and trim a bucket's change feed. Pure.

Apply has no clock, so the leader decides when a lease or an event has expired.

Events expire by a time that a majority's clocks have reached. A new leader times each lease again,
and a renewal that commits first wins. Neither a page nor the floor ends inside a transaction.
"""

from copy import replace

from sos.catalog.rules.feed.feed_state import (
    feed_setting,
    former_periods,
    garbage_end,
    recording_bucket,
    setting_writes,
)
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import CatalogView, Decision, DeleteRow, PutRow, Write
from sos.catalog.schema.commands import Position
from sos.catalog.schema.feed.change_tables import EVENTS, FEEDS
from sos.catalog.schema.feed.changes import (
    TRIM_ROWS_MAX,
    EndFeedLease,
    FeedSetting,
    RenewFeedLease,
    SetFeed,
    TrimFeed,
)
from sos.catalog.schema.model import BucketRecord, BucketSetting
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.tables import DELIVERIES


@rule_for(SetFeed)
def decide_set_feed(view: CatalogView, command: SetFeed, position: Position) -> Decision:
    """Enable or disable the feed. The result says whether it was enabled before."""
    bucket = view.bucket(command.bucket)
    if bucket is None:
        return Decision(Rejection.NO_SUCH_BUCKET)
    old = feed_setting(view, bucket)
    new = old._replace(keep_s=command.keep_s)
    writes = [] if new == old else _store(bucket, new, position)
    return Decision(Done(existed=old.keep_s > 0), writes)


@rule_for(RenewFeedLease)
def decide_renew_feed_lease(
    view: CatalogView, command: RenewFeedLease, position: Position
) -> Decision:
    """Begin or renew the lease. The result says whether a lease was running."""
    bucket = view.bucket(command.bucket)
    if bucket is None:
        return Decision(Rejection.NO_SUCH_BUCKET)
    old = feed_setting(view, bucket)
    writes = _store(bucket, old._replace(lease=position.number), position)
    return Decision(Done(existed=old.lease > 0), writes)


@rule_for(EndFeedLease)
def decide_end_feed_lease(view: CatalogView, command: EndFeedLease, position: Position) -> Decision:
    """End the lease, unless a renewal has committed first."""
    bucket = view.bucket(command.bucket)
    if bucket is None:
        return Decision(Rejection.NO_SUCH_BUCKET)
    old = feed_setting(view, bucket)
    if not old.lease or old.lease != command.lease:
        return Decision(Done(existed=False))
    return Decision(Done(), _store(bucket, old._replace(lease=0), position))


@rule_for(TrimFeed)
def decide_trim_feed(view: CatalogView, command: TrimFeed, position: Position) -> Decision:
    """Raise the floors of the feed and its former periods, and delete the oldest unneeded rows.

    The feed's state is deleted with the last event of a bucket that no longer records.
    """
    bucket_id = command.bucket_id
    feed = view.get(FEEDS, bucket_id)
    if feed is None or command.through.number >= position.number:
        return Decision(Done(existed=False))
    floor = max(feed.floor, command.through)
    periods = former_periods(view, bucket_id, feed)
    raised = {
        period: replace(period, floor=min(command.through, period.end))
        for period in periods
        if period.floor < command.through
    }
    end = max(garbage_end(feed, periods), command.through)
    oldest = view.event_positions(bucket_id, TRIM_ROWS_MAX + 1)
    expired = [event_position for event_position in oldest[:TRIM_ROWS_MAX] if event_position <= end]
    writes: list[Write] = [
        DeleteRow(EVENTS, (bucket_id, event_position)) for event_position in expired
    ]
    if len(expired) == len(oldest) and recording_bucket(view, bucket_id, feed) is None:
        writes.append(DeleteRow(FEEDS, bucket_id))
    elif floor != feed.floor:
        writes.append(PutRow(FEEDS, bucket_id, replace(feed, floor=floor)))
    if raised and (row := view.get(DELIVERIES, feed.bucket)) is not None:
        former = tuple(raised.get(period, period) for period in row.former)
        writes.append(PutRow(DELIVERIES, row.bucket, replace(row, former=former)))
    return Decision(Done(existed=bool(writes)), writes)


def _store(bucket: BucketRecord, setting: FeedSetting, position: Position) -> list[Write]:
    return setting_writes(bucket, BucketSetting.CHANGES, setting.pack(), position)
