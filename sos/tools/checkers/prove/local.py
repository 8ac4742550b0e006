"""Runs three SOS nodes on this machine, using only their command line and admin port."""

import asyncio
import json
import os
import secrets
import shutil
import ssl
import subprocess
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from copy import replace
from pathlib import Path
from typing import Any

from msgspec import Struct

from sos.host.process.child import child_command
from sos.host.process.running import is_alive, signal_tree
from sos.host.storage.mounts import enter_private_mounts, mount_small_disk, unmount
from sos.tools.checkers.prove.client import Connection, ConnectionLost, Credentials
from sos.tools.checkers.prove.links import Links
from sos.tools.checkers.prove.processes import reserve_ports
from sos.tools.checkers.prove.s3 import Endpoint, parse_endpoint

NODES = 3
_SMALL_DISK_BYTES = 128 * 1024 * 1024
_READY_S = 90.0
_ASK_S = 5.0
_LOOK_S = 0.05


class NodeNotReady(Exception):
    """A node did not reach the expected state before the deadline."""


class LocalNode(Struct, kw_only=True):
    """One node's ports, files and process."""

    name: str
    data: Path
    node_port: int
    s3_port: int
    admin_port: int
    process: subprocess.Popen[bytes] | None = None
    environment: dict[str, str] = {}
    has_small_disk: bool = False

    @property
    def log_path(self) -> Path:
        return self.data.with_suffix(".log")

    def signal(self, number: int) -> None:
        """Send a signal to every process of the node."""
        assert self.process is not None
        signal_tree(self.process.pid, number)

    async def ask(self, path: str, *, timeout_s: float = _ASK_S) -> tuple[int, str]:
        """Return the status and body of a GET on the admin port, or (0, "") without a response."""
        connection = Connection(
            "127.0.0.1", self.admin_port, Credentials(access_key="", secret_key="")
        )
        try:
            answer = await connection.request("GET", path, timeout_s=timeout_s)
        except ConnectionLost, TimeoutError:
            return 0, ""
        finally:
            connection.close()
        return answer.status, answer.body.decode(errors="replace")

    async def is_ready(self) -> bool:
        return (await self.ask("/readyz"))[0] == 200

    async def status(self) -> dict[str, Any]:
        """Return the node's status document, or an empty one if the node does not respond."""
        code, body = await self.ask("/status")
        document: dict[str, Any] = json.loads(body) if code == 200 else {}
        return document


