"""Signature Version 2, regions, presigned checksums, and requests that a proxy has changed."""

import base64
import hashlib
import itertools
import json
import time
from copy import replace
from email.header import decode_header, make_header
from urllib.parse import urlsplit

import boto3
import pytest
from botocore.auth import HmacV1Auth, HmacV1QueryAuth, S3SigV4Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.crt.auth import CrtS3SigV4Auth, CrtS3SigV4QueryAuth

from sos.s3.auth.payload_hash import BUFFERED_BYTES_MAX
from sos.s3.protocol.chunked import SMALL_CHUNKS_FREE
from sos.s3.settings import S3Settings
from tests.support.s3.endpoint import ACCESS_KEY, SECRET_KEY, serve
from tests.support.s3.raw_client import Mode, Signer, crc32_base64, quote, sign_v2
from tests.support.s3.raw_requests import BOUNDARY, form

DOMAIN = "s3.test"
ODD_KEY = "a b/ü+%2F?&=!(~)"
NUMBERS = itertools.count()


class Store:
    """An endpoint with a new bucket that holds the object ``k``."""

    def __init__(self, endpoint, raw):
        self.endpoint = endpoint
        self.raw = raw
        self.bucket = f"signed-{next(NUMBERS)}"
        self.path = f"/{self.bucket}/k"
        assert raw.request("PUT", f"/{self.bucket}").status == 200
        assert raw.request("PUT", self.path, body=b"old").status == 200

    def send(self, method, url, body=b"", headers=None):
        """Send to the endpoint, whichever host the URL names."""
        parts = urlsplit(url)
        headers = {"host": parts.netloc or self.raw.authority, **(headers or {})}
        if method in ("PUT", "POST"):
            headers["content-length"] = len(body)
        target = f"{parts.path or '/'}?{parts.query}".removesuffix("?")
        lines = [f"{method} {target} HTTP/1.1", *(f"{n}: {v}" for n, v in headers.items()), "", ""]
        self.raw.send("\r\n".join(lines).encode() + body)
        return self.raw.receive(method)

    def post(self, presigned, headers=None):
        kind = {"content-type": f"multipart/form-data; boundary={BOUNDARY}", **(headers or {})}
        return self.send("POST", presigned["url"], form(presigned["fields"], b"new"), kind)

    def read(self):
        return self.raw.request("GET", self.path).body

    def deny(self, condition):
        statement = {
            "Effect": "Deny",
            "Principal": "*",
            "Action": ["s3:GetObject", "s3:PutObject"],
            "Resource": f"arn:aws:s3:::{self.bucket}/*",
            "Condition": condition,
        }
        policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()
        response = self.raw.request("PUT", f"/{self.bucket}", query=[("policy", "")], body=policy)
        assert response.status == 204, response


def make_client(url, region="us-east-1", **config):
    return boto3.client(
        "s3",
        endpoint_url=url,
        aws_access_key_id=ACCESS_KEY,
        aws_secret_access_key=SECRET_KEY,
        region_name=region,
        config=Config(retries={"total_max_attempts": 1}, **config),
    )


@pytest.fixture(scope="module")
def default_endpoint(tmp_path_factory):
    settings = S3Settings(domains=(DOMAIN,), any_region=True)
    with serve(tmp_path_factory.mktemp("aws"), settings=settings) as endpoint:
        yield endpoint


@pytest.fixture(scope="module")
def minio_endpoint(tmp_path_factory):
    settings = S3Settings(minio_compat=True, superset=True)
    with serve(tmp_path_factory.mktemp("minio"), settings=settings) as endpoint:
        yield endpoint


@pytest.fixture
def store(default_endpoint):
    with default_endpoint.client() as raw:
        yield Store(default_endpoint, raw)


@pytest.fixture
def minio(minio_endpoint):
    with minio_endpoint.client() as raw:
        yield Store(minio_endpoint, raw)


@pytest.fixture(scope="module")
def v2(default_endpoint):
    return make_client(f"http://127.0.0.1:{default_endpoint.port}", signature_version="s3")


@pytest.fixture(scope="module")
def v4(default_endpoint):
    url = f"http://127.0.0.1:{default_endpoint.port}"
    return make_client(url, "auto", signature_version="s3v4")


