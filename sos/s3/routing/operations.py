"""One frozen dataclass per S3 operation: what a request asks for, every header and parameter read. Pure.

Made by ``parsing.parse_operation``. Ranges, digests and conditions are values here, not text.
"""

from __future__ import annotations

from typing import NamedTuple

from sos.base.values import value
from sos.catalog.schema.model import (
    BucketSetting,
    Checksum,
    ChecksumAlgorithm,
    CopySourceCondition,
    ObjectLock,
    StoredHeaders,
    UploadId,
    WriteCondition,
)
from sos.s3.auth.sigv4 import Payload
from sos.s3.documents.listing import ListParameters
from sos.s3.protocol.checksums import DigestPlan
from sos.s3.protocol.conditional import ReadConditions


class BodyPlan(NamedTuple):
    """How to read a request body; a named tuple: one per upload, on the hot path. ``size_bytes``: of the decoded body; ``None`` = not announced (superset).

    ``is_chunked``: aws-chunked, to be peeled. ``bytes_max``: refuse more while reading.
    """

    payload: Payload
    digests: DigestPlan
    size_bytes: int | None
    bytes_max: int
    is_chunked: bool


class CopySource(NamedTuple):
    """What ``x-amz-copy-source`` names; ``version_id`` as the client sent it, None: the current version.

    ``alternatives`` are other readings of an ambiguous header, in order of preference.
    """

    bucket: str
    key: str
    version_id: str | None
    alternatives: tuple[CopySource, ...] = ()


# --- operations -------------------------------------------------------------------------------------
@value()
class ListBuckets:
    """``shows_region``: any parameter was given (s3.md 1.1.3)."""

    prefix: str
    continuation_token: str
    bucket_region: str | None
    max_buckets: int
    shows_region: bool


@value()
class BucketOperation:
    """An operation on a bucket. ``expected_owner``: ``x-amz-expected-bucket-owner``, not yet judged."""

    bucket: str
    expected_owner: str | None = None


@value()
class CreateBucket(BucketOperation):
    """``body is None``: empty. Its location constraint goes to ``new_buckets.check_location``.

    ``acl`` and ``ownership``: what it asks for, empty for nothing.
    """

    body: BodyPlan | None
    acl: str = ""
    ownership: str = ""
    has_lock: bool = False


@value()
class HeadBucket(BucketOperation):
    pass


@value()
class DeleteBucket(BucketOperation):
    pass


@value()
class GetBucketLocation(BucketOperation):
    pass


@value()
class ListObjects(BucketOperation):
    list: ListParameters
    marker: str


@value()
class ListObjectsV2(BucketOperation):
    """``continuation_token`` goes to ``listing.list_position``, with the cluster's token secret."""

    list: ListParameters
    continuation_token: str | None
    start_after: str | None
    fetch_owner: bool


@value()
class ListObjectVersions(BucketOperation):
    list: ListParameters
    key_marker: str
    version_id_marker: str


@value()
class ListMultipartUploads(BucketOperation):
    """``list.max_keys`` is ``max-uploads``; ``upload_marker is None``: behind all uploads of ``key_marker``."""

    list: ListParameters
    key_marker: str
    upload_marker: UploadId | None


@value()
class GetBucketVersioning(BucketOperation):
    pass


@value()
class PutBucketVersioning(BucketOperation):
    body: BodyPlan


@value()
class SettingOperation(BucketOperation):
    setting: BucketSetting


@value()
class GetBucketSetting(SettingOperation):
    pass


@value()
class PutBucketSetting(SettingOperation):
    body: BodyPlan


@value()
class DeleteBucketSetting(SettingOperation):
    pass


@value()
class GetBucketPolicyStatus(BucketOperation):
    pass


@value()
class GetBucketAcl(BucketOperation):
    pass


@value()
class PutBucketAcl(BucketOperation):
    """``acl``: a canned one, by headers; empty: the document says it."""

    acl: str
    body: BodyPlan | None


@value()
class DeleteObjects(BucketOperation):
    """Its body goes to ``xml.parse_delete``, once its digests held."""

    body: BodyPlan
    bypasses: bool = False


@value()
class GetSubresource(BucketOperation):
    """``GET ?selector`` of a configuration that is not there (s3.md 1.4)."""

    selector: str
    configuration_id: str | None


@value()
class PutSubresource(BucketOperation):
    """``PUT ?selector``: may only say what holds anyway."""

    selector: str
    body: BodyPlan


@value()
class DeleteSubresource(BucketOperation):
    """``DELETE ?selector``: 204, there is nothing to delete."""

    selector: str


@value()
class ObjectOperation(BucketOperation):
    key: str


@value()
class PutObject(ObjectOperation):
    headers: StoredHeaders
    condition: WriteCondition
    body: BodyPlan
    tags: tuple[tuple[str, str], ...] = ()
    acl: str = ""
    lock: ObjectLock | None = None


