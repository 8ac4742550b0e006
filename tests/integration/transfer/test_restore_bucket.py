"""`sos restore --bucket` copies one bucket from a backup into a running cluster."""

import json
import signal
from types import SimpleNamespace

import pytest

from sos.s3.protection.named_policy import renamed
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.operator import error_code, http_status, run, run_json, s3_client
from tests.support.cluster.restores import (
    LARGE,
    LONG_KEY,
    SMALL,
    admin_of,
    back_up,
    damaged_copy,
    fill,
    sos,
    sos_json,
    versions,
)


def policy(*resources):
    statement = {"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject"}
    arns = [f"arn:aws:s3:::{resource}" for resource in resources]
    return {"Version": "2012-10-17", "Statement": [statement | {"Resource": arns}]}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("site")
    with Cluster(directory, count=1) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        s3 = s3_client(node)
        fill(s3, "data")
        s3.put_bucket_policy(Bucket="data", Policy=json.dumps(policy("data/data/*")))
        run_json(node, "bucket", "quota", "data", "--objects", "2")
        run_json(node, "account", "create", "team")
        key = run_json(node, "key", "create", "--account", "team")
        team = s3_client(node, key["access_key"], key["secret_key"])
        team.create_bucket(Bucket="plain")
        for number in range(300):
            team.put_object(Bucket="plain", Key=f"{number % 2}/{number}", Body=b"%d" % number)
        back_up(node, directory / "backup")
        yield SimpleNamespace(
            node=node,
            s3=s3,
            team=team,
            backup=directory / "backup",
            versions=versions(s3, "data", with_ids=False),
        )


def command(site, bucket, into, *more, backup=None):
    source = backup or site.backup
    return "restore", source, "--bucket", bucket, "--into", into, *admin_of(site.node), *more


def test_bucket_returns_with_its_versions_and_settings_after_kills(site):
    words, s3 = command(site, "data", "again"), site.s3
    for point in ("created", "stored"):
        killed = sos(*words, SOS_FAILPOINTS=f"restore.bucket.{point}=kill")
        assert killed.returncode == -signal.SIGKILL, killed.stderr

    result = sos_json(*words)

    assert result["omitted"] == []
    assert result["present_count"] > 0
    assert versions(s3, "again", with_ids=False) == site.versions
    assert json.loads(s3.get_bucket_policy(Bucket="again")["Policy"]) == policy("again/data/*")
    for get, field in (
        (s3.get_bucket_lifecycle_configuration, "Rules"),
        (s3.get_bucket_tagging, "TagSet"),
        (s3.get_bucket_versioning, "Status"),
        (s3.get_object_lock_configuration, "ObjectLockConfiguration"),
    ):
        assert get(Bucket="again")[field] == get(Bucket="data")[field]
    info = run_json(site.node, "bucket", "show", "again")
    assert (info["quota"]["objects"], info["lifecycle_paused"]) == (2, "bucket")


def test_prefix_keeps_the_owner_and_a_rerun_keeps_what_clients_wrote(site):
    team = site.team
    assert sos_json(*command(site, "plain", "part", "--prefix", "1/"))["restored_count"] == 150
    assert team.list_objects_v2(Bucket="part")["KeyCount"] == 150
    for key in ("1/1", "0/0"):
        team.put_object(Bucket="part", Key=key, Body=b"from a client")

    result = sos_json(*command(site, "plain", "part"), code=1)

    assert (result["restored_count"], result["present_count"]) == (149, 149)
    assert [row["key"] for row in result["omitted"]] == ["0/0", "1/1"]
    for key, body in (("1/1", b"from a client"), ("0/0", b"from a client"), ("0/2", b"2")):
        assert team.get_object(Bucket="part", Key=key)["Body"].read() == body


def test_report_of_one_version_in_a_bucket_without_rules(site):
    text = sos(*command(site, "plain", "single", "--prefix", "1/299")).stdout
    assert "Restored 1 version (" in text
    assert "Lifecycle rules are paused" not in text
    assert "If you add some, run `sos lifecycle resume single`" in text


def test_pause_is_reported_once_the_restored_bucket_has_a_rule(site):
    node = site.node
    for row in run_json(node, "lifecycle", "show")["buckets"]:
        run_json(node, "lifecycle", "resume", row["name"])
    sos_json(*command(site, "plain", "ruleless", "--prefix", "1/299"))
    reports = ("status", "doctor", "bucket show ruleless", "lifecycle show")

    for report in reports:
        assert "paused" not in run(node, *report.split()).stdout, report
    assert node.status()["lifecycle_paused_buckets"] == 0
    assert "`sos lifecycle resume ruleless`" in run(node, "lifecycle", "show").stdout

    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}
    site.team.put_bucket_lifecycle_configuration(
        Bucket="ruleless", LifecycleConfiguration={"Rules": [rule]}
    )
    for report in reports:
        assert "paused" in run(node, *report.split()).stdout, report
    assert node.status()["lifecycle_paused_buckets"] == 1


def test_deleted_objects_return_to_the_original_bucket(site):
    site.team.delete_object(Bucket="plain", Key="0/4")
    result = sos_json(*command(site, "plain", "plain"))
    assert (result["restored_count"], result["present_count"]) == (1, 299)
    assert site.team.get_object(Bucket="plain", Key="0/4")["Body"].read() == b"4"


