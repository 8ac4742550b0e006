"""The processes of a store on this machine."""

import asyncio
import os
import secrets
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from benchmarks.usage import process_tree
from sos.admin.client import send_request
from sos.host.process.child import die_with_parent
from sos.net.address import Address
from sos.shared.redundancy import Scheme
from sos.tools.checkers.bench.client import Client, RequestFailed, make_bodies
from sos.tools.checkers.bench.plan import Store
from sos.tools.checkers.prove.client import Credentials
from sos.tools.checkers.prove.s3 import Endpoint

POLL_S: Final = 0.25
WAIT_S: Final = 120.0
BUCKET: Final = "ready"  # ``LocalStore.wait_ready`` creates it.
WEBSITE_BUCKET: Final = "live"
_RESTARTS_MAX: Final = 6


class StartFailed(Exception):
    """A store cannot be started."""


class Layout(NamedTuple):
    """The shape of a store. Only a single node can have several drives."""

    nodes: int
    drives: int = 1
    scheme: Scheme | None = None  # The erasure code of SOS. MinIO gets the same parity.
    has_master_key: bool = False
    has_website: bool = False  # SOS and Garage then serve each bucket as BUCKET.localhost.
    has_blob_dir: bool = False  # A node of SOS then keeps only its blobs in its usual directory.

    def __str__(self) -> str:
        if self.drives > 1:
            return f"{self.drives} drives"
        return "1 node" if self.nodes == 1 else f"{self.nodes} nodes"


async def until(condition: Callable[[], bool], what: str, wait_s: float = WAIT_S) -> None:
    """Poll ``condition`` in a thread. Raises: RequestFailed, after ``wait_s``."""
    deadline_s = time.monotonic() + wait_s
    while not await asyncio.to_thread(condition):
        if time.monotonic() > deadline_s:
            raise RequestFailed(f"timed out while waiting until {what}")
        await asyncio.sleep(POLL_S)


