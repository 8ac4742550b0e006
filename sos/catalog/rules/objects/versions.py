"""Tracks a command's changes to the object versions in one bucket. Pure.

Every rule that writes or removes a version uses this module, so counters, references, version
order and events are maintained in one place. A key's row is its current version, which can be a
delete marker. Noncurrent versions have their own rows. The current row records their number and
which of them is the null version.

- A key has at most one ``null`` version. A write while versioning is suspended replaces it.
- In a bucket that has ever been versioned, a delete without a version id adds a marker, even for a
  missing key or a locked object.
- A delete with a version id is permanent, and succeeds if the version is already gone.
"""

from collections.abc import Iterator, Sequence
from copy import replace
from typing import Final

from sos.catalog.rules.buckets.bucket import recounted
from sos.catalog.rules.buckets.quota import quota_refusal
from sos.catalog.rules.feed.events import EventRecorder
from sos.catalog.rules.history.recorder import ImageRecorder
from sos.catalog.rules.replicas.blob import References
from sos.catalog.rules.view import (
    AddVersionRow,
    CatalogView,
    PutObjectRow,
    ReleaseParts,
    RemoveObjectRow,
    RemoveVersionRow,
    Write,
)
from sos.catalog.schema.buckets.lifecycle import NO_RULES, Rules, first_expiry, unpack_rules
from sos.catalog.schema.buckets.object_lock import DefaultRetention, unpack_retention
from sos.catalog.schema.commands import Position
from sos.catalog.schema.feed.changes import RECORDING_BITS, Cause
from sos.catalog.schema.model import (
    ANONYMOUS,
    AccessKeyId,
    AccountId,
    BucketRecord,
    BucketSetting,
    Checksum,
    ChecksumAlgorithm,
    ObjectLock,
    ObjectRecord,
    Stored,
    StoredHeaders,
    Versioning,
    VersionNumber,
)
from sos.catalog.schema.results import Deleted, Rejection

_NO_CHECKSUM: Final = Checksum(algorithm=ChecksumAlgorithm.CRC64NVME, digest=bytes(8))
_NO_HEADERS: Final = StoredHeaders()


_HAS_LOCK: Final = 1 << BucketSetting.OBJECT_LOCK.value
_HAS_LIFECYCLE: Final = 1 << BucketSetting.LIFECYCLE.value


def lifecycle(view: CatalogView, bucket: BucketRecord) -> Rules:
    """Return the bucket's lifecycle rules. Those of a mirror have no effect."""
    if not bucket.configured & _HAS_LIFECYCLE or bucket.is_mirror:
        return NO_RULES
    document = view.setting(bucket.bucket_id, BucketSetting.LIFECYCLE)
    return NO_RULES if document is None else unpack_rules(document)


def has_lock(bucket: BucketRecord) -> bool:
    """Return whether object lock is enabled for the bucket."""
    return bool(bucket.configured & _HAS_LOCK)


def default_retention(view: CatalogView, bucket: BucketRecord) -> DefaultRetention | None:
    """Return the retention of new versions that specify none."""
    document = view.setting(bucket.bucket_id, BucketSetting.OBJECT_LOCK)
    return None if document is None else unpack_retention(document)


def lock_refusal(bucket: BucketRecord, lock: ObjectLock | None, now_ms: int) -> Rejection | None:
    """Return why a new version cannot have ``lock``, or None."""
    if lock is None:
        return None
    if lock.mode is not None and lock.until_ms <= now_ms:
        return Rejection.RETENTION_IN_THE_PAST
    return None if has_lock(bucket) else Rejection.BUCKET_WITHOUT_LOCK


def skipped_for_undo(bucket: BucketRecord, position: Position) -> int:
    """Return the field ``skipped`` of a result. Most results omit it, and stay compact."""
    if bucket.versioning is Versioning.NEVER:
        return 0 if bucket.history is None else position.skipped
    return 0 if bucket.versioning is Versioning.ENABLED else position.skipped


def stored(
    view: CatalogView, bucket: BucketRecord, key: str, record: ObjectRecord, position: Position
) -> Stored:
    """Return the result of a command that made ``record`` the current version of ``key``."""
    expiry = None
    if bucket.configured & _HAS_LIFECYCLE:
        expiry = first_expiry(lifecycle(view, bucket), key, record)
    return Stored(
        etag=record.etag,
        modified_ms=record.modified_ms,
        checksum=record.checksum,
        commit_index=record.commit_index,
        version=None if bucket.versioning is Versioning.NEVER else record.version,
        composite=record.composite,
        expiry=expiry,
        encryption_mode=None if record.encryption is None else record.encryption.mode,
        kms_label=None if record.encryption is None else record.encryption.kms_label,
        skipped=skipped_for_undo(bucket, position),
    )


