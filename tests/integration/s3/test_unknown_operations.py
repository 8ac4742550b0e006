"""A request for an operation that SOS lacks never runs as another operation."""

import itertools
import urllib.request

import pytest

from sos.s3.settings import S3Settings
from tests.support.s3.endpoint import serve
from tests.support.s3.raw_requests import pairs, presigned

_NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    settings = S3Settings(minio_compat=True, opens_new_buckets=True)
    with serve(tmp_path_factory.mktemp("node"), settings=settings) as node, node.client() as client:
        yield client


@pytest.fixture
def bucket(client):
    path = f"/bucket-{next(_NUMBERS)}"
    assert client.request("PUT", path).status == 200
    public = {"x-amz-acl": "public-read"}
    assert client.request("PUT", f"{path}/k", body=b"old", headers=public).status == 200
    return path


@pytest.mark.parametrize(
    ("method", "key", "query"),
    [
        *((method, "/k", "futureThing") for method in ("PUT", "DELETE", "GET")),
        *((method, "", "future-thing") for method in ("PUT", "DELETE", "GET")),
        ("PUT", "/k", "thingV2&x-id=PutThingV2"),
        ("PUT", "/k", "Tagging"),
        ("PUT", "/k", "uploadid=1"),
        ("GET", "/k", "futureThing&uploadId=1"),
        ("GET", "/k", "part&uploadId=1&partNumber=1"),
        ("DELETE", "/k", "futureThing&tagging"),
        ("DELETE", "/k", "futureId=7"),
        ("DELETE", "/k", "versionid=null"),
        ("DELETE", "/k", "partNumber=1"),
        ("DELETE", "", "versionId=null"),
        ("GET", "", "list-type=3"),
        ("PUT", "", "events=s3:ObjectCreated:*&prefix=&suffix=.jpg"),
        ("GET", "", "replication-metrics=2"),
        ("PUT", "", "replication-reset&arn=a"),
        ("GET", "/k", "lambdaArn=a"),
    ],
)
def test_unknown_selector_is_refused(client, bucket, method, key, query):
    answer = client.request(method, bucket + key, query=pairs(query))
    assert (answer.status, answer.code) == (501, "NotImplemented")
    assert f"{method} ?{query.partition('&')[0].partition('=')[0]}".encode() in answer.body
    assert client.request("GET", f"{bucket}/k").body == b"old"


def test_unknown_selector_of_the_service_or_of_a_head_is_refused(client, bucket):
    assert client.request("GET", "/", query=pairs("events=s3:BucketCreated:*")).status == 501
    assert client.request("HEAD", f"{bucket}/k", query=pairs("futureThing")).status == 501


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
def test_unknown_selector_in_a_presigned_write_is_refused(client, bucket, method):
    assert presigned(client, method, f"{bucket}/k", "futureThing").status == 501
    assert client.request("GET", f"{bucket}/k").body == b"old"


@pytest.mark.parametrize(
    "query",
    ["x-id=GetObject", "x-flag", "v=3", "_=17", "1700000000", "deadbeef", "v12", "utm_source="],
)
def test_cache_busters_and_tracking_parameters_are_ignored(client, bucket, query):
    path = f"{bucket}/k"
    assert client.request("GET", path, query=pairs(query)).body == b"old"
    assert client.request("PUT", path, query=pairs(query), body=b"new").status == 200
    assert presigned(client, "PUT", path, query, b"newer").status == 200
    assert presigned(client, "GET", path, query).body == b"newer"
    assert presigned(client, "DELETE", path, query).status == 204


def test_links_may_carry_any_word(client, bucket):
    assert presigned(client, "GET", f"{bucket}/k", "download").body == b"old"
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{client.authority}{bucket}/k?nocache&events=1") as answer:
        assert answer.read() == b"old"


@pytest.mark.parametrize(
    ("method", "header"),
    [
        ("DELETE", "x-minio-force-delete"),
        ("GET", "x-minio-extract"),
        ("PUT", "x-minio-source-replication-request"),
        ("PUT", "x-amz-meta-snowball-auto-extract"),
        ("PUT", "x-amz-rename-source"),
        ("DELETE", "x-amz-if-match-future"),
    ],
)
def test_header_that_changes_the_operation_is_refused(client, bucket, method, header):
    answer = client.request(method, f"{bucket}/k", headers={header: "true"})
    assert answer.status == 501
    assert header.encode() in answer.body
    assert client.request("GET", f"{bucket}/k").body == b"old"


def test_forced_bucket_delete_removes_only_an_empty_bucket(client, bucket):
    force = {"x-minio-force-delete": "true"}
    assert client.request("DELETE", bucket, headers=force).code == "BucketNotEmpty"
    assert client.request("DELETE", f"{bucket}/k", query=pairs("x-id=DeleteObject")).status == 204
    assert client.request("DELETE", bucket, headers=force).status == 204
