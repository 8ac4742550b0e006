"""Finds, checks, applies and reverts one batch of the keys of a task. Pure.

A rollback walks the log of before-images from its snapshot to its own start, and skips the blocks
of temporary keys. Its cost therefore follows the keys that differ, including those outside its
prefix. It does not write a key whose content, metadata and tags are already right.

A restored object has a new Last-Modified, no ACL and the bucket's default retention. If versioning
is enabled or suspended, a rollback only adds numbered versions and delete markers, so no object
lock can block it. From feature level 21 on, it never replaces a readable object with a lost one.
"""

from copy import replace
from itertools import islice
from typing import Final

from sos.base.features import LEVEL_SAFE_DEFAULTS, LEVEL_TRUSTED_TIME
from sos.catalog.rules.history.log_blocks import changed_keys
from sos.catalog.rules.history.lost_objects import Losses
from sos.catalog.rules.history.reads import Difference
from sos.catalog.rules.history.task_protection import (
    count_effects,
    encryption_conflict,
    needs_write,
    restored_lock,
)
from sos.catalog.rules.mirror.applying import index_batch, is_revision, place_staged
from sos.catalog.rules.mirror.settings import with_settings
from sos.catalog.rules.objects.versions import BucketChange, as_new_version
from sos.catalog.rules.view import CatalogView, PutBucket, Write
from sos.catalog.schema.commands import Position
from sos.catalog.schema.extents import lookup_cost
from sos.catalog.schema.feed.changes import Cause
from sos.catalog.schema.fields import NUMBER_MAX
from sos.catalog.schema.model import BucketRecord, BucketSetting, ObjectRecord, Versioning
from sos.catalog.schema.snapshots.bucket_tasks import (
    LOST_NAMED_MAX,
    BucketTask,
    LostObject,
    TaskKind,
)

STEP_ROWS_MAX: Final = 256  # The keys that one command examines.
_SKIPS_PER_KEY: Final = 8  # Skipping this many rows takes less time than examining one key.
STEP_PARTS_MAX: Final = 1024  # A search for lost objects ends its batch after this many parts.


def next_batch(view: CatalogView, task: BucketTask) -> tuple[list[Difference], bytes]:
    """Return the next keys that may differ, and the cursor after them, or b"" at the end."""
    if task.kind is TaskKind.ROLLBACK:
        parts_max = STEP_PARTS_MAX if _checks_for_losses(view, task) else NUMBER_MAX
        return _changed_keys(view, task, since=task.number, until=task.task_id, parts_max=parts_max)
    if task.kind is TaskKind.FORK:
        return _forked_keys(view, task)
    staged, cursor = _objects(view, task.number, NUMBER_MAX, task.cursor)
    batch = [Difference(key, view.object(task.bucket_id, key), new) for key, new in staged]
    return [
        difference
        for difference in batch
        if difference.new or (difference.old and not difference.old.is_marker)
    ], cursor


def _rows_max(view: CatalogView) -> int:
    """Return how many rows one command examines, if it only skips most of them."""
    return STEP_ROWS_MAX * (_SKIPS_PER_KEY if view.level() >= LEVEL_SAFE_DEFAULTS else 1)


def _forked_keys(view: CatalogView, task: BucketTask) -> tuple[list[Difference], bytes]:
    rows_max = _rows_max(view)
    rows = view.objects_at(task.bucket_id, task.number, after=task.cursor.decode())
    batch = []
    for row_count, (key, record) in enumerate(rows, 1):
        if record is not None:
            batch.append(Difference(key, None, record))
        if len(batch) == STEP_ROWS_MAX or row_count == rows_max:
            return batch, key.encode()
    return batch, b""


def _objects(
    view: CatalogView, bucket_id: int, number: int, cursor: bytes
) -> tuple[list[tuple[str, ObjectRecord | None]], bytes]:
    rows = list(islice(view.objects_at(bucket_id, number, after=cursor.decode()), STEP_ROWS_MAX))
    return rows, rows[-1][0].encode() if len(rows) == STEP_ROWS_MAX else b""


def _changed_keys(
    view: CatalogView, task: BucketTask, *, since: int, until: int, parts_max: int = NUMBER_MAX
) -> tuple[list[Difference], bytes]:
    """Find the prefix's keys that changed between two numbers. ``new`` is the earlier record."""
    bucket_id = task.bucket_id
    rows_max = _rows_max(view)
    keys = changed_keys(view.scan_rows, bucket_id, since, until, task.cursor)
    batch = []
    part_count = 0
    for row_count, (cursor, key) in enumerate(keys, 1):
        if key is not None and key.startswith(task.prefix):
            records = view.object(bucket_id, key), view.object_at(bucket_id, key, since)
            batch.append(Difference(key, *records))
            part_count += sum(lookup_cost(record) for record in records if record is not None)
        if len(batch) == STEP_ROWS_MAX or row_count == rows_max or part_count >= parts_max:
            return batch, cursor
    return batch, b""


def _checks_for_losses(view: CatalogView, task: BucketTask) -> bool:
    return task.kind is TaskKind.ROLLBACK and view.level() >= LEVEL_TRUSTED_TIME


def _without_harmful_restores(
    view: CatalogView, task: BucketTask, target: BucketRecord, batch: list[Difference]
) -> tuple[list[Difference], list[LostObject]]:
    """Remove the keys where a lost object would replace a readable one.

    Returns the rest of the batch, and all lost objects that the batch contained.
    """
    if not _checks_for_losses(view, task):
        return batch, []
    losses = Losses(view)
    found = (
        losses.of_rollback(difference.key, current=difference.old, restored=difference.new)
        for difference in batch
        if needs_write(view, task, target, difference)
    )
    lost_objects = [lost for lost in found if lost is not None]
    kept = {lost.key for lost in lost_objects if lost.is_kept}
    return [difference for difference in batch if difference.key not in kept], lost_objects


