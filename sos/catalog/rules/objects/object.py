"""The rules for putting, copying and deleting objects. Pure.

Checks run in S3's order: the access key, the bucket, the preconditions and then the blob. The quota
is checked last.
"""

from collections.abc import Callable
from copy import replace

from msgspec import Struct

from sos.base.limits import OBJECT_BYTES_MAX
from sos.base.names.snapshot_names import split_window_alias
from sos.catalog.rules.buckets.bucket import authorized_bucket, is_still_authorized
from sos.catalog.rules.buckets.encryption_default import encryption_refusal
from sos.catalog.rules.history.reads import snapshot_as_bucket
from sos.catalog.rules.objects.conditions import source_allows, write_refusal
from sos.catalog.rules.objects.imports import with_client_changes
from sos.catalog.rules.objects.versions import BucketChange, has_lock, lock_refusal, stored
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.replicas.blob import decide_body, size_of
from sos.catalog.rules.security.access_keys import owner_of_object, ownership_refusal
from sos.catalog.rules.security.fencing import account_of
from sos.catalog.rules.security.master_keys import master_key_refusal
from sos.catalog.rules.trusted_time import enforced_lock, expiry_time_ms
from sos.catalog.rules.view import (
    CatalogView,
    Decision,
    Write,
)
from sos.catalog.schema.buckets.object_lock import is_locked, may_retain
from sos.catalog.schema.commands import (
    CopyObject,
    DeleteEntry,
    DeleteObject,
    DeleteObjects,
    Position,
    PutObject,
    PutObjectAcl,
    PutObjectLock,
    PutObjectTags,
)
from sos.catalog.schema.feed.changes import Cause, is_recording
from sos.catalog.schema.mirroring.mirrors import is_staging
from sos.catalog.schema.model import (
    NULL_VERSION,
    BlobId,
    BucketRecord,
    Encryption,
    InlineBody,
    ObjectLock,
    ObjectRecord,
    UploadId,
    Versioning,
    VersionNumber,
    WriteCondition,
)
from sos.catalog.schema.results import Deleted, DeletedMany, Done, Rejection


@rule_for(PutObject)
def decide_put_object(view: CatalogView, command: PutObject, position: Position) -> Decision:
    """Store an inline body, or a blob that is durable on a write quorum, under a key."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    change = BucketChange(view, bucket, position, command.modified_ms, command.access_key)
    current = change.current(command.key)
    refusal = (
        ownership_refusal(view, bucket, command, current, own_objects_only=command.own_objects_only)
        or write_refusal(command.condition, current)
        or lock_refusal(bucket, command.lock, command.modified_ms)
        or master_key_refusal(view, command.encryption)
        or encryption_refusal(view, bucket, command.encryption)
    )
    if refusal is not None:
        return Decision(refusal)
    body = command.body
    body_writes = decide_body(view, body, command.bucket)
    if isinstance(body_writes, Rejection):
        return Decision(body_writes)
    record = ObjectRecord(
        blob=None if body is None else body.blob,
        inline=isinstance(body, InlineBody),
        size_bytes=size_of(body, is_encrypted=command.encryption is not None),
        etag=command.etag,
        md5=command.md5,
        modified_ms=command.modified_ms,
        checksum=command.checksum,
        headers=command.headers,
        commit_index=position.index,
        tags=command.tags,
        acl=command.acl,
        owner=owner_of_object(view, bucket, command.access_key, command.acl),
        lock=command.lock,
        encryption=command.encryption,
    )
    placed = change.place(command.key, record, Cause.POST if command.is_form else Cause.PUT)
    if (refusal := change.quota_refusal()) is not None:
        return Decision(refusal)
    return Decision(stored(view, bucket, command.key, placed, position), change.writes(body_writes))


@rule_for(CopyObject)
def decide_copy_object(view: CatalogView, command: CopyObject, position: Position) -> Decision:
    """Make a key share the blob or the manifest of the source version."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    found = _copy_source(view, command)
    if isinstance(found, Rejection):
        return Decision(found)
    source_bucket, source = found
    change = BucketChange(view, bucket, position, command.modified_ms, command.access_key)
    current = change.current(command.key)
    refusal = (
        ownership_refusal(view, bucket, command, current, own_objects_only=command.own_objects_only)
        or write_refusal(command.condition, current)
        or lock_refusal(bucket, command.lock, command.modified_ms)
        or master_key_refusal(view, command.encryption)
        or encryption_refusal(view, bucket, command.encryption)
    )
    if refusal is not None:
        return Decision(refusal)
    bytes_of_copy = _bytes_of_copy(view, command, source, change)
    if isinstance(bytes_of_copy, Rejection):
        return Decision(bytes_of_copy)
    headers = source.headers if command.headers is None else command.headers
    record = ObjectRecord(
        blob=bytes_of_copy.blob,
        inline=bytes_of_copy.inline,
        size_bytes=source.size_bytes,
        etag=bytes_of_copy.etag,
        md5=bytes_of_copy.md5,
        modified_ms=command.modified_ms,
        checksum=source.checksum if command.checksum is None else command.checksum,
        headers=replace(
            headers,
            storage_class=command.storage_class,
            redirect_location=command.redirect_location,
        ),
        commit_index=position.index,
        manifest=bytes_of_copy.manifest,
        tags=source.tags if command.tags is None else command.tags,
        acl=command.acl,
        owner=owner_of_object(view, bucket, command.access_key, command.acl),
        lock=command.lock,
        encryption=command.encryption,
    )
    placed = change.place(command.key, record, Cause.COPY)
    if (refusal := change.quota_refusal()) is not None:
        return Decision(refusal)
    result = stored(view, bucket, command.key, placed, position)
    if source_bucket.versioning is not Versioning.NEVER:
        result = replace(result, source_version=source.version)
    return Decision(result, change.writes(bytes_of_copy.body_writes))


