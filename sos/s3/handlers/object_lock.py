"""GetObjectRetention, PutObjectRetention, GetObjectLegalHold, PutObjectLegalHold."""

from typing import Final

from sos.base.timing.clock import Clock
from sos.catalog.schema.model import ObjectLock, Stored
from sos.catalog.schema.results import Rejection
from sos.s3.access.policy.context import context_of_lock
from sos.s3.cluster_info import ClusterInfo
from sos.s3.documents.object_lock import (
    parse_legal_hold,
    parse_retention,
    render_legal_hold,
    render_retention,
)
from sos.s3.errors import NoSuchObjectLockConfiguration
from sos.s3.exchange import Exchange, Response, xml_response
from sos.s3.handlers.common import BucketChecker, handles
from sos.s3.handlers.versions import VersionFinder
from sos.s3.protocol.body import read_document
from sos.s3.routing.operations import GetObjectLock, PutObjectLock
from sos.service.objects.reader import ObjectReader
from sos.service.objects.requests import LockRequest
from sos.service.objects.service import ObjectService

_LEGAL_HOLD: Final = "legal-hold"


class LockHandlers:
    """Reads and sets the retention and legal hold of an object version."""

    def __init__(
        self,
        objects: ObjectService,
        reader: ObjectReader,
        checker: BucketChecker,
        cluster: ClusterInfo,
        clock: Clock,
    ) -> None:
        self._objects = objects
        self._clock = clock
        self._checker = checker
        self._versions = VersionFinder(reader, cluster)

    @handles(GetObjectLock)
    async def get(self, exchange: Exchange, operation: GetObjectLock) -> Response:
        """Return the retention or legal hold of a version.

        Raises: NoSuchObjectLockConfiguration, InvalidRequest.
        """
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        found = await self._versions.find(exchange, operation)
        if not found.has_lock:
            raise self._versions.error(Rejection.BUCKET_WITHOUT_LOCK, exchange, operation)
        lock = found.lock
        if operation.selector == _LEGAL_HOLD:
            if lock is None or lock.legal_hold is None:
                raise NoSuchObjectLockConfiguration(operation.key)
            return xml_response(render_legal_hold(lock))
        if lock is None or lock.mode is None:
            raise NoSuchObjectLockConfiguration(operation.key)
        return xml_response(render_retention(lock))

    @handles(PutObjectLock)
    async def put(self, exchange: Exchange, operation: PutObjectLock) -> Response:
        """Set the retention or legal hold of a version.

        The catalog decides whether the change is allowed, using the time in the command.
        """
        await self._checker.check_access(exchange, operation)
        document = await read_document(exchange, operation.body)
        target = self._versions.target(exchange, operation)
        if operation.selector == _LEGAL_HOLD:
            lock = ObjectLock(legal_hold=parse_legal_hold(document))
        else:
            lock = ObjectLock(*parse_retention(document))
        exchange.audit.note_arguments(lock=lock)
        exchange.authorization.add_document_context(context_of_lock(lock, self._clock.wall_ms()))
        request = LockRequest(
            target=target,
            mode=lock.mode,
            until_ms=lock.until_ms,
            legal_hold=lock.legal_hold,
            bypasses=operation.bypasses,
        )
        result = await self._objects.put_lock(exchange.session, request)
        if isinstance(result, Rejection):
            raise self._versions.error(result, exchange, operation)
        assert isinstance(result, Stored), f"the catalog answered {type(result).__name__}"
        return Response()
