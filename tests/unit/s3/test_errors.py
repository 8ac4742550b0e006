"""Tests the S3 error classes and the mapping of internal errors to them."""

import pytest

from sos.base.errors import (
    FeatureNotEnabled,
    MembersChanged,
    NoMajority,
    QueueFull,
    SlowDisk,
    StorageFull,
    Unavailable,
)
from sos.catalog.schema.results import Rejection
from sos.s3 import errors
from sos.s3.error_map import Subject, s3_error_for, unavailable_error
from sos.s3.errors import NoSuchKey, S3Error

STATUS: dict[str, int] = {  # the status of each error code
    "AccessDenied": 403,
    "QuotaExceeded": 403,
    "AccessControlListNotSupported": 400,
    "AccessForbidden": 403,
    "AuthorizationHeaderMalformed": 400,
    "AuthorizationQueryParametersError": 400,
    "BadDigest": 400,
    "BadRequest": 400,
    "BucketAlreadyExists": 409,
    "BucketAlreadyOwnedByYou": 409,
    "BucketNotEmpty": 409,
    "ChangeFeedNotEnabled": 404,
    "ConditionalRequestConflict": 409,
    "DeniedReaders": 409,
    "CursorExpired": 410,
    "NoSuchSnapshot": 404,
    "SnapshotAlreadyExists": 409,
    "TimeOutsideHistory": 400,
    "TooManySnapshots": 400,
    "NoSuchTask": 404,
    "TaskCancelled": 409,
    "TaskNotCancellable": 409,
    "SnapshotInUse": 409,
    "MirrorSourceChanged": 409,
    "EntityTooLarge": 400,
    "EntityTooSmall": 400,
    "IllegalLocationConstraintException": 400,
    "IncompleteBody": 400,
    "IdempotencyParameterMismatch": 400,
    "InternalError": 500,
    "InvalidAccessKeyId": 403,
    "InvalidArgument": 400,
    "InvalidBucketAclWithBlockPublicAccessError": 400,
    "InvalidBucketAclWithObjectOwnership": 400,
    "InvalidBucketName": 400,
    "InvalidBucketState": 409,
    "InvalidChunkSizeError": 403,
    "InvalidDigest": 400,
    "InvalidLocationConstraint": 400,
    "InvalidEncryptionAlgorithmError": 400,
    "InvalidPart": 400,
    "InvalidPartNumber": 416,
    "InvalidPartOrder": 400,
    "InvalidPolicyDocument": 400,
    "InvalidRange": 416,
    "InvalidRedirectLocation": 400,
    "InvalidRequest": 400,
    "InvalidStorageClass": 400,
    "InvalidTag": 400,
    "InvalidToken": 400,
    "ExpiredToken": 400,
    "InvalidURI": 400,
    "KMS.NotFoundException": 400,
    "KeyTooLongError": 400,
    "MalformedACLError": 400,
    "MalformedJSON": 400,
    "MalformedPOSTRequest": 400,
    "MalformedPolicy": 400,
    "MalformedTrailerError": 400,
    "MalformedXML": 400,
    "MaxMessageLengthExceeded": 400,
    "MaxPostPreDataLengthExceededError": 400,
    "MetadataTooLarge": 400,
    "MethodNotAllowed": 405,
    "MissingContentLength": 411,
    "MissingSecurityHeader": 400,
    "NoSuchBucket": 404,
    "NoSuchBucketPolicy": 404,
    "NoSuchCORSConfiguration": 404,
    "NoSuchConfiguration": 404,
    "NoSuchKey": 404,
    "NoSuchLifecycleConfiguration": 404,
    "NoSuchObjectLockConfiguration": 404,
    "NoSuchPublicAccessBlockConfiguration": 404,
    "NoSuchTagSet": 404,
    "NoSuchUpload": 404,
    "NoSuchVersion": 404,
    "NoSuchWebsiteConfiguration": 404,
    "NoSuchLeadingSlashConfiguration": 404,
    "NotImplemented": 501,
    "ObjectLockConfigurationNotFoundError": 404,
    "OwnershipControlsNotFoundError": 404,
    "PolicyTooLarge": 400,
    "PreconditionFailed": 412,
    "ReplicationConfigurationNotFoundError": 404,
    "RequestHeaderSectionTooLarge": 400,
    "RequestTimeTooSkewed": 403,
    "RequestTimeout": 400,
    "ServerSideEncryptionConfigurationNotFoundError": 404,
    "ServiceUnavailable": 503,
    "SignatureDoesNotMatch": 403,
    "SlowDown": 503,
    "XAmzContentSHA256Mismatch": 400,
}
CLASSES: list[type[S3Error]] = [
    found
    for found in vars(errors).values()
    if isinstance(found, type) and issubclass(found, S3Error) and found is not S3Error
]


