"""Reads a bucket's change feed for a request, waits for its events, and holds listeners' leases.

Only a request's first read passes a barrier, which also covers a cursor from a node that is ahead.
Later reads use the local catalog. Each is authorized in its own view, and a view that shows an
event also shows every earlier revocation.
"""

import asyncio
from collections.abc import Callable

from msgspec import Struct

from sos.base.errors import OutcomeUnknown, Unavailable
from sos.base.timing.ticks import TIMER_RESOLUTION_S
from sos.catalog.rules.feed.feed_state import feed_setting
from sos.catalog.schema.feed.changes import LEASE_RENEWAL_S, LEASE_S, Event, RenewFeedLease
from sos.catalog.schema.model import AccessKeyId, BucketRecord
from sos.catalog.schema.results import Rejection
from sos.catalog.store.listing.changes import NOW, ChangePage, read_changes
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.session import CatalogSession, SessionFactory
from sos.service.feed.waiters import FeedWaiters


class FeedQuery(Struct, frozen=True, kw_only=True):
    """The events that a request selects, and the most that one page holds."""

    access_key: AccessKeyId
    bucket: str
    prefix: str
    limit: int
    accepts: Callable[[Event], bool] | None = None


class FeedPage(Struct, frozen=True, kw_only=True):
    """A page of events, and the bucket as of the same view."""

    bucket: BucketRecord
    changes: ChangePage


class ChangeService:
    """The operations on change feeds. A method returns a ``Rejection`` for a missing bucket or key.

    The methods raise NotRecording, MalformedCursor, CursorExpired, NotAllowed and Unavailable.
    """

    def __init__(self, sessions: SessionFactory) -> None:
        self._sessions = sessions
        self._waiters = FeedWaiters(sessions.catalog)
        # The loop time at which this gateway last renewed the lease of a bucket id.
        self._renewed_s: dict[int, float] = {}
        self._renewing: set[int] = set()

    async def read(
        self, session: CatalogSession, query: FeedQuery, after: str | None
    ) -> FeedPage | Rejection:
        """Return the page after a cursor, after ``NOW``, or from the oldest event."""
        return await session.read(_page_reader(session, query, after))

    async def wait(
        self,
        session: CatalogSession,
        query: FeedQuery,
        previous: FeedPage,
        *,
        wait_s: float,
        interrupt: asyncio.Future[None],
    ) -> FeedPage | Rejection:
        """Return the next page with events, or an empty one after ``wait_s`` or ``interrupt``."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + wait_s
        while True:
            changes = previous.changes
            position = changes.cursors.decode(changes.cursor)
            if changes.has_more:
                await asyncio.sleep(0)  # Other requests run between two bounded scans.
            else:
                position = await self._waiters.wait(
                    previous.bucket,
                    query.prefix,
                    position,
                    deadline_s=deadline_s,
                    interrupt=interrupt,
                )
            reader = _page_reader(session, query, changes.cursors.encode(position))
            page = await session.read_again(reader)
            if isinstance(page, Rejection) or page.changes.entries:
                return page
            if interrupt.done() or loop.time() >= deadline_s - TIMER_RESOLUTION_S:
                return page
            previous = page

    async def start_listening(
        self, session: CatalogSession, query: FeedQuery
    ) -> FeedPage | Rejection:
        """Make the bucket record its changes, and return an empty page at the end of its feed.

        Also raises OutcomeUnknown.
        """

        def find(view: View) -> tuple[BucketRecord, bool] | Rejection:
            bucket = _find_bucket(session, query, view)
            if isinstance(bucket, Rejection):
                return bucket
            return bucket, feed_setting(view, bucket).lease > 0

        found = await session.read(find)
        if isinstance(found, Rejection):
            return found
        bucket, is_leased = found
        if not is_leased or self._lease_age_s(bucket) >= LEASE_RENEWAL_S:
            await self._renew(bucket)
        return await self.read(session, query, NOW)

    async def keep_listening(self, bucket: BucketRecord) -> None:
        """Renew the lease if that is due. A listener calls this several times in each period.

        A failed renewal is raised only once the lease may have ended. Also raises OutcomeUnknown.
        """
        if self._lease_age_s(bucket) < LEASE_RENEWAL_S or bucket.bucket_id in self._renewing:
            return
        self._renewing.add(bucket.bucket_id)
        try:
            await self._renew(bucket)
        except Unavailable, OutcomeUnknown:
            if self._lease_age_s(bucket) >= LEASE_S:
                raise
        finally:
            self._renewing.discard(bucket.bucket_id)

    def _lease_age_s(self, bucket: BucketRecord) -> float:
        renewed_s = self._renewed_s.get(bucket.bucket_id, float("-inf"))
        return asyncio.get_running_loop().time() - renewed_s

    async def _renew(self, bucket: BucketRecord) -> None:
        """Commit a renewal. If the bucket is gone, the listener's next read reports that."""
        now_s = asyncio.get_running_loop().time()
        await self._sessions.internal().propose(RenewFeedLease(bucket=bucket.name))
        running = {
            bucket_id: at_s for bucket_id, at_s in self._renewed_s.items() if now_s - at_s < LEASE_S
        }
        self._renewed_s = running | {bucket.bucket_id: now_s}


def _page_reader(
    session: CatalogSession, query: FeedQuery, after: str | None
) -> Callable[[View], FeedPage | Rejection]:
    def read(view: View) -> FeedPage | Rejection:
        bucket = _find_bucket(session, query, view)
        if isinstance(bucket, Rejection):
            return bucket
        changes = read_changes(
            view, bucket, after, query.prefix, query.limit, accepts=query.accepts
        )
        return FeedPage(bucket=bucket, changes=changes)

    return read


def _find_bucket(session: CatalogSession, query: FeedQuery, view: View) -> BucketRecord | Rejection:
    if not session.lookups.is_valid_key(view, query.access_key):
        return Rejection.INVALID_ACCESS_KEY
    return session.lookups.bucket(view, query.bucket) or Rejection.NO_SUCH_BUCKET
