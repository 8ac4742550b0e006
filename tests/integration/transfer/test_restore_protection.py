"""A restore carries each protection of its backup, or names what differs."""

import shlex
from datetime import UTC, datetime, timedelta

import pytest

from tests.support.cluster.identity import aws_client
from tests.support.cluster.mirrors import two_sites
from tests.support.cluster.nodes import REPOSITORY, Cluster
from tests.support.cluster.operator import error_code, run_json, s3_client
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.cluster.restores import admin_of, back_up, sos, sos_json
from tests.support.samples.policies import S3, allow, deny, document

RULE = {"ID": "old", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 30}}
BLOCK = dict.fromkeys(
    ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"), True
)


def add_user(node, name, *statements):
    """Return the new user's ARN and S3 client."""
    iam = aws_client(node, "iam")
    arn = iam.create_user(UserName=name)["User"]["Arn"]
    if statements:
        text = document(*statements).decode()
        iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=text)
    key = iam.create_access_key(UserName=name)["AccessKey"]
    return arn, s3_client(node, key["AccessKeyId"], key["SecretAccessKey"])


def fill_source(node, s3):
    s3.create_bucket(Bucket="plain")
    s3.create_bucket(Bucket="data", ObjectLockEnabledForBucket=True)
    until = datetime.now(UTC) + timedelta(days=1)
    s3.put_object(Bucket="data", Key="held", ObjectLockLegalHoldStatus="ON")
    s3.put_object(
        Bucket="data", Key="kept", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until
    )
    s3.create_multipart_upload(Bucket="data", Key="unfinished")
    s3.put_bucket_lifecycle_configuration(Bucket="data", LifecycleConfiguration={"Rules": [RULE]})
    denied = [add_user(node, f"later-{name}")[0] for name in ("a", "b")]
    policy = document(
        deny("s3:GetObject", f"{S3}data/kept", Principal={"AWS": denied}),
        allow("s3:GetObject", f"{S3}data/*", Principal={"AWS": add_user(node, "ann")[0]}),
    )
    s3.put_bucket_policy(Bucket="data", Policy=policy.decode())
    run_json(node, "bucket", "quota", "data", "--objects", "50")

    s3.create_bucket(Bucket="blocked")
    s3.delete_public_access_block(Bucket="blocked")
    public = document(
        allow("s3:GetObject", f"{S3}blocked/*", Principal="*"),
        deny("s3:DeleteObject", f"{S3}blocked/*", Principal="*"),
    )
    s3.put_bucket_policy(Bucket="blocked", Policy=public.decode())
    s3.put_public_access_block(Bucket="blocked", PublicAccessBlockConfiguration=BLOCK)

    run_json(node, "account", "create", "team")
    key = run_json(node, "key", "create", "--account", "team")
    s3_client(node, key["access_key"], key["secret_key"]).create_bucket(Bucket="theirs")
    s3.create_bucket(Bucket="slow")
    s3.put_object(Bucket="slow", Key="k", Body=bytes(4 << 20))
    aws_client(node, "sts").get_session_token()
    run_json(node, "encryption", "enable")


@pytest.fixture(scope="module")
def sites(tmp_path_factory):
    """The backups "a" of the source, and "b" of a target with the mirrors "data" and "slow"."""
    directory = tmp_path_factory.mktemp("sites")
    with two_sites(directory) as sites:
        (sites.a,), (sites.b,) = sites.source.nodes, sites.target.nodes
        sites.backups = directory / "backups"
        fill_source(sites.a, sites.source_s3)
        back_up(sites.a, sites.backups / "a")
        _, sites.ann = add_user(sites.b, "ann")
        sites.add("data")
        sites.wait_equal("data")
        sites.link.cut_at_bytes = 1 << 20
        sites.add("slow")
        back_up(sites.b, sites.backups / "b")
        yield sites


def words(sites, backup, bucket, into, node=None):
    where = "--bucket", bucket, "--into", into, *admin_of(node or sites.b)
    return "restore", sites.backups / backup, *where


def differences(report, bucket):
    found = report["protection_differences"]
    return {(one["aspect"], one["consequence"]) for one in found if one["bucket"] == bucket}


@pytest.mark.parametrize("backup", ["a", "b"], ids=["another cluster", "mirror"])
def test_restored_bucket_keeps_its_locks_denies_encryption_and_quota(sites, backup):
    s3, into = sites.target_s3, f"from-{backup}"

    found = differences(sos_json(*words(sites, backup, "data", into)), into)

    for version in s3.list_object_versions(Bucket=into)["Versions"]:
        where = {"Bucket": into, "Key": version["Key"], "VersionId": version["VersionId"]}
        assert error_code(s3.delete_object, **where) == "AccessDenied"
    _, later = add_user(sites.b, f"later-{backup}", allow("s3:*", "*"))
    later.get_object(Bucket=into, Key="held")
    assert error_code(later.get_object, Bucket=into, Key="kept") == "AccessDenied"
    assert error_code(sites.ann.get_object, Bucket=into, Key="held") == "AccessDenied"
    assert s3.put_object(Bucket=into, Key="new")["ServerSideEncryption"] == "AES256"
    assert run_json(sites.b, "bucket", "show", into)["quota"]["objects"] == 50
    expected = {"policy", "lifecycle_pause", "uploads", "object_encryption"}
    assert {aspect for aspect, _ in found} == expected | ({"history"} if backup == "b" else set())
    assert "more_open" not in str(found)


