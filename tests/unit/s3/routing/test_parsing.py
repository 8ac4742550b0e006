"""Tests which requests parse into which operation, and which are refused."""

from base64 import b64encode
from typing import Any

import pytest

from sos.base.limits import (
    METADATA_BYTES_MAX,
    OBJECT_BYTES_MAX,
    XML_BYTES_MAX,
    XML_CONFIG_BYTES_MAX,
)
from sos.catalog.schema.model import ALWAYS, ChecksumAlgorithm, StoredHeaders, WriteCondition
from sos.s3.auth.sigv4 import PayloadMode, parse_payload
from sos.s3.protocol.metadata import encode_words, normalise_value
from sos.s3.routing.operations import (
    CopyObject,
    CreateBucket,
    DeleteObject,
    DeleteObjects,
    DeleteSubresource,
    GetObject,
    GetSubresource,
    HeadObject,
    ListBuckets,
    ListMultipartUploads,
    ListObjects,
    ListObjectsV2,
    ListObjectVersions,
    PutObject,
)
from sos.s3.routing.registry import DECLARATIONS
from sos.s3.routing.unsupported_headers import refuse_headers
from sos.s3.settings import S3Settings
from tests.support.s3.requests import find_operation, refusal

SUPERSET = S3Settings(superset=True)
CHUNKED = parse_payload(PayloadMode.CHUNKED_UNSIGNED_TRAILER.value)
SIZE = {"content-length": "5"}
MD5 = {"content-md5": b64encode(bytes(16)).decode()}


def put(headers: dict[str, str] | None = None, **named: Any) -> PutObject:
    operation = find_operation("PUT", "/buk/k", SIZE | (headers or {}), **named)
    assert isinstance(operation, PutObject)
    return operation


def copy(source: str = "/src/key", headers: dict[str, str] | None = None) -> CopyObject:
    operation = find_operation("PUT", "/buk/k", {"x-amz-copy-source": source} | (headers or {}))
    assert isinstance(operation, CopyObject)
    return operation


def test_every_declared_header_of_an_object_operation_reaches_its_parser() -> None:
    """These parsers skip the options of a request that ``refuse_headers`` finds to have none."""
    for declaration in DECLARATIONS:
        if declaration.operation in (PutObject, CopyObject, GetObject, HeadObject, DeleteObject):
            for name in (*declaration.headers, "x-amz-acl", "x-sos-if-deleted"):
                assert refuse_headers({name: "true"}, declaration.headers), name


# --- PutObject ------------------------------------------------------------------------------------
def test_put_stores_headers_as_sent() -> None:
    """Content-Encoding loses ``aws-chunked``, and metadata names are stored in lower case."""
    operation = put(
        {
            "Content-Type": "text/plain",
            "Cache-Control": "no-store",
            "Content-Disposition": "inline",
            "Content-Encoding": "aws-chunked, gzip",
            "Content-Language": "de",
            "Expires": "whenever",
            "x-amz-meta-B": "2",
            "x-amz-meta-a": "",
        }
    )
    assert operation.headers == StoredHeaders(
        content_type="text/plain",
        cache_control="no-store",
        content_disposition="inline",
        content_encoding="gzip",
        content_language="de",
        expires="whenever",
        user=(("a", ""), ("b", "2")),
    )
    assert operation.condition is ALWAYS
    assert (operation.body.size_bytes, operation.body.is_chunked) == (5, False)


def test_put_without_headers_stores_none() -> None:
    """A Content-Encoding of only ``aws-chunked`` is not stored either."""
    assert put().headers == StoredHeaders()
    assert put({"content-encoding": "aws-chunked"}).headers.content_encoding is None
    assert put({"content-encoding": "gzip,br"}).headers.content_encoding == "gzip,br"


def test_metadata_size() -> None:
    """User metadata may have 2 KiB, not counting the prefix of its names."""
    put({"x-amz-meta-a": "v" * (METADATA_BYTES_MAX - 1)})
    error = refusal(put, {"x-amz-meta-a": "v" * METADATA_BYTES_MAX})
    assert (error.status, error.code) == (400, "MetadataTooLarge")
    assert error.fields == (("Size", "2049"), ("MaxSizeAllowed", "2048"))


