"""Serves the snapshot API. The ordinary handlers serve the objects of a snapshot."""

import json
from collections.abc import Hashable
from functools import partial
from typing import Final

from sos.base.timing.clock import Clock
from sos.catalog.schema.results import Rejection
from sos.catalog.schema.snapshots.bucket_tasks import BucketTask, TaskKind, TaskOptions, TaskPhase
from sos.s3.access.actions import LIST
from sos.s3.access.history.bucket_snapshots import (
    PAUSE_LIFECYCLE,
    check_bucket_action,
    check_cancellation,
)
from sos.s3.access.history.rollbacks import RollbackAuthorizer, Search
from sos.s3.access.limited_keys import check_bucket
from sos.s3.documents import bucket_snapshots as documents
from sos.s3.documents.create_bucket import check_location, new_bucket_settings, parse_create_bucket
from sos.s3.errors import FeatureNotImplemented, InvalidArgument, NoSuchSnapshot, NoSuchTask
from sos.s3.exchange import Exchange, Response, xml_response
from sos.s3.handlers.common import BucketChecker, handles, rejected
from sos.s3.handlers.website_setting import deploy_website
from sos.s3.protection.forks import check_fork_readers
from sos.s3.protection.tasks import task_differences
from sos.s3.protocol.body import read_document
from sos.s3.protocol.retries import parse_invocation
from sos.s3.routing import operations as ops
from sos.s3.settings import S3Settings
from sos.service.buckets.lost_objects import lost_in_diff
from sos.service.buckets.snapshots import BucketCall, SnapshotService

_HEADERS: Final = (("Content-Type", "application/json"), ("Cache-Control", "no-store"))