def presign(client, operation, store, **params):
    return client.generate_presigned_url(operation, {"Bucket": store.bucket, "Key": "k", **params})


# --- Signature Version 2 --------------------------------------------------------------------------
def test_botocore_signs_headers_with_v2(store, v2):
    bucket = {"Bucket": store.bucket}
    odd = {**bucket, "Key": ODD_KEY}
    v2.put_bucket_versioning(**bucket, VersioningConfiguration={"Status": "Enabled"})
    first = v2.put_object(**odd, Body=b"1", ContentType="a/b", Metadata={"a": "x  y"})
    upload = {**odd, "UploadId": v2.create_multipart_upload(**odd)["UploadId"]}
    part = {"PartNumber": 1, "ETag": v2.upload_part(**upload, PartNumber=1, Body=b"2")["ETag"]}
    v2.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    v2.copy_object(**bucket, Key="k", CopySource=odd)

    got = v2.get_object(**odd, VersionId=first["VersionId"], ResponseContentType="c/d; e=f&g")

    assert (got["Body"].read(), got["ContentType"]) == (b"1", "c/d; e=f&g")
    assert store.read() == b"2"
    assert v2.list_objects_v2(**bucket, Prefix="a b")["KeyCount"] == 1
    assert len(v2.list_objects(**bucket)["Contents"]) == 2
    assert v2.delete_objects(**bucket, Delete={"Objects": [{"Key": "k"}]})["Deleted"]
    assert store.bucket in [each["Name"] for each in v2.list_buckets()["Buckets"]]


@pytest.mark.parametrize("style", ["path", "virtual"])
def test_default_boto3_presigns_with_v2(store, style):
    # This client only presigns URLs.
    s3 = make_client(f"http://{DOMAIN}", s3={"addressing_style": style})
    put = presign(s3, "put_object", store, Key=ODD_KEY, ContentType="a/b", Metadata={"a": "x y"})
    assert "AWSAccessKeyId=" in put
    assert put.startswith(f"http://{store.bucket}.") == (style == "virtual")

    assert store.send("PUT", put, b"x", {"content-type": "a/c"}).code == "SignatureDoesNotMatch"
    for headers in ({"content-type": "a/b", "x-amz-meta-a": "x y"}, {}):
        assert store.send("PUT", put, b"new", headers).status == 200

    name = 'attachment; filename="R&D ü+1.txt"'
    get = presign(s3, "get_object", store, Key=ODD_KEY, ResponseContentDisposition=name)
    got = store.send("GET", get)
    assert (got.body, got.header("content-disposition")) == (b"new", name)
    assert (got.header("content-type"), got.header("x-amz-meta-a")) == ("a/b", "x y")
    assert store.post(s3.generate_presigned_post(store.bucket, "k")).status == 204
    assert store.read() == b"new"


@pytest.mark.parametrize(
    "added",
    [
        "x-amz-acl=public-read",
        "X-Amz-Meta-A=1",
        "x-amz-copy-source=other/secret",
        "x-amz-tagging=a%3Db",
        "x-amz-date=20990101T000000Z",
        "Content-Type=text/html",
        "versionId=null",
        "partNumber=1&uploadId=x",
        "%61cl",
        "retention",
        "legal-hold",
    ],
)
def test_the_holder_of_a_v2_url_cannot_add_parameters(store, v2, added):
    response = store.send("PUT", f"{presign(v2, 'put_object', store)}&{added}", b"new")
    assert response.status == 403, response
    assert store.read() == b"old"


@pytest.mark.parametrize(
    "operation",
    ["list_objects", "list_objects_v2", "list_object_versions", "list_multipart_uploads"],
)
def test_the_holder_of_a_v2_url_cannot_list_another_prefix(store, v2, operation):
    url = v2.generate_presigned_url(operation, {"Bucket": store.bucket, "Prefix": "shared"})
    for sent in (url, url.replace("prefix=shared", "prefix="), f"{url}&metadata=true"):
        refused = store.send("GET", sent)
        assert (refused.status, b"AWS4-HMAC-SHA256" in refused.body) == (403, True)
    getattr(v2, operation)(Bucket=store.bucket)  # A signature in a header is not handed out.


