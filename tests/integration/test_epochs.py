"""Who goes on after a `sos recover`, and whom that leaves alone (protocols.md 1.4, 3.7; decision 82)."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from sos.base.errors import EXIT_REMOVED, EXIT_USAGE
from tests.support.cluster.membership import address_of, member_done, run_sos
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import content, get, make_bucket, put_ok


def _flip(path: Path) -> None:
    """One bit, in the middle."""
    rotten = bytearray(path.read_bytes())
    rotten[min(600, len(rotten) // 2)] ^= 1
    path.write_bytes(rotten)


def _left_out(cluster: Cluster, damage: Callable[[Path], None]) -> tuple[TestNode, TestNode]:
    """One of two members, damaged and stopped, and the other one, which went on and serves without it."""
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
    """Run a command, which must succeed; all that it said."""
    done = run_sos(*arguments)
    assert done.returncode == 0, done
    return done.stdout


def _recover_alone(cluster: Cluster, node: TestNode) -> None:
    """A stopped node goes on alone. Nothing is missing then, also for who looks."""
    _sos("recover", str(node.data), "--only", node.name, "--yes")
    cluster.start_node(node)
    cluster.wait_in_sync()
    # Status tells of a recovery until the log has the survivors' list: a round or two after the election.
    cluster.wait(lambda: (node.status() or {}).get("warnings") == [], "nothing is warned of")
    assert "nothing is wrong" in _sos("doctor", "--admin", f"127.0.0.1:{node.admin_port}")


def test_who_was_removed_disturbs_nobody_after_a_recover_on_it(tmp_path: Path) -> None:
    """Scenario 60; P1, P10: it is a cluster of its own, also for a member that was away while it was removed."""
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


def test_empty_nodes_follow_whoever_goes_on(tmp_path: Path) -> None:
    """protocols.md 3.7: two lost their disks and wait for a majority; the third goes on, and lets them in as they are."""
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
        # A leader that has not noticed yet would give them its log; who has entries follows nobody by itself.
        cluster.wait(lambda: (survivor.status() or {}).get("leader", "") is None, "nobody leads")
        for node in empty:
            cluster.start_node(node)
        cluster.wait(
            lambda: all((node.status() or {}).get("cluster_id") for node in empty),
            "they know their cluster",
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
def test_a_damaged_node_that_was_left_out_has_one_way_back(tmp_path: Path, part: str) -> None:
    """P1, decision 86: it waited, was told to recover alone, and was a second cluster then; or it emptied itself.

    Its catalog tells of which epoch it is where its identity does not.
    """
    with Cluster(tmp_path, count=2) as cluster:
        damaged, survivor = _left_out(cluster, lambda data: _flip(next(data.glob(part))))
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


def test_who_has_forgotten_its_epoch_follows_no_recovered_cluster(tmp_path: Path) -> None:
    """P1: nothing tells whether that went on without it, and what it has may be nowhere else; a person decides."""

    def forget(data: Path) -> None:
        _flip(data / "identity")
        shutil.rmtree(data / "catalog")

    with Cluster(tmp_path, count=2) as cluster:
        damaged, _ = _left_out(cluster, forget)

        cluster.start_node(damaged)

        def is_told() -> bool:
            status = damaged.status() or {}
            return any("`sos rejoin DIR --force`" in line for line in status.get("waiting", []))

        cluster.wait(is_told, "it says what a person can do")
        assert list((damaged.data / "journal").glob("*.seg"))
        assert not (damaged.data / "quarantine").exists()


def test_who_missed_the_newest_member_begins_no_epoch(tmp_path: Path) -> None:
    """P1, protocols.md 3.7: its directory is older than the one of a member that it never heard of, and says so."""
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
        cluster.wait(lambda: _tells(second, "n4 runs, and is no member"), "it names n4")
        assert cluster.stop_node(second) == 0
        refused = run_sos("recover", str(second.data), "--only", "n2", "--yes")
        assert refused.returncode == EXIT_USAGE
        assert "n4@" in refused.stderr
        assert "begin there" in refused.stderr
        assert cluster.stop_node(newest) == 0
        said = _sos("recover", str(newest.data), "--only", "n2,n4", "--yes")
        (command,) = (line.split() for line in said.splitlines() if "sos recover DIR" in line)
        _sos("recover", str(second.data), "--yes", *command[3:])
        for node in (newest, second):
            cluster.start_node(node)

        cluster.wait_ready([newest, second])
        assert get(second, "k").body == b"not on n2"


def _tells(node: TestNode, words: str) -> bool:
    return any(words in line for line in (node.status() or {"warnings": []})["warnings"])
