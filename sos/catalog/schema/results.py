"""The results and rejections of commands, and the pages and counters that views return. Pure."""

from enum import Enum
from typing import Annotated, NamedTuple

from msgspec import Struct

from sos.base.features import LEVEL_SAFE_DEFAULTS, LEVEL_TRUSTED_TIME
from sos.catalog.schema.model import (
    NULL_VERSION,
    STANDARD_CLASS,
    AccountId,
    BlobId,
    ChecksumAlgorithm,
    Expiry,
    Member,
    NodeId,
    Quota,
    Stored,
    UploadId,
    UploadRecord,
    VersionNumber,
)
from sos.shared.since import Since


class Rejection(Enum):
    """The reason why the catalog rejected a valid command. Values are stored: never reuse one.

    30-39 concern versions, 40-59 multipart uploads, 60-69 settings and tags, 70-79 keys and
    access control, 80-89 quotas, 90-99 encryption, and 100-109 imports.
    """

    NO_SUCH_BUCKET = 1
    BUCKET_ALREADY_OWNED_BY_YOU = 2
    BUCKET_NOT_EMPTY = 3
    NO_SUCH_KEY = 4  # If-Match on an absent key.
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
    TOO_OLD_TO_REMEMBER = 15  # The outcome is unknown: the result may have been discarded.
    ACCESS_KEY_EXISTS = 16
    SELF_COPY_WITHOUT_CHANGE = 17
    UNKNOWN_COMMAND = 18  # This release cannot decode the command.
    SOURCE_TOO_LARGE = 19
    NO_SUCH_VERSION = 20  # A DeleteObjects entry names a version id that was never issued.
    ACCESS_CHANGED = 21  # The access settings changed, so the request must be authorized again.
    SOURCE_IS_MARKER = 30  # A copy names a delete marker by its version id.
    NO_SUCH_SOURCE_VERSION = 31
    BUCKET_NEVER_VERSIONED = 32  # The bucket has only "null" versions.
    DELETE_NEEDS_TIME = 33  # A delete marker or an event is needed, but the command has no time.
    # Apply never returns these two. A gateway reports them if only the trusted time is the cause.
    LOCKED_BY_TRUSTED_TIME = 38
    RETENTION_BEFORE_TRUSTED_TIME = 39
    NO_SUCH_UPLOAD = 40
    # The key of a conditional CompleteUpload was written or deleted after CreateUpload.
    KEY_CHANGED_DURING_UPLOAD = 41
    PART_CHECKSUM_TYPE = 42  # The part's checksum does not use the upload's algorithm.
    PART_CHECKSUM_MISSING = 43  # A COMPOSITE upload requires a checksum for every part.
    COMPLETE_TYPE_MISMATCH = 44  # x-amz-checksum-type differs from that of CreateUpload.
    COMPLETE_SIZE_MISMATCH = 45  # x-amz-mp-object-size is not the sum of the parts.
    COMPLETE_CHECKSUM_MISMATCH = 46  # The checksum of the whole object does not match.
    OBJECT_TOO_LARGE = 47
    VERSION_IS_MARKER = 60  # A delete marker has no tags.
    OBJECT_LOCKED = 61  # A retention or a legal hold protects the version.
    BUCKET_WITHOUT_LOCK = 62  # Object lock is not enabled for the bucket.
    BUCKET_STATE = 63  # Object lock requires versioning to stay enabled.
    RETENTION_IN_THE_PAST = 64
    NOTHING_TO_BYPASS = 65  # Object lock is not enabled for the bucket.
    SOURCE_IN_PARTS = 48  # Parts or encryption keep a copy from sharing the source's body.
    ENCRYPTION_REQUIRED = 67  # The write is in clear, and a default requires encryption.
    UPLOAD_IN_CLEAR = 68  # The upload began in clear, and a default now requires encryption.
    CUSTOMER_KEYS_BLOCKED = 69  # The bucket's encryption configuration blocks SSE-C.
    OBJECT_OF_OTHERS = 66  # The writer may not replace another account's object.
    BUCKET_ALREADY_EXISTS = 70  # Another account owns the bucket.
    ACCOUNT_EXISTS = 71
    NO_SUCH_ACCOUNT = 72
    QUOTA_EXCEEDED = 80
    USAGE_BEING_COUNTED = 81  # A byte limit needs the bucket's part bytes, which are not known yet.
    MASTER_KEY_NOT_IN_USE = 95  # The data key is wrapped by a retired or unknown master key.
    ALREADY_IMPORTED = 100  # The current version has the same origin.
    IMPORT_OUT_OF_ORDER = 101  # The current version is not the one that the import follows.
    WRITTEN_BY_CLIENT = 102  # An import would replace, bury or delete what a client wrote.
    CONDITIONS_FAILED = 110  # ``TransactionRefused.conditions`` lists them.
    KEY_WRITTEN_TWICE = 111
    SOURCE_HAS_CUSTOMER_KEY = 112  # A transaction cannot copy or move an SSE-C object.
    SOURCE_IN_CLEAR = 113  # A default requires encryption, which sharing a body cannot add.
    TOKEN_REUSED = 114  # The saved result belongs to another request.
    TOTAL_SIZE_EXCEEDED = 115  # See ``TOTAL_BYTES_MAX``.
    MEMBERS_TOO_FEW = 170  # The cluster has fewer non-leaving members than replicas.
    NO_SUCH_SNAPSHOT = 180
    SNAPSHOT_EXISTS = 181
    SNAPSHOTS_TOO_MANY = 182
    TIME_OUTSIDE_WINDOW = 183  # Also if the bucket has no history window.
    BUCKET_HAS_HISTORY = 184  # A bucket with snapshots or a window cannot be deleted.
    BUCKET_SWITCHING = 185  # A rollback is running. The command can be sent again afterwards.
    SNAPSHOT_IN_USE = 186  # A running rollback or fork needs the snapshot.
    TASKS_TOO_MANY = 187
    FORK_IN_PROGRESS = 188  # An unfinished fork has reserved the bucket's name.
    TASK_CANCELLED = 189
    TASK_ENDED = 190
    TASK_HAS_EVENTS = 191  # A cancellation cannot withdraw the events that a rollback has recorded.
    TASK_OF_ANOTHER_ACCOUNT = 192
    WEBSITE_IS_OFF = 193  # The website is absent, only redirects, or lacks its pinned snapshot.
    SNAPSHOT_OUTDATED = 194  # The snapshot was never a release, and does not show the present.
    NO_FRONT_PAGE = 195
    CLOCK_WAS_WRONG = 199  # The state of the bucket at that time is unknown.
    BUCKET_IS_MIRROR = 200
    MIRROR_INCOMPLETE = 201  # The mirror's first round has not ended.
    NO_SUCH_MIRROR = 202
    MIRROR_EXISTS = 203
    MIRRORS_TOO_MANY = 204
    ROUND_OUTDATED = 205  # The mirror is paused, or has changed since the command was built.
    SOURCE_DIVERGED = 206  # The source's state does not descend from the mirror's base.
    SLASH_IN_KEY = 210  # The command's key begins with a slash, which the bucket drops.
    SLASH_IN_STORED_KEY = 211
    SLASH_IN_DENY = 212
    KEY_CHANGED_SINCE = 220  # The change to undo is not the last change of the key.
    EARLIER_STATE_GONE = 221  # Neither a version nor the history holds what the change replaced.


