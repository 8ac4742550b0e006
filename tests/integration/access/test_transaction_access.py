"""Each part of a transaction or rename needs the permissions of the single operation."""

import pytest

from sos.catalog.schema.commands import CreateAccessKey
from sos.catalog.schema.model import AccessKeyId
from tests.support.s3.accounts import OWNED_BY_WRITERS, Bucket, add_guest
from tests.support.s3.endpoint import serve
from tests.support.s3.raw_client import Credentials, RawClient
from tests.support.s3.revocation import Revoker, create_public_bucket
from tests.support.s3.transactions import (
    absent,
    copy,
    delete,
    element,
    matches,
    move,
    put,
    rename,
    results,
    transact,
)

GET, PUT, DELETE = "s3:GetObject", "s3:PutObject", "s3:DeleteObject"
ETAG = '"9dd4e461268c8034f5c8564e155c67a6"'  # of b"x"


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with serve(tmp_path_factory.mktemp("node")) as endpoint:
        add_guest(endpoint)
        yield endpoint


@pytest.fixture
def bucket(endpoint):
    made = Bucket(endpoint)
    assert made.put(made.owner, "k").status == 200
    yield made
    made.owner.close()
    made.guest.close()


def as_guest(bucket, *operations, **more):
    return transact(bucket.guest, bucket.name, *operations, **more)


def exists(bucket, key):
    return bucket.owner.request("HEAD", f"/{bucket.name}/{key}").status == 200


@pytest.mark.parametrize(
    ("send", "needed"),
    [
        (lambda b: as_guest(b, put("new")), {PUT}),
        (lambda b: as_guest(b, put("k"), conditions=[matches("k", ETAG)]), {PUT}),
        (lambda b: as_guest(b, put("new"), conditions=[matches("k", ETAG)]), {PUT, GET}),
        (lambda b: as_guest(b, delete("k")), {DELETE}),
        (lambda b: as_guest(b, delete("k"), conditions=[matches("k", ETAG)]), {DELETE, GET}),
        (lambda b: as_guest(b, copy("new", "k")), {GET, PUT}),
        (lambda b: as_guest(b, move("new", "k")), {GET, PUT, DELETE}),
        (lambda b: rename(b.guest, b.name, "new", "k"), {GET, PUT, DELETE}),
    ],
    ids=["put", "swap", "guard", "delete", "delete if", "copy", "move", "rename"],
)
def test_exactly_the_actions_of_the_single_operations_are_needed(bucket, send, needed):
    assert send(bucket).status == 403
    for missing in needed:
        bucket.allow(*({GET, PUT, DELETE, "s3:ListBucket"} - {missing}))
        assert send(bucket).status == 403, missing
    assert exists(bucket, "k")
    assert not exists(bucket, "new")
    bucket.allow(*needed)
    assert send(bucket).status == 200


def test_one_denied_key_refuses_the_whole_transaction(bucket):
    bucket.allow(PUT, Resource=f"arn:aws:s3:::{bucket.name}/in/*")
    response = as_guest(bucket, put("in/a"), put("out/a"))
    assert (response.code, element(response, "Operation")) == ("AccessDenied", "1")
    assert not exists(bucket, "in/a")


def test_conditions_and_sources_reveal_nothing_about_unreadable_keys(bucket):
    bucket.allow(PUT, GET, Resource=f"arn:aws:s3:::{bucket.name}/in/*")
    answers = set()
    for key in ("k", "m"):
        for condition in (absent(key), matches(key, ETAG), matches(key, "other")):
            response = as_guest(bucket, put("in/a"), conditions=[condition])
            answers.add((response.status, element(response, "Message").replace(key + "&", "")))
        assert as_guest(bucket, copy("in/a", key)).status == 403
    assert [status for status, _ in answers] == [403]


def test_missing_source_is_reported_only_to_a_caller_who_may_list(bucket):
    bucket.allow(GET, PUT, DELETE)
    first = results(as_guest(bucket, move("new", "k"), token="once"))
    assert as_guest(bucket, move("new", "k")).status == 403
    assert results(as_guest(bucket, move("new", "k"), token="once")) == first
    assert as_guest(bucket, move("other", "k"), token="once").status == 400
    bucket.allow(GET, PUT, DELETE, "s3:ListBucket")
    assert as_guest(bucket, move("new", "k")).code == "NoSuchKey"


def test_policy_that_requires_if_none_match_sees_the_condition_of_each_key(bucket):
    required = {"Null": {"s3:if-none-match": "false"}}
    bucket.set_policy(
        {"Effect": "Allow", "Action": PUT, "Condition": required},
        {"Effect": "Allow", "Action": [GET, DELETE]},
    )
    assert as_guest(bucket, put("a"), put("k"), conditions=[absent("a")]).status == 403
    weaker = {"key": "k", "if_none_match": "other"}
    assert as_guest(bucket, put("k"), conditions=[weaker]).status == 403
    assert as_guest(bucket, put("k"), conditions=[absent("k")]).status == 412
    assert as_guest(bucket, put("a"), conditions=[absent("a")]).status == 200
    assert rename(bucket.guest, bucket.name, "k", "a", {"if-none-match": "other"}).status == 403
    assert rename(bucket.guest, bucket.name, "b", "a", {"if-none-match": "*"}).status == 200


