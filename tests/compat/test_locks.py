"""Object Lock through boto3.

``tests/unit/catalog/test_locks.py`` tests retention periods with a simulated clock.
"""

import json
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

import pytest

from tests.support.s3.boto3_calls import refused
from tests.support.s3.multipart import complete, create, put_part

ENABLED = {"ObjectLockEnabled": "Enabled"}
DAILY = ENABLED | {"Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}}
FOR_A_DAY = {
    "ObjectLockMode": "GOVERNANCE",
    "ObjectLockRetainUntilDate": datetime.now(UTC).replace(microsecond=0) + timedelta(days=1),
}


@pytest.fixture
def locked(s3: Any, bucket: str) -> str:
    """A bucket on which Object Lock was enabled after creation."""
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=ENABLED)
    return bucket


def remove(s3: Any, bucket: str, key: str, version: str, **more: Any) -> Any:
    return s3.delete_object(Bucket=bucket, Key=key, VersionId=version, **more)


def test_bucket_created_with_object_lock_stays_versioned(s3: Any) -> None:
    """Versioning is enabled from the start and cannot be suspended."""
    name = f"locks-{datetime.now(UTC).timestamp():.6f}"
    for _ in range(2):  # The second call is a retry after a lost response.
        s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    assert s3.get_object_lock_configuration(Bucket=name)["ObjectLockConfiguration"] == ENABLED
    assert s3.get_bucket_versioning(Bucket=name)["Status"] == "Enabled"
    suspended = {"Status": "Suspended"}
    assert refused(
        lambda: s3.put_bucket_versioning(Bucket=name, VersioningConfiguration=suspended)
    )[:2] == ("InvalidBucketState", 409)
    s3.delete_bucket(Bucket=name)


def test_bucket_without_object_lock_rejects_locks(s3: Any, bucket: str) -> None:
    """Lock requests fail with specific errors, and enabling Object Lock requires versioning."""
    assert refused(lambda: s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True))[
        :2
    ] == (
        "BucketAlreadyOwnedByYou",
        409,
    )
    put = {"Bucket": bucket, "Key": "k"}
    version = s3.put_object(**put, Body=b"x").get("VersionId")
    assert version is None
    for call in (
        lambda: s3.put_object(**put, Body=b"x", **FOR_A_DAY),
        lambda: s3.create_multipart_upload(**put, ObjectLockLegalHoldStatus="ON"),
        lambda: s3.get_object_retention(**put),
        lambda: s3.put_object_legal_hold(**put, LegalHold={"Status": "ON"}),
    ):
        assert refused(call)[:2] == ("InvalidRequest", 400)
    assert refused(lambda: s3.get_object_lock_configuration(Bucket=bucket))[:2] == (
        "ObjectLockConfigurationNotFoundError",
        404,
    )
    assert refused(
        lambda: s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=ENABLED)
    )[:2] == ("InvalidBucketState", 409)


def test_governance_retention_holds_unless_bypassed(s3: Any, locked: str) -> None:
    """A retained version cannot be deleted, but a delete marker can hide it.

    A request with BypassGovernanceRetention overrides GOVERNANCE mode.
    """
    version = s3.put_object(Bucket=locked, Key="k", Body=b"x", **FOR_A_DAY)["VersionId"]
    head = s3.head_object(Bucket=locked, Key="k")
    assert {name: head[name] for name in FOR_A_DAY} == FOR_A_DAY
    named = {"Bucket": locked, "Key": "k", "VersionId": version}
    retention = s3.get_object_retention(**named)["Retention"]
    assert retention == {
        "Mode": "GOVERNANCE",
        "RetainUntilDate": FOR_A_DAY["ObjectLockRetainUntilDate"],
    }
    assert refused(lambda: s3.get_object_legal_hold(**named))[:2] == (
        "NoSuchObjectLockConfiguration",
        404,
    )

    assert [entry["Key"] for entry in s3.list_objects_v2(Bucket=locked)["Contents"]] == ["k"]
    marker = s3.delete_object(Bucket=locked, Key="k")
    assert marker["DeleteMarker"]
    assert refused(lambda: remove(s3, locked, "k", version))[:2] == ("AccessDenied", 403)
    batch = s3.delete_objects(
        Bucket=locked, Delete={"Objects": [{"Key": "k", "VersionId": version}]}
    )
    assert [error["Code"] for error in batch["Errors"]] == ["AccessDenied"]
    sooner = retention | {"RetainUntilDate": retention["RetainUntilDate"] - timedelta(hours=1)}
    assert refused(lambda: s3.put_object_retention(**named, Retention=sooner))[0] == "AccessDenied"
    s3.put_object_retention(**named, Retention=sooner, BypassGovernanceRetention=True)
    assert s3.get_object_retention(**named)["Retention"] == sooner

    remove(s3, locked, "k", marker["VersionId"])
    remove(s3, locked, "k", version, BypassGovernanceRetention=True)
    assert "Versions" not in s3.list_object_versions(Bucket=locked)


