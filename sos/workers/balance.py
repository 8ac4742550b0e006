"""The leader's job that repairs and rebalances while the replica count is a number.

Repair reads only the holder sets that lack replicas or have too many. Rebalancing is a pass over
all blobs, and runs in slices between repairs. See docs/internals/rebalancing.md.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import groupby, islice
from typing import TYPE_CHECKING, Any, Final

from sos.base.node_id import name_of
from sos.base.telemetry import log
from sos.catalog.placement import Placement
from sos.catalog.rules.placement import placement_policy
from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.model import BlobRecord, NodeId
from sos.catalog.schema.rebalancing import RebalancePass, RecordRebalance
from sos.catalog.store.rebalancing import current_pass
from sos.workers.balance_plan import Planner
from sos.workers.replica_moves import Drop, MoveResult, Pull, ReplicaMover, Report, Tally
from sos.workers.resync_pull import ROWS

if TYPE_CHECKING:
    from sos.base.clock import Clock
    from sos.base.metrics import Counter as MetricCounter
    from sos.base.metrics import Metrics
    from sos.catalog.schema.holder_sets import HolderSet
    from sos.catalog.store.views import View
    from sos.service.catalog_client import CatalogClient

# The pause between rounds. The last replica of a write usually arrives within this time.
_ROUND_S: Final = 1.0
_SURVEY_PAUSE_FACTOR: Final = 10  # With very many holder sets, reading them takes a tenth at most.
_PAGE_PAUSE_S: Final = 0.001  # Leaves half of the gateway's time to clients.
_SET_ROWS: Final = 32  # Blobs taken from one holder set in turn. That fills one batch transfer.
_SLICE_S: Final = 5.0  # How long the pass runs before it commits its position and repair resumes.
_BATCHES_MAX: Final = 32
_RETRY_S: Final = 1.0
_RETRY_S_MAX: Final = 300.0
_GROWN_RETRY_S: Final = 10.0  # The longest back-off of a holder set that has gained blobs.
_SLICE_RETRY_S_MAX: Final = 60.0
_PASS_RETRY_S: Final = 15.0  # Longer than the fence after a drop, which is the usual obstacle.
_PASS_RETRY_S_MAX: Final = 6 * 3600.0

Holders = tuple[NodeId, ...]


@dataclass(frozen=True, slots=True)
class _Failure:
    """The last attempt at a holder set, which left ``blob_count`` blobs unfinished."""

    at_s: float
    pause_s: float
    blob_count: int
    error: str

    def is_due(self, holder_set: HolderSet, now_s: float) -> bool:
        has_grown = holder_set.blob_count > self.blob_count
        pause_s = min(self.pause_s, _GROWN_RETRY_S) if has_grown else self.pause_s
        return now_s - self.at_s >= pause_s


class Balancer:
    """Runs the job. ``pull`` makes a member pull blobs, and ``drop`` verifies and drops."""

    def __init__(
        self, *, access: CatalogClient, pull: Pull, drop: Drop, clock: Clock, metrics: Metrics
    ) -> None:
        self._access = access
        self._pull = pull
        self._drop = drop
        self._clock = clock
        self._repair_rows = metrics.counter(
            "sos_repair_examined_blobs", "Blob records that this node read as the leader to repair"
        )

    async def run(
        self, *, reachable: Sequence[NodeId], full: Sequence[NodeId], report: Report
    ) -> dict[str, Any]:
        """Work until the core cancels the job. Raises: Unavailable, OutcomeUnknown."""
        policy, members, first_pass = await self._access.read(
            lambda view: (placement_policy(view), view.members(), current_pass(view))
        )
        if policy.replicas is None:
            return {}
        planner = Planner(
            Placement(policy, members),
            members={member.node for member in members},
            reachable=set(reachable),
            full=set(full),
        )
        phases = _Phases(
            access=self._access,
            planner=planner,
            pull=self._pull,
            drop=self._drop,
            clock=self._clock,
            report=report,
            parallel=min(max(len(reachable), 2), _BATCHES_MAX),
        )
        repair, rebalance = _Repair(phases, self._repair_rows), _Rebalance(phases, first_pass)
        while True:
            short = await repair.run_round()
            paused = await rebalance.run_slice()
            waiting = short or paused
            if not rebalance.has_more:
                report({} if waiting is None else waiting.values())
                await asyncio.sleep(_ROUND_S)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Phases:
    """What both phases of one job use."""

    access: CatalogClient
    planner: Planner
    pull: Pull
    drop: Drop
    clock: Clock
    report: Report
    parallel: int

    async def move(
        self, records: AsyncGenerator[BlobRecord, None], tally: Tally, *, to_targets: bool
    ) -> MoveResult:
        mover = ReplicaMover(
            access=self.access,
            planner=self.planner,
            pull=self.pull,
            drop=self.drop,
            tally=tally,
            report=self.report,
            to_targets=to_targets,
        )
        return await mover.run(records, parallel=self.parallel)


class _Repair:
    """Restores missing replicas, fewest first, and then drops surplus ones."""

    def __init__(self, phases: _Phases, examined: MetricCounter) -> None:
        self._phases = phases
        self._planner = phases.planner
        self._examined = examined
        self._failures: dict[Holders, _Failure] = {}
        self._sets: list[HolderSet] = []  # The sets that needed work in the last survey.
        self._surveyed_index = -1
        self._survey_at_s = 0.0
        # The uploads of blobs from this log index on may still deliver their last replicas.
        self._settled_index = 0

    async def run_round(self) -> Tally | None:
        """Work on the holder sets that are due. Return the work that must wait, if any."""
        clock, planner = self._phases.clock, self._planner
        if clock.monotonic() >= self._survey_at_s:
            await self._survey()
            due = [each for each in self._sets if self._obstacle(each) is None]
            await self._work([each for each in due if planner.shortfall(each.holders)], "repair")
            await self._work([each for each in due if planner.has_surplus(each.holders)], "trim")
        blocked = [(each, why) for each in self._sets if (why := self._obstacle(each))]
        if not blocked:
            return None
        is_short = any(planner.shortfall(each.holders) for each, _ in blocked)
        tally = self._tally([each for each, _ in blocked], "repair" if is_short else "trim")
        return replace(tally, last_error=blocked[0][1])

    async def _survey(self) -> None:
        """Find the holder sets that need work, unless the catalog has not changed."""
        access, clock, planner = self._phases.access, self._phases.clock, self._planner
        began_s = clock.monotonic()
        index = access.peek(lambda view: view.applied_index if view.has_holder_index() else -1)
        # A new job does not wait for uploads, because a loss may have started it.
        self._settled_index = index if self._surveyed_index < 0 else self._surveyed_index
        if index != self._surveyed_index:
            self._surveyed_index, self._sets = index, []
            after: Holders | None = None
            while index >= 0 and (page := access.peek(partial(_sets_after, after))):
                self._sets += [
                    each
                    for each in page
                    if planner.shortfall(each.holders) or planner.has_surplus(each.holders)
                ]
                after = page[-1].holders
                await asyncio.sleep(_PAGE_PAUSE_S)
            listed = {each.holders for each in self._sets}
            self._failures = {key: one for key, one in self._failures.items() if key in listed}
        now_s = clock.monotonic()
        self._survey_at_s = now_s + max(_ROUND_S / 2, _SURVEY_PAUSE_FACTOR * (now_s - began_s))

    def _obstacle(self, holder_set: HolderSet) -> str | None:
        """Return why the set cannot be worked on now, or None."""
        holders = holder_set.holders
        if self._planner.shortfall(holders) and (why := self._planner.obstacle(holders)):
            return why
        failure = self._failures.get(holders)
        if failure is None or failure.is_due(holder_set, self._phases.clock.monotonic()):
            return None
        return failure.error

    def _tally(self, sets: list[HolderSet], phase: str) -> Tally:
        shortfall = self._planner.shortfall
        return Tally(
            phase=phase,
            blobs_total=sum(each.blob_count for each in sets),
            bytes_total=sum(each.size_bytes * shortfall(each.holders) for each in sets),
        )

    async def _work(self, sets: list[HolderSet], phase: str) -> None:
        if not sets:
            return
        tally = self._tally(sets, phase)
        unfinished, _ = await self._phases.move(self._by_urgency(sets), tally, to_targets=False)
        now_s = self._phases.clock.monotonic()
        for holders, count in Counter(record.holders for record in unfinished).items():
            last = self._failures.get(holders)
            pause_s = _RETRY_S * 2 if last is None else min(2 * last.pause_s, _RETRY_S_MAX)
            self._failures[holders] = _Failure(now_s, pause_s, count, tally.last_error)
        if tally.blobs_done:
            log.info(f"balance.{phase}.ended", unfinished=len(unfinished), **tally.values())

    async def _by_urgency(self, sets: list[HolderSet]) -> AsyncGenerator[BlobRecord, None]:
        """Yield the blobs with the fewest readable replicas first, and those without any last.

        Equally urgent sets take turns, so that every batch reads from many holders.
        """

        def urgency(holder_set: HolderSet) -> tuple[bool, int]:
            count = self._planner.source_count(holder_set.holders)
            return not count, count

        for _, equals in groupby(sorted(sets, key=urgency), urgency):
            turns = deque((each.holders, b"") for each in equals)
            while turns:
                holders, after = turns.popleft()
                page = self._phases.access.peek(partial(_blobs_of_set, holders, after))
                settled = [one for one in page if first_index_of(one.blob) < self._settled_index]
                self._examined.add(len(page))
                for record in settled:
                    yield record
                if len(settled) == _SET_ROWS:
                    turns.append((holders, page[-1].blob))
                await asyncio.sleep(_PAGE_PAUSE_S)


class _Rebalance:
    """Moves every blob to its targets, after a change of the placement."""

    def __init__(self, phases: _Phases, planned: RebalancePass) -> None:
        """``planned`` is the pass for the placement that the planner has."""
        self._phases = phases
        self._planned = planned
        self._planner = phases.planner
        self._after: bytes | None = b""
        self._error = ""
        self._slice_pause_s = _RETRY_S
        self._resume_at_s = 0.0
        self._repeat_pause_s = _PASS_RETRY_S
        self._ended_at_s = phases.clock.monotonic()
        self.has_more = False  # The next slice can run at once.

    async def run_slice(self) -> Tally | None:
        """Advance the pass, if one is due. Return its figures if it must wait instead."""
        access, clock = self._phases.access, self._phases.clock
        self.has_more = False
        state, blob_count = access.peek(
            lambda view: (current_pass(view), view.counters().blob_count)
        )
        if not self._planned.covers(state):
            return None  # The core is about to restart the job with the new placement.
        if state.after is None:
            if not state.has_skipped:
                return None
            if clock.monotonic() - self._ended_at_s < self._repeat_pause_s:
                why = f"some blobs could not be moved, and are tried again later. {self._error}"
                return replace(_tally_of(state, blob_count), last_error=why.rstrip(". "))
            self._repeat_pause_s = min(4 * self._repeat_pause_s, _PASS_RETRY_S_MAX)
            state = RebalancePass(revision=state.revision, joined_index=state.joined_index)
            await self._record(state)
        tally = _tally_of(state, blob_count)
        if self._planner.awaited and blob_count:
            # Without that member's replicas, the pass would move blobs to the wrong members.
            names = ", ".join(sorted(name_of(node) for node in self._planner.awaited))
            return replace(tally, last_error=f"waiting for {names}, which cannot be reached")
        if clock.monotonic() < self._resume_at_s:
            return replace(tally, last_error=self._error)
        self._after = state.after
        unfinished, silent = await self._phases.move(self._misplaced(tally), tally, to_targets=True)
        self._error = tally.last_error or self._error
        if unfinished and silent:
            # Repeat the slice, or the whole pass would skip a new member that is still catching up.
            self._resume_at_s = clock.monotonic() + self._slice_pause_s
            self._slice_pause_s = min(2 * self._slice_pause_s, _SLICE_RETRY_S_MAX)
            return replace(_tally_of(state, blob_count), last_error=self._error)
        self._slice_pause_s = _RETRY_S
        state = replace(
            state,
            after=self._after,
            blobs_done=tally.blobs_done,
            bytes_moved=max(tally.bytes_done, 0),
            has_skipped=state.has_skipped or bool(unfinished),
        )
        await self._record(state)
        self.has_more = state.after is not None
        if not self.has_more:
            self._ended_at_s = clock.monotonic()
            log.info("balance.rebalance.ended", has_skipped=state.has_skipped, **tally.values())
        return None

    async def _record(self, state: RebalancePass) -> None:
        await self._phases.access.propose(RecordRebalance(state=state))
        await self._phases.access.read(lambda _: None)  # The next slice must see this position.

    async def _misplaced(self, tally: Tally) -> AsyncGenerator[BlobRecord, None]:
        """Yield the blobs that some target lacks, until the slice or the pass ends."""
        phases = self._phases
        end_s = phases.clock.monotonic() + _SLICE_S
        seen, planned_bytes = tally.blobs_done, tally.bytes_done
        while self._after is not None:
            page = phases.access.peek(partial(_blobs_after, self._after))
            counts = [len(self._planner.move_targets(one.blob, one.holders)) for one in page]
            seen += len(page)
            planned_bytes += sum(n * one.size_bytes for n, one in zip(counts, page, strict=True))
            tally.bytes_total = planned_bytes * max(tally.blobs_total, seen) // max(seen, 1)
            for record, count in zip(page, counts, strict=True):
                self._after = record.blob
                if not count:
                    tally.blobs_done += 1
                    continue
                yield record
                if phases.clock.monotonic() >= end_s:
                    return
            if len(page) < ROWS:
                self._after = None
            phases.report(tally.values())
            await asyncio.sleep(_PAGE_PAUSE_S)
            if phases.clock.monotonic() >= end_s:
                return


def _tally_of(state: RebalancePass, blob_count: int) -> Tally:
    return Tally(
        phase="rebalance",
        blobs_done=state.blobs_done,
        blobs_total=blob_count,
        bytes_done=state.bytes_moved,
    )


def _sets_after(after: Holders | None, view: View) -> list[HolderSet]:
    return list(islice(view.holder_sets(after), ROWS))


def _blobs_of_set(holders: Holders, after: bytes, view: View) -> list[BlobRecord]:
    return view.blobs_held_by(holders, after, _SET_ROWS)


def _blobs_after(after: bytes, view: View) -> list[BlobRecord]:
    return view.blobs(after, ROWS)
