"""The volume reader returns what real MinIO serves from the same drives."""

from __future__ import annotations

import hashlib

import pytest

from sos.minio.volume.reader import Volume
from tests.support.s3.minio_volumes import RELEASES, Served, make_volume


def as_served(volume, version):
    body = b"".join(volume.read(version))
    same = ("key", "version_id", "is_marker", "size_bytes", "etag", "headers", "checksums", "tags")
    return Served(
        **{name: getattr(version, name) for name in same},
        modified_ms=version.modified_ns // 10**6,
        sha256="" if version.is_marker else hashlib.sha256(body).hexdigest(),
    )


def assert_reads(drives, served):
    volume = Volume(drives)
    assert volume.buckets() == list(served)
    for bucket, expected in served.items():
        found = [as_served(volume, one) for versions in volume.walk(bucket) for one in versions]
        assert [one.key for one in found] == [one.key for one in expected]
        for ours, theirs in zip(found, expected, strict=True):
            assert ours == theirs


@pytest.mark.parametrize("drive_count", [1, 4])
@pytest.mark.parametrize("release", RELEASES)
def test_reader_returns_what_minio_serves(tmp_path, release, drive_count):
    written = make_volume(tmp_path, release, drive_count)
    assert_reads(written.drives[::-1], written.served)
    assert b"Enabled" in Volume(written.drives).read_system("buckets/versioned/.metadata.bin")
