"""From an authenticated request to the method that answers it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, assert_never

from sos.s3.access.authorize import WITH_SOURCE
from sos.s3.access.authorizer import Authorizer
from sos.s3.access.policy_context import PRESIGNED, SIGNED
from sos.s3.auth.authenticate import ANONYMOUS_KEY
from sos.s3.cluster_info import ClusterInfo
from sos.s3.handlers.acl import AclHandlers
from sos.s3.handlers.bucket import BucketHandlers
from sos.s3.handlers.bucket_config import SettingHandlers
from sos.s3.handlers.common import BucketChecker
from sos.s3.handlers.listing import ListingHandlers
from sos.s3.handlers.multipart import MultipartHandlers
from sos.s3.handlers.object_lock import LockHandlers
from sos.s3.handlers.object_read import ObjectReadHandlers
from sos.s3.handlers.object_write import ObjectWriteHandlers
from sos.s3.handlers.post import PostHandlers
from sos.s3.routing import operations as ops
from sos.s3.routing.empty_values import without_empty_values
from sos.s3.routing.parsing import parse_operation
from sos.s3.routing.resolution import Resolver

if TYPE_CHECKING:
    from collections.abc import Awaitable, Coroutine

    from sos.base.clock import Clock
    from sos.s3.auth.authenticate import Gate
    from sos.s3.exchange import Exchange, Response
    from sos.s3.http.upload_admission import Intake
    from sos.s3.routing.target import S3Settings
    from sos.service.services import Services


class Handlers:
    """Every operation that SOS answers."""

    def __init__(
        self,
        *,
        services: Services,
        gate: Gate,
        settings: S3Settings,
        clock: Clock,
        intake: Intake,
    ) -> None:
        sessions, buckets = services.sessions, services.buckets
        reader, objects = services.reader, services.objects
        cluster = ClusterInfo(sessions.catalog)
        checker = BucketChecker(buckets, cluster)
        self.authorizer = Authorizer(sessions, cluster, clock)
        self.forms = PostHandlers(objects, gate, self.authorizer, cluster, settings, clock)
        self._settings = settings
        self._resolver = Resolver(sessions.catalog, self.authorizer)
        self._buckets = BucketHandlers(buckets, checker, cluster, settings)
        self._listings = ListingHandlers(buckets, checker, cluster, settings)
        self._reads = ObjectReadHandlers(reader, checker, cluster, clock)
        self._writes = ObjectWriteHandlers(
            objects, services.copies, checker, cluster, clock, intake
        )
        self.settings = SettingHandlers(buckets, sessions, checker, settings)
        self._acls = AclHandlers(buckets, objects, reader, checker, cluster, settings)
        self._locks = LockHandlers(objects, reader, checker, cluster, clock)
        self._multipart = MultipartHandlers(services.uploads, checker, cluster, settings, intake)

    def dispatch(self, exchange: Exchange) -> Coroutine[Any, Any, Response]:
        """Parse the operation (s3.md 1.0, step 4) and start it. Raises: S3Error and the internal errors.

        No coroutine itself: each one more in the chain costs every request, and every wait in it, a little.
        """
        verified = exchange.verified
        exchange.head = without_empty_values(exchange.head)
        operation = parse_operation(
            exchange.target,
            exchange.head,
            verified.payload,
            self._settings,
            presigned=verified.presigned,
        )
        proof = PRESIGNED if verified.presigned else SIGNED
        if exchange.key is ANONYMOUS_KEY:
            proof = ""
        if isinstance(operation, WITH_SOURCE) and operation.source.alternatives and proof:
            choosing = self._resolver.choose_source(exchange, operation, proof)
            return self._start_resolved(exchange, choosing, proof)
        if self._settings.minio_compat and isinstance(operation, _DELETES) and operation.bypasses:
            dropping = self._resolver.drop_needless_bypass(operation)
            return self._start_resolved(exchange, dropping, proof)
        return self._start(exchange, operation, proof)

    async def _start_resolved(
        self, exchange: Exchange, resolving: Awaitable[ops.Operation], proof: str
    ) -> Response:
        return await self._start(exchange, await resolving, proof)

    def _start(
        self, exchange: Exchange, operation: ops.Operation, proof: str
    ) -> Coroutine[Any, Any, Response]:
        """Begin the authorization of ``operation`` and call its handler."""
        self.authorizer.begin(exchange, operation, proof)
        match operation:
            case ops.GetObject():
                return self._reads.get_object(exchange, operation)
            case ops.PutObject():
                return self._writes.put_object(exchange, operation)
            case ops.HeadObject():
                return self._reads.head_object(exchange, operation)
            case ops.DeleteObject():
                return self._writes.delete_object(exchange, operation)
            case ops.CopyObject():
                return self._writes.copy_object(exchange, operation)
            case ops.DeleteObjects():
                return self._writes.delete_objects(exchange, operation)
            case ops.UploadPart():
                return self._multipart.upload_part(exchange, operation)
            case ops.UploadPartCopy():
                return self._multipart.upload_part_copy(exchange, operation)
            case ops.CreateMultipartUpload():
                return self._multipart.create(exchange, operation)
            case ops.CompleteMultipartUpload():
                return self._multipart.complete(exchange, operation)
            case ops.AbortMultipartUpload():
                return self._multipart.abort(exchange, operation)
            case ops.ListParts():
                return self._multipart.list_parts(exchange, operation)
            case _:
                return self._dispatch_bucket(exchange, operation)

    def _dispatch_bucket(
        self, exchange: Exchange, operation: _BucketOperation
    ) -> Coroutine[Any, Any, Response]:
        match operation:
            case ops.ListObjectsV2():
                return self._listings.list_objects_v2(exchange, operation)
            case ops.ListObjects():
                return self._listings.list_objects(exchange, operation)
            case ops.ListObjectVersions():
                return self._listings.list_object_versions(exchange, operation)
            case ops.ListMultipartUploads():
                return self._multipart.list_uploads(exchange, operation)
            case ops.ListBuckets():
                return self._listings.list_buckets(exchange, operation)
            case ops.HeadBucket():
                return self._buckets.head_bucket(exchange, operation)
            case ops.CreateBucket():
                return self._buckets.create_bucket(exchange, operation)
            case ops.DeleteBucket():
                return self._buckets.delete_bucket(exchange, operation)
            case ops.GetBucketLocation():
                return self._buckets.get_bucket_location(exchange, operation)
            case ops.GetObjectTagging():
                return self._reads.get_tagging(exchange, operation)
            case ops.PutObjectTagging():
                return self._writes.put_tagging(exchange, operation)
            case ops.DeleteObjectTagging():
                return self._writes.delete_tagging(exchange, operation)
            case ops.GetObjectAttributes():
                return self._reads.get_attributes(exchange, operation)
            case ops.GetObjectAcl():
                return self._acls.get_object_acl(exchange, operation)
            case ops.PutObjectAcl():
                return self._acls.put_object_acl(exchange, operation)
            case ops.GetObjectLock():
                return self._locks.get(exchange, operation)
            case ops.PutObjectLock():
                return self._locks.put(exchange, operation)
            case ops.GetBucketAcl():
                return self._acls.get_bucket_acl(exchange, operation)
            case ops.PutBucketAcl():
                return self._acls.put_bucket_acl(exchange, operation)
            case ops.GetBucketPolicyStatus():
                return self._acls.get_policy_status(exchange, operation)
            case ops.GetBucketSetting():
                return self.settings.get(exchange, operation)
            case ops.PutBucketSetting():
                return self.settings.put(exchange, operation)
            case ops.DeleteBucketSetting():
                return self.settings.delete(exchange, operation)
            case ops.GetBucketVersioning():
                return self._buckets.get_versioning(exchange, operation)
            case ops.PutBucketVersioning():
                return self._buckets.put_versioning(exchange, operation)
            case ops.GetSubresource():
                return self._buckets.get_subresource(exchange, operation)
            case ops.PutSubresource():
                return self._buckets.put_subresource(exchange, operation)
            case ops.DeleteSubresource():
                return self._buckets.delete_subresource(exchange, operation)
            case _:
                assert_never(operation)


_DELETES: Final = (ops.DeleteObject, ops.DeleteObjects)
_BucketOperation = (
    ops.ListBuckets
    | ops.CreateBucket
    | ops.HeadBucket
    | ops.DeleteBucket
    | ops.GetBucketLocation
    | ops.ListObjects
    | ops.ListObjectsV2
    | ops.ListObjectVersions
    | ops.ListMultipartUploads
    | ops.GetObjectTagging
    | ops.PutObjectTagging
    | ops.DeleteObjectTagging
    | ops.GetObjectAttributes
    | ops.GetObjectAcl
    | ops.PutObjectAcl
    | ops.GetObjectLock
    | ops.PutObjectLock
    | ops.GetBucketAcl
    | ops.PutBucketAcl
    | ops.GetBucketPolicyStatus
    | ops.GetBucketSetting
    | ops.PutBucketSetting
    | ops.DeleteBucketSetting
    | ops.GetBucketVersioning
    | ops.PutBucketVersioning
    | ops.GetSubresource
    | ops.PutSubresource
    | ops.DeleteSubresource
)
