"""Removes a member and adds it again as a new node, by repeating `sos member` requests."""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from tests.support.node_sim.cluster import Cluster
    from tests.support.node_sim.machine import Machine

_ASK_S: Final = 0.5


class MemberReplacement:
    """The removal and readmission of one machine."""

    def __init__(self, cluster: Cluster, machine: Machine) -> None:
        self._cluster = cluster
        self._machine = machine
        self._leaver = machine.node_id
        machine.is_leaving = True
        self._ask_removal()

    def _ask_removal(self) -> None:
        # Repeat the request until the node exits as removed.
        if self._machine.is_leaving and not self._is_forgotten():
            self._cluster.ask_change({"action": "remove", "name": self._machine.name})
            self._cluster.world.at(_ASK_S, self._ask_removal)
            return
        self._machine.is_leaving = False
        self._cluster.world.count("member_removed")
        self._machine.wipe()
        self._ask_admission()

    def _is_forgotten(self) -> bool:
        """Return whether the node was removed, but lost its disk before it learned of that.

        Such a node never exits as removed.
        """
        leader = self._cluster.leader()
        if self._machine.node_id == self._leaver or leader is None or leader.member is None:
            return False
        names = {node.partition("@")[0] for node in leader.member.raft.members.nodes}
        return self._machine.name not in names

    def _ask_admission(self) -> None:
        machine, leader = self._machine, self._cluster.leader()
        member = None if leader is None else leader.member
        if member is not None and machine.node_id in member.raft.members.nodes:
            self._cluster.world.count("member_added")
            return
        address = str(machine.config.node.address)
        self._cluster.ask_change({"action": "add", "name": machine.name, "address": address})
        self._cluster.world.at(_ASK_S, self._ask_admission)