def test_codes_and_statuses() -> None:
    """Clients rely on the status and the code."""
    assert {found.code: found.status for found in CLASSES} == STATUS


@pytest.mark.parametrize("kind", CLASSES, ids=lambda kind: kind.__name__)
def test_fields_keep_their_order(kind: type[S3Error]) -> None:
    """Fields keep their declared order, and trailing fields without a value are omitted."""
    names = kind.field_names
    values = [str(number) for number in range(len(names))]
    assert kind(*values).fields == tuple(zip(names, values, strict=True))
    assert kind(*values[:-1]).fields == tuple(zip(names, values, strict=True))[:-1]
    assert kind().message == kind.default_message


def test_503_says_when_to_retry() -> None:
    """A request that was certainly not applied gets a 503 with ``Retry-After: 1``."""
    for kind in CLASSES:
        assert (("Retry-After", "1") in kind().headers) == (kind.status == 503)


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (QueueFull("4096 wait at n1"), "reduce your request rate"),
        (NoMajority("n2@0 is down"), "No majority"),
        (SlowDisk("n2@0 is late"), "A disk is too slow"),
        (MembersChanged("n2@0 is down"), "members of the cluster changed"),
        (StorageFull("n2@0: disk full"), "disks"),
        (Unavailable("blob 00 of n2"), "cannot be served now"),
    ],
)
def test_503_message_matches_its_cause(error: Unavailable, expected: str) -> None:
    """The code is always SlowDown, but only an overload message asks the client to slow down.

    No message reveals internal details.
    """
    answer = unavailable_error(error)
    assert (answer.code, answer.status) == ("SlowDown", 503)
    assert expected in answer.message
    assert "n2" not in answer.message


def test_feature_unknown_to_the_oldest_member_is_not_implemented() -> None:
    """During an upgrade, a new operation is definitely refused, with the reason."""
    answer = unavailable_error(FeatureNotEnabled("this needs every node at version 9"))
    assert (answer.code, answer.status) == ("NotImplemented", 501)
    assert "every node at version 9" in answer.message


