"""boto3 calls in the wrong order, with unusual keys, or for unsupported features.

Each request goes to the next endpoint, so on a cluster a write through one node must be visible
through the others.
"""

import urllib.request
from collections.abc import Callable
from typing import Any

import pytest
from botocore.exceptions import ClientError

from tests.support.s3.compat_site import RoundRobinClient, Site

ODD_KEYS = (
    "ünïcode/日本語", "emoji😀", "a b+c", "a%2Fb", "%", "a//b", "//", "/", "/lead", "trail/", ".",
    "..", "../../x", "a/../b", "..%2f", "back\\slash", "tab\tx", "line\nx", "return\rx",
    "nul\0x", "\x01\x1f\x7f", "x" * 1024, "é" * 512, " lead", "trail ", "q?x=1", "#f",
    "a&b=c;d", "<k>&\"'", "\u202ertl", "\ufffe", "NFC\u00e9", "NFDe\u0301", "data.mdb",
    "?uploads", "`$(x)`", "~", "*", "(a)!", "=", "@",
)  # fmt: skip


def error_of(call: Callable[[], Any]) -> tuple[int, str, str]:
    """Return the status, code and message of the error that the call raises."""
    with pytest.raises(ClientError) as caught:
        call()
    response = caught.value.response
    error = response["Error"]
    return response["ResponseMetadata"]["HTTPStatusCode"], error["Code"], error.get("Message", "")


def test_operations_on_a_missing_bucket_return_404(s3: RoundRobinClient) -> None:
    """Each operation on a missing bucket returns 404 NoSuchBucket, whatever the body size."""
    name = "nobody-made-this-bucket"
    calls: list[Callable[[], Any]] = [
        lambda: s3.put_object(Bucket=name, Key="k", Body=b"x"),
        lambda: s3.put_object(Bucket=name, Key="k", Body=b"x" * 3_000_000),
        lambda: s3.get_object(Bucket=name, Key="k"),
        lambda: s3.delete_object(Bucket=name, Key="k"),
        lambda: s3.delete_objects(Bucket=name, Delete={"Objects": [{"Key": "k"}]}),
        lambda: s3.list_objects_v2(Bucket=name),
        lambda: s3.list_objects(Bucket=name),
        lambda: s3.list_object_versions(Bucket=name),
        lambda: s3.get_bucket_location(Bucket=name),
        lambda: s3.get_bucket_versioning(Bucket=name),
        lambda: s3.delete_bucket(Bucket=name),
        lambda: s3.copy_object(Bucket=name, Key="k", CopySource=f"{name}/k"),
    ]
    for call in calls:
        assert error_of(call)[:2] == (404, "NoSuchBucket")
    assert error_of(lambda: s3.head_bucket(Bucket=name))[:2] == (404, "404")
    assert error_of(lambda: s3.head_object(Bucket=name, Key="k"))[:2] == (404, "404")


def test_only_an_empty_bucket_can_be_deleted_and_recreated(
    s3: RoundRobinClient, bucket: str
) -> None:
    """DeleteBucket returns 409 while a key exists. A recreated bucket is a new bucket."""
    for _ in range(3):
        s3.put_object(Bucket=bucket, Key="k", Body=b"x")
        assert error_of(lambda: s3.delete_bucket(Bucket=bucket))[:2] == (409, "BucketNotEmpty")
        s3.delete_object(Bucket=bucket, Key="k")
        s3.delete_bucket(Bucket=bucket)
        assert error_of(lambda: s3.get_object(Bucket=bucket, Key="k"))[:2] == (404, "NoSuchBucket")
        s3.create_bucket(Bucket=bucket)
        assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0
        assert error_of(lambda: s3.get_object(Bucket=bucket, Key="k"))[:2] == (404, "NoSuchKey")


def test_unusual_keys_work_in_every_operation(s3: RoundRobinClient, bucket: str) -> None:
    """Each key is stored, read, copied, listed and deleted, each time through the next endpoint."""
    for key in ODD_KEYS:
        body = key.encode()
        s3.put_object(Bucket=bucket, Key=key, Body=body)
        assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == body
        s3.copy_object(Bucket=bucket, Key="copy", CopySource={"Bucket": bucket, "Key": key})
        assert s3.get_object(Bucket=bucket, Key="copy")["Body"].read() == body
        page = s3.list_objects_v2(Bucket=bucket, Prefix=key, MaxKeys=1)
        assert page["Contents"][0]["Key"] == key
    s3.delete_object(Bucket=bucket, Key="copy")
    pages = [s3.list_objects_v2(Bucket=bucket, MaxKeys=7)]
    while pages[-1]["IsTruncated"]:
        token = pages[-1]["NextContinuationToken"]
        pages.append(s3.list_objects_v2(Bucket=bucket, MaxKeys=7, ContinuationToken=token))
    listed = [row["Key"] for page in pages for row in page["Contents"]]
    assert listed == sorted(ODD_KEYS, key=str.encode)
    for key in ODD_KEYS:
        s3.delete_object(Bucket=bucket, Key=key)
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0


def test_presigned_urls_work_for_unusual_keys(
    site: Site, s3: RoundRobinClient, bucket: str
) -> None:
    """The SDK's presigned URL names the same key as its request with a signed header."""
    for key in ODD_KEYS:
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
        url = s3.generate_presigned_url("get_object", Params={"Bucket": bucket, "Key": key})
        with urllib.request.urlopen(url, timeout=20, context=site.client_tls) as response:
            assert response.read() == key.encode()


@pytest.mark.parametrize(
    ("call", "named"),
    [
        (
            lambda s3, b: s3.put_bucket_request_payment(
                Bucket=b, RequestPaymentConfiguration={"Payer": "Requester"}
            ),
            "PUT ?requestPayment",
        ),
        (lambda s3, b: s3.put_object(Bucket=b, Key="k", ACL="aws-exec-read"), "x-amz-acl"),
        (
            lambda s3, b: s3.put_object(Bucket=b, Key="k", ServerSideEncryption="aws:kms:dsse"),
            "x-amz-server-side-encryption",
        ),
        (lambda s3, b: s3.put_object(Bucket=b, Key="k", WriteOffsetBytes=1), "x-amz-write-offset"),
        (lambda s3, b: s3.put_object(Bucket=b, Key="k", IfMatch="*"), "If-Match"),
    ],
)  # fmt: skip
def test_unsupported_feature_is_named_in_the_error(
    s3: RoundRobinClient, bucket: str, call: Callable[[RoundRobinClient, str], Any], named: str
) -> None:
    """The request gets 501 and stores nothing.

    The message names the feature, because most tools print only the message.
    """
    status, code, message = error_of(lambda: call(s3, bucket))
    assert (status, code) == (501, "NotImplemented")
    assert named in message
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0
