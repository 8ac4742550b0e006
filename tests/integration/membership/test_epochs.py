"""Which nodes continue after `sos recover`, and which nodes the recovery must not affect."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from sos.base.errors import EXIT_REMOVED, EXIT_USAGE
from tests.support.cluster.membership import address_of, member_done, run_sos
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import content, get, make_bucket, put_ok


def _flip(path: Path) -> None:
    """Flip one bit inside the file."""
    data = bytearray(path.read_bytes())
    data[min(600, len(data) // 2)] ^= 1
    path.write_bytes(data)


def _recover_without_damaged_node(
    cluster: Cluster, damage: Callable[[Path], None]
) -> tuple[TestNode, TestNode]:
    """Stop a two-node cluster, damage one node, and recover the other without it.

    Returns the damaged node, which is stopped, and the survivor, which is serving.
    """
    cluster.start()
    damaged, survivor = cluster.nodes
    make_bucket(survivor)
    cluster.wait_in_sync()
    for node in cluster.nodes:
        assert cluster.stop_node(node) == 0
    damage(damaged.data)
    _sos("recover", str(survivor.data), "--only", survivor.name, "--yes")
    cluster.start_node(survivor)
    cluster.wait_ready([survivor])
    return damaged, survivor


def _sos(*arguments: str) -> str:
    """Run a `sos` command, assert that it succeeds, and return its standard output."""
    done = run_sos(*arguments)
    assert done.returncode == 0, done
    return done.stdout


def _recover_alone(cluster: Cluster, node: TestNode) -> None:
    """Recover a stopped node as a single-node cluster, and check that it reports no problems."""
    _sos("recover", str(node.data), "--only", node.name, "--yes")
    cluster.start_node(node)
    cluster.wait_in_sync()
    # Status warns of the recovery until the log holds the new member list, shortly after the
    # election.
    cluster.wait(lambda: (node.status() or {}).get("warnings") == [], "status has no warnings")
    assert "nothing is wrong" in _sos("doctor", "--admin", f"127.0.0.1:{node.admin_port}")


@pytest.mark.long
def test_recovering_a_removed_node_does_not_affect_its_old_cluster(tmp_path: Path) -> None:
    """P1, P10: the recovered node is a separate cluster, even to a member that missed its
    removal.
    """
    with Cluster(tmp_path, count=5) as cluster:
        cluster.start()
        removed, *others = cluster.nodes
        make_bucket(removed)
        cluster.wait_in_sync()
        away = others[-1]
        assert cluster.stop_node(away) == 0
        assert cluster.stop_node(removed) == 0
        member_done(others[0], "remove", removed.name)
        body = content("after", 100)
        put_ok(others[0], "after", body)
        for node in others[:-1]:
            assert cluster.stop_node(node) == 0

        _recover_alone(cluster, removed)
        for node in others[:-1]:
            cluster.start_node(node)
        cluster.wait_ready(others[:-1])
        cluster.start_node(away)
        cluster.wait_ready()

        for node in others:
            assert get(node, "after").body == body
        assert get(removed, "after").status == 404


def test_wiped_nodes_join_the_recovered_survivor(tmp_path: Path) -> None:
    """Two wiped nodes wait for a quorum. After the third is recovered, they join it unchanged."""
    with Cluster(tmp_path) as cluster:
        cluster.start()
        survivor, *empty = cluster.nodes
        make_bucket(survivor)
        body = content("k", 100)
        put_ok(survivor, "k", body)
        cluster.wait_in_sync()
        for node in empty:
            node.kill()
            shutil.rmtree(node.data)
        # A leader that has not yet noticed the loss would replicate its log to the wiped nodes. A
        # node with log entries never joins a recovered cluster automatically.
        cluster.wait(
            lambda: (survivor.status() or {}).get("leader", "") is None, "there is no leader"
        )
        for node in empty:
            cluster.start_node(node)
        cluster.wait(
            lambda: all((node.status() or {}).get("cluster_id") for node in empty),
            "the wiped nodes know the cluster id",
        )
        for node in cluster.nodes:
            assert cluster.stop_node(node) == 0

        _sos("recover", str(survivor.data), "--only", survivor.name, "--yes")
        for node in cluster.nodes:
            cluster.start_node(node)
        cluster.wait_ready()
        cluster.wait_in_sync()

        for node in cluster.nodes:
            assert get(node, "k").body == body
            assert not (node.data / "quarantine").exists()


@pytest.mark.parametrize("part", ["journal/*.seg", "identity"])
def test_damaged_node_excluded_from_a_recovery_must_rejoin(tmp_path: Path, part: str) -> None:
    """P1: the node exits and must rejoin. It cannot form a second cluster or wipe itself.

    If its identity file is corrupt, the node reads its recovery epoch from the catalog.
    """
    with Cluster(tmp_path, count=2) as cluster:
        damaged, survivor = _recover_without_damaged_node(
            cluster, lambda data: _flip(next(data.glob(part)))
        )
        body = content("k", 100)
        put_ok(survivor, "k", body)

        cluster.start_node(damaged)

        assert damaged.process is not None
        assert damaged.process.wait(timeout=40) == EXIT_REMOVED, damaged.log_tail()
        damaged.process = None
        assert f"`sos rejoin {damaged.data}`" in damaged.log_tail(1)
        assert cluster.stop_node(survivor) == 0
        refused = run_sos("recover", str(damaged.data), "--only", damaged.name, "--yes")
        assert (refused.returncode, "stayed behind" in refused.stderr) == (EXIT_USAGE, True)
        _sos("rejoin", str(damaged.data), "--yes")
        for node in cluster.nodes:
            cluster.start_node(node)
        cluster.wait_ready([survivor])
        member_done(survivor, "add", f"{damaged.name}=127.0.0.1:{damaged.node_port}")
        cluster.wait_ready()
        assert get(damaged, "k").body == body


def test_node_with_unknown_epoch_does_not_join_a_recovered_cluster(tmp_path: Path) -> None:
    """P1: the node waits for an operator, because it may hold the only copy of some writes.

    Without its epoch, the node cannot determine whether the recovery excluded it.
    """

    def erase_epoch(data: Path) -> None:
        _flip(data / "identity")
        shutil.rmtree(data / "catalog")

    with Cluster(tmp_path, count=2) as cluster:
        damaged, _ = _recover_without_damaged_node(cluster, erase_epoch)

        cluster.start_node(damaged)

        def shows_advice() -> bool:
            status = damaged.status() or {}
            return any("`sos rejoin DIR --force`" in line for line in status.get("waiting", []))

        cluster.wait(shows_advice, "status advises a rejoin")
        assert list((damaged.data / "journal").glob("*.seg"))
        assert not (damaged.data / "quarantine").exists()


def test_recovery_cannot_start_on_a_node_that_missed_the_newest_member(tmp_path: Path) -> None:
    """P1: `sos recover` refuses a directory that is older than that of a member unknown to it."""
    with Cluster(tmp_path) as cluster:
        cluster.start()
        first, second, third = cluster.nodes
        make_bucket(first)
        cluster.wait_in_sync()
        assert cluster.stop_node(second) == 0
        newest = cluster.new_node("n4", join=[first])
        cluster.start_node(newest)
        member_done(first, "add", f"n4={address_of(newest)}")
        put_ok(first, "k", b"not on n2")
        for node in (first, third):
            node.kill()
            shutil.rmtree(node.data)

        cluster.start_node(second)
        cluster.wait(
            lambda: _has_warning(second, "n4 runs, and is not a member"), "n2 warns about n4"
        )
        assert cluster.stop_node(second) == 0
        refused = run_sos("recover", str(second.data), "--only", "n2", "--yes")
        assert refused.returncode == EXIT_USAGE
        assert "n4@" in refused.stderr
        assert "begin there" in refused.stderr
        assert cluster.stop_node(newest) == 0
        output = _sos("recover", str(newest.data), "--only", "n2,n4", "--yes")
        (command,) = (line.split() for line in output.splitlines() if "sos recover DIR" in line)
        _sos("recover", str(second.data), "--yes", *command[3:])
        for node in (newest, second):
            cluster.start_node(node)

        cluster.wait_ready([newest, second])
        assert get(second, "k").body == b"not on n2"


def _has_warning(node: TestNode, text: str) -> bool:
    return any(text in line for line in (node.status() or {"warnings": []})["warnings"])
