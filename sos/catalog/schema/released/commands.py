"""The tags, versions and feature levels of the commands up to level 20. Pure.

``versions`` and ``layout`` describe the notation. ``wrappers`` adds the remaining forms.
"""

from copy import replace
from typing import Any, Final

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
)
from sos.catalog.schema.buckets.website import DeployWebsite, SetWebsite
from sos.catalog.schema.commands import (
    AbortUpload,
    AdoptMasterKey,
    AdvanceKeyRotation,
    BeginHold,
    Command,
    CompleteUpload,
    CopyObject,
    CreateAccessKey,
    CreateAccount,
    CreateBucket,
    CreateUpload,
    DeleteBucket,
    DeleteEntry,
    DeleteImported,
    DeleteObject,
    DeleteObjects,
    EndHold,
    Expire,
    ImportVersion,
    PauseLifecycle,
    PutBucketSetting,
    PutObject,
    PutObjectAcl,
    PutObjectLock,
    PutObjectTags,
    RaiseGcWatermark,
    RaiseLevel,
    RecordConversion,
    RenewHold,
    ReportHolders,
    RequireTls,
    ResumeLifecycle,
    ReviseImported,
    RevokeAccessKey,
    RewrapKeys,
    RotateRootKey,
    SetBucketQuota,
    SetDefaultEncryption,
    SetKeyLimits,
    SetLifecycleProgress,
    SetVersioning,
    UploadPart,
    plain_key_id,
)
from sos.catalog.schema.feed.changes import EndFeedLease, RenewFeedLease, SetFeed, TrimFeed
from sos.catalog.schema.feed.webhooks import PutWebhook, RecordDelivery, RemoveWebhook
from sos.catalog.schema.fields import (
    ALGORITHM_NUMBERS,
    ALGORITHMS,
    FIRST_ALGORITHMS,
    access_key_id,
    check_checksum_type,
    checksum_digest,
    items,
    refuse,
    text,
)
from sos.catalog.schema.layout import Computed, Layout
from sos.catalog.schema.mirroring import mirrors
from sos.catalog.schema.mirroring.mirror_leases import EndMirrorLeases, SetMirrorLease
from sos.catalog.schema.model import (
    STANDARD_CLASS,
    Checksum,
    ObjectLock,
    Versioning,
)
from sos.catalog.schema.released.identities import KEYS
from sos.catalog.schema.released.values import (
    etag_field,
    headers_fields,
    headers_from,
    lock_fields,
    lock_from,
)
from sos.catalog.schema.released.versions import Registry, Version
from sos.catalog.schema.replicas.drops import ClearDropped, DropReplicas
from sos.catalog.schema.replicas.erasure import (
    AbandonFragments,
    DecodeBlob,
    EncodeBlob,
    MarkExempt,
    RecordAgeMarks,
    ReplaceFragments,
    SetBucketErasure,
    SetErasure,
    SetErasureAge,
)
from sos.catalog.schema.replicas.placement import (
    RecordCapacities,
    RecordRebalance,
    SetAwayTime,
    SetNodeOut,
    SetReplicas,
    SetRetiring,
)
from sos.catalog.schema.security.identities import ChangeIdentities, stored_id
from sos.catalog.schema.snapshots.bucket_tasks import (
    AdvanceTask,
    CancelTask,
    RunSchedule,
    SetSnapshotSchedule,
    StartFork,
    StartRollback,
)
from sos.catalog.schema.snapshots.history import (
    CreateSnapshot,
    DeleteSnapshot,
    SetHistoryWindow,
    TrimHistory,
)
from sos.catalog.schema.transaction import Transact, check_limits

COMMAND_FORMS: Final[Registry[Command]] = Registry("command")
command = COMMAND_FORMS.declare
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
command(
    1,
    Version(1, LEVEL_BASE),
    Version(2, LEVEL_ACCESS_CONTROL),
    fenced=False,
    layout="access_key bucket created_ms v2: settings ...",
)(CreateBucket)
command(
    2,
    Version(1, LEVEL_BASE),
    Version(2, LEVEL_ACCESS_CONTROL),
    Version(3, LEVEL_DEFERRED_CLEANUP, implies=("abandons_uploads", True)),
    fenced=True,
    layout="access_key bucket v2: access_epoch ...",
)(DeleteBucket)


def _check_versioning(fields: dict[str, Any]) -> None:
    if fields["versioning"] is Versioning.NEVER:
        raise refuse("versioning state")


command(11, Version(1, LEVEL_MULTIPART), fenced=True, finish=_check_versioning)(SetVersioning)


