"""The catalog's commands, by subject. Pure.

Import them from this package. Features with their own package, such as ``mirroring``, declare
their commands there. ``Command`` lists all of them.

A command carries everything that varies between nodes, such as times and random ids. Its codec,
validation and feature level are derived from the annotations. Give a new field its level with
``Since`` (see ``sos.shared.since``), and a new command its tag in ``command_registry``.

These fields mean the same in every command:

- ``access_key`` is the signer of the request, in one of the forms that ``signers`` describes.
- ``access_epoch`` is the bucket's access epoch when the request was authorized. Apply rejects the
  command if the epoch has changed since. Such a command is declared as ``fenced``.
- ``own_objects_only`` restricts the write to objects that the requesting account owns.
- ``bypasses`` overrides a GOVERNANCE retention.
- ``encryption`` holds the wrapped data key. The body is then ciphertext.
- ``version`` selects an object version. None selects the current one.
"""

from msgspec import Struct

from sos.catalog.schema.buckets.website import DeployWebsite, SetWebsite
from sos.catalog.schema.commands.access_keys import (
    CreateAccessKey,
    CreateAccount,
    RevokeAccessKey,
    RotateRootKey,
    SetKeyLimits,
    plain_key_id,
)
from sos.catalog.schema.commands.buckets import (
    CreateBucket,
    DeleteBucket,
    PutBucketSetting,
    SetBucketQuota,
    SetDefaultEncryption,
    SetVersioning,
)
from sos.catalog.schema.commands.cluster import (
    AdoptMasterKey,
    AdvanceKeyRotation,
    RaiseGcWatermark,
    RaiseLevel,
    ReportHolders,
    RequireTls,
    RewrapKeys,
)
from sos.catalog.schema.commands.imports import (
    DeleteImported,
    ImportVersion,
    OriginDigest,
    PartsContent,
    RecordConversion,
    ReviseImported,
    WholeContent,
)
from sos.catalog.schema.commands.maintenance import (
    BeginHold,
    EndHold,
    PauseLifecycle,
    RenewHold,
    ResumeLifecycle,
    SetLifecycleProgress,
)
from sos.catalog.schema.commands.objects import (
    CopyObject,
    DeleteEntry,
    DeleteObject,
    DeleteObjects,
    DueUpload,
    DueVersion,
    Expire,
    NewBytes,
    PutObject,
    PutObjectAcl,
    PutObjectLock,
    PutObjectTags,
    SeenSource,
    SharedParts,
)
from sos.catalog.schema.commands.uploads import (
    AbortUpload,
    CompleteUpload,
    CreateUpload,
    ListedPart,
    UploadPart,
    listed_fields,
)
from sos.catalog.schema.commands.writes import (
    BODY_FIELDS,
    FINGERPRINT_BYTES,
    ConditionalWrite,
    Idempotent,
    OperatorCommand,
    RetriedWrite,
    SnapshotWrite,
    blob_bodies,
)
from sos.catalog.schema.feed.changes import FeedCommand
from sos.catalog.schema.feed.webhooks import PutWebhook, RecordDelivery, RemoveWebhook
from sos.catalog.schema.mirroring import mirrors
from sos.catalog.schema.mirroring.mirror_leases import LeaseCommand
from sos.catalog.schema.model import RequestId
from sos.catalog.schema.numbering import SkipNumbers
from sos.catalog.schema.replicas.drops import DropCommand
from sos.catalog.schema.replicas.erasure import ErasureCommand
from sos.catalog.schema.replicas.placement import PlacementCommand, RecordRebalance
from sos.catalog.schema.security.aws_mode import RecordAwsMode
from sos.catalog.schema.security.identities import ChangeIdentities
from sos.catalog.schema.snapshots.bucket_tasks import TaskCommand
from sos.catalog.schema.snapshots.history import HistoryCommand
from sos.catalog.schema.transaction import Transact
from sos.catalog.schema.trusted_time import RecordTime

__all__ = [
    "BODY_FIELDS",
    "FINGERPRINT_BYTES",
    "AbortUpload",
    "AdoptMasterKey",
    "AdvanceKeyRotation",
    "BeginHold",
    "Command",
    "CompleteUpload",
    "ConditionalWrite",
    "CopyObject",
    "CreateAccessKey",
    "CreateAccount",
    "CreateBucket",
    "CreateUpload",
    "DeleteBucket",
    "DeleteEntry",
    "DeleteImported",
    "DeleteObject",
    "DeleteObjects",
    "DueUpload",
    "DueVersion",
    "EndHold",
    "Expire",
    "Idempotent",
    "ImportVersion",
    "ListedPart",
    "NewBytes",
    "Operation",
    "OperatorCommand",
    "OriginDigest",
    "PartsContent",
    "PauseLifecycle",
    "Position",
    "PutBucketSetting",
    "PutObject",
    "PutObjectAcl",
    "PutObjectLock",
    "PutObjectTags",
    "RaiseGcWatermark",
    "RaiseLevel",
    "RecordConversion",
    "RenewHold",
    "ReportHolders",
    "RequireTls",
    "ResumeLifecycle",
    "RetriedWrite",
    "ReviseImported",
    "RevokeAccessKey",
    "RewrapKeys",
    "RotateRootKey",
    "SeenSource",
    "SetBucketQuota",
    "SetDefaultEncryption",
    "SetKeyLimits",
    "SetLifecycleProgress",
    "SetVersioning",
    "SharedParts",
    "SnapshotWrite",
    "UploadPart",
    "WholeContent",
    "blob_bodies",
    "listed_fields",
    "plain_key_id",
]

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
    | SkipNumbers
    | RecordAwsMode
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


class Operation(Struct, frozen=True, kw_only=True):
    """An encoded command in a log entry, with the fields that deduplicate a resend."""

    request_id: RequestId
    first_index: int  # The core's applied index at the first proposal. Resends keep it.
    command: bytes


class Position(Struct, frozen=True, kw_only=True):
    """The place of a command in the log: the entry's index and the ordinal within the entry."""

    index: int
    ordinal: int  # Below 2 ** 16.
    # The epoch of the last `sos recover`. A recovery can lose entries and reuse their indexes, and
    # the epoch keeps it from reusing their numbers.
    epoch: int = 0
    skipped: int = 0  # ``Numbering.skipped``.

    @property
    def number(self) -> int:
        """A unique number that ascends in log order. It fits 63 bits for 2 ** 45 entries."""
        return (min(self.epoch, 1 << 46) + self.skipped + self.index) << 16 | self.ordinal
