"""The steps of a multipart upload with boto3, and the data and checksums of its parts."""

import hashlib
from collections.abc import Callable
from typing import Any

from awscrt.checksums import XXHash

MIB = 1024 * 1024
PART = 5 * MIB
# Checksums that cannot be combined from part checksums. boto3 computes these, but not MD5.
HASHES: dict[str, Callable[[bytes], bytes]] = {
    "SHA1": lambda data: hashlib.sha1(data, usedforsecurity=False).digest(),
    "SHA256": lambda data: hashlib.sha256(data).digest(),
    "SHA512": lambda data: hashlib.sha512(data).digest(),
    "XXHASH64": XXHash.compute_xxhash64,
    "XXHASH3": XXHash.compute_xxhash3_64,
    "XXHASH128": XXHash.compute_xxhash3_128,
}


def data_of(size: int, seed: int = 0) -> bytes:
    return (hashlib.sha256(seed.to_bytes(4)).digest() * (size // 32 + 1))[:size]


def create(s3: Any, bucket: str, key: str = "k", **more: Any) -> str:
    upload: str = s3.create_multipart_upload(Bucket=bucket, Key=key, **more)["UploadId"]
    return upload


def put_part(s3: Any, bucket: str, upload: str, number: int, body: bytes, **more: Any) -> Any:
    response = s3.upload_part(
        Bucket=bucket,
        Key=more.pop("Key", "k"),
        UploadId=upload,
        PartNumber=number,
        Body=body,
        **more,
    )
    return {"PartNumber": number, "ETag": response["ETag"]}


def complete(s3: Any, bucket: str, upload: str, parts: list[Any], **more: Any) -> Any:
    return s3.complete_multipart_upload(
        Bucket=bucket,
        Key=more.pop("Key", "k"),
        UploadId=upload,
        MultipartUpload={"Parts": parts},
        **more,
    )
