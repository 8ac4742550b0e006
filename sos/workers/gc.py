"""Garbage collection of a node's blob files: deleted blobs, orphans and the quarantine.

The collector unlinks a blob's file only if the local applied catalog proves that no command can
reference the file again. There are three such proofs:

1. The blob is deleted ("forgotten"): a committed command dropped its last reference.
2. The file is an orphan: it is unreferenced, and its id is below the GC watermark.
3. The file is a fragment for which ``AbandonFragments`` has committed a tombstone. This lets a node
   with less than 7.5 GiB free reclaim the files of a crashed encoder after 40 s, where the
   watermark takes hours.

In each case the file also stays while a backup's hold may need it, and until the catalog that gave
the proof is durable. A quarantined file is also deleted once its blob has enough replicas again.
See docs/internals/blob-lifecycle.md, "Garbage collection".
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from copy import replace
from functools import partial
from itertools import islice
from typing import Final

from sos.base.errors import DiskFull, OutcomeUnknown, Unavailable
from sos.base.free_space import AMPLE_BYTES
from sos.base.limits import MIB
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.base.timing.ticks import until_tick_s
from sos.blob.ids import id_prefix, is_fragment_id
from sos.blob.store.files import BlobFiles
from sos.blob.store.quarantine import QuarantinedFile
from sos.catalog.rules.replicas.new_files import id_refusal
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.backups import GcHold
from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.model import BlobId
from sos.catalog.schema.replicas.erasure import MARKS_MAX, AbandonFragments
from sos.catalog.schema.results import ForgottenBlob
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient
from sos.service.replicas.peers import MemberAddresses
from sos.workers.inventory.listing import LocalListing

_PAGE: Final = 1000
_POLL_S: Final = 1.0
_ORPHANS_MAX: Final = 200_000  # This is about 25 MB.
# A small store looks for orphans once per this many advances of the watermark.
_SWEEP_PERIODS: Final = 10
# A partial download is kept for at least this long.
_PARTIALS_S: Final = 600.0
_QUARANTINE_S: Final = 600.0  # The interval between cleanups of the quarantine.
_EXPIRY_S: Final = 60.0  # The interval between cleanups of pins and catalog snapshots.
# A live encoder is expected to commit its durable fragments within this many unlink delays.
_ABANDON_DELAYS: Final = 4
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

        ``has_only_copy`` returns whether a quarantined catalog has writes that no other catalog
        has. The files of those writes look like orphans, so no orphan is collected while it returns
        True.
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
        # Pairs of a time and the applied index at that time, oldest first. They show which
        # deletions were applied at least one unlink delay ago.
        self._applied_history: deque[tuple[float, int]] = deque()
        # The position in the table of deleted blobs. Every row up to here was unlinked, had no
        # file, is in ``_retries``, or was skipped for a hold in ``_first_skipped``. Rows from
        # before the watermark at the start are left to the sweep.
        self._handled_through: ForgottenBlob | None = None
        # For each hold that has kept a file, the log index of the first row that was skipped.
        self._first_skipped: dict[GcHold, int] = {}
        # Blobs that could not be unlinked, with the time of the attempt.
        self._retries: deque[tuple[float, BlobId]] = deque()
        self._swept_watermark = 0
        self.has_overflowed = False  # The last inventory found more orphans than the queue holds.
        self._partials_at_s = clock.monotonic()
        self._clean_at_s = clock.monotonic()
        self._expire_at_s = clock.monotonic()
        # Orphans, with the time and the applied index at which a sweep found them.
        self._orphans: deque[tuple[float, int, BlobId]] = deque()
        # The unreferenced fragments that the last search found.
        self._suspect_fragments: list[BlobId] = []
        # The free MiB and the catalog's blob bytes at the last search. While both are unchanged,
        # the node is idle and another search would find nothing new.
        self._usage_at_search = (0, 0)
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
        await self._expire_pins_and_snapshots()
        await self.clean_quarantine()

    async def _repeat(self, work: Callable[[], Awaitable[None]]) -> None:
        while True:
            await asyncio.sleep(until_tick_s(self.poll_interval_s))
            try:
                await work()
            except (Unavailable, OutcomeUnknown, DiskFull) as error:
                log.warning("upkeep.paused", why=str(error))
            # After either error, garbage stays on the disk, but no referenced blob is affected.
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
        # After a start, skip the deletions from before the watermark. Any files that they left are
        # orphans by now, and the first sweep finds them.
        if self._handled_through is None:
            self._handled_through = ForgottenBlob(
                index=self._cap_at_oldest_hold(watermark), blob=BlobId(b"")
            )
        if not self._applied_history or self._applied_history[-1][1] != index:
            self._applied_history.append((now, index))
        due_before = now - self._unlink_delay_s
        while len(self._applied_history) > 1 and self._applied_history[1][0] <= due_before:
            self._applied_history.popleft()
        for _ in range(len(self._retries)):
            if self._retries[0][0] > due_before:
                break
            await self._unlink(self._retries.popleft()[1])
        if self._applied_history[0][0] <= due_before:
            await self._unlink_up_to(self._applied_history[0][1])

    def _cap_at_oldest_hold(self, index: int) -> int:
        """Return the applied ``index``, or the index of the oldest hold if that is lower.

        No backup needs a blob that was unreferenced at the returned index. That stays true, because
        a new hold begins above every applied index.
        """
        hold_index = self._access.peek(lambda view: view.hold_index())
        return index if hold_index is None else min(index, hold_index)

    async def _unlink_up_to(self, index: int) -> None:
        """Unlink the files of the blobs deleted up to ``index``, unless a hold keeps them.

        One call has no limit on the number of files, because clients could otherwise delete faster
        than the collector unlinks. The call stops at the first deletion that is not durable yet.
        """
        # Reading the holds once is enough. A hold that begins later has a higher index than these
        # deletions, and an existing hold can only narrow. The count of renewals is cleared so that
        # a renewed hold still equals its key in ``_first_skipped``.
        backups = self._access.peek(lambda view: view.backups())
        holds = [replace(hold, renewals=0) for hold in backups.holds]
        self._revisit_released(holds)
        while True:
            page = self._access.peek(lambda view: view.forgotten(self._handled_through, _PAGE))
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
                self._handled_through = row
                await self._unlink(row.blob)
            self._handled_through = due[-1]

    def _skip_if_held(self, row: ForgottenBlob, holds: list[GcHold]) -> bool:
        """Return whether a hold keeps the file of ``row``. If so, remember the row for later."""
        # A fragment is judged by the age of its parent. A blob in a backup's snapshot may be
        # encoded or repaired later, and the backup then reads fragments that are newer than the
        # snapshot.
        first_index = first_index_of(row.blob) if row.parent_index is None else row.parent_index
        for hold in holds:
            if hold.keeps(first_index, row.index):
                self._first_skipped[hold] = min(row.index, self._first_skipped.get(hold, row.index))
                return True
        return False

    def _revisit_released(self, holds: list[GcHold]) -> None:
        """Go back to the first row that was skipped for a hold which has ended or narrowed."""
        assert self._handled_through is not None
        for hold in self._first_skipped.keys() - holds:
            index = min(self._first_skipped.pop(hold), self._handled_through.index)
            self._handled_through = ForgottenBlob(index=index, blob=BlobId(b""))

    async def _unlink(self, blob: BlobId) -> None:
        """Unlink a blob's file. If it is pinned or the call fails, retry after another delay.

        Without the retry, the file would stay until the next inventory, which may be a day away.
        """
        # Queue the retry first, so that an exception leaves it queued.
        self._retries.append((self._clock.monotonic(), blob))
        if await self._files.drop(blob):
            self._retries.pop()

    async def remove_stale_partials(self) -> None:
        """Delete abandoned partial downloads, except those of lost blobs, which have no replica."""
        now = self._clock.monotonic()
        if now < self._partials_at_s:
            return
        self._partials_at_s = now + _PARTIALS_S
        downloads = await self._files.partial_downloads()
        # The read barrier fails on a node without a leader, which therefore deletes nothing. That
        # node may be the only one that ``sos recover`` has to work with.
        lost = await self._access.read(partial(self._lost_among, downloads)) if downloads else set()
        await self._files.remove_stale_partials(but=lost)

    def _lost_among(self, blobs: list[BlobId], view: View) -> set[BlobId]:
        records = filter(None, map(view.blob_file, blobs))
        redundancy = self._members.redundancy(placement_policy(view))
        return {
            record.blob for record in records if redundancy.of(record.scheme).is_lost(record.nodes)
        }

    async def _expire_pins_and_snapshots(self) -> None:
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
        quarantined = await self._files.quarantined()
        for start in range(0, len(quarantined), _PAGE):
            page = quarantined[start : start + _PAGE]
            absent = set(await self._files.absent([file.blob for file in page]))
            obsolete = await self._confirm_obsolete(page, absent)
            awaiting_repair = await self._awaiting_repair(absent)
            await self._files.remove_quarantined(
                [file for file in obsolete if file.blob not in awaiting_repair]
            )

    async def _confirm_obsolete(
        self, page: list[QuarantinedFile], absent: set[BlobId]
    ) -> list[QuarantinedFile]:
        """Return the files that are obsolete both before and after the catalog becomes durable."""
        # Use a read barrier, because stale rows may list replicas that have since been lost.
        index, obsolete = await self._access.read(
            lambda view: (view.applied_index, self._obsolete_among(page, absent, view))
        )
        if not obsolete:
            return []
        await self._access.wait_until_durable(index)
        # A replica may have been lost during the wait.
        return await self._access.read(partial(self._obsolete_among, obsolete, absent))

    async def _awaiting_repair(self, absent: set[BlobId]) -> set[BlobId]:
        """Return the ``absent`` blobs whose replacement fits on the disk beside the corrupt file.

        Their quarantined files are kept, because only a completed repair proves that the other
        replicas are valid. This applies only to full replication. With a fixed replica count the
        replacement may go to any node, and ``_obsolete_among`` waits for the full count instead.
        """
        if self._access.peek(placement_policy).replicas is not None:
            return set()
        records = self._access.peek(lambda view: [view.blob_file(blob) for blob in absent])
        sizes = {
            record.blob: record.size_bytes
            for record in filter(None, records)
            if record.is_replicated
        }
        return set(await self._files.repairable(sizes))

    def _obsolete_among(
        self, page: list[QuarantinedFile], absent: set[BlobId], view: View
    ) -> list[QuarantinedFile]:
        """Return the quarantined files that no read, repair or backup can need any more.

        ``absent`` has the blobs for which this node has no file outside the quarantine.
        """
        watermark_id = id_prefix(view.gc_watermark())
        redundancy = self._members.redundancy(placement_policy(view))
        has_hold = view.hold_index() is not None
        obsolete = []
        for file in page:
            record = view.blob_file(file.blob)
            if record is None:
                # A backup may still read the blob. From the watermark on, its command may also be
                # yet to commit.
                is_needed = has_hold or file.blob >= watermark_id
            elif record.scheme is not None:
                is_needed = not redundancy.of(record.scheme).is_restored(record.nodes)
            elif record.parent is not None:
                # The file is a fragment that its parent still references. A rebuilt fragment gets
                # another id, so this one has not been replaced on another member.
                is_needed = file.blob in absent
            else:
                holders = set(record.holders)
                if file.blob in absent:  # The loss may not have reached the catalog yet.
                    holders.discard(self._access.link.state.node)
                is_needed = not redundancy.is_restored(holders)
            if not is_needed:
                obsolete.append(file)
        return obsolete

    async def sweep(self) -> None:
        """Unlink the orphans that the inventory has found.

        Orphans get the same delay as deleted blobs, because an old blob that was deleted a moment
        ago also looks like an orphan. For the same reason, they wait for every hold that began
        before they were found.
        """
        now = self._clock.monotonic()
        while self._orphans and now - self._orphans[0][0] >= self._unlink_delay_s:
            _, index, blob = self._orphans[0]
            may_be_held = self._cap_at_oldest_hold(index) < index
            if may_be_held or await self._access.durable(index) < index:
                return
            self._orphans.popleft()
            if not await self._files.absent([blob]) and await self._files.drop(blob):
                log.info("upkeep.orphan.swept", blob=blob.hex())

    def needs_sweep(self) -> bool:
        """Return whether an inventory may find orphans that the last one could not.

        It may once the queue is empty, if the watermark has advanced or the queue had overflowed.
        """
        watermark = self._access.peek(lambda view: view.gc_watermark())
        return not self._orphans and (self.has_overflowed or watermark > self._swept_watermark)

    def begin_sweep(self) -> bool:
        """Return whether an inventory that begins now should pass orphans to ``add_orphans``.

        If the queue is empty, this also resets ``has_overflowed``.
        """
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
        """Queue the ``blobs`` that are unreferenced and below the applied GC watermark.

        An unreferenced file from the watermark on may be an upload whose command is yet to commit.
        Nothing is queued while ``has_only_copy`` holds. A full queue only sets ``has_overflowed``.
        """
        limit = id_prefix(self._access.peek(lambda view: view.gc_watermark()))
        below = [blob for blob in blobs if blob < limit]
        if not below or self._has_only_copy():
            return
        if len(self._orphans) >= _ORPHANS_MAX:
            self.has_overflowed = True
            return
        index, orphans = self._access.peek(partial(_unreferenced, blobs=below))
        found_at = self._clock.monotonic()
        self._orphans.extend((found_at, index, blob) for blob in orphans)

    def end_sweep(self, watermark: int) -> None:
        """Note that an inventory has looked at every file below ``watermark``."""
        self._swept_watermark = watermark

    async def abandon_fragments(self) -> None:
        """While space is short, queue a crashed encoder's fragments as orphans early.

        One call searches for unreferenced fragments. A later call commits tombstones for those that
        are still unreferenced. The wait between the calls only avoids wasting the work of a live
        encoder. Safety comes from the log: if the encoder's command comes before the tombstones,
        the fragments get none, and if it comes after them, apply rejects the command.
        """
        began_s = self._clock.monotonic()
        if began_s < self._search_at_s or self._orphans:
            return
        wait_s = _ABANDON_DELAYS * self._unlink_delay_s
        self._search_at_s = began_s + wait_s
        if not self._access.peek(placement_policy).may_have_fragments or self._has_only_copy():
            return
        while self._suspect_fragments:
            await self._abandon(self._suspect_fragments[-MARKS_MAX:])
            del self._suspect_fragments[-MARKS_MAX:]
        free_bytes = await self._files.least_free_bytes()
        usage = (free_bytes // MIB, self._access.peek(lambda view: view.counters().blob_bytes))
        if free_bytes < AMPLE_BYTES and usage != self._usage_at_search:
            began_s = self._clock.monotonic()
            self._suspect_fragments = await self._find_unreferenced_fragments()
            self._usage_at_search = usage
            now = self._clock.monotonic()
            pause_s = (
                self._abandon_wait_s
                if self._suspect_fragments
                else _SEARCH_PAUSE_FACTOR * (now - began_s)
            )
            self._search_at_s = now + max(wait_s, pause_s)

    async def _find_unreferenced_fragments(self) -> list[BlobId]:
        """Search the files from the watermark on. The inventory finds the older orphans."""
        watermark, blob_count = self._access.peek(
            lambda view: (view.gc_watermark(), view.counters().blob_count)
        )
        listing = LocalListing(self._files, blob_count)
        window = await listing.window(id_prefix(watermark), b"\xff", nullcontext)
        found: list[BlobId] = []
        while page := list(islice(window.ids, _PAGE)):
            found += self._access.peek(
                partial(_unreferenced, blobs=[*filter(is_fragment_id, page)])
            )[1]
            await asyncio.sleep(0)  # Yield to client requests.
        return found

    async def _abandon(self, blobs: list[BlobId]) -> None:
        """Commit tombstones for the unused ids, and queue the files that no command can list."""
        unused = self._access.peek(
            lambda view: [blob for blob in blobs if id_refusal(view, blob) is None]
        )
        if unused:
            await self._access.propose(AbandonFragments(blobs=tuple(unused)))
            # The encoder may only have been slow. Wait longer each time, so that one of its
            # attempts eventually commits.
            self._abandon_wait_s = min(2 * self._abandon_wait_s, _ABANDON_WAIT_S_MAX)
        index, orphans = await self._access.read(partial(_permanently_unreferenced, blobs=blobs))
        self._orphans.extend((self._clock.monotonic(), index, blob) for blob in orphans)


def _permanently_unreferenced(view: View, blobs: list[BlobId]) -> tuple[int, list[BlobId]]:
    """Like ``_unreferenced``, but only for the ids that apply would reject in any later command."""
    return _unreferenced(view, [blob for blob in blobs if id_refusal(view, blob) is not None])


def _unreferenced(view: View, blobs: list[BlobId]) -> tuple[int, list[BlobId]]:
    """Return the applied index, and the ``blobs`` that have no row at that index."""
    return view.applied_index, [blob for blob in blobs if view.blob_file(blob) is None]
