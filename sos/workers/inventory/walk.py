"""Merges a member's files with the catalog's blob rows in id order, and records the differences.

A listing is older than the rows, so each difference is checked again before it counts. A blob on
which both agree costs no lookup, unless ``sizes`` samples it.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

from sos.base.errors import Unavailable
from sos.base.limits import RESYNC_BATCH_BLOBS
from sos.catalog.rules.placement import placement_policy
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.catalog.store.holdings import read_holdings
from sos.catalog.store.views import View
from sos.workers.resync.protocol import Outcomes

if TYPE_CHECKING:
    from sos.blob.rate_limit import DiskStep
    from sos.service.catalog_access.client import CatalogClient
    from sos.workers.inventory.listing import Listing, Window
    from sos.workers.inventory.sizes import SizeCheck
    from sos.workers.repair.messages import Counts

_ROWS: Final = 1024  # A page blocks the gateway for a few milliseconds.
_PAUSE_S: Final = 0.002  # Client requests run between the pages.
_BATCH_PAGES: Final = 64  # Scattered differences of so many pages share a replica report.

# Verifies a member's files of some blobs, and corrects the catalog.
Verify = Callable[[Sequence[BlobId]], AsyncGenerator[Outcomes, None]]


class Incomplete(Unavailable):
    """A walk has reached its end, but the state of some files is unknown."""


@dataclass(slots=True, kw_only=True)
class InventoryWalk:
    """One walk over the files of ``node``, which keeps ``counts`` current.

    Under full replication, the totals include the blobs for which ``node`` is not listed. Repair
    looks at those, and verifies any file that it finds.
    """

    node: NodeId
    access: CatalogClient
    listing: Listing
    verify: Verify
    counts: Counts
    step: DiskStep = nullcontext
    sizes: SizeCheck | None = None  # Only a node's own files have known sizes.
    on_unreferenced: Callable[[list[BlobId]], None] | None = None  # Gets the files without a row.
    # Gets an id up to which every difference is recorded.
    on_position: Callable[[bytes], Awaitable[None]] | None = None
    _disputed: list[BlobRecord] = field(default_factory=list, init=False)
    _error: str = field(default="", init=False)

    async def run(self, after: bytes, through: bytes) -> None:
        """Call this after a read barrier. Raises: Incomplete, Unavailable."""
        while after < through:
            # No variable keeps a window alive while the next one is read.
            after = await self._merge(after, await self.listing.window(after, through, self._step))
        if self._error:
            raise Incomplete(self._error)

    @asynccontextmanager
    async def _step(self) -> AsyncGenerator[None, None]:
        async with self.step():
            yield
        self.counts.examined += 1  # A long listing must not look like a stalled job.
        await asyncio.sleep(_PAUSE_S)

    async def _merge(self, after: bytes, window: Window) -> bytes:
        for why in window.unreadable.values():
            self._error = f"a blob directory cannot be listed: {why}"
        if self.sizes:
            for disk, directories in window.disks.items():
                await self.sizes.run(disk, directories, self._step, self._correct)
            self._error = self._error or self.sizes.error
        files: list[BlobId] = []
        page_count = 0
        while after < window.through:
            async with self._step():
                files += islice(window.ids, _ROWS - len(files))
                through = files[-1] if len(files) == _ROWS else window.through
                held, after = self.access.peek(partial(self._read_rows, after, through))
                file_count = bisect_right(files, after)
                differing = held.symmetric_difference(files[:file_count])
                del files[:file_count]
                if suspects := [blob for blob in differing if blob[-1] not in window.unreadable]:
                    await self._recheck(sorted(suspects))
            page_count += 1
            is_due = page_count % _BATCH_PAGES == 0 or after == window.through
            if is_due or len(self._disputed) >= RESYNC_BATCH_BLOBS:
                await self._record_disputed()
                if self.on_position and not self._error:
                    await self.on_position(after)
        return after

    def _read_rows(self, after: bytes, through: bytes, view: View) -> tuple[set[BlobId], bytes]:
        page = read_holdings(view, self.node, after, through, _ROWS)
        self.counts.examined += page.row_count
        if placement_policy(view).replicas is None:
            self.counts.blobs_total += len(page.lacking_sizes)
            self.counts.bytes_total += sum(page.lacking_sizes)
        return page.held, page.through

    async def _recheck(self, suspects: list[BlobId]) -> None:
        """Keep the blobs that the member is listed for but lacks, or has without being listed."""
        rows = self.access.peek(lambda view: {blob: view.blob_file(blob) for blob in suspects})
        unreferenced = [blob for blob, record in rows.items() if record is None]
        if unreferenced and self.on_unreferenced:
            self.on_unreferenced(unreferenced)
        is_full_replication = self.access.peek(placement_policy).replicas is None
        records = [
            record
            for record in filter(None, rows.values())
            if self.node in record.holders or not (is_full_replication and record.is_replicated)
        ]
        absent = set(await self.listing.absent([record.blob for record in records]))
        self._disputed += (
            record for record in records if (record.blob in absent) == (self.node in record.holders)
        )

    async def _correct(self, records: Sequence[BlobRecord]) -> None:
        self._disputed += records
        await self._record_disputed()

    async def _record_disputed(self) -> None:
        while batch := self._disputed[:RESYNC_BATCH_BLOBS]:
            del self._disputed[:RESYNC_BATCH_BLOBS]
            sizes = {record.blob: record.size_bytes for record in batch}
            self.counts.blobs_total += len(sizes)
            self.counts.bytes_total += sum(sizes.values())
            async with aclosing(self.verify([*sizes])) as pages:
                async for page in pages:
                    for blob in sizes.keys() & {pulled.blob for pulled in page.pulled}:
                        self.counts.blobs_done += 1
                        self.counts.bytes_done += sizes.pop(blob)
            if sizes:  # One unreadable file must not hide the losses after it.
                self._error = f"{self.node} returned no result for {len(sizes)} blobs"