def test_policy_limits_retention_periods(s3: Any, locked: str) -> None:
    """A policy limits retention periods set by header or by document (S3 User Guide, Object
    Lock).
    """
    deny = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": ["s3:PutObject", "s3:PutObjectRetention"],
        "Resource": f"arn:aws:s3:::{locked}/*",
        "Condition": {"NumericGreaterThan": {"s3:object-lock-remaining-retention-days": "10"}},
    }
    s3.put_bucket_policy(Bucket=locked, Policy=json.dumps({"Statement": deny}))
    for days, code in ((9, ""), (11, "AccessDenied")):
        until = datetime.now(UTC) + timedelta(days=days)
        lock = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": until}
        s3.put_object(Bucket=locked, Key="k", Body=b"x")
        retention = {"Mode": "GOVERNANCE", "RetainUntilDate": until}
        for call in (
            partial(s3.put_object, Bucket=locked, Key="new", Body=b"x", **lock),
            partial(s3.put_object_retention, Bucket=locked, Key="k", Retention=retention),
        ):
            if code:
                assert refused(call)[:2] == (code, 403)
            else:
                call()


def test_legal_hold_cannot_be_bypassed(s3: Any, locked: str) -> None:
    """A legal hold applies until it is removed, also on copies and multipart uploads.

    A copy does not inherit the hold of its source.
    """
    hold = {"ObjectLockLegalHoldStatus": "ON"}
    upload = create(s3, locked, **hold)
    made = complete(s3, locked, upload, [put_part(s3, locked, upload, 1, b"x")])
    version, key = made["VersionId"], made["Key"]
    assert s3.head_object(Bucket=locked, Key=key)["ObjectLockLegalHoldStatus"] == "ON"
    assert refused(lambda: remove(s3, locked, key, version, BypassGovernanceRetention=True))[0] == (
        "AccessDenied"
    )
    source = {"Bucket": locked, "Key": key}
    plain = s3.copy_object(Bucket=locked, Key="plain", CopySource=source)["VersionId"]
    held = s3.copy_object(Bucket=locked, Key="held", CopySource=source, **hold)["VersionId"]
    remove(s3, locked, "plain", plain)
    assert refused(lambda: remove(s3, locked, "held", held))[0] == "AccessDenied"
    for name, one in ((key, version), ("held", held)):
        named = {"Bucket": locked, "Key": name, "VersionId": one}
        s3.put_object_legal_hold(**named, LegalHold={"Status": "OFF"})
        assert s3.get_object_legal_hold(**named)["LegalHold"] == {"Status": "OFF"}
        remove(s3, locked, name, one)


def test_default_retention_applies_to_new_versions(s3: Any, locked: str) -> None:
    """A write without lock headers gets the bucket's default retention."""
    s3.put_object_lock_configuration(Bucket=locked, ObjectLockConfiguration=DAILY)
    assert s3.get_object_lock_configuration(Bucket=locked)["ObjectLockConfiguration"] == DAILY
    version = s3.put_object(Bucket=locked, Key="k", Body=b"x")["VersionId"]
    head = s3.head_object(Bucket=locked, Key="k")
    assert head["ObjectLockMode"] == "GOVERNANCE"
    assert abs(head["ObjectLockRetainUntilDate"] - datetime.now(UTC) - timedelta(days=1)) < (
        timedelta(hours=1)
    )
    assert refused(lambda: remove(s3, locked, "k", version))[0] == "AccessDenied"
    remove(s3, locked, "k", version, BypassGovernanceRetention=True)
