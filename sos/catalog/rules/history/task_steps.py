"""Finds, checks and applies one batch of the keys of a task. Pure."""

from __future__ import annotations

from dataclasses import replace
from itertools import islice, takewhile
from typing import Final

from sos.catalog.rules.encryption_default import encryption_refusal, has_cluster_default
from sos.catalog.rules.history.reads import Difference, is_same_object, spans_after
from sos.catalog.rules.mirror.applying import index_batch, is_revision, place_staged
from sos.catalog.rules.versions import BucketChange, as_new_version
from sos.catalog.rules.view import CatalogView, PutBucket, Write
from sos.catalog.schema.bucket_tasks import BucketTask, TaskKind
from sos.catalog.schema.commands import Position
from sos.catalog.schema.feed.changes import Cause
from sos.catalog.schema.fields import NUMBER_MAX
from sos.catalog.schema.model import BucketRecord, ObjectRecord, Versioning
from sos.catalog.schema.results import Rejection

STEP_ROWS_MAX: Final = 256  # The keys or before-images that one command examines.


def next_batch(view: CatalogView, task: BucketTask) -> tuple[list[Difference], bytes]:
    """Return the next changes to the target, and the cursor after them, or b"" at the end."""
    if task.kind is not TaskKind.ROLLBACK:
        is_fork = task.kind is TaskKind.FORK
        state = (task.bucket_id, task.number) if is_fork else (task.number, NUMBER_MAX)
        rows = list(islice(view.objects_at(*state, after=task.cursor.decode()), STEP_ROWS_MAX))
        batch = []
        for key, new in rows:
            old = None if is_fork else view.object(task.bucket_id, key)
            if new is not None or (old is not None and not old.is_marker):
                batch.append(Difference(key, old, new))
        return batch, rows[-1][0].encode() if len(rows) == STEP_ROWS_MAX else b""
    log = islice(spans_after(view, task.bucket_id, task.number, task.cursor), STEP_ROWS_MAX)
    spans = list(takewhile(lambda row: row[1].until <= task.task_id, log))
    batch = []
    for _, (key, since, _) in spans:
        if since <= task.number and key.startswith(task.prefix):
            old = view.object(task.bucket_id, key)
            new = view.object_at(task.bucket_id, key, task.number)
            if not is_same_object(old, new):
                batch.append(Difference(key, old, new))
    return batch, spans[-1][0] if len(spans) == STEP_ROWS_MAX else b""


def check_batch(
    view: CatalogView, task: BucketTask, target: BucketRecord, batch: list[Difference]
) -> BucketTask:
    """Return the task with the batch added to its totals, or with a refusal."""
    for key, _, new in batch:
        if new is not None and (refusal := _refusal(view, task, target, new)):
            return replace(task, refusal=refusal, refused_key=key)
    return replace(_counted(view, task, target, batch, 1), total=task.total + len(batch))


def _refusal(
    view: CatalogView, task: BucketTask, target: BucketRecord, record: ObjectRecord
) -> Rejection | None:
    """Sharing a body cannot change its encryption. A fork's own default is for later writes."""
    if task.kind is TaskKind.MIRROR:  # The record was checked when it was staged.
        return None
    if task.kind is TaskKind.FORK:
        is_refused = record.encryption is None and has_cluster_default(view)
        return Rejection.SOURCE_IN_CLEAR if is_refused else None
    refusal = encryption_refusal(view, target, record.encryption)
    return Rejection.SOURCE_IN_CLEAR if refusal is Rejection.ENCRYPTION_REQUIRED else refusal


def apply_batch(
    view: CatalogView,
    task: BucketTask,
    target: BucketRecord,
    batch: list[Difference],
    position: Position,
) -> tuple[BucketTask, BucketRecord, list[Write]]:
    """Return the task's and the target's new rows, which the caller stores, and other writes."""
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
        change.references.share(new)
        change.place(key, as_new_version(new, modified_ms, position.index), Cause.COPY)
    *writes, counters = change.writes()
    assert isinstance(counters, PutBucket)
    if task.kind is TaskKind.MIRROR:
        writes += index_batch(view, task, batch)
    deleted = task.deleted + sum(one.new is None for one in batch)
    restored = task.restored + sum(one.new is not None for one in batch)
    total = max(task.total, restored + deleted)
    task = replace(task, restored=restored, deleted=deleted, total=total)
    target = replace(counters.record, versioning=versioning)
    return _counted(view, task, target, batch, -1), target, writes


def _counted(
    view: CatalogView, task: BucketTask, target: BucketRecord, batch: list[Difference], sign: int
) -> BucketTask:
    """Add a batch to the task's remaining amounts, or subtract it. Delete markers are free."""
    if task.kind is TaskKind.MIRROR:
        batch = [one for one in batch if not is_revision(view, one.old, one.new)]
    added = [one.new.size_bytes for one in batch if one.new is not None]
    replaced = batch if target.versioning is Versioning.NEVER else []
    freed = [one.old.size_bytes for one in replaced if one.old is not None]
    return replace(
        task,
        adds_bytes=max(task.adds_bytes + sign * sum(added), 0),
        frees_bytes=max(task.frees_bytes + sign * sum(freed), 0),
        adds_objects=max(task.adds_objects + sign * len(added), 0),  # A task may skip its check.
        frees_objects=max(task.frees_objects + sign * len(freed), 0),
    )
