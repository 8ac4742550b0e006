"""Operations on the tags of an object. Bucket tags are in ``bucket_config``. Pure."""

from sos.s3.protocol.body_plan import BodyPlan
from sos.s3.routing.declaration import Declaration, KeyLevel, KeyScope, Request, Resource, declare
from sos.s3.routing.operations.common import VersionOperation, parse_version_id, plan_configuration


class GetObjectTagging(VersionOperation, frozen=True, kw_only=True):
    pass


declare(
    Declaration(
        operation=GetObjectTagging,
        method="GET",
        resource=Resource.OBJECT,
        selector="tagging",
        parameters=("versionId",),
        parse=GetObjectTagging.from_path,
        actions=("s3:getobjecttagging",),
        version_actions=("s3:getobjectversiontagging",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.OBJECT,
    )
)


class PutObjectTagging(VersionOperation, frozen=True, kw_only=True):
    body: BodyPlan


def _parse_put(request: Request) -> PutObjectTagging:
    return PutObjectTagging(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        key=request.key,
        version_id=parse_version_id(request.params),
        body=plan_configuration(request),
    )


declare(
    Declaration(
        operation=PutObjectTagging,
        method="PUT",
        resource=Resource.OBJECT,
        selector="tagging",
        parameters=("versionId",),
        parse=_parse_put,
        actions=("s3:putobjecttagging",),
        version_actions=("s3:putobjectversiontagging",),
        key_level=KeyLevel.WRITE,
        key_scope=KeyScope.OBJECT,
        audit=("version_id",),
    )
)


class DeleteObjectTagging(VersionOperation, frozen=True, kw_only=True):
    pass


declare(
    Declaration(
        operation=DeleteObjectTagging,
        method="DELETE",
        resource=Resource.OBJECT,
        selector="tagging",
        parameters=("versionId",),
        parse=DeleteObjectTagging.from_path,
        actions=("s3:deleteobjecttagging",),
        version_actions=("s3:deleteobjectversiontagging",),
        key_level=KeyLevel.WRITE,
        key_scope=KeyScope.OBJECT,
        audit=("version_id",),
    )
)
