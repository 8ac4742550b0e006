"""Reports how the protection after a rollback or fork differs from that of the snapshot."""

from collections.abc import Iterator
from copy import replace
from typing import Final

from sos.catalog.rules.objects.versions import has_lock, lifecycle
from sos.catalog.schema.backups import PauseReason
from sos.catalog.schema.buckets.bucket_aspects import ASPECTS
from sos.catalog.schema.model import BucketRecord
from sos.catalog.schema.snapshots.bucket_tasks import BucketTask, TaskEffect, TaskKind
from sos.catalog.schema.tables import LIFECYCLE_PAUSES
from sos.catalog.store.reading.views import View
from sos.s3.access.buckets.rules_cache import read_rules
from sos.s3.auth.caller import Caller
from sos.s3.protection.comparison import compare
from sos.s3.protection.description import describe
from sos.s3.protection.forks import may_see_details
from sos.s3.protection.mirrors import describe_original
from sos.shared.differences import (
    AspectDifference,
    Consequence,
    ProtectionDifference,
    in_bucket,
)

# Each text completes a sentence that starts with "N object(s)".
_EFFECTS: Final = {
    TaskEffect.ACL_DROPPED: (
        "object_acls",
        Consequence.STRICTER,
        "lost their ACL: they are private, and belong to the bucket's owner.",
    ),
    TaskEffect.ACL_NOT_REVERTED: (
        "object_acls",
        Consequence.MORE_OPEN,
        "with unchanged content keep an ACL that was set after the snapshot.",
    ),
    TaskEffect.LOCK_DROPPED: (
        "object_locks",
        Consequence.MORE_DELETABLE,
        "lost their retention or legal hold.",
    ),
    TaskEffect.LOCK_ON_OLD_VERSION: (
        "object_locks",
        Consequence.MORE_DELETABLE,
        "are new versions without the snapshot's lock. The original versions keep their locks.",
    ),
    TaskEffect.LOCK_NOT_REVERTED: (
        "object_locks",
        Consequence.MORE_DELETABLE,
        "with unchanged content no longer have the snapshot's retention or legal hold.",
    ),
    TaskEffect.LOCK_ADDED: (
        "object_locks",
        Consequence.STRICTER,
        "with unchanged content keep a lock that was set after the snapshot.",
    ),
    TaskEffect.DEFAULT_RETENTION: (
        "object_locks",
        Consequence.STRICTER,
        "got the bucket's default retention, which starts now.",
    ),
    TaskEffect.OLD_ENCRYPTION: (
        "object_encryption",
        Consequence.MORE_OPEN,
        (
            "are unencrypted or use SSE-C, as in the original, which new objects may not. "
            "CopyObject onto the same key with `x-amz-server-side-encryption: AES256` gives an "
            "object SSE-S3, but not its snapshots or older versions."
        ),
    ),
    TaskEffect.EXPIRES_AGAIN: (
        "lifecycle",
        Consequence.MORE_DELETABLE,
        "will be deleted again by a lifecycle rule, unless it is corrected or paused.",
    ),
}


def task_differences(view: View, task: BucketTask, caller: Caller) -> list[ProtectionDifference]:
    """Return the differences that a finished task has caused, as far as ``caller`` may see them.

    The list is empty if the task's source bucket has been deleted since.
    """
    source = view.bucket(task.bucket)
    if source is None or source.bucket_id != task.bucket_id:
        return []
    found = list(_object_differences(view, task, source))
    if task.kind is TaskKind.FORK:
        found = [*_fork_differences(view, task, source, caller), *found]
    return in_bucket(task.target, dict.fromkeys(found))


def _fork_differences(
    view: View, task: BucketTask, source: BucketRecord, caller: Caller
) -> Iterator[AspectDifference]:
    """Compare the fork with its source as both are now.

    Yields nothing unless the fork still exists and belongs to the caller's account. Only an
    unrestricted caller of the source's account gets the details.
    """
    fork = view.bucket(task.target)
    if fork is None or fork.bucket_id != task.task_id or fork.owner != caller.account:
        return
    has_details = may_see_details(caller, source.owner)
    original = describe_original(view, source)
    if task.snapshot:  # The caller chose one snapshot, so do not report the others as missing.
        original = replace(original, snapshots_of=0)
    for difference in compare(original, describe(view, fork)):
        title = ASPECTS[difference.aspect].title
        summary = (
            f"The fork differs in: {title}. Ask an administrator of {source.name} for details."
        )
        yield (
            difference.aspect,
            difference.consequence,
            difference.message if has_details else summary,
        )
    for aspect, count in (("versions", source.version_count), ("uploads", source.upload_count)):
        if count:
            message = f"The original's {ASPECTS[aspect].title} are missing."
            yield aspect, Consequence.MORE_DELETABLE, message


def _object_differences(
    view: View, task: BucketTask, source: BucketRecord
) -> Iterator[AspectDifference]:
    """Yield how the task has changed the ACLs, locks, encryption and expiry of its objects."""
    amounts = {effect: f"{count:,}" for effect, count in task.effects}
    # A task below feature level 15 has no options, and does not count its effects.
    if task.options is None and task.restored:
        amounts = dict.fromkeys(_possible_effects(view, task, source), "Possibly some")
    if TaskEffect.EXPIRES_AGAIN in amounts and (pause := view.get(LIFECYCLE_PAUSES, task.bucket)):
        amount = amounts.pop(TaskEffect.EXPIRES_AGAIN)
        message = (
            f"Lifecycle rules are paused. {amount} restored object(s) would expire again: correct "
            f"the rules before you run `sos lifecycle resume {task.bucket}`, or delete the rules."
        )
        is_new = pause.reason is PauseReason.ROLLBACK
        yield "lifecycle_pause", Consequence.STRICTER if is_new else Consequence.OTHER, message
    rules = read_rules(view, source)
    uses_tags = rules.policy is not None and rules.policy.uses_object_tags
    if uses_tags and task.kind is TaskKind.ROLLBACK and task.restored:
        message = "The policy depends on tags, and restored objects have those of the snapshot."
        yield "policy", Consequence.OTHER, message
    for effect, amount in amounts.items():
        aspect, consequence, text = _EFFECTS[effect]
        if rules.has_acls or aspect != "object_acls":
            yield aspect, consequence, f"{amount} object(s) {text}"


def _possible_effects(view: View, task: BucketTask, source: BucketRecord) -> Iterator[TaskEffect]:
    """Yield the effects that a task may have had, judging only by the bucket's settings."""
    yield TaskEffect.ACL_DROPPED
    if has_lock(source):
        yield TaskEffect.LOCK_DROPPED
    if task.kind is TaskKind.ROLLBACK and lifecycle(view, source):
        yield TaskEffect.EXPIRES_AGAIN
