"""Browser form uploads (PostObject), signed with boto3 as a web application signs them."""

import base64
import datetime
import hashlib
import hmac
import http.client
import json
from typing import Any
from urllib.parse import parse_qs, urlsplit
from xml.etree import ElementTree

import pytest

from tests.support.s3.boto3_calls import read
from tests.support.s3.compat_site import Site
from tests.support.s3.multipart import data_of
from tests.support.s3.raw_requests import BOUNDARY, form


class FormResponse:
    def __init__(self, received: http.client.HTTPResponse) -> None:
        self.status = received.status
        self.headers = received.headers
        self.body = received.read()

    @property
    def code(self) -> str:
        return (ElementTree.fromstring(self.body).findtext("Code") or "") if self.body else ""


def send(site: Site, bucket: str, body: bytes, content_type: str = "") -> FormResponse:
    parts = urlsplit(site.url())
    assert parts.hostname is not None
    if parts.scheme == "https":
        connection: http.client.HTTPConnection = http.client.HTTPSConnection(
            parts.hostname, parts.port, timeout=20, context=site.client_tls
        )
    else:
        connection = http.client.HTTPConnection(parts.hostname, parts.port, timeout=20)
    kind = content_type or f"multipart/form-data; boundary={BOUNDARY}"
    connection.request("POST", f"/{bucket}", body=body, headers={"Content-Type": kind})
    response = FormResponse(connection.getresponse())
    connection.close()
    return response


def signed(s3: Any, bucket: str, key: str = "up/${filename}", **more: Any) -> dict[str, str]:
    fields: dict[str, str] = s3.generate_presigned_post(bucket, key, **more)["fields"]
    return fields


@pytest.mark.parametrize("size", [0, 5, 16_384, 100_000, 3_000_001])
def test_a_form_stores_its_file(site: Site, s3: Any, bucket: str, size: int) -> None:
    """A file of any size is stored. Its name goes into the key, and later fields are ignored."""
    # The data ends with an incomplete boundary.
    data = data_of(size) + b"\r\n--" + BOUNDARY.encode()[:10]
    response = send(site, bucket, form(signed(s3, bucket), data, name="C:\\dir\\ä b.txt"))
    assert (response.status, response.body) == (204, b"")
    assert response.headers["ETag"] == f'"{hashlib.md5(data, usedforsecurity=False).hexdigest()}"'
    assert read(s3, bucket, "up/ä b.txt") == data


def test_fields_are_stored(site: Site, s3: Any, bucket: str) -> None:
    """A form stores headers, metadata and tags as a PUT does."""
    extra = {
        "Content-Type": "image/png",
        "x-amz-meta-who": "me",
        "tagging": "<Tagging><TagSet><Tag><Key>a</Key><Value>1</Value></Tag></TagSet></Tagging>",
    }
    fields = signed(
        s3, bucket, "k", Fields=extra, Conditions=[{name: value} for name, value in extra.items()]
    )
    assert send(site, bucket, form(fields)).status == 204
    head = s3.head_object(Bucket=bucket, Key="k")
    assert (head["ContentType"], head["Metadata"]) == ("image/png", {"who": "me"})
    assert s3.get_object_tagging(Bucket=bucket, Key="k")["TagSet"] == [{"Key": "a", "Value": "1"}]


def test_a_form_locks_its_file(site: Site, s3: Any, bucket: str) -> None:
    """Lock fields act like the headers of a PUT. A bucket without Object Lock rejects them."""
    locked = f"{bucket}-locked"
    s3.create_bucket(Bucket=locked, ObjectLockEnabledForBucket=True)
    lock = {
        "x-amz-object-lock-mode": "GOVERNANCE",
        "x-amz-object-lock-retain-until-date": "2100-01-01T00:00:00Z",
        "x-amz-object-lock-legal-hold": "ON",
    }
    conditions = [{name: value} for name, value in lock.items()]
    for name, status in ((locked, 204), (bucket, 400)):
        fields = signed(s3, name, "k", Fields=lock, Conditions=conditions)
        assert send(site, name, form(fields)).status == status
    head = s3.head_object(Bucket=locked, Key="k")
    assert (head["ObjectLockMode"], head["ObjectLockLegalHoldStatus"]) == ("GOVERNANCE", "ON")


