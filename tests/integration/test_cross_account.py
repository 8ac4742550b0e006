"""What another account may do in a bucket that lets it in, and what it never may (s3.md 1.3).

One endpoint in this process; the root account owns the bucket, an account of guests asks.
"""

from __future__ import annotations

import itertools
import json
from collections.abc import Iterator, Mapping

import pytest

from sos.catalog.schema.model import account_number
from tests.integration.test_access_races import ACCOUNT, GUEST, add_guest
from tests.support.s3.endpoint import Endpoint, serve
from tests.support.s3.raw_client import VERSIONING_ENABLED, RawClient, RawResponse, crc32_base64

OWNED_BY_WRITERS = b"<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule></OwnershipControls>"
_NUMBERS = itertools.count(1)


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Endpoint]:
    with serve(tmp_path_factory.mktemp("node")) as endpoint:
        add_guest(endpoint)
        yield endpoint


class Bucket:
    """A new bucket of ``owner``, and ``guest``, who is another account."""

    def __init__(self, endpoint: Endpoint) -> None:
        self.name = f"bucket-{next(_NUMBERS)}"
        self.owner = endpoint.client()
        self.guest = RawClient(endpoint.host, endpoint.port, GUEST)
        assert self.owner.request("PUT", f"/{self.name}").status == 200
        assert self.set("publicAccessBlock", method="DELETE") == 204

    def set(self, selector: str, body: bytes = b"", method: str = "PUT") -> int:
        """The owner configures something."""
        path, query = f"/{self.name}", [(selector, "")]
        return self.owner.request(method, path, query=query, body=body).status

    def allow(self, *actions: str, **more: object) -> None:
        self.say({"Effect": "Allow", "Action": actions, **more})

    def say(self, *statements: Mapping[str, object]) -> None:
        """The owner's policy for the guests, of these statements."""
        resource = [f"arn:aws:s3:::{self.name}", f"arn:aws:s3:::{self.name}/*"]
        common = {"Principal": {"AWS": account_number(ACCOUNT)}, "Resource": resource}
        policy = {"Statement": [{**common, **each} for each in statements]}
        assert self.set("policy", json.dumps(policy).encode()) == 204

    def put(
        self, client: RawClient, key: str, headers: Mapping[str, str] | None = None
    ) -> RawResponse:
        return client.request("PUT", f"/{self.name}/{key}", headers=headers, body=b"x")

    def ask(
        self,
        method: str,
        key: str = "",
        query: str = "",
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
    ) -> RawResponse:
        """What the guest is answered. ``query``: ``name`` or ``name=value``, one."""
        path = f"/{self.name}/{key}" if key else f"/{self.name}"
        name, _, value = query.partition("=")
        pairs = [(name, value)] if query else []
        return self.guest.request(method, path, query=pairs, headers=headers, body=body)


@pytest.fixture
def bucket(endpoint: Endpoint) -> Iterator[Bucket]:
    made = Bucket(endpoint)
    yield made
    made.owner.close()
    made.guest.close()


def test_a_policy_gives_nobody_else_the_policy(bucket: Bucket) -> None:
    """405 for who is granted it, 403 for others (S3 API: PutBucketPolicy)."""
    bucket.allow("s3:*")
    assert bucket.put(bucket.guest, "k").status == 200
    for method in ("GET", "PUT", "DELETE"):
        answer = bucket.ask(method, query="policy", body=b"{}" if method == "PUT" else b"")
        assert (answer.status, answer.code) == (405, "MethodNotAllowed"), method
    assert bucket.set("policy", method="GET") == 200
    bucket.allow("s3:GetObject")
    assert bucket.ask("DELETE", query="policy").status == 403


def _delete(bucket: Bucket, *entries: str) -> bytes:
    """What a DeleteObjects of the guest answers."""
    body = f"<Delete>{''.join(f'<Object>{entry}</Object>' for entry in entries)}</Delete>".encode()
    headers = {"x-amz-checksum-crc32": crc32_base64(body)}
    answer = bucket.ask("POST", query="delete", headers=headers, body=body)
    assert answer.status == 200
    return answer.body


