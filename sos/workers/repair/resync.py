"""The leader's job for one member: sends it orders until it has done its share of the repair.

The leader reads only the counters of the holder sets. Each member has its own job, so a slow or
stuck member delays no other.

The blobs that survive the fewest failures go first. One order can take days, so blobs that become
more endangered meanwhile get orders of their own, which run beside it.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import nullcontext
from copy import replace
from functools import partial
from itertools import groupby, islice
from typing import Final

from sos.base.concurrency import task_group
from sos.base.reporting.metrics import Metrics
from sos.catalog.schema.model import NodeId
from sos.catalog.schema.replicas.holder_sets import HolderSet
from sos.catalog.store.reading.views import View
from sos.link.jobs import Report
from sos.service.catalog_access.client import CatalogClient
from sos.service.replicas.plan import Planner
from sos.shared.redundancy import Scheme
from sos.workers.repair.messages import Counts, HolderSets, Order, ResyncMember, Task
from sos.workers.repair.orders import Orders
from sos.workers.replicas.holder_sets import holder_sets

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
        """Run the job's repair or comparison. Raises: Unavailable.

        On return, the local catalog shows what is still missing.
        """
        planner = await self._access.read(partial(Planner.of, job.conditions))
        order = Order(
            task=Task.REPAIR,
            conditions=job.conditions,
            through=self._access.peek(View.last_blob),  # New writes must not prolong the job.
            retries_lost=job.retries_lost,
        )
        comparison = replace(order, task=Task.COMPARE)
        if not job.compares:
            counts = await self._repair(job, self._rounds(job, order, planner), report)
        elif planner.redundancy.is_full_replication:
            # Under full replication, a member is in sync only once it has every blob. A repair
            # therefore follows the comparison, and the job reports the figures of that repair.
            await self._orders.send(
                job.node, comparison, lambda latest: report(Counts(examined=latest.examined))
            )
            await self._access.read(lambda _: None)
            counts = await self._repair(job, self._rounds(job, order, planner), report)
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
        # Held while an urgent order runs, so that the order is not cancelled.
        urgent_order = asyncio.Lock()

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
                is_encoded = isinstance(order.scope, HolderSets) and order.scope.scheme
                pulling = nullcontext() if is_encoded else self._pulling[job.node]
                async with pulling, task_group() as tasks:
                    urgent = tasks.create_task(send_more_urgent(order))
                    await send(order)
                    async with urgent_order:
                        urgent.cancel()
        self._examined.add(done.blobs_total)
        return done

    async def _more_urgent(self, job: ResyncMember, running: Order) -> AsyncIterator[Order]:
        """Keep yielding orders for the growing sets that are more endangered than ``running``."""
        blob_counts: dict[tuple[Scheme | None, tuple[NodeId, ...]], int] = {}
        while isinstance(scope := running.scope, HolderSets):
            await asyncio.sleep(_URGENT_CHECK_S)
            planner = self._access.peek(partial(Planner.of, job.conditions))
            spare = _spare_files(scope.sets[0], scope.scheme, planner)
            urgent = {
                (holder_set.scheme, holder_set.holders): holder_set
                async for holder_set in holder_sets(self._access)
                if 0 <= _spare_files(holder_set.holders, holder_set.scheme, planner) < spare
                and _concerns(job, holder_set, planner)
            }
            grown = [
                holder_set
                for key, holder_set in urgent.items()
                if holder_set.blob_count > blob_counts.get(key, 0)
            ]
            blob_counts = {key: holder_set.blob_count for key, holder_set in urgent.items()}
            latest = replace(running, through=self._access.peek(View.last_blob))
            for order in _by_urgency(grown, latest, planner):
                yield order

    async def _rounds(
        self, job: ResyncMember, order: Order, planner: Planner
    ) -> AsyncIterator[_Round]:
        """Yield the member's orders, one round at a time. Each holder set is in one round only."""
        # The other members' work moves blobs into new sets, so the sets are read repeatedly.
        visited: set[tuple[Scheme | None, tuple[NodeId, ...]]] = set()
        while True:
            sets = [
                holder_set
                async for holder_set in holder_sets(self._access)
                if (holder_set.scheme, holder_set.holders) not in visited
                and _concerns(job, holder_set, planner)
            ]
            if not sets:
                return
            visited.update((holder_set.scheme, holder_set.holders) for holder_set in sets)
            yield _by_urgency(sets, order, planner), *_expected_share(sets, planner)


def _concerns(job: ResyncMember, holder_set: HolderSet, planner: Planner) -> bool:
    """Return whether the job's member may have work on the blobs of ``holder_set``."""
    planner = planner.for_scheme(holder_set.scheme)
    if job.node not in planner.candidates(holder_set.holders):
        return False
    if planner.is_lost(holder_set.holders):
        return job.retries_lost
    # A comparison job leaves encoded blobs to the repair job. A member's share of the fragments
    # changes with the plan, and a comparison is not restarted when the plan changes.
    return not (job.compares and holder_set.scheme)


def _spare_files(holders: tuple[NodeId, ...], scheme: Scheme | None, planner: Planner) -> int:
    """Return how many more files a blob with these holders can lose. Negative if unreadable."""
    redundancy = planner.redundancy.of(scheme)
    return redundancy.source_count(holders) - redundancy.needed


def _by_urgency(sets: list[HolderSet], order: Order, planner: Planner) -> list[Order]:
    """Put the blobs that survive the fewest failures first, and the unreadable ones last."""

    def urgency(holder_set: HolderSet) -> tuple[bool, int, tuple[int, ...]]:
        spare = _spare_files(holder_set.holders, holder_set.scheme, planner)
        return spare < 0, spare, holder_set.scheme or ()

    orders = []
    for _, equally_urgent in groupby(sorted(sets, key=urgency), urgency):
        while order_sets := tuple(islice(equally_urgent, _ORDER_SETS)):
            holders = tuple(holder_set.holders for holder_set in order_sets)
            orders.append(order.within(HolderSets(holders, order_sets[0].scheme)))
    return orders


def _expected_share(sets: list[HolderSet], planner: Planner) -> tuple[int, int]:
    """Return the blobs and bytes that one member pulls if the candidates get equal parts."""
    blobs = size_bytes = 0.0
    for holder_set in sets:
        plan = planner.for_scheme(holder_set.scheme)
        share = min(
            plan.shortfall(holder_set.holders) / len(plan.candidates(holder_set.holders)), 1
        )
        share = 1 if plan.redundancy.is_full_replication else share
        blobs += share * holder_set.blob_count
        size_bytes += share * holder_set.node_bytes
    return round(blobs), round(size_bytes)
