"""What the use cases about objects are asked, and what they answer with."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple, Protocol

from sos.catalog.schema.model import (
    ALWAYS,
    SOURCE_ALWAYS,
    STANDARD_CLASS,
    CopySourceCondition,
    WriteCondition,
)

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

    from sos.blob.rpc.handshake import PeerAddress
    from sos.catalog.schema.commands import ListedPart
    from sos.catalog.schema.model import (
        AccessKeyId,
        Checksum,
        ChecksumAlgorithm,
        Expiry,
        LockMode,
        ObjectLock,
        ObjectRecord,
        StoredHeaders,
        UploadId,
        VersionNumber,
    )
    from sos.service.parts import PartSpan


class Target(NamedTuple):
    """Who asks for which key, or which version of it (None: the current one)."""

    access_key: AccessKeyId
    bucket: str
    key: str
    version: VersionNumber | None = None


class Invocation(NamedTuple):
    """One call of an SDK. All of its attempts carry the same ``id``."""

    id: str
    is_first_attempt: bool = False  # False also if the client does not number its attempts


class PutRequest(NamedTuple):
    """Everything of a PutObject but its bytes."""

    target: Target
    headers: StoredHeaders
    condition: WriteCondition = ALWAYS
    tags: tuple[tuple[str, str], ...] = ()
    lock: ObjectLock | None = None
    invocation: Invocation | None = None  # here and below: given for conditional writes only


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyRequest:
    """A CopyObject. ``headers is None``: the source's. ``algorithm``: read the bytes for a new checksum of it."""

    target: Target
    source: Target
    headers: StoredHeaders | None
    source_condition: CopySourceCondition = SOURCE_ALWAYS
    condition: WriteCondition = ALWAYS
    changes_something: bool = False  # whether a copy onto itself is legal
    algorithm: ChecksumAlgorithm | None = None
    tags: tuple[tuple[str, str], ...] | None = None  # None: the source's
    lock: ObjectLock | None = None  # never the source's
    storage_class: str = STANDARD_CLASS  # never the source's
    invocation: Invocation | None = None


class CreateUploadRequest(NamedTuple):
    """A CreateMultipartUpload. ``algorithm is None``: the client named none."""

    target: Target
    headers: StoredHeaders
    algorithm: ChecksumAlgorithm | None
    composite: bool
    tags: tuple[tuple[str, str], ...] = ()
    lock: ObjectLock | None = None


class LockRequest(NamedTuple):
    """A PutObjectLegalHold, if ``legal_hold`` is not None; else a PutObjectRetention. ``mode is None``: none any more."""

    target: Target
    mode: LockMode | None = None
    until_ms: int = 0
    legal_hold: bool | None = None
    bypasses: bool = False


class PartCopyRequest(NamedTuple):
    """An UploadPartCopy. ``span``: bytes ``[start, stop)`` of the source, None: all."""

    target: Target
    number: int
    source: Target
    span: tuple[int, int] | None
    source_condition: CopySourceCondition


class CompleteRequest(NamedTuple):
    """A CompleteMultipartUpload; what is None was not said."""

    target: Target
    upload: UploadId
    parts: tuple[ListedPart, ...]
    condition: WriteCondition
    checksum: Checksum | None
    composite: bool | None
    size_bytes: int | None
    invocation: Invocation | None = None


class UploadDigests(NamedTuple):
    """What was computed over a whole upload. ``also``: a second checksum, if one was asked for."""

    md5: bytes
    checksum: Checksum
    also: Checksum | None = None


class Found(NamedTuple):
    """A key's current record, with its bytes when they are in the catalog, else with who holds them.

    Of an object in parts neither: ``ObjectService.open`` finds those that it needs. ``span``: the part that was asked for;
    None if it has none of that number, or none was asked for. ``is_versioned``: the bucket was ever versioned; ``has_lock``:
    it takes locks. ``expiry``: of a current version, by the bucket's lifecycle.
    """

    record: ObjectRecord
    data: bytes | None
    crc64: bytes
    holders: tuple[PeerAddress, ...]
    span: PartSpan | None = None
    is_versioned: bool = False
    has_lock: bool = False
    expiry: Expiry | None = None


class UploadBody(Protocol):
    """The decoded bytes of an upload, by iteration or as a whole. If that ends without an exception, all
    that the client claimed about them (length, digests, signatures) was verified."""

    @property
    def expected_bytes(self) -> int | None: ...

    def __aiter__(self) -> AsyncGenerator[bytes | memoryview, None]: ...

    async def read_whole(self) -> bytes:
        """Only for a body that is known to be small."""
        ...

    def digests(self) -> UploadDigests: ...
