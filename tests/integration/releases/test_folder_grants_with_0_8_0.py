"""A grant to write in a folder includes its history, which must not disturb 0.8.0."""

import re
import shlex

import pytest

from tests.support.cluster.identity import aws_client
from tests.support.cluster.mirror_commands import differences, follow
from tests.support.cluster.mirror_rights import BUCKET, DRY_RUN, NOTE, OPEN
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
        assert differences(sites, "promote", BUCKET, "--dry-run").keys() <= {NOTE}


def test_failover_reports_a_grant_that_has_its_history_at_one_site_only(tmp_path):
    with (
        site(tmp_path / "a", checkout(RELEASE_0_8_0, tmp_path)) as source,
        site(tmp_path / "b") as target,
        SiteLink([source.nodes[0].s3_port]) as link,
    ):
        sites = Sites(source, target, link)
        sites.source_s3.create_bucket(Bucket=BUCKET)
        (old,), (new,) = source.nodes, target.nodes
        for node in (old, new):
            aws_client(node, "iam").create_user(UserName="app")
            for prefix in ("a/", "b/"):
                run_json(node, "user", "add-access", *folder(prefix), "--access", "write")
        follow(sites, BUCKET)
        found = differences(sites, *DRY_RUN, exit_code=1)
        assert "read the history of a prefix there: user app." in found[NOTE]

        stop(source, old)
        start_upgraded(source, old)
        run_json(old, "cluster", "raise-level", "--yes")
        for prefix in ("a/", "b/"):
            found = differences(sites, *DRY_RUN, exit_code=1)
            assert "user app can read the history of a prefix here" in found[OPEN]
            assert "`sos user add-access` at the source" in found[OPEN]
            run_json(old, "user", "add-access", *folder(prefix), "--access", "write")
        assert differences(sites, *DRY_RUN) == {}


def test_suggested_grant_adds_no_history_that_the_source_lacks(tmp_path):
    with (
        site(tmp_path / "a", checkout(RELEASE_0_8_0, tmp_path)) as source,
        site(tmp_path / "b") as target,
        SiteLink([source.nodes[0].s3_port]) as link,
    ):
        sites = Sites(source, target, link)
        sites.source_s3.create_bucket(Bucket=BUCKET)
        (old,), (new,) = source.nodes, target.nodes
        for node, place in ((old, folder("in/")), (new, ("app", "--bucket", BUCKET))):
            aws_client(node, "iam").create_user(UserName="app")
            run_json(node, "user", "add-access", *place, "--access", "write")
        stop(source, old)
        start_upgraded(source, old)
        follow(sites, BUCKET)

        advice = differences(sites, *DRY_RUN, exit_code=1)[OPEN]
        for command in re.findall(r"Run `sos (.*?)`", advice):
            run_json(new, *shlex.split(command))

        assert [grant["Prefix"] for grant in run_json(new, "user", "show", "app")["Grants"]] == [
            "in/"
        ]
        assert not may_restore(new)
        assert OPEN not in differences(sites, *DRY_RUN, exit_code=1)
