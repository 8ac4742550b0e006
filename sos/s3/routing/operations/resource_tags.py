"""S3 Control's operations on the tags of a bucket. Pure.

They read and change the same tags as GetBucketTagging and PutBucketTagging, and so need the same
grants. A policy that protects the tags therefore covers both APIs. AWS's own actions for these
operations grant nothing, but a Deny of one applies.

``x-amz-account-id`` names the owner of the resource, so it is the ``expected_owner``.
"""

from sos.s3.documents.tagging import BUCKET_TAGS_MAX, check_tags
from sos.s3.protocol.body_plan import BodyPlan
from sos.s3.routing.addressing import ACCOUNT_HEADER
from sos.s3.routing.declaration import Declaration, KeyLevel, KeyScope, Request, Resource, declare
from sos.s3.routing.operations.common import BucketOperation, plan_configuration


class ListTagsForResource(BucketOperation, frozen=True, kw_only=True):
    pass


def _parse_list(request: Request) -> ListTagsForResource:
    return ListTagsForResource(
        bucket=request.bucket, expected_owner=request.headers[ACCOUNT_HEADER]
    )


declare(
    Declaration(
        operation=ListTagsForResource,
        method="GET",
        resource=Resource.CONTROL,
        parse=_parse_list,
        actions=("s3:getbuckettagging",),
        denied_by="s3:listtagsforresource",
        key_level=KeyLevel.READ,
        key_scope=KeyScope.BUCKET,
    )
)


class TagResource(BucketOperation, frozen=True, kw_only=True):
    body: BodyPlan


def _parse_tag(request: Request) -> TagResource:
    return TagResource(
        bucket=request.bucket,
        expected_owner=request.headers[ACCOUNT_HEADER],
        body=plan_configuration(request),
    )


declare(
    Declaration(
        operation=TagResource,
        method="POST",
        resource=Resource.CONTROL,
        parse=_parse_tag,
        actions=("s3:putbuckettagging",),
        denied_by="s3:tagresource",
        key_level=KeyLevel.ADMIN,
        key_scope=KeyScope.BUCKET,
    )
)


class UntagResource(BucketOperation, frozen=True, kw_only=True):
    tag_keys: frozenset[str]


def _parse_untag(request: Request) -> UntagResource:
    tags = {key: "" for name, key in request.query if name == "tagKeys"}
    check_tags(tags.items(), BUCKET_TAGS_MAX)
    return UntagResource(
        bucket=request.bucket,
        expected_owner=request.headers[ACCOUNT_HEADER],
        tag_keys=frozenset(tags),
    )


declare(
    Declaration(
        operation=UntagResource,
        method="DELETE",
        resource=Resource.CONTROL,
        parameters=("tagKeys",),
        parse=_parse_untag,
        actions=("s3:putbuckettagging",),
        denied_by="s3:untagresource",
        key_level=KeyLevel.ADMIN,
        key_scope=KeyScope.BUCKET,
    )
)