def put_quota_refusal(
    view: CatalogView, bucket: BucketRecord, key: str, size_bytes: int
) -> Rejection | None:
    """Predict whether the quota rejects a new version of ``key`` that has this size."""
    if bucket.quota is None:
        return None
    change = BucketChange(view, bucket, Position(index=0, ordinal=0), now_ms=0)
    change.place(key, replace(new_marker(0, 0), is_marker=False, size_bytes=size_bytes))
    return change.quota_refusal()


def as_new_version(source: ObjectRecord, modified_ms: int, commit_index: int) -> ObjectRecord:
    """Return an unplaced record that has only the bytes, metadata and tags of ``source``."""
    return replace(
        source,
        modified_ms=modified_ms,
        commit_index=commit_index,
        number=0,
        is_null=True,
        older=0,
        null_order=0,
        acl="",
        owner=AccountId(""),
        lock=None,
        origin=None,
    )


def new_marker(modified_ms: int, commit_index: int) -> ObjectRecord:
    """Return the record of a delete marker that is not placed yet."""
    return ObjectRecord(
        blob=None,
        inline=False,
        size_bytes=0,
        etag="",
        md5=b"",
        modified_ms=modified_ms,
        checksum=_NO_CHECKSUM,
        headers=_NO_HEADERS,
        commit_index=commit_index,
        is_marker=True,
    )


_ABSENT: Final = new_marker(0, 0)  # The before-image of a key that did not exist.


