"""Copies that share bytes look like those of 0.9.0, which stores them again and can mirror them."""

import pytest

from sos.base.features import LEVEL, LEVEL_SERVED_MIN
from tests.support.cluster.fragments import WAIT_S
from tests.support.cluster.mirrors import Sites
from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.objects import blobs_on_disk
from tests.support.cluster.operator import s3_client, succeed
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.faults.site_link import SiteLink
from tests.support.release.upgrades import stop, wait_level
from tests.support.s3.shared_copies import describe_all, make_copies, put_sources


@pytest.fixture
def old(tmp_path):
    (tree := tmp_path / "tree").mkdir()
    with Cluster(tmp_path / "old", count=1) as cluster:
        cluster.nodes[0].program = checkout(RELEASE_0_9_0, tree)
        cluster.start(ready_s=WAIT_S)
        wait_level(cluster.nodes[0], LEVEL_SERVED_MIN)
        yield cluster


def copy_all(node, bucket):
    """Return each copy's bytes, what clients see of the copies, and their number of new files."""
    s3 = s3_client(node)
    put_sources(s3, bucket)
    before = blobs_on_disk(node)
    expected = make_copies(s3, bucket)
    return expected, describe_all(s3, bucket, expected), len(blobs_on_disk(node) - before)


def test_copies_share_bytes_only_from_the_new_level_and_look_the_same(old):
    (node,) = old.nodes
    _, *released = copy_all(node, "released")
    stop(old, node)
    node.program = REPOSITORY
    old.start(ready_s=WAIT_S)

    _, *upgraded = copy_all(node, "upgraded")
    wait_level(node, LEVEL_SERVED_MIN)
    succeed(node, "cluster", "raise-level", "--yes")
    wait_level(node, LEVEL)
    _, *raised = copy_all(node, "raised")

    assert upgraded == released
    assert raised == [released[0], 0]


@pytest.mark.parametrize("is_target_old", [True, False])
def test_copies_are_mirrored_between_the_releases(old, tmp_path, is_target_old):
    with Cluster(tmp_path / "new", count=1) as new:
        new.start()
        source, target = (new, old) if is_target_old else (old, new)
        expected, seen, _ = copy_all(source.nodes[0], "data")
        with SiteLink([source.nodes[0].s3_port]) as link:
            sites = Sites(source, target, link)
            sites.add("data")
            sites.wait_equal("data")

            verified = sites.mirror("verify", "data")

            assert verified.exit_code == 0, verified.output
            assert describe_all(sites.target_s3, "data", expected) == seen