def test_metadata_beyond_ascii() -> None:
    """As on AWS, non-ASCII values become RFC 2047 words, and words of ASCII text are decoded."""
    assert put({"x-amz-meta-a": "café"}).headers.user == (("a", "=?UTF-8?B?Y2Fmw6k=?="),)
    assert normalise_value("=?UTF-8?B?Y2Fmw6k=?=") == "=?UTF-8?B?Y2Fmw6k=?="
    assert normalise_value("=?utf-8?Q?caf=C3=A9?=") == "=?UTF-8?B?Y2Fmw6k=?="
    assert normalise_value("=?UTF-8?B?Y2FmZQ==?=") == "cafe"
    assert normalise_value("a =? b") == "a =? b"
    assert normalise_value("=?nonsense?B?Y2FmZQ==?=") == "=?nonsense?B?Y2FmZQ==?="
    assert normalise_value("=?UTF-8?B?DQo=?=").startswith("=?UTF-8?B?")  # never a bare CR LF
    assert all(len(word) <= 75 for word in encode_words("é😀" * 100).split(" "))


@pytest.mark.parametrize(
    ("headers", "code"),
    [
        ({}, "MissingContentLength"),
        ({"content-length": "x"}, "MissingContentLength"),
        ({"transfer-encoding": "chunked"}, "NotImplemented"),
        ({"content-length": str(OBJECT_BYTES_MAX + 1)}, "EntityTooLarge"),
    ],
)
def test_put_lengths(headers: dict[str, str], code: str) -> None:
    """A PUT needs a Content-Length of at most 5 GiB."""
    assert refusal(find_operation, "PUT", "/buk/k", headers).code == code


@pytest.mark.parametrize("length", [None, "", "-1", "x", "1.0"])
def test_aws_chunked_needs_its_decoded_length(length: str | None) -> None:
    headers = {} if length is None else {"x-amz-decoded-content-length": length}
    error = refusal(put, headers, payload=CHUNKED)
    assert (error.status, error.code) == (411, "MissingContentLength")


def test_aws_chunked_body() -> None:
    """The size is the decoded length. Content-Length is optional, and HTTP chunking is allowed."""
    headers = {"transfer-encoding": "chunked", "x-amz-decoded-content-length": "7"}
    operation = find_operation("PUT", "/buk/k", headers, payload=CHUNKED)
    assert isinstance(operation, PutObject)
    assert (operation.body.size_bytes, operation.body.is_chunked) == (7, True)
    big = {"x-amz-decoded-content-length": str(OBJECT_BYTES_MAX + 1)}
    assert refusal(put, big, payload=CHUNKED).code == "EntityTooLarge"
    # Like AWS, SOS ignores the decoded length of a plain body.
    assert put({"x-amz-decoded-content-length": "junk"}).body.size_bytes == 5


def test_plain_chunked_is_superset() -> None:
    """Superset mode accepts HTTP chunking, and enforces the size limit while reading."""
    operation = find_operation("PUT", "/buk/k", {"transfer-encoding": "chunked"}, settings=SUPERSET)
    assert isinstance(operation, PutObject)
    assert (operation.body.size_bytes, operation.body.bytes_max) == (None, OBJECT_BYTES_MAX)


