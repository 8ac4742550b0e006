"""P27: an operator who relies on the reports, and a client who shows whether that was safe.

- `may-stop` is allowed no delay. The operator asks every node about every member whose data
  directory works, and stops a member at the first permission. A write and all reads must then work.
  The permission for a member that is shown as disconnected promises nothing, and is ignored.
- The same holds for the members whose data directory hangs, once they are shown as unreachable.
- The tolerance is read once the faults are due (``StatusMonitor``). The operator fails as many of
  the worst nodes as the boldest status allows. All reads must then work.
- ``healthy`` is read at the same time. A write and all reads must work through that node.

Each action is counted, so that a test can require it.
"""

from functools import partial
from typing import Final

from tests.support.node_sim.status import ask_core, ask_statuses, status
from tests.support.node_sim.status_checks import read_facts
from tests.support.node_sim.workloads.known_objects import INLINE_BYTES

_ASK_S: Final = 0.5
_ASKING_S: Final = 15.0  # How long the operator repeats a refused question, as a rollout does.
_ANSWER_S: Final = 70.0  # `sos member may-stop` waits for a hung disk and a spin-up.
_STEP_S: Final = 0.02
_UNTIL_HUNG_S: Final = 35.0  # From the report of a stalled disk until its member is unreachable.


class ReportActions:
    """Each action leaves the faults as they were, except that a hung member stays stopped."""

    def __init__(self, cluster, monitor, objects):
        self._cluster = cluster
        self._world = cluster.world
        self._monitor = monitor
        self._objects = objects

    def act_on_may_stop(self):
        self._world.count("stopped_as_permitted" if self._stop_a_member() else "stop_refused")

    def act_on_may_stop_of_hung(self):
        self._monitor.await_detection()
        self._monitor.run_until(self._world.now + _UNTIL_HUNG_S)
        is_stopped = self._stop_a_member(is_hung=True)
        self._world.count("hung_member_stopped" if is_stopped else "hung_member_kept")

    def _stop_a_member(self, *, is_hung=False) -> bool:
        """Return whether a member was permitted to stop."""
        permission = self._await_permission(is_hung)
        if permission is None:
            return False
        asked, stopped = permission
        self._switch_off(stopped, power=False)
        self._require_service(f"{asked.name} says that {stopped.name} may stop", self._usable())
        if not is_hung:
            self._switch_on(stopped)
        return True

    def act_on_tolerance(self):
        statuses = [stated for stated in self._due_statuses() if stated["ready"]]
        facts = read_facts(self._cluster, has_failed=lambda device: device.is_dead)
        blobs, catalog = (
            max((stated["tolerance"][scope] or 0 for stated in statuses), default=0)
            for scope in ("blobs", "catalog")
        )
        # A tolerance of 0 does not promise that a majority is left.
        if not (catalog or (blobs and facts.keeps_majority(set()))):
            self._world.count("no_tolerance_stated")
            return
        claim = f"the stated tolerance is {blobs} for blobs and {catalog} for the catalog"
        only_inline = catalog > blobs and (not blobs or self._world.schedule.random() < 0.5)
        leader = self._cluster.leader()
        worst = facts.worst_failures(catalog if only_inline else blobs, leader and leader.name)
        failed = [self._cluster.machines[name] for name in worst]
        # The catalog does not survive the others, so they only stop serving their blobs.
        undo = [*map(self._fail_disks, failed[:catalog]), *map(self._fail_blobs, failed[catalog:])]
        if failure := self._objects.read_all(self._usable(), only_inline=only_inline):
            self._fail(f"{claim}, but without {worst}, {failure}")
        self._world.count("failed_as_tolerated")
        self._world.count("disks_failed_as_tolerated", len(failed))
        for action in undo:
            action()

    def act_on_health(self):
        names = [stated["name"] for stated in self._due_statuses() if stated["health"] == "healthy"]
        if not names:
            self._world.count("health_denied")
            return
        machine = self._cluster.machines[self._world.schedule.choice(names)]
        self._require_service(f"{machine.name} says healthy", [machine])
        self._world.count("served_as_healthy")

    def check_service_with_wrong_clocks(self):
        """Wrong clocks alone must not stop the store, whatever the reports say."""
        if self._cluster.configuration.outage == "clocks":
            self._require_service("only clocks are wrong", self._usable())
            self._world.count("served_with_wrong_clock")

    def check_recovery(self):
        """Require the good news too, so that reports which refuse everything do not pass."""
        self._monitor.await_all_clear()
        self.act_on_health()
        tolerance = read_facts(self._cluster).tolerance()
        if tolerance["blobs"] and tolerance["catalog"]:
            if not self._stop_a_member():
                self._fail(f"no member may stop, although the tolerance is {tolerance}")
            self._world.count("stopped_after_outage")

    def _await_permission(self, is_hung):
        """Return the first node that permits a stop and the member that may stop, or None."""
        world, machines = self._world, self._cluster.machines.values()
        end_s = world.now + _ASKING_S
        while world.now < end_s:
            candidates = [
                machine
                for machine in machines
                if machine.is_up and machine.devices[0].is_dead == is_hung
            ]
            questions = [
                (asked, member, ask_core(asked, partial(_may_stop, member.name)))
                for asked in machines
                for member in world.schedule.sample(candidates, len(candidates))
                if asked.member is not None
            ]
            world.wait_for(partial(_is_decided, questions), _ANSWER_S, _STEP_S)
            self._cluster.watch.check()
            permissions = [
                (asked, member) for asked, member, answer in questions if answer == [True]
            ]
            if permissions:
                return world.schedule.choice(permissions)
            self._monitor.run_until(world.now + _ASK_S)
        return None

    def _due_statuses(self):
        """Return the statuses once they must show every fault, or none if that takes a day."""
        if self._monitor.has_unused_dead_disk():
            for machine in self._cluster.machines.values():
                self._objects.write_once(machine, INLINE_BYTES)
            self._monitor.run_until(self._world.now + _ASK_S)
        self._monitor.await_detection()
        if self._monitor.has_unused_dead_disk():
            self._world.count("dead_disk_still_asleep")
            return []
        statuses = ask_statuses(self._cluster).items()
        return [stated | {"name": name} for name, stated in statuses if stated.get("tolerance")]

    def _usable(self):
        """Return the nodes that a client would turn to."""
        machines = self._cluster.machines.values()
        return [machine for machine in machines if not machine.devices[0].is_dead]

    def _require_service(self, claim, machines):
        if failure := self._objects.write(machines) or self._objects.read_all(machines):
            self._fail(f"{claim}, but then {failure}")

    def _fail(self, what):
        self._cluster.watch.fail("P27", what)
        self._cluster.watch.check()

    def _fail_disks(self, machine):
        """Hang the disks of ``machine``, or cut its power. Return the function that undoes it."""
        if self._world.schedule.random() < 0.5:
            self._switch_off(machine, power=True)
            return partial(self._switch_on, machine)
        working = [device for device in machine.devices if not device.is_dead]
        for device in working:
            device.die(returns_errors=False)
        return lambda: [device.repair() for device in working]

    def _fail_blobs(self, machine):
        machine.stop_gateways()
        return machine.kill

    def _switch_off(self, machine, *, power):
        self._cluster.kept_down.add(machine.name)
        machine.kill(power=power)

    def _switch_on(self, machine):
        self._cluster.kept_down.discard(machine.name)


async def _may_stop(name, core):
    """Return whether ``core`` permits the stop of a member that it regards as running."""

    def is_connected():
        rows = status(core.machine)["members"]
        return any(
            row["name"] == name and (row["reachable"] or row["disk_stalled"]) for row in rows
        )

    return is_connected() and not await core.may_stop(name) and is_connected()


def _is_decided(questions):
    is_permitted = any(answer == [True] for _, _, answer in questions)
    return is_permitted or all(answer or not asked.is_up for asked, _, answer in questions)
