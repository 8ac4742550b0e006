"""A bucket keeps its protection on its mirror, after a promotion, and on the way back."""

import json
import uuid
from datetime import UTC, datetime
from functools import partial

import pytest

from sos.client import Client
from tests.support.cluster.encryption import BUCKET_DEFAULT
from tests.support.cluster.mirror_commands import (
    differences,
    failure,
    follow,
    info,
    planned,
    promote_without_source,
    put,
    rows,
    switch_back,
)
from tests.support.cluster.mirror_rights import User, reads
from tests.support.cluster.mirrors import listing, two_sites
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import error_code, http_status, run, run_json, s3_client
from tests.support.s3.bucket_settings import EXPIRY, put_policy, put_public_acl, statement


@pytest.fixture(scope="module")
def sites(tmp_path_factory):
    with two_sites(tmp_path_factory.mktemp("sites")) as started:
        yield started


@pytest.fixture
def bucket(sites):
    name = f"b-{uuid.uuid4().hex[:8]}"
    sites.source_s3.create_bucket(Bucket=name)
    put(sites, name, "key")
    yield name
    sites.link.heal()
    sites.mirror("delete", "--all", "--yes")


def test_a_plain_bucket_passes_every_strict_command(sites, bucket):
    assert differences(sites, "create", bucket, "--from", sites.link.url, "--strict") == {}
    rows(sites, "wait", bucket)
    for words in ("verify", "promote --dry-run", "promote --yes"):
        assert differences(sites, *words.split(), bucket, "--strict") == {}


def test_a_promotion_without_the_source_keeps_pause_quota_and_encryption(sites, bucket, request):
    (source,), s3 = sites.source.nodes, sites.target_s3
    sites.source_s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=EXPIRY)
    follow(sites, bucket)
    for change, undo in (("lifecycle pause", "resume"), ("encryption enable", "disable")):
        assert run(source, *change.split()).exit_code == 0
        request.addfinalizer(partial(run, source, change.split()[0], undo))
    run_json(source, "bucket", "quota", bucket, "--objects", "2")

    def changes():  # This request does not make the mirror ask its source.
        return " ".join(planned(sites, bucket)["changes"])

    sites.target.wait(lambda: "quota" in changes(), "the idle mirror learns of the quota")
    assert f"`sos lifecycle resume {bucket}`" in changes()
    assert promote_without_source(sites, bucket) == {}
    assert info(sites.target, bucket)["lifecycle_paused"]
    assert s3.put_object(Bucket=bucket, Key="new")["ServerSideEncryption"] == "AES256"
    assert error_code(s3.put_object, Bucket=bucket, Key="third") == "QuotaExceeded"


def test_the_denies_of_the_source_apply_on_the_mirror_as_they_change(sites, bucket):
    denial = statement("Deny", User(sites.source, bucket, bucket).arn)
    put_policy(sites.source_s3, bucket, denial)
    follow(sites, bucket)
    assert reads(sites.target_s3, bucket)
    namesake = User(sites.target, bucket, bucket)
    assert not namesake.reads(bucket)

    sites.source_s3.delete_bucket_policy(Bucket=bucket)
    sites.target.wait(lambda: namesake.reads(bucket), "the Deny ends")
    put_policy(sites.source_s3, bucket, denial)
    sites.target.wait(lambda: not namesake.reads(bucket), "the Deny returns")
    put_policy(sites.target_s3, bucket, statement("Allow", namesake.arn))
    assert not namesake.reads(bucket)

    rows(sites, "set", bucket, "--access", "own")
    assert namesake.reads(bucket)
    assert ("policy", "more_open") in differences(sites, "verify", bucket)
    rows(sites, "verify", bucket, "--strict", exit_code=1)
    rows(sites, "set", bucket, "--access", "source")
    assert not namesake.reads(bucket)
    assert ("policy", "more_open") not in differences(sites, "delete", bucket, "--yes")
    assert not namesake.reads(bucket)


