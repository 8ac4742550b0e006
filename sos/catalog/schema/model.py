"""The catalog's ids, records and conditions, as immutable values. Pure."""

import hmac
import re
from copy import replace
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple, NewType

from msgspec import Struct

from sos.base import features
from sos.base.crypto.key_wrapping import WrappedKey
from sos.base.names.leading_slash import without_leading_slash
from sos.base.names.node_id import name_of
from sos.base.names.roles import Role
from sos.shared.redundancy import Scheme
from sos.shared.since import Since, StoredEnum

# 16 bytes: the applied index when the upload began (8, big-endian), then 8 more. See
# ``sos.blob.ids``.
BlobId = NewType("BlobId", bytes)
RequestId = NewType("RequestId", bytes)  # 16 bytes: gateway session (8) + counter (8, big-endian)
AccessKeyId = NewType("AccessKeyId", str)
# "name@incarnation", where the incarnation has 16 hex digits. Raft identifies members by it.
NodeId = NewType("NodeId", str)
UploadId = NewType("UploadId", bytes)  # 16 bytes: position number (8, big-endian) + 8 random
AccountId = NewType("AccountId", str)  # A canonical id, or "" for the root account.
CANONICAL_ID: Final = re.compile(r"[0-9a-f]{64}")
# ``Position.number`` of the write, or 0 for the "null" version.
VersionNumber = NewType("VersionNumber", int)
NULL_VERSION: Final = VersionNumber(0)
# The access key and account of unsigned requests. No client can authenticate as either.
ANONYMOUS: Final = AccessKeyId("!anonymous")
NOBODY: Final = AccountId("nobody")
# The root account as an object's owner, where "" means the bucket's owner.
ROOT_ACCOUNT: Final = AccountId("root")
STANDARD_CLASS: Final = "STANDARD"


# --- values ---------------------------------------------------------------------------------------
class ChecksumAlgorithm(StoredEnum):
    """S3's checksum algorithms. The value is the suffix of the header name."""

    # Members are singletons. ``Enum`` would hash the name in Python, three times per PUT on every
    # node.
    __hash__ = object.__hash__

    if TYPE_CHECKING:

        @property
        def value(self) -> str: ...  # type: ignore[override]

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


class Checksum(Struct, frozen=True, kw_only=True):
    """A checksum with a raw, big-endian digest. The enclosing record says if it is COMPOSITE."""

    algorithm: ChecksumAlgorithm
    digest: bytes


class StoredHeaders(Struct, frozen=True, kw_only=True):
    """Headers that are stored and returned as sent (S3 API: PutObject). None means not sent.

    ``user`` holds the ``x-amz-meta-*`` headers without that prefix, in lower case and sorted by
    name.
    """

    content_type: str | None = None
    cache_control: str | None = None
    content_disposition: str | None = None
    content_encoding: str | None = None
    content_language: str | None = None
    expires: str | None = None
    user: tuple[tuple[str, str], ...] = ()
    storage_class: str = STANDARD_CLASS  # Only a label: all classes are stored alike.
    redirect_location: str | None = None  # Where the website port sends a visitor.


class InlineBody(Struct, frozen=True, kw_only=True):
    """A body of at most ``INLINE_BYTES_MAX`` bytes, which the command and the catalog hold."""

    blob: BlobId
    data: bytes


class BlobBody(Struct, frozen=True, kw_only=True):
    """A body that is durable before the command is proposed.

    It has replicas on ``holders``, or a ``scheme`` and all ``fragments``, data before parity.
    """

    blob: BlobId
    size_bytes: int
    crc64: bytes  # The raw CRC64NVME of the whole blob.
    holders: tuple[NodeId, ...]
    scheme: Scheme | None = None
    fragments: tuple[Fragment, ...] = ()


Body = InlineBody | BlobBody


