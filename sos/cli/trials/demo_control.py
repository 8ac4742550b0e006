"""Kills, restarts and watches the nodes of `sos demo`, for a script or the web console."""

import socket
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import Final

import msgspec
from rich.console import Console

from sos.base.errors import StartRefused
from sos.cli.progress import StartupProgress, Watched
from sos.cli.trials.demo_running import READY_S_MAX, RunningDemo, exit_reason
from sos.console.demo_control import REQUEST_BYTES_MAX, DemoRequest
from sos.link.address import LinkAddress
from sos.node.supervision.loop import SupervisorLoop
from sos.node.supervision.processes import NodePhase, NodeProcesses
from sos.node.supervisor import DiskSpaceWaiter

assert sys.platform == "linux"

_DEAD_S_MAX: Final = 10.0
_DEAD_POLL_S: Final = 0.02
_REQUEST_S_MAX: Final = 2.0
_OWN_KILL_DELAY_S: Final = 0.5  # A node that asked to be killed answers the browser meanwhile.


class DemoControl(RunningDemo):
    """Lets a script or the web console control a running demo from another thread."""

    def __init__(
        self, nodes: list[NodeProcesses], supervision: SupervisorLoop, console: Console
    ) -> None:
        super().__init__([node.config for node in nodes], console)
        self.nodes = nodes
        self._progress = StartupProgress(console)
        self._supervision = supervision
        self._held: set[NodeProcesses] = set()
        self.space_waiter = DiskSpaceWaiter(supervision, self.start)  # Main thread only.

    def names(self) -> list[str]:
        return [node.config.node.name for node in self.nodes]

    def kill(self, number: int) -> None:
        node = self.nodes[number - 1]
        done = threading.Event()

        def action() -> None:
            self._held.add(node)
            self.space_waiter.end(node)
            node.kill()
            done.set()

        self._supervision.post(action)
        done.wait()
        end = time.monotonic() + _DEAD_S_MAX
        while node.phase is not NodePhase.DEAD:
            if time.monotonic() > end:
                raise StartRefused(f"{node.config.node.name} did not exit after SIGKILL")
            time.sleep(_DEAD_POLL_S)

    def restart_node(self, number: int) -> None:
        node = self.nodes[number - 1]
        done = threading.Event()

        def action() -> None:
            self._held.discard(node)
            if node.phase is NodePhase.DEAD and not self._supervision.is_finishing:
                self.space_waiter.end(node)
                self.start(node)
            done.set()

        self._supervision.post(action)
        done.wait()

    def start(self, node: NodeProcesses) -> None:
        """Start a stopped node, or end the demo if that fails. Main thread only."""
        try:
            node.start()
        except StartRefused as error:
            self.console.print(f"sos: {error}")
            self._supervision.finish(error.exit_code)

    def is_held(self, node: NodeProcesses) -> bool:
        return node in self._held

    def wait_ready(self, *numbers: int) -> None:
        self._progress.wait_ready([_watched(self.nodes[n - 1]) for n in numbers], READY_S_MAX)

    def finish(self, code: int) -> None:
        """Stop all nodes and end the demo with ``code``."""
        self._supervision.post(lambda: self._supervision.finish(code))


def _watched(node: NodeProcesses) -> Watched:
    def ended() -> str | None:
        # A node that waits for disk space has exit code 0, and its admin port reports the wait.
        if node.phase is not NodePhase.DEAD or not node.exit_code:
            return None
        return f"ended with {node.exit_code}: {exit_reason(node.config)}"

    return Watched(node.config.node.name, node.config.admin.listen, ended)


# --- the console's buttons (``sos.console.demo_control``) -----------------------------------------
@contextmanager
def serving_console(directory: str, nodes: DemoControl) -> Iterator[None]:
    """Serve the control socket in ``directory`` from a thread, one request at a time."""
    with closing(LinkAddress(directory)) as address, address.listen() as listener:
        listener.setblocking(True)
        threading.Thread(target=_accept, args=(listener, nodes), daemon=True).start()
        try:
            yield
        finally:
            address.remove()
            listener.shutdown(socket.SHUT_RDWR)  # This ends the thread's ``accept``.


def _accept(listener: socket.socket, nodes: DemoControl) -> None:
    while True:
        try:
            connection, _ = listener.accept()
        except OSError:
            return
        with connection, suppress(OSError):  # The sender may have died.
            connection.settimeout(_REQUEST_S_MAX)
            try:
                _serve(connection, nodes)
            except (msgspec.DecodeError, StartRefused) as error:
                connection.sendall(f"{error}\n".encode())


def _serve(connection: socket.socket, nodes: DemoControl) -> None:
    with connection.makefile("rb") as stream:
        request = msgspec.json.decode(stream.readline(REQUEST_BYTES_MAX), type=DemoRequest)
    names = nodes.names()
    if request.node not in names:
        connection.sendall(f"the demo has no such node: choose {', '.join(names)}\n".encode())
        return
    number = names.index(request.node) + 1
    nodes.console.print(f"the console asks to {request.action} {request.node}")
    if request.action == "start":
        nodes.restart_node(number)
    elif request.node != request.sender:
        nodes.kill(number)
    elif len(names) == 1:
        connection.sendall(b"the only node cannot be killed: no console could start it again\n")
        return
    else:
        connection.sendall(b"\n")
        time.sleep(_OWN_KILL_DELAY_S)
        nodes.kill(number)
        return
    connection.sendall(b"\n")
