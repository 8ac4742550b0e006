"""The Deny with which a group that MinIO's admin API has disabled locks its members out. Pure.

MinIO refuses every request of such a member, but `sos group disable` only suspends what the group
allows. The lockout is therefore an inline policy of the group. The Denies of a disabled group still
apply, so requests, reports and nodes of release 0.9.0 all see it without a case of their own.
"""

import json
from copy import replace
from typing import TYPE_CHECKING, Final

from sos.catalog.schema.security.identities import IdentityKind, IdentityRecord

if TYPE_CHECKING:
    from sos.catalog.rules.security.identity_reader import IdentityReader

_DENY_ALL: Final = {"Sid": "GroupIsDisabled", "Effect": "Deny", "Action": "*", "Resource": "*"}
_LOCKOUT: Final = ("minio-lockout", json.dumps({"Version": "2012-10-17", "Statement": [_DENY_ALL]}))


def with_lockout(group: IdentityRecord) -> IdentityRecord:
    return replace(group, inline_policies=tuple(sorted({*group.inline_policies, _LOCKOUT})))


def without_lockout(group: IdentityRecord) -> IdentityRecord:
    others = (policy for policy in group.inline_policies if policy != _LOCKOUT)
    return replace(group, inline_policies=tuple(others))


def without_stale_lockout(record: IdentityRecord) -> IdentityRecord:
    """Drop the lockout of an enabled group. Release 0.9.0 enables a group and leaves it there."""
    is_stale = record.kind is IdentityKind.GROUP and record.enabled
    return without_lockout(record) if is_stale and _LOCKOUT in record.inline_policies else record


def has_lockout(group: IdentityRecord) -> bool:
    return not group.enabled and _LOCKOUT in group.inline_policies


def is_locked_out(reader: IdentityReader, user: IdentityRecord) -> bool:
    return any(map(has_lockout, filter(None, map(reader.identity, user.groups))))