@pytest.mark.parametrize(
    ("headers", "status", "code"),
    [
        ({"x-amz-server-side-encryption": "aws:kms:dsse"}, 501, "NotImplemented"),
        ({"x-amz-server-side-encryption-context": "k"}, 400, "InvalidArgument"),
        ({"x-amz-server-side-encryption-customer-key": "k"}, 400, "InvalidArgument"),
        ({"x-amz-website-redirect-location": "page"}, 400, "InvalidRedirectLocation"),
        ({"x-amz-write-offset-bytes": "0"}, 501, "NotImplemented"),
        ({"x-amz-if-match-size": "1"}, 501, "NotImplemented"),
        ({"x-amz-if-match-last-modified-time": "x"}, 501, "NotImplemented"),
        ({"x-amz-mfa": "1 2"}, 501, "NotImplemented"),
        ({"x-amz-grant-read": "id=1"}, 400, "InvalidArgument"),
        ({"x-amz-object-lock-mode": "GOVERNANCE"}, 400, "InvalidArgument"),
        ({"x-amz-object-lock-legal-hold": "yes"}, 400, "InvalidArgument"),
        ({"x-amz-object-lock-legal-hold": "ON"}, 400, "InvalidRequest"),
        ({"x-amz-bypass-governance-retention": "true"}, 501, "NotImplemented"),
        ({"x-amz-acl": "aws-exec-read"}, 501, "NotImplemented"),
        ({"x-amz-acl": "mine"}, 400, "InvalidArgument"),
        ({"x-amz-storage-class": "GLACIER"}, 400, "InvalidStorageClass"),
        ({"if-modified-since": "x"}, 501, "NotImplemented"),
        ({"if-range": "x"}, 501, "NotImplemented"),
        ({"if-unheard-of": "x"}, 501, "NotImplemented"),
    ],
)
def test_refused_headers_of_a_put(headers: dict[str, str], status: int, code: str) -> None:
    """Encryption, locks, ACLs and conditions are never ignored. A 501 names the header."""
    error = refusal(put, headers)
    assert (error.status, error.code) == (status, code)
    if status == 501:
        assert error.fields[0][0] == "Header"
        assert error.fields[0][1].lower() in headers


def test_headers_that_pass() -> None:
    """A PUT accepts a harmless ACL, the STANDARD class, unknown headers and an expected owner."""
    operation = put(
        {
            "x-amz-acl": "bucket-owner-full-control",
            "x-amz-storage-class": "STANDARD",
            "x-amz-request-payer": "requester",
            "x-amz-unheard-of": "1",
            "x-amz-expected-bucket-owner": "me",
        }
    )
    assert operation.expected_owner == "me"


def test_put_conditions() -> None:
    """If-None-Match and If-Match become the condition that the catalog evaluates."""
    assert put({"if-none-match": "*"}).condition == WriteCondition(if_none_match_any=True)
    assert put({"if-match": '"abc"'}).condition == WriteCondition(if_match="abc")


def test_put_parameters() -> None:
    """A part number without an upload id, or a version id, never runs as a plain PUT."""
    assert refusal(find_operation, "PUT", "/buk/k?partNumber=1", SIZE).code == "InvalidArgument"
    assert refusal(find_operation, "PUT", "/buk/k?versionId=x", SIZE).code == "InvalidArgument"
    error = refusal(find_operation, "PUT", "/buk/k?partNumber=1&uploadId=u", SIZE)
    assert (error.status, error.fields[0]) == (404, ("UploadId", "u"))


def test_presigned_parameters_act_as_headers() -> None:
    """An ``x-amz-*`` parameter acts as a header in a presigned URL, and is ignored otherwise."""
    target = "/buk/k?x-amz-server-side-encryption=aws:kms:dsse"
    assert refusal(find_operation, "PUT", target, SIZE, presigned=True).status == 501
    assert isinstance(find_operation("PUT", target, SIZE), PutObject)
    operation = find_operation("PUT", "/buk/k?X-Amz-Meta-A=1", SIZE, presigned=True)
    assert isinstance(operation, PutObject)
    assert operation.headers.user == (("a", "1"),)


# --- CopyObject -----------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("source", "bucket", "key"),
    [
        ("src/key", "src", "key"),
        ("/src/key", "src", "key"),
        ("src/a%2Fb%20c+d", "src", "a/b c+d"),
        ("src%2Fkey", "src", "key"),
        ("src//x", "src", "/x"),
        ("src/a%3FversionId=x", "src", "a?versionId=x"),
        ("src/key?versionId=null", "src", "key"),
        ("src/ключ", "src", "ключ"),
    ],
)
def test_copy_source(source: str, bucket: str, key: str) -> None:
    """The parser strips one leading slash, splits off the version id and decodes the path once."""
    operation = copy(source)
    assert (operation.source.bucket, operation.source.key) == (bucket, key)


