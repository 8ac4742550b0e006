"""Serves the mirror API. No other S3 operation returns ciphertext or a data key."""

from collections.abc import Awaitable
from functools import partial
from typing import Final

from sos.base.names.kms_key import KmsKey
from sos.base.timing.clock import Clock
from sos.catalog.schema.mirroring.mirror_leases import LEASES_MAX
from sos.catalog.schema.results import Rejection
from sos.catalog.store.reading.views import View
from sos.s3.access.policy.kms_denies import DECRYPT
from sos.s3.documents.bucket_snapshots import parse_diff_cursor
from sos.s3.errors import (
    InvalidArgument,
    InvalidRequest,
    MirrorSourceChanged,
    NoSuchSnapshot,
    TooManySnapshots,
)
from sos.s3.exchange import Exchange, Response
from sos.s3.handlers.common import BucketChecker, handles, rejected
from sos.s3.protection.mirror_source import describe_source
from sos.s3.routing import operations as ops
from sos.service.buckets.snapshots import BucketCall
from sos.service.ingest.messages import encode
from sos.service.mirror.bodies import cut, range_digest
from sos.service.mirror.inventory import read_inventory
from sos.service.mirror.messages import CONTENT_TYPE, PROTOCOL_LEVEL, Buckets
from sos.service.mirror.pages import PageQuery
from sos.service.mirror.source import MirrorSource, SourceChanged, describe_buckets
from sos.service.objects.parts import Segment
from sos.service.services import Services

_HEADERS: Final = (("Content-Type", CONTENT_TYPE), ("Cache-Control", "no-store"))
_OLDER_TARGET: Final = (
    "The mirror's cluster runs a release before 0.9.0. Upgrade all of its nodes. The mirror keeps "
    "its copy, and then continues."
)


class MirrorHandlers:
    """The operations of ``sos.s3.routing.operations.mirror``."""

    def __init__(
        self, services: Services, checker: BucketChecker, kms_key: KmsKey, clock: Clock
    ) -> None:
        self._services = services
        self._checker = checker
        self._kms_key = kms_key
        self._clock = clock

    @handles(ops.ListMirrorBuckets)
    async def list_buckets(self, exchange: Exchange, operation: ops.ListMirrorBuckets) -> Response:
        def query(view: View) -> Buckets:
            authorization = exchange.account_authorization
            names, skipped = authorization.mirrorable(view, exchange.session.lookups)
            return describe_buckets(view, names, skipped, is_root_key=exchange.caller.is_root)

        return _message(await exchange.session.read(query))

    @handles(ops.OpenMirrorRound)
    async def open_round(self, exchange: Exchange, operation: ops.OpenMirrorRound) -> Response:
        source = await self._source(exchange, operation)
        if operation.target_level < PROTOCOL_LEVEL:
            raise InvalidRequest(message=_OLDER_TARGET)
        if operation.only_describes:
            return _message(await _accepted(source.present_description(), exchange))
        opened = await _accepted(source.open_round(operation.lease_s), exchange)
        if operation.wait_s and opened.snapshot == operation.base and not opened.description:
            await source.wait_for_change(operation.wait_s, exchange.client.start_waiting())
            exchange.authorization.note_waiting()
            # A mirror that was removed during the wait must not get another snapshot.
            if await _accepted(source.has_lease(), exchange):
                opened = await _accepted(source.open_round(operation.lease_s), exchange)
        return _message(opened)

    @handles(ops.GetMirrorPage)
    async def get_page(self, exchange: Exchange, operation: ops.GetMirrorPage) -> Response:
        snapshot = operation.snapshot
        base = operation.base
        if base > snapshot:
            raise InvalidArgument("base", message="base must not be later than snapshot.")
        cursor = parse_diff_cursor(operation.cursor).hex() if base else operation.cursor
        query = PageQuery(snapshot, base, cursor, operation.limit, bool(operation.bodies))
        source = await self._source(exchange, operation)
        if operation.target_level < PROTOCOL_LEVEL:
            # After this error, the target opens a new round. That fails only if it is still older.
            raise NoSuchSnapshot(message=_OLDER_TARGET)
        return _message(await _accepted(source.page(query), exchange))

    @handles(ops.GetMirrorBody)
    async def get_body(self, exchange: Exchange, operation: ops.GetMirrorBody) -> Response:
        whole, size_bytes = await self._body(exchange, operation)
        start = operation.start
        stream = await self._services.reader.open_segments(cut(whole, start, size_bytes))
        return Response(headers=_HEADERS, stream=stream, content_length=size_bytes - start)

    @handles(ops.GetMirrorDigest)
    async def get_digest(self, exchange: Exchange, operation: ops.GetMirrorDigest) -> Response:
        whole, _ = await self._body(exchange, operation)
        return _message(await range_digest(self._services.reader, whole, operation.start))

    @handles(ops.GetMirrorInventory)
    async def get_inventory(
        self, exchange: Exchange, operation: ops.GetMirrorInventory
    ) -> Response:
        after = operation.cursor
        key = operation.object_key
        if after and key:
            raise InvalidArgument("key", message="key excludes the argument cursor.")
        source = await self._source(exchange, operation)
        query = partial(read_inventory, keys=source.keys, after=after, key=key)
        return _message(await _accepted(source.call.read(query), exchange))

    @handles(ops.ReleaseMirror)
    async def release(self, exchange: Exchange, operation: ops.ReleaseMirror) -> Response:
        source = await self._source(exchange, operation)
        await _accepted(source.set_lease(0), exchange)
        return Response(status=204)

    async def _body(
        self, exchange: Exchange, operation: ops.GetMirrorBody
    ) -> tuple[list[Segment], int]:
        """Return all stored segments of the object, and their size."""
        source = await self._source(exchange, operation)
        key = operation.object_key
        whole = await _accepted(source.body(operation.snapshot, key), exchange, key)
        size_bytes = sum(segment.stop - segment.start for segment in whole)
        if operation.start > size_bytes:
            raise InvalidArgument("start", message="start exceeds the size of the body.")
        return whole, size_bytes

    async def _source(self, exchange: Exchange, operation: ops.MirrorOperation) -> MirrorSource:
        if operation.base and not operation.lineage:
            raise InvalidArgument("lineage", message="base needs the argument lineage.")
        await self._checker.check_access(exchange, operation)
        return MirrorSource(
            call=BucketCall(exchange.session, exchange.access_key, operation.bucket, None),
            mirror=operation.mirror,
            lineage=operation.lineage,
            base=operation.base,
            revision=operation.revision,
            describe=partial(describe_source, exchange.caller, self._kms_key),
            check_decryption=partial(exchange.authorization.check_kms, DECRYPT),
            secret_key=exchange.caller.secret_key,
            keys=self._services.keys,
            clock=self._clock,
        )


async def _accepted[T](running: Awaitable[T | Rejection], exchange: Exchange, key: str = "") -> T:
    try:
        result = await running
    except SourceChanged as error:
        raise MirrorSourceChanged(message=str(error)) from error
    if result is Rejection.SNAPSHOTS_TOO_MANY:
        raise TooManySnapshots(
            message=f"The source bucket has {LEASES_MAX} mirrors, or no room for another snapshot."
        )
    if isinstance(result, Rejection):
        raise rejected(result, exchange, exchange.target.bucket, key)
    return result


def _message(message: object) -> Response:
    return Response(headers=_HEADERS, body=encode(message))
