"""A key with the access level write changes objects, and cannot publish or manage a bucket."""

import json
import urllib.error
import urllib.request

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from sos.catalog.schema.commands import CreateAccessKey
from tests.support.s3.endpoint import ACCESS_KEY, SECRET_KEY, serve

EVERYBODY = "http://acs.amazonaws.com/groups/global/AllUsers"
OBJECT = {"Bucket": "app", "Key": "in/a"}


def client(endpoint, access_key, secret_key):
    return boto3.client(
        "s3",
        endpoint_url=f"http://{endpoint.host}:{endpoint.port}",
        aws_access_key_id=access_key,
        aws_secret_access_key=secret_key,
        region_name="us-east-1",
        config=Config(signature_version="s3v4", retries={"max_attempts": 0}),
    )


def write_client(endpoint, access_key, **limits):
    command = CreateAccessKey(
        access_key=access_key, secret_key="secret", created_ms=1, objects_only=True, **limits
    )
    endpoint.start(endpoint.link.propose(command)).result()
    return client(endpoint, access_key, "secret")


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    """A bucket in which ACLs work, so that only the key's level can refuse them."""
    with serve(tmp_path_factory.mktemp("endpoint")) as running:
        root = client(running, ACCESS_KEY, SECRET_KEY)
        root.create_bucket(
            Bucket="app", ObjectOwnership="ObjectWriter", ObjectLockEnabledForBucket=True
        )
        root.delete_public_access_block(Bucket="app")
        root.put_object(**OBJECT, Body=b"a")
        yield running


@pytest.fixture(scope="module")
def s3(endpoint):
    return write_client(endpoint, "WRITER")


def test_write_key_changes_objects(s3):
    s3.put_object(Bucket="app", Key="b", Body=b"b", ACL="bucket-owner-full-control")
    s3.copy_object(Bucket="app", Key="c", CopySource="app/b", ACL="private")
    acl = s3.get_object_acl(Bucket="app", Key="b")  # s3cmd copies the ACL as a document.
    policy = {"Owner": acl["Owner"], "Grants": acl["Grants"]}
    s3.put_object_acl(Bucket="app", Key="c", AccessControlPolicy=policy)
    s3.delete_objects(Bucket="app", Delete={"Objects": [{"Key": "b"}]})

    assert [one["Key"] for one in s3.list_objects_v2(Bucket="app")["Contents"]] == ["c", "in/a"]


def test_write_key_may_create_only_a_bucket_that_exists(endpoint, s3):
    s3.create_bucket(Bucket="app", ACL="private")
    write_client(endpoint, "BELOW", prefixes=("in/",)).create_bucket(Bucket="app")
    with pytest.raises(ClientError, match="may not create a bucket"):
        s3.create_bucket(Bucket="new")

    assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["app"]


PUBLIC_GRANT = {"Grantee": {"Type": "Group", "URI": EVERYBODY}, "Permission": "READ"}


@pytest.mark.parametrize(
    ("call", "arguments"),
    [
        ("delete_bucket", {"Bucket": "app"}),
        ("create_bucket", {"Bucket": "app", "ACL": "public-read"}),
        ("put_bucket_policy", {"Bucket": "app", "Policy": json.dumps({})}),
        ("put_object", {**OBJECT, "ACL": "public-read"}),
        ("put_object", {**OBJECT, "GrantRead": f'uri="{EVERYBODY}"'}),
        ("copy_object", {**OBJECT, "CopySource": "app/in/a", "ACL": "authenticated-read"}),
        ("create_multipart_upload", {**OBJECT, "ACL": "public-read"}),
        ("put_object_acl", {**OBJECT, "ACL": "public-read"}),
        ("put_object_legal_hold", {**OBJECT, "LegalHold": {"Status": "OFF"}}),
        ("put_object_retention", {**OBJECT, "Retention": {}, "BypassGovernanceRetention": True}),
        ("delete_object", {**OBJECT, "BypassGovernanceRetention": True}),
        (
            "delete_objects",
            {
                "Bucket": "app",
                "Delete": {"Objects": [{"Key": "in/a"}]},
                "BypassGovernanceRetention": True,
            },
        ),
    ],
)
def test_write_key_is_refused_with_the_reason(s3, call, arguments):
    with pytest.raises(ClientError, match=r"AccessDenied.*access level write.*--access admin"):
        getattr(s3, call)(**arguments)


def test_write_key_cannot_publish_with_an_acl_document(s3):
    policy = {"Owner": s3.get_object_acl(**OBJECT)["Owner"], "Grants": [PUBLIC_GRANT]}

    with pytest.raises(ClientError, match="may not grant access"):
        s3.put_object_acl(**OBJECT, AccessControlPolicy=policy)


def test_write_key_cannot_publish_with_a_form(s3):
    acl = {"acl": "public-read"}
    form = s3.generate_presigned_post("app", "form", Fields=acl, Conditions=[acl])
    parts = [
        f'--x\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n'
        for name, value in {**form["fields"], "file": "data"}.items()
    ]
    headers = {"Content-Type": "multipart/form-data; boundary=x"}
    request = urllib.request.Request(form["url"], "".join([*parts, "--x--\r\n"]).encode(), headers)

    with pytest.raises(urllib.error.HTTPError) as caught:
        urllib.request.urlopen(request, timeout=10)

    with caught.value as answer:
        assert b"may not grant access" in answer.read()
