"""Converts between a list of grants and the inline policy `bucket-access`. Pure.

The policy is the only record of the grants. It consists of blocks, each with the statements of one
``access_policy``. From the second block on, the Sids end in the block's number. A document counts
as generated only if writing its blocks again gives the same statements.

A grant to write under a prefix is *without history* if no statement of its block lets it restore
under that prefix. Only stored grants are like that, until they are given again. Such a grant shares
its block with those that have history, because a mirror compares a listing's condition as a whole.
"""

import json
from collections import defaultdict
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import cache
from string import digits
from typing import Any, Final, cast, get_args

from sos.catalog.schema.security.identities import IdentityRecord
from sos.iam.access_levels import RESTORE_IN_PREFIX_SID, Access, Names, access_policy
from sos.iam.errors import InvalidInput
from sos.s3.access.policy.model import ARN_PREFIX
from sos.s3.access.policy.patterns import unescape_pattern
from sos.shared.iam_results import ALL_BUCKETS, BucketGrant

POLICY_NAME: Final = "bucket-access"
_VERSION: Final = "2012-10-17"

_Statement = dict[str, Any]


def grants_for(access: str, buckets: Names, prefixes: Names) -> set[BucketGrant]:
    """Return the grants that ``access_policy`` makes with the same arguments."""
    return {
        BucketGrant(bucket, prefix, access)
        for bucket in buckets or (ALL_BUCKETS,)
        for prefix in prefixes or ("",)
    }


def covers(grant: BucketGrant, other: BucketGrant) -> bool:
    """Whether ``grant`` allows everything that ``other`` allows."""
    return (
        grant.bucket in (ALL_BUCKETS, other.bucket)
        and other.prefix.startswith(grant.prefix)
        and _actions(grant.access) >= _actions(other.access)
    )


def highest_levels(grants: set[BucketGrant]) -> set[BucketGrant]:
    """Leave out each grant that a higher level on the same bucket and prefix includes."""
    return grants - {
        BucketGrant(grant.bucket, grant.prefix, level)
        for grant in grants
        for level in get_args(Access)
        if _actions(level) < _actions(grant.access)
    }


def write_grants(grants: Iterable[BucketGrant], without_history: Collection[BucketGrant]) -> str:
    """Return the policy document. Buckets with the same level and prefixes share a block."""
    grants_by_place = defaultdict(list)
    for grant in sorted(grants):
        grants_by_place[grant.access, grant.bucket, bool(grant.prefix)].append(grant)
    blocks = defaultdict(list)
    for (access, bucket, _), held in grants_by_place.items():
        prefixes = tuple(grant.prefix for grant in held if grant.prefix)
        writers = filter(_writes_in_prefix, held)
        with_history = tuple(grant.prefix for grant in writers if grant not in without_history)
        blocks[access, prefixes, with_history, bucket == ALL_BUCKETS].append(bucket)
    statements = []
    for number, (shared, buckets) in enumerate(blocks.items(), start=1):
        access, prefixes, with_history, is_global = shared
        named_buckets = () if is_global else tuple(buckets)
        sid_suffix = str(number) if number > 1 else ""
        statements += [
            statement | {"Sid": f"{statement['Sid']}{sid_suffix}"}
            for statement in _block(access, named_buckets, prefixes, with_history)
        ]
    return json.dumps({"Version": _VERSION, "Statement": statements})


def stored_document(record: IdentityRecord) -> str | None:
    policies = record.inline_policies
    return next((text for name, text in policies if name.lower() == POLICY_NAME), None)


def stored_grants(record: IdentityRecord) -> list[BucketGrant] | None:
    """Return an identity's grants in order, or None if its policy was edited by hand."""
    blocks = _stored_blocks(record)
    if blocks is None:
        return None
    found = [_read_block(block) for block in blocks]
    return sorted({grant for grants in found for grant in grants}) if all(found) else None


def grants_without_history(record: IdentityRecord) -> set[BucketGrant]:
    """Return an identity's grants to write under a prefix that cannot read its history."""
    return {
        grant
        for block in _stored_blocks(record) or ()
        for grant in _read_block(block)
        if _writes_in_prefix(grant) and grant.prefix not in _prefixes_with_history(block)
    }


def _writes_in_prefix(grant: BucketGrant) -> bool:
    return grant.access == "write" and bool(grant.prefix)


def _stored_blocks(record: IdentityRecord) -> list[list[_Statement]] | None:
    text = stored_document(record)
    if text is None:
        return []
    document = json.loads(text)
    statements = document.get("Statement")
    if not isinstance(statements, list):
        return None
    if document != {"Version": _VERSION, "Statement": statements}:
        return None
    blocks = defaultdict(list)
    for statement in statements:
        sid = str(statement.get("Sid"))
        stem = sid.rstrip(digits)
        blocks[sid.removeprefix(stem)].append(statement | {"Sid": stem})
    return list(blocks.values())


def _read_block(statements: list[_Statement]) -> set[BucketGrant]:
    """Return the grants of a generated block, and none for any other statements."""
    resources = {statement["Sid"]: statement.get("Resource") for statement in statements}
    bucket_arns = resources.get("Buckets")
    object_arns = resources.get("Objects")
    if not (bucket_arns and isinstance(bucket_arns, list) and isinstance(object_arns, list)):
        return set()
    names = (arn.removeprefix(ARN_PREFIX) for arn in bucket_arns)
    buckets = tuple(name for name in names if name != ALL_BUCKETS)
    of_first_bucket = object_arns[: len(object_arns) // len(bucket_arns)]
    patterns = (arn.partition("/")[2].removesuffix("*") for arn in of_first_bucket)
    prefixes = tuple(unescape_pattern(pattern) for pattern in patterns if pattern)
    restorable = _prefixes_with_history(statements)
    with_history = tuple(prefix for prefix in prefixes if prefix in restorable)
    for access in get_args(Access):
        with suppress(InvalidInput):
            if statements == _block(access, buckets, prefixes, with_history):
                return grants_for(access, buckets, prefixes)
    return set()


def _prefixes_with_history(statements: list[_Statement]) -> set[str]:
    match statements[-1]:
        case {
            "Sid": sid,
            "Condition": {"StringLike": {"s3:prefix": [*patterns]}},
        } if sid == RESTORE_IN_PREFIX_SID:
            return {unescape_pattern(str(pattern).removesuffix("*")) for pattern in patterns}
    return set()


def _block(access: str, buckets: Names, prefixes: Names, with_history: Names) -> list[_Statement]:
    """``with_history`` holds those of ``prefixes`` under which a writer can restore."""

    def statements(limits: Names, *, has_history: bool) -> list[_Statement]:
        document = access_policy(cast(Access, access), buckets, limits, has_history=has_history)
        return list(json.loads(document)["Statement"])

    restoring = [
        statement
        for statement in statements(with_history, has_history=True)
        if statement["Sid"] == RESTORE_IN_PREFIX_SID
    ]
    return statements(prefixes, has_history=False) + restoring


@cache
def _actions(access: str) -> frozenset[str]:
    statements = _block(access, ("any-bucket",), (), ())
    return frozenset(action for statement in statements for action in statement["Action"])
