"""Starts real nodes with `sos serve`, and monitors, kills, pauses and restarts them by pid.

The harness extends ``sos.testing.Cluster`` with the fork server, failpoints, other releases and
changing membership. Its nodes have no proxies: network faults come from ``tests.support.faults``.

Every wait polls a condition until a deadline. A failed wait shows the tail of each node's log.
"""

import os
import signal
import subprocess
import sys
from asyncio import CancelledError
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from types import TracebackType
from typing import Final

from sos import testing
from sos.host.platform import can_supervise
from sos.host.process.running import child_pids, is_alive
from sos.testing._cluster import poll_intervals_s, seed_list
from sos.testing._node import Node
from sos.tools.checkers.prove import processes
from tests.support.check.cpu_meter import CPU_METER
from tests.support.cluster.fork_server import FORK_SERVERS, ForkedProcess
from tests.support.faults.points import armed
from tests.support.ports import REFUSED_BY_MINIO, own_ports
from tests.support.unreached import Unreached

__all__ = [
    "Cluster",
    "TestNode",
    "child_pids",
    "command_line",
    "free_ports",
    "is_alive",
    "poll_intervals_s",
]

REPOSITORY: Final = Path(__file__).parents[3]
CLUSTER_KEY: Final = "test-cluster-key-0123456789"
MASTER_KEY: Final = bytes(range(100, 132)).hex()  # A node has it only if a test passes it.
ROOT_ACCESS_KEY: Final = "SOSTESTROOTKEY"
ROOT_SECRET_KEY: Final = "test-root-secret-key-0123456789"
# Up to eight test runs may share two cores. Outside Linux, each start also imports the server.
READY_S: Final = 40.0 if can_supervise() else 150.0
# Tests inject disk faults into the same node many times a minute, so these delays are short.
_TEST_MODE: Final = {
    "SOS_TEST_MODE": "1",
    "SOS_TEST_ALONE_S": "0.1",
    "SOS_TEST_DISK_CALM_S": "0.001",
    # Tests edit the catalogs of killed nodes, so a busy disk must not choose their mode by chance.
    "SOS_TEST_SLOW_SYNC_S": os.environ.get("SOS_TEST_SLOW_SYNC_S", "3600"),
}
# These look free until their nodes start, so two clusters of one test could get the same port.
_recent_ports: deque[int] = deque(maxlen=32)


def free_ports(count: int, *, in_a_row: int = 1, beside: Sequence[int] = ()) -> list[int]:
    """Like ``processes.free_ports``, but limited to the port range of this test run."""
    first, last = own_ports()
    taken = [*beside, *_recent_ports, REFUSED_BY_MINIO]
    found = processes.free_ports(count, in_a_row=in_a_row, beside=taken, first=first, last=last)
    _recent_ports.extend(port + step for port in found for step in range(0, in_a_row, 2))
    return found


def free_demo_ports() -> tuple[int, int]:
    """Return the first S3 port and the first admin port for `sos demo`.

    The three nodes of the demo use consecutive ports from each of them.
    """
    (first,) = free_ports(1, in_a_row=6)
    return first, first + 3


