"""The member's side of dropping surplus replicas: unlinks the files and clears their rows.

The rows are the only state, so the work survives a restart and a catalog snapshot. See
docs/internals/blob-lifecycle.md, "Dropping a replica".

Unlinking is delayed to protect running reads, but keeping a file needs no delay. If a repair or a
move chooses a node that still has the row, the node verifies its file, clears the row and reports
the replica as gained.
"""

import asyncio
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Final

from msgspec import Struct

from sos.base.errors import DiskFull, OutcomeUnknown, Unavailable
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.base.timing.ticks import until_tick_s
from sos.blob.store.files import BlobFiles
from sos.catalog.redundancy import Redundancy
from sos.catalog.rules.replicas.drops import drop_progress, fenced
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.model import BlobId, NodeId
from sos.catalog.schema.replicas.drop_tables import DROPPED
from sos.catalog.schema.replicas.drops import DROPS_MAX, ClearDropped
from sos.catalog.schema.results import Rejection
from sos.catalog.store.reading.drops import list_dropped
from sos.catalog.store.reading.views import View
from sos.host.gateway_locks import GatewayLocks
from sos.service.catalog_access.client import CatalogClient

_PAGE_PAUSE_S: Final = 0.01  # A long backup can leave millions of rows to step over.
# A gateway proposes ClearDropped for this node only while it holds this lock.
_LOCK: Final = (b"dropped replicas",)


class _Plan(Struct, frozen=True):
    """What to do with some dropped replicas. A replica in neither list has to wait."""

    round: int
    unlink: list[BlobId]
    keep: list[BlobId]  # These replicas are needed again, so their rows are cleared and files kept.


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
        # A time and an applied index. The drops up to that index may be unlinked from that time on.
        self._pending: tuple[float, int] | None = None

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
        if self._pending is not None and self._clock.monotonic() >= self._pending[0]:
            index = self._pending[1]
            self._pending = None
            await self._collect_up_to(await self._access.durable(index))
        if self._pending is None and self._page(b"", limit=1):
            index = self._access.peek(lambda view: view.applied_index)
            self._pending = (self._clock.monotonic() + self._unlink_delay_s, index)

    async def take_back(self, blobs: Collection[BlobId]) -> None:
        """Clear the dropped rows of ``blobs``, so that the caller can report their files as gained.

        Nothing is unlinked, so this waits for neither reads nor holds. Raises: Unavailable,
        OutcomeUnknown.
        """
        dropped = self._access.peek(partial(self._replicated_with_row, blobs))
        for start in range(0, len(dropped), DROPS_MAX):
            async with self._siblings.lock(_LOCK):
                await self._clear(await self._read_round(), dropped[start : start + DROPS_MAX])
        if dropped:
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
            # ``_carry_out`` costs log entries, so first check in the local view that there is work.
            preview = self._access.peek(query)
            if preview.unlink or preview.keep:
                await self._carry_out(query)
            after = max(page)
            await asyncio.sleep(_PAGE_PAUSE_S)

    def _plan(self, blobs: Sequence[BlobId], index: int, view: View) -> _Plan:
        """Decide for each replica dropped up to ``index`` whether to unlink it, keep it, or wait.

        The other holders were verified when the drop committed, but may have failed since. A file
        is therefore unlinked only if its blob is deleted or has all its replicas or fragments on
        reachable members, and no backup's hold needs the file.
        """
        plan = _Plan(drop_progress(view, self._self_id).round, [], [])
        holds = view.backups().holds
        # After `sos recover`, the catalog lists the lost members for longer than the core does.
        reachable = [
            member.node for member in self._access.link.state.members if member.is_reachable
        ]
        policy = placement_policy(view)
        redundancy = Redundancy(policy, view.members(), reachable=reachable)
        for blob in blobs:
            row = view.get(DROPPED, (self._self_id, blob))
            record = view.blob_file(blob)
            if row is None or row.index > index:
                continue
            is_held = any(hold.keeps(first_index_of(blob), row.index) for hold in holds)
            if record is not None and record.scheme is not None:
                fragments = redundancy.of(record.scheme)
                if is_held or fragments.is_under_replicated(record.nodes):
                    # This file is a whole replica from before the encoding, and normally just
                    # waits. But if the blob has to become replicas again, this row would block that
                    # change, which may also need the file as its source.
                    returns_to_replicas = policy.erasure is None or fragments.is_lost(record.nodes)
                    if returns_to_replicas:
                        plan.keep.append(blob)
                    continue
            elif record is not None:
                counted_holders = redundancy.counted.intersection(record.holders)
                if not redundancy.allows_drop(counted_holders):
                    plan.keep.append(blob)
                    continue
                if redundancy.is_under_replicated(record.holders):
                    continue  # A holder is unreachable. Wait until it returns or is out.
            if not is_held:
                plan.unlink.append(blob)
        return plan

    async def _carry_out(self, query: Callable[[View], _Plan]) -> None:
        """Run ``query`` after a read barrier, unlink or keep the files, and clear their rows."""
        async with self._siblings.lock(_LOCK):
            # A ClearDropped from an earlier owner of the lock may still be in flight. If it
            # committed after the plan below, it would clear a row, and the catalog could list the
            # file again just before this task unlinks it. An empty command ends the current round,
            # so apply ignores the late command.
            await self._clear(await self._read_round(), [])
            # After the read barrier, only this task can clear the rows that it sees.
            plan = await self._access.read(query)
            unlinked = [blob for blob in plan.unlink if await self._files.drop(blob)]
            if unlinked or plan.keep:
                await self._clear(plan.round, unlinked + plan.keep)
        if plan.keep:
            # Use a read barrier, because the reporter skips a blob while it sees a dropped row. An
            # encoded blob is not reported, because it lists no replicas.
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
