"""Versions that share the parts of one upload survive a backup, a restore and `sos verify`."""

from sos.client import Client, Copy, Move
from tests.support.cluster import backups
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import blobs_on_disk, content
from tests.support.cluster.operator import s3_client

BODY = content("part", 50_000)


def read(s3, bucket, key):
    return s3.get_object(Bucket=bucket, Key=key)["Body"].read()


def test_restored_catalog_keeps_the_count_of_shared_parts(tmp_path, mode_flags):
    """P13: after a restore, deleting one copy leaves the bytes of the other."""
    at, backup = {"Bucket": "data", "Key": "staged"}, tmp_path / "backup"
    with Cluster(tmp_path, count=1, flags=mode_flags) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        s3 = s3_client(node)
        s3.create_bucket(Bucket="data")
        at["UploadId"] = s3.create_multipart_upload(**at)["UploadId"]
        part = {"PartNumber": 1, "ETag": s3.upload_part(**at, PartNumber=1, Body=BODY)["ETag"]}
        s3.complete_multipart_upload(**at, MultipartUpload={"Parts": [part]})
        Client(s3).transaction("data", [Copy("a", source="staged"), Move("b", source="staged")])
        backups.succeed("backup", "create", backup, *backups.admin(node))

        backups.succeed(
            "restore", backup, "--bucket", "data", "--into", "again", *backups.admin(node)
        )

        assert [read(s3, "again", key) for key in "ab"] == [BODY, BODY]
        assert cluster.stop_node(node) == 0
        backups.succeed("verify", node.data)

    with backups.restored(backup, tmp_path / "new") as restored:
        s3 = s3_client(restored)
        assert len(blobs_on_disk(restored)) == 1
        s3.delete_object(Bucket="data", Key="a")
        assert read(s3, "data", "b") == BODY, "P13"