# All versions have the same fields.
command(
    30,
    Version(1, LEVEL_MULTIPART),
    Version(2, LEVEL_ACCESS_CONTROL),
    Version(3, LEVEL_QUOTAS),
    Version(4, LEVEL_TRANSACTIONS),
    Version(5, LEVEL_IDENTITIES),
    Version(6, LEVEL_IDENTITIES),
    Version(7, LEVEL_PROTECTION),
    Version(8, LEVEL_ENCODED_BODIES),
    Version(9, LEVEL_ENCODED_BODIES),
    Version(10, LEVEL_LEADING_SLASH),
    fenced=True,
)(PutBucketSetting)
command(38, Version(1, LEVEL_QUOTAS), fenced=False)(SetBucketQuota)
command(70, Version(1, LEVEL_QUOTAS), fenced=False)(SetDefaultEncryption)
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


command(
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
)(PutObject)


def _copied_headers(_version: int, copy: CopyObject) -> object:
    """Omit the storage class and the redirect, which wrappers store from the command's fields."""
    if copy.headers is None:
        return None
    return headers_fields(
        replace(copy.headers, storage_class=STANDARD_CLASS, redirect_location=None)
    )


command(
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
    computed={
        "headers": Computed(
            lambda item: None if item is None else headers_from(item), _copied_headers
        )
    },
    indirect="lock storage_class encryption reads_window redirect_location",
)(CopyObject)
command(
    DELETE_OBJECT_TAG,
    Version(1, LEVEL_BASE),
    Version(2, LEVEL_MULTIPART),
    Version(3, LEVEL_ACCESS_CONTROL),
    fenced=True,
    layout="""access_key bucket key condition
        v2: [modified_ms version access_epoch v3: own_objects_only ...] ...""",
    indirect="bypasses",
)(DeleteObject)
_DELETE_ENTRY: Final = Layout(
    DeleteEntry, "key etag version_id v2: version v3: own_objects_only ..."
)
command(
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
)(DeleteObjects)
command(TRANSACT_TAG, Version(1, LEVEL_TRANSACTIONS), fenced=True, finish=check_limits)(Transact)
command(
    31,
    Version(1, LEVEL_MULTIPART),
    Version(2, LEVEL_TRANSACTIONS),
    fenced=True,
    layout="access_key bucket key tags version access_epoch v2: modified_ms",
)(PutObjectTags)
command(41, Version(1, LEVEL_ACCESS_CONTROL), fenced=True)(PutObjectAcl)


def _finish_lock(fields: dict[str, Any]) -> None:
    lock = fields.pop("lock")
    fields.update(mode=lock.mode, until_ms=lock.until_ms, legal_hold=lock.legal_hold)


command(
    35,
    Version(1, LEVEL_ACCESS_CONTROL),
    fenced=True,
    layout="access_key bucket key now_ms lock bypasses version access_epoch",
    computed={
        "lock": Computed(
            lock_from, lambda _, c: lock_fields(ObjectLock(c.mode, c.until_ms, c.legal_hold))
        )
    },
    finish=_finish_lock,
    indirect="mode until_ms legal_hold",
)(PutObjectLock)
command(EXPIRE_TAG, Version(1, LEVEL_ACCESS_CONTROL), fenced=False)(Expire)

# --- multipart uploads ----------------------------------------------------------------------------
command(
    20,
    Version(1, LEVEL_MULTIPART),
    fenced=True,
    layout="""access_key bucket key random initiated_ms headers algorithm composite tags acl
        access_epoch""",
    finish=lambda fields: check_checksum_type(fields["algorithm"], composite=fields["composite"]),
    indirect="lock encryption",
)(CreateUpload)
command(
    21,
    Version(1, LEVEL_MULTIPART),
    fenced=True,
    layout="access_key bucket key upload number body md5 modified_ms sent whole access_epoch",
    indirect="salt",
)(UploadPart)
command(
    COMPLETE_UPLOAD_TAG,
    Version(1, LEVEL_MULTIPART),
    Version(2, LEVEL_ACCESS_CONTROL),
    fenced=True,
    layout="""access_key bucket key upload parts modified_ms condition checksum composite size_bytes
        access_epoch v2: own_objects_only ...""",
)(CompleteUpload)
command(ABORT_UPLOAD_TAG, Version(1, LEVEL_MULTIPART), fenced=True)(AbortUpload)


# --- imports --------------------------------------------------------------------------------------
def _check_content(fields: dict[str, Any]) -> None:
    if fields["whole"] is not None and fields["in_parts"] is not None:
        raise refuse("imported content")


command(55, Version(1, LEVEL_QUOTAS), fenced=False, finish=_check_content)(ImportVersion)
command(56, Version(1, LEVEL_QUOTAS), fenced=False)(ReviseImported)
command(57, Version(1, LEVEL_QUOTAS), fenced=False)(DeleteImported)
command(58, Version(1, LEVEL_TEAMS), fenced=False)(RecordConversion)

