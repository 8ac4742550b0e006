"""Copy sources and empty values as real clients send them, and 404 or 403 for missing keys."""

import pytest

from sos.catalog.schema.commands import CreateAccessKey
from sos.s3.settings import S3Settings
from tests.support.s3.accounts import Bucket, add_guest
from tests.support.s3.endpoint import serve
from tests.support.s3.raw_client import VERSIONING_ENABLED, Credentials, RawClient, crc32_base64
from tests.support.s3.raw_requests import pairs, presigned

BYPASS = {"x-amz-bypass-governance-retention": "true"}


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with serve(tmp_path_factory.mktemp("node")) as endpoint:
        add_guest(endpoint)
        yield endpoint


@pytest.fixture
def bucket(endpoint):
    made = Bucket(endpoint)
    with made.owner, made.guest:
        yield made


def store(bucket, path, body):
    response = bucket.owner.request("PUT", f"/{bucket.name}/{path}", body=body)
    assert response.status == 200
    return response.header("x-amz-version-id")


def find(response, name):
    return next(node.text for node in response.xml().iter() if node.tag.endswith(name))


@pytest.fixture(params=["CopyObject", "UploadPartCopy"])
def copy(request, bucket):
    """Return a function that copies a source and returns the copied bytes or the error status."""

    def run(source, client=bucket.owner, target="out"):
        path, query = f"/{bucket.name}/{target}", []
        if request.param == "UploadPartCopy":
            upload = find(client.request("POST", path, query=pairs("uploads")), "UploadId")
            query = [("uploadId", upload), ("partNumber", "1")]
        headers = {"x-amz-copy-source": source.format(bucket.name)}
        response = client.request("PUT", path, query=query, headers=headers)
        if response.status != 200:
            return response.status
        if query:
            part = f"<Part><PartNumber>1</PartNumber><ETag>{find(response, 'ETag')}</ETag></Part>"
            body = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()
            assert client.request("POST", path, query=query[:1], body=body).status == 200
        return bucket.owner.request("GET", path).body

    return run


@pytest.mark.parametrize(
    ("path", "source"),
    [
        ("d/a%20b", "{}/d/a%20b"),
        ("d/a%20b", "/{}/d/a b"),
        ("d/a%20b", "{}/d/a+b"),
        ("d/a%20b", "{}%2Fd%2Fa+b"),
        ("d/a%20b", "%2F{}%2Fd%2Fa%20b"),
        ("a%20b%2Bc", "{}/a+b%2Bc"),
        ("a%2Bb", "{}/a+b"),
        ("100%25%2B1.txt", "{}/100%+1.txt"),
        ("a%2520b", "{}/a%2520b"),
        ("gr%C3%BC%C3%9Fe%20%E2%82%AC", "{}/grüße €"),
        ("why%3F", "{}/why?"),
        ("k", "{}/k?versionId="),
        ("k%3FversionId%3Dnull", "{}/k%3FversionId%3Dnull"),
    ],
)
def test_copy_source_spellings(bucket, copy, path, source):
    store(bucket, path, b"wanted")
    assert copy(source) == b"wanted"


def test_plus_is_a_space_only_if_the_literal_key_is_absent(bucket, copy):
    assert copy("{}/a+b") == 404
    store(bucket, "a%20b", b"space")
    assert copy("{}/a%2Bb") == 404
    assert copy("{}/a+b") == b"space"
    store(bucket, "a%2Bb", b"plus")
    assert copy("{}/a+b") == b"plus"


def test_valid_escape_is_never_read_literally(bucket, copy):
    store(bucket, "a%2520b", b"other")
    assert copy("{}/a%20b") == 404


def test_version_of_a_form_encoded_source(bucket, copy):
    assert bucket.set("versioning", VERSIONING_ENABLED) == 200
    old = store(bucket, "a%20b", b"old")
    store(bucket, "a%20b", b"new")
    assert copy("{}/a+b?versionId=" + old) == b"old"
    assert copy("{}%2Fa+b%3FversionId%3D" + old) == b"old"
    bucket.allow("s3:GetObject", "s3:PutObject")
    assert copy("{}%2Fa+b%3FversionId%3D" + old, bucket.guest) == 403


