"""The rules for creating, filling, completing and aborting multipart uploads. Pure.

A part references a blob as an object does, and belongs to its upload. Completing an upload moves no
bytes: the object's record names the upload, and a manifest gives the offset of each part. Versions
share parts by sharing a whole manifest. A copied part references the blobs of its source.

An upload id starts with its log position, so ids sort by creation. It is valid only for its own
bucket and key. If a part is uploaded twice, the later log entry wins.

A failed completion leaves the upload unchanged. It checks, in this order:

1. The upload exists.
2. The part numbers ascend. With a composite checksum, they are 1, 2, 3 and so on without gaps.
3. Each listed part exists, with the listed ETag and checksum.
4. Each listed part except the last has at least 5 MiB.
5. The object's checksum type, checksum and size match the request's headers.
6. The write condition holds.

Unlisted parts are released. The ETag is the MD5 of the parts' binary MD5s, followed by
``-<count>``.

The catalog remembers a finished upload for 24 hours, so that clients can retry. In that time a
second Complete with the same parts returns the first result, even if the key has been overwritten.
An Abort succeeds and deletes nothing.
"""

import hashlib
from collections.abc import Callable
from copy import replace
from typing import Final

from msgspec import Struct

from sos.base.checksum import (
    combine_crc32,
    combine_crc32c,
    combine_crc64nvme,
    crc32,
    crc32c,
    xxhash3,
    xxhash64,
    xxhash128,
)
from sos.base.limits import (
    FINISHED_UPLOAD_MS,
    MULTIPART_BYTES_MAX,
    PART_BYTES_MIN,
    PART_EXTENTS_MAX,
    PARTS_MAX,
)
from sos.base.packing import pack
from sos.catalog.rules.buckets.bucket import authorized_bucket, recounted
from sos.catalog.rules.buckets.encryption_default import (
    encryption_refusal,
    upload_encryption_refusal,
)
from sos.catalog.rules.buckets.quota import part_quota_refusal
from sos.catalog.rules.objects.conditions import write_refusal
from sos.catalog.rules.objects.versions import BucketChange, lifecycle, lock_refusal, stored
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.replicas.blob import References, decide_body, is_referenced, size_of
from sos.catalog.rules.security.access_keys import account_in, ownership_refusal
from sos.catalog.rules.security.master_keys import master_key_refusal
from sos.catalog.rules.view import (
    AddUpload,
    CatalogView,
    CountPart,
    Decision,
    DeleteRow,
    FinishUpload,
    PutRow,
    ReleaseParts,
    Write,
)
from sos.catalog.schema.buckets.lifecycle import first_abort
from sos.catalog.schema.commands import (
    AbortUpload,
    CompleteUpload,
    CreateUpload,
    ListedPart,
    Position,
    UploadPart,
    listed_fields,
)
from sos.catalog.schema.extents import pack_extents
from sos.catalog.schema.feed.changes import Cause
from sos.catalog.schema.model import (
    AccountId,
    BucketRecord,
    Checksum,
    ChecksumAlgorithm,
    Extent,
    FinishedUpload,
    InlineBody,
    Manifest,
    ObjectRecord,
    PartRecord,
    Stored,
    UploadId,
    UploadRecord,
)
from sos.catalog.schema.results import Done, PartFault, PartRefused, Rejection, UploadCreated
from sos.catalog.schema.tables import MANIFESTS, PARTS

