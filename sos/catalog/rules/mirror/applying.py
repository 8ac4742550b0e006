"""Writes a staged round into the mirror's bucket, for the steps of a task. Pure.

If an adopted bucket is versioned, a round adds versions and delete markers, which stay until the
mirror ends. New tags or a new lock change the version in place, unless that would weaken COMPLIANCE
retention or a lock from before the adoption.
"""

from copy import replace

from sos.base.features import LEVEL_PROTECTION, LEVEL_TEAMS
from sos.catalog.rules.history.reads import Difference
from sos.catalog.rules.history.trimming import queue_trim
from sos.catalog.rules.mirror.settings import with_current_epoch
from sos.catalog.rules.mirror.staging import discard_round, reindex
from sos.catalog.rules.objects.versions import BucketChange, as_new_version
from sos.catalog.rules.view import CatalogView, PutBucket, PutRow, Write
from sos.catalog.schema.buckets.object_lock import may_retain
from sos.catalog.schema.commands import Position
from sos.catalog.schema.feed.changes import Cause
from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.model import (
    BucketRecord,
    ObjectLock,
    ObjectRecord,
    Origin,
    Versioning,
)
from sos.catalog.schema.snapshots.bucket_tasks import BucketTask


def is_revision(view: CatalogView, old: ObjectRecord | None, new: ObjectRecord | None) -> bool:
    """Return whether a staged object changes only the identity, tags or lock of the current one."""
    if old is None or new is None:
        return False
    retagged = as_new_version(replace(old, tags=new.tags), old.modified_ms, 0)
    if retagged != as_new_version(new, new.modified_ms, 0):
        return False
    if view.level() < LEVEL_PROTECTION:
        return (old.tags, old.lock) == (new.tags, new.lock)
    return _may_replace_lock(old, new)


def _may_replace_lock(old: ObjectRecord, new: ObjectRecord) -> bool:
    """The source cannot weaken COMPLIANCE retention, or a lock from before the adoption."""
    held = old.lock or ObjectLock()
    wanted = new.lock or ObjectLock()
    is_mirrored = bool(old.origin and new.origin and old.origin.digest == new.origin.digest)
    if held.legal_hold and not (wanted.legal_hold or is_mirrored):
        return False
    return may_retain(held, wanted.mode, wanted.until_ms, now_ms=0, bypasses=is_mirrored)


def place_staged(
    view: CatalogView,
    change: BucketChange,
    bucket: BucketRecord,
    staged: Difference,
    position: Position,
) -> None:
    """Make a staged object current, with its time and its lock."""
    key, old, new = staged
    assert new is not None
    assert new.origin is not None, "a staged object has no identity"
    # After a promotion, these flags keep `sos import` from treating the object as its own.
    origin = Origin(new.origin.digest, has_client_tags=True, has_client_lock=True)
    if old is not None and is_revision(view, old, new):
        change.revise(key, replace(old, tags=new.tags, lock=new.lock, origin=origin))
        return
    record = as_new_version(new, new.modified_ms, position.index)
    is_null = bucket.versioning is Versioning.NEVER
    change.references.share(new)
    change.place(key, replace(record, is_null=is_null, lock=new.lock, origin=origin), Cause.COPY)


def index_batch(view: CatalogView, task: BucketTask, batch: list[Difference]) -> list[Write]:
    """Return the writes that let later rounds find the bodies of an applied batch."""
    mirror = view.get(MIRRORS, task.target)
    assert mirror is not None, "a mirror ended during its task"
    return [write for difference in batch for write in reindex(mirror.mirror_id, *difference)]


def end_round(
    view: CatalogView, task: BucketTask, bucket: BucketRecord, position: Position
) -> list[Write]:
    """Store ``bucket``, and make the round's state the base. A refused round stays staged."""
    mirror = view.get(MIRRORS, task.target)
    assert mirror is not None, "a mirror ended during its task"
    assert mirror.round is not None
    if task.refusal is not None:
        refused = replace(mirror, round=replace(mirror.round, refusal=task.refusal))
        return [PutBucket(bucket), PutRow(MIRRORS, mirror.bucket, refused)]
    writes = discard_round(mirror)
    history = bucket.history
    window = bucket.window
    number = position.number
    if mirror.base is None and history and window and window.opened >= mirror.mirror_id:
        # The window starts again, because the source did not have the states before this one.
        writes.append(queue_trim(view, bucket.bucket_id, window.floor, number))
        window = window._replace(
            opened=number, floor=number, since_ms=task.updated_ms, unmarked_s=0
        )
        bucket = replace(bucket, history=history._replace(window=window))
    ended = replace(mirror, base=mirror.round.state, round=None).without_finding()
    bucket = with_current_epoch(bucket, mirror, ended, position)
    if mirror.base is None and mirror.former_access and view.level() >= LEVEL_TEAMS:
        bucket = replace(bucket, access_epoch=number)  # The source may have deleted shared Denies.
    return [*writes, PutBucket(bucket), PutRow(MIRRORS, mirror.bucket, ended)]
