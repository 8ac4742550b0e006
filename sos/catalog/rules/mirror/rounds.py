"""The rules that open and commit a mirror's rounds, and record what the source reported. Pure.

A round of fewer than 256 keys is applied at once, and a larger one by a task under a switch. A
switch starts only when every byte is on the target, so it never waits for the source. A round that
exceeds the bucket's quota stays staged, and can be committed again. No time mark names the middle
of a switch, so every snapshot and every time in the window is a state of the source. These times
are when the target showed the state.
"""

from copy import replace

from sos.base.features import LEVEL_TRUSTED_TIME
from sos.catalog.rules.history.task_steps import apply_batch, check_batch, next_batch
from sos.catalog.rules.history.tasks import size_refusal, start_switch
from sos.catalog.rules.mirror.applying import end_round
from sos.catalog.rules.mirror.reads import existing_bucket, is_applying, staging_mirror
from sos.catalog.rules.mirror.settings import with_current_epoch
from sos.catalog.rules.mirror.staging import discard_round
from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.task_state import running_tasks
from sos.catalog.rules.view import CatalogView, Decision, PutBucket, PutRow, Write
from sos.catalog.schema.commands import Position
from sos.catalog.schema.mirroring.mirror_tables import MIRRORS
from sos.catalog.schema.mirroring.mirrors import (
    HISTORY_STOPPED_S,
    ROUND_OWNER,
    BeginRound,
    CommitRound,
    MirrorRecord,
    MirrorRound,
    RecordMirrorContact,
    ReportMirror,
    SourceState,
)
from sos.catalog.schema.model import ANONYMOUS, BucketRecord, Versioning
from sos.catalog.schema.results import Done, Rejection, TaskStarted
from sos.catalog.schema.snapshots.bucket_tasks import TASKS_MAX, BucketTask, TaskKind, TaskPhase
from sos.shared.mirrors import ALL_BUCKETS


@rule_for(ReportMirror)
def decide_report_mirror(view: CatalogView, command: ReportMirror, position: Position) -> Decision:
    """Store the report, unless it is about another state than the base."""
    mirror = view.get(MIRRORS, command.bucket)
    if mirror is None or mirror.mirror_id != command.mirror_id:
        return Decision(Rejection.NO_SUCH_MIRROR)
    old = mirror.base
    new = command.base
    if new and mirror.bucket != ALL_BUCKETS and not (old and old.is_same_snapshot(new)):
        return Decision(Rejection.ROUND_OUTDATED)
    reported = replace(
        mirror,
        base=new or old,
        is_stopped=command.is_stopped,
        finding=command.finding,
        detail=command.detail,
    )
    if new and mirror.bucket != ALL_BUCKETS and mirror.round is None:
        reported = _with_contact(view, reported, new)
    return Decision(Done(), _update(view, mirror, reported, position, stops=command.is_stopped))


@rule_for(RecordMirrorContact)
def decide_record_mirror_contact(
    view: CatalogView, command: RecordMirrorContact, position: Position
) -> Decision:
    mirror = view.get(MIRRORS, command.bucket)
    if mirror is None or mirror.mirror_id != command.mirror_id:
        return Decision(Rejection.NO_SUCH_MIRROR)
    contacted = replace(mirror, contact_ms=command.contact_ms)
    return Decision(Done(), [PutRow(MIRRORS, mirror.bucket, contacted)])


def _with_contact(view: CatalogView, mirror: MirrorRecord, newest: SourceState) -> MirrorRecord:
    is_recorded = view.level() >= LEVEL_TRUSTED_TIME
    return replace(mirror, contact_ms=newest.seen_ms) if is_recorded else mirror


def _update(
    view: CatalogView, old: MirrorRecord, new: MirrorRecord, position: Position, *, stops: bool
) -> list[Write]:
    """Return the writes of a changed record, and of what follows from it for the bucket."""
    row = PutRow(MIRRORS, new.bucket, new)
    if (bucket := view.bucket(new.bucket)) is None:
        return [row]
    changed = with_current_epoch(
        _with_long_history(bucket) if stops else bucket, old, new, position
    )
    return [row] if changed is bucket else [PutBucket(changed), row]


