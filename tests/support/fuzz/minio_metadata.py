"""Fuzz targets for MinIO's ``xl.meta``. The corpus holds files that real MinIO wrote."""

import io
from pathlib import Path

from sos.base.checksum import xxhash64
from sos.minio.volume.drives import Drive
from sos.minio.volume.metadata import parse_metadata
from sos.minio.volume.model import Version
from sos.minio.volume.versions import Replica, agreed_versions


def read_file(data: bytes) -> list[Version]:
    drive = Drive(Path("drive"), is_healing=False)
    replicas = [Replica(drive, *found) for found in parse_metadata(io.BytesIO(data))]
    return list(agreed_versions("bucket", "key", replicas, voter_count=1, set_size=1))


def seal(journal: bytes) -> bytes:
    """Return a file with a valid checksum, so that a changed journal reaches its parser."""
    head = b"XL2 \1\0\3\0\xc6" + len(journal).to_bytes(4)
    return head + journal + b"\xce" + xxhash64(journal)[4:]


def read_journal(journal: bytes) -> list[Version]:
    return read_file(seal(journal))
