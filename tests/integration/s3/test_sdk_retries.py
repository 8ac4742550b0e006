"""boto3 with its default retries, behind a proxy that loses responses and changes the node."""

import json
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.support.cluster.access_keys import run
from tests.support.cluster.nodes import ROOT_SECRET_KEY, Cluster
from tests.support.faults.dropping_proxy import DroppingProxy
from tests.support.s3.boto3_calls import connect, error_of, retried

SMALL, LARGE = b"me", bytes(300_000)


def fix_headers(client, **headers):
    """Replace the SDK's own retry headers in every request of ``client``."""

    def replace(request, **_):
        for name, text in headers.items():
            request.headers[name.replace("_", "-")] = text

    client.meta.events.register("before-send.s3.*", replace)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("retries")) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture(scope="module")
def proxy(cluster):
    with DroppingProxy([node.s3_port for node in cluster.nodes]) as proxy:
        yield proxy


@pytest.fixture(scope="module")
def s3(proxy):
    with connect(proxy.endpoint) as client:
        yield client


@pytest.fixture(scope="module")
def direct(cluster):
    """Another program: it bypasses the proxy and never retries."""
    with connect(cluster.nodes[0].endpoint, retries={"total_max_attempts": 1}) as client:
        yield client


@pytest.fixture
def at(direct):
    """A key in a new versioned bucket, where a write that is applied twice leaves two versions."""
    bucket = f"retries-{uuid.uuid4().hex[:8]}"
    direct.create_bucket(Bucket=bucket)
    direct.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    return {"Bucket": bucket, "Key": "lock"}


def version_ids(client, at):
    page = client.list_object_versions(Bucket=at["Bucket"], Prefix=at["Key"])
    return {one["VersionId"] for one in page.get("Versions", []) + page.get("DeleteMarkers", [])}


@pytest.mark.parametrize("body", [SMALL, LARGE], ids=["inline", "blob"])
def test_put_if_none_match_and_if_match(s3, proxy, direct, at, body):
    proxy.drop_next_response()
    first = retried(s3.put_object(**at, Body=body, IfNoneMatch="*"))
    proxy.drop_next_response()
    second = retried(s3.put_object(**at, Body=body + b"2", IfMatch=first["ETag"]))

    assert version_ids(direct, at) == {first["VersionId"], second["VersionId"]}
    assert direct.get_object(**at)["Body"].read() == body + b"2"
    assert error_of(s3.put_object, **at, Body=body, IfNoneMatch="*")["Code"] == "PreconditionFailed"


def test_retry_does_not_take_a_lock_again_that_was_released_meanwhile(s3, proxy, direct, at):
    proxy.drop_next_response(meanwhile=lambda: direct.delete_object(**at))
    retried(s3.put_object(**at, Body=SMALL, IfNoneMatch="*"))

    assert error_of(direct.head_object, **at)["Code"] == "404"


def test_retry_of_a_rejected_write_is_rejected_too(s3, proxy, direct, at):
    direct.put_object(**at, Body=b"other")
    proxy.drop_next_response(meanwhile=lambda: direct.delete_object(**at))

    assert (
        error_of(s3.put_object, **at, Body=SMALL, IfNoneMatch="*")["Code"] == "PreconditionFailed"
    )
    assert error_of(direct.head_object, **at)["Code"] == "404"


def test_delete_if_match(s3, proxy, direct, at):
    put = direct.put_object(**at, Body=SMALL)
    proxy.drop_next_response()
    deleted = retried(s3.delete_object(**at, IfMatch=put["ETag"]))

    assert version_ids(direct, at) == {put["VersionId"], deleted["VersionId"]}


def test_delete_objects_with_etags(s3, proxy, direct, at):
    etag = direct.put_object(**at, Body=SMALL)["ETag"]
    proxy.drop_next_response()
    answer = s3.delete_objects(
        Bucket=at["Bucket"], Delete={"Objects": [{"Key": at["Key"], "ETag": etag}]}
    )

    assert "Errors" not in retried(answer)
    assert len(version_ids(direct, at)) == 2


@pytest.mark.parametrize("more", [{}, {"ChecksumAlgorithm": "SHA256"}], ids=["shared", "reread"])
def test_copy_whose_source_is_deleted_before_the_retry(s3, proxy, direct, at, more):
    source = {**at, "Key": "staged"}
    direct.put_object(**source, Body=LARGE)
    proxy.drop_next_response(meanwhile=lambda: direct.delete_object(**source))
    copied = retried(s3.copy_object(**at, CopySource=source, IfNoneMatch="*", **more))

    assert version_ids(direct, at) == {copied["VersionId"]}
    missing = error_of(s3.copy_object, **at, CopySource=source, IfNoneMatch="*", **more)
    assert missing["Code"] == "NoSuchKey"


