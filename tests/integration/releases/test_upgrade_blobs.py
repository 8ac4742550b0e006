"""Nodes of 0.9.0 and of this build share a cluster, with TLS and with `--node-tls off`."""

import pytest

from sos.base.limits import KIB, MIB
from tests.support.cluster import operator
from tests.support.cluster.node_tls import restart, tls_of, wait_required
from tests.support.cluster.nodes import CLUSTER_KEY, REPOSITORY, Cluster
from tests.support.cluster.objects import content, has_intact_replica, make_bucket, put_ok
from tests.support.cluster.releases import RELEASE_0_9_0, checkout

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]


def write_through(node, prefix):
    keys = []
    for size in (60 * KIB, 2 * MIB + 1):  # Resync pulls the small one in a batch.
        keys.append(f"{prefix}-{node.name}-{size}")
        put_ok(node, keys[-1], content(keys[-1], size))
    return keys


def wait_replicas(cluster, keys):
    cluster.wait(
        lambda: all(has_intact_replica(node, key) for node in cluster.nodes for key in keys),
        "every node has every replica",
    )


def write_through_all(cluster, prefix):
    cluster.wait_in_sync()
    wait_replicas(cluster, [key for node in cluster.nodes for key in write_through(node, prefix)])


def upgrade_all_but_the_last(cluster, directory):
    """Start 0.9.0 and upgrade two nodes. Writes and resync cross the releases both ways."""
    directory.mkdir()
    program = checkout(RELEASE_0_9_0, directory)
    for node in cluster.nodes:
        node.program = program
    cluster.start()
    first, second, last = cluster.nodes
    make_bucket(last)
    write_through_all(cluster, "before")

    # The first node pulls from old nodes, and then needs one of them for its write quorum.
    assert cluster.stop_node(first) == 0
    keys = write_through(last, "old")
    first.program = REPOSITORY
    cluster.start_node(first)
    cluster.wait_ready()
    wait_replicas(cluster, keys)
    assert cluster.stop_node(second) == 0
    keys += write_through(first, "mixed") + write_through(last, "mixed")

    # The last old node pulls from upgraded nodes.
    second.program = REPOSITORY
    cluster.start_node(second)
    cluster.wait_ready()
    assert cluster.stop_node(last) == 0
    keys += write_through(second, "new")
    cluster.start_node(last)
    cluster.wait_ready()
    wait_replicas(cluster, keys)


def check_no_message_was_refused(cluster):
    for node in cluster.nodes:
        assert "core.message.refused" not in node.log_path.read_text()


def test_mixed_cluster_with_tls_replicates_and_rotates_its_key(tmp_path):
    with Cluster(tmp_path) as cluster:
        upgrade_all_but_the_last(cluster, tmp_path / "old")
        wait_required(cluster)

        for node in (cluster.nodes[0], cluster.nodes[-1]):
            cluster.wait_in_sync()
            key_file = str(tmp_path / f"key-{node.name}")
            done = operator.run_json(node, "cluster", "rotate-key", "--new-key-file", key_file)
            assert done["state"] == "done"

        write_through_all(cluster, "rotated")
        check_no_message_was_refused(cluster)


def test_mixed_cluster_without_tls_replicates_and_switches_it_on_node_by_node(tmp_path):
    with Cluster(tmp_path) as cluster:
        for node in cluster.nodes:
            # Without TLS, 0.9.0 presents the key with its byte order mark.
            node.environment |= {"SOS_NODE_TLS": "off", "SOS_CLUSTER_KEY": f"\ufeff{CLUSTER_KEY}"}
        upgrade_all_but_the_last(cluster, tmp_path / "old")

        first, second, last = cluster.nodes
        for node in (first, last, second):
            cluster.wait(lambda: tls_of(second)["state"] == "off", "the state is off")
            del node.environment["SOS_NODE_TLS"]
            restart(cluster, node)
            write_through_all(cluster, f"after-{node.name}")

        wait_required(cluster)
        check_no_message_was_refused(cluster)
