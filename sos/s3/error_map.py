"""Maps catalog rejections and ``Unavailable`` errors to S3 errors. Pure.

The messages reveal no internals, such as node addresses or file names.
"""

from typing import Final, assert_never

from msgspec import Struct

from sos.base.crypto.key_wrapping import MasterKeyUnavailable
from sos.base.errors import (
    BodyDoesNotFit,
    ClockFarAhead,
    ExcessiveClockSkew,
    FeatureNotEnabled,
    MembersChanged,
    NodeFull,
    NodeUnavailable,
    NoMajority,
    QueueFull,
    ReplicasUnreachable,
    Shortage,
    SlowDisk,
    StorageFull,
    Unavailable,
)
from sos.base.limits import MULTIPART_BYTES_MAX
from sos.base.names.kms_key import MASTER_KEY_SETTING
from sos.base.names.leading_slash import DENY_OBSTACLE, KEY_OBSTACLE
from sos.catalog.schema.results import Rejection
from sos.s3.errors import (
    AccessDenied,
    BadDigest,
    BucketAlreadyExists,
    BucketAlreadyOwnedByYou,
    BucketNotEmpty,
    ConditionalRequestConflict,
    EntityTooLarge,
    FeatureNotImplemented,
    IdempotencyParameterMismatch,
    InternalError,
    InvalidAccessKeyId,
    InvalidArgument,
    InvalidBucketState,
    InvalidRequest,
    MethodNotAllowed,
    NoSuchBucket,
    NoSuchKey,
    NoSuchSnapshot,
    NoSuchUpload,
    NoSuchVersion,
    PreconditionFailed,
    QuotaExceeded,
    S3Error,
    ServiceUnavailable,
    SlowDown,
    SnapshotAlreadyExists,
    SnapshotInUse,
    TaskCancelled,
    TaskNotCancellable,
    TimeOutsideHistory,
    TooManySnapshots,
)
from sos.s3.protocol.encryption import SSE_HEADER
from sos.service.encryption.key_requests import NoMasterKey

_NOT_APPLIED: Final = "Nothing was changed by this attempt."
_RETRY_NOT_APPLIED: Final = (
    "This attempt had no effect, but an earlier attempt of the request may have been applied."
)


def unavailable_error(error: Unavailable, *, is_retry: bool = False) -> S3Error:
    """Return the error for a request that was certainly not applied, with cause and next step.

    ``is_retry`` says that the client has sent the request before, possibly with an unknown outcome.
    """
    effect = _RETRY_NOT_APPLIED if is_retry else _NOT_APPLIED
    if isinstance(error, NoMasterKey):
        return FeatureNotImplemented(
            SSE_HEADER,
            message=f"Encryption ({SSE_HEADER}) needs a master key. Start every node with"
            f" {MASTER_KEY_SETTING}.",
        )
    if isinstance(error, FeatureNotEnabled):
        return FeatureNotImplemented(
            message=f"The cluster has not finished its upgrade, and {error}. {effect}"
        )
    cause, advice = _cause_and_advice(error)
    return SlowDown(message=f"{cause}. {effect} {advice}.")


def _cause_and_advice(error: Unavailable) -> tuple[str, str]:
    """Return the cause and the next step for a client.

    An error whose text can contain node addresses or file names gets a fixed sentence.
    """
    match error:
        case NoMajority():
            return "No majority of the cluster's nodes answers", "Please try again"
        case SlowDisk():
            return (
                "A disk is too slow or too busy",
                "Please reduce your request rate; if this lasts, sos doctor names the disk",
            )
        case MembersChanged():
            return "The members of the cluster changed during this upload", "Please try again"
        case NodeFull():
            return (
                "The disk of this node is full, so it cannot follow the cluster",
                "Please use another node",
            )
        case ExcessiveClockSkew():
            return (
                "The clock of this node differs from that of the others, and this bucket has"
                " a history window, lifecycle rules or locks",
                "Please use another node, or set the clock",
            )
        case BodyDoesNotFit():
            return (
                f"The body does not fit into the store: {error}",
                "Free space, or try again, because erasure coding may be freeing space",
            )
        case ClockFarAhead():
            return (
                "The clock is over 90 days ahead of the store's trusted time, so a retention that"
                " starts now could last far too long",
                "Please set the clock, or if it is right, run sos cluster accept-clock",
            )
        case StorageFull():
            return (
                "The disk of this node, or the disks of too many others, are missing, failed or"
                " nearly full",
                "Try again, because erasure coding may be freeing space, or use another node; if"
                " this lasts, sos doctor names the disks and the remedy",
            )
        case MasterKeyUnavailable():
            return (
                "This node lacks the master key that the request needs",
                f"Please use another node, or give this node the key with {MASTER_KEY_SETTING}",
            )
        case Shortage():
            return "This node is short of memory or file descriptors", "Please try again"
        case ReplicasUnreachable():
            return "No node with an intact replica of the object answers", "Please try again"
        case QueueFull():
            return f"SOS is overloaded: {error}", "Please reduce your request rate"
        case NodeUnavailable():
            return f"This node cannot serve the request: {error}", "Please try another node"
        case _:
            return "The request cannot be served now; the node's log says why", "Please try again"


