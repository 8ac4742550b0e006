"""The rules for the positions of webhooks in the events of a bucket's name. Pure.

A change of the rules and the deletion of the bucket each end a *period*. While events of a period
wait, the name's row keeps that period's rules, and the feed keeps its events. Command numbers
ascend across buckets, so one position per webhook covers the former periods and the current one.
"""

from collections.abc import Collection
from copy import replace
from typing import Final

from sos.catalog.rules.feed.feed_state import feed_setting, notification_document, retention_s
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import CatalogView, Decision, DeleteRow, PutRow, Write
from sos.catalog.schema.commands import Position
from sos.catalog.schema.feed.change_tables import EVENTS, FEEDS, events_prefix
from sos.catalog.schema.feed.changes import EventPosition
from sos.catalog.schema.feed.notifications import webhooks_in
from sos.catalog.schema.feed.webhooks import (
    ENDED,
    WEBHOOKS_MAX,
    BucketDeliveries,
    Delivery,
    Period,
    RecordDelivery,
)
from sos.catalog.schema.model import BucketRecord
from sos.catalog.schema.results import Done
from sos.catalog.schema.tables import DELIVERIES

# Every step of a delivery reads its row, so a row holds at most 256 periods or 1 MiB of rules.
_PERIODS_BYTES_MAX: Final = 1 << 20
_PERIOD_BYTES: Final = 4096


def delivery_writes(
    view: CatalogView,
    bucket: BucketRecord,
    configuration: bytes | None,
    position: Position,
    *,
    keeps_events: bool,
) -> list[Write]:
    """Return the writes that follow from a new notification configuration, or from its removal.

    A webhook that stays keeps its position. A new one receives the events after this command.
    """
    old = view.get(DELIVERIES, bucket.name)
    row = old or BucketDeliveries(bucket=bucket.name, deliveries=())
    names = webhooks_in(configuration or b"")
    start = EventPosition(position.number, 0)
    added = (Delivery(webhook=name, position=start) for name in names if not row.find(name))
    deliveries = sorted((*row.deliveries, *added), key=lambda delivery: delivery.webhook)
    if old is None and not deliveries:
        return []
    if not (keeps_events or row.former):
        named = tuple(delivery for delivery in deliveries if delivery.webhook in names)
        return [_store(replace(row, deliveries=named))]
    period = _current_period(view, bucket, start)
    former = row.former
    if period.rules != (configuration or b""):
        deliveries = [
            delivery
            if _is_behind(view, delivery, row, period)
            else replace(delivery, position=start)
            for delivery in deliveries
        ]
        former = _within_limit((*former, period))
    return _settle(view, replace(row, deliveries=tuple(deliveries), former=former), names)


def _current_period(view: CatalogView, bucket: BucketRecord, end: EventPosition) -> Period:
    """Return the period of the bucket's present rules, which ends at ``end``."""
    rules = notification_document(view, bucket)
    feed = view.get(FEEDS, bucket.bucket_id)
    if not rules or feed is None:
        return Period(end=end)
    return Period(
        end=end,
        rules=rules,
        bucket_id=bucket.bucket_id,
        owner=bucket.owner,
        floor=feed.floor,
        keep_s=retention_s(bucket, feed_setting(view, bucket)),
    )


def _is_behind(
    view: CatalogView, delivery: Delivery, row: BucketDeliveries, current: Period
) -> bool:
    """Return whether a former period, a gap or an event follows the delivery's position."""
    if delivery.position < max([current.floor, *(period.end for period in row.former)]):
        return True
    start = EVENTS.row_key((current.bucket_id, delivery.position)) + b"\0"
    return next(view.scan_rows(events_prefix(current.bucket_id), start), None) is not None


