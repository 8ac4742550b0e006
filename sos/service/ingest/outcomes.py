"""Translates the results of commands into the outcomes of the ingest routes. Pure."""

from typing import Final

from sos.base.errors import SosError, Unavailable
from sos.base.names.leading_slash import DENY_OBSTACLE, KEY_OBSTACLE
from sos.catalog.schema.results import Done, PartRefused, Rejection, Result
from sos.service.ingest.messages import Outcome, Status

DONE: Final = Outcome(status=Status.DONE)
UNCHANGED: Final = Outcome(status=Status.UNCHANGED)

_REFUSALS: Final = {
    Rejection.ALREADY_IMPORTED: (Status.UNCHANGED, ""),
    Rejection.WRITTEN_BY_CLIENT: (Status.CLIENT_WROTE, "a client has changed it in SOS"),
    Rejection.IMPORT_OUT_OF_ORDER: (
        Status.OUT_OF_ORDER,
        "the preceding version of the key is not its current version in SOS",
    ),
    Rejection.OBJECT_LOCKED: (Status.LOCKED, "a retention or a legal hold protects the version"),
    Rejection.QUOTA_EXCEEDED: (Status.QUOTA_EXCEEDED, "the bucket's quota is used up"),
    Rejection.NO_SUCH_BUCKET: (Status.NOT_FOUND, "the bucket does not exist"),
    Rejection.NO_SUCH_VERSION: (Status.NOT_FOUND, "the version does not exist"),
    Rejection.BUCKET_NEVER_VERSIONED: (Status.INVALID, "the bucket has no versioning"),
    Rejection.BUCKET_WITHOUT_LOCK: (Status.INVALID, "the bucket has no object lock"),
    Rejection.BUCKET_IS_MIRROR: (Status.INVALID, "the bucket is a read-only mirror"),
    Rejection.SLASH_IN_KEY: (
        Status.INVALID,
        "the key begins with a slash: run `sos bucket drop-leading-slash disable` first",
    ),
    Rejection.SLASH_IN_STORED_KEY: (Status.INVALID, KEY_OBSTACLE),
    Rejection.SLASH_IN_DENY: (Status.INVALID, DENY_OBSTACLE),
    Rejection.BUCKET_STATE: (Status.INVALID, "object lock requires versioning to be enabled"),
    Rejection.VERSION_IS_MARKER: (Status.INVALID, "a delete marker has no tags and no lock"),
    Rejection.CUSTOMER_KEYS_BLOCKED: (Status.INVALID, "the bucket blocks SSE-C objects"),
    Rejection.COMPLETE_CHECKSUM_MISMATCH: (Status.BAD_DIGEST, "the body differs from its checksum"),
}


class ChangeRefused(SosError):
    """One change fails with ``outcome``. The other changes of its request go on."""

    def __init__(self, status: Status, reason: str) -> None:
        super().__init__(reason)
        self.outcome = Outcome(status=status, reason=reason)


def outcome_of(result: Result) -> Outcome:
    """Return the outcome for a result. Raises: Unavailable if a retry may get another result."""
    if isinstance(result, Done):
        return DONE if result.existed else UNCHANGED
    if isinstance(result, Rejection) and result in _REFUSALS:
        status, reason = _REFUSALS[result]
        return Outcome(status=status, reason=reason)
    # These follow from a change of the members or of the default encryption, or from a client that
    # touched the import's upload.
    assert isinstance(result, Rejection | PartRefused), f"unexpected {type(result).__name__}"
    raise Unavailable(f"the catalog rejected a step of the import: {result}")
