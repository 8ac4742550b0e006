"""The catalog's commands, each declared once with its tag, versions and feature levels. Pure.

A command carries everything that varies between nodes, such as times and random ids. The codec and
the validation are derived from the declaration (see ``layout``). Tags and field positions are never
reused. Related commands mostly have adjacent tags.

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

from collections.abc import Callable
from dataclasses import replace
from typing import Annotated, Any, Final, NamedTuple, get_args

from sos.base.crypto.key_wrapping import WrappedKey
from sos.base.features import (
    LEVEL_ACCESS_CONTROL,
    LEVEL_BASE,
    LEVEL_CHECKPOINTS,
    LEVEL_DEFERRED_CLEANUP,
    LEVEL_ENCODED_BODIES,
    LEVEL_ERASURE,
    LEVEL_HOLDER_INDEX,
    LEVEL_IDEMPOTENT_WRITES,
    LEVEL_IDENTITIES,
    LEVEL_LARGE_STORES,
    LEVEL_LEADING_SLASH,
    LEVEL_MIRRORS,
    LEVEL_MULTIPART,
    LEVEL_PAGED_INLINE,
    LEVEL_PROTECTION,
    LEVEL_QUOTAS,
    LEVEL_RECOVERY_EPOCH,
    LEVEL_SNAPSHOTS,
    LEVEL_TEAMS,
    LEVEL_TRANSACTIONS,
    LEVEL_TRUSTED_TIME,
)
from sos.base.values import value
from sos.catalog.schema.backups import CompletedBackup, HoldId, LifecyclePause, PauseReason
from sos.catalog.schema.buckets.bucket_aspects import SETTINGS
from sos.catalog.schema.buckets.lifecycle_progress import LifecycleProgress
from sos.catalog.schema.buckets.website import DeployWebsite, SetWebsite
from sos.catalog.schema.feed.changes import (
    EndFeedLease,
    FeedCommand,
    RenewFeedLease,
    SetFeed,
    TrimFeed,
)
from sos.catalog.schema.feed.notifications import has_minio_rules
from sos.catalog.schema.feed.webhooks import PutWebhook, RecordDelivery, RemoveWebhook
from sos.catalog.schema.fields import (
    ALGORITHM_NUMBERS,
    ALGORITHMS,
    FIRST_ALGORITHMS,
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
    check_checksum_type,
    checksum_digest,
    etag_field,
    exact_bytes,
    fixed_bytes,
    headers_fields,
    headers_from,
    items,
    lock_fields,
    lock_from,
    number,
    refuse,
    text,
)
from sos.catalog.schema.layout import Computed, Layout, Registry, Version, codec_of
from sos.catalog.schema.mirroring import mirrors
from sos.catalog.schema.mirroring.mirror_leases import EndMirrorLeases, LeaseCommand, SetMirrorLease
from sos.catalog.schema.model import (
    ALWAYS,
    ANONYMOUS,
    BOUND_POLICY_START,
    CARRIED_POLICY_START,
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
    Fragment,
    LockMode,
    NodeId,
    ObjectLock,
    Quota,
    RequestId,
    Scheme,
    StoredHeaders,
    UploadId,
    Versioning,
    VersionNumber,
    WriteCondition,
)
from sos.catalog.schema.replicas.drops import ClearDropped, DropCommand, DropReplicas
from sos.catalog.schema.replicas.erasure import (
    AbandonFragments,
    DecodeBlob,
    EncodeBlob,
    ErasureCommand,
    MarkExempt,
    RecordAgeMarks,
    ReplaceFragments,
    SetBucketErasure,
    SetErasure,
    SetErasureAge,
)
from sos.catalog.schema.replicas.placement import (
    PlacementCommand,
    RecordCapacities,
    RecordRebalance,
    SetAwayTime,
    SetNodeOut,
    SetReplicas,
    SetRetiring,
)
from sos.catalog.schema.security.condition_keys import policy_level
from sos.catalog.schema.security.encryption import SALT_BYTES, encryption_fields, encryption_from
from sos.catalog.schema.security.identities import ChangeIdentities, stored_id
from sos.catalog.schema.security.master_keys import (
    RewrappedRow,
    wrapped_key_fields,
    wrapped_key_from,
)
from sos.catalog.schema.security.node_tls import NodeTlsRecord
from sos.catalog.schema.security.signers import operator_account, operator_id, parse_identity_id
from sos.catalog.schema.snapshots.bucket_tasks import (
    AdvanceTask,
    CancelTask,
    RunSchedule,
    SetSnapshotSchedule,
    StartFork,
    StartRollback,
    TaskCommand,
)
from sos.catalog.schema.snapshots.history import (
    CreateSnapshot,
    DeleteSnapshot,
    HistoryCommand,
    RepairMarks,
    SetHistoryWindow,
    TrimHistory,
)
from sos.catalog.schema.transaction import PutKey, Transact, check_limits
from sos.catalog.schema.trusted_time import RecordTime

COMMAND_REGISTRY: Final[Registry[Command]] = Registry("command")
command = COMMAND_REGISTRY.declare

# The codec recognizes these commands without decoding them.
DELETE_OBJECT_TAG: Final = 5
DELETE_OBJECTS_TAG: Final = 6
REPORT_HOLDERS_TAG: Final = 7
COMPLETE_UPLOAD_TAG: Final = 22
ABORT_UPLOAD_TAG: Final = 23
EXPIRE_TAG: Final = 32
BYPASS_TAG: Final = 34
ENCODED_TAG: Final = 124
IF_DELETED_TAG: Final = 127
IDEMPOTENT_TAG: Final = 37
TRANSACT_TAG: Final = 110


# --- buckets --------------------------------------------------------------------------------------
@command(
    1,
    Version(1, LEVEL_BASE),
    Version(2, LEVEL_ACCESS_CONTROL),
    fenced=False,
    layout="access_key bucket created_ms v2: settings ...",
)
@value()
class CreateBucket:
    """Create a bucket, owned by the key's account, with these initial configuration documents."""

    access_key: AccessKeyId
    bucket: BucketName
    created_ms: int
    settings: tuple[tuple[BucketSetting, bytes], ...] = ()


