"""A failover between a site of 0.8.0 and this build says what it cannot compare."""

import pytest

from tests.support.cluster.identity import allow
from tests.support.cluster.kms_label import REPORTED_ARN
from tests.support.cluster.mirror_commands import differences, follow, put, rows
from tests.support.cluster.mirror_rights import (
    BUCKET,
    DRY_RUN,
    NOTE,
    OPEN,
    OUTDATED,
    create_with,
    create_writer,
    deny_with_slash,
    named,
    put_restricted_public_policy,
)
from tests.support.cluster.mirrors import Sites, no_large_body_is_sent, two_sites
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.objects import MIB
from tests.support.cluster.operator import error_code, run_json, succeed
from tests.support.cluster.releases import RELEASE_0_8_0, checkout
from tests.support.faults.site_link import SiteLink
from tests.support.oidc.console_sign_in import map_group, sign_on
from tests.support.release.upgrades import site
from tests.support.s3.kms import default_of, encryption_of, set_kms_default
from tests.support.s3.minio_volumes import content

pytestmark = pytest.mark.timeout(600)


def run_program(cluster, program):
    (node,) = cluster.nodes
    cluster.stop_node(node)
    node.program = program
    cluster.start()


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
            create_with(node, "ops", allow("iam:*"))
            succeed(node, "user", "create", "guest", "--no-key")
        put_restricted_public_policy(sites.source_s3)
        follow(sites, BUCKET)
        found = differences(sites, *DRY_RUN, exit_code=1)
        assert found.keys() == {NOTE}
        assert "unknown who can sign in" in found[NOTE]
        assert "can also grant rights there: user ops, key KEYOFOPS." in found[NOTE]

        rows(sites, "pause", BUCKET)
        put(sites, BUCKET, "later")
        snapshots = run_json(old, "snapshot", "list", BUCKET)
        succeed(old, "user", "key", "delete", "app", "KEYOFAPP", "--yes")
        succeed(old, "user", "delete", "ops", "--force", "--yes")
        succeed(old, "user", "disable", "guest")
        found = differences(sites, *DRY_RUN, exit_code=1)
        assert named(found[OPEN]) == {"KEYOFAPP", "ops", "KEYOFOPS", "guest"}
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
        run_program(target, REPOSITORY)
        found = differences(sites, *DRY_RUN, exit_code=1)
        assert "was paused" in found[OUTDATED]
        assert "unknown who can sign in" in found[NOTE]
        assert named(found[OPEN]) == {"app", "KEYOFAPP"}  # The setting needs level 21.
        assert error_code(app.get_object, Bucket=BUCKET, Key="private/a") == "AccessDenied"

        link.heal()
        rows(sites, "resume", BUCKET)
        rows(sites, "wait", BUCKET)
        run_program(target, release)  # It reads what this build has stored.
        assert rows(sites, "verify", BUCKET)[0]["equal"] == 1
        run_program(target, REPOSITORY)
        succeed(node, "cluster", "raise-level", "--yes")
        found = differences(sites, "promote", BUCKET, "--yes")
        assert found.keys() == {OPEN}
        assert "group left" in found[OPEN]
        assert error_code(app.put_object, Bucket=BUCKET, Key="private/b") == "AccessDenied"


def test_pause_below_level_21_fails_strict_until_the_source_has_answered_again(tmp_path):
    release = checkout(RELEASE_0_8_0, tmp_path)
    with (
        site(tmp_path / "a") as source,
        site(tmp_path / "b", release) as target,
        SiteLink([source.nodes[0].s3_port]) as link,
    ):
        sites = Sites(source, target, link)
        sites.source_s3.create_bucket(Bucket=BUCKET)
        for node in (*source.nodes, *target.nodes):
            create_with(node, "ops", allow("iam:*"))
        follow(sites, BUCKET)
        assert "ops" not in str(differences(sites, "promote", BUCKET, "--dry-run"))

        run_program(target, REPOSITORY)
        rows(sites, "pause", BUCKET)
        link.cut()
        rows(sites, "resume", BUCKET)
        assert "was paused" in differences(sites, *DRY_RUN, exit_code=1)[OUTDATED]
        run_program(target, release)  # Nothing was stored that rules out a downgrade.
        assert rows(sites, "list")[0]["has_source_settings"]
        run_program(target, REPOSITORY)
        assert "was paused" in differences(sites, *DRY_RUN, exit_code=1)[OUTDATED]

        link.heal()
        rows(sites, "wait", BUCKET)
        link.cut()
        for _ in range(3):  # Each raises the mirror's revision, as a pause does.
            assert differences(sites, *DRY_RUN, exit_code=1).keys() == {NOTE}


def test_mirror_of_0_8_0_gets_sse_s3_and_says_so_until_its_upgrade_brings_the_labels(tmp_path):
    body = content(2 * MIB)
    with two_sites(tmp_path) as sites:
        run_program(sites.target, checkout(RELEASE_0_8_0, tmp_path))
        sites.source_s3.create_bucket(Bucket=BUCKET)
        set_kms_default(sites.source_s3, BUCKET, "sos")
        put(sites, BUCKET, "small")
        put(sites, BUCKET, "large", body)
        put(sites, BUCKET, "plain", body, ServerSideEncryption="AES256")
        follow(sites, BUCKET)
        plain = dict.fromkeys(("small", "large", "plain"), ("AES256", None))
        assert encryption_of(sites.target_s3, BUCKET) == plain
        assert sites.target_s3.get_object(Bucket=BUCKET, Key="large")["Body"].read() == body

        with no_large_body_is_sent(sites.link):
            done = sites.mirror("verify", BUCKET)
            sites.source_s3.put_object_tagging(
                Bucket=BUCKET, Key="large", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]}
            )
            rows(sites, "wait", BUCKET)
        assert done.exit_code == 1
        assert f"{BUCKET}/large: differs in encryption" in done.output
        assert "1 equal, 2 different" in done.output
        assert "a setting of a newer release. Upgrade this cluster" in done.output

        run_program(sites.target, REPOSITORY)
        labelled = plain | dict.fromkeys(("small", "large"), ("aws:kms", REPORTED_ARN))
        sites.target.wait(
            lambda: encryption_of(sites.target_s3, BUCKET) == labelled, "the labels arrive"
        )
        with no_large_body_is_sent(sites.link):
            rows(sites, "wait", BUCKET)
            assert sites.mirror("verify", BUCKET, "--strict").exit_code == 0
        rows(sites, "promote", BUCKET, "--yes")
        assert default_of(sites.target_s3, BUCKET) == ("aws:kms", "sos")
