"""A grant to write in a folder includes its history, which must not disturb 0.8.0."""

import pytest

from tests.support.cluster.identity import aws_client
from tests.support.cluster.mirror_commands import differences, follow
from tests.support.cluster.mirror_rights import BUCKET, DRY_RUN, NOTE
from tests.support.cluster.mirrors import Sites
from tests.support.cluster.operator import run, run_json, s3_client
from tests.support.cluster.releases import RELEASE_0_8_0, checkout
from tests.support.faults.site_link import SiteLink
from tests.support.release.upgrades import site, start_upgraded, stop

pytestmark = pytest.mark.timeout(600)


def folder(prefix):
    return "app", "--bucket", BUCKET, "--prefix", prefix


def may_restore(node):
    return "sos:ReadSnapshot" in str(run_json(node, "user", "show", "app"))


def test_either_release_edits_the_grants_until_the_level_rises(tmp_path):
    with site(tmp_path / "site", checkout(RELEASE_0_8_0, tmp_path), count=3) as cluster:
        cluster.wait_in_sync()
        new, _, old = cluster.nodes
        s3_client(new).create_bucket(Bucket=BUCKET)
        for command, prefix in (("create", "a/"), ("set-access", "b/"), ("add-access", "c/")):
            done = run(new, "user", command, *folder(prefix), "--access", "write")
            assert (done.exit_code, "warning" in done.stderr) == (0, False), done.stderr
            run_json(old, "user", "add-access", "app", "--bucket", "other", "--access", "write")
            run_json(old, "user", "remove-access", "app", "--bucket", "other")
        grants = run_json(old, "user", "show", "app")["Grants"]
        assert [grant["Prefix"] for grant in grants] == ["b/", "c/"]

        stop(cluster, old)
        start_upgraded(cluster, old)
        run_json(new, "user", "add-access", *folder("b/"), "--access", "write")
        assert (may_restore(new), new.status()["level"]) == (False, 20)
        run_json(new, "cluster", "raise-level", "--yes")
        run_json(new, "user", "add-access", *folder("b/"), "--access", "write")
        assert may_restore(new)


@pytest.mark.parametrize("older_site", ["source", "mirror"])
def test_the_same_grant_at_both_sites_is_no_difference(tmp_path, older_site):
    releases = {older_site: checkout(RELEASE_0_8_0, tmp_path)}
    with (
        site(tmp_path / "a", releases.get("source")) as source,
        site(tmp_path / "b", releases.get("mirror")) as target,
        SiteLink([source.nodes[0].s3_port]) as link,
    ):
        sites = Sites(source, target, link)
        sites.source_s3.create_bucket(Bucket=BUCKET)
        for node in (*source.nodes, *target.nodes):
            aws_client(node, "iam").create_user(UserName="app")
            run_json(node, "user", "set-access", *folder("in/"), "--access", "write")
        assert may_restore(source.nodes[0]) != may_restore(target.nodes[0])
        follow(sites, BUCKET)
        assert differences(sites, *DRY_RUN).keys() <= {NOTE}
