"""The operations on buckets, including stubs for sub-resources that SOS does not implement."""

from typing import Final

from sos.catalog.rules.objects.versions import has_lock
from sos.catalog.schema.buckets.object_lock import pack_retention
from sos.catalog.schema.model import BucketRecord, BucketSetting
from sos.catalog.schema.results import Done, Rejection, Result
from sos.s3.access.buckets.acl import accounts_in, simplified, unknown_grantee
from sos.s3.access.limited_keys import needs_admin
from sos.s3.cluster_info import ClusterInfo
from sos.s3.documents.create_bucket import (
    BucketConfiguration,
    check_location,
    has_initial_settings,
    new_bucket_settings,
    parse_create_bucket,
)
from sos.s3.documents.subresources import render_subresource, states_default
from sos.s3.documents.tagging import pack_tags
from sos.s3.errors import FeatureNotImplemented
from sos.s3.exchange import Exchange, Response, xml_response
from sos.s3.handlers.common import BucketChecker, handles, rejected
from sos.s3.protocol.body import read_document
from sos.s3.protocol.xml import bucket_arn, parse_versioning, render_location, render_versioning
from sos.s3.routing.operations import (
    BucketOperation,
    CreateBucket,
    DeleteBucket,
    DeleteSubresource,
    GetBucketLocation,
    GetBucketVersioning,
    GetSubresource,
    HeadBucket,
    PutBucketVersioning,
    PutSubresource,
)
from sos.s3.routing.unsupported_headers import TIGRIS_ENABLE
from sos.s3.settings import S3Settings
from sos.service.buckets.service import BucketService

# In this region, creating one's own bucket again succeeds (S3 API: CreateBucket).
_LENIENT_REGION: Final = "us-east-1"


