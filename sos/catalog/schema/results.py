"""What the catalog answers: results and refusals of commands, and pages and counts that views tell. Pure."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum
from typing import NamedTuple

from sos.base.values import value
from sos.catalog.schema.model import (
    NULL_VERSION,
    STANDARD_CLASS,
    AccountId,
    BlobId,
    ChecksumAlgorithm,
    Expiry,
    Member,
    NodeId,
    Stored,
    UploadId,
    UploadRecord,
    VersionNumber,
)


class Rejection(Enum):
    """The catalog refused a valid command. The value is what is stored; never reuse one.

    30-39 are of versions, 40-59 of multipart uploads, 60-69 of settings and tags, 70-79 of keys and access.
    """

    NO_SUCH_BUCKET = 1
    BUCKET_ALREADY_OWNED_BY_YOU = 2
    BUCKET_NOT_EMPTY = 3
    NO_SUCH_KEY = 4  # If-Match on an absent key
    PRECONDITION_FAILED_IF_MATCH = 5
    PRECONDITION_FAILED_IF_NONE_MATCH = 6
    NO_SUCH_SOURCE_BUCKET = 7
    NO_SUCH_SOURCE_KEY = 8
    SOURCE_PRECONDITION_FAILED = 9
    SOURCE_CHANGED = 10
    HOLDERS_TOO_FEW = 11
    BLOB_BELOW_FLOOR = 12
    BLOB_ALREADY_NAMED = 13
    INVALID_ACCESS_KEY = 14
    TOO_OLD_TO_REMEMBER = 15  # told as unknown: it may have been applied and forgotten
    ACCESS_KEY_EXISTS = 16
    SELF_COPY_WITHOUT_CHANGE = 17
    UNKNOWN_COMMAND = 18  # cannot be decoded by this version
    SOURCE_TOO_LARGE = 19
    NO_SUCH_VERSION = 20  # one key of a DeleteObjects names a version id that was never issued
    ACCESS_CHANGED = 21  # who may do what was changed since the request was admitted: judge again
    SOURCE_IS_MARKER = 30  # a copy names a delete marker by its version id
    NO_SUCH_SOURCE_VERSION = 31
    BUCKET_NEVER_VERSIONED = 32  # it has only "null" versions
    DELETE_NEEDS_TIME = 33  # it would make a delete marker, and the command does not say when
    NO_SUCH_UPLOAD = 40
    # A conditional Complete whose key was written or deleted since Create.
    KEY_CHANGED_DURING_UPLOAD = 41
    PART_CHECKSUM_TYPE = 42  # the part's checksum is not of the upload's algorithm
    PART_CHECKSUM_MISSING = 43  # a COMPOSITE upload wants one with every part
    COMPLETE_TYPE_MISMATCH = 44  # x-amz-checksum-type is not that of Create
    COMPLETE_SIZE_MISMATCH = 45  # x-amz-mp-object-size is not the sum of the parts
    COMPLETE_CHECKSUM_MISMATCH = 46  # the checksum of the whole object is another
    OBJECT_TOO_LARGE = 47
    VERSION_IS_MARKER = 60  # a delete marker has no tags
    OBJECT_LOCKED = 61  # a retention or a legal hold protects the version
    BUCKET_WITHOUT_LOCK = 62  # it takes no locks of objects
    BUCKET_STATE = 63  # object lock needs versioning, for ever
    RETENTION_IN_THE_PAST = 64
    NOTHING_TO_BYPASS = 65  # the bucket takes no locks
    SOURCE_IN_PARTS = 48  # its bytes have to be written anew: it was uploaded in parts
    OBJECT_OF_OTHERS = 66  # and whoever writes may only add to the bucket
    BUCKET_ALREADY_EXISTS = 70  # and belongs to another account
    ACCOUNT_EXISTS = 71
    NO_SUCH_ACCOUNT = 72


@value()
class Deleted:
    """A delete in a bucket that was ever versioned. ``version``: of the marker that was made, or of what was removed.

    ``is_marker``: that version is (was) a delete marker.
    """

    version: VersionNumber
    is_marker: bool


@value()
class Done:
    """Took effect, nothing to tell. ``existed``: whether it changed anything that was there."""

    existed: bool = True


@value()
class DeletedMany:
    """Per entry, in request order: ``None`` = deleted (or was absent), ``Deleted`` in a versioned bucket, else why not."""

    outcomes: tuple[Rejection | Deleted | None, ...] = field(default=())


@value()
class UploadCreated:
    """CreateUpload took effect."""

    upload: UploadId
    expiry: Expiry | None = None  # when the bucket's lifecycle aborts it


class PartFault(Enum):
    """What is wrong with one listed part. The value is what is stored; never reuse one."""

    INVALID = 1  # not there, or with another ETag or checksum
    ORDER = 2  # numbers do not ascend, or a COMPOSITE upload has gaps
    TOO_SMALL = 3
    CHECKSUM_MISSING = 4  # a COMPOSITE upload wants one with every listed part


@value()
class PartRefused:
    """CompleteUpload was refused for the listed part ``number``; nothing changed."""

    fault: PartFault
    number: int
    size_bytes: int = 0


Result = Stored | Done | Deleted | DeletedMany | UploadCreated | PartRefused | Rejection


class SavedResult(NamedTuple):
    """The result that retries of a call receive until ``expires_ms``."""

    result: Result
    expires_ms: int


# --- what views tell ------------------------------------------------------------------------------
class ListedObject(NamedTuple):
    """One key of a listing. A named tuple: pages of 1,000 are built on a hot path."""

    key: str
    size_bytes: int
    etag: str
    modified_ms: int
    checksum_algorithm: ChecksumAlgorithm
    composite: bool = False
    is_marker: bool = False
    version: VersionNumber = NULL_VERSION
    older: int = 0
    number: int = 0
    owner: AccountId = AccountId("")  # as ``ObjectRecord.owner``
    storage_class: str = STANDARD_CLASS


@value()
class KeyPage:
    """The first entries after a position, in byte order; ``last`` is the greatest of both kinds.

    ``ends_early``: so many delete markers were stepped over that the rest is left to the next page, which may be empty.
    Then ``last`` is the last of them, and that page begins right behind it, be it within a common prefix.
    """

    objects: list[ListedObject]
    common_prefixes: list[str]
    last: str | None
    truncated: bool  # True only if a further entry exists, or the page ends early
    ends_early: bool = False


@value()
class VersionPosition:
    """Where a listing of versions begins: behind all versions of ``key``, or behind one of them."""

    key: str
    version: VersionNumber | None = None
    order: int = 0  # of a null version that may be gone meanwhile; 0: look for it


@value()
class VersionPage:
    """The first versions behind a position, by key, the newest of each first; with common prefixes among them.

    ``is_latest`` goes along with ``versions``. ``last``: of the last entry, None if there is none.
    """

    versions: list[ListedObject]
    is_latest: list[bool]
    common_prefixes: list[str]
    last: VersionPosition | None
    truncated: bool


@value()
class UploadPage:
    """The first uploads after a position, by key and then by creation, with common prefixes among them.

    ``last_key`` and ``last_upload`` (None: a common prefix) are of the last entry.
    """

    uploads: list[UploadRecord]
    common_prefixes: list[str]
    last_key: str
    last_upload: UploadId | None
    truncated: bool


@value()
class OwedBlob:
    """A blob of which a member has no copy."""

    blob: BlobId
    size_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class ForgottenBlob:
    """A blob that the entry at ``index`` forgot; nodes unlink its file."""

    index: int
    blob: BlobId


@value()
class MemberCopies:
    """What the catalog knows of one member's copies.

    The owed list holds blobs named while the node was a member: complete when ``since_index`` is the formation,
    else only the full comparison knows what the node misses of older blobs.
    """

    node: NodeId
    since_index: int
    report_sequence: int  # of its last ReportHolders
    blobs_owed: int
    bytes_owed: int


@value()
class MemberList:
    """The member list in force in the catalog, and the log index of the entry that set it.

    ``epoch``: of the last `sos recover` before it; 0 if there was none.
    """

    index: int
    members: tuple[Member, ...]
    epoch: int = 0


@value()
class Counters:
    """Totals that are kept, never counted."""

    bucket_count: int
    object_count: int
    size_bytes: int
    blob_count: int  # blobs in files; inline ones do not count
    blob_bytes: int
    forgotten_count: int
    sweep_floor: int


@value()
class Digests:
    """What members compare. ``chain``: over the writes of every entry, equal on all nodes at equal index.

    ``record_sum``: of the records as they stand, whatever order wrote them; a scan can recompute it.
    ``kept``: the chain at the last indexes divisible by 1,024.
    """

    applied_index: int
    applied_term: int
    chain: bytes
    record_sum: int
    kept: tuple[tuple[int, bytes], ...]


@value()
class CopyPoint:
    """What a copy of the catalog holds."""

    index: int
    term: int
    size_bytes: int


class Mended(NamedTuple):
    """A catalog that was written anew (``mending``).

    ``last_index``, ``last_term``: where it stands. ``adds_up``: by the record sum, nothing else is missing or of another time.
    """

    last_index: int
    last_term: int
    bodies_lost: int
    adds_up: bool
