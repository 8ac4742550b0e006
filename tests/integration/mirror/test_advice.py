"""What the commands say about a mirror, and about copies of it, is true and can be followed."""

import re

import pytest

from sos.client import Client
from tests.support.cluster.mirror_commands import differences, follow, info, new_key, put, rows
from tests.support.cluster.mirror_rights import User
from tests.support.cluster.mirrors import put_read_policy, two_sites
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import run, run_json, s3_client
from tests.support.cluster.restores import admin_of, sos_json
from tests.support.s3.bucket_settings import EXPIRY, put_policy, statement


@pytest.fixture(scope="module")
def sites(tmp_path_factory):
    with two_sites(tmp_path_factory.mktemp("sites")) as started:
        yield started


@pytest.fixture(scope="module")
def guarded(sites):
    """A mirror whose source has a legal hold, and a Deny for the user "denied"."""
    sites.source_s3.create_bucket(Bucket="guarded", ObjectLockEnabledForBucket=True)
    put(sites, "guarded", "key", ObjectLockLegalHoldStatus="ON")
    put_policy(sites.source_s3, "guarded", statement("Deny", User(sites.source, "denied").arn))
    follow(sites, "guarded")
    return "guarded"


def kinds(report):
    return {(one["aspect"], one["consequence"]) for one in report["protection_differences"]}


def test_a_carried_pause_outlasts_the_pause_of_the_cluster(sites):
    (source,), (target,), s3 = sites.source.nodes, sites.target.nodes, sites.source_s3
    s3.create_bucket(Bucket="paused")
    s3.put_bucket_lifecycle_configuration(Bucket="paused", LifecycleConfiguration=EXPIRY)
    run_json(source, "lifecycle", "pause", "paused")
    follow(sites, "paused")
    run_json(target, "lifecycle", "pause")
    (row,) = rows(sites, "promote", "paused", "--yes")
    run_json(target, "lifecycle", "resume")
    assert info(sites.target, "paused")["lifecycle_paused"]

    (advice,) = re.findall(r"`sos (.*)`", "\n".join(row["changes"]))
    run_json(target, *advice.split())
    assert not info(sites.target, "paused")["lifecycle_paused"]


def test_a_promotion_says_that_it_removes_the_public_access_block(sites):
    sites.source_s3.create_bucket(Bucket="open")
    sites.source_s3.delete_public_access_block(Bucket="open")
    follow(sites, "open")
    (row,) = rows(sites, "promote", "open", "--dry-run")
    assert row["changes"] == ["remove the public access block"]


def test_a_promotion_says_what_becomes_public(sites):
    sites.source_s3.create_bucket(Bucket="published")
    run_json(sites.source.nodes[0], "bucket", "public", "published", "--prefix", "pub/")
    follow(sites, "published")
    access = (
        "public through policy statement 'SosPublicRead': "
        "everyone can read keys that start with 'pub/'\n"
    )
    for flags in (["--dry-run"], [], ["--yes"]):  # Without a flag, the question gets no answer.
        assert not info(sites.target, "published")["is_public"]
        shown = sites.mirror("promote", "published", *flags).stdout
        assert f"change: make the bucket {access}" in shown
    assert access in run(sites.target.nodes[0], "bucket", "show", "published").stdout


def test_a_promotion_quotes_other_public_statements_unless_they_are_blocked(sites):
    def changes():
        return "\n".join(rows(sites, "promote", "custom", "--dry-run")[0]["changes"])

    s3 = sites.source_s3
    s3.create_bucket(Bucket="custom")
    put_read_policy(s3, "custom", "Allow", "pub/*")
    follow(sites, "custom")
    assert re.search(r"public through policy statement 1\n.*GetObject.*custom/pub/\*", changes())
    block = {"RestrictPublicBuckets": True}
    s3.put_public_access_block(Bucket="custom", PublicAccessBlockConfiguration=block)
    assert changes() == "replace the public access block\nadd the policy"


def test_an_adoption_reports_shared_bytes_as_a_logical_size(sites):
    (target,) = sites.target.nodes
    for s3 in (sites.source_s3, sites.target_s3):
        s3.create_bucket(Bucket="same")
        s3.put_object(Bucket="same", Key="large", Body=bytes(1 << 20))
    sites.add("same", "--adopt")
    (row,) = rows(sites, "wait", "same")
    shown = run(target, "snapshot", "list", "same").stdout
    assert "MiB by snapshots and history (logical size, including bytes that" in shown
    for command in (["bucket", "show", "same"], ["status"]):
        assert "MiB retained (logical size)" in run(target, *command).stdout
    run_json(target, "snapshot", "delete", "same", row["adopted_snapshot"])
    sites.target.wait(lambda: not info(sites.target, "same")["retained_bytes"], "it is freed")


def test_what_no_mirror_carries_is_named_but_passes_strict(sites):
    s3 = sites.source_s3
    s3.create_bucket(Bucket="busy")
    s3.put_bucket_versioning(Bucket="busy", VersioningConfiguration={"Status": "Enabled"})
    for _ in range(2):
        put(sites, "busy", "key")
    s3.create_multipart_upload(Bucket="busy", Key="unfinished")
    Client(s3).snapshots("busy").create("own")
    follow(sites, "busy")
    found = differences(sites, "verify", "busy", "--strict")
    assert {aspect for aspect, _ in found} == {"versions", "uploads", "history"}


def test_a_source_shows_the_key_of_the_user_who_mirrors(sites):
    key = new_key(sites, "--policy", "SOSMirrorAccess")
    sites.source_s3.create_bucket(Bucket="shown")
    follow(sites, "shown", key=key)
    assert [one["access_key"] for one in info(sites.source, "shown")["mirrored_by"]] == [key[0]]


def test_a_fork_of_a_mirror_names_the_deny_that_it_omits(sites, guarded):
    words = "bucket", "fork", guarded, "fork", *admin_of(sites.target.nodes[0])
    assert ("policy", "more_open") in kinds(sos_json(*words, SOS_ROOT_ACCESS_KEY=ROOT_ACCESS_KEY))


def test_an_import_of_a_mirror_keeps_the_deny_and_names_the_locks(sites, guarded, tmp_path):
    keys = {"AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY}
    with Cluster(tmp_path, count=1) as third:
        third.start()
        (node,), url = third.nodes, sites.target.nodes[0].endpoint
        for _ in range(2):
            report = sos_json("import", "--from", url, "--bucket", guarded, *admin_of(node), **keys)
        assert s3_client(node).get_object(Bucket=guarded, Key="key")["Body"].read() == b"x"
        assert not User(third, "denied", guarded).reads(guarded)
        assert {(one, "more_deletable") for one in ("object_lock", "object_locks")} <= kinds(report)
