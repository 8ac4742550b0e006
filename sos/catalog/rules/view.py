"""What the rules see and what they may write. Pure.

``CatalogView`` is point lookups only, so that one set of rules runs against the database inside a batch, against
a read view before proposing, and against dictionaries in tests.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol

from sos.base.values import value
from sos.catalog.schema.model import (
    AccessKeyId,
    AccessKeyRecord,
    AccountRecord,
    BlobId,
    BlobRecord,
    BucketRecord,
    BucketSetting,
    FinishedUpload,
    Manifest,
    Member,
    NodeId,
    ObjectRecord,
    PartRecord,
    UploadId,
    UploadRecord,
    VersionNumber,
)
from sos.catalog.schema.results import Result, SavedResult


class CatalogView(Protocol):
    """The catalog at one log position."""

    def bucket(self, name: str) -> BucketRecord | None: ...

    def object(self, bucket_id: int, key: str) -> ObjectRecord | None: ...

    def setting(self, bucket_id: int, setting: BucketSetting) -> bytes | None:
        """A configuration document of a bucket."""
        ...

    def version(self, bucket_id: int, key: str, version: VersionNumber) -> ObjectRecord | None:
        """A version by its number, current or not."""
        ...

    def older_version(self, bucket_id: int, key: str, order: int) -> ObjectRecord | None:
        """The noncurrent version of this order."""
        ...

    def older_versions(self, bucket_id: int, key: str) -> Iterator[ObjectRecord]:
        """All noncurrent versions, the newest first."""
        ...

    def newer_versions(
        self, bucket_id: int, key: str, order: int, limit: int
    ) -> tuple[int, ObjectRecord | None]:
        """How many noncurrent versions are newer than this one, counted up to ``limit``, and the nearest of them."""
        ...

    def upload(self, upload: UploadId) -> UploadRecord | None:
        """A multipart upload in progress."""
        ...

    def finished_upload(self, upload: UploadId) -> FinishedUpload | None:
        """What became of an upload, for a day."""
        ...

    def part(self, upload: UploadId, number: int) -> PartRecord | None: ...

    def parts(self, upload: UploadId, after: int = ..., limit: int = ...) -> dict[int, PartRecord]:
        """Parts by number, ascending, from the first above ``after``; without both all, at most ``PARTS_MAX``."""
        ...

    def blob(self, blob: BlobId) -> BlobRecord | None:
        """A counted blob of either kind."""
        ...

    def blob_file(self, blob: BlobId) -> BlobRecord | None:
        """A counted blob in files."""
        ...

    def is_taken(self, blob: BlobId) -> bool:
        """Whether there is one; for ids that are expected to be new."""
        ...

    def was_forgotten(self, blob: BlobId) -> bool:
        """Whether a blob that lay in files was forgotten; known as long as the sweep floor lies below its id."""
        ...

    def access_key(self, access_key: AccessKeyId) -> AccessKeyRecord | None: ...

    def root_key(self) -> AccessKeyRecord:
        """The current root key, whether or not it has been revoked."""
        ...

    def account(self, number: str) -> AccountRecord | None: ...

    def invocation(self, fingerprint: bytes) -> SavedResult | None:
        """The saved result of a client's call. It may have expired."""
        ...

    def members(self) -> tuple[Member, ...]:
        """The voters of the list in force at this position."""
        ...

    def report_sequence(self, node: NodeId) -> int:
        """Of the node's last accepted report; 0 before the first."""
        ...

    def sweep_floor(self) -> int: ...


# --- writes ---------------------------------------------------------------------------------------
@value(kw_only=False)
class PutBucket:
    record: BucketRecord


@value(kw_only=False)
class RemoveBucket:
    name: str


@value(kw_only=False)
class PutObjectRow:
    bucket_id: int
    key: str
    record: ObjectRecord
    replaces: bool


@value(kw_only=False)
class RemoveObjectRow:
    bucket_id: int
    key: str