@command(
    2,
    Version(1, LEVEL_BASE),
    Version(2, LEVEL_ACCESS_CONTROL),
    Version(3, LEVEL_DEFERRED_CLEANUP, implies=("abandons_uploads", True)),
    fenced=True,
    layout="access_key bucket v2: access_epoch ...",
)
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


def _check_versioning(fields: dict[str, Any]) -> None:
    if fields["versioning"] is Versioning.NEVER:
        raise refuse("versioning state")


@command(11, Version(1, LEVEL_MULTIPART), fenced=True, finish=_check_versioning)
@value()
class SetVersioning:
    """Enable or suspend versioning. A bucket cannot return to the unversioned state."""

    access_key: AccessKeyId
    bucket: BucketName
    versioning: Versioning
    access_epoch: int = 0


def _needs_level_8(change: PutBucketSetting) -> bool:
    """Whether the change concerns encryption, or is a policy with escapes."""
    if change.setting is BucketSetting.ENCRYPTION:
        return True
    document = change.document or b""
    is_policy = change.setting is BucketSetting.POLICY
    return is_policy and b"${" in document and b"2012-10-17" in document


def _has_bindings(change: PutBucketSetting, start: bytes = BOUND_POLICY_START) -> bool:
    """Whether the change is a policy that names users or roles, or uses their keys or variables."""
    document = change.document or b""
    return change.setting is BucketSetting.POLICY and document.startswith(start)


def _is_of_level_16(setting: BucketSetting) -> bool:
    return SETTINGS[setting].level == LEVEL_ENCODED_BODIES


def _is_of_level_17(setting: BucketSetting) -> bool:
    return SETTINGS[setting].level == LEVEL_LEADING_SLASH


# All versions have the same fields. They keep a setting from nodes that would not enforce it.
@command(
    30,
    Version(1, LEVEL_MULTIPART),
    Version(
        2,
        LEVEL_ACCESS_CONTROL,
        when=lambda c: c.setting not in (BucketSetting.TAGGING, BucketSetting.CORS),
    ),
    Version(3, LEVEL_QUOTAS, when=_needs_level_8),
    Version(
        4,
        LEVEL_TRANSACTIONS,
        when=lambda c: c.setting in (BucketSetting.CHANGES, BucketSetting.NOTIFICATION),
    ),
    Version(5, LEVEL_IDENTITIES, when=_has_bindings),
    Version(
        6,
        LEVEL_IDENTITIES,
        when=lambda c: c.setting is BucketSetting.NOTIFICATION and has_minio_rules(c.document),
    ),
    Version(7, LEVEL_PROTECTION, when=lambda c: _has_bindings(c, CARRIED_POLICY_START)),
    Version(
        8,
        LEVEL_ENCODED_BODIES,
        when=lambda c: _has_bindings(c) and policy_level(c.document) >= LEVEL_ENCODED_BODIES,
    ),
    Version(9, LEVEL_ENCODED_BODIES, when=lambda c: _is_of_level_16(c.setting)),
    Version(10, LEVEL_LEADING_SLASH, when=lambda c: _is_of_level_17(c.setting)),
    fenced=True,
)
@value()
class PutBucketSetting:
    """Set a configuration document of a bucket, or remove it if ``document`` is None."""

    access_key: AccessKeyId
    bucket: BucketName
    setting: BucketSetting
    document: bytes | None
    access_epoch: int = 0


@command(38, Version(1, LEVEL_QUOTAS), fenced=False)
@value()
class SetBucketQuota:
    """Replace the limits of a bucket, except those that it keeps. None removes a limit."""

    bucket: BucketName
    quota: Quota
    keeps_size_bytes: bool = False
    keeps_object_count: bool = False


@command(70, Version(1, LEVEL_QUOTAS), fenced=False)
@value()
class SetDefaultEncryption:
    """Turn the cluster-wide default of SSE-S3 on or off."""

    is_enabled: bool


command(80, Version(1, LEVEL_TRANSACTIONS), fenced=False)(SetFeed)
command(81, Version(1, LEVEL_TRANSACTIONS), fenced=False)(RenewFeedLease)
command(82, Version(1, LEVEL_TRANSACTIONS), fenced=False)(EndFeedLease)
command(83, Version(1, LEVEL_TRANSACTIONS), fenced=False)(TrimFeed)
command(100, Version(1, LEVEL_TRANSACTIONS), Version(2, LEVEL_IDENTITIES), fenced=False)(
    RecordDelivery
)


# --- objects --------------------------------------------------------------------------------------
def _has_newer_checksum(write: PutObject | CopyObject) -> bool:
    return write.checksum is not None and write.checksum.algorithm not in FIRST_ALGORITHMS