class LockMode(StoredEnum):
    """The mode of a retention (S3 User Guide, Object Lock). The value is stored."""

    GOVERNANCE = 1  # A principal with the bypass permission can override it.
    COMPLIANCE = 2  # No principal can override it.


class ObjectLock(NamedTuple):
    """The retention and legal hold of a version. ``legal_hold`` is None if it was never set."""

    mode: LockMode | None = None
    until_ms: int = 0
    legal_hold: bool | None = None


class Origin(NamedTuple):
    """Marks an imported version, and records which of its metadata a client has changed since."""

    digest: bytes  # Identifies the version at its source.
    has_client_tags: bool = False
    has_client_lock: bool = False
    has_client_acl: bool = False


class EncryptionMode(StoredEnum):
    """Whose key protects the data key of an object. The value is stored."""

    SSE_S3 = 1  # The cluster's master key.
    SSE_C = 2  # A key that the client sends with each request.


class KmsLabel(StoredEnum):
    """Marks SSE-S3 that is reported as ``aws:kms``. It does not affect the cipher or the keys."""

    WITHOUT_BUCKET_KEY = 1, Since(features.LEVEL_TRUSTED_TIME)
    WITH_BUCKET_KEY = 2, Since(features.LEVEL_TRUSTED_TIME)


class Encryption(NamedTuple):
    """The wrapped data key of an encrypted object or upload (docs/internals/formats.md).

    A rotation of the master key replaces ``key_id`` and ``wrapped_key``, and keeps ``salt``.
    """

    mode: EncryptionMode
    key_id: str  # The id of the master key, or "" for SSE-C.
    wrapped_key: bytes
    salt: bytes  # Random. It is also the salt of the body, unless the object has parts.
    kms_label: Annotated[KmsLabel | None, Since(features.LEVEL_TRUSTED_TIME)] = None


class ObjectRecord(Struct, frozen=True, kw_only=True):
    """A current or noncurrent version of a key.

    The fields after ``commit_index`` nearly always have their defaults, and are then not stored.
    """

    blob: BlobId | None  # None for an empty object.
    inline: bool  # Whether the bytes are in the catalog's table of inline bodies.
    size_bytes: int
    etag: str  # Without quotes.
    md5: bytes
    modified_ms: int
    checksum: Checksum
    headers: StoredHeaders
    commit_index: int  # The index of the log entry that wrote the version.
    # ``Position.number`` of the write, or 0 if the bucket had never been versioned.
    number: int = 0
    is_null: bool = True  # Whether the version id is "null". Otherwise it encodes ``number``.
    is_marker: bool = False  # A delete marker has no bytes and no headers.
    older: int = 0  # In a current version, the number of noncurrent versions of the key.
    null_order: int = 0  # In a current version, the ``order`` of the noncurrent null version, or 0.
    composite: bool = False  # Whether the checksum is computed from the checksums of the parts.
    # The parts that clients see. The result of a CopyObject has none, even if it has a manifest.
    part_count: int = 0
    manifest: UploadId | None = None  # The upload whose parts hold the bytes.
    tags: tuple[tuple[str, str], ...] = ()
    acl: str = ""  # The name of a canned ACL, or "" for private.
    owner: AccountId = AccountId("")  # "" means the bucket's owner.
    lock: ObjectLock | None = None
    origin: Origin | None = None  # None unless the version was imported.
    encryption: Encryption | None = None  # ``size_bytes`` is the size of the plaintext.

    @property
    def order(self) -> int:
        """The sort key among the versions of a key. A greater order is newer."""
        return self.number or self.commit_index << 16

    @property
    def version(self) -> VersionNumber:
        """The number that the version id encodes."""
        return NULL_VERSION if self.is_null else VersionNumber(self.number)


class Versioning(StoredEnum):
    """The versioning state of a bucket (S3 API: PutBucketVersioning). The value is stored."""

    NEVER = 0
    ENABLED = 1
    SUSPENDED = 2