# --- blobs and the cluster ------------------------------------------------------------------------
command(
    REPORT_HOLDERS_TAG,
    Version(1, LEVEL_BASE),
    Version(2, LEVEL_MULTIPART, implies=("lists_lost_as_missing", True)),
    Version(3, LEVEL_TRANSACTIONS),
    fenced=False,
    layout="node sequence gained lost v3: checked_index",
)(ReportHolders)
command(8, Version(1, LEVEL_BASE), fenced=False)(RaiseGcWatermark)
command(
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
    # A higher level is the extended form of this version.
    Version(16, LEVEL_TEAMS, implies=("level", LEVEL_TEAMS), when=lambda c: c.level > LEVEL_TEAMS),
    fenced=False,
    layout="",
)(RaiseLevel)

# --- TLS between nodes ----------------------------------------------------------------------------
command(63, Version(1, LEVEL_QUOTAS), fenced=False)(RequireTls)
command(64, Version(1, LEVEL_QUOTAS), fenced=False)(AdvanceKeyRotation)

# --- backups and lifecycle pauses -----------------------------------------------------------------
command(50, Version(1, LEVEL_QUOTAS), fenced=False)(BeginHold)
command(
    51,
    Version(1, LEVEL_QUOTAS),
    Version(2, LEVEL_LARGE_STORES),
    fenced=False,
    layout="hold v2: snapshot_index",
)(RenewHold)
command(52, Version(1, LEVEL_QUOTAS), fenced=False)(EndHold)
command(53, Version(1, LEVEL_QUOTAS), fenced=False)(PauseLifecycle)
command(54, Version(1, LEVEL_QUOTAS), fenced=False)(ResumeLifecycle)
command(59, Version(1, LEVEL_LARGE_STORES), fenced=False)(SetLifecycleProgress)


# --- access keys and accounts ---------------------------------------------------------------------
def _names_key_with_spaces(change: SetKeyLimits | RevokeAccessKey) -> bool:
    try:
        access_key_id(change.access_key)
    except ValueError:
        return " " in change.access_key
    return False


def _key_versions(level: int) -> tuple[Version, Version]:
    """The versions of a command that changes a key. Only the second takes an id with spaces."""
    return (
        Version(1, level, check=lambda fields: plain_key_id(fields["access_key"])),
        Version(
            2,
            LEVEL_ENCODED_BODIES,
            when=_names_key_with_spaces,
            check=lambda fields: stored_id(fields["access_key"]),
        ),
    )


def _check_surplus(fields: dict[str, Any]) -> None:
    """Released nodes ignore surplus items only after an account id."""
    if fields.pop("surplus", None) and not fields["account"]:
        raise refuse("account")


command(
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
)(CreateAccessKey)
command(45, *_key_versions(LEVEL_QUOTAS), fenced=False)(SetKeyLimits)
command(10, *_key_versions(LEVEL_BASE), fenced=False)(RevokeAccessKey)
command(
    42,
    Version(1, LEVEL_IDEMPOTENT_WRITES),
    Version(2, LEVEL_IDENTITIES, implies=("reuses_id", True)),
    fenced=False,
    layout="access_key secret_key created_ms replaces",
    indirect="sealed_secret",
)(RotateRootKey)
command(40, Version(1, LEVEL_ACCESS_CONTROL), fenced=False)(CreateAccount)
command(
    49,
    Version(1, LEVEL_IDENTITIES),
    Version(2, LEVEL_ENCODED_BODIES),
    Version(3, LEVEL_TEAMS),
    fenced=False,
    computed={"keys": KEYS},
)(ChangeIdentities)

# --- master keys ----------------------------------------------------------------------------------
command(71, Version(1, LEVEL_QUOTAS), fenced=False)(AdoptMasterKey)
command(72, Version(1, LEVEL_QUOTAS), fenced=False)(RewrapKeys)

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

# --- mirrors --------------------------------------------------------------------------------------
command(122, Version(1, LEVEL_MIRRORS), Version(2, LEVEL_PROTECTION), fenced=True)(SetMirrorLease)
command(123, Version(1, LEVEL_MIRRORS), fenced=False)(EndMirrorLeases)
_WITH_PROTECTION: Final = (Version(1, LEVEL_MIRRORS), Version(2, LEVEL_PROTECTION))
_WITH_NEWER_SETTINGS: Final = (
    Version(3, LEVEL_ENCODED_BODIES),
    Version(4, LEVEL_LEADING_SLASH),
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
command(17, Version(1, LEVEL_MIRRORS), fenced=False)(mirrors.BeginRound)
command(18, Version(1, LEVEL_MIRRORS), _WITH_REDIRECTS, fenced=False)(mirrors.StageChanges)
command(19, Version(1, LEVEL_MIRRORS), fenced=False)(mirrors.CommitRound)
command(24, Version(1, LEVEL_MIRRORS), fenced=False)(mirrors.SweepMirror)