def _within_limit(periods: tuple[Period, ...]) -> tuple[Period, ...]:
    """Drop the oldest periods that exceed the limit. Their deliveries then find a gap."""
    size_bytes = sum(len(period.rules) + _PERIOD_BYTES for period in periods)
    while size_bytes > _PERIODS_BYTES_MAX and len(periods) > 1:
        oldest, following, *rest = periods
        size_bytes -= len(oldest.rules) + _PERIOD_BYTES
        periods = (replace(following, floor=max(following.floor, oldest.end)), *rest)
    return periods


def _settle(view: CatalogView, row: BucketDeliveries, names: Collection[str]) -> list[Write]:
    """Store ``row`` without the deliveries and the periods that are finished.

    ``names`` are the webhooks of the current rules.
    """
    open_deliveries: list[Delivery] = []
    ended: list[Delivery] = []
    for delivery in row.deliveries:
        is_open = delivery.webhook in names or any(
            delivery.position < period.floor or delivery.webhook in webhooks_in(period.rules)
            for period in row.former
            if delivery.position < period.end
        )
        (open_deliveries if is_open else ended).append(delivery)
    former = tuple(
        period
        for period in row.former
        if any(delivery.position < period.end for delivery in open_deliveries)
    )
    stored = _store(replace(row, deliveries=tuple(open_deliveries), former=former))
    return [stored, *_count_losses(view, ended)]


def ended_totals(view: CatalogView) -> tuple[Delivery, ...]:
    """Return each webhook's gaps and skips in the deliveries that have ended."""
    row = view.get(DELIVERIES, ENDED)
    return () if row is None else row.deliveries


def _count_losses(view: CatalogView, ended: list[Delivery]) -> list[Write]:
    """Add the gaps and skips of ended deliveries to their webhooks' totals."""
    if not (lossy := [delivery for delivery in ended if delivery.gaps or delivery.skipped]):
        return []
    totals = {total.webhook: total for total in ended_totals(view)}
    for delivery in lossy:
        blank = Delivery(webhook=delivery.webhook, position=delivery.position)
        total = totals.pop(delivery.webhook, blank)
        totals[delivery.webhook] = replace(
            total,
            gaps=total.gaps + delivery.gaps,
            last_gap_ms=max(total.last_gap_ms or 0, delivery.last_gap_ms or 0) or None,
            skipped=total.skipped + delivery.skipped,
            last_skip_ms=max(total.last_skip_ms or 0, delivery.last_skip_ms or 0) or None,
        )
    newest = tuple(totals.values())[-2 * WEBHOOKS_MAX :]  # Removed webhooks have totals too.
    return [_store(BucketDeliveries(bucket=ENDED, deliveries=newest))]


def _store(row: BucketDeliveries) -> Write:
    if not row.deliveries:
        return DeleteRow(DELIVERIES, row.bucket)
    return PutRow(DELIVERIES, row.bucket, row)


@rule_for(RecordDelivery)
def decide_record_delivery(
    view: CatalogView, command: RecordDelivery, position: Position
) -> Decision:
    """Store a webhook's progress, unless the position would move back.

    This ignores a delayed command from a deposed leader.
    """
    row = view.get(DELIVERIES, command.bucket)
    old = None if row is None else row.find(command.webhook)
    reached = command.position
    if row is None or old is None or reached < old.position or reached.number >= position.number:
        return Decision(Done(existed=False))
    since_ms = None if command.error is None else old.failing_since_ms or command.now_ms
    new = replace(old, position=reached, error=command.error, failing_since_ms=since_ms)
    if command.ends_gap and reached > old.position:  # A repeated command counts once.
        new = replace(new, gaps=old.gaps + 1, last_gap_ms=command.now_ms)
    if command.is_skip and reached > old.position:
        new = replace(new, skipped=old.skipped + 1, last_skip_ms=command.now_ms)
    deliveries = tuple(new if delivery is old else delivery for delivery in row.deliveries)
    row = replace(row, deliveries=deliveries)
    if not row.former:
        return Decision(Done(), [_store(row)])
    names = webhooks_in(notification_document(view, view.bucket(row.bucket)))
    return Decision(Done(), _settle(view, row, names))
