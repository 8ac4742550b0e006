"""Narrows a bucket's protection until it is no more open than another."""

from sos.catalog.schema.buckets.bucket_aspects import SETTINGS
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.model import BucketSetting
from sos.s3.access.buckets.bucket_settings import PublicAccessBlock, block_of, pack_block
from sos.s3.access.policy.binding import with_statements
from sos.s3.protection.comparison import compare, missing_statements
from sos.s3.protection.merging import with_denies
from sos.s3.protection.named_policy import NamedPolicy
from sos.shared.differences import Consequence


def within(protection: BucketProtection, limit: BucketProtection) -> BucketProtection:
    """Return ``protection`` without the grants that ``limit`` lacks, and with its restrictions.

    Both must use the ids of one cluster, and the same bucket name.
    """
    documents: dict[BucketSetting, bytes | None] = dict(protection.documents)
    for setting in more_open_settings(protection, limit):
        documents[setting] = _narrowed(setting, protection, limit)
    return with_denies(protection.with_documents(documents), limit)


def more_open_settings(
    protection: BucketProtection, limit: BucketProtection
) -> list[BucketSetting]:
    """Return the settings by which ``protection`` is more open than ``limit``, in writing order."""
    differences = compare(limit, protection)
    names = {row.aspect for row in differences if row.consequence is Consequence.MORE_OPEN}
    return [setting for setting, aspect in SETTINGS.items() if aspect.name in names]


def _narrowed(
    setting: BucketSetting, protection: BucketProtection, limit: BucketProtection
) -> bytes | None:
    own = protection.documents.get(setting)
    limiting = limit.documents.get(setting)
    match setting:
        case BucketSetting.POLICY:
            extra = missing_statements(protection, limit)
            rows = NamedPolicy(protection).rows
            kept = [row for row in rows if row["Effect"] == "Deny" or row not in extra]
            return with_statements(own, kept) if own and kept else None
        case BucketSetting.PUBLIC_ACCESS_BLOCK:
            flags = map(max, block_of(own), block_of(limiting), strict=True)
            return pack_block(PublicAccessBlock(*flags))
        case BucketSetting.ACL:
            return None
        case _:
            return limiting
