"""What may be asked of the catalog: one value per command. Everything that varies between nodes travels in it. Pure."""

from __future__ import annotations

from typing import Final, NamedTuple

from sos.base.features import FOURTH
from sos.base.values import value
from sos.catalog.schema.model import (
    ALWAYS,
    SOURCE_ALWAYS,
    STANDARD_CLASS,
    AccessKeyId,
    AccountId,
    BlobId,
    Body,
    BucketSetting,
    Checksum,
    ChecksumAlgorithm,
    CopySourceCondition,
    LockMode,
    NodeId,
    ObjectLock,
    RequestId,
    StoredHeaders,
    UploadId,
    Versioning,
    VersionNumber,
    WriteCondition,
)


@value()
class CreateBucket:
    """The bucket belongs to the account of the key. ``settings``: documents that it begins with."""

    access_key: AccessKeyId
    bucket: str
    created_ms: int
    settings: tuple[tuple[BucketSetting, bytes], ...] = ()


@value()
class DeleteBucket:
    """``abandons_uploads``: those in progress end now, but their rows go with later entries (docs/decisions/0113)."""

    access_key: AccessKeyId
    bucket: str
    access_epoch: int = 0
    abandons_uploads: bool = False


@value()
class PutObject:
    """Point ``key`` at a body. ``body is None``: an empty object.

    ``spares_others``, here and below: what lets the account write lets it replace or delete only objects of its own.
    """

    access_key: AccessKeyId
    bucket: str
    key: str
    body: Body | None
    etag: str
    md5: bytes
    modified_ms: int
    checksum: Checksum
    headers: StoredHeaders
    condition: WriteCondition = ALWAYS
    tags: tuple[tuple[str, str], ...] = ()
    acl: str = ""
    access_epoch: int = 0  # of the bucket when the request was admitted; apply refuses another
    lock: ObjectLock | None = None
    spares_others: bool = False


@value()
class NewBytes:
    """The whole bytes of an object as they were written anew, and their MD5 (its hex form is the ETag)."""

    body: Body | None
    md5: bytes


class SeenSource(NamedTuple):
    """What the source of a copy said when the request was admitted by it; it can change while the version stays."""

    tags: tuple[tuple[str, str], ...]
    acl: str


@value()
class CopyObject:
    """Point ``key`` at the source's blob. Apply looks the source row up: blob ids never travel here.

    ``expect_commit_index``: the source version whose bytes the proposer read beforehand (to recompute a
    checksum); apply refuses with SOURCE_CHANGED when it is not current. ``headers is None``: keep the source's.
    ``checksum is None``: keep the source's. ``changes_something``: False when nothing in the request makes a
    copy onto itself legal (s3.md 1.1.6: REPLACE, a storage class, a checksum algorithm, a source version, If-Match).
    ``source_version is None``: the current one. ``tags is None``: keep the source's. ``new``: the bytes of a source
    that was uploaded in parts, written anew as one object. ``seen_source``: apply refuses with SOURCE_CHANGED if it
    says anything else now.
    """

    access_key: AccessKeyId
    source_bucket: str
    source_key: str
    bucket: str
    key: str
    modified_ms: int
    headers: StoredHeaders | None
    checksum: Checksum | None
    expect_commit_index: int | None = None
    changes_something: bool = True
    source_condition: CopySourceCondition = SOURCE_ALWAYS
    condition: WriteCondition = ALWAYS
    source_version: VersionNumber | None = None
    tags: tuple[tuple[str, str], ...] | None = None
    acl: str = ""
    new: NewBytes | None = None
    access_epoch: int = 0
    source_access_epoch: int = 0
    lock: ObjectLock | None = None
    spares_others: bool = False
    seen_source: SeenSource | None = None
    storage_class: str = STANDARD_CLASS  # of the copy; the class in ``headers`` is not used