def test_the_holder_of_a_v2_url_cannot_replace_an_empty_signed_value(store, v2):
    url = presign(v2, "put_object", store, Tagging="")
    replaced = url.replace("x-amz-tagging=", "x-amz-tagging=a%3Db")

    assert store.send("PUT", f"{url}&x-amz-tagging=a%3Db", b"new").status == 403
    assert store.send("PUT", replaced, b"new", {"x-amz-tagging": ""}).status == 403
    assert store.read() == b"old"
    assert store.send("PUT", url, b"new").status == 200


def test_the_holder_of_a_v2_url_cannot_add_headers_or_change_the_bucket(store, v2):
    url = presign(v2, "put_object", store)
    for headers in ({"x-amz-acl": "public-read"}, {"host": f"other.{DOMAIN}"}):
        assert store.send("PUT", url, b"new", headers).code == "SignatureDoesNotMatch"


def test_the_holder_of_a_v2_url_cannot_hide_a_parameter_in_another(store, v2):
    url = presign(v2, "get_object", store, ResponseContentType="a", VersionId="null")
    assert store.send("GET", url).status == 200
    hidden = url.replace("&versionId=null", "%26versionId%3Dnull")
    assert hidden != url
    assert store.send("GET", hidden).code == "AccessDenied"

    url = presign(v2, "put_object", store, Metadata={"a": "1", "b": "2"})
    hidden = url.replace("&x-amz-meta-b=2", "%0Ax-amz-meta-b:2")
    assert hidden != url
    assert store.send("PUT", hidden, b"new").code == "InvalidArgument"


def test_content_md5_in_a_v2_url_is_enforced(store, v2):
    digest = base64.b64encode(hashlib.md5(b"new", usedforsecurity=False).digest()).decode()
    url = presign(v2, "put_object", store, ContentMD5=digest)
    assert store.send("PUT", url, b"other").code == "BadDigest"
    assert store.send("PUT", url, b"new").status == 200


@pytest.mark.parametrize(("zone", "offset_s"), [("+0000", 0), ("UTC", 0), ("-0500", -18_000)])
def test_v2_dates_of_scripts(store, zone, offset_s):
    date = time.strftime(f"%a, %d %b %Y %H:%M:%S {zone}", time.gmtime(time.time() + offset_s))
    for headers, lines in (
        ({"date": date}, date),
        ({"x-amz-date": date, "date": "ignored"}, f"\nx-amz-date:{date}"),
    ):
        signature = sign_v2(SECRET_KEY, f"GET\n\n\n{lines}\n{store.path}")
        headers["authorization"] = f"AWS {ACCESS_KEY}:{signature}"
        assert store.send("GET", store.path, headers=headers).body == b"old"


@pytest.mark.parametrize(
    ("query", "headers", "code"),
    [
        ("", {"authorization": "AWS nocolon"}, "InvalidArgument"),
        ("", {"authorization": "AWS a:b"}, "AccessDenied"),
        ("", {"authorization": "AWS a:b", "date": "31 Dec 9999 23:59:59 -2300"}, "AccessDenied"),
        ("AWSAccessKeyId=a&Signature=b", {}, "AccessDenied"),
        ("AWSAccessKeyId=a&Signature=b&Expires=soon", {}, "AccessDenied"),
        ("AWSAccessKeyId=a&Signature=b", {"authorization": "AWS a:b"}, "InvalidArgument"),
        (
            "AWSAccessKeyId=a&Signature=b&Expires=9999999999&x-amz-security-token=t",
            {},
            "InvalidToken",
        ),
        (
            "AWSAccessKeyId=a&Signature=b&Expires=9999999999",
            {"x-amz-content-sha256": Mode.CHUNKED.value},
            "InvalidRequest",
        ),
    ],
)
def test_malformed_v2_requests(store, query, headers, code):
    assert store.send("GET", f"{store.path}?{query}", headers=headers).code == code


def statuses(store, s3):
    """The status of a presigned GET, and of a form whose sender adds misleading headers."""
    claims = {"x-amz-algorithm": "AWS4-HMAC-SHA256", "x-amz-date": store.raw.signer.stamp()}
    return [
        store.send("GET", presign(s3, "get_object", store)).status,
        store.post(s3.generate_presigned_post(store.bucket, "k"), claims).status,
    ]


