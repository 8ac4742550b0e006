"""`sos import` from another SOS cluster, which has ACLs, CORS and keys that MinIO refuses."""

import json
import os

import pytest
from botocore.exceptions import ClientError

from sos.base.errors import SosError
from sos.tools.movers.importer.objects.comparison import Comparison
from sos.tools.transfer.ingest_client import IngestClient
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import http_status, run_json, s3_client
from tests.support.s3.imports import (
    histories,
    import_report,
    problems,
    put_in_parts,
    run_import,
    versioned_bucket,
)

KEYS = {"AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY}


def serve(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("import"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    yield from serve(tmp_path_factory)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    yield from serve(tmp_path_factory)


def test_histories_checksums_and_cors_are_carried_over(source, node):
    old, new = s3_client(source), s3_client(node)
    versioned_bucket(old, "data")
    for key in ("/lead", "a//b", "a/../b", ".", "nul\x00", "k", "k"):
        old.put_object(Bucket="data", Key=key, Body=key.encode(), ChecksumAlgorithm="SHA256")
    old.delete_object(Bucket="data", Key="k")
    put_in_parts(old, "data", "k", [os.urandom(5 << 20), b"end"], "SHA1")
    old.put_bucket_versioning(Bucket="data", VersioningConfiguration={"Status": "Suspended"})
    old.put_object(Bucket="data", Key="a//b", Body=b"null", ContentDisposition="a; filename=é")
    rules = [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]
    old.put_bucket_cors(Bucket="data", CORSConfiguration={"CORSRules": rules})

    report = import_report(node, source.endpoint, KEYS, "data", "--deep", "--strict")

    assert report["problems"] == report["protection_differences"] == []

    assert histories(new, "data") == histories(old, "data")
    assert new.get_bucket_cors(Bucket="data")["CORSRules"] == rules
    assert new.get_bucket_versioning(Bucket="data")["Status"] == "Suspended"
    heads = [s3.head_object(Bucket="data", Key="k", ChecksumMode="ENABLED") for s3 in (old, new)]
    assert heads[0]["ChecksumSHA1"] == heads[1]["ChecksumSHA1"]


def test_deleted_versions_and_markers_are_deleted_on_request(source, node):
    old = s3_client(source)
    versioned_bucket(old, "undo")
    first = old.put_object(Bucket="undo", Key="k", Body=b"1")["VersionId"]
    old.put_object(Bucket="undo", Key="k", Body=b"2")
    marker = old.delete_object(Bucket="undo", Key="k")["VersionId"]
    import_report(node, source.endpoint, KEYS, "undo")
    for version in (first, marker):
        old.delete_object(Bucket="undo", Key="k", VersionId=version)

    report = import_report(node, source.endpoint, KEYS, "undo", "--delete")

    assert (report["problems"], report["totals"]["deleted"]) == ([], 2)
    assert histories(s3_client(node), "undo") == histories(old, "undo")


def test_public_acls_are_kept_and_grants_to_accounts_are_reported(source, node):
    old = s3_client(source)
    old.create_bucket(Bucket="acls", ObjectOwnership="ObjectWriter")
    old.delete_public_access_block(Bucket="acls")
    friend = run_json(source, "account", "create", "friend")["canonical_id"]
    old.put_object(Bucket="acls", Key="public", ACL="public-read")
    old.put_object(Bucket="acls", Key="shared", GrantRead=f"id={friend}")
    run_json(node, "account", "create", "team")

    report = import_report(node, source.endpoint, KEYS, "acls", "--account", "team", "--deep")

    assert problems(report) == [("acl", "shared")]
    assert run_json(node, "bucket", "show", "acls")["account"] == "team"
    assert http_status(f"{node.endpoint}/acls/public") == 200
    assert http_status(f"{node.endpoint}/acls/shared") == 403


def test_settings_that_the_source_has_removed_are_reported(source, node):
    old, bucket = s3_client(source), {"Bucket": "removed"}
    old.create_bucket(**bucket, ObjectOwnership="ObjectWriter")
    old.delete_public_access_block(**bucket)
    old.put_object(**bucket, Key="k")  # Only a rule that can expire a key stops an import.
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    policy = {"Statement": [statement | {"Resource": "arn:aws:s3:::removed/*"}]}
    old.put_bucket_policy(**bucket, Policy=json.dumps(policy))
    old.put_bucket_acl(**bucket, ACL="public-read")
    cors = {"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}
    old.put_bucket_cors(**bucket, CORSConfiguration={"CORSRules": [cors]})
    rule = {"ID": "old", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 9}}
    old.put_bucket_lifecycle_configuration(**bucket, LifecycleConfiguration={"Rules": [rule]})
    assert import_report(node, source.endpoint, KEYS, "removed")["problems"] == []

    def remove_settings(s3):
        s3.delete_bucket_policy(**bucket)
        s3.put_bucket_acl(**bucket, ACL="private")
        s3.delete_bucket_cors(**bucket)
        s3.delete_bucket_lifecycle(**bucket)

    remove_settings(old)
    report = import_report(node, source.endpoint, KEYS, "removed")

    assert problems(report) == [("bucket", "")]
    assert "by its acl, cors, lifecycle, policy." in str(report["problems"])
    report = import_report(node, source.endpoint, KEYS, "removed", "--allow-more-open")
    assert report["problems"] == []
    remove_settings(s3_client(node))
    assert import_report(node, source.endpoint, KEYS, "removed")["problems"] == []


def client_of_account(node, name):
    account = run_json(node, "account", "create", name)
    key = run_json(node, "key", "create", "--account", name)
    return account, s3_client(node, key["access_key"], key["secret_key"])


def may_read(s3, bucket):
    try:
        s3.head_object(Bucket=bucket, Key="k")
    except ClientError as error:
        if error.response["Error"]["Code"] != "403":
            raise
        return False
    return True


def put_policy(s3, bucket, *statements):
    arns = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
    rows = [{"Action": "s3:*", "Resource": arns} | each for each in statements]
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": rows}))


def differences(report):
    return [(each["aspect"], each["consequence"]) for each in report["protection_differences"]]


def test_deny_pause_and_quota_are_carried_over(source, node):
    old, new, bucket = s3_client(source), s3_client(node), {"Bucket": "guarded"}
    old.create_bucket(**bucket)
    old.delete_public_access_block(**bucket)
    old.put_object(**bucket, Key="k")
    rival = run_json(source, "account", "create", "rival")["number"]
    denial = {"Effect": "Deny", "Principal": {"AWS": rival}}
    put_policy(old, "guarded", {"Effect": "Allow", "Principal": "*"}, denial)
    rule = {"ID": "old", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 9}}
    old.put_bucket_lifecycle_configuration(**bucket, LifecycleConfiguration={"Rules": [rule]})
    run_json(source, "lifecycle", "pause", "guarded")
    run_json(source, "bucket", "quota", "guarded", "--objects", "1")

    assert import_report(node, source.endpoint, KEYS, "guarded", "--strict")["problems"] == []

    new.put_bucket_policy(**bucket, Policy=new.get_bucket_policy(**bucket)["Policy"])
    assert http_status(f"{node.endpoint}/guarded/k") == 200
    assert not may_read(client_of_account(node, "rival")[1], "guarded")
    assert run_json(node, "bucket", "show", "guarded")["quota"]["objects"] == 1
    assert import_report(node, source.endpoint, KEYS, "guarded", "--strict")["problems"] == []
    run_json(node, "lifecycle", "resume", "guarded")
    report = import_report(node, source.endpoint, KEYS, "guarded", "--verify")
    assert differences(report) == [("lifecycle_pause", "more_deletable")]
    assert http_status(f"{source.endpoint}/guarded?policy&x-protection=1") in (403, 405)


def test_run_that_fails_in_its_comparison_leaves_no_quota(source, node, monkeypatch):
    async def fail(*_):
        raise SosError("the source does not answer")

    old = s3_client(source)
    old.create_bucket(Bucket="growing")
    old.put_object(Bucket="growing", Key="first")
    run_json(source, "bucket", "quota", "growing", "--objects", "1")
    with monkeypatch.context() as patch:
        patch.setattr(Comparison, "run", fail)
        assert problems(import_report(node, source.endpoint, KEYS, "growing")) == [("bucket", "")]
    run_json(source, "bucket", "quota", "growing", "--objects", "2")
    old.put_object(Bucket="growing", Key="second")

    assert import_report(node, source.endpoint, KEYS, "growing", "--strict")["problems"] == []

    assert run_json(node, "bucket", "show", "growing")["quota"]["objects"] == 2


def test_allow_reaches_a_namesake_after_the_confirmation(source, node):
    old = s3_client(source)
    old.create_bucket(Bucket="shared", ObjectOwnership="ObjectWriter")
    old.put_object(Bucket="shared", Key="k")
    partner = run_json(source, "account", "create", "partner")
    put_policy(old, "shared", {"Effect": "Allow", "Principal": {"AWS": partner["number"]}})
    account, namesake = client_of_account(node, "partner")

    done = run_import(node, source.endpoint, KEYS, "--bucket", "shared", "--strict")

    assert done.returncode == 1
    assert "sos bucket allow-namesakes shared" in done.stderr
    assert not may_read(namesake, "shared")
    assert run_json(node, "bucket", "allow-namesakes", "shared")["allowed"] == ["account partner"]
    assert import_report(node, source.endpoint, KEYS, "shared", "--strict")["problems"] == []
    assert may_read(namesake, "shared")

    old.put_bucket_acl(Bucket="shared", GrantRead=f"id={partner['canonical_id']}")
    report = import_report(node, source.endpoint, KEYS, "shared")
    assert differences(report) == [("acl", "stricter")]
    report = import_report(node, source.endpoint, KEYS, "shared", "--allow-namesakes")
    assert report["problems"] == differences(report) == []
    assert account["canonical_id"] in str(s3_client(node).get_bucket_acl(Bucket="shared")["Grants"])


def publish_and_then_block(s3, name, block):
    s3.create_bucket(Bucket=name, ObjectOwnership="ObjectWriter")
    s3.delete_public_access_block(Bucket=name)
    s3.put_object(Bucket=name, Key="k")
    denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject"}
    put_policy(s3, name, {"Effect": "Allow", "Principal": "*"}, denial)
    s3.put_bucket_acl(Bucket=name, ACL="public-read")
    s3.put_public_access_block(Bucket=name, PublicAccessBlockConfiguration=block)


@pytest.mark.parametrize(("name", "status"), [("still-public", 200), ("suspended", 403)])
def test_grants_that_predate_the_block_are_kept(source, node, monkeypatch, name, status):
    block = {"BlockPublicPolicy": True, "BlockPublicAcls": True}
    block |= dict.fromkeys(("RestrictPublicBuckets", "IgnorePublicAcls"), status == 403)
    publish_and_then_block(s3_client(source), name, block)
    put_setting = IngestClient.put_setting
    blocks = []

    async def watched(*arguments, **options):
        outcome = await put_setting(*arguments, **options)
        reply = s3_client(node).get_public_access_block(Bucket=name)
        blocks.append(reply["PublicAccessBlockConfiguration"])
        return outcome

    monkeypatch.setattr(IngestClient, "put_setting", watched)
    for _ in range(2):
        report = import_report(node, source.endpoint, KEYS, name)
        assert report["problems"] == differences(report) == []

    assert http_status(f"{node.endpoint}/{name}/k") == status
    assert http_status(f"{node.endpoint}/{name}") == status
    assert blocks[-1] == block
    for seen in blocks:
        assert seen["RestrictPublicBuckets"] or (seen["BlockPublicPolicy"] and status == 200)
        assert seen["IgnorePublicAcls"] or (seen["BlockPublicAcls"] and status == 200)


@pytest.mark.parametrize("lifted", ["BlockPublicPolicy", "BlockPublicAcls"])
def test_rerun_restores_the_block_after_an_interruption(source, node, monkeypatch, lifted):
    name = lifted.lower()
    publish_and_then_block(s3_client(source), name, {lifted: True})
    put_setting = IngestClient.put_setting

    async def interrupted(*arguments, **options):
        reply = s3_client(node).get_public_access_block(Bucket=name)
        if not reply["PublicAccessBlockConfiguration"][lifted]:
            raise SosError("interrupted")
        return await put_setting(*arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(IngestClient, "put_setting", interrupted)
        assert import_report(node, source.endpoint, KEYS, name)["problems"]

    report = import_report(node, source.endpoint, KEYS, name)
    assert report["problems"] == differences(report) == []


def test_operators_block_is_not_taken_for_an_interruption(source, node):
    publish_and_then_block(s3_client(source), "restricted", {"BlockPublicPolicy": True})
    new = s3_client(node)
    new.create_bucket(Bucket="restricted")
    block = {"RestrictPublicBuckets": True}
    new.put_public_access_block(Bucket="restricted", PublicAccessBlockConfiguration=block)
    for _ in range(2):
        report = import_report(node, source.endpoint, KEYS, "restricted", "--allow-more-open")
        assert ("public_access_block", "more_open") in differences(report)
        assert http_status(f"{node.endpoint}/restricted/k") == 403


def test_policy_that_the_targets_own_block_refuses_keeps_its_deny(source, node):
    publish_and_then_block(s3_client(source), "blocked", {"BlockPublicPolicy": True})
    new = s3_client(node)
    new.create_bucket(Bucket="blocked")
    block = {"BlockPublicPolicy": True, "BlockPublicAcls": True}
    new.put_public_access_block(Bucket="blocked", PublicAccessBlockConfiguration=block)

    report = import_report(node, source.endpoint, KEYS, "blocked")

    assert ("setting", "") in problems(report)
    assert ("policy", "stricter") in differences(report)
    assert http_status(f"{node.endpoint}/blocked/k") == 403
    with pytest.raises(ClientError, match="AccessDenied"):
        new.delete_object(Bucket="blocked", Key="k")


@pytest.mark.parametrize("owner", ["root", "tenant"])
def test_root_repairs_a_policy_that_denies_everyone(node, owner):
    s3, name = client_of_account(node, owner)[1], f"closed-{owner}"
    s3.create_bucket(Bucket=name)
    s3.put_object(Bucket=name, Key="k")
    put_policy(s3, name, {"Effect": "Deny", "Principal": "*"})
    assert not may_read(s3, name)

    s3.put_bucket_policy(Bucket=name, Policy=s3.get_bucket_policy(Bucket=name)["Policy"])
    s3.delete_bucket_policy(Bucket=name)

    assert may_read(s3, name)


def test_import_of_a_cluster_into_itself_is_refused(node):
    done = run_import(node, node.endpoint, KEYS)

    assert done.returncode == 2
    assert "is the cluster at" in done.stderr


def test_keys_that_list_no_bucket_confirm_nothing(source, node):
    s3_client(source).create_bucket(Bucket="of-another-account")
    run_json(source, "account", "create", "bucketless")
    key = run_json(source, "key", "create", "--account", "bucketless")
    keys = {"AWS_ACCESS_KEY_ID": key["access_key"], "AWS_SECRET_ACCESS_KEY": key["secret_key"]}

    verified = run_import(node, source.endpoint, keys, "--verify")
    assert verified.returncode == 1, verified.stdout
    assert "lists no bucket" in verified.stderr

    imported = run_import(node, source.endpoint, keys)
    assert imported.returncode == 0
    assert "Nothing was imported" in imported.stdout
    assert "other accounts" in imported.stdout


def test_long_history_stops_at_the_quota_and_is_continued(source, node):
    old, new = s3_client(source), s3_client(node)
    for s3 in (old, new):
        versioned_bucket(s3, "long")
    for number in range(50):
        old.put_object(Bucket="long", Key="k", Body=b"%0100d" % number)
        if number % 10 == 0:
            old.delete_object(Bucket="long", Key="k")
    run_json(node, "bucket", "quota", "long", "--bytes", "4500")

    report = import_report(node, source.endpoint, KEYS, "long")

    assert problems(report) == [("order", "k")] * 4 + [("refused", "k")]
    assert report["totals"]["copied"] == 45 + 5
    run_json(node, "bucket", "quota", "long", "--bytes", "5000")

    report = import_report(node, source.endpoint, KEYS, "long", "--deep")

    assert (report["problems"], report["totals"]["copied"]) == ([], 5)
    assert histories(new, "long") == histories(old, "long")
