"""The commands of multipart uploads. Pure."""

from typing import Annotated, Final

from msgspec import Struct

from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.catalog.schema.fields import (
    BucketName,
    Md5,
    ObjectKey,
    PartChecksum,
    PartNumber,
    Tags,
    fixed_bytes,
)
from sos.catalog.schema.footprints import footprint, no_keys, own_key
from sos.catalog.schema.layout import base_codec
from sos.catalog.schema.model import (
    ALWAYS,
    AccessKeyId,
    Body,
    Checksum,
    ChecksumAlgorithm,
    Encryption,
    Extent,
    ObjectLock,
    StoredHeaders,
    UploadId,
    WriteCondition,
)
from sos.shared.since import Since


@footprint(no_keys)
class CreateUpload(Struct, frozen=True, kw_only=True):
    """Begin a multipart upload. Its id consists of the log position and ``random``."""

    access_key: AccessKeyId
    bucket: BucketName
    key: ObjectKey
    random: Annotated[bytes, fixed_bytes(8)]
    initiated_ms: int
    headers: StoredHeaders
    algorithm: ChecksumAlgorithm | None = None
    composite: bool = False
    tags: Tags = ()
    acl: str = ""
    access_epoch: int = 0
    lock: ObjectLock | None = None
    encryption: Encryption | None = None


@footprint(no_keys)
class UploadPart(Struct, frozen=True, kw_only=True):
    """Store part ``number`` of an upload, replacing any earlier part with that number."""

    access_key: AccessKeyId
    bucket: BucketName
    key: ObjectKey
    upload: UploadId
    number: PartNumber
    body: Body | None
    md5: Md5
    modified_ms: int
    sent: PartChecksum | None
    whole: PartChecksum | None
    access_epoch: int = 0
    salt: bytes = b""  # Empty unless the upload is encrypted.
    # In place of ``body``, stored bytes to share. Apply returns SOURCE_CHANGED if any are gone.
    extents: Annotated[tuple[Extent, ...], Since(LEVEL_SAFE_DEFAULTS)] = ()


class ListedPart(Struct, frozen=True, kw_only=True):
    """One part in a CompleteMultipartUpload request. ``etag`` has no quotes."""

    number: int
    etag: str
    checksum: Checksum | None = None


_LISTED_PARTS: Final = base_codec(tuple[ListedPart, ...])


def listed_fields(parts: tuple[ListedPart, ...]) -> object:
    """Return the encoded form of a part list, from which its digest is computed."""
    assert _LISTED_PARTS.encode is not None
    return _LISTED_PARTS.encode(parts)


@footprint(own_key)
class CompleteUpload(Struct, frozen=True, kw_only=True):
    """Create an object from the listed parts. A field is None if the client did not send it."""

    access_key: AccessKeyId
    bucket: BucketName
    key: ObjectKey
    upload: UploadId
    parts: tuple[ListedPart, ...]
    modified_ms: int
    condition: WriteCondition = ALWAYS
    checksum: Checksum | None = None  # The checksum of the whole object.
    composite: bool | None = None
    size_bytes: int | None = None
    access_epoch: int = 0
    own_objects_only: bool = False


@footprint(no_keys)
class AbortUpload(Struct, frozen=True, kw_only=True):
    """End a multipart upload and release its parts."""

    access_key: AccessKeyId
    bucket: BucketName
    key: ObjectKey
    upload: UploadId
    aborted_ms: int
    access_epoch: int = 0
