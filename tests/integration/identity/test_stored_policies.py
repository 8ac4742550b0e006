"""Stored policies that a request could no longer store in that form keep their meaning."""

import asyncio
import json

import pytest

from sos.catalog.schema.model import BucketSetting
from sos.net.address import Address
from sos.service.ingest.messages import Setting
from sos.tools.transfer.bulk_client import BulkClient
from sos.tools.transfer.ingest_client import IngestClient
from tests.support.cluster.identity import allow, policy
from tests.support.cluster.nodes import ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import request
from tests.support.cluster.operator import error_code, post, s3_client
from tests.support.cluster.restores import admin_of, back_up, sos, sos_json
from tests.support.s3.minio_admin import grant, new_user, root_of, send

MISTYPED = allow("s3:DeleteObject", "arn:aws:s3:::logs/", Effect="Deny", Principal="*")
SECRET = {"StringEquals": {"s3:ExistingObjectTag/is": "secret"}}
NO_SECRETS = allow(
    "s3:GetObject", "arn:aws:s3:::files/*", Effect="Deny", Principal="*", Condition=SECRET
)


def store_as_it_is(node, bucket, text):
    """Store a bucket policy as a restore does, which neither checks nor translates it."""

    async def store():
        async with BulkClient(
            Address(host=node.host, port=node.admin_port), ROOT_SECRET_KEY
        ) as bulk:
            setting = Setting(setting=BucketSetting.POLICY, document=text.encode(), is_stored=True)
            return await IngestClient(bulk).put_setting(bucket, setting)

    assert asyncio.run(store()).is_ok


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("node"), count=1) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        s3 = s3_client(node)
        for bucket, statement in (("logs", MISTYPED), ("files", NO_SECRETS)):
            s3.create_bucket(Bucket=bucket)
            store_as_it_is(node, bucket, policy(statement))
            s3.put_object(Bucket=bucket, Key="k", Body=b"old")
            assert request(node, "PUT", f"/{bucket}", query="name=s&sos-snapshots=").status == 200
        document = policy(allow("s3:DeleteObject", "arn:aws:s3:::other/", Effect="Deny"))
        arguments = {"PolicyName": "keep", "PolicyDocument": document}
        post(node, "/iam", actions=[{"action": "ImportMinioPolicy", "arguments": arguments}])
        yield node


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
    no_version = {"StringEquals": {"s3:versionid": ""}}  # Untranslated, this never matches.
    reading = allow("s3:GetObject", "arn:aws:s3:::site/*", Condition=no_version)
    deny = allow("s3:GetObject", "arn:aws:s3:::site/private", Effect="Deny", Principal="*")
    text = policy(reading | {"Principal": "*"}, deny)
    with Cluster(tmp_path / "node", count=1, flags=["--s3-compat", "minio"]) as cluster:
        (node,) = cluster.nodes
        cluster.start()
        root = root_of(node)
        s3, user = root.client(), new_user(root)
        untranslated = json.dumps(json.loads(policy(reading)) | {"Dialect": "MinIO"})
        arguments = {"UserName": user.access_key, "PolicyName": "p", "PolicyDocument": untranslated}
        post(node, "/iam", actions=[{"action": "PutUserPolicy", "arguments": arguments}])
        s3.create_bucket(Bucket="site")
        for key in ("k", "private"):
            s3.put_object(Bucket="site", Key=key)
        store_as_it_is(node, "site", text)
        assert send(user, "site", "GET /k") == send(user, "site", "GET /k", is_signed=False) == 403
        assert send(root, "site", "GET /private") == 403
        grant(root, user, reading)
        assert send(user, "site", "GET /k") == 200


def test_deny_on_a_later_tag_also_covers_the_snapshot(node):
    s3, tags = s3_client(node), {"TagSet": [{"Key": "is", "Value": "secret"}]}
    s3.put_object_tagging(Bucket="files", Key="k", Tagging=tags)
    s3.delete_object(Bucket="files", Key="k")
    assert request(node, "GET", "/files--s-s3alias/k").status == 403