@pytest.fixture(params=["limited key", "policy"])
def confined(request, endpoint, bucket):
    """Return a factory for clients that may access only the keys with a given prefix."""

    def make(prefix):
        if request.param == "policy":
            resource = f"arn:aws:s3:::{bucket.name}"
            on_objects = {"Action": ["s3:GetObject", "s3:PutObject"]}
            listed = {"Condition": {"StringLike": {"s3:prefix": f"{prefix}*"}}}
            bucket.set_policy(
                {"Effect": "Allow", "Resource": f"{resource}/{prefix}*", **on_objects},
                {"Effect": "Allow", "Resource": resource, "Action": "s3:ListBucket", **listed},
            )
            return bucket.guest
        name = bucket.name.upper().replace("-", "")
        command = CreateAccessKey(access_key=name, secret_key="s", created_ms=1, prefixes=(prefix,))
        endpoint.start(endpoint.link.propose(command)).result(10)
        credentials = Credentials(access_key=name, secret_key="s")
        client = RawClient(endpoint.host, endpoint.port, credentials)
        request.addfinalizer(client.close)
        return client

    return make


def test_decoding_plus_as_space_does_not_escape_the_prefix(bucket, copy, confined):
    client = confined("a+b/")
    assert copy("{}/a+b/k", client, "a%2Bb/out") == 404
    store(bucket, "a%20b/k", b"secret")
    assert copy("{}/a+b/k", client, "a%2Bb/out") == 404


def test_key_outside_the_prefix_is_neither_read_nor_revealed(bucket, copy, confined):
    client = confined("a b/")
    store(bucket, "a%20b/k", b"mine")
    for _ in range(2):
        assert copy("{}/a+b/k", client, "a%20b/out") == b"mine"
        assert copy("{}/a+b/other", client, "a%20b/out") == 404
        assert copy("{}/c+d", client, "a%20b/out") == 403
        for path in ("a%2Bb/k", "a%2Bb/other", "c%20d"):
            store(bucket, path, b"secret")


@pytest.mark.parametrize("denied", ["a+b", "a b"])
def test_copy_is_refused_if_either_decoding_is_denied(bucket, copy, denied):
    resource = f"arn:aws:s3:::{bucket.name}/{denied}"
    bucket.set_policy(
        {"Effect": "Allow", "Action": "s3:*"},
        {"Effect": "Deny", "Action": "s3:GetObject", "Resource": resource},
    )
    assert copy("{}/a+b", bucket.guest) == 403
    store(bucket, "a%20b", b"space")
    assert copy("{}/a+b", bucket.guest) == 403


# --- empty values ---------------------------------------------------------------------------------
EMPTY = dict.fromkeys(
    [
        *("x-amz-acl", "x-amz-grant-read", "x-amz-storage-class", "x-amz-tagging", "range"),
        *("x-amz-server-side-encryption", "x-amz-server-side-encryption-customer-key"),
        *("x-amz-website-redirect-location", "x-amz-object-lock-mode", "x-amz-mfa"),
        *("x-amz-metadata-directive", "x-amz-checksum-algorithm", "x-amz-object-ownership"),
    ],
    "",
)


def test_empty_headers_mean_not_set(bucket):
    path, owner = f"/{bucket.name}/k", bucket.owner
    assert owner.request("PUT", f"/{bucket.name}-new", headers=EMPTY).status == 200
    assert owner.request("PUT", path, headers=EMPTY, body=b"x").status == 200
    assert owner.request("GET", path, query=pairs("partNumber=1"), headers=EMPTY).body == b"x"
    copying = {**EMPTY, "x-amz-copy-source": path}
    assert owner.request("PUT", f"{path}2", headers=copying).status == 200
    assert owner.request("POST", path, query=pairs("uploads"), headers=EMPTY).status == 200
    assert presigned(owner, "PUT", path, "x-amz-acl=&X-Amz-Server-Side-Encryption=").status == 200
    assert owner.request("DELETE", path, headers=EMPTY).status == 204


@pytest.mark.parametrize(
    ("key", "query", "expected"),
    [
        ("/k", "versionId=&partNumber=&response-content-type=", b"body"),
        ("/k", "tagging&versionId=", b"TagSet"),
        ("", "list-type=2&continuation-token=&max-keys=&encoding-type=&start-after=", b">k<"),
        ("", "marker=&max-keys=&prefix=&delimiter=", b">k<"),
        ("", "versions&key-marker=&version-id-marker=", b">k<"),
        ("", "uploads&max-uploads=&upload-id-marker=", b"<MaxUploads>1000<"),
    ],
)
def test_empty_parameters_of_reads_mean_not_set(bucket, key, query, expected):
    store(bucket, "k", b"body")
    response = bucket.owner.request("GET", f"/{bucket.name}{key}", query=pairs(query))
    assert response.status == 200
    assert expected in response.body


