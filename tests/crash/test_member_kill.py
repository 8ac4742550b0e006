"""Kills the leader at each failpoint of a membership change. The next leader completes it."""

from pathlib import Path

from sos.base.errors import EXIT_REMOVED
from sos.base.failpoints import NAMES
from tests.support.cluster.membership import address_of, member_done
from tests.support.cluster.nodes import Cluster, TestNode
from tests.support.cluster.objects import KIB, check_all, content, make_bucket, put_ok

POINTS = ("member.entry.before", "member.entry.after")


def _gate(node: TestNode, point: str) -> Path:
    return node.data.with_suffix(f".{point}")


def test_every_failpoint_has_a_case() -> None:
    """Fails if a failpoint in this area is added without a test case."""
    assert set(POINTS) == {name for name in NAMES if name.startswith("member.")}


def test_membership_change_survives_leader_kills(tmp_path: Path) -> None:
    """P1, P12, P16: the command succeeds although the leader dies midway, and nothing is lost."""
    with Cluster(tmp_path) as cluster:
        for node in cluster.nodes:
            node.environment["SOS_FAILPOINTS"] = ";".join(
                f"{point}=kill@{_gate(node, point)}" for point in POINTS
            )
        cluster.start()
        make_bucket(cluster.nodes[0])
        stored = {f"k{size}": content(f"k{size}", size) for size in (100, 70 * KIB)}
        for key, body in stored.items():
            put_ok(cluster.nodes[0], key, body)
        cluster.wait_in_sync()
        new = cluster.new_node("n4", join=cluster.nodes)
        cluster.start_node(new)
        _killed_at(cluster, "member.entry.before", "add", f"n4={address_of(new)}")
        cluster.wait_in_sync()
        _killed_at(cluster, "member.entry.after", "remove", "n4")
        assert new.process is not None
        assert new.process.wait(timeout=30) == EXIT_REMOVED
        new.process = None
        cluster.nodes.remove(new)
        cluster.wait_in_sync()
        check_all(cluster, stored)


def _killed_at(cluster: Cluster, point: str, *arguments: str) -> None:
    """Run a membership change whose leader dies at ``point``, then restart that node."""
    leader = cluster.leader()
    asked = next(node for node in cluster.nodes if node is not leader)
    gate = _gate(leader, point)
    gate.touch()
    assert member_done(asked, *arguments).startswith("done: ")
    assert leader.process is not None
    assert leader.process.wait(timeout=10) != 0
    gate.unlink()
    leader.process = None
    cluster.start_node(leader)
