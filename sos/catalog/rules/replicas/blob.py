"""The rules for blobs: registration, reference counts, holders and the GC watermark. Pure."""

from copy import replace
from itertools import groupby

from sos.base.features import LEVEL_ENCODED_BODIES
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.replicas.drops import refused_gains
from sos.catalog.rules.replicas.fragment_reports import decide_fragment_reports
from sos.catalog.rules.replicas.new_files import can_list, due_scheme, id_refusal, is_complete
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.rules.view import (
    AddBlob,
    AddHolder,
    AddInline,
    AddMissingReplica,
    CatalogView,
    Decision,
    DeleteRow,
    ForgetBlob,
    PutRow,
    RemoveInline,
    RemoveMissingReplica,
    ReplaceBlob,
    SetGcWatermark,
    SetInlineCount,
    SetReportSequence,
    Write,
)
from sos.catalog.schema.commands import Position, RaiseGcWatermark, ReportHolders
from sos.catalog.schema.extents import extents_of
from sos.catalog.schema.mirroring.mirrors import destination_of
from sos.catalog.schema.model import (
    BlobBody,
    BlobId,
    BlobRecord,
    Body,
    Extent,
    InlineBody,
    ObjectRecord,
    PartRecord,
    UploadId,
)
from sos.catalog.schema.replicas.erasure_tables import EXEMPT_BUCKETS
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.security.encryption import plain_size
from sos.catalog.schema.tables import MANIFEST_REFERENCES, ManifestReferences
from sos.shared.redundancy import Scheme, write_quorum


def scheme_on_arrival(view: CatalogView, bucket: str) -> Scheme | None:
    """Return the scheme in which a new body of ``bucket`` may be committed, if any.

    The catalog must already be at the required feature level. Otherwise an ordinary upload would
    raise the level, and rule out a downgrade.
    """
    scheme = due_scheme(view)
    if scheme is None or view.level() < LEVEL_ENCODED_BODIES or _is_exempt(view, bucket):
        return None
    return scheme


def _is_exempt(view: CatalogView, bucket: str) -> bool:
    return view.get(EXEMPT_BUCKETS, destination_of(bucket)) is not None


def decide_new_blob(view: CatalogView, body: BlobBody, bucket: str) -> Rejection | list[Write]:
    """Return the writes that register a new blob, or a rejection.

    The holders must be a write quorum of the members at this log position, which may have changed
    since the upload began. See docs/internals/blob-lifecycle.md.
    """
    if (refusal := id_refusal(view, body.blob)) is not None:
        return refusal
    if body.scheme is not None:
        return _decide_encoded(view, body, bucket)
    members = view.members()
    replicas = placement_policy(view).replicas
    held = set(body.holders)
    counted = sum(member.node in held for member in members if not member.leaving)
    if counted < write_quorum(members, replicas):
        return Rejection.HOLDERS_TOO_FEW
    missing = [member.node for member in members if replicas is None and member.node not in held]
    record = BlobRecord(
        blob=body.blob,
        size_bytes=body.size_bytes,
        crc64=body.crc64,
        reference_count=1,
        inline=False,
        holders=tuple(sorted(held)),
        is_exempt=_is_exempt(view, bucket),
    )
    writes: list[Write] = [AddBlob(record)]
    writes.extend(AddMissingReplica(node, body.blob, body.size_bytes) for node in missing)
    return writes


def _decide_encoded(view: CatalogView, body: BlobBody, bucket: str) -> Rejection | list[Write]:
    """Register a body that was encoded on arrival, under the conditions of ``EncodeBlob``.

    After a rejection, the gateway falls back to whole replicas.
    """
    record = BlobRecord(
        blob=body.blob,
        size_bytes=body.size_bytes,
        crc64=body.crc64,
        reference_count=1,
        inline=False,
        scheme=body.scheme,
        fragments=body.fragments,
    )
    is_due = body.scheme == scheme_on_arrival(view, bucket)
    if not is_due or not is_complete(record) or not can_list(view, record, body.fragments):
        return Rejection.HOLDERS_TOO_FEW
    return [AddBlob(blob_record) for blob_record in (record, *record.fragment_records())]


def decide_body(view: CatalogView, body: Body | None, bucket: str) -> Rejection | list[Write]:
    """Return the writes that store or register ``body``, or a rejection."""
    if body is None:
        return []
    if isinstance(body, InlineBody):
        if view.is_taken(body.blob):
            return Rejection.BLOB_ALREADY_NAMED
        return [AddInline(body.blob, body.data)]
    return decide_new_blob(view, body, bucket)


def extents_of_version(view: CatalogView, record: ObjectRecord) -> list[Extent]:
    """Return the extents of a version, or of those of its parts that are not released yet."""
    if record.manifest is None:
        return extents_of(record)
    return [extent for part in view.parts(record.manifest).values() for extent in extents_of(part)]


def is_referenced(view: CatalogView, extent: Extent) -> bool:
    """Return whether an extent lies within a body that is still referenced.

    A body loses its row with its last reference, and nodes may already have unlinked its files.
    """
    record = view.blob(extent.blob)
    if record is None or record.parent is not None:
        return False
    is_same = (record.inline, record.size_bytes) == (extent.inline, extent.size_bytes)
    return is_same and 0 <= extent.start < extent.stop <= extent.size_bytes


def size_of(body: Body | None, *, is_encrypted: bool = False) -> int:
    """Return the size of a body's plaintext in bytes."""
    if body is None:
        return 0
    stored_bytes = len(body.data) if isinstance(body, InlineBody) else body.size_bytes
    return plain_size(stored_bytes) if is_encrypted else stored_bytes


