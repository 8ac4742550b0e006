"""P27: an outage of any number of disks or clocks, in which an operator acts on the reports.

Unlike the other faults of a run, an outage begins in a healthy cluster, lasts for minutes, and may
exceed what SOS survives. Its steps run in order, and ``at`` counts from its start.

=================  =================================================================================
``disk_hangs``     The devices ``other`` of ``target`` hang: ``data``, ``blob`` or ``all``.
``disk_fails``     These devices answer with EIO.
``disks_sleep``    All devices spin down whenever they are idle, and take ``amount`` s to spin up.
``files_emptied``  The power of ``target`` fails, and leaves the blob files on ``other`` empty.
``wrong_start``    ``target`` restarts with a clock that is ``amount`` s ahead.
``keep_writing``   A client writes every ``amount`` s. Without this step, the cluster is idle.
``act_on_*``       The operator relies on one report. See ``report_actions``.
=================  =================================================================================

Throughout, ``StatusMonitor`` compares the status and the doctor of each node with the facts. After
the outage, health must return, and `may-stop` must permit a stop that the data survives.
"""

import random
from collections.abc import Sequence
from contextlib import closing
from copy import replace
from typing import Final

from sos.blob.store.layout import blob_id_of_name
from sos.config.model import TestConfig
from tests.support.node_sim.configuration import Configuration
from tests.support.node_sim.faults import Fault, Injector
from tests.support.node_sim.report_actions import ReportActions
from tests.support.node_sim.status_checks import (
    StatusMonitor,
    await_health,
    check_status,
    read_facts,
)
from tests.support.node_sim.workloads.known_objects import BLOB_BYTES, INLINE_BYTES, KnownObjects

ACTIONS: Final = ("act_on_may_stop", "act_on_tolerance", "act_on_health")
STOP_OF_HUNG: Final = "act_on_may_stop_of_hung"
OUTAGE_KINDS: Final = frozenset(
    {"disk_hangs", "disk_fails", "disks_sleep", "files_emptied", "wrong_start", "keep_writing"}
).union(ACTIONS, [STOP_OF_HUNG])
# A member whose disk hangs with an entry to apply falls behind, which is much easier to notice.
_REST_S: Final = 3.0
MINUTE_S: Final = 60.0
YEAR_S: Final = 365 * 86_400.0
_CLOCK_ERRORS_S: Final = (20 * MINUTE_S, 120 * MINUTE_S, YEAR_S / 12, YEAR_S, 10 * YEAR_S)


