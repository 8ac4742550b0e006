"""Executes the plans of ``balance_plan``: targets pull replicas, and surplus ones are dropped."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from sos.base.errors import Unavailable, first_error
from sos.base.limits import RESYNC_BATCH_BLOBS, RESYNC_BATCH_BYTES
from sos.base.node_id import name_of
from sos.base.telemetry import log
from sos.blob.rpc.errors import Damaged, NotHere
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.workers.pull_protocol import Outcomes
from sos.workers.replica_drop import Surplus
from sos.workers.resync_pull import ROWS

if TYPE_CHECKING:
    from sos.catalog.store.views import View
    from sos.service.catalog_client import CatalogClient
    from sos.workers.balance_plan import Planner

# How many members a repair tries in turn. Beyond that, the fault is probably at the source.
_ATTEMPTS_MAX: Final = 3

Pull = Callable[[NodeId, list[BlobId]], AsyncGenerator[Outcomes, None]]
Drop = Callable[[Sequence[Surplus]], Awaitable[object]]
Report = Callable[[dict[str, Any]], None]


@dataclass(slots=True, kw_only=True)
class Tally:
    """The figures of one phase, as the job reports them to the core."""

    phase: str
    blobs_done: int = 0
    blobs_total: int = 0
    bytes_done: int = 0
    bytes_total: int = 0
    last_error: str = ""

    def values(self) -> dict[str, Any]:
        """Return the figures. Concurrent writes and deletes can outdate the totals."""
        self.blobs_total = max(self.blobs_total, self.blobs_done)
        self.bytes_total = max(self.bytes_total, self.bytes_done)
        return asdict(self)


class MoveResult(NamedTuple):
    """The current records of the blobs that still need work, and the members that failed."""

    unfinished: list[BlobRecord]
    silent: frozenset[NodeId]


class ReplicaMover:
    """Brings blobs to their replica count in parallel batches. It serves one phase.

    With ``to_targets``, a blob also moves to its targets if it has enough replicas elsewhere.
    """

    def __init__(
        self,
        *,
        access: CatalogClient,
        planner: Planner,
        pull: Pull,
        drop: Drop,
        tally: Tally,
        report: Report,
        to_targets: bool,
    ) -> None:
        self._access = access
        self._planner = planner
        self._pull = pull
        self._drop = drop
        self._tally = tally
        self._report = report
        self._to_targets = to_targets
        # The error of each member that failed a whole request. It gets no more work.
        self._silent: dict[NodeId, str] = {}

    async def run(self, records: AsyncGenerator[BlobRecord, None], *, parallel: int) -> MoveResult:
        """Handle ``records``. Raises: Unavailable, OutcomeUnknown."""
        unfinished: list[BlobRecord] = []
        slots = asyncio.Semaphore(parallel)

        async def handle(batch: list[BlobRecord]) -> None:
            try:
                unfinished.extend(await self._handle(batch))
            finally:
                slots.release()

        try:
            async with asyncio.TaskGroup() as group, aclosing(_batches(records)) as batches:
                async for batch in batches:
                    await slots.acquire()
                    group.create_task(handle(batch))
        except ExceptionGroup as group_error:
            raise first_error(group_error) from group_error
        return MoveResult(unfinished, frozenset(self._silent))

    async def _handle(self, batch: list[BlobRecord]) -> list[BlobRecord]:
        self._report(self._tally.values())
        tried: dict[BlobId, set[NodeId]] = defaultdict(set)
        records = batch
        for _ in range(_ATTEMPTS_MAX):
            wanted: dict[NodeId, dict[BlobId, int]] = defaultdict(dict)
            for record in records:
                for node in self._next_targets(record, tried[record.blob]):
                    tried[record.blob].add(node)
                    wanted[node][record.blob] = record.size_bytes
            if not wanted:
                break
            async with asyncio.TaskGroup() as group:
                for node, sizes in wanted.items():
                    group.create_task(self._request_pull(node, sizes))
            records = await self._reread(records)
        if surplus := [each for record in records for each in self._surplus(record)]:
            await self._drop(surplus)
            records = await self._reread(records)
        unfinished = [record for record in records if self._needs_work(record)]
        if unfinished:
            self._tally.last_error = next(iter(self._silent.values()), None) or (
                f"blob {unfinished[0].blob.hex()} could not be copied or verified: the logs of the "
                "members have the cause"
            )
        self._tally.blobs_done += len(batch)
        self._report(self._tally.values())
        return unfinished

    def _next_targets(self, record: BlobRecord, tried: set[NodeId]) -> list[NodeId]:
        excluded = tried.union(self._silent)
        if self._to_targets:
            targets = self._planner.move_targets(record.blob, record.holders)
            return [node for node in targets if node not in excluded]
        if self._planner.source_count(record.holders):
            return self._planner.repair_targets(record.blob, record.holders, excluded)
        # Every member would rebuild the blob from the same quarantined files, so one try is enough.
        targets = self._planner.repair_targets(record.blob, record.holders, excluded)
        return [] if tried else targets[:1]

    def _surplus(self, record: BlobRecord) -> list[Surplus]:
        kept, dropped = self._planner.trim(record.blob, record.holders)
        return [Surplus(blob=record.blob, node=node, keep=kept) for node in dropped]

    def _needs_work(self, record: BlobRecord) -> bool:
        if self._planner.has_surplus(record.holders):
            return True
        if self._to_targets:
            return bool(self._planner.move_targets(record.blob, record.holders))
        return self._planner.shortfall(record.holders) > 0

    async def _request_pull(self, node: NodeId, sizes: dict[BlobId, int]) -> None:
        tally, begun_bytes = self._tally, 0
        try:
            async with aclosing(self._pull(node, list(sizes))) as pages:
                async for page in pages:
                    tally.bytes_done += page.begun_bytes - begun_bytes
                    begun_bytes = page.begun_bytes
                    arrived = (one.blob for one in page.pulled if one.is_here)
                    tally.bytes_done += sum(sizes.pop(blob, 0) for blob in arrived)
                    self._report(tally.values())
        except (Unavailable, NotHere, Damaged) as error:
            self._silent[node] = f"{name_of(node)} could not pull replicas: {error}"
            log.warning("balance.pull.failed", member=node, why=str(error))
        finally:
            tally.bytes_done -= begun_bytes

    async def _reread(self, records: list[BlobRecord]) -> list[BlobRecord]:
        """Return the records of the blobs that still exist, with all acknowledged changes."""
        found = await self._access.read(_records_of(records[:ROWS]))
        for start in range(ROWS, len(records), ROWS):
            await asyncio.sleep(0)
            found += self._access.peek(_records_of(records[start : start + ROWS]))
        return found


def _records_of(records: list[BlobRecord]) -> Callable[[View], list[BlobRecord]]:
    return lambda view: [new for old in records if (new := view.blob_file(old.blob)) is not None]


async def _batches(
    records: AsyncGenerator[BlobRecord, None],
) -> AsyncGenerator[list[BlobRecord], None]:
    batch: list[BlobRecord] = []
    batch_bytes = 0
    async with aclosing(records):
        async for record in records:
            batch.append(record)
            batch_bytes += record.size_bytes
            if len(batch) >= RESYNC_BATCH_BLOBS or batch_bytes >= RESYNC_BATCH_BYTES:
                yield sorted(batch, key=_blob_id)
                batch, batch_bytes = [], 0
    if batch:
        yield sorted(batch, key=_blob_id)


def _blob_id(record: BlobRecord) -> BlobId:
    """Sort key. In catalog order, each replica report changes few pages."""
    return record.blob
