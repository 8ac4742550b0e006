"""`sos demo`: runs a real cluster on loopback under one supervisor."""

from __future__ import annotations

import json
import os
import random
import secrets
import shutil
import socket
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from typing import Final

import click
from rich.console import Console

from sos.admin.client import AdminUnreachable
from sos.base.clock import SystemClock
from sos.base.errors import EXIT_FULL, StartRefused
from sos.base.node_id import name_of
from sos.cli.options import DIRECTORY
from sos.cli.target.directories import DEMO_STATE_FILE
from sos.cli.trials.demo_control import DemoControl, last_log_line, serving_console
from sos.cli.trials.demo_examples import show_endpoints
from sos.config.data_path import check_data_path
from sos.config.loader import load
from sos.config.model import Config
from sos.host.atomic_file import write_file
from sos.host.disk import SystemDisk
from sos.host.imports import preload
from sos.node.launcher import SystemLauncher, prepare_directory
from sos.node.processes import NodeProcesses
from sos.node.supervisor_loop import SupervisorLoop

_RESTARTS_MAX: Final = 5  # A node that keeps failing after this many restarts ends the demo.
_RESTART_WINDOW_S: Final = 30.0
# Node ports are stored in the data directory, so another directory gets other ports.
_PORT_FLAGS: Final = {
    "s3": "--s3-port",
    "admin": "--admin-port",
    "node": "--data",
    "blob": "--data",
}

Walk = Callable[[DemoControl], int]

_NODE_PORTS: Final = range(10000, 32760, 2)  # Below the ephemeral port range.
# The variables that demo nodes inherit. The demo chooses directories, names and ports itself.
_PASSED_ENV: Final = ("SOS_ROOT_", "SOS_LOG_LEVEL", "SOS_REGION", "SOS_TEST_", "SOS_FAILPOINTS")


@click.command()
@click.option(
    "--nodes",
    metavar="N",
    default=3,
    type=click.IntRange(1, 9),
    help="The number of nodes, 1 to 9. [default: 3]",
)
@click.option(
    "--data",
    metavar="DIR",
    type=DIRECTORY,
    help="Keep the data in this directory. [default: a temporary one]",
)
@click.option(
    "--s3-port",
    metavar="PORT",
    default=9000,
    type=click.IntRange(1, 65000),
    help="The first node's S3 port. Further nodes use the next ports. [default: 9000]",
)
@click.option(
    "--admin-port",
    metavar="PORT",
    default=9400,
    type=click.IntRange(1, 65000),
    help="The first node's admin port. Further nodes use the next ports. [default: 9400]",
)
def demo(nodes: int, data: str | None, s3_port: int, admin_port: int) -> None:
    """Run a whole cluster on this machine until Ctrl-C."""
    code = run_demo(nodes=nodes, data=data, s3_port=s3_port, admin_port=admin_port)
    raise SystemExit(code)


def run_demo(
    *,
    nodes: int = 3,
    data: str | None = None,
    s3_port: int = 9000,
    admin_port: int = 9400,
    walk: Walk | None = None,
) -> int:
    """Run until Ctrl-C or SIGTERM, or until ``walk`` returns a non-negative exit code.

    Call this from the main thread, because children die with the thread that started them. ``walk``
    runs in another thread once all nodes are ready. A node that dies is restarted, unless ``walk``
    killed it. Raises: StartRefused.
    """
    # A thread would load CA certificates during this import, and OpenSSL crashes if the process
    # exits meanwhile.
    preload(["sos.admin.http_client"])
    console = Console(highlight=False, soft_wrap=True)
    directory = data or tempfile.mkdtemp(prefix="sos-demo-")
    try:
        return _run(console, nodes, directory, s3_port, admin_port, walk)
    finally:
        if data is None:
            shutil.rmtree(directory, ignore_errors=True)