class _BytesOfCopy(Struct, frozen=True):
    """The bytes of a copy. Without ``body_writes``, it shares the body of its source."""

    blob: BlobId | None
    inline: bool
    etag: str
    md5: bytes
    body_writes: list[Write]
    manifest: UploadId | None = None


def _bytes_of_copy(
    view: CatalogView, command: CopyObject, source: ObjectRecord, change: BucketChange
) -> _BytesOfCopy | Rejection:
    new = command.new
    if new is None:
        shared = _shared_bytes(command, source)
        if not isinstance(shared, Rejection):
            change.references.share(source)
        return shared
    size_bytes = size_of(new.body, is_encrypted=command.encryption is not None)
    if command.checksum is None or size_bytes != source.size_bytes:
        return Rejection.SOURCE_CHANGED
    body_writes = decide_body(view, new.body, command.bucket)
    if isinstance(body_writes, Rejection):
        return body_writes
    blob = None if new.body is None else new.body.blob
    return _BytesOfCopy(blob, isinstance(new.body, InlineBody), new.md5.hex(), new.md5, body_writes)


def _shared_bytes(command: CopyObject, source: ObjectRecord) -> _BytesOfCopy | Rejection:
    if not _has_same_key(command.encryption, source.encryption):
        return Rejection.SOURCE_IN_PARTS
    if not source.part_count:
        return _BytesOfCopy(
            source.blob, source.inline, source.etag, source.md5, [], source.manifest
        )
    parts = command.shared_parts
    # A mirror or a restore stores a copy as one body, which it cannot make of encrypted parts.
    if parts is None or command.checksum is None or source.encryption is not None:
        return Rejection.SOURCE_IN_PARTS
    if parts.manifest != source.manifest:
        return Rejection.SOURCE_CHANGED
    return _BytesOfCopy(None, False, parts.md5.hex(), parts.md5, [], parts.manifest)


def _has_same_key(copy: Encryption | None, source: Encryption | None) -> bool:
    """Return whether a copy could read the source's body. The salt identifies a data key."""
    if copy is None or source is None:
        return copy is source
    return copy.mode is source.mode and copy.salt == source.salt


def _copy_source(
    view: CatalogView, command: CopyObject
) -> tuple[BucketRecord, ObjectRecord] | Rejection:
    """Return the version to copy, or a rejection. Source conditions are checked first."""
    bucket = view.bucket(command.source_bucket) or snapshot_as_bucket(view, command.source_bucket)
    # An older release can propose such a name, and its members find no bucket under it.
    is_unknown = split_window_alias(command.source_bucket) and not command.reads_window
    if bucket is None or is_staging(bucket.name) or is_unknown:
        return Rejection.NO_SUCH_SOURCE_BUCKET
    account = account_of(view, command.access_key)
    if account is None or not is_still_authorized(bucket, account, command.source_access_epoch):
        return Rejection.ACCESS_CHANGED
    version = command.source_version
    if version is None:
        source = view.visible_object(bucket, command.source_key)
        if source is None or source.is_marker:
            return Rejection.NO_SUCH_SOURCE_KEY
    elif bucket.versioning is Versioning.NEVER and version != NULL_VERSION:
        return Rejection.BUCKET_NEVER_VERSIONED
    else:
        source = view.visible_version(bucket, command.source_key, version)
        if source is None:
            return Rejection.NO_SUCH_SOURCE_VERSION
        if source.is_marker:
            return Rejection.SOURCE_IS_MARKER
    if not source_allows(command.source_condition, source):
        return Rejection.SOURCE_PRECONDITION_FAILED
    if source.size_bytes > OBJECT_BYTES_MAX:
        return Rejection.SOURCE_TOO_LARGE
    is_self = (command.source_bucket, command.source_key) == (command.bucket, command.key)
    if is_self and not command.changes_something:
        return Rejection.SELF_COPY_WITHOUT_CHANGE
    if command.seen_source not in (None, (source.tags, source.acl)):
        return Rejection.SOURCE_CHANGED
    if command.expect_commit_index not in (None, source.commit_index):
        return Rejection.SOURCE_CHANGED
    return bucket, source


