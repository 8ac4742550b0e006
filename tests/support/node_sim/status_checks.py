"""P27: the status is true during an outage, and becomes healthy once the faults have ended.

A report may overlook a fault until that is *due*, and may then lag for another 8 s. The delays are
those of the manual. They are repeated here, so that a changed threshold fails the test.

===============================  ==============================================================
Fault                            Due
===============================  ==============================================================
A node stops; emptied files      At once
A disk returns errors            At its first call
A blob disk hangs                7 s after its first call
The data directory's disk hangs  5 s after its first write, or 10 s after its first call
A wrong clock, or its end        At once. Below level 21, only if another clock differs.
===============================  ==============================================================

The first call is the idle probe's at the latest, 5 s after the fault. With ``--let-disks-sleep``,
nothing is due before the disk's next use, and each of these waits lasts 60 s: 30 s for a spin-up,
and 30 s because the disk's recent calls were slow.
"""

from math import inf
from typing import Final

from sos.base.features import LEVEL_TRUSTED_TIME
from sos.blob.store.verify import Expected, ReplicaState, check_replica
from sos.status.doctor.diagnosis import diagnose
from sos.status.doctor.findings import Severity
from sos.status.doctor.runbooks import Runbook
from tests.support.checkers.status_truth import Facts, overstatements, understatements
from tests.support.node_sim.status import ask_statuses, status
from tests.support.raft_sim.world import START_S

_STEP_S: Final = 0.5
_SETTLE_S: Final = 120.0
# The leader counts periodically, and gives the replicas of a new blob 5 s to arrive.
_STALE_S: Final = 8.0
_POLL_S: Final = 2.0
_PROBE_S: Final = 5.0
_STALLED_S: Final = 5.0
_HURRIED_PROBE_S: Final = 2.0  # From the start of a gateway's wait to the probe that it causes.
_HUNG_S: Final = 30.0
_SPIN_UP_S: Final = 30.0


