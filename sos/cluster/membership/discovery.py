"""Whom this node dials and believes: members of its list, what members told it, and whom lists removed.

Level-triggered: looked at twice a second, and at once when the list in force changes. A node that the list does
not hold (``newcomers.py``) announces itself to everybody it reaches; members answer with the list of now, because
its catalog may be as old as the formation.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Set
from dataclasses import replace
from typing import Final

from sos import __version__
from sos.base import features
from sos.base.clock import Clock
from sos.base.errors import EXIT_DAMAGE, EXIT_REMOVED, FatalStop, MajorityForgot, Removed
from sos.base.limits import LEADER_SILENT_S_MAX
from sos.base.telemetry import log
from sos.catalog.schema.model import NodeId
from sos.catalog.store.catalog_store import CatalogStore
from sos.cluster import messages
from sos.cluster.health.status_types import LeaderTable
from sos.cluster.membership.join_candidates import Newcomer, Newcomers
from sos.cluster.membership.own_address import OwnAddress
from sos.cluster.membership.promotion import Absent
from sos.cluster.peer_state import Peers
from sos.cluster.recovery.rollback_detection import OldDisk, Standing
from sos.config.loader import Config
from sos.link.protocol import MemberState
from sos.raft.members import Member
from sos.raft.node import RaftNode
from sos.raft.transport.handshake import RefusalCode
from sos.raft.transport.interface import LinkStatus
from sos.raft.transport.node_transport import NodeTransport

# What waiting does not mend.
_HOPELESS: Final = frozenset(
    {
        RefusalCode.OTHER_KEY,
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
# Nothing answers at an address, or somebody else does.
_NOT_THERE: Final = frozenset(
    {
        None,
        RefusalCode.OTHER_CLUSTER,
        RefusalCode.OTHER_NAME,
        RefusalCode.SELF,
        RefusalCode.NOT_A_NODE,
    }
)
# Whoever believes that its disk was put back is another incarnation by then.
_OLDER_MAJORITY_S: Final = 5.0
_OTHER_ADDRESS_S: Final = 3.0  # so long one of two addresses of a name is tried
_FIRST_WORD_S: Final = 0.5  # whoever takes part sends the end of its log as soon as it is connected


class Contacts:
    """One formed node's view of the others."""

    def __init__(
        self,
        *,
        node: NodeId,
        config: Config,
        raft: RaftNode,
        store: CatalogStore,
        transport: NodeTransport,
        clock: Clock,
        peers: Peers,
    ) -> None:
        self.newcomers = Newcomers(clock=clock)
        # Members, this node too, whose list entry may have other ports than they do.
        self.relocated = Newcomers(clock=clock)
        # A node that is to be added: looked for, so that it can be said what is wrong.
        self.expected: dict[str, str] = {}
        self.removed: frozenset[NodeId] = frozenset()
        self.silent_since: dict[NodeId, float] = {}  # connected, and without a word since
        self._node = node
        self._own = OwnAddress(config.node)
        self._config = config
        self._raft = raft
        self._store = store
        self._transport = transport
        self._clock = clock
        self._told: tuple[Member, ...] = ()  # by a member, while this node is none
        self._away_since: dict[NodeId, float] = {}
        self._refuses_since = clock.monotonic()  # a majority, as put back
        self._peers = peers
        self.old_disk = OldDisk(config.node.name, clock)
        self._dialed: dict[str, str] = {}
        self._missed: dict[str, LinkStatus] = {}  # the last failure at a member's listed address

    @property
    def is_listed(self) -> bool:
        return self._node in self._raft.members.nodes

    def look(self) -> None:
        """Follow the list in force and the catalog. Raises: FatalStop: this node was removed, put back, or runs twice."""
        nodes = [NodeId(member.node) for member in self._raft.members.members]
        with self._store.view() as view:
            self.removed = frozenset(one.node for one in view.removals()) - set(nodes)
        if self._is_removed():
            raise Removed(
                f"this node ({self._node}) was removed from the cluster; to add it again: `sos rejoin "
                f"{self._config.node.data}`, which keeps its blobs; start it; `sos member add`"
            )
        names = {node.partition("@")[0] for node in nodes}
        if self.old_disk.must_begin_anew(self._standing(names)):
            raise FatalStop(
                f"{min(self.old_disk.accusers)} saw a later start of this node: its directory was put back to an older state",
                exit_code=EXIT_DAMAGE,
            )
        self._look_for_later_members(names)
        self._look_for_older_majority(names)
        self._look_for_twin(names)
        known = [member.node for member in self._known_members()]
        self._transport.set_membership(members=known, removed=self.removed)
        self._transport.is_serving = self.is_listed and self._follows_majority()
        self._dial()
        self._note_away(nodes)

    def connected_members(self) -> list[NodeId]:
        """Also those that this node was only told of."""
        known = {NodeId(member.node) for member in self._known_members()}
        return sorted(known.intersection(self._transport.connected()))

    def are_enough(self, peers: Collection[str]) -> bool:
        """Whether this node, a member, is a majority together with ``peers``."""
        members = self._raft.members
        return self.is_listed and members.is_majority({*peers, self._node})

    def may_elect(self, index: int, term: int) -> bool:
        """Whether this node helps a log with that end to lead, be it its own.

        One that lacks a committed entry wins only by the votes of disks that were put back (Raft dissertation 3.6.1), and this
        node's may be one of them. So the refusal costs a sound cluster nothing.
        """
        members = self._raft.members
        if not self.old_disk.has_all and self._accusers() & {one.name for one in members.members}:
            return False  # it ends at its next look
        return not self._peers.have_applied_more(members.nodes, index=index, term=term)

    def _accusers(self, code: RefusalCode = RefusalCode.OLD_BOOT) -> set[str]:
        """Names that refuse this node as put back, or for that reason."""
        return {
            link.name
            for link in self._transport.status()
            if link.refusal is code and link.refused_by_peer
        }

    def _standing(self, names: Set[str]) -> Standing:
        """``names``: of the members. Another node may remember those of another time."""
        raft, peers, connected = self._raft, self._peers, self._transport.connected()
        accusers = self._accusers()
        disks = {peer.partition("@")[0]: peers.disk(NodeId(peer)) for peer in connected}
        sound = {name for name, disk in disks.items() if disk is None or not disk.is_old}
        leader = None if raft.leader is None else NodeId(raft.leader)
        table = (peers.table(leader) if leader in connected else None) or LeaderTable()
        return Standing(
            accusers=frozenset(accusers & names),
            follows_majority=self._follows_majority(),
            applied_index=raft.applied_index,
            acknowledged_index=raft.acknowledged_index
            if raft.is_leader
            else table.acknowledged_index,
            rows=table.members or (),
            others=frozenset((sound | accusers) & names),
            majority=raft.members.majority,
        )

    def _follows_majority(self) -> bool:
        connected = self._transport.connected()
        is_heard = self._raft.leader_silent_s < LEADER_SILENT_S_MAX
        has_leader = self._raft.leader in (self._node, *connected)
        return is_heard and has_leader and self.are_enough(connected)

    def refuse_older(self, peer: NodeId) -> None:
        """It runs on an older state of its disk, and hears so until it comes back as an empty member."""
        log.error("core.peer.forgot", peer=peer)
        self._transport.refuse_older(peer)

    def _look_for_later_members(self, names: Set[str]) -> None:
        """A disk may be put back to before its accusers were members; its list would make a second cluster.

        Raises: FatalStop.
        """
        outlived_by, self._transport.outlived_by = self._transport.outlived_by, {}
        if not (outlived_by and self.is_listed):
            return
        with self._store.view() as view:
            # The list in force drops a member before the catalog calls it removed.
            earlier = self.removed | {one.node for one in view.members()}
        later = [
            name
            for node, code in outlived_by.items()
            if node not in earlier
            and (name := node.partition("@")[0]) not in names
            and (code is RefusalCode.OLD_BOOT or len(names) == 1)
        ]
        if not later:
            return
        why = f"{min(later)} became a member later, and serves without this node: its directory was put back to an older state"
        if len(names) > 1:
            raise FatalStop(why, exit_code=EXIT_DAMAGE)
        raise FatalStop(
            f"{why}, or the others run from backups. If they do, stop them, and start this node as it is. Else move its "
            "directory away, and start it with an empty one and `--join`",
            exit_code=EXIT_REMOVED,
        )

    def _look_for_older_majority(self, names: Set[str]) -> None:
        """Members that this node refuses as put back, and that stay all the same, serve without it. Raises: MajorityForgot."""
        refused = {
            link.name
            for link in self._transport.status()
            if link.refusal is RefusalCode.OLD_BOOT and not link.refused_by_peer
        }
        now = self._clock.monotonic()
        if len(refused & names) < self._raft.members.majority:
            self._refuses_since = now
        elif now - self._refuses_since > _OLDER_MAJORITY_S:
            listed = ", ".join(sorted(refused & names))
            raise MajorityForgot(
                f"{listed} run on disks that were put back to an older state, and are a majority"
            )

    def _look_for_twin(self, names: Set[str]) -> None:
        """Two processes with one vote would make two majorities (docs/decisions/0091). Raises: FatalStop."""
        if accusers := self._transport.twin_seen_by & names:
            raise FatalStop(
                f"{min(accusers)} talks to another process that is {self._node}, too: a disk was copied. Start only one of "
                "them; a new member begins with an empty directory and a name of its own",
                exit_code=EXIT_REMOVED,
            )

    def _is_removed(self) -> bool:
        """The own catalog says so, or a member does while no leader that this node could follow is there."""
        if self._node in self.removed:
            return True
        leader = self._raft.leader
        if leader == self._node or leader in self._transport.connected():
            return False
        names = {member.name for member in self._raft.members.members}
        return bool(self._accusers(RefusalCode.REMOVED) & names)

    def _note_away(self, nodes: list[NodeId]) -> None:
        connected = {*self._transport.connected(), self._node}
        now = self._clock.monotonic()
        self._away_since = {
            node: self._away_since.get(node, now) for node in nodes if node not in connected
        }

    def away_s(self) -> dict[NodeId, float]:
        """For how long members have not been connected."""
        now = self._clock.monotonic()
        return {node: now - since for node, since in self._away_since.items()}

    # --- dialing ----------------------------------------------------------------------------------
    def as_listed(self, link: LinkStatus) -> LinkStatus:
        """A member that is at neither of its two addresses is missed at that of the list, whichever is dialed now."""
        if link.connected or link.refusal not in _NOT_THERE:
            return link
        return self._missed.get(link.name, link)

    def _dial(self) -> None:
        listed = {member.name: member.address for member in self._known_members()}
        links = self._transport.status()
        away = {link.name for link in links if not link.connected}
        self._missed = {
            link.name: link
            for link in (*self._missed.values(), *links)
            if link.name in away and link.trouble and link.address == listed.get(link.name)
        }
        self._dialed = self._addresses()
        self._transport.set_peers(self._dialed)

    def _addresses(self) -> dict[str, str]:
        """By name. Where list and seed list differ, either may be out of date: both are tried in turn.

        A seed that no list holds is dialed by a newcomer only: a member that was removed dials by itself.
        """
        members = self._known_members()
        addresses = self.expected | {member.name: member.address for member in members}
        seeds = {seed.name: str(seed.address) for seed in self._config.node.seeds}
        found = {peer.partition("@")[0] for peer in self._transport.connected()} | self._accusers()
        takes_seed = int(self._clock.monotonic() / _OTHER_ADDRESS_S) % 2 == 1
        for name, address in seeds.items():
            if name in found and name in self._dialed and name in addresses:
                addresses[name] = self._dialed[name]
            elif (name not in addresses and not self.is_listed) or (
                name in addresses and takes_seed
            ):
                addresses[name] = address
        addresses |= {
            over.name: str(over.address)
            for over in self._config.test.dial
            if over.name in addresses
        }
        addresses.pop(self._config.node.name, None)
        return addresses

    def _known_members(self) -> tuple[Member, ...]:
        """Of the list in force, or of a newer one that a member told."""
        return self._raft.members.members if self.is_listed or not self._told else self._told

    # --- newcomers --------------------------------------------------------------------------------
    def announce(self) -> None:
        """A node that the list does not hold tells everybody that it is there; a member, that it is elsewhere.

        It may lead, so it tells itself as well.
        """
        config, members = self._config, self._known_members()
        listed = next((m for m in members if m.name == config.node.name), None)
        is_member = listed is not None and listed.node == self._node
        if listed is not None:
            self._own.compare(listed.address, is_member=is_member, is_alone=len(members) == 1)
        own = Newcomer(
            node=self._node,
            address=self._own.node,
            blob_address=self._own.blob,
            s3_address=str(config.s3.listen),
            asks=bool(config.node.join) and config.membership.admit == "auto",
            version=__version__,
            level=features.LEVEL,
        )
        if listed is not None and is_member:
            if len(members) > 1:
                own = replace(own, address=self._own.started_at(listed.address))
            self.relocated.take(own)
            if _places(own) == _places(listed):
                return
        payload = messages.encode_join(own)
        for peer in self._transport.connected():
            self._raft.send_app(peer, payload)

    def take_join(self, newcomer: Newcomer) -> None:
        """A newcomer announced itself: remember it, and tell it who the members are."""
        if newcomer.node in self._raft.members.nodes:
            self.relocated.take(newcomer)
            return
        if newcomer.node in self.removed:
            return
        if self._config.membership.admit != "auto":
            newcomer = replace(newcomer, asks=False)
        self.newcomers.take(newcomer)
        if self.is_listed:
            payload = messages.encode_members(self._raft.members.members)
            self._raft.send_app(newcomer.node, payload)

    def take_members(self, members: tuple[Member, ...]) -> None:
        """A member told who the members are now."""
        if not self.is_listed and members != self._told:
            log.info("core.members.told", members=[member.node for member in members])
            self._told = members

    def strangers(self) -> dict[NodeId, Newcomer]:
        """Newcomers that may be admitted: connected, neither listed nor removed."""
        known = self.newcomers.known()
        listed = self._raft.members.nodes
        return {
            node: newcomer
            for node, newcomer in known.items()
            if node not in listed and node not in self.removed
        }

    def absent(self) -> dict[str, Absent]:
        """Who is dialed in vain, by name, and why."""
        return {
            link.name: Absent(
                address=link.address, why=link.trouble, is_hopeless=link.refusal in _HOPELESS
            )
            for link in self._transport.status()
            if link.name and link.trouble is not None and not link.connected
        }

    def without_data(self) -> dict[str, str]:
        """Members that run, but not on what they had, by name: ``empty``, or ``damaged`` (``core.healers``).

        An empty one announces itself, a damaged one says nothing at all; of any other it is not known yet.
        """
        listed = self._raft.members.nodes
        names = {node.partition("@")[0] for node in listed}
        before = self._clock.monotonic() - _FIRST_WORD_S
        states = {peer: "damaged" for peer, since in self.silent_since.items() if since < before}
        states |= dict.fromkeys(self.newcomers.known(), "empty")
        return {
            name: states[peer]
            for peer in sorted(states)
            if peer not in listed and (name := peer.partition("@")[0]) in names
        }

    def warnings_without_leader(self) -> list[str]:
        """What this node knows of nodes that cannot be admitted because nobody leads (protocols.md 3.7)."""
        if not self.is_listed:
            name = self._node.partition("@")[0]
            return [
                f"{name} is no member yet: it waits for a leader that admits it; `sos member add {name}=HOST:PORT`, asked "
                "at a member, if none does so by itself"
            ]
        lost = [
            f"{name} runs, but its directory is {how}, and no majority leads that could heal it: bring the members that "
            "are away back with theirs; if that cannot be: `sos recover`"
            for name, how in self.without_data().items()
        ]
        newer = [
            f"{name} runs, and is no member that this node knows: if it was admitted while this one was away, it knows more: "
            "look at `sos doctor` there, and begin a `sos recover` there"
            for name in self._unknown()
        ]
        return lost + newer

    def _unknown(self) -> list[str]:
        """Who is connected under a name that is in no list here, and does not ask to be admitted."""
        names = {node.partition("@")[0] for node in self._raft.members.nodes}
        peers = self._transport.connected() - self.newcomers.known().keys() - self.removed
        return sorted({peer.partition("@")[0] for peer in peers} - names)

    def others(self, learners: Mapping[NodeId, Newcomer]) -> tuple[MemberState, ...]:
        """Nodes beside the list whose blob ports gateways may need: learners, and members of a newer list."""
        connected = self._transport.connected()
        listed = self._raft.members.nodes
        rows = [
            (node, one.address, one.blob_address, one.s3_address) for node, one in learners.items()
        ]
        rows += [
            (NodeId(m.node), m.address, m.blob_address, m.s3_address) for m in self._known_members()
        ]
        return tuple(
            MemberState(
                node=node,
                name=node.partition("@")[0],
                address=address,
                blob_address=blob_address,
                s3_address=s3_address,
                is_reachable=node in connected,
                is_voter=False,
            )
            for node, address, blob_address, s3_address in rows
            if node not in listed
        )


def _places(node: Newcomer | Member) -> tuple[str, str, str]:
    return node.address, node.blob_address, node.s3_address