class BucketHandlers:
    """Creates, deletes and describes buckets."""

    def __init__(
        self,
        buckets: BucketService,
        checker: BucketChecker,
        cluster: ClusterInfo,
        settings: S3Settings,
    ) -> None:
        self._buckets = buckets
        self._checker = checker
        self._cluster = cluster
        self._region = settings.region
        self._settings = settings

    @handles(CreateBucket)
    async def create_bucket(self, exchange: Exchange, operation: CreateBucket) -> Response:
        """CreateBucket (S3 API).

        If the caller already owns the bucket, the status is 200 in us-east-1 and 409 elsewhere. It
        is also 409 if the request has tags, or asks for object lock, an ACL or an ownership that
        the bucket lacks, because a 200 would imply that they are in effect.
        """
        asked = BucketConfiguration()
        if operation.body is not None:
            asked = parse_create_bucket(await read_document(exchange, operation.body))
        check_location(asked.constraint, self._settings)
        exchange.account_authorization.add_configuration(asked)
        bucket = operation.bucket
        acl = await self._first_acl(exchange, operation.acl)
        settings = new_bucket_settings(self._settings, acl, operation.ownership)
        if operation.has_lock:
            settings += ((BucketSetting.OBJECT_LOCK, pack_retention(None)),)
        if asked.tags:
            settings += ((BucketSetting.TAGGING, pack_tags(asked.tags)),)
        result: Result
        if exchange.caller.key.objects_only:
            result = await self._reject_as_existing(exchange, bucket)
        else:
            result = await self._buckets.create(
                exchange.session, exchange.access_key, bucket, settings
            )
        if not isinstance(result, Done) and not (
            result is Rejection.BUCKET_ALREADY_OWNED_BY_YOU
            and self._region == _LENIENT_REGION
            and not asked.tags
            and (not operation.has_lock or has_lock(await self._find(exchange, operation)))
            and await self._has_same_access(exchange, operation, acl)
        ):
            raise rejected(result, exchange, bucket)
        return Response(
            headers=[("Location", f"/{bucket}"), ("x-amz-bucket-arn", bucket_arn(bucket))]
        )

    async def _reject_as_existing(self, exchange: Exchange, bucket: str) -> Rejection:
        """Answer CreateBucket for a key that may not create buckets. Raises: AccessDenied.

        Clients such as rclone create their bucket before each upload.
        """
        found = await self._buckets.find(exchange.session, exchange.access_key, bucket)
        if found is Rejection.NO_SUCH_BUCKET:
            raise needs_admin("create a bucket")
        if isinstance(found, Rejection):
            return found
        if found.owner == exchange.caller.account:
            return Rejection.BUCKET_ALREADY_OWNED_BY_YOU
        return Rejection.BUCKET_ALREADY_EXISTS

    async def _has_same_access(self, exchange: Exchange, operation: CreateBucket, acl: str) -> bool:
        """Whether the existing bucket has the requested ACL and object ownership."""
        if not (acl or operation.ownership):
            return True
        rows = (
            await self._buckets.find_setting_of(
                exchange.session, operation.bucket, BucketSetting.ACL
            ),
            await self._buckets.find_setting_of(
                exchange.session, operation.bucket, BucketSetting.OWNERSHIP
            ),
        )
        return has_initial_settings(acl, operation.ownership, rows)

    async def _first_acl(self, exchange: Exchange, acl: str) -> str:
        """Return the ACL of a new bucket. Raises: InvalidArgument if a grantee does not exist."""
        named = accounts_in(acl)
        if not named:
            return acl
        known = await self._buckets.find_accounts(exchange.session, exchange.access_key, named)
        if isinstance(known, Rejection):
            raise rejected(known, exchange)
        for canonical_id in sorted(named - known):
            raise unknown_grantee(canonical_id)
        owner_id = self._cluster.canonical_id(exchange.caller.account)
        return simplified(acl, owner_id=owner_id, bucket_owner_id=owner_id)

    @handles(HeadBucket)
    async def head_bucket(self, exchange: Exchange, operation: HeadBucket) -> Response:
        """HeadBucket (S3 API)."""
        await self._find(exchange, operation)
        return Response(
            headers=[
                ("x-amz-bucket-region", self._region),
                ("x-amz-bucket-arn", bucket_arn(operation.bucket)),
                ("x-amz-access-point-alias", "false"),
                (TIGRIS_ENABLE, "true"),
                ("Content-Type", "application/xml"),
            ]
        )

    @handles(DeleteBucket)
    async def delete_bucket(self, exchange: Exchange, operation: DeleteBucket) -> Response:
        """DeleteBucket (S3 API). The bucket must have no objects."""
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        result = await self._buckets.delete(exchange.session, exchange.access_key, operation.bucket)
        if not isinstance(result, Done):
            raise rejected(result, exchange, operation.bucket)
        return Response(status=204)

    @handles(GetBucketLocation)
    async def get_bucket_location(
        self, exchange: Exchange, operation: GetBucketLocation
    ) -> Response:
        """GetBucketLocation (S3 API)."""
        await self._find(exchange, operation)
        return xml_response(render_location(self._region))

    @handles(GetBucketVersioning)
    async def get_versioning(self, exchange: Exchange, operation: GetBucketVersioning) -> Response:
        """GetBucketVersioning (S3 API)."""
        record = await self._find(exchange, operation)
        return xml_response(render_versioning(record.versioning))

    @handles(PutBucketVersioning)
    async def put_versioning(self, exchange: Exchange, operation: PutBucketVersioning) -> Response:
        """PutBucketVersioning (S3 API). It affects every request that starts after the response."""
        await self._find(exchange, operation)
        state = parse_versioning(await read_document(exchange, operation.body))
        exchange.audit.note_arguments(versioning=state.name.title())
        bucket = operation.bucket
        result = await self._buckets.set_versioning(
            exchange.session, exchange.access_key, bucket, state
        )
        if not isinstance(result, Done):
            raise rejected(result, exchange, bucket)
        return Response()

    @handles(GetSubresource)
    async def get_subresource(self, exchange: Exchange, operation: GetSubresource) -> Response:
        """Answer a GET of a stub sub-resource with the fixed behaviour of SOS."""
        await self._find(exchange, operation)
        return xml_response(render_subresource(operation))

    @handles(PutSubresource)
    async def put_subresource(self, exchange: Exchange, operation: PutSubresource) -> Response:
        """Accept a PUT of a stub sub-resource if it changes nothing. Raises: NotImplemented."""
        await self._checker.check_access(exchange, operation)
        selector = operation.selector
        if not states_default(selector, await read_document(exchange, operation.body)):
            raise FeatureNotImplemented(selector, f"PUT ?{selector}")
        return Response()

    @handles(DeleteSubresource)
    async def delete_subresource(
        self, exchange: Exchange, operation: DeleteSubresource
    ) -> Response:
        """Answer a DELETE of a stub sub-resource, which has nothing to delete."""
        await self._find(exchange, operation)
        return Response(status=204)

    async def _find(self, exchange: Exchange, operation: BucketOperation) -> BucketRecord:
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        record = await self._buckets.find(exchange.session, exchange.access_key, operation.bucket)
        if isinstance(record, Rejection):
            raise rejected(record, exchange, operation.bucket)
        return record