_DEFAULT_ALGORITHM: Final = ChecksumAlgorithm.CRC64NVME
_HASHES: Final[dict[ChecksumAlgorithm, Callable[[bytes], bytes]]] = {
    ChecksumAlgorithm.CRC32: lambda data: crc32(data).to_bytes(4, "big"),
    ChecksumAlgorithm.CRC32C: lambda data: crc32c(data).to_bytes(4, "big"),
    ChecksumAlgorithm.SHA1: lambda data: hashlib.sha1(data, usedforsecurity=False).digest(),
    ChecksumAlgorithm.SHA256: lambda data: hashlib.sha256(data).digest(),
    ChecksumAlgorithm.SHA512: lambda data: hashlib.sha512(data).digest(),
    ChecksumAlgorithm.MD5: lambda data: hashlib.md5(data, usedforsecurity=False).digest(),
    ChecksumAlgorithm.XXHASH64: xxhash64,
    ChecksumAlgorithm.XXHASH3: xxhash3,
    ChecksumAlgorithm.XXHASH128: xxhash128,
}
_COMBINERS: Final = {
    ChecksumAlgorithm.CRC32: combine_crc32,
    ChecksumAlgorithm.CRC32C: combine_crc32c,
    ChecksumAlgorithm.CRC64NVME: combine_crc64nvme,
}


# --- create, part, abort --------------------------------------------------------------------------
@rule_for(CreateUpload)
def decide_create_upload(view: CatalogView, command: CreateUpload, position: Position) -> Decision:
    """Create an upload. Its id sorts by creation and cannot be guessed."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    refusal = lock_refusal(bucket, command.lock, command.initiated_ms)
    refusal = refusal or master_key_refusal(view, command.encryption)
    refusal = refusal or encryption_refusal(view, bucket, command.encryption)
    if refusal is not None:
        return Decision(refusal)
    current = view.object(bucket.bucket_id, command.key)
    record = UploadRecord(
        upload=UploadId(position.number.to_bytes(8, "big") + command.random),
        bucket_id=bucket.bucket_id,
        key=command.key,
        initiated_ms=command.initiated_ms,
        headers=command.headers,
        algorithm=command.algorithm,
        composite=command.composite,
        key_order=_order(current),
        tags=command.tags,
        acl=command.acl,
        lock=command.lock,
        initiator=account_in(view, bucket, command.access_key),
        encryption=command.encryption,
    )
    writes: list[Write] = [AddUpload(record), recounted(bucket, 0, 0, uploads=1)]
    expiry = first_abort(lifecycle(view, bucket), command.key, command.initiated_ms)
    return Decision(UploadCreated(upload=record.upload, expiry=expiry), writes)


@rule_for(UploadPart)
def decide_upload_part(view: CatalogView, command: UploadPart, position: Position) -> Decision:
    """Store a part. The last write in the log wins, and releases the blob of the replaced part."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    upload = _in_progress(view, bucket, command)
    is_encrypted = bool(command.salt)
    if upload is None or is_encrypted != (upload.encryption is not None):
        return Decision(Rejection.NO_SUCH_UPLOAD)
    refusal = part_refusal(upload, None if command.sent is None else command.sent.algorithm)
    refusal = refusal or upload_encryption_refusal(view, bucket, upload)
    if refusal is not None:
        return Decision(refusal)
    if (command.whole is None) != upload.composite:
        return Decision(Rejection.PART_CHECKSUM_TYPE)
    if command.whole is not None and command.whole.algorithm is not whole_algorithm(upload):
        return Decision(Rejection.PART_CHECKSUM_TYPE)
    body = command.body
    body_writes = decide_body(view, body, command.bucket)
    if isinstance(body_writes, Rejection):
        return Decision(body_writes)
    record = PartRecord(
        number=command.number,
        blob=None if body is None else body.blob,
        inline=isinstance(body, InlineBody),
        size_bytes=size_of(body, is_encrypted=is_encrypted),
        md5=command.md5,
        modified_ms=command.modified_ms,
        sent=command.sent,
        whole=command.whole,
        salt=command.salt,
    )
    references = References(view)
    if command.extents:
        if not _may_take_extents(view, command):
            return Decision(Rejection.SOURCE_CHANGED)
        record = _with_extents(record, command.extents)
        for extent in command.extents:
            references.take(extent.blob)
    refusal = part_quota_refusal(view, bucket, upload.upload, command.number, record.size_bytes)
    if refusal is not None:
        return Decision(refusal)
    before = view.get(PARTS, (upload.upload, command.number))
    change_bytes = record.size_bytes
    if before is not None:
        references.release_part(before)
        change_bytes -= before.size_bytes
    checksum = record.sent or record.whole
    assert checksum is not None, "the part has no checksum"
    result = Stored(
        etag=record.md5.hex(),
        modified_ms=record.modified_ms,
        checksum=checksum,
        commit_index=position.index,
        encryption_mode=None if upload.encryption is None else upload.encryption.mode,
        kms_label=None if upload.encryption is None else upload.encryption.kms_label,
    )
    writes: list[Write] = [
        *body_writes,
        *references.writes(),
        PutRow(PARTS, (upload.upload, record.number), record),
        CountPart(upload, record.number, change_bytes),
    ]
    return Decision(result, writes)


