"""The operator's changes, and the faults that destroy data."""

import random
from contextlib import suppress
from copy import replace
from functools import partial
from typing import Final

from sos.base.errors import SosError
from sos.base.features import LEVEL_ERASURE
from sos.blob.store.layout import blob_id_of_name
from sos.catalog.schema.replicas.erasure import SetErasure, SetErasureAge
from sos.catalog.schema.replicas.placement import SetReplicas
from sos.catalog.store.reading.rebalancing import current_pass
from sos.config.model import Config
from tests.support.node_sim.cluster import Cluster
from tests.support.node_sim.configuration import CHOICES, VOTERS_MIN, Configuration, scheme_of
from tests.support.node_sim.faults import Fault, Injector
from tests.support.node_sim.forced_recovery import recover_without
from tests.support.node_sim.key_rotation import KeyRotation
from tests.support.node_sim.placement_checks import ENCODED_BYTES_MIN, PlacementWatch, files_needed
from tests.support.node_sim.status import status

ALL: Final = 0  # The amount of a ``set_replicas`` fault that selects full replication.
# The kinds that are an operator's requests, and no faults.
OPERATOR_KINDS: Final = frozenset(
    {
        "set_replicas",
        "set_erasure",
        "join_voter",
        "join_storage",
        "remove_member",
        "change_role",
        "rotate_key",
    }
)
_ASK_S: Final = 0.5
_REWRAP_POLL_S: Final = 0.005
_JOINS_MAX: Final = 2
ERASURE_AFTER_S: Final = 1
_CHANGES: Final = {
    "set_replicas": 3,
    "join_voter": 0.7,
    "join_storage": 1,
    "remove_member": 3,
    "change_role": 3,
}
# The weights of the kinds, for each value of ``Configuration.destroys``.
_LOSSES: Final = {
    "disks": {"lose_disk": 2, "damage_log": 0.7, "recover": 1.5, "replace_member": 0.5},
    "replicas": {"rot": 6},
    "nothing": {},
}
_BLOB_DISK_LOSSES: Final = {"lose_blob_disk": 6, "lose_data_directory": 3}


def draw_changes(seed: int, configuration: Configuration) -> list[Fault]:
    """Draw the operator's changes, long absences and losses of a seed."""
    draw = random.Random(f"{seed}/changes")
    weights = {"compact": 0.7} | _LOSSES[configuration.destroys]
    if configuration.changes:
        weights |= _CHANGES
    if configuration.crashes:
        weights["stay_away"] = 1
    if configuration.disks and configuration.destroys == "disks":
        weights |= _BLOB_DISK_LOSSES
    changes, mean_s = [], draw.choice([0.7, 1.5])
    at = draw.uniform(0.0, 0.5)  # Most losses need a cluster that no other fault has hit yet.
    while at < configuration.seconds:
        kind = draw.choices(list(weights), list(weights.values()))[0]
        amount = 0.0
        if kind == "set_replicas":
            amount = draw.choice([ALL, ALL, 1, 2, 2, 3, 3, 4, 5])
        elif kind in ("stay_away", "lose_blob_disk"):
            amount = round(draw.uniform(1.0, max(configuration.seconds - at, 2.0)), 3)
        names = [f"n{number + 1}" for number in range(configuration.nodes)]
        changes.append(Fault(round(at, 3), kind, draw.choice(["leader", *names]), "", amount))
        at += draw.expovariate(1 / mean_s)
    return changes


def draw_schemes(seed: int, configuration: Configuration) -> list[Fault]:
    """Draw the changes of the erasure scheme. ``other`` of each fault names the scheme."""
    if configuration.scheme is None:
        return []
    draw = random.Random(f"{seed}/schemes")
    texts, changes, last = CHOICES["erasure"]["weights"], [], configuration.erasure
    plain = replace(configuration, arrival=False)  # Any run may turn erasure coding off.
    fitting = [text for text in texts if not replace(plain, erasure=text).conflict()]
    times = [draw.uniform(0.0, configuration.seconds) for _ in range(draw.choice([0, 0, 1, 2, 2]))]
    for at in sorted(times):
        last = draw.choice([text for text in fitting if text != last])
        changes.append(Fault(round(at, 3), "set_erasure", "leader", last))
    return changes


