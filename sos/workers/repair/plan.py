"""Decides which members gain a replica of a blob, and which lose one. Pure.

Members with the same catalog and conditions reach the same decisions, so each can find its own
share of a range. A disagreement costs at most a surplus replica, because apply checks every drop.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from sos.catalog.placement import Placement
from sos.catalog.redundancy import Holders, Redundancy
from sos.catalog.rules.placement import placement_policy
from sos.catalog.rules.view import CatalogView
from sos.catalog.schema.model import BlobId, Member, NodeId
from sos.catalog.schema.replicas.placement import PlacementPolicy
from sos.workers.repair.messages import Conditions


class Trim(NamedTuple):
    """The replicas of ``dropped`` can go once those of ``kept`` are verified."""

    kept: tuple[NodeId, ...]
    dropped: tuple[NodeId, ...]


class Planner:
    """The decisions for one policy and one state of the members."""

    def __init__(
        self, policy: PlacementPolicy, members: Sequence[Member], conditions: Conditions
    ) -> None:
        self.redundancy = redundancy = Redundancy(
            policy, members, reachable=conditions.reachable, full=conditions.full
        )
        self._placement = Placement(policy, members)
        self._learners = frozenset(conditions.learners)
        self._refusing = redundancy.members - redundancy.accepting
        self.awaited = redundancy.counted - redundancy.reachable  # Unreachable, but not out yet.

    @classmethod
    def of(cls, conditions: Conditions, view: CatalogView) -> Planner:
        return cls(placement_policy(view), view.members(), conditions)

    def is_lost(self, holders: Holders) -> bool:
        """Return whether only a rebuild from quarantined files can bring the blob back."""
        return self.redundancy.is_lost(holders) and self._learners.isdisjoint(holders)

    def shortfall(self, holders: Holders) -> int:
        """Return how many replicas to add. One for a missing zone makes another one surplus."""
        redundancy = self.redundancy
        return max(redundancy.missing_replicas(holders), redundancy.missing_zones(holders))

    def obstacle(self, holders: Holders) -> str | None:
        """Return why no replica can be added for these holders, or None if it can be tried."""
        redundancy = self.redundancy
        if not redundancy.is_readable(holders) and not redundancy.is_lost(holders):
            return "no holder of some blobs can be reached"
        if redundancy.usable.issubset(holders):
            return f"fewer than {redundancy.wanted} members can take replicas"
        if redundancy.accepting.issubset(holders):
            return "no member has room for the missing replicas"
        return None

    def candidates(self, holders: Holders) -> frozenset[NodeId]:
        """Return the nodes that may have to gain or lose some of the blobs with these holders."""
        redundancy = self.redundancy
        if redundancy.is_full_replication:
            # Nobody can stand in, so even a full member tries. It may have an unlisted file.
            return (redundancy.staying | self._learners).difference(holders)
        if self.shortfall(holders) and not self.obstacle(holders):
            return redundancy.accepting.difference(holders)
        return redundancy.usable.intersection(holders if redundancy.has_surplus(holders) else ())

    def repair_targets(self, blob: BlobId, holders: Holders) -> Holders:
        """Return the nodes that should pull ``blob`` to make up its shortfall."""
        if self.redundancy.is_full_replication:
            return self.candidates(holders)
        # Every member would rebuild a lost blob from the same files, so one try is enough.
        count = 1 if self.is_lost(holders) else self.shortfall(holders)
        counted = self.redundancy.counted.intersection(holders)
        ranked = self._placement.rank(blob, avoid=self._refusing, holders=counted)
        return [node for node in ranked[:count] if node not in self._refusing]

    def move_targets(self, blob: BlobId, holders: Holders) -> Holders:
        """Return the targets of ``blob`` that lack it. The next member replaces a full one."""
        if not self.redundancy.is_readable(holders):
            return []
        ranked = self._placement.rank(blob, avoid=self._refusing.difference(holders))
        targets = ranked[: self.redundancy.wanted]
        return [node for node in targets if node not in self._refusing and node not in holders]

    def trim(self, blob: BlobId, holders: Holders) -> Trim:
        """Keep the best-ranked usable replicas, so that the full count stays reachable."""
        redundancy = self.redundancy
        usable = redundancy.usable.intersection(holders)
        if not redundancy.has_surplus(holders):
            return Trim(tuple(sorted(usable)), ())
        ranked = self._placement.rank(blob, avoid=redundancy.members - usable)[: len(usable)]
        return Trim(tuple(ranked[: redundancy.wanted]), tuple(ranked[redundancy.wanted :]))
