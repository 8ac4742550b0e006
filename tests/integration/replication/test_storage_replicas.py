"""Storage nodes under a number of replicas: three voters and two storage nodes in three zones."""

import pytest

from tests.support.cluster.balancing import is_repaired, replicas_by_name, set_replicas
from tests.support.cluster.membership import member_done
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import KIB, check_all, content, make_bucket, put_ok


def write_objects(node, prefix):
    written = {f"{prefix}{n}": content(f"{prefix}{n}", 40 * KIB) for n in range(6)}
    for key, body in written.items():
        put_ok(node, key, body)
    return written


def start_storage_node(cluster, name, zone):
    node = cluster.new_node(name, join=cluster.nodes[:3])
    node.flags += ["--role", "storage", "--zone", zone]
    cluster.start_node(node)
    return node


@pytest.mark.timeout(600)  # The test makes five membership changes in sequence.
def test_blobs_outlast_a_lost_storage_node_and_changes_of_role(tmp_path):
    with Cluster(tmp_path) as cluster:
        for node, zone in zip(cluster.nodes, "abb", strict=True):
            node.flags += ["--zone", zone]
        cluster.start()
        make_bucket(cluster.nodes[0])
        # The lost node is alone in its zone, so it is a target of every blob.
        lost = start_storage_node(cluster, "n4", "c")
        kept = start_storage_node(cluster, "n5", "a")
        cluster.wait_ready()
        set_replicas(kept, 3)
        written = write_objects(kept, "before")
        cluster.wait(lambda: replicas_by_name(kept)["n4"], "n4 has replicas", deadline_s=60)

        lost.kill()
        cluster.nodes.remove(lost)
        written |= write_objects(kept, "after")
        assert "4 voters" in member_done(kept, "promote", "n5")
        assert "3 voters" in member_done(kept, "demote", "n1")
        assert "not a member" in member_done(kept, "remove", "n4")

        cluster.wait(lambda: is_repaired(kept), "each blob has three replicas", deadline_s=60)
        check_all(cluster, written)
