"""Identifies the Denies that a bucket's policy shares with the bucket at another site."""

import hashlib
import json
from collections.abc import Collection, Iterable

from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketSetting
from sos.s3.access.policy.binding import with_statements
from sos.s3.access.policy.references import Row
from sos.s3.protection.comparison import missing_statements
from sos.s3.protection.named_policy import NamedPolicy


def denies_of(protection: BucketProtection) -> set[bytes]:
    """Return a digest of each Deny in the policy.

    A digest includes the cluster's root account, so the same statement has another digest in
    another cluster.
    """
    return _digests(protection, NamedPolicy(protection).rows)


def shared_denies(protection: BucketProtection, other: BucketProtection) -> set[bytes]:
    """Return the digests of the Denies in ``protection`` that have an equivalent in ``other``."""
    denies = denies_of(protection)
    if not denies:
        return denies
    return denies - _digests(protection, missing_statements(protection, other))


def without_denies(protection: BucketProtection, digests: Collection[bytes]) -> BucketProtection:
    """Remove the Denies with these digests. If no statement remains, remove the policy."""
    rows = NamedPolicy(protection).rows if digests else []
    kept = [row for row in rows if _digests(protection, [row]).isdisjoint(digests)]
    if kept == rows:
        return protection
    documents = protection.documents
    policy = with_statements(documents[BucketSetting.POLICY], kept) if kept else None
    return protection.with_documents({**documents, BucketSetting.POLICY: policy})


def _digests(protection: BucketProtection, rows: Iterable[Row]) -> set[bytes]:
    denies = (row for row in rows if row["Effect"] == "Deny")
    texts = (json.dumps([protection.root_id, row], sort_keys=True) for row in denies)
    return {hashlib.blake2b(text.encode(), digest_size=16).digest() for text in texts}
