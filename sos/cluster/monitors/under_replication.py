"""Keeps the leader's census of the blobs current, and withholds a census that is stale.

The leader's gateway counts in a background job, so no request waits for it. The leader sends the
result in its table, so that every node shows the same figures.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import Final

from sos.base.names.node_id import name_of
from sos.base.timing.clock import Clock
from sos.catalog.census import Census, CensusMember, Scope, census_from_counters
from sos.catalog.rules.replicas.placement import placement_policy
from sos.catalog.schema.model import NodeId
from sos.catalog.schema.replicas.placement import PlacementPolicy
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.schedulers.jobs import Jobs, JobSlot
from sos.cluster.schedulers.resync import MemberView
from sos.link.jobs import JobFailed
from sos.status.capacity_types import StorageReport
from sos.workers.replicas.census import Counted, TakeCensus

# A write is acknowledged at a quorum, and its other replicas are recorded within this time.
_LATE_REPLICA_S: Final = 5.0
_INDEX_SAMPLES: Final = 32  # At two updates a second, this covers ``_LATE_REPLICA_S``.
# While the log advances, a census expires this long after the next one should have ended.
_OVERDUE_S: Final = 5.0


class UnderReplicationMonitor:
    """The leader calls ``update`` twice a second, and ``reset`` when leadership changes."""

    def __init__(
        self,
        *,
        clock: Clock,
        jobs: Jobs,
        store: CatalogStore,
        storage: Callable[[NodeId], StorageReport | None],
        is_compared: Callable[[MemberView], bool],
    ) -> None:
        self._clock = clock
        self._job: JobSlot[None, Counted] = JobSlot(jobs)
        self._store = store
        self._storage = storage
        self._is_compared = is_compared
        self._index_samples: deque[tuple[float, int]] = deque(maxlen=_INDEX_SAMPLES)
        self._duration_s = 0.0  # How long the last job took.
        self.reset()

    def reset(self) -> None:
        self._latest = Census()  # This may be stale. Decisions must use ``census``.
        self._begin(Scope(None, ()))

    def _begin(self, scope: Scope) -> None:
        self._job.cancel()
        self._scope = scope
        # The applied index of ``_latest``, or -1 until a census of this scope exists.
        self._counted_index = -1
        self._current_at = -inf  # When ``_latest`` was last known to be current.
        self._recount_at = -inf
        self._short_since = -inf  # The time since which some blob has been under-replicated.
        self._has_overdue_replicas = False

    @property
    def census(self) -> Census:
        """The census, or an empty one if it is overdue or a replica has been lost since."""
        age_s = self._clock.monotonic() - self._current_at
        is_overdue = age_s > _OVERDUE_S + 3 * self._duration_s
        has_missed_loss = self._counted_index < self._store.loss_index
        return Census() if is_overdue or has_missed_loss else self._latest

    @property
    def has_overdue_replicas(self) -> bool:
        """Whether some blob is under-replicated, apart from those written in the last seconds."""
        return self._has_overdue_replicas and bool(self.census.under_replicated)

    def zone_of(self, policy: PlacementPolicy, node: NodeId) -> str:
        """Return the zone that a node reports or, while it is away, the one in the policy."""
        storage = self._storage(node)
        return policy.node(name_of(node)).zone if storage is None else storage.zone

    def refresh(self, views: Sequence[MemberView]) -> Census:
        """Discard the census if the members or the policy have changed, and return ``census``."""
        with self._store.view() as catalog:
            policy = placement_policy(catalog)
            index = catalog.applied_index
            leaving = {member.node for member in catalog.members() if member.leaving}
            blob_count = catalog.counters().blob_count
        members = tuple(
            CensusMember(
                node=view.node,
                zone=self.zone_of(policy, view.node),
                leaving=view.node in leaving,
                is_out=policy.node(name_of(view.node)).is_out,
                # Under full replication, a full disk changes no count, so it must not change the
                # scope.
                is_full=view.is_disk_low and policy.is_placed,
                is_reachable=view.is_connected,
                is_compared=self._is_compared(view),
            )
            for view in views
            if view.is_listed
        )
        scope = Scope(policy.replicas, members, policy.erasure, policy.may_have_fragments)
        if scope != self._scope:
            self._begin(scope)
        missing = {view.node: view.blobs_missing for view in views}
        if index == self._counted_index:
            self._current_at = self._clock.monotonic()
        elif census := census_from_counters(scope, blob_count, missing):
            self._accept(Counted(census, index))
        return self.census

    def update(self, views: Sequence[MemberView], to_remove: str | None) -> None:
        """Start a job if one is due. ``to_remove`` names the member whose removal is requested."""
        self.refresh(views)
        now = self._clock.monotonic()
        index = self._store.applied()[0]
        scope = self._scope
        self._index_samples.append((now, index))
        job = TakeCensus(scope)
        staying = {
            name_of(member.node): member.node for member in scope.members if not member.leaving
        }
        if scope.is_placed and to_remove in staying:
            room_bytes = {
                member.node: 0 if member.is_full else report.room_bytes
                for member in scope.members
                if (report := self._storage(member.node)) is not None
            }
            job = TakeCensus(scope, staying[to_remove], room_bytes)
        else:
            self._latest.room.clear()  # Free space changes without a log entry.
        if index == self._counted_index and now - self._short_since > _LATE_REPLICA_S:
            self._has_overdue_replicas = True
        if (index != self._counted_index or job.to_remove) and now >= self._recount_at:
            self._job.start(job, partial(self._job_ended, scope, now))

    def _job_ended(self, scope: Scope, started: float, outcome: Counted | JobFailed) -> None:
        # Compare by identity. An equal scope is not enough, because a member may have gone and
        # returned while the job ran.
        if isinstance(outcome, JobFailed) or scope is not self._scope:
            return
        self._duration_s = self._clock.monotonic() - started
        # Pause for as long as the job took, so that counting uses at most half of the time.
        self._recount_at = started + 2 * self._duration_s
        if outcome.applied_index >= self._counted_index:
            self._accept(outcome)

    def _accept(self, counted: Counted) -> None:
        now = self._current_at = self._clock.monotonic()
        if self._counted_index < self._store.loss_index:
            self._short_since = -inf  # A lost replica is not a late one.
        self._latest = counted.census
        self._counted_index = counted.applied_index
        # Under steady writes some blob is always under-replicated, but never the same one for long.
        # Every such blob was written at ``short_from_index`` or later, so none of them can have
        # been under-replicated while the applied index was still lower.
        earlier_times = [
            sampled_at
            for sampled_at, index in self._index_samples
            if index < counted.short_from_index
        ]
        since = max([min(self._short_since, now), *earlier_times])
        self._short_since = since if counted.census.under_replicated else inf
        self._has_overdue_replicas = now - self._short_since > _LATE_REPLICA_S
