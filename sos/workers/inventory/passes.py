"""Runs this node's inventory: at full speed on request, and routinely within the disk budget."""

import asyncio
from collections.abc import Callable
from functools import partial
from math import inf
from pathlib import Path
from typing import Final

from msgspec import Struct

from sos.base.errors import DiskFull, OutcomeUnknown, Unavailable
from sos.base.limits import INVENTORY_PERIOD_S_MAX, LARGE_STORE_BLOBS, SCRUB_START_S
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.base.timing.ticks import until_tick_s
from sos.blob.ids import id_prefix
from sos.blob.rate_limit import DiskBudget
from sos.blob.store.files import BlobFiles
from sos.catalog.schema.model import NodeId
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient
from sos.workers.gc import GarbageCollector
from sos.workers.inventory.listing import LocalListing
from sos.workers.inventory.position import Position, load_position, save_position
from sos.workers.inventory.sizes import SizeCheck
from sos.workers.inventory.walk import Incomplete, InventoryWalk, Unreported, Verify
from sos.workers.repair.messages import Counts

_SMALL_STORE_BLOBS: Final = 10_000  # A smaller store has no minimum time between passes.
_SAVE_S: Final = 30.0  # How often a routine pass saves its position.
_RETRY_S: Final = 60.0


class CompletedPass(Struct, frozen=True):
    """The start of a finished pass. Every replica missing at that time is recorded as lost."""

    began_ms: int  # The wall time.
    began_at: float  # The monotonic time, or -inf if the pass began before this process.


class _Pass(Struct, kw_only=True):
    position: Position
    began_at: float
    is_routine: bool
    saved_at: float


