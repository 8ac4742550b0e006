"""Denies that 0.6.0 stored: a mistyped one is kept and reported, and one on tags holds."""

import json

import pytest

from tests.support.cluster.identity import allow, aws_client, policy
from tests.support.cluster.nodes import Cluster
from tests.support.cluster.objects import request
from tests.support.cluster.operator import error_code, s3_client
from tests.support.cluster.releases import RELEASE_0_6_0, checkout
from tests.support.cluster.restores import admin_of, back_up, sos, sos_json
from tests.support.release.upgrades import running_cluster, start_upgraded, stop, stop_and_verify
from tests.support.s3.minio_admin import grant, new_user, root_of, send

MISTYPED = allow("s3:DeleteObject", "arn:aws:s3:::logs/", Effect="Deny", Principal="*")
SECRET = {"StringEquals": {"s3:ExistingObjectTag/is": "secret"}}
NO_SECRETS = allow(
    "s3:GetObject", "arn:aws:s3:::files/*", Effect="Deny", Principal="*", Condition=SECRET
)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    old = checkout(RELEASE_0_6_0, tmp_path_factory.mktemp("old"))
    with running_cluster(tmp_path_factory.mktemp("node"), old) as cluster:
        (node,) = cluster.nodes
        s3 = s3_client(node)
        for bucket, statement in (("logs", MISTYPED), ("files", NO_SECRETS)):
            s3.create_bucket(Bucket=bucket)
            s3.put_bucket_policy(Bucket=bucket, Policy=policy(statement))
            s3.put_object(Bucket=bucket, Key="k", Body=b"old")
            assert request(node, "PUT", f"/{bucket}", query="name=s&sos-snapshots=").status == 200
        document = policy(allow("s3:DeleteObject", "arn:aws:s3:::other", Effect="Deny"))
        aws_client(node, "iam").create_policy(PolicyName="keep", PolicyDocument=document)
        stop(cluster, node)
        start_upgraded(cluster, node)
        yield node
        stop_and_verify(cluster)


def test_mistyped_deny_is_kept_and_reported(node, tmp_path):
    s3 = s3_client(node)
    stored = json.loads(s3.get_bucket_policy(Bucket="logs")["Policy"])
    s3.put_bucket_policy(Bucket="logs", Policy=json.dumps(stored, indent=1))
    changed = policy(MISTYPED | {"Sid": "New"})
    assert (
        error_code(lambda: s3.put_bucket_policy(Bucket="logs", Policy=changed)) == "MalformedPolicy"
    )
    assert "bucket logs has a mistake" in sos("doctor", *admin_of(node)).stdout
    back_up(node, tmp_path / "backup")
    restored = sos_json("restore", tmp_path / "backup", "--data", tmp_path / "copy")
    rows = (row for row in restored["protection_differences"] if "never match" in row["message"])
    assert sorted((row["bucket"], row["aspect"]) for row in rows) == [
        ("", "identities"),
        ("logs", "policy"),
    ]


def test_minio_mode_opens_no_object_under_a_stored_policy(tmp_path):
    no_version = {"StringEquals": {"s3:versionid": ""}}  # This never matches in 0.6.0.
    reading = allow("s3:GetObject", "arn:aws:s3:::site/*", Condition=no_version)
    deny = allow("s3:GetObject", "arn:aws:s3:::site/private", Effect="Deny", Principal="*")
    text = policy(reading | {"Principal": "*"}, deny)
    with Cluster(tmp_path / "node", count=1, flags=["--s3-compat", "minio"]) as cluster:
        (node,) = cluster.nodes
        node.program = checkout(RELEASE_0_6_0, tmp_path)
        cluster.start()
        root = root_of(node)
        s3, user = root.client(), new_user(root)
        grant(root, user, reading)
        s3.create_bucket(Bucket="site")
        for key in ("k", "private"):
            s3.put_object(Bucket="site", Key=key)
        s3.put_bucket_policy(Bucket="site", Policy=text)
        stop(cluster, node)
        start_upgraded(cluster, node)
        assert send(user, "site", "GET /k") == send(user, "site", "GET /k", is_signed=False) == 403
        assert send(root, "site", "GET /private") == 403
        grant(root, user, reading)
        assert send(user, "site", "GET /k") == 200
        assert node.status()["level"] <= 14
        grant(root, user, reading | {"Condition": {"StringEquals": {"jwt:groups": "staff"}}})
        assert node.status()["level"] == 16


def test_only_tags_that_a_policy_reads_raise_the_level(node):
    s3, tags = s3_client(node), {"TagSet": [{"Key": "is", "Value": "secret"}]}
    s3.put_object_tagging(Bucket="logs", Key="k", Tagging=tags)
    assert node.status()["level"] <= 14
    s3.put_object_tagging(Bucket="files", Key="k", Tagging=tags)
    s3.delete_object(Bucket="files", Key="k")
    assert request(node, "GET", "/files--s-s3alias/k").status == 403
