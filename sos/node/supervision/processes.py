"""The processes of one node: start, restarts, and ordered shutdown."""

import signal
import sys
from enum import Enum
from pathlib import Path
from typing import Final

from msgspec import Struct

from sos.base.errors import (
    EXIT_DAMAGE,
    EXIT_DISK,
    EXIT_REMOVED,
    EXIT_USAGE,
)
from sos.base.limits import GATEWAY_STOP_S_MAX
from sos.base.reporting.priorities import write_error
from sos.base.timing.clock import Clock
from sos.base.timing.progress_deadline import ProgressDeadline
from sos.catalog.integrity.check_markers import suspect
from sos.config.model import Config
from sos.host.process.fork import Process
from sos.host.process.progress import written_bytes
from sos.host.process.signals import STOP_ORDER, is_crash
from sos.node.startup.launcher import Launcher
from sos.node.supervision.stop_deadline import STOP_POLL_S, stop_deadline, unclosed_message

assert sys.platform == "linux"

_KILL_S: Final = 0.5  # The part of DRAIN_S_MAX that is left for SIGKILL.
_ADMIN_STOP_S: Final = 0.4  # The part of _KILL_S in which the last admin responses are sent.
_ADMIN: Final = -1  # The admin process is restarted like a gateway, under this number.
# A process that keeps failing is still restarted within a second.
_BACKOFF_S: Final = (0.0, 0.1, 0.4, 0.8)
_STABLE_S: Final = 10.0  # After this uptime, the back-off of a process is reset.
# A gateway that exits with one of these codes would fail again, so the node stops. After a kill or
# a bug, the gateway is restarted.
_NODE_ENDING_CODES: Final = frozenset({EXIT_USAGE, EXIT_DISK, EXIT_DAMAGE, EXIT_REMOVED})


class NodePhase(Enum):
    """The lifecycle state of a node."""

    IDLE = "idle"
    RUNNING = "running"
    DRAINING = "draining"  # The gateways finish their requests.
    STOPPING = "stopping"  # The core shuts down.
    CLOSING = "closing"  # The core has exited, and the admin process sends its last responses.
    DEAD = "dead"


class _Child(Struct, frozen=True):
    """A child process and its monotonic start time."""

    process: Process
    started: float