# A stored policy starts like this if it needs identities (``sos.s3.access.policy.binding``).
BOUND_POLICY_START: Final = b'{"Bindings":'
# It starts like this if it has the notes of ``sos.s3.access.policy.namesakes``.
CARRIED_POLICY_START: Final = BOUND_POLICY_START + b'{"!'


class BucketSetting(StoredEnum):
    """A kind of bucket configuration document. Each has its own row. The value is stored.

    Each member needs its feature level, and a declaration in ``bucket_aspects``.
    """

    TAGGING = 1, Since(features.LEVEL_MULTIPART)
    CORS = 2, Since(features.LEVEL_MULTIPART)
    LIFECYCLE = 3, Since(features.LEVEL_ACCESS_CONTROL)
    POLICY = 4, Since(features.LEVEL_ACCESS_CONTROL)
    ACL = 5, Since(features.LEVEL_ACCESS_CONTROL)
    OWNERSHIP = 6, Since(features.LEVEL_ACCESS_CONTROL)
    PUBLIC_ACCESS_BLOCK = 7, Since(features.LEVEL_ACCESS_CONTROL)
    # This setting enables object lock and is never removed.
    OBJECT_LOCK = 8, Since(features.LEVEL_ACCESS_CONTROL)
    # While it is set, no new object is stored in clear.
    ENCRYPTION = 9, Since(features.LEVEL_QUOTAS)
    # Only the commands of the change feed write this setting.
    CHANGES = 10, Since(features.LEVEL_TRANSACTIONS)
    NOTIFICATION = 11, Since(features.LEVEL_TRANSACTIONS)
    WEBSITE = 12, Since(features.LEVEL_ENCODED_BODIES)
    # While it is set, no key of the bucket begins with a slash.
    LEADING_SLASH = 13, Since(features.LEVEL_LEADING_SLASH)


_LEADING_SLASH_BIT: Final = 1 << BucketSetting.LEADING_SLASH.value
_MIRROR_BIT: Final = 1  # In ``BucketRecord.configured``, where no setting has this bit.


class Quota(Struct, frozen=True, kw_only=True):
    """The limits of a bucket. None means no limit.

    ``size_bytes`` limits the bytes of all versions and of the parts of unfinished uploads.
    ``object_count`` limits the number of all versions, including delete markers.
    """

    size_bytes: int | None = None
    object_count: int | None = None


class Window(NamedTuple):
    """Keeps every state of a bucket from the number ``floor`` and the time ``since_ms`` on."""

    keep_s: int
    opened: int  # ``Position.number`` of the command that opened the window.
    floor: int
    since_ms: int
    unmarked_s: int = 0  # The second after the newest time mark.


class History(NamedTuple):
    """What a bucket keeps of its past (docs/internals/catalog.md)."""

    snapshot_count: int = 0
    newest: int = 0  # The greatest number of a snapshot.
    image_count: int = 0
    retained_bytes: int = 0  # The size of all before-images, even if they share their bytes.
    window: Window | None = None


class Switch(NamedTuple):
    """Readers see the keys that start with ``prefix`` as they were at ``number``."""

    prefix: str
    number: int


