"""Disks are rolled back to an older state, as when a volume snapshot is restored."""

import shutil
import time
from collections.abc import Sequence
from pathlib import Path

import pytest

from sos.base.errors import EXIT_REMOVED, EXIT_USAGE
from sos.cluster.bootstrap.identity import DataDirectory, read_identity
from sos.host.storage.disk import SystemDisk
from tests.support.cluster.membership import address_of, member_done, run_sos
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import get, make_bucket, put_ok, wait_in_sync

_SHORT_WAITS = {"SOS_TEST_WIPED_AWAY_S": "1"}


class _Snapshots:
    """Point-in-time copies of the data directories of running nodes."""

    def __init__(self, cluster: Cluster, nodes: Sequence[TestNode], path: Path) -> None:
        self._path = path
        for node in nodes:
            with cluster.paused(node):
                kept = shutil.ignore_patterns("*.sock")
                shutil.copytree(node.data, path / node.name, ignore=kept)

    def restore(self, node: TestNode) -> None:
        """Restore the node's directory as a volume snapshot would.

        The identity is rewritten, because the node would otherwise reject the directory as a copy.
        """
        shutil.rmtree(node.data)
        shutil.copytree(self._path / node.name, node.data)
        disk, path = SystemDisk(), str(node.data)
        found = read_identity(disk, path)
        assert found is not None
        DataDirectory(disk, path, found.identity)._write(found.identity)

    def start_from(self, cluster: Cluster, nodes: Sequence[TestNode]) -> None:
        """Kill ``nodes``, restore their snapshots, and wait until they serve again."""
        for node in nodes:
            node.kill()
        for node in nodes:
            self.restore(node)
            cluster.start_node(node)
        cluster.wait_ready(nodes)


def _start(cluster: Cluster) -> None:
    cluster.start()
    make_bucket(cluster.nodes[0])
    put_ok(cluster.nodes[0], "old", b"x")
    cluster.wait_in_sync()


def _write(cluster: Cluster, count: int = 12) -> None:
    """Write objects, and check that every node serves the last one."""
    for number in range(count):
        put_ok(cluster.nodes[0], f"new{number}", b"new")
    for node in cluster.nodes:
        assert get(node, f"new{count - 1}").body == b"new"


def test_running_peer_detects_a_rollback(tmp_path: Path) -> None:
    """P16: a peer detects the rollback from acknowledged entries that the node has lost.

    The boot number is unchanged, as after restoring a snapshot of a running machine.
    """
    with Cluster(tmp_path / "nodes", environment=_SHORT_WAITS) as cluster:
        _start(cluster)
        node = cluster.nodes[1]
        before = (node.status() or {})["node"]
        snapshots = _Snapshots(cluster, [node], tmp_path / "then")
        _write(cluster)
        node.kill()
        snapshots.restore(node)

        cluster.start_node(node)

        def has_new_incarnation() -> bool:
            status = node.status()
            return status is not None and status["node"] != before

        cluster.wait(has_new_incarnation, "the node has a new incarnation", deadline_s=60)
        wait_in_sync(cluster, node)
        assert get(node, "new0").body == b"new"


@pytest.mark.parametrize("starts", [0, 2])
@pytest.mark.long
def test_node_with_writes_that_a_majority_lost_exits_and_keeps_them(
    tmp_path: Path, starts: int
) -> None:
    """P1: the node with the lost writes exits, and the rolled-back majority keeps serving.

    No command erases that node's data as a side effect. ``starts`` is the number of times that the
    other nodes restart between the snapshot and the rollback.
    """
    with Cluster(tmp_path / "nodes", environment=_SHORT_WAITS) as cluster:
        _start(cluster)
        first, *others = cluster.nodes
        snapshots = _Snapshots(cluster, others, tmp_path / "then")
        for node in others * starts:
            assert cluster.stop_node(node) == 0
            cluster.start_node(node)
            cluster.wait_in_sync()
        _write(cluster)
        with cluster.paused(first):
            snapshots.start_from(cluster, others)
            put_ok(others[0], "later", b"x")
        process = first.process
        assert process is not None
        assert process.wait(timeout=30) == EXIT_REMOVED
        first.process = None
        put_ok(others[0], "later-again", b"x")

        refused = run_sos("rejoin", str(first.data), "--yes")
        assert refused.returncode == EXIT_USAGE
        assert "may have the only copy" in refused.stderr
        refused = run_sos("recover", str(first.data), "--only", first.name, "--yes")
        assert refused.returncode == 1
        assert "keep it, and start this node on a new one" in refused.stderr
        assert "writes that a majority forgot" in run_sos("verify", str(first.data)).stdout
        for number in range(4):
            assert run_sos("rejoin", str(first.data), "--yes", "--force").returncode == 0
            cluster.start_node(first)
            cluster.wait_ready([first])
            assert cluster.stop_node(first) == 0
            reasons = [path.read_text() for path in first.data.glob("quarantine/*/why")]
            assert sum("the only copy" in why for why in reasons) == 1, number