@pytest.mark.parametrize(
    "source",
    [
        *("", "/", "src", "src/", "//key", "src/%ff", "src/?versionId=null"),
    ],
)
def test_bad_copy_source(source: str) -> None:
    """A source without a bucket, without a key or with a bad encoding is an InvalidArgument."""
    error = refusal(copy, source)
    assert (error.status, error.code) == (400, "InvalidArgument")
    assert error.fields[0] == ("ArgumentName", "x-amz-copy-source")


def test_copy_source_that_cannot_exist() -> None:
    """An invalid bucket name is a NoSuchBucket, and a key over 1,024 bytes a KeyTooLongError."""
    assert refusal(copy, "B_/k").code == "NoSuchBucket"
    assert refusal(copy, "src/" + "k" * 1025).code == "KeyTooLongError"


@pytest.mark.parametrize(
    ("headers", "changes"),
    [
        ({}, False),
        ({"x-amz-metadata-directive": "COPY"}, False),
        ({"x-amz-metadata-directive": "REPLACE"}, True),
        ({"x-amz-storage-class": "STANDARD"}, True),
        ({"x-amz-checksum-algorithm": "SHA256"}, True),
        ({"if-match": '"x"'}, True),
        ({"if-none-match": "*"}, False),
        ({"x-amz-meta-a": "1"}, False),
    ],
)
def test_changes_that_permit_a_self_copy(headers: dict[str, str], changes: bool) -> None:
    """REPLACE, a storage class, a checksum algorithm, a version id or If-Match is a change."""
    assert copy(headers=headers).changes_something is changes
    assert copy("src/key?versionId=null", headers).changes_something


def test_copy_headers() -> None:
    """COPY ignores the request's metadata, and REPLACE uses only the request's."""
    metadata = {"content-type": "a/b", "x-amz-meta-a": "1"}
    assert copy(headers=metadata).headers is None
    replaced = copy(headers=metadata | {"x-amz-metadata-directive": "REPLACE"})
    assert replaced.headers == StoredHeaders(content_type="a/b", user=(("a", "1"),))
    assert copy(headers={"x-amz-checksum-algorithm": "sha1"}).algorithm is ChecksumAlgorithm.SHA1
    conditional = copy(headers={"x-amz-copy-source-if-match": '"e"'})
    assert conditional.source_condition.if_match == ("e",)
    assert conditional.source_condition_names == ("x-amz-copy-source-if-match",)


@pytest.mark.parametrize(
    ("headers", "status", "code"),
    [
        ({"x-amz-metadata-directive": "MERGE"}, 400, "InvalidArgument"),
        ({"x-amz-tagging-directive": "x"}, 400, "InvalidArgument"),
        ({"x-amz-checksum-algorithm": "MD4"}, 400, "InvalidRequest"),
        ({"content-length": "3"}, 400, "InvalidRequest"),
        ({"x-amz-copy-source-range": "bytes=0-1"}, 501, "NotImplemented"),
        ({"x-amz-copy-source-server-side-encryption-customer-key": "k"}, 400, "InvalidArgument"),
    ],
)
def test_refused_copies(headers: dict[str, str], status: int, code: str) -> None:
    """An unknown directive or a body gets a 400, and an unsupported feature a 501."""
    error = refusal(copy, headers=headers)
    assert (error.status, error.code) == (status, code)


# --- reads and deletes ----------------------------------------------------------------------------
def test_get_object() -> None:
    """GET and HEAD accept response overrides, the checksum mode and ``versionId=null``."""
    query = "versionId=null&response-content-type=text/html&response-expires=never"
    operation = find_operation("GET", f"/buk/k?{query}", {"x-amz-checksum-mode": "ENABLED"})
    assert isinstance(operation, GetObject)
    assert operation.overrides == (("Content-Type", "text/html"), ("Expires", "never"))
    assert operation.shows_checksum
    assert operation.version_id == "null"
    assert isinstance(find_operation("HEAD", f"/buk/k?{query}"), HeadObject)


@pytest.mark.parametrize("method", ["GET", "HEAD", "DELETE"])
def test_an_empty_version_id(method: str) -> None:
    """The parser refuses an empty ``versionId``. The handler validates all others."""
    error = refusal(find_operation, method, "/buk/k?versionId=")
    assert error.code == "InvalidArgument"
    assert error.fields == (("ArgumentName", "versionId"), ("ArgumentValue", ""))


