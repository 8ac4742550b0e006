"""The words of the catalog: records, commands, results and rejections. Frozen values, no behaviour that needs I/O. Pure.

Whatever varies between nodes (time, ids, random) is decided before a command is proposed and travels in it.
"""

from __future__ import annotations

import re
from enum import Enum
from typing import Final, NamedTuple, NewType

from sos.base.values import value

# 16 bytes: applied index when the upload began (8, big-endian) + 8 (``blob/ids.py``).
BlobId = NewType("BlobId", bytes)
RequestId = NewType("RequestId", bytes)  # 16 bytes: gateway session (8) + counter (8, big-endian)
AccessKeyId = NewType("AccessKeyId", str)
# "name@incarnation", incarnation = 16 hex digits; Raft counts by this.
NodeId = NewType("NodeId", str)
UploadId = NewType("UploadId", bytes)  # 16 bytes: position number (8, big-endian) + 8 random
AccountId = NewType("AccountId", str)  # canonical id; "": the root account
CANONICAL_ID: Final = re.compile(r"[0-9a-f]{64}")
VersionNumber = NewType("VersionNumber", int)  # ``Position.number`` of the write; 0 is "null"
NULL_VERSION: Final = VersionNumber(0)
# What a request without a signature is proposed by, and the account that it has: nobody can prove to be either.
ANONYMOUS: Final = AccessKeyId("!anonymous")
NOBODY: Final = AccountId("nobody")
ROOT_ACCOUNT: Final = AccountId("root")  # as the owner of an object, where "" means the bucket's
STANDARD_CLASS: Final = "STANDARD"


# --- values ---------------------------------------------------------------------------------------
class ChecksumAlgorithm(Enum):
    """S3's checksum algorithms; the value is the header suffix."""

    # Each is one object; ``Enum`` would hash its name in Python, three times a PUT on every node.
    __hash__ = object.__hash__

    CRC32 = "crc32"
    CRC32C = "crc32c"
    CRC64NVME = "crc64nvme"
    SHA1 = "sha1"
    SHA256 = "sha256"
    SHA512 = "sha512"
    MD5 = "md5"
    XXHASH64 = "xxhash64"
    XXHASH3 = "xxhash3"
    XXHASH128 = "xxhash128"


@value()
class Checksum:
    """A checksum of bytes (FULL_OBJECT); ``digest`` is raw, big-endian. Of a COMPOSITE one the record says so."""

    algorithm: ChecksumAlgorithm
    digest: bytes


@value()
class StoredHeaders:
    """Headers that are stored and returned as sent (S3 API: PutObject). ``None``: not sent.

    ``user`` holds ``x-amz-meta-*`` without that prefix, names lower-case, in order of name.
    """

    content_type: str | None = None
    cache_control: str | None = None
    content_disposition: str | None = None
    content_encoding: str | None = None
    content_language: str | None = None
    expires: str | None = None
    user: tuple[tuple[str, str], ...] = ()
    storage_class: str = STANDARD_CLASS  # a label: every class is stored in the same way


@value()
class InlineBody:
    """A body of at most ``INLINE_BYTES_MAX`` bytes that travels in the command and lives in the catalog."""

    blob: BlobId
    data: bytes


@value()
class BlobBody:
    """A body that is durable on ``holders`` before the command is proposed."""

    blob: BlobId
    size_bytes: int
    crc64: bytes  # CRC64NVME of the whole blob, raw
    holders: tuple[NodeId, ...]


Body = InlineBody | BlobBody


class LockMode(Enum):
    """How a retention period binds (UG: object-lock). The value is what is stored."""

    GOVERNANCE = 1  # who may, can lift it
    COMPLIANCE = 2  # nobody can


class ObjectLock(NamedTuple):
    """What keeps a version from being deleted. ``legal_hold is None``: nobody ever said."""

    mode: LockMode | None = None
    until_ms: int = 0
    legal_hold: bool | None = None