def test_policy_can_match_the_signature_version(store, v2, v4):
    store.deny({"StringEquals": {"s3:signatureversion": "AWS"}})
    assert (statuses(store, v2), statuses(store, v4)) == ([403, 403], [200, 204])
    with pytest.raises(v2.exceptions.ClientError, match="AccessDenied"):
        v2.get_object(Bucket=store.bucket, Key="k")


def test_a_v2_url_cannot_bypass_a_limit_on_the_signature_age(store, v2, v4):
    store.deny({"NumericGreaterThan": {"s3:signatureAge": "600000"}})
    assert (statuses(store, v2), statuses(store, v4)) == ([403, 403], [200, 204])
    assert v2.get_object(Bucket=store.bucket, Key="k")["Body"].read() == b"new"


# --- regions --------------------------------------------------------------------------------------
@pytest.mark.parametrize("region", ["auto", "eu-west-1", "US", ""])
def test_any_region_is_accepted(store, region):
    raw = store.raw
    raw.signer = Signer(replace(raw.credentials, region=region))
    trailer = ("x-amz-checksum-crc32", crc32_base64(b"new"))
    response = raw.request(
        "PUT", store.path, body=b"new", mode=Mode.CHUNKED_TRAILER, trailer=trailer
    )
    assert response.status == 200
    assert store.send("GET", raw.signer.presign("GET", raw.authority, store.path)).body == b"new"


def test_a_configured_region_is_required_except_to_discover_it(tmp_path):
    with serve(tmp_path, settings=S3Settings(region="eu-central-1")) as endpoint:
        url = f"http://127.0.0.1:{endpoint.port}"
        make_client(url, "eu-central-1").create_bucket(
            Bucket="media", CreateBucketConfiguration={"LocationConstraint": "eu-central-1"}
        )
        s3 = make_client(url, signature_version="s3v4")
        fields = s3.generate_presigned_post("media", "k")["fields"]
        kind = {"content-type": f"multipart/form-data; boundary={BOUNDARY}"}
        with endpoint.client() as raw:
            assert b"eu-central-1" in raw.request("GET", "/media", query=[("location", "")]).body
            assert raw.request("GET", "/").status == 200
            refused = [
                raw.request("GET", "/media"),
                raw.request("POST", "/media", headers=kind, body=form(fields)),
            ]
    for response in refused:
        assert response.status == 400
        assert "--s3-any-region" in response.xml().findtext("Message")


# --- checksums in presigned URLs ------------------------------------------------------------------
def test_the_empty_body_crc_of_the_javascript_sdk_is_ignored(store, v4):
    sdk = [("x-amz-checksum-crc32", "AAAAAA=="), ("x-amz-sdk-checksum-algorithm", "CRC32")]
    upload = v4.create_multipart_upload(Bucket=store.bucket, Key="k")["UploadId"]
    for query in (sdk, [*sdk, ("partNumber", "1"), ("uploadId", upload)]):
        url = store.raw.signer.presign("PUT", store.raw.authority, store.path, query)
        assert store.send("PUT", url, b"new").status == 200
    assert store.read() == b"new"


@pytest.mark.parametrize(
    ("name", "value", "algorithm", "body"),
    [
        ("crc32", crc32_base64(b"new"), "CRC32", b"new"),
        ("crc32", crc32_base64(b""), None, b""),
        ("sha256", base64.b64encode(hashlib.sha256().digest()).decode(), "SHA256", b""),
    ],
)
def test_a_real_checksum_in_a_url_is_enforced(store, name, value, algorithm, body):
    query = [(f"x-amz-checksum-{name}", value)]
    query += [("x-amz-sdk-checksum-algorithm", algorithm)] if algorithm else []
    url = store.raw.signer.presign("PUT", store.raw.authority, store.path, query)
    assert store.send("PUT", url, b"other").code == "BadDigest"
    assert store.send("PUT", url, body).status == 200


