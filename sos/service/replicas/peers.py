"""The addresses of the members' blob ports, as the local core reports them."""

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Final

from sos.base.free_space import ROOM_BITS
from sos.base.limits import SMALL_BLOB_BYTES_MAX
from sos.base.names.node_id import name_of
from sos.blob.location import Fragment, Location, Stripe
from sos.blob.rpc.handshake import PeerAddress
from sos.catalog.placement import Placement
from sos.catalog.redundancy import Redundancy
from sos.catalog.schema.model import BlobRecord, NodeId
from sos.catalog.schema.replicas.placement import PlacementPolicy
from sos.link import NodeState
from sos.link.client import CoreLink
from sos.link.protocol import MemberState

if TYPE_CHECKING:
    from sos.blob.fanout import WrittenBlob

_GOLDEN_RATIO: Final = 0.6180339887


class MemberAddresses:
    """Maps members and learners to their blob ports.

    ``overrides`` replaces addresses by node name. Tests use it to partition the network.
    """

    def __init__(self, link: CoreLink, overrides: Mapping[str, str] | None = None) -> None:
        self._link = link
        self._overrides = dict(overrides or {})
        self._state: NodeState | None = None
        self._addresses: tuple[PeerAddress, ...] = ()
        self._staying: tuple[PeerAddress, ...] = ()
        self._others: tuple[PeerAddress, ...] = ()
        self._by_node: dict[NodeId | None, tuple[PeerAddress, ...]] = {}
        self._placement: Placement | None = None
        self._redundancy: tuple[PlacementPolicy, Redundancy] | None = None
        self._rotation = 0.0

    def all(self) -> tuple[PeerAddress, ...]:
        """Return every member of the current configuration, including this node."""
        self._refresh()
        return self._addresses

    def _refresh(self) -> None:
        """Rebuild the cached values if the core has reported a new state."""
        state = self._link.state
        if state is not self._state:
            self._state = state
            self._placement = None
            self._redundancy = None
            self._addresses = self._of_states(state.members)
            self._staying = self._of_states(
                member for member in state.members if not member.leaving
            )
            self._others = self._of_states(state.others)
            self._by_node = {peer.node: (peer,) for peer in (*self._addresses, *self._others)}

    def staying(self) -> tuple[PeerAddress, ...]:
        """Return the members that receive new blobs.

        A member that is being decommissioned is left out, because its replicas count for no quorum.
        """
        self._refresh()
        return self._staying

    def placement(self, policy: PlacementPolicy) -> Placement:
        """Return the placement of ``policy`` on the current members."""
        self._refresh()
        if self._placement is None or self._placement.policy is not policy:
            self._placement = Placement(policy, self._link.state.members)
        return self._placement

    def redundancy(self, policy: PlacementPolicy) -> Redundancy:
        """Return the redundancy under ``policy`` on the current members."""
        self._refresh()
        if self._redundancy is None or self._redundancy[0] is not policy:
            state = self._link.state
            redundancy = Redundancy(
                policy,
                state.members,
                reachable=[member.node for member in state.members if member.is_reachable],
                full=state.without_room,
                learners=[member.node for member in state.others],
            )
            self._redundancy = policy, redundancy
        return self._redundancy[1]

    def unreachable(self) -> set[NodeId]:
        """Return the members that the core cannot reach, or whose disks hang."""
        state = self._link.state
        down = {member.node for member in state.members if not member.is_reachable}
        return down.union(state.stalled)

    def down_or_full(self) -> set[NodeId]:
        """Return the ``unreachable`` members, and the members that have no space for blobs."""
        return self.unreachable().union(self._link.state.without_room)

    def without_room_for(self, size_bytes: int, *, only_nearly_full: bool = False) -> set[NodeId]:
        """Return the members whose disks would refuse a file of this size from an upload.

        ``only_nearly_full`` is for explaining a refusal, so it also undoes the room's rounding.
        """
        state = self._link.state
        if size_bytes <= SMALL_BLOB_BYTES_MAX:  # A group commit needs only some room.
            size_bytes = 0
        admits = state.encoding_room.admits
        share = 1 - 2 / (1 << ROOM_BITS) if only_nearly_full else 1
        return {
            node
            for node, (room_bytes, reserve_bytes, is_nearly_full) in state.rooms
            if not admits(int(room_bytes * share), reserve_bytes, size_bytes, size_bytes)
            and (is_nearly_full or not only_nearly_full)
        }

    def has_quorum_without(self, nodes: set[NodeId]) -> bool:
        """Whether the other members that receive new blobs are a write quorum."""
        others = sum(member.node not in nodes for member in self.staying())
        return others >= self.placement(self._link.state.policy).write_quorum

    def _of_states(self, states: Iterable[MemberState]) -> tuple[PeerAddress, ...]:
        return tuple(self.at(member.node, member.blob_address) for member in states)

    def at(self, node: NodeId, address: str) -> PeerAddress:
        """Return the address to use for a node that advertises ``address``."""
        return PeerAddress(node=node, address=self._overrides.get(name_of(node), address))

    def of(self, nodes: frozenset[NodeId]) -> tuple[PeerAddress, ...]:
        """Return the addresses of the ``nodes`` that can serve reads, in the order to ask them.

        Under partial replication most reads are remote, so the first holder rotates to spread the
        load. Reachable holders come first, and among those the ones in this node's zone. Under full
        replication the order is that of the member list, unless a member's disk hangs.
        """
        found = self._serving(nodes)
        state = self._link.state
        if (state.policy.replicas is None and not state.stalled) or len(found) < 2:
            return found
        # The golden ratio keeps a periodic pattern of reads from always meeting the same holder.
        self._rotation = (self._rotation + _GOLDEN_RATIO) % 1
        first = int(self._rotation * len(found))
        down = self.unreachable()
        zone = state.policy.node(name_of(state.node)).zone

        def distance(holder: PeerAddress) -> tuple[bool, bool]:
            is_far = bool(zone) and state.policy.node(name_of(holder.node)).zone != zone
            return holder.node in down, is_far

        return tuple(sorted((*found[first:], *found[:first]), key=distance))

    def locate(self, record: BlobRecord | WrittenBlob) -> Location:
        """Return the addresses of a blob's replicas, or of its fragments."""
        if record.scheme is None:
            return Location(self.of(frozenset(record.holders)))
        self._refresh()
        fragments = tuple(
            Fragment(
                fragment.blob,
                fragment.size_bytes,
                fragment.crc64,
                self._by_node.get(fragment.holder, ()),
            )
            for fragment in record.fragments
        )
        return Location(stripe=Stripe(record.scheme.data, fragments))

    def has_any(self, holders: Iterable[NodeId]) -> bool:
        """Whether any of a blob's ``holders`` is a member or a learner."""
        return not self.redundancy(self._link.state.policy).is_lost(frozenset(holders))

    def is_lost(self, record: BlobRecord) -> bool:
        """Whether the members and learners hold no replica of a blob, or too few fragments."""
        return self.redundancy(self._link.state.policy).of(record.scheme).is_lost(record.nodes)

    def _serving(self, nodes: frozenset[NodeId]) -> tuple[PeerAddress, ...]:
        return tuple(address for address in (*self.all(), *self._others) if address.node in nodes)
