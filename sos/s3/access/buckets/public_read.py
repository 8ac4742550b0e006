"""Adds and removes the policy statement that lets everyone read a bucket's objects. Pure.

`sos bucket public`, `sos bucket private` and the console share these rules. The statement is
recognized by its Sid, and every other statement is preserved. A ``policy`` is the stored JSON, or
None if the bucket has none.
"""

import json
from collections.abc import Callable
from typing import Any, Final

from msgspec import Struct

from sos.catalog.schema.model import BucketSetting
from sos.s3.access.buckets import acl
from sos.s3.access.buckets.bucket_settings import (
    BLOCKED,
    Ownership,
    PublicAccessBlock,
    block_of,
    ownership_of,
)
from sos.s3.access.policy.model import ARN_PREFIX
from sos.s3.access.policy.parser import WITH_VARIABLES, parse_bucket_policy
from sos.s3.access.policy.patterns import escape_pattern, unescape_pattern
from sos.s3.access.policy.text import serialize_policy, statements_of
from sos.s3.errors import S3Error

SID: Final = "SosPublicRead"
_GRANT: Final = {"Sid": SID, "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
_PREFIX_BYTES_MAX: Final = 1024

_Json = dict[str, Any]


class PublicAccess(Struct, frozen=True):
    """The grants to everyone that a bucket's public access block leaves in effect."""

    grants: tuple[str, ...]  # Their names. Empty for a private bucket.
    prefixes: tuple[str, ...]
    other_statements: tuple[_Json, ...]  # The public statements that ``prefixes`` do not describe.
    allows_acls: bool


def public_access(setting: Callable[[BucketSetting], bytes | None], bucket: str) -> PublicAccess:
    """Evaluate the stored documents that ``setting`` returns."""
    block = block_of(setting(BucketSetting.PUBLIC_ACCESS_BLOCK))
    policy = None if block.restrict else setting(BucketSetting.POLICY)
    statements = _named_public_statements(policy, bucket)
    grants = [f"policy {name}" for name, _ in statements]
    ownership = ownership_of(setting(BucketSetting.OWNERSHIP))
    allows_acls = ownership is not Ownership.ENFORCED and not block.ignore_acls
    if allows_acls and acl.is_public((setting(BucketSetting.ACL) or b"").decode()):
        grants.append("the bucket's ACL")
    others = tuple(row for _, row in statements if not _prefixes_of(row, bucket))
    return PublicAccess(tuple(grants), tuple(public_prefixes(policy, bucket)), others, allows_acls)


def with_public_read(
    policy: bytes | None, bucket: str, prefix: str, block: PublicAccessBlock
) -> bytes:
    """Return a policy that also lets everyone read the keys that start with the text ``prefix``.

    The policy takes effect under ``allowing_public_policy(block)``. Raises: ValueError.
    """
    if len(prefix.encode()) > _PREFIX_BYTES_MAX:
        raise ValueError(f"a prefix has at most {_PREFIX_BYTES_MAX} bytes")
    if block.restrict and (suppressed := public_statements(without_public_read(policy), bucket)):
        raise ValueError(
            f"lifting the public access block of {bucket} would also activate the public "
            f"{', '.join(suppressed)} of its policy: change the policy or the block first"
        )
    prefixes = public_prefixes(policy, bucket)
    if block.restrict and (wider := [old for old in prefixes if not old.startswith(prefix)]):
        reopened = "the whole bucket" if "" in wider else ", ".join(map(repr, wider))
        raise ValueError(
            f"lifting the public access block of {bucket} would also reopen {reopened}: "
            f"first remove the suspended grant with `sos bucket private {bucket}`"
        )
    if policy is not None and prefix in prefixes:
        return policy
    document = {"Version": WITH_VARIABLES} if policy is None else json.loads(policy)
    others = [
        statement for statement in statements_of(document) if not _prefixes_of(statement, bucket)
    ]
    patterns = [escape_pattern(public_prefix) for public_prefix in (*prefixes, prefix)]
    if patterns != [*prefixes, prefix] and document.get("Version") != WITH_VARIABLES:
        if "${" in json.dumps(others):
            raise ValueError(
                f"this prefix needs a policy of version {WITH_VARIABLES}, which would change the "
                f"meaning of ${{ in the other statements of {bucket}: change the policy first"
            )
        document["Version"] = WITH_VARIABLES
    resources = [f"{ARN_PREFIX}{bucket}/{pattern}*" for pattern in patterns]
    changed = serialize_policy(
        {**document, "Statement": [*others, {**_GRANT, "Resource": resources}]}
    )
    try:
        parse_bucket_policy(changed, bucket)
    except S3Error as error:
        raise ValueError(f"the policy of {bucket} cannot be extended: {error.message}") from error
    return changed


def without_public_read(policy: bytes | None) -> bytes | None:
    """Return the policy without the public-read statement, or None if nothing else is left."""
    if policy is None:
        return None
    document = json.loads(policy)
    statements = statements_of(document)
    others = [
        statement
        for statement in statements
        if (statement.get("Sid"), statement["Effect"]) != (SID, "Allow")
    ]
    if others == statements:
        return policy
    return serialize_policy({**document, "Statement": others}) if others else None


def public_prefixes(policy: bytes | None, bucket: str) -> list[str]:
    """Return the prefixes that ``with_public_read`` has added. "" is the whole bucket."""
    statements = [] if policy is None else statements_of(json.loads(policy))
    return [prefix for statement in statements for prefix in _prefixes_of(statement, bucket)]


def public_statements(policy: bytes | None, bucket: str) -> list[str]:
    """Name the statements that allow something to everyone, by Sid or else by position."""
    return [name for name, _ in _named_public_statements(policy, bucket)]


def _named_public_statements(policy: bytes | None, bucket: str) -> list[tuple[str, _Json]]:
    if policy is None:
        return []
    parsed = parse_bucket_policy(policy, bucket).statements
    return [
        (f"statement {row['Sid']!r}" if row.get("Sid") else f"statement {index + 1}", row)
        for index, row in enumerate(statements_of(json.loads(policy)))
        if parsed[index].is_public
    ]


def allowing_public_policy(block: PublicAccessBlock) -> PublicAccessBlock:
    """Return ``block`` without the two flags about policies. The flags about ACLs stay."""
    return block._replace(block_policy=False, restrict=False)


def restored_block(
    block: PublicAccessBlock, policy: bytes | None, bucket: str
) -> PublicAccessBlock:
    """Return the block for a bucket that was made private, and now has ``policy``.

    Restore the default block if ``allowing_public_policy`` produced the current block from it, and
    no public statement remains.
    """
    was_default = block == allowing_public_policy(BLOCKED)
    return BLOCKED if was_default and not public_statements(policy, bucket) else block


def _prefixes_of(statement: _Json, bucket: str) -> list[str]:
    """Return the prefixes of the public-read statement, or none if it is another or was edited."""
    resources = statement.get("Resource")
    if statement != {**_GRANT, "Resource": resources} or not isinstance(resources, list):
        return []
    start = f"{ARN_PREFIX}{bucket}/"
    prefixes = [unescape_pattern(resource.removeprefix(start)[:-1]) for resource in resources]
    is_intact = resources == [f"{start}{escape_pattern(prefix)}*" for prefix in prefixes]
    return prefixes if is_intact else []
