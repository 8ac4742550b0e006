"""Tags, CORS and object attributes, through boto3 and raw requests."""

import base64
import hashlib
import http.client
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.support.s3.boto3_calls import refused
from tests.support.s3.bucket_settings import set_versioning
from tests.support.s3.compat_site import Site
from tests.support.s3.multipart import PART, complete, create, data_of, put_part

TAGS = [{"Key": "team", "Value": "a b"}, {"Key": "größe", "Value": ""}]
MANY = [{"Key": f"k{number}", "Value": "v"} for number in range(11)]


def tags_of(s3: Any, bucket: str, key: str = "k", **more: Any) -> dict[str, str]:
    response = s3.get_object_tagging(Bucket=bucket, Key=key, **more)
    return {tag["Key"]: tag["Value"] for tag in response["TagSet"]}


# --- tags of objects ------------------------------------------------------------------------------
def test_put_get_and_delete_object_tags(s3: Any, bucket: str) -> None:
    """Tags are set on PUT or later. Changing them leaves the object unchanged (S3 API:
    PutObjectTagging).
    """
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", Tagging="a=1&b=%C3%A4+c&empty=")
    before = s3.head_object(Bucket=bucket, Key="k")
    assert tags_of(s3, bucket) == {"a": "1", "b": "ä c", "empty": ""}
    assert s3.get_object(Bucket=bucket, Key="k")["TagCount"] == 3

    s3.put_object_tagging(Bucket=bucket, Key="k", Tagging={"TagSet": TAGS})
    assert tags_of(s3, bucket) == {"team": "a b", "größe": ""}
    s3.delete_object_tagging(Bucket=bucket, Key="k")
    assert tags_of(s3, bucket) == {}

    after = s3.head_object(Bucket=bucket, Key="k")
    for name in ("ETag", "LastModified", "ContentLength"):
        assert after[name] == before[name]
    s3.put_object(Bucket=bucket, Key="k", Body=b"y")
    assert tags_of(s3, bucket) == {}, "a PUT replaces the tags too"
    for call in (
        lambda: tags_of(s3, bucket, "absent"),
        lambda: s3.put_object_tagging(Bucket=bucket, Key="absent", Tagging={"TagSet": TAGS}),
    ):
        assert refused(call)[:2] == ("NoSuchKey", 404)


def test_tags_of_copies_and_uploads(s3: Any, bucket: str) -> None:
    """A copy keeps the tags unless the directive is REPLACE. An upload takes its tags from
    Create.
    """
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", Tagging="a=1")
    source = {"Bucket": bucket, "Key": "k"}
    s3.copy_object(Bucket=bucket, Key="same", CopySource=source, Tagging="ignored=1")
    s3.copy_object(
        Bucket=bucket, Key="other", CopySource=source, Tagging="b=2", TaggingDirective="REPLACE"
    )
    s3.copy_object(Bucket=bucket, Key="k", CopySource=source, TaggingDirective="REPLACE")
    assert tags_of(s3, bucket, "same") == {"a": "1"}
    assert tags_of(s3, bucket, "other") == {"b": "2"}
    assert tags_of(s3, bucket) == {}
    upload = create(s3, bucket, Tagging="up=load")
    part = put_part(s3, bucket, upload, 1, b"x")
    complete(s3, bucket, upload, [part])
    assert tags_of(s3, bucket) == {"up": "load"}


def test_tags_of_versions(s3: Any, bucket: str) -> None:
    """Each version has its own tags, and a delete marker has none."""
    set_versioning(s3, bucket, "Enabled")
    one = s3.put_object(Bucket=bucket, Key="k", Body=b"1", Tagging="v=1")["VersionId"]
    two = s3.put_object(Bucket=bucket, Key="k", Body=b"2", Tagging="v=2")["VersionId"]
    response = s3.put_object_tagging(
        Bucket=bucket, Key="k", VersionId=one, Tagging={"TagSet": [{"Key": "v", "Value": "old"}]}
    )
    assert response["VersionId"] == one
    assert tags_of(s3, bucket, VersionId=one) == {"v": "old"}
    assert tags_of(s3, bucket) == tags_of(s3, bucket, VersionId=two) == {"v": "2"}
    marker = s3.delete_object(Bucket=bucket, Key="k")["VersionId"]
    assert refused(lambda: tags_of(s3, bucket))[:2] == ("NoSuchKey", 404)
    by_id = refused(
        lambda: s3.put_object_tagging(
            Bucket=bucket, Key="k", VersionId=marker, Tagging={"TagSet": TAGS}
        )
    )
    assert by_id[:2] == ("MethodNotAllowed", 405)


