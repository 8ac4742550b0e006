"""The supervisor process of `sos serve`, and its policy for restarting a node that has exited.

``sos.node.processes`` manages the core and gateways of one node, ``sos.node.supervisor_loop`` is
the event loop, and ``sos.node.launcher`` opens ports and starts processes.
"""

from __future__ import annotations

import os
import resource
import select
import signal
import socket
import sys
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from enum import Enum
from math import inf
from pathlib import Path
from types import FrameType
from typing import Final, NamedTuple

from sos.admin.fallback_server import StandIn
from sos.base.clock import Clock, SystemClock
from sos.base.errors import (
    DAMAGE_NOTE_NAME,
    EXIT_DAMAGE,
    EXIT_DISK,
    EXIT_FULL,
    EXIT_REMOVED,
    EXIT_SHORT,
    EXIT_USAGE,
    StartRefused,
)
from sos.base.limits import DRAIN_S_MAX
from sos.base.output import make_lossy
from sos.catalog.integrity.check_markers import CRASH_CODES, suspect
from sos.catalog.store.address_space import limit_malloc_arenas
from sos.config.loader import Config
from sos.host.disk import DirectoryMark
from sos.host.disk_errors import check_disk_errors, has_room_again, note_disk_error
from sos.host.process.fork import Process
from sos.node.launcher import Launcher, SystemLauncher, open_listener

# The part of DRAIN_S_MAX in which the core transfers leadership and closes the catalog.
_CORE_STOP_S: Final = 2.0
_KILL_S: Final = 0.5  # The part of DRAIN_S_MAX that is left for SIGKILL.
# A gateway that keeps failing is still restarted within a second.
_GATEWAY_BACKOFF_S: Final = (0.0, 0.1, 0.4, 0.8)
# A second failure within this time of a restart is persistent: repeated damage points to the disk,
# and a repeated shortage to the machine.
_REVIVAL_CALM_S: Final = 60.0
_ROOM_LOOK_S: Final = 1.0
# The delay if the disk filled again right after a restart. Each restart may cost an election.
_ROOM_AGAIN_S: Final = 10.0
_GATEWAY_CALM_S: Final = 10.0  # After this uptime, a gateway's back-off is reset.
# A gateway that exits with one of these codes would fail again, so the node stops. After a kill or
# a bug, the gateway is restarted.
_NODE_ENDING_CODES: Final = frozenset({EXIT_USAGE, EXIT_DISK, EXIT_DAMAGE, EXIT_REMOVED})


class NodePhase(Enum):
    """The lifecycle state of a node."""

    IDLE = "idle"
    RUNNING = "running"
    DRAINING = "draining"  # The gateways finish their requests.
    STOPPING = "stopping"  # The core shuts down.
    DEAD = "dead"


