"""Makes volumes with real MinIO releases, and records what MinIO serves from them."""

import base64
import hashlib
import random
import shutil
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import pytest

from sos.base.limits import KIB, MIB
from tests.support.s3.minio import PROGRAM, Store, serve_minio

RELEASES: Final = ("2023.08", "2024.02", "2024.12", "2025.01")
NEWEST: Final = RELEASES[-1]
# The order of these keys differs from the order of the folders that hold them.
ODD_KEYS: Final = (
    *("a-b", "a.b/c", "a/", "a/b", "a/c/", "a0", "aZ", "a_z", "empty/", ".hidden"),
    *("space and+plus%20", "é/日本/😀", "é/日本/ｚ", "x/part.1", "y/xl.meta/z", "z/xl.json"),
    "ids/0b8f6d0e-3c1a-4f5e-9a77-2d1c5e6f7a88/file",
)
_OBJECT_HEADERS: Final = (
    *("content-type", "content-encoding", "content-language", "content-disposition"),
    *("cache-control", "expires", "x-amz-meta-", "x-amz-object-lock-", "x-amz-storage-class"),
)
_CHECKSUM_HEADERS: Final = ("x-amz-checksum-crc", "x-amz-checksum-sha")


@dataclass(frozen=True, kw_only=True)
class Served:
    """A version or a delete marker, as an S3 client sees it."""

    key: str
    version_id: str
    modified_ms: int
    is_marker: bool = False
    size_bytes: int = 0
    etag: str = ""
    sha256: str = ""
    headers: dict[str, str] = field(default_factory=dict)
    checksums: dict[str, str] = field(default_factory=dict)
    tags: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True, kw_only=True)
class Written:
    """The drives of a stopped MinIO."""

    drives: list[Path]
    served: dict[str, list[Served]]
    store: Store


def program(release: str) -> Path:
    """Return the server of a release, or skip the test."""
    path = PROGRAM if release == NEWEST else PROGRAM.parents[2] / f"minio-{release}/bin/minio"
    if not path.exists():
        pytest.skip(f"MinIO {release} is not installed: run python3 scripts/clients.py --install")
    return path


def content(size_bytes: int) -> bytes:
    return random.Random(size_bytes).randbytes(size_bytes)


def put_parts(s3: Any, bucket: str, key: str, sizes: Mapping[int, int], checksum: str = "") -> None:
    """Upload parts, given as sizes by part number."""
    extra = {"ChecksumAlgorithm": checksum} if checksum else {}
    upload = {"Bucket": bucket, "Key": key}
    upload["UploadId"] = s3.create_multipart_upload(**upload, **extra)["UploadId"]
    parts = []
    for number, size in sizes.items():
        reply = s3.upload_part(**upload, **extra, PartNumber=number, Body=content(size))
        names = ("ETag", f"Checksum{checksum}") if checksum else ("ETag",)
        parts.append({"PartNumber": number, **{name: reply[name] for name in names}})
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


def fill_rich(store: Store) -> None:
    """Make the buckets ``empty``, ``locked``, ``plain`` and ``versioned``."""
    s3 = store.client()
    s3.meta.events.register("before-sign.s3", _add_content_md5)
    for bucket in ("empty", "plain", "versioned", "deleted"):
        s3.create_bucket(Bucket=bucket)
    s3.delete_bucket(Bucket="deleted")
    _fill_plain(s3)
    _fill_versioned(s3)
    _fill_locked(s3)


def _add_content_md5(request: Any, **_: object) -> None:
    """Add the header that the older releases require for Object Lock."""
    if request.method == "PUT" and "/locked/" in request.url:
        body = request.body if isinstance(request.body, bytes) else request.body.getvalue()
        request.headers["Content-MD5"] = base64.b64encode(hashlib.md5(body).digest()).decode()


def _fill_plain(s3: Any) -> None:
    def put(key: str, body: bytes = b"text", **extra: object) -> None:
        s3.put_object(Bucket="plain", Key=key, Body=body, **extra)

    for key in ODD_KEYS:
        put(key, b"" if key.endswith("/") else key.encode())
    for size in (0, 1, 33, 4 * KIB, 300 * KIB + 1, MIB, 2 * MIB + 19):
        put(f"size/{size}", content(size))
    for algorithm in ("CRC32", "CRC32C", "SHA1", "SHA256"):
        put(f"checksum/{algorithm}", ChecksumAlgorithm=algorithm)
    put(
        "headers",
        ContentType="text/plain; charset=utf-8",
        ContentEncoding="identity",
        ContentLanguage="de",
        ContentDisposition='attachment; filename="a b"',
        CacheControl="max-age=60",
        Expires=datetime(2090, 1, 2, tzinfo=UTC),
        Metadata={"Mixed-Case": "Value", "under_score": "a, b"},
        Tagging="team=a%20b&sum=1%2B1&blank=",
    )
    put("reduced", content(500 * KIB), StorageClass="REDUCED_REDUNDANCY")
    put("replaced", content(400 * KIB))
    put("replaced")
    put("deleted")
    s3.delete_object(Bucket="plain", Key="deleted")
    put_parts(s3, "plain", "parts/gaps", {2: 5 * MIB + 1, 7: 100})
    put_parts(s3, "plain", "parts/one", {1: 1000}, checksum="SHA256")
    s3.copy_object(Bucket="plain", Key="copy", CopySource="plain/parts/one")
    s3.create_multipart_upload(Bucket="plain", Key="parts/unfinished")