class References:
    """Collects one command's changes to the reference counts of existing blobs and manifests.

    A command can release a blob many times (DeleteObjects), or both take and release it (a copy
    onto a key that shares the blob). Each row is written once, with the net change.
    """

    __slots__ = ("_deltas", "_manifests", "_view")

    def __init__(self, view: CatalogView) -> None:
        self._view = view
        self._deltas: dict[BlobId, int] = {}
        self._manifests: dict[UploadId, tuple[int, int]] = {}  # The counts before and after.

    def take(self, blob: BlobId | None) -> None:
        """Add a reference. None stands for an empty object."""
        if blob is not None:
            self._deltas[blob] = self._deltas.get(blob, 0) + 1

    def release(self, blob: BlobId | None) -> None:
        """Remove a reference. None stands for an empty object."""
        if blob is not None:
            self._deltas[blob] = self._deltas.get(blob, 0) - 1

    def release_part(self, part: PartRecord) -> int:
        """Remove all references of a part, and return their number."""
        extents = extents_of(part)
        for extent in extents:
            self.release(extent.blob)
        return len(extents)

    def share(self, record: ObjectRecord) -> None:
        """Add a reference to the blob or the manifest of a version that is not released yet."""
        if record.manifest is None:
            self.take(record.blob)
        else:
            self._count_manifest(record.manifest, 1)

    def release_manifest(self, upload: UploadId) -> bool:
        """Remove a reference, and return whether it was the last. The caller releases the parts."""
        return self._count_manifest(upload, -1) == 0

    def _count_manifest(self, upload: UploadId, delta: int) -> int:
        if upload not in self._manifests:
            row = self._view.get(MANIFEST_REFERENCES, upload)  # A single reference has no row.
            self._manifests[upload] = (1, 1) if row is None else (row.count, row.count)
        before, count = self._manifests[upload]
        assert count > 0, "a manifest has fewer references than versions"
        self._manifests[upload] = before, count + delta
        return count + delta

    def writes(self) -> list[Write]:
        """Return the writes, in the order in which the blobs were first touched."""
        writes: list[Write] = []
        for blob, delta in self._deltas.items():
            if delta:
                self._write(writes, blob, delta)
        for upload, (before, after) in self._manifests.items():
            if after > 1 and after != before:
                writes.append(PutRow(MANIFEST_REFERENCES, upload, ManifestReferences(after)))
            elif after <= 1 < before:
                writes.append(DeleteRow(MANIFEST_REFERENCES, upload))
        return writes

    def _write(self, writes: list[Write], blob: BlobId, delta: int) -> None:
        """Append the writes for a blob's new count. At zero, the blob's files become garbage."""
        record = self._view.blob(blob)
        assert record is not None, "an object references a blob that has no row"
        count = record.reference_count + delta
        assert count >= 0, "a blob has fewer references than objects"
        if record.inline:
            writes.append(SetInlineCount(blob, count) if count else RemoveInline(blob))
        elif count:
            writes.append(ReplaceBlob(replace(record, reference_count=count)))
        else:
            writes.extend(map(ForgetBlob, (record, *record.fragment_records())))
            writes.extend(
                RemoveMissingReplica(member.node, blob)
                for member in self._view.members()
                if member.node not in record.holders
            )


@rule_for(ReportHolders)
def decide_report_holders(
    view: CatalogView, command: ReportHolders, position: Position
) -> Decision:
    """Record the replicas that a node has gained or lost. A stale report changes nothing.

    A blob that is reported as both gained and lost counts as lost. Wrongly recording a replica as
    missing costs only an inventory comparison, but wrongly counting a replica can lose data.
    """
    node = command.node
    if command.sequence <= view.report_sequence(node):
        return Decision(Done(existed=False))
    is_member = any(member.node == node for member in view.members())
    writes: list[Write] = [SetReportSequence(node, command.sequence)]
    lists_lost_as_missing = command.lists_lost_as_missing or command.checked_index > 0
    holds = dict.fromkeys(command.gained, True)  # Maps each blob to whether the node has its file.
    # A refused gain leaves a listed holder unchanged. If the node is not listed, the gain counts as
    # a loss, so that the replica is recorded as missing.
    for blob in refused_gains(view, command):
        if (record := view.blob_file(blob)) is None or node in record.holders:
            del holds[blob]
        elif record.parent is None:  # Fragments are never dropped, so their gains stand.
            holds[blob] = False
    holds.update(dict.fromkeys(command.lost, False))
    fragment_writes, holds = decide_fragment_reports(view, node, holds, position.index)
    writes += fragment_writes
    # Keep the command's order, because the chain digest of every release depends on it.
    for has_replica, blobs in groupby(holds, holds.__getitem__):
        if has_replica:
            writes.append(AddHolder(node, tuple(blobs)))
            continue
        for blob in blobs:
            record = view.blob_file(blob)
            if record is None:
                continue
            was_holder = node in record.holders
            if was_holder:
                remaining_holders = tuple(holder for holder in record.holders if holder != node)
                writes.append(ReplaceBlob(replace(record, holders=remaining_holders)))
            if is_member and (was_holder or lists_lost_as_missing):
                writes.append(AddMissingReplica(node, blob, record.size_bytes))
    return Decision(Done(), writes)


@rule_for(RaiseGcWatermark)
def decide_raise_gc_watermark(
    view: CatalogView, command: RaiseGcWatermark, position: Position
) -> Decision:
    """Raise the GC watermark, but at most to the index of this entry.

    A blob id begins with the log index at which its upload began, and apply rejects new blobs below
    the watermark. A watermark beyond the end of the log would therefore reject every upload.
    """
    watermark = min(command.watermark_index, position.index)
    if watermark <= view.gc_watermark():
        return Decision(Done(existed=False))
    return Decision(Done(), [SetGcWatermark(watermark)])
