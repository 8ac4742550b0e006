"""``sos.testing.Cluster``, used as the manual describes it."""

import http.client
import json
import os
import socket
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from urllib.parse import urlsplit

import pytest
from botocore.config import Config
from botocore.exceptions import (
    ClientError,
    ConnectionClosedError,
    EndpointConnectionError,
    ReadTimeoutError,
)

from sos.testing import Cluster, ClusterError

ONCE = Config(retries={"total_max_attempts": 1})
IMPATIENT = ONCE.merge(Config(read_timeout=1))
BLOB = os.urandom(3 << 20)


@pytest.fixture(scope="module")
def shared():
    # The creating thread exits at once, which must not take the nodes with it.
    cluster = Cluster(nodes=3, settings={"region": "eu-west-1", "s3_sigv2": False})
    with ThreadPoolExecutor(1) as pool:
        pool.submit(cluster.__enter__).result()
    try:
        location = {"LocationConstraint": "eu-west-1"}
        cluster.client().create_bucket(Bucket="data", CreateBucketConfiguration=location)
        yield cluster
    finally:
        cluster.__exit__(None, None, None)


@pytest.fixture
def cluster(shared):
    yield shared
    shared.heal()
    for node in range(3):
        shared.start(node)


def read(s3, key):
    return s3.get_object(Bucket="data", Key=key)["Body"].read()


def test_every_node_serves_s3_and_its_admin_port(cluster):
    cluster.client(0).put_object(Bucket="data", Key="large", Body=BLOB)
    for node, address in enumerate(cluster.admin_addresses):
        assert read(cluster.client(node), "large") == BLOB
        with closing(http.client.HTTPConnection(address, timeout=30)) as admin:
            admin.request("GET", "/status")
            assert json.load(admin.getresponse())["node"].startswith(f"n{node}@")


def test_killed_leader_is_replaced_and_returns_with_its_port(cluster):
    old = cluster.leader()
    cluster.kill(old)
    cluster.kill(old)
    with pytest.raises(EndpointConnectionError):
        cluster.client(old, config=ONCE).list_buckets()
    with socket.socket() as other, pytest.raises(OSError, match="in use"):
        other.bind(("127.0.0.1", urlsplit(cluster.endpoints[old]).port))
    with pytest.raises(ClusterError, match="it is down"):
        cluster.pause(old)
    new = cluster.leader()
    assert new != old
    cluster.client(new).put_object(Bucket="data", Key="meanwhile", Body=b"1")
    cluster.start(old)
    assert read(cluster.client(old), "meanwhile") == b"1"


def test_nodes_start_one_by_one_after_all_were_killed(cluster):
    cluster.client().put_object(Bucket="data", Key="kept", Body=b"1")
    for node in range(3):
        cluster.kill(node)
    cluster.start(0)
    with pytest.raises(ClusterError, match="no leader can be elected"):
        cluster.leader()
    cluster.start(1)
    assert read(cluster.client(1), "kept") == b"1"


def test_paused_node_responds_only_after_resume(cluster):
    node = cluster.leader()
    cluster.pause(node)
    with pytest.raises(ReadTimeoutError):
        cluster.client(node, config=IMPATIENT).list_buckets()
    with pytest.raises(ClusterError, match="it is paused"):
        cluster.start(node)
    assert cluster.leader() != node
    cluster.resume(node)
    assert cluster.client(node).list_buckets()["Buckets"]


def test_partition_blocks_raft_and_blob_traffic(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with Cluster(nodes=3) as cluster:
        cluster.client().create_bucket(Bucket="data")
        old = cluster.leader()
        cluster.partition([old])
        new = cluster.leader()
        assert new != old
        cluster.client(new).put_object(Bucket="data", Key="split", Body=BLOB)
        with pytest.raises((ReadTimeoutError, ClientError)):
            read(cluster.client(old, config=IMPATIENT), "split")

        def blobs(node):
            return [path for path in tmp_path.glob(f"*/n{node}/blobs/**/*") if path.is_file()]

        assert sum(path.stat().st_size for path in blobs(new)) >= len(BLOB)
        assert sum(path.stat().st_size for path in blobs(old)) < len(BLOB)
        cluster.heal()
        assert read(cluster.client(old), "split") == BLOB
        cluster.pause(old)
    assert not list(tmp_path.iterdir())
    with pytest.raises(ClusterError, match="not running"):
        cluster.client()


@pytest.mark.parametrize("body", [b"", b"small", BLOB], ids=len)
def test_dropped_response_hides_a_committed_write(cluster, body):
    s3 = cluster.client(1, config=ONCE)
    cluster.drop_next_response(1)
    cluster.leader()  # Neither this nor another node's response uses up the drop.
    cluster.client(0).list_buckets()
    with pytest.raises(ConnectionClosedError):
        s3.put_object(Bucket="data", Key="unheard", Body=body)
    assert read(s3, "unheard") == body


def test_download_in_progress_is_not_dropped(cluster):
    s3, body = cluster.client(2, config=ONCE), b"HTTP/1.1 200 OK\n" * (1 << 20)
    s3.put_object(Bucket="data", Key="download", Body=body)
    download = s3.get_object(Bucket="data", Key="download")["Body"]
    cluster.drop_next_response(2)
    assert download.read() == body
    with pytest.raises(ConnectionClosedError):
        s3.list_buckets()


def test_error_sent_before_the_body_reaches_the_client(cluster):
    with pytest.raises(ClientError, match="NoSuchBucket"):
        cluster.client(config=ONCE).put_object(Bucket="missing", Key="key", Body=BLOB)


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda cluster: cluster.kill(3), "numbered 0 to 2"),
        (lambda cluster: cluster.client(-1), "numbered 0 to 2"),
        (lambda cluster: cluster.client(config={}), "must be a botocore"),
        (lambda cluster: cluster.partition([0], [0, 1]), "only once"),
        (lambda cluster: cluster.partition([0, 1, 2]), "two sides"),
        (lambda cluster: cluster.partition(0, 1), "list of nodes"),
        (lambda _: Cluster(nodes=0), "from 1 to"),
        (lambda _: Cluster(settings={"s3": "127.0.0.1:1"}), "chosen by Cluster"),
        (lambda _: Cluster(settings={"region": None}), "must be text"),
    ],
)
def test_bad_argument_is_explained(shared, call, message):
    with pytest.raises((ValueError, TypeError), match=message):
        call(shared)


def test_failed_start_shows_the_log_and_leaves_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with (
        pytest.raises(ClusterError, match=r"(?s)n0 ended with 2.*SOS_S3_COMPAT 'other'"),
        Cluster(nodes=1, settings={"s3-compat": "other"}),
    ):
        pass
    assert not list(tmp_path.iterdir())
