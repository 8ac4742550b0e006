"""The gauges of buckets, feeds, backups and master keys, which every node reads from its catalog.

The number of series and the work for each scrape are bounded.
"""

from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final

from sos.base.reporting.metrics import Metrics
from sos.catalog.rules.feed.feed_state import feed_setting, recording_bucket, retention_s
from sos.catalog.rules.task_state import running_tasks
from sos.catalog.schema.backups import BackupState, CompletedBackup
from sos.catalog.schema.results import BucketUsage
from sos.catalog.store.listing.changes import event_times_ms, feeds_from
from sos.catalog.store.reading.views import View
from sos.cluster.health.local_master_keys import LocalMasterKeys

BUCKETS_EXPORTED_MAX: Final = 100
BUCKETS_EXAMINED_MAX: Final = 500  # For each scrape, which runs on Raft's event loop.
_NEARLY_FULL: Final = 0.8  # This is below the threshold of the alert SosBucketQuotaNearlyFull.
_NO_BACKUP: Final = CompletedBackup(finished_ms=0, index=0, size_bytes=0)


class BucketMetrics:
    """Exports the buckets whose quota is nearly full, and then the largest ones.

    Each scrape reads the exported buckets again, and compares them with the next few other buckets.
    """

    def __init__(self, metrics: Metrics, open_view: Callable[[], View]) -> None:
        self._open_view = open_view
        self._exported: dict[str, BucketUsage] = {}
        self._resume_after = ""
        for name, help_text, read in _GAUGES:
            metrics.gauges(name, help_text, ("bucket",), partial(self._samples, read))
        self._task_count = 0
        metrics.gauge(
            "sos_tasks_running",
            "Running rollbacks, forks and switches of mirrors",
            lambda: self._task_count,
        )

    def refresh(self) -> None:
        """Select the buckets and read their counters. Call this before each scrape."""
        with self._open_view() as view:
            examined = view.buckets(after=self._resume_after, limit=BUCKETS_EXAMINED_MAX)
            buckets = [*examined, *filter(None, map(view.bucket, self._exported))]
            usages = {bucket.name: view.usage(bucket) for bucket in buckets}
            self._task_count = len(running_tasks(view))
        self._resume_after = "" if len(examined) < BUCKETS_EXAMINED_MAX else examined[-1].name
        self._exported = dict(sorted(usages.items(), key=_rank)[:BUCKETS_EXPORTED_MAX])

    def _samples(self, read: _Reader) -> list[tuple[tuple[str, ...], float]]:
        values = ((name, read(usage)) for name, usage in self._exported.items())
        return [((name,), value) for name, value in values if value is not None]


def _rank(item: tuple[str, BucketUsage]) -> tuple[float, int, str]:
    name, usage = item
    ratio = _quota_used_ratio(usage) or 0.0
    return (
        -ratio if ratio >= _NEARLY_FULL else 0.0,
        -usage.charged_bytes - usage.retained_bytes,
        name,
    )


def _quota_used_ratio(usage: BucketUsage) -> float | None:
    amounts = (
        (usage.charged_bytes, usage.quota.size_bytes),
        (usage.charged_objects, usage.quota.object_count),
    )
    ratios = [used / limit if limit else 1.0 for used, limit in amounts if limit is not None]
    return max(ratios, default=None)


_Reader = Callable[[BucketUsage], float | None]
# The name, help text and value of each gauge. A value of None exports no sample.
_GAUGES: Final[tuple[tuple[str, str, _Reader], ...]] = (
    ("sos_bucket_objects", "Current objects in the bucket", lambda u: u.object_count),
    ("sos_bucket_bytes", "Bytes of all versions in the bucket", lambda u: u.size_bytes),
    ("sos_bucket_versions", "Noncurrent versions and delete markers", lambda u: u.version_count),
    ("sos_bucket_uploads", "Unfinished multipart uploads", lambda u: u.upload_count),
    (
        "sos_bucket_upload_bytes",
        "Bytes in the parts of unfinished uploads",
        lambda u: None if u.is_counting else u.part_bytes,
    ),
    ("sos_bucket_snapshots", "Snapshots of the bucket", lambda u: u.snapshot_count),
    ("sos_bucket_retained_bytes", "Bytes in the bucket's history", lambda u: u.retained_bytes),
    ("sos_bucket_quota_bytes", "The bucket's byte limit", lambda u: u.quota.size_bytes),
    ("sos_bucket_quota_objects", "The bucket's object limit", lambda u: u.quota.object_count),
    (
        "sos_bucket_quota_used_ratio",
        "Used share of the byte limit or the object limit, whichever is higher",
        _quota_used_ratio,
    ),
)


class FeedMetrics:
    """Exports the feeds of the oldest ``BUCKETS_EXPORTED_MAX`` buckets that record events."""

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


def observe_backups(metrics: Metrics, open_view: Callable[[], View]) -> None:

    def state() -> BackupState:
        with open_view() as view:
            return view.backups()

    metrics.gauge(
        "sos_backup_last_success_timestamp_seconds",
        "Unix time at which the last successful backup ended, or 0 if there was none",
        lambda: (state().last or _NO_BACKUP).finished_ms / 1000,
    )
    metrics.gauge(
        "sos_backup_last_success_bytes",
        "Size of the data in the last successful backup",
        lambda: (state().last or _NO_BACKUP).size_bytes,
    )
    metrics.gauge(
        "sos_backups_running", "Backups that hold garbage collection", lambda: len(state().holds)
    )


def observe_master_keys(metrics: Metrics, keys: LocalMasterKeys) -> None:
    metrics.gauge(
        "sos_master_keys_in_use",
        "Master keys that the catalog needs: 0 without a key, and more than 1 during a rotation",
        lambda: len(keys.needed()),
    )
    metrics.gauge(
        "sos_master_key_rewrapped_keys",
        "Data keys and secrets that were rewrapped since the current master key was adopted",
        lambda: 0 if (state := keys.state()) is None else state.rows_rewrapped,
    )
