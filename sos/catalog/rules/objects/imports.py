"""The rules for versions that are imported from another store or from a backup. Pure.

An imported version has an origin, and no other write creates one. These rules never replace,
supersede or delete a version without an origin. They never undo a client's change of an imported
version, and never delete or weaken a locked version.

An origin is a 16-byte digest of the version's identity at the source, and flags that say whether a
client has changed its tags, lock or ACL. Its first byte tells a bucket restore from an import.

Because each version names its predecessor, a resend changes nothing, and a failed version holds
back the newer ones of its key. An import gets no default retention. A client's permanent delete
leaves no trace, so a later import copies that version again.
"""

from copy import replace
from typing import NamedTuple

from sos.catalog.rules.buckets.encryption_default import encryption_refusal
from sos.catalog.rules.mirror.staging import growth_refusal, reindex, staged_import_refusal
from sos.catalog.rules.objects.multipart import Assembled, assemble
from sos.catalog.rules.objects.versions import BucketChange, has_lock, new_marker
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.replicas.blob import decide_body, size_of
from sos.catalog.rules.security.master_keys import master_key_refusal
from sos.catalog.rules.task_state import key_refusal
from sos.catalog.rules.trusted_time import expiry_time_ms
from sos.catalog.rules.view import CatalogView, Decision, FinishUpload, PutRow, Write
from sos.catalog.schema.buckets.object_lock import is_locked, may_retain
from sos.catalog.schema.commands import (
    CompleteUpload,
    DeleteImported,
    ImportVersion,
    PartsContent,
    Position,
    RecordConversion,
    ReviseImported,
    WholeContent,
)
from sos.catalog.schema.feed.changes import Cause
from sos.catalog.schema.mirroring.mirrors import is_staging
from sos.catalog.schema.model import (
    ANONYMOUS,
    NULL_VERSION,
    BucketRecord,
    FinishedUpload,
    InlineBody,
    ObjectLock,
    ObjectRecord,
    Origin,
    Versioning,
)
from sos.catalog.schema.results import Done, PartRefused, Rejection
from sos.catalog.schema.tables import CONVERSIONS, MANIFESTS, Conversion


class _Content(NamedTuple):
    """The record of a version, and the writes that store its body or complete its upload."""

    record: ObjectRecord
    body_writes: list[Write]


@rule_for(ImportVersion)
def decide_import_version(
    view: CatalogView, command: ImportVersion, position: Position
) -> Decision:
    """Make an imported version current. Its retention may have expired."""
    bucket = view.bucket(command.bucket)
    if bucket is None:
        return Decision(Rejection.NO_SUCH_BUCKET)
    if (refusal := import_refusal(view, bucket, command)) is not None:
        return Decision(refusal)
    content = _content_of(view, bucket, command, position)
    if not isinstance(content, _Content):
        return Decision(content)
    record, writes = content
    refusal = encryption_refusal(view, bucket, record.encryption)
    if refusal is not None and not record.is_marker:
        return Decision(refusal)
    change = BucketChange(view, bucket, position, command.now_ms)
    replaced = change.current(command.key)
    change.place(command.key, record, Cause.IMPORT)
    if is_staging(bucket.name):
        if refusal := growth_refusal(view, bucket, change.added_bytes):
            return Decision(refusal)
        writes.extend(reindex(bucket.bucket_id, command.key, replaced, record))
    # The quota has already counted the parts of an upload.
    has_upload = command.in_parts is not None
    charged_bytes = record.size_bytes if has_upload else 0
    if (refusal := change.quota_refusal(charged_bytes=charged_bytes)) is not None:
        return Decision(refusal)
    return Decision(Done(), change.writes(writes, uploads=-1 if has_upload else 0))


