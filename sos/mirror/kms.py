"""Reports what a failover breaks if the two sites have different names for their KMS keys."""

from collections.abc import Iterator
from typing import Final

from sos.base.names.kms_key import KmsKey
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.s3.protection.kms import identity_statements, policy_statements, requiring_other_key
from sos.s3.protection.mirrors import MirrorProtection
from sos.shared.differences import AspectDifference, Consequence

_NAME_CHARS_MAX: Final = 300


def key_name_differences(
    sides: MirrorProtection, result: BucketProtection, source: BucketProtection, kms_key: KmsKey
) -> Iterator[AspectDifference]:
    """``result`` is the bucket after the promotion, and ``kms_key`` is this cluster's key."""
    foreign = [name for name in source.kms_key_names if not kms_key.is_named_by(name)]
    if not foreign:
        return
    theirs = " or ".join(repr(name[:_NAME_CHARS_MAX]) for name in foreign)
    text = (
        f"The KMS key is named {kms_key.name!r} here. Objects and the default keep aws:kms, but "
        f"a write that names {theirs} gets KMS.NotFoundException."
    )
    yield "kms_key", Consequence.STRICTER, text
    remedy = f"List {kms_key.name!r} there too, at both sites."
    for statement in requiring_other_key(policy_statements(result), kms_key):
        text = f"A write with this cluster's KMS key does not satisfy {statement}. {remedy}"
        yield "policy", Consequence.STRICTER, text
    holders = [
        label
        for label, statements in identity_statements(sides.rows, sides.bucket)
        if any(requiring_other_key(statements, kms_key))
    ]
    if labels := ", ".join(holders):
        text = f"The policies of these require another KMS key than this cluster's: {labels}."
        yield "identities", Consequence.STRICTER, f"{text} {remedy}"
