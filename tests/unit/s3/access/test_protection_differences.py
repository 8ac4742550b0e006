"""What a comparison says about accounts without a name, and about versioning."""

import json

import pytest

from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketSetting, Versioning
from sos.s3.access.policy.references import number_in
from sos.s3.protection.comparison import compare

OTHER_ID = "c" * 64
NUMBER = number_in(OTHER_ID)


def with_grant(principal, **fields):
    statement = {
        "Effect": "Allow",
        "Principal": {"AWS": principal},
        "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::bucket/*",
    }
    policy = json.dumps({"Statement": [statement]}).encode()
    protection = BucketProtection(bucket="bucket", root_id="a" * 64, owner_id="a" * 64, **fields)
    return protection.with_documents({BucketSetting.POLICY: policy})


@pytest.mark.parametrize("principal", [NUMBER, f"arn:aws:iam::{NUMBER}:root"])
@pytest.mark.parametrize(
    ("accounts", "advice"),
    [((), "Their names are unknown"), (((OTHER_ID, "partner"),), "allow-namesakes")],
)
def test_namesakes_are_suggested_only_for_an_account_with_a_name(principal, accounts, advice):
    original = with_grant(principal, accounts=accounts)
    copy = with_grant(principal, inactive=((principal, True),))
    (difference,) = compare(original, copy)
    assert advice in difference.message


def test_bucket_that_never_had_versioning_is_reported_as_off():
    original = BucketProtection(bucket="bucket", versioning=Versioning.ENABLED)
    (difference,) = compare(original, BucketProtection(bucket="bucket"))
    assert difference.message.startswith("Versioning is off instead of enabled.")
