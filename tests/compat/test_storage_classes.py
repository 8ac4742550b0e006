"""Storage classes are only labels. SOS stores and returns them, and every object stays readable."""

import pytest
from botocore.exceptions import ClientError


def classes_of(s3, bucket, key):
    """Return the set of storage classes that all operations report for the object."""
    at = {"Bucket": bucket, "Key": key}
    got = s3.get_object(**at)
    assert got["Body"].read() == b"data"
    return {
        got.get("StorageClass", "STANDARD"),
        s3.head_object(**at).get("StorageClass", "STANDARD"),
        s3.get_object_attributes(**at, ObjectAttributes=["StorageClass"])["StorageClass"],
        s3.list_objects(Bucket=bucket, Prefix=key)["Contents"][0]["StorageClass"],
        s3.list_objects_v2(Bucket=bucket, Prefix=key)["Contents"][0]["StorageClass"],
        s3.list_object_versions(Bucket=bucket, Prefix=key)["Versions"][0]["StorageClass"],
    }


def test_put_keeps_its_class(s3, bucket):
    for name in (
        "REDUCED_REDUNDANCY",
        "STANDARD_IA",
        "ONEZONE_IA",
        "INTELLIGENT_TIERING",
        "GLACIER_IR",
    ):
        s3.put_object(Bucket=bucket, Key=name, Body=b"data", StorageClass=name, Tagging="a=b")
        assert classes_of(s3, bucket, name) == {name}


def test_copy_takes_its_class_from_the_request(s3, bucket):
    source = {"Bucket": bucket, "Key": "source"}
    s3.put_object(**source, Body=b"data", StorageClass="STANDARD_IA", Metadata={"kept": "yes"})
    s3.copy_object(Bucket=bucket, Key="plain", CopySource=source)
    s3.copy_object(**source, CopySource=source, StorageClass="ONEZONE_IA")
    s3.copy_object(
        Bucket=bucket,
        Key="replaced",
        CopySource=source,
        StorageClass="GLACIER_IR",
        MetadataDirective="REPLACE",
    )

    assert classes_of(s3, bucket, "plain") == {"STANDARD"}
    assert classes_of(s3, bucket, "source") == {"ONEZONE_IA"}
    assert classes_of(s3, bucket, "replaced") == {"GLACIER_IR"}
    assert s3.head_object(**source)["Metadata"] == {"kept": "yes"}


def test_multipart_upload_keeps_its_class(s3, bucket):
    at = {"Bucket": bucket, "Key": "film"}
    at["UploadId"] = s3.create_multipart_upload(**at, StorageClass="STANDARD_IA")["UploadId"]
    etag = s3.upload_part(**at, PartNumber=1, Body=b"data")["ETag"]

    assert s3.list_parts(**at)["StorageClass"] == "STANDARD_IA"
    assert s3.list_multipart_uploads(Bucket=bucket)["Uploads"][0]["StorageClass"] == "STANDARD_IA"
    s3.complete_multipart_upload(**at, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    assert classes_of(s3, bucket, "film") == {"STANDARD_IA"}


@pytest.mark.parametrize("name", ["GLACIER", "DEEP_ARCHIVE", "COLD"])
def test_archive_and_unknown_classes_are_refused(s3, bucket, name):
    with pytest.raises(ClientError, match=r"InvalidStorageClass.*STANDARD_IA"):
        s3.put_object(Bucket=bucket, Key="k", Body=b"data", StorageClass=name)
    assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0
