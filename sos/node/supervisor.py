"""`serve` and `demo`: starts a node's core and gateways, restarts a dead gateway, stops all together.

Decides which process runs when, nothing else (design, section 3); ports and processes come from ``sos.node.launcher``.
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

_CORE_STOP_S: Final = 2.0  # of the drain: hand the leadership over, close the catalog
_KILL_S: Final = 0.5  # of the drain: what SIGKILL takes
_GATEWAY_BACKOFF_S: Final = (0.0, 0.1, 0.4, 0.8)  # it serves within a second (faults.md 90)
# Damage soon after a return as a wiped member is that of the disk; a shortage soon after a start, that of the machine.
_REVIVAL_CALM_S: Final = 60.0
_ROOM_LOOK_S: Final = 1.0
_ROOM_AGAIN_S: Final = 10.0  # of one that had room a moment ago: each return may cost an election
_GATEWAY_CALM_S: Final = 10.0  # a gateway that ran this long has not failed in a row
# A gateway that ends so will end so again; one that was killed or hit a bug is started again.
_NODE_ENDING_CODES: Final = frozenset({EXIT_USAGE, EXIT_DISK, EXIT_DAMAGE, EXIT_REMOVED})


class NodePhase(Enum):
    """Where a node is in its life."""

    IDLE = "idle"
    RUNNING = "running"
    DRAINING = "draining"  # gateways finish their requests
    STOPPING = "stopping"  # the core ends
    DEAD = "dead"


def raise_descriptor_limit() -> None:
    """As many open files as this user may have: the usual 1,024 are few for a server. Children inherit it."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


class _Child(NamedTuple):
    """One process, and when it started."""

    process: Process
    started: float


class Node:
    """One node's processes. Driven by ``Supervision``; every method runs in the main thread."""

    def __init__(self, config: Config, launcher: Launcher, clock: Clock) -> None:
        self.config = config
        self.launcher = launcher
        self.phase = NodePhase.IDLE
        self.exit_code = 0
        self._clock = clock
        self._core: _Child | None = None
        self._gateways: dict[int, _Child] = {}
        self._gateway_failures: dict[int, int] = {}
        self._restarts: dict[int, float] = {}  # gateway -> when to start it again
        self._deadline: float | None = None
        self._is_killed = False  # by ``kill``

    def start(self) -> None:
        """Spawn the core and the gateways; they wait for each other. Raises: StartRefused."""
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
        """End the node as a power cut would: SIGKILL to every process."""
        self._is_killed = True
        for child in [*self._gateways.values(), *([self._core] if self._core else [])]:
            child.process.kill()

    def stop(self) -> None:
        """Begin the drain: gateways first, then the core; within ``DRAIN_S_MAX``."""
        if self.phase is NodePhase.RUNNING:
            self.phase = NodePhase.DRAINING
            self._restarts.clear()
            self._deadline = self._clock.monotonic() + DRAIN_S_MAX - _CORE_STOP_S - _KILL_S
            for child in self._gateways.values():
                child.process.terminate()
            self.launcher.refuse_clients()

    def hurry(self) -> None:
        """End the drain now: requests under way are cut off, the core still closes in order."""
        if self.phase is NodePhase.DRAINING:
            self._deadline = self._clock.monotonic()

    def check(self) -> None:
        """Reap what ended and do what is due; called after SIGCHLD and when ``due_in_s`` has passed."""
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
        """The shortage that ended the last one may last: the core goes on meanwhile."""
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
        """Seconds until ``check`` has to run even without a signal."""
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
                if code == EXIT_DISK:  # a request that was drained met it: the next start must know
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
        """The node ends with its core: gateways without one could only refuse."""
        self._note_crash("the core", code)
        for child in self._gateways.values():
            child.process.kill()
        for child in self._gateways.values():
            if child.process.wait() == EXIT_DISK:  # no end of the core may hide that
                self.exit_code = EXIT_DISK
        is_ordered = self.phase is NodePhase.STOPPING
        ending = code if code >= 0 else 128 - code  # as a shell tells a signal
        if self.exit_code != EXIT_DISK and not (is_ordered and self.exit_code):
            # SIGTERM: it had not come far enough to handle it; SIGKILL: it was too slow.
            is_expected = code in (0, -signal.SIGTERM, -signal.SIGKILL)
            self.exit_code = 0 if is_ordered and is_expected else ending
        self._core = None
        self._gateways.clear()
        self._restarts.clear()
        self._deadline = None
        self.phase = NodePhase.DEAD
        self.launcher.close()  # who connects to a dead node is refused instead of left waiting
        if code == EXIT_USAGE:
            self.launcher.remove_new_directory()