def _finish_put(fields: dict[str, Any]) -> None:
    fields["checksum"] = Checksum(algorithm=fields.pop("algorithm"), digest=fields.pop("digest"))
    if not fields["etag"]:
        fields["etag"] = fields["md5"].hex()


@command(
    3,
    Version(1, LEVEL_BASE),
    Version(2, LEVEL_MULTIPART, when=_has_newer_checksum),
    Version(3, LEVEL_ACCESS_CONTROL),
    fenced=True,
    layout="""access_key bucket key body etag md5 modified_ms algorithm digest headers condition
        v2: [tags acl access_epoch v3: own_objects_only ...] ...""",
    computed={
        "etag": Computed(text, lambda _, c: etag_field(c.etag, c.md5)),
        "algorithm": Computed(
            ALGORITHMS.__getitem__, lambda _, c: ALGORITHM_NUMBERS[c.checksum.algorithm]
        ),
        "digest": Computed(checksum_digest, lambda _, c: c.checksum.digest),
    },
    finish=_finish_put,
    indirect="checksum lock encryption",
)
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


def _without_wrapped(headers: StoredHeaders) -> StoredHeaders:
    return replace(headers, storage_class=STANDARD_CLASS, redirect_location=None)


_CopyHeaders = Annotated[
    StoredHeaders, Codec(headers_from, lambda headers: headers_fields(_without_wrapped(headers)))
]


@command(
    4,
    Version(1, LEVEL_BASE),
    Version(2, LEVEL_MULTIPART, when=_has_newer_checksum),
    Version(3, LEVEL_ACCESS_CONTROL),
    Version(4, LEVEL_ACCESS_CONTROL),
    fenced=True,
    layout="""access_key source_bucket source_key bucket key modified_ms headers checksum
        expect_commit_index changes_something source_condition condition
        v2: [source_version tags acl new access_epoch
             v3: source_access_epoch v4: own_objects_only v4: seen_source] ...""",
    indirect="lock storage_class encryption reads_window redirect_location",
)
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
    headers: _CopyHeaders | None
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


@command(
    DELETE_OBJECT_TAG,
    Version(1, LEVEL_BASE),
    Version(2, LEVEL_MULTIPART),
    Version(3, LEVEL_ACCESS_CONTROL),
    fenced=True,
    layout="""access_key bucket key condition
        v2: [modified_ms version access_epoch v3: own_objects_only ...] ...""",
    indirect="bypasses",
)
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


_DELETE_ENTRY: Final = Layout(
    DeleteEntry, "key etag version_id v2: version v3: own_objects_only ..."
)


@command(
    DELETE_OBJECTS_TAG,
    Version(1, LEVEL_BASE),
    Version(
        2, LEVEL_MULTIPART, when=lambda c: any(entry.version is not None for entry in c.entries)
    ),
    Version(
        3, LEVEL_ACCESS_CONTROL, when=lambda c: any(entry.own_objects_only for entry in c.entries)
    ),
    fenced=True,
    layout="access_key bucket entries v2: [modified_ms access_epoch] ...",
    computed={
        "entries": Computed(
            lambda rows: tuple(
                DeleteEntry(**_DELETE_ENTRY.decode(items(row))) for row in items(rows)
            ),
            lambda version, c: list(map(_DELETE_ENTRY.encoder(version), c.entries)),
        )
    },
    indirect="bypasses if_deleted",
)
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


command(TRANSACT_TAG, Version(1, LEVEL_TRANSACTIONS), fenced=True, finish=check_limits)(Transact)


@command(
    31,
    Version(1, LEVEL_MULTIPART),
    Version(2, LEVEL_TRANSACTIONS),
    fenced=True,
    layout="access_key bucket key tags version access_epoch v2: modified_ms",
)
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


@command(41, Version(1, LEVEL_ACCESS_CONTROL), fenced=True)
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


@command(
    35,
    Version(1, LEVEL_ACCESS_CONTROL),
    fenced=True,
    layout="access_key bucket key now_ms lock bypasses version access_epoch",
    computed={
        "lock": Computed(
            lock_from, lambda _, c: lock_fields(ObjectLock(c.mode, c.until_ms, c.legal_hold))
        )
    },
    finish=lambda fields: fields.update(fields.pop("lock")._asdict()),
    indirect="mode until_ms legal_hold",
)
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


@command(EXPIRE_TAG, Version(1, LEVEL_ACCESS_CONTROL), fenced=False)
@value()
class Expire:
    """The candidates that a lifecycle scan found due at ``now_ms``. Apply checks each one again."""

    bucket: BucketName
    now_ms: int
    versions: tuple[DueVersion, ...] = ()
    uploads: tuple[DueUpload, ...] = ()


# --- multipart uploads ----------------------------------------------------------------------------
@command(
    20,
    Version(1, LEVEL_MULTIPART),
    fenced=True,
    layout="""access_key bucket key random initiated_ms headers algorithm composite tags acl
        access_epoch""",
    finish=lambda fields: check_checksum_type(fields["algorithm"], composite=fields["composite"]),
    indirect="lock encryption",
)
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


@command(
    21,
    Version(1, LEVEL_MULTIPART),
    fenced=True,
    layout="access_key bucket key upload number body md5 modified_ms sent whole access_epoch",
    indirect="salt",
)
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


_LISTED_PARTS: Final = codec_of(tuple[ListedPart, ...])


def listed_fields(parts: tuple[ListedPart, ...]) -> object:
    """Return the encoded form of a part list, from which its digest is computed."""
    assert _LISTED_PARTS.encode is not None
    return _LISTED_PARTS.encode(parts)


