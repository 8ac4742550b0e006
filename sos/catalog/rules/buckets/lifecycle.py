"""The rules for lifecycle expiration (S3 User Guide, Expiring objects) and its pauses. Pure.

The lifecycle scan only proposes candidates. This module decides whether each is due, from the
scan's clock reading and from the rules, tags and versions at this log position. Changes made since
the scan are therefore respected.
"""

from collections.abc import Iterable
from typing import Final, Literal

from sos.catalog.rules.buckets.bucket import recounted
from sos.catalog.rules.objects.versions import BucketChange, has_lock, lifecycle
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.task_state import is_switching
from sos.catalog.rules.trusted_time import (
    age_start_ms,
    dating_time_ms,
    enforced_lock,
    expiry_time_ms,
)
from sos.catalog.rules.view import (
    CatalogView,
    Decision,
    DeleteRow,
    FinishUpload,
    PutRow,
    ReleaseParts,
    Rows,
    Write,
)
from sos.catalog.schema.backups import LifecyclePause, PauseReason
from sos.catalog.schema.buckets.lifecycle import is_due
from sos.catalog.schema.buckets.object_lock import is_locked
from sos.catalog.schema.commands import (
    DueVersion,
    Expire,
    PauseLifecycle,
    Position,
    ResumeLifecycle,
    SetLifecycleProgress,
)
from sos.catalog.schema.feed.changes import Cause
from sos.catalog.schema.model import (
    BucketRecord,
    BucketSetting,
    FinishedUpload,
    ObjectRecord,
    UploadId,
    UploadRecord,
)
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.tables import LIFECYCLE_PAUSES, LIFECYCLE_SCANS, WHOLE_CLUSTER
from sos.shared.lifecycle_rule import LifecycleRule

EXPIRED_MAX: Final = 250  # The limit per command, which takes a few milliseconds to apply.


def is_paused(view: Rows, bucket: str) -> bool:
    """Return whether lifecycle rules are paused for this bucket or for the whole cluster."""
    return any(view.get(LIFECYCLE_PAUSES, scope) is not None for scope in (WHOLE_CLUSTER, bucket))


def must_wait(view: CatalogView, name: str) -> bool:
    """Return whether the bucket's rules are suspended by a pause, a running switch or a mirror."""
    bucket = view.bucket(name)
    return is_paused(view, name) or (bucket is not None and bool(bucket.switch or bucket.is_mirror))


def pause_scope(view: Rows, bucket: str) -> Literal["bucket", "cluster"] | None:
    """Return the narrowest pause that applies to this bucket."""
    if view.get(LIFECYCLE_PAUSES, bucket) is not None:
        return "bucket"
    return "cluster" if is_paused(view, bucket) else None


def is_idle_pause(pause: LifecyclePause, buckets: Iterable[BucketRecord]) -> bool:
    """Return whether SOS set the pause as a precaution, and none of ``buckets`` has a rule.

    Such a pause stays, because a later rule would count from the original times of restored
    objects. Until then it stops no rule, so no report may say that rules are paused. An operator's
    pause is never idle: the operator expects to see it.
    """
    has_rules = any(bucket.has(BucketSetting.LIFECYCLE) for bucket in buckets)
    return pause.reason is not PauseReason.OPERATOR and not has_rules


def has_only_idle_pauses(view: Rows, bucket: BucketRecord) -> bool:
    """Return whether a pause applies to the bucket, and each one that does is idle for it."""
    found = (view.get(LIFECYCLE_PAUSES, scope) for scope in (WHOLE_CLUSTER, bucket.name))
    pauses = [pause for pause in found if pause is not None]
    return bool(pauses) and all(is_idle_pause(pause, [bucket]) for pause in pauses)


@rule_for(PauseLifecycle)
def decide_pause(view: CatalogView, command: PauseLifecycle, position: Position) -> Decision:
    """Record a pause, unless the scope already has a pause that is at least as hard to end."""
    if command.bucket is not None and view.bucket(command.bucket) is None:
        return Decision(Rejection.NO_SUCH_BUCKET)
    scope = command.bucket or WHOLE_CLUSTER
    old = view.get(LIFECYCLE_PAUSES, scope)
    if old is None or _permanence(command.pause.reason) > _permanence(old.reason):
        return Decision(Done(), [PutRow(LIFECYCLE_PAUSES, scope, command.pause)])
    return Decision(Done(existed=False))


def _permanence(reason: PauseReason) -> int:
    """Rank a pause by how hard it is to end.

    An import ends its own pause. The bucket's owner can end the pause of a rollback. Only an
    operator can end the others.
    """
    return {PauseReason.IMPORT: 0, PauseReason.ROLLBACK: 1}.get(reason, 2)


@rule_for(ResumeLifecycle)
def decide_resume(view: CatalogView, command: ResumeLifecycle, position: Position) -> Decision:
    """End the pause of one bucket or of the cluster. The pause of the other scope remains."""
    if command.bucket is not None and view.bucket(command.bucket) is None:
        return Decision(Rejection.NO_SUCH_BUCKET)
    scope = command.bucket or WHOLE_CLUSTER
    old = view.get(LIFECYCLE_PAUSES, scope)
    if old is None or command.if_reason not in (None, old.reason):
        return Decision(Done(existed=False))
    return Decision(Done(), [DeleteRow(LIFECYCLE_PAUSES, scope)])


