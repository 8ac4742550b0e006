"""Transactions and RenameObject on three real nodes."""

import datetime
import hashlib
import itertools
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.support.cluster.admin_requests import set_quota
from tests.support.cluster.encryption import BUCKET_DEFAULT, SSE_C
from tests.support.cluster.nodes import MASTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import blobs_on_disk, content
from tests.support.faults.dropping_proxy import DroppingProxy
from tests.support.s3.boto3_calls import connect, error_of, retried
from tests.support.s3.raw_client import Credentials, RawClient
from tests.support.s3.transactions import (
    absent,
    copy,
    delete,
    element,
    matches,
    move,
    put,
    results,
    transact,
)

ROOT = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
PAST = datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)
FUTURE = datetime.datetime(2099, 1, 1, tzinfo=datetime.UTC)
ETAG = '"9dd4e461268c8034f5c8564e155c67a6"'  # of b"x"
_NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(
        tmp_path_factory.mktemp("transactions"),
        environment={"SOS_MASTER_KEY": MASTER_KEY},
        flags=["--s3-superset", "true"],  # SSE-C without TLS
    ) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture(scope="module")
def s3(cluster):
    with connect(cluster.nodes[0].endpoint) as client:
        yield client


@pytest.fixture
def raw(cluster):
    """One client for each node."""
    with ExitStack() as stack:
        yield [stack.enter_context(RawClient(n.host, n.s3_port, ROOT)) for n in cluster.nodes]


@pytest.fixture
def bucket(s3):
    name = f"atomic-{next(_NUMBERS)}"
    s3.create_bucket(Bucket=name)
    return name


def contents(s3, bucket):
    keys = [each["Key"] for each in s3.list_objects_v2(Bucket=bucket).get("Contents", ())]
    return {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}


def enable_versioning(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})


def test_all_operations_take_effect(cluster, s3, raw, bucket):
    large = content("staged", 40_000)
    s3.put_object(Bucket=bucket, Key="staged", Body=large)
    results(transact(raw[1], bucket, put("head"), put("old"), put("kept", b"kept")))

    response = transact(
        raw[2],
        bucket,
        put("head", b"2", content_type="text/plain", metadata={"By": "me"}),
        move("data", "staged"),
        copy("latest", "kept"),
        copy("previous", "head"),
        delete("old"),
        put("empty", b""),
        conditions=[matches("head", ETAG), absent("lock")],
    )

    assert contents(s3, bucket) == {
        "head": b"2",
        "data": large,
        "latest": b"kept",
        "kept": b"kept",
        "previous": b"x",
        "empty": b"",
    }
    for result in results(response):
        is_delete = result["op"] == "delete"
        etag = None if is_delete else s3.head_object(Bucket=bucket, Key=result["key"])["ETag"]
        assert (result["etag"], result["version_id"]) == (etag, None)
    head = s3.head_object(Bucket=bucket, Key="head", ChecksumMode="ENABLED")
    assert (head["ContentType"], head["Metadata"]) == ("text/plain", {"by": "me"})
    assert s3.get_object(Bucket=bucket, Key="head", ChecksumMode="ENABLED")["Body"].read() == b"2"
    node = cluster.nodes[2]
    cluster.wait(lambda: '"Transaction"' in node.admin("/metrics")[1], "the request is counted")


def test_refused_transaction_changes_nothing(s3, raw, bucket):
    results(transact(raw[0], bucket, put("a")))
    conditions = [absent("a"), matches("a", ETAG), matches("b", ETAG)]
    failed = transact(raw[1], bucket, put("b"), delete("a"), conditions=conditions)
    assert (failed.status, element(failed, "FailedConditions")) == (412, "0,2")
    missing = transact(raw[1], bucket, delete("a"), move("c", "none"))
    assert (missing.code, element(missing, "Operation")) == ("NoSuchKey", "1")
    assert transact(raw[1], "no-such-bucket", put("a")).code == "NoSuchBucket"
    assert contents(s3, bucket) == {"a": b"x"}


def test_one_of_several_racing_transactions_wins(s3, raw, bucket):
    def claim(number):
        mine = str(number).encode()
        operations = (put("lock", mine), put(f"by-{number}", mine))
        return transact(raw[number], bucket, *operations, conditions=[absent("lock")]).status

    with ThreadPoolExecutor(3) as pool:
        statuses = list(pool.map(claim, range(3)))

    assert sorted(statuses) == [200, 412, 412]
    winner = str(statuses.index(200))
    assert contents(s3, bucket) == {"lock": winner.encode(), f"by-{winner}": winner.encode()}


def test_move_in_a_locked_bucket_keeps_the_locked_version(s3, raw):
    bucket = "atomic-locked"
    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
    configuration = {"ObjectLockEnabled": "Enabled", "Rule": rule}
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=configuration)
    first, _ = results(transact(raw[0], bucket, put("a"), put("c")))

    moved, deleted = results(transact(raw[1], bucket, move("b", "a"), delete("c")))

    markers = s3.list_object_versions(Bucket=bucket)["DeleteMarkers"]
    assert deleted["delete_marker"] is True
    assert {(each["Key"], each["VersionId"]) for each in markers} == {
        ("a", moved["source_version_id"]),
        ("c", deleted["version_id"]),
    }
    for key, result in (("a", first), ("b", moved)):
        version = {"Bucket": bucket, "Key": key, "VersionId": result["version_id"]}
        assert s3.get_object(**version)["Body"].read() == b"x"
        assert error_of(s3.delete_object, **version)["Code"] == "AccessDenied"


