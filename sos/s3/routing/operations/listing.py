"""Operations that list buckets, objects, versions and multipart uploads. Pure."""

import re
from typing import Final

from msgspec import Struct

from sos.catalog.schema.model import UploadId
from sos.s3.documents.listing import (
    ListParameters,
    parse_list_parameters,
    parse_max_buckets,
    parse_upload_marker,
    parse_version_marker,
)
from sos.s3.errors import InvalidArgument
from sos.s3.routing.declaration import Declaration, KeyLevel, KeyScope, Request, Resource, declare
from sos.s3.routing.operations.common import BucketOperation

_BUCKET_PARAMETERS: Final = ("prefix", "continuation-token", "bucket-region", "max-buckets")
_KEY_PARAMETERS: Final = ("prefix", "delimiter", "encoding-type")


class ListBuckets(Struct, frozen=True, kw_only=True):
    """``shows_region`` is true if the request has any parameter: AWS then adds BucketRegion."""

    prefix: str
    continuation_token: str
    bucket_region: str | None
    max_buckets: int
    shows_region: bool


def _parse_list_buckets(request: Request) -> ListBuckets:
    params = request.params
    region = params.get("bucket-region")
    if region is not None and not re.fullmatch(r"[A-Za-z0-9_-]{1,64}", region):
        raise InvalidArgument("bucket-region", region, message="Invalid bucket region")
    return ListBuckets(
        prefix=params.get("prefix", ""),
        continuation_token=params.get("continuation-token", ""),
        bucket_region=region,
        max_buckets=parse_max_buckets(params),
        shows_region=any(name in params for name in _BUCKET_PARAMETERS),
    )


declare(
    Declaration(
        operation=ListBuckets,
        method="GET",
        resource=Resource.SERVICE,
        parameters=_BUCKET_PARAMETERS,
        parse=_parse_list_buckets,
        actions=(),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.ACCOUNT,
        discovers_region=True,
    )
)


class ListOperation(BucketOperation, frozen=True, kw_only=True):
    """A listing of the keys in a bucket."""

    list: ListParameters


class ListObjects(ListOperation, frozen=True, kw_only=True):
    marker: str


def _parse_list_objects(request: Request) -> ListObjects:
    return ListObjects(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        list=parse_list_parameters(request.params),
        marker=request.params.get("marker", ""),
    )


declare(
    Declaration(
        operation=ListObjects,
        method="GET",
        resource=Resource.BUCKET,
        parameters=(*_KEY_PARAMETERS, "max-keys", "marker"),
        parse=_parse_list_objects,
        actions=("s3:listbucket",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.LISTING,
    )
)


class ListObjectsV2(ListOperation, frozen=True, kw_only=True):
    """The handler verifies ``continuation_token`` with the cluster's token secret."""

    continuation_token: str | None
    start_after: str | None
    fetch_owner: bool
    shows_metadata: bool = False


def _asks_for_metadata(request: Request) -> bool:
    """Whether a listing has MinIO's extension, which AWS and the default mode ignore."""
    return request.settings.minio_compat and request.params.get("metadata") == "true"


def _parse_list_objects_v2(request: Request) -> ListObjectsV2:
    params = request.params
    return ListObjectsV2(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        list=parse_list_parameters(params),
        continuation_token=params.get("continuation-token"),
        start_after=params.get("start-after"),
        fetch_owner=params.get("fetch-owner", "").lower() == "true",
        shows_metadata=_asks_for_metadata(request),
    )


declare(
    Declaration(
        operation=ListObjectsV2,
        method="GET",
        resource=Resource.BUCKET,
        when=lambda head: head.params.get("list-type") == "2",
        parameters=(
            *_KEY_PARAMETERS,
            "list-type",
            "max-keys",
            "continuation-token",
            "start-after",
            "fetch-owner",
        ),
        parse=_parse_list_objects_v2,
        actions=("s3:listbucket",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.LISTING,
    )
)


class ListObjectVersions(ListOperation, frozen=True, kw_only=True):
    key_marker: str
    version_id_marker: str
    shows_metadata: bool = False


def _parse_list_versions(request: Request) -> ListObjectVersions:
    parameters = parse_list_parameters(request.params)
    key_marker, version_id_marker = parse_version_marker(request.params)
    return ListObjectVersions(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        list=parameters,
        key_marker=key_marker,
        version_id_marker=version_id_marker,
        shows_metadata=_asks_for_metadata(request),
    )


declare(
    Declaration(
        operation=ListObjectVersions,
        method="GET",
        resource=Resource.BUCKET,
        selector="versions",
        parameters=(*_KEY_PARAMETERS, "max-keys", "key-marker", "version-id-marker"),
        parse=_parse_list_versions,
        actions=("s3:listbucketversions",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.LISTING,
    )
)


class ListMultipartUploads(ListOperation, frozen=True, kw_only=True):
    """``list.max_keys`` holds ``max-uploads``.

    If ``upload_marker`` is None, the page starts after all uploads of ``key_marker``.
    """

    key_marker: str
    upload_marker: UploadId | None


def _parse_list_uploads(request: Request) -> ListMultipartUploads:
    key_marker, upload_marker = parse_upload_marker(request.params)
    return ListMultipartUploads(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        list=parse_list_parameters(request.params, size_name="max-uploads"),
        key_marker=key_marker,
        upload_marker=upload_marker,
    )


declare(
    Declaration(
        operation=ListMultipartUploads,
        method="GET",
        resource=Resource.BUCKET,
        selector="uploads",
        parameters=(*_KEY_PARAMETERS, "max-uploads", "key-marker", "upload-id-marker"),
        parse=_parse_list_uploads,
        actions=("s3:listbucketmultipartuploads",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.LISTING,
    )
)