# --- empty values, proxies and MinIO mode ---------------------------------------------------------
def test_empty_headers_are_absent_unless_they_are_digests(store):
    for name in ("x-amz-security-token", "x-amz-trailer", "x-amz-sdk-checksum-algorithm"):
        assert store.raw.request("PUT", store.path, headers={name: ""}).status == 200
    for name in ("content-md5", "x-amz-checksum-crc32"):
        assert store.raw.request("PUT", store.path, headers={name: ""}).status == 400
    query = [("X-Amz-Security-Token", "")]
    url = store.raw.signer.presign("GET", store.raw.authority, store.path, query)
    assert store.send("GET", url).status == 200


# Go has the same spaces. Python also has U+001C to U+001F, which no header may hold.
SPACES = [space for space in map(chr, range(0x80, 0x3001)) if space.isspace()]


def put_signed_by(signer, store, headers, query=""):
    url = f"http://{store.raw.authority}{store.path}{query}"
    request = AWSRequest("PUT", url, headers=headers)
    signer.add_auth(request)
    return store.send("PUT", request.url, b"", dict(request.headers))


def stored_text(store, name):
    text = store.raw.request("HEAD", store.path).header(name)
    return str(make_header(decode_header(text))) if text.startswith("=?") else text


@pytest.mark.parametrize(
    "signer", [S3SigV4Auth, S3SigV4QueryAuth, CrtS3SigV4Auth, CrtS3SigV4QueryAuth]
)
def test_unicode_spaces_are_accepted_and_stored_unchanged(store, minio, signer):
    signer = signer(Credentials(ACCESS_KEY, SECRET_KEY), "s3", "us-east-1")
    for site, space in itertools.product((store, minio), SPACES):
        headers = {
            "content-disposition": f"inline; filename=10.15{space}AM{space}",
            "cache-control": f"private, {space}{space} no-store",
            "x-amz-meta-title": f"{space}a{space}b{space}",
        }
        assert put_signed_by(signer, site, headers).status == 200, ascii(space)
        assert {name: stored_text(site, name) for name in headers} == headers


def test_metadata_in_a_url_keeps_its_outer_unicode_spaces(store):
    credentials = Credentials(ACCESS_KEY, SECRET_KEY)
    signer = S3SigV4QueryAuth(credentials, "s3", "us-east-1")
    assert put_signed_by(signer, store, {}, "?x-amz-meta-title=a%C2%A0").status == 200
    assert stored_text(store, "x-amz-meta-title") == "a\xa0"


def test_minio_mode_returns_metadata_with_outer_unicode_spaces_as_plain_text(minio):
    signer = S3SigV4Auth(Credentials(ACCESS_KEY, SECRET_KEY), "s3", "us-east-1")
    assert put_signed_by(signer, minio, {"x-amz-meta-title": "a\u3000"}).status == 200
    assert minio.raw.request("HEAD", minio.path).header("x-amz-meta-title") == "a\u3000"


def test_v2_signs_metadata_without_its_outer_unicode_spaces(store):
    credentials = Credentials(ACCESS_KEY, SECRET_KEY)
    for signer in (HmacV1Auth(credentials), HmacV1QueryAuth(credentials)):
        assert put_signed_by(signer, store, {"x-amz-meta-title": "a\xa0b\xa0"}).status == 200


def test_the_holder_of_a_url_cannot_void_a_signed_header_with_a_space(store, v4):
    signed = {"ContentDisposition": "attachment", "ContentType": "image/png"}
    headers = {"content-disposition": "\xa0attachment\xa0", "content-type": "image/png\xa0"}
    url = presign(v4, "put_object", store, **signed)
    assert store.send("PUT", url, b"new", headers).status == 200
    assert [stored_text(store, name) for name in headers] == list(signed.values())
    url = presign(v4, "put_object", store, IfNoneMatch="*")
    assert store.send("PUT", url, b"new", {"if-none-match": "*\xa0"}).status == 412


def put_without(store, removed):
    """Sign the headers in ``removed``, and send the request without them."""
    head, body = store.raw.build("PUT", store.path, headers=removed, body=b"new")
    for name, value in removed.items():
        head = head.replace(f"{name}: {value}\r\n".encode(), b"")
    store.raw.send(head + body)
    return store.raw.receive("PUT")