class Deleted(Struct, frozen=True, kw_only=True):
    """The result of a delete in a bucket that was ever versioned.

    ``version`` is the new delete marker or the removed version. ``is_marker`` says whether that
    version is a delete marker.
    """

    version: VersionNumber
    is_marker: bool


class Done(Struct, frozen=True, kw_only=True):
    """A success without further data. ``existed`` says whether existing state was changed."""

    existed: bool = True


class DeletedMany(Struct, frozen=True, kw_only=True):
    """The outcome of each entry of a DeleteObjects, in request order.

    None means that the key was deleted or absent. A versioned bucket reports ``Deleted`` instead.
    """

    outcomes: tuple[Rejection | Deleted | None, ...] = ()


class UploadCreated(Struct, frozen=True, kw_only=True):
    """The result of CreateUpload."""

    upload: UploadId
    expiry: Expiry | None = None  # When a lifecycle rule will abort the upload.


class PartFault(Enum):
    """Why a listed part is invalid. Values are stored: never reuse one."""

    INVALID = 1  # The part is absent, or has another ETag or checksum.
    ORDER = 2  # The numbers do not ascend, or a COMPOSITE upload has gaps.
    TOO_SMALL = 3
    CHECKSUM_MISSING = 4  # A COMPOSITE upload requires a checksum for every listed part.


