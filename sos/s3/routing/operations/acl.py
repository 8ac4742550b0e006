"""Operations on the ACL of a bucket or an object, and GetBucketPolicyStatus. Pure."""

from sos.s3.access.buckets.acl import GRANT_HEADERS, parse_acl
from sos.s3.errors import InvalidRequest, MissingSecurityHeader
from sos.s3.protocol.body_plan import BodyPlan, has_body
from sos.s3.routing.declaration import Declaration, KeyLevel, KeyScope, Request, Resource, declare
from sos.s3.routing.operations.common import (
    BucketOperation,
    VersionOperation,
    parse_version_id,
    plan_configuration,
)


def _parse_new_acl(request: Request) -> tuple[str, BodyPlan | None]:
    """Return the ACL from the headers, or the plan for reading it from the body.

    Raises: MissingSecurityHeader if the request has neither, InvalidRequest if it has both.
    """
    acl = parse_acl(request.headers)
    if not has_body(request.headers):
        if not acl:
            raise MissingSecurityHeader("x-amz-acl")
        return acl, None
    if acl:
        raise InvalidRequest(message="An ACL is given by headers or by a document, not by both.")
    return "", plan_configuration(request)


class GetBucketAcl(BucketOperation, frozen=True, kw_only=True):
    pass


declare(
    Declaration(
        operation=GetBucketAcl,
        method="GET",
        resource=Resource.BUCKET,
        selector="acl",
        parse=GetBucketAcl.from_path,
        actions=("s3:getbucketacl",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.BUCKET,
    )
)


class PutBucketAcl(BucketOperation, frozen=True, kw_only=True):
    """``acl`` comes from the headers. It is empty if the body holds the ACL."""

    acl: str
    body: BodyPlan | None


def _parse_put_bucket_acl(request: Request) -> PutBucketAcl:
    acl, body = _parse_new_acl(request)
    return PutBucketAcl(
        bucket=request.bucket, expected_owner=request.expected_owner, acl=acl, body=body
    )


declare(
    Declaration(
        operation=PutBucketAcl,
        method="PUT",
        resource=Resource.BUCKET,
        selector="acl",
        headers=GRANT_HEADERS,
        parse=_parse_put_bucket_acl,
        actions=("s3:putbucketacl",),
        key_level=KeyLevel.ADMIN,
        key_scope=KeyScope.BUCKET,
        audit=("acl",),
    )
)


class GetObjectAcl(VersionOperation, frozen=True, kw_only=True):
    pass


declare(
    Declaration(
        operation=GetObjectAcl,
        method="GET",
        resource=Resource.OBJECT,
        selector="acl",
        parameters=("versionId",),
        parse=GetObjectAcl.from_path,
        actions=("s3:getobjectacl",),
        version_actions=("s3:getobjectversionacl",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.OBJECT,
    )
)


class PutObjectAcl(VersionOperation, frozen=True, kw_only=True):
    """``acl`` comes from the headers. It is empty if the body holds the ACL."""

    acl: str
    body: BodyPlan | None


def _parse_put_object_acl(request: Request) -> PutObjectAcl:
    acl, body = _parse_new_acl(request)
    return PutObjectAcl(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        key=request.key,
        version_id=parse_version_id(request.params),
        acl=acl,
        body=body,
    )


declare(
    Declaration(
        operation=PutObjectAcl,
        method="PUT",
        resource=Resource.OBJECT,
        selector="acl",
        parameters=("versionId",),
        headers=GRANT_HEADERS,
        parse=_parse_put_object_acl,
        actions=("s3:putobjectacl",),
        version_actions=("s3:putobjectversionacl",),
        key_level=KeyLevel.WRITE,
        key_scope=KeyScope.OBJECT,
        audit=("version_id", "acl"),
    )
)


class GetBucketPolicyStatus(BucketOperation, frozen=True, kw_only=True):
    pass


declare(
    Declaration(
        operation=GetBucketPolicyStatus,
        method="GET",
        resource=Resource.BUCKET,
        selector="policyStatus",
        parse=GetBucketPolicyStatus.from_path,
        actions=("s3:getbucketpolicystatus",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.BUCKET,
    )
)