@pytest.mark.parametrize("value", ["100-continue", "100-Continue"])
def test_a_proxy_may_remove_a_signed_expect(store, value):
    assert put_without(store, {"expect": value}).status == 200


def test_a_proxy_may_remove_a_signed_transfer_encoding_in_minio_mode(store, minio):
    chunked = {"transfer-encoding": "chunked"}
    for removed in (chunked, {**chunked, "expect": "100-continue"}):
        assert put_without(minio, removed).status == 200
        assert b"--s3-compat minio" in put_without(store, removed).body
    assert put_without(minio, {**chunked, "if-match": "*"}).code == "SignatureDoesNotMatch"
    assert (store.read(), minio.read()) == (b"old", b"new")


def like_curl(store, method, body=b"", signed_body=None):
    """Sign the hash of the body without sending that hash."""
    stamp = store.raw.signer.stamp()
    headers = {"host": store.raw.authority, "x-amz-date": stamp}
    digest = hashlib.sha256(body if signed_body is None else signed_body).hexdigest()
    value, _ = store.raw.signer.authorization(method, store.path, (), headers, digest, stamp)
    return store.send(method, store.path, body, {**headers, "authorization": value})


def test_the_payload_hash_is_optional_in_minio_mode(store, minio):
    assert b"--s3-compat minio" in like_curl(store, "GET").body
    for body in (b"", b"new", b"x" * BUFFERED_BYTES_MAX):
        assert like_curl(minio, "PUT", body).status == 200
        assert like_curl(minio, "GET").body == body


def test_a_body_without_a_payload_hash_must_be_the_signed_one(minio):
    for signed_body in (b"", b"other"):
        assert like_curl(minio, "PUT", b"new", signed_body).code == "SignatureDoesNotMatch"
    response = like_curl(minio, "PUT", b"x" * (BUFFERED_BYTES_MAX + 1))
    assert (response.code, b"UNSIGNED-PAYLOAD" in response.body) == ("InvalidRequest", True)
    assert minio.read() == b"old"


@pytest.mark.parametrize("mode", [Mode.CHUNKED, Mode.UNSIGNED_TRAILER])
def test_small_chunks_are_accepted_in_minio_mode_within_a_bound(store, minio, mode):
    def put(where, body, chunk_bytes):
        return where.raw.request("PUT", where.path, body=body, mode=mode, chunk_bytes=chunk_bytes)

    data = bytes(range(256)) * 1000
    assert b"--s3-compat minio" in put(store, data[:5000], 1000).body
    assert put(minio, data, 40).status == 200
    assert minio.read() == data
    assert put(minio, data[: 2 * SMALL_CHUNKS_FREE], 1).code == "InvalidChunkSizeError"


def test_the_authority_of_an_absolute_target_replaces_host(store):
    own, raw = f"{store.bucket}.{DOMAIN}", store.raw

    def get(authority, host):
        head, _ = raw.build("GET", "/k", headers={"host": own}, target=f"http://{authority}/k")
        raw.send(head.replace(f"host: {own}".encode(), f"host: {host}".encode()))
        return raw.receive()

    assert get(own, f"other.{DOMAIN}").body == b"old"
    assert get(f"{own}:80", own).body == b"old"
    assert get(f"other.{DOMAIN}", own).code == "SignatureDoesNotMatch"
    assert [get(authority, own).code for authority in ("", f"user@{own}")] == ["InvalidURI"] * 2


# --- forms ----------------------------------------------------------------------------------------
def post_policy(store, conditions, fields=None, expiration="2099-01-01T00:00:00Z", edit=None):
    """Post ``new`` to ``k`` under a policy with ``conditions``: JSON text that ends in a comma."""
    text = (
        f'{{"expiration": {json.dumps(expiration)}, "conditions":'
        f' [{conditions} {{"bucket": "{store.bucket}"}}, {{"key": "k"}}]}}'
    )
    policy = base64.encodebytes(text.encode()).decode()  # with line breaks, as Ruby encodes it
    signed = {
        "AWSAccessKeyId": ACCESS_KEY,
        "Policy": policy,
        "Signature": sign_v2(SECRET_KEY, policy),
    }
    body = form({"Key": "k", **signed, **(fields or {})}, b"new", name="a.txt")
    kind = {"content-type": f"multipart/form-data; boundary={BOUNDARY}"}
    return store.send("POST", f"/{store.bucket}", edit(body) if edit else body, kind)