class LocalCluster:
    """A local cluster. Create it in the main thread.

    Its addresses and keys are available at once, but nothing runs before ``start``.
    """

    def __init__(self) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="sos-prove-"))
        # Another program could otherwise take a port while its node is starting or killed.
        self._reserved = ExitStack()
        ports = [self._reserved.enter_context(reserve_ports(4)) for _ in range(NODES)]
        self.nodes = [
            LocalNode(
                name=f"n{n}", data=self.directory / f"n{n}", node_port=port,
                s3_port=port + 2, admin_port=port + 3,
            )
            for n, port in enumerate(ports, 1)
        ]  # fmt: skip
        self.links = Links()
        self.credentials = Credentials(access_key="SOSPROVE", secret_key=secrets.token_hex(20))
        self._cluster_key = secrets.token_hex(32)
        self.why_no_small_disk = self._mount_small_disk(self.nodes[-1])

    def endpoints(self) -> tuple[Endpoint, ...]:
        tls = ssl.create_default_context()
        urls = [f"http://127.0.0.1:{node.s3_port}" for node in self.nodes]
        return tuple(replace(parse_endpoint(url, tls), refuses_by_503=True) for url in urls)

    def _mount_small_disk(self, node: LocalNode) -> str:
        """Give the node a disk that can be filled. Returns "" on success, or else the reason."""
        node.data.mkdir()
        try:
            enter_private_mounts()
            mount_small_disk(node.data, _SMALL_DISK_BYTES)
        except OSError as error:
            return (
                f"a small file system cannot be mounted ({(error.strerror or str(error)).lower()})"
            )
        node.has_small_disk = True
        return ""

    # --- starting and stopping ---
    async def start(self) -> None:
        """Start all nodes, each behind its own proxies. Raises: NodeNotReady."""
        ports = {node.name: node.node_port for node in self.nodes}
        for node in self.nodes:
            node.environment = await self.links.lay(node.name, ports)
            self.start_node(node)
        await self.wait_ready()

    def start_node(self, node: LocalNode) -> None:
        """Start a node without waiting for it. The node dies with this process."""
        seeds = ",".join(f"{seed.name}=127.0.0.1:{seed.node_port}" for seed in self.nodes)
        command = [
            *child_command("sos", "serve"),
            *("--data", str(node.data), "--name", node.name, "--seeds", seeds, "--gateways", "1"),
            *("--s3", f"127.0.0.1:{node.s3_port}", "--admin", f"127.0.0.1:{node.admin_port}"),
        ]
        inherited = {k: v for k, v in os.environ.items() if not k.startswith("SOS_")}
        own = {
            "SOS_CLUSTER_KEY": self._cluster_key,
            "SOS_ROOT_ACCESS_KEY": self.credentials.access_key,
            "SOS_ROOT_SECRET_KEY": self.credentials.secret_key,
            "SOS_TEST_MODE": "1",  # allows the dial addresses to be overridden
            "SOS_TEST_ALONE_S": "0.01",  # a new cluster has no former peers to wait for
        }
        with node.log_path.open("ab") as log:
            node.process = subprocess.Popen(  # noqa: S603 - our own command line
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                env={**inherited, **own, **node.environment},
            )  # fmt: skip

    async def kill(self, node: LocalNode) -> None:
        """Send SIGKILL, and wait until the process is dead."""
        assert node.process is not None
        node.process.kill()
        await asyncio.to_thread(node.process.wait)
        assert not is_alive(node.process.pid)

    async def stop(self) -> None:
        """Stop all nodes and remove their files. This may be called at any time."""
        for node in self.nodes:
            if node.process is not None:
                node.process.kill()
                node.process.wait()
            if node.has_small_disk:
                unmount(node.data)
        await self.links.close()
        self._reserved.close()
        shutil.rmtree(self.directory, ignore_errors=True)

    # --- waiting ---
    async def wait_ready(self, nodes: Sequence[LocalNode] = ()) -> None:
        """Wait until each node serves linearizable requests. Raises: NodeNotReady."""
        for node in nodes or self.nodes:
            await self.wait(node.is_ready, f"{node.name} to be ready", node)

    async def wait_in_sync(self) -> None:
        """Wait until a leader reports every member as in sync. Raises: NodeNotReady."""

        async def all_in_sync() -> bool:
            leader = await self.leader()
            status = await leader.status() if leader is not None else {}
            members = status.get("members", [])
            return len(members) == NODES and all(m["in_sync"] for m in members)

        await self.wait(all_in_sync, "all members to be in sync", self.nodes[0])

    async def leader(self) -> LocalNode | None:
        """Return the node that is ready and reports itself as the leader."""
        for node in self.nodes:
            status = await node.status()
            if status and status["ready"] and status["leader"] == status["node"]:
                return node
        return None

    async def wait(
        self, condition: Callable[[], Awaitable[bool]], what: str, node: LocalNode
    ) -> None:
        """Wait for ``condition``. Raises: NodeNotReady, with the last line of the node's log."""
        end = time.monotonic() + _READY_S
        while not await condition():
            if time.monotonic() > end:
                log = node.log_path.read_text(errors="replace").strip().splitlines()[-1:]
                raise NodeNotReady(
                    f"timed out after {_READY_S:.0f} s waiting for {what}; {node.name} log: {log}"
                )
            await asyncio.sleep(_LOOK_S)
