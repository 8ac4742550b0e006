"""What a bucket policy or ACL allows another account to do, and what it never allows.

The tests use one in-process endpoint. The root account owns the bucket, and a guest account sends
the requests.
"""

from collections.abc import Iterator

import pytest

from tests.support.s3.accounts import ACCOUNT, OWNED_BY_WRITERS, Bucket, add_guest
from tests.support.s3.endpoint import Endpoint, serve
from tests.support.s3.raw_client import VERSIONING_ENABLED, crc32_base64


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Endpoint]:
    with serve(tmp_path_factory.mktemp("node")) as endpoint:
        add_guest(endpoint)
        yield endpoint


@pytest.fixture
def bucket(endpoint: Endpoint) -> Iterator[Bucket]:
    made = Bucket(endpoint)
    yield made
    made.owner.close()
    made.guest.close()


def test_policy_cannot_grant_policy_access_to_another_account(bucket: Bucket) -> None:
    """Another account gets 405 if it has the permission, else 403 (S3 API, PutBucketPolicy)."""
    bucket.allow("s3:*")
    assert bucket.put(bucket.guest, "k").status == 200
    for method in ("GET", "PUT", "DELETE"):
        response = bucket.guest_request(
            method, query="policy", body=b"{}" if method == "PUT" else b""
        )
        assert (response.status, response.code) == (405, "MethodNotAllowed"), method
    assert bucket.set("policy", method="GET") == 200
    bucket.allow("s3:GetObject")
    assert bucket.guest_request("DELETE", query="policy").status == 403


def _delete(bucket: Bucket, *entries: str) -> bytes:
    """Send DeleteObjects as the guest, and return the response body."""
    body = f"<Delete>{''.join(f'<Object>{entry}</Object>' for entry in entries)}</Delete>".encode()
    headers = {"x-amz-checksum-crc32": crc32_base64(body)}
    response = bucket.guest_request("POST", query="delete", headers=headers, body=body)
    assert response.status == 200
    return response.body


def test_version_id_condition_applies_to_get_copy_and_batch_delete(bucket: Bucket) -> None:
    """``s3:VersionId`` is the version that is read, copied or deleted.

    It can come from the query, the copy source or an entry of DeleteObjects.
    """
    assert bucket.set("versioning", VERSIONING_ENABLED) == 200
    secret, other = (
        str(bucket.put(bucket.owner, "k").header("x-amz-version-id")) for _ in range(2)
    )
    bucket.set_policy(
        {"Effect": "Allow", "Action": "s3:*"},
        {
            "Effect": "Deny",
            "Action": "s3:*",
            "Condition": {"StringEquals": {"s3:VersionId": secret}},
        },
    )
    for version, status in ((secret, 403), (other, 200)):
        source = {"x-amz-copy-source": f"{bucket.name}/k?versionId={version}"}
        assert bucket.guest_request("GET", "k", f"versionId={version}").status == status
        assert bucket.guest_request("PUT", "copy", headers=source).status == status
    document = _delete(
        bucket, *(f"<Key>k</Key><VersionId>{each}</VersionId>" for each in (secret, other))
    )
    assert document.count(b"<Code>AccessDenied</Code>") == document.count(b"<Deleted>") == 1
    assert bucket.owner.request("HEAD", f"/{bucket.name}/k").status == 200


def test_copy_source_condition_sees_the_normalized_source(bucket: Bucket) -> None:
    """``s3:x-amz-copy-source`` is the decoded bucket and key, however the header encodes them."""
    name = bucket.name
    for key in ("open/k", "secret/k"):
        bucket.put(bucket.owner, key)
    source = {"StringLike": {"s3:x-amz-copy-source": f"{name}/secret/*"}}
    bucket.set_policy(
        {"Effect": "Allow", "Action": "s3:*"},
        {"Effect": "Deny", "Action": "s3:PutObject", "Condition": source},
    )
    for text, status in (
        (f"{name}/open/k", 200),
        (f"{name}/secret/k", 403),
        (f"/{name}/secret/k", 403),
        (f"{name}/%73ecret/k", 403),
        (f"{name}/secret/k?versionId=null", 403),
    ):
        response = bucket.guest_request("PUT", "copy", headers={"x-amz-copy-source": text})
        assert response.status == status, text


