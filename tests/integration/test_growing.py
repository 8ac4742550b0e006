"""A cluster of one that becomes a group: addresses that were good for one node alone are not for others."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.cluster.membership import address_of, join, member, member_done
from tests.support.cluster.nodes import CLUSTER_KEY, Cluster, TestNode, free_ports
from tests.support.cluster.objects import KIB, catalog_view, check_all, content, make_bucket, put_ok


def test_a_cluster_of_one_grows_at_another_address(tmp_path: Path) -> None:
    """Begun without a key at the default address, started again for others: they get its blobs, and it theirs."""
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
    """The one command of a first node on a fresh machine."""
    del cluster.variables["SOS_CLUSTER_KEY"]
    node.origin = ("--listen", address_of(node))
    cluster.start()
    cluster.variables["SOS_CLUSTER_KEY"] = CLUSTER_KEY


def test_the_first_node_begins_no_second_cluster_without_its_disk(tmp_path: Path) -> None:
    """Its command line names nobody; started a little before the others it hears of them, and gets its data back."""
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


def test_a_node_with_a_cluster_of_its_own_is_told_how_to_join(tmp_path: Path) -> None:
    """Begun alone by mistake and started again with `--join`, it still serves its own store: both sides say what to do."""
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
        told = (
            f"{address_of(first)}: it belongs to another cluster: a node joins only with an empty"
        )
        cluster.wait(
            lambda: any(
                warning.startswith(told) for warning in (new.status() or {}).get("warnings", [])
            ),
            "n2 says so",
        )
        said = member(first, "add", f"n2={address_of(new)}")
        assert said.code == 1
        assert "joins only with an empty data directory" in said.err


def test_a_node_that_waits_to_be_admitted_may_be_asked_itself(tmp_path: Path) -> None:
    """The operator stands at the new machine: nobody sends it the log, so it knows no leader by that."""
    with Cluster(tmp_path, count=1) as cluster:
        cluster.start()
        new = cluster.new_node("n2", join=cluster.nodes)
        new.origin += ("--membership-admit", "manual")
        cluster.start_node(new)
        cluster.wait(lambda: (new.status() or {}).get("cluster_id"), "n2 knows its cluster")
        (first, _) = cluster.nodes
        cluster.wait(
            lambda: "waits to be admitted" in member_done(first, "list"),
            "it is in the list of members",
        )

        assert member_done(new, "add", f"n2={address_of(new)}").startswith("done: n2")


@pytest.mark.parametrize("count", [1, 2])
def test_who_listens_everywhere_is_reached_at_its_seed_entry(tmp_path: Path, count: int) -> None:
    """0.0.0.0 is no address that another machine could dial."""
    with Cluster(tmp_path, count=count) as cluster:
        for node in cluster.nodes:
            node.origin = ("--seeds", cluster.seeds, "--listen", f"0.0.0.0:{node.node_port}")
        cluster.start()
        with catalog_view(cluster.nodes[0]) as view:
            members = view.member_list().members
        assert [member.blob_address for member in members] == [
            f"127.0.0.1:{node.node_port + 1}" for node in cluster.nodes
        ]


def test_a_member_started_elsewhere_is_warned_of(tmp_path: Path) -> None:
    """It finds the others, so all looks well; they would not find it, and two such members have no leader."""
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

        cluster.wait(is_warned, "the member's address is warned of")
        member_done(asked, "move", node.name, address_of(node))
        cluster.wait(lambda: not is_warned(), "nothing is warned of")
