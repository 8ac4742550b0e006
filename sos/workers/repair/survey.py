"""The leader's standing job: reads the holder sets, and reports which members have work."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec.structs import asdict, replace

from sos.base.errors import first_error
from sos.base.reporting.telemetry import log
from sos.catalog.rules.placement import placement_policy
from sos.catalog.schema.keys import first_index_of
from sos.catalog.store.views import View
from sos.service.replicas.plan import Conditions, Planner
from sos.workers.repair.convert import Converter
from sos.workers.repair.messages import (
    Backlog,
    Lost,
    Rebuild,
    Survey,
    Tally,
    WatchReplicas,
    describe_failure,
)
from sos.workers.repair.rebalance import Rebalancer
from sos.workers.replicas import unindexed

if TYPE_CHECKING:
    from sos.base.timing.clock import Clock
    from sos.catalog.schema.model import BlobId, NodeId
    from sos.catalog.schema.replicas.holder_sets import HolderSet
    from sos.link.jobs import Report
    from sos.service.catalog_access.client import CatalogClient
    from sos.workers.repair.orders import Orders

_ROUND_S: Final = 0.5
_SETTLE_ROUNDS: Final = 2  # The last replica of a write usually arrives within this many rounds.
_PAUSE_FACTOR: Final = 10  # With very many holder sets, reading them takes a tenth at most.


class Surveyor:
    """Runs the ``WatchReplicas`` job."""

    def __init__(self, access: CatalogClient, orders: Orders, clock: Clock) -> None:
        self._access = access
        self._orders = orders
        self._rebalancer = Rebalancer(access, orders, clock)
        self._clock = clock
        self._tally: Tally | None = None  # The running repair or trim.

    async def run(self, job: WatchReplicas, report: Report[Survey]) -> None:
        """Work until the core cancels the job. Raises: Unavailable, OutcomeUnknown."""
        self._tally = None
        converter = Converter(self._access, self._orders, job.conditions, lambda: self._tally)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._survey_forever(job.conditions, converter, report))
                group.create_task(self._rebalancer.run(job.conditions, lambda: self._tally))
                if self._access.peek(placement_policy).may_have_fragments:
                    group.create_task(converter.encode(self._clock))
                    group.create_task(converter.convert())
        except ExceptionGroup as group_error:
            raise first_error(group_error) from group_error

    async def _survey_forever(
        self, conditions: Conditions, converter: Converter, report: Report[Survey]
    ) -> None:
        # A new job does not wait for uploads, because a loss may have started it.
        indexes: deque[int] = deque(maxlen=_SETTLE_ROUNDS + 1)
        surveyed = None
        reported = None
        while True:
            began_s = self._clock.monotonic()
            indexes.append(self._access.peek(lambda view: view.applied_index))
            if surveyed != (indexes[0], indexes[-1]):
                surveyed = indexes[0], indexes[-1]
                found = await self._read(conditions, *surveyed)
                self._advance(found.remaining.get("repair") or found.remaining.get("trim"))
            tally = self._tally
            if tally is None or tally.phase == "trim":
                tally = self._rebalancer.tally or tally
            converting = converter.tally
            if converting and (tally is None or _gives_way(tally, converting)):
                tally = converting
            if (survey := Survey(found.backlogs, tally, found.rebuilds, found.index)) != reported:
                report(reported := survey)
            await asyncio.sleep(max(_ROUND_S, _PAUSE_FACTOR * (self._clock.monotonic() - began_s)))

    async def _read(self, conditions: Conditions, settled_index: int, index: int) -> _Findings:
        access = self._access
        planner = access.peek(partial(Planner.of, conditions))
        found = _Findings(planner, settled_index, index)
        if access.peek(View.lists_missing_replicas):
            for node in found.backlogs:
                async for one, oldest in unindexed.oldest_missing(access, node, planner.is_lost):
                    found.add(one, oldest, (node,))
        elif access.peek(View.has_holder_index):
            async for one in unindexed.indexed_sets(access):
                plan = planner.for_scheme(one.scheme)
                if (nodes := plan.candidates(one.holders)) or plan.shortfall(one.holders):
                    first = partial(
                        View.ids_held_by, holders=one.holders, limit=1, scheme=one.scheme
                    )
                    for oldest in access.peek(first):
                        found.add(one, oldest, nodes)
        return found

    def _advance(self, remaining: Tally | None) -> None:
        """Count the work that has disappeared since the last survey as done."""
        last = self._tally
        if last is not None and remaining is not None and last.phase == remaining.phase:
            blobs = max(last.blobs_total - remaining.blobs_total, last.blobs_done)
            size_bytes = max(last.bytes_total - remaining.bytes_total, last.bytes_done)
            remaining = replace(
                remaining,
                blobs_done=blobs,
                blobs_total=blobs + remaining.blobs_total,
                bytes_done=size_bytes,
                bytes_total=size_bytes + remaining.bytes_total,
            )
        elif last is not None and (last.phase == "repair" or remaining is None):
            ended = replace(last, blobs_done=last.blobs_total, bytes_done=last.bytes_total)
            log.info(f"balance.{last.phase}.ended", unfinished=0, **asdict(ended))
        self._tally = remaining


def _gives_way(moving: Tally, converting: Tally) -> bool:
    """Return whether to report ``converting``. If both are blocked, only a repair goes first."""
    return bool(moving.last_error) and not (converting.last_error and moving.phase == "repair")


class _Findings:
    """The totals of one survey, which begins at log ``index``.

    The uploads of blobs from ``settled_index`` on may still deliver their last replicas.
    """

    def __init__(self, planner: Planner, settled_index: int, index: int) -> None:
        self._planner = planner
        self._settled_index = settled_index
        self.index = index
        self.backlogs = dict.fromkeys(sorted(planner.redundancy.members), Backlog(from_index=index))
        self.remaining: dict[str, Tally] = {}  # By phase.
        self.rebuilds = dict.fromkeys(self.backlogs, Rebuild())

    def add(self, one: HolderSet, oldest: BlobId, nodes: Iterable[NodeId]) -> None:
        """Count a set that needs work, which may fall to ``nodes``."""
        planner = self._planner.for_scheme(one.scheme)
        is_lost = planner.is_lost(one.holders)
        index = first_index_of(oldest)
        for node in self.backlogs.keys() & nodes:
            backlog = self.backlogs[node]
            if is_lost:
                lost = backlog.lost
                lost = Lost(
                    lost.blobs + one.blob_count,
                    lost.size_bytes + one.size_bytes,
                    oldest,
                    lost.encoded + (one.blob_count if one.scheme else 0),
                )
                self.backlogs[node] = replace(backlog, lost=lost)
            elif index < backlog.from_index:
                self.backlogs[node] = Backlog(index < self._settled_index, index, backlog.lost)
        if index < self._settled_index and not planner.redundancy.is_full_replication:
            self._add_remaining(one, describe_failure(oldest) if is_lost else "")
            # The oldest blob stands for its set, because ranking every blob would take too long.
            for node in planner.lacking(oldest, one.holders):
                before = self.rebuilds[node]
                self.rebuilds[node] = Rebuild(
                    before.size_bytes + one.node_bytes, before.has_fragments or bool(one.scheme)
                )

    def _add_remaining(self, one: HolderSet, error: str) -> None:
        planner = self._planner.for_scheme(one.scheme)
        shortfall = planner.shortfall(one.holders)
        phase = "repair" if shortfall else "trim"
        if shortfall:
            error = planner.obstacle(one.holders) or error
        before = self.remaining.get(phase, Tally(phase=phase, last_error=error))
        self.remaining[phase] = Tally(
            phase=phase,
            blobs_total=before.blobs_total + one.blob_count,
            bytes_total=before.bytes_total + one.node_bytes * shortfall,
            last_error=error and before.last_error,  # Only while no set can advance.
        )