def test_policy_can_require_conditional_deletes(bucket: Bucket) -> None:
    """A policy can require If-Match, and each key of a batch is checked separately.

    Matching a specific ETag also requires read permission. See the S3 User Guide on enforcing
    conditional deletes.
    """
    etag = {key: str(bucket.put(bucket.owner, key).header("etag")) for key in "abcd"}
    conditional = {"Null": {"s3:if-match": "false"}}
    bucket.allow("s3:DeleteObject", Condition=conditional)
    assert bucket.guest_request("DELETE", "a").status == 403
    assert bucket.guest_request("DELETE", "a", headers={"if-match": etag["a"]}).status == 403
    assert bucket.guest_request("DELETE", "a", headers={"if-match": "*"}).status == 204
    assert b"<Code>AccessDenied" in _delete(bucket, f"<Key>b</Key><ETag>{etag['b']}</ETag>")

    bucket.set_policy(
        {"Effect": "Allow", "Action": "s3:DeleteObject", "Condition": conditional},
        {"Effect": "Allow", "Action": "s3:GetObject"},
    )
    assert bucket.guest_request("DELETE", "b", headers={"if-match": etag["b"]}).status == 204
    document = _delete(bucket, f"<Key>c</Key><ETag>{etag['c']}</ETag>", "<Key>d</Key>")
    assert b"<Deleted><Key>c</Key>" in document
    assert b"<Key>d</Key><Code>AccessDenied" in document


def test_copying_tags_requires_both_tagging_permissions(bucket: Bucket) -> None:
    """By default a copy inherits the tags of its source (S3 API, CopyObject)."""
    bucket.put(bucket.owner, "tagged", {"x-amz-tagging": "level=secret"})
    bucket.put(bucket.owner, "plain")

    def copy(key: str, directive: str = "COPY") -> int:
        headers = {
            "x-amz-copy-source": f"{bucket.name}/{key}",
            "x-amz-tagging-directive": directive,
        }
        return bucket.guest_request("PUT", "copy", headers=headers).status

    actions = ["s3:GetObject", "s3:PutObject"]
    bucket.allow(*actions)
    assert (copy("plain"), copy("tagged"), copy("tagged", "REPLACE")) == (200, 403, 200)
    for more in ("s3:GetObjectTagging", "s3:PutObjectTagging"):
        bucket.allow(*actions, more)
        assert copy("tagged") == 403, more
    everything = {"Effect": "Allow", "Action": "s3:*"}
    bucket.set_policy(everything)
    assert copy("tagged") == 200
    secret = {"StringEquals": {"s3:RequestObjectTag/level": "secret"}}
    bucket.set_policy(everything, {"Effect": "Deny", "Action": "s3:PutObject", "Condition": secret})
    assert (copy("plain"), copy("tagged")) == (200, 403)


def test_write_grant_cannot_replace_objects_of_other_owners(bucket: Bucket) -> None:
    """WRITE on a bucket covers new objects and the writer's own, for every kind of write.

    See the S3 User Guide, ACL overview.
    """
    assert bucket.set("ownershipControls", OWNED_BY_WRITERS) == 200
    grant = {"x-amz-grant-write": f"id={ACCOUNT}"}
    path = f"/{bucket.name}"
    assert bucket.owner.request("PUT", path, query=[("acl", "")], headers=grant).status == 200
    bucket.put(bucket.owner, "theirs")
    assert [bucket.put(bucket.guest, key).status for key in ("own", "own", "theirs")] == [
        200,
        200,
        403,
    ]
    source = {"x-amz-copy-source": f"{bucket.name}/own"}
    assert bucket.guest_request("PUT", "theirs", headers=source).status == 403
    assert bucket.guest_request("PUT", "copy", headers=source).status == 200
    for key, status in (("theirs", 403), ("parts", 200)):
        upload = bucket.guest_request("POST", key, "uploads").xml().findtext("UploadId")
        parts = [("partNumber", "1"), ("uploadId", str(upload))]
        part = bucket.guest.request("PUT", f"{path}/{key}", query=parts, body=b"x")
        listed = f"<Part><PartNumber>1</PartNumber><ETag>{part.header('etag')}</ETag></Part>"
        document = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
        assert (
            bucket.guest_request("POST", key, f"uploadId={upload}", body=document).status == status
        )
    document = _delete(bucket, "<Key>theirs</Key>", "<Key>copy</Key>", "<Key>absent</Key>")
    assert b"<Error><Key>theirs</Key><Code>AccessDenied" in document
    assert document.count(b"<Deleted>") == 2
    assert [bucket.guest_request("DELETE", key).status for key in ("theirs", "own", "own")] == [
        403,
        204,
        204,
    ]
    bucket.allow("s3:PutObject", "s3:DeleteObject")
    assert bucket.put(bucket.guest, "theirs").status == 200, "a policy allows any overwrite"
    assert bucket.guest_request("DELETE", "theirs").status == 204


