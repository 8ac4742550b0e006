"""The messages of the ingest routes, which the gateway and the transfer tools share. Pure.

An *origin* identifies a version at its source. It is stored with the imported version, so a later
run can tell what it has copied from what a client wrote.
"""

from enum import Enum
from functools import cache
from typing import Annotated, Any, Final

from msgspec import Struct

from sos.base.features import LEVEL_SAFE_DEFAULTS, LEVEL_TRUSTED_TIME
from sos.base.limits import KIB
from sos.base.packing import PackingError, pack, unpack
from sos.catalog.schema.fields import NO_HEADERS, Codec, Tags
from sos.catalog.schema.later_fields import document_codec
from sos.catalog.schema.model import (
    BucketSetting,
    Checksum,
    Encryption,
    KmsLabel,
    ObjectLock,
    StoredHeaders,
    Versioning,
    VersionNumber,
)
from sos.catalog.schema.security.encryption import encryption_fields, encryption_from
from sos.shared.since import Since

CHANGES_MAX: Final = 1000  # The limit of versions, revisions or removals in one request.
# A body up to this size travels with its version, and the gateway stores many of them at once. A
# larger body follows as a stream, which ends with a message that says whether it is complete.
WHOLE_BYTES_MAX: Final = 256 * KIB


def is_from_backup(origin: bytes) -> bool:
    """Return whether a bucket restore, and not an import, stored the version with this origin."""
    return origin[0] == 1


# --- versions -------------------------------------------------------------------------------------
class Part(Struct, frozen=True, kw_only=True):
    """One part of a multipart version. Every part but the last has at least 5 MiB."""

    number: int
    size_bytes: int


class EncryptedPart(Struct, frozen=True, kw_only=True):
    """The salt of a part's ciphertext, and the digests of its plaintext."""

    salt: bytes
    md5: bytes
    checksum: Checksum


class Ciphertext(Struct, frozen=True, kw_only=True):
    """Describes a body from a backup that is already encrypted, and is stored as it is.

    The gateway may lack the key, so it takes over the digests and verifies only the size.
    """

    encryption: Annotated[Encryption, Codec(encryption_from, encryption_fields)]
    md5: bytes
    parts: tuple[EncryptedPart, ...] = ()  # One for each of ``NewVersion.parts``.


class NewVersion(Struct, frozen=True, kw_only=True):
    """An object version or a delete marker, which becomes the current version of its key.

    ``follows`` is the origin of the version that is current before this one, or None if the key
    has no version. Any other state gives OUT_OF_ORDER, so a failed version holds back the newer
    versions of its key.

    The server verifies the body against ``size_bytes``, ``checksum`` and ``etag``. It cannot verify
    a multipart ETag without ``parts``, and skips the ETag unless ``is_etag_digest`` is set. Without
    a ``checksum``, the version gets a CRC64NVME, as in a PUT.
    """

    key: str
    origin: bytes
    follows: bytes | None
    modified_ms: int
    # The source's version id is "null", as it always is in a bucket that was never versioned. This
    # replaces the key's null version, whatever the bucket's versioning state.
    is_null: bool
    is_marker: bool = False
    size_bytes: int = 0
    etag: str = ""  # Without quotes.
    is_etag_digest: bool = True  # False if the ETag is not made of MD5s, as with SSE-KMS.
    checksum: Checksum | None = None
    is_composite: bool = False  # ``checksum`` is computed from the checksums of ``parts``.
    parts: tuple[Part, ...] = ()  # If empty, the server splits a version above 5 GiB.
    headers: StoredHeaders = NO_HEADERS
    tags: Tags = ()
    acl: str = ""  # Encoded like ``ObjectRecord.acl``.
    owner: str = ""  # Encoded like ``ObjectRecord.owner``.
    lock: ObjectLock | None = None  # The retention may have expired.
    needs_encryption: bool = False  # Use SSE-S3 even if the bucket has no default encryption.
    ciphertext: Ciphertext | None = None  # All sizes remain those of the plaintext.
    kms_label: Annotated[KmsLabel | None, Since(LEVEL_TRUSTED_TIME)] = None  # For a plaintext body.


class ImportedVersion(Struct, frozen=True, kw_only=True):
    """Names an imported version. ``version`` and ``origin`` come from a ``ListedVersion``."""

    key: str
    version: VersionNumber
    origin: bytes


