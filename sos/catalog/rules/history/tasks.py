"""The rules that start and cancel rollbacks and forks, and advance and end all tasks. Pure.

A task makes the keys of a target equal to a snapshot, while readers cannot see the new rows.
See docs/internals/catalog.md.

A task is authorized once, at its start. Its snapshots cannot be deleted while it runs. At most 64
tasks run at once. A node whose disk is nearly full starts none, but a running task continues.

While a switch is set, the bucket refuses snapshots, other rollbacks, and changes of versioning,
encryption, object lock, notifications or the window. Lifecycle rules and the schedule wait. All
later events of the bucket are held back, which keeps their order.

``StartFork`` reserves the target's name, and creates an ordinary bucket under a name that is too
long for any request. Reference counts, the audit, backups and key rotation therefore cover an
unfinished fork. The last step renames the row. A fork of the current state holds a snapshot named
``fork-...`` until then.
"""

from collections.abc import Sequence
from copy import replace
from itertools import islice
from typing import Final

from sos.base.limits import TOTAL_BYTES_MAX
from sos.catalog.rules.buckets.bucket import (
    authorized_bucket,
    decide_create_bucket,
    name_refusal,
    removal_writes,
)
from sos.catalog.rules.buckets.encryption_default import has_cluster_default
from sos.catalog.rules.buckets.leading_slash import identities_deny_slash
from sos.catalog.rules.buckets.lifecycle import decide_pause
from sos.catalog.rules.buckets.quota import quota_refusal
from sos.catalog.rules.feed.feed_state import expire_events
from sos.catalog.rules.history.reads import find_snapshot
from sos.catalog.rules.history.snapshots import add_snapshot, remove_snapshot
from sos.catalog.rules.history.task_steps import apply_batch, check_batch, next_batch, revert_batch
from sos.catalog.rules.mirror.applying import end_round
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.security.fencing import account_of
from sos.catalog.rules.task_state import find_task, running_tasks
from sos.catalog.rules.view import (
    CatalogView,
    Decision,
    DeleteRow,
    PutBucket,
    PutRow,
    RemoveBucket,
    Write,
)
from sos.catalog.schema.backups import LifecyclePause, PauseReason
from sos.catalog.schema.buckets.bucket_aspects import FORKED_SETTINGS
from sos.catalog.schema.commands import CreateBucket, PauseLifecycle, Position
from sos.catalog.schema.feed.change_tables import FEEDS
from sos.catalog.schema.feed.changes import is_recording
from sos.catalog.schema.model import ANONYMOUS, BucketRecord, Switch
from sos.catalog.schema.results import Done, Rejection, TaskStarted
from sos.catalog.schema.security.signers import shown_key
from sos.catalog.schema.snapshots.bucket_tasks import (
    HIDDEN_PREFIX,
    TASK_KEPT_MS,
    TASKS_MAX,
    AdvanceTask,
    BucketTask,
    CancelTask,
    StartFork,
    StartRollback,
    TaskEffect,
    TaskKind,
    TaskOptions,
    TaskPhase,
)
from sos.catalog.schema.snapshots.history import BucketSnapshot
from sos.catalog.schema.tables import FINISHED_TASKS, RUNNING_TASKS

_PURGED_PER_TASK: Final = 2  # More than one, so that the backlog of old outcomes shrinks.
_FORK_OWNER: Final = "fork"


@rule_for(StartRollback)
def decide_start_rollback(
    view: CatalogView, command: StartRollback, position: Position
) -> Decision:
    """Take the undo snapshot, and show it to the readers of the prefix until the task ends."""
    found = _new_task(view, command, position)
    if isinstance(found, Rejection):
        return Decision(found)
    bucket, task = found
    task = replace(task, undo_snapshot=command.undo_snapshot, prefix=command.prefix)
    return start_switch(view, bucket, task)


def start_switch(
    view: CatalogView, bucket: BucketRecord, task: BucketTask, owner: str = ""
) -> Decision:
    """Start a task during which readers see a snapshot of the bucket's present state."""
    name = task.undo_snapshot or task.temporary_snapshot
    added = add_snapshot(view, bucket, _snapshot_at_start(task, name, owner))
    if isinstance(added, Rejection):
        return Decision(added)
    bucket, writes = added
    writes.append(PutBucket(replace(bucket, switch=Switch(task.prefix, task.task_id))))
    return Decision(TaskStarted(task_id=task.task_id), [*writes, _save(task)])