@pytest.mark.parametrize("confirms", [False, True])
def test_failing_over_and_back_keeps_the_policy(sites, bucket, confirms):
    (denied, guest), (far_denied, far_guest) = (
        (User(site, f"{bucket}-denied", bucket), User(site, f"{bucket}-guest"))
        for site in (sites.source, sites.target)
    )
    outside = {"StringNotEquals": {"aws:PrincipalAccount": denied.arn.split(":")[4]}}
    named = statement("Deny", denied.arn), statement("Allow", guest.arn)
    put_policy(sites.source_s3, bucket, *named, statement("Deny", Condition=outside))
    before = json.loads(sites.source_s3.get_bucket_policy(Bucket=bucket)["Policy"])
    follow(sites, bucket)
    assert not far_guest.reads(bucket)

    found = promote_without_source(sites, bucket, *["--allow-namesakes"] * confirms)
    assert (("policy", "stricter") in found) != confirms
    assert (far_denied.reads(bucket), far_guest.reads(bucket)) == (False, confirms)
    assert reads(sites.target_s3, bucket)

    switch_back(sites, bucket)
    assert (denied.reads(bucket), guest.reads(bucket)) == (False, True)
    assert json.loads(sites.source_s3.get_bucket_policy(Bucket=bucket)["Policy"]) == before


def test_a_grant_that_was_revoked_meanwhile_does_not_return(sites, bucket):
    guest = User(sites.source, bucket)
    put_policy(sites.source_s3, bucket, statement("Allow", guest.arn))
    follow(sites, bucket)
    promote_without_source(sites, bucket)
    sites.target_s3.delete_bucket_policy(Bucket=bucket)
    switch_back(sites, bucket)
    assert not guest.reads(bucket)


def test_a_dry_run_names_the_missing_users_and_keys_and_changes_nothing(sites, bucket):
    user, stranger = User(sites.source, f"{bucket}-app", bucket), User(sites.source, f"{bucket}-no")
    sites.source_s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=EXPIRY)
    early = differences(sites, "create", bucket, "--from", sites.link.url)
    assert user.key[0] in early["identities", "stricter"]
    rows(sites, "wait", bucket)
    sites.link.cut()

    text = failure(sites, "promote", bucket, "--dry-run", "--strict", "--timeout", "1s")
    assert all(word in text for word in (f"{bucket}-app", user.key[0], "lifecycle"))
    assert not any(word in text for word in (user.key[1], f"{bucket}-no", stranger.key[0]))
    assert error_code(sites.target_s3.put_object, Bucket=bucket, Key="k") == "AccessDenied"
    rows(sites, "promote", bucket, "--yes", "--strict", "--timeout", "1s", exit_code=1)
    sites.target_s3.put_object(Bucket=bucket, Key="k")


def test_a_key_that_is_limited_to_the_bucket_learns_of_no_other_key(sites, bucket):
    user = User(sites.source, f"{bucket}-app", bucket)
    made = run_json(sites.source.nodes[0], "key", "create", "--bucket", bucket)
    received = []
    sites.link.alter = lambda data: received.append(data) or data
    follow(sites, bucket, key=(made["access_key"], made["secret_key"]))
    sites.link.alter = bytes
    assert user.key[0].encode() not in b"".join(received)
    assert "did not say" in differences(sites, "verify", bucket)["identities", "other"]


def test_an_adopted_bucket_is_private_until_its_access_is_restored(sites, bucket):
    s3, url = sites.target_s3, f"{sites.target.nodes[0].endpoint}/{bucket}"
    s3.create_bucket(Bucket=bucket)
    put_public_acl(s3, bucket)
    put_policy(s3, bucket, statement("Allow"))
    added = differences(sites, "create", bucket, "--adopt", "--from", sites.link.url)
    assert "--access own" in added["policy", "stricter"]
    rows(sites, "wait", bucket)
    assert (http_status(url), http_status(f"{url}/key")) == (403, 403)

    rows(sites, "set", bucket, "--access", "own")
    assert (http_status(url), http_status(f"{url}/key")) == (200, 200)
    found = differences(sites, "verify", bucket)
    assert {("policy", "more_open"), ("acl", "more_open")} <= found.keys()


