"""The catalog's commands. Pure.

A command carries everything that varies between nodes, such as times and random ids. Its codec,
validation and feature level are derived from the annotations. Give a new field its level with
``Since`` (see ``since``), and a new command its tag in ``command_registry``.

These fields mean the same in every command:

- ``access_key`` is the signer of the request, in one of the forms that ``signers`` describes.
- ``access_epoch`` is the bucket's access epoch when the request was authorized. Apply rejects the
  command if the epoch has changed since. Such a command is declared as ``fenced``.
- ``own_objects_only`` restricts the write to objects that the requesting account owns.
- ``bypasses`` overrides a GOVERNANCE retention.
- ``encryption`` holds the wrapped data key. The body is then ciphertext.
- ``version`` selects an object version. None selects the current one.
"""

from __future__ import annotations

from typing import Annotated, Final, NamedTuple

from sos.base.crypto.key_wrapping import WrappedKey
from sos.base.features import (
    LEVEL_PAGED_INLINE,
)
from sos.base.values import value
from sos.catalog.schema.backups import CompletedBackup, HoldId, LifecyclePause, PauseReason
from sos.catalog.schema.buckets.bucket_aspects import documents_level
from sos.catalog.schema.buckets.lifecycle_progress import LifecycleProgress
from sos.catalog.schema.buckets.website import DeployWebsite, SetWebsite
from sos.catalog.schema.feed.changes import (
    FeedCommand,
)
from sos.catalog.schema.feed.webhooks import PutWebhook, RecordDelivery, RemoveWebhook
from sos.catalog.schema.fields import (
    NO_HEADERS,
    ORIGIN_BYTES,
    BucketName,
    Codec,
    Md5,
    ObjectKey,
    PartChecksum,
    PartNumber,
    Tags,
    access_key_id,
    account_id,
    bucket_name,
    fixed_bytes,
    refuse,
    text,
)
from sos.catalog.schema.layout import base_codec
from sos.catalog.schema.mirroring import mirrors
from sos.catalog.schema.mirroring.mirror_leases import LeaseCommand
from sos.catalog.schema.model import (
    ALWAYS,
    SOURCE_ALWAYS,
    STANDARD_CLASS,
    AccessKeyId,
    AccountId,
    BlobBody,
    BlobId,
    Body,
    BucketSetting,
    Checksum,
    ChecksumAlgorithm,
    CopySourceCondition,
    Encryption,
    LockMode,
    NodeId,
    ObjectLock,
    Quota,
    RequestId,
    StoredHeaders,
    UploadId,
    Versioning,
    VersionNumber,
    WriteCondition,
)
from sos.catalog.schema.replicas.drops import DropCommand
from sos.catalog.schema.replicas.erasure import (
    ErasureCommand,
)
from sos.catalog.schema.replicas.placement import (
    PlacementCommand,
    RecordRebalance,
)
from sos.catalog.schema.security.encryption import encryption_fields, encryption_from
from sos.catalog.schema.security.identities import ChangeIdentities
from sos.catalog.schema.security.master_keys import (
    RewrappedRow,
)
from sos.catalog.schema.security.node_tls import NodeTlsRecord
from sos.catalog.schema.security.signers import parse_identity_id
from sos.catalog.schema.snapshots.bucket_tasks import (
    StartFork,
    StartRollback,
    TaskCommand,
)
from sos.catalog.schema.snapshots.history import (
    CreateSnapshot,
    DeleteSnapshot,
    HistoryCommand,
)
from sos.catalog.schema.transaction import PutKey, Transact
from sos.catalog.schema.trusted_time import RecordTime


# --- buckets --------------------------------------------------------------------------------------
@value()
class CreateBucket:
    """Create a bucket, owned by the key's account, with these initial configuration documents."""

    access_key: AccessKeyId
    bucket: BucketName
    created_ms: int
    settings: tuple[tuple[BucketSetting, bytes], ...] = ()

    def content_level(self) -> int:
        return documents_level(self.settings)


@value()
class DeleteBucket:
    """Delete an empty bucket and abort its uploads.

    With ``abandons_uploads``, later log entries delete the uploads' rows a few at a time, so that
    thousands of uploads do not stall apply.
    """

    access_key: AccessKeyId
    bucket: BucketName
    access_epoch: int = 0
    abandons_uploads: bool = False


@value()
class SetVersioning:
    """Enable or suspend versioning. A bucket cannot return to the unversioned state."""

    access_key: AccessKeyId
    bucket: BucketName
    versioning: Versioning
    access_epoch: int = 0


