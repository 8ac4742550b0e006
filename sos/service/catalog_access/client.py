"""A gateway's access to the catalog: linearizable reads, local reads, proposals and feed watches.

Nothing here authorizes. Background workers and authentication use the client directly. The
services reach it only through a ``CatalogSession``.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from traceback import clear_frames
from types import TracebackType
from typing import Final

from sos.base.errors import Corruption, CorruptRow, FatalStop, NodeUnavailable, Unavailable
from sos.base.failpoints import hit
from sos.base.limits import READ_BARRIER_S_MAX
from sos.base.timing.clock import Clock
from sos.catalog.integrity.row_repair import inline_body_error
from sos.catalog.rules.objects.versions import has_lock
from sos.catalog.schema.commands import Command
from sos.catalog.schema.model import BlobId
from sos.catalog.schema.results import Result
from sos.catalog.store.environment import LmdbError
from sos.catalog.store.reader import ViewBehind, ViewSource
from sos.catalog.store.reading.views import View
from sos.link import Barrier, NodeState
from sos.link.client import CoreLink
from sos.link.key_filter import BucketAndKey
from sos.link.protocol import Watch
from sos.service.catalog_access.dating_clock import DatingClock
from sos.service.catalog_access.lookups import Lookups

# The core has already applied the barrier's index, so a reopened environment shows it at once.
_BEHIND_RETRY_S: Final = 0.002
# A report of corruption ends the gateway, which should send the error response first.
_REPORT_DELAY_S: Final = 0.05
_DAMAGED: Final = "the catalog of this node is damaged"
_SCAN_BATCH_ROWS: Final = 100  # Inline bodies checked between two yields to the event loop.
# A watch outlives its last user by this long, because a consumer is absent between two requests.
_LINGER_S: Final = 1.0
_CHECKPOINT_POLL_S: Final = 0.5
_SHARED_VIEW_SLICES: Final = 8
_LONG_QUERIES_MAX: Final = 4  # Each holds a reader slot, and adds a slice to each loop iteration.


class _SharedView:
    """One view for all reads that a barrier releases. Opening a view costs as much as a lookup."""

    __slots__ = ("_view", "barrier")

    def __init__(self, barrier: Barrier, view: View) -> None:
        self.barrier = barrier
        self._view: View | None = view

    def __enter__(self) -> View:
        assert self._view is not None, "the view is closed"
        return self._view

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Keep the view for the next read, unless this one failed. Raises: as ``View.__exit__``."""
        if error is not None and self._view is not None:
            view = self._view
            self._view = None
            view.__exit__(kind, error, traceback)

    @property
    def is_closed(self) -> bool:
        return self._view is None

    def close(self) -> None:
        """Close the view. It pins old pages, so it must not outlive one event loop iteration."""
        if self._view is not None:
            self._view.close()
            self._view = None


