"""The leader's permanent job, which reads the holder sets and reports which members have work."""

import asyncio
from collections import deque
from collections.abc import Iterable
from copy import replace
from functools import partial
from typing import Final

from msgspec.structs import asdict

from sos.base.errors import first_error
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.model import BlobId, NodeId
from sos.catalog.schema.replicas.holder_sets import HolderSet
from sos.catalog.store.reading.views import View
from sos.link.jobs import Report
from sos.service.catalog_access.client import CatalogClient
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
from sos.workers.repair.orders import Orders
from sos.workers.repair.rebalance import Rebalancer
from sos.workers.replicas.holder_sets import holder_sets

_ROUND_S: Final = 0.5
_SETTLE_ROUNDS: Final = 2  # The last replica of a write usually arrives within this many rounds.
_PAUSE_FACTOR: Final = 10  # With very many holder sets, surveys take about a tenth of the time.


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
        # The applied indexes of the last rounds. A blob from before the oldest one counts as
        # settled. In the first round that is every blob, because a loss may have started this job.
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
            if converting and (tally is None or _shows_conversion_instead(tally, converting)):
                tally = converting
            if (survey := Survey(found.backlogs, tally, found.rebuilds, found.index)) != reported:
                report(reported := survey)
            await asyncio.sleep(max(_ROUND_S, _PAUSE_FACTOR * (self._clock.monotonic() - began_s)))

    async def _read(self, conditions: Conditions, settled_index: int, index: int) -> _Findings:
        access = self._access
        planner = access.peek(partial(Planner.of, conditions))
        found = _Findings(planner, settled_index, index)
        async for holder_set in holder_sets(access):
            holders = holder_set.holders
            plan = planner.for_scheme(holder_set.scheme)
            if (nodes := plan.candidates(holders)) or plan.shortfall(holders):
                first = partial(
                    View.ids_held_by, holders=holders, limit=1, scheme=holder_set.scheme
                )
                for oldest in access.peek(first):
                    found.add(holder_set, oldest, nodes)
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


def _shows_conversion_instead(moving: Tally, converting: Tally) -> bool:
    """Return whether the status shows ``converting`` in place of a repair, trim or rebalance.

    It does so only if ``moving`` is blocked. If both are blocked, a repair is still shown.
    """
    if not moving.last_error:
        return False
    return not (converting.last_error and moving.phase == "repair")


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

    def add(self, holder_set: HolderSet, oldest: BlobId, nodes: Iterable[NodeId]) -> None:
        """Count a set that needs work from some of ``nodes``. ``oldest`` is its lowest blob id."""
        planner = self._planner.for_scheme(holder_set.scheme)
        is_lost = planner.is_lost(holder_set.holders)
        index = first_index_of(oldest)
        for node in self.backlogs.keys() & nodes:
            backlog = self.backlogs[node]
            if is_lost:
                lost = backlog.lost
                lost = Lost(
                    lost.blobs + holder_set.blob_count,
                    lost.size_bytes + holder_set.size_bytes,
                    oldest,
                    lost.encoded + (holder_set.blob_count if holder_set.scheme else 0),
                )
                self.backlogs[node] = replace(backlog, lost=lost)
            elif index < backlog.from_index:
                self.backlogs[node] = Backlog(index < self._settled_index, index, backlog.lost)
        if index < self._settled_index and not planner.redundancy.is_full_replication:
            self._add_remaining(holder_set, describe_failure(oldest) if is_lost else "")
            # The oldest blob stands for its set, because ranking every blob would take too long.
            for node in planner.lacking(oldest, holder_set.holders):
                before = self.rebuilds[node]
                self.rebuilds[node] = Rebuild(
                    before.size_bytes + holder_set.node_bytes,
                    before.has_fragments or bool(holder_set.scheme),
                )

    def _add_remaining(self, holder_set: HolderSet, error: str) -> None:
        planner = self._planner.for_scheme(holder_set.scheme)
        shortfall = planner.shortfall(holder_set.holders)
        phase = "repair" if shortfall else "trim"
        if shortfall:
            error = planner.obstacle(holder_set.holders) or error
        before = self.remaining.get(phase, Tally(phase=phase, last_error=error))
        self.remaining[phase] = Tally(
            phase=phase,
            blobs_total=before.blobs_total + holder_set.blob_count,
            bytes_total=before.bytes_total + holder_set.node_bytes * shortfall,
            # The phase shows an error only if every one of its sets has an error.
            last_error=error and before.last_error,
        )
