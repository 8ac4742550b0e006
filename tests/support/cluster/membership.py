"""Membership changes on real nodes: `sos member` commands, new nodes and background load."""

import asyncio
import io
import os
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from typing import NamedTuple
from unittest import mock

from sos.base.errors import EXIT_REMOVED
from sos.cli.main import main
from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.nodes import (
    READY_S,
    REPOSITORY,
    ROOT_SECRET_KEY,
    Cluster,
    TestNode,
    free_ports,
)
from tests.support.cluster.objects import BUCKET, KIB, ROOT, content
from tests.support.s3.load_client import Connection, ConnectionLost

# The delay after each attempt. It approximates the default back-off of S3 clients.
RETRY_PAUSES_S = (0.1, 0.2, 0.4, 0.8, 1.6, 0.0)
_SIZES = (100, 70 * KIB)


class CommandResult(NamedTuple):
    code: int
    out: str
    err: str


def run_sos(*arguments: str, prefix: tuple[str, ...] = ()) -> subprocess.CompletedProcess[str]:
    """Run an offline `sos` command on the data directory of a stopped node.

    ``prefix`` is a wrapper command that is prepended to the command line.
    """
    if FORK_SERVERS.are_used and not prefix and (directory := Path(arguments[1])).is_dir():
        return FORK_SERVERS.of(directory.name).run(*arguments, timeout_s=120)
    return subprocess.run(
        [*prefix, sys.executable, "-m", "sos", *arguments],
        capture_output=True,
        text=True,
        cwd=REPOSITORY,
        timeout=60 if prefix else 120,
        check=False,
    )