def test_own_access_adds_the_denies_that_were_set_aside_to_a_newer_policy(sites, bucket):
    s3 = sites.target_s3
    s3.create_bucket(Bucket=bucket)
    put_policy(s3, bucket, statement("Deny", Sid="Old"))
    sites.add(bucket, "--adopt")
    put_policy(s3, bucket, statement("Deny", Sid="New", Action="s3:GetObjectTagging"))
    rows(sites, "set", bucket, "--access", "own")
    policy = json.loads(s3.get_bucket_policy(Bucket=bucket)["Policy"])
    assert [one["Sid"] for one in policy["Statement"]] == ["New", "Old"]


def test_a_strict_verification_still_says_that_objects_differ(sites, bucket):
    follow(sites, bucket)
    rows(sites, "pause", bucket)
    put(sites, bucket, "later")
    put_public_acl(sites.target_s3, bucket)
    text = failure(sites, "verify", bucket, "--strict")
    assert "more open" in text
    assert f"verification failed for {bucket}" in text


def test_an_adopted_bucket_encrypts_by_its_default(sites, bucket):
    sites.target_s3.create_bucket(Bucket=bucket)
    for s3 in (sites.source_s3, sites.target_s3):
        s3.put_object(Bucket=bucket, Key="old", Body=bytes(100_000))
    sites.target_s3.put_bucket_encryption(Bucket=bucket, **BUCKET_DEFAULT)
    sites.add(bucket, "--adopt")
    rows(sites, "wait", bucket)
    sites.source_s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/old")
    assert rows(sites, "verify", bucket)[0]["equal"] == 3
    for key in ("key", "copy"):
        head = sites.target_s3.head_object(Bucket=bucket, Key=key)
        assert head["ServerSideEncryption"] == "AES256"


def test_a_removal_shows_no_idle_lock_and_starts_no_old_rule(sites, bucket):
    s3, name = sites.target_s3, f"{bucket}-locked"
    sites.source_s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    until = datetime(2999, 1, 1, tzinfo=UTC)
    put(sites, name, "key", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until)
    s3.create_bucket(Bucket=name)
    s3.put_bucket_lifecycle_configuration(Bucket=name, LifecycleConfiguration=EXPIRY)
    sites.add(name, "--adopt")
    rows(sites, "wait", name)

    assert ("object_locks", "more_deletable") in differences(sites, "delete", name, "--yes")
    assert "ObjectLockMode" not in s3.head_object(Bucket=name, Key="key")
    assert info(sites.target, name)["lifecycle_paused"]


def test_a_deny_does_not_wait_for_the_objects_of_its_round(sites, bucket):
    user, namesake = (User(site, bucket, bucket) for site in (sites.source, sites.target))
    follow(sites, bucket)
    rows(sites, "pause", bucket)
    run_json(sites.target.nodes[0], "bucket", "quota", bucket, "--objects", "1")
    put(sites, bucket, "over-the-quota")
    put_policy(sites.source_s3, bucket, statement("Deny", user.arn))
    rows(sites, "resume", bucket)
    sites.target.wait(lambda: not namesake.reads(bucket), "the Deny arrives")

    promote_without_source(sites, bucket)
    assert list(listing(sites.target_s3, bucket)) == ["key"]
    assert not namesake.reads(bucket)


def test_a_bucket_that_became_private_during_a_round_is_promoted_as_private(sites, bucket):
    put_public_acl(sites.source_s3, bucket)
    follow(sites, bucket)
    rows(sites, "pause", bucket)
    run_json(sites.target.nodes[0], "bucket", "quota", bucket, "--objects", "1")
    put(sites, bucket, "over-the-quota")
    sites.source_s3.put_bucket_acl(Bucket=bucket, ACL="private")
    rows(sites, "resume", bucket)
    sites.target.wait(lambda: planned(sites, bucket)["staged_objects"], "the round is open")
    promote_without_source(sites, bucket)
    assert http_status(f"{sites.target.nodes[0].endpoint}/{bucket}") == 403