def test_existing_bucket_keeps_its_settings(site):
    s3, words = site.s3, command(site, "data", "mine", "--prefix", LONG_KEY[:500])
    s3.create_bucket(Bucket="mine")
    refused = sos(*words)
    assert refused.returncode == 2
    assert "without versioning" in refused.stderr
    s3.delete_bucket(Bucket="mine")
    s3.create_bucket(Bucket="mine", ObjectLockEnabledForBucket=True)

    assert sos_json(*words)["restored_count"] == 1
    assert error_code(s3.get_bucket_policy, Bucket="mine") == "NoSuchBucketPolicy"


def test_damaged_version_holds_back_newer_ones_unless_it_is_skipped(site, tmp_path):
    backup = damaged_copy(site.backup, tmp_path / "damaged", LARGE, SMALL)
    words = command(site, "data", "rest", backup=backup)
    omitted = sos_json(*words, code=1)["omitted"]
    assert {row["key"] for row in omitted if row["is_damaged"]} == {"big", "doc"}
    assert "big" not in versions(site.s3, "rest")
    assert error_code(site.s3.get_object, Bucket="rest", Key="doc") == "NoSuchKey"
    run_json(site.node, "bucket", "quota", "rest", "--objects", "100")

    assert len(sos_json(*words, "--skip-damaged")["omitted"]) == 2

    doc = site.versions["doc"]
    expected = site.versions | {"big": site.versions["big"][:1], "doc": [doc[0], *doc[2:]]}
    assert versions(site.s3, "rest", with_ids=False) == expected


def test_key_whose_newest_version_is_damaged_is_withheld_until_a_later_restore(site, tmp_path):
    backup = damaged_copy(site.backup, tmp_path / "damaged", site.versions["big"][0]["body"])
    words = command(site, "data", "older", "--skip-damaged", backup=backup)

    omitted = sos_json(*words)["omitted"]

    assert {row["key"]: row["has_gone_back"] for row in omitted} == {"big": False, "copy": False}
    assert error_code(site.s3.get_object, Bucket="older", Key="big") == "NoSuchKey"
    run_json(site.node, "bucket", "quota", "older", "--objects", "100")
    text = sos(*words).stdout
    assert text.count("a delete marker hides") == 1
    assert "Lifecycle rules are paused" in text
    assert "--missing" in text, "the versions that were already there are not read"
    assert not sos_json(*command(site, "data", "older"))["omitted"]
    assert versions(site.s3, "older", with_ids=False) == site.versions


@pytest.mark.parametrize("more", [("missing", "new"), ("data", "new", "--prefix", "nothing")])
def test_nothing_to_restore_creates_no_bucket(site, more):
    assert sos(*command(site, *more)).returncode == 2
    assert error_code(site.s3.head_bucket, Bucket="new") == "404"


def test_acls_grant_nothing_without_the_policy_that_restricted_them(site, tmp_path):
    def create_open_bucket(s3, name):
        s3.create_bucket(Bucket=name, ObjectOwnership="ObjectWriter")
        s3.delete_public_access_block(Bucket=name)

    with Cluster(tmp_path / "original", count=1) as cluster:
        cluster.start()
        (original,) = cluster.nodes
        s3 = s3_client(original)
        create_open_bucket(s3, "guarded")
        s3.put_bucket_acl(Bucket="guarded", ACL="public-read")
        s3.put_object(Bucket="guarded", Key="secret", Body=b"text", ACL="public-read")
        # The other cluster lacks this account, but still gets the Deny.
        friend = run_json(original, "account", "create", "friend")["canonical_id"]
        denied = {"Action": ["s3:GetObject", "s3:ListBucket"], "Effect": "Deny", "Principal": "*"}
        allowed = denied | {"Effect": "Allow", "Principal": {"CanonicalUser": friend}}
        resources = {"Resource": ["arn:aws:s3:::guarded", "arn:aws:s3:::guarded/*"]}
        statements = [denied | resources, allowed | resources]
        s3.put_bucket_policy(Bucket="guarded", Policy=json.dumps({"Statement": statements}))
        assert http_status(f"{original.endpoint}/guarded/secret") == 403
        back_up(original, tmp_path / "backup")
        same = ("restore", tmp_path / "backup", "--bucket", "guarded", "--into", "copy")
        assert sos_json(*same, *admin_of(original))["omitted"] == []
        assert len(s3.get_object_acl(Bucket="copy", Key="secret")["Grants"]) == 2
    create_open_bucket(site.s3, "existing")

    for into, code in (("created", 0), ("existing", 1)):
        flags = ["--allow-denied-readers"] if into == "existing" else []
        restore = command(site, "guarded", into, backup=tmp_path / "backup")
        result = sos_json(*restore, *flags, code=code)

        assert http_status(f"{site.node.endpoint}/{into}/secret") == 403
        assert http_status(f"{site.node.endpoint}/{into}") == 403
        assert ("ACL" in str(result["omitted"])) == (into == "existing")
    assert site.s3.get_object(Bucket="existing", Key="secret")["Body"].read() == b"text"
    assert error_code(site.s3.get_object, Bucket="created", Key="secret") == "AccessDenied"
    site.s3.delete_bucket_policy(Bucket="created")
    assert site.s3.get_object(Bucket="created", Key="secret")["Body"].read() == b"text"


def test_renamed_policy_covers_the_same_keys():
    (old,) = policy("old", "old/old/*", "ol*", "*/logs/*", "*ld/a")["Statement"]
    expected = policy("new", "new/old/*", "new", "new/*", "*/logs/*", "new/a")
    assert [renamed(old, "old", "new")] == expected["Statement"]