@pytest.mark.parametrize(
    ("tags", "code"),
    [
        (MANY, "BadRequest"),
        ([{"Key": "k" * 129, "Value": "v"}], "InvalidTag"),
        ([{"Key": "k", "Value": "v" * 257}], "InvalidTag"),
        ([{"Key": "aws:x", "Value": "v"}], "InvalidTag"),
        ([{"Key": "a<b", "Value": "v"}], "InvalidTag"),
        ([{"Key": "k", "Value": "1"}, {"Key": "k", "Value": "2"}], "InvalidTag"),
    ],
)
def test_invalid_tags_are_rejected(s3: Any, bucket: str, tags: list[Any], code: str) -> None:
    """An invalid tag set returns 400 and leaves the existing tags unchanged."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", Tagging="a=1")
    response = refused(
        lambda: s3.put_object_tagging(Bucket=bucket, Key="k", Tagging={"TagSet": tags})
    )
    assert response[:2] == (code, 400)
    assert tags_of(s3, bucket) == {"a": "1"}


def test_invalid_tagging_header_is_rejected(s3: Any, bucket: str) -> None:
    """``x-amz-tagging`` must be a valid query string with distinct keys."""
    for text, code in (
        ("=v", "InvalidArgument"),
        ("%zz=1", "InvalidArgument"),
        ("a=1&a=2", "InvalidArgument"),
    ):
        response = refused(
            lambda text=text: s3.put_object(Bucket=bucket, Key="k", Body=b"", Tagging=text)
        )
        assert response[:2] == (code, 400)
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0


# --- tags of buckets ------------------------------------------------------------------------------
def test_tags_of_buckets(s3: Any, bucket: str) -> None:
    """Bucket tags can be put, read and deleted, and do not outlive the bucket."""
    assert refused(lambda: s3.get_bucket_tagging(Bucket=bucket))[:2] == ("NoSuchTagSet", 404)
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": TAGS})
    assert s3.get_bucket_tagging(Bucket=bucket)["TagSet"] == TAGS
    s3.delete_bucket(Bucket=bucket)
    s3.create_bucket(Bucket=bucket)
    assert refused(lambda: s3.get_bucket_tagging(Bucket=bucket))[0] == "NoSuchTagSet"
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": MANY})
    s3.delete_bucket_tagging(Bucket=bucket)
    s3.delete_bucket_tagging(Bucket=bucket)
    assert refused(lambda: s3.get_bucket_tagging(Bucket=bucket))[0] == "NoSuchTagSet"


def test_create_bucket_sets_tags(s3: Any, bucket: str) -> None:
    """Repeating CreateBucket with tags returns 409, even in us-east-1 (S3 API: CreateBucket)."""
    name = f"{bucket}-tagged"
    create = partial(s3.create_bucket, Bucket=name, CreateBucketConfiguration={"Tags": TAGS})
    create()
    assert s3.get_bucket_tagging(Bucket=name)["TagSet"] == TAGS
    assert refused(create)[:2] == ("BucketAlreadyOwnedByYou", 409)


def test_create_bucket_cannot_widen_access_to_an_existing_bucket(s3: Any, bucket: str) -> None:
    """A repeated CreateBucket succeeds only if the bucket already has the requested settings."""
    create = partial(s3.create_bucket, Bucket=bucket)
    create()
    create(ACL="private", ObjectOwnership="BucketOwnerEnforced")
    writer = partial(create, ObjectOwnership="ObjectWriter")
    assert refused(writer)[:2] == ("BucketAlreadyOwnedByYou", 409)

    ownership = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=ownership)
    writer()
    log = partial(writer, ACL="log-delivery-write")
    assert refused(log)[:2] == ("BucketAlreadyOwnedByYou", 409)
    s3.put_bucket_acl(Bucket=bucket, ACL="log-delivery-write")
    log()
    create()
    assert refused(partial(writer, ACL="private"))[:2] == ("BucketAlreadyOwnedByYou", 409)


# --- attributes -----------------------------------------------------------------------------------
def test_attributes(s3: Any, bucket: str) -> None:
    """The response has the unquoted ETag, the checksum with its type, and the size.

    Only a multipart object has ObjectParts (S3 API: GetObjectAttributes).
    """
    s3.put_object(Bucket=bucket, Key="one", Body=b"data", ChecksumAlgorithm="SHA256")
    everything = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"]
    found = s3.get_object_attributes(Bucket=bucket, Key="one", ObjectAttributes=everything)
    assert found["ETag"] == hashlib.md5(b"data", usedforsecurity=False).hexdigest()
    sha256 = base64.b64encode(hashlib.sha256(b"data").digest()).decode()
    assert found["Checksum"] == {"ChecksumSHA256": sha256, "ChecksumType": "FULL_OBJECT"}
    assert (found["ObjectSize"], found["StorageClass"]) == (4, "STANDARD")
    assert "ObjectParts" not in found

    upload = create(s3, bucket, ChecksumAlgorithm="SHA256")
    parts = []
    for number, body in ((1, data_of(PART)), (2, b"end")):
        sent = s3.upload_part(
            Bucket=bucket,
            Key="k",
            UploadId=upload,
            PartNumber=number,
            Body=body,
            ChecksumAlgorithm="SHA256",
        )
        parts.append(
            {"PartNumber": number, "ETag": sent["ETag"], "ChecksumSHA256": sent["ChecksumSHA256"]}
        )
    complete(s3, bucket, upload, parts)
    found = s3.get_object_attributes(
        Bucket=bucket, Key="k", ObjectAttributes=["ObjectParts", "Checksum"], MaxParts=1
    )
    assert found["Checksum"]["ChecksumType"] == "COMPOSITE"
    listed = found["ObjectParts"]
    assert (listed["TotalPartsCount"], listed["IsTruncated"]) == (2, True)
    assert listed["Parts"] == [
        {"PartNumber": 1, "Size": PART, "ChecksumSHA256": parts[0]["ChecksumSHA256"]}
    ]
    found = s3.get_object_attributes(
        Bucket=bucket, Key="k", ObjectAttributes=["ObjectParts"], PartNumberMarker=1
    )
    assert [part["PartNumber"] for part in found["ObjectParts"]["Parts"]] == [2]


def test_invalid_attribute_requests_are_rejected(site: Site, s3: Any, bucket: str) -> None:
    """No attributes give InvalidRequest, an unknown one InvalidArgument, and a missing key 404."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"")
    with site.client() as client:
        query, wanted = [("attributes", "")], {"x-amz-object-attributes": "ETag,Color"}
        none = client.request("GET", f"/{bucket}/k", query=query)
        odd = client.request("GET", f"/{bucket}/k", query=query, headers=wanted)
    assert (none.status, none.code) == (400, "InvalidRequest")
    assert (odd.status, odd.code) == (400, "InvalidArgument")
    absent = refused(
        lambda: s3.get_object_attributes(Bucket=bucket, Key="x", ObjectAttributes=["ETag"])
    )
    assert absent[:2] == ("NoSuchKey", 404)