def member(node: TestNode, *arguments: str) -> CommandResult:
    """Run `sos member` in this process, which saves the second that an interpreter needs to
    start.
    """
    out, err = io.StringIO(), io.StringIO()
    code: object = None
    with (
        mock.patch.object(sys, "argv", ["sos", *member_arguments(node, *arguments)]),
        mock.patch.dict(os.environ, {"SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY}),
        redirect_stdout(out),
        redirect_stderr(err),
    ):
        try:
            main()
        except SystemExit as exit_request:
            code = exit_request.code
    assert isinstance(code, int)
    return CommandResult(code=code, out=out.getvalue(), err=err.getvalue())


def member_arguments(node: TestNode, *arguments: str) -> list[str]:
    """Build the arguments of `sos member`.

    A new node gets ``READY_S`` to start, unless ``arguments`` contain their own ``--wait``.
    """
    command, *rest = arguments
    wait = ("--wait", f"{READY_S:.0f}") if command in ("add", "replace") else ()
    return ["member", command, *wait, *rest, "--admin", f"127.0.0.1:{node.admin_port}"]


def start_member(node: TestNode, *arguments: str) -> subprocess.Popen[str]:
    """Start `sos member` as a subprocess, so that the caller can watch its progress."""
    return subprocess.Popen(
        [sys.executable, "-m", "sos", *member_arguments(node, *arguments)],
        env={**os.environ, "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY},
        cwd=REPOSITORY,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def member_done(node: TestNode, *arguments: str) -> str:
    """Run `sos member`, assert that it succeeds, and return its standard output."""
    result = member(node, *arguments)
    assert result.code == 0, result
    return result.out.strip()


def refused(node: TestNode, *arguments: str) -> str:
    """Run `sos member`, assert that it fails with a one-line error, and return that line."""
    result = member(node, *arguments)
    assert result.code in (1, 2), result
    assert result.err.count("sos: ") == result.err.count("\n") == 1, result
    return result.err


def address_of(node: TestNode) -> str:
    return f"127.0.0.1:{node.node_port}"


class Load:
    """Background PUT and GET load on a set of nodes that may change.

    Like an S3 client, the load retries after a 503 response or a lost connection.
    """

    def __init__(self, nodes: Sequence[TestNode], *, is_patient: bool = False) -> None:
        """``is_patient`` allows more retries, for faults that cause a long loss of quorum."""
        self._pauses_s = (0.05,) * 200 if is_patient else RETRY_PAUSES_S
        self.stored: dict[str, bytes] = {}
        self.failures: list[str] = []
        self.retries = 0
        self._ports = [node.s3_port for node in nodes]
        self._is_over = False
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()))

    def use(self, nodes: Sequence[TestNode]) -> None:
        """Send subsequent requests to ``nodes``."""
        self._ports = [node.s3_port for node in nodes]

    def __enter__(self) -> Load:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over = True
        self._thread.join()

    async def _run(self) -> None:
        await asyncio.gather(*(self._worker(number) for number in range(3)))

    async def _worker(self, number: int) -> None:
        count = 0
        while not self._is_over:
            key = f"w{number}-{count}"
            body = content(key, _SIZES[count % 2])
            if await self._until_done("PUT", key, body) == b"":
                self.stored[key] = body
                if await self._until_done("GET", key, b"") != body:
                    self.failures.append(f"GET {key}: wrong body")
            count += 1
            await asyncio.sleep(0.02)  # Keep the load light, because the machine is shared.

    async def _until_done(self, method: str, key: str, body: bytes) -> bytes | None:
        for attempt, pause_s in enumerate(self._pauses_s):
            ports = self._ports
            connection = Connection("127.0.0.1", ports[attempt % len(ports)], ROOT)
            try:
                response = await connection.request(method, f"/{BUCKET}/{key}", body=body)
            except ConnectionLost, TimeoutError:
                response = None
            finally:
                connection.close()
            if response is not None and response.status == 200:
                return response.body
            if response is not None and response.status != 503:
                self.failures.append(f"{method} {key}: {response.status} {response.body[:300]!r}")
                return None
            self.retries += 1
            await asyncio.sleep(pause_s)
        self.failures.append(f"{method} {key}: no success in {len(self._pauses_s)} attempts")
        return None


# --- complete operator procedures for one membership change ---------------------------------------
def join(cluster: Cluster, name: str) -> TestNode:
    """Start a new node, and wait with `sos member add` until it is a member and in sync."""
    asked = cluster.nodes[0]
    new = cluster.new_node(name, join=cluster.nodes)
    cluster.start_node(new)
    assert name in member_done(asked, "add", f"{name}={address_of(new)}")
    cluster.wait_ready([new])
    return new


def remove(cluster: Cluster, node: TestNode, *, asked: TestNode) -> None:
    """Remove ``node`` through the node ``asked``, and wait until it exits with ``EXIT_REMOVED``."""
    assert "not a member" in member_done(asked, "remove", node.name)
    wait_removed(cluster, node)


def wait_removed(cluster: Cluster, node: TestNode) -> None:
    """Wait until the removed ``node`` exits, and drop it from ``cluster.nodes``."""
    assert node.process is not None
    assert node.process.wait(timeout=20) == EXIT_REMOVED
    node.process = None
    assert "was removed from the cluster" in node.log_path.read_text()
    cluster.nodes.remove(node)


def replace(cluster: Cluster, old: TestNode, name: str) -> TestNode:
    """Replace ``old`` with a new node by one `sos member replace` command."""
    asked = next(node for node in cluster.nodes if node is not old)
    new = cluster.new_node(name, join=[node for node in cluster.nodes if node is not old])
    new.origin += ("--membership-admit", "manual")
    cluster.start_node(new)
    result = member_done(asked, "replace", old.name, f"{name}={address_of(new)}")
    assert result.startswith("done: "), result
    wait_removed(cluster, old)
    cluster.wait_ready([new])
    return new


def move(cluster: Cluster, node: TestNode) -> None:
    """Stop ``node``, register a new address with `sos member move`, and restart it there."""
    asked = next(other for other in cluster.nodes if other is not node)
    old = address_of(node)
    assert cluster.stop_node(node) == 0
    (node.node_port,) = free_ports(1, in_a_row=2, beside=[n.node_port for n in cluster.nodes])
    assert address_of(node) in member_done(asked, "move", node.name, address_of(node))
    node.origin = ("--join", address_of(asked), "--listen", address_of(node))
    cluster.start_node(node)
    cluster.wait_ready([node])
    cluster.wait_in_sync()
    assert old not in member_done(asked, "list")
