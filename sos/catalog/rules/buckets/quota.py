"""The rules for bucket quotas. Pure.

A write is rejected if it increases an amount and leaves that amount above its limit. A bucket that
is over its quota therefore still accepts an overwrite that is no larger. Deletes are never checked.
"""

from copy import replace

from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import CatalogView, Decision, PutBucket
from sos.catalog.schema.commands import Position, SetBucketQuota
from sos.catalog.schema.model import BucketRecord, Quota, UploadId
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.snapshots.bucket_tasks import TaskPhase
from sos.catalog.schema.tables import PARTS, RUNNING_TASKS


@rule_for(SetBucketQuota)
def decide_set_bucket_quota(
    view: CatalogView, command: SetBucketQuota, position: Position
) -> Decision:
    """Set or remove a quota. A limit may be below the current usage.

    A byte limit is accepted only when the bucket's counters are complete, so it is never enforced
    against a total that is too low.
    """
    bucket = view.bucket(command.bucket)
    if bucket is None:
        return Decision(Rejection.NO_SUCH_BUCKET)
    if command.quota.size_bytes is not None and view.usage(bucket).is_counting:
        return Decision(Rejection.USAGE_BEING_COUNTED)
    old = bucket.quota or Quota()
    new = command.quota
    merged = Quota(
        size_bytes=(old if command.keeps_size_bytes else new).size_bytes,
        object_count=(old if command.keeps_object_count else new).object_count,
    )
    quota = None if merged == Quota() else merged
    writes = [] if quota == bucket.quota else [PutBucket(replace(bucket, quota=quota))]
    return Decision(Done(existed=bucket.quota is not None), tuple(writes))


def quota_refusal(
    view: CatalogView, bucket: BucketRecord, *, added_bytes: int, added_objects: int
) -> Rejection | None:
    """Return QUOTA_EXCEEDED if the bucket cannot grow by these amounts, which may be negative."""
    quota = bucket.quota
    if quota is None:
        return None
    usage = view.usage(bucket)
    used_bytes = usage.charged_bytes
    used_objects = usage.charged_objects
    task = None if bucket.switch is None else view.get(RUNNING_TASKS, bucket.name)
    if task is not None and task.phase is TaskPhase.APPLYING:  # It can no longer be refused.
        used_bytes = used_bytes + task.net_bytes
        used_objects = used_objects + task.net_objects
    for used, added, limit in (
        (used_bytes, added_bytes, quota.size_bytes),
        (used_objects, added_objects, quota.object_count),
    ):
        if limit is not None and added > 0 and used + added > limit:
            return Rejection.QUOTA_EXCEEDED
    return None


def part_quota_refusal(
    view: CatalogView, bucket: BucketRecord, upload: UploadId, number: int, size_bytes: int
) -> Rejection | None:
    """Return QUOTA_EXCEEDED if a part of this size does not fit in place of the existing one."""
    if bucket.quota is None:
        return None
    before = view.get(PARTS, (upload, number))
    added_bytes = size_bytes - (0 if before is None else before.size_bytes)
    return quota_refusal(view, bucket, added_bytes=added_bytes, added_objects=0)