class CatalogClient:
    """Reads the local catalog and proposes commands through the link to the core."""

    def __init__(
        self,
        link: CoreLink,
        reader: ViewSource,
        *,
        barrier: Callable[[BucketAndKey | None], Awaitable[Barrier]] | None = None,
        find_original: Callable[[CorruptRow], Awaitable[bytes]] | None = None,
        on_fatal: Callable[[FatalStop], None] | None = None,
    ) -> None:
        """``barrier`` replaces the link's read barrier in ``read``.

        ``find_original`` fetches the intact value of an inline body's row from another member.
        ``on_fatal`` ends the process after a failed sync, because a second sync would report
        success although the data is lost.
        """
        self.link = link
        self._barrier = barrier or (lambda key: self.link.barrier(key))
        self.lookups = Lookups()
        self.feeds = FeedWatcher(link)
        self._find_original = find_original
        self._reader = reader
        self._on_fatal = on_fatal
        self._durable_index = 0  # The applied index at this process's last sync of the catalog.
        self._generation = 0  # The newest catalog generation that the core has announced.
        self._shared: _SharedView | None = None
        self._long_queries = asyncio.Semaphore(_LONG_QUERIES_MAX)

    def dating_clock(self, clock: Clock) -> Clock:
        """Return a clock like ``clock`` that is never behind the store's trusted time."""
        return DatingClock(clock, lambda: self.link.state.trusted_offset_ms)

    async def propose(self, command: Command) -> Result:
        """Commit a command of the node's own. Raises: Unavailable, OutcomeUnknown."""
        result = await self.link.propose(command)
        hit("ack.before_send")
        return result

    async def read[T](
        self,
        query: Callable[[View], T],
        key: BucketAndKey | None = None,
        on_skipped: Callable[[int], None] = lambda _: None,
    ) -> T:
        """Run ``query`` in a view that shows every write acknowledged before this call.

        A ``key`` promises that ``query`` reads only what a GET of that key does (``footprints``).
        The view may then lack writes to other keys. If it does, ``on_skipped`` receives the later
        index at which the answer is the same.

        A corrupt inline body is repaired first. Any other corruption is reported to the core, which
        stops the node as it does after an I/O error.

        Raises: Unavailable if the barrier fails or the local catalog is corrupt.
        """
        barrier = await self._barrier(key)
        if barrier.read_index:
            assert key is not None, "a read without a key has skipped entries"
            may_skip = partial(self._may_skip_entries, key[0])
            if await self._retry(partial(self._query_after, barrier, may_skip)):
                on_skipped(barrier.read_index)
            else:
                barrier = await self._barrier(None)
        return await self._retry(partial(self._query_after, barrier, query))

    async def read_in_slices[T](self, query: Callable[[View], Iterator[T | None]]) -> T:
        """Like ``read``, for a long query that yields None after each slice, and then its answer.

        The answer comes from one view. Other requests run between the slices, unless no view may
        stay open. A query that outlasts the barrier's shared view starts again in its own view.
        """
        answer = await self.read(lambda view: _answer(islice(query(view), _SHARED_VIEW_SLICES)))
        if answer is not None:
            return answer
        async with self._long_queries:
            try:
                view = await self._retry(self.open_long_view)
                if view is None:
                    answer = self.peek(lambda view: _answer(query(view)))
                else:
                    with view:
                        slices = query(view)
                        while (answer := next(slices)) is None:  # noqa: ASYNC110 - it waits for nothing
                            await asyncio.sleep(0)
            except Corruption as error:
                raise self.report_corruption(error) from error
        assert answer is not None, "the query ended without an answer"
        return answer

    def peek[T](self, query: Callable[[View], T]) -> T:
        """Run ``query`` in the local view, without a barrier.

        The view may be stale, so its answer may let a request proceed but must never reject one.
        Raises: Unavailable if the local catalog is corrupt.
        """
        try:
            return self._query_now(query)
        except Corruption as error:
            raise self.report_corruption(error) from error

    async def peek_or_repair[T](
        self, query: Callable[[View], T], *, on_restored: Callable[[], None] = lambda: None
    ) -> T:
        """Like ``peek``, but handle corruption as ``read`` does.

        ``on_restored`` is called once for each inline body that was repaired.
        """
        return await self._retry(partial(self._query_now, query), on_restored)

    def open_long_view(self) -> View | None:
        """Return a local view that may stay open while other requests run. The caller closes it.

        Returns None if the view would block the catalog, or keep pages that a full disk needs.
        Raises: ViewBehind, Corruption, Unavailable.
        """
        state = self.link.state
        if state.node in state.without_room or not self._reader.allows_long_views():
            return None
        return self._reader.view(generation=state.generation)

    async def durable(self, index: int) -> int:
        """Return the highest index up to the applied ``index`` that would survive a power cut.

        A file that was referenced at the returned index must stay, because `sos recover` may have
        to use the catalog without its journal.

        If the catalog uses checkpoints, only the core can advance that index, and the caller must
        ask again later. Without checkpoints, a power cut can undo only the last commit, and this
        call syncs it. A sync wakes the disk, so call this only if there is something to unlink.

        Raises: Unavailable, OSError.
        """
        if index <= self._durable_index:
            return index
        # Read this first: the core may begin checkpoints at any time, but never at a lower index.
        applied_index = self.peek(lambda view: view.applied_index)
        try:
            if (checkpoint := self._reader.checkpoint_index()) is not None:
                return min(index, checkpoint)
            await asyncio.to_thread(self._sync_commits)
        except Corruption as error:
            raise self.report_corruption(error) from error
        self._durable_index = max(self._durable_index, applied_index)
        return min(index, applied_index)

    def _sync_commits(self) -> None:
        """Sync the catalog in a thread. A failure stops the process even if the caller is gone."""
        try:
            self._reader.sync_commits()
        except FatalStop as stop:
            if self._on_fatal is not None:
                self._on_fatal(stop)
            raise

    async def wait_until_durable(self, index: int) -> None:
        """Return once ``durable`` reaches the applied ``index``. Raises: Unavailable, OSError."""
        while await self.durable(index) < index:  # noqa: ASYNC110 - another process syncs
            await asyncio.sleep(_CHECKPOINT_POLL_S)

    def was_deleted(self, blob: BlobId) -> bool:
        """Whether a commit has freed ``blob``. Only garbage collection may then unlink it.

        Raises: Unavailable.
        """
        return self.peek(lambda view: view.was_forgotten(blob))

    def is_named(self, blob: BlobId) -> bool:
        """Whether the local view references ``blob``. If so, the local replica must be kept.

        Raises: Unavailable.
        """
        return self.peek(lambda view: view.blob_file(blob) is not None)

    async def repair_inline_bodies(
        self, on_progress: Callable[[], object] = lambda: None
    ) -> CorruptRow | None:
        """Scan all inline bodies and repair the corrupt ones. A failed repair stops no node.

        Returns the last corrupt row found, whether or not it was repaired. Raises: Unavailable.
        """
        bad: CorruptRow | None = None
        after: bytes | None = b""
        while after is not None:
            scan = partial(View.corrupt_bodies, after=after, limit=_SCAN_BATCH_ROWS)
            after, corrupt_rows = self.peek(scan)
            for bad in corrupt_rows:
                await self._restore(bad, ())
            on_progress()
            await asyncio.sleep(0)  # Let requests run.
        return bad

    def report_corruption(self, error: Corruption) -> Unavailable:
        """Report the corruption to the core, and return the error to raise in its place."""
        self.link.report_damage(str(error))
        return NodeUnavailable(_DAMAGED)

    def follow_generation(self, state: NodeState) -> None:
        """Switch to a newly installed catalog. Call this with each new state of the core.

        An idle gateway would otherwise keep the replaced catalog, and its disk space, in use.
        """
        if state.generation > self._generation:
            self._generation = state.generation
            with suppress(Unavailable, OSError, LmdbError):  # The next read tries again.
                self.peek(lambda _: None)
            self.feeds.notify_all()

    async def _retry[T](
        self, attempt: Callable[[], T], on_restored: Callable[[], None] = lambda: None
    ) -> T:
        """Run ``attempt``. Repeat it while its view is behind, and after each repaired row."""
        waited_s = 0.0
        restored: tuple[bytes, ...] = ()
        while True:
            try:
                answer = attempt()
            except ViewBehind as error:
                if waited_s >= self.link.slowdown.disk_stretched(READ_BARRIER_S_MAX):
                    raise NodeUnavailable("its catalog is behind that of the cluster") from error
            except Corruption as error:
                if (row_key := await self._restore(error, restored)) is None:
                    loop = asyncio.get_running_loop()
                    loop.call_later(_REPORT_DELAY_S, self.link.report_damage, str(error))
                    raise NodeUnavailable(_DAMAGED) from error
                restored += (row_key,)
            else:
                for _ in restored:
                    on_restored()
                return answer
            waited_s += _BEHIND_RETRY_S
            await asyncio.sleep(_BEHIND_RETRY_S)

    async def _restore(self, error: Corruption, tried: tuple[bytes, ...]) -> bytes | None:
        """Repair the row if it is an inline body and not in ``tried``, and return its key.

        Returns None if nothing was repaired. Raises: Unavailable.
        """
        # The frames refer to the view, which would hold its reader slot during the peer request.
        clear_frames(error.__traceback__)
        bad = inline_body_error(error)
        if bad is None or bad.row_key in tried or self._find_original is None:
            return None
        try:
            original = await self._find_original(bad)
        except Unavailable:
            return None
        self.link.restore_row(bad.row_key, original)
        await self.link.barrier()
        return bad.row_key

    def _may_skip_entries(self, bucket: str, view: View) -> bool:
        """Whether the footprints of commands hold for reads of ``bucket``.

        A snapshot's alias shows the keys of another bucket, and a lock depends on the trusted time.
        """
        record = self.lookups.bucket(view, bucket)
        return record is not None and record.switch is None and not has_lock(record)

    def _query_after[T](self, barrier: Barrier, query: Callable[[View], T]) -> T:
        with self._view_after(barrier) as view:
            hit("read.in_view")
            return query(view)

    def _view_after(self, barrier: Barrier) -> _SharedView:
        """The view for the reads of ``barrier``. Raises: ViewBehind, Corruption, Unavailable."""
        shared = self._shared
        if shared is None or shared.barrier is not barrier or shared.is_closed:
            if shared is not None:
                shared.close()  # LMDB has few reader slots, so at most one view stays open.
            view = self._reader.view(barrier.index, barrier.generation)
            shared = self._shared = _SharedView(barrier, view)
            # The reads that the barrier released are already scheduled, so they run before this.
            asyncio.get_running_loop().call_soon(shared.close)
        return shared

    def _query_now[T](self, query: Callable[[View], T]) -> T:
        try:
            # Ask for the core's newest generation, because a replaced catalog never advances.
            with self._reader.view(generation=self.link.state.generation) as view:
                return query(view)
        except ViewBehind as error:
            raise NodeUnavailable("the catalog is being replaced") from error