REJECTED: dict[Rejection, str] = {
    Rejection.NO_SUCH_BUCKET: "NoSuchBucket",
    Rejection.BUCKET_ALREADY_OWNED_BY_YOU: "BucketAlreadyOwnedByYou",
    Rejection.BUCKET_NOT_EMPTY: "BucketNotEmpty",
    Rejection.NO_SUCH_KEY: "NoSuchKey",
    Rejection.PRECONDITION_FAILED_IF_MATCH: "PreconditionFailed",
    Rejection.PRECONDITION_FAILED_IF_NONE_MATCH: "PreconditionFailed",
    Rejection.NO_SUCH_SOURCE_BUCKET: "NoSuchBucket",
    Rejection.NO_SUCH_SOURCE_KEY: "NoSuchKey",
    Rejection.SOURCE_PRECONDITION_FAILED: "PreconditionFailed",
    Rejection.SOURCE_CHANGED: "ServiceUnavailable",
    Rejection.ACCESS_CHANGED: "ServiceUnavailable",
    Rejection.HOLDERS_TOO_FEW: "ServiceUnavailable",
    Rejection.BLOB_BELOW_FLOOR: "ServiceUnavailable",
    Rejection.BLOB_ALREADY_NAMED: "InternalError",
    Rejection.INVALID_ACCESS_KEY: "InvalidAccessKeyId",
    Rejection.TOO_OLD_TO_REMEMBER: "InternalError",
    Rejection.ACCESS_KEY_EXISTS: "InternalError",
    Rejection.SELF_COPY_WITHOUT_CHANGE: "InvalidRequest",
    Rejection.UNKNOWN_COMMAND: "InternalError",
    Rejection.ENCRYPTION_REQUIRED: "ServiceUnavailable",
    Rejection.UPLOAD_IN_CLEAR: "InvalidRequest",
    Rejection.CUSTOMER_KEYS_BLOCKED: "AccessDenied",
    Rejection.MASTER_KEY_NOT_IN_USE: "ServiceUnavailable",
    Rejection.ALREADY_IMPORTED: "InternalError",
    Rejection.IMPORT_OUT_OF_ORDER: "InternalError",
    Rejection.WRITTEN_BY_CLIENT: "InternalError",
    Rejection.QUOTA_EXCEEDED: "QuotaExceeded",
    Rejection.USAGE_BEING_COUNTED: "InternalError",
    Rejection.SOURCE_TOO_LARGE: "InvalidRequest",
    Rejection.NO_SUCH_VERSION: "NoSuchVersion",
    Rejection.SOURCE_IS_MARKER: "InvalidRequest",
    Rejection.NO_SUCH_SOURCE_VERSION: "NoSuchVersion",
    Rejection.BUCKET_NEVER_VERSIONED: "InvalidArgument",
    Rejection.NO_SUCH_SNAPSHOT: "NoSuchSnapshot",
    Rejection.SNAPSHOT_EXISTS: "SnapshotAlreadyExists",
    Rejection.CLOCK_WAS_WRONG: "TimeOutsideHistory",
    Rejection.TIME_OUTSIDE_WINDOW: "TimeOutsideHistory",
    Rejection.SNAPSHOTS_TOO_MANY: "TooManySnapshots",
    Rejection.BUCKET_HAS_HISTORY: "BucketNotEmpty",
    Rejection.BUCKET_SWITCHING: "ServiceUnavailable",
    Rejection.DELETE_NEEDS_TIME: "ServiceUnavailable",
    Rejection.VERSION_IS_MARKER: "MethodNotAllowed",
    Rejection.NO_SUCH_UPLOAD: "NoSuchUpload",
    Rejection.KEY_CHANGED_DURING_UPLOAD: "ConditionalRequestConflict",
    Rejection.PART_CHECKSUM_TYPE: "InvalidRequest",
    Rejection.PART_CHECKSUM_MISSING: "InvalidRequest",
    Rejection.COMPLETE_TYPE_MISMATCH: "InvalidRequest",
    Rejection.COMPLETE_SIZE_MISMATCH: "InvalidRequest",
    Rejection.COMPLETE_CHECKSUM_MISMATCH: "BadDigest",
    Rejection.OBJECT_TOO_LARGE: "EntityTooLarge",
    Rejection.SOURCE_IN_PARTS: "ServiceUnavailable",
    Rejection.OBJECT_OF_OTHERS: "AccessDenied",
    Rejection.OBJECT_LOCKED: "AccessDenied",
    Rejection.BUCKET_WITHOUT_LOCK: "InvalidRequest",
    Rejection.BUCKET_STATE: "InvalidBucketState",
    Rejection.RETENTION_IN_THE_PAST: "InvalidArgument",
    Rejection.NOTHING_TO_BYPASS: "InvalidArgument",
    Rejection.LOCKED_BY_TRUSTED_TIME: "AccessDenied",
    Rejection.RETENTION_BEFORE_TRUSTED_TIME: "InvalidArgument",
    Rejection.BUCKET_ALREADY_EXISTS: "BucketAlreadyExists",
    Rejection.ACCOUNT_EXISTS: "InternalError",
    Rejection.TASK_CANCELLED: "TaskCancelled",
    Rejection.TASK_ENDED: "TaskNotCancellable",
    Rejection.TASK_HAS_EVENTS: "TaskNotCancellable",
    Rejection.TASK_OF_ANOTHER_ACCOUNT: "AccessDenied",
    Rejection.TASKS_TOO_MANY: "ServiceUnavailable",
    Rejection.FORK_IN_PROGRESS: "ServiceUnavailable",
    Rejection.WEBSITE_IS_OFF: "InvalidRequest",
    Rejection.SNAPSHOT_OUTDATED: "AccessDenied",
    Rejection.NO_FRONT_PAGE: "InvalidRequest",
    Rejection.SNAPSHOT_IN_USE: "SnapshotInUse",
    Rejection.MEMBERS_TOO_FEW: "InternalError",
    Rejection.NO_SUCH_ACCOUNT: "InternalError",
    Rejection.CONDITIONS_FAILED: "PreconditionFailed",
    Rejection.KEY_WRITTEN_TWICE: "InvalidRequest",
    Rejection.SOURCE_HAS_CUSTOMER_KEY: "InvalidRequest",
    Rejection.SOURCE_IN_CLEAR: "InvalidRequest",
    Rejection.TOKEN_REUSED: "IdempotencyParameterMismatch",
    Rejection.TOTAL_SIZE_EXCEEDED: "InvalidRequest",
    Rejection.BUCKET_IS_MIRROR: "AccessDenied",
    Rejection.MIRROR_INCOMPLETE: "InvalidBucketState",
    Rejection.NO_SUCH_MIRROR: "InternalError",
    Rejection.MIRROR_EXISTS: "InternalError",
    Rejection.MIRRORS_TOO_MANY: "InternalError",
    Rejection.ROUND_OUTDATED: "InternalError",
    Rejection.SLASH_IN_KEY: "ServiceUnavailable",
    Rejection.SLASH_IN_STORED_KEY: "InvalidBucketState",
    Rejection.SLASH_IN_DENY: "InvalidBucketState",
    Rejection.KEY_CHANGED_SINCE: "PreconditionFailed",
    Rejection.EARLIER_STATE_GONE: "NoSuchVersion",
    Rejection.SOURCE_DIVERGED: "InternalError",
}


