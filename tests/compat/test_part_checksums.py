"""A read by part number returns the object's checksum type."""

import pytest


@pytest.mark.parametrize("kind", ["COMPOSITE", "FULL_OBJECT"])
def test_read_by_part_number_returns_the_checksum_type(s3, bucket, kind):
    at = {"Bucket": bucket, "Key": "film"}
    upload = s3.create_multipart_upload(**at, ChecksumAlgorithm="CRC32", ChecksumType=kind)
    ids = {**at, "UploadId": upload["UploadId"]}
    sent = s3.upload_part(**ids, PartNumber=1, Body=b"data", ChecksumAlgorithm="CRC32")
    part = {"PartNumber": 1, "ETag": sent["ETag"], "ChecksumCRC32": sent["ChecksumCRC32"]}
    s3.complete_multipart_upload(**ids, MultipartUpload={"Parts": [part]})

    head = s3.head_object(**at, PartNumber=1, ChecksumMode="ENABLED")
    assert (head["ChecksumType"], head["ChecksumCRC32"]) == (kind, sent["ChecksumCRC32"])
