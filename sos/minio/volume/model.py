"""The versions that a MinIO volume holds, and the reasons why one cannot be read."""

from enum import Enum
from pathlib import Path
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from sos.base.errors import SosError
from sos.base.text.redaction import repr_without

SYSTEM_BUCKET: Final = ".minio.sys"


class Problem(Enum):
    ENCRYPTED = "encrypted"
    SEALED = "encrypted with a KMS key"
    COMPRESSED = "compressed"
    TIERED = "in a remote tier"
    LEGACY = "in an unsupported format"
    DAMAGED = "damaged"
    LINK = "behind a symbolic link"


_IMPORT_OVER_S3: Final = (
    "start MinIO on the volume and SOS on other drives, and use `sos import --from URL`"
)
_REMEDIES: Final = {
    Problem.ENCRYPTED: f"{_IMPORT_OVER_S3}; for SSE-C, copy the object with its key instead",
    Problem.SEALED: (
        "set that variable to MinIO's NAME:BASE64. If MinIO used an external KMS, "
        f"{_IMPORT_OVER_S3}"
    ),
    Problem.COMPRESSED: _IMPORT_OVER_S3,
    Problem.TIERED: _IMPORT_OVER_S3,
    Problem.LEGACY: _IMPORT_OVER_S3,
    Problem.DAMAGED: "restore it from a backup",
    Problem.LINK: "replace the link with what it points to",
}


class VolumeError(SosError):
    """A volume cannot be read. The message gives the cause and the next step."""


class FilesystemMode(VolumeError):
    """The drive holds plain files, as MinIO's former filesystem mode wrote them."""


class Fault(VolumeError):
    """A problem with a file or a body, before the object's name is attached."""

    def __init__(self, detail: str, problem: Problem = Problem.DAMAGED) -> None:
        super().__init__(detail)
        self.problem = problem


class Unreadable(VolumeError):
    """A version cannot be read, or a whole key if ``version_id`` is empty."""

    def __init__(self, fault: Fault, bucket: str, key: str, version_id: str = "") -> None:
        self.bucket = bucket
        self.key = key
        self.version_id = version_id
        self.problem = fault.problem
        self.detail = str(fault)
        self.remedy = _REMEDIES[fault.problem]
        name = repr(f"{bucket}/{key}")
        if version_id not in ("", "null"):
            name = f"version {version_id} of {name}"
        super().__init__(f"{name} is {self.problem.value} ({self.detail}): {self.remedy}")


class Part(NamedTuple):
    number: int  # The numbers of an object's parts can have gaps.
    size_bytes: int


class Shard(NamedTuple):
    """One drive's share of a body."""

    number: int  # From 0, with the data shards first.
    drive: Path
    inline_offset: int | None  # The position in xl.meta, or None if each part has a file.


class Layout(NamedTuple):
    """Where a body is stored."""

    folder: str  # The key's folder on each drive.
    data_id: bytes  # The UUID that names the subfolder with the parts.
    data_count: int
    block_bytes: int
    shards: tuple[Shard, ...]

    def part_file(self, part: Part) -> str:
        return f"{self.folder}/{UUID(bytes=self.data_id)}/part.{part.number}"


class ObjectKey(Struct, frozen=True, kw_only=True):
    """What decrypts a body."""

    secret: bytes
    stored_parts: tuple[Part, ...]  # With the sizes of their ciphertext.
    has_part_keys: bool  # Each part has a key that is derived from ``secret`` and its number.

    __repr__ = repr_without("secret")


class Version(Struct, frozen=True, kw_only=True):
    """A version or a delete marker. Header names are in lower case."""

    bucket: str
    key: str
    version_id: str
    modified_ns: int
    is_marker: bool = False
    size_bytes: int = 0
    etag: str = ""  # Random if MinIO ran with --no-compat.
    parts: tuple[Part, ...] = ()
    headers: dict[str, str] = {}
    checksums: dict[str, str] = {}  # By header name.
    tags: dict[str, str] = {}
    # Set if the metadata shows that the version cannot be read. Reading the body may still fail.
    unreadable: Unreadable | None = None
    layout: Layout | None = None
    # MinIO's internal fields, without their prefix, if only encryption makes it ``unreadable``.
    envelope: dict[str, bytes] = {}
    object_key: ObjectKey | None = None  # Set by ``encryption.decrypted``.

    @property
    def is_multipart(self) -> bool:
        return "-" in self.etag or len(self.parts) > 1

    def part_files(self) -> list[str]:
        """Return the paths of the files that hold the body on a drive, unless it is inline."""
        layout = self.layout
        if layout is None or all(shard.inline_offset is not None for shard in layout.shards):
            return []
        return [layout.part_file(part) for part in self.parts]