class Supervision:
    """The main thread's loop over one or more nodes, until ``finish`` or a signal has stopped all."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        self.nodes = list(nodes)
        self.on_dead: Callable[[Node], None] | None = None  # told when a node died unasked
        self._is_finishing = False
        self._code = 0
        self._posted: deque[Callable[[], None]] = deque()
        self._later: list[tuple[float, Callable[[], None]]] = []
        self._waker, self._wakee = socket.socketpair()
        self._waker.setblocking(False)
        self._wakee.setblocking(False)

    def post(self, action: Callable[[], None]) -> None:
        """Run ``action`` in the main thread; may be called from any thread."""
        self._posted.append(action)
        self._wake()

    def later(self, after_s: float, action: Callable[[], None]) -> None:
        """Run ``action`` then, unless all is being stopped. Main thread only."""
        self._later.append((time.monotonic() + after_s, action))
        self._later.sort(key=lambda planned: planned[0])

    def finish(self, code: int = 0) -> None:
        """Stop all nodes; ``run`` then returns ``code``. Main thread only (``post`` it)."""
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
        """Hear signals from now on; ``run`` acts on them. Before the first child starts, or its end could be missed."""
        signal.set_wakeup_fd(self._waker.fileno(), warn_on_full_buffer=False)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGCHLD):
            signal.signal(number, self._on_signal)
        if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # nohup
            signal.signal(signal.SIGHUP, self._on_signal)

    def run(self) -> int:
        """Supervise until everything has ended, after ``listen``; the exit code to end with."""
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
            self._posted.append(self._hurry)  # a person who presses Ctrl-C again means it
        elif number != signal.SIGCHLD:
            self._posted.append(self.finish)

    def _wake(self) -> None:
        try:
            self._waker.send(b"\0")
        except BlockingIOError:
            return  # it is awake already

    def _drain_wakee(self) -> None:
        try:
            while self._wakee.recv(4096):
                pass
        except BlockingIOError:
            return


class RoomWaits:
    """Nodes whose write found no room: ``start`` is called for each when there is some, however often.

    Meanwhile the admin port says so to whoever asks.
    """

    def __init__(self, supervision: Supervision, start: Callable[[Node], None]) -> None:
        self._supervision = supervision
        self._start = start
        self._started: dict[Node, float] = {}
        self._waits: dict[Node, ExitStack] = {}  # what each holds

    def begin(self, node: Node) -> None:
        """It has ended with ``EXIT_FULL``."""
        node.exit_code = 0  # should it be stopped meanwhile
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
        """If it waits: it is not started from here, and its admin port is free again."""
        if node in self._waits:
            self._waits.pop(node).close()


def _stand_in(config: Config) -> StandIn | None:
    """None if the port cannot be had: the next start tells of that."""
    words = f"{config.node.name} has stopped and waits for room on the disk of {config.node.data}"
    try:
        listener = open_listener(config.admin.listen, purpose="administration", flag="--admin")
        return StandIn(listener, words)
    except (StartRefused, OSError):
        return None


class _Reviver:
    """Starts a node again where a new process helps.

    One that left a note of damage comes back as a wiped member (protocols.md 1.2); one that ran short has all its
    descriptors and memory again (faults.md 44); one whose write found no room goes on when there is some, however often.
    """

    def __init__(self, supervision: Supervision) -> None:
        self._supervision = supervision
        self._started: dict[int, float] = {}  # by exit code
        self._room_waits = RoomWaits(supervision, self._start)

    def on_dead(self, node: Node) -> None:
        """Once; a node that ends in the same way again at once stays down, so that nothing spins."""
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
    """Run one node until it ends or is told to; the exit code. Raises: StartRefused."""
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
    # A disk that was mounted there since the start has not failed.
    if code == EXIT_DISK and not directory.is_replaced():
        note_disk_error(config, clock.wall_ms())
    return code
