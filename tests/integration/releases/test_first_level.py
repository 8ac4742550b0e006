"""A new store has the level of the release that creates it, whenever its first start ends."""

import pytest

from sos.base.errors import EXIT_USAGE
from sos.base.features import LEVEL, LEVEL_SERVED_MIN
from tests.support.cluster.fragments import WAIT_S
from tests.support.cluster.nodes import MASTER_KEY, REPOSITORY, Cluster
from tests.support.cluster.objects import until
from tests.support.cluster.operator import s3_client
from tests.support.cluster.releases import RELEASE_0_9_0, checkout


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return checkout(RELEASE_0_9_0, tmp_path_factory.mktemp("old"))


def read(path):
    return path.read_text() if path.exists() else ""


@pytest.mark.parametrize("environment", [{}, {"SOS_MASTER_KEY": MASTER_KEY}], ids=["plain", "key"])
def test_store_that_is_killed_after_its_first_write_has_the_level(tmp_path, environment):
    with Cluster(tmp_path, count=1, environment=environment) as cluster:
        (node,) = cluster.nodes
        cluster.start(ready_s=WAIT_S)
        s3_client(node).create_bucket(Bucket="first")
        node.kill()

        cluster.start(ready_s=WAIT_S)

        assert node.status()["level"] == LEVEL
        assert "cluster.level.raised" not in node.log_path.read_text()


def test_store_that_is_killed_before_it_has_a_catalog_has_the_level(tmp_path, old):
    with Cluster(tmp_path, count=1) as cluster:
        (node,) = cluster.nodes
        node.environment["SOS_FAILPOINTS"] = "join.after_formed=kill"
        cluster.start_node(node)
        until(lambda: '"formed"' in read(node.data / "identity"), "the node is formed", WAIT_S)
        node.kill()
        del node.environment["SOS_FAILPOINTS"]

        identity = read(node.data / "identity")
        node.program = old
        cluster.start_node(node)
        assert node.process.wait(WAIT_S) == EXIT_USAGE
        assert "made by a newer sos" in node.log_path.read_text()
        assert read(node.data / "identity") == identity
        node.kill()

        node.program = REPOSITORY
        cluster.start(ready_s=WAIT_S)
        assert node.status()["level"] == LEVEL


def test_formation_waits_until_a_seed_on_0_9_0_is_upgraded(tmp_path, old):
    with Cluster(tmp_path, count=2) as cluster:
        first, second = cluster.nodes
        second.program = old
        for node in cluster.nodes:
            cluster.start_node(node)
        cluster.wait(lambda: "so upgrade n2" in read(first.log_path), "advice", deadline_s=WAIT_S)

        second.kill()
        second.program = REPOSITORY
        cluster.start_node(second)
        cluster.wait_ready(deadline_s=WAIT_S)

        assert [node.status()["level"] for node in cluster.nodes] == [LEVEL] * 2


def test_cluster_that_0_9_0_creates_waits_for_its_upgrade_and_is_migrated(tmp_path, old):
    with Cluster(tmp_path, count=2) as cluster:
        first, second = cluster.nodes
        first.program = old
        for node in cluster.nodes:
            cluster.start_node(node)
        cluster.wait(lambda: "n1 runs 0.9.0" in read(second.log_path), "advice", deadline_s=WAIT_S)

        first.kill()
        first.program = REPOSITORY
        cluster.start_node(first)
        cluster.wait_ready(deadline_s=WAIT_S)

        assert [node.status()["level"] for node in cluster.nodes] == [LEVEL_SERVED_MIN] * 2
