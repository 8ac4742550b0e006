"""The manifest, which describes one backup. A backup is complete once its manifest exists."""

import re
import secrets
from collections.abc import Sequence
from typing import Final

import msgspec

from sos.tools.movers.backup.config import FORMAT_VERSION
from sos.tools.movers.backup.errors import DamagedFile, NewerBackupFormat

BACKUP_ID: Final = re.compile(r"[0-9]{6,18}-[0-9a-f]{12}")


class Segment(msgspec.Struct, frozen=True, kw_only=True):
    """One file of a run, and the range of row keys in it."""

    name: str
    first_key: bytes
    last_key: bytes
    size_bytes: int


Run = tuple[Segment, ...]  # In key order.


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """One complete backup."""

    version: int = FORMAT_VERSION
    backup_id: str
    created_ms: int  # When the snapshot was taken.
    sos_version: str
    cluster_id: str  # In hex.
    lineage: str  # The root account's canonical id, which a restored cluster keeps.
    index: int
    feature_level: int
    bucket_count: int
    object_count: int
    size_bytes: int  # The size of all versions.
    row_count: int
    body_count: int
    body_bytes: int
    lost_count: int  # The bodies that the cluster had lost. The backup lacks them.
    written_bytes: int  # What this backup added to the destination, without the manifest.
    runs: tuple[Run, ...]  # The base, and then the deltas from oldest to newest.
    master_key_ids: tuple[str, ...] = ()  # The keys that wrap its data keys and secrets.
    # The keys of MinIO's stored configuration that the node applied, named like their variables
    # without ``MINIO_``. A value that may hold a secret is "". The CORS origins may also come
    # from their variable.
    minio_settings: dict[str, str] = {}
    is_minio_mode: bool = False  # MinIO's rules for aws:kms are known to have applied.

    @property
    def files(self) -> list[str]:
        """The names of the files that hold the backup's rows."""
        return [segment.name for run in self.runs for segment in run]


class _Header(msgspec.Struct):
    version: int


def encode_manifest(manifest: Manifest) -> bytes:
    return msgspec.json.encode(manifest)


def decode_manifest(name: str, data: bytes) -> Manifest:
    """Decode the content of the file ``name``. Raises: NewerBackupFormat, DamagedFile."""
    try:
        version = msgspec.json.decode(data, type=_Header).version
        if version > FORMAT_VERSION:
            raise NewerBackupFormat(f"the backup file {name}", version)
        return msgspec.json.decode(data, type=Manifest)
    except msgspec.DecodeError as error:
        raise DamagedFile(name, f"is invalid: {error}") from error


def backup_number(backup_id: str) -> int:
    """Return the position of a backup in its destination. Unlike a time, it cannot go back."""
    return int(backup_id.partition("-")[0])


def next_backup_id(existing: Sequence[str]) -> str:
    """Return an id above ``existing``. Its random part keeps a file name from being reused."""
    return f"{max(map(backup_number, existing), default=0) + 1:06d}-{secrets.token_hex(6)}"
