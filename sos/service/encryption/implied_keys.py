"""Chooses the encryption of a write whose request names none. Pure."""

from typing import TYPE_CHECKING

from sos.catalog.rules.buckets.encryption_default import bucket_encryption, requires_encryption
from sos.catalog.schema.model import BucketRecord, Encryption
from sos.catalog.schema.tables import MASTER_KEYS
from sos.service.encryption.key_requests import SSE_S3, ServerKey

if TYPE_CHECKING:
    from sos.catalog.store.reading.views import View


def default_key(view: View, bucket: BucketRecord) -> ServerKey | None:
    """Return the encryption of a write that names none. The bucket's own default comes first."""
    if not requires_encryption(view, bucket):
        return None
    options = bucket_encryption(view, bucket)
    if options is None or not options.is_kms:
        return SSE_S3
    return ServerKey.kms(has_bucket_key=options.has_bucket_key)


def kept_key(view: View, bucket: BucketRecord, source: Encryption | None) -> ServerKey | None:
    """Return the encryption that a copy takes from its source, if the request names none.

    The bucket's own default comes first. A customer's key is never reused, because the copy's
    readers do not expect it. The master key takes its place, if the cluster has one.
    """
    if source is None or bucket_encryption(view, bucket) is not None:
        return None
    return ServerKey(source.kms_label) if view.get(MASTER_KEYS, None) else None
