"""Seeds that a recovery on storage nodes excluded find the survivors, which no seed list names."""

import shutil

import pytest

from tests.support.cluster.membership import run_sos
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import get_settled, make_bucket, put_ok
from tests.support.cluster.start_stop import start, start_storage_node, stop, wait_roles


@pytest.fixture
def recovered(tmp_path):
    """The stopped seeds n1 and n2, and the running survivors n3 and n4."""
    with Cluster(tmp_path, count=2, environment={"SOS_TEST_WIPED_AWAY_S": "1"}) as cluster:
        cluster.start()
        seeds = list(cluster.nodes)
        make_bucket(seeds[0])
        put_ok(seeds[0], "kept", b"before the recovery")
        survivors = [start_storage_node(cluster, name) for name in ("n3", "n4")]
        for node in survivors:
            wait_roles(cluster, node, n1="voter", n2="voter", n3="storage", n4="storage")
        cluster.wait_in_sync()
        stop(cluster, *cluster.nodes)
        for node in survivors:
            done = run_sos("recover", str(node.data), "--only", "n3,n4", "--yes")
            assert done.returncode == 0, done.stderr
        start(cluster, *survivors)
        del cluster.variables["SOS_TEST_ALONE_S"]
        yield cluster, seeds, survivors


def erase(node):
    shutil.rmtree(node.data)


def rejoin(node):
    done = run_sos("rejoin", str(node.data), "--force", "--yes")
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("empty", [erase, rejoin])
def test_emptied_seeds_join_the_recovered_cluster(recovered, empty):
    cluster, seeds, survivors = recovered
    for node in seeds:
        empty(node)
    start(cluster, *seeds)

    for node in seeds:
        assert node.status()["cluster_id"] == survivors[0].status()["cluster_id"]
        assert get_settled(node, "kept").body == b"before the recovery"
    wait_roles(cluster, survivors[0], n1="voter", n2="voter", n3="voter", n4="storage")


def test_survivors_report_a_cluster_that_the_seeds_formed_in_their_absence(recovered):
    cluster, seeds, survivors = recovered
    stop(cluster, *survivors)
    for node in seeds:
        erase(node)
    start(cluster, *seeds)
    start(cluster, *survivors)

    def is_reported():
        status = survivors[1].status()
        return status["health"] != "healthy" and "second cluster" in str(status["warnings"])

    cluster.wait(is_reported, "the survivors report the second cluster")