# --- cross-origin requests ------------------------------------------------------------------------
RULES = [
    {
        "ID": "pages",
        "AllowedOrigins": ["https://*.example.org"],
        "AllowedMethods": ["PUT", "GET"],
        "AllowedHeaders": ["x-amz-*", "content-type"],
        "ExposeHeaders": ["ETag"],
        "MaxAgeSeconds": 60,
    },
    {"AllowedOrigins": ["*"], "AllowedMethods": ["GET"]},
]


def send(site: Site, method: str, path: str, headers: dict[str, str]) -> Any:
    """Send an unsigned request, as a browser does for a preflight."""
    parts = urlsplit(site.url())
    assert parts.hostname is not None
    if parts.scheme == "https":
        connection: http.client.HTTPConnection = http.client.HTTPSConnection(
            parts.hostname, parts.port, timeout=20, context=site.client_tls
        )
    else:
        connection = http.client.HTTPConnection(parts.hostname, parts.port, timeout=20)
    connection.request(method, path, headers=headers)
    response = connection.getresponse()
    response.read()
    connection.close()
    return response


def test_cors_document(s3: Any, bucket: str) -> None:
    """CORS rules can be put, read and deleted. Invalid rules are rejected."""
    missing = refused(lambda: s3.get_bucket_cors(Bucket=bucket))
    assert missing[:2] == ("NoSuchCORSConfiguration", 404)
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": RULES})
    assert s3.get_bucket_cors(Bucket=bucket)["CORSRules"] == RULES
    for rule, code in (
        ({"AllowedOrigins": ["*"], "AllowedMethods": ["PATCH"]}, "InvalidRequest"),
        ({"AllowedOrigins": ["*.a.*"], "AllowedMethods": ["GET"]}, "InvalidRequest"),
        ({"AllowedOrigins": [], "AllowedMethods": ["GET"]}, "MalformedXML"),
    ):
        response = refused(
            lambda rule=rule: s3.put_bucket_cors(
                Bucket=bucket, CORSConfiguration={"CORSRules": [rule]}
            )
        )
        assert response[:2] == (code, 400)
    assert s3.get_bucket_cors(Bucket=bucket)["CORSRules"] == RULES
    s3.delete_bucket_cors(Bucket=bucket)
    assert refused(lambda: s3.get_bucket_cors(Bucket=bucket))[0] == "NoSuchCORSConfiguration"