def test_encryption_header_does_not_vouch_for_a_source_in_clear(bucket):
    required = {"StringEquals": {"s3:x-amz-server-side-encryption": "AES256"}}
    bucket.set_policy(
        {"Effect": "Allow", "Action": PUT, "Condition": required},
        {"Effect": "Allow", "Action": GET},
    )
    headers = {"x-amz-server-side-encryption": "AES256"}
    assert as_guest(bucket, copy("new", "k"), headers=headers).status == 403


def test_tags_of_the_source_are_authorized_as_for_a_copy(bucket):
    assert bucket.put(bucket.owner, "tagged", {"x-amz-tagging": "level=secret"}).status == 200
    bucket.allow(GET, PUT)
    assert as_guest(bucket, copy("new", "tagged")).status == 403
    secret = {"StringEquals": {"s3:ExistingObjectTag/level": "secret"}}
    everything = {"Effect": "Allow", "Action": "s3:*"}
    bucket.set_policy(everything, {"Effect": "Deny", "Action": GET, "Condition": secret})
    assert as_guest(bucket, copy("new", "tagged")).status == 403
    assert as_guest(bucket, put("new"), conditions=[absent("tagged")]).status == 403
    bucket.set_policy(everything)
    assert as_guest(bucket, copy("new", "tagged")).status == 200


def test_write_grant_of_an_acl_covers_only_the_callers_objects(bucket):
    assert bucket.set("ownershipControls", OWNED_BY_WRITERS) == 200
    acl = {"x-amz-acl": "public-read-write"}
    path = f"/{bucket.name}"
    assert bucket.owner.request("PUT", path, query=[("acl", "")], headers=acl).status == 200
    results(as_guest(bucket, put("mine"), conditions=[absent("mine")]))
    results(as_guest(bucket, put("mine"), conditions=[matches("mine", ETAG)]))
    for operation in (put("k"), delete("k"), move("k", "mine"), move("new", "k")):
        assert as_guest(bucket, operation).status == 403, operation
    assert as_guest(bucket, put("k"), conditions=[matches("k", "other")]).status == 403
    assert bucket.owner.request("GET", f"{path}/mine").status == 403
    results(as_guest(bucket, move("given", "mine"), headers={"x-amz-acl": "bucket-owner-read"}))
    assert bucket.owner.request("GET", f"{path}/given").status == 200


def test_prefixes_of_an_access_key_cover_every_key(endpoint, bucket):
    command = CreateAccessKey(
        access_key=AccessKeyId("NARROW"), secret_key="narrow", created_ms=1, prefixes=("in/",)
    )
    endpoint.start(endpoint.link.propose(command)).result(10)
    credentials = Credentials(access_key="NARROW", secret_key="narrow")
    with RawClient(endpoint.host, endpoint.port, credentials) as client:
        results(transact(client, bucket.name, put("in/a"), conditions=[absent("in/lock")]))
        for operation in (put("k"), delete("k"), copy("in/b", "k"), move("out", "in/a")):
            assert transact(client, bucket.name, operation).status == 403, operation
        assert transact(client, bucket.name, put("in/b"), conditions=[absent("k")]).status == 403
        assert rename(client, bucket.name, "in/b", "k").status == 403
        assert rename(client, bucket.name, "out", "in/a").status == 403
        assert rename(client, bucket.name, "in/b", "in/a").status == 200


@pytest.mark.parametrize("calls", [1, 2])
def test_permission_that_is_revoked_before_the_commit_is_not_used(
    endpoint, bucket, monkeypatch, calls
):
    revoker = Revoker(endpoint, monkeypatch)
    name = revoker.bucket = f"revoked-{calls}"
    create_public_bucket(bucket.owner, name)
    assert bucket.guest.request("GET", f"/{name}/k").status == 200
    revoker.left = calls
    response = transact(bucket.guest, name, move("stolen", "k"))
    assert revoker.left <= 0, "the permission was never revoked"
    assert response.status == 403
    assert bucket.owner.request("HEAD", f"/{name}/stolen").status == 404


def test_rename_is_authorized_for_the_reading_that_it_moves(bucket):
    results(transact(bucket.owner, bucket.name, put("a b")))
    bucket.allow(GET, PUT)
    assert rename(bucket.guest, bucket.name, "new", "a+b").status == 403
    bucket.allow(GET, PUT, DELETE)
    assert rename(bucket.guest, bucket.name, "new", "a+b").status == 200