def raise_descriptor_limit() -> None:
    """Raise the limit on open files to the hard limit, for this process and its children."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


class _Child(NamedTuple):
    """A child process and its monotonic start time."""

    process: Process
    started: float


class Node:
    """The processes of one node. ``Supervision`` calls every method from the main thread."""

    def __init__(self, config: Config, launcher: Launcher, clock: Clock) -> None:
        self.config = config
        self.launcher = launcher
        self.phase = NodePhase.IDLE
        self.exit_code = 0
        self._clock = clock
        self._core: _Child | None = None
        self._gateways: dict[int, _Child] = {}
        self._gateway_failures: dict[int, int] = {}
        self._restarts: dict[int, float] = {}  # The restart time of each dead gateway.
        self._deadline: float | None = None
        self._is_killed = False  # Set by ``kill``.

    def start(self) -> None:
        """Start the core and the gateways, which wait for each other. Raises: StartRefused."""
        self.launcher.open()
        self._core = _Child(self.launcher.start_core(), self._clock.monotonic())
        self.phase = NodePhase.RUNNING
        self.exit_code = 0
        self._deadline = None
        self._is_killed = False
        for number in range(self.config.node.gateways):
            self._gateway_failures[number] = 0
            self._start_gateway(number)

    def _start_gateway(self, number: int) -> None:
        process = self.launcher.start_gateway(number)
        self._gateways[number] = _Child(process, self._clock.monotonic())

    def kill(self) -> None:
        """Send SIGKILL to every process of the node."""
        self._is_killed = True
        for child in [*self._gateways.values(), *([self._core] if self._core else [])]:
            child.process.kill()

    def stop(self) -> None:
        """Begin a graceful shutdown, gateways first. It completes within ``DRAIN_S_MAX``."""
        if self.phase is NodePhase.RUNNING:
            self.phase = NodePhase.DRAINING
            self._restarts.clear()
            self._deadline = self._clock.monotonic() + DRAIN_S_MAX - _CORE_STOP_S - _KILL_S
            for child in self._gateways.values():
                child.process.terminate()
            self.launcher.refuse_clients()

    def hurry(self) -> None:
        """Abort the requests that are draining. The core still shuts down cleanly."""
        if self.phase is NodePhase.DRAINING:
            self._deadline = self._clock.monotonic()

    def check(self) -> None:
        """Reap children and act on deadlines. Called after SIGCHLD and after ``due_in_s``."""
        if self.phase in (NodePhase.IDLE, NodePhase.DEAD):
            return
        now = self._clock.monotonic()
        self._reap_gateways(now)
        if self._core is not None and self._core.process.poll() is not None:
            self._core_ended(self._core.process.returncode)
            return
        if self.phase is NodePhase.RUNNING:
            for number in [n for n, due in self._restarts.items() if due <= now]:
                self._restart_gateway(number, now)
            return
        is_late = self._deadline is not None and now >= self._deadline
        if self.phase is NodePhase.DRAINING and (is_late or not self._gateways):
            for child in self._gateways.values():
                child.process.kill()
            self.phase = NodePhase.STOPPING
            self._deadline = now + _CORE_STOP_S
            if self._core is not None:
                self._core.process.terminate()
        elif self.phase is NodePhase.STOPPING and is_late and self._core is not None:
            self._core.process.kill()
            self._deadline = None

    def _restart_gateway(self, number: int, now: float) -> None:
        """Restart a gateway. If a resource shortage prevents that, keep the core and retry."""
        try:
            self._start_gateway(number)
        except OSError as error:
            sys.stderr.write(
                f"sos: no gateway can be started now: {error.strerror}; trying again\n"
            )
            self._restarts[number] = now + _GATEWAY_BACKOFF_S[-1]
        else:
            del self._restarts[number]

    def due_in_s(self) -> float | None:
        """Seconds until ``check`` must run even without a signal."""
        dues = [*self._restarts.values()]
        if self._deadline is not None:
            dues.append(self._deadline)
        return max(min(dues) - self._clock.monotonic(), 0.0) if dues else None

    def _reap_gateways(self, now: float) -> None:
        for number, child in list(self._gateways.items()):
            code = child.process.poll()
            if code is None:
                continue
            del self._gateways[number]
            self._note_crash(f"gateway {number}", code)
            if self.phase is not NodePhase.RUNNING:
                # A disk error during the drain must be recorded for the next start.
                if code == EXIT_DISK:
                    self.exit_code = self.exit_code or code
                continue
            if code in _NODE_ENDING_CODES:
                self.exit_code = code
                self.stop()
                continue
            calm = now - child.started >= _GATEWAY_CALM_S
            failures = 0 if calm else self._gateway_failures[number]
            self._gateway_failures[number] = failures + 1
            wait = _GATEWAY_BACKOFF_S[min(failures, len(_GATEWAY_BACKOFF_S) - 1)]
            self._restarts[number] = now + wait

    def _note_crash(self, who: str, code: int) -> None:
        if code in CRASH_CODES:
            name = signal.Signals(-code).name
            sys.stderr.write(
                f"sos: {who} of {self.config.node.name} died of {name}: all of the catalog is read, for damage would explain that\n"
            )
            suspect(Path(self.config.node.data, "catalog"))
        elif code == -signal.SIGKILL and self.phase is NodePhase.RUNNING and not self._is_killed:
            sys.stderr.write(
                f"sos: {who} of {self.config.node.name} was killed: if no line before says why, by a person or for want of memory (see `dmesg`)\n"
            )

    def _core_ended(self, code: int) -> None:
        """Stop the node, because gateways cannot serve without their core."""
        self._note_crash("the core", code)
        for child in self._gateways.values():
            child.process.kill()
        for child in self._gateways.values():
            if child.process.wait() == EXIT_DISK:  # The core's exit code must not mask this.
                self.exit_code = EXIT_DISK
        is_ordered = self.phase is NodePhase.STOPPING
        ending = code if code >= 0 else 128 - code  # Shells report a signal as 128 + its number.
        if self.exit_code != EXIT_DISK and not (is_ordered and self.exit_code):
            # The core dies of SIGTERM if it has no handler yet, and of SIGKILL if it was too slow.
            is_expected = code in (0, -signal.SIGTERM, -signal.SIGKILL)
            self.exit_code = 0 if is_ordered and is_expected else ending
        self._core = None
        self._gateways.clear()
        self._restarts.clear()
        self._deadline = None
        self.phase = NodePhase.DEAD
        self.launcher.close()  # Clients of a dead node get a refusal instead of waiting.
        if code == EXIT_USAGE:
            self.launcher.remove_new_directory()


class Supervision:
    """The main thread's event loop. It supervises nodes until ``finish`` or a signal stops them."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        self.nodes = list(nodes)
        self.on_dead: Callable[[Node], None] | None = None  # Called when a node exits unexpectedly.
        self._is_finishing = False
        self._code = 0
        self._posted: deque[Callable[[], None]] = deque()
        self._later: list[tuple[float, Callable[[], None]]] = []
        self._waker, self._wakee = socket.socketpair()
        self._waker.setblocking(False)
        self._wakee.setblocking(False)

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
        if not self._is_finishing:
            self._is_finishing = True
            self._code = code
            self._later.clear()
            for node in self.nodes:
                node.stop()

    def _hurry(self) -> None:
        for node in self.nodes:
            node.hurry()

    def listen(self) -> None:
        """Install the signal handlers. Call this before starting a child, or its exit is missed."""
        signal.set_wakeup_fd(self._waker.fileno(), warn_on_full_buffer=False)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGCHLD):
            signal.signal(number, self._on_signal)
        if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # Respect nohup.
            signal.signal(signal.SIGHUP, self._on_signal)

    def run(self) -> int:
        """Supervise until all nodes have stopped, and return the exit code. Call ``listen``
        first.
        """
        poller = select.poll()
        poller.register(self._wakee, select.POLLIN)
        while True:
            poller.poll(self._wait_ms())
            self._drain_wakee()
            while self._posted:
                self._posted.popleft()()
            if self._later and self._later[0][0] <= time.monotonic():
                _, action = self._later.pop(0)
                action()
            self._check_nodes()
            if self._is_finishing and all(
                node.phase in (NodePhase.IDLE, NodePhase.DEAD) for node in self.nodes
            ):
                for node in self.nodes:
                    node.launcher.close()
                return self._code or next((n.exit_code for n in self.nodes if n.exit_code), 0)

    def _check_nodes(self) -> None:
        for node in self.nodes:
            was_alive = node.phase is not NodePhase.DEAD
            node.check()
            if was_alive and node.phase is NodePhase.DEAD and not self._is_finishing:
                if self.on_dead is None:
                    self.finish(node.exit_code)
                else:
                    self.on_dead(node)

    def _wait_ms(self) -> int | None:
        dues = [due for node in self.nodes if (due := node.due_in_s()) is not None]
        if self._later:
            dues.append(max(self._later[0][0] - time.monotonic(), 0.0))
        return int(min(dues) * 1000) + 1 if dues else None

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        if number == signal.SIGINT and self._is_finishing:
            self._posted.append(self._hurry)  # A second Ctrl-C skips the drain.
        elif number != signal.SIGCHLD:
            self._posted.append(self.finish)

    def _wake(self) -> None:
        try:
            self._waker.send(b"\0")
        except BlockingIOError:
            return  # A wake-up is pending already.

    def _drain_wakee(self) -> None:
        try:
            while self._wakee.recv(4096):
                pass
        except BlockingIOError:
            return