def test_quota_counts_the_net_change(cluster, s3, raw, bucket):
    set_quota(cluster.nodes[0], bucket, bytes=10)
    results(transact(raw[0], bucket, put("a", bytes(8))))
    assert transact(raw[1], bucket, put("b"), copy("c", "a")).code == "QuotaExceeded"
    results(transact(raw[1], bucket, put("b", bytes(9)), delete("a")))
    s3.rename_object(Bucket=bucket, Key="c", RenameSource="b")
    assert contents(s3, bucket) == {"c": bytes(9)}


def test_encryption(s3, raw, bucket):
    s3.put_object(Bucket=bucket, Key="clear", Body=b"x")
    s3.put_object(Bucket=bucket, Key="customer", Body=b"x", **SSE_C)
    refused = transact(raw[0], bucket, move("a", "customer"))
    assert (refused.status, element(refused, "Operation")) == (400, "0")
    s3.delete_object(Bucket=bucket, Key="customer")
    sse = {"x-amz-server-side-encryption": "AES256"}
    results(transact(raw[1], bucket, put("asked"), headers=sse))
    s3.put_bucket_encryption(Bucket=bucket, **BUCKET_DEFAULT)
    assert transact(raw[1], bucket, move("a", "clear")).status == 400

    # The ciphertext of the largest put is too large for the catalog.
    bodies = {"empty": b"", "small": b"x", "full": content("full", 16 * 1024)}
    results(transact(raw[2], bucket, *itertools.starmap(put, bodies.items()), delete("clear")))
    results(transact(raw[2], bucket, move("moved", "asked"), copy("copied", "full")))

    stored = contents(s3, bucket)
    assert stored == {**bodies, "moved": b"x", "copied": bodies["full"]}
    for key in stored:
        assert s3.head_object(Bucket=bucket, Key=key)["ServerSideEncryption"] == "AES256"


def test_retry_through_any_node_returns_the_first_result(s3, raw, bucket):
    enable_versioning(s3, bucket)
    for key, more in (
        ("a", {"token": "once"}),
        ("b", {"headers": {"amz-sdk-invocation-id": "call"}}),
    ):
        answers = [transact(each, bucket, put(key), **more) for each in raw]
        assert results(answers[0]) == results(answers[1]) == results(answers[2])
    assert len(s3.list_object_versions(Bucket=bucket)["Versions"]) == 2
    reused = transact(raw[0], bucket, put("a", b"other"), token="once")
    assert (reused.status, reused.code) == (400, "IdempotencyParameterMismatch")
    results(transact(raw[0], bucket, put("c"), headers={"amz-sdk-invocation-id": "call"}))


def test_token_of_a_deleted_bucket_is_forgotten(s3, raw, bucket):
    for _ in range(2):
        results(transact(raw[0], bucket, put("a"), token="once"))
        assert contents(s3, bucket) == {"a": b"x"}
        s3.delete_object(Bucket=bucket, Key="a")
        s3.delete_bucket(Bucket=bucket)
        s3.create_bucket(Bucket=bucket)


def test_rename_of_a_multipart_object_writes_no_bytes(cluster, s3, bucket):
    at = {"Bucket": bucket, "Key": "dir/a b+é"}
    body = content("part", 50_000)
    upload = {"UploadId": s3.create_multipart_upload(**at, Tagging="t=1")["UploadId"]}
    part = {
        "PartNumber": 1,
        "ETag": s3.upload_part(**at, **upload, PartNumber=1, Body=body)["ETag"],
    }
    etag = s3.complete_multipart_upload(**at, **upload, MultipartUpload={"Parts": [part]})["ETag"]
    before = set().union(*map(blobs_on_disk, cluster.nodes))

    s3.rename_object(Bucket=bucket, Key="b", RenameSource="dir/a%20b+%C3%A9")
    s3.rename_object(Bucket=bucket, Key="c", RenameSource=f"{bucket}/b")
    s3.rename_object(Bucket=bucket, Key="d", RenameSource=f"/{bucket}/c")

    assert contents(s3, bucket) == {"d": body}
    assert s3.head_object(Bucket=bucket, Key="d")["ETag"] == etag
    assert s3.get_object_tagging(Bucket=bucket, Key="d")["TagSet"] == [{"Key": "t", "Value": "1"}]
    assert set().union(*map(blobs_on_disk, cluster.nodes)) <= before