class PartRefused(Struct, frozen=True, kw_only=True):
    """CompleteUpload was rejected because of part ``number``. Nothing changed."""

    fault: PartFault
    number: int
    size_bytes: int = 0


class Transacted(Struct, frozen=True, kw_only=True):
    """The result of a transaction that took effect.

    Every version and delete marker that it created has ``version``, which is None if the bucket was
    never versioned. Results are stored for retries, so this omits what the command contains.
    """

    commit_index: int
    version: VersionNumber | None = None
    copied_etags: tuple[str, ...] = ()  # One for each copy and move, in order.
    request_digest: bytes = b""
    # The indexes of the undos that restored an object without the grants that it had.
    dropped_acls: Annotated[tuple[int, ...], Since(LEVEL_TRUSTED_TIME)] = ()
    skipped: Annotated[int, Since(LEVEL_SAFE_DEFAULTS)] = 0  # As in ``Stored``.


class TransactionRefused(Struct, frozen=True, kw_only=True):
    """The result of a transaction that changed nothing.

    ``operation`` is the index of the refused operation. It is None if the total size is too large,
    and for CONDITIONS_FAILED, where ``conditions`` has the indexes of all conditions that failed.
    """

    reason: Rejection
    operation: int | None = None
    conditions: tuple[int, ...] = ()
    request_digest: bytes = b""


class TaskStarted(Struct, frozen=True, kw_only=True):
    """The result of StartRollback and StartFork."""

    task_id: int


Result = (
    Stored
    | Done
    | Deleted
    | DeletedMany
    | UploadCreated
    | PartRefused
    | TaskStarted
    | Transacted
    | TransactionRefused
    | Rejection
)


class SavedResult(Struct, frozen=True):
    """The result that retries of a call receive until ``expires_ms``."""

    result: Result
    expires_ms: int


# --- view results ---------------------------------------------------------------------------------
class ListedObject(NamedTuple):
    """One key of a listing. It is a named tuple because pages of 1,000 are built on a hot path."""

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
    owner: AccountId = AccountId("")  # Encoded like ``ObjectRecord.owner``.
    storage_class: str = STANDARD_CLASS


class KeyPage(Struct, frozen=True, kw_only=True):
    """A page of keys and common prefixes in byte order. ``last`` is the greatest of either kind.

    ``is_partial`` means that the scan has paused among absent keys, and ``last`` is such a key. A
    listing without a delimiter can continue after it. No S3 client gets such a page.
    """

    objects: list[ListedObject]
    common_prefixes: list[str]
    last: str | None
    truncated: bool  # Another entry exists, or the page has ended among absent keys.
    is_partial: bool = False


class VersionPosition(Struct, frozen=True, kw_only=True):
    """The start of a version listing: after all versions of ``key``, or after one of them."""

    key: str
    version: VersionNumber | None = None
    order: int = 0  # The order of a null version, which may be gone. If 0, it is looked up.