@rule_for(SetLifecycleProgress)
def decide_set_progress(
    view: CatalogView, command: SetLifecycleProgress, position: Position
) -> Decision:
    if view.bucket(command.bucket) is None:
        return Decision(Rejection.NO_SUCH_BUCKET)
    if command.progress is not None:
        return Decision(Done(), [PutRow(LIFECYCLE_SCANS, command.bucket, command.progress)])
    if view.get(LIFECYCLE_SCANS, command.bucket) is None:
        return Decision(Done(existed=False))
    return Decision(Done(), [DeleteRow(LIFECYCLE_SCANS, command.bucket)])


@rule_for(Expire)
def decide_expire(view: CatalogView, command: Expire, position: Position) -> Decision:
    """Expire those candidates in ``command`` that are still due."""
    bucket = view.bucket(command.bucket)
    if bucket is None:
        return Decision(Rejection.NO_SUCH_BUCKET)
    if is_paused(view, bucket.name):
        return Decision(Done(existed=False))
    rules = lifecycle(view, bucket)
    now_ms = expiry_time_ms(view, command.now_ms)
    date_ms = dating_time_ms(view, command.now_ms)
    change = BucketChange(view, bucket, position, date_ms)
    # Handle noncurrent versions first. Expiring a current version makes it noncurrent, or replaces
    # the null version.
    for due in sorted(command.versions, key=lambda due: due.version is None):
        if due.rule >= len(rules) or is_switching(bucket, due.key):
            continue
        current = change.current(due.key)
        if current is None or not is_expired(view, bucket, rules[due.rule], due, current, now_ms):
            continue
        if due.version is None and not current.is_marker:
            change.delete(due.key, date_ms, Cause.EXPIRE)
        else:
            version = current.version if due.version is None else due.version
            change.delete_version(due.key, version, Cause.EXPIRE)
    aborted: dict[UploadId, UploadRecord] = {}
    for upload, rule in command.uploads:
        record = view.upload(upload)
        if record is None or record.bucket_id != bucket.bucket_id or rule >= len(rules):
            continue
        is_covered = rules[rule].covers(record.key, 0, ())
        initiated_ms = age_start_ms(view, record.initiated_ms)
        if is_covered and is_due(rules[rule].abort_ms(initiated_ms), now_ms):
            aborted[upload] = record
    writes = _abort(bucket, aborted, date_ms)
    if changes := change.writes(writes, uploads=-len(aborted)):
        return Decision(Done(), changes)
    if writes:
        writes.append(recounted(bucket, 0, 0, uploads=-len(aborted)))
    return Decision(Done(existed=bool(writes)), writes)


def is_expired(
    view: CatalogView,
    bucket: BucketRecord,
    rule: LifecycleRule,
    due: DueVersion,
    current: ObjectRecord,
    now_ms: int,
) -> bool:
    """Return whether ``rule`` expires a version. ``current`` is the key's current version."""
    if due.version is not None:
        return due.version != current.version and _is_noncurrent_due(
            view, bucket, rule, due, current.modified_ms, now_ms
        )
    if not rule.covers(due.key, current.size_bytes, current.tags):
        return False
    written_ms = age_start_ms(view, current.modified_ms)
    if current.is_marker:
        return not current.older and is_due(rule.marker_expiry_ms(written_ms), now_ms)
    return is_due(rule.expiry_ms(written_ms), now_ms)


def _is_noncurrent_due(
    view: CatalogView,
    bucket: BucketRecord,
    rule: LifecycleRule,
    due: DueVersion,
    current_ms: int,
    now_ms: int,
) -> bool:
    """Return whether a noncurrent version is due. Its age counts from its successor's creation."""
    assert due.version is not None
    record = view.version(bucket.bucket_id, due.key, due.version)
    if record is None or not rule.covers(due.key, record.size_bytes, record.tags):
        return False
    if has_lock(bucket) and is_locked(enforced_lock(view, record), now_ms, bypasses=False):
        return False
    kept_count = rule.newer_noncurrent or 0
    newer_count, successor = view.newer_versions(
        bucket.bucket_id, due.key, record.order, max(kept_count, 1)
    )
    since_ms = age_start_ms(view, current_ms if successor is None else successor.modified_ms)
    return newer_count >= kept_count and is_due(rule.noncurrent_expiry_ms(since_ms), now_ms)


def _abort(bucket: BucketRecord, uploads: dict[UploadId, UploadRecord], now_ms: int) -> list[Write]:
    writes: list[Write] = []
    for upload, record in uploads.items():
        finished = FinishedUpload(
            bucket_id=bucket.bucket_id,
            key=record.key,
            finished_ms=now_ms,
            parts_digest=b"",
            result=None,
        )
        writes += [FinishUpload(record, finished), ReleaseParts(upload)]
    return writes
