"""Storage nodes serve S3 and store blobs, but count toward no Raft quorum."""

import json
import shutil

import pytest

from tests.support.cluster.membership import Load, address_of, member_done, refused, run_sos
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import (
    KIB,
    check_all,
    content,
    get_settled,
    has_intact_replica,
    make_bucket,
    metric,
    put,
    put_ok,
)
from tests.support.cluster.start_stop import rows_of, start, start_storage_node, stop, wait_roles

LARGE = content("large", 70 * KIB)


@pytest.fixture
def cluster(tmp_path):
    """The voter n1, and the storage nodes n2 and n3."""
    with Cluster(tmp_path, count=1, environment={"SOS_TEST_WIPED_AWAY_S": "1"}) as cluster:
        cluster.start()
        voter = cluster.nodes[0]
        make_bucket(voter)
        start_storage_node(cluster, "n2")
        manual = start_storage_node(cluster, "n3", "--membership-admit", "manual")
        member_done(voter, "add", "--role", "storage", f"n3={address_of(manual)}")
        wait_roles(cluster, voter, n1="voter", n2="storage", n3="storage")
        cluster.wait_ready()
        yield cluster


def test_storage_nodes_serve_s3_but_are_in_no_quorum(cluster):
    """P2, P12, P15: the voter commits without the storage nodes, and they cannot without it."""
    voter, second, third = cluster.nodes
    put_ok(second, "large", LARGE)
    for number in range(20):
        body = b"%d" % number
        put_ok(cluster.nodes[number % 3], "k", body)
        assert get_settled(cluster.nodes[1 + number % 2], "k").body == body
    cluster.wait_in_sync()
    assert all(has_intact_replica(node, "large") for node in cluster.nodes)
    before = metric(third, "sos_quorum_reads_total")
    cluster.wait(
        lambda: get_settled(third, "k") and metric(third, "sos_quorum_reads_total") > before,
        "a storage node serves a quorum read",
    )
    assert "storage" in member_done(second, "list")
    assert [row["voter"] for row in rows_of(voter).values()] == [True, False, False]
    assert "last voter" in refused(second, "demote", "n1")
    assert "last voter" in refused(second, "remove", "n1")

    stop(cluster, second, third)
    put_ok(voter, "k", b"alone")
    assert voter.status()["quorum_impossible"] is None
    start(cluster, second, third)
    assert get_settled(third, "k").body == b"alone"

    term = voter.status()["term"]
    stop(cluster, voter)
    assert put(second, "k", b"no voter") != 200
    assert second.status()["term"] == third.status()["term"] == term


def test_roles_change_under_load_and_outlast_restarts_and_wipes(cluster):
    first, second, third = cluster.nodes
    with Load(cluster.nodes, is_patient=True) as load:
        assert "2 voters" in member_done(third, "promote", "n2")
        assert json.loads(member_done(first, "promote", "--json", "n2"))["state"] == "already"
        leader = cluster.leader()
        assert "1 voter" in member_done(third, "demote", leader.name)
    assert load.failures == []
    voter = second if leader is first else first
    roles = {voter.name: "voter", leader.name: "storage", "n3": "storage"}

    # Each node starts with the flags of its first start, which no longer give its role.
    stop(cluster, *cluster.nodes)
    shutil.rmtree(third.data)
    third.flags = []
    start(cluster, *cluster.nodes)
    wait_roles(cluster, voter, **roles)
    assert cluster.leader() is voter
    cluster.wait_in_sync()
    check_all(cluster, dict(list(load.stored.items())[-10:]))


def test_recovery_keeps_storage_nodes_and_the_writes_that_only_they_have(cluster):
    """P1: n2 becomes the voter, although only n3 has the last write."""
    voter, second, third = cluster.nodes
    cluster.wait_in_sync()
    stop(cluster, second)
    put_ok(voter, "late", b"late")
    assert get_settled(third, "late").body == b"late"
    stop(cluster, voter, third)
    cluster.nodes.remove(voter)

    for node in (second, third):
        done = run_sos("recover", str(node.data), "--only", "n2,n3", "--yes")
        assert done.returncode == 0, done
        assert "MAY BE LOST" in done.stdout + done.stderr
    start(cluster, second, third)

    wait_roles(cluster, second, n2="voter", n3="storage")
    assert get_settled(second, "late").body == b"late"
    put_ok(third, "large", LARGE)


def test_founding_member_cannot_be_a_storage_node(tmp_path):
    done = run_sos("serve", str(tmp_path / "new"), "--role", "storage", "--admin", "127.0.0.1:1")

    assert done.returncode == 2
    assert "--role storage needs --join" in done.stderr
    assert not (tmp_path / "new").exists()
