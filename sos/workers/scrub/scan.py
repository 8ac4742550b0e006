"""Reads and verifies the local replicas and then the catalog rows, for one scrub pass."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, nullcontext
from typing import TYPE_CHECKING, Final

from sos.base.errors import Corruption, DiskFull, first_error
from sos.base.limits import (
    KIB,
    SCRUB_FILE_BYTES_MIN,
    SCRUB_PARALLEL,
)
from sos.base.reporting.telemetry import RateLimitedLog
from sos.blob.rate_limit import DiskBudget, TokenBucket
from sos.blob.store.reader import Unreadable
from sos.blob.store.verify import (
    SLICE_BYTES,
    Checked,
    Expected,
    ReplicaState,
    groups,
    result_of_error,
)
from sos.catalog.schema import keys
from sos.catalog.schema.model import BlobRecord
from sos.workers.scrub.state import Position

if TYPE_CHECKING:
    from sos.service.catalog_access.client import CatalogClient

from sos.base.timing.clock import Clock
from sos.blob.store.verify import Checker
from sos.catalog.schema.model import NodeId
from sos.catalog.store.reading.views import View
from sos.workers.scrub.progress import ScrubProgress
from sos.workers.scrub.repair import PAGE_ROWS, ScrubRepairer

# Small rows cost CPU time rather than disk time. Counted by their size alone, the rows of empty
# objects would take a quarter of the gateway's time at the default rate.
_PAGE_BYTES_MIN: Final = PAGE_ROWS * KIB


class ScrubScanner:
    """Runs scrub passes and hands each bad replica to the repairer."""

    def __init__(
        self,
        *,
        access: CatalogClient,
        checker: Checker,
        progress: ScrubProgress,
        repairer: ScrubRepairer,
        budget: DiskBudget,
        scan_catalog: Callable[[], Awaitable[None]],
        self_id: NodeId,
        clock: Clock,
    ) -> None:
        self._access = access
        self._checker = checker
        self._progress = progress
        self._repairer = repairer
        self._budget = budget
        self._scan_catalog = scan_catalog
        self._self_id = self_id
        self._limited_log = RateLimitedLog(clock)

    async def scan(self, position: Position, bucket: TokenBucket | None) -> None:
        """Verify the local replicas in id order and then the catalog records, from ``position``.

        ``bucket`` is the rate limiter, or None for a manual pass. Blobs written meanwhile wait for
        the next pass, because clients may write faster than scrub reads.
        """
        last = await self._query(position, lambda view: view.last_blob())
        position.bytes_total = self._progress.bytes_total()
        while await self._may_continue(position, bucket):
            if position.is_in_catalog:
                if not await self._check_records(position, bucket):
                    return
                continue
            await asyncio.sleep(0)  # Yield to client requests, even if no replica is read.
            async with self._step(bucket):
                page = await self._query(position, _blob_page(position.after))
            page = [record for record in page if record.blob <= last]
            local = [_expected(record) for record in page if self._self_id in record.holders]
            if bucket is None:
                await self._read_fast(local, position)
                await self._repairer.pull_unheld(page)
            else:
                await self._read_paced(local, position, bucket)
            position.is_in_catalog = len(page) < PAGE_ROWS
            position.after = b"" if position.is_in_catalog else page[-1].blob

    async def verify_catalog_checksum(self) -> None:
        """Detect a stale catalog page, whose records are each valid but out of date.

        The rate-limited pass skips this, because the long read transaction makes the catalog file
        grow by everything written meanwhile, and the file never shrinks.

        Raises: Unavailable. Any damage has then been reported to the core.
        """
        try:
            await self._scan_catalog()
        except Corruption as error:
            raise self._access.report_corruption(error) from error

    def _step(self, bucket: TokenBucket | None) -> AbstractAsyncContextManager[None]:
        """Return the context for one disk access. A manual pass ignores the budget of disk time."""
        return nullcontext() if bucket is None else self._budget.step()

    async def _may_continue(self, position: Position, bucket: TokenBucket | None) -> bool:
        """Return whether the pass should continue.

        A rate-limited pass waits here while a manual pass runs. If the manual pass completes, it
        has read everything, and the rate-limited pass ends.
        """
        if bucket is None:
            return True
        await self._progress.save_if_due()
        await self._progress.no_manual_pass.wait()
        if position is not self._progress.position:
            return False
        self._progress.mode = "paced"
        return True

    async def _check_records(self, position: Position, bucket: TokenBucket | None) -> bool:
        """Verify one page of catalog records. Return False after the last page.

        Raises: Unavailable. Any damage has then been reported to the core.
        """
        async with self._step(bucket):
            last, size_bytes = await self._query(
                position, lambda view: view.check_rows(position.after, PAGE_ROWS)
            )
        if bucket is not None:
            await bucket.take(size_bytes if last is None else max(size_bytes, _PAGE_BYTES_MIN))
        else:
            await asyncio.sleep(0)  # Yield to client requests.
        position.after = b"" if last is None else await self._within_table(position, last)
        return last is not None

    async def _within_table(self, position: Position, key: bytes) -> bytes:
        """Return where to continue after ``key``.

        Rows beyond the table's last key at the time that the scan entered it are skipped, so that a
        growing table cannot keep the pass running.
        """
        table = key[: keys.PREFIX_BYTES]
        if not position.table_end.startswith(table):
            position.table_end = await self._query(position, lambda view: view.last_key_of(table))
        return key if key < position.table_end else keys.behind(table)

    async def _query[T](self, position: Position, query: Callable[[View], T]) -> T:
        """Run ``query``, restoring and counting any corrupt inline body. Raises: Unavailable."""

        def count() -> None:
            position.found += 1
            self._progress.found += 1
            self._progress.repaired += 1

        return await self._access.peek_or_repair(query, on_restored=count)

    async def _read_paced(
        self, local: Sequence[Expected], position: Position, bucket: TokenBucket
    ) -> None:
        for group in groups(local):
            if not await self._may_continue(position, bucket):
                return
            if group[0].size_bytes > SLICE_BYTES:
                checked = [await self._check_in_slices(group[0], bucket)]
            else:
                await bucket.take(
                    sum(max(expected.size_bytes, SCRUB_FILE_BYTES_MIN) for expected in group)
                )
                async with self._budget.step():
                    checked = await self._checker.check(group)
            await self._record_results(checked, position)
            position.after = group[-1].blob_id  # A page of large blobs can take hours.

    async def _read_fast(self, local: Sequence[Expected], position: Position) -> None:
        queue = groups(local)

        async def work() -> None:
            for group in queue:
                if group[0].size_bytes > SLICE_BYTES:
                    checked = [await self._check_in_slices(group[0], None)]
                else:
                    checked = await self._checker.check(group)
                await self._record_results(checked, position)

        try:
            async with asyncio.TaskGroup() as tasks:
                for _ in range(SCRUB_PARALLEL):
                    tasks.create_task(work())
        except ExceptionGroup as errors:
            raise first_error(errors) from errors

    async def _check_in_slices(self, expected: Expected, bucket: TokenBucket | None) -> Checked:
        """Verify a large replica in slices, so that it never occupies the disk for seconds."""
        if bucket is not None:
            await bucket.take(SLICE_BYTES)
        try:
            async with aclosing(self._checker.slices(expected)) as slices:
                while True:
                    async with self._step(bucket):
                        count = await anext(slices, None)
                    if count is None:
                        break
                    if bucket is not None:
                        await bucket.take(count)
        except (FileNotFoundError, Corruption, Unreadable) as error:
            return result_of_error(expected, error)
        return Checked(expected=expected, state=ReplicaState.SOUND)

    async def _record_results(self, checked: Sequence[Checked], position: Position) -> None:
        for result in checked:
            position.blobs_done += 1
            position.bytes_done += result.expected.size_bytes
            if result.state is ReplicaState.UNREADABLE:
                self._count_unreadable(position, result.why)
            elif result.state is not ReplicaState.SOUND:
                try:
                    is_lost = await self._repairer.report_bad(result)
                except DiskFull as error:
                    self._count_unreadable(
                        position, f"{result.why}; it cannot be put away: {error}"
                    )
                else:
                    position.found += is_lost

    def _count_unreadable(self, position: Position, why: str) -> None:
        position.unreadable += 1
        self._limited_log.warning("scrub.replica.unreadable", "", why=why)


def _expected(record: BlobRecord) -> Expected:
    return Expected(blob_id=record.blob, size_bytes=record.size_bytes, crc64=record.crc64)


def _blob_page(after: bytes) -> Callable[[View], list[BlobRecord]]:
    return lambda view: view.blobs(after, PAGE_ROWS)
