"""Decides whether a bucket may drop leading slashes. Pure.

No request can name a key with a leading slash in such a bucket. Apply therefore keeps these keys
out of its versions, uploads and history, so no rollback or fork can bring one back. Apply also
keeps Denies for these keys out of its policy.

The policy of an identity or a session can get such a Deny at any time. Gateways apply it to the
keys without the slash, and no request can change the setting while the owner's account stores one.
A copy of a bucket still takes the setting from its original: see ``copy_slash_obstacle``.
"""

import json
from collections.abc import Iterator
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any

from sos.base.features import LEVEL_TRUSTED_TIME
from sos.base.names.leading_slash import names_slash_key, split_resource
from sos.catalog.rules.security.stored_policies import identity_policies
from sos.catalog.schema import keys
from sos.catalog.schema.commands import PutBucketSetting
from sos.catalog.schema.model import AccountId, BucketRecord, BucketSetting
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.security.signers import operator_account
from sos.catalog.schema.snapshots.history_tables import IMAGE_KEYS

if TYPE_CHECKING:
    from sos.catalog.rules.view import CatalogView, Rows


def slash_setting_refusal(
    view: CatalogView, bucket: BucketRecord, command: PutBucketSetting
) -> Rejection | None:
    """Return why ``command`` would hide a key or change what a Deny covers, or None."""
    setting = command.setting
    document = command.document
    if setting is BucketSetting.POLICY and bucket.drops_leading_slash:
        return slash_obstacle(view, bucket, document)
    if setting is not BucketSetting.LEADING_SLASH:
        return None
    if document is not None:
        policy = view.setting(bucket.bucket_id, BucketSetting.POLICY)
        if operator_account(command.access_key) is None:
            return slash_obstacle(view, bucket, policy)
        # Only a restore or an import stores this setting as the operator.
        return copy_slash_obstacle(view, bucket, policy, view.level())
    return (
        Rejection.SLASH_IN_DENY if identities_deny_slash(view, bucket.name, bucket.owner) else None
    )


def copy_slash_obstacle(
    view: Rows, bucket: BucketRecord, policy: bytes | None, level: int
) -> Rejection | None:
    """Return why a promoted, restored or imported bucket cannot take the setting, or None.

    Only with the setting do the Deny statements of identities cover the same keys as in the
    original. From level 21 on, they are therefore no obstacle.
    """
    return slash_obstacle(view, bucket, policy, checks_identities=level < LEVEL_TRUSTED_TIME)


def slash_obstacle(
    view: Rows, bucket: BucketRecord, policy: bytes | None, *, checks_identities: bool = True
) -> Rejection | None:
    """Return why the bucket cannot drop leading slashes under ``policy``, or None."""
    if policy and _has_slash_deny(policy, bucket.name):
        return Rejection.SLASH_IN_DENY
    if bucket.drops_leading_slash:
        return None
    if checks_identities and identities_deny_slash(view, bucket.name, bucket.owner):
        return Rejection.SLASH_IN_DENY
    trees = [keys.OBJECTS, keys.UPLOADS, *([IMAGE_KEYS] if bucket.keeps_history else [])]
    starts = (keys.tree_key(tree, bucket.bucket_id, b"/") for tree in trees)
    has_key = any(next(view.scan_rows(start, start), None) for start in starts)
    return Rejection.SLASH_IN_STORED_KEY if has_key else None


def identities_deny_slash(view: Rows, bucket: str, owner: AccountId | None) -> bool:
    """Whether a policy of the owner's identities restricts the bucket's keys by a leading slash."""
    return any(
        policy.account == owner and _has_slash_deny(policy.text, bucket)
        for word in ("Deny", "Not")
        for policy in identity_policies(view, word)
    )


def _has_slash_deny(policy: str | bytes, bucket: str) -> bool:
    try:
        statements = _as_list(json.loads(policy)["Statement"])
        patterns = (pattern for row in statements for pattern in _restricted_buckets(row))
        return any(fnmatchcase(bucket, pattern) for pattern in patterns)
    except ValueError, TypeError, LookupError, AttributeError:
        return False  # Gateways validate policies, but a rule must accept any bytes.


def _restricted_buckets(statement: dict[str, Any]) -> Iterator[str]:
    """Yield patterns for the buckets whose keys the statement restricts by a leading slash.

    An exception to an Allow restricts as a Deny does.
    """
    is_deny = statement["Effect"] == "Deny"
    paths = _as_list(statement.get("Resource" if is_deny else "NotResource", []))
    for operator, tests in statement.get("Condition", {}).items():
        if ("Not" in operator) == is_deny:
            continue
        for name, values in tests.items():
            texts = [str(value) for value in _as_list(values)]
            if name.lower() == "s3:x-amz-copy-source":
                paths += texts
            elif name.lower() == "s3:prefix" and any(text.startswith("/") for text in texts):
                resources = _as_list(statement.get("Resource", "*"))
                yield from (split_resource(resource)[0] for resource in resources)
    yield from (split_resource(path)[0] for path in paths if names_slash_key(path))


def _as_list(value: object) -> list[Any]:
    return list(value) if isinstance(value, list) else [value]