@pytest.mark.parametrize("closing", ["none", "policy", "block", "deny"])
def test_a_promotion_withholds_a_public_statement_that_the_source_withdrew(sites, bucket, closing):
    s3, url = sites.source_s3, f"{sites.target.nodes[0].endpoint}/{bucket}/key"
    s3.delete_public_access_block(Bucket=bucket)
    put_policy(s3, bucket, statement("Allow"))
    follow(sites, bucket)
    rows(sites, "pause", bucket)
    if closing == "policy":
        s3.delete_bucket_policy(Bucket=bucket)
    elif closing == "block":
        block = {"RestrictPublicBuckets": True}
        s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=block)
    elif closing == "deny":
        anonymous = {"StringEquals": {"aws:PrincipalType": "Anonymous"}}
        put_policy(s3, bucket, statement("Allow"), statement("Deny", Condition=anonymous))

    (row,) = rows(sites, "promote", bucket, "--yes")

    assert http_status(url) == (200 if closing == "none" else 403)
    steps = [change for change in row["changes"] if change.startswith("withhold")]
    assert len(steps) == (closing != "none")
    for step in steps:
        assert "PutBucketPolicy" in step
        put_policy(sites.target_s3, bucket, json.loads(step[step.index("{") :]))
        assert http_status(url) == 200


@pytest.mark.parametrize("closing", ["none", "acl", "block"])
def test_a_promotion_withholds_a_public_acl_that_the_source_withdrew(sites, bucket, closing):
    s3, url = sites.source_s3, f"{sites.target.nodes[0].endpoint}/{bucket}"
    put_public_acl(s3, bucket)
    follow(sites, bucket)
    rows(sites, "pause", bucket)
    if closing == "acl":
        s3.put_bucket_acl(Bucket=bucket, ACL="private")
    elif closing == "block":
        block = {"IgnorePublicAcls": True}
        s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=block)

    (row,) = rows(sites, "promote", bucket, "--yes")

    assert http_status(url) == (200 if closing == "none" else 403)
    assert ("PutBucketAcl: READ to AllUsers" in str(row["changes"])) is (closing != "none")


def test_policies_that_are_too_large_together_close_the_bucket_until_it_is_repaired(sites, bucket):
    follow(sites, bucket)
    for s3, letter in ((sites.source_s3, "a"), (sites.target_s3, "b")):
        agents = {"StringEquals": {"aws:UserAgent": [f"{letter * 100}{n}" for n in range(150)]}}
        put_policy(s3, bucket, statement("Deny", Condition=agents))
    rows(sites, "wait", bucket)
    assert "PolicyNotCarried" in promote_without_source(sites, bucket)["policy", "stricter"]
    assert not reads(sites.target_s3, bucket)
    sites.target_s3.delete_bucket_policy(Bucket=bucket)
    assert reads(sites.target_s3, bucket)


def test_a_mirror_passes_the_protection_of_its_source_on(sites, bucket, tmp_path):
    put_policy(sites.source_s3, bucket, statement("Deny", User(sites.source, bucket, bucket).arn))
    sites.source_s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=EXPIRY)
    follow(sites, bucket)
    with Cluster(tmp_path, count=1) as third:
        third.start()
        (node,) = third.nodes
        rows(sites, "create", bucket, "--from", sites.target.nodes[0].endpoint, node=node)
        rows(sites, "wait", bucket, node=node)
        assert not User(third, bucket, bucket).reads(bucket)
        rows(sites, "promote", bucket, "--yes", node=node)
        assert s3_client(node).get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]


def test_verify_names_what_no_round_carries(sites, bucket):
    s3 = sites.source_s3
    follow(sites, bucket)
    put_public_acl(s3, bucket)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    put(sites, bucket, "key", ACL="public-read")
    s3.create_multipart_upload(Bucket=bucket, Key="unfinished")
    Client(s3).snapshots(bucket).create("own")
    found = {aspect for aspect, _ in differences(sites, "verify", bucket)}
    assert found == {"versions", "uploads", "object_acls", "history"}