class SnapshotHandlers:
    """The operations of docs/reference/admin-api.md.

    A request in Tigris's form (``is_tigris``) gets Tigris's XML or headers instead of JSON.
    """

    def __init__(
        self, service: SnapshotService, checker: BucketChecker, settings: S3Settings, clock: Clock
    ) -> None:
        self._service = service
        self._checker = checker
        self._settings = settings
        self._clock = clock
        self._searches: dict[Hashable, Search] = {}

    @handles(ops.ListSnapshots)
    async def list_page(self, exchange: Exchange, operation: ops.ListSnapshots) -> Response:
        result = await self._service.list_page(
            await self._call(exchange, operation),
            holding=operation.holding,
            after=documents.parse_list_cursor(operation.after),
            limit=operation.limit,
        )
        page = _accepted(result, exchange, operation.bucket)
        if operation.is_tigris:
            owner_id = exchange.authorization.owner_id()
            return xml_response(documents.render_tigris_list(page, owner_id))
        return _json(documents.page_json(page))

    @handles(ops.CreateSnapshot)
    async def create(self, exchange: Exchange, operation: ops.CreateSnapshot) -> Response:
        at_ms = operation.at_ms
        ago_s = operation.ago_s
        if at_ms is not None and ago_s is not None:
            raise InvalidArgument("ago-s", message="Give either at-ms or ago-s.")
        call = await self._call(exchange, operation)
        result = await self._service.create(call, operation.name, at_ms=at_ms, ago_s=ago_s)
        snapshot = _accepted(result, exchange, operation.bucket, operation.name)
        if operation.is_tigris:
            return Response(headers=[(ops.TIGRIS_VERSION, snapshot.name)])
        return _json(documents.snapshot_json(snapshot))

    @handles(ops.DeleteSnapshot)
    async def delete(self, exchange: Exchange, operation: ops.DeleteSnapshot) -> Response:
        result = await self._service.delete(await self._call(exchange, operation), operation.name)
        _accepted(result, exchange, operation.bucket, operation.name)
        return Response(status=204)

    @handles(ops.DiffSnapshots)
    async def diff(self, exchange: Exchange, operation: ops.DiffSnapshots) -> Response:
        call = await self._call(exchange, operation)
        names = (operation.old, operation.new)
        cursor = documents.parse_diff_cursor(operation.after)
        result = await self._service.diff(
            call, *names, prefix=operation.prefix, cursor=cursor, limit=operation.limit
        )
        page = _accepted(result, exchange, operation.bucket, *names)
        return _json(documents.diff_json(page, await lost_in_diff(call, page)))

    @handles(ops.ListPastObjects)
    async def list_past(self, exchange: Exchange, operation: ops.ListPastObjects) -> Response:
        """List a page of past objects, which have since been overwritten or deleted."""
        call = await self._call(exchange, operation)
        cursor = documents.parse_past_cursor(operation.after)
        result = await self._service.list_past(call, operation.prefix, operation.scope, cursor)
        return _json(documents.past_json(*_accepted(result, exchange, operation.bucket)))

    @handles(ops.RollbackBucket)
    async def rollback(self, exchange: Exchange, operation: ops.RollbackBucket) -> Response:
        """Start a rollback.

        The task may pause the bucket's lifecycle rules if the caller has the right to pause them.
        """
        call = await self._call(exchange, operation)
        name = operation.snapshot
        access = exchange.authorization
        authorizer = RollbackAuthorizer(
            access, operation, self._settings.kms_key, self._clock, self._searches
        )
        access.require(authorizer.check_rights)
        may_pause = await call.session.read(lambda _: access.allows(PAUSE_LIFECYCLE))
        if may_pause:  # The right must still hold when the command is applied.
            access.require(
                lambda principal, rules: check_bucket_action(
                    PAUSE_LIFECYCLE, principal, rules, access.context_for(rules)
                )
            )
        options = TaskOptions(
            pauses_lifecycle=may_pause, keeps_encryption=operation.keeps_encryption
        )
        await authorizer.check_before_start(call.session)
        confirm = partial(authorizer.check_after_start, call.session)
        result = await self._service.rollback(call, name, operation.prefix, options, confirm)
        task = _accepted(result, exchange, operation.bucket, name)
        exchange.audit.note_result(task_id=task.task_id, undo_snapshot=task.undo_snapshot)
        return _task_response(exchange, task)

    @handles(ops.ForkBucket)
    async def fork(self, exchange: Exchange, operation: ops.ForkBucket) -> Response:
        """Start a fork, and return its task. A request in Tigris's form waits for the task."""
        call = await self._call(exchange, operation)
        target = operation.target
        if not operation.allows_denied_readers:
            await check_fork_readers(call.session, exchange.authorization.caller, operation)
        settings = new_bucket_settings(self._settings)
        options = TaskOptions(keeps_encryption=operation.keeps_encryption)
        result = await self._service.fork(call, target, operation.snapshot, settings, options)
        if result in (Rejection.BUCKET_ALREADY_EXISTS, Rejection.BUCKET_ALREADY_OWNED_BY_YOU):
            raise rejected(result, exchange, target)
        task = _accepted(result, exchange, operation.bucket, operation.snapshot)
        exchange.audit.note_result(task_id=task.task_id)
        if not operation.is_tigris:
            return _task_response(exchange, task)
        if error := documents.task_error(await self._service.wait_for(task)):
            raise error
        return Response(headers=[("Location", f"/{target}")])

    @handles(ops.DeployWebsite)
    async def deploy(self, exchange: Exchange, operation: ops.DeployWebsite) -> Response:
        await self._checker.check_access(exchange, operation)
        await deploy_website(exchange, operation.bucket, operation.snapshot)
        return Response(status=204)

    @handles(ops.GetBucketTask)
    async def get_task(self, exchange: Exchange, operation: ops.GetBucketTask) -> Response:
        call = await self._call(exchange, operation)
        result = await self._service.find_task(call, operation.task_id)
        if result is None:
            raise NoSuchTask
        return _task_response(exchange, _accepted(result, exchange, operation.bucket))

    @handles(ops.CancelBucketTask)
    async def cancel_task(self, exchange: Exchange, operation: ops.CancelBucketTask) -> Response:
        call = await self._call(exchange, operation)
        access = exchange.authorization
        found = await self._service.find_task(call, operation.task_id)
        task = _accepted(found, exchange, operation.bucket)
        if task is None or task.kind is TaskKind.MIRROR:
            raise NoSuchTask
        check_bucket(access.caller.key, task.target)
        access.require(
            lambda principal, rules: check_cancellation(
                task, principal, rules, access.context_for(rules)
            )
        )
        result = await self._service.cancel(call, task)
        return _task_response(exchange, _accepted(result, exchange, operation.bucket))

    @handles(ops.PutBucketHistory)
    async def put_history(self, exchange: Exchange, operation: ops.PutBucketHistory) -> Response:
        call = await self._call(exchange, operation)
        _accepted(await self._service.set_window(call, operation.keep_s), exchange, call.bucket)
        return Response(status=204)

    @handles(ops.PutSnapshotSchedule)
    async def schedule(self, exchange: Exchange, operation: ops.PutSnapshotSchedule) -> Response:
        if operation.every_s and not operation.keep:
            raise InvalidArgument("keep", message="A schedule must keep at least one snapshot.")
        call = await self._call(exchange, operation)
        result = await self._service.set_schedule(call, operation.every_s, operation.keep)
        _accepted(result, exchange, operation.bucket)
        return Response(status=204)

    async def _call(self, exchange: Exchange, operation: ops.SnapshotOperation) -> BucketCall:
        """Check access, validate any CreateBucket body, and return the service's ``BucketCall``."""
        await self._checker.check_access(exchange, operation)
        if operation.body is not None:
            asked = parse_create_bucket(await read_document(exchange, operation.body))
            check_location(asked.constraint, self._settings)
            if asked.tags:
                raise FeatureNotImplemented("Tags")
        invocation = parse_invocation(exchange.head.headers)
        return BucketCall(exchange.session, exchange.access_key, operation.bucket, invocation)


def _accepted[T](result: T | Rejection, exchange: Exchange, bucket: str, *names: str | None) -> T:
    """Raise the error for a rejection. ``names`` are the snapshots that the request names."""
    if result is Rejection.NO_SUCH_SNAPSHOT:
        missing = ", or none named ".join(filter(None, names))
        raise NoSuchSnapshot(message=f"The bucket {bucket} has no snapshot named {missing}.")
    if isinstance(result, Rejection):
        raise rejected(result, exchange, bucket)
    return result


def _task_response(exchange: Exchange, task: BucketTask) -> Response:
    if task.phase is not TaskPhase.DONE:
        return _json(documents.task_json(task))
    caller = exchange.authorization.caller
    differences = exchange.session.peek(lambda view: task_differences(view, task, caller))
    may_list = exchange.authorization.allows(LIST)
    return _json(documents.task_json(task, differences, may_list=may_list))


def _json(document: documents.Json) -> Response:
    return Response(headers=_HEADERS, body=json.dumps(document).encode())