def test_preflight(site: Site, s3: Any, bucket: str) -> None:
    """An unsigned OPTIONS request gets the headers of the first matching rule, or 403."""
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": RULES})
    wanted = {
        "Origin": "https://app.example.org",
        "Access-Control-Request-Method": "PUT",
        "Access-Control-Request-Headers": "X-Amz-Date, Content-Type",
    }
    response = send(site, "OPTIONS", f"/{bucket}/k", wanted)
    assert response.status == 200
    assert response.headers["Access-Control-Allow-Origin"] == "https://app.example.org"
    assert response.headers["Access-Control-Allow-Methods"] == "PUT, GET"
    assert response.headers["Access-Control-Allow-Headers"] == "x-amz-date, content-type"
    assert response.headers["Access-Control-Expose-Headers"] == "ETag"
    assert response.headers["Access-Control-Max-Age"] == "60"
    assert "Origin" in response.headers["Vary"]
    for change in (
        {"Origin": "https://example.com"},
        {"Access-Control-Request-Method": "DELETE"},
        {"Access-Control-Request-Headers": "authorization"},
    ):
        assert send(site, "OPTIONS", f"/{bucket}/k", wanted | change).status == 403
    assert send(site, "OPTIONS", "/no-such-bucket-anywhere/k", wanted).status == 403
    for missing in wanted:
        rest = {name: value for name, value in wanted.items() if name != missing}
        is_needed = missing != "Access-Control-Request-Headers"
        assert send(site, "OPTIONS", f"/{bucket}/k", rest).status == (400 if is_needed else 200)
    s3.delete_bucket_cors(Bucket=bucket)
    assert send(site, "OPTIONS", f"/{bucket}/k", wanted).status == 403


def test_cross_origin_responses_have_cors_headers(site: Site, s3: Any, bucket: str) -> None:
    """Error responses have CORS headers too. A request without Origin gets none."""
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": RULES})
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    with site.client() as client:
        plain = client.request("GET", f"/{bucket}/k")
        crossed = client.request("GET", f"/{bucket}/k", headers={"origin": "http://other"})
        absent = client.request("GET", f"/{bucket}/no", headers={"origin": "http://other"})
    assert plain.header("access-control-allow-origin") is None
    assert (crossed.status, crossed.body) == (200, b"x")
    for response in (crossed, absent):
        assert response.header("access-control-allow-origin") == "*"
    assert absent.status == 404