def test_joining_node_does_not_block_a_rollback_of_all_members(tmp_path: Path) -> None:
    """A node that waits to join has seen a later state, but cannot stop the restored members."""
    with Cluster(tmp_path / "nodes", environment=_SHORT_WAITS) as cluster:
        _start(cluster)
        members = list(cluster.nodes)
        joining = cluster.new_node("n4", join=members[:1])
        joining.origin += ("--membership-admit", "manual")
        cluster.start_node(joining)
        cluster.wait(lambda: "n4" in str((members[0].status() or {})["waiting_nodes"]), "n4 waits")
        snapshots = _Snapshots(cluster, members, tmp_path / "then")
        for number in range(12):
            put_ok(members[0], f"new{number}", b"new")
        snapshots.start_from(cluster, members)

        member_done(members[0], "add", f"n4={address_of(joining)}")

        for node in cluster.nodes:
            assert get(node, "old").body == b"x"
        assert all(node.process is not None and node.process.poll() is None for node in members)


def test_rolled_back_member_of_two_catches_up(tmp_path: Path) -> None:
    """P1: the other member has the longer log and leads. Excluding either would lose the quorum."""
    with Cluster(tmp_path / "nodes", count=2, environment=_SHORT_WAITS) as cluster:
        _start(cluster)
        second = cluster.nodes[1]
        snapshots = _Snapshots(cluster, [second], tmp_path / "then")
        _write(cluster)
        second.kill()
        snapshots.restore(second)

        cluster.start_node(second)

        cluster.wait_ready()
        for node in cluster.nodes:
            assert get(node, "new11").body == b"new"


@pytest.mark.long
def test_rolled_back_member_is_replaced_once_the_others_have_a_quorum(tmp_path: Path) -> None:
    """P16: n1 refuses connections from n2, whose disk was rolled back, while n3 leads both.

    n2 must rejoin as a new incarnation. Otherwise the cluster would lose its quorum when n3 stops.
    """
    with Cluster(tmp_path / "nodes", environment=_SHORT_WAITS) as cluster:
        _start(cluster)
        detector, node, leader = cluster.nodes
        before = (node.status() or {})["node"]
        snapshots = _Snapshots(cluster, [node], tmp_path / "then")
        for number in range(1000):  # Enough entries that catching up takes a while.
            put_ok(detector, f"new{number}", bytes(15_000))
        cluster.wait_in_sync()
        node.kill()
        snapshots.restore(node)
        leader.kill()  # The restart makes n3 forget which entries n2 had acknowledged.
        cluster.start_node(leader)
        cluster.wait_ready([detector, leader])
        while cluster.leader() is not leader:
            with cluster.paused(detector):
                time.sleep(3.0)
            cluster.wait_ready([detector, leader])

        cluster.start_node(node)

        def has_new_incarnation() -> bool:
            rows = (leader.status() or {"members": ()})["members"]
            return any(
                row["name"] == node.name and row["node"] != before and row["voter"] for row in rows
            )

        cluster.wait(has_new_incarnation, "the node is a voter again", deadline_s=60)
        wait_in_sync(cluster, node)
        assert cluster.stop_node(leader) == 0
        put_ok(detector, "later", b"x")
        assert get(node, "later").body == b"x"


@pytest.mark.parametrize("was_removed", [False, True])
def test_node_rolled_back_to_a_single_node_cluster_exits(tmp_path: Path, was_removed: bool) -> None:
    """P1: the node exits, although it knows none of the peers that report its rollback.

    The node is a majority of its old membership, so it would otherwise run as a second cluster.
    """
    with Cluster(tmp_path / "nodes", count=1, environment=_SHORT_WAITS) as cluster:
        _start(cluster)
        (first,) = cluster.nodes
        snapshots = _Snapshots(cluster, [first], tmp_path / "then")
        others = [cluster.new_node(name, join=[first]) for name in ("n2", "n3")]
        for node in others:
            cluster.start_node(node)
            member_done(first, "add", f"{node.name}={address_of(node)}")
        _write(cluster)
        cluster.wait_in_sync()
        if was_removed:  # No peer connects to a removed node.
            member_done(others[0], "remove", first.name)
            first.origin = ("--join", address_of(others[0]), "--listen", address_of(first))
        first.kill()
        snapshots.restore(first)

        cluster.start_node(first)

        process = first.process
        assert process is not None
        assert process.wait(timeout=30) == EXIT_REMOVED
        first.process = None
        assert get(others[0], "new0").body == b"new"
