"""Wipes disks during faults and adds the nodes back with the production promotion rules.

The simulator runs only Raft, so this module does the core's membership work: twice a second, each
leader consults ``sos.cluster.membership.promotion``. SOS tolerates one lost disk at a time, so the
next disk is wiped only after the previous node is a member again.
"""

from sos.catalog.schema.model import NodeId, Removal
from sos.cluster.membership import promotion
from sos.cluster.membership.promotion import LeaderView, ProposeList
from sos.cluster.peers.join_candidates import JoinCandidate
from sos.raft.messages import encode_members
from sos.raft.node import RaftNode
from tests.support.raft_sim.checks import Violation
from tests.support.raft_sim.cluster import Bed, BedSettings, Host
from tests.support.raft_sim.schedule import Chaos, Report
from tests.support.raft_sim.world import START_S

_LOOK_S = 0.5
_AWAY_S_MIN = 2.0  # This is 10 s in production. All simulated timeouts are shorter.
_REBUILT_S = 90.0


class Rebuilder:
    """The membership logic of the cores in a simulated cluster."""

    def __init__(self, bed: Bed) -> None:
        self.bed = bed
        self._addresses = {member.name: member.address for member in bed.members.members}
        self._lost: list[str] = []  # The wiped incarnations.
        self._away: dict[tuple[str, int], dict[NodeId, float]] = {}  # Keyed by process.
        self._look()

    def _look(self) -> None:
        self.bed.world.at(_LOOK_S, self._look)
        for host in list(self.bed.hosts.values()):
            if host.is_running:
                host.run(lambda raft, host=host: self._drive(host, raft))  # type: ignore[misc]

    def _drive(self, host: Host, raft: RaftNode) -> None:
        now = self.bed.world.now
        connected = self._connected(host, raft)
        before = self._away.get((host.name, host.life), {})
        away = {
            NodeId(node): before.get(NodeId(node), now) for node in raft.members.nodes - connected
        }
        self._away[host.name, host.life] = away
        if not raft.is_leader:
            return
        situation = self._situation(host, raft, connected, {n: now - t for n, t in away.items()})
        raft.set_learners(promotion.learners(situation))
        step = promotion.next_step(situation)
        if isinstance(step, ProposeList):
            self.bed.world.count("list_proposed")
            raft.propose(encode_members(step.members), lambda _: None)

    def _connected(self, host: Host, raft: RaftNode) -> frozenset[NodeId]:
        connected = raft._membership.connected | {host.name}
        return frozenset(NodeId(name) for name in self.bed.names if name in connected)

    def _situation(
        self,
        host: Host,
        raft: RaftNode,
        connected: frozenset[NodeId],
        unreachable_s: dict[NodeId, float],
    ) -> LeaderView:
        peers = raft.peers()
        return LeaderView(
            leader=NodeId(host.name),
            members=raft.members,
            may_change=raft.may_change_members,
            commit_index=raft.commit_index,
            connected=connected,
            unreachable_s=unreachable_s,
            away_s_min=_AWAY_S_MIN,
            candidates={
                node: self._join_candidate(node) for node in sorted(connected - raft.members.nodes)
            },
            learners=frozenset(NodeId(peer.node) for peer in peers if peer.learner),
            match_index={NodeId(peer.node): peer.match_index or 0 for peer in peers},
            removals=tuple(
                Removal(node=NodeId(node), leaving=False)
                for node in self._lost
                if node not in raft.members.nodes
            ),
        )

    def _join_candidate(self, node: NodeId) -> JoinCandidate:
        return JoinCandidate(
            node=node,
            address=self._addresses[node.partition("@")[0]],
            blob_address="",
            s3_address="",
            requests_promotion=False,
            version="",
        )

    # --- disks ------------------------------------------------------------------------------------
    def is_whole(self) -> bool:
        """Whether a leader's committed member list names every current incarnation."""
        leader = self.bed.leader()
        return leader is not None and leader.machine.members.nodes == set(self.bed.names)

    def lose_disk(self) -> None:
        """Wipe one host, often the leader."""
        bed = self.bed
        if not self.is_whole():
            return
        leader = bed.leader()
        name = bed.world.schedule.choice(bed.names)
        if leader is not None and bed.world.schedule.random() < 0.4:
            name = leader.name
        new = bed.wipe(bed.hosts[name])
        bed.names[bed.names.index(name)] = new.name
        self._lost.append(name)
        bed.world.count("disk_lost")


def run_wiping_seed(
    seed: int, *, nodes: int | None = None, seconds: float = 30.0, threads: bool = False
) -> Report:
    """Run ``seed`` with faults and wipes, and then wait until all nodes are members again.

    Violations are reported, and not raised.
    """
    nodes = nodes or (5 if seed % 4 == 3 else 3)
    bed = Bed(seed, BedSettings(nodes=nodes, threads=threads))
    bed.is_static = False
    bed.checker.remembers = False
    rebuilder = Rebuilder(bed)
    chaos = Chaos(bed, members=False)
    chaos.kinds.append(("lose_disk", rebuilder.lose_disk))
    chaos.weights.append(3.0)
    try:
        chaos.run(seconds)
        bed.check()
        chaos.is_on = False
        bed.heal()
        if not bed.world.wait_for(rebuilder.is_whole, _REBUILT_S, step_s=0.5):
            bed.checker.fail("P16", f"not whole: {bed.names}")
        bed.settle()
        bed.power_cut_everywhere()
        bed.heal()
        bed.settle()
        bed.check()
    except Violation:
        assert bed.checker.violations
    finally:
        bed.remove()
    return Report(
        seed=seed,
        nodes=nodes,
        catalog=False,
        members=False,
        wipes=True,
        threads=threads,
        virtual_s=bed.world.now - START_S,
        digest=bed.world.digest,
        counts=bed.world.counts,
        violations=tuple(bed.checker.violations),
    )
