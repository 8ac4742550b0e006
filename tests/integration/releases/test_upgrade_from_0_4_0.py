"""Transactions, renames and the change feed during and after a rolling upgrade from 0.4.0."""

import asyncio
import json
import random

import pytest

from sos.base.features import LEVEL
from tests.support.cluster.nodes import REPOSITORY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import have_equal_digests, referenced_blobs
from tests.support.cluster.operator import refusal, run_json
from tests.support.cluster.releases import RELEASE_0_4_0, checkout
from tests.support.s3.boto3_calls import connect, error_of
from tests.support.s3.load_client import Connection, Credentials

BUCKET = "upgrade"
VERSIONED = "versioned"
PARTS = (random.Random(1).randbytes(5 * 1024 * 1024), random.Random(2).randbytes(70_000))


def upgrade(cluster, node):
    assert cluster.stop_node(node) == 0
    node.program = REPOSITORY
    cluster.start_node(node)
    cluster.wait_ready()
    cluster.wait_in_sync()


def send(node, method, query, document=None):
    async def request():
        credentials = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
        connection = Connection(node.host, node.s3_port, credentials)
        body = b"" if document is None else json.dumps(document).encode()
        try:
            return await connection.request(method, f"/{BUCKET}", query=query, body=body)
        finally:
            connection.close()

    return asyncio.run(request())


def transact(node, *operations):
    return send(node, "POST", "sos-transaction", {"operations": operations})


def upload(s3, bucket, key, parts):
    target = {"Bucket": bucket, "Key": key}
    target["UploadId"] = s3.create_multipart_upload(**target)["UploadId"]
    rows = [
        {"PartNumber": n, "ETag": s3.upload_part(**target, PartNumber=n, Body=body)["ETag"]}
        for n, body in enumerate(parts, 1)
    ]
    return s3.complete_multipart_upload(**target, MultipartUpload={"Parts": rows})["ETag"]


def use_released_operations(s3):
    """Make each kind of change that has an event at level 9."""
    for bucket in (BUCKET, VERSIONED):
        upload(s3, bucket, "parts", PARTS[1:])
        s3.copy_object(Bucket=bucket, Key="copied", CopySource=f"{bucket}/parts")
        put = s3.put_object(Bucket=bucket, Key="parts", Body=b"replaced")
        tags = {"TagSet": [{"Key": "a", "Value": "b"}]}
        s3.put_object_tagging(Bucket=bucket, Key="copied", Tagging=tags)
        assert s3.get_object(Bucket=bucket, Key="copied")["Body"].read() == PARTS[1]
        s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "copied"}]})
        s3.delete_object(Bucket=bucket, Key="parts", VersionId=put.get("VersionId", "null"))


def assert_new_operations_are_refused(node):
    with connect(node.endpoint) as s3:
        rename = {"Bucket": BUCKET, "Key": "renamed", "RenameSource": f"{BUCKET}/old"}
        assert error_of(s3.rename_object, **rename)["Code"] == "NotImplemented"
    assert transact(node, {"op": "delete", "key": "old"}).status == 501
    assert send(node, "GET", "events=s3%3AObjectCreated%3A%2A").status == 501
    assert "needs every member" in refusal(node, "bucket", "changes", "enable", BUCKET)
    assert b"ChangeFeedNotEnabled" in send(node, "GET", "sos-changes").body


@pytest.mark.long
def test_new_operations_wait_for_the_last_member_and_then_work_on_old_objects(tmp_path):
    (tmp_path / "old").mkdir()
    old = checkout(RELEASE_0_4_0, tmp_path / "old")
    with Cluster(tmp_path) as cluster:
        for node in cluster.nodes:
            node.program = old
        cluster.start()
        first, second, last = cluster.nodes
        with connect(first.endpoint) as s3, connect(last.endpoint) as old_s3:
            s3.create_bucket(Bucket=BUCKET)
            etag = upload(s3, BUCKET, "old", PARTS)
            s3.head_object(Bucket=BUCKET, Key="old")  # A read waits for the local catalog.
            old_blobs = {record.blob for record in referenced_blobs(first)}
            assert len(old_blobs) == len(PARTS)
            s3.create_bucket(Bucket=VERSIONED)
            enabled = {"Status": "Enabled"}
            s3.put_bucket_versioning(Bucket=VERSIONED, VersioningConfiguration=enabled)

            for node in (first, second):
                upgrade(cluster, node)
                use_released_operations(s3)
                use_released_operations(old_s3)
                assert_new_operations_are_refused(node)
                cluster.wait(lambda: have_equal_digests(cluster), "both releases agree")

            upgrade(cluster, last)
            assert first.status()["level"] == 8
            s3.rename_object(Bucket=BUCKET, Key="renamed", RenameSource=f"{BUCKET}/old")
            cluster.wait(lambda: first.status()["level"] == 9, "the rename raises the level")
            run_json(second, "bucket", "changes", "enable", BUCKET)
            assert transact(last, {"op": "copy", "key": "copy", "from": "renamed"}).status == 200
            s3.delete_object(Bucket=BUCKET, Key="renamed")

            assert old_blobs <= {record.blob for record in referenced_blobs(first)}
            copy = old_s3.get_object(Bucket=BUCKET, Key="copy")
            assert (copy["ETag"], copy["Body"].read()) == (etag, b"".join(PARTS))
            assert transact(first, {"op": "delete", "key": "copy"}).status == 200
            assert s3.list_objects_v2(Bucket=BUCKET)["KeyCount"] == 0
            events = json.loads(send(second, "GET", "sos-changes").body)["events"]
            assert [(event["type"], event["key"]) for event in events] == [
                ("created", "copy"), ("deleted", "renamed"), ("deleted", "copy"),
            ]  # fmt: skip
            cluster.wait(
                lambda: old_blobs.isdisjoint(record.blob for record in referenced_blobs(first)),
                "the last delete releases the parts",
            )
            raised = run_json(last, "cluster", "raise-level", "--yes")
            assert raised == {"previous": 9, "level": LEVEL}
            cluster.wait(lambda: have_equal_digests(cluster), "all members agree")
