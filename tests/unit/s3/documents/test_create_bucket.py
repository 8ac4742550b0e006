"""Tests the location, tags, ACL and object ownership of a CreateBucket."""

import pytest

from sos.catalog.schema.model import BucketSetting
from sos.s3.documents.create_bucket import (
    BucketConfiguration,
    check_location,
    new_bucket_settings,
    parse_create_bucket,
)
from sos.s3.settings import S3Settings
from sos.shared.xml_text import NAMESPACE
from tests.support.s3.requests import refusal


def test_create_bucket_document() -> None:
    """The body may be empty, or have a constraint or tags. Other kinds of bucket are refused."""
    root = "CreateBucketConfiguration"
    assert parse_create_bucket(b"") == BucketConfiguration()
    assert parse_create_bucket(f"<{root}/>".encode()) == BucketConfiguration()
    body = f'<{root} xmlns="{NAMESPACE}"><LocationConstraint>EU</LocationConstraint></{root}>'
    assert parse_create_bucket(body.encode()).constraint == "EU"
    empty = f"<{root}><LocationConstraint/></{root}>"
    assert parse_create_bucket(empty.encode()).constraint == ""
    tags = f"<{root}><Tags><Tag><Key>a</Key><Value>b</Value></Tag></Tags></{root}>"
    assert parse_create_bucket(tags.encode()).tags == (("a", "b"),)
    assert refusal(parse_create_bucket, b"<Other/>").code == "MalformedXML"
    assert refusal(parse_create_bucket, b"junk").code == "MalformedXML"
    for name in ("Location", "Bucket"):
        assert refusal(parse_create_bucket, f"<{root}><{name}/></{root}>".encode()).status == 501


@pytest.mark.parametrize(
    ("constraint", "region", "code"),
    [
        (None, "us-east-1", ""),
        ("", "us-east-1", ""),
        ("us-east-1", "us-east-1", "InvalidLocationConstraint"),
        ("eu-west-1", "us-east-1", "InvalidLocationConstraint"),
        ("eu-west-1", "eu-west-1", ""),
        ("EU", "eu-west-1", ""),
        (None, "eu-west-1", "IllegalLocationConstraintException"),
        ("us-east-1", "eu-west-1", "IllegalLocationConstraintException"),
    ],
)
def test_location_constraints(constraint: str | None, region: str, code: str) -> None:
    """us-east-1 accepts no constraint, and any other region requires its own."""
    if code:
        error = refusal(check_location, constraint, S3Settings(region=region))
        assert (error.status, error.code) == (400, code)
    else:
        check_location(constraint, S3Settings(region=region))


@pytest.mark.parametrize(
    ("acl", "ownership", "is_open", "expected"),
    [
        ("", "", False, []),
        ("private", "BucketOwnerEnforced", False, []),
        ("public-read", "", False, "InvalidBucketAclWithBlockPublicAccessError"),
        ("public-read", "ObjectWriter", False, "InvalidBucketAclWithBlockPublicAccessError"),
        ("public-read", "BucketOwnerEnforced", False, "InvalidBucketAclWithObjectOwnership"),
        ("READ=someone,", "", False, "InvalidBucketAclWithObjectOwnership"),
        ("READ=someone,", "ObjectWriter", False, [BucketSetting.OWNERSHIP, BucketSetting.ACL]),
        ("", "ObjectWriter", False, [BucketSetting.OWNERSHIP]),
        ("", "", True, [BucketSetting.OWNERSHIP, BucketSetting.PUBLIC_ACCESS_BLOCK]),
        (
            *("public-read", "", True),
            [BucketSetting.OWNERSHIP, BucketSetting.PUBLIC_ACCESS_BLOCK, BucketSetting.ACL],
        ),
    ],
)
def test_initial_bucket_settings(
    acl: str, ownership: str, is_open: bool, expected: str | list[BucketSetting]
) -> None:
    """ACLs are off and public access is blocked, unless ``s3.new_bucket_acl`` is ``open``."""
    s3 = S3Settings(opens_new_buckets=is_open)
    if isinstance(expected, str):
        assert refusal(new_bucket_settings, s3, acl, ownership).code == expected
    else:
        found = new_bucket_settings(s3, acl, ownership)
        assert [setting for setting, _ in found] == expected
