"""The rules for default encryption. Pure.

A gateway encrypts by the default in its local view, which may be stale. Apply therefore checks each
new object and each part against the default at its own log position.
"""

from typing import Final, Literal

from sos.catalog.rules.registry import rule_for
from sos.catalog.rules.view import CatalogView, Decision, DeleteRow, PutRow, Rows
from sos.catalog.schema.commands import Position, SetDefaultEncryption
from sos.catalog.schema.model import (
    BucketRecord,
    BucketSetting,
    Encryption,
    EncryptionMode,
    UploadRecord,
)
from sos.catalog.schema.results import Done, Rejection
from sos.catalog.schema.security.encryption_default import BucketEncryption, ClusterEncryption
from sos.catalog.schema.tables import CLUSTER_ENCRYPTION

_CONFIGURED: Final = 1 << BucketSetting.ENCRYPTION.value


@rule_for(SetDefaultEncryption)
def decide_set_default(
    view: CatalogView, command: SetDefaultEncryption, position: Position
) -> Decision:
    """Turn the cluster-wide default on or off."""
    if command.is_enabled == has_cluster_default(view):
        return Decision(Done(existed=False))
    if not command.is_enabled:
        return Decision(Done(), [DeleteRow(CLUSTER_ENCRYPTION, None)])
    row = ClusterEncryption(since_index=position.index)
    return Decision(Done(), [PutRow(CLUSTER_ENCRYPTION, None, row)])


def has_cluster_default(view: Rows) -> bool:
    """Return whether SSE-S3 is the default in every bucket."""
    return view.get(CLUSTER_ENCRYPTION, None) is not None


def default_scope(view: CatalogView, bucket: BucketRecord) -> Literal["bucket", "cluster"] | None:
    """Return the widest scope whose default applies to ``bucket``."""
    if has_cluster_default(view):
        return "cluster"
    return "bucket" if bucket.configured & _CONFIGURED else None


def requires_encryption(view: CatalogView, bucket: BucketRecord) -> bool:
    """Return whether a write that names no encryption gets SSE-S3."""
    return default_scope(view, bucket) is not None


def bucket_encryption(view: CatalogView, bucket: BucketRecord) -> BucketEncryption | None:
    """Return the bucket's own encryption configuration."""
    stored = view.setting(bucket.bucket_id, BucketSetting.ENCRYPTION)
    return None if stored is None else BucketEncryption.unpack(stored)


def blocks_customer_keys(view: CatalogView, bucket: BucketRecord) -> bool:
    """Return whether the bucket refuses new SSE-C objects."""
    options = bucket_encryption(view, bucket)
    return options is not None and options.blocks_customer_keys


def encryption_refusal(
    view: CatalogView, bucket: BucketRecord, encryption: Encryption | None
) -> Rejection | None:
    """Return why the bucket refuses a new object or upload that has this encryption, or None."""
    if encryption is None:
        return Rejection.ENCRYPTION_REQUIRED if requires_encryption(view, bucket) else None
    if encryption.mode is EncryptionMode.SSE_C and blocks_customer_keys(view, bucket):
        return Rejection.CUSTOMER_KEYS_BLOCKED
    return None


def sharing_refusal(
    view: CatalogView, bucket: BucketRecord, encryption: Encryption | None
) -> Rejection | None:
    """Like ``encryption_refusal``, for an undo or a rollback, which cannot encrypt a body."""
    refusal = encryption_refusal(view, bucket, encryption)
    return Rejection.SOURCE_IN_CLEAR if refusal is Rejection.ENCRYPTION_REQUIRED else refusal


def upload_encryption_refusal(
    view: CatalogView, bucket: BucketRecord, upload: UploadRecord
) -> Rejection | None:
    """Like ``encryption_refusal``, for a part or a completion, whose retry would fail again."""
    refusal = encryption_refusal(view, bucket, upload.encryption)
    return Rejection.UPLOAD_IN_CLEAR if refusal is Rejection.ENCRYPTION_REQUIRED else refusal