@value()
class PostObject(ObjectOperation):
    """What a browser form asks for, once its fields were read."""

    acl: str = ""
    tags: tuple[tuple[str, str], ...] = ()
    lock: ObjectLock | None = None


@value()
class CopyObject(ObjectOperation):
    """``headers is None``: keep the source's. ``algorithm``: recompute the checksum with it.

    ``changes_something``: a copy onto itself is legal (s3.md 1.1.6).
    """

    source: CopySource
    source_condition: CopySourceCondition
    source_condition_names: tuple[str, ...]
    expected_source_owner: str | None
    condition: WriteCondition
    headers: StoredHeaders | None
    algorithm: ChecksumAlgorithm | None
    changes_something: bool
    storage_class: str  # from the request, never from the source
    tags: tuple[tuple[str, str], ...] | None = None
    acl: str = ""
    lock: ObjectLock | None = None


@value()
class ReadOperation(ObjectOperation):
    """``overrides``: response headers to replace on a 200 or 206."""

    conditions: ReadConditions
    overrides: tuple[tuple[str, str], ...]
    shows_checksum: bool
    version_id: str | None


@value()
class GetObject(ReadOperation):
    pass


@value()
class HeadObject(ReadOperation):
    pass


@value()
class DeleteObject(ObjectOperation):
    condition: WriteCondition
    version_id: str | None
    bypasses: bool = False


@value()
class VersionOperation(ObjectOperation):
    version_id: str | None


@value()
class GetObjectTagging(VersionOperation):
    pass


@value()
class PutObjectTagging(VersionOperation):
    body: BodyPlan


@value()
class DeleteObjectTagging(VersionOperation):
    pass


@value()
class GetObjectAcl(VersionOperation):
    pass


@value()
class PutObjectAcl(VersionOperation):
    """As ``PutBucketAcl``."""

    acl: str
    body: BodyPlan | None


@value()
class GetObjectLock(VersionOperation):
    """GetObjectRetention or GetObjectLegalHold: ``selector`` says which."""

    selector: str


@value()
class PutObjectLock(VersionOperation):
    """``bypasses``: lifts a retention of GOVERNANCE, as with the deletes."""

    selector: str
    bypasses: bool
    body: BodyPlan


@value()
class GetObjectAttributes(VersionOperation):
    """``wanted``: names of attributes. ``after``, ``max_parts``: which parts."""

    wanted: frozenset[str]
    after: int
    max_parts: int


# --- multipart uploads --------------------------------------------------------------------------------
@value()
class CreateMultipartUpload(ObjectOperation):
    """``algorithm is None``: none was named."""

    headers: StoredHeaders
    algorithm: ChecksumAlgorithm | None
    composite: bool
    tags: tuple[tuple[str, str], ...] = ()
    acl: str = ""
    lock: ObjectLock | None = None


@value()
class UploadOperation(ObjectOperation):
    upload: UploadId


@value()
class UploadPart(UploadOperation):
    number: int
    body: BodyPlan


@value()
class UploadPartCopy(UploadOperation):
    """``span``: bytes ``[start, stop)`` of the source; None: all."""

    number: int
    source: CopySource
    span: tuple[int, int] | None
    source_condition: CopySourceCondition
    source_condition_names: tuple[str, ...]
    expected_source_owner: str | None


@value()
class ListParts(UploadOperation):
    """Parts with numbers above ``after``."""

    after: int
    max_parts: int


@value()
class CompleteMultipartUpload(UploadOperation):
    """``checksum``, ``composite`` and ``size_bytes`` are what the client says of the object; None: nothing."""

    body: BodyPlan
    condition: WriteCondition
    checksum: Checksum | None
    composite: bool | None
    size_bytes: int | None
    host: str


@value()
class AbortMultipartUpload(UploadOperation):
    pass


Operation = (
    CreateMultipartUpload
    | UploadPart
    | UploadPartCopy
    | ListParts
    | CompleteMultipartUpload
    | AbortMultipartUpload
    | ListBuckets
    | CreateBucket
    | HeadBucket
    | DeleteBucket
    | GetBucketLocation
    | ListObjects
    | ListObjectsV2
    | ListObjectVersions
    | ListMultipartUploads
    | GetBucketSetting
    | PutBucketSetting
    | DeleteBucketSetting
    | GetObjectTagging
    | PutObjectTagging
    | DeleteObjectTagging
    | GetObjectAttributes
    | GetObjectAcl
    | PutObjectAcl
    | GetObjectLock
    | PutObjectLock
    | GetBucketAcl
    | PutBucketAcl
    | GetBucketPolicyStatus
    | GetBucketVersioning
    | PutBucketVersioning
    | DeleteObjects
    | GetSubresource
    | PutSubresource
    | DeleteSubresource
    | PutObject
    | CopyObject
    | GetObject
    | HeadObject
    | DeleteObject
)