@rule_for(StartFork)
def decide_start_fork(view: CatalogView, command: StartFork, position: Position) -> Decision:
    """Reserve the target's name, and create the target under a hidden one."""
    found = _new_task(view, command, position)
    if isinstance(found, Rejection):
        return Decision(found)
    source, task = found
    owner = account_of(view, command.access_key)
    if refusal := name_refusal(view, command.target, owner):
        return Decision(refusal)
    if source.drops_leading_slash and identities_deny_slash(view, command.target, owner):
        return Decision(Rejection.SLASH_IN_DENY)
    documents = ((setting, view.setting(source.bucket_id, setting)) for setting in FORKED_SETTINGS)
    inherited = tuple(
        (setting, document) for setting, document in documents if document is not None
    )
    creation = CreateBucket(
        access_key=command.access_key,
        bucket=HIDDEN_PREFIX + command.target,
        created_ms=command.now_ms,
        settings=inherited + command.settings,
    )
    created = decide_create_bucket(view, creation, position)
    if isinstance(created.result, Rejection):
        return created
    writes = list(created.writes)
    if command.snapshot is None:
        snapshot = _snapshot_at_start(task, f"fork-{task.task_id:x}", _FORK_OWNER)
        added = add_snapshot(view, source, snapshot)
        if isinstance(added, Rejection):
            return Decision(added)
        writes += [*added[1], PutBucket(added[0])]
        task = replace(task, temporary_snapshot=snapshot.name)
    bytes_max = source.size_bytes + (source.history.retained_bytes if source.history else 0)
    if not has_cluster_default(view) and _fits_cluster(view, bytes_max):  # No check can fail.
        task = replace(
            task, phase=TaskPhase.APPLYING, total=source.object_count, adds_bytes=bytes_max
        )
    return Decision(TaskStarted(task_id=task.task_id), [*writes, _save(task)])


def _new_task(
    view: CatalogView, command: StartRollback | StartFork, position: Position
) -> tuple[BucketRecord, BucketTask] | Rejection:
    bucket = authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return bucket
    number = position.number
    if command.snapshot is not None:
        snapshot = find_snapshot(view, bucket, command.snapshot)
        if snapshot is None:
            return Rejection.NO_SUCH_SNAPSHOT
        # The end of a running task can delete the snapshot that it took.
        if any(task.task_id == snapshot.number for task in running_tasks(view)):
            return Rejection.SNAPSHOT_IN_USE
        number = snapshot.number
    if len(running_tasks(view)) >= TASKS_MAX:
        return Rejection.TASKS_TOO_MANY
    return bucket, BucketTask(
        task_id=position.number,
        kind=TaskKind.FORK if isinstance(command, StartFork) else TaskKind.ROLLBACK,
        phase=TaskPhase.CHECKING,
        bucket=bucket.name,
        bucket_id=bucket.bucket_id,
        target=command.target if isinstance(command, StartFork) else bucket.name,
        snapshot=command.snapshot or "",
        number=number,
        signer=command.access_key,
        started_ms=command.now_ms,
        updated_ms=command.now_ms,
        options=command.options,
    )


def planned_rollback(bucket: BucketRecord, snapshot: BucketSnapshot, now_ms: int) -> BucketTask:
    """Return a task that tells what a rollback would write if it started now. Never store it."""
    return BucketTask(
        task_id=0,
        kind=TaskKind.ROLLBACK,
        phase=TaskPhase.CHECKING,
        bucket=bucket.name,
        bucket_id=bucket.bucket_id,
        target=bucket.name,
        snapshot=snapshot.name,
        number=snapshot.number,
        signer=ANONYMOUS,
        started_ms=now_ms,
        updated_ms=now_ms,
        options=TaskOptions(),
    )