class RoomWaits:
    """Restarts nodes that stopped on a full disk once space is free, any number of times.

    Meanwhile a fallback server on the admin port reports why the node is down.
    """

    def __init__(self, supervision: Supervision, start: Callable[[Node], None]) -> None:
        self._supervision = supervision
        self._start = start
        self._started: dict[Node, float] = {}
        self._waits: dict[Node, ExitStack] = {}  # The resources held for each waiting node.

    def begin(self, node: Node) -> None:
        """Start waiting for a node that exited with ``EXIT_FULL``."""
        node.exit_code = 0  # A shutdown during the wait is not a failure.
        now = time.monotonic()
        is_again = now - self._started.get(node, -inf) < _REVIVAL_CALM_S
        not_before = now + _ROOM_AGAIN_S if is_again else now
        wait = self._waits[node] = ExitStack()
        if (stand_in := _stand_in(node.config)) is not None:
            wait.callback(stand_in.close)

        def look() -> None:
            if self._waits.get(node) is not wait:
                return
            if stand_in is not None:
                stand_in.answer()
            if time.monotonic() < not_before or not has_room_again(node.config):
                self._supervision.later(_ROOM_LOOK_S, look)
                return
            self.end(node)
            self._started[node] = time.monotonic()
            self._start(node)

        self._supervision.later(_ROOM_LOOK_S, look)

    def end(self, node: Node) -> None:
        """Cancel the wait of ``node``, if any, and release its admin port."""
        if node in self._waits:
            self._waits.pop(node).close()