class StatusMonitor:
    """Runs the world, and compares the status and the doctor of each node with the facts."""

    def __init__(self, cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._may_sleep = cluster.configuration.outage == "asleep"

    def run_until(self, end_s: float) -> None:
        """Run until then, and on while a report is untrue. That may last only for ``_STALE_S``."""
        world, untrue_since_s = self._world, {}
        while world.now < end_s or untrue_since_s:
            world.run_for(_STEP_S if untrue_since_s else min(_POLL_S, end_s - world.now))
            asked_at_s, untrue = world.now, self._untrue_reports()
            untrue_since_s = {name: untrue_since_s.get(name, asked_at_s) for name in untrue}
            for name, since_s in untrue_since_s.items():
                if asked_at_s > since_s + _STALE_S:
                    self._cluster.watch.fail("P27", untrue[name])
            self._cluster.watch.check()

    def await_detection(self) -> None:
        """Run until the reports must show every fault, except those of disks that still sleep."""
        while True:
            last_s = max([self._world.now, *filter(lambda due_s: due_s < inf, self._dues_s())])
            self.run_until(last_s + _STALE_S)
            if not any(last_s < due_s < inf for due_s in self._dues_s()):
                return

    def await_all_clear(self) -> None:
        """Require that no doctor sees a fault in the healthy cluster."""
        self.run_until(self._world.now + _STEP_S)
        for name, document in ask_statuses(self._cluster).items():
            for finding in diagnose(document):
                if finding.severity is Severity.BROKEN:
                    self._cluster.watch.fail("P27", f"the doctor of {name} says {finding.what}")
        self._cluster.watch.check()

    def has_unused_dead_disk(self) -> bool:
        return inf in self._dues_s()

    def _dues_s(self) -> list[float]:
        return [
            self._due_s(machine, device)
            for machine in self._cluster.machines.values()
            for device in machine.devices
            if device.is_dead
        ]

    def _due_s(self, machine, device) -> float:
        called_s = device.first_call_at_s
        if not self._may_sleep:
            called_s = min(called_s, device.died_at_s + _PROBE_S)
        if device.returns_errors:
            return called_s
        has_journal = device is machine.devices[0]
        wait_s = _STALLED_S if has_journal else _HURRIED_PROBE_S + _STALLED_S
        if self._may_sleep:
            wait_s = _SPIN_UP_S + _HUNG_S
        if has_journal:  # The leader adds a write once a read has waited.
            called_s = min(device.first_write_at_s, called_s + wait_s)
        return called_s + wait_s

    def _untrue_reports(self) -> dict[str, str]:
        """Describe the first untrue claim of each node."""
        cluster, now = self._cluster, self._world.now
        failed = {
            device: f"{machine.name} has a failed disk"
            for machine in cluster.machines.values()
            for device in machine.devices
            if self._due_s(machine, device) <= now
        }
        facts, untrue = read_facts(cluster, has_failed=failed.__contains__), {}
        for name, document in ask_statuses(cluster).items():
            if not document.get("tolerance"):
                continue
            findings = diagnose(document)
            claims = [
                *overstatements(document, facts),
                *self._about_clocks(name, document, findings),
            ]
            for fault in [*failed.values(), *facts.shortfalls()][:1]:
                if document["health"] == "healthy":
                    claims.append(f"{name} says healthy, but {fault}")
                if all(finding.severity is Severity.NOTE for finding in findings):
                    claims.append(f"the doctor of {name} passes, but {fault}")
            if claims:
                untrue[name] = claims[0]
            self._world.count("status_compared")
        return untrue

    def _about_clocks(self, name, document, findings) -> list[str]:
        machines = self._cluster.machines
        named = [
            finding.what
            for finding in findings
            if "clock" in finding.what and finding.runbook is not Runbook.UPGRADE_UNFINISHED
        ]
        running = {machine.clock.wall_offset_ms for machine in machines.values() if machine.is_up}
        if offset_ms := machines[name].clock.wall_offset_ms:
            if self._cluster.watch.level < LEVEL_TRUSTED_TIME and len(running) == 1:
                return []  # The node has nothing to compare its clock with.
            self._world.count("wrong_clock_named", bool(named))
            error = f"which is off by {offset_ms // 1000} s"
            return [] if named else [f"the doctor of {name} does not name its clock, {error}"]
        if any(machine.clock.wall_offset_ms for machine in machines.values()):
            return []
        # The trusted time stands still while the store is off, and a note may say so.
        offset_s = (document.get("clock") or {}).get("offset_s", 0)
        if 0 < offset_s < self._world.now - START_S:
            notes = [finding.what for finding in findings if finding.severity is Severity.NOTE]
            named = [what for what in named if what not in notes]
        return [f"all clocks are right, but the doctor of {name} says {what}" for what in named]


def check_status(cluster) -> None:
    """Scrub, and then wait for a true and healthy status."""
    _scrub(cluster)
    await_health(cluster)


def await_health(cluster) -> None:
    """Compare the status of every node with the files until all are healthy."""
    world, watch = cluster.world, cluster.watch
    began_s = true_at_s = world.now
    while True:
        untrue, pending = _compare(cluster)
        if not untrue and not pending:
            world.count("status_checked")
            return
        if not untrue:
            true_at_s = world.now
        if world.now > true_at_s + _STALE_S:
            watch.fail("P27", untrue[0])
        elif world.now > began_s + _SETTLE_S:
            watch.fail("P27", f"after {_SETTLE_S:.0f} s, {(untrue or pending)[0]}")
        watch.check()
        world.run_for(_STEP_S)


def _scrub(cluster) -> None:
    request = None

    def is_scrubbed() -> bool:
        nonlocal request
        cluster.watch.check()
        if not cluster.is_steady():
            return False
        # Repeating the request reaches a node that has restarted.
        request = cluster.leader().member.replication.scrubs.start_now(request)
        states = [machine.member.replication.scrubs.own() for machine in cluster.machines.values()]
        return all(request in state["requests"] and state["is_done"] for state in states)

    if not cluster.world.wait_for(is_scrubbed, _SETTLE_S, step_s=0.25):
        what = "the scrub does not end" if cluster.is_steady() else "the members do not settle"
        cluster.watch.fail("P17", f"{what}: {cluster.describe_state()}")
    cluster.watch.check()


def _compare(cluster) -> tuple[list[str], list[str]]:
    if not cluster.is_steady():
        return [], [f"the members have not settled: {cluster.describe_state()}"]
    facts, untrue, pending = read_facts(cluster), [], []
    for document in map(status, cluster.machines.values()):
        untrue += overstatements(document, facts)
        pending += understatements(document, facts)
    if not pending and not cluster.is_whole():  # Surplus replicas could hide a shortfall.
        pending.append(f"the replicas have not settled: {cluster.describe_state()}")
    return untrue, pending


def read_facts(cluster, has_failed=lambda device: False) -> Facts:
    """Return the facts, without the files of stopped nodes and of the devices that have failed."""
    machines, bodies = cluster.machines.values(), cluster.watch.bodies()
    return Facts(
        files={
            record.blob.hex(): {
                machine.name
                for machine in machines
                for file in record.fragments or [record]
                if machine.is_up and _is_intact(machine, file, has_failed)
            }
            for record in bodies
        },
        schemes={record.blob.hex(): record.scheme for record in bodies if record.scheme},
        zones={machine.name: machine.config.node.zone for machine in machines},
        voters={member.name for member in cluster.watch.members if member.is_voter},
        replicas=cluster.replicas,
        down=frozenset(
            machine.name
            for machine in machines
            if not machine.is_up or has_failed(machine.devices[0])
        ),
    )


def _is_intact(machine, record, has_failed) -> bool:
    expected = Expected(blob_id=record.blob, size_bytes=record.size_bytes, crc64=record.crc64)
    paths = machine.durable_files(record.blob)
    directories = (
        path.rsplit("/", 2)[0] for path in paths if not has_failed(machine.device_of(path))
    )
    checked = (check_replica(machine.disk, directory, expected) for directory in directories)
    return any(one.state is ReplicaState.SOUND for one in checked)