class BucketRecord(Struct, frozen=True, kw_only=True):
    """A bucket and its counters, which every write updates in the same transaction.

    ``object_count`` counts current versions other than delete markers. ``size_bytes`` covers all
    versions. The fields after ``bucket_id`` are not stored if they all have their defaults.
    """

    name: str
    created_ms: int
    object_count: int
    size_bytes: int
    # ``Position.number`` of the creation. Object rows include it, so a recreated bucket starts
    # empty.
    bucket_id: int
    versioning: Versioning = Versioning.NEVER
    version_count: int = 0  # Noncurrent versions and current delete markers.
    owner: AccountId = AccountId("")
    # ``Position.number`` of the last change to the access settings, or 0 if there was none.
    access_epoch: int = 0
    configured: int = 0  # Bit ``1 << setting.value`` is set for each stored ``BucketSetting``.
    upload_count: int = 0  # Multipart uploads in progress.
    quota: Quota | None = None  # If present, it has at least one limit.
    history: History | None = None
    switch: Switch | None = None

    def has(self, setting: BucketSetting) -> bool:
        return bool(self.configured & 1 << setting.value)

    @property
    def setting_count(self) -> int:
        return (self.configured & ~_MIRROR_BIT).bit_count()

    def with_mirroring(self, *, is_mirror: bool) -> BucketRecord:
        settings = self.configured & ~_MIRROR_BIT
        return replace(self, configured=settings | _MIRROR_BIT if is_mirror else settings)

    @property
    def is_mirror(self) -> bool:
        return bool(self.configured & _MIRROR_BIT)

    @property
    def drops_leading_slash(self) -> bool:
        return bool(self.configured & _LEADING_SLASH_BIT)

    def stored_key(self, key: str) -> str:
        """Return the key that a request for ``key`` names in this bucket."""
        return without_leading_slash(key) if self.configured & _LEADING_SLASH_BIT else key

    @property
    def window(self) -> Window | None:
        return None if self.history is None else self.history.window

    @property
    def keeps_history(self) -> bool:
        """Whether the bucket has a snapshot or a window."""
        history = self.history
        return history is not None and (history.snapshot_count > 0 or history.window is not None)


class Fragment(NamedTuple):
    """One file of an encoded blob. ``holder`` is None once the file is reported as lost."""

    blob: BlobId
    size_bytes: int
    crc64: bytes
    holder: NodeId | None

    def record(self, parent: BlobId) -> BlobRecord:
        """Return the fragment's own row, whose one reference is the parent."""
        return BlobRecord(
            blob=self.blob,
            size_bytes=self.size_bytes,
            crc64=self.crc64,
            reference_count=1,
            inline=False,
            holders=() if self.holder is None else (self.holder,),
            parent=parent,
        )


class BlobRecord(Struct, frozen=True, kw_only=True):
    """A reference-counted blob. At zero references it is forgotten and cannot be referenced again.

    ``holders`` lists, sorted by name, every node that reported a replica. That includes
    non-members: a learner collects replicas before it votes, and a removed member stays listed
    until the blob is deleted. Inline blobs have no ``crc64`` and no holders.

    An encoded blob has a ``scheme`` and ``fragments``, data before parity, and no ``holders``. Each
    fragment also has a row of its own, which names the encoded blob as its ``parent``.
    """

    blob: BlobId
    size_bytes: int
    crc64: bytes
    reference_count: int
    inline: bool
    holders: tuple[NodeId, ...] = ()
    scheme: Scheme | None = None
    fragments: tuple[Fragment, ...] = ()
    parent: BlobId | None = None
    is_exempt: bool = False  # Its bucket has opted out of erasure coding.

    @property
    def is_replicated(self) -> bool:
        """Whether the blob is neither encoded nor a fragment."""
        return self.scheme is None and self.parent is None

    @property
    def nodes(self) -> tuple[NodeId, ...]:
        """The sorted holders of the replicas or of the fragments. No node has two fragments."""
        if self.scheme is None:
            return self.holders
        return tuple(
            sorted(fragment.holder for fragment in self.fragments if fragment.holder is not None)
        )

    def fragment_records(self) -> list[BlobRecord]:
        return [fragment.record(self.blob) for fragment in self.fragments]


class UploadRecord(Struct, frozen=True, kw_only=True):
    """A multipart upload in progress (S3 API: CreateMultipartUpload)."""

    upload: UploadId
    bucket_id: int
    key: str
    initiated_ms: int
    headers: StoredHeaders
    algorithm: ChecksumAlgorithm | None  # If the client named none, the object gets a CRC64NVME.
    composite: bool  # Whether the object's checksum will be COMPOSITE.
    key_order: int  # ``ObjectRecord.order`` of the key when the upload began, or 0 if absent.
    tags: tuple[tuple[str, str], ...] = ()
    acl: str = ""
    lock: ObjectLock | None = None
    initiator: AccountId = AccountId("")  # Encoded like ``ObjectRecord.owner``.
    encryption: Encryption | None = None


