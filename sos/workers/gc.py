"""Garbage collection of a node's blob files: deleted blobs, orphans and the quarantine.

Unlinking depends only on the local applied catalog. A blob whose last reference was dropped
("forgotten") is never referenced again, and an unreferenced blob below the GC watermark
never will be. Both wait for a backup's hold, and until the catalog is durable. See
docs/internals/blob-lifecycle.md, "Garbage collection".

A fragment's id is marked, so a node with less than 7.5 GiB free need not wait for the watermark. It
proposes ``AbandonFragments`` for its fragments that stay unlisted for 40 s, and unlinks those that
got a tombstone. A late commit is then refused. This needs feature level 15, and never raises the
level.

An orphan stays until the holds that began before the sweep found it have ended, because it may be a
deleted blob.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

from sos.base.errors import DiskFull, OutcomeUnknown, Unavailable
from sos.base.features import LEVEL_PROTECTION
from sos.base.free_space import AMPLE_BYTES
from sos.base.limits import MIB
from sos.base.reporting.telemetry import log
from sos.base.timing.ticks import until_tick_s
from sos.blob.ids import id_prefix, is_fragment_id
from sos.catalog.rules.new_files import id_refusal
from sos.catalog.rules.placement import placement_policy
from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.model import BlobId
from sos.catalog.schema.replicas.erasure import MARKS_MAX, AbandonFragments
from sos.catalog.schema.results import ForgottenBlob
from sos.workers.inventory.listing import LocalListing

if TYPE_CHECKING:
    from sos.base.timing.clock import Clock
    from sos.blob.store.files import BlobFiles
    from sos.blob.store.quarantine import QuarantinedFile
    from sos.catalog.schema.backups import GcHold
    from sos.catalog.store.views import View
    from sos.service.catalog_access.client import CatalogClient
    from sos.service.replicas.peers import MemberAddresses

_PAGE: Final = 1000
_POLL_S: Final = 1.0
_ORPHANS_MAX: Final = 200_000  # This is about 25 MB.
# A small store looks for orphans once per this many advances of the watermark.
_SWEEP_PERIODS: Final = 10
# A partial download is kept for at least this long.
_PARTIALS_S: Final = 600.0
_QUARANTINE_S: Final = 600.0  # The interval between cleanups of the quarantine.
_EXPIRY_S: Final = 60.0  # The interval between cleanups of pins and catalog snapshots.
_ABANDON_DELAYS: Final = 4  # A live encoder commits its durable files within so many unlink delays.
_ABANDON_WAIT_S_MAX: Final = 3600.0
_SEARCH_PAUSE_FACTOR: Final = 20  # Searches that find no fragment take at most 5% of the time.


class GarbageCollector:
    """The garbage collector. Only gateway 0 runs it, as two would unlink the same files."""

    def __init__(
        self,
        *,
        access: CatalogClient,
        members: MemberAddresses,
        files: BlobFiles,
        clock: Clock,
        unlink_delay_s: float,
        sweep_period_s: float,
        remove_unread: Callable[[], Awaitable[None]],
        has_only_copy: Callable[[], bool],
    ) -> None:
        """``remove_unread`` deletes catalog snapshots that no member is fetching any more.

        ``has_only_copy`` returns whether a quarantined catalog references files that the current
        catalog does not. The sweep is skipped while it does.
        """
        self._has_only_copy = has_only_copy
        self._remove_unread = remove_unread
        self._access = access
        self._members = members
        self._files = files
        self._clock = clock
        self._unlink_delay_s = unlink_delay_s
        self.sweep_s = sweep_period_s * _SWEEP_PERIODS
        self.poll_interval_s = min(_POLL_S, max(unlink_delay_s, 0.05), max(self.sweep_s, 0.05))
        # Pairs of a time and the applied index seen then.
        self._applied: deque[tuple[float, int]] = deque()
        self._read_to: ForgottenBlob | None = None
        # The holds for which rows before ``_read_to`` were skipped, each with the first such index.
        self._skipped: dict[GcHold, int] = {}
        # Blobs that could not be unlinked, with the time of the attempt.
        self._kept: deque[tuple[float, BlobId]] = deque()
        self._swept_watermark = 0
        self.has_overflowed = False  # The last inventory found more orphans than the queue holds.
        self._partials_at_s = clock.monotonic()
        self._clean_at_s = clock.monotonic()
        self._expire_at_s = clock.monotonic()
        # Orphans, with the time and the applied index at which a sweep found them.
        self._orphans: deque[tuple[float, int, BlobId]] = deque()
        self._unlisted: list[BlobId] = []  # The result of the last search for fragments.
        self._searched = (0, 0)  # The free MiB and the blob bytes then. An idle node keeps both.
        self._abandon_wait_s = _ABANDON_DELAYS * unlink_delay_s
        self._search_at_s = clock.monotonic() + self._abandon_wait_s

    async def run(self) -> None:
        """Collect garbage until cancelled."""
        async with asyncio.TaskGroup() as group:
            # The sweep has its own task, because many orphans take minutes to unlink.
            group.create_task(self._repeat(self._collect_orphans))
            await self._repeat(self._collect)

    async def _collect_orphans(self) -> None:
        await self.sweep()
        await self.abandon_fragments()

    async def _collect(self) -> None:
        await self.unlink_forgotten()
        await self.remove_stale_partials()
        await self._remove_expired_files()
        await self.clean_quarantine()

    async def _repeat(self, work: Callable[[], Awaitable[None]]) -> None:
        while True:
            await asyncio.sleep(until_tick_s(self.poll_interval_s))
            try:
                await work()
            except (Unavailable, OutcomeUnknown, DiskFull) as error:
                log.warning("upkeep.paused", why=str(error))
            # Garbage stays on the disk, but no referenced blob is affected.
            except OSError as error:
                log.error("upkeep.failed", why=str(error))
            except Exception:  # noqa: BLE001 - GC must survive a shortage of memory or threads
                log.error("upkeep.failed", exc_info=True)

    async def unlink_forgotten(self) -> None:
        """Unlink the blobs whose deletion this node applied at least ``unlink_delay_s`` ago.

        The delay lets reads in progress finish or pin the blob.
        """
        now = self._clock.monotonic()
        index, watermark = self._access.peek(lambda view: (view.applied_index, view.gc_watermark()))
        # The first sweep removes the blobs that were deleted below the watermark.
        if self._read_to is None:
            self._read_to = ForgottenBlob(index=self._before_holds(watermark), blob=BlobId(b""))
        if not self._applied or self._applied[-1][1] != index:
            self._applied.append((now, index))
        seen_by = now - self._unlink_delay_s
        while len(self._applied) > 1 and self._applied[1][0] <= seen_by:
            self._applied.popleft()
        for _ in range(len(self._kept)):
            if self._kept[0][0] > seen_by:
                break
            await self._unlink(self._kept.popleft()[1])
        if self._applied[0][0] <= seen_by:
            await self._unlink_up_to(self._applied[0][1])

    def _before_holds(self, index: int) -> int:
        """Lower the applied ``index`` to the oldest hold.

        No backup needs a blob that was unreferenced at the result. That stays true, because a new
        hold begins above every applied index.
        """
        held = self._access.peek(lambda view: view.hold_index())
        return index if held is None else min(index, held)

    async def _unlink_up_to(self, index: int) -> None:
        """Unlink all blobs deleted up to ``index``. A cap could let garbage outgrow collection."""
        # These holds suffice: a later one begins above ``index``, and none ever widens.
        backups = self._access.peek(lambda view: view.backups())
        holds = [replace(hold, renewals=0) for hold in backups.holds]
        self._revisit_released(holds)
        while True:
            page = self._access.peek(lambda view: view.forgotten(self._read_to, _PAGE))
            due = [row for row in page if row.index <= index]
            if not due:
                return
            unheld = [row for row in due if not self._skip_if_held(row, holds)]
            absent = set(await self._files.absent([row.blob for row in unheld]))
            present = [row for row in unheld if row.blob not in absent]
            durable_index = await self._access.durable(present[-1].index) if present else 0
            for row in present:
                if row.index > durable_index:
                    return
                self._read_to = row
                await self._unlink(row.blob)
            self._read_to = due[-1]

    def _skip_if_held(self, row: ForgottenBlob, holds: list[GcHold]) -> bool:
        # A fragment that was written after a snapshot can belong to a blob of that snapshot.
        first_index = first_index_of(row.blob) if row.parent_index is None else row.parent_index
        for hold in holds:
            if hold.keeps(first_index, row.index):
                self._skipped[hold] = min(row.index, self._skipped.get(hold, row.index))
                return True
        return False

    def _revisit_released(self, holds: list[GcHold]) -> None:
        """Go back to the first row that was skipped for a hold which has ended or narrowed."""
        assert self._read_to is not None
        for hold in self._skipped.keys() - holds:
            index = min(self._skipped.pop(hold), self._read_to.index)
            self._read_to = ForgottenBlob(index=index, blob=BlobId(b""))

    async def _unlink(self, blob: BlobId) -> None:
        """Unlink a blob. A pinned blob or a failure is retried after another delay.

        The next inventory may be a day away.
        """
        self._kept.append((self._clock.monotonic(), blob))
        if await self._files.drop(blob):
            self._kept.pop()

    async def remove_stale_partials(self) -> None:
        """Delete abandoned partial downloads, except those of blobs that no member holds."""
        now = self._clock.monotonic()
        if now < self._partials_at_s:
            return
        self._partials_at_s = now + _PARTIALS_S
        begun = await self._files.begun()
        # The read barrier stops a node without a leader from deleting anything, because that node
        # may be all that ``sos recover`` has to work with.
        only = await self._access.read(partial(self._unheld, begun)) if begun else set()
        await self._files.remove_stale_partials(but=only)

    def _unheld(self, blobs: list[BlobId], view: View) -> set[BlobId]:
        records = filter(None, map(view.blob_file, blobs))
        redundancy = self._members.redundancy(placement_policy(view))
        return {one.blob for one in records if redundancy.of(one.scheme).is_lost(one.nodes)}

    async def _remove_expired_files(self) -> None:
        now = self._clock.monotonic()
        if now >= self._expire_at_s:
            self._expire_at_s = now + _EXPIRY_S
            await self._files.remove_expired_pins()
            await self._remove_unread()

    async def clean_quarantine(self) -> None:
        """Delete quarantined files once the blob is restored or deleted."""
        now = self._clock.monotonic()
        if now < self._clean_at_s:
            return
        self._clean_at_s = now + _QUARANTINE_S
        bad = await self._files.quarantined()
        for start in range(0, len(bad), _PAGE):
            page = bad[start : start + _PAGE]
            absent = set(await self._files.absent([copy.blob for copy in page]))
            needless = await self._durably_needless(page, absent)
            waiting = await self._wait_for_repair(absent)
            await self._files.remove_quarantined(
                [copy for copy in needless if copy.blob not in waiting]
            )

    async def _durably_needless(
        self, page: list[QuarantinedFile], absent: set[BlobId]
    ) -> list[QuarantinedFile]:
        # Use a read barrier, because stale rows may list replicas that have since been lost.
        index, needless = await self._access.read(
            lambda view: (view.applied_index, self._needless(page, absent, view))
        )
        if not needless:
            return []
        await self._access.wait_until_durable(index)
        # A replica may have been lost during the wait.
        return await self._access.read(partial(self._needless, needless, absent))

    async def _wait_for_repair(self, absent: set[BlobId]) -> set[BlobId]:
        """Return the blobs whose replacement fits on the disk beside the quarantined file.

        Those files are kept, because only a completed repair proves that the other replicas are
        valid. While R is a number, the replacement may go to any node, and ``_needless`` waits.
        """
        if self._access.peek(placement_policy).replicas is not None:
            return set()
        records = self._access.peek(lambda view: [view.blob_file(blob) for blob in absent])
        sizes = {one.blob: one.size_bytes for one in filter(None, records) if one.is_replicated}
        return set(await self._files.repairable(sizes))

    def _needless(
        self, page: list[QuarantinedFile], absent: set[BlobId], view: View
    ) -> list[QuarantinedFile]:
        limit = id_prefix(view.gc_watermark())
        redundancy = self._members.redundancy(placement_policy(view))
        is_held = view.hold_index() is not None
        found = []
        for copy in page:
            record = view.blob_file(copy.blob)
            if record is None:
                is_needed = is_held or copy.blob >= limit
            elif record.scheme is not None:
                is_needed = not redundancy.of(record.scheme).is_restored(record.nodes)
            elif record.parent is not None:  # A rebuilt fragment has another id.
                is_needed = copy.blob in absent
            else:
                holders = set(record.holders)
                if copy.blob in absent:  # The loss may not have reached the catalog yet.
                    holders.discard(self._access.link.state.node)
                is_needed = not redundancy.is_restored(holders)
            if not is_needed:
                found.append(copy)
        return found

    async def sweep(self) -> None:
        """Unlink the orphans that the inventory has found.

        Orphans get the same delay as deleted blobs, because an old blob that was deleted a moment
        ago also looks like an orphan. For the same reason, they wait for every hold that began
        before they were found.
        """
        now = self._clock.monotonic()
        while self._orphans and now - self._orphans[0][0] >= self._unlink_delay_s:
            _, index, blob = self._orphans[0]
            if self._before_holds(index) < index or await self._access.durable(index) < index:
                return
            self._orphans.popleft()
            if not await self._files.absent([blob]) and await self._files.drop(blob):
                log.info("upkeep.orphan.swept", blob=blob.hex())

    def needs_sweep(self) -> bool:
        """Return whether an inventory may find orphans that the last one could not."""
        watermark = self._access.peek(lambda view: view.gc_watermark())
        return not self._orphans and (self.has_overflowed or watermark > self._swept_watermark)

    def begin_sweep(self) -> bool:
        """Return whether an inventory that begins now is to hand over its orphans."""
        if self._orphans:  # The inventory would find the same files again.
            return False
        self.has_overflowed = False
        if self._has_only_copy():
            log.warning(
                "upkeep.sweep.skipped", why="the quarantine has the only copy of some writes"
            )
            return False
        return True

    def add_orphans(self, blobs: list[BlobId]) -> None:
        """Queue those of ``blobs`` that are unreferenced and below the applied GC watermark."""
        limit = id_prefix(self._access.peek(lambda view: view.gc_watermark()))
        below = [blob for blob in blobs if blob < limit]
        if not below or self._has_only_copy():
            return
        if len(self._orphans) >= _ORPHANS_MAX:
            self.has_overflowed = True
            return
        index, unnamed = self._access.peek(partial(_unnamed, blobs=below))
        found_at = self._clock.monotonic()
        self._orphans.extend((found_at, index, blob) for blob in unnamed)

    def end_sweep(self, watermark: int) -> None:
        """Note that an inventory has looked at every file below ``watermark``."""
        self._swept_watermark = watermark

    async def abandon_fragments(self) -> None:
        """While space is short, hand a crashed encoder's files to the sweep ahead of the watermark.

        The wait only spares the work of a live encoder. Safety comes from the log, which puts the
        encoder's commit either before the tombstones or, to be refused, after them.
        """
        began_s = self._clock.monotonic()
        if began_s < self._search_at_s or self._orphans:
            return
        wait_s = _ABANDON_DELAYS * self._unlink_delay_s
        self._search_at_s = began_s + wait_s
        if not self._access.peek(_may_abandon) or self._has_only_copy():
            return
        while self._unlisted:
            await self._abandon(self._unlisted[-MARKS_MAX:])
            del self._unlisted[-MARKS_MAX:]
        free_bytes = await self._files.least_free_bytes()
        state = (free_bytes // MIB, self._access.peek(lambda view: view.counters().blob_bytes))
        if free_bytes < AMPLE_BYTES and state != self._searched:
            began_s = self._clock.monotonic()
            self._unlisted = await self._unlisted_fragments()
            self._searched = state
            now = self._clock.monotonic()
            pause_s = (
                self._abandon_wait_s if self._unlisted else _SEARCH_PAUSE_FACTOR * (now - began_s)
            )
            self._search_at_s = now + max(wait_s, pause_s)

    async def _unlisted_fragments(self) -> list[BlobId]:
        """Look only at the files from the watermark on. The inventory finds the older ones."""
        watermark, blob_count = self._access.peek(
            lambda view: (view.gc_watermark(), view.counters().blob_count)
        )
        listing = LocalListing(self._files, blob_count)
        window = await listing.window(id_prefix(watermark), b"\xff", nullcontext)
        found: list[BlobId] = []
        while page := list(islice(window.ids, _PAGE)):
            found += self._access.peek(partial(_unnamed, blobs=[*filter(is_fragment_id, page)]))[1]
            await asyncio.sleep(0)  # Yield to client requests.
        return found

    async def _abandon(self, blobs: list[BlobId]) -> None:
        unused = self._access.peek(lambda view: [b for b in blobs if id_refusal(view, b) is None])
        if unused:
            await self._access.propose(AbandonFragments(blobs=tuple(unused)))
            # The encoder may only have been slow, and must not lose every attempt.
            self._abandon_wait_s = min(2 * self._abandon_wait_s, _ABANDON_WAIT_S_MAX)
        index, orphans = await self._access.read(partial(_never_named, blobs=blobs))
        self._orphans.extend((self._clock.monotonic(), index, blob) for blob in orphans)


def _may_abandon(view: View) -> bool:
    """The command must not raise the level, which would rule out a downgrade."""
    return view.level() >= LEVEL_PROTECTION and placement_policy(view).may_have_fragments


def _never_named(view: View, blobs: list[BlobId]) -> tuple[int, list[BlobId]]:
    return _unnamed(view, [blob for blob in blobs if id_refusal(view, blob) is not None])


def _unnamed(view: View, blobs: list[BlobId]) -> tuple[int, list[BlobId]]:
    return view.applied_index, [blob for blob in blobs if view.blob_file(blob) is None]
