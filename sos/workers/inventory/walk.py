"""Merges a member's files with the catalog's blob rows in id order, and records the differences.

The directories are listed before the rows are read, so an upload or a deletion in between looks
like a difference. Each difference is therefore checked again against the current row and the disk.
A blob on which listing and row agree costs no lookup, unless ``sizes`` samples it.
"""

import asyncio
from bisect import bisect_right
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Final

from sos.base.errors import Unavailable
from sos.base.limits import RESYNC_BATCH_BLOBS
from sos.blob.rate_limit import DiskStep
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.catalog.store.reading.holdings import read_holdings
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient
from sos.workers.inventory.listing import LocalListing, Window
from sos.workers.inventory.sizes import SizeCheck
from sos.workers.repair.messages import Counts
from sos.workers.resync.protocol import Outcomes

_ROWS: Final = 1024  # A page blocks the gateway for a few milliseconds.
_PAUSE_S: Final = 0.002  # Client requests run between the pages.
_BATCH_PAGES: Final = 64  # The differences found in up to this many pages share a replica report.

# Verifies a member's files of some blobs, and corrects the catalog.
Verify = Callable[[Sequence[BlobId]], AsyncGenerator[Outcomes]]


class Incomplete(Unavailable):
    """A walk has reached its end, but the state of some files is unknown."""


class Unreported(Incomplete):
    """A walk is incomplete only because a report failed, as during an election or a restart."""


@dataclass(slots=True, kw_only=True)
class InventoryWalk:
    """One walk over the files of ``node``, which keeps ``counts`` current.

    Under full replication, the walk skips the blobs for which ``node`` is not listed. The repair
    that follows pulls them, or verifies a file that is already there.
    """

    node: NodeId
    access: CatalogClient
    listing: LocalListing
    verify: Verify
    counts: Counts
    step: DiskStep = nullcontext
    sizes: SizeCheck | None = None  # Only a node's own files have known sizes.
    # Called with the files that have no row, which may be orphans.
    on_unreferenced: Callable[[list[BlobId]], None] | None = None
    # Called with an id up to which every difference is recorded in the catalog.
    on_position: Callable[[bytes], Awaitable[None]] | None = None
    _mismatched: list[BlobRecord] = field(default_factory=list, init=False)
    _error: str = field(default="", init=False)
    _has_report_failed: bool = field(default=False, init=False)

    async def run(self, after: bytes, through: bytes) -> None:
        """Compare the ids above ``after`` and up to ``through``. Call this after a read barrier.

        Raises: Incomplete, Unavailable.
        """
        while after < through:
            # The window is not assigned to a variable, so it is freed before the next one is read.
            after = await self._merge(after, await self.listing.window(after, through, self._step))
        if self._error:
            raise Incomplete(self._error)
        if self._has_report_failed:
            raise Unreported("a replica report did not commit")

    @asynccontextmanager
    async def _step(self) -> AsyncGenerator[None]:
        """Run the block within ``step``, then count it as progress and pause for clients."""
        async with self.step():
            yield
        self.counts.examined += 1  # A long listing must not look like a stalled job.
        await asyncio.sleep(_PAUSE_S)

    async def _merge(self, after: bytes, window: Window) -> bytes:
        """Compare ``window`` with the rows, a page at a time, and return the id at its end.

        The size check runs first. After each batch of pages, the member verifies the differences,
        and ``on_position`` gets the position unless an error has occurred.
        """
        for why in window.unreadable.values():
            self._error = f"a blob directory cannot be listed: {why}"
        if self.sizes:
            for disk, directories in window.disks.items():
                await self.sizes.run(disk, directories, self._step, self._verify_now)
            self._error = self._error or self.sizes.error
        files: list[BlobId] = []
        page_count = 0
        while after < window.through:
            async with self._step():
                files += islice(window.ids, _ROWS - len(files))
                through = files[-1] if len(files) == _ROWS else window.through
                listed, after = self.access.peek(partial(self._read_rows, after, through))
                file_count = bisect_right(files, after)
                differing = listed.symmetric_difference(files[:file_count])
                del files[:file_count]
                # The last byte of an id names its directory. The files of an unreadable directory
                # are unknown, and must not be reported as lost.
                if suspects := [blob for blob in differing if blob[-1] not in window.unreadable]:
                    await self._recheck(sorted(suspects))
            page_count += 1
            is_due = page_count % _BATCH_PAGES == 0 or after == window.through
            if is_due or len(self._mismatched) >= RESYNC_BATCH_BLOBS:
                await self._verify_mismatched()
                if self.on_position and not self._error and not self._has_report_failed:
                    await self.on_position(after)
        return after

    def _read_rows(self, after: bytes, through: bytes, view: View) -> tuple[set[BlobId], bytes]:
        """Return the blobs that one page of rows lists on the node, and the page's end.

        The page is also added to ``counts``.
        """
        page = read_holdings(view, self.node, after, through, _ROWS)
        self.counts.examined += page.row_count
        return page.held, page.through

    async def _recheck(self, suspects: list[BlobId]) -> None:
        """Queue each suspect for verification if its row and the disk still disagree.

        The suspects that have no row go to ``on_unreferenced`` instead.
        """
        rows = self.access.peek(lambda view: {blob: view.blob_file(blob) for blob in suspects})
        unreferenced = [blob for blob, record in rows.items() if record is None]
        if unreferenced and self.on_unreferenced:
            self.on_unreferenced(unreferenced)
        is_full_replication = self.access.peek(placement_policy).replicas is None
        records = []
        for record in filter(None, rows.values()):
            # Under full replication, repair verifies each of the member's unlisted replicas.
            is_left_to_repair = is_full_replication and record.is_replicated
            if self.node in record.holders or not is_left_to_repair:
                records.append(record)
        absent = set(await self.listing.absent([record.blob for record in records]))
        for record in records:
            is_listed = self.node in record.holders
            has_file = record.blob not in absent
            if is_listed != has_file:
                self._mismatched.append(record)

    async def _verify_now(self, records: Sequence[BlobRecord]) -> None:
        self._mismatched += records
        await self._verify_mismatched()

    async def _verify_mismatched(self) -> None:
        """Have the member verify the queued blobs, which makes it report its gains and losses."""
        while batch := self._mismatched[:RESYNC_BATCH_BLOBS]:
            del self._mismatched[:RESYNC_BATCH_BLOBS]
            unanswered = {record.blob: record.size_bytes for record in batch}
            self.counts.blobs_total += len(unanswered)
            self.counts.bytes_total += sum(unanswered.values())
            has_report_failed = False
            async with aclosing(self.verify([*unanswered])) as pages:
                async for page in pages:
                    has_report_failed = page.has_report_failed
                    for blob in unanswered.keys() & {pulled.blob for pulled in page.pulled}:
                        self.counts.blobs_done += 1
                        self.counts.bytes_done += unanswered.pop(blob)
            if has_report_failed:
                self._has_report_failed = True
            elif unanswered:  # Continue, so that one unreadable file hides no later losses.
                self._error = f"{self.node} returned no result for {len(unanswered)} blobs"