def test_complete_multipart_upload(s3, proxy, direct, at):
    upload = {**at, "UploadId": direct.create_multipart_upload(**at)["UploadId"]}
    part = {"PartNumber": 1, "ETag": direct.upload_part(**upload, PartNumber=1, Body=LARGE)["ETag"]}
    proxy.drop_next_response()
    done = s3.complete_multipart_upload(
        **upload, MultipartUpload={"Parts": [part]}, IfNoneMatch="*"
    )

    assert version_ids(direct, at) == {retried(done)["VersionId"]}


@pytest.mark.parametrize("body", [SMALL, LARGE], ids=["inline", "blob"])
def test_only_an_identical_request_is_a_repeat(cluster, at, body):
    with connect(cluster.nodes[1].endpoint) as client:
        fix_headers(client, amz_sdk_invocation_id=at["Bucket"])
        request = {**at, "Body": body, "IfNoneMatch": "*"}
        first = client.put_object(**request)

        assert client.put_object(**request)["VersionId"] == first["VersionId"]
        for change in ({"Body": body + b"!"}, {"Metadata": {"by": "me"}}):
            assert error_of(client.put_object, **request | change)["Code"] == "PreconditionFailed"
        assert client.put_object(**request | {"Key": "other"})["VersionId"] != first["VersionId"]
        swapped = client.put_object(**at, Body=body, IfMatch=first["ETag"])
        assert swapped["VersionId"] != first["VersionId"]


def test_retries_of_a_caller_who_may_not_learn_that_a_key_is_missing(cluster, proxy, direct, at):
    def admin(words):
        done = run(cluster.nodes[0], f"{words} --json", SOS_ROOT_SECRET_KEY=ROOT_SECRET_KEY)
        return json.loads(done.stdout)

    grant = {
        "Effect": "Allow",
        "Principal": {"AWS": admin("account create guest")["number"]},
        "Action": ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"],
        "Resource": f"arn:aws:s3:::{at['Bucket']}/*",
    }
    direct.put_bucket_policy(Bucket=at["Bucket"], Policy=json.dumps({"Statement": [grant]}))
    key, source = admin("key create --account guest"), {**at, "Key": "staged"}
    direct.put_object(**source, Body=SMALL)
    with connect(proxy.endpoint, key["access_key"], key["secret_key"]) as guest:
        proxy.drop_next_response(meanwhile=lambda: direct.delete_object(**source))
        copied = retried(guest.copy_object(**at, CopySource=source, IfNoneMatch="*"))
        etag = copied["CopyObjectResult"]["ETag"]
        proxy.drop_next_response()
        retried(guest.delete_object(**at, IfMatch=etag))
        guest.put_object(**at, Body=SMALL)
        proxy.drop_next_response(meanwhile=lambda: direct.delete_object(**at))
        retried(guest.put_object(**at, Body=LARGE, IfMatch=etag))

        assert error_of(guest.delete_object, **at, IfMatch=etag)["Code"] == "AccessDenied"


def test_thirty_concurrent_acl_changes_succeed(cluster, direct, at):
    bucket = {"Bucket": at["Bucket"]}
    direct.delete_public_access_block(**bucket)
    direct.put_bucket_ownership_controls(
        **bucket, OwnershipControls={"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    )
    direct.put_object(**at, Body=SMALL)
    acls = ("public-read", "authenticated-read", "public-read-write")
    config = {"retries": {"total_max_attempts": 1}, "max_pool_connections": 30}
    with ExitStack() as stack, ThreadPoolExecutor(30) as pool:
        clients = [stack.enter_context(connect(node.endpoint, **config)) for node in cluster.nodes]
        for method, where in (("put_bucket_acl", bucket), ("put_object_acl", at)):
            calls = [
                pool.submit(getattr(clients[n % 3], method), **where, ACL=acls[n // 3 % 3])
                for n in range(30)
            ]
            assert [call.exception() for call in calls] == [None] * 30


def test_503_on_a_retry_does_not_claim_that_nothing_was_changed(cluster, at):
    node, *others = cluster.nodes
    with ExitStack() as stack:
        client = stack.enter_context(connect(node.endpoint, retries={"total_max_attempts": 1}))
        fix_headers(client, amz_sdk_request="attempt=2; max=5")
        for other in others:
            stack.enter_context(cluster.paused(other))
        cluster.wait(lambda: node.status()["leader"] is None, "the node has no leader")
        error = error_of(client.put_object, **at, Body=SMALL, IfNoneMatch="*")

    assert error["Code"] == "SlowDown"
    assert "No majority" in error["Message"]
    assert "an earlier attempt of the request may have been applied" in error["Message"]
    assert "Nothing was changed" not in error["Message"]
