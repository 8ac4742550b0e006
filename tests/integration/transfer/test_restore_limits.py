"""A bucket restore grants no more than the original does now, and takes the right backup."""

import shlex
import subprocess
from datetime import UTC, datetime, timedelta

import pytest

from tests.support.cluster.nodes import REPOSITORY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import error_code, http_status, run_json, s3_client
from tests.support.cluster.restores import admin_of, back_up, sos, sos_json
from tests.support.samples.policies import S3, allow, deny, document

AWS = REPOSITORY / ".clients/small/bin/aws"
BLOCK = dict.fromkeys(
    ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"), True
)
KEY = "-it's a file"
KEY_IN_URL = "-it%27s%20a%20file"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("store"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


def open_bucket(s3, bucket, **options):
    s3.create_bucket(Bucket=bucket, ObjectOwnership="ObjectWriter", **options)
    s3.delete_public_access_block(Bucket=bucket)


def restore(node, backup, bucket, into, *flags, code=0):
    words = ("--bucket", bucket, "--into", into, *admin_of(node), *flags)
    return sos_json("restore", backup, *words, code=code)


def is_public(node, path):
    return http_status(f"{node.endpoint}/{path}") == 200


def run_aws(command, home):
    if not AWS.exists():
        pytest.skip("the AWS CLI is not installed")
    variables = {
        "AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
        "HOME": str(home),
    }
    _, flag, endpoint, *words = shlex.split(command)
    assert (flag, endpoint.rpartition(":")[0]) == ("--endpoint-url", "http://127.0.0.1")
    subprocess.run([AWS, flag, endpoint, *words], env=variables, check=True)


def publish_by_policy(s3, bucket):
    policy = document(allow("s3:GetObject", f"{S3}{bucket}/*", Principal="*"))
    s3.put_bucket_policy(Bucket=bucket, Policy=policy.decode())


def publish_object(s3, bucket):
    s3.put_object_acl(Bucket=bucket, Key=KEY, ACL="public-read")


def publish_listing(s3, bucket):
    s3.put_bucket_acl(
        Bucket=bucket, GrantRead="uri=http://acs.amazonaws.com/groups/global/AllUsers"
    )


def block(s3, bucket):
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=BLOCK)


def disable_acls(s3, bucket):
    rules = {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=rules)


def add_private_version(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket=bucket, Key=KEY)


WITHDRAWALS = {
    "policy": (publish_by_policy, lambda s3, bucket: s3.delete_bucket_policy(Bucket=bucket)),
    "block": (publish_by_policy, block),
    "ownership": (publish_object, disable_acls),
    "listing": (publish_listing, lambda s3, b: s3.put_bucket_acl(Bucket=b, ACL="private")),
    "deleted": (publish_object, lambda s3, bucket: s3.delete_object(Bucket=bucket, Key=KEY)),
    "replaced": (publish_object, add_private_version),
    "object": (publish_object, lambda s3, b: s3.put_object_acl(Bucket=b, Key=KEY, ACL="private")),
}


@pytest.mark.parametrize("bucket", WITHDRAWALS)
def test_withdrawn_grant_is_withheld_until_the_printed_command_runs(node, tmp_path, bucket):
    s3, (publish, withdraw) = s3_client(node), WITHDRAWALS[bucket]
    path = "" if bucket == "listing" else KEY_IN_URL
    open_bucket(s3, bucket)
    s3.put_object(Bucket=bucket, Key=KEY)
    publish(s3, bucket)
    back_up(node, tmp_path / "backup")
    assert restore(node, tmp_path / "backup", bucket, f"{bucket}-open")["grant_commands"] == []
    assert is_public(node, f"{bucket}-open/{path}")
    withdraw(s3, bucket)

    report = restore(node, tmp_path / "backup", bucket, f"{bucket}-closed", "--strict", code=1)

    assert not is_public(node, f"{bucket}-closed/{path}")
    for command in report["grant_commands"]:
        run_aws(command, tmp_path)
    assert is_public(node, f"{bucket}-closed/{path}")


def test_withdrawn_cors_rule_is_withheld_until_the_printed_command_runs(node, tmp_path):
    s3 = s3_client(node)
    s3.create_bucket(Bucket="app")
    rules = [{"AllowedOrigins": ["*"], "AllowedMethods": ["GET"], "MaxAgeSeconds": 0}]
    s3.put_bucket_cors(Bucket="app", CORSConfiguration={"CORSRules": rules})
    back_up(node, tmp_path / "backup")
    s3.delete_bucket_cors(Bucket="app")

    (command,) = restore(node, tmp_path / "backup", "app", "app-2")["grant_commands"]

    assert error_code(s3.get_bucket_cors, Bucket="app-2") == "NoSuchCORSConfiguration"
    run_aws(command, tmp_path)
    assert s3.get_bucket_cors(Bucket="app-2")["CORSRules"] == rules