@dataclass(kw_only=True)
class TestNode(Node):
    """A node whose command line, program and processes a test can control."""

    __test__ = False
    children_exit_s = 5.0

    flags: list[str] = field(default_factory=list)
    # The flags that select the node's cluster. The default is the seed list.
    origin: tuple[str, ...] = ()
    program: Path = REPOSITORY  # The source tree that the node runs.
    prefix: tuple[str, ...] = ()  # A wrapper command, which must exec the node.
    process: subprocess.Popen[bytes] | ForkedProcess | None = None

    @property
    def endpoint(self) -> str:
        return f"http://{self.host}:{self.s3_port}"

    @property
    def blob_disks(self) -> list[Path]:
        """The values of the node's ``--blob-dir`` flags."""
        return [Path(path) for flag, path in pairwise(self.flags) if flag == "--blob-dir"]

    @property
    def blob_directories(self) -> list[Path]:
        return [self.data / "blobs", *self.blob_disks]

    def log_alarms(self, count: int = 5) -> str:
        """Return the last log lines whose level is not "info"."""
        lines = self.log_path.read_text(errors="replace").splitlines()
        return "\n".join([line for line in lines if '"level": "info"' not in line][-count:])

    def is_ready(self) -> bool:
        return self.admin("/readyz", timeout_s=5.0)[0] == 200

    def kill(self) -> None:
        if self.process is not None and self.process.poll() is None:
            CPU_METER.add_orphans(self.children().values())
        super().kill()

    def children(self) -> dict[str, int]:
        """Return the pids of the node's children from /proc, keyed "core", "gateway-0" and so
        on.
        """
        if self.process is None or not can_supervise():
            return {}
        found: dict[str, int] = {}
        gateways = 0
        for pid in child_pids(self.process.pid):
            command = command_line(pid)
            if {"sos.core", "sos.node.core_main"} & {*command}:
                found["core"] = pid
            elif {"sos.admin", "sos.node.admin_main"} & {*command}:
                found["admin"] = pid
            elif {"sos.gateway", "sos.node.gateway"} & {*command}:
                found[f"gateway-{gateways}"] = pid
                gateways += 1
        return found


def command_line(pid: int) -> list[str]:
    """Return the arguments of a process, followed by its name in the process table.

    The name is needed because a forked process keeps the arguments of its parent.
    """
    try:
        arguments = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
        return [*arguments, Path(f"/proc/{pid}/comm").read_text().strip()]
    except OSError:
        return []