class PlacedCluster(Cluster):
    """A cluster whose operator changes the replicas, the scheme, and one member at a time."""

    watch_type = PlacementWatch

    def __init__(self, seed, **choices):
        """``choices`` are the fields of ``Configuration``. Only the voters exist at first."""
        chosen = self.configuration = Configuration(**choices)
        voters = chosen.nodes - chosen.storage_nodes
        self.uses_threads = chosen.threads
        self.probes_devices = chosen.outage != "none"
        self.rotation = KeyRotation(self, seed) if chosen.rotation else None
        super().__init__(
            seed, nodes=voters, gateways=chosen.gateways, has_master_key=chosen.encryption
        )
        self.machines_made = voters
        self.lost_disk = None  # The blob disk that awaits its replacement.
        self.replicas = None  # What the operator wants.
        self.erasure = None  # The wanted scheme. It is proposed once ``set_replicas`` was called.
        self.changing = None  # The machine that is being added, removed, promoted or demoted.
        self.clocks_ahead_ms = {}  # The most that each machine's clock has ever been ahead.
        self._is_setting = False

    def configured(self, config: Config) -> Config:
        chosen, node, test = self.configuration, config.node, replace(config.test, alone_s=0.1)
        node = replace(
            node,
            tls="on" if chosen.tls else "off",
            zone=f"zone-{int(node.name[1:]) % chosen.zones}" if chosen.zones else "",
            blob_dirs=tuple(f"{node.data}-disk{number}" for number in range(chosen.disks)),
            let_disks_sleep=chosen.outage == "asleep",
        )
        if chosen.timers == "short":
            test = replace(
                test, orphan_age_s=4.0, sweep_period_s=1.0, unlink_delay_s=1.0, wiped_away_s=1.0
            )
        if chosen.checkpoints:
            test = replace(test, slow_sync_s=0.0)
        config = replace(config, node=node, test=test)
        return self.rotation.configured(config) if self.rotation else config

    def joining_config(self, name, role):
        """Return the configuration of a node that joins through any other machine."""
        config = self.config_at(name, f"10.0.0.{name[1:]}")
        others = tuple(
            one.config.node.address for one in self.machines.values() if one.name != name
        )
        return replace(config, node=replace(config.node, role=role, join=others))

    def start_new(self, role):
        """Start a new machine, which waits for ``admit``."""
        self.machines_made += 1
        machine = self.add(f"n{self.machines_made}", f"10.0.0.{self.machines_made}")
        machine.place(self.joining_config(machine.name, role))
        machine.start()
        return machine

    def admit(self, machines):
        """Add the machines to the members, one after the other."""
        if machines:
            first, *rest = machines
            document = {"action": "add", "address": str(first.config.node.address)}
            self.request(first, document, partial(self.is_member, first), partial(self.admit, rest))

    def is_member(self, machine):
        return any(member.node == machine.node_id for member in self.watch.members)

    def replace_disk(self, machine):
        """Repeat `sos disk add --replace` until ``lost_disk`` is in service again."""
        path, core = self.lost_disk, machine.core

        async def add():
            with suppress(SosError):
                row = await core.disks.add(path, replaces=True, takes_back=False)
                if row.state == "active":
                    self.lost_disk = None

        if path is None:
            return
        if machine.member is not None and core.loop.runs:
            core.loop.call_soon(lambda: core.loop.create_task(add()))
        self.world.at(_ASK_S, lambda: self.lost_disk == path and self.replace_disk(machine))

    def set_replicas(self, replicas):
        """Propose ``replicas`` until it is committed, or until another number is wanted."""
        self.replicas = replicas
        if not self._is_setting:
            self._is_setting = True
            self._keep_setting()

    def _keep_setting(self):
        # This never ends, because a proposal of an earlier number can still commit.
        policy = self.watch.policy
        if policy.replicas != self.replicas:
            self._propose(SetReplicas(replicas=self.replicas))
        if self.watch.level >= LEVEL_ERASURE:
            wants_age = self.erasure and not self.configuration.arrival
            if wants_age and policy.erasure_after_s != ERASURE_AFTER_S:
                self._propose(SetErasureAge(after_s=ERASURE_AFTER_S))
            if policy.erasure != self.erasure:
                self._propose(SetErasure(scheme=self.erasure, min_bytes=ENCODED_BYTES_MIN))
        self.world.at(_ASK_S, self._keep_setting)

    def _propose(self, command):
        if self.serving():
            self.call(lambda cases: cases.sessions.internal().propose(command))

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

    def is_steady(self):
        """Return whether the operator has finished, and every machine serves as a member."""
        machines = self.machines.values()
        return (
            self.changing is None
            and self.lost_disk is None
            and self.watch.policy.replicas == self.replicas
            and self.watch.policy.erasure == self.erasure
            and self.is_serving()
            and self.watch.staying() == {machine.node_id for machine in machines}
            and all(machine.member is not None and not machine.is_leaving for machine in machines)
        )

    def is_whole(self):
        """Return whether every change has ended, and every blob has exactly its files."""
        if self._unsettled() or not self.is_steady():
            return False
        return all(row["in_sync"] for row in status(self.leader())["members"])

    def is_idle(self):
        """Return whether the cluster is whole, and rebalancing has ended too."""
        if not self.is_whole():
            return False
        with self.leader().store.view() as view:
            latest = current_pass(view)
        return not (self.replicas or self.erasure) or latest is None or latest.after is None

    def describe_state(self):
        return f"{self._unsettled()}; {self.watch.policy}; {super().describe_state()}"

    def _unsettled(self):
        watch = self.watch
        if self.changing is not None:
            return f"the change of {self.changing.name} has not ended"
        if watch.policy.replicas != self.replicas:
            return f"replicas is not {self.replicas}"
        if watch.policy.erasure != self.erasure:
            return f"erasure is not {self.erasure}"
        wrong = [
            f"{record.blob.hex()} as {record.scheme or 'replicas'} on {record.nodes}"
            for record in watch.bodies()
            if not self._is_settled(record)
        ]
        return f"{len(wrong)} blobs have the wrong files: {wrong[:2]}" if wrong else ""

    def _is_settled(self, record):
        staying = self.watch.staying()
        is_encoded = record.size_bytes >= ENCODED_BYTES_MIN and not record.is_exempt
        scheme = self.erasure if is_encoded else None
        wanted = scheme.total if scheme else self.replicas or len(staying)
        return record.scheme == scheme and len(staying.intersection(record.nodes)) == wanted