def check_batch(
    view: CatalogView, task: BucketTask, target: BucketRecord, batch: list[Difference]
) -> BucketTask:
    """Return the task with the batch added to its totals, or with a refusal."""
    batch, _ = _without_harmful_restores(view, task, target, batch)
    batch = [difference for difference in batch if needs_write(view, task, target, difference)]
    if task.options is None or not task.options.keeps_encryption:
        for key, _, new in batch:
            if new is not None and (refusal := encryption_conflict(view, task, target, new)):
                return replace(task, refusal=refusal, refused_key=key)
    return replace(_counted(view, task, target, batch, 1), total=task.total + len(batch))


def apply_batch(
    view: CatalogView,
    task: BucketTask,
    target: BucketRecord,
    batch: list[Difference],
    position: Position,
) -> tuple[BucketTask, BucketRecord, list[Write]]:
    """Return the task's and the target's new rows, which the caller stores, and other writes."""
    # A blob may have been lost or restored since the check.
    batch, lost_objects = _without_harmful_restores(view, task, target, batch)
    task = replace(
        task,
        lost_count=task.lost_count + len(lost_objects),
        lost_objects=(*task.lost_objects, *lost_objects)[:LOST_NAMED_MAX],
    )
    task = count_effects(view, task, target, batch)
    batch = [difference for difference in batch if needs_write(view, task, target, difference)]
    if not batch:
        return task, target, []
    versioning = target.versioning
    if versioning is Versioning.SUSPENDED:  # A new null version would destroy the old one.
        target = replace(target, versioning=Versioning.ENABLED)
    change = BucketChange(view, target, position, task.updated_ms, task.signer)
    for key, old, new in batch:
        if new is None:
            change.delete(key, task.updated_ms)
            continue
        if task.kind is TaskKind.MIRROR:
            place_staged(view, change, target, Difference(key, old, new), position)
            continue
        modified_ms = new.modified_ms if task.kind is TaskKind.FORK else task.updated_ms
        record = as_new_version(new, modified_ms, position.index)
        if lock := restored_lock(view, task, target, Difference(key, old, new)):
            record = replace(record, lock=lock)
        change.references.share(new)
        change.place(key, record, Cause.COPY)
    *writes, counters = change.writes()
    assert isinstance(counters, PutBucket)
    if task.kind is TaskKind.MIRROR:
        writes += index_batch(view, task, batch)
    deleted = task.deleted + sum(difference.new is None for difference in batch)
    restored = task.restored + sum(difference.new is not None for difference in batch)
    total = max(task.total, restored + deleted)
    task = replace(task, restored=restored, deleted=deleted, total=total)
    target = replace(counters.record, versioning=versioning)
    if target.drops_leading_slash and any(key.startswith("/") for key, _, _ in batch):
        # The bucket was adopted as a mirror, and its source keeps leading slashes.
        target, removal = with_settings(target, {BucketSetting.LEADING_SLASH: None}, position)
        writes += removal
    return _counted(view, task, target, batch, -1), target, writes


def revert_batch(
    view: CatalogView, task: BucketTask, target: BucketRecord, position: Position
) -> tuple[BucketTask, BucketRecord, list[Write]]:
    """Like ``apply_batch``, but undo the next writes of a cancelled task.

    No reader has seen these writes, so their locks do not count.
    """
    if task.kind is TaskKind.FORK:
        rows, cursor = _objects(view, target.bucket_id, NUMBER_MAX, task.cursor)
        batch = [Difference(key, written, None) for key, written in rows]
    else:
        batch, cursor = _changed_keys(view, task, since=task.task_id, until=task.cancelled_at)
    task = replace(task, cursor=cursor)
    if not batch:
        return task, target, []
    change = BucketChange(view, target, position, task.updated_ms, task.signer)
    for key, written, original in batch:
        if target.versioning is not Versioning.NEVER:
            assert written is not None, "a rollback removed a version"
            assert written.number > task.task_id, "the rollback did not write the current version"
            change.delete_version(key, written.version)
        elif original is None:
            change.delete(key, task.updated_ms)
        else:
            change.references.share(original)
            change.place(key, original, Cause.COPY)
    *writes, counters = change.writes()
    assert isinstance(counters, PutBucket)
    return task, counters.record, writes


def _counted(
    view: CatalogView, task: BucketTask, target: BucketRecord, batch: list[Difference], sign: int
) -> BucketTask:
    """Add a batch to the task's remaining amounts, or subtract it. Delete markers are free."""
    if task.kind is TaskKind.MIRROR:
        batch = [
            difference
            for difference in batch
            if not is_revision(view, difference.old, difference.new)
        ]
    added = [difference.new.size_bytes for difference in batch if difference.new is not None]
    replaced = batch if target.versioning is Versioning.NEVER else []
    freed = [difference.old.size_bytes for difference in replaced if difference.old is not None]
    return replace(
        task,
        adds_bytes=max(task.adds_bytes + sign * sum(added), 0),
        frees_bytes=max(task.frees_bytes + sign * sum(freed), 0),
        adds_objects=max(task.adds_objects + sign * len(added), 0),  # A task may skip its check.
        frees_objects=max(task.frees_objects + sign * len(freed), 0),
    )