@value()
class ObjectRecord:
    """A version of a key: the current one, or one of the noncurrent ones below it.

    What follows ``commit_index`` has its default in nearly all records, which then are written without it.
    """

    blob: BlobId | None  # None: empty object, no bytes anywhere
    inline: bool  # True: the bytes are in the catalog, in the table of inline bodies
    size_bytes: int
    etag: str  # without quotes
    md5: bytes
    modified_ms: int
    checksum: Checksum
    headers: StoredHeaders
    commit_index: int  # log index of the entry that wrote it
    # ``Position.number`` of its command; 0: written before the bucket was ever versioned.
    number: int = 0
    is_null: bool = True  # its version id is "null"; else it is made from ``number``
    is_marker: bool = False  # a delete marker: no bytes, no headers
    older: int = 0  # of the current version: how many noncurrent ones the key has
    null_order: int = 0  # of the current version: ``order`` of the noncurrent null version, 0: none
    composite: bool = False  # the checksum is one of the parts' checksums (COMPOSITE)
    part_count: int = 0  # 0: not uploaded in parts
    manifest: UploadId | None = None  # the bytes are the parts of this upload
    tags: tuple[tuple[str, str], ...] = ()
    acl: str = ""  # name of a canned ACL; "": private
    owner: AccountId = AccountId("")  # "": the bucket's
    lock: ObjectLock | None = None

    @property
    def order(self) -> int:
        """Among the versions of its key: greater is newer."""
        return self.number or self.commit_index << 16

    @property
    def version(self) -> VersionNumber:
        """What its version id is made from."""
        return NULL_VERSION if self.is_null else VersionNumber(self.number)


class Versioning(Enum):
    """The versioning state of a bucket (S3 API: PutBucketVersioning). The value is what is stored."""

    NEVER = 0
    ENABLED = 1
    SUSPENDED = 2


class BucketSetting(Enum):
    """A configuration document of a bucket, in a row of its own. The value is what is stored."""

    TAGGING = 1
    CORS = 2
    LIFECYCLE = 3
    POLICY = 4
    ACL = 5
    OWNERSHIP = 6
    PUBLIC_ACCESS_BLOCK = 7
    OBJECT_LOCK = 8  # never removed: the bucket has object lock


@value()
class BucketRecord:
    """A bucket with its counters (kept by every write in the same transaction).

    ``object_count`` counts current versions that are no delete markers; ``size_bytes`` is of all versions.
    What follows ``bucket_id`` has its default in most records, which then are written without it.
    """

    name: str
    created_ms: int
    object_count: int
    size_bytes: int
    bucket_id: int  # ``Position.number`` of its creation; keys of objects carry it: a re-created bucket is new
    versioning: Versioning = Versioning.NEVER
    version_count: int = 0  # noncurrent versions, and current delete markers
    owner: AccountId = AccountId("")
    # ``Position.number`` of the last change of who may do what; 0: as created.
    access_epoch: int = 0
    configured: int = 0  # bit ``1 << setting.value`` for each ``BucketSetting`` that has a row
    upload_count: int = 0  # multipart uploads in progress


@value()
class BlobRecord:
    """A counted blob. Only ``reference_count == 0`` forgets it, and then it is never named again.

    ``holders`` holds every node that reported a copy, in order of name, also nodes that are no members (a learner
    collects them before it votes; those of a removed member go with the blob). Inline blobs have no ``crc64``
    and no holders.
    """

    blob: BlobId
    size_bytes: int
    crc64: bytes
    reference_count: int
    inline: bool
    holders: tuple[NodeId, ...] = ()


@value()
class UploadRecord:
    """A multipart upload in progress (S3 API: CreateMultipartUpload)."""

    upload: UploadId
    bucket_id: int
    key: str
    initiated_ms: int
    headers: StoredHeaders
    algorithm: ChecksumAlgorithm | None  # None: the client named none; the object gets a CRC64NVME
    composite: bool  # of checksums of the parts
    key_order: int  # ``ObjectRecord.order`` of the current version then; 0: the key was absent
    tags: tuple[tuple[str, str], ...] = ()
    acl: str = ""
    lock: ObjectLock | None = None
    initiator: AccountId = AccountId("")  # as ``ObjectRecord.owner``