@command(
    COMPLETE_UPLOAD_TAG,
    Version(1, LEVEL_MULTIPART),
    Version(2, LEVEL_ACCESS_CONTROL),
    fenced=True,
    layout="""access_key bucket key upload parts modified_ms condition checksum composite size_bytes
        access_epoch v2: own_objects_only ...""",
)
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


@command(ABORT_UPLOAD_TAG, Version(1, LEVEL_MULTIPART), fenced=True)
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


def _check_content(fields: dict[str, Any]) -> None:
    if fields["whole"] is not None and fields["in_parts"] is not None:
        raise refuse("imported content")


@command(55, Version(1, LEVEL_QUOTAS), fenced=False, finish=_check_content)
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


@command(56, Version(1, LEVEL_QUOTAS), fenced=False)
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


@command(57, Version(1, LEVEL_QUOTAS), fenced=False)
@value()
class DeleteImported:
    """Permanently delete an imported version."""

    bucket: BucketName
    key: ObjectKey
    version: VersionNumber
    origin: OriginDigest
    now_ms: int


@command(58, Version(1, LEVEL_TEAMS), fenced=False)
@value()
class RecordConversion:
    """Record that a bucket of this name was converted from a volume of MinIO."""

    bucket: BucketName


# --- blobs and the cluster ------------------------------------------------------------------------
@command(
    REPORT_HOLDERS_TAG,
    Version(1, LEVEL_BASE),
    Version(2, LEVEL_MULTIPART, implies=("lists_lost_as_missing", True)),
    Version(3, LEVEL_TRANSACTIONS),
    fenced=False,
    layout="node sequence gained lost v3: checked_index",
)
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


@command(8, Version(1, LEVEL_BASE), fenced=False)
@value()
class RaiseGcWatermark:
    """Raise the GC watermark.

    An uncommitted blob whose id starts below ``watermark_index`` may be deleted, and no later
    command can reference it.
    """

    watermark_index: int


@command(
    12,
    Version(1, LEVEL_PAGED_INLINE, implies=("level", LEVEL_PAGED_INLINE)),
    Version(2, LEVEL_RECOVERY_EPOCH, implies=("level", LEVEL_RECOVERY_EPOCH)),
    Version(3, LEVEL_IDEMPOTENT_WRITES, implies=("level", LEVEL_IDEMPOTENT_WRITES)),
    Version(4, LEVEL_QUOTAS, implies=("level", LEVEL_QUOTAS)),
    Version(5, LEVEL_TRANSACTIONS, implies=("level", LEVEL_TRANSACTIONS)),
    Version(6, LEVEL_HOLDER_INDEX, implies=("level", LEVEL_HOLDER_INDEX)),
    Version(7, LEVEL_IDENTITIES, implies=("level", LEVEL_IDENTITIES)),
    Version(8, LEVEL_SNAPSHOTS, implies=("level", LEVEL_SNAPSHOTS)),
    Version(9, LEVEL_ERASURE, implies=("level", LEVEL_ERASURE)),
    Version(10, LEVEL_MIRRORS, implies=("level", LEVEL_MIRRORS)),
    Version(11, LEVEL_PROTECTION, implies=("level", LEVEL_PROTECTION)),
    Version(12, LEVEL_ENCODED_BODIES, implies=("level", LEVEL_ENCODED_BODIES)),
    Version(13, LEVEL_LEADING_SLASH, implies=("level", LEVEL_LEADING_SLASH)),
    Version(14, LEVEL_CHECKPOINTS, implies=("level", LEVEL_CHECKPOINTS)),
    Version(15, LEVEL_LARGE_STORES, implies=("level", LEVEL_LARGE_STORES)),
    Version(16, LEVEL_TEAMS, implies=("level", LEVEL_TEAMS)),
    Version(17, LEVEL_TRUSTED_TIME, implies=("level", LEVEL_TRUSTED_TIME)),
    fenced=False,
    layout="",
)
@value()
class RaiseLevel:
    """Activate a feature level that all members support. This rules out a downgrade below it.

    Levels that have no version here are activated by the first command that needs them.
    """

    level: int = LEVEL_PAGED_INLINE


# --- TLS between nodes ----------------------------------------------------------------------------
@command(63, Version(1, LEVEL_QUOTAS), fenced=False)
@value()
class RequireTls:
    """Make every node refuse plain connections. This cannot be undone."""


@command(64, Version(1, LEVEL_QUOTAS), fenced=False)
@value()
class AdvanceKeyRotation:
    """Begin a rotation of the cluster key, or enter its next phase. The key is not in the log."""

    to: NodeTlsRecord


# --- backups and lifecycle pauses -----------------------------------------------------------------
@command(50, Version(1, LEVEL_QUOTAS), fenced=False)
@value()
class BeginHold:
    """Hold garbage collection from this log index on."""

    hold: HoldId
    lease_s: int


@command(
    51,
    Version(1, LEVEL_QUOTAS),
    Version(2, LEVEL_LARGE_STORES),
    fenced=False,
    layout="hold v2: snapshot_index",
)
@value()
class RenewHold:
    """Start the lease of a hold again, and narrow the hold to the snapshot at this index."""

    hold: HoldId
    snapshot_index: int | None = None


@command(52, Version(1, LEVEL_QUOTAS), fenced=False)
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


@command(53, Version(1, LEVEL_QUOTAS), fenced=False)
@value()
class PauseLifecycle:
    """Pause the lifecycle rules of a bucket, or of the whole cluster if ``bucket`` is None."""

    bucket: _BucketOrCluster
    pause: LifecyclePause