class Extent(NamedTuple):
    """Bytes ``[start, stop)`` of a stored body of ``size_bytes``."""

    blob: BlobId
    inline: bool
    size_bytes: int
    start: int
    stop: int
    crc64: bytes  # The raw CRC64NVME of the range. It may be empty if that is the whole body.


class PartRecord(Struct, frozen=True, kw_only=True):
    """A part of an upload, and later of the completed object."""

    number: int
    blob: BlobId | None  # None if the part is empty or has ``packed_extents``.
    inline: bool
    size_bytes: int
    md5: bytes
    modified_ms: int
    sent: Checksum | None  # The checksum that the client sent.
    # The input to the object's FULL_OBJECT checksum, or None if the upload is COMPOSITE.
    whole: Checksum | None
    salt: bytes = b""  # Empty unless the part is encrypted. ``size_bytes`` counts the plaintext.
    # The bytes of a copied part, unless they are one whole body. Read them with ``extents_of``.
    packed_extents: Annotated[bytes, Since(features.LEVEL_SAFE_DEFAULTS)] = b""


class Expiry(Struct, frozen=True):
    """An expiration time, and the name of the lifecycle rule that sets it."""

    when_ms: int
    rule: str


class Stored(Struct, frozen=True, kw_only=True):
    """The result of a command that stored an object."""

    etag: str
    modified_ms: int
    checksum: Checksum
    commit_index: int
    version: VersionNumber | None = None  # None if the bucket was never versioned.
    composite: bool = False
    # The source version of a copy, if the source bucket was ever versioned.
    source_version: VersionNumber | None = None
    expiry: Expiry | None = None  # Set by the bucket's lifecycle rules.
    encryption_mode: EncryptionMode | None = None
    kms_label: Annotated[KmsLabel | None, Since(features.LEVEL_TRUSTED_TIME)] = None
    # ``Position.skipped``, if the change may be undone and ``version`` does not have its number.
    skipped: Annotated[int, Since(features.LEVEL_SAFE_DEFAULTS)] = 0


class FinishedUpload(Struct, frozen=True, kw_only=True):
    """The outcome of an upload. It is kept for a day, so that a retry gets the same response."""

    bucket_id: int
    key: str
    finished_ms: int
    parts_digest: bytes  # The digest of the completed part list, or empty after an abort.
    result: Stored | None  # None after an abort.


class Manifest(Struct, frozen=True, kw_only=True):
    """The parts of an object in order: their numbers, and the byte offset at which each ends."""

    numbers: tuple[int, ...]
    ends: tuple[int, ...]


class AccessKeyRecord(Struct, frozen=True, kw_only=True):
    """An access key. ``root`` marks the current root key and every former one.

    Unless they are empty, ``buckets`` and ``prefixes`` restrict the key to those buckets and key
    prefixes. With ``objects_only``, the key may write objects but may not create, configure or
    delete buckets. ``revision`` counts the changes of these limits.

    With a master key, ``secret_key`` is empty and ``sealed_secret`` holds the secret.

    A *managed* key is written by ``ChangeIdentities``, and can be deleted and created again. Apply
    gives it a new ``incarnation`` with every new secret. All other keys are *standalone*.
    """

    access_key: AccessKeyId
    secret_key: str
    root: bool
    enabled: bool
    created_ms: int
    name: str = ""  # A display name.
    account: AccountId = AccountId("")
    read_only: bool = False
    buckets: tuple[str, ...] = ()
    prefixes: tuple[str, ...] = ()
    objects_only: bool = False
    expires_ms: int = 0  # 0 if the key never expires.
    revision: int = 0
    sealed_secret: WrappedKey | None = None
    creator: str = ""  # Such as "user alice". Empty if it was not recorded.
    incarnation: int = 0  # 0 for a standalone key, which has none of the fields below.
    user: str = ""  # The owner's unique id, or "" if the key acts for its account.
    active: bool = True  # Unlike ``enabled``, this can be turned on again.
    policy: str = ""  # Narrows the owner's rights, unless it is empty.
    description: str = ""

    @property
    def is_usable(self) -> bool:
        """Whether the key is neither revoked nor inactive."""
        return self.enabled and self.active

    def is_expired(self, now_ms: int) -> bool:
        return 0 < self.expires_ms <= now_ms


