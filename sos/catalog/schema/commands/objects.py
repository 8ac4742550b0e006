"""The commands that write, copy, delete and change objects. Pure."""

from typing import Annotated, NamedTuple

from msgspec import Struct

from sos.base.features import LEVEL_SAFE_DEFAULTS, LEVEL_TRUSTED_TIME
from sos.catalog.schema.fields import BucketName, Codec, Md5, ObjectKey, Tags, text
from sos.catalog.schema.footprints import footprint, own_key
from sos.catalog.schema.model import (
    ALWAYS,
    SOURCE_ALWAYS,
    STANDARD_CLASS,
    AccessKeyId,
    AccountId,
    Body,
    Checksum,
    CopySourceCondition,
    Encryption,
    LockMode,
    ObjectLock,
    StoredHeaders,
    UploadId,
    VersionNumber,
    WriteCondition,
)
from sos.shared.since import Since


@footprint(own_key)
class PutObject(Struct, frozen=True, kw_only=True):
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
    is_form: Annotated[bool, Since(LEVEL_SAFE_DEFAULTS)] = False  # This only names the event.


class NewBytes(Struct, frozen=True, kw_only=True):
    """A rewritten body of a whole object, and its MD5, whose hex form is the ETag."""

    body: Body | None
    md5: Md5


class SharedParts(NamedTuple):
    """The manifest of a multipart source, and the MD5 of its bytes, whose hex form is the ETag."""

    manifest: UploadId
    md5: Md5


class SeenSource(NamedTuple):
    """The tags and ACL that authorized a copy. They can change without a new source version."""

    tags: Tags
    acl: str


@footprint(own_key)
class CopyObject(Struct, frozen=True, kw_only=True):
    """Make ``key`` share the source's blob. Apply looks up the source, so no blob id is included.

    - ``headers``, ``checksum`` and ``tags`` keep the source's value if they are None.
    - ``expect_commit_index`` identifies the source version that the proposer read, for example to
      recompute a checksum. Apply returns SOURCE_CHANGED if that version is no longer current, or if
      the source differs from ``seen_source``.
    - ``changes_something`` allows a copy onto itself. S3 requires the REPLACE directive, a storage
      class, a checksum algorithm, a source version or If-Match for that.
    - ``new`` holds the bytes of the source, rewritten as one body. That is needed to encrypt or
      decrypt, and for an encrypted multipart source.
    - ``shared_parts`` lets the copy share the parts of a multipart source. The copy shows no parts,
      so it also needs a ``checksum`` of the whole object.
    - ``encryption`` is that of the copy. Without ``new``, it holds the data key of the source.
    """

    access_key: AccessKeyId
    source_bucket: BucketName
    source_key: ObjectKey
    bucket: BucketName
    key: ObjectKey
    modified_ms: int
    headers: StoredHeaders | None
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
    shared_parts: Annotated[SharedParts | None, Since(LEVEL_SAFE_DEFAULTS)] = None


@footprint(own_key)
class DeleteObject(Struct, frozen=True, kw_only=True):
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


class DeleteEntry(Struct, frozen=True, kw_only=True):
    """One key of a DeleteObjects.

    A version id that SOS issued, including "null", is given as ``version``. Otherwise
    ``version_id`` is None, "null", or an id that was never issued.

    An entry with ``size_bytes`` describes the version that it deletes, so ``etag`` is compared with
    that version too. Without a size, ``etag`` is compared with the current version.
    """

    key: ObjectKey
    etag: str | None = None
    version_id: str | None = None
    version: VersionNumber | None = None
    own_objects_only: bool = False
    size_bytes: Annotated[int | None, Since(LEVEL_TRUSTED_TIME)] = None


@footprint(lambda command: [(command.bucket, entry.key) for entry in command.entries])
class DeleteObjects(Struct, frozen=True, kw_only=True):
    """Delete many keys or versions at one log position."""

    access_key: AccessKeyId
    bucket: BucketName
    entries: tuple[DeleteEntry, ...]
    modified_ms: int = 0  # The time of any delete markers and events.
    access_epoch: int = 0
    bypasses: bool = False
    if_deleted: bool = False  # An entry fails if its key has a current object.


@footprint(own_key)
class PutObjectTags(Struct, frozen=True, kw_only=True):
    """Replace the tags of a version without creating a new version."""

    access_key: AccessKeyId
    bucket: BucketName
    key: ObjectKey
    tags: Tags
    version: VersionNumber | None = None
    access_epoch: int = 0
    modified_ms: int = 0  # The time of the event, if the bucket records its changes.


@footprint(own_key)
class PutObjectAcl(Struct, frozen=True, kw_only=True):
    """Replace the canned ACL of a version. The ``seen_*`` values authorized the request."""

    access_key: AccessKeyId
    bucket: BucketName
    key: ObjectKey
    acl: str
    seen_acl: str
    seen_owner: Annotated[AccountId, Codec(text)]  # It can also be "" or "root".
    version: VersionNumber | None = None
    access_epoch: int = 0
    # An import or a restore corrects its own copy, which does not count as a client's change.
    is_correction: Annotated[bool, Since(LEVEL_SAFE_DEFAULTS)] = False


@footprint(own_key)
class PutObjectLock(Struct, frozen=True, kw_only=True):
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


@footprint(lambda command: [(command.bucket, due.key) for due in command.versions])
class Expire(Struct, frozen=True, kw_only=True):
    """The candidates that a lifecycle scan found due at ``now_ms``. Apply checks each one again."""

    bucket: BucketName
    now_ms: int
    versions: tuple[DueVersion, ...] = ()
    uploads: tuple[DueUpload, ...] = ()
