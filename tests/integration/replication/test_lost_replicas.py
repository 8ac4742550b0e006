"""A quarantined replica is restored, even after a failure before the catalog records its loss."""

import os
import signal
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster, TestNode
from tests.support.cluster.objects import (
    BUCKET,
    KIB,
    MIB,
    blob_file,
    blob_of,
    check_disk,
    content,
    get,
    has_intact_replica,
    make_bucket,
    put_ok,
    times_quarantined,
    until,
    wait_in_sync,
)
from tests.support.s3.load_client import Credentials, signed_head


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A shared running cluster. Every test must leave it healthy."""
    with Cluster(tmp_path_factory.mktemp("lost")) as running:
        running.start()
        make_bucket(running.nodes[0])
        yield running


def _follower(cluster: Cluster) -> TestNode:
    leader = cluster.leader()
    return next(node for node in cluster.nodes if node is not leader)


def _flip_last_byte(path: Path, size: int) -> None:
    with path.open("r+b") as file:
        file.seek(size - 1)
        byte = file.read(1)[0]
        file.seek(size - 1)
        file.write(bytes([byte ^ 1]))


def test_replica_is_restored_if_the_gateway_dies_after_quarantine(cluster: Cluster) -> None:
    """The loss was never reported. The node finds and restores the replica before it is in sync."""
    node, key, size = _follower(cluster), "killed", 3 * MIB
    body = content(key, size)
    put_ok(node, key, body)
    assert get(node, key).body == body  # This node has now applied the write.
    wait_in_sync(cluster, node)
    path = blob_file(node, blob_of(node, key))
    _flip_last_byte(path, size)
    gateway = node.children()["gateway-0"]

    assert get(node, key).body == body
    until(lambda: times_quarantined(node, path) > 0, "the corrupt replica is quarantined", 10)
    os.kill(gateway, signal.SIGKILL)

    cluster.wait(lambda: has_intact_replica(node, key), "the replica is restored")
    wait_in_sync(cluster, node)
    check_disk(node)


def test_replica_quarantined_without_a_leader_is_restored(cluster: Cluster) -> None:
    """The report of the lost replica is retried until there is a leader."""
    node, key, size = _follower(cluster), "leaderless", 16 * MIB
    body = content(key, size)
    put_ok(node, key, body)
    assert get(node, key).body == body  # This node has now applied the write.
    wait_in_sync(cluster, node)
    path = blob_file(node, blob_of(node, key))
    _flip_last_byte(path, size)
    head = signed_head(
        Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY),
        method="GET",
        host=f"127.0.0.1:{node.s3_port}",
        path=f"/{BUCKET}/{key}",
    )

    with ExitStack() as stack:
        reader = stack.enter_context(socket.create_connection(("127.0.0.1", node.s3_port), 20))
        reader.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * KIB)
        reader.sendall(head)
        assert reader.recv(12) == b"HTTP/1.1 200"  # The request has passed its read barrier.
        for other in cluster.nodes:
            if other is not node:
                stack.enter_context(cluster.paused(other))
        while reader.recv(MIB):
            pass
        until(lambda: times_quarantined(node, path) > 0, "the corrupt replica is quarantined", 10)
        until(lambda: "service.holders.unreported" in node.log_tail(200), "a report failed", 20)

    cluster.wait(lambda: has_intact_replica(node, key), "the replica is restored")
    wait_in_sync(cluster, node)
    check_disk(node)


def test_status_counts_blobs_that_only_an_absent_node_has(cluster: Cluster) -> None:
    """Every node reports the blobs that lack reachable replicas, until those replicas return."""
    absent, key, size = _follower(cluster), "absent", 3 * MIB
    body = content(key, size)
    others = [node for node in cluster.nodes if node is not absent]
    put_ok(absent, key, body)
    for node in cluster.nodes:
        wait_in_sync(cluster, node)

    def risk_counts() -> list[tuple[object, object]]:
        found = [node.status() or {} for node in others]
        return [(one.get("blobs_at_risk"), one.get("unreachable_blobs")) for one in found]

    cluster.wait(lambda: risk_counts() == [(0, 0)] * 2, "nothing is at risk")
    absent.kill()
    for node in others:
        blob_file(node, blob_of(node, key)).unlink()
    assert get(others[0], key).status == 503

    cluster.wait(lambda: risk_counts() == [(1, 1)] * 2, "the blob is counted")

    cluster.start_node(absent)
    cluster.wait(lambda: risk_counts() == [(0, 0)] * 2, "nothing is at risk any more")
    assert get(others[0], key).body == body
