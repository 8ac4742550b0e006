"""Disks that are put back to an older state, as by a snapshot of a volume (protocols.md 1.3; decision 88)."""

from __future__ import annotations

import shutil
import time
from collections.abc import Sequence
from pathlib import Path

import pytest

from sos.base.errors import EXIT_REMOVED, EXIT_USAGE
from sos.cluster.bootstrap.identity import DataDirectory, read_identity
from sos.host.disk import SystemDisk
from tests.support.cluster.membership import address_of, member_done, run_sos
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import get, make_bucket, put_ok, wait_in_sync

_BRIEF = {"SOS_TEST_WIPED_AWAY_S": "1"}


class _Snapshots:
    """The disks of some nodes at one moment, while they ran."""

    def __init__(self, cluster: Cluster, nodes: Sequence[TestNode], path: Path) -> None:
        self._path = path
        for node in nodes:
            with cluster.paused(node):
                kept = shutil.ignore_patterns("*.sock")
                shutil.copytree(node.data, path / node.name, ignore=kept)

    def put_back(self, node: TestNode) -> None:
        """As the volume would be: the identity stands where it was written, which a copy does not."""
        shutil.rmtree(node.data)
        shutil.copytree(self._path / node.name, node.data)
        disk, path = SystemDisk(), str(node.data)
        found = read_identity(disk, path)
        assert found is not None
        DataDirectory(disk, path, found.identity)._write(found.identity)

    def start_from(self, cluster: Cluster, nodes: Sequence[TestNode]) -> None:
        """All are killed, and serve again as they were then."""
        for node in nodes:
            node.kill()
        for node in nodes:
            self.put_back(node)
            cluster.start_node(node)
        cluster.wait_ready(nodes)


def _start(cluster: Cluster) -> None:
    cluster.start()
    make_bucket(cluster.nodes[0])
    put_ok(cluster.nodes[0], "old", b"x")
    cluster.wait_in_sync()


def _write(cluster: Cluster, count: int = 12) -> None:
    """Acknowledged, and everywhere."""
    for number in range(count):
        put_ok(cluster.nodes[0], f"new{number}", b"new")
    for node in cluster.nodes:
        assert get(node, f"new{count - 1}").body == b"new"


def test_a_running_member_tells_it(tmp_path: Path) -> None:
    """P16: no start is missing, as after a snapshot of a running machine, but entries that it acknowledged."""
    with Cluster(tmp_path / "nodes", environment=_BRIEF) as cluster:
        _start(cluster)
        node = cluster.nodes[1]
        before = (node.status() or {})["node"]
        snapshots = _Snapshots(cluster, [node], tmp_path / "then")
        _write(cluster)
        node.kill()
        snapshots.put_back(node)

        cluster.start_node(node)

        def is_somebody_else() -> bool:
            status = node.status()
            return status is not None and status["node"] != before

        cluster.wait(is_somebody_else, "it is somebody else", deadline_s=60)
        wait_in_sync(cluster, node)
        assert get(node, "new0").body == b"new"


@pytest.mark.parametrize("starts", [0, 2])
def test_who_has_what_a_majority_forgot_ends_and_keeps_it(tmp_path: Path, starts: int) -> None:
    """P1: it ends, not the majority, which serves; and no command empties it by the way.

    ``starts``: of the others between the snapshot and the end.
    """
    with Cluster(tmp_path / "nodes", environment=_BRIEF) as cluster:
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
        assert "first replace this node with an empty one" in refused.stderr
        assert "writes that a majority forgot" in run_sos("verify", str(first.data)).stdout
        for number in range(4):
            assert run_sos("rejoin", str(first.data), "--yes", "--force").returncode == 0
            cluster.start_node(first)
            cluster.wait_ready([first])
            assert cluster.stop_node(first) == 0
            asides = [path.read_text() for path in first.data.glob("quarantine/*/why")]
            assert sum("the only copy" in why for why in asides) == 1, number