@value()
class DeleteObject:
    """``version is None``: the key, else that version for good. ``bypasses``: a retention of GOVERNANCE does not bind."""

    access_key: AccessKeyId
    bucket: str
    key: str
    condition: WriteCondition = ALWAYS
    modified_ms: int = 0  # of the delete marker, if the bucket's versioning makes one
    version: VersionNumber | None = None
    access_epoch: int = 0
    bypasses: bool = False
    spares_others: bool = False


@value()
class DeleteEntry:
    """One key of a DeleteObjects. ``version_id``: "null", None, or anything else = never issued.

    ``version``: of an id that was issued, also "null"; then ``version_id`` is None.
    """

    key: str
    etag: str | None = None
    version_id: str | None = None
    version: VersionNumber | None = None
    spares_others: bool = False


@value()
class DeleteObjects:
    access_key: AccessKeyId
    bucket: str
    entries: tuple[DeleteEntry, ...]
    modified_ms: int = 0  # of delete markers
    access_epoch: int = 0
    bypasses: bool = False


@value()
class ReportHolders:
    """``node`` reports its own copies. Apply ignores a sequence not above the last one of this incarnation."""

    node: NodeId
    sequence: int
    gained: tuple[BlobId, ...]
    lost: tuple[BlobId, ...]
    # Also what it was never counted for: a new member that could not get it.
    owes_lost: bool = False


@value()
class RaiseSweepFloor:
    """Uncommitted blobs whose id starts below ``floor_index`` may be swept, and never named any more."""

    floor_index: int


@value()
class RaiseLevel:
    """Every member applies ``level`` (``sos.base.features``), and nobody goes back to a release before it: use what it brought."""

    level: int = FOURTH  # or FIFTH or SEVENTH; the others came with commands of their own


@value()
class CreateAccessKey:
    """Limits and account as in ``AccessKeyRecord``."""

    access_key: AccessKeyId
    secret_key: str
    created_ms: int
    name: str = ""
    read_only: bool = False
    buckets: tuple[str, ...] = ()
    prefixes: tuple[str, ...] = ()
    account: AccountId = AccountId("")
    objects_only: bool = False


@value()
class RotateRootKey:
    """Make a new pair the root key and revoke ``replaces``, which must be the current root key."""

    access_key: AccessKeyId
    secret_key: str
    created_ms: int
    replaces: AccessKeyId


@value()
class CreateAccount:
    account: AccountId
    name: str
    created_ms: int


@value()
class RevokeAccessKey:
    access_key: AccessKeyId


class DueVersion(NamedTuple):
    """A version that ``rule`` of the bucket's lifecycle was found to let go; ``version is None``: the current one."""

    key: str
    rule: int  # its place among the rules
    version: VersionNumber | None = None


class DueUpload(NamedTuple):
    """A multipart upload that ``rule`` was found to abort."""

    upload: UploadId
    rule: int


@value()
class Expire:
    """What a walk found due at ``now_ms``. A hint: apply judges each by the rules and versions that it finds."""

    bucket: str
    now_ms: int
    versions: tuple[DueVersion, ...] = ()
    uploads: tuple[DueUpload, ...] = ()


@value()
class SetVersioning:
    """Enable or suspend; there is no way back to never."""

    access_key: AccessKeyId
    bucket: str
    versioning: Versioning
    access_epoch: int = 0


@value()
class PutBucketSetting:
    """Set a configuration document of a bucket; ``document is None``: remove it. What it says, the S3 layer knows."""

    access_key: AccessKeyId
    bucket: str
    setting: BucketSetting
    document: bytes | None
    access_epoch: int = 0


@value()
class PutObjectTags:
    """Replace the tags of a version (None: of the current one); it stays the version it is."""

    access_key: AccessKeyId
    bucket: str
    key: str
    tags: tuple[tuple[str, str], ...]
    version: VersionNumber | None = None
    access_epoch: int = 0


