"""Wakes the requests of a gateway that wait for change feed events.

The gateway reads a bucket's new events once, and wakes only the waiters whose prefix matches one of
them. A waiter for a quiet prefix of a busy bucket therefore costs nothing. A waiter learns only a
position here, and reads the events under its own authorization.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Iterable
from contextlib import ExitStack
from typing import Final

from msgspec import Struct

from sos.base.errors import Unavailable
from sos.catalog.schema.feed.changes import EventPosition
from sos.catalog.schema.feed.cursors import CursorExpired
from sos.catalog.schema.model import BucketRecord
from sos.catalog.store.listing.changes import (
    SCAN_ROWS_MAX,
    NotRecording,
    newest_position,
    read_events,
)
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient

# Other requests run after this many waiters have been woken.
_WOKEN_PER_ITERATION: Final = 16
# An urgent watch costs the bucket's writers a catalog commit for each log entry. After this many
# consecutive events that concern no waiter, the watch is batched until an event concerns one.
_UNMATCHED_EVENTS_MAX: Final = 64


class _Waiter(Struct, frozen=True):
    prefix: str
    after: EventPosition
    woken: asyncio.Future[EventPosition]


class _BucketWaiters:
    """The waiters of one bucket. No event up to ``position`` is new to any of them."""

    def __init__(self, bucket: BucketRecord, position: EventPosition) -> None:
        self.bucket = bucket
        self.position = position
        self.watch = ExitStack()
        self.is_urgent: bool | None = None  # None until the watch starts.
        self.unmatched_events = 0
        self.by_prefix: dict[str, set[_Waiter]] = {}
        self._prefix_lengths: Counter[int] = Counter()

    def add(self, waiter: _Waiter) -> None:
        self.by_prefix.setdefault(waiter.prefix, set()).add(waiter)
        self._prefix_lengths[len(waiter.prefix)] += 1

    def remove(self, waiter: _Waiter) -> bool:
        """Remove ``waiter``. Return False if it was removed before."""
        waiters = self.by_prefix.get(waiter.prefix)
        if waiters is None or waiter not in waiters:
            return False
        waiters.remove(waiter)
        if not waiters:
            del self.by_prefix[waiter.prefix]
        length = len(waiter.prefix)
        self._prefix_lengths[length] -= 1
        if not self._prefix_lengths[length]:
            del self._prefix_lengths[length]
        return True

    def matching(self, keys: Iterable[str]) -> list[_Waiter]:
        """Return the waiters whose prefix covers one of ``keys``."""
        prefixes = {key[:length] for key in keys for length in self._prefix_lengths}
        return [waiter for prefix in prefixes for waiter in self.by_prefix.get(prefix, ())]


def _same_bucket(view: View, bucket: BucketRecord) -> BucketRecord:
    """Return the record of ``bucket`` in ``view``. Raises: NotRecording if it was deleted."""
    current = view.bucket(bucket.name)
    if current is None or current.bucket_id != bucket.bucket_id:
        raise NotRecording(f"the bucket {bucket.name} was deleted")
    return current


class FeedWaiters:
    """The waiting requests of one gateway."""

    def __init__(self, catalog: CatalogClient) -> None:
        self._catalog = catalog
        self._buckets: dict[int, _BucketWaiters] = {}
        self._due: deque[tuple[_Waiter, EventPosition]] = deque()

    async def wait(
        self,
        bucket: BucketRecord,
        prefix: str,
        after: EventPosition,
        *,
        deadline_s: float,
        interrupt: asyncio.Future[None],
    ) -> EventPosition:
        """Wait until the feed may have an event under ``prefix`` after ``after``, or has failed.

        The wait also ends at the loop time ``deadline_s``, and when ``interrupt`` is done. Returns
        the position to read from, which has advanced only over events outside ``prefix``.
        Raises: Unavailable.
        """
        loop = asyncio.get_running_loop()
        try:
            group = self._buckets.get(bucket.bucket_id) or self._open(bucket)
        except NotRecording:
            return after
        waiter = _Waiter(prefix, after, loop.create_future())
        group.add(waiter)

        def end(_: object = None) -> None:
            self._wake(group, [waiter])

        timer = loop.call_at(deadline_s, end)
        interrupt.add_done_callback(end)
        try:
            # The events up to the group's position were not compared with this waiter's prefix.
            return after if after < group.position else await waiter.woken
        finally:
            timer.cancel()
            interrupt.remove_done_callback(end)
            self._remove(group, waiter)

    def _open(self, bucket: BucketRecord) -> _BucketWaiters:
        """Start watching a bucket. Raises: NotRecording, Unavailable."""
        catalog = self._catalog
        position = catalog.peek(lambda view: newest_position(view, _same_bucket(view, bucket)))
        group = self._buckets[bucket.bucket_id] = _BucketWaiters(bucket, position)
        self._update_watch(group)
        return group

    def _update_watch(self, group: _BucketWaiters) -> None:
        """Start the group's watch, or replace it if its urgency has changed."""
        is_urgent = group.unmatched_events < _UNMATCHED_EVENTS_MAX
        if is_urgent is group.is_urgent:
            return
        group.is_urgent = is_urgent
        group.watch.close()
        group.watch.enter_context(
            self._catalog.feeds.watch(
                group.bucket.bucket_id, lambda: self._scan(group), is_urgent=is_urgent
            )
        )

    def _remove(self, group: _BucketWaiters, waiter: _Waiter) -> bool:
        """Remove a waiter, and end the watch with the last one. Return whether it was present."""
        is_removed = group.remove(waiter)
        if is_removed and not group.by_prefix:
            del self._buckets[group.bucket.bucket_id]
            group.watch.close()
        return is_removed

    def _scan(self, group: _BucketWaiters) -> None:
        """Read the bucket's new events, and wake the waiters that they concern."""
        if not group.by_prefix:
            return
        try:
            page = self._catalog.peek(
                lambda view: read_events(
                    view, _same_bucket(view, group.bucket), group.position, limit=SCAN_ROWS_MAX
                )
            )
        except NotRecording, CursorExpired, Unavailable:  # Each waiter's own read reports it.
            self._wake(
                group, [waiter for waiters in group.by_prefix.values() for waiter in waiters]
            )
            return
        matching = group.matching({entry.event.key for entry in page.entries})
        group.unmatched_events = 0 if matching else group.unmatched_events + len(page.entries)
        self._update_watch(group)
        self._wake(group, matching)
        group.position = page.position
        if page.has_more:
            asyncio.get_running_loop().call_soon(self._scan, group)

    def _wake(self, group: _BucketWaiters, waiters: list[_Waiter]) -> None:
        was_idle = not self._due
        for waiter in waiters:
            if self._remove(group, waiter):
                self._due.append((waiter, max(waiter.after, group.position)))
        if was_idle:
            self._resume_some()

    def _resume_some(self) -> None:
        for _ in range(min(len(self._due), _WOKEN_PER_ITERATION)):
            waiter, position = self._due.popleft()
            if not waiter.woken.done():
                waiter.woken.set_result(position)
        if self._due:
            asyncio.get_running_loop().call_soon(self._resume_some)
