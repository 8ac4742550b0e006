"""Finds the object version that an ACL or object lock operation addresses."""

from sos.catalog.schema.results import Rejection
from sos.s3.cluster_info import ClusterInfo
from sos.s3.error_map import Subject, s3_error_for
from sos.s3.errors import S3Error
from sos.s3.exchange import Exchange
from sos.s3.routing.operations import VersionOperation
from sos.service.objects.reader import ObjectReader
from sos.service.objects.requests import FoundObject, ObjectRef


class VersionFinder:
    """Looks up a version, and converts rejections to S3 errors."""

    def __init__(self, reader: ObjectReader, cluster: ClusterInfo) -> None:
        self._reader = reader
        self._cluster = cluster

    def target(self, exchange: Exchange, operation: VersionOperation) -> ObjectRef:
        """Return the operation's target. Raises: InvalidArgument for a malformed version id."""
        version = self._cluster.parse_optional_version(operation.version_id)
        return ObjectRef(exchange.access_key, operation.bucket, operation.key, version)

    async def find(self, exchange: Exchange, operation: VersionOperation) -> FoundObject:
        """Return the version. Raises: S3Error if it is missing or is a delete marker."""
        target = self.target(exchange, operation)
        found = await self._reader.find(exchange.session, target, with_body=False)
        if isinstance(found, Rejection):
            raise self.error(found, exchange, operation)
        if found.record.is_marker:
            is_current = target.version is None
            missing = Rejection.NO_SUCH_KEY if is_current else Rejection.VERSION_IS_MARKER
            raise self.error(missing, exchange, operation)
        return found

    def error(
        self, rejection: Rejection, exchange: Exchange, operation: VersionOperation
    ) -> S3Error:
        """Return the S3 error for ``rejection``."""
        return s3_error_for(
            rejection,
            Subject(
                bucket=operation.bucket,
                key=operation.key,
                access_key=exchange.access_key,
                version_id=operation.version_id or "",
            ),
        )
