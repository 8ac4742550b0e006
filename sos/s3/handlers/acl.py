"""The ACL operations of buckets and objects, and GetBucketPolicyStatus."""

from typing import Any

from sos.catalog.schema.model import BucketSetting, Stored
from sos.catalog.schema.results import Done, Rejection
from sos.s3.access.buckets.acl import parse_acl_document, render_acl, simplified
from sos.s3.access.limited_keys import check_object_acl
from sos.s3.access.policy.parser import parse_bucket_policy
from sos.s3.cluster_info import ClusterInfo
from sos.s3.errors import NoSuchBucketPolicy
from sos.s3.exchange import Exchange, Response, xml_response
from sos.s3.handlers.common import BucketChecker, handles, rejected
from sos.s3.handlers.versions import VersionFinder
from sos.s3.protocol.body import read_document
from sos.s3.protocol.display_names import with_display_names
from sos.s3.routing.operations import (
    GetBucketAcl,
    GetBucketPolicyStatus,
    GetObjectAcl,
    PutBucketAcl,
    PutObjectAcl,
)
from sos.s3.settings import S3Settings
from sos.service.buckets.service import BucketService
from sos.service.catalog_access.session import conflict_attempts
from sos.service.objects.reader import ObjectReader
from sos.service.objects.service import ObjectService
from sos.shared.canned_acls import OWNER_ONLY_ACLS
from sos.shared.xml_text import document, element


class AclHandlers:
    """Reads and replaces ACLs."""

    def __init__(
        self,
        buckets: BucketService,
        objects: ObjectService,
        reader: ObjectReader,
        checker: BucketChecker,
        cluster: ClusterInfo,
        settings: S3Settings,
    ) -> None:
        self._buckets = buckets
        self._objects = objects
        self._checker = checker
        self._settings = settings
        self._versions = VersionFinder(reader, cluster)

    # --- buckets --------------------------------------------------------------------------------
    @handles(GetBucketAcl)
    async def get_bucket_acl(self, exchange: Exchange, operation: GetBucketAcl) -> Response:
        """GetBucketAcl (S3 API)."""
        stored = await self._find(exchange, operation.bucket, BucketSetting.ACL, operation)
        owner_id = exchange.authorization.owner_id()
        acl = (stored or b"").decode()
        document = render_acl(acl, owner_id=owner_id, bucket_owner_id=owner_id)
        return xml_response(with_display_names(document, self._settings))

    @handles(PutBucketAcl)
    async def put_bucket_acl(self, exchange: Exchange, operation: PutBucketAcl) -> Response:
        """PutBucketAcl (S3 API). The ACL is in effect on every node when the response is sent."""
        bucket = operation.bucket
        await self._checker.check_access(exchange, operation)
        data = None if operation.body is None else await read_document(exchange, operation.body)
        await self._checker.find_bucket(exchange, bucket)
        owner_id = exchange.authorization.owner_id()
        acl = _requested_acl(operation, data, owner_id, owner_id)
        exchange.audit.note_arguments(acl=acl)
        exchange.authorization.require_acl(acl)
        stored = None if acl in OWNER_ONLY_ACLS else acl.encode()
        result: Any = await self._buckets.put_setting(
            exchange.session, exchange.access_key, bucket, BucketSetting.ACL, stored
        )
        if isinstance(result, Rejection):
            raise rejected(result, exchange, bucket)
        assert isinstance(result, Done), f"the catalog answered {type(result).__name__}"
        return Response()

    @handles(GetBucketPolicyStatus)
    async def get_policy_status(
        self, exchange: Exchange, operation: GetBucketPolicyStatus
    ) -> Response:
        """GetBucketPolicyStatus (S3 API)."""
        bucket = operation.bucket
        policy = await self._find(exchange, bucket, BucketSetting.POLICY, operation)
        if policy is None:
            raise NoSuchBucketPolicy(bucket)
        is_public = parse_bucket_policy(policy, bucket).is_public
        return xml_response(
            document("PolicyStatus", element("IsPublic", "true" if is_public else "false"))
        )

    async def _find(
        self,
        exchange: Exchange,
        bucket: str,
        setting: BucketSetting,
        operation: GetBucketAcl | GetBucketPolicyStatus,
    ) -> bytes | None:
        await self._checker.check_owner(exchange, bucket, operation.expected_owner)
        found = await self._buckets.find_setting(
            exchange.session, exchange.access_key, bucket, setting
        )
        if isinstance(found, Rejection):
            raise rejected(found, exchange, bucket)
        return found

    # --- objects --------------------------------------------------------------------------------
    @handles(GetObjectAcl)
    async def get_object_acl(self, exchange: Exchange, operation: GetObjectAcl) -> Response:
        """GetObjectAcl (S3 API)."""
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        found = await self._versions.find(exchange, operation)
        authorization = exchange.authorization
        document = render_acl(
            found.record.acl if authorization.has_acls else "",
            owner_id=authorization.owner_id(found.record),
            bucket_owner_id=authorization.owner_id(),
        )
        return xml_response(with_display_names(document, self._settings))

    @handles(PutObjectAcl)
    async def put_object_acl(self, exchange: Exchange, operation: PutObjectAcl) -> Response:
        """PutObjectAcl (S3 API). This creates no new version."""
        target = self._versions.target(exchange, operation)
        await self._checker.check_access(exchange, operation)
        data = None if operation.body is None else await read_document(exchange, operation.body)
        for _ in conflict_attempts(exchange.session.slowdown):
            found = await self._versions.find(exchange, operation)
            authorization = exchange.authorization
            owner_id = authorization.owner_id(found.record)
            acl = _requested_acl(operation, data, owner_id, authorization.owner_id())
            exchange.audit.note_arguments(acl=acl)
            check_object_acl(exchange.caller.key, acl)
            authorization.require_acl(acl)
            result = await self._objects.put_acl(exchange.session, target, acl, found.record)
            if result is not Rejection.ACCESS_CHANGED:
                break
        if isinstance(result, Rejection):
            raise self._versions.error(result, exchange, operation)
        assert isinstance(result, Stored), f"the catalog answered {type(result).__name__}"
        return Response()


def _requested_acl(
    operation: PutBucketAcl | PutObjectAcl, data: bytes | None, owner_id: str, bucket_owner_id: str
) -> str:
    """Return the ACL from the request's body, or from its headers if it has no body."""
    if data is None:
        return simplified(operation.acl, owner_id=owner_id, bucket_owner_id=bucket_owner_id)
    return parse_acl_document(data, owner_id=owner_id, bucket_owner_id=bucket_owner_id)