@pytest.mark.parametrize(
    ("conditions", "code"),
    [
        ('["StArTs-WiTh", "$KeY", "k"], ["EQ", "$key", "k"],', ""),
        ('["Starts-With", "$key", "x"],', "AccessDenied"),
        ('["Content-Length-Range", "1", "3"],', ""),
        ('["CONTENT-LENGTH-RANGE", 1, 2.0],', "EntityTooLarge"),
        ('["content-length-range", 0, 2], ["content-length-range", 0, 9],', "EntityTooLarge"),
        ('["content-length-range", 4, 9], ["content-length-range", 0, 9],', "EntityTooSmall"),
        ('["eq", "\\$key", "k", ],', ""),
        ('{"key": "x", "key": "k"},', "InvalidPolicyDocument"),
        ('{"key": "x"}], "Conditions": [', "InvalidPolicyDocument"),
    ],
)
def test_spellings_of_form_conditions(store, conditions, code):
    assert post_policy(store, conditions).code == code
    assert store.read() == (b"old" if code else b"new")


def test_form_expirations(store):
    for end in ("00Z", "00.000Z", "00.1234567Z", "00+00:00", "00.123456-05:00"):
        assert post_policy(store, "", expiration=f"2099-01-01T00:00:{end}").status == 204
    for malformed in (
        *("2099-01-01 00:00:00+00:00", "2099-01-01T00:00:00", "2099-01-01", "2099-W01-1"),
        *("2099-13-01T00:00:00Z", "", 20990101, None),
    ):
        assert post_policy(store, "", expiration=malformed).code == "InvalidPolicyDocument"


def test_empty_form_fields_are_absent(store):
    names = ("acl", "tagging", "Content-MD5", "x-amz-security-token", "x-amz-storage-class")
    empty = dict.fromkeys(names, "")
    assert post_policy(store, '{"acl": "private"},', empty).code == "AccessDenied"
    assert post_policy(store, "", {"x-amz-meta-a": ""}).code == "AccessDenied"
    assert post_policy(store, "", empty).status == 204


@pytest.mark.parametrize(
    ("condition", "parameters", "stored"),
    [
        ("a,]", 'filename="b.txt"', "a,]b.txt"),
        ("a,]", "filename=b.txt", "a,]b.txt"),
        ("a,]", r'filename="b\"; name=c"', 'a,]b"; name=c'),
        ("a,]", f"filename=x; filename*=utf-8''{quote('b c')}", "a,]b c"),
        ("a,]${filename}", 'filename="b.txt"', "a,]${filename}"),
    ],
)
def test_file_name_in_fields_and_unquoted_names(store, condition, parameters, stored):
    def edit(body):
        body = body.replace(b'name="file"; filename="a.txt"', f"name=file; {parameters}".encode())
        return b"preamble\r\n" + body.replace(b'name="Key"', b"name=Key")

    conditions = f'["starts-with", "$x-amz-meta-name", "{condition}"],'
    response = post_policy(store, conditions, {"x-amz-meta-name": "a,]${filename}"}, edit=edit)
    assert response.status == 204, response
    assert store.raw.request("HEAD", store.path).header("x-amz-meta-name") == stored


def test_a_form_sets_the_storage_class_and_its_result_has_no_namespace(store):
    fields = {"x-amz-storage-class": "STANDARD_IA", "success_action_status": "201"}
    response = post_policy(store, f"{json.dumps(fields)},", fields)
    assert b"<PostResponse><Location>" in response.body
    assert store.raw.request("HEAD", store.path).header("x-amz-storage-class") == "STANDARD_IA"


def test_http_headers_of_a_form_satisfy_no_bucket_policy(store, v4):
    store.deny({"StringNotEquals": {"s3:x-amz-acl": "private"}})
    presigned = v4.generate_presigned_post(store.bucket, "k")
    assert store.post(presigned, {"x-amz-acl": "private"}).status == 403
    acl = {"acl": "private"}
    assert store.post(v4.generate_presigned_post(store.bucket, "k", acl, [acl])).status == 204
