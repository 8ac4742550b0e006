"""The leader's pass that moves blobs to their targets. Repair then drops the surplus.

The pass hands out one range of blobs at a time to all members, and commits its position after each.

A loss starts no pass, because repair already picks the new targets. The pass waits while a member
is unreachable but not out yet, and repeats a range with back-off if a member cannot serve it. If
single blobs could not be moved, the pass is repeated after a pause that grows from 15 seconds to 6
hours.

A write goes to a substitute while its target is away. When a member returns, and once a minute, the
leader also searches the blobs that were written since it last saw all members. Blob ids begin with
a log index, so these form one range. The leader sets the pass back to the first misplaced blob. It
never searches below the GC watermark, which is about seven hours old, and a new leader starts
there. A substitute for a member that stays full keeps its replica until the next full pass.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from copy import replace
from functools import partial
from math import inf
from typing import Final

from msgspec.structs import asdict

from sos.base.errors import Unavailable
from sos.base.limits import GIB
from sos.base.names.node_id import name_of
from sos.base.reporting.telemetry import log
from sos.base.timing.backoff import Backoff
from sos.base.timing.clock import Clock
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.model import NodeId
from sos.catalog.schema.replicas.placement import RebalancePass, RecordRebalance
from sos.catalog.store.reading.rebalancing import current_pass, has_passes
from sos.catalog.store.reading.views import View
from sos.service.catalog_access.client import CatalogClient
from sos.service.replicas.plan import Conditions, Planner
from sos.workers.repair.messages import Counts, Order, Tally, Task, describe_failure
from sos.workers.repair.orders import Orders
from sos.workers.repair.ranges import PAGE_PAUSE_S, placed_blobs
from sos.workers.replicas.holder_sets import all_holder_sets
from sos.workers.resync.pull import ROWS

_ROUND_S: Final = 1.0
_RANGE_BLOBS_MIN: Final = 64
_RANGE_BLOBS_MAX: Final = 8192
_RANGE_BYTES: Final = 4 * GIB
_RANGE_RETRY_S_MAX: Final = 60.0
_YIELD_ROUNDS: Final = 10  # A repair that keeps failing must not stop the pass.
_PASS_RETRY_S: Final = 15.0
_PASS_RETRY_S_MAX: Final = 6 * 3600.0
_SEARCH_S: Final = 60.0  # How often the new blobs are searched for replicas on substitutes.


class Rebalancer:
    """Runs the passes. ``tally`` is None while there is nothing to move."""

    def __init__(self, access: CatalogClient, orders: Orders, clock: Clock) -> None:
        self._access = access
        self._orders = orders
        self._clock = clock
        self._error = ""
        self._fragment_count = 0  # A pass counts the row of a fragment as a blob.
        # The log indexes of the last two searches. The next one begins at the older index, because
        # a blob's id dates from the start of its upload.
        self._searched = deque([0], maxlen=2)
        self.tally: Tally | None = None

    async def run(self, conditions: Conditions, repair: Callable[[], Tally | None]) -> None:
        """Work for the current placement until cancelled. Raises: Unavailable, OutcomeUnknown."""
        access = self._access
        clock = self._clock
        self.tally = None
        self._error = ""
        while not has_passes(access.peek(placement_policy)):  # noqa: ASYNC110
            await asyncio.sleep(_ROUND_S)
        range_retry = Backoff(_ROUND_S, _RANGE_RETRY_S_MAX)
        pass_retry = Backoff(_PASS_RETRY_S, _PASS_RETRY_S_MAX)
        pass_retry.fail(clock.monotonic())
        search_at_s = 0.0
        while True:
            state, planner = access.peek(
                lambda view: (current_pass(view), Planner.of(conditions, view))
            )
            now_s = clock.monotonic()
            if state.after is not None:
                if await self._advance(state, planner, conditions, repair):
                    range_retry.reset()
                else:
                    await asyncio.sleep(range_retry.next_pause_s())
                continue
            if state.has_skipped and pass_retry.is_due(now_s):
                pass_retry.fail(now_s)
                await self._restart(state, after=b"")
            elif state.has_skipped:
                why = f"some blobs could not be moved, and are tried again later. {self._error}"
                self._update_tally(state, why.rstrip(". "))
            elif not planner.awaited and now_s >= search_at_s:
                search_at_s = now_s + _SEARCH_S
                await self._search_substitutes(state, planner)
            await asyncio.sleep(_ROUND_S)

    async def _search_substitutes(self, state: RebalancePass, planner: Planner) -> None:
        """Set the pass back to the first recent blob that a substitute holds for a target.

        A new leader does not know when an outage began, and searches from the GC watermark.
        """
        index, watermark = self._access.peek(lambda view: (view.applied_index, view.gc_watermark()))
        after = max(self._searched[0], watermark).to_bytes(8)
        last = self._access.peek(View.last_blob)
        while after < last and (
            page := self._access.peek(partial(View.blobs, after=after, limit=ROWS))
        ):
            if any(map(planner.is_misplaced, self._access.peek(partial(placed_blobs, page)))):
                await self._restart(state, after=after)
                break
            after = page[-1].blob
            await asyncio.sleep(PAGE_PAUSE_S)
        self._searched.append(index)

    async def _advance(
        self,
        state: RebalancePass,
        planner: Planner,
        conditions: Conditions,
        repair: Callable[[], Tally | None],
    ) -> bool:
        """Move the blobs of the next range. Return False if that has to be tried again."""
        after = state.after or b""
        await self._refresh_fragment_count()
        through, count, is_last = self._access.peek(partial(_next_range, after))
        if planner.awaited and count:
            # Without that member's replicas, the pass would move blobs to the wrong members.
            names = ", ".join(sorted(map(name_of, planner.awaited)))
            self._update_tally(state, f"waiting for {names}, which cannot be reached")
            return False
        await _wait_for_repair(repair)
        order = Order(task=Task.REBALANCE, conditions=conditions, after=after, through=through)
        nodes = sorted(planner.redundancy.accepting) if count else []
        if (moved := await self._send_to_members(order, nodes, state, count)) is None:
            # Repeat the range instead of skipping it. A new member that is still catching up would
            # otherwise get nothing from this pass.
            self._update_tally(state, self._error)
            return False
        if moved.failed:
            self._error = describe_failure(moved.failed_blob)
        state = replace(
            state,
            after=None if is_last else through,
            blobs_done=state.blobs_done + count,
            bytes_moved=state.bytes_moved + moved.bytes_done,
            has_skipped=state.has_skipped or bool(moved.failed),
        )
        tally = self._update_tally(state)
        # `sos member add` returns when the pass has ended, so first let repair drop the replicas
        # that the moves have made surplus.
        if is_last and state.bytes_moved:
            await asyncio.sleep(_ROUND_S)
            await yield_to(repair, "trim")
        await self._record(state)
        if is_last:
            log.info("balance.rebalance.ended", has_skipped=state.has_skipped, **asdict(tally))
            self.tally = None
        return True

    async def _send_to_members(
        self, order: Order, nodes: list[NodeId], state: RebalancePass, count: int
    ) -> Counts | None:
        """Send ``order`` to ``nodes``, and return their total, or None if one has failed.

        ``count`` is the number of blobs in the order's range.
        """
        counts: dict[NodeId, Counts] = {}

        def note(node: NodeId, latest: Counts) -> None:
            counts[node] = latest
            self._update_tally(state, running=sum(counts.values(), Counts()), count=count)

        async def send(node: NodeId) -> bool:
            try:
                await self._orders.send(node, order, partial(note, node))
            except Unavailable as error:
                self._error = str(error)
                return False
            return True

        self._update_tally(state)
        are_done = await asyncio.gather(*map(send, nodes))
        return sum(counts.values(), Counts()) if all(are_done) else None

    def _update_tally(
        self, state: RebalancePass, error: str = "", running: Counts | None = None, count: int = 0
    ) -> Tally:
        """Set ``tally``, extrapolating from the pass so far and a range of ``count`` blobs."""
        running = running or Counts()
        seen = state.blobs_done + count
        total = max(self._access.peek(View.counters).blob_count + self._fragment_count, seen)
        self.tally = Tally(
            phase="rebalance",
            blobs_done=state.blobs_done + min(running.blobs_done, count),
            blobs_total=total,
            bytes_done=state.bytes_moved + running.bytes_done,
            bytes_total=(state.bytes_moved + running.bytes_total) * total // max(seen, 1),
            last_error=error,
        )
        return self.tally

    async def _restart(self, state: RebalancePass, *, after: bytes) -> None:
        """Begin the pass again above ``after``. The blobs up to there count as done."""
        position = after
        await self._refresh_fragment_count()
        done = self._access.peek(View.counters).blob_count + self._fragment_count if after else 0
        while done > 0:
            page = self._access.peek(partial(View.blob_ids, after=position, limit=ROWS))
            done -= len(page)
            if len(page) < ROWS:
                break
            position = page[-1]
            await asyncio.sleep(PAGE_PAUSE_S)
        await self._record(
            replace(state, after=after, blobs_done=max(done, 0), bytes_moved=0, has_skipped=False)
        )

    async def _refresh_fragment_count(self) -> None:
        """Count the fragments of all encoded blobs, for the total that the progress shows."""
        if self._access.peek(placement_policy).may_have_fragments:
            sets = await all_holder_sets(self._access)
            self._fragment_count = sum(
                holder_set.blob_count * holder_set.scheme.total
                for holder_set in sets
                if holder_set.scheme
            )

    async def _record(self, state: RebalancePass) -> None:
        await self._access.propose(RecordRebalance(state=state))
        # Pass a read barrier, because the next range must see this position.
        await self._access.read(lambda _: None)


async def yield_to(repair: Callable[[], Tally | None], phase: str) -> None:
    """Wait up to ``_YIELD_ROUNDS`` seconds while ``phase`` is running without an error."""
    for _ in range(_YIELD_ROUNDS):
        if (tally := repair()) is None or tally.phase != phase or tally.last_error:
            return
        await asyncio.sleep(_ROUND_S)


async def _wait_for_repair(repair: Callable[[], Tally | None]) -> None:
    """Wait as long as a repair's backlog shrinks, because moves would compete for the disks."""
    fewest_blobs = inf
    while (tally := repair()) and tally.blobs_total - tally.blobs_done < fewest_blobs:
        fewest_blobs = tally.blobs_total - tally.blobs_done
        await yield_to(repair, "repair")


def _next_range(after: bytes, view: View) -> tuple[bytes, int, bool]:
    """Return the last id and the length of the next range, and whether it ends the pass."""
    totals = view.counters()
    limit = _RANGE_BYTES * totals.blob_count // max(totals.blob_bytes, 1)
    limit = min(max(limit, _RANGE_BLOBS_MIN), _RANGE_BLOBS_MAX)
    blobs = view.blob_ids(after, limit)
    return blobs[-1] if blobs else after, len(blobs), len(blobs) < limit
