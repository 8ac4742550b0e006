"""A mirror works between a site that runs 0.6.0 and one that runs this build."""

from contextlib import contextmanager

import pytest

from tests.support.cluster.mirror_commands import (
    differences,
    follow,
    info,
    promote_without_source,
    put,
    rows,
    switch_back,
)
from tests.support.cluster.mirror_rights import User
from tests.support.cluster.mirrors import Sites, listing
from tests.support.cluster.operator import run_json, s3_client
from tests.support.cluster.releases import RELEASE_0_6_0, checkout
from tests.support.faults.site_link import SiteLink
from tests.support.release.upgrades import site
from tests.support.s3.bucket_settings import EXPIRY, put_policy, statement

pytestmark = pytest.mark.timeout(600)
BUCKET = "data"


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return checkout(RELEASE_0_6_0, tmp_path_factory.mktemp("old"))


@contextmanager
def mixed_site(directory, old, *, old_leads):
    """Start three nodes, one of them with ``old``, and choose which release leads.

    The leader pulls the mirror, so its release decides what the site stores about the source.
    """
    with site(directory, old, count=3) as cluster:
        first, second, last = cluster.nodes
        leader = last if old_leads else first
        if cluster.leader() is not leader:
            # One node misses a write. Of the two that run next, only `leader` can be elected.
            third = first if old_leads else last
            cluster.wait_in_sync()
            cluster.stop_node(second)
            cluster.leader()
            s3_client(leader).create_bucket(Bucket="missed")
            cluster.stop_node(third)
            cluster.start_node(second)
            cluster.wait_ready([leader, second])
            cluster.start_node(third)
            cluster.wait_ready()
            cluster.wait_in_sync()
        assert cluster.leader() is leader
        yield cluster


@contextmanager
def mirrored(source, target):
    """Mirror a bucket with paused rules and a Deny. Provide the denied user of each site."""
    with SiteLink([source.nodes[0].s3_port]) as link:
        sites = Sites(source, target, link)
        s3, users = sites.source_s3, [User(each, "denied", BUCKET) for each in (source, target)]
        s3.create_bucket(Bucket=BUCKET)
        put(sites, BUCKET, "key")
        put_policy(s3, BUCKET, statement("Deny", users[0].arn))
        s3.put_bucket_lifecycle_configuration(Bucket=BUCKET, LifecycleConfiguration=EXPIRY)
        run_json(source.nodes[0], "lifecycle", "pause")
        follow(sites, BUCKET)
        yield sites, *users


def test_failing_over_from_0_6_0_and_back(tmp_path, old):
    with (
        site(tmp_path / "a", old) as source,
        site(tmp_path / "b") as target,
        mirrored(source, target) as (sites, user, namesake),
    ):
        assert rows(sites, "verify", BUCKET)[0]["equal"] == 1
        assert not namesake.reads(BUCKET)
        found = promote_without_source(sites, BUCKET)
        unknown = {aspect for (aspect, _), text in found.items() if "did not say" in text}
        assert unknown >= {"lifecycle_pause", "quota", "encryption", "identities"}
        assert info(target, BUCKET)["lifecycle_paused"]
        assert not namesake.reads(BUCKET)

        sites.target_s3.put_object(Bucket=BUCKET, Key="later")
        assert "0.6.0" in switch_back(sites, BUCKET)["policy", "other"]
        assert listing(sites.source_s3, BUCKET).keys() == {"key", "later"}
        assert not user.reads(BUCKET)


def test_an_upgraded_mirror_keeps_its_access_and_learns_the_protection(tmp_path, old):
    with (
        site(tmp_path / "a") as source,
        site(tmp_path / "b", old) as target,
        mirrored(source, target) as (sites, _, namesake),
    ):
        run_json(source.nodes[0], "bucket", "quota", BUCKET, "--objects", "9")
        (node,), new = target.nodes, source.nodes[0].program
        for program in (new, old, new):  # Mirroring alone does not rule out a downgrade.
            target.stop_node(node)
            node.program = program
            target.start()
            rows(sites, "wait", BUCKET)
            assert namesake.reads(BUCKET)
        assert "--access source" in differences(sites, "verify", BUCKET)["policy", "more_open"]

        found = promote_without_source(sites, BUCKET)  # Each site has a key that the other lacks.
        assert found.keys() == {("identities", "stricter"), ("uncompared_rights", "other")}
        assert info(target, BUCKET)["lifecycle_paused"]
        assert not namesake.reads(BUCKET)


def test_a_target_with_a_member_of_0_6_0_reports_what_it_cannot_carry(tmp_path, old):
    with (
        site(tmp_path / "a") as source,
        mixed_site(tmp_path / "b", old, old_leads=False) as target,
        mirrored(source, target) as (sites, _, namesake),
    ):
        predicted = differences(sites, "promote", BUCKET, "--dry-run")
        assert promote_without_source(sites, BUCKET) == predicted
        assert ("policy", "more_open") in predicted
        assert namesake.reads(BUCKET)
        assert info(target, BUCKET)["lifecycle_paused"]


def test_a_target_led_by_0_6_0_reports_what_it_has_not_stored(tmp_path, old):
    with (
        site(tmp_path / "a") as source,
        mixed_site(tmp_path / "b", old, old_leads=True) as target,
        mirrored(source, target) as (sites, _, namesake),
    ):
        # The dry run fetches the source's description, which a leader of 0.6.0 does not store.
        predicted = differences(sites, "promote", BUCKET, "--dry-run")
        assert not any("did not say" in text for text in predicted.values())
        found = promote_without_source(sites, BUCKET)
        unknown = {aspect for (aspect, _), text in found.items() if "did not say" in text}
        assert unknown == {"lifecycle_pause", "quota", "encryption", "identities"}
        assert ("policy", "more_open") in found
        assert namesake.reads(BUCKET)
        assert info(target, BUCKET)["lifecycle_paused"]
