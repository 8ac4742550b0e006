"""Tests routing by host, path, query and method."""

import pytest

from sos.base.limits import HEADER_BYTES_MAX, KEY_BYTES_MAX
from sos.base.names.bucket_names import is_bucket_name
from sos.s3.errors import (
    InvalidArgument,
    InvalidBucketName,
    InvalidURI,
    KeyTooLongError,
    MethodNotAllowed,
    PreconditionFailed,
)
from sos.s3.http.head import parse_query, with_query_headers
from sos.s3.routing.declaration import Resource
from sos.s3.routing.operations.bucket_config import SUBRESOURCES, WITH_DEFAULT
from sos.s3.routing.target import (
    REFUSED_ON_BUCKETS,
    REFUSED_ON_OBJECTS,
    SELECTORS,
    parse_target,
)
from sos.s3.settings import S3Settings
from tests.support.s3.requests import find_target, make_head, refusal, sent_head

VIRTUAL = S3Settings(domains=("s3.example.com", "localhost"))


@pytest.mark.parametrize(
    ("path", "bucket", "key"),
    [
        ("/", "", ""),
        ("/b", "b", ""),
        ("/b/", "b", ""),
        ("/b/k", "b", "k"),
        ("/b//x", "b", "/x"),
        ("/b//", "b", "/"),
        ("/b/./../x", "b", "./../x"),
        ("/b/a%2Fb", "b", "a/b"),
        ("/b/a%252Fb", "b", "a%2Fb"),
        ("/b/a+b", "b", "a+b"),
        ("/b/a%20b%2B", "b", "a b+"),
        ("/b/%00%0A%0D", "b", "\x00\n\r"),
        ("/b/%E2%9C%93", "b", "✓"),
        ("/b/%F0%9F%98%80", "b", "😀"),
        ("/b/e%CC%81", "b", "e\u0301"),
        ("/b/dir/", "b", "dir/"),
        ("/b/a#b", "b", "a#b"),
        ("http://h/b/k", "b", "k"),
        ("HTTP://h:1/b/k", "b", "k"),
        ("http://h", "", ""),
        ("http://h?x", "", ""),
    ],
)
def test_path_style(path: str, bucket: str, key: str) -> None:
    """P7: The key is everything after the bucket's slash, decoded once and not normalized."""
    target = find_target("GET", path)
    assert (target.bucket, target.key) == (bucket, key)


@pytest.mark.parametrize(
    "raw", [b"/b/caf\xc3\xa9", b"/b/\xe2\x9c\x93%41"], ids=["raw UTF-8", "mixed"]
)
def test_raw_utf8_in_the_path(raw: bytes) -> None:
    """UTF-8 in the path is accepted with or without percent-encoding."""
    target = parse_target(make_head("GET", raw), S3Settings())
    assert target.key in ("café", "✓A")


@pytest.mark.parametrize(
    "target", ["/b/%zz", "/b/%4", "/b/%", "/b/%ff", "/b/%ED%A0%80", "/%zz/k", "/b?%zz", "/b?a=%ff"]
)
def test_undecodable_targets(target: str) -> None:
    """Bad percent-encoding, or encoded bytes that are not UTF-8, are an InvalidURI."""
    error = refusal(find_target, "GET", target)
    assert isinstance(error, InvalidURI)
    assert error.status == 400


@pytest.mark.parametrize("raw", [b"/b/\xff", b"/b/\xff%41", b"b/k", b"*", b"ftp://h/b"])
def test_undecodable_raw_targets(raw: bytes) -> None:
    """Raw bytes that are not UTF-8, and targets of an unknown form, are an InvalidURI."""
    assert isinstance(
        refusal(lambda: parse_target(make_head("GET", raw), S3Settings())), InvalidURI
    )


@pytest.mark.parametrize("method", ["GET", "PUT", "HEAD", "DELETE"])
def test_key_length(method: str) -> None:
    """Every method refuses a key of more than 1,024 bytes of UTF-8."""
    assert find_target(method, "/b/" + "k" * KEY_BYTES_MAX).key == "k" * KEY_BYTES_MAX
    assert find_target(method, "/b/" + "%C3%A9" * 512).key == "é" * 512
    for key in ("k" * (KEY_BYTES_MAX + 1), "%C3%A9" * 512 + "k"):
        error = refusal(find_target, method, "/b/" + key)
        assert isinstance(error, KeyTooLongError)
        assert error.fields == (("Size", "1025"), ("MaxSizeAllowed", "1024"))


