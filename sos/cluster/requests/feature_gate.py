"""Decides to which feature level the leader may raise the catalog (see ``sos.base.features``)."""

from collections.abc import Callable, Collection

from sos.base.features import LEVEL
from sos.base.names.node_id import name_of
from sos.catalog.schema.model import NodeId
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.peers.state import PeerState
from sos.raft.node import RaftNode


class FeatureGate:
    """Knows the catalog's level, and the level to which the members' releases let it rise."""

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
        """Return the highest level to which the catalog may be raised.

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
        if not older:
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

    def is_uncertain(self) -> bool:
        """Return whether the applied or the supported level may be about to rise on this leader.

        A new leader has yet to apply the entries of earlier terms.
        """
        _, applied_term = self._raft.last_applied
        return applied_term != self._raft.term or self.awaits_reports()

    def raisable_level(self) -> int | None:
        """Return the level that `sos cluster raise-level` would activate, if it is needed."""
        return LEVEL if self.applied_level() < LEVEL <= self.supported_level() else None
