"""The supervisor process of `sos serve`, and its policy for restarting a node that has exited.

``sos.node.supervision.processes`` manages the core and gateways of one node,
``sos.node.supervision.loop`` is the event loop, and ``sos.node.startup.launcher`` opens ports and
starts processes.
"""

import os
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from functools import cache
from math import inf

from sos.base.errors import (
    DAMAGE_NOTE_NAME,
    EXIT_DAMAGE,
    EXIT_DISK,
    EXIT_FULL,
    EXIT_SHORT,
    StartRefused,
)
from sos.base.reporting.priorities import write_error
from sos.base.timing.clock import SystemClock
from sos.config.drive_paths import is_drive
from sos.config.model import Config
from sos.host.filesystem.path_events import PathEvents
from sos.host.imports import preload
from sos.host.storage.disk import DirectoryMark
from sos.host.storage.io_errors import is_disk_fault
from sos.node.startup.inheritance import from_plain, to_plain
from sos.node.startup.launcher import PORT_FLAGS, SharedPorts, SystemLauncher
from sos.node.supervision.disk_errors import has_space_again, record_disk_error
from sos.node.supervision.loop import SupervisorLoop
from sos.node.supervision.processes import NodeProcesses
from sos.node.supervision.starts import (
    FULL_AGAIN_DELAY_S,
    RESTART_WINDOW_S,
    SPACE_POLL_S,
    open_fallback,
    prepare_start,
    report_full_disk,
    report_repeated_failure,
)

assert sys.platform == "linux"


class DiskSpaceWaiter:
    """Restarts nodes that stopped on a full disk once space is free, any number of times.

    Meanwhile a fallback server on the admin port reports why the node is down.
    """

    def __init__(self, supervision: SupervisorLoop, start: Callable[[NodeProcesses], None]) -> None:
        self._supervision = supervision
        self._start = start
        self._started: dict[NodeProcesses, float] = {}
        self._waits: dict[
            NodeProcesses, ExitStack
        ] = {}  # The resources held for each waiting node.

    def begin(self, node: NodeProcesses) -> None:
        """Start waiting for a node that exited with ``EXIT_FULL``."""
        node.exit_code = 0  # A shutdown during the wait is not a failure.
        now = time.monotonic()
        is_again = now - self._started.get(node, -inf) < RESTART_WINDOW_S
        not_before = now + FULL_AGAIN_DELAY_S if is_again else now
        wait = self._waits[node] = ExitStack()
        if (fallback := open_fallback(node.config)) is not None:
            wait.callback(fallback.close)

        def poll() -> None:
            if self._waits.get(node) is not wait:
                return
            if fallback is not None:
                fallback.answer()
            if time.monotonic() < not_before or not has_space_again(node.config):
                self._supervision.later(SPACE_POLL_S, poll)
                return
            self.end(node)
            self._started[node] = time.monotonic()
            self._start(node)

        self._supervision.later(SPACE_POLL_S, poll)

    def end(self, node: NodeProcesses) -> None:
        """Cancel the wait of ``node``, if any, and release its admin port."""
        if node in self._waits:
            self._waits.pop(node).close()


class RestartPolicy:
    """Restarts a node after the failures that a new process can fix.

    - A node that left a damage marker is rebuilt as an empty member (docs/internals/raft.md).
    - A node that ran out of descriptors or memory gets them back by restarting.
    - A node whose disk was full is restarted whenever space is free.
    """

    def __init__(self, supervision: SupervisorLoop) -> None:
        self._supervision = supervision
        self._started: dict[int, float] = {}  # The time of the last restart for each exit code.
        self._space_waiter = DiskSpaceWaiter(supervision, self._start)

    def on_dead(self, node: NodeProcesses) -> None:
        """Restart the node, unless it failed in the same way just before."""
        now = time.monotonic()
        code = node.exit_code
        if code == EXIT_FULL:
            report_full_disk(node.config)
            self._space_waiter.begin(node)
            return
        has_marker = os.path.exists(os.path.join(node.config.node.data, DAMAGE_NOTE_NAME))
        helps = code == EXIT_SHORT or (code == EXIT_DAMAGE and has_marker)
        is_again = helps and now - self._started.get(code, -inf) < RESTART_WINDOW_S
        if is_again:
            report_repeated_failure(code)
        if is_again or not helps:
            self._supervision.finish(code)
            return
        self._started[code] = now
        self._start(node)

    def _start(self, node: NodeProcesses) -> None:
        try:
            node.start()
        except StartRefused as error:
            write_error(f"sos: {error}\n")
            self._supervision.finish(error.exit_code)
        except OSError as error:
            write_error(f"sos: cannot restart the node: {error.strerror}\n")
            self._supervision.finish(EXIT_SHORT)


@cache
def preload_node_tls() -> None:
    """Make one TLS handshake in memory, with certificates that no node uses.

    The libraries load modules and build their tables of algorithms on first use. The core and the
    gateways then share those, instead of each building its own.
    """
    preload(["sos.base.crypto.certificates", "sos.net.mutual_tls"])
    from sos.base.crypto.certificates import derive_certificates
    from sos.net.mutual_tls import check_certificates
    from sos.net.tls_state import Certificates

    check_certificates(Certificates(*derive_certificates(os.urandom(32))))


def _supervise_drive(path: str, supervision: SupervisorLoop) -> int:
    """Run the node, and stop it if its drive is detached or emptied.

    The node itself may not notice, because its open files keep working.
    """
    events = PathEvents(path)
    supervision.wake_on(events.fileno())

    def check() -> float:
        events.clear()
        try:
            is_lost = not is_drive(path)
        except OSError as error:
            is_lost = is_disk_fault(error)
        if is_lost and not supervision.is_finishing:
            supervision.finish(EXIT_DISK)
        return events.poll_s

    return supervision.run(check)


def serve(
    config: Config, port_flags: Mapping[str, str] = PORT_FLAGS, shared: SharedPorts | None = None
) -> int:
    """Run one node until it stops, and return its exit code. Raises: StartRefused."""
    prepare_start(config)
    clock = SystemClock()
    node = NodeProcesses(config, SystemLauncher(config, flags=port_flags, shared=shared), clock)
    node.launcher.open()
    if config.node.tls == "on" and (config.node.join or len(config.node.seeds) > 1):
        with suppress(ValueError):  # The core reports a problem with the real certificates.
            preload_node_tls()
    from_plain(to_plain(config))  # This builds the decoder once, for all children.
    directory = DirectoryMark(config.node.data)
    supervision = SupervisorLoop([node])
    supervision.on_dead = RestartPolicy(supervision).on_dead
    if config.node.https:
        from sos.node.startup import https  # Imported late: only --https needs X.509 in memory.

        https.prepare_certificate(config)
        https.keep_renewed(config, supervision.later)
    supervision.listen()
    supervision.relay_readiness(config)
    node.start()
    code = _supervise_drive(config.node.data, supervision) if config.drive else supervision.run()
    # Do not blame a disk that was mounted over the directory after the start.
    if code == EXIT_DISK and not directory.is_replaced():
        record_disk_error(config, clock.wall_ms())
    return code
