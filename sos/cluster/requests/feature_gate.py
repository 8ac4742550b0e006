"""Decides which feature level the leader may propose (see ``sos.base.features``)."""

from collections.abc import Callable, Collection

from sos.base.features import LEVEL, LEVEL_SERVED_MIN
from sos.base.names.node_id import name_of
from sos.catalog.schema.model import NodeId
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.peers.state import PeerState
from sos.raft.node import RaftNode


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
    ) -> None:
        self._node = node
        self._raft = raft
        self._store = store
        self._peers = peers
        self._connected = connected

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

    def may_raise_to(self, level: int) -> bool:
        """Return whether the leader may propose ``RaiseLevel(level)``.

        No node serves below ``LEVEL_SERVED_MIN``, so an absent member must not block that level.
        """
        if level == LEVEL_SERVED_MIN > self.applied_level():
            reported = self._peers.lowest_reported_level(self._raft.members.nodes)
            return reported >= level and not self.awaits_reports()
        return level <= self.supported_level()

    def raisable_level(self) -> int | None:
        """Return the level that `sos cluster raise-level` would activate, if it is needed."""
        return LEVEL if self.applied_level() < LEVEL <= self.supported_level() else None
