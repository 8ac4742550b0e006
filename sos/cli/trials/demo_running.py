"""What a running `sos demo` offers to a script, and prints once its nodes are ready."""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from rich.console import Console

from sos.admin.client import AdminUnreachable, send_request
from sos.admin.operations.public import STATUS_PATH
from sos.base.names.node_id import name_of
from sos.cli.trials.demo_examples import show_endpoints
from sos.config.model import Config
from sos.config.root_keys_file import RootPair, read_file
from sos.net.address import Address

READY_S_MAX: Final = 120.0


class RunningDemo(ABC):
    """The nodes of a demo, counted from 1."""

    def __init__(self, configs: list[Config], console: Console) -> None:
        self.configs = configs
        self.console = console

    @abstractmethod
    def kill(self, number: int) -> None:
        """Kill every process of the node. It stays down until ``restart_node``."""

    @abstractmethod
    def restart_node(self, number: int) -> None:
        """Start the node if it is down, without waiting until it is ready."""

    @abstractmethod
    def wait_ready(self, *numbers: int) -> None:
        """Wait until the nodes serve linearizable requests. Raises: StartRefused."""

    def endpoint(self, number: int) -> Address:
        """The S3 address of node ``number``, counted from 1."""
        return self.configs[number - 1].s3.listen

    def root_keys(self) -> RootPair:
        """The cluster's root keys, from the first node that has them: a stopped one does not."""
        for config in self.configs[:-1]:
            with suppress(FileNotFoundError):
                return read_file(config.node.data)
        return read_file(self.configs[-1].node.data)

    def status(self, number: int) -> dict[str, object]:
        """The JSON of `sos status` of the node. Raises: AdminUnreachable."""
        body: dict[str, object] = send_request(
            self.configs[number - 1].admin.listen, "GET", STATUS_PATH
        ).body
        return body


Walk = Callable[[RunningDemo], int]


def wait_and_walk(control: RunningDemo, walk: Walk | None) -> int:
    """Wait for the nodes, run ``walk``, and return its exit code, or -1 without a ``walk``.

    A negative code means that the demo keeps running. Its endpoints and root keys are then printed.
    """
    started = time.monotonic()
    control.wait_ready(*range(1, len(control.configs) + 1))
    control.console.print(f"ready after {time.monotonic() - started:.1f} s")
    code = -1 if walk is None else walk(control)
    if code >= 0:
        return code
    keys = control.root_keys()
    show_endpoints(
        control.console,
        control.configs,
        console_node=_follower(control),
        access_key=keys.access_key,
        secret_key=keys.secret_key,
    )
    return code


def _follower(control: RunningDemo) -> Config:
    """A node that does not lead, if there is one. Its console survives a kill of the leader."""
    leader = ""
    with suppress(AdminUnreachable):
        leader = name_of(str(control.status(1).get("leader")))
    configs = control.configs
    return next((config for config in configs if config.node.name != leader), configs[0])


def exit_reason(config: Config) -> str:
    """Return the last error line of a node's log, or else its last line. It may be empty."""
    path = Path(config.node.data).parent / f"{config.node.name}.log"
    try:
        lines = path.read_text("utf-8", errors="replace").strip().splitlines()
    except OSError:
        return ""
    errors = [line for line in lines if line.startswith("sos: ")]
    return (errors or lines or [""])[-1]
