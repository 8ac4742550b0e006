"""A failover between a site of 0.8.0 and this build says what it cannot compare."""

import pytest

from tests.integration.mirror.test_commands import follow, put, rows
from tests.integration.mirror.test_present_rights import DRY_RUN, OUTDATED
from tests.integration.mirror.test_protection import differences
from tests.integration.mirror.test_rights import (
    BUCKET,
    NOTE,
    OPEN,
    create_writer,
    deny_with_slash,
    named,
    succeed,
)
from tests.integration.mirror.test_sessions import map_group, sign_on
from tests.integration.releases.test_mirror_with_0_6_0 import site
from tests.support.cluster.mirrors import Sites
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.operator import error_code, run_json
from tests.support.cluster.releases import RELEASE_0_8_0, checkout
from tests.support.faults.site_link import SiteLink

pytestmark = pytest.mark.timeout(600)


def test_source_of_0_8_0_gives_its_present_keys_but_no_groups(tmp_path):
    with (
        site(tmp_path / "a", checkout(RELEASE_0_8_0, tmp_path)) as source,
        site(tmp_path / "b") as target,
        SiteLink([source.nodes[0].s3_port]) as link,
        sign_on(*source.nodes, *target.nodes),
    ):
        sites = Sites(source, target, link)
        (old,) = source.nodes
        sites.source_s3.create_bucket(Bucket=BUCKET)
        succeed(old, "bucket", "drop-leading-slash", "enable", BUCKET)
        for node in (old, *target.nodes):
            create_writer(node, "app")
            deny_with_slash(node, "denied")
        follow(sites, BUCKET)
        found = differences(sites, *DRY_RUN)
        assert found.keys() == {NOTE}
        assert "unknown who can sign in" in found[NOTE]

        rows(sites, "pause", BUCKET)
        put(sites, BUCKET, "later")
        snapshots = run_json(old, "snapshot", "list", BUCKET)
        succeed(old, "user", "key", "delete", "app", "KEYOFAPP", "--yes")
        assert named(differences(sites, *DRY_RUN, exit_code=1)[OPEN]) == {"KEYOFAPP"}
        assert run_json(old, "snapshot", "list", BUCKET) == snapshots


def test_mirror_of_0_8_0_follows_this_build_and_stays_truthful_through_its_upgrade(tmp_path):
    release = checkout(RELEASE_0_8_0, tmp_path)
    with (
        site(tmp_path / "a") as source,
        site(tmp_path / "b", release) as target,
        SiteLink([source.nodes[0].s3_port]) as link,
        sign_on(*source.nodes, *target.nodes) as issuer,
    ):
        sites = Sites(source, target, link)
        (new,), (node,) = source.nodes, target.nodes

        def run_program(program):
            target.stop_node(node)
            node.program = program
            target.start()

        sites.source_s3.create_bucket(Bucket=BUCKET)
        succeed(new, "bucket", "drop-leading-slash", "enable", BUCKET)
        put(sites, BUCKET, "private/a")
        deny_with_slash(new, "app")
        app = deny_with_slash(node, "app")
        map_group(node, issuer, "left", "read-write")
        follow(sites, BUCKET)
        rows(sites, "pause", BUCKET)
        assert "before 0.9.0" in differences(sites, *DRY_RUN, exit_code=1)[OUTDATED]

        link.cut()
        run_program(REPOSITORY)
        found = differences(sites, *DRY_RUN, exit_code=1)
        assert "was paused" in found[OUTDATED]
        assert "unknown who can sign in" in found[NOTE]
        assert named(found[OPEN]) == {"app", "KEYOFAPP"}  # The setting needs level 21.
        assert error_code(app.get_object, Bucket=BUCKET, Key="private/a") == "AccessDenied"

        link.heal()
        rows(sites, "resume", BUCKET)
        rows(sites, "wait", BUCKET)
        run_program(release)  # It reads what this build has stored.
        assert rows(sites, "verify", BUCKET)[0]["equal"] == 1
        run_program(REPOSITORY)
        succeed(node, "cluster", "raise-level", "--yes")
        found = differences(sites, "promote", BUCKET, "--yes")
        assert found.keys() == {OPEN}
        assert "group left" in found[OPEN]
        assert error_code(app.put_object, Bucket=BUCKET, Key="private/b") == "AccessDenied"