@value()
class PutBucketSetting:
    """Set a configuration document of a bucket, or remove it if ``document`` is None."""

    access_key: AccessKeyId
    bucket: BucketName
    setting: BucketSetting
    document: bytes | None
    access_epoch: int = 0

    def content_level(self) -> int:
        return documents_level([(self.setting, self.document)])


@value()
class SetBucketQuota:
    """Replace the limits of a bucket, except those that it keeps. None removes a limit."""

    bucket: BucketName
    quota: Quota
    keeps_size_bytes: bool = False
    keeps_object_count: bool = False


@value()
class SetDefaultEncryption:
    """Turn the cluster-wide default of SSE-S3 on or off."""

    is_enabled: bool


# --- objects --------------------------------------------------------------------------------------


@value()
class PutObject:
    """Store ``body`` under ``key``. A body of None is an empty object."""

    access_key: AccessKeyId
    bucket: BucketName
    key: ObjectKey
    body: Body | None
    etag: str
    md5: Md5
    modified_ms: int
    checksum: Checksum
    headers: StoredHeaders
    condition: WriteCondition = ALWAYS
    tags: Tags = ()
    acl: str = ""
    access_epoch: int = 0
    lock: ObjectLock | None = None
    own_objects_only: bool = False
    encryption: Encryption | None = None


@value()
class NewBytes:
    """A rewritten body of a whole object, and its MD5, whose hex form is the ETag."""

    body: Body | None
    md5: Md5


class SeenSource(NamedTuple):
    """The tags and ACL that authorized a copy. They can change without a new source version."""

    tags: Tags
    acl: str


@value()
class CopyObject:
    """Make ``key`` share the source's blob. Apply looks up the source, so no blob id is included.

    - ``headers``, ``checksum`` and ``tags`` keep the source's value if they are None.
    - ``expect_commit_index`` identifies the source version that the proposer read, for example to
      recompute a checksum. Apply returns SOURCE_CHANGED if that version is no longer current, or if
      the source differs from ``seen_source``.
    - ``changes_something`` allows a copy onto itself. S3 requires the REPLACE directive, a storage
      class, a checksum algorithm, a source version or If-Match for that.
    - ``new`` holds the bytes of the source, rewritten as one body. That is needed for a multipart
      source, and to encrypt or decrypt.
    - ``encryption`` is that of the copy. Without ``new``, it holds the data key of the source.
    """

    access_key: AccessKeyId
    source_bucket: BucketName
    source_key: ObjectKey
    bucket: BucketName
    key: ObjectKey
    modified_ms: int
    headers: StoredHeaders | None
    checksum: Checksum | None
    expect_commit_index: int | None = None
    changes_something: bool = True
    source_condition: CopySourceCondition = SOURCE_ALWAYS
    condition: WriteCondition = ALWAYS
    source_version: VersionNumber | None = None
    tags: Tags | None = None
    acl: str = ""
    new: NewBytes | None = None
    access_epoch: int = 0
    source_access_epoch: int = 0
    lock: ObjectLock | None = None
    own_objects_only: bool = False
    seen_source: SeenSource | None = None
    storage_class: str = STANDARD_CLASS  # The class in ``headers`` is ignored.
    encryption: Encryption | None = None
    reads_window: bool = False  # ``source_bucket`` is the alias of a state in a history window.
    redirect_location: str | None = None  # That of the source, or in ``headers``, is ignored.


@value()
class DeleteObject:
    """Delete a key, or permanently delete one ``version`` of it."""

    access_key: AccessKeyId
    bucket: BucketName
    key: ObjectKey
    condition: WriteCondition = ALWAYS
    modified_ms: int = 0  # The time of the delete marker and of the event, if there is one.
    version: VersionNumber | None = None
    access_epoch: int = 0
    bypasses: bool = False
    own_objects_only: bool = False


@value()
class DeleteEntry:
    """One key of a DeleteObjects.

    A version id that SOS issued, including "null", is given as ``version``. Otherwise
    ``version_id`` is None, "null", or an id that was never issued.
    """

    key: ObjectKey
    etag: str | None = None
    version_id: str | None = None
    version: VersionNumber | None = None
    own_objects_only: bool = False


@value()
class DeleteObjects:
    """Delete many keys or versions at one log position."""

    access_key: AccessKeyId
    bucket: BucketName
    entries: tuple[DeleteEntry, ...]
    modified_ms: int = 0  # The time of any delete markers and events.
    access_epoch: int = 0
    bypasses: bool = False
    if_deleted: bool = False  # An entry fails if its key has a current object.