def test_disks_that_are_all_put_back_go_on_whoever_waits_outside(tmp_path: Path) -> None:
    """Scenario 61: a node that waits to be admitted remembers another time, and has no say."""
    with Cluster(tmp_path / "nodes", environment=_BRIEF) as cluster:
        _start(cluster)
        members = list(cluster.nodes)
        newcomer = cluster.new_node("n4", join=members[:1])
        newcomer.origin += ("--membership-admit", "manual")
        cluster.start_node(newcomer)
        cluster.wait(lambda: "n4" in str((members[0].status() or {})["waiting_nodes"]), "n4 waits")
        snapshots = _Snapshots(cluster, members, tmp_path / "then")
        for number in range(12):
            put_ok(members[0], f"new{number}", b"new")
        snapshots.start_from(cluster, members)

        member_done(members[0], "add", f"n4={address_of(newcomer)}")

        for node in cluster.nodes:
            assert get(node, "old").body == b"x"
        assert all(node.process is not None and node.process.poll() is None for node in members)


def test_one_of_two_that_was_put_back_gets_all_again(tmp_path: Path) -> None:
    """P1: the other one has the longer log and leads; to shut anybody out would end the cluster."""
    with Cluster(tmp_path / "nodes", count=2, environment=_BRIEF) as cluster:
        _start(cluster)
        second = cluster.nodes[1]
        snapshots = _Snapshots(cluster, [second], tmp_path / "then")
        _write(cluster)
        second.kill()
        snapshots.put_back(second)

        cluster.start_node(second)

        cluster.wait_ready()
        for node in cluster.nodes:
            assert get(node, "new11").body == b"new"


def test_an_accused_member_goes_once_the_others_can_do_without_it(tmp_path: Path) -> None:
    """P16: n1 does not talk to n2, whose disk was put back; n3 leads both. Else the next stop of n3 would end service."""
    with Cluster(tmp_path / "nodes", environment=_BRIEF) as cluster:
        _start(cluster)
        accuser, node, leader = cluster.nodes
        before = (node.status() or {})["node"]
        snapshots = _Snapshots(cluster, [node], tmp_path / "then")
        for number in range(1000):  # it takes a while to get them again
            put_ok(accuser, f"new{number}", bytes(15_000))
        cluster.wait_in_sync()
        node.kill()
        snapshots.put_back(node)
        leader.kill()  # it forgets what the other one had
        cluster.start_node(leader)
        cluster.wait_ready([accuser, leader])
        while cluster.leader() is not leader:
            with cluster.paused(accuser):
                time.sleep(3.0)
            cluster.wait_ready([accuser, leader])

        cluster.start_node(node)

        def is_somebody_else() -> bool:
            rows = (leader.status() or {"members": ()})["members"]
            return any(
                row["name"] == node.name and row["node"] != before and row["voter"] for row in rows
            )

        cluster.wait(is_somebody_else, "it is a member again", deadline_s=60)
        wait_in_sync(cluster, node)
        assert cluster.stop_node(leader) == 0
        put_ok(accuser, "later", b"x")
        assert get(node, "later").body == b"x"


@pytest.mark.parametrize("was_removed", [False, True])
def test_one_that_was_put_back_to_when_it_was_alone_ends(tmp_path: Path, was_removed: bool) -> None:
    """P1: it knows none of those who accuse it, and is its own majority: it would be a second cluster."""
    with Cluster(tmp_path / "nodes", count=1, environment=_BRIEF) as cluster:
        _start(cluster)
        (first,) = cluster.nodes
        snapshots = _Snapshots(cluster, [first], tmp_path / "then")
        others = [cluster.new_node(name, join=[first]) for name in ("n2", "n3")]
        for node in others:
            cluster.start_node(node)
            member_done(first, "add", f"{node.name}={address_of(node)}")
        _write(cluster)
        cluster.wait_in_sync()
        if was_removed:  # then nobody dials it
            member_done(others[0], "remove", first.name)
            first.origin = ("--join", address_of(others[0]), "--listen", address_of(first))
        first.kill()
        snapshots.put_back(first)

        cluster.start_node(first)

        process = first.process
        assert process is not None
        assert process.wait(timeout=30) == EXIT_REMOVED
        first.process = None
        assert get(others[0], "new0").body == b"new"
