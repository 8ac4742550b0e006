"""Carries out an order: walks a range of blobs, and changes one member's replicas to fit the plan.

Memory use does not depend on the size of the range.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing
from functools import partial
from typing import Final, assert_never

from msgspec import Struct

from sos.base.errors import Unavailable, first_error
from sos.base.limits import RESYNC_BATCH_BLOBS, RESYNC_BATCH_BYTES
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.model import BlobId, BlobRecord, NodeId
from sos.catalog.schema.replicas.drops import Surplus
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient
from sos.service.replicas.plan import Change, Encode, Planner, Replace
from sos.workers.erasure.batches import Recoding, in_batches
from sos.workers.repair.messages import AllBlobs, Counts, HolderSets, ListedBlobs, Order, Task
from sos.workers.resync.protocol import Outcomes
from sos.workers.resync.pull import ROWS

PAGE_PAUSE_S: Final = 0.001  # Leaves half of the gateway's time to clients.
# Batches in flight. The second keeps the member busy while the first waits for its last blobs.
_BATCHES_MAX: Final = 2

_Pull = Callable[[Sequence[BlobId]], AsyncGenerator[Outcomes]]


class MemberFiles(Struct, frozen=True, kw_only=True):
    """The operations on this node's replicas. All of them update the catalog."""

    node: NodeId
    pull: _Pull
    drop: Callable[[Sequence[Surplus]], Awaitable[list[Surplus]]]
    recode: Callable[[Sequence[Recoding]], Awaitable[list[bool]]]


def records_of(blobs: Iterable[BlobId], view: View) -> list[BlobRecord]:
    """Return the records of those of ``blobs`` that still exist."""
    return [record for record in map(view.blob_file, blobs) if record is not None]


def placed_blobs(page: Sequence[BlobRecord], view: View) -> list[BlobRecord]:
    """Return the blobs to place for a page of rows: replicated ones, and parents of fragments.

    An encoded blob is returned for the row of its newest fragment, and not for its own row. That
    fragment's id shows when the blob was last placed, so a search of recent ids finds the blob.
    """
    found = [record for record in page if record.is_replicated]
    for record in page:
        parent = None if record.parent is None else view.blob_file(record.parent)
        if parent and parent.fragments:
            newest_fragment = max(fragment.blob for fragment in parent.fragments)
            if record.blob == newest_fragment:
                found.append(parent)
    return found


def _is_encoded(blob: BlobId, view: View) -> bool:
    return any(record.scheme for record in records_of([blob], view))


class _ChangeCounter:
    """Adds the progress of one change to ``counts``.

    A replacement counts the size of its fragments, and a conversion the size of the blob. A
    conversion writes more bytes than that, so its written bytes are divided by the overhead.
    """

    def __init__(self, record: BlobRecord, change: Change, counts: Counts) -> None:
        self._blob = record.blob
        self._counts = counts
        self._counted_bytes = 0
        self._size_bytes = record.size_bytes
        self._overhead = float(len(change.targets))
        if isinstance(change, Replace):
            self._size_bytes = sum(record.fragments[number].size_bytes for number in change.numbers)
            self._overhead = 1
        elif isinstance(change, Encode):
            self._overhead /= change.scheme.data
        counts.bytes_total += self._size_bytes

    def add(self, written_bytes: int) -> None:
        step = min(int(written_bytes / self._overhead), self._size_bytes - self._counted_bytes)
        self._counted_bytes += step
        self._counts.bytes_done += step

    def end(self, *, is_done: bool) -> None:
        counts = self._counts
        counts.bytes_done -= self._counted_bytes
        if is_done:
            counts.blobs_done += 1
            counts.bytes_done += self._size_bytes
        else:
            counts.failed += 1
            counts.failed_blob = self._blob


