"""A machine whose processes are watched by the real supervisor, ``sos.node.supervisor.Node``, in virtual time.

``Machine`` has a cruder one that draws its delays: random schedules want a node back whatever its disk did.
"""

from __future__ import annotations

import signal
from collections.abc import Callable
from typing import Final

from sos.base.errors import EXIT_DISK, StartRefused
from sos.host.disk_errors import check_disk_errors, note_disk_error
from sos.node.supervisor import Node, NodePhase
from tests.support.node_sim.cluster import Cluster
from tests.support.node_sim.loop import SimLoop
from tests.support.node_sim.machine import Machine
from tests.support.node_sim.processes import SimCore, SimGateway

_SIGNAL_S: Final = 0.001  # until a process acts on one
_DRAIN_S: Final = 0.05  # of a process after SIGTERM: it goes on meanwhile


class _Process:
    """``sos.host.process.fork.Process``."""

    pid = 0

    def __init__(self, machine: SupervisedMachine, loop: SimLoop, end: Callable[[], None]) -> None:
        self.returncode: int | None = None
        self._machine = machine
        self._loop = loop
        self._end = end

    def poll(self) -> int | None:
        return self.returncode

    def wait(self) -> int:
        assert self.returncode is not None, "the supervisor would wait for ever"
        return self.returncode

    def terminate(self) -> None:
        self._machine.world.at(_DRAIN_S, lambda: self.end(0))

    def kill(self) -> None:
        self.end(-signal.SIGKILL)

    def end(self, code: int) -> None:
        if not self._loop.is_dead:
            self.returncode = code
            self._end()
            self._machine.world.at(_SIGNAL_S, self._machine.supervise)


class SupervisedMachine(Machine):
    """Also the ``sos.node.launcher.Launcher`` of its node."""

    node: Node | None = None  # while `sos serve` runs
    exit_code: int | None = None  # of the last `sos serve` that ended by itself
    refusal = ""  # what it said, if it did not start

    def start(self) -> None:
        """As ``sos.node.supervisor.serve``."""
        if self.node is not None:
            return
        try:
            check_disk_errors(self.config, self.clock.wall_ms())
        except StartRefused as error:
            self.exit_code, self.refusal = error.exit_code, str(error)
            return
        self._processes: dict[SimLoop, _Process] = {}
        self.node = Node(self.config, self, self.clock)
        self.node.start()

    def supervise(self) -> None:
        """As a turn of ``Supervision.run``, and what follows it."""
        node = self.node
        if node is None:
            return
        node.check()
        if node.phase is NodePhase.DEAD:
            self.node, self.exit_code = None, node.exit_code
            self.life += 1
            if node.exit_code == EXIT_DISK:
                note_disk_error(self.config, self.clock.wall_ms())
        elif (due_s := node.due_in_s()) is not None:
            self.world.at(due_s + _SIGNAL_S, self.supervise)

    def kill(self, *, power: bool = False) -> None:
        self.node = None
        super().kill(power=power)

    def process_ends(self, loop: SimLoop, code: int) -> None:
        self._processes[loop].end(code)

    # --- the launcher -------------------------------------------------------------------------------
    def open(self) -> None:
        self._open_ports()

    def start_core(self) -> _Process:
        self.core = SimCore.start(self)
        return self._watched(self.core.loop, self._end_core)

    def start_gateway(self, number: int) -> _Process:
        gateway = self.gateways[number] = SimGateway.start(self, number)
        return self._watched(gateway.loop, lambda: self._end_gateway(number))

    def _watched(self, loop: SimLoop, end: Callable[[], None]) -> _Process:
        process = self._processes[loop] = _Process(self, loop, end)
        return process

    def refuse_clients(self) -> None:
        self._listeners[1].close()

    def close(self) -> None:
        self._close_ports()

    def remove_new_directory(self) -> None:
        """It was there before the first start."""


class SupervisedCluster(Cluster):
    """Of such machines."""

    machine_type = SupervisedMachine
