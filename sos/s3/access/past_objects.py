"""Finds the states of an object that decide a read through a snapshot's alias. Pure.

The caller needs the permission on the old object, and on each of its later states. So a snapshot
does not undo a restriction that was added since, even after the object is deleted or overwritten.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import TYPE_CHECKING

from sos.catalog.rules.history.last_tags import last_tags

if TYPE_CHECKING:
    from sos.catalog.schema.model import BucketRecord, ObjectRecord
    from sos.catalog.store.views import View
    from sos.s3.access.permissions import BucketRules
    from sos.s3.access.principal import Principal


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