def test_a_version_can_be_denied_by_every_way(bucket: Bucket) -> None:
    """``s3:VersionId`` is that of the version which is read, copied or deleted, not of the request's parameter alone."""
    assert bucket.set("versioning", VERSIONING_ENABLED) == 200
    secret, other = (
        str(bucket.put(bucket.owner, "k").header("x-amz-version-id")) for _ in range(2)
    )
    bucket.say(
        {"Effect": "Allow", "Action": "s3:*"},
        {"Effect": "Deny", "Action": "s3:*", "Condition": {"StringEquals": {"s3:VersionId": secret}}},
    )  # fmt: skip
    for version, status in ((secret, 403), (other, 200)):
        source = {"x-amz-copy-source": f"{bucket.name}/k?versionId={version}"}
        assert bucket.ask("GET", "k", f"versionId={version}").status == status
        assert bucket.ask("PUT", "copy", headers=source).status == status
    document = _delete(
        bucket, *(f"<Key>k</Key><VersionId>{each}</VersionId>" for each in (secret, other))
    )
    assert document.count(b"<Code>AccessDenied</Code>") == document.count(b"<Deleted>") == 1
    assert bucket.owner.request("HEAD", f"/{bucket.name}/k").status == 200


def test_a_source_has_one_name(bucket: Bucket) -> None:
    """``s3:x-amz-copy-source`` is bucket and key, however the header spells them."""
    name = bucket.name
    for key in ("open/k", "secret/k"):
        bucket.put(bucket.owner, key)
    source = {"StringLike": {"s3:x-amz-copy-source": f"{name}/secret/*"}}
    bucket.say(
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
        answer = bucket.ask("PUT", "copy", headers={"x-amz-copy-source": text})
        assert answer.status == status, text


def test_deletes_that_must_be_conditional(bucket: Bucket) -> None:
    """UG: conditional-delete-enforce; each key of a batch has its own condition. An ETag may be tried only by who may read."""
    etag = {key: str(bucket.put(bucket.owner, key).header("etag")) for key in "abcd"}
    conditional = {"Null": {"s3:if-match": "false"}}
    bucket.allow("s3:DeleteObject", Condition=conditional)
    assert bucket.ask("DELETE", "a").status == 403
    assert bucket.ask("DELETE", "a", headers={"if-match": etag["a"]}).status == 403
    assert bucket.ask("DELETE", "a", headers={"if-match": "*"}).status == 204
    assert b"<Code>AccessDenied" in _delete(bucket, f"<Key>b</Key><ETag>{etag['b']}</ETag>")

    bucket.say(
        {"Effect": "Allow", "Action": "s3:DeleteObject", "Condition": conditional},
        {"Effect": "Allow", "Action": "s3:GetObject"},
    )
    assert bucket.ask("DELETE", "b", headers={"if-match": etag["b"]}).status == 204
    document = _delete(bucket, f"<Key>c</Key><ETag>{etag['c']}</ETag>", "<Key>d</Key>")
    assert b"<Deleted><Key>c</Key>" in document
    assert b"<Key>d</Key><Code>AccessDenied" in document


def test_a_copy_takes_tags_only_where_they_may_be_read_and_written(bucket: Bucket) -> None:
    """S3 API: CopyObject; without a word about tags a copy has those of its source."""
    bucket.put(bucket.owner, "tagged", {"x-amz-tagging": "level=secret"})
    bucket.put(bucket.owner, "plain")

    def copy(key: str, directive: str = "COPY") -> int:
        headers = {
            "x-amz-copy-source": f"{bucket.name}/{key}",
            "x-amz-tagging-directive": directive,
        }
        return bucket.ask("PUT", "copy", headers=headers).status

    actions = ["s3:GetObject", "s3:PutObject"]
    bucket.allow(*actions)
    assert (copy("plain"), copy("tagged"), copy("tagged", "REPLACE")) == (200, 403, 200)
    for more in ("s3:GetObjectTagging", "s3:PutObjectTagging"):
        bucket.allow(*actions, more)
        assert copy("tagged") == 403, more
    everything = {"Effect": "Allow", "Action": "s3:*"}
    bucket.say(everything)
    assert copy("tagged") == 200
    secret = {"StringEquals": {"s3:RequestObjectTag/level": "secret"}}
    bucket.say(everything, {"Effect": "Deny", "Action": "s3:PutObject", "Condition": secret})
    assert (copy("plain"), copy("tagged")) == (200, 403)


def test_who_may_add_objects_replaces_none_of_others(bucket: Bucket) -> None:
    """WRITE on a bucket (UG: acl-overview): new objects, and what the writer owns; by every kind of write."""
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
    assert bucket.ask("PUT", "theirs", headers=source).status == 403
    assert bucket.ask("PUT", "copy", headers=source).status == 200
    for key, status in (("theirs", 403), ("parts", 200)):
        upload = bucket.ask("POST", key, "uploads").xml().findtext("UploadId")
        parts = [("partNumber", "1"), ("uploadId", str(upload))]
        part = bucket.guest.request("PUT", f"{path}/{key}", query=parts, body=b"x")
        listed = f"<Part><PartNumber>1</PartNumber><ETag>{part.header('etag')}</ETag></Part>"
        document = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
        assert bucket.ask("POST", key, f"uploadId={upload}", body=document).status == status
    document = _delete(bucket, "<Key>theirs</Key>", "<Key>copy</Key>", "<Key>absent</Key>")
    assert b"<Error><Key>theirs</Key><Code>AccessDenied" in document
    assert document.count(b"<Deleted>") == 2
    assert [bucket.ask("DELETE", key).status for key in ("theirs", "own", "own")] == [403, 204, 204]
    bucket.allow("s3:PutObject", "s3:DeleteObject")
    assert bucket.put(bucket.guest, "theirs").status == 200, "a policy lets replace everything"
    assert bucket.ask("DELETE", "theirs").status == 204


def test_an_upload_opens_to_others_only_with_leave(bucket: Bucket) -> None:
    """``s3:PutObjectAcl`` beside ``s3:PutObject`` (S3 API: PutObject); the bucket's owner may always be given control."""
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
    assert bucket.ask("POST", "k", "uploads", headers=wanted[0]).status == 403
    bucket.allow("s3:PutObject", "s3:PutObjectAcl")
    assert bucket.put(bucket.guest, "k", wanted[0]).status == 200


def test_an_answer_tells_only_what_may_be_asked_for(bucket: Bucket) -> None:
    """The count of tags, retention and legal hold each need their own permission (S3 API: GetObject)."""
    name = f"{bucket.name}-locked"
    headers = {"x-amz-bucket-object-lock-enabled": "true"}
    assert bucket.owner.request("PUT", f"/{name}", headers=headers).status == 200
    bucket.name = name
    told = {
        "s3:GetObjectTagging": ("x-amz-tagging-count", "1"),
        "s3:GetObjectLegalHold": ("x-amz-object-lock-legal-hold", "ON"),
        "s3:GetObjectRetention": ("x-amz-object-lock-mode", "GOVERNANCE"),
    }
    until = {"x-amz-object-lock-retain-until-date": "2099-01-01T00:00:00Z"}
    set_headers = {**until, **dict(list(told.values())[1:]), "x-amz-tagging": "a=b"}
    set_headers["x-amz-checksum-crc32"] = crc32_base64(b"x")
    assert bucket.put(bucket.owner, "k", set_headers).status == 200

    for allowed in ((), *((action,) for action in told), tuple(told)):
        bucket.allow("s3:GetObject", *allowed)
        answer = bucket.ask("HEAD", "k")
        for action, (header, value) in told.items():
            assert answer.header(header) == (value if action in allowed else None), allowed
        has_date = answer.header("x-amz-object-lock-retain-until-date") is not None
        assert has_date == ("s3:GetObjectRetention" in allowed)
    assert bucket.owner.request("HEAD", f"/{name}/k").header("x-amz-tagging-count") == "1"


def test_who_began_an_upload_may_look_at_it_and_end_it(bucket: Bucket) -> None:
    """Without a word of the policy, which can forbid it (UG: mpuoverview, permissions); lists name who began it."""
    assert bucket.set("ownershipControls", OWNED_BY_WRITERS) == 200
    bucket.allow("s3:PutObject")
    path = f"/{bucket.name}"
    own, theirs = (
        f"uploadId={client.request('POST', f'{path}/k', query=[('uploads', '')]).xml().findtext('UploadId')}"
        for client in (bucket.guest, bucket.owner)
    )

    listed = bucket.owner.request("GET", path, query=[("uploads", "")]).xml()
    owner = listed.findall("Upload")[1].findtext("Owner/ID")
    people = [
        (each.findtext("Initiator/ID"), each.findtext("Owner/ID"))
        for each in [*listed.findall("Upload"), bucket.ask("GET", "k", own).xml()]
    ]
    assert people == [(ACCOUNT, ACCOUNT), (owner, owner), (ACCOUNT, ACCOUNT)]
    assert owner != ACCOUNT
    assert bucket.ask("GET", "k", theirs).status == 403
    assert bucket.ask("DELETE", "k", theirs).status == 403

    abort = {"Effect": "Deny", "Action": "s3:AbortMultipartUpload"}
    bucket.say({"Effect": "Allow", "Action": "s3:PutObject"}, abort)
    assert bucket.ask("DELETE", "k", own).status == 403
    bucket.allow("s3:PutObject")
    assert [bucket.ask("DELETE", "k", own).status for _ in range(2)] == [204, 204]
    assert bucket.ask("GET", "k", own).code == "NoSuchUpload"
