"""Replicas travel in both directions between a released node and a node with TLS."""

import pytest

from sos.base.limits import KIB, MIB
from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.objects import content, has_intact_replica, make_bucket, put_ok
from tests.support.cluster.releases import RELEASE_0_2_0, RELEASE_0_3_0, RELEASE_0_5_0, checkout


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


@pytest.mark.parametrize("release", [RELEASE_0_2_0, RELEASE_0_3_0, RELEASE_0_5_0])
@pytest.mark.long
def test_writes_and_resync_cross_releases_in_both_directions(tmp_path, release):
    (tmp_path / "old").mkdir()
    program = checkout(release, tmp_path / "old")
    with Cluster(tmp_path) as cluster:
        for node in cluster.nodes:
            node.program = program
        cluster.start()
        first, second, last = cluster.nodes
        make_bucket(last)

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
