"""Enforces the limits of an access key, before any handler runs. Pure.

``sos key create`` can limit a key to buckets, to key prefixes in those buckets, and to the access
level read or write. Each operation declares the level that it needs and what it touches.
"""

from typing import Any, assert_never

from sos.base.names.snapshot_names import is_alias
from sos.catalog.schema.model import AccessKeyRecord
from sos.s3.errors import AccessDenied
from sos.s3.routing import operations as ops
from sos.s3.routing.declaration import Declaration, KeyLevel, KeyScope
from sos.s3.routing.registry import declaration_of
from sos.shared.canned_acls import OWNER_ONLY_ACLS


class KeyLimitExceeded(
    AccessDenied,
    status=AccessDenied.status,
    code=AccessDenied.code,
    message=AccessDenied.default_message,
    fields=AccessDenied.field_names,
):
    """A request is outside its key's limits. ``reason`` is a clause that names the limit."""

    def __init__(self, reason: str) -> None:
        super().__init__(message=f"Access Denied: {reason}.")
        self.reason = reason


def is_limited(key: AccessKeyRecord) -> bool:
    """Return whether the access key has any limit."""
    return key.read_only or key.objects_only or bool(key.buckets) or bool(key.prefixes)


def check_limits(key: AccessKeyRecord, operation: ops.Operation) -> None:
    """Refuse an operation outside the key's limits, and say which limit applies.

    ``allows_key`` checks each key of a DeleteObjects once its document has been read.

    Raises: KeyLimitExceeded.
    """
    declaration = declaration_of(operation)
    name = ""
    if isinstance(operation, ops.ObjectOperation):
        name = operation.key
    elif isinstance(operation, ops.ListOperation):
        name = operation.list.prefix
    bucket = operation.bucket if isinstance(operation, ops.BucketOperation) else None
    check_target(key, declaration, bucket, name)
    if key.objects_only and declaration.key_level is not KeyLevel.READ:
        if getattr(operation, "bypasses", False):
            raise needs_admin("bypass governance retention")
        # The handler checks an ACL that comes in the body.
        check_object_acl(key, getattr(operation, "acl", ""))
    if isinstance(operation, ops.ForkBucket):
        check_bucket(key, operation.target)
    if declaration.is_copy:
        assert isinstance(operation, ops.CopyObject | ops.UploadPartCopy)
        source = operation.source
        if is_alias(source.bucket):
            _check_may_read_snapshots(key)
        elif (key.buckets and source.bucket not in key.buckets) or not allows_key(key, source.key):
            raise KeyLimitExceeded(
                "the copy source is outside the buckets or prefixes of this access key"
            )


def check_target(
    key: AccessKeyRecord, declaration: Declaration[Any], bucket: str | None, name: str
) -> None:
    """Check the access level, the bucket, and the object key or listed prefix ``name``.

    Raises: KeyLimitExceeded.
    """
    if key.read_only and declaration.key_level is not KeyLevel.READ:
        raise KeyLimitExceeded("this access key is read-only")
    if key.objects_only and declaration.key_level is KeyLevel.ADMIN:
        raise needs_admin(declaration.admin_task)
    if bucket is not None and is_alias(bucket):
        _check_may_read_snapshots(key)
    elif bucket is not None:
        check_bucket(key, bucket)
    if key.prefixes and not _is_within_prefixes(key, name, declaration.key_scope):
        raise KeyLimitExceeded(
            "this access key is limited to key prefixes that do not cover the request"
        )


def check_bucket(key: AccessKeyRecord, bucket: str) -> None:
    """Refuse a bucket outside the key's limits. Raises: KeyLimitExceeded."""
    if key.buckets and bucket not in key.buckets:
        raise KeyLimitExceeded("this access key is limited to other buckets")


def _check_may_read_snapshots(key: AccessKeyRecord) -> None:
    """Refuse snapshots to a key with an access level or a prefix limit.

    The ``Evaluator`` checks the bucket limit, because only the catalog knows a snapshot's bucket.
    """
    if key.read_only or key.objects_only or key.prefixes:
        raise KeyLimitExceeded(
            "snapshots need an access key with the level admin and no prefix limit"
        )


def _is_within_prefixes(key: AccessKeyRecord, name: str, scope: KeyScope) -> bool:
    match scope:
        case KeyScope.OBJECT | KeyScope.LISTING:
            return allows_key(key, name)
        case KeyScope.EACH_KEY | KeyScope.BUCKET_INFO | KeyScope.ACCOUNT:
            return True
        case KeyScope.NEW_BUCKET:
            # rclone and others create the bucket before an upload. For a write key, the handler
            # only looks the bucket up.
            return key.objects_only
        case KeyScope.BUCKET:
            return False
        case _:
            assert_never(scope)


def check_object_acl(key: AccessKeyRecord, acl: str) -> None:
    """Refuse an ACL from a write key if it grants access to anyone but the owners.

    Raises: KeyLimitExceeded.
    """
    if key.objects_only and acl not in OWNER_ONLY_ACLS:
        raise needs_admin("grant access with an ACL")


def needs_admin(action: str) -> KeyLimitExceeded:
    """Return the error for a write key that attempts ``action``."""
    return KeyLimitExceeded(
        f"this access key has the access level write, and may not {action}; "
        "use a key made with `sos key create --access admin`"
    )


def allows_key(key: AccessKeyRecord, name: str) -> bool:
    """Return whether the prefixes of the access key cover the object key ``name``."""
    return not key.prefixes or name.startswith(key.prefixes)