class AccountRecord(Struct, frozen=True, kw_only=True):
    """An account, which owns buckets and access keys. The root account has no record."""

    account: AccountId
    name: str
    created_ms: int


def account_number(account: AccountId) -> str:
    """Return the 12-digit number that identifies an account in ARNs."""
    return f"{int(account[:16], 16) % 10**12:012d}"


class Member(Struct, frozen=True, kw_only=True):
    """A node in the member list. ``address`` is the HOST:PORT of its Raft port."""

    node: NodeId
    address: str
    blob_address: str = ""
    s3_address: str = ""
    leaving: bool = False  # A leaving member's replicas do not count toward a write quorum.
    role: Role = Role.VOTER

    @property
    def name(self) -> str:
        return name_of(self.node)

    @property
    def is_voter(self) -> bool:
        """Whether the member counts toward Raft's quorums. Every member counts for blobs."""
        return self.role is not Role.STORAGE


class Removal(Struct, frozen=True, kw_only=True):
    """An incarnation that a committed member list removed. It can never rejoin.

    ``leaving`` is True if an operator decommissioned the member. Otherwise the member lost its disk
    or the cluster was recovered without it, and its name may rejoin automatically with a new
    incarnation (docs/internals/raft.md).
    """

    node: NodeId
    leaving: bool
    role: Role = Role.VOTER  # A member that rejoins automatically gets this role again.


class FormationRecord(Struct, frozen=True, kw_only=True):
    """What all nodes agree on before the cluster exists. It is the catalog at log index 1."""

    cluster_id: bytes  # 16 bytes
    members: tuple[Member, ...]
    root_access_key: AccessKeyId
    root_secret_key: str
    token_secret: bytes  # 32 bytes that authenticate continuation tokens.
    owner_id: str  # The canonical id of the root account, in 64 hex digits.
    region: str
    created_ms: int
    # Replaces ``root_secret_key`` if the cluster was formed with a master key, which it adopts.
    sealed_root_secret: WrappedKey | None = None
    level: int = features.LEVEL_BASE  # The feature level at which the catalog starts.


def account_named(formation: FormationRecord, name: str) -> AccountId:
    """Return the canonical id that the account ``name`` has, or gets when it is created."""
    if name == ROOT_ACCOUNT:
        return AccountId(formation.owner_id)
    digest = hmac.digest(formation.token_secret, b"account " + name.encode(), "sha256")
    return AccountId(digest.hex())


# --- conditions -----------------------------------------------------------------------------------
class WriteCondition(Struct, frozen=True, kw_only=True):
    """The precondition of a write or delete. Apply evaluates it against the current version."""

    if_none_match_any: bool = False  # If-None-Match: *
    if_match: str | None = None  # An ETag without quotes. Only a delete can use "*".


class CopySourceCondition(Struct, frozen=True, kw_only=True):
    """The ``x-amz-copy-source-if-*`` headers. ETags have no quotes and can be "*"."""

    if_match: tuple[str, ...] | None = None
    if_none_match: tuple[str, ...] | None = None
    if_modified_since_s: int | None = None
    if_unmodified_since_s: int | None = None


ALWAYS = WriteCondition()
SOURCE_ALWAYS = CopySourceCondition()
