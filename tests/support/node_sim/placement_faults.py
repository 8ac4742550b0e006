"""The operator's changes and the disk faults of a run with partial replication."""

from __future__ import annotations

import random
from dataclasses import replace
from typing import Final

from sos.blob.store.layout import blob_path
from sos.catalog.schema.placement import SetReplicas
from tests.support.node_sim.cluster import Cluster
from tests.support.node_sim.faults import Fault, Injector
from tests.support.node_sim.placement_checks import PlacementWatch

ALL: Final = 0  # The amount of a ``set_replicas`` fault that selects full replication.
# The kinds that are an operator's requests, and no faults.
OPERATOR_KINDS: Final = frozenset(
    {"set_replicas", "join_voter", "join_storage", "remove_member", "change_role"}
)
_ASK_S: Final = 0.5
_MEMBERS_MIN: Final = 4
_MEMBERS_MAX: Final = 7
_VOTERS_MIN: Final = 3
_WEIGHTS: Final = {
    "set_replicas": 4,
    "join_voter": 1,
    "join_storage": 1.5,
    "remove_member": 2,
    "change_role": 0.7,
    "stay_away": 2,
    "lose_disk": 2,
    "rot": 4,
}


def draw_changes(seed: int, nodes: int, seconds: float) -> list[Fault]:
    """Draw the operator's changes, long absences and disk faults of a seed."""
    draw = random.Random(f"{seed}/changes")
    changes, mean_s = [], draw.choice([0.7, 1.5, 3.0])
    at = draw.expovariate(1 / mean_s)
    while at < seconds:
        kind = draw.choices(list(_WEIGHTS), list(_WEIGHTS.values()))[0]
        amount = 0.0
        if kind == "set_replicas":
            amount = draw.choice([ALL, 1, 2, 2, 3, 3, 3, 4, 5])
        elif kind == "stay_away":
            amount = round(draw.uniform(3.0, 12.0), 3)
        target = draw.choice(["leader", *(f"n{number}" for number in range(1, nodes + 3))])
        changes.append(Fault(round(at, 3), kind, target, "", amount))
        at += draw.expovariate(1 / mean_s)
    return changes


class PlacedCluster(Cluster):
    """A cluster whose operator changes the number of replicas, and one member at a time."""

    watch_type = PlacementWatch

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.replicas = None  # What the operator wants.
        self.changing = None  # The machine that is being added, removed, promoted or demoted.
        self._is_setting = False

    def set_replicas(self, replicas):
        """Propose ``replicas`` until it is committed, or until another number is wanted."""
        self.replicas = replicas
        if not self._is_setting:
            self._is_setting = True
            self._keep_setting()

    def _keep_setting(self):
        # This never ends, because a proposal of an earlier number can still commit.
        if self.watch.policy.replicas != self.replicas and self.serving():
            command = SetReplicas(replicas=self.replicas)
            self.call(lambda cases: cases.sessions.internal().propose(command))
        self.world.at(_ASK_S, self._keep_setting)

    def listed_member(self, machine):
        """Return the committed entry of the machine's name, or None."""
        return next((one for one in self.watch.members if one.name == machine.name), None)

    def request(self, machine, document, is_done, then=lambda: None):
        """Repeat a membership request until ``is_done``, as an operator would after a refusal."""
        self.changing = machine

        def ask():
            if not is_done():
                self.ask_change({**document, "name": machine.name})
                self.world.at(_ASK_S, ask)
                return
            self.changing = None
            self.world.count(f"done_{document['action']}")
            then()

        ask()

    def is_whole(self):
        """Return whether every change has ended, and every blob has exactly its replicas."""
        return not self._unsettled() and super().is_whole()

    def describe_state(self):
        return f"{self._unsettled()}; {self.watch.policy}; {super().describe_state()}"

    def _unsettled(self):
        watch = self.watch
        if self.changing is not None:
            return f"the change of {self.changing.name} has not ended"
        if watch.policy.replicas != self.replicas:
            return f"replicas is not {self.replicas}"
        staying = watch.staying()
        wrong = [
            f"{record.blob.hex()} on {record.holders}"
            for record in watch.blobs.values()
            if len(staying.intersection(record.holders)) != (self.replicas or len(staying))
        ]
        return f"{len(wrong)} blobs have too few or too many replicas: {wrong[:2]}" if wrong else ""


