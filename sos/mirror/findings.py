"""Classifies what keeps a mirror from advancing."""

from enum import StrEnum
from typing import Final

from sos.base.crypto.key_wrapping import MasterKeyUnavailable
from sos.base.errors import NodeFull, SosError, StorageFull, Unavailable
from sos.catalog.schema.results import Rejection
from sos.mirror.client import MirrorError
from sos.service.encryption.key_requests import NoMasterKey


class Finding(StrEnum):
    """The codes that say why a mirror is blocked, as stored in its record.

    ``SOURCE_CHANGED`` stops the mirror until an operator acts. After any other finding, it retries.
    """

    SOURCE_CHANGED = "source-changed"
    SOURCE_UNAVAILABLE = "source-unavailable"
    ACCESS_DENIED = "access-denied"
    BUCKET_EXISTS = "bucket-exists"
    NO_MASTER_KEY = "no-master-key"
    OBJECT_FAILED = "object-failed"
    TARGET_FULL = "target-full"
    TARGET_UNAVAILABLE = "target-unavailable"


# A single object can cause these findings, so a newer snapshot of the source may clear them.
CAUSED_BY_OBJECTS: Final = (Finding.NO_MASTER_KEY, Finding.OBJECT_FAILED, Finding.TARGET_FULL)

_S3_CODES: Final = {
    "MirrorSourceChanged": Finding.SOURCE_CHANGED,
    "NoSuchBucket": Finding.SOURCE_CHANGED,
    "AccessDenied": Finding.ACCESS_DENIED,
    "InvalidAccessKeyId": Finding.ACCESS_DENIED,
    "SignatureDoesNotMatch": Finding.ACCESS_DENIED,
}


class Blocked(SosError):
    """The target cannot accept what the source has sent."""

    def __init__(self, finding: Finding, detail: str) -> None:
        super().__init__(detail)
        self.finding = finding


def finding_of(error: Exception) -> tuple[Finding, str]:
    """Return the code of an error, and its text for the operator."""
    match error:
        case Blocked():
            return error.finding, str(error)
        case MirrorError():
            return _S3_CODES.get(error.code, Finding.SOURCE_UNAVAILABLE), str(error)
        case NoMasterKey() | MasterKeyUnavailable():
            return Finding.NO_MASTER_KEY, f"the mirror needs a master key on the target: {error}"
        case StorageFull() | NodeFull():
            return Finding.TARGET_FULL, f"the target is full: {error}"
        case SosError():
            return Finding.TARGET_UNAVAILABLE, f"the target cannot store the changes: {error}"
        case _:
            return Finding.TARGET_UNAVAILABLE, "internal error: see the log of the target's leader"


def require_accepted(result: object) -> None:
    """Raise Blocked or Unavailable if ``result`` is the rejection of a round's command."""
    if result is Rejection.SOURCE_DIVERGED:
        raise Blocked(Finding.SOURCE_CHANGED, "the source was replaced or restored to the past")
    if result is Rejection.QUOTA_EXCEEDED:
        raise Blocked(Finding.TARGET_FULL, "the changes exceed the quota of the target's bucket")
    if result in (Rejection.ROUND_OUTDATED, Rejection.NO_SUCH_MIRROR):
        raise Unavailable("the mirror has changed during the round")
    if result is Rejection.TASKS_TOO_MANY:
        raise Unavailable("too many rollbacks, forks and rounds are running")
    if isinstance(result, Rejection):
        raise Blocked(Finding.OBJECT_FAILED, f"the target refuses the round: {result.name}")
