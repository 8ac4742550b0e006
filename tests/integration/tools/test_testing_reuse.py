"""Test clusters share a keeper process, and nothing else."""

import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Barrier
from urllib.parse import urlsplit

import pytest

from sos.host.process.running import child_pids, is_alive
from sos.testing import Cluster
from tests.support.waiting import wait

FORKS = """
import os, sys
from sos.testing import Cluster

with Cluster(nodes=1) as cluster:
    if os.fork() == 0:
        sys.exit()  # The fork leaves the block, which must not end the parent's cluster.
    os.wait()
    cluster.client().list_buckets()
    print(cluster._keeper._process.pid, flush=True)
if os.fork() == 0:
    with Cluster(nodes=1) as cluster:
        cluster.client().list_buckets()
        keeper = cluster._keeper._process.pid
    print(keeper, flush=True)
sys.stdin.read()
"""


def keeper_of(cluster):
    return cluster._keeper._process.pid


def test_next_cluster_inherits_no_data_setting_or_fault(tmp_path, monkeypatch):
    settings = {"region": "eu-west-1", "failpoints": "put.spool.created=kill"}
    with Cluster(nodes=2, settings=settings) as first:
        keeper, port = keeper_of(first), urlsplit(first.endpoints[0]).port
        location = {"LocationConstraint": "eu-west-1"}
        first.client().create_bucket(Bucket="old", CreateBucketConfiguration=location)
        first.drop_next_response(0)
        first.partition([0])
        first.pause(1)
    assert child_pids(keeper) == []
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", port))

    monkeypatch.chdir(tmp_path)
    Path("key").touch(0o600)
    Path("key").write_text(os.urandom(32).hex())
    with Cluster(nodes=2, settings={"master-key-file": "key"}) as second:
        assert keeper_of(second) == keeper
        s3 = second.client()
        listed = s3.list_buckets()
        s3.create_bucket(Bucket="new")
        put = s3.put_object(Bucket="new", Key="key", Body=bytes(3 << 20))
    assert listed["Buckets"] == []
    assert [one["ResponseMetadata"]["RetryAttempts"] for one in (listed, put)] == [0, 0]


def test_unread_download_leaves_no_descriptor():
    with Cluster(nodes=1) as cluster:
        descriptors = Path(f"/proc/{keeper_of(cluster)}/fd")
    before = set(descriptors.iterdir())
    with Cluster(nodes=1) as cluster:
        s3 = cluster.client()
        s3.create_bucket(Bucket="data")
        s3.put_object(Bucket="data", Key="key", Body=bytes(16 << 20))
        download = s3.get_object(Bucket="data", Key="key")["Body"]
        s3.get_object(Bucket="data", Key="key")["Body"].read()  # Meanwhile the buffers fill.
    with download:
        assert set(descriptors.iterdir()) == before


def test_keeper_is_replaced_if_it_died_or_has_another_environment(tmp_path, monkeypatch):
    with Cluster(nodes=1) as cluster:
        killed = keeper_of(cluster)
    os.kill(killed, signal.SIGKILL)
    wait(lambda: not is_alive(killed))
    with Cluster(nodes=1) as cluster:
        outdated = keeper_of(cluster)
    monkeypatch.setenv("HOME", str(tmp_path))
    with Cluster(nodes=1) as cluster:
        assert f"HOME={tmp_path}\0" in Path(f"/proc/{keeper_of(cluster)}/environ").read_text()
    assert not is_alive(outdated)


def test_concurrent_clusters_are_separate_and_leave_one_keeper():
    both_run = Barrier(2, timeout=90)

    def use(name):
        with Cluster(nodes=1) as cluster:
            cluster.client().create_bucket(Bucket=name)
            both_run.wait()
            assert [one["Name"] for one in cluster.client().list_buckets()["Buckets"]] == [name]
            return keeper_of(cluster)

    with ThreadPoolExecutor(2) as pool:
        keepers = list(pool.map(use, ["one", "two"]))
    assert sorted(map(is_alive, keepers)) == [False, True]


def test_fork_has_its_own_keeper_and_each_ends_with_its_owner():
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", FORKS], **pipes) as process:
        of_parent, of_fork = (int(process.stdout.readline()) for _ in range(2))
        assert is_alive(of_parent)
        process.kill()
        wait(lambda: not is_alive(of_parent))
        assert is_alive(of_fork)
    wait(lambda: not is_alive(of_fork))