def test_overrides_cannot_split_the_response() -> None:
    """A value with CR, LF or NUL never reaches a response header."""
    for text in ("a%0D%0Ab", "%00", "%7F"):
        error = refusal(find_operation, "GET", f"/buk/k?response-content-type={text}")
        assert error.code == "InvalidArgument"


def test_delete_object() -> None:
    """A delete accepts ``If-Match``, including ``*``, and no other condition."""
    operation = find_operation("DELETE", "/buk/k", {"if-match": "*"})
    assert isinstance(operation, DeleteObject)
    assert operation.condition == WriteCondition(if_match="*")
    for headers in (
        {"if-none-match": "*"},
        {"if-unmodified-since": "x"},
        {"x-amz-mfa": "1"},
        {"x-amz-object-lock-mode": "GOVERNANCE"},
    ):
        assert refusal(find_operation, "DELETE", "/buk/k", headers).status == 501


def test_delete_objects() -> None:
    """The body needs an integrity header, has at most 8 MiB, and cannot be aws-chunked."""
    mfa = {"x-amz-mfa": "1"}
    assert refusal(find_operation, "POST", "/buk?delete", SIZE | MD5 | mfa).status == 501
    operation = find_operation("POST", "/buk?delete", SIZE | MD5)
    assert isinstance(operation, DeleteObjects)
    crc = SIZE | {"x-amz-checksum-crc32": "AAAAAA=="}
    assert isinstance(find_operation("POST", "/buk?delete", crc), DeleteObjects)
    assert refusal(find_operation, "POST", "/buk?delete", SIZE).code == "InvalidRequest"
    assert refusal(find_operation, "POST", "/buk?delete", MD5).code == "MissingContentLength"
    big = MD5 | {"content-length": str(XML_BYTES_MAX + 1)}
    assert refusal(find_operation, "POST", "/buk?delete", big).code == "MaxMessageLengthExceeded"
    error = refusal(find_operation, "POST", "/buk?delete", SIZE | MD5, payload=CHUNKED)
    assert error.code == "InvalidRequest"


@pytest.mark.parametrize(
    ("method", "target"),
    [("GET", "/buk/k"), ("GET", "/buk"), ("DELETE", "/buk/k"), ("PUT", "/buk"), ("GET", "/")],
)
def test_only_uploads_accept_aws_chunked(method: str, target: str) -> None:
    """Any other operation refuses an aws-chunked body with InvalidRequest."""
    error = refusal(find_operation, method, target, {"content-length": "0"}, payload=CHUNKED)
    assert (error.status, error.code) == (400, "InvalidRequest")


@pytest.mark.parametrize("target", ["/buk", "/buk?list-type=2", "/buk?location", "/buk?acl", "/"])
@pytest.mark.parametrize("name", ["if-match", "if-none-match", "if-modified-since"])
def test_unsupported_conditions(target: str, name: str) -> None:
    """An ``If-*`` header that the operation does not evaluate gets a 501."""
    assert refusal(find_operation, "GET", target, {name: "*"}).status == 501


# --- buckets --------------------------------------------------------------------------------------
def test_create_bucket() -> None:
    """A request without a length has no body, even if it has a Content-Type."""
    for headers in ({}, {"content-length": "0"}, {"content-type": "application/xml"}):
        operation = find_operation("PUT", "/buk", headers)
        assert isinstance(operation, CreateBucket)
        assert operation.body is None
    operation = find_operation("PUT", "/buk", SIZE)
    assert isinstance(operation, CreateBucket)
    assert operation.body is not None
    assert operation.body.bytes_max == XML_CONFIG_BYTES_MAX
    big = {"content-length": str(XML_CONFIG_BYTES_MAX + 1)}
    assert refusal(find_operation, "PUT", "/buk", big).code == "MaxMessageLengthExceeded"


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"x-amz-bucket-object-lock-enabled": "maybe"}, 400),
        ({"x-amz-bucket-object-lock-enabled": "true"}, 0),
        ({"x-amz-bucket-object-lock-enabled": "false"}, 0),
        ({"x-amz-object-ownership": "BucketOwnerEnforced"}, 0),
        ({"x-amz-object-ownership": "ObjectWriter"}, 0),
        ({"x-amz-object-ownership": "Nobody"}, 400),
        ({"x-amz-acl": "private"}, 0),
        ({"x-amz-acl": "public-read"}, 0),
        ({"x-amz-acl": "log-delivery-write"}, 0),
        ({"x-amz-acl": "aws-exec-read"}, 501),
        ({"x-amz-acl": "x"}, 400),
        ({"x-amz-bucket-namespace": "x"}, 501),
        ({"x-amz-grant-read": "x"}, 400),
        ({"x-amz-grant-read": "id=1"}, 400),
    ],
)
def test_headers_of_create_bucket(headers: dict[str, str], status: int) -> None:
    """CreateBucket refuses headers for features that the bucket would not get."""
    if status:
        assert refusal(find_operation, "PUT", "/buk", headers).status == status
    else:
        assert isinstance(find_operation("PUT", "/buk", headers), CreateBucket)