def test_empty_bucket_segment() -> None:
    """The path ``//k`` is an InvalidBucketName."""
    assert isinstance(refusal(find_target, "GET", "//k"), InvalidBucketName)


def test_header_section_size() -> None:
    """The headers may have at most 8 KiB."""
    find_target("GET", "/b", {"x": "v" * (HEADER_BYTES_MAX - 100)})
    error = refusal(find_target, "GET", "/b", {"x": "v" * HEADER_BYTES_MAX})
    assert (error.status, error.code) == (400, "RequestHeaderSectionTooLarge")


@pytest.mark.parametrize(
    ("host", "bucket"),
    [
        ("b.s3.example.com", "b"),
        ("B.S3.Example.COM:9000", "b"),
        ("a.b.s3.example.com", "a.b"),
        ("b.localhost:80", "b"),
        ("s3.example.com", ""),
        ("xs3.example.com", ""),
        ("b.other.com", ""),
        ("127.0.0.1:9000", ""),
        ("[::1]:9000", ""),
        ("[::1]", ""),
    ],
)
def test_virtual_host_style(host: str, bucket: str) -> None:
    """Only a host below a configured domain names a bucket."""
    head = sent_head("GET", "/x/k", [(b"host", host.encode())])
    target = parse_target(head, VIRTUAL)
    assert (target.bucket, target.key) == ((bucket, "x/k") if bucket else ("x", "k"))
    if bucket:
        head = sent_head("PUT", "/", [(b"host", host.encode())])
        assert parse_target(head, VIRTUAL).label == "CreateBucket"


@pytest.mark.parametrize(
    ("method", "target", "kind"),
    [
        ("GET", "/", "ListBuckets"),
        ("GET", "/?x-id=ListBuckets", "ListBuckets"),
        ("PUT", "/b", "CreateBucket"),
        ("PUT", "/b/", "CreateBucket"),
        ("HEAD", "/b", "HeadBucket"),
        ("DELETE", "/b", "DeleteBucket"),
        ("GET", "/b?location", "GetBucketLocation"),
        ("GET", "/b", "ListObjects"),
        ("GET", "/b?list-type=1", "ListObjects"),
        ("GET", "/b?list-type=x", "ListObjects"),
        ("GET", "/b?list-type=2", "ListObjectsV2"),
        ("GET", "/b?list-type=2&list-type=1", "ListObjectsV2"),
        ("GET", "/b?versions", "ListObjectVersions"),
        ("GET", "/b?versions=&prefix=x", "ListObjectVersions"),
        ("GET", "/b?uploads", "ListMultipartUploads"),
        ("POST", "/b?delete", "DeleteObjects"),
        ("POST", "/b/?delete=", "DeleteObjects"),
        ("PUT", "/b/k", "PutObject"),
        ("PUT", "/b/k?x-id=PutObject&custom=1", "PutObject"),
        ("GET", "/b/k", "GetObject"),
        ("HEAD", "/b/k?partNumber=1", "HeadObject"),
        ("DELETE", "/b/k?versionId=null", "DeleteObject"),
        # As on AWS, a bucket's selector on an object's path addresses the bucket.
        ("GET", "/b/k?location", "GetBucketLocation"),
        ("GET", "/b/k?versioning", "GetBucketVersioning"),
        ("PUT", "/b?versioning", "PutBucketVersioning"),
        ("GET", "/b/k?cors", "GetBucketSetting"),
        ("PUT", "/b?tagging", "PutBucketSetting"),
        # Multipart uploads, selectors of objects, and unsupported requests.
        ("POST", "/b/k?uploads", "CreateMultipartUpload"),
        ("PUT", "/b/k?partNumber=1&uploadId=u", "UploadPart"),
        ("GET", "/b/k?uploadId=u", "ListParts"),
        ("POST", "/b/k?uploadId=u", "CompleteMultipartUpload"),
        ("DELETE", "/b/k?uploadId=u", "AbortMultipartUpload"),
        ("POST", "/b?uploadId=u", "Unsupported"),
        ("PUT", "/b?uploads", "Unsupported"),
        ("GET", "/b/k?attributes", "GetObjectAttributes"),
        ("PUT", "/b/k?tagging", "PutObjectTagging"),
        ("POST", "/b/k?select&select-type=2", "Unsupported"),
        ("PUT", "/b?versions", "Unsupported"),
    ],
)
def test_operation_by_method_and_query(method: str, target: str, kind: str) -> None:
    """The method, the path and the selector determine the operation."""
    assert find_target(method, target).label == kind