def draw_outage(seed: int, configuration: Configuration) -> list[Fault]:
    """Draw the steps of a seed's outage."""
    if configuration.outage == "none":
        return []
    draw = random.Random(f"{seed}/outage")
    names = [f"n{number + 1}" for number in range(configuration.nodes)]
    count = draw.choice([1, 1, len(names) // 2 + 1, len(names), draw.randint(1, len(names))])
    error_s = draw.choice([-1, 1]) * draw.choice(_CLOCK_ERRORS_S)
    kinds = {
        "hung": ["disk_hangs"],
        "emptied": ["files_emptied"],
        "asleep": ["disk_hangs", "disk_fails"],
        "clocks": ["wrong_start"],
        "mixed": ["disk_hangs", "disk_fails", "files_emptied", "wrong_start"],
    }[configuration.outage]
    steps = []
    if configuration.outage == "asleep":
        steps.append(Fault(0.0, "disks_sleep", "n1", amount=round(draw.uniform(3.0, 28.0), 3)))
        count = draw.choice([0, count, count])
    elif draw.random() < 0.5:
        steps.append(Fault(0.0, "keep_writing", "n1", amount=2.0))
    at, gap_s = 0.0, draw.choice([0.0, 0.0, 5.0])
    for name in draw.sample(names, count):
        at += draw.uniform(0.0, gap_s)
        kind, devices = draw.choice(kinds), draw.choice(["data", "blob", "all"])
        amount = error_s if kind == "wrong_start" else 0.0
        steps.append(Fault(round(at, 3), kind, name, devices, amount))
    at += draw.choice([0.0, draw.uniform(0.0, 10.0), draw.uniform(0.0, 70.0)])
    return steps + [Fault(round(at, 3), kind, "n1") for kind in draw.sample(ACTIONS, len(ACTIONS))]


def run_outage(cluster, steps: Sequence[Fault]) -> None:
    """Play ``steps`` on a healthy cluster at rest, end their faults, and check the recovery."""
    world, objects = cluster.world, KnownObjects(cluster)
    for machine in cluster.machines.values():
        machine.threads.fast_share = 0.0  # Only a busy core makes disk calls in its loop.
    _restart_with_real_orphan_age(cluster)
    if failure := objects.learn():
        cluster.watch.fail("P17", f"before the outage, {failure}")
    await_health(cluster)
    world.run_for(_REST_S)
    monitor = StatusMonitor(cluster)
    actions = ReportActions(cluster, monitor, objects)
    injector, began_s = OutageInjector(cluster, objects), world.now
    for step in steps:
        monitor.run_until(began_s + step.at)
        if step.kind in (*ACTIONS, STOP_OF_HUNG):
            getattr(actions, step.kind)()
        else:
            injector.inject(step)
    monitor.await_detection()
    actions.check_service_with_wrong_clocks()
    has_lost_data = injector.end()
    # Only a scrub finds the files that an operator has put back.
    (check_status if has_lost_data else await_health)(cluster)
    actions.check_recovery()
    world.count("outage_ended")


def _restart_with_real_orphan_age(cluster) -> None:
    """Let the cluster be idle. With a short age, the GC watermark rises every few seconds."""
    for machine in cluster.machines.values():
        machine.kill()
        test = replace(machine.config.test, orphan_age_s=TestConfig().orphan_age_s)
        machine.config = replace(machine.config, test=test)
    cluster.heal()
    await_health(cluster)


class OutageInjector(Injector):
    """Injects the faults of an outage. They last until ``end``."""

    def __init__(self, cluster, objects):
        super().__init__(cluster)
        self._objects = objects
        self._is_writing = False
        self._emptied = {}  # The former contents, by machine and path.

    def inject(self, fault):
        """The target ``follower`` stands for a follower whose data directory still works."""
        machines, leader = self._cluster.machines.values(), self._cluster.leader()
        if fault.target == "follower":
            working = (machine for machine in machines if not machine.devices[0].is_dead)
            name = next(machine.name for machine in working if machine is not leader)
            fault = replace(fault, target=name)
        elif fault.target not in ("leader", *self._cluster.machines):  # The run has removed it.
            return
        super().inject(fault)

    def end(self) -> bool:
        """End all faults. Return whether a blob was lost, and had to be restored from a backup."""
        cluster = self._cluster
        self._is_writing = False
        cluster.kept_down.clear()
        cluster.heal()
        lost = read_facts(cluster).lost_blobs()
        records = [record for record in cluster.watch.bodies() if record.blob.hex() in lost]
        names = {file.blob.hex() for record in records for file in record.fragments or [record]}
        for (machine, path), content in self._emptied.items():
            if path.rpartition("/")[2] in names:
                _restore(machine.disk, path, content)
        self._world.count("outage_lost_data", bool(lost))
        return bool(lost)

    def _disk_hangs(self, machine, fault):
        for device in _devices(machine, fault.other):
            device.die(returns_errors=False)

    def _disk_fails(self, machine, fault):
        for device in _devices(machine, fault.other):
            device.die(returns_errors=True)
        if machine.devices[0].is_dead:
            self._cluster.kept_down.add(machine.name)

    def _disks_sleep(self, machine, fault):
        for sleeper in self._cluster.machines.values():
            for device in sleeper.devices:
                device.sleep(fault.amount)

    def _files_emptied(self, machine, fault):
        machine.kill(power=True)
        devices, disk = _devices(machine, fault.other), machine.disk
        for path in list(disk.names):
            blob = blob_id_of_name(path.rpartition("/")[2])
            if blob and path in machine.durable_files(blob) and machine.device_of(path) in devices:
                self._cluster.watch.note_damage(machine, blob)
                self._emptied.setdefault((machine, path), disk.content(path))
                disk.cut_file(path, 0)
                self._world.count("file_emptied")

    def _wrong_start(self, machine, fault):
        machine.kill()
        self._wall_clock(machine, fault)
        machine.start()

    def _keep_writing(self, machine, fault):
        def write():
            if self._is_writing:
                dice = self._world.load
                through = dice.choice(list(self._cluster.machines.values()))
                self._objects.write_once(through, dice.choice([INLINE_BYTES, BLOB_BYTES]))
                self._world.at(fault.amount, write)

        self._is_writing = True
        write()


def _devices(machine, which):
    """Without blob disks, the blobs are on the data directory's device."""
    return {"data": machine.devices[:1], "blob": machine.devices[-1:], "all": machine.devices}[
        which
    ]


def _restore(disk, path, content):
    if disk.exists(path):
        disk.lose_file(path)
    with closing(disk.create(path)) as file:
        file.pwrite(content, 0)
        file.fsync()
    disk.write_back()