def _snapshot_at_start(task: BucketTask, name: str, owner: str = "") -> BucketSnapshot:
    return BucketSnapshot(
        bucket=task.bucket,
        name=name,
        number=task.task_id,
        time_ms=task.started_ms,
        created_ms=task.started_ms,
        creator=shown_key(task.signer),
        owner=owner,
    )


@rule_for(CancelTask)
def decide_cancel_task(view: CatalogView, command: CancelTask, position: Position) -> Decision:
    """Start to revert a task whose result no reader has seen. Repeating this has no effect."""
    bucket = None if command.is_operator else authorized_bucket(view, command)
    if isinstance(bucket, Rejection):
        return Decision(bucket)
    task = find_task(view, command.task_id)
    if task is None or task.bucket != command.bucket or task.kind is TaskKind.MIRROR:
        return Decision(Rejection.TASK_ENDED)
    if task.cancelled_at:
        return Decision(Done(existed=False))
    if not task.is_running:
        return Decision(Rejection.TASK_ENDED)
    target = _target_of(view, task)
    if bucket is not None and task.kind is TaskKind.FORK:
        owners = (bucket.owner, target.owner)
        if account_of(view, command.access_key) not in owners:
            return Decision(Rejection.TASK_OF_ANOTHER_ACCOUNT)
    if is_recording(target) and task.restored + task.deleted:
        return Decision(Rejection.TASK_HAS_EVENTS)
    task = replace(task, phase=TaskPhase.CANCELLING, cursor=b"", cancelled_at=position.number)
    return Decision(Done(), [_save(task)])


@rule_for(AdvanceTask)
def decide_advance_task(view: CatalogView, command: AdvanceTask, position: Position) -> Decision:
    """Work on the next batch of keys. The result says whether the task is still running."""
    task = view.get(RUNNING_TASKS, command.target)
    if task is None:
        return Decision(Done(existed=False))
    target = _target_of(view, task)
    task = replace(task, updated_ms=max(task.updated_ms, command.now_ms))
    writes: list[Write] = []
    if task.phase is TaskPhase.CHECKING:
        task = _check_step(view, task, target)
        if task.is_running:
            return Decision(Done(), [_save(task)])
    else:
        task, target, writes = _write_step(view, task, target, position)
        if task.is_running:
            return Decision(Done(), [*writes, PutBucket(target), _save(task)])
    end = _end_fork if task.kind is TaskKind.FORK else _end_switch
    writes += end(view, task, target, position)
    return Decision(Done(existed=False), writes + _record_outcome(view, task))


def _check_step(view: CatalogView, task: BucketTask, target: BucketRecord) -> BucketTask:
    batch, cursor = next_batch(view, task)
    task = check_batch(view, replace(task, cursor=cursor), target, batch)
    if not cursor and task.refusal is None:
        task = replace(task, phase=TaskPhase.APPLYING, refusal=size_refusal(view, task, target))
    return task if task.refusal is None else replace(task, phase=TaskPhase.REFUSED)


def _write_step(
    view: CatalogView, task: BucketTask, target: BucketRecord, position: Position
) -> tuple[BucketTask, BucketRecord, list[Write]]:
    if task.phase is TaskPhase.CANCELLING:
        task, target, writes = revert_batch(view, task, target, position)
        ended = replace(task, phase=TaskPhase.REFUSED, refusal=Rejection.TASK_CANCELLED)
    else:
        batch, cursor = next_batch(view, task)
        task = replace(task, cursor=cursor)
        task, target, writes = apply_batch(view, task, target, batch, position)
        ended = replace(task, phase=TaskPhase.DONE, total=task.restored + task.deleted)
    return task if task.cursor else ended, target, writes


def _target_of(view: CatalogView, task: BucketTask) -> BucketRecord:
    target = view.bucket(HIDDEN_PREFIX + task.target if task.kind is TaskKind.FORK else task.target)
    assert target is not None, "the target of a running task was deleted"
    return target


def _save(task: BucketTask) -> Write:
    return PutRow(RUNNING_TASKS, task.target, task)


def size_refusal(view: CatalogView, task: BucketTask, target: BucketRecord) -> Rejection | None:
    """Return why the cluster or the target cannot grow by the task's amounts, or None."""
    if not _fits_cluster(view, task.adds_bytes):
        return Rejection.TOTAL_SIZE_EXCEEDED
    return quota_refusal(view, target, added_bytes=task.net_bytes, added_objects=task.net_objects)


