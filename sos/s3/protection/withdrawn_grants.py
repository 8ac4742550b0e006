"""Keeps a promotion from publishing what its source has made private since the last round."""

import json

from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import NOBODY, BucketSetting
from sos.s3.access.buckets import acl
from sos.s3.access.buckets.bucket_settings import block_of
from sos.s3.access.policy.binding import with_statements
from sos.s3.access.policy.parser import parse_bucket_policy
from sos.s3.access.policy.references import Row
from sos.s3.access.principals.principal import principal_of
from sos.s3.protection.comparison import lacking_restriction, lacks_a_deny, missing_statements
from sos.s3.protection.mirrors import access_differences
from sos.s3.protection.named_policy import NamedPolicy
from sos.shared.differences import Consequence


def without_withdrawn_grants(
    promoted: BucketProtection, *, source: BucketProtection, own: BucketProtection
) -> tuple[BucketProtection, list[str]]:
    """Remove the public grants that neither the present ``source`` nor the mirror's ``own`` gives.

    Also return a line for each removed grant, with the step that adds it. No setting of ``source``
    is applied, because an operator may have paused the mirror to keep a damaged source away.
    """
    documents = promoted.documents
    steps = []
    cause = "that the source has since withdrawn or restricted. To add it, use"
    beyond_own = _excess_statements(promoted, own)
    if withdrawn := [row for row in _excess_statements(promoted, source) if row in beyond_own]:
        kept = [row for row in NamedPolicy(promoted).rows if row not in withdrawn]
        policy = documents.pop(BucketSetting.POLICY)
        if kept:
            documents[BucketSetting.POLICY] = with_statements(policy, kept)
        steps += [
            f"withhold a public statement {cause} PutBucketPolicy: {json.dumps(row)}"
            for row in withdrawn
        ]
    if _has_excess_acl(promoted, source) and _has_excess_acl(promoted, own):
        grants = ", ".join(
            f"{permission.value} to {grantee.rpartition('/')[2]}"
            for grantee, permission in acl.grants_of(documents.pop(BucketSetting.ACL).decode())
        )
        steps.append(f"withhold a public ACL {cause} PutBucketAcl: {grants}")
    return promoted.with_documents(documents), steps


def _excess_statements(promoted: BucketProtection, limit: BucketProtection) -> list[Row]:
    """Return the Allows for everyone that ``limit`` lacks, or restricts more than ``promoted``."""
    rows = NamedPolicy(promoted).rows
    if not rows:
        return []
    policy = parse_bucket_policy(promoted.documents[BucketSetting.POLICY], promoted.bucket)
    anonymous = principal_of(NOBODY, "").request("", promoted.bucket, {})
    positions = {
        statement.position
        for statement in policy.statements
        if statement.is_public or statement.is_for(anonymous)
    }
    is_blocked = policy.is_public and _restricts(limit) and not _restricts(promoted)
    is_narrowed = is_blocked or lacks_a_deny(limit, promoted)
    missing = rows if is_narrowed else missing_statements(promoted, limit)
    return [
        row
        for position, row in enumerate(rows, 1)
        if row["Effect"] == "Allow" and position in positions and row in missing
    ]


def _restricts(protection: BucketProtection) -> bool:
    return block_of(protection.documents.get(BucketSetting.PUBLIC_ACCESS_BLOCK)).restrict


def _has_excess_acl(promoted: BucketProtection, limit: BucketProtection) -> bool:
    if not acl.is_public(promoted.documents.get(BucketSetting.ACL, b"").decode()):
        return False
    wider = access_differences(limit, promoted, Consequence.MORE_OPEN)
    return bool(lacking_restriction(limit, promoted)) or any(row.aspect == "acl" for row in wider)
