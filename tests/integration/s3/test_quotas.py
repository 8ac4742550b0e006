"""Bucket quotas on three real nodes."""

import io
import itertools
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
import urllib3
from botocore.exceptions import ClientError

from sos.admin.client import request_json
from sos.net.address import Address
from tests.support.cluster.admin_requests import set_quota
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import blobs_on_disk, metric, referenced_blobs
from tests.support.faults.dropping_proxy import DroppingProxy
from tests.support.s3.boto3_calls import connect, error_of, retried
from tests.support.s3.raw_client import Credentials, RawClient

SIZE = 40_000  # A body of this size is stored as a blob.
BODY = bytes(SIZE)
_NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("quotas")) as cluster:
        cluster.start()
        cluster.wait(lambda: cluster.leader().status()["level"] >= 8, "a new cluster has level 8")
        yield cluster


@pytest.fixture(scope="module")
def clients(cluster):
    with ExitStack() as stack:
        yield [
            stack.enter_context(connect(node.endpoint, signature_version="s3v4"))
            for node in cluster.nodes
        ]


@pytest.fixture
def bucket(clients):
    name = f"quota-{next(_NUMBERS)}"
    clients[0].create_bucket(Bucket=name)
    return name


def test_concurrent_writers_on_all_nodes_cannot_exceed_the_quota(cluster, clients, bucket):
    """P23, P14: exactly the writes that fit are stored, and the other blobs are deleted."""
    set_quota(cluster.nodes[0], bucket, bytes=7 * SIZE)
    upload = clients[0].create_multipart_upload(Bucket=bucket, Key="parts")["UploadId"]

    def write(number):
        s3, common = clients[number % 3], {"Bucket": bucket, "Body": BODY}
        try:
            if number % 2:
                s3.upload_part(**common, Key="parts", UploadId=upload, PartNumber=number)
            else:
                s3.put_object(**common, Key=str(number))
        except ClientError as error:
            return error.response["Error"]["Code"]
        return "stored"

    with ThreadPoolExecutor(24) as pool:
        outcomes = sorted(pool.map(write, range(24)))

    assert outcomes == ["QuotaExceeded"] * 17 + ["stored"] * 7, "P23"
    series = f'sos_bucket_quota_used_ratio{{bucket="{bucket}"'
    cluster.wait(
        lambda: all(metric(node, series) == 1 for node in cluster.nodes), "the bucket is full"
    )
    cluster.wait(
        lambda: all(
            blobs_on_disk(node) <= {record.blob for record in referenced_blobs(node)}
            for node in cluster.nodes
        ),
        "the rejected blobs are deleted",
    )


def test_refusal_comes_before_the_body(cluster, clients, bucket):
    node = cluster.nodes[1]
    clients[0].put_object(Bucket=bucket, Key="key", Body=BODY)
    upload = clients[0].create_multipart_upload(Bucket=bucket, Key="key")["UploadId"]
    set_quota(node, bucket, bytes=SIZE)

    def first_response(key, *query):
        root = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
        with RawClient(host=node.host, port=node.s3_port, credentials=root) as client:
            headers = {"Expect": "100-continue"}
            head, _ = client.build(
                "PUT", f"/{bucket}/{key}", query=query, headers=headers, body=BODY
            )
            client.send(head)
            return client.receive("PUT")

    for refused in (
        first_response("other"),
        first_response("key", ("partNumber", "1"), ("uploadId", upload)),
    ):
        assert (refused.status, refused.code) == (403, "QuotaExceeded")
    assert first_response("key").status == 100, "an overwrite fits"


def test_space_freed_on_one_node_is_usable_on_another_at_once(cluster, clients, bucket):
    set_quota(cluster.nodes[0], bucket, bytes=SIZE)

    for number in range(9):
        clients[number % 3].put_object(Bucket=bucket, Key=str(number), Body=BODY)
        clients[(number + 2) % 3].delete_object(Bucket=bucket, Key=str(number))


def test_copies_forms_and_completions_are_refused(cluster, clients, bucket):
    s3 = clients[2]
    target = {"Bucket": bucket, "Key": "target"}
    s3.put_object(Bucket=bucket, Key="source", Body=BODY)
    upload = target | {"UploadId": s3.create_multipart_upload(**target)["UploadId"]}
    etag = s3.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]
    set_quota(cluster.nodes[0], bucket, bytes=SIZE + 4, objects=1)
    source = {"CopySource": f"{bucket}/source"}
    parts = {"MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": etag}]}}

    errors = [
        error_of(s3.copy_object, **target, **source),
        error_of(s3.copy_object, **target, **source, ChecksumAlgorithm="SHA256"),
        error_of(s3.upload_part_copy, **upload, **source, PartNumber=2),
        error_of(s3.complete_multipart_upload, **upload, **parts),
        error_of(s3.put_object, **target, Body=io.BytesIO(b"small"), IfNoneMatch="*"),
    ]
    form = s3.generate_presigned_post(**target)
    with urllib3.PoolManager() as http:
        posted = http.request("POST", form["url"], fields={**form["fields"], "file": ("f", BODY)})

    assert {(error["Code"], error["BucketName"]) for error in errors} == {("QuotaExceeded", bucket)}
    assert (posted.status, b"<Code>QuotaExceeded<" in posted.data) == (403, True)
    s3.delete_object(Bucket=bucket, Key="source")
    s3.complete_multipart_upload(**upload, **parts)


def test_retry_of_the_conditional_write_that_filled_the_bucket_succeeds(cluster, bucket):
    set_quota(cluster.nodes[0], bucket, bytes=SIZE)
    with DroppingProxy([cluster.nodes[0].s3_port]) as proxy, connect(proxy.endpoint) as s3:
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        proxy.drop_next_response()

        retried(s3.put_object(Bucket=bucket, Key="lock", Body=BODY, IfNoneMatch="*"))


def test_concurrent_changes_of_different_limits_are_both_kept(cluster, bucket):
    first, second, third = cluster.nodes
    address = Address(host="127.0.0.1", port=third.admin_port)
    with ThreadPoolExecutor(2) as pool:
        for limit in range(1, 21):
            changes = [
                pool.submit(set_quota, first, bucket, bytes=limit),
                pool.submit(set_quota, second, bucket, objects=limit),
            ]
            for change in changes:
                change.result()
            row = request_json(
                address,
                "GET",
                "/buckets/info",
                body={"name": bucket},
                root_secret_key=ROOT_SECRET_KEY,
            )
            assert row["quota"] == {"bytes": limit, "objects": limit}


def test_quota_holds_after_the_leader_is_killed(cluster, clients, bucket):
    """P23: the new leader and the restarted node count the writes of both terms."""
    leader = cluster.leader()
    set_quota(leader, bucket, bytes=2 * SIZE)
    survivor = clients[cluster.nodes.index(leader) - 1]
    survivor.put_object(Bucket=bucket, Key="before", Body=BODY)

    leader.kill()
    survivor.put_object(Bucket=bucket, Key="after", Body=BODY)
    cluster.start_node(leader)
    cluster.wait_ready()

    for s3 in clients:
        assert error_of(s3.put_object, Bucket=bucket, Key="x", Body=BODY)["Code"] == "QuotaExceeded"
