"""Runs the nodes of `sos demo` under one supervisor."""

import os
import sys
import threading
import time
from typing import Final

from rich.console import Console

from sos.base.errors import EXIT_FULL, StartRefused
from sos.base.timing.clock import SystemClock
from sos.cli.trials.demo_control import DemoControl, serving_console
from sos.cli.trials.demo_running import Walk, exit_reason, wait_and_walk
from sos.cli.trials.demo_setup import PORT_FLAGS, demo_configs, preparing
from sos.node.startup.launcher import SystemLauncher
from sos.node.supervision.loop import SupervisorLoop
from sos.node.supervision.processes import NodeProcesses

assert sys.platform == "linux"

_RESTARTS_MAX: Final = 5  # A node that keeps failing after this many restarts ends the demo.
_RESTART_WINDOW_S: Final = 30.0


def run_cluster(
    console: Console,
    count: int,
    directory: str,
    s3_port: int,
    admin_port: int,
    walk: Walk | None,
) -> int:
    nodes = _open(count, directory, s3_port, admin_port)
    supervision = SupervisorLoop(nodes)
    control = DemoControl(nodes, supervision, console)
    supervision.on_dead = _Restarter(control, supervision)
    console.print(f"starting {count} node{'s' if count > 1 else ''}, data in {directory}")
    supervision.listen()
    supervision.relay_readiness(nodes[0].config)
    for node in nodes:
        node.start()
    reporter = threading.Thread(target=_report, args=(control, walk), daemon=True)
    with serving_console(directory, control):
        reporter.start()
        code = supervision.run()
    console.print("stopped")
    if any(control.is_held(node) and node.exit_code == code for node in nodes):
        # A node that was killed on request has not failed.
        return next((n.exit_code for n in nodes if n.exit_code and not control.is_held(n)), 0)
    return code


def _open(count: int, directory: str, s3_port: int, admin_port: int) -> list[NodeProcesses]:
    """Acquire the nodes' ports and directories. Raises: StartRefused, after removing new files."""
    nodes: list[NodeProcesses] = []
    with preparing(directory, count):
        for config in demo_configs(count, directory, s3_port, admin_port):
            log_path = os.path.join(directory, f"{config.node.name}.log")
            launcher = SystemLauncher(config, log_path=log_path, flags=PORT_FLAGS)
            launcher.open()
            nodes.append(NodeProcesses(config, launcher, SystemClock()))
    return nodes


class _Restarter:
    """Restarts a dead node, unless it was killed on request or it keeps failing.

    A node whose disk is full is restarted once space is free.
    """

    def __init__(self, control: DemoControl, supervision: SupervisorLoop) -> None:
        self._control = control
        self._supervision = supervision
        self._deaths: dict[NodeProcesses, list[float]] = {}

    def __call__(self, node: NodeProcesses) -> None:
        name = node.config.node.name
        console = self._control.console
        if self._control.is_held(node):
            return
        if node.exit_code == EXIT_FULL:
            console.print(f"{name} has no space left on its disk: free some, and it starts again")
            self._control.space_waiter.begin(node)
            return
        now = time.monotonic()
        deaths = [at for at in self._deaths.get(node, []) if now - at < _RESTART_WINDOW_S] + [now]
        self._deaths[node] = deaths
        if len(deaths) > _RESTARTS_MAX:
            cause = exit_reason(node.config)
            console.print(f"{name} keeps ending with {node.exit_code}: {cause}")
            self._supervision.finish(node.exit_code or 1)
            return
        console.print(f"{name} died ({node.exit_code}); starting it again")
        self._control.start(node)


def _report(control: DemoControl, walk: Walk | None) -> None:
    """Run ``wait_and_walk`` and end the demo on an error or a closed pipe (`sos demo | head`)."""
    code = 1
    try:
        code = wait_and_walk(control, walk)
    except (StartRefused, OSError) as error:
        control.console.print(f"sos: {error}")
    finally:  # rich raises SystemExit when the pipe is closed.
        if code >= 0:
            control.finish(code)
