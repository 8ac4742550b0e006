"""Decides which feature level the leader may propose (see ``sos.base.features``)."""

from collections.abc import Callable, Collection
from typing import Final

from sos.base.features import (
    LEVEL,
    LEVEL_IDEMPOTENT_WRITES,
    LEVEL_PAGED_INLINE,
    LEVEL_QUOTAS,
)
from sos.base.names.node_id import name_of
from sos.catalog.schema.model import NodeId
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.peers.state import PeerState
from sos.raft.node import RaftNode

# The levels that a new cluster can adopt, highest first.
_ADOPTED_LEVELS: Final = (*range(LEVEL, LEVEL_IDEMPOTENT_WRITES - 1, -1), LEVEL_PAGED_INLINE)


class FeatureGate:
    """Keeps commands out of the log until every member's release can apply them."""

    def __init__(
        self,
        *,
        node: NodeId,
        raft: RaftNode,
        store: CatalogStore,
        peers: PeerState,
        connected: Callable[[], Collection[str]],
        is_new_cluster: bool,
    ) -> None:
        """``is_new_cluster``: this process formed the cluster, so no older release ever ran it."""
        self._node = node
        self._raft = raft
        self._store = store
        self._peers = peers
        self._connected = connected
        self._is_new_cluster = is_new_cluster

    def applied_level(self) -> int:
        """Return the catalog's level. A release below this level cannot serve the catalog."""
        with self._store.view() as view:
            return view.level()

    def supported_level(self) -> int:
        """Return the highest level that the leader may propose.

        Every member must support the level. So must a rebuilding node, which is briefly absent
        from the member list and will be promoted again automatically.
        """
        nodes = [NodeId(row.node) for row in self._raft.members.members]
        active = self.applied_level()
        lowest = self._peers.lowest_level(nodes, active=active)
        # A node below the catalog's level is locked out already, so it does not count.
        older = {
            name: n for name, n in self._peers.levels_by_name().items() if active <= n < lowest
        }
        # A forced recovery does not wait for rebuilding nodes, because it needs the level that
        # makes version ids unique across epochs.
        if not older or self._raft.is_recovering:
            return lowest
        with self._store.view() as view:
            is_leaving = {name_of(row.node): row.leaving for row in view.removals()}
            is_leaving |= {row.name: row.leaving for row in view.members()}
        return min(
            (n for name, n in older.items() if not is_leaving.get(name, True)), default=lowest
        )

    def awaits_reports(self) -> bool:
        """Return whether a connected member has not reported its level to this process yet.

        Such a report arrives within half a second.
        """
        present = {self._node, *self._connected()}
        nodes = [NodeId(row.node) for row in self._raft.members.members if row.node in present]
        return not self._peers.have_reported_levels(nodes)

    def level_to_adopt(self) -> int | None:
        """Return the level that a new cluster adopts as soon as every member supports it.

        An upgraded cluster is not raised, so that it can still go back to its former release. A
        cluster that was formed with an older member counts as upgraded after its first adoption.
        """
        if not self._is_new_cluster:
            return None
        applied = self.applied_level()
        supported = self.supported_level()
        level = next((level for level in _ADOPTED_LEVELS if supported >= level), None)
        if level is not None and level <= applied:
            # A master key starts a cluster at level 8, which an absent member seems to be at too.
            nodes = [NodeId(row.node) for row in self._raft.members.members]
            self._is_new_cluster = not self._peers.have_reported_levels(nodes)
            return None
        return level

    def is_adopting(self) -> bool:
        """Return whether this is a new cluster whose level is about to rise."""
        if not self._is_new_cluster or self.applied_level() >= LEVEL:
            return False
        return self.awaits_reports() or self.level_to_adopt() is not None

    def raisable_level(self) -> int | None:
        """Return the level that `sos cluster raise-level` would activate, if it is needed.

        That command proposes this release's level, which the leader accepts only up to
        ``supported_level``. A new cluster does not need the command.
        """
        if self.applied_level() < LEVEL <= self.supported_level() and not self.is_adopting():
            return LEVEL
        return None

    def can_count_parts(self) -> bool:
        """Return whether level 8 is inactive, although all members are connected and support it.

        A disconnected member may be in the middle of a downgrade.
        """
        if self.applied_level() >= LEVEL_QUOTAS:
            return False
        present = {self._node, *self._connected()}
        is_complete = all(row.node in present for row in self._raft.members.members)
        return is_complete and self.supported_level() >= LEVEL_QUOTAS
