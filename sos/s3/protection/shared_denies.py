"""Identifies the Denies of a bucket's policy that a second site has too."""

from __future__ import annotations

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
    """Return a digest of each Deny. The same text has another digest in another cluster."""
    return _digests(protection, NamedPolicy(protection).rows)


def shared_denies(protection: BucketProtection, other: BucketProtection) -> set[bytes]:
    """Return those ``denies_of(protection)`` that ``other`` has for the same names."""
    denies = denies_of(protection)
    return denies and denies - _digests(protection, missing_statements(protection, other))


def without_denies(protection: BucketProtection, digests: Collection[bytes]) -> BucketProtection:
    """Remove these Denies, and the policy if it has no other statement."""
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
