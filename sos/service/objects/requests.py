"""The arguments and results of the object and multipart services."""

from collections.abc import AsyncGenerator, Sequence
from typing import TYPE_CHECKING, NamedTuple, Protocol

from msgspec import Struct

from sos.catalog.schema.commands import ListedPart
from sos.catalog.schema.model import (
    ALWAYS,
    SOURCE_ALWAYS,
    STANDARD_CLASS,
    AccessKeyId,
    Checksum,
    ChecksumAlgorithm,
    CopySourceCondition,
    Expiry,
    LockMode,
    ObjectLock,
    ObjectRecord,
    StoredHeaders,
    UploadId,
    VersionNumber,
    WriteCondition,
)
from sos.service.encryption.key_requests import CustomerKey, EncryptionRequest

if TYPE_CHECKING:
    from sos.blob.location import Stripe
    from sos.blob.rpc.handshake import PeerAddress
    from sos.service.encryption.keys import DataKey
    from sos.service.objects.parts import PartSpan


class ObjectRef(NamedTuple):
    """The caller's access key and an object. A ``version`` of None means the current version."""

    access_key: AccessKeyId
    bucket: str
    key: str
    version: VersionNumber | None = None


class Invocation(Struct, frozen=True):
    """One call of an SDK. All of its attempts carry the same ``id``."""

    id: str
    is_first_attempt: bool = False  # Also False if the client does not number its attempts.


class PutRequest(Struct, frozen=True):
    """A PutObject without its body."""

    target: ObjectRef
    headers: StoredHeaders
    condition: WriteCondition = ALWAYS
    tags: tuple[tuple[str, str], ...] = ()
    lock: ObjectLock | None = None
    # In all requests, only conditional writes have an invocation.
    invocation: Invocation | None = None
    encryption: EncryptionRequest | None = None
    is_form: bool = False


class CopyRequest(Struct, frozen=True, kw_only=True):
    """A CopyObject.

    If ``headers`` is None, the source's are kept. An ``algorithm`` makes the service read the bytes
    and compute a new checksum.
    """

    target: ObjectRef
    source: ObjectRef
    headers: StoredHeaders | None
    source_condition: CopySourceCondition = SOURCE_ALWAYS
    condition: WriteCondition = ALWAYS
    changes_something: bool = False  # Whether a copy onto itself is legal.
    algorithm: ChecksumAlgorithm | None = None
    tags: tuple[tuple[str, str], ...] | None = None  # None keeps the source's tags.
    lock: ObjectLock | None = None  # Never taken from the source.
    redirect_location: str | None = None  # Never taken from the source.
    storage_class: str = STANDARD_CLASS  # Never taken from the source.
    invocation: Invocation | None = None
    encryption: EncryptionRequest | None = None
    names_encryption: bool = (
        False  # Otherwise the source's can replace a default in ``encryption``.
    )
    source_customer_key: CustomerKey | None = None


class CreateUploadRequest(Struct, frozen=True):
    """A CreateMultipartUpload. ``algorithm`` is None if the client named no checksum algorithm."""

    target: ObjectRef
    headers: StoredHeaders
    algorithm: ChecksumAlgorithm | None
    composite: bool
    tags: tuple[tuple[str, str], ...] = ()
    lock: ObjectLock | None = None
    encryption: EncryptionRequest | None = None


class LockRequest(Struct, frozen=True):
    """A PutObjectLegalHold if ``legal_hold`` is set, and otherwise a PutObjectRetention.

    A retention without a ``mode`` removes the retention.
    """

    target: ObjectRef
    mode: LockMode | None = None
    until_ms: int = 0
    legal_hold: bool | None = None
    bypasses: bool = False


class PartCopyRequest(Struct, frozen=True):
    """An UploadPartCopy. ``span`` is bytes ``[start, stop)`` of the source, or None for all."""

    target: ObjectRef
    number: int
    source: ObjectRef
    span: tuple[int, int] | None
    source_condition: CopySourceCondition
    customer_key: CustomerKey | None = None
    source_customer_key: CustomerKey | None = None


class CompleteRequest(Struct, frozen=True):
    """A CompleteMultipartUpload. A field is None if the client did not send it."""

    target: ObjectRef
    upload: UploadId
    parts: tuple[ListedPart, ...]
    condition: WriteCondition
    checksum: Checksum | None
    composite: bool | None
    size_bytes: int | None
    invocation: Invocation | None = None


class UploadDigests(Struct, frozen=True):
    """The digests of a whole upload. ``also`` is a second checksum, if one was requested."""

    md5: bytes
    checksum: Checksum
    also: Checksum | None = None


class FoundObject(Struct, frozen=True):
    """The record of a version, with its inline ``data`` or its blob's ``holders`` or ``stripe``.

    A multipart object has neither; ``ObjectReader.open`` looks up the parts that it needs.

    - ``span`` is the requested part, or None if none was requested or it does not exist.
    - ``is_versioned`` says that versioning was ever enabled on the bucket.
    - ``has_lock`` says that the bucket has object lock enabled, and ``lock`` is what it enforces.
    - ``expiry`` is when a lifecycle rule expires a current version.
    - ``data_key`` is set by ``ObjectReader.unlock``. Until then, ``data`` may be ciphertext.
    """

    record: ObjectRecord
    data: bytes | None
    crc64: bytes
    holders: Sequence[PeerAddress]
    span: PartSpan | None = None
    is_versioned: bool = False
    has_lock: bool = False
    lock: ObjectLock | None = None
    expiry: Expiry | None = None
    data_key: DataKey | None = None
    stripe: Stripe | None = None


class UploadBody(Protocol):
    """The decoded bytes of an upload, read by iteration or all at once.

    If reading ends without an exception, the length, digests and signatures have been verified.
    """

    @property
    def expected_bytes(self) -> int | None: ...

    def __aiter__(self) -> AsyncGenerator[bytes | memoryview]: ...

    async def read_whole(self) -> bytes:
        """Read all bytes. Use this only for a body that is known to be small."""
        ...

    def digests(self) -> UploadDigests: ...