def test_upload_with_an_acl_requires_put_object_acl(bucket: Bucket) -> None:
    """An upload with an ACL also needs ``s3:PutObjectAcl`` (S3 API, PutObject).

    Granting full control to the bucket owner is always allowed.
    """
    assert bucket.set("ownershipControls", OWNED_BY_WRITERS) == 200
    owner = str(bucket.owner.request("GET", "/").xml().findtext("Owner/ID"))
    wanted: tuple[dict[str, str], ...] = (
        {"x-amz-acl": "public-read"},
        {"x-amz-grant-read": f'id="{"0" * 64}"'},
        {"x-amz-acl": "bucket-owner-full-control"},
        {"x-amz-grant-full-control": f'id="{owner}"'},
        {},
    )
    bucket.allow("s3:PutObject")
    assert [bucket.put(bucket.guest, "k", acl).status for acl in wanted] == [
        403,
        403,
        200,
        200,
        200,
    ]
    assert bucket.guest_request("POST", "k", "uploads", headers=wanted[0]).status == 403
    bucket.allow("s3:PutObject", "s3:PutObjectAcl")
    assert bucket.put(bucket.guest, "k", wanted[0]).status == 200


def test_response_omits_headers_that_the_caller_may_not_read(bucket: Bucket) -> None:
    """Tag count, retention and legal hold each need their own permission (S3 API, GetObject)."""
    name = f"{bucket.name}-locked"
    headers = {"x-amz-bucket-object-lock-enabled": "true"}
    assert bucket.owner.request("PUT", f"/{name}", headers=headers).status == 200
    bucket.name = name
    protected_headers = {
        "s3:GetObjectTagging": ("x-amz-tagging-count", "1"),
        "s3:GetObjectLegalHold": ("x-amz-object-lock-legal-hold", "ON"),
        "s3:GetObjectRetention": ("x-amz-object-lock-mode", "GOVERNANCE"),
    }
    until = {"x-amz-object-lock-retain-until-date": "2099-01-01T00:00:00Z"}
    set_headers = {**until, **dict(list(protected_headers.values())[1:]), "x-amz-tagging": "a=b"}
    set_headers["x-amz-checksum-crc32"] = crc32_base64(b"x")
    assert bucket.put(bucket.owner, "k", set_headers).status == 200

    for allowed in ((), *((action,) for action in protected_headers), tuple(protected_headers)):
        bucket.allow("s3:GetObject", *allowed)
        response = bucket.guest_request("HEAD", "k")
        for action, (header, value) in protected_headers.items():
            assert response.header(header) == (value if action in allowed else None), allowed
        has_date = response.header("x-amz-object-lock-retain-until-date") is not None
        assert has_date == ("s3:GetObjectRetention" in allowed)
    assert bucket.owner.request("HEAD", f"/{name}/k").header("x-amz-tagging-count") == "1"


def test_initiator_may_list_and_abort_its_upload(bucket: Bucket) -> None:
    """The initiator needs no explicit permission, but a policy can deny the action.

    Listings name the initiator. See the S3 User Guide, multipart upload permissions.
    """
    assert bucket.set("ownershipControls", OWNED_BY_WRITERS) == 200
    bucket.allow("s3:PutObject")
    path = f"/{bucket.name}"
    created = [
        client.request("POST", f"{path}/k", query=[("uploads", "")])
        for client in (bucket.guest, bucket.owner)
    ]
    own, theirs = (f"uploadId={each.xml().findtext('UploadId')}" for each in created)

    listed = bucket.owner.request("GET", path, query=[("uploads", "")]).xml()
    owner = listed.findall("Upload")[1].findtext("Owner/ID")
    identities = [
        (each.findtext("Initiator/ID"), each.findtext("Owner/ID"))
        for each in [*listed.findall("Upload"), bucket.guest_request("GET", "k", own).xml()]
    ]
    assert identities == [(ACCOUNT, ACCOUNT), (owner, owner), (ACCOUNT, ACCOUNT)]
    assert owner != ACCOUNT
    assert bucket.guest_request("GET", "k", theirs).status == 403
    assert bucket.guest_request("DELETE", "k", theirs).status == 403

    abort = {"Effect": "Deny", "Action": "s3:AbortMultipartUpload"}
    bucket.set_policy({"Effect": "Allow", "Action": "s3:PutObject"}, abort)
    assert bucket.guest_request("DELETE", "k", own).status == 403
    bucket.allow("s3:PutObject")
    assert [bucket.guest_request("DELETE", "k", own).status for _ in range(2)] == [204, 204]
    assert bucket.guest_request("GET", "k", own).code == "NoSuchUpload"
