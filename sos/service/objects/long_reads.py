"""Lets a read of many parts look each part up when it is due, and still outlast its object.

A deletion removes the rows of the parts at once, and their files after ``UNLINK_DELAY_S``. The
gateway therefore keeps one recent catalog view, in which every object being read still exists. If
the next view lacks an object, its parts are loaded from the older view and pinned. The same happens
when the local catalog may be too far behind to show a deletion in time, or no view may stay open.
See docs/internals/blob-lifecycle.md, "Pins".
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from copy import replace
from functools import partial
from itertools import islice
from typing import Final

from msgspec import Struct

from sos.base.errors import Corruption, SosError
from sos.base.limits import UNLINK_DELAY_S
from sos.blob.reader import BlobReader
from sos.blob.rpc.pin_keeper import PinKeeper
from sos.catalog.schema.extents import overlaps
from sos.catalog.schema.model import Manifest, UploadId
from sos.catalog.store.environment import LmdbError
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient
from sos.service.objects.parts import Segment, part_at, part_segments
from sos.service.replicas.peers import MemberAddresses

_VIEW_S: Final = 0.25  # An open view stops the reuse of catalog pages.
_BARRIER_PAUSE_S: Final = 1.0
_LAG_S_MAX: Final = 4.0
_SLICE_PARTS: Final = 100  # Parts loaded between two yields to the event loop.
_CATALOG_ERRORS: Final = (SosError, LmdbError, OSError)

assert 2 * _LAG_S_MAX < UNLINK_DELAY_S  # The rest of the delay is for loading and pinning.


class _Watch(Struct):
    """What the reads of one object share."""

    upload: UploadId
    manifest: Manifest
    readers: int = 0
    loading: asyncio.Task[None] | None = None  # It fills ``loaded``, and then sets ``pins``.
    loaded: dict[int, list[Segment]] = {}  # Whole parts, by number.
    pins: PinKeeper | None = None


class _WatchedSegments(Struct):
    """The ``Segments`` of the bytes ``[start, stop)`` of a watched object."""

    manifest: Manifest
    start: int
    stop: int
    find_part: Callable[[int], Awaitable[list[Segment]]]
    leave: Callable[[], None] | None
    number: int = 0  # The part that is being read. A copied part can have many segments.
    segments: list[Segment] = []

    async def starting_at(self, position: int) -> Segment | None:
        offset = self.start + position
        if offset >= self.stop:
            return None
        number, start, stop = part_at(self.manifest, offset, self.stop)
        if number != self.number:
            self.segments = await self.find_part(number)
            self.number = number
        for segment, inner_start, inner_stop in overlaps(self.segments, start, stop):
            return replace(segment, start=inner_start, stop=inner_stop)
        raise Corruption("a part is shorter than its manifest says")

    def release(self) -> None:
        if self.leave is not None:
            self.leave()
            self.leave = None


class LongReads:
    """Watches the objects of a gateway's long reads. Without one, it has no view and no task."""

    def __init__(self, catalog: CatalogClient, members: MemberAddresses, blobs: BlobReader) -> None:
        self._catalog = catalog
        self._members = members
        self._blobs = blobs
        self._watches: dict[UploadId, _Watch] = {}
        self._view: View | None = None  # It has all parts of every watched object.
        self._tasks: list[asyncio.Task[None]] = []

    def open(
        self, upload: UploadId, manifest: Manifest, start: int, stop: int
    ) -> _WatchedSegments | None:
        """Return the segments of a range, or None if the caller must check and pin every part.

        The object must come from a linearizable read that has just ended. Raises: Unavailable.
        """
        if not self._catalog.peek(partial(self._is_all_readable, len(manifest.numbers))):
            return None
        try:
            self._renew_view()
            if not _has_parts(self._view, upload):
                return None
            watch = self._watches.setdefault(upload, _Watch(upload, manifest))
            watch.readers += 1
        finally:
            self._follow_watches()
        find_part = partial(self._find_part, watch)
        return _WatchedSegments(watch.manifest, start, stop, find_part, partial(self._leave, watch))

    def _is_all_readable(self, sets_max: int, view: View) -> bool:
        """Return whether every blob of the store has enough reachable holders to be read.

        The result is False if finding out would take more than ``sets_max`` holder sets.
        """
        up = {member.node for member in self._members.all() if self._blobs.blocks.is_up([member])}
        sets = view.holder_sets()
        for holder_set in islice(sets, sets_max):
            if len(up.intersection(holder_set.holders)) < (
                holder_set.scheme.data if holder_set.scheme else 1
            ):
                return False
        return next(sets, None) is None

    async def _find_part(self, watch: _Watch, number: int) -> list[Segment]:
        """Look a part up in the catalog, or among the parts saved when its object was deleted.

        Raises: Unavailable, Corruption.
        """
        if number in watch.loaded:
            return watch.loaded[number]
        query = partial(part_segments, upload=watch.upload, number=number)
        if (segments := await self._catalog.peek_or_repair(query)) is not None:
            return segments
        self._renew_view()  # The deletion may be newer than the last renewal.
        self._follow_watches()
        if watch.loading is not None:
            await asyncio.shield(watch.loading)
        if number not in watch.loaded:
            raise Corruption(f"part {number} of the object has no row")
        return watch.loaded[number]

    def _leave(self, watch: _Watch) -> None:
        watch.readers -= 1
        if watch.readers:
            return
        if watch.loading is None:
            del self._watches[watch.upload]
            self._follow_watches()
        elif watch.pins is not None:
            watch.pins.stop()

    def _follow_watches(self) -> None:
        """Start the tasks with the first watch, and end them and the view with the last."""
        if not self._watches:
            self._replace_view(None)
            while self._tasks:
                self._tasks.pop().cancel()
        elif not self._tasks:
            self._tasks.append(asyncio.create_task(self._watch_deletions()))
            self._tasks.append(asyncio.create_task(self._watch_lag()))

    async def _watch_deletions(self) -> None:
        while True:
            await asyncio.sleep(_VIEW_S)
            self._renew_view()
            self._follow_watches()

    async def _watch_lag(self) -> None:
        """Pin everything once a deletion could have gone unseen for ``_LAG_S_MAX``."""
        loop = asyncio.get_running_loop()
        with suppress(TimeoutError):
            async with asyncio.timeout(_LAG_S_MAX) as deadline:
                while True:
                    await asyncio.sleep(_BARRIER_PAUSE_S)
                    began_s = loop.time()
                    with suppress(*_CATALOG_ERRORS):
                        await self._catalog.read(lambda _: None)
                        deadline.reschedule(began_s + _LAG_S_MAX)
        self._replace_view(None)
        self._follow_watches()

    def _renew_view(self) -> None:
        view = None
        with suppress(*_CATALOG_ERRORS):
            view = self._catalog.open_long_view()
        self._replace_view(view)

    def _replace_view(self, view: View | None) -> None:
        """Keep ``view``, and pin the objects that it lacks instead of watching them."""
        older = self._view
        self._view = view
        if older is None:
            return
        ended = [watch for watch in self._watches.values() if not _has_parts(view, watch.upload)]
        if not ended:
            older.close()
            return
        loading = asyncio.create_task(self._pin_all(older, ended))
        for watch in ended:
            watch.loading = loading
            del self._watches[watch.upload]

    async def _pin_all(self, view: View, watches: list[_Watch]) -> None:
        with closing(view):
            for watch in watches:
                await self._pin(view, watch)

    async def _pin(self, view: View, watch: _Watch) -> None:
        files = []
        for count, number in enumerate(watch.manifest.numbers, 1):
            if count % _SLICE_PARTS == 0:
                await asyncio.sleep(0)
            if not watch.readers:
                return
            with suppress(*_CATALOG_ERRORS):  # Only a read that reaches this part fails.
                if (segments := part_segments(view, watch.upload, number)) is not None:
                    watch.loaded[number] = segments
                    for blob in (segment.blob for segment in segments if segment.blob):
                        files += self._members.locate(blob).files(blob.blob)
        watch.pins = self._blobs.pin(files)
        watch.pins.begin()


def _has_parts(view: View | None, upload: UploadId) -> bool:
    try:
        return view is not None and view.has_all_parts(upload)
    except _CATALOG_ERRORS:
        return False
