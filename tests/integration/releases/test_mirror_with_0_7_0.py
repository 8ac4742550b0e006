"""A mirror of a site that runs 0.7.0 says that it cannot compare rights, until the upgrade."""

import pytest

from tests.support.cluster.mirror_commands import differences, follow, put, rows, switch_back
from tests.support.cluster.mirror_rights import (
    BUCKET,
    NOTE,
    OPEN,
    create_writer,
    deny_agent,
    named,
    sids,
)
from tests.support.cluster.mirrors import Sites
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.operator import succeed
from tests.support.cluster.releases import RELEASE_0_7_0, checkout
from tests.support.faults.site_link import SiteLink
from tests.support.release.upgrades import site
from tests.support.s3.bucket_settings import put_policy

pytestmark = pytest.mark.timeout(600)


def test_failing_over_from_0_7_0_and_back_and_upgrading(tmp_path):
    with (
        site(tmp_path / "a", checkout(RELEASE_0_7_0, tmp_path)) as source,
        site(tmp_path / "b") as target,
        SiteLink([source.nodes[0].s3_port]) as link,
    ):
        sites = Sites(source, target, link)
        (node,) = source.nodes
        assert node.status()["version"] == "0.7.0"
        sites.source_s3.create_bucket(Bucket=BUCKET)
        put(sites, BUCKET, "key")
        put_policy(sites.source_s3, BUCKET, deny_agent("Old"))
        for cluster in (source, target):
            create_writer(cluster.nodes[0], "app")
        follow(sites, BUCKET)
        assert (
            "cannot tell"
            in differences(sites, "promote", BUCKET, "--yes", "--strict", exit_code=1)[NOTE]
        )
        switch_back(sites, BUCKET)  # The release reads this build's description.
        sites.add(BUCKET, "--adopt")
        rows(sites, "wait", BUCKET)

        succeed(node, "user", "key", "delete", "app", "KEYOFAPP", "--yes")
        put_policy(sites.source_s3, BUCKET, deny_agent("New"))
        assert "cannot tell" in differences(sites, "verify", BUCKET, "--strict", exit_code=1)[NOTE]

        source.stop_node(node)
        node.program = REPOSITORY
        source.start()
        rows(sites, "wait", BUCKET)
        assert named(differences(sites, "promote", BUCKET, "--yes")[OPEN]) == {"KEYOFAPP"}
        assert sids(sites.target_s3) == ["New"]