@pytest.mark.parametrize("rejection", list(Rejection), ids=lambda rejection: rejection.name)
def test_every_rejection_maps_to_an_error(rejection: Rejection) -> None:
    """The mapping from rejections to errors is exhaustive."""
    subject = Subject(bucket="b", key="k", source_bucket="sb", source_key="sk", access_key="a")
    assert s3_error_for(rejection, subject).code == REJECTED[rejection]


def test_rejections_name_their_subject() -> None:
    """The fields name the bucket, the key or the condition."""
    subject = Subject(
        bucket="b", key="k", source_bucket="sb", source_key="sk", source_condition="x-if"
    )
    fields = {
        rejection: s3_error_for(rejection, subject).fields
        for rejection in (
            Rejection.NO_SUCH_SOURCE_BUCKET,
            Rejection.NO_SUCH_SOURCE_KEY,
            Rejection.SOURCE_PRECONDITION_FAILED,
            Rejection.PRECONDITION_FAILED_IF_NONE_MATCH,
        )
    }
    assert list(fields.values()) == [
        (("BucketName", "sb"),),
        (("Key", "sk"),),
        (("Condition", "x-if"),),
        (("Condition", "If-None-Match"),),
    ]


def test_messages_are_the_exceptions_text() -> None:
    """The exception's text has the code for the log, and a caller can override the message."""
    assert str(NoSuchKey("k", message="gone")) == "NoSuchKey: gone"