def import_refusal(
    view: CatalogView, bucket: BucketRecord, command: ImportVersion
) -> Rejection | None:
    """Return why the version cannot become current, whatever its content is."""
    if is_staging(bucket.name):
        return staged_import_refusal(view, bucket, command)
    if refusal := key_refusal(bucket, command.key):
        return refusal
    if bucket.versioning is Versioning.NEVER and not command.is_null:
        return Rejection.BUCKET_NEVER_VERSIONED
    if command.lock is not None and not has_lock(bucket):
        return Rejection.BUCKET_WITHOUT_LOCK
    current = view.object(bucket.bucket_id, command.key)
    if current is None:
        return None if command.follows is None else Rejection.IMPORT_OUT_OF_ORDER
    if current.origin is None:
        return Rejection.WRITTEN_BY_CLIENT
    if current.origin.digest == command.origin:
        return Rejection.ALREADY_IMPORTED
    if current.origin.digest != command.follows:
        return Rejection.IMPORT_OUT_OF_ORDER
    if command.is_null and (replaced := view.version(bucket.bucket_id, command.key, NULL_VERSION)):
        return _removal_refusal(replaced, expiry_time_ms(view, command.now_ms))
    return None


def _removal_refusal(record: ObjectRecord, now_ms: int) -> Rejection | None:
    if record.origin is None or record.origin != Origin(record.origin.digest):
        return Rejection.WRITTEN_BY_CLIENT
    return Rejection.OBJECT_LOCKED if is_locked(record.lock, now_ms, bypasses=False) else None


def _content_of(
    view: CatalogView, bucket: BucketRecord, command: ImportVersion, position: Position
) -> _Content | PartRefused | Rejection:
    """Build the version from a whole body, from an upload's parts, or else as a delete marker."""
    marker = new_marker(command.modified_ms, position.index)
    record = replace(marker, is_null=command.is_null, origin=Origin(command.origin))
    if command.whole is not None:
        record = replace(_with_metadata(record, command), encryption=command.encryption)
        refusal = master_key_refusal(view, record.encryption)
        return refusal or _whole(view, command.bucket, record, command.whole)
    if command.in_parts is not None:
        return _in_parts(view, bucket, _with_metadata(record, command), command)
    if bucket.versioning is Versioning.NEVER:
        return Rejection.BUCKET_NEVER_VERSIONED
    return _Content(record, [])


def _with_metadata(record: ObjectRecord, command: ImportVersion) -> ObjectRecord:
    return replace(
        record,
        is_marker=False,
        etag=command.etag,
        headers=command.headers,
        tags=command.tags,
        acl=command.acl,
        owner=command.owner,
        lock=command.lock,
    )


def _whole(
    view: CatalogView, bucket: str, record: ObjectRecord, whole: WholeContent
) -> _Content | Rejection:
    body = whole.body
    body_writes = decide_body(view, body, bucket)
    if isinstance(body_writes, Rejection):
        return body_writes
    record = replace(
        record,
        blob=None if body is None else body.blob,
        inline=isinstance(body, InlineBody),
        size_bytes=size_of(body, is_encrypted=record.encryption is not None),
        md5=whole.md5,
        checksum=whole.checksum,
    )
    return _Content(record, body_writes)


def _in_parts(
    view: CatalogView, bucket: BucketRecord, record: ObjectRecord, command: ImportVersion
) -> _Content | PartRefused | Rejection:
    """Complete the upload, which must consist of exactly the listed parts."""
    content: PartsContent | None = command.in_parts
    assert content is not None
    upload = view.upload(content.upload)
    if upload is None or (upload.bucket_id, upload.key) != (bucket.bucket_id, command.key):
        return Rejection.NO_SUCH_UPLOAD
    parts = view.parts(upload.upload, limit=len(content.parts) + 1)
    if len(parts) != len(content.parts):
        return Rejection.COMPLETE_SIZE_MISMATCH
    completion = CompleteUpload(
        access_key=ANONYMOUS,
        bucket=command.bucket,
        key=command.key,
        upload=upload.upload,
        parts=content.parts,
        modified_ms=command.modified_ms,
        checksum=None if upload.algorithm is None else content.checksum,
    )
    assembled = assemble(upload, parts, completion)
    if not isinstance(assembled, Assembled):
        return assembled
    record = replace(
        record,
        size_bytes=assembled.size_bytes,
        md5=assembled.md5,
        checksum=content.checksum or assembled.checksum,
        composite=upload.composite,
        part_count=len(parts),
        manifest=upload.upload,
        encryption=upload.encryption,
    )
    finished = FinishedUpload(
        bucket_id=bucket.bucket_id,
        key=upload.key,
        finished_ms=command.now_ms,
        parts_digest=b"",
        result=None,
    )
    manifest = PutRow(MANIFESTS, upload.upload, assembled.manifest, is_new=True)
    return _Content(record, [manifest, FinishUpload(upload, finished)])


