"""Decides who may see the past of a bucket's keys. Pure.

The caller needs ``sos:ReadSnapshot`` for each key that a request can reveal. The key counts as the
``s3:prefix``.

A read also needs its permission on the old object, and on each of its later states. So a snapshot
does not undo a restriction that was added since, even after the object is deleted or overwritten.
"""

from collections.abc import Iterator, Mapping
from copy import replace
from typing import TYPE_CHECKING

from msgspec import Struct

from sos.base.errors import NotAllowed
from sos.catalog.rules.history.last_tags import last_tags
from sos.catalog.schema.model import BucketRecord, ObjectRecord
from sos.s3.access.actions import Permission
from sos.s3.access.decisions import Decision
from sos.s3.access.permissions import BucketRules, decide_s3, denial_error, is_denied
from sos.s3.access.policy.conditions import EVERY_KEY, PREFIX
from sos.s3.access.principals.principal import Principal
from sos.s3.routing import operations as ops

if TYPE_CHECKING:
    from sos.catalog.store.reading.views import View


class PastKeys(Struct, frozen=True):
    """The keys whose past a request can reveal: one key, or all keys under a prefix."""

    name: str
    is_prefix: bool = False


def past_keys_of(operation: ops.SnapshotOperation) -> PastKeys | None:
    """Return the keys whose past ``operation`` lists or restores, if there are any."""
    match operation:
        case ops.ListPastObjects():
            return PastKeys(operation.prefix, is_prefix=operation.scope != "key")
        case ops.DiffSnapshots() | ops.RollbackBucket():
            return PastKeys(operation.prefix, is_prefix=True)
        case ops.ForkBucket() if operation.snapshot is not None:
            return PastKeys("", is_prefix=True)
        case ops.ListSnapshots() if operation.holding:
            return PastKeys(operation.holding)
        case _:
            return None


def decide_past(
    principal: Principal, rules: BucketRules, keys: PastKeys, context: Mapping[str, str]
) -> Decision:
    """Decide ``sos:ReadSnapshot`` for all of ``keys``, whether or not they have a past."""
    permission = Permission(ops.READ_SNAPSHOT, rules.name)
    return decide_s3(principal, rules, permission, _context_of(principal, rules, keys, context))


def check_past(
    principal: Principal, rules: BucketRules, keys: PastKeys, context: Mapping[str, str]
) -> None:
    """Check that ``decide_past`` allows ``keys``. Raises: NotAllowed."""
    if not decide_past(principal, rules, keys, context).is_allowed:
        permission = Permission(ops.READ_SNAPSHOT, rules.name)
        context = _context_of(principal, rules, keys, context)
        raise NotAllowed(denial_error(principal, rules, permission, context, "GET"))


def _context_of(
    principal: Principal, rules: BucketRules, keys: PastKeys, context: Mapping[str, str]
) -> Mapping[str, str]:
    if keys.is_prefix:
        return {**context, PREFIX: keys.name, EVERY_KEY: "true"}
    if is_denied(principal, rules, Permission(ops.READ_SNAPSHOT, rules.name), context):
        return context  # A read has no prefix of its own, so a Deny for such requests applies too.
    return {**context, PREFIX: keys.name}


def without_old_acl(principal: Principal, rules: BucketRules, old: ObjectRecord) -> ObjectRecord:
    """Return an old object without its ACL, which may have been revoked since.

    The bucket's owner keeps the ACL, which it needs to read the objects of other accounts.
    """
    is_owner = principal.account == rules.owner and not principal.is_restricted
    return old if is_owner else replace(old, acl="")


def later_states(
    view: View, principal: Principal, rules: BucketRules, past: BucketRecord, key: str
) -> Iterator[ObjectRecord]:
    """Yield the current object, and the old one with its last tags, if the rules depend on them."""
    uses_tags = principal.uses_object_tags or (rules.policy and rules.policy.uses_object_tags)
    if not key or not (uses_tags or rules.has_acls):
        return
    bucket = view.bucket(past.name)
    assert bucket is not None, "an alias shows an existing bucket"
    assert past.switch is not None
    current = view.visible_object(bucket, key)
    if current is not None and not current.is_marker:
        yield current
    old = view.object_at(past.bucket_id, key, past.switch.number) if uses_tags else None
    if old is None or (current is not None and current.etag == old.etag):
        return
    version = view.visible_version(bucket, key, old.version)
    if version is not None and version.etag == old.etag and version.tags != old.tags:
        yield without_old_acl(principal, rules, version)
    if (tags := last_tags(view, past.bucket_id, key, old.etag, past.switch.number)) is not None:
        yield replace(without_old_acl(principal, rules, old), tags=tags)
