"""The commands that create, delete and configure buckets. Pure."""

from typing import Annotated

from msgspec import Struct

from sos.base.features import LEVEL_SAFE_DEFAULTS, LEVEL_TRUSTED_TIME
from sos.catalog.schema.buckets.bucket_aspects import documents_level
from sos.catalog.schema.fields import BucketName
from sos.catalog.schema.model import AccessKeyId, BucketSetting, Quota, Versioning
from sos.shared.since import Since


class CreateBucket(Struct, frozen=True, kw_only=True):
    """Create a bucket, owned by the key's account, with these initial configuration documents."""

    access_key: AccessKeyId
    bucket: BucketName
    created_ms: int
    settings: tuple[tuple[BucketSetting, bytes], ...] = ()

    def content_level(self) -> int:
        return documents_level(self.settings)


class DeleteBucket(Struct, frozen=True, kw_only=True):
    """Delete an empty bucket and abort its uploads.

    With ``abandons_uploads``, later log entries delete the uploads' rows a few at a time, so that
    thousands of uploads do not stall apply.
    """

    access_key: AccessKeyId
    bucket: BucketName
    access_epoch: int = 0
    abandons_uploads: bool = False
    # The events that wait for a webhook are still delivered.
    keeps_events: Annotated[bool, Since(LEVEL_SAFE_DEFAULTS)] = False


class SetVersioning(Struct, frozen=True, kw_only=True):
    """Enable or suspend versioning. A bucket cannot return to the unversioned state."""

    access_key: AccessKeyId
    bucket: BucketName
    versioning: Versioning
    access_epoch: int = 0


class PutBucketSetting(Struct, frozen=True, kw_only=True):
    """Set a configuration document of a bucket, or remove it if ``document`` is None."""

    access_key: AccessKeyId
    bucket: BucketName
    setting: BucketSetting
    document: bytes | None
    access_epoch: int = 0
    # If it is set, the stored document must equal it. Empty bytes stand for no document.
    if_document: Annotated[bytes | None, Since(LEVEL_TRUSTED_TIME)] = None
    # The events that wait for a webhook are still delivered, by the rules that they had.
    keeps_events: Annotated[bool, Since(LEVEL_SAFE_DEFAULTS)] = False

    def content_level(self) -> int:
        return documents_level([(self.setting, self.document)])


class SetBucketQuota(Struct, frozen=True, kw_only=True):
    """Replace the limits of a bucket, except those that it keeps. None removes a limit."""

    bucket: BucketName
    quota: Quota
    keeps_size_bytes: bool = False
    keeps_object_count: bool = False


class SetDefaultEncryption(Struct, frozen=True, kw_only=True):
    """Turn the cluster-wide default of SSE-S3 on or off."""

    is_enabled: bool