@pytest.mark.parametrize("name", ["ab", "A-b-c", "a_b", "x" * 64, "192.168.1.1", "caf%C3%A9"])
def test_buckets_that_cannot_exist(name: str) -> None:
    """The name is checked last: InvalidBucketName for CreateBucket, and otherwise NoSuchBucket."""
    error = refusal(find_operation, "PUT", f"/{name}")
    assert (error.status, error.code) == (400, "InvalidBucketName")
    for method, target in (("GET", f"/{name}"), ("HEAD", f"/{name}/k"), ("DELETE", f"/{name}")):
        error = refusal(find_operation, method, target)
        assert (error.status, error.code) == (404, "NoSuchBucket")


def test_list_buckets() -> None:
    """ListBuckets parses its parameters and enforces their limits."""
    plain = find_operation("GET", "/?x-id=ListBuckets")
    assert plain == ListBuckets(
        prefix="", continuation_token="", bucket_region=None, max_buckets=10_000, shows_region=False
    )
    paged = find_operation("GET", "/?max-buckets=5&prefix=p&continuation-token=")
    assert isinstance(paged, ListBuckets)
    assert (paged.max_buckets, paged.prefix, paged.shows_region) == (5, "p", True)
    for query in ("max-buckets=0", "max-buckets=10001", "max-buckets=x", "bucket-region=a+b"):
        assert refusal(find_operation, "GET", f"/?{query}").code == "InvalidArgument"


def test_lists() -> None:
    """Each listing parses its own parameters."""
    v2 = find_operation(
        "GET", "/buk?list-type=2&prefix=p&delimiter=%2F&max-keys=2&start-after=s&fetch-owner=true"
    )
    assert isinstance(v2, ListObjectsV2)
    assert (v2.list.prefix, v2.list.delimiter, v2.list.max_keys) == ("p", "/", 2)
    assert (v2.start_after, v2.continuation_token, v2.fetch_owner) == ("s", None, True)
    v1 = find_operation("GET", "/buk?marker=m&encoding-type=url")
    assert isinstance(v1, ListObjects)
    assert (v1.marker, v1.list.encodes_url, v1.list.max_keys) == ("m", True, 1000)
    versions = find_operation("GET", "/buk?versions&key-marker=k&version-id-marker=null")
    assert isinstance(versions, ListObjectVersions)
    assert (versions.key_marker, versions.version_id_marker) == ("k", "null")
    uploads = find_operation("GET", "/buk?uploads&max-uploads=7&upload-id-marker=ignored")
    assert isinstance(uploads, ListMultipartUploads)
    assert uploads.list.max_keys == 7


def test_subresources() -> None:
    """A request for a configuration that SOS lacks keeps its selector."""
    get = find_operation("GET", "/buk?inventory&id=x")
    assert isinstance(get, GetSubresource)
    assert (get.selector, get.configuration_id) == ("inventory", "x")
    delete = find_operation("DELETE", "/buk?replication")
    assert isinstance(delete, DeleteSubresource)
    assert delete.selector == "replication"
    error = refusal(find_operation, "PUT", "/buk?replication", SIZE)
    assert (error.status, error.code) == (501, "NotImplemented")
    assert error.fields[0] == ("Header", "replication")