def _answer[T](slices: Iterator[T | None]) -> T | None:
    return next((answer for answer in slices if answer is not None), None)


class _Feed:
    """The users of one bucket's feed, and the watch that the core has for them."""

    __slots__ = ("timer", "users", "watch")

    def __init__(self) -> None:
        self.users: list[tuple[Callable[[], None], Watch]] = []
        self.watch = Watch.OFF
        self.timer: asyncio.TimerHandle | None = None


class FeedWatcher:
    """Calls back when the local catalog has new events for a bucket. It never polls.

    All users of a bucket's feed share one watch at the core.
    """

    def __init__(self, link: CoreLink) -> None:
        self._link = link
        self._feeds: dict[int, _Feed] = {}

    @contextmanager
    def watch(
        self, bucket_id: int, on_change: Callable[[], None], *, is_urgent: bool
    ) -> Iterator[None]:
        """Call ``on_change`` after each change of the bucket's events or feed state.

        ``on_change`` is also called soon after the start and whenever a change may have been
        missed, so a call does not prove a change. ``is_urgent`` makes the cluster commit each event
        of the bucket to this node's catalog at once, instead of in a batch.
        """
        loop = asyncio.get_running_loop()
        feed = self._feeds.setdefault(bucket_id, _Feed())
        user = on_change, Watch.URGENT if is_urgent else Watch.BATCHED
        feed.users.append(user)
        self._update(bucket_id)
        first_call = loop.call_soon(on_change)
        try:
            yield
        finally:
            first_call.cancel()
            feed.users.remove(user)
            if feed.timer is not None:
                feed.timer.cancel()
            feed.timer = loop.call_later(_LINGER_S, self._update, bucket_id)

    def notify_all(self) -> None:
        """Call every user, because a snapshot has replaced the catalog."""
        for feed in list(self._feeds.values()):
            _notify(feed)

    def _update(self, bucket_id: int) -> None:
        """Send the core the strongest watch that a user of the bucket needs."""
        feed = self._feeds[bucket_id]
        watch = max((watch for _, watch in feed.users), default=Watch.OFF)
        if watch is not feed.watch:
            feed.watch = watch
            self._link.watch_feed(bucket_id, watch, partial(_notify, feed))
        if watch is Watch.OFF:
            del self._feeds[bucket_id]


def _notify(feed: _Feed) -> None:
    for on_change, _ in list(feed.users):
        on_change()