def test_bucket_selector_drops_the_key() -> None:
    """``/b/k?location`` addresses the bucket, and ``/b/k?acl`` the object."""
    assert find_target("GET", "/b/k?location").key == ""
    assert find_target("GET", "/b/k?location").resource is Resource.BUCKET
    assert find_target("GET", "/b/k?acl").key == "k"
    assert find_target("POST", "/b/k?uploads").key == "k"


@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
def test_notification_requests_keep_their_released_labels(method: str) -> None:
    assert find_target(method, "/b?notification").label == f"{method.title()}Subresource"


@pytest.mark.parametrize("selector", sorted(SUBRESOURCES))
def test_selectors_of_unset_configurations(selector: str) -> None:
    """GET and DELETE are served, PUT only where it can state a default, and POST and HEAD never."""
    assert find_target("GET", f"/b?{selector}").label == "GetSubresource"
    delete = "Unsupported" if selector in ("abac", "default-storage-class") else "DeleteSubresource"
    assert find_target("DELETE", f"/b?{selector}").label == delete
    put = "PutSubresource" if selector in WITH_DEFAULT else "Unsupported"
    assert find_target("PUT", f"/b?{selector}").label == put
    assert find_target("POST", f"/b?{selector}").label == "Unsupported"
    error = refusal(find_target, "HEAD", f"/b?{selector}")
    assert isinstance(error, MethodNotAllowed)


@pytest.mark.parametrize(
    "target", ["/b?acl", "/b?object-lock", "/b/k?acl", "/b/k?retention", "/b/k?legal-hold"]
)
def test_selectors_without_delete(target: str) -> None:
    """The AWS API has no DELETE for these selectors. The 405 names the allowed methods."""
    error = refusal(find_target, "DELETE", target)
    assert isinstance(error, MethodNotAllowed)
    assert error.headers == (("Allow", "GET, PUT"),)


@pytest.mark.parametrize("method", ["GET", "PUT", "POST", "DELETE"])
@pytest.mark.parametrize(
    "target",
    [f"/b?{selector}" for selector in sorted(REFUSED_ON_BUCKETS)]
    + [f"/b/k?{selector}" for selector in sorted(REFUSED_ON_OBJECTS)],
)
def test_refused_selectors(method: str, target: str) -> None:
    """Every method gets a 501, and none runs as the plain operation."""
    assert find_target(method, target).label == "Unsupported"


def test_every_selector_of_the_sdk_is_known() -> None:
    """If a selector were ignored as an unknown parameter, a PUT would store its XML as an
    object.
    """
    from botocore.loaders import Loader

    model = Loader().load_service_model("s3", "service-2")
    named = set()
    for operation in model["operations"].values():
        query = operation["http"]["requestUri"].partition("?")[2]
        named |= {pair.partition("=")[0] for pair in query.split("&") if pair}
    assert named - SELECTORS == {"list-type", "select-type"}


def test_two_selectors() -> None:
    """Two selectors are an InvalidArgument. A repeated selector counts once."""
    error = refusal(find_target, "GET", "/b?acl&location")
    assert isinstance(error, InvalidArgument)
    assert error.message == "Conflicting query string parameters: acl, location"
    assert error.fields == (("ArgumentName", "ResourceType"), ("ArgumentValue", "acl"))
    assert find_target("GET", "/b?acl&acl").selector == "acl"


@pytest.mark.parametrize(
    ("method", "target", "resource"),
    [
        ("PATCH", "/", "SERVICE"),
        ("PATCH", "/b", "BUCKET"),
        ("PATCH", "/b/k", "OBJECT"),
        ("POST", "/", "SERVICE"),
        ("PUT", "/", "SERVICE"),
        ("HEAD", "/", "SERVICE"),
        ("POST", "/b/k", "OBJECT"),
        ("POST", "/b/k?unknown", "OBJECT"),
        ("TRACE", "/b/k", "OBJECT"),
        ("HEAD", "/b?location", "BUCKET"),
        ("HEAD", "/b/k?uploadId=x", "OBJECT"),
        ("PUT", "/b?delete", "BUCKET"),
        ("GET", "/b?delete", "BUCKET"),
        ("PUT", "/b?location", "BUCKET"),
        ("DELETE", "/b?versions", "BUCKET"),
        ("PATCH", "/b?acl", "BUCKET"),
    ],
)
def test_methods_that_are_not_allowed(method: str, target: str, resource: str) -> None:
    """A 405 has the Allow header and the fields Method and ResourceType."""
    error = refusal(find_target, method, target)
    assert isinstance(error, MethodNotAllowed)
    assert error.status == 405
    assert error.fields == (("Method", method), ("ResourceType", resource))
    assert [name for name, _ in error.headers] == ["Allow"]
    assert method not in dict(error.headers)["Allow"].split(", ")