class PlacementInjector(Injector):
    """Adds the kinds of ``draw_changes``, and destroys only what the guarantee covers."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self._destroys = cluster.configuration.destroys
        self._damaged = set()  # The blobs with a bad replica or fragment. Each gets at most one.

    def inject(self, fault):
        if fault.target == "leader" or fault.target in self._cluster.machines:
            super().inject(fault)

    def _set_replicas(self, machine, fault):
        replicas = int(fault.amount) or None
        if replicas != 1 or self._destroys == "nothing":
            self._cluster.set_replicas(replicas)

    def _set_erasure(self, machine, fault):
        scheme = scheme_of(fault.other)
        cluster = self._cluster
        staying = [one for one in cluster.machines.values() if one is not cluster.changing]
        if scheme is None or scheme.total <= len(staying):
            cluster.erasure = scheme

    def _rotate_key(self, machine, fault):
        self._cluster.rotation.begin()

    def _interrupt_rotation(self, machine, fault):
        """Inject the kind ``other`` into the leader once it has rewrapped some of the keys."""
        end_s = self._world.now + self._cluster.configuration.seconds - fault.at
        rows = self._world.schedule.randrange(12)

        def look():
            state = self._cluster.watch.master_keys
            if state.previous and state.rows_rewrapped >= rows and self._cluster.leader():
                self._world.count("rotation_interrupted")
                self.inject(replace(fault, kind=fault.other, target="leader"))
            elif self._world.now + _REWRAP_POLL_S < end_s:
                self._world.at(_REWRAP_POLL_S, look)

        look()

    def _wall_clock(self, machine, fault):
        super()._wall_clock(machine, fault)
        ahead_ms = self._cluster.clocks_ahead_ms
        ahead_ms[machine.name] = max(ahead_ms.get(machine.name, 0), machine.clock.wall_offset_ms)

    def _stay_away(self, machine, fault):
        self._isolate(machine, fault)

    def _join_voter(self, machine, fault):
        self._join("voter")

    def _join_storage(self, machine, fault):
        self._join("storage")

    def _join(self, role):
        cluster = self._cluster
        has_room = cluster.machines_made < cluster.configuration.nodes + _JOINS_MAX
        if cluster.changing is None and has_room:
            cluster.admit([cluster.start_new(role)])
            self._world.count(f"joins_{role}")

    def _remove_member(self, machine, fault):
        cluster = self._cluster
        fragments = cluster.erasure.total if cluster.erasure else 0
        members_min = max(cluster.configuration.replica_count or 0, fragments)
        if self._may_change(machine) and len(cluster.machines) > members_min:
            machine.is_leaving = True
            cluster.request(
                machine,
                {"action": "remove"},
                lambda: cluster.listed_member(machine) is None,
                lambda: cluster.retire(machine),
            )

    def _replace_member(self, machine, fault):
        """Replace a voter of a fully replicated cluster, or else only remove the member."""
        if self._cluster.watch.is_static:  # Its checks count a majority of all machines.
            return
        chosen = self._cluster.configuration
        if chosen.changes or chosen.storage_nodes or chosen.replica_count or chosen.scheme:
            self._remove_member(machine, fault)
        elif self._cluster.is_steady():
            super()._replace_member(machine, fault)

    def _change_role(self, machine, fault):
        cluster = self._cluster
        storage = [one.name for one in cluster.watch.members if not one.is_voter]
        if storage and not self._may_change(machine):
            machine = cluster.machines[storage[0]]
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
        return not member.is_voter or voters > VOTERS_MIN

    def _are_all_members(self):
        cluster = self._cluster
        if cluster.lost_disk is not None:
            return False
        machines = [one for one in cluster.machines.values() if one is not cluster.changing]
        listed = {member.node for member in cluster.watch.members}
        return all(one.node_id in listed and not one.may_be_damaged for one in machines)

    def _may_lose(self, machine):
        """Return whether the incarnation may end now. If so, the caller must end it."""
        if not self._is_expendable(machine):
            return False
        self._cluster.watch.note_wipe(machine)
        return True

    def _is_expendable(self, machine):
        """Allow one loss at a time, also during moves, if no blob depends on the machine alone."""
        cluster = self._cluster
        if self._destroys != "disks" or machine is cluster.changing or not cluster.is_serving():
            return False
        # A body that has lost a fragment before its commit may have no other to spare.
        if cluster.configuration.arrival and cluster.watch.may_commit_damaged_file():
            return False
        # Elections need every survivor of a forced recovery until their logs have the new list.
        if any(one.member and one.member.raft.is_recovering for one in cluster.machines.values()):
            return False
        others = {one.node_id for one in cluster.machines.values() if one is not machine}
        others &= cluster.watch.staying()
        voters = [one for one in cluster.watch.members if one.is_voter and one.node in others]
        if any(one.is_leaving and one is not machine for one in cluster.machines.values()):
            voters = voters[1:]
        return len(voters) > 1 and self._are_all_members() and self._hold_every_blob(others)

    def _hold_every_blob(self, nodes):
        watch = self._cluster.watch
        return all(
            len(watch.good_holders(one) & nodes) >= files_needed(one) for one in watch.bodies()
        )

    def _lose_data_directory(self, machine, fault):
        if self._may_lose(machine):
            self._world.count("data_directory_lost")
            machine.wipe(keeps_blob_disks=True)

    def _lose_blob_disk(self, machine, fault):
        """Erase a blob disk of a running node, and replace it after ``amount`` seconds."""
        cluster = self._cluster
        if machine.is_leaving or not self._is_expendable(machine):
            return
        path = cluster.lost_disk = self._world.disk.choice(machine.config.node.blob_dirs)
        for blob in _blobs_on(machine, path):
            cluster.watch.note_damage(machine, blob)
        machine.erase_blob_disk(path)
        self._world.count("blob_disk_lost")
        self._world.at(fault.amount, partial(cluster.replace_disk, machine))

    def _recover(self, machine, fault):
        """Force a recovery on ``machine`` alone if it has every write, or else without it."""
        cluster = self._cluster
        if not cluster.is_steady() or not self._is_expendable(machine):
            return
        lists = [one.member.raft.members for one in cluster.machines.values()]
        if any(one != lists[0] for one in lists):
            return
        others = [one for one in cluster.machines.values() if one is not machine]
        # The log may hold writes that commit only after the recovery.
        needed = set().union(*map(_blobs_on, others)) - cluster.watch.deleted
        is_alone = (
            machine is cluster.leader()
            and machine.journal.synced_index >= cluster.watch.changed_index
            and self._hold_every_blob({machine.node_id})
            and needed <= cluster.watch.blobs.keys()
        )
        self._world.count("majority_lost", is_alone)
        recover_without(cluster, others if is_alone else [machine])

    def _damage_log(self, machine, fault):
        if machine.name not in self._returned:  # Otherwise the node keeps its incarnation.
            super()._damage_log(machine, fault)

    def _rot(self, machine, fault):
        """Flip a bit in a replica or fragment that its blob can spare, or delete the file."""
        watch, dice = self._cluster.watch, self._world.disk
        if self._destroys != "replicas":
            return
        records = [
            record
            for record in watch.bodies()
            if record.blob not in self._damaged
            and machine.node_id in (good := watch.good_holders(record) & watch.staying())
            and len(good) > files_needed(record)
        ]
        if not records:
            return
        record = dice.choice(records)
        blob = watch.files_of(record)[machine.node_id].blob
        path = next(iter(machine.durable_files(blob)))
        self._damaged.add(record.blob)
        watch.note_damage(machine, blob)
        self._world.count("fragment_damaged" if record.scheme else "blob_damaged")
        if dice.random() < 0.3:
            machine.disk.lose_file(path)
        else:
            machine.disk.flip_bit(path, dice.randrange(8 * machine.disk.size(path)))


def _blobs_on(machine, directory=""):
    names = (path.rpartition("/")[2] for path in machine.disk.names if path.startswith(directory))
    return set(filter(None, map(blob_id_of_name, names)))