def _fits_cluster(view: CatalogView, size_bytes: int) -> bool:
    accepted = (task for task in running_tasks(view) if task.phase is TaskPhase.APPLYING)
    reserved_bytes = sum(task.adds_bytes for task in accepted)
    return size_bytes <= max(TOTAL_BYTES_MAX - view.total_bytes() - reserved_bytes, 0)


def _end_switch(
    view: CatalogView, task: BucketTask, bucket: BucketRecord, position: Position
) -> list[Write]:
    """Show readers the current rows again, and release the events that were held back."""
    bucket = replace(bucket, switch=None)
    writes: list[Write] = []
    if task.kind is TaskKind.MIRROR:
        bucket, writes = _drop_snapshot(view, bucket, task.temporary_snapshot, position)
        writes += end_round(view, task, bucket, position)
    else:
        if task.phase is TaskPhase.REFUSED:
            bucket, writes = _drop_snapshot(view, bucket, task.undo_snapshot, position)
        else:
            writes += _pause_lifecycle(view, task, position)
        writes.append(PutBucket(bucket))
    if (feed := view.get(FEEDS, bucket.bucket_id)) is None:
        return writes
    if feed.floor.number > task.task_id:  # Recording began too late to have all of its events.
        return [*writes, expire_events(bucket, position)]
    return [*writes, PutRow(FEEDS, bucket.bucket_id, feed)]  # This wakes the feed's readers.


def _pause_lifecycle(view: CatalogView, task: BucketTask, position: Position) -> Sequence[Write]:
    """Keep lifecycle rules from deleting again what a rollback has restored."""
    may_pause = task.options is not None and task.options.pauses_lifecycle
    if not may_pause or TaskEffect.EXPIRES_AGAIN not in dict(task.effects):
        return ()
    pause = LifecyclePause(reason=PauseReason.ROLLBACK, since_ms=task.updated_ms)
    return decide_pause(view, PauseLifecycle(bucket=task.bucket, pause=pause), position).writes


def _end_fork(
    view: CatalogView, task: BucketTask, hidden: BucketRecord, position: Position
) -> list[Write]:
    """Publish the hidden bucket, or remove it after a refusal."""
    if task.phase is TaskPhase.REFUSED:
        assert hidden.object_count == 0, "a refused fork still has objects"
        writes = removal_writes(hidden)
    else:
        writes = [RemoveBucket(hidden.name), PutBucket(replace(hidden, name=task.target))]
    if task.temporary_snapshot:
        source = view.bucket(task.bucket)
        assert source is not None, "a bucket with a snapshot was deleted"
        source, removal = _drop_snapshot(view, source, task.temporary_snapshot, position)
        writes += [*removal, PutBucket(source)]
    return writes


def _drop_snapshot(
    view: CatalogView, bucket: BucketRecord, name: str, position: Position
) -> tuple[BucketRecord, list[Write]]:
    snapshot = find_snapshot(view, bucket, name)
    assert snapshot is not None, "the snapshot of a running task was deleted"
    return remove_snapshot(view, bucket, snapshot, position)


def _record_outcome(view: CatalogView, task: BucketTask) -> list[Write]:
    if task.kind is TaskKind.MIRROR:  # The mirror's record has the outcome.
        return [DeleteRow(RUNNING_TASKS, task.target)]
    if task.phase is TaskPhase.REFUSED:
        task = replace(task, undo_snapshot="", restored=0, deleted=0, effects=())
        task = replace(task, lost_count=0, lost_objects=())
    writes: list[Write] = [
        DeleteRow(RUNNING_TASKS, task.target),
        PutRow(FINISHED_TASKS, task.task_id, task),
    ]
    table = FINISHED_TASKS.prefix
    for row in islice(view.scan_rows(table, table), _PURGED_PER_TASK):
        old = FINISHED_TASKS.decode(*row)
        if old.updated_ms + TASK_KEPT_MS < task.updated_ms:
            writes.append(DeleteRow(FINISHED_TASKS, old.task_id))
    return writes