@pytest.mark.parametrize(
    ("asked", "given"), [("200", 200), ("201", 201), ("204", 204), ("404", 204)]
)
def test_success_action_status_sets_the_status(
    site: Site, s3: Any, bucket: str, asked: str, given: int
) -> None:
    """The status is 200 or 201 (with a document) if the form requests it, and 204 otherwise."""
    more = {"success_action_status": asked}
    fields = signed(s3, bucket, "k", Fields=more, Conditions=[more])
    response = send(site, bucket, form(fields))
    assert response.status == given
    assert response.headers["Location"].endswith(f"/{bucket}/k")
    if given == 201:
        root = ElementTree.fromstring(response.body)
        assert [child.tag.rpartition("}")[2] for child in root] == [
            "Location",
            "Bucket",
            "Key",
            "ETag",
        ]


def test_redirect_identifies_the_stored_object(site: Site, s3: Any, bucket: str) -> None:
    """The response is a 303 whose Location has the bucket, key and ETag appended."""
    more = {"success_action_redirect": "http://localhost/done?x=1"}
    response = send(site, bucket, form(signed(s3, bucket, "k", Fields=more, Conditions=[more])))
    assert response.status == 303
    query = parse_qs(urlsplit(response.headers["Location"]).query)
    assert (query["x"], query["bucket"], query["key"]) == (["1"], [bucket], ["k"])


def sign_policy(s3: Any, bucket: str, document: object) -> dict[str, str]:
    """Return form fields that correctly sign any policy. boto3 generates only valid policies."""
    fields = signed(s3, bucket, "k")
    text = document if isinstance(document, str) else json.dumps(document)
    client = s3.clients[0]
    fields["policy"] = base64.b64encode(text.encode()).decode()
    keys = client._request_signer._credentials
    date = fields["x-amz-date"][:8]

    key = b"AWS4" + keys.secret_key.encode()
    for part in (date, "us-east-1", "s3", "aws4_request"):
        key = hmac.digest(key, part.encode(), "sha256")
    fields["x-amz-signature"] = hmac.digest(key, fields["policy"].encode(), "sha256").hex()
    return fields


def test_forms_that_violate_the_policy_are_rejected(site: Site, s3: Any, bucket: str) -> None:
    """A policy violation returns 403 and a wrong size returns 400. Nothing is stored."""
    good = signed(s3, bucket, "up/${filename}", Conditions=[["content-length-range", 5, 10]])
    for change, status, code in (
        ({"key": "down/x"}, 403, "AccessDenied"),
        ({"x-amz-meta-more": "1"}, 403, "AccessDenied"),
        ({"x-amz-signature": "0" * 64}, 403, "SignatureDoesNotMatch"),
        (
            {"x-amz-credential": good["x-amz-credential"].replace("/", "X/", 1)},
            403,
            "InvalidAccessKeyId",
        ),
        ({"x-amz-algorithm": "AWS4-ECDSA"}, 400, "InvalidRequest"),
        ({"AWSAccessKeyId": "x"}, 400, "InvalidRequest"),
        ({"x-amz-security-token": "x"}, 400, "InvalidToken"),
    ):
        response = send(site, bucket, form({**good, **change}))
        assert (response.status, response.code) == (status, code), change
    assert send(site, bucket, form(good, b"1234")).code == "EntityTooSmall"
    assert send(site, bucket, form(good, b"x" * 11)).code == "EntityTooLarge"
    expired = {"expiration": "2020-01-01T00:00:00Z", "conditions": [{"bucket": bucket}]}
    assert send(site, bucket, form(sign_policy(s3, bucket, expired))).code == "AccessDenied"
    assert send(site, bucket, form({"key": "k"})).code == "AccessDenied"  # unsigned
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0


def test_policy_is_evaluated_with_the_file_name(site: Site, s3: Any, bucket: str) -> None:
    """``${filename}`` is replaced before the policy is evaluated (S3 API: PostObject)."""
    signed_fields = [f"$x-amz-{name}" for name in ("algorithm", "credential", "date")]
    begins = [{"bucket": bucket}, ["starts-with", "$key", "invoice-"]]
    begins += [["starts-with", name, ""] for name in signed_fields]
    document = {"expiration": "2099-01-01T00:00:00Z", "conditions": begins}
    fields = sign_policy(s3, bucket, document) | {"key": "${filename}"}
    for name, status in (("invoice-1.pdf", 204), ("letter.pdf", 403)):
        assert send(site, bucket, form(fields, name=name)).status == status, name
    assert [one["Key"] for one in s3.list_objects_v2(Bucket=bucket)["Contents"]] == [
        "invoice-1.pdf"
    ]