@command(54, Version(1, LEVEL_QUOTAS), fenced=False)
@value()
class ResumeLifecycle:
    """End a pause. With ``if_reason``, a pause that has another reason stays."""

    bucket: _BucketOrCluster
    if_reason: PauseReason | None = None


@command(59, Version(1, LEVEL_LARGE_STORES), fenced=False)
@value()
class SetLifecycleProgress:
    """Store the position of a bucket's lifecycle scan, or with None discard it."""

    bucket: BucketName
    progress: LifecycleProgress | None


# --- access keys and accounts ---------------------------------------------------------------------


def _key_id(item: object) -> AccessKeyId:
    """Validate a field that names a key and not a signer."""
    access_key = access_key_id(item)
    if parse_identity_id(access_key) is not None or "\t" in access_key:
        raise refuse("access key")
    return access_key


def _names_key_with_spaces(change: SetKeyLimits | RevokeAccessKey) -> bool:
    try:
        access_key_id(change.access_key)
    except ValueError:
        return " " in change.access_key
    return False


def _key_versions(level: int) -> tuple[Version, Version]:
    """The versions of a command that changes a key. Only the second takes an id with spaces."""
    return (
        Version(1, level, check=lambda fields: _key_id(fields["access_key"])),
        Version(
            2,
            LEVEL_ENCODED_BODIES,
            when=_names_key_with_spaces,
            check=lambda fields: stored_id(fields["access_key"]),
        ),
    )


_KeyId = Annotated[AccessKeyId, Codec(_key_id)]
_ExistingKeyId = Annotated[AccessKeyId, Codec(text)]  # ``_key_versions`` validates it.
_OptionalAccount = Annotated[
    AccountId,
    Codec(lambda item: "" if item is None else account_id(item), lambda account: account or None),
]


def _check_surplus(fields: dict[str, Any]) -> None:
    """Released nodes ignore surplus items only after an account id."""
    if fields.pop("surplus", None) and not fields["account"]:
        raise refuse("account")


@command(
    9,
    Version(1, LEVEL_BASE),
    Version(2, LEVEL_MULTIPART),
    Version(3, LEVEL_ACCESS_CONTROL),
    Version(4, LEVEL_IDEMPOTENT_WRITES, implies=("objects_only", True)),
    fenced=False,
    layout="""access_key secret_key created_ms
        v2: [name read_only buckets prefixes v3: account *surplus] ...""",
    finish=_check_surplus,
    indirect="expires_ms sealed_secret creator",
)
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


@command(45, *_key_versions(LEVEL_QUOTAS), fenced=False)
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


@command(10, *_key_versions(LEVEL_BASE), fenced=False)
@value()
class RevokeAccessKey:
    """Disable an access key permanently."""

    access_key: _ExistingKeyId


@command(
    42,
    Version(1, LEVEL_IDEMPOTENT_WRITES),
    Version(2, LEVEL_IDENTITIES, implies=("reuses_id", True)),
    fenced=False,
    layout="access_key secret_key created_ms replaces",
    indirect="sealed_secret",
)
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


@command(40, Version(1, LEVEL_ACCESS_CONTROL), fenced=False)
@value()
class CreateAccount:
    """Create an account, which can own buckets and access keys."""

    account: AccountId
    name: str
    created_ms: int


command(
    49,
    Version(1, LEVEL_IDENTITIES),
    Version(2, LEVEL_ENCODED_BODIES, when=ChangeIdentities.needs_level_16),
    Version(3, LEVEL_TEAMS, when=ChangeIdentities.needs_level_20),
    Version(4, LEVEL_TRUSTED_TIME, when=ChangeIdentities.needs_level_21),
    fenced=False,
)(ChangeIdentities)


# --- master keys ----------------------------------------------------------------------------------
@command(71, Version(1, LEVEL_QUOTAS), fenced=False)
@value()
class AdoptMasterKey:
    """Make ``key_id`` the current master key, if ``replaces`` is. "" stands for no key."""

    key_id: str
    replaces: str


@command(72, Version(1, LEVEL_QUOTAS), fenced=False)
@value()
class RewrapKeys:
    """One batch of a rewrapping pass, computed from the ``MasterKeyState`` with this ``step``.

    The pass continues at ``position``, or ends if that is None.
    """

    step: int
    rows: tuple[RewrappedRow, ...]
    rows_scanned: int
    position: bytes | None


# --- webhooks -------------------------------------------------------------------------------------
command(
    120,
    Version(1, LEVEL_TRANSACTIONS),
    Version(
        2, LEVEL_IDENTITIES, when=lambda c: c.record.has_auth_token or c.record.name.startswith("_")
    ),
    fenced=False,
)(PutWebhook)
command(121, Version(1, LEVEL_TRANSACTIONS), fenced=False)(RemoveWebhook)