class Subject(Struct, frozen=True, kw_only=True):
    """The resources that a rejected command addressed. They fill the fields of the S3 error."""

    bucket: str = ""
    key: str = ""
    source_bucket: str = ""
    source_key: str = ""
    source_condition: str = ""  # the header's name, if the request has only one source condition
    version_id: str = ""
    access_key: str = ""
    upload: str = ""


def s3_error_for(rejection: Rejection, subject: Subject) -> S3Error:
    """Return the S3 error for a rejection. The match covers every ``Rejection``."""
    match rejection:
        case Rejection.NO_SUCH_BUCKET:
            return NoSuchBucket(subject.bucket)
        case Rejection.BUCKET_ALREADY_OWNED_BY_YOU:
            return BucketAlreadyOwnedByYou(subject.bucket)
        case Rejection.BUCKET_ALREADY_EXISTS:
            return BucketAlreadyExists(subject.bucket)
        case Rejection.BUCKET_NOT_EMPTY:
            return BucketNotEmpty(subject.bucket)
        case Rejection.BUCKET_HAS_HISTORY:
            return BucketNotEmpty(
                subject.bucket,
                message="The bucket has snapshots or a history window. Remove them first, or use"
                " `sos bucket delete --force`.",
            )
        case Rejection.BUCKET_SWITCHING:
            return _try_again("A rollback or a mirror is changing the bucket")
        case Rejection.BUCKET_IS_MIRROR:
            return AccessDenied(message="The bucket is a read-only mirror until it is promoted.")
        case Rejection.MIRROR_INCOMPLETE:
            return InvalidBucketState(message="The mirror has not finished its first copy.")
        case Rejection.SLASH_IN_KEY:
            return _try_again("The bucket has just begun to drop leading slashes")
        case Rejection.SLASH_IN_STORED_KEY | Rejection.SLASH_IN_DENY:
            cause = DENY_OBSTACLE if rejection is Rejection.SLASH_IN_DENY else KEY_OBSTACLE
            return InvalidBucketState(
                message=f"The setting drop-leading-slash has a conflict, because {cause}."
            )
        case Rejection.TASKS_TOO_MANY:
            return _try_again("Too many rollbacks and forks are running")
        case Rejection.FORK_IN_PROGRESS:
            return _try_again("A fork with this name is being created")
        case Rejection.TASK_CANCELLED:
            return TaskCancelled()
        case Rejection.TASK_ENDED:
            return TaskNotCancellable()
        case Rejection.TASK_HAS_EVENTS:
            return TaskNotCancellable(
                message="The rollback has recorded events for the bucket's change feed or webhooks."
                " Let it finish, and then roll back to its undo snapshot."
            )
        case Rejection.TASK_OF_ANOTHER_ACCOUNT:
            return AccessDenied(message="Access Denied: the fork belongs to another account.")
        case Rejection.WEBSITE_IS_OFF:
            return InvalidRequest(
                message="A deployment switches only a website that serves public pages. Its owner"
                " publishes it with `sos bucket public` and `sos bucket website`."
            )
        case Rejection.SNAPSHOT_OUTDATED:
            return AccessDenied(
                message="Access Denied: this snapshot is not a recorded release, and objects were "
                "deleted or changed since. Take a new snapshot, and pin that."
            )
        case Rejection.NO_FRONT_PAGE:
            return InvalidRequest(
                message="This snapshot has no index page, so it would take the website down."
                " Upload the page, and take a new snapshot."
            )
        case Rejection.SNAPSHOT_IN_USE:
            return SnapshotInUse()
        case Rejection.NO_SUCH_SNAPSHOT:
            return NoSuchSnapshot()
        case Rejection.SNAPSHOT_EXISTS:
            return SnapshotAlreadyExists()
        case Rejection.TIME_OUTSIDE_WINDOW:
            return TimeOutsideHistory()
        case Rejection.CLOCK_WAS_WRONG:
            return TimeOutsideHistory(
                message="The state of the bucket at that time is unknown, because the clock "
                "jumped against the store's trusted time around then. Choose an earlier or a later "
                "time. If the jump was downtime, sos cluster accept-clock says whether you can "
                "confirm that."
            )
        case Rejection.SNAPSHOTS_TOO_MANY:
            return TooManySnapshots()
        case Rejection.NO_SUCH_KEY:
            return NoSuchKey(subject.key)
        case Rejection.NO_SUCH_VERSION:
            return NoSuchVersion(subject.key, subject.version_id)
        case Rejection.PRECONDITION_FAILED_IF_MATCH:
            return PreconditionFailed("If-Match")
        case Rejection.PRECONDITION_FAILED_IF_NONE_MATCH:
            return PreconditionFailed("If-None-Match")
        case Rejection.NO_SUCH_SOURCE_BUCKET:
            return NoSuchBucket(subject.source_bucket)
        case Rejection.NO_SUCH_SOURCE_KEY:
            return NoSuchKey(subject.source_key)
        case Rejection.SOURCE_PRECONDITION_FAILED:
            return PreconditionFailed(*filter(None, (subject.source_condition,)))
        case Rejection.INVALID_ACCESS_KEY:
            return InvalidAccessKeyId(subject.access_key)
        case Rejection.SELF_COPY_WITHOUT_CHANGE:
            return InvalidRequest(
                message="This copy request is illegal because it is trying to copy an object to"
                " itself without"
                " changing the object's metadata, storage class, website redirect location or"
                " encryption attributes."
            )
        case Rejection.SOURCE_TOO_LARGE:
            return InvalidRequest(
                message="The specified copy source is larger than the maximum allowable size for a"
                " copy source: 5368709120"
            )
        case Rejection.SOURCE_IS_MARKER:
            return InvalidRequest(
                message="The source of a copy request may not specifically refer to a delete"
                " marker by version id."
            )
        case Rejection.NO_SUCH_SOURCE_VERSION:
            return NoSuchVersion(subject.source_key, subject.version_id)
        case Rejection.BUCKET_NEVER_VERSIONED:
            return InvalidArgument(
                "versionId", subject.version_id, message="Invalid version id specified"
            )
        case Rejection.VERSION_IS_MARKER:
            return MethodNotAllowed("", "DeleteMarker", headers=(("Allow", "DELETE"),))
        case Rejection.OBJECT_OF_OTHERS:
            return AccessDenied()
        case Rejection.OBJECT_LOCKED:
            return AccessDenied(message="Access Denied because object protected by object lock.")
        case Rejection.LOCKED_BY_TRUSTED_TIME:
            return AccessDenied(
                message="Access Denied because object protected by object lock. The clock has "
                "jumped, so by the store's trusted time the retention ends later than its date. "
                "sos cluster accept-clock shows the jumps."
            )
        case Rejection.RETENTION_BEFORE_TRUSTED_TIME:
            return InvalidArgument(
                "x-amz-object-lock-retain-until-date",
                "",
                message="The retain until date must be in the future! The clock is behind the "
                "store's trusted time, which has passed that date. sos doctor names the remedy.",
            )
        case Rejection.BUCKET_WITHOUT_LOCK:
            return InvalidRequest(message="Bucket is missing Object Lock Configuration")
        case Rejection.BUCKET_STATE:
            return InvalidBucketState(
                message="An Object Lock configuration needs versioning: it cannot be suspended on"
                " this bucket,"
                " or has to be enabled first."
            )
        case Rejection.RETENTION_IN_THE_PAST:
            return InvalidArgument(
                "x-amz-object-lock-retain-until-date",
                "",
                message="The retain until date must be in the future!",
            )
        case Rejection.NOTHING_TO_BYPASS:
            return InvalidArgument(
                "x-amz-bypass-governance-retention",
                "",
                message="x-amz-bypass-governance-retention is only applicable to Object Lock"
                " enabled buckets."
                " Leave the header out, or start SOS with --s3-compat minio.",
            )
        case Rejection.NO_SUCH_UPLOAD:
            return NoSuchUpload(subject.upload)
        case Rejection.KEY_CHANGED_DURING_UPLOAD:
            return ConditionalRequestConflict()
        case Rejection.PART_CHECKSUM_TYPE | Rejection.PART_CHECKSUM_MISSING:
            return InvalidRequest(message="Checksum Type mismatch occurred.")
        case Rejection.COMPLETE_TYPE_MISMATCH:
            return InvalidRequest(
                message="The upload was created using another checksum type than"
                " x-amz-checksum-type says."
            )
        case Rejection.COMPLETE_SIZE_MISMATCH:
            return InvalidRequest(
                message="The provided 'x-amz-mp-object-size' header does not match what was"
                " computed."
            )
        case Rejection.COMPLETE_CHECKSUM_MISMATCH:
            return BadDigest(
                message="The checksum you specified did not match the calculated checksum."
            )
        case Rejection.OBJECT_TOO_LARGE:
            return EntityTooLarge("", str(MULTIPART_BYTES_MAX))
        case Rejection.QUOTA_EXCEEDED:
            return QuotaExceeded(subject.bucket)
        case Rejection.ENCRYPTION_REQUIRED:
            return _try_again("A default encryption was set during this request")
        case Rejection.UPLOAD_IN_CLEAR:
            return InvalidRequest(
                message="This upload began without encryption, which a default now requires."
                " Abort the upload and start it again."
            )
        case Rejection.CUSTOMER_KEYS_BLOCKED:
            return AccessDenied(
                message="Access Denied: this bucket has blocked upload requests that specify Server"
                " Side Encryption with Customer provided keys (SSE-C)."
            )
        case Rejection.CONDITIONS_FAILED:
            return PreconditionFailed()
        case Rejection.KEY_CHANGED_SINCE:
            return PreconditionFailed(message="The key has changed again, so it was left as it is.")
        case Rejection.EARLIER_STATE_GONE:
            return NoSuchVersion(
                subject.key, message="No version and no history holds the key's earlier state."
            )
        case Rejection.KEY_WRITTEN_TWICE:
            return InvalidRequest(
                message="A key can be written only once in a request. A move writes its source too."
            )
        case Rejection.SOURCE_HAS_CUSTOMER_KEY:
            return InvalidRequest(
                message="The source is encrypted with a customer key (SSE-C). Use CopyObject."
            )
        case Rejection.SOURCE_IN_CLEAR:
            return InvalidRequest(
                message="The source is not encrypted, which a default now requires. Use CopyObject,"
                " which encrypts the copy."
            )
        case Rejection.TOTAL_SIZE_EXCEEDED:
            return InvalidRequest(
                message="The objects of the cluster would exceed 256 PiB. Delete some copies first."
            )
        case Rejection.TOKEN_REUSED:
            return IdempotencyParameterMismatch()
        case Rejection.SOURCE_CHANGED:
            return _try_again("The source of the copy was replaced again and again")
        case Rejection.ACCESS_CHANGED:
            return _try_again("Other requests kept changing the access settings of this resource")
        case Rejection.HOLDERS_TOO_FEW:
            return _try_again("The members of the cluster kept changing during this upload")
        case Rejection.MASTER_KEY_NOT_IN_USE:
            return _try_again("The master key of the cluster changed during the request")
        case Rejection.BLOB_BELOW_FLOOR:
            return _try_again("The upload took so long that its data was garbage collected")
        case Rejection.DELETE_NEEDS_TIME | Rejection.SOURCE_IN_PARTS:
            # The service repeats the command in the form that these two ask for.
            return _try_again("The bucket or the source changed during the request")
        case (
            Rejection.BLOB_ALREADY_NAMED
            | Rejection.TOO_OLD_TO_REMEMBER  # possibly applied, but its result has expired
            | Rejection.ACCESS_KEY_EXISTS  # no S3 operation creates keys or accounts
            | Rejection.ACCOUNT_EXISTS
            | Rejection.MEMBERS_TOO_FEW
            | Rejection.NO_SUCH_ACCOUNT
            | Rejection.USAGE_BEING_COUNTED  # no S3 operation sets a quota
            | Rejection.ALREADY_IMPORTED  # no S3 operation imports a version
            | Rejection.IMPORT_OUT_OF_ORDER
            | Rejection.WRITTEN_BY_CLIENT
            | Rejection.NO_SUCH_MIRROR
            | Rejection.MIRROR_EXISTS
            | Rejection.MIRRORS_TOO_MANY
            | Rejection.ROUND_OUTDATED
            | Rejection.SOURCE_DIVERGED
            | Rejection.UNKNOWN_COMMAND
        ):
            return InternalError()
    assert_never(rejection)


def _try_again(cause: str) -> S3Error:
    return ServiceUnavailable(message=f"{cause}. This attempt had no effect. Please try again.")
