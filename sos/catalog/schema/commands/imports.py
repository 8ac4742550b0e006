"""The commands with which an import, a restore or a conversion stores versions.

Pure. Only the root-only bulk routes propose these commands, so they have no access key.
"""

from typing import Annotated

from msgspec import Struct

from sos.catalog.schema.commands.uploads import ListedPart
from sos.catalog.schema.fields import (
    NO_HEADERS,
    BucketName,
    Codec,
    Md5,
    ObjectKey,
    Tags,
    fixed_bytes,
    text,
)
from sos.catalog.schema.footprints import footprint, own_key
from sos.catalog.schema.model import (
    AccountId,
    Body,
    Checksum,
    Encryption,
    ObjectLock,
    StoredHeaders,
    UploadId,
    VersionNumber,
)
from sos.catalog.schema.security.encryption import encryption_fields, encryption_from
from sos.shared.origins import ORIGIN_BYTES

OriginDigest = Annotated[bytes, fixed_bytes(ORIGIN_BYTES)]
_Encryption = Annotated[Encryption, Codec(encryption_from, encryption_fields)]


class WholeContent(Struct, frozen=True, kw_only=True):
    """The bytes of an imported version as one body, with their verified digests."""

    body: Body | None
    md5: Md5
    checksum: Checksum


class PartsContent(Struct, frozen=True, kw_only=True):
    """The bytes of an imported version as all parts of an upload.

    Apply verifies ``checksum`` if the upload has an algorithm. Otherwise the proposer has verified
    it. If it is None, the version gets the CRC64NVME of its parts.
    """

    upload: UploadId
    parts: tuple[ListedPart, ...]
    checksum: Checksum | None


@footprint(own_key)
class ImportVersion(Struct, frozen=True, kw_only=True):
    """Make a version current with the time and the ETag that it has at its source.

    ``follows`` is the origin of the current version, or None if the key must have none. A version
    with neither ``whole`` nor ``in_parts`` is a delete marker.
    """

    bucket: BucketName
    key: ObjectKey
    origin: OriginDigest
    follows: OriginDigest | None
    is_null: bool
    modified_ms: int
    now_ms: int
    whole: WholeContent | None = None
    in_parts: PartsContent | None = None
    etag: str = ""
    headers: StoredHeaders = NO_HEADERS
    tags: Tags = ()
    acl: str = ""
    owner: Annotated[AccountId, Codec(text)] = AccountId("")
    lock: ObjectLock | None = None
    encryption: _Encryption | None = None  # That of ``whole``. Parts have that of their upload.


@footprint(own_key)
class ReviseImported(Struct, frozen=True, kw_only=True):
    """Replace the tags or the lock of an imported version. None keeps the present value."""

    bucket: BucketName
    key: ObjectKey
    version: VersionNumber
    origin: OriginDigest
    now_ms: int
    tags: Tags | None = None
    lock: ObjectLock | None = None


@footprint(own_key)
class DeleteImported(Struct, frozen=True, kw_only=True):
    """Permanently delete an imported version."""

    bucket: BucketName
    key: ObjectKey
    version: VersionNumber
    origin: OriginDigest
    now_ms: int


class RecordConversion(Struct, frozen=True, kw_only=True):
    """Record that a bucket of this name was converted from a volume of MinIO."""

    bucket: BucketName