# --- placement ------------------------------------------------------------------------------------
command(84, Version(1, LEVEL_TRANSACTIONS), fenced=False)(SetReplicas)
command(85, Version(1, LEVEL_TRANSACTIONS), fenced=False)(SetAwayTime)
command(86, Version(1, LEVEL_TRANSACTIONS), fenced=False)(RecordCapacities)
command(87, Version(1, LEVEL_TRANSACTIONS), fenced=False)(SetNodeOut)
command(88, Version(1, LEVEL_ENCODED_BODIES), fenced=False)(SetRetiring)
command(91, Version(1, LEVEL_TRANSACTIONS), fenced=False)(DropReplicas)
command(92, Version(1, LEVEL_TRANSACTIONS), fenced=False)(ClearDropped)
command(95, Version(1, LEVEL_TRANSACTIONS), fenced=False)(RecordRebalance)
command(111, Version(1, LEVEL_ERASURE), fenced=False)(SetErasure)
command(112, Version(1, LEVEL_ERASURE), Version(2, LEVEL_ENCODED_BODIES), fenced=False)(
    SetErasureAge
)
command(113, Version(1, LEVEL_ERASURE), fenced=False)(SetBucketErasure)
command(114, Version(1, LEVEL_ERASURE), fenced=False)(MarkExempt)
command(115, Version(1, LEVEL_ERASURE), fenced=False)(EncodeBlob)
command(116, Version(1, LEVEL_ERASURE), fenced=False)(ReplaceFragments)
command(117, Version(1, LEVEL_ERASURE), fenced=False)(DecodeBlob)
command(118, Version(1, LEVEL_ERASURE), fenced=False)(RecordAgeMarks)
command(119, Version(1, LEVEL_PROTECTION), fenced=False)(AbandonFragments)

# --- bucket snapshots -----------------------------------------------------------------------------
command(101, Version(1, LEVEL_SNAPSHOTS), fenced=True)(CreateSnapshot)
command(102, Version(1, LEVEL_SNAPSHOTS), fenced=True)(DeleteSnapshot)
command(103, Version(1, LEVEL_SNAPSHOTS), fenced=True)(SetHistoryWindow)
command(26, Version(1, LEVEL_ENCODED_BODIES), fenced=True)(SetWebsite)
command(125, Version(1, LEVEL_TEAMS), fenced=True)(DeployWebsite)
command(104, Version(1, LEVEL_SNAPSHOTS), fenced=False)(TrimHistory)
command(105, Version(1, LEVEL_SNAPSHOTS), Version(2, LEVEL_PROTECTION), fenced=True)(StartRollback)
command(106, Version(1, LEVEL_SNAPSHOTS), Version(2, LEVEL_PROTECTION), fenced=True)(StartFork)
command(25, Version(1, LEVEL_PROTECTION), fenced=True)(CancelTask)
command(107, Version(1, LEVEL_SNAPSHOTS), fenced=False)(AdvanceTask)
command(108, Version(1, LEVEL_SNAPSHOTS), fenced=True)(SetSnapshotSchedule)
command(109, Version(1, LEVEL_SNAPSHOTS), fenced=False)(RunSchedule)
command(28, Version(1, LEVEL_TRUSTED_TIME), fenced=False)(RepairMarks)

# --- the trusted time -----------------------------------------------------------------------------
command(27, Version(1, LEVEL_TRUSTED_TIME), fenced=False)(RecordTime)
command(122, Version(1, LEVEL_MIRRORS), Version(2, LEVEL_PROTECTION), fenced=True)(SetMirrorLease)
command(123, Version(1, LEVEL_MIRRORS), fenced=False)(EndMirrorLeases)

# --- mirrors --------------------------------------------------------------------------------------
_WITH_PROTECTION: Final = (Version(1, LEVEL_MIRRORS), Version(2, LEVEL_PROTECTION))
_WITH_NEWER_SETTINGS: Final = (
    Version(
        3,
        LEVEL_ENCODED_BODIES,
        when=lambda c: bool(c.handover) and any(map(_is_of_level_16, dict(c.handover.settings))),
    ),
    Version(
        4,
        LEVEL_LEADING_SLASH,
        when=lambda c: bool(c.handover) and any(map(_is_of_level_17, dict(c.handover.settings))),
    ),
    Version(5, LEVEL_TEAMS, when=lambda c: bool(c.handover and c.handover.inherited_denies)),
)
_WITH_REDIRECTS: Final = Version(
    2,
    LEVEL_TEAMS,
    when=lambda c: any(shared.headers.redirect_location is not None for shared in c.shared),
)
command(13, *_WITH_PROTECTION, fenced=False)(mirrors.AddMirror)
command(14, *_WITH_PROTECTION, fenced=False)(mirrors.ChangeMirror)
command(15, *_WITH_PROTECTION, *_WITH_NEWER_SETTINGS, fenced=False)(mirrors.EndMirror)
command(16, Version(1, LEVEL_MIRRORS), fenced=False)(mirrors.ReportMirror)
command(29, Version(1, LEVEL_TRUSTED_TIME), fenced=False)(mirrors.RecordMirrorContact)
command(17, Version(1, LEVEL_MIRRORS), fenced=False)(mirrors.BeginRound)
command(18, Version(1, LEVEL_MIRRORS), _WITH_REDIRECTS, fenced=False)(mirrors.StageChanges)
command(19, Version(1, LEVEL_MIRRORS), fenced=False)(mirrors.CommitRound)
command(24, Version(1, LEVEL_MIRRORS), fenced=False)(mirrors.SweepMirror)


# --- wrappers -------------------------------------------------------------------------------------
# A wrapper adds a field to several released commands and leaves their own bytes unchanged.
def _join_lock(inner: PutObject | CopyObject | CreateUpload, lock: object) -> Command:
    if inner.lock is not None:
        raise refuse("locked command")
    return replace(inner, lock=lock_from(lock))