def _may_take_extents(view: CatalogView, command: UploadPart) -> bool:
    if command.body is not None or command.salt or len(command.extents) > PART_EXTENTS_MAX:
        return False
    return all(is_referenced(view, extent) for extent in command.extents)


def _with_extents(part: PartRecord, extents: tuple[Extent, ...]) -> PartRecord:
    """Return a copied part. One whole body is recorded as if it had been uploaded."""
    first = extents[0]
    size_bytes = sum(extent.stop - extent.start for extent in extents)
    if len(extents) == 1 and size_bytes == first.size_bytes:
        return replace(part, size_bytes=size_bytes, blob=first.blob, inline=first.inline)
    return replace(part, size_bytes=size_bytes, packed_extents=pack_extents(extents))


def whole_algorithm(upload: UploadRecord) -> ChecksumAlgorithm | None:
    """Return the algorithm of each part for a FULL_OBJECT checksum, or None for COMPOSITE."""
    return None if upload.composite else upload.algorithm or _DEFAULT_ALGORITHM


def part_refusal(upload: UploadRecord, sent: ChecksumAlgorithm | None) -> Rejection | None:
    """Return why a part may not use this checksum algorithm (None for no checksum), or None."""
    if upload.algorithm is None:
        return None
    if sent is None:
        return Rejection.PART_CHECKSUM_MISSING if upload.composite else None
    return None if sent is upload.algorithm else Rejection.PART_CHECKSUM_TYPE


