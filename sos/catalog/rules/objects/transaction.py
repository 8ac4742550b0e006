"""The rule for transactions and renames. Pure.

Checks run in this order: the bucket, keys that are written twice, the conditions, each operation,
and the quota. Every check sees the state before the transaction.

- A copy or move shares the bytes and the data key of its source, and keeps its ETag, checksum,
  headers and tags. The time, ACL and default retention are those of a new object.
- Sharing cannot change the encryption. The rule therefore refuses an SSE-C source, and an
  unencrypted source where a default requires encryption.
- An undo also shares bytes, and obeys the encryption settings as a rollback does. Below feature
  level 22, apply must decide as older members do, so only the gateway checks that.
- The quota applies to the net change. It never refuses a delete marker.
- Copies take no space, so the rule limits the size of all versions to 256 PiB. A counter that
  overflowed would stop every node.
"""

from copy import replace
from typing import assert_never

from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.base.limits import TOTAL_BYTES_MAX
from sos.catalog.rules.buckets.bucket import authorized_bucket
from sos.catalog.rules.buckets.encryption_default import (
    encryption_refusal,
    requires_encryption,
    sharing_refusal,
)
from sos.catalog.rules.objects.conditions import key_allows, source_allows
from sos.catalog.rules.objects.invocation import TRANSIENT_REJECTIONS
from sos.catalog.rules.objects.undo import find_earlier, is_below_marker
from sos.catalog.rules.objects.versions import BucketChange, as_new_version, skipped_for_undo
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.replicas.blob import decide_body, size_of
from sos.catalog.rules.security.access_keys import owner_of_object, ownership_refusal
from sos.catalog.rules.security.master_keys import master_key_refusal
from sos.catalog.rules.view import CatalogView, Decision, Write
from sos.catalog.schema.commands import Position
from sos.catalog.schema.feed.changes import Cause
from sos.catalog.schema.model import (
    NULL_VERSION,
    BlobId,
    BucketRecord,
    EncryptionMode,
    InlineBody,
    ObjectRecord,
    Versioning,
    VersionNumber,
)
from sos.catalog.schema.results import Rejection, Transacted, TransactionRefused
from sos.catalog.schema.transaction import (
    CopyKey,
    DeleteKey,
    KeyOperation,
    PutKey,
    SeenVersion,
    Transact,
    UndoKey,
    seen_version,
    written_keys,
)
from sos.shared.canned_acls import OWNER_ONLY_ACLS