@value()
class PutObjectTags:
    """Replace the tags of a version without creating a new version."""

    access_key: AccessKeyId
    bucket: BucketName
    key: ObjectKey
    tags: Tags
    version: VersionNumber | None = None
    access_epoch: int = 0
    modified_ms: int = 0  # The time of the event, if the bucket records its changes.


@value()
class PutObjectAcl:
    """Replace the canned ACL of a version. The ``seen_*`` values authorized the request."""

    access_key: AccessKeyId
    bucket: BucketName
    key: ObjectKey
    acl: str
    seen_acl: str
    seen_owner: Annotated[AccountId, Codec(text)]  # It can also be "" or "root".
    version: VersionNumber | None = None
    access_epoch: int = 0


@value()
class PutObjectLock:
    """Set the legal hold of a version or, if ``legal_hold`` is None, its retention."""

    access_key: AccessKeyId
    bucket: BucketName
    key: ObjectKey
    now_ms: int
    mode: LockMode | None = None  # None removes the retention.
    until_ms: int = 0
    legal_hold: bool | None = None
    bypasses: bool = False
    version: VersionNumber | None = None
    access_epoch: int = 0


class DueVersion(NamedTuple):
    """A version that a lifecycle rule expires."""

    key: ObjectKey
    rule: int  # The index among the bucket's rules.
    version: VersionNumber | None = None


class DueUpload(NamedTuple):
    """A multipart upload that a lifecycle rule aborts."""

    upload: UploadId
    rule: int


@value()
class Expire:
    """The candidates that a lifecycle scan found due at ``now_ms``. Apply checks each one again."""

    bucket: BucketName
    now_ms: int
    versions: tuple[DueVersion, ...] = ()
    uploads: tuple[DueUpload, ...] = ()


# --- multipart uploads ----------------------------------------------------------------------------
@value()
class CreateUpload:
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


@value()
class UploadPart:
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


@value()
class ListedPart:
    """One part in a CompleteMultipartUpload request. ``etag`` has no quotes."""

    number: int
    etag: str
    checksum: Checksum | None = None


_LISTED_PARTS: Final = base_codec(tuple[ListedPart, ...])


def listed_fields(parts: tuple[ListedPart, ...]) -> object:
    """Return the encoded form of a part list, from which its digest is computed."""
    assert _LISTED_PARTS.encode is not None
    return _LISTED_PARTS.encode(parts)


@value()
class CompleteUpload:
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


@value()
class AbortUpload:
    """End a multipart upload and release its parts."""

    access_key: AccessKeyId
    bucket: BucketName
    key: ObjectKey
    upload: UploadId
    aborted_ms: int
    access_epoch: int = 0


# --- imports --------------------------------------------------------------------------------------
# Only the root-only bulk routes propose these commands, so they have no access key.
OriginDigest = Annotated[bytes, fixed_bytes(ORIGIN_BYTES)]
_Encryption = Annotated[Encryption, Codec(encryption_from, encryption_fields)]


@value()
class WholeContent:
    """The bytes of an imported version as one body, with their verified digests."""

    body: Body | None
    md5: Md5
    checksum: Checksum


@value()
class PartsContent:
    """The bytes of an imported version as all parts of an upload.

    Apply verifies ``checksum`` if the upload has an algorithm. Otherwise the proposer has verified
    it. If it is None, the version gets the CRC64NVME of its parts.
    """

    upload: UploadId
    parts: tuple[ListedPart, ...]
    checksum: Checksum | None


@value()
class ImportVersion:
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


@value()
class ReviseImported:
    """Replace the tags or the lock of an imported version. None keeps the present value."""

    bucket: BucketName
    key: ObjectKey
    version: VersionNumber
    origin: OriginDigest
    now_ms: int
    tags: Tags | None = None
    lock: ObjectLock | None = None


@value()
class DeleteImported:
    """Permanently delete an imported version."""

    bucket: BucketName
    key: ObjectKey
    version: VersionNumber
    origin: OriginDigest
    now_ms: int


@value()
class RecordConversion:
    """Record that a bucket of this name was converted from a volume of MinIO."""

    bucket: BucketName


