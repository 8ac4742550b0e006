"""Real nodes in the situations where an unsafe shortcut would be visible.

The shortcuts are a leader lease, a read from a stale view, a write with a single replica, and
garbage collection above the GC watermark.
"""

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from sos.catalog.schema.model import BlobId
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import (
    KIB,
    blob_file,
    blob_of,
    content,
    get,
    get_settled,
    make_bucket,
    put,
    put_ok,
    until,
)

_BLOB = content("blob", 20 * KIB)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("quorums")) as running:
        running.start()
        make_bucket(running.nodes[0])
        yield running


def _roles(cluster: Cluster) -> tuple[TestNode, list[TestNode]]:
    cluster.wait_ready()
    leader = cluster.leader()
    return leader, [node for node in cluster.nodes if node is not leader]


def _stop(stack: ExitStack, nodes: list[TestNode], process: str) -> None:
    """Stop a process of each node until ``stack`` closes. Waits for the signal's effect."""
    for node in nodes:
        pid = node.children()[process]
        os.kill(pid, signal.SIGSTOP)
        stack.callback(os.kill, pid, signal.SIGCONT)
        until(partial(_is_stopped, pid), f"{process} of {node.name} is stopped", 10)


def _is_stopped(pid: int) -> bool:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"


def test_follower_reads_the_latest_acknowledged_write(cluster: Cluster) -> None:
    """P8: a follower applies lazily, so its view is stale whenever a read arrives."""
    leader, followers = _roles(cluster)
    for number in range(40):
        put_ok(leader, "fresh", b"%d" % number)
        assert get_settled(followers[number % 2], "fresh").body == b"%d" % number


def test_write_needs_a_quorum_of_replicas(cluster: Cluster) -> None:
    """P12: the log has a quorum, but the blob does not."""
    leader, followers = _roles(cluster)
    with ExitStack() as stack:
        _stop(stack, followers, "gateway-0")

        assert put(leader, "alone", _BLOB, timeout_s=3.0) != 200


def test_write_needs_a_quorum_of_logs(cluster: Cluster) -> None:
    """P1, P12: an inline body needs no blob replicas, but its log entry still needs a quorum."""
    leader, followers = _roles(cluster)
    with ExitStack() as stack:
        _stop(stack, followers, "core")

        assert put(leader, "alone", b"small", timeout_s=2.0) != 200


def test_leader_confirms_its_quorum_for_every_read(cluster: Cluster) -> None:
    """P8, P15: the leader has no lease, because the others may have elected a new leader."""
    leader, followers = _roles(cluster)
    put_ok(leader, "lease", b"old")
    with ExitStack() as stack:
        _stop(stack, followers, "core")
        # A gateway could still prove that its stopped core has acknowledged nothing newer.
        for process in followers[0].children():
            if process.startswith("gateway-"):
                _stop(stack, followers, process)

        assert get(leader, "lease").status == 503


def test_sweep_keeps_referenced_and_recent_blobs(tmp_path: Path) -> None:
    """P13: GC removes only unreferenced blobs whose upload began below the watermark.

    All three files have the same content.
    """
    quick = {"SOS_TEST_ORPHAN_AGE_S": "1", "SOS_TEST_SWEEP_PERIOD_S": "0.05"}
    with Cluster(tmp_path, count=1, environment=quick) as alone:
        alone.start()
        (node,) = alone.nodes
        make_bucket(node)
        put_ok(node, "named", _BLOB)
        blob = blob_of(node, "named")
        named, young = blob_file(node, blob), blob_file(node, BlobId(b"\x01" * 16))
        old = blob_file(node, BlobId(blob[:8] + b"\xff" * 8))
        stored = named.read_bytes()
        young.write_bytes(stored)

        for _ in range(2):  # The second round proves that the first sweep has finished.
            old.write_bytes(stored)
            until(lambda: put(node, "log", b"") and not old.exists(), "the orphan is swept", 30)

        assert (named.exists(), young.exists()) == (True, True)
