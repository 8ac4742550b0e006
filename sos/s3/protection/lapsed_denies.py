"""Finds the restrictions of a bucket policy that name a user, role or account which is gone.

A policy is bound to unique ids, so a Deny ends with the deletion of its user, and does not apply to
a new user of the same name. Every report of such a Deny comes from here.
"""

from collections.abc import Iterator

from msgspec import Struct

from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketRecord, BucketSetting
from sos.catalog.schema.security.identities import IdentityKind, IdentityRecord
from sos.catalog.store.reading.row_reader import RowReader
from sos.s3.access.policy.binding import find_account, shown_policy
from sos.s3.access.policy.references import IDENTITY_ARN, Reference, references
from sos.s3.access.principals.principal import principal_of
from sos.s3.access.principals.stored_principals import identity_arn
from sos.s3.protection.description import describe
from sos.s3.protection.named_policy import NamedPolicy


class LapsedDeny(Struct, frozen=True):
    unique_ids: frozenset[str]  # Of the deleted user or role, and of the one that now has its name.
    what: str  # A clause that follows "the policy of the bucket NAME".
    do: str


def lapsed_denies(rows: RowReader, bucket: BucketRecord) -> Iterator[LapsedDeny]:
    """Yield each name that matches nobody in a Deny, or among those that an Allow excludes."""
    stored = rows.setting(bucket.bucket_id, BucketSetting.POLICY)
    policy = NamedPolicy(
        BucketProtection(bucket=bucket.name).with_documents({BucketSetting.POLICY: stored})
    )
    restrictions = dict.fromkeys(
        (row.get("Sid") or position, reference)
        for position, row in enumerate(policy.rows, 1)
        for reference in references([row])
        if not reference.is_grant and reference.text != "*"
    )
    if stored is None or not restrictions:
        return  # A description scans all identities.
    inactive = describe(rows, bucket).inactive
    text = shown_policy(rows, stored.decode())
    for label, reference in restrictions:
        if (reference.text, False) not in inactive:
            continue
        unique_id = policy.unique_id(reference)
        # GetBucketPolicy shows a deleted principal as its id.
        is_bound = unique_id and not reference.key
        shown = unique_id if is_bound and unique_id in text else reference.text
        successor = _successor(rows, reference)
        step = f"remove {shown}, or replace it with whoever is meant"
        cause = "was deleted" if unique_id else "does not exist in this cluster"
        if successor:
            account = principal_of(successor.account, rows.formation().owner_id)
            step = f"replace {shown} with {identity_arn(account, successor)}"
            cause += f", and the new {successor.kind.name.lower()} {successor.name} is exempt"
        kind = "a Deny" if reference.is_in_deny else "an exception"
        yield LapsedDeny(
            frozenset({unique_id, successor.unique_id if successor else ""}),
            f"has {kind} in statement {label!r} that matches nobody: {reference.text} {cause}",
            f"run `aws s3api get-bucket-policy --bucket {bucket.name}`, {step}, "
            "and store the policy with `put-bucket-policy`",
        )


def _successor(rows: RowReader, reference: Reference) -> IdentityRecord | None:
    """Return the user or role that now has the name in a Principal, whatever its path."""
    if reference.key or (found := IDENTITY_ARN.fullmatch(reference.text)) is None:
        return None
    number, kind, name = found.groups()
    if (account := find_account(rows, number)) is None:
        return None
    return IdentityReader(rows).identity_named(account, IdentityKind[kind.upper()], name)
