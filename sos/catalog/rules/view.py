"""Defines what a rule can read (``CatalogView``) and what it can write (``Write``). Pure.

``CatalogView`` is a protocol, so the same rules run against a write transaction during apply and
against a read view before a command is proposed.
"""

from collections.abc import Iterator
from typing import Any, Protocol

from msgspec import Struct

from sos.catalog.schema.feed.changes import EventPosition
from sos.catalog.schema.model import (
    AccessKeyId,
    AccessKeyRecord,
    BlobId,
    BlobRecord,
    BucketRecord,
    BucketSetting,
    FinishedUpload,
    Member,
    NodeId,
    ObjectRecord,
    PartRecord,
    Removal,
    UploadId,
    UploadRecord,
    VersionNumber,
)
from sos.catalog.schema.results import BucketUsage, Result, SavedResult
from sos.catalog.schema.security.master_keys import MasterKeyState, RewrappedRow
from sos.catalog.schema.snapshots.history import ImageSpan, KeyHistory
from sos.catalog.schema.tables import Table


class Rows(Protocol):
    """The part of a view that reads declared tables. The rows of a backup provide it too."""

    def get[Key, Record](self, table: Table[Key, Record], key: Key) -> Record | None:
        """Return a row of a declared table."""
        ...

    def scan_rows(self, table: bytes, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows whose database keys begin with ``table``, from ``start`` on."""
        ...


class CatalogView(Rows, Protocol):
    """The catalog at one log position."""

    def has_rows(self, prefix: bytes) -> bool: ...

    def row_before(self, table: bytes, end: bytes) -> tuple[bytes, bytes] | None:
        """Return the last row before ``end``, if its database key begins with ``table``."""
        ...

    def bucket(self, name: str) -> BucketRecord | None: ...

    def usage(self, bucket: BucketRecord) -> BucketUsage:
        """Return the counters and the quota of a bucket."""
        ...

    def object(self, bucket_id: int, key: str) -> ObjectRecord | None: ...

    def visible_object(self, bucket: BucketRecord, key: str) -> ObjectRecord | None:
        """Return the current version as readers see it, through the bucket's switch."""
        ...

    def object_at(self, bucket_id: int, key: str, number: int) -> ObjectRecord | None:
        """Return the object at a number that history keeps. It is never a delete marker."""
        ...

    def objects_at(
        self, bucket_id: int, number: int, prefix: str = ..., after: str = ...
    ) -> Iterator[tuple[str, ObjectRecord | None]]:
        """Yield keys in order, each with its ``object_at``."""
        ...

    def key_history(self, bucket_id: int, key: str) -> KeyHistory:
        """Return the numbers of the before-images of ``key``."""
        ...

    def setting(self, bucket_id: int, setting: BucketSetting) -> bytes | None:
        """Return a configuration document of a bucket."""
        ...

    def version(self, bucket_id: int, key: str, version: VersionNumber) -> ObjectRecord | None:
        """Return a current or noncurrent version by its number."""
        ...

    def visible_version(
        self, bucket: BucketRecord, key: str, version: VersionNumber
    ) -> ObjectRecord | None:
        """Like ``version``, but without what the bucket's running switch has changed."""
        ...

    def older_version(self, bucket_id: int, key: str, order: int) -> ObjectRecord | None:
        """Return the noncurrent version with this order."""
        ...

    def older_versions(self, bucket_id: int, key: str) -> Iterator[ObjectRecord]:
        """Yield all noncurrent versions, newest first."""
        ...

    def newer_versions(
        self, bucket_id: int, key: str, order: int, limit: int
    ) -> tuple[int, ObjectRecord | None]:
        """Count the newer noncurrent versions up to ``limit``. Also return the oldest of them."""
        ...

    def upload(self, upload: UploadId) -> UploadRecord | None:
        """Return a multipart upload that is in progress."""
        ...

    def finished_upload(self, upload: UploadId) -> FinishedUpload | None:
        """Return the outcome of a finished upload, which is kept for a day."""
        ...

    def parts(self, upload: UploadId, after: int = ..., limit: int = ...) -> dict[int, PartRecord]:
        """Return up to ``limit`` parts with numbers above ``after``, in order. By default, all."""
        ...

    def blob(self, blob: BlobId) -> BlobRecord | None:
        """Return a referenced blob, whether it is inline or stored in files."""
        ...

    def blob_file(self, blob: BlobId) -> BlobRecord | None:
        """Return a referenced blob that is stored in files."""
        ...

    def is_taken(self, blob: BlobId) -> bool:
        """Return whether a blob has this id. This is fast for ids that are expected to be new."""
        ...

    def was_forgotten(self, blob: BlobId) -> bool:
        """Return whether a blob was forgotten. An id below the GC watermark may yield False."""
        ...

    def access_key(self, access_key: AccessKeyId) -> AccessKeyRecord | None: ...

    def root_key(self) -> AccessKeyRecord:
        """Return the current root key, whether or not it has been revoked."""
        ...

    def invocation(self, fingerprint: bytes) -> SavedResult | None:
        """Return the saved result of a client's call. It may have expired."""
        ...

    def members(self) -> tuple[Member, ...]:
        """Return the members at this log position, including storage nodes."""
        ...

    def removals(self) -> tuple[Removal, ...]:
        """Return the most recently removed incarnations."""
        ...

    def report_sequence(self, node: NodeId) -> int:
        """Return the sequence number of the node's last accepted report, or 0."""
        ...

    def level(self) -> int: ...

    def gc_watermark(self) -> int: ...

    def total_bytes(self) -> int:
        """Return the size of all versions in all buckets."""
        ...

    def event_positions(self, bucket_id: int, limit: int) -> list[EventPosition]:
        """Return the positions of a bucket's oldest event rows, including expired ones."""
        ...


# --- writes ---------------------------------------------------------------------------------------
class PutRow[Key, Record](Struct, frozen=True):
    """Insert or replace a row of a declared table. ``is_new`` asserts that the row is absent."""

    table: Table[Key, Record]
    key: Key
    record: Record
    is_new: bool = False


class DeleteRow[Key](Struct, frozen=True):
    """Delete a row of a declared table, if the row exists."""

    table: Table[Key, Any]
    key: Key


class PutBucket(Struct, frozen=True):
    record: BucketRecord


class RemoveBucket(Struct, frozen=True):
    name: str


class PutObjectRow(Struct, frozen=True):
    bucket_id: int
    key: str
    record: ObjectRecord
    replaces: bool


class RemoveObjectRow(Struct, frozen=True):
    bucket_id: int
    key: str


class PutSetting(Struct, frozen=True):
    """Store a configuration document of a bucket, or remove it if ``document`` is None."""

    bucket_id: int
    setting: BucketSetting
    document: bytes | None


class AddVersionRow(Struct, frozen=True):
    """Store a noncurrent version."""

    bucket_id: int
    key: str
    record: ObjectRecord


class RemoveVersionRow(Struct, frozen=True):
    bucket_id: int
    key: str
    order: int


class AddImage(Struct, frozen=True):
    """Store the newest before-image of a key."""

    bucket_id: int
    span: ImageSpan
    record: ObjectRecord
    created: int  # As in ``KeyHistory``.


class RemoveImage(Struct, frozen=True):
    bucket_id: int
    span: ImageSpan


class AddUpload(Struct, frozen=True):
    record: UploadRecord


class CountPart(Struct, frozen=True):
    """Record that part ``number`` of an unfinished upload grew by ``change_bytes``, or shrank."""

    upload: UploadRecord
    number: int
    change_bytes: int


class FinishUpload(Struct, frozen=True):
    """End an upload but keep its parts. This also deletes a few outcomes older than a day."""

    record: UploadRecord
    finished: FinishedUpload


class DropUploads(Struct, frozen=True):
    """Remove all uploads of a deleted bucket, with their parts."""

    bucket_id: int


class AbandonUploads(Struct, frozen=True):
    """Like ``DropUploads``, but spread over later entries. No request can reach these uploads."""

    bucket_id: int


class ReleaseParts(Struct, frozen=True):
    """Release the unreferenced parts of an upload. Later entries continue if there are many."""

    upload: UploadId


class AddInline(Struct, frozen=True):
    """Store a new inline body with one reference."""

    blob: BlobId
    data: bytes


class SetInlineCount(Struct, frozen=True):
    blob: BlobId
    reference_count: int


class RemoveInline(Struct, frozen=True):
    blob: BlobId


class AddBlob(Struct, frozen=True):
    record: BlobRecord


class ReplaceBlob(Struct, frozen=True):
    """Update the reference count, the holders or the form of a blob."""

    record: BlobRecord


class AddHolder(Struct, frozen=True):
    """Record that ``node`` holds ``blobs``. Unknown, inline and already held blobs are skipped."""

    node: NodeId
    blobs: tuple[BlobId, ...]


class ForgetBlob(Struct, frozen=True):
    """Delete a blob's row. Nodes may delete its file, and its id cannot be referenced again."""

    record: BlobRecord


class AddMissingReplica(Struct, frozen=True):
    """Record that ``node`` lacks a replica, unless that is already recorded."""

    node: NodeId
    blob: BlobId
    size_bytes: int


class RemoveMissingReplica(Struct, frozen=True):
    """Remove ``blob`` from the missing replicas of ``node``, if it is listed."""

    node: NodeId
    blob: BlobId


class SetReplicaMode(Struct, frozen=True, kw_only=True):
    """Switch between partial replication (a fixed number of replicas) and full replication.

    Under partial replication, the store indexes blobs by their holders, and ignores
    ``AddMissingReplica`` and ``RemoveMissingReplica``.
    """

    is_partial: bool


class LowerEncodableSize(Struct, frozen=True):
    """Lower the minimum size of encodable blobs to ``min_bytes``. It is never raised."""

    min_bytes: int


class SetReportSequence(Struct, frozen=True):
    node: NodeId
    sequence: int


class AddTombstone(Struct, frozen=True):
    blob: BlobId


class SetGcWatermark(Struct, frozen=True):
    watermark_index: int


class PutAccessKey(Struct, frozen=True):
    record: AccessKeyRecord


class SetRootKey(Struct, frozen=True):
    access_key: AccessKeyId


class SetMasterKeys(Struct, frozen=True):
    state: MasterKeyState


class RewrapRows(Struct, frozen=True):
    """Store keys that ``key_id`` wraps. A row that no longer holds the old key is skipped."""

    key_id: str
    rows: tuple[RewrappedRow, ...]


class SaveInvocation(Struct, frozen=True, kw_only=True):
    """Save the result of a client's call, and delete a few results that expired by ``now_ms``."""

    fingerprint: bytes
    result: Result
    now_ms: int
    expires_ms: int


Write = (
    PutRow[Any, Any]
    | DeleteRow[Any]
    | PutBucket
    | PutSetting
    | AddVersionRow
    | RemoveVersionRow
    | AddImage
    | RemoveImage
    | AddUpload
    | CountPart
    | FinishUpload
    | DropUploads
    | AbandonUploads
    | ReleaseParts
    | RemoveBucket
    | PutObjectRow
    | RemoveObjectRow
    | AddInline
    | SetInlineCount
    | RemoveInline
    | AddBlob
    | ReplaceBlob
    | AddHolder
    | ForgetBlob
    | AddMissingReplica
    | RemoveMissingReplica
    | SetReplicaMode
    | LowerEncodableSize
    | SetReportSequence
    | AddTombstone
    | SetGcWatermark
    | PutAccessKey
    | SetRootKey
    | SetMasterKeys
    | RewrapRows
    | SaveInvocation
)


class Decision(Struct, frozen=True):
    """The result of a command, and its writes in order. A rejection changes no user data."""

    result: Result
    writes: tuple[Write, ...] | list[Write] = ()