def _stand_in(config: Config) -> StandIn | None:
    """Open the fallback admin server. If the port is taken, the next start reports that."""
    words = f"{config.node.name} has stopped and waits for room on the disk of {config.node.data}"
    try:
        listener = open_listener(config.admin.listen, purpose="administration", flag="--admin")
        return StandIn(listener, words)
    except (StartRefused, OSError):
        return None


class _Reviver:
    """Restarts a node after the failures that a new process can fix.

    - A node that left a damage marker is rebuilt as an empty member (docs/internals/recovery.md).
    - A node that ran out of descriptors or memory gets them back by restarting.
    - A node whose disk was full is restarted whenever space is free.
    """

    def __init__(self, supervision: Supervision) -> None:
        self._supervision = supervision
        self._started: dict[int, float] = {}  # The time of the last restart for each exit code.
        self._room_waits = RoomWaits(supervision, self._start)

    def on_dead(self, node: Node) -> None:
        """Restart the node, unless it failed in the same way just before."""
        now, code = time.monotonic(), node.exit_code
        if code == EXIT_FULL:
            sys.stderr.write(
                f"sos: no space is left on the disk of {node.config.node.data}: free some, and the node starts again by itself; nothing is lost\n"
            )
            self._room_waits.begin(node)
            return
        is_noted = os.path.exists(os.path.join(node.config.node.data, DAMAGE_NOTE_NAME))
        helps = code == EXIT_SHORT or (code == EXIT_DAMAGE and is_noted)
        is_again = helps and now - self._started.get(code, -inf) < _REVIVAL_CALM_S
        if is_again:
            short = "give it more memory, address space or descriptors, as its last error says"
            do = "check its disk" if code == EXIT_DAMAGE else short
            sys.stderr.write(
                f"sos: the node ended with {code} twice within a minute, and stays down: {do}\n"
            )
        if is_again or not helps:
            self._supervision.finish(code)
            return
        self._started[code] = now
        self._start(node)

    def _start(self, node: Node) -> None:
        try:
            node.start()
        except StartRefused as error:
            sys.stderr.write(f"sos: {error}\n")
            self._supervision.finish(error.exit_code)
        except OSError as error:
            sys.stderr.write(f"sos: the node cannot be started again now: {error.strerror}\n")
            self._supervision.finish(EXIT_SHORT)


def serve(config: Config) -> int:
    """Run one node until it stops, and return its exit code. Raises: StartRefused."""
    make_lossy()
    clock = SystemClock()
    check_disk_errors(config, clock.wall_ms())
    raise_descriptor_limit()
    limit_malloc_arenas()
    node = Node(config, SystemLauncher(config), clock)
    node.launcher.open()
    directory = DirectoryMark(config.node.data)
    supervision = Supervision([node])
    supervision.on_dead = _Reviver(supervision).on_dead
    supervision.listen()
    node.start()
    code = supervision.run()
    # Do not blame a disk that was mounted over the directory after the start.
    if code == EXIT_DISK and not directory.is_replaced():
        note_disk_error(config, clock.wall_ms())
    return code
