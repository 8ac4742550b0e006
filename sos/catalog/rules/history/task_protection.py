"""Decides which object lock and encryption a rollback or fork gives an object. Pure.

It also counts the objects whose protection ends up different from that in the snapshot.
"""

from collections import Counter
from collections.abc import Iterator
from copy import replace

from sos.base.features import LEVEL_SAFE_DEFAULTS
from sos.catalog.rules.buckets.encryption_default import has_cluster_default, sharing_refusal
from sos.catalog.rules.history.reads import Difference, is_same_object
from sos.catalog.rules.objects.versions import default_retention, has_lock, lifecycle
from sos.catalog.rules.trusted_time import enforced_lock, expiry_time_ms
from sos.catalog.rules.view import CatalogView
from sos.catalog.schema.buckets.lifecycle import first_expiry
from sos.catalog.schema.buckets.object_lock import is_retained, may_retain
from sos.catalog.schema.model import BucketRecord, ObjectLock, ObjectRecord
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.snapshots.bucket_tasks import BucketTask, TaskEffect, TaskKind
from sos.shared.canned_acls import OWNER_ONLY_ACLS


def needs_write(
    view: CatalogView, task: BucketTask, target: BucketRecord, difference: Difference
) -> bool:
    """Return whether the task must write this key.

    A rollback skips a key that already has the snapshot's object, unless the object lacks a lock
    that the rollback must restore.
    """
    if task.kind is not TaskKind.ROLLBACK or not is_same_object(difference.old, difference.new):
        return True
    lock = restored_lock(view, task, target, difference)
    return lock is not None and not _is_locked_by(view, task, difference.old, lock)


def restored_lock(
    view: CatalogView, task: BucketTask, target: BucketRecord, difference: Difference
) -> ObjectLock | None:
    """Return the lock that the restored object must get, or None.

    If the snapshot's version still exists in the target, that version keeps protecting the data,
    and the restored object needs no lock. A target without object lock gets no locks.
    """
    if task.options is None or difference.new is None or not has_lock(target):
        return None
    version = view.version(target.bucket_id, difference.key, difference.new.version)
    if version is not None and version.order == difference.new.order:  # Null versions share one id.
        return None
    return _active_lock(view, task, difference.new)


def _active_lock(view: CatalogView, task: BucketTask, record: ObjectRecord) -> ObjectLock | None:
    """Return the part of the record's lock that was still in force when the task started."""
    lock = enforced_lock(view, record)
    if lock is None or is_retained(lock, expiry_time_ms(view, task.started_ms)):
        return lock
    return ObjectLock(legal_hold=True) if lock.legal_hold else None


def _is_locked_by(
    view: CatalogView, task: BucketTask, record: ObjectRecord | None, lock: ObjectLock
) -> bool:
    """Return whether ``record`` has all the protection that ``lock`` gives."""
    held = None if record is None else enforced_lock(view, record)
    if held is None or (lock.legal_hold and not held.legal_hold):
        return False
    now_ms = expiry_time_ms(view, task.started_ms)
    return may_retain(lock, held.mode, held.until_ms, now_ms, bypasses=False)


def encryption_conflict(
    view: CatalogView, task: BucketTask, target: BucketRecord, record: ObjectRecord
) -> Rejection | None:
    """Return why the target's default encryption forbids sharing this record's body, or None.

    Sharing a body cannot change its encryption. A fork is checked only against the cluster's
    default, because its own default applies only to later writes.
    """
    if task.kind is TaskKind.MIRROR:  # The record was checked when it was staged.
        return None
    if task.kind is TaskKind.FORK:
        is_refused = record.encryption is None and has_cluster_default(view)
        return Rejection.SOURCE_IN_CLEAR if is_refused else None
    return sharing_refusal(view, target, record.encryption)


def count_effects(
    view: CatalogView, task: BucketTask, target: BucketRecord, batch: list[Difference]
) -> BucketTask:
    """Return the task with the effects of a batch that is about to be applied."""
    if task.options is None:
        return task
    counts = Counter(dict(task.effects))
    counts.update(
        effect for difference in batch for effect in _effects(view, task, target, difference)
    )
    return replace(task, effects=tuple(counts.items()))


def _grants(view: CatalogView, record: ObjectRecord) -> tuple[str, str]:
    """Return the ACL and the owner. Both are empty if only the bucket's owner has access."""
    is_private = not record.owner and record.acl in OWNER_ONLY_ACLS
    return "" if is_private and view.level() >= LEVEL_SAFE_DEFAULTS else record.acl, record.owner


def _effects(
    view: CatalogView, task: BucketTask, target: BucketRecord, difference: Difference
) -> Iterator[TaskEffect]:
    key, old, new = difference
    if new is None:
        return
    # A former mirror without object lock can still store locks from its source. It neither enforces
    # nor shows them, so a rollback does not report them as lost.
    is_hidden = task.kind is TaskKind.ROLLBACK and not has_lock(target)
    lock = None if is_hidden else _active_lock(view, task, new)
    if old is not None and not needs_write(view, task, target, difference):
        if (grants := _grants(view, old)) != _grants(view, new):
            yield TaskEffect.ACL_NOT_REVERTED if any(grants) else TaskEffect.ACL_DROPPED
        if lock is not None and not _is_locked_by(view, task, old, lock):
            yield TaskEffect.LOCK_NOT_REVERTED
        present = _active_lock(view, task, old) if has_lock(target) else None
        if present is not None and not _is_locked_by(view, task, new, present):
            yield TaskEffect.LOCK_ADDED
        return
    if any(_grants(view, new)):
        yield TaskEffect.ACL_DROPPED
    restored = restored_lock(view, task, target, difference)
    if lock is not None and restored is None:
        yield TaskEffect.LOCK_ON_OLD_VERSION if has_lock(target) else TaskEffect.LOCK_DROPPED
    has_retention = restored is not None and restored.mode is not None
    if has_lock(target) and not has_retention and default_retention(view, target):
        yield TaskEffect.DEFAULT_RETENTION
    if encryption_conflict(view, task, target, new):
        yield TaskEffect.OLD_ENCRYPTION
    # Warn only if a lifecycle rule is already due for the snapshot's object. A rule that is not due
    # cannot have deleted the object, and the restored object starts with a new age.
    expiry = first_expiry(lifecycle(view, target), key, new)
    if expiry is not None and expiry.when_ms <= task.updated_ms:
        yield TaskEffect.EXPIRES_AGAIN