@value(kw_only=False)
class PutSetting:
    """A configuration document of a bucket; None removes it."""

    bucket_id: int
    setting: BucketSetting
    document: bytes | None


@value(kw_only=False)
class AddVersionRow:
    """A version that is not the current one any more."""

    bucket_id: int
    key: str
    record: ObjectRecord


@value(kw_only=False)
class RemoveVersionRow:
    bucket_id: int
    key: str
    order: int


@value(kw_only=False)
class AddUpload:
    record: UploadRecord


@value(kw_only=False)
class FinishUpload:
    """The upload is no longer in progress; its parts stay. What became of others a day before may be forgotten."""

    record: UploadRecord
    finished: FinishedUpload


@value(kw_only=False)
class DropUploads:
    """All uploads into a bucket that goes, with their parts."""

    bucket_id: int


@value(kw_only=False)
class AbandonUploads:
    """As ``DropUploads``, but some with each entry: no request finds them without their bucket."""

    bucket_id: int


@value(kw_only=False)
class PutPart:
    upload: UploadId
    record: PartRecord


@value(kw_only=False)
class RemovePart:
    upload: UploadId
    number: int


@value(kw_only=False)
class PutManifest:
    upload: UploadId
    manifest: Manifest


@value(kw_only=False)
class ReleaseParts:
    """Nothing names these parts any more: their bytes are forgotten, many of them with the entries that follow."""

    upload: UploadId


@value(kw_only=False)
class AddInline:
    """A new body with one reference."""

    blob: BlobId
    data: bytes


@value(kw_only=False)
class SetInlineCount:
    blob: BlobId
    reference_count: int


@value(kw_only=False)
class RemoveInline:
    blob: BlobId


@value(kw_only=False)
class AddBlob:
    record: BlobRecord


@value(kw_only=False)
class ReplaceBlob:
    """New count or holders of a blob in files."""

    record: BlobRecord


@value(kw_only=False)
class AddHolder:
    """``node`` holds ``blobs`` and owes them no more; no change for one that is not in files, or that it held before."""

    node: NodeId
    blobs: tuple[BlobId, ...]


@value(kw_only=False)
class ForgetBlob:
    """The last reference went: the row goes, nodes may unlink the file, the id is never named again."""

    record: BlobRecord


@value(kw_only=False)
class AddOwed:
    """``node`` has no copy; no change if that was known."""

    node: NodeId
    blob: BlobId
    size_bytes: int


@value(kw_only=False)
class RemoveOwed:
    """``node`` owes nothing of ``blob``; no change if it did not."""

    node: NodeId
    blob: BlobId


@value(kw_only=False)
class SetReportSequence:
    node: NodeId
    sequence: int


@value(kw_only=False)
class SetSweepFloor:
    floor_index: int


@value(kw_only=False)
class PutAccessKey:
    record: AccessKeyRecord


@value(kw_only=False)
class SetRootKey:
    access_key: AccessKeyId


@value(kw_only=False)
class PutAccount:
    """A new account."""

    record: AccountRecord


@value()
class SaveInvocation:
    """Save the result of a client's call, and delete a few results that expired by ``now_ms``."""

    fingerprint: bytes
    result: Result
    now_ms: int
    expires_ms: int


Write = (
    PutBucket
    | PutSetting
    | AddVersionRow
    | RemoveVersionRow
    | AddUpload
    | FinishUpload
    | DropUploads
    | AbandonUploads
    | PutPart
    | RemovePart
    | PutManifest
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
    | AddOwed
    | RemoveOwed
    | SetReportSequence
    | SetSweepFloor
    | PutAccessKey
    | SetRootKey
    | PutAccount
    | SaveInvocation
)


@value(kw_only=False)
class Decision:
    """The result of a command and what it writes, in this order. A refusal writes nothing."""

    result: Result
    writes: tuple[Write, ...] | list[Write] = ()