@rule_for(Transact)
def decide_transact(view: CatalogView, command: Transact, position: Position) -> Decision:
    """Perform all operations, or change nothing."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    if (index := _first_repeated_write(command)) is not None:
        return _refused(command, Rejection.KEY_WRITTEN_TWICE, operation=index)
    change = BucketChange(
        view, bucket, position, command.modified_ms, command.access_key, in_transaction=True
    )
    if any(
        _has_changed(condition.seen, change.current(condition.key))
        for condition in command.conditions
    ):
        return Decision(Rejection.SOURCE_CHANGED)
    failed = tuple(
        index
        for index, (key, condition, _) in enumerate(command.conditions)
        if not key_allows(condition, change.current(key))
    )
    if failed:
        return _refused(command, Rejection.CONDITIONS_FAILED, conditions=failed)
    planner = _Planner(view, bucket, command, position, change)
    records: list[ObjectRecord | None] = []
    for index, operation in enumerate(command.operations):
        record = planner.plan(operation)
        if isinstance(record, Rejection):
            return _refused(command, record, operation=index)
        records.append(record)
    copied_etags = []
    marker_count = 0
    for operation, record in zip(command.operations, records, strict=True):
        if record is None:
            marker_count += _delete(change, operation.key, command.modified_ms)
        elif isinstance(operation, CopyKey):
            cause = Cause.MOVE if operation.is_move else Cause.COPY
            copied_etags.append(change.place(operation.key, record, cause).etag)
            if operation.is_move:
                marker_count += _delete(change, operation.source, command.modified_ms)
        elif isinstance(operation, PutKey):
            change.place(operation.key, record)
        elif record.is_marker:
            change.delete_version(operation.key, record.version)
        else:
            change.place(operation.key, record, Cause.COPY)
    if (refusal := change.quota_refusal(exempt_objects=marker_count)) is not None:
        return _refused(command, refusal)
    if change.added_bytes > max(TOTAL_BYTES_MAX - view.total_bytes(), 0):
        return _refused(command, Rejection.TOTAL_SIZE_EXCEEDED)
    result = Transacted(
        commit_index=position.index,
        version=_new_version(bucket, position),
        skipped=skipped_for_undo(bucket, position),
        copied_etags=tuple(copied_etags),
        request_digest=command.request_digest,
        dropped_acls=tuple(
            index
            for index, operation in enumerate(command.operations)
            if isinstance(operation, UndoKey) and _drops_acl(operation)
        ),
    )
    return Decision(result, change.writes(planner.body_writes))


def _refused(
    command: Transact,
    reason: Rejection,
    *,
    operation: int | None = None,
    conditions: tuple[int, ...] = (),
) -> Decision:
    if reason in TRANSIENT_REJECTIONS:
        return Decision(reason)
    return Decision(
        TransactionRefused(
            reason=reason,
            operation=operation,
            conditions=conditions,
            request_digest=command.request_digest,
        )
    )


def _first_repeated_write(command: Transact) -> int | None:
    """Return the index of the first operation that writes a key for the second time."""
    written: set[str] = set()
    for index, operation in enumerate(command.operations):
        for key in written_keys(operation):
            if key in written:
                return index
            written.add(key)
    return None


def _has_changed(seen: SeenVersion | None, current: ObjectRecord | None) -> bool:
    return seen is not None and seen != seen_version(current)


def _delete(change: BucketChange, key: str, modified_ms: int) -> int:
    """Delete a key, and return how many versions that added. A quota never refuses a delete."""
    before = change.added_objects
    change.delete(key, modified_ms)
    return max(change.added_objects - before, 0)


def _drops_acl(undo: UndoKey) -> bool:
    """Whether an undo restores an object without the grants that it had."""
    earlier_acl = undo.seen.acl if undo.seen else ""
    return not undo.removes_marker and earlier_acl not in (*OWNER_ONLY_ACLS, undo.acl)


def _new_version(bucket: BucketRecord, position: Position) -> VersionNumber | None:
    if bucket.versioning is Versioning.NEVER:
        return None
    is_enabled = bucket.versioning is Versioning.ENABLED
    return VersionNumber(position.number) if is_enabled else NULL_VERSION


class _Planner:
    """Checks operations and builds their records, before any of them changes a key.

    It references the bytes of every source, so that no operation can release bytes that a later one
    copies. ``body_writes`` collects the writes that register the new bodies.
    """

    def __init__(
        self,
        view: CatalogView,
        bucket: BucketRecord,
        command: Transact,
        position: Position,
        change: BucketChange,
    ) -> None:
        self.body_writes: list[Write] = []
        self._view = view
        self._bucket = bucket
        self._command = command
        self._position = position
        self._change = change
        self._requires_encryption = requires_encryption(view, bucket)
        self._new_blobs: set[BlobId] = set()

    def plan(self, operation: KeyOperation) -> ObjectRecord | Rejection | None:
        """Return the version that an operation stores, or None for a delete.

        For an undo that removes a delete marker, return that marker.
        """
        for key in written_keys(operation):
            refusal = ownership_refusal(
                self._view,
                self._bucket,
                self._command,
                self._change.current(key),
                own_objects_only=operation.own_objects_only,
            )
            if refusal is not None:
                return refusal
        match operation:
            case PutKey():
                return self._put(operation)
            case CopyKey():
                return self._copy(operation)
            case DeleteKey():
                return None
            case UndoKey():
                return self._undo(operation)
        assert_never(operation)

    def _put(self, put: PutKey) -> ObjectRecord | Rejection:
        view = self._view
        body = put.body
        if put.encryption is not None or self._requires_encryption:
            refusal = master_key_refusal(view, put.encryption)
            refusal = refusal or encryption_refusal(view, self._bucket, put.encryption)
            if refusal is not None:
                return refusal
        if body is not None:
            fragments = () if isinstance(body, InlineBody) else body.fragments
            ids = {body.blob, *(fragment.blob for fragment in fragments)}
            if ids & self._new_blobs:
                return Rejection.BLOB_ALREADY_NAMED
            self._new_blobs |= ids
        body_writes = decide_body(view, body, self._command.bucket)
        if isinstance(body_writes, Rejection):
            return body_writes
        self.body_writes += body_writes
        return ObjectRecord(
            blob=None if body is None else body.blob,
            inline=isinstance(body, InlineBody),
            size_bytes=size_of(body, is_encrypted=put.encryption is not None),
            etag=put.md5.hex(),
            md5=put.md5,
            modified_ms=self._command.modified_ms,
            checksum=put.checksum,
            headers=put.headers,
            commit_index=self._position.index,
            acl=put.acl,
            owner=owner_of_object(view, self._bucket, self._command.access_key, put.acl),
            encryption=put.encryption,
        )

    def _copy(self, copy: CopyKey) -> ObjectRecord | Rejection:
        source = self._change.current(copy.source)
        if _has_changed(copy.seen, source):
            return Rejection.SOURCE_CHANGED
        if source is None or source.is_marker:
            return Rejection.NO_SUCH_SOURCE_KEY
        if not source_allows(copy.source_condition, source):
            return Rejection.SOURCE_PRECONDITION_FAILED
        if copy.source == copy.key:
            return Rejection.SELF_COPY_WITHOUT_CHANGE
        if source.encryption is not None and source.encryption.mode is EncryptionMode.SSE_C:
            return Rejection.SOURCE_HAS_CUSTOMER_KEY
        refusal = sharing_refusal(self._view, self._bucket, source.encryption)
        return refusal or self._shared(source, copy.acl)

    def _undo(self, undo: UndoKey) -> ObjectRecord | Rejection | None:
        earlier = find_earlier(self._view, self._bucket, undo)
        if isinstance(earlier, Rejection):
            return earlier
        if _has_changed(undo.seen, earlier.record):
            return Rejection.SOURCE_CHANGED
        if undo.removes_marker:
            current = self._change.current(undo.key)
            return current if is_below_marker(earlier, current) else Rejection.SOURCE_CHANGED
        if earlier.record is None:
            return None
        if self._view.level() >= LEVEL_SAFE_DEFAULTS and (
            refusal := sharing_refusal(self._view, self._bucket, earlier.record.encryption)
        ):
            return refusal
        return self._shared(earlier.record, undo.acl)

    def _shared(self, source: ObjectRecord, acl: str) -> ObjectRecord:
        """Return a new version that references the bytes of ``source``."""
        self._change.references.share(source)
        return replace(
            as_new_version(source, self._command.modified_ms, self._position.index),
            acl=acl,
            owner=owner_of_object(self._view, self._bucket, self._command.access_key, acl),
        )