def _with_long_history(bucket: BucketRecord) -> BucketRecord:
    """Return the bucket with the longer history window of a stopped mirror.

    The source bucket may have been deleted. S3 clients empty a bucket before they delete it, so the
    mirror's history may then hold the only copy.
    """
    if bucket.history is None or bucket.window is None:
        return bucket
    window = bucket.window._replace(keep_s=max(bucket.window.keep_s, HISTORY_STOPPED_S))
    return replace(bucket, history=bucket.history._replace(window=window))


@rule_for(BeginRound)
def decide_begin_round(view: CatalogView, command: BeginRound, position: Position) -> Decision:
    """Create an empty staging bucket. The result holds the round's id."""
    mirror = view.get(MIRRORS, command.bucket)
    if mirror is None or mirror.mirror_id != command.mirror_id or mirror.bucket == ALL_BUCKETS:
        return Decision(Rejection.NO_SUCH_MIRROR)
    base = mirror.base
    state = command.state
    is_next = command.follows == (None if base is None else base.position)
    if not is_next or mirror.is_paused or is_applying(view, mirror):
        return Decision(Rejection.ROUND_OUTDATED)
    if base is not None and (state.lineage != base.lineage or state.position < base.position):
        return Decision(Rejection.SOURCE_DIVERGED)
    writes = discard_round(mirror)
    opened = MirrorRound(round_id=position.number, state=state, is_full=command.is_full)
    begun = _with_contact(view, replace(mirror, round=opened), state)
    staging = BucketRecord(
        name=begun.staging,
        created_ms=mirror.created_ms,
        object_count=0,
        size_bytes=0,
        bucket_id=opened.round_id,
        versioning=Versioning.SUSPENDED,  # Each key has one version, which can be a delete marker.
    )
    writes += [PutBucket(staging), *_update(view, mirror, begun, position, stops=False)]
    return Decision(TaskStarted(task_id=opened.round_id), writes)


@rule_for(CommitRound)
def decide_commit_round(view: CatalogView, command: CommitRound, position: Position) -> Decision:
    """Apply a round of one batch, which needs no switch, or start the task for a larger one."""
    mirror = staging_mirror(view, command.bucket, command.round_id)
    if mirror is None:
        return Decision(Rejection.ROUND_OUTDATED)
    bucket = existing_bucket(view, mirror.bucket)
    staging = existing_bucket(view, mirror.staging)
    task = BucketTask(
        task_id=position.number,
        kind=TaskKind.MIRROR,
        phase=TaskPhase.CHECKING,
        bucket=bucket.name,
        bucket_id=bucket.bucket_id,
        target=bucket.name,
        snapshot="",
        number=command.round_id,
        signer=ANONYMOUS,
        started_ms=command.now_ms,
        updated_ms=command.now_ms,
        temporary_snapshot=f"round-{position.number:x}",
    )
    batch, cursor = next_batch(view, task)
    if not cursor:
        task = check_batch(view, task, bucket, batch)
        if refusal := size_refusal(view, task, bucket):
            return Decision(refusal)
        task, bucket, writes = apply_batch(view, task, bucket, batch, position)
        return Decision(Done(), writes + end_round(view, task, bucket, position))
    if len(running_tasks(view)) >= TASKS_MAX:
        return Decision(Rejection.TASKS_TOO_MANY)
    largest = replace(task, adds_bytes=staging.size_bytes, adds_objects=staging.object_count)
    if size_refusal(view, largest, bucket) is None:  # No check can fail.
        total = staging.object_count + staging.version_count
        task = replace(largest, phase=TaskPhase.APPLYING, total=total)
    return start_switch(view, bucket, task, ROUND_OWNER)
