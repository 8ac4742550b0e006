"""Reads the rows of tasks, and says what a running task or a mirror forbids. Pure."""

from collections.abc import Iterable
from typing import Final

from sos.catalog.rules.view import CatalogView, Rows
from sos.catalog.schema import commands
from sos.catalog.schema.model import BucketRecord, BucketSetting
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.snapshots.bucket_tasks import BucketTask, StartRollback
from sos.catalog.schema.tables import FINISHED_TASKS, RUNNING_TASKS
from sos.catalog.schema.transaction import CopyKey, Transact

# All steps of a switch must be checked, stored and reported under the same settings.
_FROZEN_SETTINGS: Final = frozenset(
    {
        BucketSetting.ENCRYPTION,
        BucketSetting.OBJECT_LOCK,
        BucketSetting.NOTIFICATION,
        BucketSetting.LEADING_SLASH,
    }
)
_SOURCE_SETTINGS: Final = frozenset(
    {
        BucketSetting.ENCRYPTION,
        BucketSetting.OBJECT_LOCK,
        BucketSetting.LIFECYCLE,
        BucketSetting.LEADING_SLASH,
    }
)


def running_tasks(view: Rows) -> list[BucketTask]:
    """Return the running tasks of all buckets, of which there are at most ``TASKS_MAX``."""
    rows = view.scan_rows(RUNNING_TASKS.prefix, RUNNING_TASKS.prefix)
    return [RUNNING_TASKS.decode(*row) for row in rows]


def find_task(view: CatalogView, task_id: int) -> BucketTask | None:
    """Return a task that is running or has finished recently."""
    running = (task for task in running_tasks(view) if task.task_id == task_id)
    return view.get(FINISHED_TASKS, task_id) or next(running, None)


def pinned_snapshots(view: Rows, bucket: BucketRecord) -> set[str]:
    """Return the names of the bucket's snapshots that running tasks need."""
    return {
        name
        for task in running_tasks(view)
        if task.bucket_id == bucket.bucket_id
        for name in (task.snapshot, task.undo_snapshot, task.temporary_snapshot)
    }


def is_switching(bucket: BucketRecord, key: str) -> bool:
    """Return whether ``key`` is in the range of a running switch, which alone may write it."""
    return bucket.switch is not None and key.startswith(bucket.switch.prefix)


def key_refusal(bucket: BucketRecord, key: str) -> Rejection | None:
    """Return why no client or import may write ``key`` now, or None."""
    if bucket.is_mirror:
        return Rejection.BUCKET_IS_MIRROR
    if key[:1] == "/" and bucket.drops_leading_slash:
        return Rejection.SLASH_IN_KEY
    return Rejection.BUCKET_SWITCHING if is_switching(bucket, key) else None


def conflicts_with_mirror(command: object) -> bool:
    """Return whether a client's command changes what only a mirror's source may change."""
    match command:
        case commands.SetVersioning() | commands.DeleteBucket() | commands.DeleteObjects():
            return True
        case commands.PutBucketSetting():
            return command.setting in _SOURCE_SETTINGS
        case commands.AbortUpload():  # An adopted bucket can have uploads.
            return False
        case _:
            return isinstance(command, Transact | StartRollback) or hasattr(command, "key")


def conflicts_with_switch(bucket: BucketRecord, command: object) -> bool:
    """Return whether a client's command must wait for the end of the bucket's running switch."""
    match command:
        case commands.SetVersioning() | commands.DeleteBucket():
            return True
        case commands.PutBucketSetting():
            return command.setting in _FROZEN_SETTINGS
        case commands.UploadPart() | commands.AbortUpload():
            return False
        case _:
            return any(is_switching(bucket, key) for key in named_keys(command))


def named_keys(command: object) -> Iterable[str]:
    """Return the keys that a client's command writes or tests in its bucket."""
    if hasattr(command, "key"):
        return (command.key,)
    if isinstance(command, commands.DeleteObjects):
        return (entry.key for entry in command.entries)
    if isinstance(command, Transact):
        return (
            *(condition.key for condition in command.conditions),
            *(step.key for step in command.operations),
            *(step.source for step in command.operations if isinstance(step, CopyKey)),
        )
    return ()