# --- blobs and the cluster ------------------------------------------------------------------------
@value()
class ReportHolders:
    """Report the replicas that ``node`` gained and lost.

    Apply ignores a report unless ``sequence`` exceeds the last one from this incarnation.
    """

    node: NodeId
    sequence: int
    gained: tuple[BlobId, ...]
    lost: tuple[BlobId, ...]
    # Record a lost blob as missing even if the node never held it. A new member reports in this
    # way the blobs that it could not fetch.
    lists_lost_as_missing: bool = False
    # The index that the node had applied before it checked the gained files, or 0 in a cluster that
    # never had a placement policy. A report with an index implies ``lists_lost_as_missing``.
    checked_index: int = 0


@value()
class RaiseGcWatermark:
    """Raise the GC watermark.

    An uncommitted blob whose id starts below ``watermark_index`` may be deleted, and no later
    command can reference it.
    """

    watermark_index: int


@value()
class RaiseLevel:
    """Activate a feature level that all members support. This rules out a downgrade below it.

    Levels 1, 2, 3 and 6 cannot be encoded. The first command that needs one of them activates it.
    """

    level: int = LEVEL_PAGED_INLINE

    def content_level(self) -> int:
        return self.level


# --- TLS between nodes ----------------------------------------------------------------------------
@value()
class RequireTls:
    """Make every node refuse plain connections. This cannot be undone."""


@value()
class AdvanceKeyRotation:
    """Begin a rotation of the cluster key, or enter its next phase. The key is not in the log."""

    to: NodeTlsRecord


# --- backups and lifecycle pauses -----------------------------------------------------------------
@value()
class BeginHold:
    """Hold garbage collection from this log index on."""

    hold: HoldId
    lease_s: int


@value()
class RenewHold:
    """Start the lease of a hold again, and narrow the hold to the snapshot at this index."""

    hold: HoldId
    snapshot_index: int | None = None


@value()
class EndHold:
    """End a hold, and record ``backup`` as the last one.

    The leader expires a hold with ``if_renewals``, so that a renewal which commits first wins.
    """

    hold: HoldId
    backup: CompletedBackup | None = None
    if_renewals: int | None = None


_BucketOrCluster = Annotated[
    str | None, Codec(lambda item: None if item is None else bucket_name(item))
]


@value()
class PauseLifecycle:
    """Pause the lifecycle rules of a bucket, or of the whole cluster if ``bucket`` is None."""

    bucket: _BucketOrCluster
    pause: LifecyclePause


@value()
class ResumeLifecycle:
    """End a pause. With ``if_reason``, a pause that has another reason stays."""

    bucket: _BucketOrCluster
    if_reason: PauseReason | None = None


@value()
class SetLifecycleProgress:
    """Store the position of a bucket's lifecycle scan, or with None discard it."""

    bucket: BucketName
    progress: LifecycleProgress | None


# --- access keys and accounts ---------------------------------------------------------------------


def plain_key_id(item: object) -> AccessKeyId:
    """Validate a field that names a key and not a signer."""
    access_key = access_key_id(item)
    if parse_identity_id(access_key) is not None or "\t" in access_key:
        raise refuse("access key")
    return access_key


_KeyId = Annotated[AccessKeyId, Codec(plain_key_id)]
_ExistingKeyId = Annotated[AccessKeyId, Codec(text)]  # Its validation depends on the version.
_OptionalAccount = Annotated[
    AccountId,
    Codec(lambda item: "" if item is None else account_id(item), lambda account: account or None),
]


@value()
class CreateAccessKey:
    """Create an access key. ``AccessKeyRecord`` describes the restrictions."""

    access_key: _KeyId
    secret_key: str
    created_ms: int
    name: str = ""
    read_only: bool = False
    buckets: tuple[BucketName, ...] = ()
    prefixes: tuple[str, ...] = ()
    account: _OptionalAccount = AccountId("")
    objects_only: bool = False
    expires_ms: int = 0
    sealed_secret: WrappedKey | None = None
    creator: str = ""


@value()
class SetKeyLimits:
    """Replace the name and the limits of a key, unless they have changed since ``revision``."""

    access_key: _ExistingKeyId
    revision: int
    name: str
    read_only: bool
    objects_only: bool
    buckets: tuple[BucketName, ...]
    prefixes: tuple[str, ...]


@value()
class RevokeAccessKey:
    """Disable an access key permanently."""

    access_key: _ExistingKeyId


@value()
class RotateRootKey:
    """Make a new pair the root key and revoke ``replaces``, which must be the current root key."""

    access_key: _KeyId
    secret_key: str
    created_ms: int
    replaces: _KeyId
    sealed_secret: WrappedKey | None = None
    # Allows the id of the current or a former root key. Nothing fences requests that were signed
    # with the old secret, so no gateway may be serving.
    reuses_id: bool = False


