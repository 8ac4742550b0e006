"""Decides which members gain a replica of a blob, and which lose one. Pure.

See docs/internals/rebalancing.md.
"""

from __future__ import annotations

from collections.abc import Collection, Set
from typing import NamedTuple

from sos.catalog.placement import Placement
from sos.catalog.schema.model import BlobId, NodeId


class Trim(NamedTuple):
    """The replicas of ``dropped`` can go once those of ``kept`` are verified."""

    kept: tuple[NodeId, ...]
    dropped: tuple[NodeId, ...]


class Planner:
    """The decisions for one placement with a numeric replica count, and one state of the members.

    A replica *counts* if its holder is a member that is neither leaving nor out. So a short outage
    causes no repair. A replica is *usable* if its holder is also reachable.
    """

    def __init__(
        self,
        placement: Placement,
        *,
        members: Set[NodeId],
        reachable: Set[NodeId],
        full: Set[NodeId],
    ) -> None:
        assert placement.policy.replicas is not None
        self.replicas = placement.policy.replicas
        self._placement = placement
        self._members = frozenset(members)
        self._reachable = frozenset(reachable)
        self._counted = frozenset(placement.eligible)
        self._usable = self._counted & self._reachable
        self._accepting = self._usable - full
        self.awaited = self._counted - self._reachable  # Unreachable, but not out yet.

    def shortfall(self, holders: Collection[NodeId]) -> int:
        """Return how many replicas a blob with these holders lacks."""
        return max(self.replicas - len(self._counted.intersection(holders)), 0)

    def source_count(self, holders: Collection[NodeId]) -> int:
        """Return how many of the holders can be read, including leaving members."""
        return len(self._reachable.intersection(holders))

    def has_surplus(self, holders: Collection[NodeId]) -> bool:
        return len(self._usable.intersection(holders)) > self.replicas

    def obstacle(self, holders: Collection[NodeId]) -> str | None:
        """Return why no replica can be added for these holders, or None if it can be tried.

        A blob that no member holds is tried, because quarantined files may allow a rebuild.
        """
        if not self.source_count(holders) and not self._members.isdisjoint(holders):
            return "no holder of some blobs can be reached"
        if self._usable.issubset(holders):
            return f"fewer than {self.replicas} members can take replicas"
        if self._accepting.issubset(holders):
            return "no member has room for the missing replicas"
        return None

    def repair_targets(
        self, blob: BlobId, holders: Collection[NodeId], excluded: Set[NodeId]
    ) -> list[NodeId]:
        """Return the members that should pull ``blob`` to bring it to the replica count."""
        if not (shortfall := self.shortfall(holders)):
            return []
        able = self._accepting - excluded
        counted = self._counted.intersection(holders)
        ranked = self._placement.rank(blob, avoid=self._members - able, holders=counted)
        return [node for node in ranked[:shortfall] if node in able]

    def move_targets(self, blob: BlobId, holders: Collection[NodeId]) -> list[NodeId]:
        """Return the targets of ``blob`` that lack it. The next member replaces a full one."""
        if not self.source_count(holders):
            return []
        avoided = (self._members - self._accepting).difference(holders)
        ranked = self._placement.rank(blob, avoid=avoided)[: self.replicas]
        return [node for node in ranked if node in self._accepting and node not in holders]

    def trim(self, blob: BlobId, holders: Collection[NodeId]) -> Trim:
        """Keep the best-ranked usable replicas, so that the full count stays reachable."""
        usable = self._usable.intersection(holders)
        if len(usable) <= self.replicas:
            return Trim(tuple(sorted(usable)), ())
        ranked = self._placement.rank(blob, avoid=self._members - usable)[: len(usable)]
        return Trim(tuple(ranked[: self.replicas]), tuple(ranked[self.replicas :]))
