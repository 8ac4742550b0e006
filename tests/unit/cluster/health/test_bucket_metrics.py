"""The per-bucket gauges have a bounded number of series."""

from sos.base.reporting.metrics import Metrics
from sos.catalog.schema.commands import DeleteBucket, SetBucketQuota
from sos.catalog.schema.model import Quota
from sos.catalog.schema.snapshots.bucket_tasks import StartFork
from sos.cli.layout import lay_out
from sos.cli.operations.status import render
from sos.cluster.reporting.catalog_metrics import (
    BUCKETS_EXAMINED_MAX,
    BUCKETS_EXPORTED_MAX,
    BucketMetrics,
)
from sos.cluster.reporting.history import history_status
from sos.status.status_types import ClusterStatus, to_document
from tests.support.samples.catalog import ROOT, create_bucket, put, run
from tests.support.samples.uploads import open_catalog


def test_nearly_full_and_large_buckets_are_exported_among_many(tmp_path):
    names = [f"many-{number:04}" for number in range(BUCKETS_EXAMINED_MAX + 50)]
    large, full = names[-1], names[-2]
    metrics = Metrics()

    def scrape(name):
        buckets.refresh()
        (rows,) = [sample[4] for sample in metrics.samples() if sample[1] == name]
        return {labels[0]: value for labels, value in rows}

    with open_catalog(tmp_path) as catalog:
        buckets = BucketMetrics(metrics, catalog.store.view)
        run(catalog.store, catalog.log, *map(create_bucket, names))
        catalog.do(put("key", catalog.body(7), bucket=large))
        catalog.do(put("key", None, bucket=full))
        catalog.do(SetBucketQuota(bucket=full, quota=Quota(size_bytes=9, object_count=1)))

        assert large not in scrape("sos_bucket_bytes"), "one scrape does bounded work"
        sizes = scrape("sos_bucket_bytes")
        assert (len(sizes), sizes[large]) == (BUCKETS_EXPORTED_MAX, 7)
        assert scrape("sos_bucket_quota_used_ratio") == {full: 1.0}
        catalog.do(DeleteBucket(access_key=ROOT, bucket=names[0]))
        assert names[0] not in scrape("sos_bucket_objects")


def test_an_unfinished_fork_is_reported_as_a_task_and_not_as_a_bucket(tmp_path):
    metrics = Metrics()
    with open_catalog(tmp_path) as catalog:
        catalog.do(create_bucket("source"))
        catalog.do(put("key", None, bucket="source"))
        catalog.do(
            StartFork(access_key=ROOT, bucket="source", target="fork", snapshot=None, now_ms=1)
        )
        BucketMetrics(metrics, catalog.store.view).refresh()
        with catalog.store.view() as view:
            status = ClusterStatus(cluster_id="c", node="n1", history=history_status(view))

    samples = {sample[1]: sample[4] for sample in metrics.samples()}
    assert [value for _, value in samples["sos_tasks_running"]] == [1]
    assert not any("fork" in labels[0] for labels, _ in samples["sos_bucket_bytes"])
    lines = lay_out(render(to_document(status)), 140).splitlines()
    assert "fork of source: applying, 0 of 1 keys" in lines