class PlacementInjector(Injector):
    """Adds the kinds of ``draw_changes``, and destroys only what the guarantee covers.

    ``destroys`` is "disks", "replicas" or "nothing". Only the last allows a single replica.
    """

    def __init__(self, cluster, destroys):
        super().__init__(cluster)
        self._destroys = destroys
        self._joined = len(cluster.machines)

    def inject(self, fault):
        if fault.target == "leader" or fault.target in self._cluster.machines:
            super().inject(fault)

    def _set_replicas(self, machine, fault):
        replicas = int(fault.amount) or None
        if replicas != 1 or self._destroys == "nothing":
            self._cluster.set_replicas(replicas)

    def _stay_away(self, machine, fault):
        self._isolate(machine, fault)

    def _join_voter(self, machine, fault):
        self._join("voter")

    def _join_storage(self, machine, fault):
        self._join("storage")

    def _join(self, role):
        cluster = self._cluster
        if cluster.changing is not None or len(cluster.machines) >= _MEMBERS_MAX:
            return
        self._joined += 1
        machine = cluster.add(f"n{self._joined}", f"10.0.0.{self._joined}")
        machine.place(replace(machine.config, node=replace(machine.config.node, role=role)))
        machine.start()
        document = {"action": "add", "address": str(machine.config.node.address)}
        cluster.request(machine, document, lambda: cluster.listed_member(machine) is not None)
        self._world.count(f"joins_{role}")

    def _remove_member(self, machine, fault):
        cluster = self._cluster
        if self._may_change(machine) and len(cluster.machines) > _MEMBERS_MIN:
            machine.is_leaving = True
            cluster.request(
                machine,
                {"action": "remove"},
                lambda: cluster.listed_member(machine) is None,
                lambda: cluster.retire(machine),
            )

    def _replace_member(self, machine, fault):
        self._remove_member(machine, fault)

    def _change_role(self, machine, fault):
        cluster = self._cluster
        if self._may_change(machine):
            was_voter = cluster.listed_member(machine).is_voter
            cluster.request(
                machine,
                {"action": "demote" if was_voter else "promote"},
                lambda: cluster.listed_member(machine).is_voter != was_voter,
            )

    def _may_change(self, machine):
        """Return whether ``machine`` may stop being a voter or a member."""
        cluster = self._cluster
        member = cluster.listed_member(machine)
        if cluster.changing is not None or member is None or not self._are_all_members():
            return False
        voters = sum(one.is_voter for one in cluster.watch.members)
        return not member.is_voter or voters > _VOTERS_MIN

    def _are_all_members(self):
        cluster = self._cluster
        machines = [one for one in cluster.machines.values() if one is not cluster.changing]
        listed = {member.node for member in cluster.watch.members}
        return all(one.node_id in listed and not one.may_be_damaged for one in machines)

    def _may_lose(self, machine):
        """Allow one lost disk at a time, also during moves, if no blob depends on it alone."""
        cluster, watch = self._cluster, self._cluster.watch
        if self._destroys != "disks" or machine is cluster.changing or not cluster.is_serving():
            return False
        others = watch.staying() - {machine.node_id}
        if not self._are_all_members() or not all(
            watch.good_holders(record) & others for record in watch.blobs.values()
        ):
            return False
        watch.note_wipe(machine)
        return True

    def _damage_log(self, machine, fault):
        if machine.name not in self._returned:  # Otherwise the node keeps its incarnation.
            super()._damage_log(machine, fault)

    def _rot(self, machine, fault):
        """Flip a bit in one replica of a blob that has another good one, or delete the replica."""
        watch, dice = self._cluster.watch, self._world.disk
        if self._destroys != "replicas":
            return
        blobs = [
            blob
            for blob, record in watch.blobs.items()
            if blob.hex() not in self.damaged
            and machine.node_id in (good := watch.good_holders(record) & watch.staying())
            and len(good) > 1
        ]
        if not blobs:
            return
        blob = dice.choice(blobs)
        path = blob_path(machine.blobs, blob)
        self.damaged.add(blob.hex())
        watch.note_damage(machine, blob)
        self._world.count("blob_damaged")
        if dice.random() < 0.3:
            machine.disk.lose_file(path)
        else:
            machine.disk.flip_bit(path, dice.randrange(8 * machine.disk.size(path)))