class Revision(Struct, frozen=True, kw_only=True):
    """New tags or a new lock for an imported version. None keeps the present value."""

    target: ImportedVersion
    tags: Tags | None = None
    lock: ObjectLock | None = None  # ``ObjectLock()`` removes the legal hold and expired retention.


class ListedVersion(Struct, frozen=True, kw_only=True):
    """A version in the cluster. ``origin`` is None if a client or a lifecycle rule wrote it."""

    key: str
    version: VersionNumber  # 0 for the null version.
    origin: bytes | None
    is_marker: bool
    modified_ms: int
    size_bytes: int
    etag: str
    tags: Tags
    lock: ObjectLock | None
    has_client_tags: bool  # A client changed the tags after the import.
    has_client_lock: bool
    acl: Annotated[str, Since(LEVEL_SAFE_DEFAULTS)] = ""  # Only for a caller that asks for it.


class Status(Enum):
    """What happened to one version or setting."""

    DONE = 1
    UNCHANGED = 2  # An earlier attempt or run has already made this change.
    CLIENT_WROTE = 3  # The change would replace, bury or delete what a client wrote.
    OUT_OF_ORDER = 4  # The current version is not the one that ``follows`` names.
    LOCKED = 5  # The change would delete a locked version or weaken its retention.
    INVALID = 6  # SOS does not accept the key, the metadata or the document.
    BAD_DIGEST = 7  # The body differs from its size, ETag or checksum.
    QUOTA_EXCEEDED = 8
    NOT_FOUND = 9  # The bucket or the version does not exist.
    BODY_FAILED = 10  # The caller's body raised an exception. Nothing was stored.
    NO_MASTER_KEY = 11  # The cluster lacks the master key that the version needs.
    NO_SPACE = 12  # The targets of a missing blob are full. No ingest route returns this.


class Outcome(Struct, frozen=True, kw_only=True):
    """The result of one change. ``reason`` explains a failure to a person."""

    status: Status
    reason: str = ""

    @property
    def is_ok(self) -> bool:
        return self.status in (Status.DONE, Status.UNCHANGED)


# --- buckets --------------------------------------------------------------------------------------
class Setting(Struct, frozen=True, kw_only=True):
    """A configuration document of a bucket, as an S3 client sends it.

    With ``is_stored``, ``document`` has the catalog's encoding, as in a backup. Only that form can
    give an ACL, or the empty document of a deleted public access block or ownership control.
    """

    setting: BucketSetting
    document: bytes
    is_stored: bool = False


class BucketInfo(Struct, frozen=True, kw_only=True):
    """A bucket in the cluster. ``settings`` have the catalog's encoding."""

    owner: str  # A canonical id, or "" for the root account.
    versioning: Versioning
    has_lock: bool
    is_empty: bool
    settings: tuple[Setting, ...]


class BucketLookup(Struct, frozen=True, kw_only=True):
    """The canonical id of the cluster's root account, and a bucket if it exists."""

    root_id: str
    bucket: BucketInfo | None


class NewBucket(Struct, frozen=True, kw_only=True):
    """A bucket to create. ``account`` is a canonical id or number, or "" for the root account."""

    name: str
    account: str = ""
    versioning: Versioning = Versioning.NEVER
    has_lock: bool = False
    created_ms: int | None = None  # None means now.


class NamedKey(Struct, frozen=True, kw_only=True):
    """The store's ``KmsKey``, with the mode whose rules apply to its objects."""

    names: tuple[str, ...]
    minio_compat: bool


# --- encoding -------------------------------------------------------------------------------------
@cache
def _codec(kind: type) -> Codec:
    return document_codec(kind)


def encode(message: object) -> bytes:
    """Return the bytes of a message."""
    kind: type = type(message)
    to_array: Any = _codec(kind).encode
    return pack(to_array(message))


def decode[Message](kind: type[Message], data: bytes) -> Message:
    """Return the message in ``data``. Raises: PackingError."""
    declared: type = kind
    try:
        message: Message = _codec(declared).decode(unpack(data))
    except PackingError:
        raise
    except (ValueError, TypeError, LookupError) as error:
        raise PackingError(f"not a valid {kind.__name__}") from error
    return message
