"""The rules that fill a round's staging bucket, and delete it after the round. Pure."""

from copy import replace
from itertools import islice

from sos.base.limits import TOTAL_BYTES_MAX
from sos.catalog.rules.buckets.encryption_default import has_cluster_default
from sos.catalog.rules.history.reads import bucket_rows
from sos.catalog.rules.mirror.reads import existing_bucket, find_body, staging_mirror
from sos.catalog.rules.objects.versions import BucketChange, as_new_version, new_marker
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import (
    AbandonUploads,
    CatalogView,
    Decision,
    DeleteRow,
    PutRow,
    RemoveBucket,
    Write,
)
from sos.catalog.schema.commands import ImportVersion, Position
from sos.catalog.schema.fields import NUMBER_MAX
from sos.catalog.schema.mirroring.mirror_tables import (
    HELD_BODIES,
    LEFTOVERS,
    MIRRORS,
    RESENT_BYTES_MAX,
    HeldBody,
    Leftover,
)
from sos.catalog.schema.mirroring.mirrors import (
    STAGED_MAX,
    MirrorRecord,
    SharedObject,
    StageChanges,
    SweepMirror,
    destination_of,
)
from sos.catalog.schema.model import NULL_VERSION, BucketRecord, ObjectRecord, Origin
from sos.catalog.schema.results import Done, Rejection


def reindex(
    owner_id: int, key: str, old: ObjectRecord | None, new: ObjectRecord | None
) -> list[Write]:
    """Return the writes to ``HELD_BODIES`` for replacing the record of ``key``."""

    def held(record: ObjectRecord | None) -> list[HeldBody]:
        if record is None or record.origin is None or not record.size_bytes:
            return []
        if record.inline and record.size_bytes <= RESENT_BYTES_MAX:
            return []
        return [HeldBody(owner_id, record.origin.digest, key)]

    return [
        *(DeleteRow(HELD_BODIES, body) for body in held(old)),
        *(PutRow(HELD_BODIES, body, body) for body in held(new)),
    ]


def staged_import_refusal(
    view: CatalogView, staging: BucketRecord, command: ImportVersion
) -> Rejection | None:
    """Like ``import_refusal``. A staged version replaces any other, and can have a lock."""
    if staging_mirror(view, destination_of(staging.name), staging.bucket_id) is None:
        return Rejection.NO_SUCH_BUCKET
    if not command.is_null:
        return Rejection.BUCKET_NEVER_VERSIONED
    current = view.object(staging.bucket_id, command.key)
    is_repeated = current is not None and current.origin == Origin(command.origin)
    return Rejection.ALREADY_IMPORTED if is_repeated else None


def growth_refusal(view: CatalogView, staging: BucketRecord, added_bytes: int) -> Rejection | None:
    """Stop a round as soon as its own bytes cannot fit the mirror's bucket."""
    bucket = existing_bucket(view, destination_of(staging.name))
    size_bytes = staging.size_bytes + added_bytes
    limit = None if bucket.quota is None else bucket.quota.size_bytes
    if limit is not None and size_bytes > max(limit, bucket.size_bytes):
        return Rejection.QUOTA_EXCEEDED
    return Rejection.TOTAL_SIZE_EXCEEDED if size_bytes > TOTAL_BYTES_MAX else None


@rule_for(StageChanges)
def decide_stage_changes(view: CatalogView, command: StageChanges, position: Position) -> Decision:
    """Stage all of the changes or none. A delete marker stands for a deletion."""
    mirror = staging_mirror(view, command.bucket, command.round_id)
    if mirror is None or mirror.round is None:
        return Decision(Rejection.ROUND_OUTDATED)
    staging = existing_bucket(view, mirror.staging)
    records = dict.fromkeys(command.deleted, new_marker(0, position.index))
    for shared in command.shared:
        found = _with_held_body(view, mirror, shared, position)
        if isinstance(found, Rejection):
            return Decision(found)
        records[shared.key] = found
    change = BucketChange(view, staging, position, now_ms=0)
    for record in records.values():  # A replaced record can be the last that holds a shared body.
        change.references.share(record)
    writes: list[Write] = []
    for key, record in records.items():
        writes += reindex(staging.bucket_id, key, change.current(key), record)
        change.place(key, record)
    if refusal := growth_refusal(view, staging, change.added_bytes):
        return Decision(refusal)
    if command.cursor is not None:
        mirror = replace(mirror, round=replace(mirror.round, cursor=command.cursor))
        writes.append(PutRow(MIRRORS, mirror.bucket, mirror))
    return Decision(Done(), writes + change.writes())


def _with_held_body(
    view: CatalogView, mirror: MirrorRecord, shared: SharedObject, position: Position
) -> ObjectRecord | Rejection:
    if shared.keeps_body:
        held = view.object(existing_bucket(view, mirror.bucket).bucket_id, shared.key)
    else:
        held = find_body(view, mirror, shared.identity, shared.key)
    if held is None or held.is_marker:
        return Rejection.NO_SUCH_SOURCE_KEY
    if held.encryption is None and has_cluster_default(view):
        return Rejection.SOURCE_IN_CLEAR
    return replace(
        as_new_version(held, shared.modified_ms, position.index),
        etag=shared.etag,
        checksum=shared.checksum or held.checksum,
        headers=shared.headers,
        tags=shared.tags,
        lock=shared.lock,
        origin=Origin(shared.identity),
    )


def discard_round(mirror: MirrorRecord) -> list[Write]:
    """Return the write that queues the open round's staging bucket for deletion, if any."""
    if mirror.round is None:
        return []
    leftover = Leftover(mirror.round.round_id, mirror.staging)
    return [PutRow(LEFTOVERS, leftover.owner_id, leftover)]


@rule_for(SweepMirror)
def decide_sweep_mirror(view: CatalogView, command: SweepMirror, position: Position) -> Decision:
    """Delete a batch of the oldest leftover's rows. The result says whether any work remains."""
    rows = list(islice(view.scan_rows(LEFTOVERS.prefix, LEFTOVERS.prefix), 2))
    if not rows:
        return Decision(Done(existed=False))
    owner_id, name = LEFTOVERS.decode(*rows[0])
    held = list(islice(bucket_rows(view, HELD_BODIES, owner_id), STAGED_MAX))
    writes: list[Write] = [DeleteRow(HELD_BODIES, body) for body in held]
    is_last = len(held) < STAGED_MAX
    if name:
        staging = existing_bucket(view, name)
        change = BucketChange(view, staging, position, command.now_ms)
        for key, _ in list(islice(view.objects_at(owner_id, NUMBER_MAX), STAGED_MAX)):
            change.delete_version(key, NULL_VERSION)
        writes += change.writes()
        if is_last := is_last and staging.object_count + staging.version_count <= STAGED_MAX:
            writes.append(RemoveBucket(name))
            writes += [AbandonUploads(owner_id)] if staging.upload_count else []
    if is_last:
        writes.append(DeleteRow(LEFTOVERS, owner_id))
    return Decision(Done(existed=len(rows) > 1 or not is_last), writes)
