"""The supervisor's event loop: signals, timers, and actions posted by other threads."""

import atexit
import select
import signal
import socket
import sys
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from types import FrameType

from sos.config.model import Config
from sos.host.process.notify import on_child_ready
from sos.node.supervision import systemd
from sos.node.supervision.processes import NodePhase, NodeProcesses

assert sys.platform == "linux"


class SupervisorLoop:
    """The main thread's event loop. It supervises nodes until ``finish`` or a signal stops them."""

    def __init__(self, nodes: Sequence[NodeProcesses]) -> None:
        self.nodes = list(nodes)
        self.on_dead: Callable[[NodeProcesses], None] | None = (
            None  # Called when a node exits unexpectedly.
        )
        self.is_finishing = False
        self._code = 0
        self._posted: deque[Callable[[], None]] = deque()
        self._later: list[tuple[float, Callable[[], None]]] = []
        self._wake_writer, self._wake_reader = socket.socketpair()
        self._wake_writer.setblocking(False)
        self._wake_reader.setblocking(False)
        self._poller = select.poll()
        self._poller.register(self._wake_reader, select.POLLIN)

    def post(self, action: Callable[[], None]) -> None:
        """Run ``action`` in the main thread. Any thread may call this."""
        self._posted.append(action)
        self._wake()

    def later(self, after_s: float, action: Callable[[], None]) -> None:
        """Run ``action`` after a delay, unless shutdown begins first. Main thread only."""
        self._later.append((time.monotonic() + after_s, action))
        self._later.sort(key=lambda planned: planned[0])

    def finish(self, code: int = 0) -> None:
        """Stop all nodes and make ``run`` return ``code``. Other threads must ``post`` this."""
        if not self.is_finishing:
            self.is_finishing = True
            self._code = code
            self._later.clear()
            for node in self.nodes:
                node.stop()

    def _hurry(self) -> None:
        for node in self.nodes:
            node.abort_drain()

    def listen(self) -> None:
        """Install the signal handlers. Call this before starting a child, or its exit is missed."""
        signal.set_wakeup_fd(self._wake_writer.fileno(), warn_on_full_buffer=False)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGCHLD):
            signal.signal(number, self._on_signal)
        if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # Respect nohup.
            signal.signal(signal.SIGHUP, self._on_signal)
        # Python removes its handlers while it exits, and launchers such as uvx repeat a signal.
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            atexit.register(signal.signal, number, signal.SIG_IGN)

    def relay_readiness(self, config: Config) -> None:
        """Pass the end of a child's start on to systemd. Call this before starting a child."""
        report = partial(systemd.report_started, config)
        on_child_ready(lambda: self._posted.append(report))

    def wake_on(self, descriptor: int) -> None:
        """Also wake up while ``descriptor`` is readable."""
        self._poller.register(descriptor, select.POLLIN)

    def run(self, check: Callable[[], float] | None = None) -> int:
        """Supervise until all nodes have stopped, and return the exit code. Call ``listen`` first.

        ``check`` runs at every wake-up, and returns the seconds after which it must run again.
        """
        check_in_s = 0.0 if check else None
        while True:
            self._poller.poll(self._wait_ms(check_in_s))
            self._drain_wakeups()
            while self._posted:
                self._posted.popleft()()
            if self._later and self._later[0][0] <= time.monotonic():
                _, action = self._later.pop(0)
                action()
            check_in_s = check() if check else None
            self._check_nodes()
            if self.is_finishing and all(
                node.phase in (NodePhase.IDLE, NodePhase.DEAD) for node in self.nodes
            ):
                for node in self.nodes:
                    node.launcher.close()
                return self._code or next((n.exit_code for n in self.nodes if n.exit_code), 0)

    def _check_nodes(self) -> None:
        for node in self.nodes:
            was_alive = node.phase is not NodePhase.DEAD
            node.check()
            if was_alive and node.phase is NodePhase.DEAD and not self.is_finishing:
                if self.on_dead is None:
                    self.finish(node.exit_code)
                else:
                    self.on_dead(node)

    def _wait_ms(self, check_in_s: float | None) -> int | None:
        dues = [due for node in self.nodes if (due := node.due_in_s()) is not None]
        if check_in_s is not None:
            dues.append(check_in_s)
        if self._later:
            dues.append(max(self._later[0][0] - time.monotonic(), 0.0))
        return int(min(dues) * 1000) + 1 if dues else None

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        if number == signal.SIGINT and self.is_finishing:
            self._posted.append(self._hurry)  # A second Ctrl-C skips the drain.
        elif number != signal.SIGCHLD:
            self._posted.append(self.finish)

    def _wake(self) -> None:
        try:
            self._wake_writer.send(b"\0")
        except BlockingIOError:
            return  # A wake-up is pending already.

    def _drain_wakeups(self) -> None:
        try:
            while self._wake_reader.recv(4096):
                pass
        except BlockingIOError:
            return
