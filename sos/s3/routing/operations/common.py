"""Base classes of the operations, and parsers that several features share. Pure."""

import re
from collections.abc import Mapping
from typing import Final, Self

from msgspec import Struct

from sos.base.limits import XML_CONFIG_BYTES_MAX
from sos.base.names.bucket_names import is_bucket_name
from sos.base.names.snapshot_names import is_alias
from sos.s3.access.buckets.acl import parse_acl
from sos.s3.errors import InvalidArgument, InvalidRequest, NoSuchBucket
from sos.s3.protocol.body_plan import BodyPlan, plan_document
from sos.s3.protocol.metadata import parse_storage_class
from sos.s3.routing.declaration import Request

_COUNT: Final = re.compile(r"\d{1,9}", re.ASCII)


class BucketOperation(Struct, frozen=True, kw_only=True):
    """An operation on a bucket or on something in it.

    ``expected_owner`` is ``x-amz-expected-bucket-owner``, which the handler checks.
    """

    bucket: str
    expected_owner: str | None = None

    @classmethod
    def from_path(cls, request: Request) -> Self:
        """Parse an operation that has no arguments besides its bucket."""
        return cls(bucket=request.bucket, expected_owner=request.expected_owner)


class ObjectOperation(BucketOperation, frozen=True, kw_only=True):
    """An operation on one object key."""

    key: str


class VersionOperation(ObjectOperation, frozen=True, kw_only=True):
    """An operation on one version. ``version_id`` is None for the current version."""

    version_id: str | None

    @classmethod
    def from_path(cls, request: Request) -> Self:
        """Parse an operation that has no arguments besides its bucket, key and version."""
        return cls(
            bucket=request.bucket,
            expected_owner=request.expected_owner,
            key=request.key,
            version_id=parse_version_id(request.params),
        )


def parse_version_id(params: Mapping[str, str]) -> str | None:
    """Return ``versionId`` as sent; the handler decodes it. Raises: InvalidArgument if empty."""
    version_id = params.get("versionId")
    if version_id == "":
        raise InvalidArgument("versionId", "", message="Version id cannot be the empty string")
    return version_id


def parse_count(request: Request, name: str, *, most: int) -> int:
    """Parse a positive integer. ``most`` replaces a larger or missing one."""
    text = request.params.get(name)
    if text is None:
        return most
    if not _COUNT.fullmatch(text) or not int(text):
        raise InvalidArgument(name, text, message=f"{name} must be a positive integer.")
    return min(int(text), most)


def check_readable(bucket: str, version_id: str | None) -> None:
    """Check a name that a bucket or a snapshot may have. Raises: NoSuchBucket, InvalidArgument."""
    if is_bucket_name(bucket):
        return
    if not is_alias(bucket):
        raise NoSuchBucket(bucket)
    if version_id is not None:
        raise InvalidArgument("versionId", version_id, message="A snapshot has no versions.")


def parse_new_object_acl(headers: Mapping[str, str]) -> str:
    """Validate the storage class of a new object, and return its ACL (empty if it has none).

    Raises: NotImplemented, InvalidArgument, InvalidStorageClass.
    """
    if "x-amz-storage-class" in headers:
        parse_storage_class(headers)
    return parse_acl(headers)


def plan_configuration(request: Request) -> BodyPlan:
    """Plan the reading of a configuration document. Raises: as ``plan_document``."""
    return plan_document(request.headers, request.payload, request.settings, XML_CONFIG_BYTES_MAX)


def streaming_refused() -> InvalidRequest:
    """Return the error for an aws-chunked body on an operation that is not an upload."""
    return InvalidRequest(message="A streaming payload is only for uploads of objects and parts.")
