"""Operations on the retention and the legal hold of an object. Pure."""

from sos.s3.documents.object_lock import BYPASS_HEADER, parse_bypass
from sos.s3.protocol.body_plan import BodyPlan
from sos.s3.routing.declaration import Declaration, KeyLevel, KeyScope, Request, Resource, declare
from sos.s3.routing.operations.common import VersionOperation, parse_version_id, plan_configuration


class GetObjectLock(VersionOperation, frozen=True, kw_only=True):
    """GetObjectRetention or GetObjectLegalHold, depending on ``selector``."""

    selector: str


def _parse_get(request: Request) -> GetObjectLock:
    return GetObjectLock(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        key=request.key,
        version_id=parse_version_id(request.params),
        selector=request.selector,
    )


declare(
    Declaration(
        operation=GetObjectLock,
        method="GET",
        resource=Resource.OBJECT,
        selector="retention",
        parameters=("versionId",),
        parse=_parse_get,
        actions=("s3:getobjectretention",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.OBJECT,
    )
)
declare(
    Declaration(
        operation=GetObjectLock,
        method="GET",
        resource=Resource.OBJECT,
        selector="legal-hold",
        parameters=("versionId",),
        parse=_parse_get,
        actions=("s3:getobjectlegalhold",),
        key_level=KeyLevel.READ,
        key_scope=KeyScope.OBJECT,
    )
)


class PutObjectLock(VersionOperation, frozen=True, kw_only=True):
    """PutObjectRetention or PutObjectLegalHold, depending on ``selector``.

    ``bypasses`` asks to bypass a retention in governance mode.
    """

    selector: str
    bypasses: bool
    body: BodyPlan


def _parse_put(request: Request) -> PutObjectLock:
    return PutObjectLock(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        key=request.key,
        version_id=parse_version_id(request.params),
        selector=request.selector,
        bypasses=parse_bypass(request.headers),
        body=plan_configuration(request),
    )


declare(
    Declaration(
        operation=PutObjectLock,
        method="PUT",
        resource=Resource.OBJECT,
        selector="retention",
        parameters=("versionId",),
        headers=frozenset({BYPASS_HEADER}),
        parse=_parse_put,
        actions=("s3:putobjectretention",),
        api_name="PutObjectRetention",
        key_level=KeyLevel.WRITE,
        key_scope=KeyScope.OBJECT,
        audit=("version_id", "bypasses"),
    )
)
declare(
    Declaration(
        operation=PutObjectLock,
        method="PUT",
        resource=Resource.OBJECT,
        selector="legal-hold",
        parameters=("versionId",),
        headers=frozenset({BYPASS_HEADER}),
        parse=_parse_put,
        actions=("s3:putobjectlegalhold",),
        api_name="PutObjectLegalHold",
        key_level=KeyLevel.ADMIN,
        key_scope=KeyScope.OBJECT,
        admin_task="change a legal hold",
        audit=("version_id", "bypasses"),
    )
)