def test_post_on_a_bucket() -> None:
    """A form is a PostObject, and any other body gets a 412."""
    error = refusal(find_target, "POST", "/b")
    assert isinstance(error, PreconditionFailed)
    assert error.status == 412
    form = {"content-type": "multipart/form-data; boundary=x"}
    assert find_target("POST", "/b", form).label == "PostObject"


def test_preflight() -> None:
    """OPTIONS needs the headers Origin and Access-Control-Request-Method."""
    origin = {"origin": "http://o"}
    target = find_target("OPTIONS", "/b/k", origin | {"access-control-request-method": "GET"})
    assert (target.label, target.bucket, target.key) == ("Preflight", "b", "k")
    assert refusal(find_target, "OPTIONS", "*").code == "BadRequest"
    assert refusal(find_target, "OPTIONS", "/b/k", origin).code == "BadRequest"


def test_query_rules() -> None:
    """The query splits at ``&`` and the first ``=``. ``+`` is a space; empty pairs are dropped."""
    assert parse_query("a=b=c&d+e=%2B&f&&g=") == (
        ("a", "b=c"),
        ("d e", "+"),
        ("f", ""),
        ("g", ""),
    )
    assert make_head("GET", "/b?a=1&a=2").params == {"a": "1"}


def test_headers_are_trimmed_lowered_and_joined() -> None:
    """Header names ignore case, and repeated headers are joined (RFC 9110, 5.3)."""
    head = sent_head("GET", "/", [(b"X-A", b" 1 "), (b"x-a", b"2"), (b"X-L", b"\xe9")])
    assert head.headers == {"x-a": "1,2", "x-l": "é"}


def test_parameters_of_presigned_urls_act_as_headers() -> None:
    """The signature's own parameters are left out, and a real header takes precedence."""
    head = make_head(
        "PUT",
        "/b/k?X-Amz-Date=d&X-Amz-Signature=s&X-Amz-Meta-A=1&x-amz-acl=private&x-amz-meta-b=2&x-id=x",
        {"x-amz-meta-b": "sent"},
    )
    headers = with_query_headers(head).headers
    assert headers["x-amz-meta-a"] == "1"
    assert headers["x-amz-acl"] == "private"
    assert headers["x-amz-meta-b"] == "sent"
    assert not {"x-amz-date", "x-amz-signature", "x-id"} & set(headers)


@pytest.mark.parametrize(
    "query", ["x-amz-meta-a=1%0D%0Ax:%20y", "x-amz-meta-a%0D%0Ab=1", "x-amz-a%20b"]
)
def test_parameters_cannot_break_headers(query: str) -> None:
    """A decoded CR LF would split the response that returns the value."""
    assert isinstance(
        refusal(with_query_headers, make_head("PUT", f"/b/k?{query}")), InvalidArgument
    )


@pytest.mark.parametrize(
    ("name", "valid"),
    [
        ("abc", True),
        ("a.b-c", True),
        ("1.2.3", True),
        ("a" * 63, True),
        ("ab", False),
        ("a" * 64, False),
        ("Abc", False),
        ("a_b", False),
        ("-abc", False),
        ("abc-", False),
        (".abc", False),
        ("a..b", False),
        ("a.-b", False),
        ("a-.b", False),
        ("192.168.5.4", False),
        ("xn--abc", False),
        ("sthree-abc", False),
        ("amzn-s3-demo-abc", False),
        ("abc-s3alias", False),
        ("abc--ol-s3", False),
        ("abc.mrap", False),
        ("abc--x-s3", False),
        ("abc--table-s3", False),
        ("abé", False),
        ("a١b", False),
        ("abc\n", False),
        ("", False),
    ],
)
def test_bucket_names(name: str, valid: bool) -> None:
    """Names follow the bucket naming rules of the S3 User Guide."""
    assert is_bucket_name(name) is valid
