"""The bulk routes through which `sos import` and `sos restore --bucket` write.

``sos.tools.transfer.ingest_client`` is the client. A request holds up to ``CHANGES_MAX`` changes of
one bucket, and its response holds the outcome of each.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

from sos.admin.messages import Conflict, NotFound
from sos.base.errors import FeatureNotEnabled, StorageFull
from sos.base.limits import KEY_BYTES_MAX
from sos.catalog.schema.fields import bucket_name
from sos.catalog.schema.results import VersionPosition
from sos.s3.errors import S3Error
from sos.s3.imports import check_revision, check_target, check_version
from sos.service.ingest.messages import (
    CHANGES_MAX,
    WHOLE_BYTES_MAX,
    ImportedVersion,
    NewBucket,
    NewVersion,
    Outcome,
    Revision,
    Setting,
    Status,
    decode,
    encode,
)
from sos.service.ingest.operator import OperatorAuthorization
from sos.service.ingest.outcomes import ChangeRefused
from sos.service.server_side_copy import one_piece

if TYPE_CHECKING:
    from sos.admin.bulk.server import BulkCall, BulkHandler, BulkServer
    from sos.catalog.schema.model import BucketRecord
    from sos.s3.imports import BucketImports
    from sos.service.services import Services
    from sos.service.session import CatalogSession

_Message = TypeVar("_Message")

# The changes of one request that run at once. With ``WHOLE_BYTES_MAX``, they hold at most 16 MiB.
_CONCURRENT_MAX: Final = 64


class IngestRoutes:
    """Decodes and validates the requests, and runs their changes."""

    def __init__(self, services: Services, buckets: BucketImports) -> None:
        self._sessions = services.sessions
        self._ingest = services.ingest
        self._buckets = buckets

    def serve(self, server: BulkServer) -> None:
        """Register the routes."""
        for name, handler in {
            "find_bucket": self._find_bucket,
            "create_bucket": self._create_bucket,
            "put_setting": self._put_setting,
            "list": self._list,
            "store": self._store,
            "revise": self._revise,
            "delete": self._delete,
        }.items():
            server.add_route(f"ingest.{name}", partial(_with_final_errors, handler))

    # --- buckets ----------------------------------------------------------------------------------
    async def _find_bucket(self, call: BulkCall) -> None:
        (name,) = call.arguments
        found = await self._buckets.find(self._sessions.internal(), bucket_name(name))
        await call.send_message([encode(found)])

    async def _create_bucket(self, call: BulkCall) -> None:
        (data,) = call.arguments
        new = decode(NewBucket, data)
        creating = self._buckets.create(self._session(bucket_name(new.name)), new)
        await call.send_message([encode(await _or_invalid(creating))])

    async def _put_setting(self, call: BulkCall) -> None:
        name, data, replaces = call.arguments
        session, setting = self._session(bucket_name(name)), decode(Setting, data)
        storing = self._buckets.put_setting(session, name, setting, replaces=replaces is True)
        await call.send_message([encode(await _or_invalid(storing))])

    def _session(self, bucket: str) -> CatalogSession:
        return self._sessions.for_request(OperatorAuthorization(bucket))

    async def _open(self, call: BulkCall) -> tuple[CatalogSession, BucketRecord]:
        """Find the bucket that the first argument names. Raises: NotFound."""
        name, *_ = call.arguments
        session = self._session(bucket_name(name))
        bucket = await session.read(lambda view: view.bucket(name))
        if bucket is None:
            raise NotFound(f"the bucket {name} does not exist")
        return session, bucket

    # --- versions ---------------------------------------------------------------------------------
    async def _list(self, call: BulkCall) -> None:
        _, prefix, after = call.arguments
        if not isinstance(prefix, str) or len(prefix.encode()) > KEY_BYTES_MAX:
            raise ValueError(f"a prefix has at most {KEY_BYTES_MAX} bytes")
        start = None if after is None else decode(VersionPosition, after)
        listed, end = await self._ingest.list_versions(*await self._open(call), prefix, start)
        await call.send_message([[encode(one) for one in listed], end and encode(end)])

    async def _store(self, call: BulkCall) -> None:
        session, bucket = await self._open(call)
        async with _changes_of(call) as changes:
            while (message := await call.receive()) is not None:
                data, body = message
                if body is not None and (type(body) is not bytes or len(body) > WHOLE_BYTES_MAX):
                    raise ValueError("a large body must be sent as a stream")
                stream = _BodyStream(call) if body is None else None
                if (version := changes.validate(NewVersion, data, check_version)) is not None:
                    chunks = stream or one_piece(body or b"")
                    store = partial(self._ingest.store, session, bucket, version, chunks)
                    storing = await changes.start(version.key, store)
                    if stream is not None:
                        await storing
                if stream is not None:
                    await stream.discard()

    async def _revise(self, call: BulkCall) -> None:
        session, bucket = await self._open(call)
        async with _changes_of(call) as changes:
            while (message := await call.receive()) is not None:
                (data,) = message
                if (revision := changes.validate(Revision, data, check_revision)) is not None:
                    revise = partial(self._ingest.revise, session, bucket.name, revision)
                    await changes.start(revision.target.key, revise)

    async def _delete(self, call: BulkCall) -> None:
        session, bucket = await self._open(call)
        async with _changes_of(call) as changes:
            while (message := await call.receive()) is not None:
                (data,) = message
                if (target := changes.validate(ImportedVersion, data, check_target)) is not None:
                    delete = partial(self._ingest.delete, session, bucket.name, target)
                    await changes.start(target.key, delete)


class _Changes:
    """Runs the changes of one request concurrently, except that those of a key run in order."""

    def __init__(self) -> None:
        self._outcomes: list[Outcome | asyncio.Task[Outcome]] = []
        self._running: set[asyncio.Task[Outcome]] = set()
        self._last_of_key: dict[str, asyncio.Task[Outcome]] = {}

    def validate(
        self,
        kind: type[_Message],
        data: Any,  # noqa: ANN401 - from the client
        check: Callable[[_Message], None],
    ) -> _Message | None:
        """Decode and check the next change. If it is invalid, record that and return None."""
        if len(self._outcomes) >= CHANGES_MAX:
            raise ValueError(f"a request holds at most {CHANGES_MAX} changes")
        try:
            change = decode(kind, data)
            check(change)
        except (ValueError, S3Error) as error:
            self._outcomes.append(_invalid(error))
            return None
        return change

    async def start(self, key: str, run: Callable[[], Awaitable[Outcome]]) -> asyncio.Task[Outcome]:
        """Start a change once there is room. Raises: the error of an earlier change."""
        if len(self._running) >= _CONCURRENT_MAX:
            done, self._running = await asyncio.wait(
                self._running, return_when=asyncio.FIRST_COMPLETED
            )
            for task in done:
                task.result()
        task = asyncio.create_task(_after(self._last_of_key.get(key), run))
        self._last_of_key[key] = task
        self._running.add(task)
        self._outcomes.append(task)
        return task

    async def outcomes(self) -> list[Outcome]:
        """Wait for all changes. Raises: the error of the first that failed."""
        return [one if isinstance(one, Outcome) else await one for one in self._outcomes]

    async def cancel(self) -> None:
        """Stop the changes that are still running."""
        tasks = [one for one in self._outcomes if not isinstance(one, Outcome)]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@asynccontextmanager
async def _changes_of(call: BulkCall) -> AsyncIterator[_Changes]:
    """Respond with the outcomes of the changes that the block starts."""
    changes = _Changes()
    try:
        yield changes
        await call.send_message([encode(outcome) for outcome in await changes.outcomes()])
    finally:
        await changes.cancel()


async def _after(
    earlier: asyncio.Task[Outcome] | None, run: Callable[[], Awaitable[Outcome]]
) -> Outcome:
    if earlier is not None:
        await earlier
    return await run()


class _BodyStream:
    """The chunks of one body. A message ends them, and says whether the body is complete."""

    def __init__(self, call: BulkCall) -> None:
        self._call = call
        self._end: object = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        chunk = await self._next()
        if chunk is not None:
            return chunk
        if self._end != [True]:
            raise ChangeRefused(Status.BODY_FAILED, "the client could not read the body")
        raise StopAsyncIteration

    async def discard(self) -> None:
        """Skip the chunks that are still unread."""
        while await self._next() is not None:
            pass

    async def _next(self) -> bytes | None:
        if self._end is not None:
            return None
        item = await self._call.receive()
        if item is None:
            raise ValueError("the request ends within a body")
        if isinstance(item, list):
            self._end = item
            return None
        return item


async def _with_final_errors(handler: BulkHandler, call: BulkCall) -> None:
    """Run a handler, and spare the client its retries if only the operator can help."""
    try:
        await handler(call)
    except (FeatureNotEnabled, StorageFull) as error:
        raise Conflict(f"cannot import: {error}") from error


async def _or_invalid(change: Awaitable[Outcome]) -> Outcome:
    try:
        return await change
    except (ValueError, S3Error) as error:
        return _invalid(error)


def _invalid(error: ValueError | S3Error) -> Outcome:
    return Outcome(status=Status.INVALID, reason=str(error))