def test_printed_command_keeps_a_later_deny(node, tmp_path):
    s3 = s3_client(node)
    open_bucket(s3, "site")
    for key in ("page", "secret"):
        s3.put_object(Bucket="site", Key=key)
    publish_by_policy(s3, "site")
    back_up(node, tmp_path / "backup")
    policy = document(deny("s3:GetObject", f"{S3}site/secret", Principal="*"))
    s3.put_bucket_policy(Bucket="site", Policy=policy.decode())

    words = ("--bucket", "site", "--into", "site-2", *admin_of(node))
    output = sos("restore", tmp_path / "backup", *words).stdout

    (command,) = (line for line in output.splitlines() if line.startswith("  aws "))
    run_aws(command, tmp_path)
    assert (is_public(node, "site-2/page"), is_public(node, "site-2/secret")) == (True, False)


def test_restore_of_a_deleted_public_bucket_says_that_it_is_public(node, tmp_path):
    s3 = s3_client(node)
    s3.create_bucket(Bucket="gone")
    run_json(node, "bucket", "public", "gone")
    back_up(node, tmp_path / "backup")
    s3.delete_bucket(Bucket="gone")

    notes = restore(node, tmp_path / "backup", "gone", "gone")["notes"]

    assert any("everyone can read all objects" in note for note in notes)


def test_later_backup_brings_its_locks_tags_and_closed_acls(node, tmp_path):
    s3 = s3_client(node)
    open_bucket(s3, "vault", ObjectLockEnabledForBucket=True)
    for key in ("held", "kept"):
        s3.put_object(Bucket="vault", Key=key, ACL="public-read")
    back_up(node, tmp_path / "first")
    restore(node, tmp_path / "first", "vault", "vault-2")
    s3.put_object_legal_hold(Bucket="vault", Key="held", LegalHold={"Status": "ON"})
    retention = {"Mode": "COMPLIANCE", "RetainUntilDate": datetime.now(UTC) + timedelta(days=1)}
    s3.put_object_retention(Bucket="vault", Key="kept", Retention=retention)
    s3.put_object_acl(Bucket="vault", Key="held", ACL="private")
    tags = [{"Key": "class", "Value": "secret"}]
    s3.put_object_tagging(Bucket="vault", Key="held", Tagging={"TagSet": tags})
    back_up(node, tmp_path / "second")

    restore(node, tmp_path / "second", "vault", "vault-2")

    assert s3.get_object_tagging(Bucket="vault-2", Key="held")["TagSet"] == tags
    restore(node, tmp_path / "first", "vault", "vault-2")  # An older backup weakens nothing.
    assert (is_public(node, "vault-2/held"), is_public(node, "vault-2/kept")) == (False, True)
    versions = s3.list_object_versions(Bucket="vault-2")["Versions"]
    where = [{"Key": row["Key"], "VersionId": row["VersionId"]} for row in versions]
    codes = [error_code(s3.delete_object, Bucket="vault-2", **version) for version in where]
    assert codes == ["AccessDenied"] * 2


def test_lock_that_is_newer_than_the_backup_is_carried_or_reported(node, tmp_path):
    s3 = s3_client(node)
    for bucket in ("locked", "locked-later"):
        s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=bucket == "locked")
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        s3.put_object(Bucket=bucket, Key="k")
    back_up(node, tmp_path / "backup")
    lock = {"ObjectLockEnabled": "Enabled"}
    s3.put_object_lock_configuration(Bucket="locked-later", ObjectLockConfiguration=lock)
    for bucket in ("locked", "locked-later"):
        s3.put_object_legal_hold(Bucket=bucket, Key="k", LegalHold={"Status": "ON"})

    restore(node, tmp_path / "backup", "locked", "locked-2", "--strict")
    report = restore(node, tmp_path / "backup", "locked-later", "locked-3", "--strict", code=1)

    assert s3.head_object(Bucket="locked-2", Key="k")["ObjectLockLegalHoldStatus"] == "ON"
    assert [row["aspect"] for row in report["protection_differences"]] == ["object_locks"]


def test_restore_never_guesses_between_two_clusters(node, tmp_path):
    s3, backups = s3_client(node), tmp_path / "backups"
    s3.create_bucket(Bucket="books")
    s3.put_object(Bucket="books", Key="k", Body=b"real")
    back_up(node, backups)
    with Cluster(tmp_path / "rehearsal", count=1) as rehearsal:
        (other,) = rehearsal.nodes
        sos_json("restore", backups, "--data", other.data, "--name", other.name)
        rehearsal.start()
        s3_client(other).put_object(Bucket="books", Key="k", Body=b"rehearsed")
        back_up(other, backups)
    own, rehearsed = sos_json("backup", "list", backups)

    assert restore(node, backups, "books", "books-2")["backup"] == own["id"]
    assert s3.get_object(Bucket="books-2", Key="k")["Body"].read() == b"real"

    whole = ("restore", backups, "--data", tmp_path / "whole")
    done = sos(*whole)
    assert done.returncode == 2
    assert all(word in done.stderr for word in ("--backup", own["id"], rehearsed["id"]))
    assert not (tmp_path / "whole").exists()
    assert sos_json(*whole, "--backup", own["id"])["backup"] == own["id"]
    assert rehearsed["cluster_id"] in sos("backup", "list", backups).stdout
    assert sos("restore", backups, "--missing", *admin_of(node)).returncode == 0