@rule_for(ReviseImported)
def decide_revise_imported(
    view: CatalogView, command: ReviseImported, position: Position
) -> Decision:
    """Change the tags and the lock of an imported version.

    Tags and lock are decided separately, so the result can be a refusal of one together with a
    write of the other.
    """
    found = _find(view, command)
    if isinstance(found, Rejection):
        return Decision(found)
    bucket, record, origin = found
    if record.is_marker:
        return Decision(Rejection.VERSION_IS_MARKER)
    changed = record
    refusal = None
    if command.tags is not None and command.tags != record.tags:
        if origin.has_client_tags:
            refusal = Rejection.WRITTEN_BY_CLIENT
        else:
            changed = replace(changed, tags=command.tags)
    old = record.lock or ObjectLock()
    new = command.lock
    now_ms = expiry_time_ms(view, command.now_ms)
    if new is not None and new != old:
        if not has_lock(bucket):
            refusal = Rejection.BUCKET_WITHOUT_LOCK
        elif origin.has_client_lock:
            refusal = Rejection.WRITTEN_BY_CLIENT
        elif not may_retain(old, new.mode, new.until_ms, now_ms, bypasses=False):
            refusal = Rejection.OBJECT_LOCKED
        else:
            changed = replace(changed, lock=None if new == ObjectLock() else new)
    change = BucketChange(view, bucket, position, command.now_ms)
    if changed is not record:
        change.revise(command.key, changed)
    return Decision(refusal or Done(existed=changed is not record), change.writes())


@rule_for(DeleteImported)
def decide_delete_imported(
    view: CatalogView, command: DeleteImported, position: Position
) -> Decision:
    """Permanently delete an imported version. Deleting an absent one changes nothing."""
    found = _find(view, command)
    if found is Rejection.NO_SUCH_VERSION:
        return Decision(Done(existed=False))
    if isinstance(found, Rejection):
        return Decision(found)
    bucket, record, _ = found
    if (refusal := _removal_refusal(record, expiry_time_ms(view, command.now_ms))) is not None:
        return Decision(refusal)
    change = BucketChange(view, bucket, position, command.now_ms)
    change.delete_version(command.key, command.version)
    return Decision(Done(), change.writes())


@rule_for(RecordConversion)
def decide_record_conversion(
    view: CatalogView, command: RecordConversion, position: Position
) -> Decision:
    if view.get(CONVERSIONS, command.bucket) is not None:
        return Decision(Done(existed=False))
    conversion = Conversion(position.skipped + position.index)
    return Decision(Done(), [PutRow(CONVERSIONS, command.bucket, conversion)])


def _find(
    view: CatalogView, command: ReviseImported | DeleteImported
) -> tuple[BucketRecord, ObjectRecord, Origin] | Rejection:
    bucket = view.bucket(command.bucket)
    if bucket is None or is_staging(bucket.name):
        return Rejection.NO_SUCH_BUCKET
    if refusal := key_refusal(bucket, command.key):
        return refusal
    record = view.version(bucket.bucket_id, command.key, command.version)
    if record is None or record.version != command.version:
        return Rejection.NO_SUCH_VERSION
    if record.origin is None:
        return Rejection.WRITTEN_BY_CLIENT
    if record.origin.digest != command.origin:
        return Rejection.NO_SUCH_VERSION
    return bucket, record, record.origin


def with_client_changes(before: ObjectRecord, after: ObjectRecord) -> ObjectRecord:
    """Return ``after``, noting in its origin which metadata a client changed since ``before``."""
    origin = before.origin
    if origin is None:
        return after
    origin = origin._replace(
        has_client_tags=origin.has_client_tags or after.tags != before.tags,
        has_client_lock=origin.has_client_lock or after.lock != before.lock,
        has_client_acl=origin.has_client_acl or after.acl != before.acl,
    )
    return replace(after, origin=origin)
