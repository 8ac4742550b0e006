"""Usage counters and quotas during and after a rolling upgrade from 0.3.0."""

import pytest

from sos.admin.client import AdminRefused
from tests.support.cluster.admin_requests import set_quota
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import catalog_view, have_equal_digests
from tests.support.cluster.releases import RELEASE_0_3_0, checkout
from tests.support.release.upgrades import upgrade
from tests.support.s3.boto3_calls import connect, error_of

BUCKET = "upgrade"
UPLOADS = 70  # The backfill needs more than one log entry for these.


def usage_on(node):
    with catalog_view(node) as view:
        return view.usage(view.bucket(BUCKET))


def add_upload(s3):
    target = {"Bucket": BUCKET, "Key": "unfinished"}
    upload = target | {"UploadId": s3.create_multipart_upload(**target)["UploadId"]}
    s3.upload_part(**upload, PartNumber=1, Body=bytes(10))
    return upload


@pytest.mark.long
def test_parts_are_counted_after_the_last_member_is_upgraded(tmp_path):
    (tmp_path / "old").mkdir()
    old = checkout(RELEASE_0_3_0, tmp_path / "old")
    with Cluster(tmp_path) as cluster:
        for node in cluster.nodes:
            node.program = old
        cluster.start()
        first, second, last = cluster.nodes
        with connect(first.endpoint) as s3:
            s3.create_bucket(Bucket=BUCKET)
            s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
            for _ in range(3):
                s3.put_object(Bucket=BUCKET, Key="key", Body=bytes(100))
            uploads = [add_upload(s3) for _ in range(UPLOADS)]
            for node in (first, second):
                node.environment["SOS_TEST_DOWNGRADE_WINDOW_S"] = "0.1"
                upgrade(cluster, node)
                add_upload(s3)
                s3.abort_multipart_upload(**uploads.pop())

            with pytest.raises(AdminRefused, match="needs every member"):
                set_quota(first, BUCKET, objects=9)
            cluster.wait(lambda: have_equal_digests(cluster), "both releases wrote the same rows")
            usage = usage_on(first)
            assert (usage.object_count, usage.version_count, usage.size_bytes) == (1, 2, 300)
            assert (usage.upload_count, usage.is_counting) == (UPLOADS, True)
            assert first.status()["level"] == 7

            last.environment["SOS_TEST_DOWNGRADE_WINDOW_S"] = "0.1"
            upgrade(cluster, last)
            cluster.wait(
                lambda: not any(usage_on(node).is_counting for node in cluster.nodes),
                "the parts are counted without any request",
            )

            assert {usage_on(node).part_bytes for node in cluster.nodes} == {10 * UPLOADS}
            set_quota(first, BUCKET, bytes=300 + 10 * UPLOADS)
            write = {"Bucket": BUCKET, "Key": "key", "Body": bytes(10)}
            assert error_of(s3.put_object, **write)["Code"] == "QuotaExceeded"
            s3.abort_multipart_upload(**uploads.pop())
            s3.put_object(**write)
            cluster.wait(lambda: have_equal_digests(cluster), "all members wrote the same rows")


def test_node_with_uploads_can_be_downgraded_within_the_window(tmp_path):
    (tmp_path / "old").mkdir()
    old = checkout(RELEASE_0_3_0, tmp_path / "old")
    with Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        node.program = old
        cluster.start()
        with connect(node.endpoint) as s3:
            s3.create_bucket(Bucket=BUCKET)
            add_upload(s3)
            upgrade(cluster, node)
            add_upload(s3)

            assert cluster.stop_node(node) == 0
            node.program, node.environment = old, {}
            cluster.start()

            assert len(s3.list_multipart_uploads(Bucket=BUCKET)["Uploads"]) == 2