@pytest.mark.parametrize("backup", ["a", "b"], ids=["another cluster", "mirror"])
def test_allow_reaches_a_namesake_once_it_is_confirmed(sites, backup):
    into = f"confirmed-{backup}"

    report = sos_json(*words(sites, backup, "data", into), "--allow-namesakes")

    if backup == "b":  # The mirror still exists, and grants nothing.
        assert error_code(sites.ann.get_object, Bucket=into, Key="held") == "AccessDenied"
        (command,) = report["grant_commands"]
        sites.target_s3.put_bucket_policy(Bucket=into, Policy=shlex.split(command)[-1])
    else:
        assert "policy" not in dict(differences(report, into))
    sites.ann.get_object(Bucket=into, Key="held")


def test_mirror_returns_to_its_source_with_its_allows(sites):
    report = sos_json(*words(sites, "b", "data", "home", sites.a))

    assert "policy" not in dict(differences(report, "home"))


def test_account_of_the_same_name_owns_the_bucket_only_once_it_is_confirmed(sites):
    run_json(sites.b, "account", "create", "team")
    key = run_json(sites.b, "key", "create", "--account", "team")

    as_root = words(sites, "a", "theirs", "roots")
    assert "--allow-namesakes" in sos(*as_root).stderr
    assert "owner" in dict(differences(sos_json(*as_root, "--allow-denied-readers"), "roots"))
    sos_json(*words(sites, "a", "theirs", "teams"), "--allow-namesakes", "--strict")

    team = s3_client(sites.b, key["access_key"], key["secret_key"])
    assert [one["Name"] for one in team.list_buckets()["Buckets"]] == ["teams"]


def test_policy_that_predates_the_public_access_block_keeps_its_deny(sites):
    s3 = sites.target_s3

    sos_json(*words(sites, "a", "blocked", "blocked"), "--strict")

    assert error_code(s3.delete_object, Bucket="blocked", Key="k") == "AccessDenied"
    assert s3.get_public_access_block(Bucket="blocked")["PublicAccessBlockConfiguration"] == BLOCK


def test_difference_fails_the_restore_only_under_strict(sites):
    assert sos_json(*words(sites, "a", "plain", "same"), "--strict")["protection_differences"] == []
    sites.target_s3.create_bucket(Bucket="clear")

    for flags, code in (((), 0), (("--strict",), 1)):
        done = sos(*words(sites, "a", "plain", "clear"), *flags)
        assert (done.returncode, "encryption (more open)" in done.stderr) == (code, True)


def test_locked_objects_of_a_mirror_do_not_enter_a_bucket_without_locks(sites):
    sites.target_s3.create_bucket(Bucket="unlocked")

    report = sos_json(*words(sites, "b", "data", "unlocked"), "--allow-denied-readers", code=1)

    assert {one["key"] for one in report["omitted"]} == {"held", "kept"}


def test_mirror_in_its_first_copy_is_not_restored_as_an_empty_bucket(sites):
    done = sos(*words(sites, "b", "slow", "nothing"))

    assert (done.returncode, "first copy" in done.stderr) == (2, True)
    assert error_code(sites.target_s3.head_bucket, Bucket="nothing") == "404"


def test_cluster_restore_names_what_it_changes(sites, tmp_path):
    a = sos_json("restore", sites.backups / "a", "--data", tmp_path / "a")
    b = sos_json("restore", sites.backups / "b", "--data", tmp_path / "b", "--strict", code=1)

    assert differences(a, "") == {("sessions", "stricter")}
    assert differences(a, "data") == {("lifecycle_pause", "stricter")}
    assert differences(a, "plain") == differences(b, "") == set()
    assert differences(b, "data") == {("mirroring", "other"), ("history", "stricter")}
    assert ("mirroring", "more_deletable") in differences(b, "slow")
    assert "--keep" in sos("restore", sites.backups / "b", "--data", tmp_path / "text").stdout


@pytest.mark.parametrize("release", [None, RELEASE_0_9_0], ids=["this release", "0.9.0"])
def test_cluster_that_cannot_take_a_protection_names_it(sites, tmp_path, release):
    with Cluster(tmp_path / "bare", count=1) as cluster:  # It has no master key.
        (node,) = cluster.nodes
        node.program = checkout(release, tmp_path) if release else REPOSITORY
        cluster.start()

        restore = words(sites, "a", "data", "data", node)
        if release:  # Such a node cannot check the readers.
            assert "--allow-denied-readers" in sos(*restore).stderr
            restore += ("--allow-denied-readers",)
        found = differences(sos_json(*restore), "data")

    assert ("encryption", "more_open") in found
    assert ("policy", "more_open") not in found
