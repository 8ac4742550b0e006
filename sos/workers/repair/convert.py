"""The leader's passes that encode old enough blobs, and convert those of an earlier scheme.

Both passes read an index that lists only the remaining blobs, so a new leader needs no position.

Blobs stay as they are while fewer than K+M members are reachable and have room, or while the
available members would survive fewer zone failures than the usual targets.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Callable, Sequence
from copy import replace
from functools import partial
from typing import Final

from msgspec.structs import asdict

from sos.base.errors import Unavailable
from sos.base.limits import GIB, RESYNC_BATCH_BLOBS, UNLINK_DELAY_S
from sos.base.names.node_id import name_of
from sos.base.reporting.telemetry import log
from sos.base.timing.backoff import Backoff
from sos.base.timing.clock import Clock
from sos.base.timing.progress_deadline import progress_timeout
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.catalog.schema.replicas.holder_sets import HolderSet
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient
from sos.service.replicas.plan import Conditions, Planner
from sos.workers.repair.blob_ages import settled_index
from sos.workers.repair.messages import Counts, ListedBlobs, Order, Tally, Task, describe_failure
from sos.workers.repair.orders import Orders
from sos.workers.repair.ranges import PAGE_PAUSE_S, records_of
from sos.workers.repair.rebalance import yield_to
from sos.workers.replicas.holder_sets import all_holder_sets
from sos.workers.resync.pull import ROWS

_ROUND_S: Final = 0.5
_RETRY_S_MAX: Final = 30.0
_FREEING_S: Final = 3 * UNLINK_DELAY_S  # The replicas of an encoded blob are gone after this time.
_FREEING_RETRY_S: Final = 2.0
_STALLED_S_MAX: Final = 120.0  # A member that makes no progress must not block the others for ever.
_MEMBER_BYTES: Final = GIB // 2  # A member's share of a batch. Repair goes first between batches.
# The sets are read round-robin in short pages, so that a batch involves many members.
_PAGE_BLOBS: Final = 16

_Index = Callable[[View, bytes, int], list[BlobId]]  # Returns some ids above the given one.


class Converter:
    """Runs the passes for one policy and one state of the members."""

    def __init__(
        self,
        access: CatalogClient,
        orders: Orders,
        conditions: Conditions,
        repair: Callable[[], Tally | None],
    ) -> None:
        self._access = access
        self._orders = orders
        self._conditions = conditions
        self._repair = repair
        self._tallies: dict[str, Tally] = {}  # By phase.
        # When a blob was last converted. It starts as now, because the previous job may just have
        # converted one.
        self._converted_at_s = asyncio.get_running_loop().time()

    @property
    def tally(self) -> Tally | None:
        return self._tallies.get("convert") or self._tallies.get("encode")

    async def encode(self, clock: Clock) -> None:
        """Encode blobs as they reach the age. Raises: Unavailable, OutcomeUnknown."""
        retry = Backoff(_ROUND_S, _RETRY_S_MAX)
        while (await self._access.read(placement_policy)).erasure is not None:
            index, remaining = await self._due(clock)
            while not remaining.blobs_total:
                self._end("encode")
                retry.reset()
                await asyncio.sleep(_ROUND_S)
                index, remaining = await self._due(clock)
            await self._pass([index], remaining, retry)

    async def _due(self, clock: Clock) -> tuple[_Index, Tally]:
        """Return the blobs that are old enough, and their totals."""
        if self._conditions.is_space_short:
            bound = self._access.peek(lambda view: view.applied_index).to_bytes(8)
        else:
            bound = (await settled_index(self._access, clock)).to_bytes(8)

        def index(view: View, after: bytes, limit: int) -> list[BlobId]:
            return [blob for blob in view.encodable_ids(after, limit) if blob < bound]

        count = sum([len(page) async for page in self._pages([index], ROWS)])
        totals = self._access.peek(View.encodable)
        size_bytes = totals.size_bytes * count // max(totals.blob_count, 1) if totals else 0
        return index, Tally(phase="encode", blobs_total=count, bytes_total=size_bytes)

    async def convert(self) -> None:
        """Convert blobs until none has an earlier scheme. A new policy starts a new job."""
        retry = Backoff(_ROUND_S, _RETRY_S_MAX)
        while True:
            final_schemes = (None, (await self._access.read(placement_policy)).erasure)
            sets = [
                holder_set
                for holder_set in await all_holder_sets(self._access)
                if holder_set.scheme not in final_schemes
            ]
            if not sets:
                self._end("convert")
                return
            remaining = Tally(
                phase="convert",
                blobs_total=sum(holder_set.blob_count for holder_set in sets),
                bytes_total=sum(holder_set.size_bytes for holder_set in sets),
            )
            await self._pass(
                [partial(_ids_of, holder_set) for holder_set in sets], remaining, retry
            )

    def _end(self, phase: str) -> None:
        if (tally := self._tallies.pop(phase, None)) is not None:
            log.info(f"balance.{phase}.ended", **asdict(tally))

    async def _pass(self, indexes: Sequence[_Index], remaining: Tally, retry: Backoff) -> None:
        """Try each blob once. Back off afterwards if a blob failed or none was converted."""
        planner = self._access.peek(partial(Planner.of, self._conditions))
        phase = remaining.phase
        error = planner.conversion_obstacle() or ""
        before = self._tallies.get(phase, remaining)
        self._tallies[phase] = replace(
            before,
            blobs_total=before.blobs_done + remaining.blobs_total,
            bytes_total=before.bytes_done + remaining.bytes_total,
        )
        if not error:
            batch_bytes = _MEMBER_BYTES * len(planner.redundancy.usable)
            async for batch in self._batches(indexes, batch_bytes):
                await yield_to(self._repair, "repair")
                shares: dict[NodeId, list[BlobId]] = defaultdict(list)
                for record in sorted(batch, key=lambda record: record.size_bytes):
                    if (node := planner.converter(record, attempt=retry.failures)) is None:
                        error = f"too few holders of blob {record.blob.hex()} can be reached"
                    elif self._conditions.full and planner.conversion(record) is None:
                        error = f"too few members have room for blob {record.blob.hex()}"
                    else:
                        shares[node].append(record.blob)
                error = await self._send_batch(phase, shares) or error
        self._tallies[phase] = replace(self._tallies[phase], last_error=error)
        if error or self._tallies[phase].blobs_done == before.blobs_done:
            await asyncio.sleep(min(retry.next_pause_s(), self._pause_s_max()))
        else:
            retry.reset()

    def _pause_s_max(self) -> float:
        """Retry soon on a full store while the replicas of converted blobs are being unlinked."""
        is_freeing = asyncio.get_running_loop().time() - self._converted_at_s < _FREEING_S
        return _FREEING_RETRY_S if is_freeing and self._conditions.is_space_short else _RETRY_S_MAX

    async def _send_batch(self, phase: str, shares: dict[NodeId, list[BlobId]]) -> str:
        """Have all members convert their shares at once. Return why some blobs are left, or ""."""
        blobs_done = self._tallies[phase].blobs_done
        errors = await asyncio.gather(
            *(self._send(phase, node, blobs) for node, blobs in shares.items())
        )
        if self._conditions.is_space_short and self._tallies[phase].blobs_done == blobs_done:
            # The room may suffice for one blob at a time, but not for several that compete for it.
            for node, blobs in shares.items():
                await self._send(phase, node, blobs[:1])
        if self._tallies[phase].blobs_done > blobs_done:
            self._converted_at_s = asyncio.get_running_loop().time()
        return next(filter(None, errors), "")

    async def _pages(self, indexes: Sequence[_Index], limit: int) -> AsyncIterator[list[BlobId]]:
        """Yield the ids of all ``indexes``, taking one page from each in round-robin order."""
        cursors = deque((index, b"") for index in indexes)

        def next_page(view: View) -> list[BlobId]:
            index, after = cursors.popleft()
            if len(page := index(view, after, limit)) == limit:
                cursors.append((index, page[-1]))
            return page

        while cursors:
            if page := self._access.peek(next_page):
                yield page
                await asyncio.sleep(PAGE_PAUSE_S)

    async def _batches(
        self, indexes: Sequence[_Index], bytes_max: int
    ) -> AsyncIterator[list[BlobRecord]]:
        batch: list[BlobRecord] = []
        async for page in self._pages(indexes, _PAGE_BLOBS):
            batch += self._access.peek(partial(records_of, page))
            if (
                len(batch) >= RESYNC_BATCH_BLOBS
                or sum(record.size_bytes for record in batch) >= bytes_max
            ):
                yield batch
                batch = []
        if batch:
            yield batch

    async def _send(self, phase: str, node: NodeId, blobs: list[BlobId]) -> str:
        """Have ``node`` convert ``blobs``. Return why some are left, or ""."""
        order = Order(task=Task.CONVERT, conditions=self._conditions, through=max(blobs)).within(
            ListedBlobs(tuple(blobs))
        )
        seen = Counts()

        def note(counts: Counts) -> None:
            nonlocal seen
            tally = self._tallies[phase]
            self._tallies[phase] = replace(
                tally,
                blobs_done=tally.blobs_done + counts.blobs_done - seen.blobs_done,
                bytes_done=(bytes_done := tally.bytes_done + counts.bytes_done - seen.bytes_done),
                bytes_total=max(tally.bytes_total, bytes_done),
                last_error="" if counts.blobs_done else tally.last_error,
            )
            seen = counts
            record_position(counts)

        try:
            async with progress_timeout(_STALLED_S_MAX, seen) as record_position:
                await self._orders.send(node, order, note)
        except Unavailable as error:
            return str(error)
        except TimeoutError:
            return f"{name_of(node)} has made no progress for {_STALLED_S_MAX:.0f} s"
        return describe_failure(seen.failed_blob) if seen.failed else ""


def _ids_of(holder_set: HolderSet, view: View, after: bytes, limit: int) -> list[BlobId]:
    return view.ids_held_by(holder_set.holders, after, limit, holder_set.scheme)