class BucketChange:
    """Accumulates one command's changes to a bucket. A key or blob can change more than once.

    If the bucket records its changes, each one adds an event with ``now_ms``, ``signer`` and
    ``in_transaction``.
    """

    __slots__ = (
        "_added",
        "_bucket",
        "_events",
        "_images",
        "_objects",
        "_older_iterators",
        "_position",
        "_removed",
        "_rows",
        "_seen",
        "_size_bytes",
        "_versions",
        "_view",
        "references",
    )

    def __init__(
        self,
        view: CatalogView,
        bucket: BucketRecord,
        position: Position,
        now_ms: int,
        signer: AccessKeyId = ANONYMOUS,
        *,
        in_transaction: bool = False,
    ) -> None:
        self.references = References(view)
        self._view = view
        self._bucket = bucket
        self._position = position
        self._rows: list[Write] = []
        self._seen: dict[str, ObjectRecord | None] = {}
        # The noncurrent versions that this command added or removed, by key and order.
        self._added: dict[tuple[str, int], ObjectRecord] = {}
        # Never iterate over this set: its order differs between nodes.
        self._removed: set[tuple[str, int]] = set()
        self._older_iterators: dict[str, Iterator[ObjectRecord]] = {}  # See ``_newest_older``.
        self._objects = 0
        self._versions = 0
        self._size_bytes = 0
        self._images: ImageRecorder | None = None
        if bucket.history is not None and bucket.keeps_history:
            self._images = ImageRecorder(view, bucket, position.number, now_ms)
        self._events: EventRecorder | None = None
        if bucket.configured & RECORDING_BITS:
            self._events = EventRecorder(
                view, bucket, position, now_ms, signer, in_transaction=in_transaction
            )

    def current(self, key: str) -> ObjectRecord | None:
        """Return the current version of ``key``, including this command's changes so far."""
        if key not in self._seen:
            self._seen[key] = self._view.object(self._bucket.bucket_id, key)
        return self._seen[key]

    # --- what commands do -------------------------------------------------------------------------
    def place(self, key: str, record: ObjectRecord, cause: Cause = Cause.PUT) -> ObjectRecord:
        """Make ``record`` the current version of ``key``, and return it as stored.

        The caller registers or references the new bytes. This method releases the replaced ones.
        An imported record keeps its ``is_null``, and gets no default retention.
        """
        current = self.current(key)
        self._keep_image(key, current)
        versioning = self._bucket.versioning
        if versioning is Versioning.NEVER:
            if current is not None:
                self._drop(current)
        else:
            is_null = versioning is Versioning.SUSPENDED
            if record.origin is not None:
                is_null = record.is_null
            older = 0
            null_order = 0
            if current is not None:
                older = current.older
                null_order = current.null_order
                if is_null and current.is_null:
                    self._drop(current)
                else:
                    self._demote(key, current)
                    older += 1
                    if current.is_null:
                        null_order = current.order
            if is_null and null_order:  # A key has at most one null version.
                self._remove_older(key, null_order)
                older = older - 1
                null_order = 0
            record = replace(
                record,
                number=self._position.number,
                is_null=is_null,
                older=older,
                null_order=null_order,
            )
        if has_lock(self._bucket) and not record.is_marker:
            record = self._retained(record)
        self._count(record, 1, is_current=True)
        self._put_row(key, current, record)
        if self._events is not None:
            self._events.record(cause, key, record, record)
        return record

    def _retained(self, record: ObjectRecord) -> ObjectRecord:
        """Apply the bucket's default retention if the new version has none."""
        default = default_retention(self._view, self._bucket)
        if default is None or record.origin is not None:
            return record
        if record.lock is not None and record.lock.mode is not None:
            return record
        return replace(record, lock=default.lock(record.lock, record.modified_ms))

    def delete(self, key: str, modified_ms: int, cause: Cause = Cause.DELETE) -> Deleted | None:
        """Delete without a version id: remove the key, or add a delete marker.

        Returns None if the bucket was never versioned. In such a bucket, deleting an absent key
        changes nothing.
        """
        current = self.current(key)
        if self._bucket.versioning is not Versioning.NEVER:
            is_from_this_command = current is not None and current.number == self._position.number
            if is_from_this_command and current is not None and current.is_marker:
                # The command names the key twice, and one delete marker is enough.
                return Deleted(version=current.version, is_marker=True)
            marker = self.place(key, new_marker(modified_ms, self._position.index), cause)
            return Deleted(version=marker.version, is_marker=True)
        if current is not None:
            self._keep_image(key, current)
            self._drop(current)
            self._remove_row(key)
            self._record_removal(cause, key, current)
        return None

    def delete_version(
        self, key: str, version: VersionNumber, cause: Cause = Cause.DELETE
    ) -> Deleted:
        """Permanently remove a version, if it exists. The caller has checked its object lock.

        If the version was current, the newest noncurrent version becomes current.
        """
        current = self.current(key)
        if current is None:
            return Deleted(version=version, is_marker=False)
        if current.version == version:
            self._keep_image(key, current)
            self._drop(current)
            self._promote(key, current)
            self._record_removal(cause, key, current)
            return Deleted(version=version, is_marker=current.is_marker)
        order = version or current.null_order
        record = self._older(key, order) if order else None
        if record is None:
            return Deleted(version=version, is_marker=False)
        self._remove_older(key, order)
        null_order = 0 if record.is_null else current.null_order
        self._put_row(
            key, current, replace(current, older=current.older - 1, null_order=null_order)
        )
        self._record_removal(cause, key, record)
        return Deleted(version=version, is_marker=record.is_marker)

    def revise(self, key: str, record: ObjectRecord) -> None:
        """Rewrite the metadata of a version. Its order and its bytes stay the same."""
        current = self.current(key)
        assert current is not None, "the key has no current version"
        if self._events is not None:
            old = current if current.version == record.version else self._older(key, record.order)
            if old is not None and old.tags != record.tags:
                cause = Cause.PUT_TAGS if record.tags else Cause.DELETE_TAGS
                self._events.record(cause, key, record, current)
        if current.version == record.version:
            self._keep_image(key, current)
            self._put_row(key, current, record)
            return
        if self._images and (old := self._older(key, record.order)) and old.tags != record.tags:
            self._images.keep_tags(key, record)
        self._rows.append(RemoveVersionRow(self._bucket.bucket_id, key, record.order))
        self._rows.append(AddVersionRow(self._bucket.bucket_id, key, record))

    @property
    def added_bytes(self) -> int:
        """The change so far in the size of all versions."""
        return self._size_bytes

    @property
    def added_objects(self) -> int:
        """The change so far in the number of all versions, including delete markers."""
        return self._objects + self._versions

    def quota_refusal(self, *, charged_bytes: int = 0, exempt_objects: int = 0) -> Rejection | None:
        """Return QUOTA_EXCEEDED if the changes so far do not fit the bucket's quota.

        ``charged_bytes`` of the new bytes are already charged, as the parts of an upload.
        ``exempt_objects`` of the new versions do not count.
        """
        if self._bucket.quota is None:
            return None
        return quota_refusal(
            self._view,
            self._bucket,
            added_bytes=self._size_bytes - charged_bytes,
            added_objects=self.added_objects - exempt_objects,
        )

    def writes(self, body_writes: Sequence[Write] = (), *, uploads: int = 0) -> list[Write]:
        """Return all writes: ``body_writes``, references, rows, events and counters.

        ``uploads`` is the change in the number of uploads in progress. There are no writes if
        nothing changed.
        """
        if not self._rows:
            return []
        return [
            *body_writes,
            *self.references.writes(),
            *self._rows,
            *(() if self._events is None else self._events.writes),
            *(() if self._images is None else self._images.writes(self._seen)),
            recounted(
                self._bucket,
                self._objects,
                self._size_bytes,
                versions=self._versions,
                uploads=uploads,
                history=None if self._images is None else self._images.history,
            ),
        ]

    def _keep_image(self, key: str, current: ObjectRecord | None) -> None:
        """Keep the current version as a before-image, if the bucket's history needs it.

        Call this before the version is released. Otherwise the parts of a multipart object could be
        released while the before-image still needs them.
        """
        if self._images is not None and self._images.keep(key, current or _ABSENT) and current:
            self.references.share(current)

    def _record_removal(self, cause: Cause, key: str, removed: ObjectRecord) -> None:
        if self._events is not None:
            self._events.record(cause, key, removed, self.current(key), is_permanent=True)

    # --- the rows of a key ------------------------------------------------------------------------
    def _put_row(self, key: str, before: ObjectRecord | None, record: ObjectRecord) -> None:
        self._rows.append(PutObjectRow(self._bucket.bucket_id, key, record, before is not None))
        if self._images and before and before.etag == record.etag and before.tags != record.tags:
            self._images.keep_tags(key, record)
        self._seen[key] = record

    def _remove_row(self, key: str) -> None:
        self._rows.append(RemoveObjectRow(self._bucket.bucket_id, key))
        self._seen[key] = None

    def _demote(self, key: str, current: ObjectRecord) -> None:
        record = replace(current, older=0, null_order=0)
        self._count(record, -1, is_current=True)
        self._count(record, 1, is_current=False)
        self._rows.append(AddVersionRow(self._bucket.bucket_id, key, record))
        self._added[key, record.order] = record
        self._removed.discard((key, record.order))

    def _promote(self, key: str, removed: ObjectRecord) -> None:
        """Make the newest noncurrent version current, after the current one was removed."""
        record = self._newest_older(key)
        if record is None:
            self._remove_row(key)
            return
        self._take_older(key, record)
        self._count(record, -1, is_current=False)
        self._count(record, 1, is_current=True)
        null_order = 0 if record.is_null else removed.null_order
        promoted = replace(record, older=removed.older - 1, null_order=null_order)
        self._put_row(key, removed, promoted)

    def _remove_older(self, key: str, order: int) -> None:
        record = self._older(key, order)
        assert record is not None, "a counted noncurrent version is missing"
        self._take_older(key, record)
        self._count(record, -1, is_current=False)
        self._release(record)

    def _take_older(self, key: str, record: ObjectRecord) -> None:
        self._rows.append(RemoveVersionRow(self._bucket.bucket_id, key, record.order))
        self._added.pop((key, record.order), None)
        self._removed.add((key, record.order))

    def _older(self, key: str, order: int) -> ObjectRecord | None:
        if (key, order) in self._removed:
            return None
        added = self._added.get((key, order))
        return added or self._view.older_version(self._bucket.bucket_id, key, order)

    def _newest_older(self, key: str) -> ObjectRecord | None:
        """Return the newest noncurrent version, which the caller must then remove.

        A version that this command demoted is newer than all stored ones. The iterator over the
        stored versions is kept between calls, because a client that empties a bucket deletes up to
        1,000 versions of a key, newest first.
        """
        added = [record for (added_key, _), record in self._added.items() if added_key == key]
        if added:
            return max(added, key=lambda record: record.order)
        if key not in self._older_iterators:
            self._older_iterators[key] = self._view.older_versions(self._bucket.bucket_id, key)
        return next(
            (
                record
                for record in self._older_iterators[key]
                if (key, record.order) not in self._removed
            ),
            None,
        )

    # --- counts and bytes -------------------------------------------------------------------------
    def _drop(self, current: ObjectRecord) -> None:
        """Permanently remove the current version."""
        self._count(current, -1, is_current=True)
        self._release(current)

    def _count(self, record: ObjectRecord, change: int, *, is_current: bool) -> None:
        if is_current and not record.is_marker:
            self._objects += change
        else:
            self._versions += change
        self._size_bytes += change * record.size_bytes

    def _release(self, record: ObjectRecord) -> None:
        if record.manifest is None:
            self.references.release(record.blob)
        elif self.references.release_manifest(record.manifest):
            self._rows.append(ReleaseParts(record.manifest))
