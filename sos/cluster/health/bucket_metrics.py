"""Per-bucket gauges, with a bounded number of series and bounded work for each scrape."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final

from sos.base.metrics import Metrics
from sos.catalog.schema import keys, records
from sos.catalog.schema.results import BucketUsage
from sos.catalog.store.views import View

BUCKETS_EXPORTED_MAX: Final = 100
BUCKETS_EXAMINED_MAX: Final = 500  # For each scrape, which runs on Raft's event loop.
_NEARLY_FULL: Final = 0.8  # This is below the threshold of the alert SosBucketQuotaNearlyFull.


class BucketMetrics:
    """Exports the buckets whose quota is nearly full, and then the largest ones.

    Each scrape reads the exported buckets again, and lets the next few others compete with them.
    """

    def __init__(self, metrics: Metrics, open_view: Callable[[], View]) -> None:
        self._open_view = open_view
        self._exported: dict[str, BucketUsage] = {}
        self._resume_key = keys.BUCKET
        for name, help_text, read in _GAUGES:
            metrics.gauges(name, help_text, ("bucket",), partial(self._samples, read))

    def refresh(self) -> None:
        """Select the buckets and read their counters. Call this before each scrape."""
        with self._open_view() as view:
            rows = list(islice(view.scan_rows(keys.BUCKET, self._resume_key), BUCKETS_EXAMINED_MAX))
            buckets = [records.decode_bucket(*row) for row in rows]
            buckets += filter(None, map(view.bucket, self._exported))
            usages = {bucket.name: view.usage(bucket) for bucket in buckets}
        is_at_end = len(rows) < BUCKETS_EXAMINED_MAX
        self._resume_key = keys.BUCKET if is_at_end else rows[-1][0] + b"\x00"
        self._exported = dict(sorted(usages.items(), key=_rank)[:BUCKETS_EXPORTED_MAX])

    def _samples(self, read: _Reader) -> list[tuple[tuple[str, ...], float]]:
        values = ((name, read(usage)) for name, usage in self._exported.items())
        return [((name,), value) for name, value in values if value is not None]


def _rank(item: tuple[str, BucketUsage]) -> tuple[float, int, str]:
    name, usage = item
    ratio = _quota_used_ratio(usage) or 0.0
    return -ratio if ratio >= _NEARLY_FULL else 0.0, -usage.charged_bytes, name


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
    ("sos_bucket_quota_bytes", "The bucket's byte limit", lambda u: u.quota.size_bytes),
    ("sos_bucket_quota_objects", "The bucket's object limit", lambda u: u.quota.object_count),
    (
        "sos_bucket_quota_used_ratio",
        "Used share of the byte limit or the object limit, whichever is higher",
        _quota_used_ratio,
    ),
)
