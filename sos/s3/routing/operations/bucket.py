"""Operations that create, inspect and delete a bucket, and those on its versioning. Pure."""

from typing import Final

from sos.s3.access.buckets.acl import GRANT_HEADERS, parse_acl
from sos.s3.access.buckets.bucket_settings import Ownership
from sos.s3.documents.object_lock import ENABLED_HEADER
from sos.s3.errors import InvalidArgument, InvalidBucketName
from sos.s3.protocol.body_plan import BodyPlan, has_body
from sos.s3.routing.declaration import Declaration, KeyLevel, KeyScope, Request, Resource, declare
from sos.s3.routing.operations.common import BucketOperation, plan_configuration
from sos.s3.routing.unsupported_headers import FORCE_CREATE, FORCE_DELETE, TIGRIS_ENABLE

_OWNERSHIPS: Final = frozenset(ownership.value for ownership in Ownership)


class CreateBucket(BucketOperation, frozen=True, kw_only=True):
    """``body`` is None if the request has none. ``acl`` and ``ownership`` are empty if not sent."""

    body: BodyPlan | None
    acl: str = ""
    ownership: str = ""
    has_lock: bool = False


def _parse_create(request: Request) -> CreateBucket:
    headers = request.headers
    has_lock = headers.get(ENABLED_HEADER, "false").lower()
    if has_lock not in ("true", "false"):
        raise InvalidArgument(ENABLED_HEADER, has_lock)
    ownership = headers.get("x-amz-object-ownership", "")
    if ownership and ownership not in _OWNERSHIPS:
        raise InvalidArgument("x-amz-object-ownership", ownership)
    return CreateBucket(
        bucket=request.bucket,
        body=plan_configuration(request) if has_body(headers) else None,
        acl=parse_acl(headers),
        ownership=ownership,
        has_lock=has_lock == "true",
    )


declare(
    Declaration(
        operation=CreateBucket,
        method="PUT",
        resource=Resource.BUCKET,
        headers=GRANT_HEADERS | FORCE_CREATE | {TIGRIS_ENABLE},
        parse=_parse_create,
        actions=(),
        key_level=KeyLevel.WRITE,
        key_scope=KeyScope.NEW_BUCKET,
        invalid_name_error=InvalidBucketName,
        audit=("acl", "ownership", "has_lock"),
    )
)


class HeadBucket(BucketOperation, frozen=True, kw_only=True):
    pass


declare(
    Declaration(
        operation=HeadBucket,
        method="HEAD",
        resource=Resource.BUCKET,
        parse=HeadBucket.from_path,
        actions=("s3:listbucket",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.BUCKET_INFO,
    )
)


class DeleteBucket(BucketOperation, frozen=True, kw_only=True):
    pass


declare(
    Declaration(
        operation=DeleteBucket,
        method="DELETE",
        resource=Resource.BUCKET,
        headers=FORCE_DELETE,
        parse=DeleteBucket.from_path,
        actions=("s3:deletebucket",),
        key_level=KeyLevel.ADMIN,
        key_scope=KeyScope.BUCKET,
    )
)


class GetBucketLocation(BucketOperation, frozen=True, kw_only=True):
    pass


declare(
    Declaration(
        operation=GetBucketLocation,
        method="GET",
        resource=Resource.BUCKET,
        selector="location",
        parse=GetBucketLocation.from_path,
        actions=("s3:getbucketlocation",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.BUCKET_INFO,
        discovers_region=True,
    )
)


class GetBucketVersioning(BucketOperation, frozen=True, kw_only=True):
    pass


declare(
    Declaration(
        operation=GetBucketVersioning,
        method="GET",
        resource=Resource.BUCKET,
        selector="versioning",
        parse=GetBucketVersioning.from_path,
        actions=("s3:getbucketversioning",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.BUCKET_INFO,
    )
)


class PutBucketVersioning(BucketOperation, frozen=True, kw_only=True):
    body: BodyPlan


def _parse_put_versioning(request: Request) -> PutBucketVersioning:
    return PutBucketVersioning(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        body=plan_configuration(request),
    )


declare(
    Declaration(
        operation=PutBucketVersioning,
        method="PUT",
        resource=Resource.BUCKET,
        selector="versioning",
        parse=_parse_put_versioning,
        actions=("s3:putbucketversioning",),
        key_level=KeyLevel.ADMIN,
        key_scope=KeyScope.BUCKET,
    )
)