class NodeProcesses:
    """The processes of one node. ``SupervisorLoop`` calls every method from the main thread."""

    def __init__(self, config: Config, launcher: Launcher, clock: Clock) -> None:
        self.config = config
        self.launcher = launcher
        self.phase = NodePhase.IDLE
        self.exit_code = 0
        self._clock = clock
        self._core: _Child | None = None
        self._gateways: dict[int, _Child] = {}
        self._admin: _Child | None = None
        self._failures: dict[int, int] = {}
        self._restarts: dict[int, float] = {}  # The restart time of each dead process.
        self._deadline: float | None = None
        self._stop_deadline: ProgressDeadline | None = None  # Set by ``stop``.
        self._is_killed = False  # Set by ``kill``.

    def start(self) -> None:
        """Start all processes, which wait for each other. Raises: StartRefused."""
        self.launcher.open()
        self._core = _Child(self.launcher.start_core(), self._clock.monotonic())
        self.phase = NodePhase.RUNNING
        self.exit_code = 0
        self._deadline = None
        self._is_killed = False
        for number in (*range(self.config.node.gateways), _ADMIN):
            self._failures[number] = 0
            self._start_child(number)

    def _start_child(self, number: int) -> None:
        if number == _ADMIN:
            self._admin = _Child(self.launcher.start_admin(), self._clock.monotonic())
        else:
            process = self.launcher.start_gateway(number)
            self._gateways[number] = _Child(process, self._clock.monotonic())

    def kill(self) -> None:
        """Send SIGKILL to every process of the node."""
        self._is_killed = True
        for child in (*self._gateways.values(), self._core, self._admin):
            if child is not None:
                child.process.kill()

    def stop(self) -> None:
        """Begin a graceful shutdown, gateways first. It completes by the ``stop_deadline``."""
        if self.phase is NodePhase.RUNNING:
            self.phase = NodePhase.DRAINING
            self._stop_deadline = stop_deadline(
                self._clock.monotonic(), may_sleep=self.config.node.let_disks_sleep
            )
            self._restarts.clear()
            self._deadline = self._clock.monotonic() + GATEWAY_STOP_S_MAX
            for child in self._gateways.values():
                child.process.terminate()
            self.launcher.refuse_clients()

    def abort_drain(self) -> None:
        """Abort the requests that are draining. The core still shuts down cleanly."""
        if self.phase is NodePhase.DRAINING:
            self._deadline = self._clock.monotonic()

    def check(self) -> None:
        """Reap children and act on deadlines. Called after SIGCHLD and after ``due_in_s``."""
        if self.phase in (NodePhase.IDLE, NodePhase.DEAD):
            return
        now = self._clock.monotonic()
        self._reap_gateways(now)
        self._reap_admin(now)
        if self._core is not None and self._core.process.poll() is not None:
            self._core_ended(self._core.process.returncode)
        if self.phase is NodePhase.CLOSING:
            self._close(now)
            return
        if self.phase is NodePhase.RUNNING:
            for number in [n for n, due in self._restarts.items() if due <= now]:
                self._restart(number, now)
            return
        is_late = self._deadline is not None and now >= self._deadline
        if self.phase is NodePhase.DRAINING and (is_late or not self._gateways):
            for child in self._gateways.values():
                child.process.kill()
            self.phase = NodePhase.STOPPING
            self._deadline = now  # The next check starts to follow the core's writes.
            if self._core is not None:
                self._core.process.send_signal(STOP_ORDER)
        elif self.phase is NodePhase.STOPPING and is_late and self._core is not None:
            self._kill_if_overdue(self._core.process, now)

    def _kill_if_overdue(self, core: Process, now: float) -> None:
        assert self._stop_deadline is not None
        left_s = self._stop_deadline.left_s(now, written_bytes(core.pid)) - _KILL_S
        if left_s > 0:
            self._deadline = now + min(left_s, STOP_POLL_S)
        else:
            write_error(unclosed_message(self.config.node.name))
            core.kill()
            self._deadline = None

    def _close(self, now: float) -> None:
        """Declare the node dead once the admin process has released its port."""
        if self._admin is None:
            self._deadline = None
            self.phase = NodePhase.DEAD
        elif self._deadline is not None and now >= self._deadline:
            self._admin.process.kill()
            self._deadline = None

    def _restart(self, number: int, now: float) -> None:
        """Restart a process. If a resource shortage prevents that, keep the core and retry."""
        try:
            self._start_child(number)
        except OSError as error:
            who = "the admin process" if number == _ADMIN else "a gateway"
            write_error(f"sos: cannot start {who}: {error.strerror}; trying again\n")
            self._restarts[number] = now + _BACKOFF_S[-1]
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
            self._plan_restart(number, child, now)

    def _reap_admin(self, now: float) -> None:
        """Restart the admin process after any exit. It never touches the data directory."""
        child = self._admin
        if child is None or (code := child.process.poll()) is None:
            return
        self._admin = None
        if self.phase is NodePhase.RUNNING:
            self._note_kill("the admin process", code)
            self._plan_restart(_ADMIN, child, now)

    def _plan_restart(self, number: int, child: _Child, now: float) -> None:
        failures = 0 if now - child.started >= _STABLE_S else self._failures[number]
        self._failures[number] = failures + 1
        self._restarts[number] = now + _BACKOFF_S[min(failures, len(_BACKOFF_S) - 1)]

    def _note_crash(self, who: str, code: int) -> None:
        if is_crash(code):
            name = signal.Signals(-code).name
            write_error(
                f"sos: {who} of {self.config.node.name} died of {name}: "
                "the whole catalog will be checked, because corruption can cause this\n"
            )
            suspect(Path(self.config.node.data, "catalog"))
        self._note_kill(who, code)

    def _note_kill(self, who: str, code: int) -> None:
        if code == -signal.SIGKILL and self.phase is NodePhase.RUNNING and not self._is_killed:
            write_error(
                f"sos: {who} of {self.config.node.name} was killed: unless an earlier line "
                "gives the reason, a user or the out-of-memory killer did this (see `dmesg`)\n"
            )

    def _core_ended(self, code: int) -> None:
        """Stop the node, because gateways cannot serve without their core."""
        self._note_crash("the core", code)
        for child in self._gateways.values():
            child.process.kill()
        for child in self._gateways.values():
            if child.process.wait() == EXIT_DISK:  # The core's exit code must not mask this.
                self.exit_code = EXIT_DISK
        # A starting core has no handlers yet, so the SIGTERM of a service manager ends it at once.
        is_ordered = self.phase is NodePhase.STOPPING or code == -signal.SIGTERM
        ending = code if code >= 0 else 128 - code  # Shells report a signal as 128 + its number.
        if self.exit_code != EXIT_DISK and not (is_ordered and self.exit_code):
            # The core dies of a stop signal if it is starting, and of SIGKILL if it was too slow.
            is_expected = code in (0, -STOP_ORDER, -signal.SIGTERM, -signal.SIGKILL)
            self.exit_code = 0 if is_ordered and is_expected else ending
        self._core = None
        self._gateways.clear()
        self._restarts.clear()
        self._deadline = self._clock.monotonic() + _ADMIN_STOP_S
        self.phase = NodePhase.CLOSING
        if self._admin is not None:
            self._admin.process.send_signal(STOP_ORDER)
        self.launcher.close()  # Clients of a dead node get a refusal instead of waiting.
        if code == EXIT_USAGE:
            self.launcher.remove_new_directory()