@pytest.mark.parametrize(
    ("name", "fails", "holds"),
    [
        ("SourceIfMatch", '"other"', ETAG),
        ("SourceIfNoneMatch", "*", '"other"'),
        ("SourceIfModifiedSince", FUTURE, PAST),
        ("SourceIfUnmodifiedSince", PAST, FUTURE),
        ("DestinationIfMatch", '"other"', ETAG),
        ("DestinationIfNoneMatch", "*", '"other"'),
        ("DestinationIfModifiedSince", FUTURE, PAST),
        ("DestinationIfUnmodifiedSince", PAST, FUTURE),
    ],
)
def test_rename_conditions(s3, raw, bucket, name, fails, holds):
    results(transact(raw[0], bucket, put("a"), put("b")))
    call = {"Bucket": bucket, "Key": "b", "RenameSource": "a"}
    assert error_of(s3.rename_object, **call, **{name: fails})["Code"] == "PreconditionFailed"
    s3.rename_object(**call, **{name: holds})
    assert contents(s3, bucket) == {"b": b"x"}
    assert error_of(s3.rename_object, **call, **{name: holds})["Code"] == "NoSuchKey"


def test_rename_onto_a_missing_key(s3, bucket):
    s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    call = {"Bucket": bucket, "Key": "b", "RenameSource": "a"}
    assert error_of(s3.rename_object, **call, DestinationIfMatch=ETAG)["Condition"] == "If-Match"
    error = error_of(s3.rename_object, **call, DestinationIfModifiedSince=PAST)
    assert error["Condition"] == "If-Modified-Since"
    s3.rename_object(**call, DestinationIfNoneMatch="*")


def test_rename_is_applied_once(cluster, s3, bucket):
    s3.put_object(Bucket=bucket, Key="a", Body=b"1")
    call = {"Bucket": bucket, "Key": "b", "RenameSource": "a", "ClientToken": "once"}
    ports = [node.s3_port for node in cluster.nodes]
    with DroppingProxy(ports) as proxy, connect(proxy.endpoint) as lossy:
        proxy.drop_next_response(lambda: s3.put_object(Bucket=bucket, Key="a", Body=b"2"))
        retried(lossy.rename_object(**call))
    assert contents(s3, bucket) == {"a": b"2", "b": b"1"}
    with pytest.raises(s3.exceptions.IdempotencyParameterMismatch):
        s3.rename_object(**call | {"Key": "c"})


@pytest.mark.parametrize("etag", ["* ", "\t*", f" {ETAG}\n", ETAG.replace('"', "&quot;")])
def test_condition_accepts_the_spellings_of_a_header(s3, raw, bucket, etag):
    results(transact(raw[0], bucket, put("a")))
    unless = {"key": "a", "if_none_match": etag}
    assert transact(raw[0], bucket, put("a", b"2"), conditions=[unless]).status == 412
    results(transact(raw[0], bucket, put("a", b"3"), conditions=[matches("a", etag)]))


@pytest.mark.parametrize(
    ("spelling", "key"), [("a+b", "a b"), ("100%.txt", "100%.txt"), ("d%2Fa+%2B", "d/a +")]
)
def test_rename_accepts_the_spellings_of_a_copy_source(s3, bucket, spelling, key):
    for start in ("", f"{bucket}/", f"%2F{bucket}%2F" if "%2F" in spelling else "/"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
        s3.rename_object(Bucket=bucket, Key="new", RenameSource=start + spelling)
        assert contents(s3, bucket) == {"new": b"x"}


def test_repeated_rename_does_not_move_another_reading_of_its_source(s3, raw, bucket):
    results(transact(raw[0], bucket, put("a+b", b"plus"), put("a b", b"space")))
    for _ in range(2):
        s3.rename_object(Bucket=bucket, Key="new", RenameSource="a+b", ClientToken="once")
    for key, source in (("new", "a%2Bb"), ("a b", "a+b")):
        error = error_of(s3.rename_object, Bucket=bucket, Key=key, RenameSource=source)
        assert error["Code"] == "NoSuchKey"
    assert contents(s3, bucket) == {"a b": b"space", "new": b"plus"}


@pytest.mark.parametrize("size", [10, 50_000])
def test_write_unless_etag_is_atomic_across_nodes(s3, raw, bucket, size):
    def race(bodies, etag):
        def write(client, body):
            headers = {"if-none-match": etag}
            return client.request("PUT", f"/{bucket}/k", headers=headers, body=body).status

        with ThreadPoolExecutor(len(raw)) as pool:
            return sorted(pool.map(write, raw, bodies))

    for number in range(5):
        body = content(f"same {number}", size)
        etag = hashlib.md5(body, usedforsecurity=False).hexdigest()
        assert race([body] * 3, etag) == [200, 412, 412]
        bodies = [content(f"{name} {number}", size) for name in "abc"]
        assert race(bodies, '"other"') == [200, 200, 200]
        assert contents(s3, bucket)["k"] in bodies


def test_retried_write_unless_etag_does_not_fail_on_its_own_object(cluster, s3, bucket):
    ports = [node.s3_port for node in cluster.nodes]
    with DroppingProxy(ports) as proxy, connect(proxy.endpoint) as lossy:
        proxy.drop_next_response()
        retried(lossy.put_object(Bucket=bucket, Key="k", Body=b"x", IfNoneMatch=ETAG))
    assert contents(s3, bucket) == {"k": b"x"}
