"""Serves a bucket's change feed: pages with long polling, and MinIO's stream of notifications."""

import asyncio
from collections.abc import AsyncGenerator, Iterator
from contextlib import contextmanager
from typing import Final

from sos.base.errors import NotAllowed, OutcomeUnknown, Unavailable
from sos.base.reporting.telemetry import log
from sos.catalog.schema.feed import cursors
from sos.catalog.schema.feed.changes import Event
from sos.catalog.schema.feed.minio_rules import is_selected, passes_filters
from sos.catalog.schema.feed.notifications import EventSource
from sos.catalog.schema.results import Rejection
from sos.catalog.store.listing.changes import NotRecording
from sos.s3.cluster_info import ClusterInfo
from sos.s3.documents.changes import render_changes
from sos.s3.documents.listener_records import KEEP_ALIVE_LINE, render_lines
from sos.s3.errors import ChangeFeedNotEnabled, CursorExpired, InvalidArgument, S3Error
from sos.s3.exchange import Exchange, Response
from sos.s3.handlers.common import BucketChecker, handles, rejected
from sos.s3.routing.operations import GetBucketChanges, ListenBucketNotification
from sos.service.feed.changes import ChangeService, FeedPage, FeedQuery

_PAGE_HEADERS: Final = (("Content-Type", "application/json"), ("Cache-Control", "no-store"))
_STREAM_HEADERS: Final = (
    ("Content-Type", "application/x-ndjson"),
    ("Cache-Control", "no-store"),
    ("X-Accel-Buffering", "no"),  # nginx would hold the lines back.
)


class ChangeHandlers:
    """The operations that read change feeds."""

    def __init__(
        self, changes: ChangeService, checker: BucketChecker, cluster: ClusterInfo
    ) -> None:
        self._changes = changes
        self._checker = checker
        self._cluster = cluster

    @handles(GetBucketChanges)
    async def get_changes(self, exchange: Exchange, operation: GetBucketChanges) -> Response:
        """``GET ?sos-changes``. Returns a page of events, and waits for one if there is none."""
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)
        query = FeedQuery(
            access_key=exchange.access_key,
            bucket=operation.bucket,
            prefix=operation.list.prefix,
            limit=operation.list.max_keys,
        )
        with _feed_errors(operation.bucket):
            result = await self._changes.read(exchange.session, query, operation.after)
            page = _page_of(result, exchange)
            if operation.wait_s and not page.changes.entries:
                exchange.authorization.note_waiting()
                result = await self._changes.wait(
                    exchange.session,
                    query,
                    page,
                    wait_s=operation.wait_s,
                    interrupt=exchange.client.start_waiting(),
                )
                page = _page_of(result, exchange)
        body = render_changes(page.changes, self._cluster.version_id)
        return Response(headers=_PAGE_HEADERS, body=body)

    @handles(ListenBucketNotification)
    async def listen(self, exchange: Exchange, operation: ListenBucketNotification) -> Response:
        """ListenBucketNotification (MinIO). Streams the events that follow the response's head."""
        await self._checker.check_owner(exchange, operation.bucket, operation.expected_owner)

        def accepts(event: Event) -> bool:
            return (
                passes_filters(event.key, prefix=operation.prefix)
                and passes_filters(event.key, suffix=operation.suffix)
                and is_selected(event, operation.event_types)
            )

        query = FeedQuery(
            access_key=exchange.access_key,
            bucket=operation.bucket,
            prefix=operation.list.prefix,
            limit=operation.list.max_keys,
            accepts=accepts,
        )
        with _feed_errors(operation.bucket):
            page = _page_of(await self._changes.start_listening(exchange.session, query), exchange)
        interrupt = exchange.client.start_waiting()
        lines = self._lines(exchange, query, page, operation.ping_s, interrupt)
        return Response(headers=_STREAM_HEADERS, chunks=lines)

    async def _lines(
        self,
        exchange: Exchange,
        query: FeedQuery,
        page: FeedPage,
        ping_s: float,
        interrupt: asyncio.Future[None],
    ) -> AsyncGenerator[bytes]:
        """Yield a line for each event, and a keep-alive line after ``ping_s`` without one.

        An error ends the stream, because the protocol cannot carry it. The clients then reconnect,
        and get the error as the response.
        """
        formation = exchange.session.peek(lambda view: view.formation())
        yield KEEP_ALIVE_LINE
        try:
            while not interrupt.done():
                await self._changes.keep_listening(page.bucket)
                exchange.authorization.note_waiting()
                with _feed_errors(query.bucket):
                    result = await self._changes.wait(
                        exchange.session, query, page, wait_s=ping_s, interrupt=interrupt
                    )
                page = _page_of(result, exchange)
                source = EventSource(
                    bucket=page.bucket.name, owner=page.bucket.owner, formation=formation
                )
                yield render_lines(page.changes.entries, source)
        except (S3Error, NotAllowed, Unavailable, OutcomeUnknown) as error:
            log.info("s3.listener.ended", bucket=query.bucket, reason=str(error))


def _page_of(result: FeedPage | Rejection, exchange: Exchange) -> FeedPage:
    if isinstance(result, Rejection):
        raise rejected(result, exchange, exchange.target.bucket)
    return result


@contextmanager
def _feed_errors(bucket: str) -> Iterator[None]:
    """Convert the errors of a feed's reader to S3 errors."""
    try:
        yield
    except NotRecording as error:
        raise ChangeFeedNotEnabled(bucket) from error
    except cursors.MalformedCursor as error:
        message = "after must be now, or a cursor from this bucket's change feed."
        raise InvalidArgument("after", message=message) from error
    except cursors.CursorExpired as error:
        message = f"The cursor has expired: {error}. Get a new cursor, and list the bucket again."
        raise CursorExpired(bucket, message=message) from error
