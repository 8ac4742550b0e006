"""Counts the replicas of all blobs from the catalog's holder sets. Runs on the leader.

One update reads all sets of a cluster of up to about 24 nodes with three replicas, so its counts
are those of one log index. A larger cluster takes several updates for a pass, because they run on
Raft's event loop. A blob whose holders change during such a pass can be counted twice or not at
all.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import islice
from math import inf
from typing import Final

from sos.base.clock import Clock
from sos.base.values import value
from sos.catalog.schema.holder_sets import HolderSet
from sos.catalog.schema.keys import first_index_of
from sos.catalog.schema.model import NodeId
from sos.catalog.store.views import View

_SETS_PER_UPDATE: Final = 2048
# A write is acknowledged at a quorum, and its other replicas are recorded within this time.
_LATE_REPLICA_S: Final = 5.0
_INDEX_SAMPLES: Final = 32  # At two updates a second, this covers ``_LATE_REPLICA_S``.

_Holders = tuple[NodeId, ...]


@value()
class CensusScope:
    """What the counts depend on besides the catalog. A change discards them."""

    replicas: int
    quorum: int
    reachable: frozenset[NodeId]  # The connected members.
    away: frozenset[NodeId]  # The other members.
    leaving: frozenset[NodeId]
    # The members whose files have been compared with the catalog. Others may lack listed replicas.
    verified: frozenset[NodeId]
    zones: Mapping[NodeId, str]


@dataclass(slots=True)
class _Tally:
    """The number of blobs by their number of replicas, counted on all and on verified members."""

    listed: Counter[int] = field(default_factory=Counter)
    verified: Counter[int] = field(default_factory=Counter)

    def below(self, replicas: int) -> int | None:
        """Return the blobs with fewer replicas, or None if only unverified ones make that zero."""
        found = sum(blobs for count, blobs in self.listed.items() if count < replicas)
        return found if found or min(self.verified, default=replicas) >= replicas else None

    def fewest(self, *, if_empty: int) -> int | None:
        """Return the lowest number of replicas, or None if it relies on unverified members."""
        fewest = min(self.listed, default=if_empty)
        return fewest if fewest == min(self.verified, default=if_empty) else None


class Census:
    """The totals of one pass over the holder sets. None means that a count is not known."""

    def __init__(self, scope: CensusScope) -> None:
        self.scope = scope
        self._staying = scope.reachable - scope.leaving
        self._on_reachable, self._on_staying, self._in_zones = _Tally(), _Tally(), _Tally()
        self.lost = 0  # The blobs that no member holds.
        self.held = dict.fromkeys(scope.away, 0)  # The unreachable blobs on each away member.
        self.replica_counts: Counter[NodeId] = Counter()
        self.replica_bytes: Counter[NodeId] = Counter()
        self.needs_repair = False

    def add(self, one: HolderSet) -> bool:
        """Count a set, and return whether its blobs are under-replicated."""
        scope, blobs = self.scope, one.blob_count
        for node in one.holders:
            self.replica_counts[node] += blobs
            self.replica_bytes[node] += one.size_bytes
        reachable = scope.reachable.intersection(one.holders)
        staying = reachable - scope.leaving
        verified = staying & scope.verified
        self._on_reachable.listed[len(reachable)] += blobs
        self._on_reachable.verified[len(reachable & scope.verified)] += blobs
        self._on_staying.listed[len(staying)] += blobs
        self._on_staying.verified[len(verified)] += blobs
        self._in_zones.listed[len({scope.zones[node] for node in staying})] += blobs
        self._in_zones.verified[len({scope.zones[node] for node in verified})] += blobs
        if not reachable:
            away = scope.away.intersection(one.holders)
            self.lost += 0 if away else blobs
            for node in away:
                self.held[node] += blobs
        return len(staying) < scope.replicas

    @property
    def under_replicated(self) -> int | None:
        return self._on_staying.below(self.scope.replicas)

    @property
    def at_risk(self) -> int | None:
        return self._on_staying.below(self.scope.quorum)

    @property
    def unreachable(self) -> int | None:
        return self._on_reachable.below(1)

    @property
    def surplus(self) -> int:
        counts = self._on_staying.listed.items()
        return sum(blobs for count, blobs in counts if count > self.scope.replicas)

    @property
    def fewest_replicas(self) -> int | None:
        """The replicas of the least replicated blob or, without blobs, of the next one."""
        return self._on_staying.fewest(if_empty=min(self.scope.replicas, len(self._staying)))

    @property
    def fewest_zones(self) -> int | None:
        zones = len({self.scope.zones[node] for node in self._staying})
        return self._in_zones.fewest(if_empty=min(self.scope.replicas, zones))


class CensusTaker:
    """Keeps a census current. Called twice a second."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.reset()

    def reset(self) -> None:
        self._last: Census | None = None
        self._running: Census | None = None
        self._position: _Holders | None = None
        self._began_at_index = 0
        # Since when each set has been under-replicated, in the last pass and in the running one.
        self._short_since: dict[_Holders, float] = {}
        self._found_short: dict[_Holders, float] = {}
        self._index_samples: deque[tuple[float, int]] = deque(maxlen=_INDEX_SAMPLES)

    def update(self, view: View, scope: CensusScope, *, applied_index: int) -> Census | None:
        """Continue the pass, and return the last complete census for ``scope``, if there is one."""
        if any(one is not None and one.scope != scope for one in (self._last, self._running)):
            self.reset()
        now = self._clock.monotonic()
        self._index_samples.append((now, applied_index))
        if self._running is None:
            is_unchanged = applied_index == self._began_at_index and not self._short_since
            if self._last is not None and is_unchanged:
                return self._last
            self._running, self._began_at_index = Census(scope), applied_index
        census = self._running
        sets = list(islice(view.holder_sets(self._position), _SETS_PER_UPDATE))
        for one in sets:
            if census.add(one):
                self._note_short(view, one.holders, census, now)
        self._position = sets[-1].holders if len(sets) == _SETS_PER_UPDATE else None
        if self._position is None:
            self._last, self._running = census, None
            self._short_since, self._found_short = self._found_short, {}
        return self._last

    def _note_short(self, view: View, holders: _Holders, census: Census, now: float) -> None:
        """Set ``needs_repair``, unless the set holds only writes of the last seconds.

        Under steady writes such a set is never empty, but its oldest blob keeps changing.
        """
        since = self._short_since.get(holders, -inf if self._last is None else now)
        if not census.needs_repair and now - since > _LATE_REPLICA_S:
            (oldest,) = view.blobs_held_by(holders, limit=1)
            began_index = first_index_of(oldest.blob)
            since = max([since, *(at for at, index in self._index_samples if index < began_index)])
            census.needs_repair = now - since > _LATE_REPLICA_S
        self._found_short[holders] = since