def test_malformed_policies_are_rejected(site: Site, s3: Any, bucket: str) -> None:
    """A policy must be a JSON object with a valid expiration and valid conditions."""
    soon = (datetime.datetime.now(datetime.UTC) + datetime.timedelta(hours=1)).isoformat()
    documents: tuple[object, ...] = (
        "not json",
        "[]",
        {"conditions": []},
        {"expiration": soon},
        {"expiration": "soon", "conditions": []},
        {"expiration": soon, "conditions": [["like", "$key", "a"]]},
        {"expiration": soon, "conditions": [{"key": 5}]},
        {"expiration": soon, "conditions": [["content-length-range", "a", "b"]]},
        {"expiration": soon, "conditions": [["content-length-range", 0, float("inf")]]},
        {"expiration": soon, "conditions": [["eq", "$key", "\ud800"]]},  # a lone surrogate
    )
    for document in documents:
        response = send(site, bucket, form(sign_policy(s3, bucket, document)))
        assert (response.status, response.code) == (400, "InvalidPolicyDocument"), document


def test_malformed_forms_are_rejected(site: Site, s3: Any, bucket: str) -> None:
    """A form fails if it lacks the key, a signature field or the file, or if it is too large,
    malformed or truncated.
    """
    fields = signed(s3, bucket, "k")
    without = {name: value for name, value in fields.items() if name != "x-amz-date"}
    big = {**fields, "x-ignore-me": "x" * 21_000}
    for body, status, code in (
        (form({"x": "y"}), 400, "InvalidArgument"),
        (form(without), 400, "InvalidArgument"),
        (form(fields, None), 400, "InvalidArgument"),
        (form(big), 400, "MaxPostPreDataLengthExceededError"),
        (b"nonsense" * 20, 400, "MalformedPOSTRequest"),
        (form(fields, b"x" * 100, end=False), 400, "MalformedPOSTRequest"),
        (b"--" + BOUNDARY.encode(), 400, "MalformedPOSTRequest"),
    ):
        response = send(site, bucket, body)
        assert (response.status, response.code) == (status, code)
    assert send(site, bucket, form(fields), "multipart/form-data").code == "MalformedPOSTRequest"
    assert (
        send(site, "no-such-bucket-anywhere", form(signed(s3, "no-such-bucket-anywhere", "k"))).code
        == "NoSuchBucket"
    )
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0


def test_fields_that_are_invalid_as_headers_are_rejected(site: Site, s3: Any, bucket: str) -> None:
    """CR, LF and NUL in metadata are rejected, because GET could not return such a header.

    Unsupported features return 501, as for a PUT.
    """
    refused = (
        ("Content-Type", "a/b\r\nX-Evil: 1", 400, "InvalidArgument"),
        ("x-amz-meta-a", "b\nc", 400, "InvalidArgument"),
        ("x-amz-meta-a", "b\0c", 400, "InvalidArgument"),
        ("x-amz-meta-a b", "c", 400, "InvalidArgument"),
        ("x-amz-meta-\n", "c", 400, "InvalidArgument"),
        ("x-amz-server-side-encryption", "aws:kms:dsse", 501, "NotImplemented"),
        ("x-amz-website-redirect-location", "x", 400, "InvalidRedirectLocation"),
        ("x-amz-website-redirect-location", "/x\r\nA: 1", 400, "InvalidArgument"),
        ("x-amz-object-lock-mode", "COMPLIANCE", 400, "InvalidArgument"),
    )
    for name, value, status, code in refused:
        more = {name: value}
        response = send(site, bucket, form(signed(s3, bucket, "k", Fields=more, Conditions=[more])))
        assert (response.status, response.code) == (status, code), name
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0


def test_form_stores_a_website_redirect(site: Site, s3: Any, bucket: str) -> None:
    more = {"x-amz-website-redirect-location": "/new"}
    send(site, bucket, form(signed(s3, bucket, "k", Fields=more, Conditions=[more])))
    assert s3.head_object(Bucket=bucket, Key="k")["WebsiteRedirectLocation"] == "/new"


def test_invalid_redirect_url_is_ignored(site: Site, s3: Any, bucket: str) -> None:
    """The object is already stored, so the response must report success."""
    for redirect in ("http://[", "javascript:alert(1)", "http://x/\r\nX-Evil: 1"):
        more = {"success_action_redirect": redirect}
        response = send(site, bucket, form(signed(s3, bucket, "k", Fields=more, Conditions=[more])))
        assert response.status == 204, redirect
        assert "X-Evil" not in response.headers


def test_form_with_two_files_is_rejected(site: Site, s3: Any, bucket: str) -> None:
    """The request fails, and the first file is not stored either."""
    first = form(signed(s3, bucket, "k"))
    body = first.removesuffix(f"--{BOUNDARY}--\r\n".encode()) + form({}, b"second")
    response = send(site, bucket, body)
    assert (response.status, response.code) == (400, "InvalidArgument")
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0
