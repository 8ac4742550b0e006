"""The member's side of dropping surplus replicas: unlinks the files and clears their rows.

The rows are the only state, so the work survives a restart and a catalog snapshot. See
docs/internals/blob-lifecycle.md, "Dropping a replica".

Unlinking is delayed to protect running reads, but keeping a file needs no delay. If a repair or a
move chooses a node that still has the row, the node verifies its file, clears the row and reports
the replica as gained.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from sos.base.errors import DiskFull, OutcomeUnknown, Unavailable
from sos.base.reporting.telemetry import log
from sos.base.timing.ticks import until_tick_s
from sos.catalog.redundancy import Redundancy
from sos.catalog.rules.drops import drop_progress, fenced
from sos.catalog.rules.placement import placement_policy
from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.replicas.drop_tables import DROPPED
from sos.catalog.schema.replicas.drops import DROPS_MAX, ClearDropped
from sos.catalog.schema.results import Rejection
from sos.catalog.store.drops import list_dropped

if TYPE_CHECKING:
    from sos.base.timing.clock import Clock
    from sos.blob.store.files import BlobFiles
    from sos.catalog.schema.model import BlobId, NodeId
    from sos.catalog.store.views import View
    from sos.host.gateway_locks import GatewayLocks
    from sos.service.catalog_access.client import CatalogClient

_PAGE_PAUSE_S: Final = 0.01  # A long backup can leave millions of rows to step over.
_LOCK: Final = (b"dropped replicas",)  # Only its holder proposes ClearDropped for this node.


class _Plan(NamedTuple):
    """What to do with some dropped replicas. A replica in neither list has to wait."""

    round: int
    unlink: list[BlobId]
    keep: list[BlobId]  # The blob needs this replica again.


class DroppedReplicaCollector:
    """Unlinks this node's dropped replicas. Only gateway 0 runs it, but any can ``take_back``."""

    def __init__(
        self,
        *,
        access: CatalogClient,
        files: BlobFiles,
        siblings: GatewayLocks,
        clock: Clock,
        self_id: NodeId,
        unlink_delay_s: float,
        on_kept: Callable[[BlobId], None],
    ) -> None:
        """``on_kept`` reports a replica that is needed again as gained."""
        self._access = access
        self._files = files
        self._siblings = siblings
        self._clock = clock
        self._self_id = self_id
        self._unlink_delay_s = unlink_delay_s
        self._on_kept = on_kept
        self._seen: tuple[float, int] | None = None  # When the drops up to an index are due.

    async def run(self, poll_interval_s: float) -> None:
        """Collect until cancelled."""
        while True:
            await asyncio.sleep(until_tick_s(poll_interval_s))
            try:
                await self.collect()
            except (Unavailable, OutcomeUnknown, DiskFull, OSError) as error:
                log.warning("drop.paused", why=str(error))

    async def collect(self) -> None:
        """Handle the drops that this node applied at least ``unlink_delay_s`` ago.

        The delay lets reads in progress finish or pin the blob.
        """
        if self._seen is not None and self._clock.monotonic() >= self._seen[0]:
            index = self._seen[1]
            self._seen = None
            await self._collect_up_to(await self._access.durable(index))
        if self._seen is None and self._page(b"", limit=1):
            index = self._access.peek(lambda view: view.applied_index)
            self._seen = (self._clock.monotonic() + self._unlink_delay_s, index)

    async def take_back(self, blobs: Collection[BlobId]) -> None:
        """Clear the dropped rows of ``blobs``, so that the caller can report their files as gained.

        The files stay, so reads and holds need no delay. Raises: Unavailable, OutcomeUnknown.
        """
        rows = self._access.peek(partial(self._replicated_with_row, blobs))
        for start in range(0, len(rows), DROPS_MAX):
            async with self._siblings.lock(_LOCK):
                await self._clear(await self._read_round(), rows[start : start + DROPS_MAX])
        if rows:
            await self._access.read(lambda _: None)  # The report must see that the rows are gone.

    def _replicated_with_row(self, blobs: Collection[BlobId], view: View) -> list[BlobId]:
        records = map(view.blob_file, sorted(fenced(view, self._self_id, blobs)))
        return [record.blob for record in records if record is not None and record.is_replicated]

    def _page(self, after: bytes, *, limit: int = DROPS_MAX) -> dict[BlobId, int]:
        return self._access.peek(
            lambda view: list_dropped(view, self._self_id, after=after, limit=limit)
        )

    async def _collect_up_to(self, index: int) -> None:
        after = b""
        while page := self._page(after):
            query = partial(self._plan, list(page), index)
            guess = self._access.peek(query)
            if guess.unlink or guess.keep:
                await self._carry_out(query)
            after = max(page)
            await asyncio.sleep(_PAGE_PAUSE_S)

    def _plan(self, blobs: Sequence[BlobId], index: int, view: View) -> _Plan:
        plan = _Plan(drop_progress(view, self._self_id).round, [], [])
        holds = view.backups().holds
        # After `sos recover`, the catalog lists the lost members for longer than the core does.
        reachable = [one.node for one in self._access.link.state.members if one.is_reachable]
        policy = placement_policy(view)
        redundancy = Redundancy(policy, view.members(), reachable=reachable)
        for blob in blobs:
            row = view.get(DROPPED, (self._self_id, blob))
            record = view.blob_file(blob)
            if row is None or row.index > index:
                continue
            is_held = any(hold.keeps(first_index_of(blob), row.index) for hold in holds)
            if record is not None and record.scheme is not None:
                coded = redundancy.of(record.scheme)
                if is_held or coded.is_under_replicated(record.nodes):
                    # The row would block the blob's return to replicas, which may need this file.
                    if policy.erasure is None or coded.is_lost(record.nodes):
                        plan.keep.append(blob)
                    continue
            elif record is not None:
                if not redundancy.allows_drop(redundancy.counted.intersection(record.holders)):
                    plan.keep.append(blob)
                    continue
                if redundancy.is_under_replicated(record.holders):
                    continue  # A holder may have failed since it verified its replica.
            if not is_held:
                plan.unlink.append(blob)
        return plan

    async def _carry_out(self, query: Callable[[View], _Plan]) -> None:
        async with self._siblings.lock(_LOCK):
            # An earlier holder's command may be in flight. It could lift a fence, and the file
            # could be listed before its unlinking.
            await self._clear(await self._read_round(), [])
            # After the read barrier, only this task can clear the rows that it sees.
            plan = await self._access.read(query)
            gone = [blob for blob in plan.unlink if await self._files.drop(blob)]
            if gone or plan.keep:
                await self._clear(plan.round, gone + plan.keep)
        if plan.keep:
            # The report must see that the rows are gone. An encoded blob has no replicas to list.
            records = await self._access.read(lambda view: [*map(view.blob_file, plan.keep)])
            absent = set(await self._files.absent(plan.keep))
            for record in filter(None, records):
                if record.is_replicated and record.blob not in absent:
                    self._on_kept(record.blob)

    async def _read_round(self) -> int:
        return await self._access.read(lambda view: drop_progress(view, self._self_id).round)

    async def _clear(self, round_number: int, blobs: list[BlobId]) -> None:
        command = ClearDropped(node=self._self_id, round=round_number, blobs=tuple(blobs))
        if isinstance(await self._access.propose(command), Rejection):
            raise Unavailable("the catalog did not accept the clearing of dropped replicas")
