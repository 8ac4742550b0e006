"""A single-node cluster grows, and needs addresses that other nodes can reach."""

import shutil
from pathlib import Path

import pytest

from tests.support.cluster.membership import address_of, join, member, member_done
from tests.support.cluster.nodes import CLUSTER_KEY, Cluster, TestNode, free_ports
from tests.support.cluster.objects import KIB, catalog_view, check_all, content, make_bucket, put_ok


def test_a_cluster_of_one_grows_at_another_address(tmp_path: Path) -> None:
    """A node starts without a cluster key, and restarts with a key and a new address.

    It then exchanges blobs in both directions with a node that joins.
    """
    with Cluster(tmp_path, count=1) as cluster:
        (first,) = cluster.nodes
        _start_without_key(cluster, first)
        make_bucket(first)
        stored = {"before": content("before", 100 * KIB)}
        put_ok(first, "before", stored["before"])
        assert cluster.stop_node(first) == 0
        (first.node_port,) = free_ports(1, in_a_row=2)
        first.origin = ("--listen", address_of(first))
        cluster.start_node(first)
        cluster.wait_ready()

        second = join(cluster, "n2")

        stored["after"] = content("after", 100 * KIB)
        put_ok(second, "after", stored["after"])
        check_all(cluster, stored)


def _start_without_key(cluster: Cluster, node: TestNode) -> None:
    """Start a first node with the minimal command for a fresh machine."""
    del cluster.variables["SOS_CLUSTER_KEY"]
    node.origin = ("--listen", address_of(node))
    cluster.start()
    cluster.variables["SOS_CLUSTER_KEY"] = CLUSTER_KEY


def test_wiped_first_node_does_not_form_a_second_cluster(tmp_path: Path) -> None:
    """The wiped node has no seeds and starts first, yet discovers its peers and regains its
    data.
    """
    with Cluster(tmp_path, count=1, environment={"SOS_TEST_ALONE_S": "60"}) as cluster:
        (first,) = cluster.nodes
        _start_without_key(cluster, first)
        make_bucket(first)
        assert cluster.stop_node(first) == 0
        cluster.start_node(first)
        cluster.wait_ready()
        second = join(cluster, "n2")
        third = join(cluster, "n3")
        stored = {"one": content("one", 100 * KIB)}
        put_ok(second, "one", stored["one"])
        for node in cluster.nodes:
            assert cluster.stop_node(node) == 0
        shutil.rmtree(first.data)

        cluster.start_node(first)
        for node in (second, third):
            cluster.start_node(node)
        cluster.wait_ready()
        cluster.wait_in_sync()
        check_all(cluster, stored)


def test_node_of_another_cluster_gets_advice_on_joining(tmp_path: Path) -> None:
    """A node that was first started alone by mistake keeps serving its own data despite `--join`.

    Both its status and `sos member add` explain how to join.
    """
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        new = cluster.new_node("n2", join=cluster.nodes)
        joins, new.origin = new.origin, ("--listen", address_of(new))
        cluster.start_node(new)
        cluster.wait_ready()
        assert cluster.stop_node(new) == 0
        new.origin = joins
        cluster.start_node(new)

        first = cluster.nodes[0]
        expected = (
            f"{address_of(first)}: it belongs to another cluster: a node joins only with an empty"
        )
        cluster.wait(
            lambda: any(
                warning.startswith(expected) for warning in (new.status() or {}).get("warnings", [])
            ),
            "n2 warns about the other cluster",
        )
        result = member(first, "add", f"n2={address_of(new)}")
        assert result.code == 1
        assert "joins only with an empty data directory" in result.err


def test_member_add_works_through_the_joining_node(tmp_path: Path) -> None:
    """`sos member add` works on the new node, which receives no log to learn the leader from."""
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        new = cluster.new_node("n2", join=cluster.nodes)
        new.origin += ("--membership-admit", "manual")
        cluster.start_node(new)
        cluster.wait(lambda: (new.status() or {}).get("cluster_id"), "n2 knows its cluster")
        (first, _) = cluster.nodes
        cluster.wait(
            lambda: "waits to be admitted" in member_done(first, "list"),
            "the member list shows n2 as waiting",
        )

        assert member_done(new, "add", f"n2={address_of(new)}").startswith("done: n2")


@pytest.mark.parametrize("count", [1, 2])
def test_wildcard_listener_advertises_its_seed_address(tmp_path: Path, count: int) -> None:
    """Another machine cannot connect to 0.0.0.0."""
    with Cluster(tmp_path, count=count) as cluster:
        for node in cluster.nodes:
            node.origin = ("--seeds", cluster.seeds, "--listen", f"0.0.0.0:{node.node_port}")
        cluster.start()
        with catalog_view(cluster.nodes[0]) as view:
            members = view.member_list().members
        assert [member.blob_address for member in members] == [
            f"127.0.0.1:{node.node_port + 1}" for node in cluster.nodes
        ]


def test_status_warns_of_a_member_at_an_unregistered_address(tmp_path: Path) -> None:
    """The moved member reaches its peers, so the cluster looks healthy.

    The peers cannot connect to the member, however, and two such members could not elect a leader.
    """
    with Cluster(tmp_path) as cluster:
        cluster.start()
        asked, node = cluster.nodes[0], cluster.nodes[1]
        assert cluster.stop_node(node) == 0
        (node.node_port,) = free_ports(1, in_a_row=2, beside=[n.node_port for n in cluster.nodes])
        node.origin = ("--join", address_of(asked), "--listen", address_of(node))
        cluster.start_node(node)
        advice = f"`sos member move {node.name} {address_of(node)}`"

        def is_warned() -> bool:
            return any(advice in warning for warning in (asked.status() or {})["warnings"])

        cluster.wait(is_warned, "status warns about the member's address")
        member_done(asked, "move", node.name, address_of(node))
        cluster.wait(lambda: not is_warned(), "the warning is cleared")
