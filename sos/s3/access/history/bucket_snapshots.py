"""The permissions that operations on snapshots need besides their declared actions. Pure."""

from collections.abc import Mapping
from typing import Final, NoReturn

from sos.base.errors import NotAllowed
from sos.catalog.schema.snapshots.bucket_tasks import BucketTask, TaskKind
from sos.s3.access.actions import DELETE, GET, LIST, PUT, PUT_TAGGING, Permission
from sos.s3.access.decisions import Decision, decide
from sos.s3.access.history.past_objects import check_past, past_keys_of
from sos.s3.access.history.restored_objects import OBJECT_KEYS
from sos.s3.access.permissions import BucketRules, is_denied, may, may_list_key
from sos.s3.access.policy.model import ARN_PREFIX
from sos.s3.access.principals.principal import Principal
from sos.s3.access.whole_prefix import decide_on_prefix
from sos.s3.errors import AccessDenied
from sos.s3.routing import operations as ops

_READ: Final = (GET, "s3:getobjecttagging")
_ON_EVERY_KEY: Final[dict[type, tuple[str, ...]]] = {
    ops.DiffSnapshots: _READ,
    ops.ListPastObjects: _READ,
    ops.ForkBucket: _READ,
    ops.RollbackBucket: (*_READ, PUT, PUT_TAGGING, DELETE),
}
_RESTORING: Final = (PUT, PUT_TAGGING)  # ``rollbacks`` decides these again for each object.
_TAKE_OWNERSHIP: Final = "s3:putbucketownershipcontrols"
PUT_WEBSITE: Final = "s3:putbucketwebsite"
# Pausing needs this action, because a caller who has it could also disable the rules.
PAUSE_LIFECYCLE: Final = "s3:putlifecycleconfiguration"


def check_snapshot_operation(
    principal: Principal,
    rules: BucketRules,
    operation: ops.SnapshotOperation,
    context: Mapping[str, str],
) -> None:
    """Check that the caller could get the same result by ordinary requests. Raises: NotAllowed."""
    prefix = getattr(operation, "prefix", "")
    for action in _ON_EVERY_KEY.get(type(operation), ()):
        _check_every_key(action, prefix, principal, rules, context)
    if keys := past_keys_of(operation):
        check_past(principal, rules, keys, context)
    if isinstance(operation, ops.MirrorOperation):
        _check_no_read_is_denied(principal, rules, context)
    if isinstance(operation, ops.DeployWebsite) and is_denied(
        principal, rules, Permission(PUT_WEBSITE, rules.name), context
    ):
        _deny(f"a caller whom no policy denies {PUT_WEBSITE}")
    if isinstance(operation, ops.ForkBucket):
        target = ARN_PREFIX + operation.target
        if not decide(principal, "s3:createbucket", target, context).is_allowed:
            _deny(f"s3:createbucket on {target}")
    # With ACLs, the caller may be unable to read the objects of other accounts. A fork or rollback
    # would give it copies that belong to the bucket's owner.
    takes_objects = rules.has_acls and isinstance(operation, ops.ForkBucket | ops.RollbackBucket)
    if takes_objects and not may(
        principal, rules, Permission(_TAKE_OWNERSHIP, rules.name), context
    ):
        _deny(f"{_TAKE_OWNERSHIP}, because the bucket has ACLs enabled")
    if getattr(operation, "keeps_encryption", False):
        check_bucket_action("s3:putencryptionconfiguration", principal, rules, context)
    key = operation.holding if isinstance(operation, ops.ListSnapshots) else ""
    if key and not may_list_key(principal, rules, key, context):
        _deny("s3:listbucket for the key")


def _check_every_key(
    action: str, prefix: str, principal: Principal, rules: BucketRules, context: Mapping[str, str]
) -> None:
    if action in _RESTORING:
        context = context_of_restore(context)
    elif action == DELETE:
        context = _without_write_headers(context)
    deferred = OBJECT_KEYS if action in _RESTORING else ()
    decision = decide_on_prefix(principal, rules, action, prefix, context, deferred)
    if not decision.is_allowed:
        refuse(principal, rules, f"{action} on every key that it covers", decision)


def context_of_restore(context: Mapping[str, str]) -> dict[str, str]:
    """Return the condition keys that all uploads of a rollback share."""
    return _without_write_headers(context) | {"s3:objectcreationoperation": "true"}


def _without_write_headers(context: Mapping[str, str]) -> dict[str, str]:
    """Remove the headers that a rollback ignores, so that they cannot satisfy a condition."""
    return {
        key: text
        for key, text in context.items()
        if key == "s3:x-amz-content-sha256" or not key.startswith(("s3:x-amz-", "s3:if-"))
    }


def refuse(principal: Principal, rules: BucketRules, needed: str, decision: Decision) -> NoReturn:
    """Raise NotAllowed. Only the bucket's own account learns which statement has decided."""
    is_named = decision.is_explicit_deny and principal.account == rules.owner
    _deny(f"{needed}, but {decision.reason}" if is_named else needed)


def check_cancellation(
    task: BucketTask, principal: Principal, rules: BucketRules, context: Mapping[str, str]
) -> None:
    """Check that the caller could have started ``task``. Raises: NotAllowed."""
    start: ops.SnapshotOperation = ops.ForkBucket(bucket=task.bucket, target=task.target)
    if task.kind is TaskKind.ROLLBACK:
        check_bucket_action("sos:createsnapshot", principal, rules, context)
        start = ops.RollbackBucket(bucket=task.bucket, snapshot=task.snapshot, prefix=task.prefix)
    check_snapshot_operation(principal, rules, start, context)


def check_bucket_action(
    action: str, principal: Principal, rules: BucketRules, context: Mapping[str, str]
) -> None:
    """Check that the caller has ``action`` on the bucket. Raises: NotAllowed."""
    if not may(principal, rules, Permission(action, rules.name), context):
        _deny(action)


def _check_no_read_is_denied(
    principal: Principal, rules: BucketRules, context: Mapping[str, str]
) -> None:
    """Refuse a mirror if a policy denies its key a read.

    A mirror needs no S3 permission besides its own action, but must not be a way around a Deny.
    """
    on_keys = (decide_on_prefix(principal, rules, action, "", context) for action in _READ)
    listing = Permission(LIST, rules.name)
    if is_denied(principal, rules, listing, context) or any(d.is_explicit_deny for d in on_keys):
        _deny("a caller whom no policy denies the listing, or any object or its tags")


def _deny(needed: str) -> NoReturn:
    raise NotAllowed(AccessDenied(message=f"Access Denied: this operation needs {needed}."))