@value()
class PutObjectAcl:
    """Another canned ACL for a version; ``seen_*``: what it was when the request was admitted by it."""

    access_key: AccessKeyId
    bucket: str
    key: str
    acl: str
    seen_acl: str
    seen_owner: AccountId
    version: VersionNumber | None = None
    access_epoch: int = 0


@value()
class PutObjectLock:
    """Set the retention of a version (None: of the current one), or, if ``legal_hold`` is not None, its legal hold."""

    access_key: AccessKeyId
    bucket: str
    key: str
    now_ms: int
    mode: LockMode | None = None  # None: no retention any more
    until_ms: int = 0
    legal_hold: bool | None = None
    bypasses: bool = False
    version: VersionNumber | None = None
    access_epoch: int = 0


@value()
class CreateUpload:
    """Begin a multipart upload; its id is made of the position and ``random`` (8 bytes)."""

    access_key: AccessKeyId
    bucket: str
    key: str
    random: bytes
    initiated_ms: int
    headers: StoredHeaders
    algorithm: ChecksumAlgorithm | None = None
    composite: bool = False
    tags: tuple[tuple[str, str], ...] = ()
    acl: str = ""
    access_epoch: int = 0
    lock: ObjectLock | None = None


@value()
class UploadPart:
    """Set part ``number`` of an upload; one that is there is replaced."""

    access_key: AccessKeyId
    bucket: str
    key: str
    upload: UploadId
    number: int
    body: Body | None
    md5: bytes
    modified_ms: int
    sent: Checksum | None
    whole: Checksum | None
    access_epoch: int = 0


@value()
class ListedPart:
    """One part in the document of a CompleteMultipartUpload. ``etag`` without quotes."""

    number: int
    etag: str
    checksum: Checksum | None = None


@value()
class CompleteUpload:
    """Make an object of the listed parts. What is None was not said by the client."""

    access_key: AccessKeyId
    bucket: str
    key: str
    upload: UploadId
    parts: tuple[ListedPart, ...]
    modified_ms: int
    condition: WriteCondition = ALWAYS
    checksum: Checksum | None = None  # of the whole object
    composite: bool | None = None
    size_bytes: int | None = None
    access_epoch: int = 0
    spares_others: bool = False


@value()
class AbortUpload:
    access_key: AccessKeyId
    bucket: str
    key: str
    upload: UploadId
    aborted_ms: int
    access_epoch: int = 0


FINGERPRINT_BYTES: Final = 32
ConditionalWrite = PutObject | CopyObject | DeleteObject | DeleteObjects | CompleteUpload


@value()
class Idempotent:
    """A write that takes effect at most once among all commands with the same ``fingerprint``."""

    fingerprint: bytes
    now_ms: int
    write: ConditionalWrite


Command = (
    CreateBucket
    | DeleteBucket
    | PutObject
    | CopyObject
    | DeleteObject
    | DeleteObjects
    | ReportHolders
    | RaiseSweepFloor
    | RaiseLevel
    | CreateAccessKey
    | RevokeAccessKey
    | RotateRootKey
    | Expire
    | CreateAccount
    | SetVersioning
    | PutBucketSetting
    | PutObjectTags
    | PutObjectAcl
    | PutObjectLock
    | CreateUpload
    | UploadPart
    | CompleteUpload
    | AbortUpload
    | Idempotent
)


@value()
class Operation:
    """One command as it stands in a log entry, with what makes a resend harmless."""

    request_id: RequestId
    first_index: int  # the core's applied index when first proposed; resends keep it
    command: bytes  # encoded by ``catalog.codec.encode_command``


@value()
class Position:
    """Where in the log a command stands: the entry's index and its place among the entry's operations."""

    index: int
    ordinal: int  # below 2 ** 16
    # Of the last `sos recover`, which may have lost entries: their indexes come again, their numbers must not (decision 106).
    epoch: int = 0

    @property
    def number(self) -> int:
        """One number per command, in log order; it fits 63 bits for 2 ** 46 entries."""
        return (min(self.epoch, 1 << 46) + self.index) << 16 | self.ordinal
