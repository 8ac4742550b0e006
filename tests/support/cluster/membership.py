"""Changes of members on real nodes: the commands, new nodes, and clients that go on meanwhile."""

from __future__ import annotations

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

# After each attempt: about what clients do by themselves.
RETRY_PAUSES_S = (0.1, 0.2, 0.4, 0.8, 1.6, 0.0)
_SIZES = (100, 70 * KIB)


class Said(NamedTuple):
    code: int
    out: str
    err: str


def run_sos(*arguments: str, prefix: tuple[str, ...] = ()) -> subprocess.CompletedProcess[str]:
    """A command on a stopped node's directory, as a person runs it; ``prefix``: what its line begins with."""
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


def member(node: TestNode, *arguments: str) -> Said:
    """What `sos member` says, run in this process: an interpreter's start takes a second here."""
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
        except SystemExit as ended:
            code = ended.code
    assert isinstance(code, int)
    return Said(code=code, out=out.getvalue(), err=err.getvalue())


def member_arguments(node: TestNode, *arguments: str) -> list[str]:
    """A new node has as long to start as everywhere in these tests, unless ``arguments`` say otherwise."""
    command, *rest = arguments
    wait = ("--wait", f"{READY_S:.0f}") if command in ("add", "replace") else ()
    return ["member", command, *wait, *rest, "--admin", f"127.0.0.1:{node.admin_port}"]


def start_member(node: TestNode, *arguments: str) -> subprocess.Popen[str]:
    """`sos member` in a process of its own, for who wants to see its progress."""
    return subprocess.Popen(
        [sys.executable, "-m", "sos", *member_arguments(node, *arguments)],
        env={**os.environ, "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY},
        cwd=REPOSITORY,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def member_done(node: TestNode, *arguments: str) -> str:
    """Its one line on standard output; it must succeed."""
    said = member(node, *arguments)
    assert said.code == 0, said
    return said.out.strip()


def refused(node: TestNode, *arguments: str) -> str:
    """The one line that says why; nothing else is printed."""
    said = member(node, *arguments)
    assert said.code in (1, 2), said
    assert said.err.count("sos: ") == said.err.count("\n") == 1, said
    return said.err


def address_of(node: TestNode) -> str:
    return f"127.0.0.1:{node.node_port}"


class Load:
    """Puts and gets on whatever nodes are named now; 503 and a lost connection are asked again, as a client does."""

    def __init__(self, nodes: Sequence[TestNode], *, is_patient: bool = False) -> None:
        """``is_patient``: beside faults, which may take a majority away for longer than a client tries."""
        self._pauses_s = (0.05,) * 200 if is_patient else RETRY_PAUSES_S
        self.stored: dict[str, bytes] = {}
        self.failures: list[str] = []
        self.retries = 0
        self._ports = [node.s3_port for node in nodes]
        self._is_over = False
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()))

    def use(self, nodes: Sequence[TestNode]) -> None:
        """From the next request on."""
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
                    self.failures.append(f"GET {key}: other bytes")
            count += 1
            await asyncio.sleep(0.02)  # a small load: the machine is shared

    async def _until_done(self, method: str, key: str, body: bytes) -> bytes | None:
        for attempt, pause_s in enumerate(self._pauses_s):
            ports = self._ports
            connection = Connection("127.0.0.1", ports[attempt % len(ports)], ROOT)
            try:
                answer = await connection.request(method, f"/{BUCKET}/{key}", body=body)
            except (ConnectionLost, TimeoutError):
                answer = None
            finally:
                connection.close()
            if answer is not None and answer.status == 200:
                return answer.body
            if answer is not None and answer.status != 503:
                self.failures.append(f"{method} {key}: {answer.status} {answer.body[:300]!r}")
                return None
            self.retries += 1
            await asyncio.sleep(pause_s)
        self.failures.append(f"{method} {key}: no answer in {len(self._pauses_s)} attempts")
        return None


# --- one change, with what an operator does around it ---------------------------------------------------------
def join(cluster: Cluster, name: str) -> TestNode:
    """Start a new node beside those that run, and wait with `sos member add` until it is a member in sync."""
    asked = cluster.nodes[0]
    new = cluster.new_node(name, join=cluster.nodes)
    cluster.start_node(new)
    assert name in member_done(asked, "add", f"{name}={address_of(new)}")
    cluster.wait_ready([new])
    return new


def remove(cluster: Cluster, node: TestNode, *, asked: TestNode) -> None:
    """It is told that it is out, and ends with a code of its own."""
    assert "no member" in member_done(asked, "remove", node.name)
    wait_removed(cluster, node)


def wait_removed(cluster: Cluster, node: TestNode) -> None:
    """Until it has ended by itself; it leaves ``cluster.nodes``."""
    assert node.process is not None
    assert node.process.wait(timeout=20) == EXIT_REMOVED
    node.process = None
    assert "was removed from the cluster" in node.log_path.read_text()
    cluster.nodes.remove(node)


def replace(cluster: Cluster, old: TestNode, name: str) -> TestNode:
    """Put a new node in the place of ``old`` by one command."""
    asked = next(node for node in cluster.nodes if node is not old)
    new = cluster.new_node(name, join=[node for node in cluster.nodes if node is not old])
    new.origin += ("--membership-admit", "manual")
    cluster.start_node(new)
    said = member_done(asked, "replace", old.name, f"{name}={address_of(new)}")
    assert said.startswith("done: "), said
    wait_removed(cluster, old)
    cluster.wait_ready([new])
    return new


def move(cluster: Cluster, node: TestNode) -> None:
    """Stop a node, tell the others its new address, start it there."""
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