COMMAND_REGISTRY.declare_wrapper(
    33,
    Version(1, LEVEL_ACCESS_CONTROL, when=lambda c: c.lock is not None),
    (PutObject, CopyObject, CreateUpload),
    split=lambda c: (replace(c, lock=None), lock_fields(c.lock)),
    join=_join_lock,
)


def _join_bypass(inner: DeleteObject | DeleteObjects) -> Command:
    if inner.bypasses:
        raise refuse("delete")
    return replace(inner, bypasses=True)


COMMAND_REGISTRY.declare_wrapper(
    BYPASS_TAG,
    Version(1, LEVEL_ACCESS_CONTROL, when=lambda c: c.bypasses),
    (DeleteObject, DeleteObjects),
    split=lambda c: (replace(c, bypasses=False),),
    join=_join_bypass,
)


def _storage_class(write: PutObject | CopyObject | CreateUpload) -> str:
    return write.storage_class if isinstance(write, CopyObject) else write.headers.storage_class


def _with_storage_class(write: PutObject | CopyObject | CreateUpload, label: object) -> Command:
    if isinstance(write, CopyObject):
        return replace(write, storage_class=text(label))
    return replace(write, headers=replace(write.headers, storage_class=text(label)))


COMMAND_REGISTRY.declare_wrapper(
    36,
    Version(1, LEVEL_IDEMPOTENT_WRITES, when=lambda c: _storage_class(c) != STANDARD_CLASS),
    (PutObject, CopyObject, CreateUpload),
    split=lambda c: (_with_storage_class(c, STANDARD_CLASS), _storage_class(c)),
    join=_with_storage_class,
)


def _join_expiry(inner: CreateAccessKey, expires_ms: object) -> Command:
    if inner.expires_ms:
        raise refuse("expiring key")
    return replace(inner, expires_ms=number(expires_ms))


COMMAND_REGISTRY.declare_wrapper(
    46,
    Version(1, LEVEL_QUOTAS, when=lambda c: c.expires_ms != 0),
    (CreateAccessKey,),
    split=lambda c: (replace(c, expires_ms=0), c.expires_ms),
    join=_join_expiry,
)


def _join_sealed_secret(inner: CreateAccessKey | RotateRootKey, sealed: object) -> Command:
    if inner.secret_key or inner.sealed_secret is not None:
        raise refuse("sealed secret")
    return replace(inner, sealed_secret=wrapped_key_from(sealed))


COMMAND_REGISTRY.declare_wrapper(
    73,
    Version(1, LEVEL_QUOTAS, when=lambda c: c.sealed_secret is not None),
    (CreateAccessKey, RotateRootKey),
    split=lambda c: (replace(c, sealed_secret=None), wrapped_key_fields(c.sealed_secret)),
    join=_join_sealed_secret,
)


def _join_creator(inner: CreateAccessKey, creator: object) -> Command:
    if inner.creator:
        raise refuse("creator")
    return replace(inner, creator=text(creator))


COMMAND_REGISTRY.declare_wrapper(
    9,
    Version(5, LEVEL_TEAMS, when=lambda c: c.creator != ""),
    (CreateAccessKey,),
    split=lambda c: (replace(c, creator=""), c.creator),
    join=_join_creator,
)


def _join_encryption(inner: PutObject | CopyObject | CreateUpload, encryption: object) -> Command:
    if inner.encryption is not None:
        raise refuse("encrypted command")
    return replace(inner, encryption=encryption_from(encryption))


COMMAND_REGISTRY.declare_wrapper(
    67,
    Version(1, LEVEL_QUOTAS, when=lambda c: c.encryption is not None),
    (PutObject, CopyObject, CreateUpload),
    split=lambda c: (c, encryption_fields(c.encryption)),  # The inner encoders omit the field.
    join=_join_encryption,
)


def _join_salt(inner: UploadPart, salt: object) -> Command:
    if inner.salt:
        raise refuse("encrypted part")
    return replace(inner, salt=exact_bytes(salt, SALT_BYTES))


COMMAND_REGISTRY.declare_wrapper(
    68,
    Version(1, LEVEL_QUOTAS, when=lambda c: c.salt != b""),
    (UploadPart,),
    split=lambda c: (replace(c, salt=b""), c.salt),
    join=_join_salt,
)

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


def _join_operator(inner: OperatorCommand, account: object) -> Command:
    if inner.access_key != ANONYMOUS:
        raise refuse("operator command")
    owner = AccountId("") if account == "" else account_id(account)
    return replace(inner, access_key=operator_id(owner))


COMMAND_REGISTRY.declare_wrapper(
    47,
    Version(1, LEVEL_QUOTAS, when=lambda c: operator_account(c.access_key) is not None),
    get_args(OperatorCommand),
    split=lambda c: (replace(c, access_key=ANONYMOUS), operator_account(c.access_key)),
    join=_join_operator,
)

# For each command or part of one, the field that holds its bodies or leads to them.
_BODY_FIELDS: Final[dict[type, str]] = {
    PutObject: "body",
    UploadPart: "body",
    CopyObject: "new",
    NewBytes: "body",
    ImportVersion: "whole",
    WholeContent: "body",
    Transact: "operations",
    PutKey: "body",
}
_Encoding = tuple[BlobId, Scheme, tuple[Fragment, ...]]
_ENCODINGS: Final = codec_of(tuple[_Encoding, ...])


def blob_bodies(part: object) -> list[BlobBody]:
    """Return the bodies in a command, or in a part of one, that are not inline."""
    if name := _BODY_FIELDS.get(type(part)):
        return blob_bodies(getattr(part, name))
    if type(part) is Idempotent:
        return blob_bodies(part.write)
    if type(part) is tuple:
        return [body for item in part for body in blob_bodies(item)]
    return [part] if type(part) is BlobBody else []


