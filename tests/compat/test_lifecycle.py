"""Lifecycle configuration through boto3.

``tests/unit/catalog/test_lifecycle.py`` tests expiration itself, with a simulated clock.
"""

from typing import Any

from tests.support.s3.boto3_calls import refused
from tests.support.s3.multipart import complete, create, put_part

RULES = [
    {
        "ID": "old logs",
        "Filter": {"And": {"Prefix": "log/", "Tags": [{"Key": "a", "Value": "b"}]}},
        "Status": "Enabled",
        "Expiration": {"Days": 7},
    },
    {
        "ID": "rest",
        "Filter": {"Prefix": ""},
        "Status": "Enabled",
        "Expiration": {"Days": 30},
        "NoncurrentVersionExpiration": {"NoncurrentDays": 3, "NewerNoncurrentVersions": 2},
        "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1},
    },
]


def test_put_get_and_delete_lifecycle_rules(s3: Any, bucket: str) -> None:
    """Every node immediately returns the configuration that the client wrote."""
    assert refused(lambda: s3.get_bucket_lifecycle_configuration(Bucket=bucket))[:2] == (
        "NoSuchLifecycleConfiguration",
        404,
    )
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": RULES})
    response = s3.get_bucket_lifecycle_configuration(Bucket=bucket)
    assert response["Rules"] == RULES
    assert response["TransitionDefaultMinimumObjectSize"] == "all_storage_classes_128K"
    s3.delete_bucket_lifecycle(Bucket=bucket)
    s3.delete_bucket_lifecycle(Bucket=bucket)
    assert refused(lambda: s3.get_bucket_lifecycle_configuration(Bucket=bucket))[1] == 404


def test_responses_report_the_expiration_date(s3: Any, bucket: str) -> None:
    """Responses about a current version have ``x-amz-expiration``. The earliest rule applies."""
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": RULES})
    early = s3.put_object(Bucket=bucket, Key="log/k", Body=b"x", Tagging="a=b")["Expiration"]
    late = s3.put_object(Bucket=bucket, Key="k", Body=b"x")["Expiration"]
    assert early.startswith('expiry-date="')
    assert early.endswith(' 00:00:00 GMT", rule-id="old%20logs"')
    assert late.endswith(' 00:00:00 GMT", rule-id="rest"')
    assert s3.head_object(Bucket=bucket, Key="log/k")["Expiration"] == early
    assert s3.get_object(Bucket=bucket, Key="k")["Expiration"] == late
    copied = s3.copy_object(Bucket=bucket, Key="c", CopySource={"Bucket": bucket, "Key": "k"})
    assert copied["Expiration"] == late

    created = s3.create_multipart_upload(Bucket=bucket, Key="m")
    assert created["AbortRuleId"] == "rest"
    listed = s3.list_parts(Bucket=bucket, Key="m", UploadId=created["UploadId"])
    assert listed["AbortDate"] == created["AbortDate"]
    upload = create(s3, bucket)
    completed = complete(s3, bucket, upload, [put_part(s3, bucket, upload, 1, b"x")])
    assert completed["Expiration"] == late

    s3.delete_bucket_lifecycle(Bucket=bucket)
    assert "Expiration" not in s3.head_object(Bucket=bucket, Key="k")
