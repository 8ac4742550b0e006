"""The supervisor process of `sos serve`, and its policy for restarting a node that has exited.

``sos.node.processes`` manages the core and gateways of one node, ``sos.node.supervisor_loop`` is
the event loop, and ``sos.node.launcher`` opens ports and starts processes.
"""

from __future__ import annotations

import os
import resource
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from functools import cache
from math import inf
from typing import Final

from sos.admin.fallback_server import FallbackServer, waiting_for_space
from sos.base.clock import SystemClock
from sos.base.errors import (
    DAMAGE_NOTE_NAME,
    EXIT_DAMAGE,
    EXIT_DISK,
    EXIT_FULL,
    EXIT_SHORT,
    StartRefused,
)
from sos.base.telemetry import log, make_lossy
from sos.config.drive_paths import UNFINISHED_CONVERSION, is_drive
from sos.config.model import Config
from sos.host.address_space import limit_malloc_arenas
from sos.host.disk import DirectoryMark
from sos.host.imports import preload
from sos.host.path_events import PathEvents
from sos.net.binding import open_listener
from sos.node.disk_errors import check_disk_errors, has_space_again, record_disk_error
from sos.node.inheritance import from_plain, to_plain
from sos.node.launcher import PORT_FLAGS, SharedPorts, SystemLauncher
from sos.node.processes import NodeProcesses
from sos.node.supervisor_loop import SupervisorLoop

# A second failure within this time of a restart is persistent: repeated damage points to the disk,
# and a repeated shortage to the machine.
_RESTART_WINDOW_S: Final = 60.0
_SPACE_POLL_S: Final = 1.0
# The delay if the disk filled again right after a restart. Each restart may cost an election.
_FULL_AGAIN_DELAY_S: Final = 10.0


def raise_descriptor_limit() -> None:
    """Raise the limit on open files to the hard limit, for this process and its children."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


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
        is_again = now - self._started.get(node, -inf) < _RESTART_WINDOW_S
        not_before = now + _FULL_AGAIN_DELAY_S if is_again else now
        wait = self._waits[node] = ExitStack()
        if (fallback := _open_fallback(node.config)) is not None:
            wait.callback(fallback.close)

        def poll() -> None:
            if self._waits.get(node) is not wait:
                return
            if fallback is not None:
                fallback.answer()
            if time.monotonic() < not_before or not has_space_again(node.config):
                self._supervision.later(_SPACE_POLL_S, poll)
                return
            self.end(node)
            self._started[node] = time.monotonic()
            self._start(node)

        self._supervision.later(_SPACE_POLL_S, poll)

    def end(self, node: NodeProcesses) -> None:
        """Cancel the wait of ``node``, if any, and release its admin port."""
        if node in self._waits:
            self._waits.pop(node).close()


def _open_fallback(config: Config) -> FallbackServer | None:
    """Open the fallback admin server. The next start reports a taken port or a bad certificate."""
    from sos.net.tls import tls_context  # Imported late: it costs 1 MiB of memory.

    admin, password = config.admin, config.secrets.tls_key_password
    reason = f"{config.node.name} has stopped and waits for room on the disk of {config.node.data}"
    try:
        tls = (
            tls_context(admin.tls_cert, admin.tls_key, "admin", password)
            if admin.tls_cert
            else None
        )
        listener = open_listener(admin.listen, purpose="administration", flag="--admin")
        return FallbackServer(listener, waiting_for_space(reason), tls)
    except (StartRefused, OSError):
        return None


class RestartPolicy:
    """Restarts a node after the failures that a new process can fix.

    - A node that left a damage marker is rebuilt as an empty member (docs/internals/recovery.md).
    - A node that ran out of descriptors or memory gets them back by restarting.
    - A node whose disk was full is restarted whenever space is free.
    """

    def __init__(self, supervision: SupervisorLoop) -> None:
        self._supervision = supervision
        self._started: dict[int, float] = {}  # The time of the last restart for each exit code.
        self._space_waiter = DiskSpaceWaiter(supervision, self._start)

    def on_dead(self, node: NodeProcesses) -> None:
        """Restart the node, unless it failed in the same way just before."""
        now, code = time.monotonic(), node.exit_code
        if code == EXIT_FULL:
            sys.stderr.write(
                f"sos: no space is left on the disk of {node.config.node.data}: "
                "free some, and the node starts again by itself; nothing is lost\n"
            )
            self._space_waiter.begin(node)
            return
        has_marker = os.path.exists(os.path.join(node.config.node.data, DAMAGE_NOTE_NAME))
        helps = code == EXIT_SHORT or (code == EXIT_DAMAGE and has_marker)
        is_again = helps and now - self._started.get(code, -inf) < _RESTART_WINDOW_S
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

    def _start(self, node: NodeProcesses) -> None:
        try:
            node.start()
        except StartRefused as error:
            sys.stderr.write(f"sos: {error}\n")
            self._supervision.finish(error.exit_code)
        except OSError as error:
            sys.stderr.write(f"sos: cannot restart the node: {error.strerror}\n")
            self._supervision.finish(EXIT_SHORT)


@cache
def preload_node_tls() -> None:
    """Make one TLS handshake in memory, with certificates that no node uses.

    The libraries load modules and build their tables of algorithms on first use. The core and the
    gateways then share those, instead of each building its own.
    """
    preload(["sos.base.certificates", "sos.net.mutual_tls"])
    from sos.base.certificates import derive_certificates
    from sos.net.mutual_tls import check_certificates
    from sos.net.tls_state import Certificates

    check_certificates(Certificates(*derive_certificates(os.urandom(32))))


def _supervise_drive(path: str, supervision: SupervisorLoop) -> int:
    """Run the node, but stop it once its drive is detached or emptied, which open files hide."""
    events = PathEvents(path)
    supervision.wake_on(events.fileno())

    def check() -> float:
        events.clear()
        if not supervision.is_finishing and not is_drive(path):
            supervision.finish(EXIT_DISK)
        return events.poll_s

    return supervision.run(check)


def serve(
    config: Config, port_flags: Mapping[str, str] = PORT_FLAGS, shared: SharedPorts | None = None
) -> int:
    """Run one node until it stops, and return its exit code. Raises: StartRefused."""
    is_partial = os.path.exists(os.path.join(config.node.data, UNFINISHED_CONVERSION))
    if is_partial and not config.is_converting:
        raise StartRefused(
            f"{config.node.data} holds an unfinished conversion: start `sos minio server` with "
            "MinIO's own paths to finish it"
        )
    make_lossy()
    log.set_format(config.log.format)
    clock = SystemClock()
    check_disk_errors(config, clock.wall_ms())
    raise_descriptor_limit()
    limit_malloc_arenas()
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
        from sos.node import https  # Imported late: other nodes do not need X.509 in memory.

        https.prepare_certificate(config)
        https.keep_renewed(config, supervision.later)
    supervision.listen()
    node.start()
    code = _supervise_drive(config.node.data, supervision) if config.drive else supervision.run()
    # Do not blame a disk that was mounted over the directory after the start.
    if code == EXIT_DISK and not directory.is_replaced():
        record_disk_error(config, clock.wall_ms())
    return code