@rule_for(PutObjectTags)
def decide_put_object_tags(
    view: CatalogView, command: PutObjectTags, position: Position
) -> Decision:
    """Replace the tags of a version in place (S3 API: PutObjectTagging)."""
    return _revise(view, command, position, lambda record: replace(record, tags=command.tags))


@rule_for(PutObjectAcl)
def decide_put_object_acl(view: CatalogView, command: PutObjectAcl, position: Position) -> Decision:
    """Replace the ACL of a version. The ACL that authorized the request must still be in place."""

    def revised(record: ObjectRecord) -> ObjectRecord | Rejection:
        if (record.acl, record.owner) != (command.seen_acl, command.seen_owner):
            return Rejection.ACCESS_CHANGED
        return replace(record, acl=command.acl)

    return _revise(view, command, position, revised)


@rule_for(PutObjectLock)
def decide_put_object_lock(
    view: CatalogView, command: PutObjectLock, position: Position
) -> Decision:
    """Set the retention or legal hold of a version."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    if not has_lock(bucket):
        return Decision(Rejection.BUCKET_WITHOUT_LOCK)

    def revised(record: ObjectRecord) -> ObjectRecord | Rejection:
        lock = record.lock or ObjectLock()
        if command.legal_hold is not None:
            return replace(record, lock=lock._replace(legal_hold=command.legal_hold))
        if command.mode is not None and command.until_ms <= command.now_ms:
            return Rejection.RETENTION_IN_THE_PAST
        retention = (command.mode, command.until_ms)
        held = enforced_lock(view, record) or lock
        now_ms = expiry_time_ms(view, command.now_ms)
        if not may_retain(held, *retention, now_ms, bypasses=command.bypasses):
            return Rejection.OBJECT_LOCKED
        return replace(record, lock=ObjectLock(*retention, lock.legal_hold))

    return _revise(view, command, position, revised)


def _revise(
    view: CatalogView,
    command: PutObjectTags | PutObjectAcl | PutObjectLock,
    position: Position,
    revised: Callable[[ObjectRecord], ObjectRecord | Rejection],
) -> Decision:
    """Change the metadata of a version. Its bytes and its order stay the same."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    now_ms = 0  # Only a change of tags has an event, which needs a time.
    if isinstance(command, PutObjectTags) and _dates_changes(bucket):
        now_ms = command.modified_ms
        if not now_ms:
            return Decision(Rejection.DELETE_NEEDS_TIME)
    change = BucketChange(view, bucket, position, now_ms, command.access_key)
    record = change.current(command.key)
    if record is None:
        is_current = command.version is None
        return Decision(Rejection.NO_SUCH_KEY if is_current else Rejection.NO_SUCH_VERSION)
    if command.version is not None and command.version != record.version:
        if bucket.versioning is Versioning.NEVER:
            return Decision(Rejection.BUCKET_NEVER_VERSIONED)
        record = view.version(bucket.bucket_id, command.key, command.version)
        if record is None:
            return Decision(Rejection.NO_SUCH_VERSION)
    if record.is_marker:
        if command.version is None:
            return Decision(Rejection.NO_SUCH_KEY)
        return Decision(Rejection.VERSION_IS_MARKER)
    changed = revised(record)
    if isinstance(changed, Rejection):
        return Decision(changed)
    is_correction = isinstance(command, PutObjectAcl) and command.is_correction
    change.revise(command.key, changed if is_correction else with_client_changes(record, changed))
    return Decision(stored(view, bucket, command.key, changed, position), change.writes())


