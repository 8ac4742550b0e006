"""Tests canned ACLs and explicit grants, in headers and in documents."""

import pytest

from sos.s3.access.buckets.acl import (
    ALL_USERS,
    AUTHENTICATED_USERS,
    BUCKET_OWNER,
    accounts_in,
    acl_allows,
    is_public,
    parse_acl,
    parse_acl_document,
    render_acl,
    simplified,
)
from tests.support.s3.requests import refusal

ME, BUCKETS, OTHER = "0a" * 32, "0b" * 32, "0c" * 32


def named(**grants: str) -> str:
    """Parse these grant headers for an object whose owner does not own the bucket."""
    headers = {f"x-amz-grant-{name.replace('_', '-')}": value for name, value in grants.items()}
    return simplified(parse_acl(headers), owner_id=ME, bucket_owner_id=BUCKETS)


@pytest.mark.parametrize(
    ("acl", "expected"),
    [
        (named(full_control=f"id={ME}"), "private"),
        (named(full_control=f'id="{ME}"', read=f'uri="{ALL_USERS}"'), "public-read"),
        (named(full_control=f"id={ME}, id={BUCKETS}"), "bucket-owner-full-control"),
        (named(full_control=f"id={ME}", read=f"id={BUCKETS}"), "bucket-owner-read"),
    ],
)
def test_equivalent_grants_become_a_canned_acl(acl: str, expected: str) -> None:
    """Equivalent ACLs are then evaluated identically, and stored as one name."""
    assert acl == expected


@pytest.mark.parametrize(
    ("grants", "on_bucket", "on_object"),
    [
        ({"read": f"id={OTHER}"}, {"s3:listbucket"}, {"s3:getobject"}),
        ({"write": f"id={OTHER}"}, {"s3:putobject", "s3:deleteobject"}, set()),
        ({"read_acp": f"id={OTHER}"}, {"s3:getbucketacl"}, {"s3:getobjectacl"}),
        ({"write_acp": f"id={OTHER}"}, {"s3:putbucketacl"}, {"s3:putobjectacl"}),
        (
            {"full_control": f"id={OTHER}"},
            {"s3:listbucket", "s3:putobject", "s3:deleteobject"}
            | {"s3:getbucketacl", "s3:putbucketacl"},
            {"s3:getobject", "s3:getobjectacl", "s3:putobjectacl"},
        ),
    ],
)  # fmt: skip
def test_actions_allowed_by_each_permission(
    grants: dict[str, str], on_bucket: set[str], on_object: set[str]
) -> None:
    """The mapping is that of the S3 User Guide, ACL overview. It applies only to the grantee."""
    actions = [
        *("s3:listbucket", "s3:putobject", "s3:deleteobject", "s3:getbucketacl", "s3:putbucketacl"),
        *("s3:getobject", "s3:getobjectacl", "s3:putobjectacl"),
    ]
    acl = named(**grants)
    for of_object, expected in ((False, on_bucket), (True, on_object)):
        opened = {
            action
            for action in actions
            if acl_allows(acl, action, frozenset({OTHER}), of_object=of_object)
        }
        assert opened == expected
        others = frozenset({ME, ALL_USERS, AUTHENTICATED_USERS, BUCKET_OWNER})
        assert not any(acl_allows(acl, action, others, of_object=of_object) for action in actions)


def test_account_and_group_grantees() -> None:
    """Account grantees are reported for an existence check. A global group makes an ACL public."""
    acl = named(
        read=f"id={OTHER}, uri={AUTHENTICATED_USERS}",
        write="uri=http://acs.amazonaws.com/groups/s3/LogDelivery",
    )
    assert accounts_in(acl) == {OTHER}
    assert is_public(acl)
    assert not is_public(named(read=f"id={OTHER}"))
    assert accounts_in("public-read") == frozenset()


def test_acl_document_round_trips() -> None:
    """Clients read an ACL and write it back. The owner's grant may be dropped, but not the
    owner.
    """
    acl = named(read=f"id={OTHER}", full_control=f"id={ME}")
    written = render_acl(acl, owner_id=ME, bucket_owner_id=BUCKETS)
    assert parse_acl_document(written, owner_id=ME, bucket_owner_id=BUCKETS) == acl
    assert written.count(b"<Grant>") == 2
    assert (
        refusal(parse_acl_document, written, owner_id=OTHER, bucket_owner_id=BUCKETS).code
        == "AccessDenied"
    )
    empty = (
        f"<AccessControlPolicy><Owner><ID>{ME}</ID></Owner><AccessControlList/>"
        "</AccessControlPolicy>"
    )
    nothing = parse_acl_document(empty.encode(), owner_id=ME, bucket_owner_id=ME)
    assert b"<AccessControlList></AccessControlList>" in render_acl(
        nothing, owner_id=ME, bucket_owner_id=ME
    )


@pytest.mark.parametrize(
    ("value", "code"),
    [
        ("nobody", "InvalidArgument"),
        ("id=nobody", "InvalidArgument"),
        ("uri=http://example.org/", "InvalidArgument"),
        ("emailAddress=a@example.org", "MethodNotAllowed"),
        (",".join([f"id={OTHER}"] * 101), "InvalidRequest"),
    ],
)
def test_invalid_grants_are_rejected(value: str, code: str) -> None:
    """Each has a specific error. AWS has rejected e-mail grantees since 2025."""
    assert refusal(parse_acl, {"x-amz-grant-read": value}).code == code