def _change_bodies(part: Any, change: Callable[[BlobBody], BlobBody]) -> Any:  # noqa: ANN401
    if name := _BODY_FIELDS.get(type(part)):
        return replace(part, **{name: _change_bodies(getattr(part, name), change)})
    if type(part) is tuple:
        return tuple(_change_bodies(item, change) for item in part)
    return change(part) if type(part) is BlobBody else part


def _encodings(write: Command) -> list[_Encoding]:
    return [(one.blob, one.scheme, one.fragments) for one in blob_bodies(write) if one.scheme]


def _join_encodings(inner: Command, item: object) -> Command:
    encodings = list(_ENCODINGS.decode(item))
    by_blob = {blob: (scheme, fragments) for blob, scheme, fragments in encodings}

    def with_fragments(body: BlobBody) -> BlobBody:
        if body.holders:
            return body
        scheme, fragments = by_blob[body.blob]
        return replace(body, scheme=scheme, fragments=fragments)

    joined: Command = _change_bodies(inner, with_fragments)
    if _encodings(joined) != encodings:
        raise refuse("encoded bodies")
    return joined


COMMAND_REGISTRY.declare_wrapper(
    ENCODED_TAG,
    Version(1, LEVEL_ENCODED_BODIES, when=lambda c: bool(_encodings(c))),
    (PutObject, UploadPart, CopyObject, ImportVersion, Transact),
    split=lambda c: (c, _encodings(c)),  # The inner encoders omit the schemes and fragments.
    join=_join_encodings,
)
COMMAND_REGISTRY.declare_wrapper(
    126,
    Version(1, LEVEL_ENCODED_BODIES, when=lambda c: c.reads_window),
    (CopyObject,),
    split=lambda c: (replace(c, reads_window=False),),
    join=lambda inner: replace(inner, reads_window=True),
)
COMMAND_REGISTRY.declare_wrapper(
    IF_DELETED_TAG,
    Version(1, LEVEL_ENCODED_BODIES, when=lambda c: c.if_deleted),
    (DeleteObjects,),
    split=lambda c: (replace(c, if_deleted=False),),
    join=lambda inner: replace(inner, if_deleted=True),
)

_WriteWithHeaders = PutObject | CopyObject | CreateUpload | ImportVersion


def _redirect_location(write: _WriteWithHeaders) -> str | None:
    return (write if isinstance(write, CopyObject) else write.headers).redirect_location


def _has_redirect(write: Command) -> bool:
    return isinstance(write, _WriteWithHeaders) and _redirect_location(write) is not None


def _with_redirect(write: _WriteWithHeaders, location: str | None) -> Command:
    if isinstance(write, CopyObject):
        return replace(write, redirect_location=location)
    return replace(write, headers=replace(write.headers, redirect_location=location))


COMMAND_REGISTRY.declare_wrapper(
    98,
    Version(1, LEVEL_TEAMS, when=_has_redirect),
    get_args(_WriteWithHeaders),
    split=lambda c: (_with_redirect(c, None), _redirect_location(c)),
    join=lambda inner, location: _with_redirect(inner, text(location)),
)

FINGERPRINT_BYTES: Final = 32
ConditionalWrite = PutObject | CopyObject | DeleteObject | DeleteObjects | CompleteUpload | Transact
_SnapshotWrite = CreateSnapshot | DeleteSnapshot | StartRollback | StartFork
RetriedWrite = ConditionalWrite | _SnapshotWrite


def _retried_write(data: bytes) -> RetriedWrite:
    write = COMMAND_REGISTRY.decode(data)
    if not isinstance(write, RetriedWrite):
        raise refuse("idempotent command")
    return write


def _has_encryption(once: Idempotent) -> bool:
    return isinstance(once.write, PutObject | CopyObject) and once.write.encryption is not None


def _restores_or_purges(once: Idempotent) -> bool:
    if isinstance(once.write, CopyObject):
        return once.write.reads_window
    return isinstance(once.write, DeleteObjects) and once.write.if_deleted


def _has_task_options(once: Idempotent) -> bool:
    return isinstance(once.write, (StartRollback, StartFork)) and once.write.options is not None


# All versions have the same fields. Only the outermost tag and version give a command's level.
@command(
    IDEMPOTENT_TAG,
    Version(1, LEVEL_IDEMPOTENT_WRITES),
    Version(2, LEVEL_QUOTAS, when=_has_encryption),
    Version(3, LEVEL_TRANSACTIONS, when=lambda c: isinstance(c.write, Transact)),
    Version(4, LEVEL_SNAPSHOTS, when=lambda c: isinstance(c.write, _SnapshotWrite)),
    Version(5, LEVEL_PROTECTION, when=_has_task_options),
    Version(6, LEVEL_ENCODED_BODIES, when=lambda c: bool(_encodings(c)) or _restores_or_purges(c)),
    Version(7, LEVEL_TEAMS, when=lambda c: _has_redirect(c.write)),
    fenced=False,
)
@value()
class Idempotent:
    """A write that takes effect at most once among all commands with the same ``fingerprint``."""

    fingerprint: Annotated[bytes, fixed_bytes(FINGERPRINT_BYTES)]
    now_ms: int
    write: Annotated[RetriedWrite, Codec(_retried_write, COMMAND_REGISTRY.encode)]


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