class Inventory:
    """Any gateway runs a requested pass. Only gateway 0 runs routine passes and finds orphans."""

    def __init__(
        self,
        *,
        access: CatalogClient,
        files: BlobFiles,
        verify: Verify,
        budget: DiskBudget,
        clock: Clock,
        self_id: NodeId,
        position_path: Path,
    ) -> None:
        self._access = access
        self._files = files
        self._verify = verify
        self._budget = budget
        self._clock = clock
        self._self_id = self_id
        self._position_path = position_path
        self._listeners: list[Callable[[CompletedPass], None]] = []
        self._incomplete_listeners: list[Callable[[], None]] = []
        self._collector: GarbageCollector | None = None
        self._routine: asyncio.Task[None] | None = None
        self._unfinished: _Pass | None = None  # The routine pass to continue.
        self._has_saved_position = False
        self._is_incomplete = False  # The last pass could not check some files.
        self._requested_count = 0
        self._started_at = clock.monotonic()
        self._last_began_at: float | None = None
        self._retry_at = -inf

    def on_completed(self, listener: Callable[[CompletedPass], None]) -> None:
        """Call ``listener`` after each complete pass of this gateway, requested or routine."""
        self._listeners.append(listener)

    def on_incomplete(self, listener: Callable[[], None]) -> None:
        """Call ``listener`` when a pass could not check some files, or has yet to check a disk."""
        self._incomplete_listeners.append(listener)

    async def run_now(self, counts: Counts) -> CompletedPass:
        """Run a pass from the start at full speed, and keep ``counts`` current.

        It interrupts a routine pass, and replaces that pass if it completes.

        Raises: Unavailable, OutcomeUnknown, Corruption, DiskFull, OSError.
        """
        if self._routine is not None:
            self._routine.cancel()
        self._requested_count += 1
        try:
            return await self._run(self._new_pass(is_routine=False), counts)
        except Incomplete:
            # Report only the first failure in a row. The leader requests another pass within
            # seconds, and each report would interrupt this member's repair.
            if not self._is_incomplete:
                self._report_incomplete()
            raise
        finally:
            self._requested_count -= 1

    async def has_right_sizes(self) -> bool:
        """Return whether a quick sample of the files has the sizes that the catalog records.

        The sample is skipped once a whole pass has checked the sizes since this process started.

        Raises: Unavailable.
        """
        if self._last_began_at is not None:
            return True
        sizes = SizeCheck(access=self._access, files=self._files)
        return await sizes.passes_quick_sample(self._budget.urgent_step)

    async def run_routinely(self, collector: GarbageCollector, period_s: float) -> None:
        """Run passes until cancelled. In a small store, one begins at least every ``period_s``."""
        self._collector = collector
        if saved := load_position(self._position_path, self._self_id):
            self._has_saved_position = True
            self._unfinished = _Pass(position=saved, began_at=-inf, is_routine=True, saved_at=-inf)
        while True:
            await asyncio.sleep(until_tick_s(collector.poll_interval_s))
            try:
                if self._is_due(collector, period_s):
                    self._routine = asyncio.create_task(self._continue_routine())
                    # ``run_now`` cancels the task of the pass. ``gather`` returns that cancellation
                    # instead of raising it, so this loop continues.
                    (outcome,) = await asyncio.gather(self._routine, return_exceptions=True)
                    if isinstance(outcome, Exception):
                        raise outcome
            except Incomplete as error:
                # A failed report is no fault of this node's files. But the catalog may still count
                # a lost replica, so the member's last comparison ends in both cases.
                if isinstance(error, Unreported):
                    log.warning("upkeep.paused", why=str(error))
                else:
                    log.error("upkeep.failed", why=str(error))
                self._report_incomplete()
                self._unfinished = None
                self._retry_at = self._clock.monotonic() + min(period_s, 6 * collector.sweep_s)
            except (Unavailable, OutcomeUnknown, DiskFull, OSError) as error:
                log.warning("upkeep.paused", why=str(error))
                pause_s = min(_RETRY_S, period_s, collector.sweep_s)
                self._retry_at = self._clock.monotonic() + pause_s

    def _report_incomplete(self) -> None:
        self._is_incomplete = True
        for listener in self._incomplete_listeners:
            listener()

    def _is_due(self, collector: GarbageCollector, period_s: float) -> bool:
        """Return whether a routine pass should begin or continue now.

        Passes normally begin ``period_s`` apart. They come sooner if there may be new orphans, and
        later in a large store. The first pass after a start is not delayed by the store's size, and
        neither is a pass for the orphans that did not fit into the collector's queue.
        """
        now = self._clock.monotonic()
        if self._requested_count or now < self._retry_at:
            return False
        if self._unfinished is not None:
            return True
        is_first = self._last_began_at is None
        elapsed_s = now - (self._started_at if self._last_began_at is None else self._last_began_at)
        sweep_s = 0.0 if is_first else collector.sweep_s
        if elapsed_s >= sweep_s and collector.needs_sweep():
            if collector.has_overflowed:
                return True
            period_s = sweep_s
        # Files may have vanished while the node was stopped.
        if is_first and elapsed_s >= SCRUB_START_S:
            return True
        return elapsed_s >= period_s and elapsed_s >= self._access.peek(_period_s_min)

    def _new_pass(self, *, is_routine: bool) -> _Pass:
        now = self._clock.monotonic()
        position = Position(node=self._self_id, began_ms=self._clock.wall_ms())
        return _Pass(position=position, began_at=now, is_routine=is_routine, saved_at=now)

    async def _continue_routine(self) -> None:
        if self._unfinished is None or not self._unfinished.position.after:
            self._unfinished = self._new_pass(is_routine=True)
        await self._run(self._unfinished, Counts())

    async def _run(self, current: _Pass, counts: Counts) -> CompletedPass:
        # Use a read barrier. A stale view would overlook lost replicas of the newest blobs.
        last_blob, watermark, blob_count = await self._access.read(
            lambda view: (view.last_blob(), view.gc_watermark(), view.counters().blob_count)
        )
        after = current.position.after
        collector = self._collector if self._collector and self._collector.begin_sweep() else None
        walk = InventoryWalk(
            node=self._self_id,
            access=self._access,
            listing=LocalListing(self._files, blob_count),
            verify=self._verify,
            counts=counts,
            step=self._budget.step if current.is_routine else self._budget.urgent_step,
            sizes=SizeCheck(
                access=self._access,
                files=self._files,
                on_wrong_size=partial(self._on_wrong_size, current),
            ),
            on_unreferenced=collector.add_orphans if collector else None,
            on_position=partial(self._advance, current) if current.is_routine else None,
        )
        # The end is fixed now, so that new writes cannot keep the pass running. It is at least the
        # watermark, because an orphan may have a higher id than every row.
        await walk.run(after, max(last_blob, id_prefix(watermark)))
        # Only an uninterrupted pass is known to have handed over every orphan.
        if collector and not after:
            collector.end_sweep(watermark)
        return await self._complete(current, counts)

    def _on_wrong_size(self, current: _Pass) -> None:
        """Invalidate the member's last full comparison, so that its replicas stop counting at once.

        The leader then requests a pass at full speed. A requested pass reports nothing here: the
        replicas do not count during that pass anyway, and the report would only cancel it. Routine
        passes also pause for a while, because the next one would find the same file and its report
        would cancel the requested pass.
        """
        if current.is_routine:
            self._retry_at = self._clock.monotonic() + _RETRY_S
            self._report_incomplete()

    async def _advance(self, current: _Pass, after: bytes) -> None:
        current.position.after = after
        if self._clock.monotonic() - current.saved_at >= _SAVE_S:
            current.saved_at = self._clock.monotonic()
            self._has_saved_position = True
            await asyncio.to_thread(save_position, self._position_path, current.position)

    async def _complete(self, current: _Pass, counts: Counts) -> CompletedPass:
        self._unfinished = None
        self._is_incomplete = False
        # A pass that was resumed after a restart has not seen the files that vanished from its
        # first part meanwhile. It therefore does not count as the first pass of this process.
        if current.began_at >= self._started_at:
            self._last_began_at = max(current.began_at, self._last_began_at or self._started_at)
        if self._has_saved_position:
            self._has_saved_position = False
            await asyncio.to_thread(save_position, self._position_path, None)
        log.debug("inventory.pass.done", routine=current.is_routine, differences=counts.blobs_done)
        completed = CompletedPass(current.position.began_ms, current.began_at)
        for listener in self._listeners:
            listener(completed)
        return completed


def _period_s_min(view: View) -> float:
    """Return the minimum time between passes, which grows with the store up to a day."""
    blob_count = view.counters().blob_count
    if blob_count < _SMALL_STORE_BLOBS:
        return 0.0
    return min(blob_count / LARGE_STORE_BLOBS, 1) * INVENTORY_PERIOD_S_MAX
