"""ListObjectAnnotations. SOS stores no annotations, so the list is always empty. Pure."""

from typing import Final

from sos.s3.errors import InvalidArgument
from sos.s3.routing.declaration import Declaration, KeyLevel, KeyScope, Request, Resource, declare
from sos.s3.routing.operations.common import VersionOperation, parse_count, parse_version_id

_RESULTS_MAX: Final = 1000


class ListObjectAnnotations(VersionOperation, frozen=True, kw_only=True):
    prefix: str
    max_results: int


def _parse_list(request: Request) -> ListObjectAnnotations:
    if token := request.params.get("continuation-token"):
        message = "The continuation token provided is incorrect"
        raise InvalidArgument("continuation-token", token, message=message)
    return ListObjectAnnotations(
        bucket=request.bucket,
        expected_owner=request.expected_owner,
        key=request.key,
        version_id=parse_version_id(request.params),
        prefix=request.params.get("annotation-prefix", ""),
        max_results=parse_count(request, "max-annotation-results", most=_RESULTS_MAX),
    )


declare(
    Declaration(
        operation=ListObjectAnnotations,
        method="GET",
        resource=Resource.OBJECT,
        selector="annotation",
        when=lambda head: "annotationName" not in head.params,  # That is GetObjectAnnotation.
        parameters=(
            "versionId",
            "annotation-prefix",
            "max-annotation-results",
            "continuation-token",
        ),
        parse=_parse_list,
        # The answer reveals only that the object exists, which its readers know.
        actions=("s3:getobject",),
        version_actions=("s3:getobjectversion",),
        denied_by="s3:listobjectannotations",
        key_level=KeyLevel.READ,
        key_scope=KeyScope.OBJECT,
    )
)
