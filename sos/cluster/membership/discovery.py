"""Decides which peers this node dials and trusts, based on the member list and its removals.

The logic is level-triggered. It runs twice a second, and at once when the effective list changes. A
node that is not in the list (see ``join_candidates``) announces itself to every connected peer.
Members respond with the current list, because the candidate's catalog may date from the formation.
"""

from collections.abc import Collection, Iterable, Mapping, Set
from copy import replace
from typing import Final

from sos import __version__
from sos.base import features
from sos.base.errors import EXIT_DAMAGE, EXIT_REMOVED, FatalStop, MajorityLostWrites, NodeRemoved
from sos.base.limits import LEADER_SILENT_S_MAX
from sos.base.names.node_id import name_of
from sos.base.names.roles import Role
from sos.base.reporting.status_warnings import StatusWarning, WarningCode, coded
from sos.base.reporting.telemetry import log
from sos.base.timing.clock import Clock
from sos.base.timing.slowdown import Slowdown
from sos.catalog.schema.model import Member, NodeId
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster.membership.own_address import OwnAddress
from sos.cluster.membership.promotion import Absent
from sos.cluster.peers import messages
from sos.cluster.peers.join_candidates import JoinCandidate, JoinCandidates
from sos.cluster.peers.state import PeerState
from sos.cluster.recovery.rollback_detection import ClusterObservation, RollbackDetector
from sos.config.model import Config
from sos.link.protocol import MemberState
from sos.peer.refusals import RefusalCode
from sos.raft.node import RaftNode
from sos.raft.transport.interface import LinkStatus
from sos.raft.transport.node_transport import NodeTransport
from sos.status.status_types import LeaderTable

# Handshake refusals that a retry cannot fix.
_PERMANENT_REFUSALS: Final = frozenset(
    {
        RefusalCode.OTHER_KEY,
        RefusalCode.BAD_CERTIFICATE,
        RefusalCode.TLS_REQUIRED,
        RefusalCode.OTHER_VERSION,
        RefusalCode.OTHER_CLUSTER,
        RefusalCode.OTHER_NAME,
        RefusalCode.NAME_TAKEN,
        RefusalCode.SELF,
        RefusalCode.SAME_NAME,
        RefusalCode.DUPLICATE_IDENTITY,
        RefusalCode.NOT_A_NODE,
    }
)
# Outcomes which mean that the address has no listener, or the wrong one.
_WRONG_OR_NO_LISTENER: Final = frozenset(
    {
        None,
        RefusalCode.OTHER_CLUSTER,
        RefusalCode.OTHER_NAME,
        RefusalCode.SELF,
        RefusalCode.NOT_A_NODE,
    }
)
# A peer that accepts that its disk was rolled back gets a new incarnation within this time. A
# majority that is still refused after this time has kept running on its old data.
_ROLLED_BACK_MAJORITY_S: Final = 5.0
_OTHER_ADDRESS_S: Final = 3.0  # How long each of a peer's two addresses is tried.
# A node that takes part in Raft reports its last log index as soon as it connects.
_FIRST_MESSAGE_S: Final = 0.5


