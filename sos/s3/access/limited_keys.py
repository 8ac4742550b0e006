"""What a limited access key may do: one table over all operations, asked in one place before any handler runs. Pure.

A key may be limited to buckets, in each of them to prefixes of keys, and to the access level read
or write (``sos key create``). Whatever is not said here to be allowed is refused.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from sos.s3.access.acl import OF_BUCKET_OWNER
from sos.s3.errors import AccessDenied
from sos.s3.routing import operations as ops

if TYPE_CHECKING:
    from sos.catalog.schema.model import AccessKeyRecord
    from sos.s3.routing.operations import Operation

_READS: Final[tuple[type, ...]] = (
    ops.ListBuckets,
    ops.HeadBucket,
    ops.GetBucketLocation,
    ops.GetBucketVersioning,
    ops.GetBucketSetting,
    ops.GetSubresource,
    ops.ListObjects,
    ops.ListObjectsV2,
    ops.ListObjectVersions,
    ops.ListMultipartUploads,
    ops.ListParts,
    ops.GetObject,
    ops.HeadObject,
    ops.GetObjectTagging,
    ops.GetObjectAttributes,
    ops.GetObjectAcl,
    ops.GetObjectLock,
    ops.GetBucketAcl,
    ops.GetBucketPolicyStatus,
)
_OBJECT_WRITES: Final[tuple[type, ...]] = (
    ops.PutObject,
    ops.PostObject,
    ops.CopyObject,
    ops.DeleteObject,
    ops.DeleteObjects,
    ops.PutObjectTagging,
    ops.DeleteObjectTagging,
    ops.PutObjectAcl,
    ops.PutObjectLock,
    ops.CreateMultipartUpload,
    ops.UploadPart,
    ops.UploadPartCopy,
    ops.CompleteMultipartUpload,
    ops.AbortMultipartUpload,
)
_LISTS: Final = (
    ops.ListObjects,
    ops.ListObjectsV2,
    ops.ListObjectVersions,
    ops.ListMultipartUploads,
)
# Of a whole bucket, and harmless: clients ask them before anything else.
_ABOUT_BUCKETS: Final = (ops.HeadBucket, ops.GetBucketLocation, ops.GetBucketVersioning)


def is_limited(key: AccessKeyRecord) -> bool:
    """Whether a key may not do everything."""
    return key.read_only or key.objects_only or bool(key.buckets) or bool(key.prefixes)


def check_limits(key: AccessKeyRecord, operation: Operation | ops.PostObject) -> None:
    """Refuse an operation outside the key's limits, and say which limit applies.

    ``allows_key`` checks each key of a DeleteObjects once its document has been read.

    Raises: AccessDenied.
    """
    if not isinstance(operation, _READS):
        if key.read_only:
            raise _denied("this access key is read-only")
        if key.objects_only:
            _check_write_level(key, operation)
    if isinstance(operation, ops.ListBuckets):
        return  # it sees those that it may use
    if key.buckets and operation.bucket not in key.buckets:
        raise _denied("this access key is limited to other buckets")
    if isinstance(operation, ops.CopyObject | ops.UploadPartCopy):
        source = operation.source
        if (key.buckets and source.bucket not in key.buckets) or not allows_key(key, source.key):
            raise _denied("the copy source is outside the buckets or prefixes of this access key")
    if key.prefixes and not _allows_prefixes(key, operation):
        raise _denied("this access key is limited to key prefixes that do not cover the request")


def _check_write_level(key: AccessKeyRecord, operation: Operation | ops.PostObject) -> None:
    """Raises: AccessDenied."""
    # rclone and others create the bucket before an upload. The handler only looks it up.
    if not isinstance(operation, (*_OBJECT_WRITES, ops.CreateBucket)):
        raise needs_admin("delete or configure a bucket")
    if getattr(operation, "bypasses", False):
        raise needs_admin("bypass governance retention")
    if isinstance(operation, ops.PutObjectLock) and operation.selector == "legal-hold":
        raise needs_admin("change a legal hold")
    check_object_acl(key, getattr(operation, "acl", ""))  # the handler checks an ACL document


def check_object_acl(key: AccessKeyRecord, acl: str) -> None:
    """Refuse a write key an ACL that grants access to anyone but the owners. Raises: AccessDenied."""
    if key.objects_only and acl not in OF_BUCKET_OWNER:
        raise needs_admin("grant access with an ACL")


def needs_admin(action: str) -> AccessDenied:
    """The refusal of ``action`` to a key with the access level write."""
    return _denied(
        f"this access key has the access level write, and may not {action}; "
        "use a key made with `sos key create --access admin`"
    )


def _denied(reason: str) -> AccessDenied:
    return AccessDenied(message=f"Access Denied: {reason}.")


def _allows_prefixes(key: AccessKeyRecord, operation: Operation | ops.PostObject) -> bool:
    if isinstance(operation, (ops.DeleteObjects, *_ABOUT_BUCKETS)):
        return True
    if isinstance(operation, _LISTS):
        return operation.list.prefix.startswith(key.prefixes)
    if isinstance(operation, ops.ObjectOperation):
        return allows_key(key, operation.key)
    return key.objects_only and isinstance(operation, ops.CreateBucket)  # it creates nothing


def allows_key(key: AccessKeyRecord, name: str) -> bool:
    """Whether an access key may touch the object key ``name``, in the buckets that it may use."""
    return not key.prefixes or name.startswith(key.prefixes)