def _fill_versioned(s3: Any) -> None:
    def put(key: str, size: int) -> str:
        return s3.put_object(Bucket="versioned", Key=key, Body=content(size)).get("VersionId")

    def set_versioning(status: str) -> None:
        s3.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": status})

    history = {"Bucket": "versioned", "Key": "history"}
    put("history", 1)
    set_versioning("Enabled")
    tags = {"TagSet": [{"Key": "added", "Value": "later"}]}
    s3.put_object_tagging(**history, VersionId=put("history", 300 * KIB), Tagging=tags)
    s3.delete_object(**history)
    s3.delete_object(**history, VersionId=put("history", 2))
    put("history", 3)
    s3.copy_object(
        **history, CopySource=history, MetadataDirective="REPLACE", Metadata={"new": "yes"}
    )
    for key in ("hidden", "null-marker", "null-latest"):
        put(key, 4)
    s3.delete_object(Bucket="versioned", Key="hidden")
    set_versioning("Suspended")
    s3.delete_object(Bucket="versioned", Key="null-marker")
    put("null-latest", 5)
    set_versioning("Enabled")


def _fill_locked(s3: Any) -> None:
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    until = datetime(2090, 1, 2, tzinfo=UTC)
    for key, mode in (("compliance", "COMPLIANCE"), ("released", "GOVERNANCE")):
        retention = {"ObjectLockMode": mode, "ObjectLockRetainUntilDate": until}
        s3.put_object(Bucket="locked", Key=key, Body=b"kept", **retention)
    s3.put_object_retention(
        Bucket="locked", Key="released", Retention={}, BypassGovernanceRetention=True
    )
    held = {"Bucket": "locked", "Key": "held"}
    s3.put_object(**held, Body=b"held")
    s3.put_object_legal_hold(**held, LegalHold={"Status": "ON"})
    s3.put_object_retention(**held, Retention={"Mode": "GOVERNANCE", "RetainUntilDate": until})


def put_system_files(store: Store, drive: Path, files: Mapping[str, str | bytes]) -> None:
    """Put files below an only drive's .minio.sys, as a release that is not installed wrote them."""
    s3 = store.client()
    s3.create_bucket(Bucket="staging")
    for path, body in files.items():
        s3.put_object(Bucket="staging", Key=path, Body=body)
        shutil.copytree(drive / "staging" / path, drive / ".minio.sys" / path, dirs_exist_ok=True)
        s3.delete_object(Bucket="staging", Key=path)
    s3.delete_bucket(Bucket="staging")


def record(s3: Any) -> dict[str, list[Served]]:
    """Return every bucket's versions, in key order and newest first."""
    served = {}
    for bucket in (entry["Name"] for entry in s3.list_buckets()["Buckets"]):
        pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket)
        versions = [
            fetch_version(s3, bucket, entry)
            for entry in pages.search("[Versions, DeleteMarkers][]")
            if entry
        ]
        served[bucket] = sorted(versions, key=lambda one: (one.key, -one.modified_ms))
    return served


def fetch_version(s3: Any, bucket: str, entry: dict[str, Any]) -> Served:
    listed = {
        "key": entry["Key"],
        "version_id": entry["VersionId"],
        "modified_ms": round(entry["LastModified"].timestamp() * 1000),
    }
    if "ETag" not in entry:
        return Served(**listed, is_marker=True)
    name = {"Bucket": bucket, "Key": entry["Key"], "VersionId": entry["VersionId"]}
    reply = s3.get_object(**name, ChecksumMode="ENABLED")
    headers = reply["ResponseMetadata"]["HTTPHeaders"].items()
    return Served(
        **listed,
        size_bytes=entry["Size"],
        etag=entry["ETag"].strip('"'),
        sha256=hashlib.sha256(reply["Body"].read()).hexdigest(),
        headers={name: value for name, value in headers if name.startswith(_OBJECT_HEADERS)},
        checksums={
            name: value
            for name, value in headers
            # MinIO leaves the checksum of a source's parts on a copy that has no parts.
            if name.startswith(_CHECKSUM_HEADERS) and ("-" not in value or "-" in entry["ETag"])
        },
        tags={tag["Key"]: tag["Value"] for tag in s3.get_object_tagging(**name)["TagSet"]},
    )


def make_volume(
    directory: Path,
    release: str = NEWEST,
    drive_count: int = 1,
    fill: Callable[[Store], None] = fill_rich,
    settings: Mapping[str, str] | None = None,
    flags: Sequence[str] = (),
) -> Written:
    """Run MinIO on drives below ``directory``, which may exist, and stop it after ``fill``."""
    drives = [directory / f"drive{number + 1}" for number in range(drive_count)]
    server = program(release)
    with serve_minio(directory, settings, program=server, drives=drives, flags=flags) as store:
        fill(store)
        return Written(drives=drives, served=record(store.client()), store=store)
