"""Faults for simulated nodes. Each is a value that can be printed, replayed or left out."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from sos.raft.log.format import HEADER_BYTES
from tests.support.node_sim.machine import SYNC_S
from tests.support.node_sim.replacing import MemberReplacement

if TYPE_CHECKING:
    from tests.support.node_sim.cluster import Cluster
    from tests.support.node_sim.machine import Machine

SLOW_SYNC_S: Final = (0.02, 0.4)
NETWORK_AND_PROCESS_FAULTS: Final = frozenset(
    {
        *("cut_one_way", "cut_link", "isolate", "reset", "pause_node", "pause_core"),
        *("pause_gateway", "kill_node", "kill_core", "kill_gateway", "power_cut", "hand_over"),
    }
)


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault of ``kind`` that hits ``target`` (and ``other``) at virtual second ``at``.

    ``amount`` is a duration in seconds, a rate or a count, depending on the kind.
    """

    at: float
    kind: str
    target: str = ""
    other: str = ""
    amount: float = 0.0


class Injector:
    """Injects faults. Each kind is a method, and a fault is counted when it takes effect."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._streams = cluster.streams
        # Machines whose log was damaged. After a second damage they would stay down.
        self._returned: set[str] = set()

    def inject(self, fault: Fault) -> None:
        """Inject ``fault`` now. The target ``leader`` stands for the current leader."""
        target = fault.target
        if target == "leader":
            leader = self._cluster.leader()
            if leader is None:
                return
            target = leader.name
        self._world.note(f"fault {fault.kind} {target} {fault.other}")
        self._world.count(f"fault_{fault.kind}")
        act: Callable[[Machine, Fault], None] = getattr(self, f"_{fault.kind}")
        act(self._cluster.machines[target], fault)

    def _later(self, seconds: float, machine: Machine, action: Callable[[], None]) -> None:
        """Run ``action`` after ``seconds``, unless the node has stopped or restarted by then."""
        life = machine.life
        self._world.at(seconds, lambda: action() if machine.life == life else None)

    # --- network ----------------------------------------------------------------------------------
    def _cut_one_way(self, machine: Machine, fault: Fault) -> None:
        self._cut({(machine.name, fault.other)}, fault.amount)

    def _cut_link(self, machine: Machine, fault: Fault) -> None:
        self._cut({(machine.name, fault.other), (fault.other, machine.name)}, fault.amount)

    def _isolate(self, machine: Machine, fault: Fault) -> None:
        others = [name for name in self._cluster.machines if name != machine.name]
        self._cut(
            {(machine.name, one) for one in others} | {(one, machine.name) for one in others},
            fault.amount,
        )

    def _cut(self, pairs: set[tuple[str, str]], seconds: float) -> None:
        self._streams.cut |= pairs
        self._world.at(seconds, lambda: self._streams.heal_pairs(pairs))

    def _reset(self, machine: Machine, fault: Fault) -> None:
        self._streams.reset(machine.name, fault.other)

    def _reset_link(self, machine: Machine, fault: Fault) -> None:
        """Break the Unix socket between core and gateways, possibly in the middle of a frame."""
        self._streams.reset(machine.name, machine.name)

    # --- processes --------------------------------------------------------------------------------
    def _pause_node(self, machine: Machine, fault: Fault) -> None:
        for loop in machine.loops():
            loop.pause()
            self._world.at(fault.amount, loop.resume)

    def _pause_core(self, machine: Machine, fault: Fault) -> None:
        if machine.core is not None:
            machine.core.loop.pause()
            self._world.at(fault.amount, machine.core.loop.resume)

    def _pause_gateway(self, machine: Machine, fault: Fault) -> None:
        for gateway in machine.gateways.values():
            gateway.loop.pause()
            self._world.at(fault.amount, gateway.loop.resume)
            return

    def _kill_node(self, machine: Machine, fault: Fault) -> None:
        if machine.is_up:
            machine.kill()

    def _kill_core(self, machine: Machine, fault: Fault) -> None:
        machine.kill_core()

    def _kill_gateway(self, machine: Machine, fault: Fault) -> None:
        machine.kill_gateway(int(fault.amount) % machine.config.node.gateways)

    def _power_cut(self, machine: Machine, fault: Fault) -> None:
        machine.kill(power=True)

    def _blackout(self, machine: Machine, fault: Fault) -> None:
        for one in self._cluster.machines.values():
            one.kill(power=True)

    def _crash_inside(self, machine: Machine, fault: Fault) -> None:
        """Crash one process or the whole machine after ``amount`` changes to its disk."""
        machine.crash_in = int(fault.amount)

    def _hand_over(self, machine: Machine, fault: Fault) -> None:
        member = machine.core.member if machine.core is not None else None
        if member is not None and member.raft.transfer_leadership():
            self._world.count("handover_started")

    # --- disks, clocks ----------------------------------------------------------------------------
    def _slow_disk(self, machine: Machine, fault: Fault) -> None:
        machine.sync_range_s = SLOW_SYNC_S

        def fast() -> None:
            machine.sync_range_s = SYNC_S

        self._world.at(fault.amount, fast)

    def _hang_disk(self, machine: Machine, fault: Fault) -> None:
        machine.threads.hang(fault.amount)

    def _sync_fails(self, machine: Machine, fault: Fault) -> None:
        """Fail one of the next file or directory syncs in the data directory with EIO."""
        operation = ("fsync", "fdatasync", "fsync_directory")[int(fault.amount) % 3]
        planned = machine.disk.fail(operation, 1 + int(fault.amount) // 3, "eio")
        planned.part = f"{machine.config.node.data}/" if machine.config.node.blob_dirs else ""
        machine.io_errors.append(planned)

    def _disk_full(self, machine: Machine, fault: Fault) -> None:
        """Fill the disk from outside, too fast for the node to notice, and free it later."""
        machine.disk.is_full = machine.was_full = True

        def free() -> None:
            machine.disk.is_full = False

        self._world.at(fault.amount, free)

    def _lose_disk(self, machine: Machine, fault: Fault) -> None:
        """Wipe a node, which returns under its name. SOS promises to survive one at a time."""
        if self._may_lose(machine):
            self._world.count("disk_lost")
            machine.wipe()

    def _damage_log(self, machine: Machine, fault: Fault) -> None:
        """Stop a node and flip a bit of its journal. The node detects this and is rebuilt."""
        if not self._may_lose(machine) or machine.name in self._returned:
            return
        machine.kill()
        directory = f"{machine.config.node.data}/journal"
        disk = machine.disk
        segments = [name for name in disk.listing(directory) if name.endswith(".seg")]
        path = f"{directory}/{segments[0]}"
        first_records = 8 * HEADER_BYTES  # synced long ago
        disk.flip_bit(path, first_records + self._world.disk.randrange(8 * 400))
        self._returned.add(machine.name)
        machine.may_be_damaged = True
        self._world.count("log_damaged")

    def _replace_member(self, machine: Machine, fault: Fault) -> None:
        if self._may_lose(machine):
            self._world.count("member_leaves")
            MemberReplacement(self._cluster, machine)

    def _may_lose(self, machine: Machine) -> bool:
        return not self._cluster.watch.is_static and self._cluster.is_complete()

    def _compact(self, machine: Machine, fault: Fault) -> None:
        """Compact the catalog, which is too small for `sos compact` to consider that worthwhile."""
        member = machine.member

        def start() -> None:
            if not member.storage.compaction.is_running:
                member.storage.compaction.start()

        if member is not None:
            machine.core.loop.call_soon(start)

    def _scrub(self, machine: Machine, fault: Fault) -> None:
        """Start a scrub, in which every node reads all of its replicas."""
        if machine.member is not None:
            machine.member.replication.scrubs.start_now()

    def _clock_rate(self, machine: Machine, fault: Fault) -> None:
        machine.clock.set_rate(fault.amount)

    def _wall_clock(self, machine: Machine, fault: Fault) -> None:
        machine.set_wall_clock(int(fault.amount * 1000))