@rule_for(AbortUpload)
def decide_abort_upload(view: CatalogView, command: AbortUpload, position: Position) -> Decision:
    """Abort an upload. A completed object is never deleted, and a repeat within a day succeeds."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    upload = _in_progress(view, bucket, command)
    if upload is None:
        finished = _finished(view, bucket, command, command.aborted_ms)
        return Decision(Rejection.NO_SUCH_UPLOAD if finished is None else Done(existed=False))
    finished = FinishedUpload(
        bucket_id=bucket.bucket_id,
        key=upload.key,
        finished_ms=command.aborted_ms,
        parts_digest=b"",
        result=None,
    )
    writes: list[Write] = [
        FinishUpload(upload, finished),
        ReleaseParts(upload.upload),
        recounted(bucket, 0, 0, uploads=-1),
    ]
    return Decision(Done(), writes)


# --- complete -------------------------------------------------------------------------------------
@rule_for(CompleteUpload)
def decide_complete_upload(
    view: CatalogView, command: CompleteUpload, position: Position
) -> Decision:
    """Create the object or change nothing. The same list within a day gets the same result."""
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    upload = _in_progress(view, bucket, command)
    if upload is None:
        finished = _finished(view, bucket, command, command.modified_ms)
        if finished is None or finished.result is None or finished.parts_digest != _digest(command):
            return Decision(Rejection.NO_SUCH_UPLOAD)
        return Decision(finished.result)
    first = view.parts(upload.upload, limit=len(command.parts))  # Usually these are all the parts.
    assembled = assemble(upload, _with_listed(view, first, command), command)
    if not isinstance(assembled, Assembled):
        return Decision(assembled)
    change = BucketChange(view, bucket, position, command.modified_ms, command.access_key)
    current = change.current(command.key)
    refusal = ownership_refusal(
        view, bucket, command, current, own_objects_only=command.own_objects_only
    ) or write_refusal(command.condition, current)
    refusal = refusal or upload_encryption_refusal(view, bucket, upload)
    if refusal is not None:
        return Decision(refusal)
    condition = command.condition
    is_conditional = condition.if_none_match_any or condition.if_match is not None
    if is_conditional and _order(current) != upload.key_order:
        return Decision(Rejection.KEY_CHANGED_DURING_UPLOAD)
    record = change.place(
        command.key,
        ObjectRecord(
            blob=None,
            inline=False,
            size_bytes=assembled.size_bytes,
            etag=f"{assembled.md5.hex()}-{len(command.parts)}",
            md5=assembled.md5,
            modified_ms=command.modified_ms,
            checksum=assembled.checksum,
            headers=upload.headers,
            commit_index=position.index,
            composite=upload.composite,
            part_count=len(command.parts),
            manifest=upload.upload,
            tags=upload.tags,
            acl=upload.acl,
            owner=upload.initiator if upload.acl else AccountId(""),
            lock=upload.lock,
            encryption=upload.encryption,
        ),
        Cause.COMPLETE_UPLOAD,
    )
    if (refusal := change.quota_refusal(charged_bytes=assembled.size_bytes)) is not None:
        return Decision(refusal)
    result = stored(view, bucket, command.key, record, position)
    finished = FinishedUpload(
        bucket_id=bucket.bucket_id,
        key=upload.key,
        finished_ms=command.modified_ms,
        parts_digest=_digest(command),
        result=result,
    )
    listed = {part.number for part in command.parts}
    parts = first | view.parts(upload.upload, after=max(first))
    for number, part in parts.items():
        if number not in listed:
            change.references.release_part(part)
    writes: list[Write] = [
        PutRow(MANIFESTS, upload.upload, assembled.manifest, is_new=True),
        *(DeleteRow(PARTS, (upload.upload, number)) for number in parts if number not in listed),
        FinishUpload(upload, finished),
    ]
    return Decision(result, change.writes(writes, uploads=-1))


def _with_listed(
    view: CatalogView, parts: dict[int, PartRecord], command: CompleteUpload
) -> dict[int, PartRecord]:
    """Return ``parts`` and the other listed parts.

    Unlisted parts are not loaded, because a client can resend a short, rejected list indefinitely.
    """
    numbers = (listed.number for listed in command.parts if listed.number <= PARTS_MAX)
    others = (
        view.get(PARTS, (command.upload, number)) for number in numbers if number not in parts
    )
    return parts | {part.number: part for part in others if part is not None}


class Assembled(Struct, frozen=True, kw_only=True):
    """The object that the listed parts form. ``md5`` is the MD5 of the parts' MD5s."""

    manifest: Manifest
    size_bytes: int
    md5: bytes
    checksum: Checksum


def assemble(
    upload: UploadRecord, parts: dict[int, PartRecord], command: CompleteUpload
) -> Assembled | PartRefused | Rejection:
    """Return the object that ``command`` describes, or the first rejection in S3's order."""
    listed = command.parts
    fault = _list_fault(upload, parts, listed)
    if fault is not None:
        return fault
    chosen = [parts[part.number] for part in listed]
    ends: list[int] = []
    size_bytes = 0
    for part in chosen:
        size_bytes += part.size_bytes
        ends.append(size_bytes)
    if size_bytes > MULTIPART_BYTES_MAX:
        return Rejection.OBJECT_TOO_LARGE
    checksum = _checksum(upload, chosen)
    if command.composite is not None and command.composite != upload.composite:
        return Rejection.COMPLETE_TYPE_MISMATCH
    if command.checksum is not None and command.checksum != checksum:
        return Rejection.COMPLETE_CHECKSUM_MISMATCH
    if command.size_bytes is not None and command.size_bytes != size_bytes:
        return Rejection.COMPLETE_SIZE_MISMATCH
    md5s = b"".join([part.md5 for part in chosen])
    return Assembled(
        manifest=Manifest(numbers=tuple(part.number for part in listed), ends=tuple(ends)),
        size_bytes=size_bytes,
        md5=hashlib.md5(md5s, usedforsecurity=False).digest(),
        checksum=checksum,
    )