@value()
class CreateAccount:
    """Create an account, which can own buckets and access keys."""

    account: AccountId
    name: str
    created_ms: int


# --- master keys ----------------------------------------------------------------------------------
@value()
class AdoptMasterKey:
    """Make ``key_id`` the current master key, if ``replaces`` is. "" stands for no key."""

    key_id: str
    replaces: str


@value()
class RewrapKeys:
    """One batch of a rewrapping pass, computed from the ``MasterKeyState`` with this ``step``.

    The pass continues at ``position``, or ends if that is None.
    """

    step: int
    rows: tuple[RewrappedRow, ...]
    rows_scanned: int
    position: bytes | None


# --- groups of commands ---------------------------------------------------------------------------
OperatorCommand = (
    CreateBucket
    | DeleteBucket
    | SetVersioning
    | PutBucketSetting
    | DeleteObjects
    | CreateUpload
    | UploadPart
    | AbortUpload
)
# For each command or part of one, the field that holds its bodies or leads to them.
BODY_FIELDS: Final[dict[type, str]] = {
    PutObject: "body",
    UploadPart: "body",
    CopyObject: "new",
    NewBytes: "body",
    ImportVersion: "whole",
    WholeContent: "body",
    Transact: "operations",
    PutKey: "body",
}


def blob_bodies(part: object) -> list[BlobBody]:
    """Return the bodies in a command, or in a part of one, that are not inline."""
    if name := BODY_FIELDS.get(type(part)):
        return blob_bodies(getattr(part, name))
    if type(part) is Idempotent:
        return blob_bodies(part.write)
    if type(part) is tuple:
        return [body for item in part for body in blob_bodies(item)]
    return [part] if type(part) is BlobBody else []


FINGERPRINT_BYTES: Final = 32
ConditionalWrite = PutObject | CopyObject | DeleteObject | DeleteObjects | CompleteUpload | Transact
SnapshotWrite = CreateSnapshot | DeleteSnapshot | StartRollback | StartFork
RetriedWrite = ConditionalWrite | SnapshotWrite


@value()
class Idempotent:
    """A write that takes effect at most once among all commands with the same ``fingerprint``."""

    fingerprint: Annotated[bytes, fixed_bytes(FINGERPRINT_BYTES)]
    now_ms: int
    write: RetriedWrite


Command = (
    CreateBucket
    | DeleteBucket
    | PutObject
    | CopyObject
    | DeleteObject
    | DeleteObjects
    | Transact
    | ReportHolders
    | RaiseGcWatermark
    | RaiseLevel
    | RequireTls
    | AdvanceKeyRotation
    | BeginHold
    | RenewHold
    | EndHold
    | PauseLifecycle
    | ResumeLifecycle
    | SetLifecycleProgress
    | CreateAccessKey
    | SetKeyLimits
    | RevokeAccessKey
    | RotateRootKey
    | AdoptMasterKey
    | RewrapKeys
    | PutWebhook
    | RemoveWebhook
    | PlacementCommand
    | DropCommand
    | ErasureCommand
    | RecordRebalance
    | Expire
    | CreateAccount
    | ChangeIdentities
    | SetVersioning
    | PutBucketSetting
    | SetBucketQuota
    | SetDefaultEncryption
    | FeedCommand
    | LeaseCommand
    | HistoryCommand
    | SetWebsite
    | DeployWebsite
    | TaskCommand
    | mirrors.MirrorCommand
    | RecordDelivery
    | PutObjectTags
    | PutObjectAcl
    | PutObjectLock
    | CreateUpload
    | UploadPart
    | CompleteUpload
    | AbortUpload
    | ImportVersion
    | ReviseImported
    | DeleteImported
    | RecordConversion
    | RecordTime
    | Idempotent
)


@value()
class Operation:
    """An encoded command in a log entry, with the fields that deduplicate a resend."""

    request_id: RequestId
    first_index: int  # The core's applied index at the first proposal. Resends keep it.
    command: bytes


@value()
class Position:
    """The place of a command in the log: the entry's index and the ordinal within the entry."""

    index: int
    ordinal: int  # Below 2 ** 16.
    # The epoch of the last `sos recover`. A recovery can lose entries and reuse their indexes, and
    # the epoch keeps it from reusing their numbers.
    epoch: int = 0

    @property
    def number(self) -> int:
        """A unique number that ascends in log order. It fits 63 bits for 2 ** 46 entries."""
        return (min(self.epoch, 1 << 46) + self.index) << 16 | self.ordinal