class VersionPage(Struct, frozen=True, kw_only=True):
    """A page of versions and common prefixes, sorted by key and then newest first.

    ``is_latest`` is parallel to ``versions``. ``last`` is the position of the last entry, if any.
    """

    versions: list[ListedObject]
    is_latest: list[bool]
    common_prefixes: list[str]
    last: VersionPosition | None
    truncated: bool
    is_partial: bool = False  # As in ``KeyPage``.


class UploadPage(Struct, frozen=True, kw_only=True):
    """A page of uploads and common prefixes, sorted by key and then by creation.

    ``last_key`` and ``last_upload`` identify the last entry. For a common prefix, ``last_upload``
    is None.
    """

    uploads: list[UploadRecord]
    common_prefixes: list[str]
    last_key: str
    last_upload: UploadId | None
    truncated: bool


class ForgottenBlob(Struct, frozen=True, kw_only=True, order=True):
    """A blob that lost its last reference at log ``index``. Nodes delete its file."""

    index: int
    blob: BlobId
    parent_index: int | None = None  # Where the upload of a fragment's parent began, if recorded.


class MemberReplicas(Struct, frozen=True, kw_only=True):
    """The catalog's counters for one member's replicas.

    The list of missing replicas covers blobs committed since ``since_index``, when the node became
    a member. Only a full inventory comparison finds older blobs that the node lacks.
    """

    node: NodeId
    since_index: int
    report_sequence: int  # The sequence number of its last ReportHolders.
    blobs_missing: int
    bytes_missing: int


class MemberList(Struct, frozen=True, kw_only=True):
    """The current member list, and the index of the log entry that set it.

    ``epoch`` identifies the last `sos recover`, and is 0 if there was none.
    """

    index: int
    members: tuple[Member, ...]
    epoch: int = 0


class Counters(Struct, frozen=True, kw_only=True):
    """Totals that every write maintains, so that reading them needs no scan."""

    bucket_count: int
    object_count: int
    size_bytes: int
    blob_count: int  # Inline bodies are not counted.
    blob_bytes: int
    forgotten_count: int
    gc_watermark: int


class BucketUsage(Struct, frozen=True, kw_only=True):
    """The counters and the quota of one bucket.

    After an upgrade, ``part_bytes`` is too low while ``is_counting`` is true. The other counters
    are always exact.
    """

    object_count: int  # Current versions other than delete markers.
    size_bytes: int  # The bytes of all versions, without ``part_bytes``.
    version_count: int  # Noncurrent versions and delete markers.
    upload_count: int  # Unfinished multipart uploads.
    part_bytes: int  # The bytes of their parts.
    is_counting: bool
    quota: Quota
    snapshot_count: int
    retained_bytes: int  # What snapshots and the window keep. Quotas do not count it.

    @property
    def charged_bytes(self) -> int:
        """The amount that ``quota.size_bytes`` limits."""
        return self.size_bytes + self.part_bytes

    @property
    def charged_objects(self) -> int:
        """The amount that ``quota.object_count`` limits."""
        return self.object_count + self.version_count


class Digests(Struct, frozen=True, kw_only=True):
    """The digests that members compare.

    ``chain`` covers the writes of every entry, and is equal on all nodes at the same index.
    ``record_sum`` covers the current rows regardless of write order, so a scan can recompute it.
    ``kept`` holds the chain at the latest indexes that are divisible by 1,024.
    """

    applied_index: int
    applied_term: int
    chain: bytes
    record_sum: int
    kept: tuple[tuple[int, bytes], ...]


class SnapshotInfo(Struct, frozen=True, kw_only=True):
    """The log position and size of a catalog snapshot."""

    index: int
    term: int
    size_bytes: int


class CatalogRepairResult(NamedTuple):
    """The result of rewriting a damaged catalog (``sos.catalog.integrity.repair``).

    ``last_index`` and ``last_term`` are its log position. ``adds_up`` means that the record sum
    shows no other missing or stale rows.
    """

    last_index: int
    last_term: int
    bodies_lost: int
    adds_up: bool
