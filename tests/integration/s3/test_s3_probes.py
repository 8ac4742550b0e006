"""Unsigned health probes on the S3 port, and the responses of a node that is starting."""

import time
from contextlib import closing
from http.client import HTTPConnection

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from sos.s3.settings import S3Settings
from tests.support.cluster.nodes import Cluster
from tests.support.s3.endpoint import ACCESS_KEY, SECRET_KEY, serve

LIVE = ["/_sos/healthz", "/minio/health/live"]
READY = ["/_sos/readyz", "/minio/health/ready", "/minio/health/cluster"]


@pytest.fixture
def endpoint(tmp_path):
    with serve(tmp_path, settings=S3Settings(domains=("s3.test",))) as endpoint:
        yield endpoint


def probe(endpoint, path, method="GET", host="s3.test"):
    with endpoint.client() as client:
        client.send(f"{method} {path} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
        return client.receive(method)


def statuses(endpoint, paths):
    return {probe(endpoint, path, method).status for path in paths for method in ("GET", "HEAD")}


def test_serving_node_is_alive_and_ready(endpoint):
    assert statuses(endpoint, LIVE + READY) == {200}
    assert probe(endpoint, "/_sos/readyz?nocache=1").body == b"ready\n"


def test_starting_node_is_alive_and_not_ready(tmp_path):
    with serve(tmp_path, is_open=False) as endpoint:
        assert (statuses(endpoint, LIVE), statuses(endpoint, READY)) == ({200}, {503})


def test_readiness_follows_the_quorum(endpoint):
    endpoint.link.fail_barriers = True
    assert (statuses(endpoint, LIVE), statuses(endpoint, READY)) == ({200}, {503})

    endpoint.link.fail_barriers = False
    deadline = time.monotonic() + 5
    while statuses(endpoint, READY) != {200}:
        assert time.monotonic() < deadline


def test_probes_cause_at_most_ten_barriers_a_second(endpoint):
    started = time.monotonic()
    for _ in range(30):
        assert statuses(endpoint, LIVE + READY) == {200}

    assert 1 <= endpoint.link.barrier_count <= 2 + 10 * (time.monotonic() - started)


def test_bucket_named_minio_keeps_its_keys(endpoint):
    with endpoint.client() as client:
        assert client.request("GET", "/minio/health/live").code == "NoSuchBucket"
        assert client.request("PUT", "/minio").status == 200
        assert client.request("PUT", "/minio/health/live", body=b"mine").status == 200
        assert client.request("GET", "/minio/health/live").body == b"mine"

    assert probe(endpoint, "/minio/health/live").code == "AccessDenied"
    assert probe(endpoint, "/_sos/healthz").status == 200


@pytest.mark.parametrize("path", LIVE)
def test_probe_path_of_a_virtual_host_is_an_object_key(endpoint, path):
    assert probe(endpoint, path, host="bucket.s3.test").code == "AccessDenied"


def test_other_requests_are_not_answered_as_probes(endpoint):
    assert probe(endpoint, "/_sos/healthz", "DELETE").code == "AccessDenied"
    assert probe(endpoint, "/minio/health/live?AWSAccessKeyId=a&Signature=b").status in (400, 403)
    assert probe(endpoint, "/minio/health/cluster?maintenance=true").status == 501


def test_real_node_answers_probes_and_logs_the_forwarded_client(tmp_path):
    flags = ["--trusted-proxies", "127.0.0.1", "--log-level", "info"]
    with Cluster(tmp_path, count=1, flags=flags) as cluster:
        cluster.start()
        (node,) = cluster.nodes

        def status(path):
            with closing(HTTPConnection("127.0.0.1", node.s3_port, timeout=20)) as link:
                link.request("GET", path, headers={"X-Forwarded-For": "192.0.2.1"})
                return link.getresponse().status

        assert [status(path) for path in LIVE + READY] == [200] * 5
        assert status("/bucket/key") == 403
        deadline = time.monotonic() + 10
        while '"client": "192.0.2.1"' not in node.log_path.read_text():
            assert time.monotonic() < deadline
            time.sleep(0.05)
        assert node.log_path.read_text().count("s3.request.done") == 1


def test_default_boto3_waits_seconds_for_a_starting_node(tmp_path, monkeypatch):
    waits_s = []
    with serve(tmp_path, is_open=False) as endpoint:
        s3 = boto3.client(
            "s3",
            endpoint_url=f"http://{endpoint.host}:{endpoint.port}",
            aws_access_key_id=ACCESS_KEY,
            aws_secret_access_key=SECRET_KEY,
            region_name="us-east-1",
            config=Config(proxies={}),
        )
        with monkeypatch.context() as patch:
            patch.setattr("botocore.endpoint.time.sleep", waits_s.append)
            with pytest.raises(ClientError, match="starting"):
                s3.list_buckets()

    assert sum(waits_s) >= 6
