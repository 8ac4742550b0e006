"""A machine whose processes run under the real supervisor, in virtual time.

``Machine`` has a simpler supervisor with random delays, because random schedules need a node to
come back after any disk fault.
"""

import signal
from collections.abc import Callable
from typing import Final

from sos.base.errors import EXIT_DISK, StartRefused
from sos.node.supervision.disk_errors import check_disk_errors, record_disk_error
from sos.node.supervision.processes import NodePhase, NodeProcesses
from tests.support.node_sim.cluster import Cluster
from tests.support.node_sim.loop import SimLoop
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.processes import SimCore, SimGateway

_SIGNAL_S: Final = 0.001  # the delay until a process reacts to a signal
_DRAIN_S: Final = 0.05  # how long a process keeps running after SIGTERM


class _Process:
    """A simulated ``sos.host.process.fork.Process``."""

    pid = 0

    def __init__(self, machine: SupervisedMachine, loop: SimLoop, end: Callable[[], None]) -> None:
        self.returncode: int | None = None
        self._machine = machine
        self._loop = loop
        self._end = end

    def poll(self) -> int | None:
        return self.returncode

    def wait(self) -> int:
        assert self.returncode is not None, "the supervisor would wait forever"
        return self.returncode

    def terminate(self) -> None:
        self._machine.world.at(_DRAIN_S, lambda: self.end(0))

    def send_signal(self, number: int) -> None:
        self.terminate()

    def kill(self) -> None:
        self.end(-signal.SIGKILL)

    def end(self, code: int) -> None:
        if not self._loop.is_dead:
            self.returncode = code
            self._end()
            self._machine.world.at(_SIGNAL_S, self._machine.supervise)


class _AdminProcess:
    """An admin process without clients, which exits at the first signal."""

    pid = 0
    returncode: int | None = None

    def __init__(self, machine: SupervisedMachine) -> None:
        self._machine = machine

    def poll(self) -> int | None:
        return self.returncode

    def kill(self) -> None:
        self.returncode = -signal.SIGKILL
        self._machine.world.at(_SIGNAL_S, self._machine.supervise)

    def send_signal(self, number: int) -> None:
        self.kill()


class SupervisedMachine(Machine):
    """A machine that also acts as the ``sos.node.startup.launcher.Launcher`` of its node."""

    node: NodeProcesses | None = None  # set while `sos serve` runs
    exit_code: int | None = None  # of the last `sos serve` that exited by itself
    refusal = ""  # the error message of a refused start

    def start(self) -> None:
        """Start the node as ``sos.node.supervisor.serve`` does."""
        if self.node is not None:
            return
        try:
            check_disk_errors(self.config, self.clock.wall_ms())
        except StartRefused as error:
            self.exit_code, self.refusal = error.exit_code, str(error)
            return
        self._processes: dict[SimLoop, _Process] = {}
        self.node = NodeProcesses(self.config, self, self.clock)
        self.node.start()

    def supervise(self) -> None:
        """Run one iteration of ``SupervisorLoop.run``, and handle the node's exit."""
        node = self.node
        if node is None:
            return
        node.check()
        if node.phase is NodePhase.DEAD:
            self.node, self.exit_code = None, node.exit_code
            self.life += 1
            if node.exit_code == EXIT_DISK:
                record_disk_error(self.config, self.clock.wall_ms())
        elif (due_s := node.due_in_s()) is not None:
            self.world.at(due_s + _SIGNAL_S, self.supervise)

    def kill(self, *, power: bool = False) -> None:
        self.node = None
        super().kill(power=power)

    def process_ends(self, loop: SimLoop, code: int) -> None:
        self._processes[loop].end(code)

    # --- the launcher -----------------------------------------------------------------------------
    def open(self) -> None:
        self._open_ports()

    def start_core(self) -> _Process:
        self.core = SimCore.start(self)
        return self._watched(self.core.loop, self._end_core)

    def start_gateway(self, number: int) -> _Process:
        gateway = self.gateways[number] = SimGateway.start(self, number)
        return self._watched(gateway.loop, lambda: self._end_gateway(number))

    def start_admin(self) -> _AdminProcess:
        return _AdminProcess(self)

    def _watched(self, loop: SimLoop, end: Callable[[], None]) -> _Process:
        process = self._processes[loop] = _Process(self, loop, end)
        return process

    def refuse_clients(self) -> None:
        self._listeners[1].close()

    def close(self) -> None:
        self._close_ports()

    def remove_new_directory(self) -> None:
        """Do nothing: the directory existed before the first start."""


class SupervisedCluster(Cluster):
    """A cluster of ``SupervisedMachine``s."""

    machine_type = SupervisedMachine