def _run(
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
    state_path = os.path.join(directory, DEMO_STATE_FILE)
    is_first = not os.path.exists(state_path)
    problems, _ = check_data_path(os.path.abspath(directory), ())
    if is_first and problems:
        raise StartRefused("; ".join(problems))
    is_new = prepare_directory(directory)
    configs: list[Config] = []
    nodes: list[NodeProcesses] = []
    try:
        configs = demo_configs(count, directory, s3_port, admin_port)
        for config in configs:
            log_path = os.path.join(directory, f"{config.node.name}.log")
            launcher = SystemLauncher(config, log_path=log_path, flags=_PORT_FLAGS)
            launcher.open()
            nodes.append(NodeProcesses(config, launcher, SystemClock()))
    except StartRefused:
        if is_first:
            with suppress(OSError):
                os.unlink(state_path)
            for path in [
                *(config.node.data for config in configs),
                *([directory] if is_new else []),
            ]:
                with suppress(OSError):  # The directory is not empty, or belongs to another user.
                    os.rmdir(path)
        raise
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
        name, console = node.config.node.name, self._control.console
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
            console.print(f"{name} keeps ending with {node.exit_code}: {last_log_line(node)}")
            self._supervision.finish(node.exit_code or 1)
            return
        console.print(f"{name} died ({node.exit_code}); starting it again")
        self._control.start(node)


def _report(control: DemoControl, walk: Walk | None) -> None:
    """Run ``_wait_and_walk`` and end the demo on an error or a closed pipe (`sos demo | head`)."""
    code = 1
    try:
        code = _wait_and_walk(control, walk)
    except (StartRefused, OSError) as error:
        control.console.print(f"sos: {error}")
    finally:  # rich raises SystemExit when the pipe is closed.
        if code >= 0:
            control.finish(code)


def _wait_and_walk(control: DemoControl, walk: Walk | None) -> int:
    """Wait for the nodes, run ``walk``, and return the exit code. Negative means keep running."""
    started = time.monotonic()
    control.wait_ready(*range(1, len(control.nodes) + 1))
    control.console.print(f"ready after {time.monotonic() - started:.1f} s")
    code = -1 if walk is None else walk(control)
    if code >= 0:
        return code
    keys = control.root_keys()
    show_endpoints(
        control.console,
        [node.config for node in control.nodes],
        console_node=_follower(control),
        access_key=keys.access_key,
        secret_key=keys.secret_key,
    )
    return code


def _follower(control: DemoControl) -> Config:
    """A node that does not lead, if there is one. Its console survives a kill of the leader."""
    leader = ""
    with suppress(AdminUnreachable):
        leader = name_of(str(control.status(1).get("leader")))
    configs = [node.config for node in control.nodes]
    return next((config for config in configs if config.node.name != leader), configs[0])


def demo_configs(count: int, directory: str, s3_port: int, admin_port: int) -> list[Config]:
    """One configuration per node. The node ports and the keys are stored in ``directory``."""
    state = _load_or_create_state(count, directory)
    names = [f"n{number}" for number in range(1, count + 1)]
    seeds = ",".join(
        f"{name}=127.0.0.1:{port}" for name, port in zip(names, state.ports, strict=True)
    )
    environment = {k: v for k, v in os.environ.items() if k.startswith(_PASSED_ENV)}
    environment |= {"SOS_CLUSTER_KEY": state.cluster_key, "SOS_MASTER_KEY": state.master_key}
    configs = [
        load(
            {
                "data": os.path.join(directory, name),
                "name": name,
                "seeds": seeds,
                "gateways": "1",
                "s3": f"127.0.0.1:{s3_port + offset}",
                "admin": f"127.0.0.1:{admin_port + offset}",
            },
            environment=environment,
        )
        for offset, name in enumerate(names)
    ]
    return [replace(config, demo_directory=os.path.abspath(directory)) for config in configs]


@dataclass(frozen=True, slots=True, kw_only=True)
class _SavedState:
    """The state that a demo with ``--data`` needs at its next start."""

    cluster_key: str
    master_key: str
    ports: list[int]


def _load_or_create_state(count: int, directory: str) -> _SavedState:
    path = os.path.join(directory, DEMO_STATE_FILE)
    if os.path.exists(path):
        try:
            with open(path, encoding="utf-8") as stream:
                document = json.load(stream)
            state = _SavedState(
                cluster_key=str(document["cluster_key"]),
                master_key=str(document.get("master_key", "")),  # 0.3.0 stored none.
                ports=[int(port) for port in document["ports"]],
            )
        except (OSError, ValueError, KeyError, TypeError) as error:
            raise StartRefused(
                f"{path} cannot be read, and the demo's nodes need the keys and ports "
                "in it: restore the file, or choose another --data"
            ) from error
        if len(state.ports) != count:
            raise StartRefused(
                f"{directory} holds a demo of {len(state.ports)} nodes: start it with "
                f"--nodes {len(state.ports)}, or choose another --data"
            )
    else:
        state = _SavedState(
            cluster_key=secrets.token_hex(32), master_key="", ports=_free_ports(count)
        )
    if not state.master_key:
        state = replace(state, master_key=secrets.token_hex(32))
        write_file(SystemDisk(), directory, DEMO_STATE_FILE, json.dumps(asdict(state)).encode())
    return state


def _free_ports(count: int) -> list[int]:
    """Find free pairs of node and blob ports. A random start keeps concurrent demos apart."""
    start = random.randrange(len(_NODE_PORTS))  # noqa: S311 - no secret
    found: list[int] = []
    for step in range(len(_NODE_PORTS)):
        port = _NODE_PORTS[(start + step) % len(_NODE_PORTS)]
        if _is_free(port) and _is_free(port + 1):
            found.append(port)
            if len(found) == count:
                return found
    raise StartRefused("no free ports between 10000 and 32767 for the traffic between nodes")


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True