@value()
class PartRecord:
    """A part of an upload, and later of the object that it became."""

    number: int
    blob: BlobId | None  # None: no bytes
    inline: bool
    size_bytes: int
    md5: bytes
    modified_ms: int
    sent: Checksum | None  # what the client sent with it
    # What a FULL_OBJECT checksum is combined from; None: the upload is COMPOSITE.
    whole: Checksum | None


class Expiry(NamedTuple):
    """When something goes, and the name of the lifecycle rule that says so."""

    when_ms: int
    rule: str


@value()
class Stored:
    """PutObject and CopyObject took effect."""

    etag: str
    modified_ms: int
    checksum: Checksum
    commit_index: int
    version: VersionNumber | None = None  # None: the bucket was never versioned
    composite: bool = False
    # Of a copy, if the source's bucket was ever versioned.
    source_version: VersionNumber | None = None
    expiry: Expiry | None = None  # by the bucket's lifecycle


@value()
class FinishedUpload:
    """What became of an upload: kept for a day, so that whoever asks again gets the same answer (s3.md 7)."""

    bucket_id: int
    key: str
    finished_ms: int
    parts_digest: bytes  # of the list in its CompleteMultipartUpload; empty: it was aborted
    result: Stored | None  # None: it was aborted


@value()
class Manifest:
    """The parts of an object in order: their numbers, and where each ends in the object, in bytes."""

    numbers: tuple[int, ...]
    ends: tuple[int, ...]


@value()
class AccessKeyRecord:
    """An access key. ``root`` marks the current root key and every former one.

    A key is limited to ``buckets``, and in each to keys with one of ``prefixes``; empty: not limited.
    ``objects_only``: the key may write objects, but may not create, configure or delete buckets.
    """

    access_key: AccessKeyId
    secret_key: str
    root: bool
    enabled: bool
    created_ms: int
    name: str = ""  # for people
    account: AccountId = AccountId("")
    read_only: bool = False
    buckets: tuple[str, ...] = ()
    prefixes: tuple[str, ...] = ()
    objects_only: bool = False


@value()
class AccountRecord:
    """An account: it owns buckets, and has access keys. The root account has no record."""

    account: AccountId
    name: str
    created_ms: int


def account_number(account: AccountId) -> str:
    """The 12 digits that resource names and clients call an account by."""
    return f"{int(account[:16], 16) % 10**12:012d}"


@value()
class Member:
    """One voter of the member list in force. ``address`` is HOST:PORT of the node port (Raft)."""

    node: NodeId
    name: str
    address: str
    blob_address: str
    s3_address: str
    leaving: bool = False  # counts for no blob quorum any more (protocols.md 3.6)


@value()
class Removal:
    """An incarnation that a committed list removed: it never comes back.

    ``leaving``: it was marked so before, an operator took the member out. Else it had lost its disk or its cluster
    was recovered without it, and its name may come back by itself under a new incarnation (protocols.md 3.3).
    """

    node: NodeId
    leaving: bool


@value()
class FormationRecord:
    """What all nodes agree on before the cluster exists; the catalog's state at log index 1."""

    cluster_id: bytes  # 16 bytes
    members: tuple[Member, ...]
    root_access_key: AccessKeyId
    root_secret_key: str
    token_secret: bytes  # 32 bytes; authenticates listing tokens
    owner_id: str  # 64 hex digits: canonical id of the root account
    region: str
    created_ms: int


# --- conditions -----------------------------------------------------------------------------------
@value()
class WriteCondition:
    """S3's conditions on writes and deletes (s3.md 4.3), judged in apply against the current version."""

    if_none_match_any: bool = False  # If-None-Match: *
    if_match: str | None = None  # ETag without quotes; "*" only for deletes


@value()
class CopySourceCondition:
    """``x-amz-copy-source-if-*`` (s3.md 4.2). ETags without quotes, "*" allowed; times in whole seconds."""

    if_match: tuple[str, ...] | None = None
    if_none_match: tuple[str, ...] | None = None
    if_modified_since_s: int | None = None
    if_unmodified_since_s: int | None = None


ALWAYS = WriteCondition()
SOURCE_ALWAYS = CopySourceCondition()