def _list_fault(
    upload: UploadRecord, parts: dict[int, PartRecord], listed: tuple[ListedPart, ...]
) -> PartRefused | None:
    if not listed:
        return PartRefused(fault=PartFault.INVALID, number=0)
    before = 0
    for part in listed:
        if part.number <= before or (upload.composite and part.number != before + 1):
            return PartRefused(fault=PartFault.ORDER, number=part.number)
        before = part.number
    for part in listed:
        if upload.composite and part.checksum is None:
            return PartRefused(fault=PartFault.CHECKSUM_MISSING, number=part.number)
        record = parts.get(part.number)
        if record is None or record.md5.hex() != part.etag or not _agrees(upload, record, part):
            return PartRefused(fault=PartFault.INVALID, number=part.number)
    for part in listed[:-1]:
        size_bytes = parts[part.number].size_bytes
        if size_bytes < PART_BYTES_MIN:
            return PartRefused(fault=PartFault.TOO_SMALL, number=part.number, size_bytes=size_bytes)
    return None


def _agrees(upload: UploadRecord, record: PartRecord, listed: ListedPart) -> bool:
    """Return whether the listed checksum, if there is one, matches the part.

    As on S3, an upload without an algorithm accepts no checksum in its list.
    """
    if listed.checksum is None:
        return True
    if upload.algorithm is None:
        return False
    return listed.checksum in (record.sent, record.whole)


def _checksum(upload: UploadRecord, parts: list[PartRecord]) -> Checksum:
    algorithm = whole_algorithm(upload)
    if algorithm is None:
        assert upload.algorithm is not None, "a COMPOSITE upload needs an algorithm"
        digests = b"".join([part.sent.digest for part in parts if part.sent is not None])
        return Checksum(algorithm=upload.algorithm, digest=_HASHES[upload.algorithm](digests))
    combine = _COMBINERS[algorithm]
    value = 0
    digest_bytes = 0
    for part in parts:
        assert part.whole is not None, "the part lacks a required checksum"
        digest_bytes = len(part.whole.digest)
        value = combine(value, int.from_bytes(part.whole.digest, "big"), part.size_bytes)
    return Checksum(algorithm=algorithm, digest=value.to_bytes(digest_bytes, "big"))


def _digest(command: CompleteUpload) -> bytes:
    return hashlib.blake2b(pack(listed_fields(command.parts)), digest_size=16).digest()


# --- looking up -----------------------------------------------------------------------------------
_UploadCommand = UploadPart | CompleteUpload | AbortUpload


def _in_progress(
    view: CatalogView, bucket: BucketRecord, command: _UploadCommand
) -> UploadRecord | None:
    """Return the upload if it is in progress for this bucket and key."""
    upload = view.upload(command.upload)
    if upload is None or (upload.bucket_id, upload.key) != (bucket.bucket_id, command.key):
        return None
    return upload


def _finished(
    view: CatalogView, bucket: BucketRecord, command: _UploadCommand, now_ms: int
) -> FinishedUpload | None:
    finished = view.finished_upload(command.upload)
    if finished is None or (finished.bucket_id, finished.key) != (bucket.bucket_id, command.key):
        return None
    return finished if now_ms - finished.finished_ms < FINISHED_UPLOAD_MS else None


def _order(current: ObjectRecord | None) -> int:
    return 0 if current is None else current.order
