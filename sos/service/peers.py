"""The addresses of the members' blob ports, as the local core reports them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sos.blob.rpc.handshake import PeerAddress

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from sos.catalog.schema.model import NodeId
    from sos.link import NodeState
    from sos.link.protocol import MemberState
    from sos.service.catalog_client import CatalogLink


class MemberAddresses:
    """Maps members and learners to their blob ports.

    ``overrides`` replaces addresses by node name. Tests use it to partition the network.
    """

    def __init__(self, link: CatalogLink, overrides: Mapping[str, str] | None = None) -> None:
        self._link = link
        self._overrides = dict(overrides or {})
        self._state: NodeState | None = None
        self._addresses: tuple[PeerAddress, ...] = ()
        self._staying: tuple[PeerAddress, ...] = ()
        self._others: tuple[PeerAddress, ...] = ()

    def all(self) -> tuple[PeerAddress, ...]:
        """Return every member of the current configuration, including this node."""
        state = self._link.state
        if state is not self._state:
            self._state = state
            self._addresses = self._of_states(state.members)
            self._staying = self._of_states(one for one in state.members if not one.is_leaving)
            self._others = self._of_states(state.others)
        return self._addresses

    def staying(self) -> tuple[PeerAddress, ...]:
        """Return the members that receive new blobs.

        A member that is being decommissioned is left out, because its replicas count for no quorum.
        """
        self.all()
        return self._staying

    def _of_states(self, states: Iterable[MemberState]) -> tuple[PeerAddress, ...]:
        return tuple(self.at(member.node, member.blob_address) for member in states)

    def at(self, node: NodeId, address: str) -> PeerAddress:
        """Return the address to use for a node that advertises ``address``."""
        return PeerAddress(node=node, address=self._overrides.get(node.partition("@")[0], address))

    def of(self, nodes: frozenset[NodeId]) -> tuple[PeerAddress, ...]:
        """Return the addresses of the ``nodes`` that can serve reads: members and learners."""
        return tuple(address for address in (*self.all(), *self._others) if address.node in nodes)

    def has_any(self, holders: Iterable[NodeId]) -> bool:
        """Whether any of a blob's ``holders`` is a member or a learner."""
        return bool(self.of(frozenset(holders)))