class LocalStore:
    """Holds a store's files, keys and processes.

    ``ports`` yields the first of several free ports in a row, three for each drive.
    """

    def __init__(self, name: str, directory: Path, ports: Iterator[int], layout: Layout) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.name = name
        self.directory = directory
        self.layout = layout
        self.nodes = layout.nodes
        self.version = ""
        self.durability = ""  # How many copies the store writes, and whether it syncs them.
        self.last_error = ""
        self.outside_files: list[Path] = []  # Files that the nodes create outside ``directory``.
        self.host = "127.0.0.1"
        self.keys = Credentials(  # Garage requires this form.
            access_key=f"GK{secrets.token_hex(12)}", secret_key=secrets.token_hex(32)
        )
        self.cluster_key = secrets.token_hex(32)
        self._ports = ports
        self.s3_ports = self.take_ports()
        self.website_ports = self.take_ports() if layout.has_website else []
        self.admin_ports: list[int] = []
        self.prefixes: dict[int, tuple[str, ...]] = {}  # Wrapper commands, by node.
        self._processes: list[subprocess.Popen[bytes]] = []
        self._commands: list[tuple[list[str], dict[str, str]]] = []
        self._restarts = 0

    def take_ports(self) -> list[int]:
        """Return one unused port for each node."""
        return [next(self._ports) for _ in range(self.nodes)]

    def data_directory(self, node: int) -> Path:
        return self.directory / (f"data{node}" if self.layout.has_blob_dir else f"n{node}")

    def as_store(self) -> Store:
        endpoints = tuple(
            Endpoint(name=f"http://{self.host}:{port}", host=self.host, port=port)
            for port in self.s3_ports
        )
        return Store(name=self.name, endpoints=endpoints, credentials=self.keys)

    @property
    def is_sos(self) -> bool:
        return bool(self.admin_ports)

    def client(self, node: int = 0, *, size_bytes: int = 0) -> Client:
        return Client(self.as_store().endpoints[node], self.keys, BUCKET, size_bytes=size_bytes)

    def admin_address(self, node: int = 0) -> Address:
        return Address(host=self.host, port=self.admin_ports[node])

    def status(self, node: int = 0) -> Mapping[str, Any]:
        """Return the status document of a node of SOS."""
        return send_request(self.admin_address(node), "GET", "/status").body

    def pids(self) -> list[int]:
        return [pid for process in self._processes for pid in process_tree(process.pid)]

    def start_node(self, *command: object, variables: Mapping[str, str]) -> None:
        """Start the next node. It does not receive Ctrl-C, and it dies with this process."""
        self._commands.append((list(map(str, command)), self._environment(variables)))
        self._processes.append(self._spawn(len(self._processes)))

    async def run(
        self, *command: object, variables: Mapping[str, str] | None = None, timeout_s: float = 60
    ) -> str:
        """Run a command to its end, and return its output. Raises: StartFailed."""
        done = await asyncio.to_thread(
            subprocess.run,
            list(map(str, command)),
            cwd=self.directory,
            env=self._environment(variables or {}),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=timeout_s,
        )
        if done.returncode:
            cause = (done.stderr or done.stdout).strip()[-300:]
            raise StartFailed(f"{Path(str(command[0])).name} failed: {cause}")
        return done.stdout.strip()

    async def wait_ready(self) -> None:
        """Wait until each node has stored and returned an object. Raises: StartFailed."""
        body = make_bodies(4096)[0]
        for endpoint in self.as_store().endpoints:
            with closing(Client(endpoint, self.keys, BUCKET)) as client:
                while True:
                    self.restart_exited_nodes()
                    try:
                        with suppress(RequestFailed):  # The bucket may exist already.
                            await client.request("PUT")
                        await client.put(str(endpoint.port), body)
                        await client.get(str(endpoint.port), body)
                        break
                    except RequestFailed as error:
                        self.last_error = str(error)
                        await asyncio.sleep(POLL_S)

    def restart_exited_nodes(self) -> None:
        """Restart nodes during start-up. Raises: StartFailed, if nodes keep exiting.

        A SeaweedFS node exits if it tries to copy metadata from a peer that does not listen yet.
        """
        for number, process in enumerate(self._processes):
            if process.poll() is None:
                continue
            self._restarts += 1
            if self._restarts > _RESTARTS_MAX:
                log = self.log_path(number).read_text(errors="replace").strip()[-400:]
                raise StartFailed(f"node {number + 1} exited with code {process.returncode}: {log}")
            self._processes[number] = self._spawn(number)

    def signal_node(self, node: int, number: signal.Signals) -> None:
        """Send a signal to every process of a node."""
        for pid in process_tree(self._processes[node].pid):
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def terminate_nodes(self) -> None:
        """Shut all nodes down in an orderly way."""
        for process in self._processes:
            process.terminate()
        for process in self._processes:
            process.wait(WAIT_S)

    def restart_killed_node(self, node: int) -> None:
        self._processes[node].wait()
        self._processes[node] = self._spawn(node)

    def kill_last_node(self) -> None:
        """Kill a node, and leave it out of ``as_store``."""
        process = self._processes.pop()
        del self.s3_ports[len(self._processes) :]
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def stop(self) -> None:
        while self._processes:
            self.kill_last_node()
        for path in self.outside_files:
            path.unlink(missing_ok=True)

    def _spawn(self, number: int) -> subprocess.Popen[bytes]:
        command, environment = self._commands[number]
        with self.log_path(number).open("ab") as log:
            return subprocess.Popen(
                [*self.prefixes.get(number, ()), *command],
                cwd=self.directory,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
                preexec_fn=partial(die_with_parent, os.getpid()),
            )

    def log_path(self, number: int) -> Path:
        return self.directory / f"node{number}.log"

    def _environment(self, variables: Mapping[str, str]) -> dict[str, str]:
        """Return an environment without the user's keys, proxies and settings."""
        return {"PATH": os.environ["PATH"], "HOME": str(self.directory), **variables}