class PeerDiscovery:
    """A formed node's view of its peers."""

    def __init__(
        self,
        *,
        node: NodeId,
        config: Config,
        raft: RaftNode,
        store: CatalogStore,
        transport: NodeTransport,
        clock: Clock,
        slowdown: Slowdown,
        peers: PeerState,
    ) -> None:
        self.announcements = JoinCandidates(clock=clock, stretch=slowdown.stretched)
        # The addresses that members, including this node, announce. They may differ from the list.
        self.relocated = JoinCandidates(clock=clock, stretch=slowdown.stretched)
        # The node that is being added. It is dialed so that a failure can be explained.
        self.expected: dict[str, str] = {}
        self.removed: frozenset[NodeId] = frozenset()
        # The connection time of each peer that has sent no message yet.
        self.silent_since: dict[NodeId, float] = {}
        self.s3_address = str(config.s3.listen)
        self._node = node
        self._own = OwnAddress(config.node)
        self._config = config
        self._role = Role(config.node.role)
        self._raft = raft
        self._store = store
        self._transport = transport
        self._clock = clock
        self._slowdown = slowdown
        # The list that a member sent while this node is not a member.
        self._received_members: tuple[Member, ...] = ()
        self._unreachable_since: dict[NodeId, float] = {}
        # The time since which this node has refused a majority of the voters as rolled back.
        self._refuses_since = clock.monotonic()
        self._peers = peers
        self.rollback = RollbackDetector(config.node.name, clock, slowdown=slowdown)
        self._dialed: dict[str, str] = {}
        # The last failure at each member's listed address.
        self._listed_failures: dict[str, LinkStatus] = {}

    @property
    def is_listed(self) -> bool:
        return self._node in self._raft.members.nodes

    def update(self) -> None:
        """Update the transport from the effective member list and the catalog.

        Raises: FatalStop, if this node was removed, was rolled back, or is running twice.
        """
        nodes = [NodeId(member.node) for member in self._raft.members.members]
        with self._store.view() as view:
            self.removed = frozenset(removal.node for removal in view.removals()) - set(nodes)
        if self._is_removed():
            # The supervisor of the drives decides the next step, so no advice is added.
            if self._config.drive:
                raise NodeRemoved(f"this node ({self._node}) was removed from the cluster")
            raise NodeRemoved(
                f"this node ({self._node}) was removed from the cluster; to add it again: `sos "
                "rejoin "
                f"{self._config.node.data}`, which keeps its blobs; start it; `sos member add`"
            )
        names = {name_of(node) for node in nodes}
        if self.rollback.must_rebuild(self._observe_cluster(names)):
            raise FatalStop(
                f"{min(self.rollback.accusers)} saw a later start of this node: its directory was "
                "rolled back to an older state",
                exit_code=EXIT_DAMAGE,
            )
        self._check_later_members(names)
        self._check_rolled_back_majority(self._voter_names())
        self._check_duplicate(names)
        self._log_role()
        known = [member.node for member in self._known_members()]
        is_blank = not (self.is_listed or self._received_members or self._raft.term)
        self._transport.set_membership(members=known, removed=self.removed, is_blank=is_blank)
        self._transport.is_member = self.is_listed
        self._transport.is_serving = self.is_listed and self._follows_majority()
        self._dial()
        self._track_unreachable(nodes)

    def connected_members(self) -> list[NodeId]:
        """Return the connected members, including those known only from a list that a peer sent."""
        known = {NodeId(member.node) for member in self._known_members()}
        return sorted(known.intersection(self._transport.connected()))

    def are_enough(self, peers: Collection[str]) -> bool:
        """Return whether this node is a member and forms a majority together with ``peers``."""
        members = self._raft.members
        return self.is_listed and members.is_majority({*peers, self._node})

    def may_elect(self, index: int, term: int) -> bool:
        """Return whether this node may vote for a candidate whose log ends as given.

        The candidate may be this node. A log that lacks a committed entry can win only with votes
        from rolled-back disks (Raft dissertation 3.6.1), and this node's disk may be rolled back.
        The check therefore never affects a healthy cluster.
        """
        members = self._raft.members
        names = {member.name for member in members.members}
        if not self.rollback.has_acknowledged_entries and self._accusers() & names:
            return False  # The next call of ``update`` stops this node.
        return not self._peers.have_applied_more(members.nodes, index=index, term=term)

    def _voter_names(self) -> set[str]:
        return {member.name for member in self._raft.members.members if member.is_voter}

    def _log_role(self) -> None:
        """Log a change of this node's role if the new role differs from ``--role``."""
        members = self._raft.members.members
        configured_role = Role(self._config.node.role)
        role = next((member.role for member in members if member.node == self._node), self._role)
        if role is not self._role and role is not configured_role:
            log.info(
                "core.role.differs",
                role=role.value,
                why=f"--role {configured_role.value} applies only to the first join",
            )
        self._role = role

    def _accusers(self, code: RefusalCode = RefusalCode.OLD_BOOT) -> set[str]:
        """Return the peers that refuse this node with ``code``, by default as rolled back."""
        return {
            link.name
            for link in self._transport.status()
            if link.refusal is code and link.refused_by_peer
        }

    def _observe_cluster(self, names: Set[str]) -> ClusterObservation:
        """Collect the input for rollback detection.

        Only the members in ``names`` count, because another node may remember an outdated cluster.
        """
        raft = self._raft
        peers = self._peers
        connected = self._transport.connected()
        accusers = self._accusers()
        disks = {name_of(peer): peers.disk(NodeId(peer)) for peer in connected}
        not_rolled_back = {
            name for name, disk in disks.items() if disk is None or not disk.is_rolled_back
        }
        leader = None if raft.leader is None else NodeId(raft.leader)
        table = (peers.table(leader) if leader in connected else None) or LeaderTable()
        return ClusterObservation(
            accusers=frozenset(accusers & names),
            follows_majority=self._follows_majority(),
            applied_index=raft.applied_index,
            acknowledged_index=raft.acknowledged_index
            if raft.is_leader
            else table.acknowledged_index,
            rows=table.members or (),
            others=frozenset((not_rolled_back | accusers) & self._voter_names()),
            majority=raft.members.majority,
        )

    def _follows_majority(self) -> bool:
        """Return whether this node has a live leader and is connected to a majority."""
        connected = self._transport.connected()
        has_heard_leader = self._raft.leader_silent_s < self._slowdown.stretched(
            LEADER_SILENT_S_MAX
        )
        has_leader = self._raft.leader in (self._node, *connected)
        return has_heard_leader and has_leader and self.are_enough(connected)

    def refuse_rolled_back(self, peer: NodeId) -> None:
        """Refuse ``peer``, whose disk was rolled back, until it returns as an empty member."""
        log.error("core.peer.forgot", peer=peer)
        self._transport.refuse_rolled_back(peer)

    def _check_later_members(self, names: Set[str]) -> None:
        """Stop if the refusals of newer members show that this node's directory was rolled back.

        The directory then dates from before those members joined. The node would otherwise run a
        second cluster from its outdated member list. Raises: FatalStop.
        """
        superseded_by = self._transport.superseded_by
        self._transport.superseded_by = {}
        if not (superseded_by and self.is_listed):
            return
        with self._store.view() as view:
            # The effective list drops a member before the catalog records the removal.
            former_or_current = self.removed | {member.node for member in view.members()}
        newer_members = [
            name
            for node, code in superseded_by.items()
            if node not in former_or_current
            and (name := name_of(node)) not in names
            and (code is RefusalCode.OLD_BOOT or len(names) == 1)
        ]
        if not newer_members:
            return
        why = (
            f"{min(newer_members)} became a member later, and serves without this node: its "
            "directory was rolled back to an older state"
        )
        if len(names) > 1:
            raise FatalStop(why, exit_code=EXIT_DAMAGE)
        raise FatalStop(
            f"{why}, or the others run from backups. If they do, stop them, and start this node "
            "as it is. Else move its "
            "directory away, and start it with an empty one and `--join`",
            exit_code=EXIT_REMOVED,
        )

    def _check_rolled_back_majority(self, names: Set[str]) -> None:
        """Stop if a majority keeps running although this node refuses it as rolled back.

        That majority serves requests without this node. Raises: MajorityLostWrites.
        """
        refused = {
            link.name
            for link in self._transport.status()
            if link.refusal is RefusalCode.OLD_BOOT and not link.refused_by_peer
        }
        now = self._clock.monotonic()
        if len(refused & names) < self._raft.members.majority:
            self._refuses_since = now
        elif now - self._refuses_since > _ROLLED_BACK_MAJORITY_S:
            listed = ", ".join(sorted(refused & names))
            raise MajorityLostWrites(
                f"{listed} run on disks that were rolled back to an older state, and are a majority"
            )

    def _check_duplicate(self, names: Set[str]) -> None:
        """Stop if another process runs with this node's identity.

        Two processes that share one vote could form two majorities. Raises: FatalStop.
        """
        if accusers := self._transport.duplicate_seen_by & names:
            raise FatalStop(
                f"{min(accusers)} is connected to another process that is {self._node}, too: a "
                "disk was copied. Start only one of "
                "them; a new member begins with an empty directory and a name of its own",
                exit_code=EXIT_REMOVED,
            )

    def _is_removed(self) -> bool:
        """Return whether this node was removed.

        The local catalog is authoritative. A member's refusal counts only while no leader is
        reachable.
        """
        if self._node in self.removed:
            return True
        leader = self._raft.leader
        if leader == self._node or leader in self._transport.connected():
            return False
        names = {member.name for member in self._raft.members.members}
        return bool(self._accusers(RefusalCode.REMOVED) & names)

    def _track_unreachable(self, nodes: list[NodeId]) -> None:
        connected = {*self._transport.connected(), self._node}
        now = self._clock.monotonic()
        self._unreachable_since = {
            node: self._unreachable_since.get(node, now) for node in nodes if node not in connected
        }

    def disconnected(self) -> tuple[NodeId, ...]:
        """Return the members to which this node has no connection."""
        return tuple(self._unreachable_since)

    def away_s(self) -> dict[NodeId, float]:
        """Return how long each member has been disconnected, or has had a hung disk."""
        now = self._clock.monotonic()
        away_s = {
            node: hung_s for node, hung_s in self._peers.hung_s().items() if node != self._node
        }
        return away_s | {node: now - since for node, since in self._unreachable_since.items()}

    # --- Dialing ----------------------------------------------------------------------------------
    def as_listed(self, link: LinkStatus) -> LinkStatus:
        """Return the failure at a member's listed address if neither of its addresses works.

        This keeps the reported error stable while the two addresses are tried in turn.
        """
        if link.connected or link.refusal not in _WRONG_OR_NO_LISTENER:
            return link
        return self._listed_failures.get(link.name, link)

    def _dial(self) -> None:
        listed = {member.name: member.address for member in self._known_members()}
        links = self._transport.status()
        disconnected = {link.name for link in links if not link.connected}
        self._listed_failures = {
            link.name: link
            for link in (*self._listed_failures.values(), *links)
            if link.name in disconnected and link.trouble and link.address == listed.get(link.name)
        }
        self._dialed = self._addresses()
        self._transport.set_peers(self._dialed)
        self._transport.excluded.set(self._excluded_addresses() - {*self._dialed.values()})

    def _excluded_addresses(self) -> set[str]:
        """Return the addresses at which a seed that `sos recover` excluded may start again.

        The seed list of such a node may name no survivor. If the node starts empty and no survivor
        dials it, it forms a second cluster.
        """
        members = self._raft.members
        config = self._config.node
        if not (members.epoch and self.is_listed):
            return set()
        with self._store.view() as view:
            was_leaving = {name_of(row.node): row.leaving for row in view.removals()}
            seeds = {row.name: row.address for row in view.formation().members}
        seeds |= {seed.name: str(seed.address) for seed in config.seeds}
        absent = seeds.keys() - {member.name for member in members.members}
        addresses = {seeds[name] for name in absent if not was_leaving.get(name)}
        if addresses:  # A seed may have moved since the formation.
            addresses.update(map(str, config.join))
        return addresses - {"", self._own.node}

    def second_cluster_warnings(self) -> list[str]:
        """Warn of excluded seeds that formed a cluster while no survivor could reach them."""
        return [
            f"a second cluster runs at {link.address}, the address of a node that `sos recover` "
            "excluded, and its clients do not see this cluster's data: copy out what they wrote, "
            "stop all its nodes, and start them empty with `--join`. If that cluster is intended, "
            "give it another cluster key"
            for link in self._transport.excluded.status()
            if link.refusal is RefusalCode.OTHER_CLUSTER
        ]

    def _addresses(self) -> dict[str, str]:
        """Return the address to dial for each peer name.

        If the member list and the seed list differ, either may be outdated, so they are tried in
        turn. Only a join candidate dials a seed that is not in the list. A removed member dials the
        others itself.
        """
        members = self._known_members()
        addresses = self.expected | {member.name: member.address for member in members}
        seeds = {seed.name: str(seed.address) for seed in self._config.node.seeds}
        responding = {name_of(peer) for peer in self._transport.connected()} | self._accusers()
        is_seed_turn = int(self._clock.monotonic() / _OTHER_ADDRESS_S) % 2 == 1
        for name, address in seeds.items():
            if name not in addresses:
                if not self.is_listed:
                    addresses[name] = address
            elif name in responding and name in self._dialed:
                addresses[name] = self._dialed[name]  # Keep the address that works.
            elif is_seed_turn:
                addresses[name] = address
        addresses |= {
            override.name: str(override.address)
            for override in self._config.test.dial
            if override.name in addresses
        }
        addresses.pop(self._config.node.name, None)
        # The formation record of a restored cluster has no addresses.
        return {name: address for name, address in addresses.items() if address}

    def _known_members(self) -> tuple[Member, ...]:
        """Return the effective list's members, or those of a newer list that a member sent."""
        return (
            self._raft.members.members
            if self.is_listed or not self._received_members
            else self._received_members
        )

    # --- Join candidates --------------------------------------------------------------------------
    def announce(self) -> None:
        """Announce this node to its peers if it is not listed, or is listed with other addresses.

        A member also records its own announcement, because it may be the leader.
        """
        config = self._config
        members = self._known_members()
        listed = next((member for member in members if member.name == config.node.name), None)
        is_member = listed is not None and listed.node == self._node
        if listed is not None:
            self._own.compare(listed.address, is_member=is_member, is_alone=len(members) == 1)
        announcement = JoinCandidate(
            node=self._node,
            address=self._own.node,
            blob_address=self._own.blob,
            s3_address=self.s3_address,
            requests_promotion=bool(config.node.join or config.hosts)
            and config.membership.admit == "auto",
            version=__version__,
            level=features.LEVEL,
            role=Role(config.node.role),
        )
        if listed is not None and is_member:
            if len(members) > 1:
                announcement = replace(announcement, address=self._own.started_at(listed.address))
            self.relocated.take(announcement)
            if _addresses_of(announcement) == _addresses_of(listed):
                return
        payload = messages.Join.of(announcement).encode()
        for peer in self._transport.connected():
            self._raft.send_app(peer, payload)

    def take_join(self, candidate: JoinCandidate) -> None:
        """Record a peer's announcement, and send a join candidate the current member list."""
        if candidate.node in self._raft.members.nodes:
            self.relocated.take(candidate)
            return
        if candidate.node in self.removed:
            return
        if self._config.membership.admit != "auto":
            candidate = replace(candidate, requests_promotion=False)
        self.announcements.take(candidate)
        if self.is_listed:
            payload = messages.Members.of(self._raft.members.members).encode()
            self._raft.send_app(candidate.node, payload)

    def take_members(self, members: tuple[Member, ...]) -> None:
        """Record the member list that a member sent."""
        if not self.is_listed and members != self._received_members:
            log.info("core.members.told", members=[member.node for member in members])
            self._received_members = members

    def candidates(self) -> dict[NodeId, JoinCandidate]:
        """Return the join candidates that are connected, and neither listed nor removed."""
        known = self.announcements.known()
        listed = self._raft.members.nodes
        return {
            node: candidate
            for node, candidate in known.items()
            if node not in listed and node not in self.removed
        }

    def absent(self) -> dict[str, Absent]:
        """Return the peers that are dialed without success, by name, with the reason."""
        return {
            link.name: Absent(
                address=link.address,
                why=link.trouble,
                is_permanent=link.refusal in _PERMANENT_REFUSALS,
            )
            for link in self._transport.status()
            if link.name and link.trouble is not None and not link.connected
        }

    def without_data(self) -> dict[str, str]:
        """Return the members that run without their data, by name, as ``empty`` or ``damaged``.

        An empty node announces itself, and a damaged node sends nothing (see ``rebuild_quorum``). A
        node that has only just connected is omitted.
        """
        listed = self._raft.members.nodes
        names = {name_of(node) for node in listed}
        connected_before = self._clock.monotonic() - _FIRST_MESSAGE_S
        states = {
            peer: "damaged" for peer, since in self.silent_since.items() if since < connected_before
        }
        states |= dict.fromkeys(self.announcements.known(), "empty")
        return {
            name: states[peer]
            for peer in sorted(states)
            if peer not in listed and (name := name_of(peer)) in names
        }

    def warnings_without_leader(self) -> list[StatusWarning]:
        """Return warnings about nodes that cannot be admitted because there is no leader."""
        if not self.is_listed:
            name = name_of(self._node)
            text = (
                f"{name} is not a member yet: it waits for a leader to add it; if that does not "
                f"happen automatically, run `sos member add {name}=HOST:PORT` on a member"
            )
            return [StatusWarning(WarningCode.OTHER, text)]
        without_data = [
            StatusWarning(
                WarningCode.PEER_WITHOUT_DATA,
                f"{name} runs, but its directory is {state}, and rebuilding it requires a leader: "
                "start the members that are down, with their data directories; if that is "
                "impossible: `sos recover`",
                peer=name,
            )
            for name, state in self.without_data().items()
        ]
        unknown_peers = [
            f"{name} runs, and is not a member that this node knows: if it was added while this "
            "node was down, it has newer data: run `sos doctor` there, and begin a `sos recover` "
            "there"
            for name in self._unknown_peer_names()
        ]
        return without_data + coded(WarningCode.OTHER, unknown_peers)

    def _unknown_peer_names(self) -> list[str]:
        """Return the connected peers that have an unknown name and are not join candidates."""
        names = {name_of(node) for node in self._raft.members.nodes}
        peers = self._transport.connected() - self.announcements.known().keys() - self.removed
        return sorted({name_of(peer) for peer in peers} - names)

    def with_current_addresses(self, states: Iterable[MemberState]) -> tuple[MemberState, ...]:
        """Correct the blob addresses from the list that a member sent.

        A join candidate's own list is the formation record's until it has installed a snapshot,
        and the member that serves this snapshot may have moved since.
        """
        known = {member.node: member.blob_address for member in self._known_members()}
        return tuple(
            replace(state, blob_address=known.get(state.node) or state.blob_address)
            for state in states
        )

    def others(self, learners: Mapping[NodeId, JoinCandidate]) -> tuple[MemberState, ...]:
        """Return the unlisted nodes whose blob ports the gateways may need.

        These are the learners, and the members of a newer list.
        """
        connected = self._transport.connected()
        listed = self._raft.members.nodes
        rows = [
            (node, learner.address, learner.blob_address, learner.s3_address)
            for node, learner in learners.items()
        ]
        rows += [
            (NodeId(member.node), member.address, member.blob_address, member.s3_address)
            for member in self._known_members()
        ]
        return tuple(
            MemberState(
                node=node,
                address=address,
                blob_address=blob_address,
                s3_address=s3_address,
                is_reachable=node in connected,
                role=Role.STORAGE,
            )
            for node, address, blob_address, s3_address in rows
            if node not in listed
        )


def _addresses_of(node: JoinCandidate | Member) -> tuple[str, str, str]:
    return node.address, node.blob_address, node.s3_address
