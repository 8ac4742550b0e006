"""The leader's job for one member: hands it ranges until it has done its share of the repair.

The leader reads only the counters of the holder sets. Each member has its own job, so a slow or
stuck member delays no other.

The blobs that survive the fewest failures go first. One order can take days, so blobs that become
more endangered meanwhile get orders of their own, beside the running one.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import nullcontext
from functools import partial
from itertools import groupby, islice
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from sos.base.concurrency import task_group
from sos.catalog.store.views import View
from sos.service.replicas.plan import Planner
from sos.workers.repair.messages import Counts, Order, ResyncMember, Task
from sos.workers.replicas import unindexed

if TYPE_CHECKING:
    from sos.base.reporting.metrics import Metrics
    from sos.catalog.schema.model import NodeId, Scheme
    from sos.catalog.schema.replicas.holder_sets import HolderSet
    from sos.link.jobs import Report
    from sos.service.catalog_access.client import CatalogClient
    from sos.workers.repair.orders import Orders

_ORDER_SETS: Final = 64  # Keeps an order within one frame.
_URGENT_CHECK_S: Final = 10.0

# Some orders, with the expected number and size of the member's blobs in them.
_Round = tuple[list[Order], int, int]


class Resync:
    """Runs ``ResyncMember`` jobs."""

    def __init__(self, access: CatalogClient, orders: Orders, metrics: Metrics) -> None:
        self._access = access
        self._orders = orders
        # A comparison may end with a repair, which must not pull what another job is pulling.
        self._pulling: defaultdict[NodeId, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._examined = metrics.counter(
            "sos_repair_examined_blobs", "Blobs that this node, as the leader, had members repair"
        )

    async def run(self, job: ResyncMember, report: Report[Counts]) -> Counts:
        """On return, the local catalog shows what is still missing. Raises: Unavailable."""
        planner = await self._access.read(partial(Planner.of, job.conditions))
        order = Order(
            task=Task.REPAIR,
            conditions=job.conditions,
            through=self._access.peek(View.last_blob),  # Writes must not keep the job running.
            retries_lost=job.retries_lost,
        )
        comparison = replace(order, task=Task.COMPARE)
        if not job.compares:
            counts = await self._repair(job, self._rounds(job, order, planner), report)
        elif planner.redundancy.is_full_replication:
            # The member is in sync only with every blob, so the figures are those of the repair.
            lacking = await self._orders.send(
                job.node, comparison, lambda latest: report(Counts(examined=latest.examined))
            )
            await self._access.read(lambda _: None)
            counts = await self._repair(job, self._rounds(job, order, planner, lacking), report)
        else:
            counts = await self._orders.send(job.node, comparison, report)
        # The member's reports are acknowledged before they are visible here, and the core acts on
        # the visible state.
        await self._access.read(lambda _: None)
        return counts

    async def _repair(
        self, job: ResyncMember, rounds: AsyncIterator[_Round], report: Report[Counts]
    ) -> Counts:
        done = expected = Counts()
        running: dict[Order, Counts] = {}
        urgent_order = asyncio.Lock()  # Held while one runs, so that it is not cancelled.

        async def send(order: Order) -> None:
            nonlocal done
            counts = await self._orders.send(job.node, order, partial(note, order))
            running.pop(order, None)
            done += counts

        def note(order: Order, latest: Counts) -> None:
            running[order] = latest
            counts = sum(running.values(), done)
            counts.blobs_total = max(counts.blobs_total, expected.blobs_total)
            counts.bytes_total = max(counts.bytes_total, expected.bytes_total)
            report(counts)

        async def send_more_urgent(than: Order) -> None:
            async for order in self._more_urgent(job, than):
                async with urgent_order:
                    await send(order)

        async for orders, blobs, size_bytes in rounds:
            expected = done + Counts(blobs_total=blobs, bytes_total=size_bytes)
            for order in orders:
                pulling = nullcontext() if order.scheme else self._pulling[job.node]
                async with pulling, task_group() as tasks:
                    urgent = tasks.create_task(send_more_urgent(order))
                    await send(order)
                    async with urgent_order:
                        urgent.cancel()
        self._examined.add(done.blobs_total)
        return done

    async def _more_urgent(self, job: ResyncMember, running: Order) -> AsyncIterator[Order]:
        """Keep yielding orders for sets that grow and have fewer spare files than ``running``."""
        blob_counts: dict[tuple[Scheme | None, tuple[NodeId, ...]], int] = {}
        while running.sets:
            await asyncio.sleep(_URGENT_CHECK_S)
            planner = self._access.peek(partial(Planner.of, job.conditions))
            spare = _spare_files(running.sets[0], running.scheme, planner)
            urgent = {
                (held.scheme, held.holders): held
                async for held in unindexed.indexed_sets(self._access)
                if 0 <= _spare_files(held.holders, held.scheme, planner) < spare
                and _concerns(job, held, planner)
            }
            grown = [
                held for key, held in urgent.items() if held.blob_count > blob_counts.get(key, 0)
            ]
            blob_counts = {key: held.blob_count for key, held in urgent.items()}
            latest = replace(running, through=self._access.peek(View.last_blob))
            for order in _by_urgency(grown, latest, planner):
                yield order

    async def _rounds(
        self, job: ResyncMember, order: Order, planner: Planner, lacking: Counts | None = None
    ) -> AsyncIterator[_Round]:
        """``lacking`` is the result of the comparison that has just run, if any."""
        if self._access.peek(View.lists_missing_replicas):
            # The rows are complete only after the member has tried every blob that it lacks.
            if lacking is not None:
                yield (
                    [order] if lacking.blobs_total else [],
                    lacking.blobs_total,
                    lacking.bytes_total,
                )
            elif rows := self._access.peek(lambda view: view.member_replicas(job.node)):
                yield [replace(order, reads_rows=True)], rows.blobs_missing, rows.bytes_missing
            return
        # The other members' work moves blobs into new sets, so the sets are read repeatedly.
        visited: set[tuple[Scheme | None, tuple[NodeId, ...]]] = set()
        while self._access.peek(View.has_holder_index):
            sets = [
                one
                async for one in unindexed.indexed_sets(self._access)
                if (one.scheme, one.holders) not in visited and _concerns(job, one, planner)
            ]
            if not sets:
                return
            visited.update((one.scheme, one.holders) for one in sets)
            yield _by_urgency(sets, order, planner), *_expected_share(sets, planner)


def _concerns(job: ResyncMember, one: HolderSet, planner: Planner) -> bool:
    planner = planner.for_scheme(one.scheme)
    if job.node not in planner.candidates(one.holders):
        return False
    if planner.is_lost(one.holders):
        return job.retries_lost
    # A member's share of the fragments changes with the plan, which a comparison does not follow.
    return not (job.compares and one.scheme)


def _spare_files(holders: tuple[NodeId, ...], scheme: Scheme | None, planner: Planner) -> int:
    """Return how many further losses such a blob survives. It is negative for an unreadable one."""
    redundancy = planner.redundancy.of(scheme)
    return redundancy.source_count(holders) - redundancy.needed


def _by_urgency(sets: list[HolderSet], order: Order, planner: Planner) -> list[Order]:
    """Put the blobs that survive the fewest failures first, and the unreadable ones last."""

    def urgency(one: HolderSet) -> tuple[bool, int, tuple[int, ...]]:
        spare = _spare_files(one.holders, one.scheme, planner)
        return spare < 0, spare, one.scheme or ()

    orders = []
    for _, equals in groupby(sorted(sets, key=urgency), urgency):
        while some := tuple(islice(equals, _ORDER_SETS)):
            holders = tuple(one.holders for one in some)
            orders.append(replace(order, sets=holders, scheme=some[0].scheme))
    return orders


def _expected_share(sets: list[HolderSet], planner: Planner) -> tuple[int, int]:
    """Return the blobs and bytes that one member pulls if the candidates get equal parts."""
    blobs = size_bytes = 0.0
    for one in sets:
        plan = planner.for_scheme(one.scheme)
        share = min(plan.shortfall(one.holders) / len(plan.candidates(one.holders)), 1)
        share = 1 if plan.redundancy.is_full_replication else share
        blobs += share * one.blob_count
        size_bytes += share * one.node_bytes
    return round(blobs), round(size_bytes)