@pytest.mark.parametrize(
    ("method", "query", "header"),
    [
        ("DELETE", "versionId=", None),
        ("DELETE", "uploadId=", None),
        ("DELETE", "tagging&versionId=", None),
        ("PUT", "uploadId=&partNumber=", None),
        ("DELETE", "", "if-match"),
        ("DELETE", "", "x-amz-if-match-size"),
        ("DELETE", "", "x-amz-expected-bucket-owner"),
        ("PUT", "", "if-match"),
        ("PUT", "", "if-none-match"),
        ("PUT", "", "x-amz-copy-source"),
        ("PUT", "", "x-amz-write-offset-bytes"),
    ],
)
def test_empty_value_never_widens_a_write(bucket, method, query, header):
    store(bucket, "k", b"body")
    path, headers = f"/{bucket.name}/k", {header: ""} if header else {}
    assert bucket.owner.request(method, path, query=pairs(query), headers=headers).status >= 400
    assert bucket.owner.request("GET", path).body == b"body"


def test_empty_header_does_not_satisfy_a_policy_that_requires_it(bucket):
    name = "x-amz-server-side-encryption"
    bucket.set_policy(
        {"Effect": "Allow", "Action": "s3:PutObject"},
        {"Effect": "Deny", "Action": "s3:PutObject", "Condition": {"Null": {f"s3:{name}": "true"}}},
    )
    assert bucket.put(bucket.guest, "k", {name: ""}).status == 403
    for value in ("", " "):
        assert presigned(bucket.guest, "PUT", f"/{bucket.name}/k", f"{name}={value}").status == 403


# --- missing keys ---------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("condition", "listed", "hidden"),
    [
        ({"StringLike": {"s3:prefix": "home/a/*"}}, "home/a/d/k", "home/b/k"),
        ({"StringEquals": {"s3:prefix": "home/a/"}}, "home/a/d/k", "home/k"),
        ({"StringEquals": {"s3:prefix": ["", "home/"], "s3:delimiter": "/"}}, "home/k", "home/b/k"),
    ],
)
@pytest.mark.parametrize("may_read", [True, False])
def test_missing_key_is_404_only_with_list_permission(bucket, condition, listed, hidden, may_read):
    bucket.set_policy(
        {"Effect": "Allow", "Action": "s3:ListBucket", "Condition": condition},
        {"Effect": "Allow", "Action": "s3:GetObject" if may_read else "s3:PutObject"},
    )
    for method in ("GET", "HEAD"):
        assert bucket.guest_request(method, listed).status == 404
        assert bucket.guest_request(method, hidden).status == 403
    query = pairs("prefix=home/a/&delimiter=/")
    assert bucket.guest.request("GET", f"/{bucket.name}/{hidden}", query=query).status == 403
    store(bucket, listed, b"x")
    assert bucket.guest_request("GET", listed).status == (200 if may_read else 403)


# --- the governance bypass ------------------------------------------------------------------------
def test_bypass_without_object_lock_is_refused_by_default(bucket):
    assert bucket.owner.request("DELETE", f"/{bucket.name}/k", headers=BYPASS).status == 400


def test_minio_mode_accepts_a_bypass_without_object_lock(tmp_path):
    with serve(tmp_path, settings=S3Settings(minio_compat=True)) as node, node.client() as client:
        client.request("PUT", "/plain")
        for key in "ab":
            assert client.request("PUT", f"/plain/{key}").status == 200
        assert client.request("DELETE", "/plain/a", headers=BYPASS).status == 204
        body = b"<Delete><Object><Key>b</Key></Object></Delete>"
        headers = {**BYPASS, "x-amz-checksum-crc32": crc32_base64(body)}
        client.request("POST", "/plain", query=pairs("delete"), headers=headers, body=body)
        assert client.request("DELETE", "/plain").status == 204

        client.request("PUT", "/locked", headers={"x-amz-bucket-object-lock-enabled": "true"})
        for mode, status in (("GOVERNANCE", 204), ("COMPLIANCE", 403)):
            lock = {
                "x-amz-object-lock-mode": mode,
                "x-amz-object-lock-retain-until-date": "2099-01-01T00:00:00Z",
                "x-amz-checksum-crc32": crc32_base64(b""),
            }
            version = client.request("PUT", "/locked/k", headers=lock).header("x-amz-version-id")
            query = [("versionId", version)]
            assert client.request("DELETE", "/locked/k", query=query).status == 403
            response = client.request("DELETE", "/locked/k", query=query, headers=BYPASS)
            assert response.status == status
