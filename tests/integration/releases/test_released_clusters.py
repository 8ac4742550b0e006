"""This build starts on all nodes of a cluster that a release left behind in a crash.

In each fixture, one member lags, and the other two have entries that they have not applied.
"""

from contextlib import contextmanager

import pytest

from sos.base.features import LEVEL_TRUSTED_TIME
from tests.support.cluster.admin_requests import set_quota
from tests.support.cluster.fragments import wait_encoded
from tests.support.cluster.node_tls import wait_required
from tests.support.cluster.objects import catalog_view, check_digests, content
from tests.support.cluster.operator import error_code, s3_client
from tests.support.release.fixtures import WAIT_S, Fixture
from tests.support.release.upgrades import stop_and_verify

pytestmark = pytest.mark.timeout(400)
ROLES = ("leader", "follower", "lagging")
BODY = content("new", 50_000)


@contextmanager
def crashed(release, directory):
    """Yield the fixture, its cluster, and the nodes in the order of ``ROLES``."""
    fixture = Fixture(f"{release}-cluster", directory)
    with fixture.cluster() as cluster:
        nodes = {node.name: node for node in cluster.nodes}
        yield fixture, cluster, *(nodes[fixture.manifest[role]] for role in ROLES)


def applied_keys(node):
    """Return the keys of the bucket ``late`` in a stopped node's catalog, or None without it."""
    with catalog_view(node) as view:
        assert view.level() < LEVEL_TRUSTED_TIME
        if (bucket := view.bucket("late")) is None:
            return None
        keys = ("missed", "inline", "blob", "unanswered")
        return {key for key in keys if view.object(bucket.bucket_id, key)}


def has_holder_index(node):
    with catalog_view(node) as view:
        return view.has_holder_index()


def check_serving(fixture, nodes):
    s3_client(nodes[0]).put_object(Bucket="late", Key="new", Body=BODY)
    for node in nodes:
        fixture.check(node)
        assert s3_client(node).get_object(Bucket="late", Key="new")["Body"].read() == BODY


def check_parts_are_counted(cluster):
    """0.3.0 did not count the bytes of parts, which a quota includes."""
    for node in cluster.nodes:
        with catalog_view(node) as view:
            usage = view.usage(view.bucket("uploads"))
        assert (usage.upload_count, usage.part_bytes, usage.is_counting) == (70, 11_200, False)
    set_quota(node, "uploads", bytes=11_200)
    s3 = s3_client(node)
    write = {"Bucket": "uploads", "Key": "key", "Body": bytes(10)}
    assert error_code(s3.put_object, **write) == "QuotaExceeded"
    upload = s3.list_multipart_uploads(Bucket="uploads")["Uploads"][0]
    s3.abort_multipart_upload(Bucket="uploads", Key=upload["Key"], UploadId=upload["UploadId"])
    s3.put_object(**write)


def check_whole_cluster(fixture, cluster):
    cluster.wait_in_sync(deadline_s=WAIT_S)
    check_serving(fixture, cluster.nodes)
    if fixture.manifest["release"] == "0.3.0":
        check_parts_are_counted(cluster)
    else:
        wait_encoded(cluster, "2+1")
    wait_required(cluster)
    check_digests(cluster)
    assert {node.status()["level"] for node in cluster.nodes} == {LEVEL_TRUSTED_TIME}
    stop_and_verify(cluster)


@pytest.mark.parametrize("release", ["0.3.0", "0.6.0", "0.8.0"])
@pytest.mark.long_except("0.6.0")
def test_unapplied_entries_are_applied_and_the_lagging_member_catches_up(tmp_path, release):
    with crashed(release, tmp_path) as (fixture, cluster, leader, follower, lagging):
        assert applied_keys(leader) == {"missed", "inline", "blob"}
        assert applied_keys(follower) == {"missed"}
        assert applied_keys(lagging) is None

        cluster.start(ready_s=WAIT_S)

        check_whole_cluster(fixture, cluster)


@pytest.mark.parametrize("release", ["0.3.0", "0.8.0"])
@pytest.mark.long_except("0.8.0")
def test_majority_serves_without_the_dead_leader_which_returns_later(tmp_path, release):
    with crashed(release, tmp_path) as (fixture, cluster, leader, *survivors):
        for node in survivors:
            cluster.start_node(node)
        cluster.wait_ready(survivors, deadline_s=WAIT_S)

        check_serving(fixture, survivors)
        assert {node.status()["level"] for node in survivors} == {LEVEL_TRUSTED_TIME}

        cluster.start_node(leader)
        cluster.wait_ready(deadline_s=WAIT_S)
        check_whole_cluster(fixture, cluster)


@pytest.mark.parametrize("release", ["0.3.0", "0.8.0"])
@pytest.mark.long_except("0.3.0")
def test_migration_continues_after_all_nodes_are_killed(tmp_path, release):
    paused = tmp_path / "paused"
    with crashed(release, tmp_path) as (fixture, cluster, *_):
        for node in cluster.nodes:
            node.environment = {"SOS_FAILPOINTS": f"migration.step=pause:{paused}"}
            cluster.start_node(node)
        cluster.wait(paused.exists, "the migration has begun", deadline_s=WAIT_S)
        for node in cluster.nodes:
            node.kill()
            node.environment = {}
        for node in cluster.nodes:  # The level's entry is committed, and no node has applied it.
            with catalog_view(node) as view:
                assert view.level() < LEVEL_TRUSTED_TIME

        cluster.start(ready_s=WAIT_S)

        check_whole_cluster(fixture, cluster)