@rule_for(DeleteObject)
def decide_delete_object(view: CatalogView, command: DeleteObject, position: Position) -> Decision:
    """Delete a key or a version. An absent key succeeds, unless a condition names an ETag."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    if command.bypasses and not has_lock(bucket):
        return Decision(Rejection.NOTHING_TO_BYPASS)
    change = BucketChange(view, bucket, position, command.modified_ms, command.access_key)
    current = change.current(command.key)
    refusal = ownership_refusal(
        view, bucket, command, current, own_objects_only=command.own_objects_only
    ) or write_refusal(command.condition, current)
    if refusal is not None:
        return Decision(refusal)
    deleted = _lock_refusal(view, bucket, command, command.key, command.version) or _delete(
        change, bucket, command.key, command.version, command.modified_ms
    )
    if isinstance(deleted, Rejection):
        return Decision(deleted)
    result = Done(existed=current is not None) if deleted is None else deleted
    return Decision(result, change.writes())


def _dates_changes(bucket: BucketRecord) -> bool:
    """Return whether each change needs a time, for its event or for the history window."""
    return is_recording(bucket) or bucket.window is not None


def _lock_refusal(
    view: CatalogView,
    bucket: BucketRecord,
    command: DeleteObject | DeleteObjects,
    key: str,
    version: VersionNumber | None,
) -> Rejection | None:
    """Return why a version cannot be permanently deleted. A delete marker can always be added."""
    if version is None or not has_lock(bucket):
        return None
    record = view.version(bucket.bucket_id, key, version)
    if record is None or record.lock is None:
        return None
    if not command.modified_ms:
        return Rejection.DELETE_NEEDS_TIME
    now_ms = expiry_time_ms(view, command.modified_ms)
    if is_locked(enforced_lock(view, record), now_ms, bypasses=command.bypasses):
        return Rejection.OBJECT_LOCKED
    return None


def _delete(
    change: BucketChange,
    bucket: BucketRecord,
    key: str,
    version: VersionNumber | None,
    modified_ms: int,
) -> Deleted | Rejection | None:
    if not modified_ms and _dates_changes(bucket):
        return Rejection.DELETE_NEEDS_TIME
    if version is None:
        if bucket.versioning is not Versioning.NEVER and not modified_ms:
            return Rejection.DELETE_NEEDS_TIME
        return change.delete(key, modified_ms)
    if bucket.versioning is not Versioning.NEVER:
        return change.delete_version(key, version)
    if version != NULL_VERSION:
        return Rejection.BUCKET_NEVER_VERSIONED
    return change.delete(key, modified_ms)


@rule_for(DeleteObjects)
def decide_delete_objects(
    view: CatalogView, command: DeleteObjects, position: Position
) -> Decision:
    """Delete many keys at one log position. Each key succeeds or fails independently."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    needs_time = bucket.versioning is not Versioning.NEVER or _dates_changes(bucket)
    if needs_time and not command.modified_ms:
        return Decision(Rejection.DELETE_NEEDS_TIME)
    if command.bypasses and not has_lock(bucket):
        return Decision(Rejection.NOTHING_TO_BYPASS)
    change = BucketChange(view, bucket, position, command.modified_ms, command.access_key)
    outcomes: list[Rejection | Deleted | None] = []
    for entry in command.entries:
        current = change.current(entry.key)
        refusal = ownership_refusal(
            view, bucket, command, current, own_objects_only=entry.own_objects_only
        ) or _delete_refusal(view, bucket, command, entry, current)
        refusal = refusal or _lock_refusal(view, bucket, command, entry.key, entry.version)
        outcomes.append(
            refusal or _delete(change, bucket, entry.key, entry.version, command.modified_ms)
        )
    return Decision(DeletedMany(outcomes=tuple(outcomes)), change.writes())


def _delete_refusal(
    view: CatalogView,
    bucket: BucketRecord,
    command: DeleteObjects,
    entry: DeleteEntry,
    current: ObjectRecord | None,
) -> Rejection | None:
    if entry.version_id not in (None, "null"):
        return Rejection.NO_SUCH_VERSION
    compared = current
    if entry.size_bytes is not None:
        if entry.version is not None and (current is None or current.version != entry.version):
            compared = view.version(bucket.bucket_id, entry.key, entry.version)
        # A missing object passes, as with x-amz-if-match-size (S3 API: DeleteObject).
        if compared and not compared.is_marker and compared.size_bytes != entry.size_bytes:
            return Rejection.PRECONDITION_FAILED_IF_MATCH
    if entry.etag is None and not command.if_deleted:
        return None
    return write_refusal(WriteCondition(if_match=entry.etag), compared) or write_refusal(
        WriteCondition(if_none_match_any=command.if_deleted), current
    )
