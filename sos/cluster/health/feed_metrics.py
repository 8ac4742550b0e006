"""The gauges of change feeds. Every node exports them, because their values are in the catalog."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import islice

from sos.base.metrics import Metrics
from sos.catalog.rules.feed_state import feed_setting, recording_bucket, retention_s
from sos.catalog.store.changes import event_times_ms, feeds_from
from sos.catalog.store.views import View
from sos.cluster.health.bucket_metrics import BUCKETS_EXPORTED_MAX


class FeedMetrics:
    """Exports the first ``BUCKETS_EXPORTED_MAX`` buckets that record, by time of creation."""

    def __init__(self, metrics: Metrics, open_view: Callable[[], View]) -> None:
        self._open_view = open_view
        # One value for each gauge. A feed without events has only the first.
        self._values: dict[str, list[float]] = {}
        metrics.gauges(
            "sos_feed_keep_seconds",
            "How long the bucket keeps the events of its changes",
            ("bucket",),
            partial(self._samples, 0),
        )
        metrics.gauges(
            "sos_feed_oldest_event_timestamp_seconds",
            "Unix time of the bucket's oldest kept event",
            ("bucket",),
            partial(self._samples, 1),
        )
        metrics.gauges(
            "sos_feed_newest_event_timestamp_seconds",
            "Unix time of the bucket's newest kept event",
            ("bucket",),
            partial(self._samples, 2),
        )

    def refresh(self) -> None:
        """Read the feeds. Call this before each scrape."""
        self._values = {}
        with self._open_view() as view:
            for bucket_id, feed in islice(feeds_from(view, 0), BUCKETS_EXPORTED_MAX):
                if (bucket := recording_bucket(view, bucket_id, feed)) is not None:
                    keep_s = retention_s(bucket, feed_setting(view, bucket))
                    times_s = [time_ms / 1000 for time_ms in event_times_ms(view, bucket) or ()]
                    self._values[bucket.name] = [keep_s, *times_s]

    def _samples(self, column: int) -> list[tuple[tuple[str, ...], float]]:
        return [((name,), row[column]) for name, row in self._values.items() if column < len(row)]
