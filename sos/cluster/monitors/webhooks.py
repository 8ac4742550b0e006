"""The state of webhook delivery. Each node derives it from its catalog, so all nodes agree."""

from collections import defaultdict
from collections.abc import Callable
from itertools import chain
from typing import Final

from msgspec import Struct

from sos.base.reporting.metrics import Metrics
from sos.base.timing.clock import Clock
from sos.catalog.rules.feed.deliveries import ended_totals
from sos.catalog.rules.feed.feed_state import has_notifications
from sos.catalog.schema.feed.webhooks import BucketDeliveries, Delivery, WebhookRecord
from sos.catalog.schema.tables import WEBHOOK_NAMES, WEBHOOKS
from sos.catalog.store.listing.changes import (
    events_after,
    events_of_period,
    list_deliveries,
    oldest_position,
)
from sos.catalog.store.reading.views import View
from sos.net.queue_urls import broker_of
from sos.status.status_types import WebhookStatus

DELIVERIES_EXAMINED_MAX: Final = 200  # The limit for each refresh, which runs on Raft's event loop.
_PAGE_ROWS: Final = 10


class _Sample(Struct, frozen=True):
    delivery: Delivery
    lag_s: int = 0
    has_ended: bool = False


class WebhookMonitor:
    """Sums up each webhook's deliveries over all buckets.

    A refresh reads a bounded number of buckets, in rotation. The others keep their last sample.
    """

    def __init__(self, open_view: Callable[[], View], clock: Clock) -> None:
        self._open_view = open_view
        self._clock = clock
        self._samples: dict[str, list[_Sample]] = {}  # By bucket.
        self._after = ""
        self._statuses: list[WebhookStatus] = []

    def observe(self, metrics: Metrics) -> None:
        """Register the gauges. They show the result of the last ``refresh``."""
        metrics.gauges(
            "sos_webhook_lag_seconds",
            "Age of the oldest event that waits for delivery to the webhook",
            ("webhook",),
            lambda: [((status.name,), status.lag_s) for status in self._statuses],
        )
        metrics.gauges(
            "sos_webhook_failing",
            "1 while delivery to the webhook fails; `sos webhook list` shows the error",
            ("webhook",),
            lambda: [((status.name,), status.last_error is not None) for status in self._statuses],
        )
        metrics.gauges(
            "sos_webhook_last_gap_timestamp_seconds",
            "Unix time at which the webhook last missed events, or 0",
            ("webhook",),
            lambda: [
                ((status.name,), (status.last_gap_ms or 0) / 1000) for status in self._statuses
            ],
        )
        metrics.gauges(
            "sos_webhook_skipped_events",
            "Events that the webhook rejected and SOS skipped",
            ("webhook",),
            lambda: [((status.name,), status.skipped) for status in self._statuses],
        )

    def refresh(self) -> list[WebhookStatus]:
        """Return the webhooks that are registered, in use or have lost events, sorted by name."""
        now_ms = self._clock.wall_ms()
        with self._open_view() as view:
            self._sample_next_buckets(view, now_ms)
            row = view.get(WEBHOOK_NAMES, None)
            names = () if row is None else row.names
            registered = {name: view.get(WEBHOOKS, name) for name in names}
            ended = ended_totals(view)
        by_webhook: dict[str, list[_Sample]] = defaultdict(list)
        for total in ended:
            by_webhook[total.webhook].append(_Sample(total, has_ended=True))
        for samples in self._samples.values():
            for sample in samples:
                by_webhook[sample.delivery.webhook].append(sample)
        self._statuses = [
            _summary(name, by_webhook[name], now_ms, registered.get(name))
            for name in sorted({*registered, *by_webhook})
        ]
        return self._statuses

    def _sample_next_buckets(self, view: View, now_ms: int) -> None:
        start = self._after
        fresh = {}
        examined = 0
        while examined < DELIVERIES_EXAMINED_MAX:
            rows = list_deliveries(view, after=self._after, limit=_PAGE_ROWS)
            if not rows:
                self._after = ""
                break
            for row in rows:
                if examined < DELIVERIES_EXAMINED_MAX:
                    fresh[row.bucket] = _sample(view, row, now_ms)
                    examined += len(row.deliveries)
                    self._after = row.bucket
        end = self._after
        has_read_last = end == ""
        # Replace the whole range that was read, so that buckets without a row disappear.
        self._samples = fresh | {
            bucket: samples
            for bucket, samples in self._samples.items()
            if bucket <= start or (not has_read_last and bucket > end)
        }


def _sample(view: View, row: BucketDeliveries, now_ms: int) -> list[_Sample]:
    bucket = view.bucket(row.bucket)
    samples = []
    for delivery in row.deliveries:
        position = delivery.position
        events = [events_of_period(view, period, position) for period in row.former]
        if bucket is not None and has_notifications(bucket):
            events.append(events_after(view, bucket, max(position, oldest_position(view, bucket))))
        waiting = next(chain(*events), None)
        lag_ms = 0 if waiting is None else max(0, now_ms - waiting.event.time_ms)
        samples.append(_Sample(delivery, lag_ms // 1000))
    return samples


def _summary(
    name: str, samples: list[_Sample], now_ms: int, record: WebhookRecord | None
) -> WebhookStatus:
    deliveries = [sample.delivery for sample in samples]
    failing = [delivery for delivery in deliveries if delivery.error is not None]
    longest = min(failing, key=lambda delivery: delivery.failing_since_ms or 0, default=None)
    last_gap_ms = max((delivery.last_gap_ms or 0 for delivery in deliveries), default=0)
    return WebhookStatus(
        name=name,
        is_registered=record is not None,
        broker=None if record is None else broker_of(record.origin),
        buckets=sum(not sample.has_ended for sample in samples),
        lag_s=max((sample.lag_s for sample in samples), default=0),
        last_error=None if longest is None else longest.error,
        failing_since_ms=None if longest is None else longest.failing_since_ms,
        gaps=sum(delivery.gaps for delivery in deliveries),
        last_gap_ms=last_gap_ms or None,
        last_gap_age_s=max(0, now_ms - last_gap_ms) // 1000 if last_gap_ms else None,
        skipped=sum(delivery.skipped for delivery in deliveries),
        last_skip_ms=max((delivery.last_skip_ms or 0 for delivery in deliveries), default=0)
        or None,
    )
