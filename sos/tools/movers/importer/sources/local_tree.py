"""``Tree``, the interface of a source in directories, and its implementation for MinIO's drives."""

from collections.abc import Callable, Generator, Iterator, Mapping
from functools import partial
from typing import Protocol

from msgspec import Struct

from sos.minio.volume.bodies import read_body
from sos.minio.volume.encryption import decrypted
from sos.minio.volume.model import SYSTEM_BUCKET, Unreadable, Version
from sos.minio.volume.reader import Volume
from sos.tools.movers.importer.minio.minio_system import SystemFiles
from sos.tools.movers.importer.sources.listing import SourceVersion, Unlisted


class LocalVersion(Struct, frozen=True, kw_only=True):
    """A version with its attributes. ``headers`` are those that a GET would have."""

    listed: SourceVersion
    headers: Mapping[str, str]
    tags: Mapping[str, str]
    part_sizes: tuple[int, ...]
    obstacle: str  # Why it cannot be read and the remedy, if its metadata shows that.
    read: Callable[[], Generator[bytes]]
    encrypted: LocalVersion | None = None  # Set if a KMS key has opened the version.

    @property
    def as_stored(self) -> LocalVersion:
        """The version without decryption, which is the same for commands that lack the KMS key."""
        return self.encrypted or self


class Tree(Protocol):
    """Buckets in directories. All calls block, and raise SosError."""

    verifies_bodies: bool
    system_files: SystemFiles | None  # None if no MinIO wrote the tree.

    def buckets(self) -> list[str]: ...

    def walk(self, bucket: str) -> Iterator[LocalVersion | Unlisted]:
        """Yield the keys in any order, and the versions of each key newest first."""

    def versions(self, bucket: str, key: str) -> list[LocalVersion]: ...


class DriveTree:
    """All drives of a MinIO that uses erasure sets, which includes a single drive."""

    verifies_bodies = True

    def __init__(self, volume: Volume, kms_key: str) -> None:
        """``kms_key`` is the text of MINIO_KMS_SECRET_KEY, which decrypts objects."""
        self._volume = volume
        self._kms_key = kms_key
        self.system_files: SystemFiles | None = SystemFiles(
            read=volume.read_system, list=self._system_keys
        )

    def buckets(self) -> list[str]:
        return self._volume.buckets()

    def walk(self, bucket: str) -> Iterator[LocalVersion | Unlisted]:
        for found in self._volume.walk(bucket):
            if isinstance(found, Unreadable):
                yield Unlisted(found.key, explain(found))
            else:
                yield from local_versions(found, self._kms_key)

    def versions(self, bucket: str, key: str) -> list[LocalVersion]:
        return list(local_versions(self._volume.versions(bucket, key), self._kms_key))

    def _system_keys(self, prefix: str) -> Iterator[str]:
        for found in self._volume.walk(SYSTEM_BUCKET, prefix):
            yield found.key if isinstance(found, Unreadable) else found[0].key


def local_versions(versions: list[Version], kms_key: str = "") -> Iterator[LocalVersion]:
    for stored in versions:
        is_latest = stored is versions[0]
        served = decrypted(stored, kms_key)
        encrypted = _local_version(stored, is_latest=is_latest) if served.object_key else None
        yield _local_version(served, encrypted, is_latest=is_latest)


def _local_version(
    version: Version, encrypted: LocalVersion | None = None, *, is_latest: bool
) -> LocalVersion:
    # The entry equals that of MinIO's listing, so an import over S3 can continue this one.
    listed = SourceVersion(
        key=version.key,
        version_id=version.version_id,
        is_latest=is_latest,
        is_marker=version.is_marker,
        etag=version.etag,
        size_bytes=version.size_bytes,
        modified_ms=max(version.modified_ns // 1_000_000, 0),
        is_archived=version.unreadable is not None,
    )
    parts = version.parts if version.is_multipart else ()
    return LocalVersion(
        listed=listed,
        headers={**version.headers, **version.checksums},
        tags=version.tags,
        part_sizes=tuple(part.size_bytes for part in parts),
        obstacle=explain(version.unreadable) if version.unreadable else "",
        read=partial(read_body, version),
        encrypted=encrypted,
    )


def explain(error: Exception) -> str:
    """Return the cause and the remedy. The report adds the object's name."""
    if isinstance(error, Unreadable):
        return f"it is {error.problem.value} ({error.detail}): {error.remedy}"
    return str(error)