class RangeWalk:
    """One run of an order, which keeps ``counts`` current. Create it after a read barrier."""

    def __init__(
        self, order: Order, member: MemberFiles, access: CatalogClient, counts: Counts
    ) -> None:
        self._order = order
        self._member = member
        self._access = access
        self._counts = counts
        self._planner = access.peek(partial(Planner.of, order.conditions))
        self._replicas = access.peek(placement_policy).replicas

    async def run(self) -> None:
        """Carry out the order.

        Raises: Unavailable, OutcomeUnknown. The state of the remaining blobs is then unknown.
        """
        slots = asyncio.Semaphore(_BATCHES_MAX)
        try:
            async with asyncio.TaskGroup() as group, aclosing(self._batches()) as batches:
                async for batch in batches:
                    await slots.acquire()
                    task = group.create_task(self._handle(batch))
                    task.add_done_callback(lambda _: slots.release())
        except ExceptionGroup as group_error:
            raise first_error(group_error) from group_error

    # --- finding the member's share ---------------------------------------------------------------
    async def _batches(self) -> AsyncGenerator[list[BlobRecord]]:
        batch: list[BlobRecord] = []
        batch_bytes = 0
        async for page in self._share():
            if self._access.peek(placement_policy).replicas != self._replicas:
                raise Unavailable("the number of replicas has changed")
            for record in page:
                batch.append(record)
                batch_bytes += record.size_bytes
                if len(batch) >= RESYNC_BATCH_BLOBS or batch_bytes >= RESYNC_BATCH_BYTES:
                    yield batch
                    batch = []
                    batch_bytes = 0
            await asyncio.sleep(PAGE_PAUSE_S)
        if batch:
            yield batch

    def _share(self) -> AsyncIterator[list[BlobRecord]]:
        match scope := self._order.scope:
            case ListedBlobs():
                return self._share_of_list(scope.blobs)
            case HolderSets():
                return self._share_of_sets(scope)
            case AllBlobs():
                return self._share_of_range()
            case _:
                assert_never(scope)

    async def _share_of_list(self, blobs: tuple[BlobId, ...]) -> AsyncIterator[list[BlobRecord]]:
        for start in range(0, len(blobs), ROWS):
            yield self._access.peek(partial(records_of, blobs[start : start + ROWS]))

    async def _share_of_sets(self, scope: HolderSets) -> AsyncIterator[list[BlobRecord]]:
        """Read the sets round-robin, so that every batch pulls from many holders."""
        cursors = deque((holders, self._order.after) for holders in scope.sets)

        def next_page(view: View) -> list[BlobRecord]:
            holders, after = cursors.popleft()
            blobs = view.ids_held_by(holders, after, ROWS, scope.scheme)
            blobs = [blob for blob in blobs if blob <= self._order.through]
            self._counts.examined += len(blobs)
            if len(blobs) == ROWS:
                cursors.append((holders, blobs[-1]))
            if scope.scheme:
                # Most of a set can be another member's share, whose rows need not be read.
                may_rebuild = self._planner.for_scheme(scope.scheme).may_rebuild
                blobs = [blob for blob in blobs if may_rebuild(self._member.node, blob, holders)]
                return [*filter(self._is_own_record, records_of(blobs, view))]
            return records_of((blob for blob in blobs if self._is_own_replica(blob, holders)), view)

        while cursors:
            yield self._access.peek(next_page)

    async def _share_of_range(self) -> AsyncIterator[list[BlobRecord]]:
        order = self._order
        after = self._order.after
        while True:
            page = self._access.peek(partial(View.blobs, after=after, limit=ROWS))
            page = [record for record in page if record.blob <= order.through]
            self._counts.examined += len(page)
            yield [*filter(self._is_own_record, self._access.peek(partial(placed_blobs, page)))]
            if len(page) < ROWS:
                return
            after = page[-1].blob

    def _is_own_record(self, record: BlobRecord) -> bool:
        """Return whether this member has work on the blob.

        For an encoded blob, only the first target of the change has work. It writes the new
        fragments of all targets, so that the source fragments are read only once.
        """
        if record.scheme is None:
            return self._is_own_replica(record.blob, record.holders)
        change = self._change(record)
        return change is not None and change.targets[0] == self._member.node

    def _change(self, record: BlobRecord) -> Change | None:
        if self._order.task is Task.CONVERT:
            return self._planner.conversion(record)
        if self._order.task is Task.REBALANCE:
            return self._planner.fragment_move(record)
        return self._planner.fragment_repair(record)

    def _is_own_replica(self, blob: BlobId, holders: Sequence[NodeId]) -> bool:
        """Return whether this member should pull or drop a replica of the blob."""
        node = self._member.node
        planner = self._planner
        if self._order.task is Task.REBALANCE:
            return node not in holders and node in planner.move_targets(blob, holders)
        if node in holders:
            return node in planner.trim(blob, holders).dropped
        is_wanted = self._order.retries_lost or not planner.is_lost(holders)
        return is_wanted and node in planner.repair_targets(blob, holders)

    # --- changing the replicas --------------------------------------------------------------------
    async def _handle(self, batch: list[BlobRecord]) -> None:
        member = self._member
        self._counts.blobs_total += len(batch)
        is_conversion = self._order.task is Task.CONVERT
        if to_recode := [record for record in batch if record.scheme or is_conversion]:
            batch = [record for record in batch if not record.scheme and not is_conversion]
            await self._recode(to_recode)
        if to_pull := [record for record in batch if member.node not in record.holders]:
            await self._pull(to_pull)
        if to_drop := [record for record in batch if member.node in record.holders]:
            await self._drop(to_drop)

    async def _recode(self, records: list[BlobRecord]) -> None:
        counters: dict[BlobId, _ChangeCounter] = {}
        recodings = []
        for record in records:
            # A blob that moves to another holder set during the walk can appear twice.
            if record.blob in counters or (change := self._change(record)) is None:
                self._counts.blobs_total -= 1
                continue
            counters[record.blob] = _ChangeCounter(record, change, self._counts)
            recodings.append(Recoding(record, change, counters[record.blob].add))

        async def run(batch: list[Recoding]) -> None:
            for recoding, is_done in zip(batch, await self._member.recode(batch), strict=True):
                counters[recoding.record.blob].end(is_done=is_done)

        async with asyncio.TaskGroup() as group:
            for batch in in_batches(recodings):
                group.create_task(run(batch))

    async def _pull(self, batch: list[BlobRecord]) -> None:
        counts = self._counts
        partial_bytes = 0
        unanswered = {record.blob: record.size_bytes for record in batch}
        counts.bytes_total += sum(unanswered.values())
        # In catalog order, each replica report changes few pages.
        async with aclosing(self._member.pull(sorted(unanswered))) as pages:
            async for page in pages:
                counts.bytes_done += page.begun_bytes - partial_bytes
                partial_bytes = page.begun_bytes
                self._access.peek(partial(self._count, page, unanswered))
        if unanswered:
            raise Unavailable(f"{self._member.node} returned no result for {len(unanswered)} blobs")

    def _count(self, page: Outcomes, unanswered: dict[BlobId, int], view: View) -> None:
        """Count the results in ``page``, and remove their blobs from ``unanswered``."""
        counts = self._counts
        for blob, is_here in page.pulled:
            if (size_bytes := unanswered.pop(blob, None)) is None:
                continue
            is_deleted = not view.has_blob_file(blob)
            if is_deleted or (not is_here and _is_encoded(blob, view)):
                # The blob needs no replica any more, so it leaves the totals. If it counted as
                # done, a stuck member would appear to make progress.
                counts.blobs_total -= 1
                counts.bytes_total -= size_bytes
            elif is_here:
                counts.blobs_done += 1
                counts.bytes_done += size_bytes
            else:
                counts.failed += 1
                counts.failed_blob = blob

    async def _drop(self, batch: list[BlobRecord]) -> None:
        node = self._member.node
        trim = self._planner.trim
        surplus = [
            Surplus(blob=record.blob, node=node, keep=trim(record.blob, record.holders).kept)
            for record in batch
        ]
        dropped = await self._member.drop(surplus)
        undropped = {record.blob for record in batch} - {replica.blob for replica in dropped}
        self._counts.blobs_done += len(batch) - len(undropped)
        self._counts.failed += len(undropped)
        self._counts.failed_blob = min(undropped, default=self._counts.failed_blob)