class Cluster(testing.Cluster):
    """A cluster of ``count`` nodes. Nothing runs until ``start`` is called.

    On exit, the context manager kills every process.
    """

    def __init__(
        self,
        directory: Path,
        *,
        count: int = 3,
        environment: Mapping[str, str] | None = None,
        flags: Sequence[str] = (),
        test_mode: bool = True,
    ) -> None:
        super().__init__(count)
        self._access_key, self._secret_key = ROOT_ACCESS_KEY, ROOT_SECRET_KEY
        self.directory = directory
        node_ports = free_ports(count, in_a_row=2)
        others = free_ports(2 * count, beside=node_ports)
        self.nodes = self._nodes = [
            TestNode(
                name=f"n{number + 1}",
                data=directory / f"n{number + 1}",
                node_port=node_ports[number],
                s3_port=others[2 * number],
                admin_port=others[2 * number + 1],
                flags=list(flags),
            )
            for number in range(count)
        ]
        self._founders = list(self.nodes)
        self._endpoint_ports = [node.s3_port for node in self.nodes]
        self.variables = {
            "SOS_CLUSTER_KEY": CLUSTER_KEY,
            "SOS_ROOT_ACCESS_KEY": ROOT_ACCESS_KEY,
            "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY,
            **(_TEST_MODE if test_mode else {}),
            **(environment or {}),
        }

    def __enter__(self) -> Cluster:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is not None and not isinstance(error, (KeyboardInterrupt, CancelledError)):
            sys.stderr.write(self.describe())
        for node in self.nodes:
            if node.process is not None:
                if can_supervise():
                    node.signal_children(signal.SIGCONT)
                node.kill()
        super().__exit__(kind, error, trace)

    # --- starting, stopping and waiting -----------------------------------------------------------
    @property
    def seeds(self) -> str:
        """The seed list: the names and addresses of the founding members."""
        return seed_list(self._founders)

    def arguments(self, node: TestNode) -> list[str]:
        """Return the arguments of the `sos serve` command for ``node``."""
        return [
            *self._arguments(node, node.origin or ("--seeds", self.seeds)),
            *("--gateways", os.environ.get("SOS_TEST_GATEWAYS", "1"), *node.flags),
        ]

    def new_node(self, name: str, *, join: Sequence[TestNode]) -> TestNode:
        """Add a node that will join through the nodes in ``join``. The node is not started."""
        # A node that is stopped or still starting does not hold its ports.
        taken = [p for one in self.nodes for p in (one.node_port, one.s3_port, one.admin_port)]
        (port,) = free_ports(1, in_a_row=2, beside=taken)
        s3_port, admin_port = free_ports(2, beside=[*taken, port])
        addresses = ",".join(f"{node.host}:{node.node_port}" for node in join)
        node = TestNode(
            name=name,
            data=self.directory / name,
            node_port=port,
            s3_port=s3_port,
            admin_port=admin_port,
            origin=("--join", addresses, "--listen", f"127.0.0.1:{port}"),
        )
        self.nodes.append(node)
        return node

    def environment(self, node: TestNode) -> dict[str, str]:
        inherited = {k: v for k, v in os.environ.items() if not k.startswith("SOS_")}
        variables = {**inherited, **self.variables, **node.environment}
        if "SOS_FAILPOINTS" in variables:
            variables["SOS_FAILPOINTS"] = armed(variables["SOS_FAILPOINTS"])
        return variables

    def start_node(self, node: TestNode) -> None:
        """Start one node without waiting for it to become ready."""
        assert node.process is None
        node.data.parent.mkdir(parents=True, exist_ok=True)
        arguments, variables = self.arguments(node), self.environment(node)
        if FORK_SERVERS.are_used and not node.prefix and node.program == REPOSITORY:
            node.log_path.touch()
            node.process = FORK_SERVERS.of(node.name).start(arguments, variables, node.log_path)
            return
        with node.log_path.open("ab") as log:
            node.process = subprocess.Popen(
                [*node.prefix, sys.executable, "-m", "sos", *arguments],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=node.program,
                env=variables,
            )

    def start(self, *, ready_s: float = READY_S) -> None:
        """Start all nodes and wait until each serves linearizable requests."""
        for node in self.nodes:
            self.start_node(node)
        self.wait_ready(deadline_s=ready_s)

    def stop_node(self, node: TestNode, *, deadline_s: float = 15.0) -> int:
        """Stop ``node`` with SIGTERM and return its exit code."""
        assert node.process is not None
        node.process.terminate()
        code = node.process.wait(timeout=deadline_s)
        node.process = None
        return code

    def wait_ready(
        self, nodes: Sequence[TestNode] | None = None, *, deadline_s: float = READY_S
    ) -> None:
        """Wait until /readyz returns 200 on each of ``nodes``, by default on all nodes."""
        for node in nodes or self.nodes:
            self.wait(node.is_ready, f"{node.name} is ready", deadline_s=deadline_s)

    def leader(self, *, deadline_s: float = 20.0) -> TestNode:
        """Wait for a node that is ready and reports itself as the leader, and return it."""
        return self.wait(
            lambda: next((node for node in self.nodes if node.is_leader()), None),
            "there is a leader",
            deadline_s=deadline_s,
        )

    def wait[Found](
        self, condition: Callable[[], Found | None], what: str, *, deadline_s: float = 20.0
    ) -> Found:
        """Poll ``condition`` and return its first true value.

        Raises ``Unreached`` with the log tails if a node exits or the deadline passes.
        """
        try:
            return self._wait(condition, what, deadline_s)
        except testing.ClusterError as error:
            raise Unreached(str(error)) from None

    def wait_in_sync(self, *, deadline_s: float = 60.0) -> None:
        """Wait until the leader reports every member as in sync."""

        def all_in_sync() -> bool:
            status = self.leader().status()
            return status is not None and all(m["in_sync"] for m in status["members"])

        self.wait(all_in_sync, "every member is in sync", deadline_s=deadline_s)

    @contextmanager
    def paused(self, node: TestNode) -> Iterator[None]:
        """Suspend every process of ``node`` with SIGSTOP for the duration of the block."""
        node.signal_children(signal.SIGSTOP)
        try:
            yield
        finally:
            node.signal_children(signal.SIGCONT)

    def describe(self) -> str:
        """Return the tail of each node's log."""
        return self._describe()
