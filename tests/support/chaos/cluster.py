"""Runs real nodes on a network and disks that support fault injection.

A fault claims its target nodes first, so that concurrent faults do not act on the same node.
"""

import asyncio
import json
import os
import random
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import (
    AbstractContextManager,
    ExitStack,
    asynccontextmanager,
    closing,
    nullcontext,
    suppress,
)
from dataclasses import dataclass, field
from itertools import cycle, islice
from pathlib import Path
from typing import Any, Final

from sos.admin.client import AdminRefused, AdminUnreachable, request_json
from sos.base.failpoints import NAMES
from sos.net.address import Address
from sos.shared.redundancy import Scheme
from tests.support.cluster.encryption import encrypt_by_default
from tests.support.cluster.nodes import (
    MASTER_KEY,
    ROOT_ACCESS_KEY,
    ROOT_SECRET_KEY,
    Cluster,
    TestNode,
)
from tests.support.faults.capabilities import CAPABILITIES, missing
from tests.support.faults.cpu_quota import CpuQuota
from tests.support.faults.plan import Fault, Streams
from tests.support.faults.proxy import Proxies
from tests.support.faults.slow_disks import slow_volume_supply
from tests.support.faults.volumes import Volume
from tests.support.faults.volumes import run as run_command
from tests.support.faults.wires import Wires
from tests.support.s3.load_client import Connection, ConnectionLost, Credentials
from tests.support.unreached import Unreached

CREDENTIALS: Final = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
READY_S: Final = 60.0
_DISK_BYTES: Final = 512 << 20
_SLOW_DISK_BYTES: Final = 1 << 30  # Checkpoints need 512 MiB above the reserve.
_POLL_S: Final = 0.02
_QUOTA_POLL_S: Final = 2.0  # Frequent status requests would use up a CPU quota.
# The default ext4 mode, and the mode that preserves the least after a power loss.
_MOUNT_OPTIONS: Final = ("data=ordered", "data=writeback")
_ENVIRONMENT: Final = {
    # Short periods and small limits make rare events frequent.
    "SOS_TEST_ORPHAN_AGE_S": "8",
    "SOS_TEST_SWEEP_PERIOD_S": "0.5",
    "SOS_TEST_UNLINK_DELAY_S": "1",
    "SOS_TEST_WIPED_AWAY_S": "3",
    "SOS_TEST_JOURNAL_SEGMENT_BYTES": str(2 << 20),
    "SOS_TEST_JOURNAL_KEPT_BYTES": str(8 << 20),
    "SOS_TEST_DEDUPE_ENTRIES": str(10_000),
}
# Failpoints that the load passes continually. Creating a file arms one. Each maps to the numbers of
# the scenarios (see ``scenarios``) that a crash there covers. The tuple is empty where the scenario
# depends on whether the crashed node coordinates the write.
CRASH_POINTS: Final[dict[str, tuple[int, ...]]] = {
    "put.spool.created": (),
    "put.spool.written": (),
    "put.spool.synced": (),
    "put.replicate.sent": (2,),
    "put.replicate.one_ack": (2,),
    "put.replicate.quorum": (3,),
    "put.blob.renamed": (),
    "put.blob.dirsynced": (),
    "raft.propose.before": (),
    "raft.propose.after": (4,),
    "journal.append.before_sync": (),
    "journal.append.after_sync": (),
    "apply.before_txn": (),
    "apply.in_txn": (9,),
    "apply.after_commit": (),
    "ack.before_send": (5,),
    "delete.after_commit": (14,),
    "gc.before_unlink": (14,),
}
ERASURE_POINTS: Final = sorted(name for name in NAMES if name.startswith("erasure."))


class NotFired(Exception):
    """A planned fault could not take effect, because another fault interfered."""


@dataclass(slots=True, kw_only=True)
class FaultRecord:
    """The record of one injected fault.

    ``hits`` counts how often the fault took effect. A kind of fault without any hit fails the run.
    """

    fault: Fault
    target: str = ""
    hits: int = 0
    began_s: float = 0.0
    ended_s: float = 0.0
    removed_s: float = 0.0  # set if the fault was removed before ``ended_s``
    notes: list[str] = field(default_factory=list)
    scenarios: tuple[int, ...] = ()  # in addition to those that its kind always covers

    @property
    def random(self) -> random.Random:
        return random.Random(self.fault.seed)

    def hit(self, target: str, count: int = 1) -> None:
        self.hits += count
        if target not in self.target.split("+"):
            self.target = f"{self.target}+{target}".strip("+")


class ChaosCluster:
    """A cluster with the most realistic network and disks that this machine supports.

    ``fallbacks`` lists each missing capability and its substitute.
    """

    def __init__(
        self,
        directory: Path,
        *,
        count: int,
        seed: int,
        syncs_ignored: bool = False,
        encrypts: bool = False,
        replicas: int | None = None,
        zones: int = 0,
        disks: int = 0,
        erasure: Scheme | None = None,
        encodes_on_arrival: bool = False,
        quota: CpuQuota | None = None,
        flush_s: float | None = None,
    ) -> None:
        self.flush_s = flush_s  # If set, the volumes are on modelled hard disks.
        self._slow_disks = ExitStack()
        # A start or a repair takes a fixed amount of CPU time, so a quota lengthens its deadline.
        self._deadline_factor = max(1 / quota.cores, 1.0) if quota else 1.0
        self._poll_s = _QUOTA_POLL_S if quota else _POLL_S
        self.erasure = erasure
        self.encodes_on_arrival = encodes_on_arrival
        self.replicas = replicas  # None means that every member stores every blob.
        self.directory = directory
        self.streams = Streams(seed)
        self.fallbacks: list[str] = []
        self.problems: list[str] = []
        master_key = {"SOS_MASTER_KEY": MASTER_KEY} if encrypts else {}
        # Without full replication, only a comparison finds a file whose report was interrupted.
        comparisons = {"SOS_TEST_COMPARE_PERIOD_S": "15"} if replicas or erasure else {}
        checkpoints = {} if flush_s is None else {"SOS_TEST_SLOW_SYNC_S": "0.001"}
        environment = _ENVIRONMENT | master_key | comparisons | checkpoints
        self.cluster = Cluster(directory, count=count, environment=environment)
        self._encrypts = encrypts
        self.nodes: Sequence[TestNode] = self.cluster.nodes
        self.names = [node.name for node in self.nodes]
        self.has_blob_disks = disks > 0
        self.zones = dict.fromkeys(self.names, "")
        for number, node in enumerate(self.nodes):
            node.prefix = quota.prefix if quota else ()
            if zones:
                self.zones[node.name] = f"zone-{number % zones}"
                node.flags += ["--zone", self.zones[node.name]]
            for disk in range(disks):
                node.flags += ["--blob-dir", f"{node.data}-disk{disk}"]
        self.volumes: dict[str, Volume] = {}  # by the name of the mount point
        self.links: Wires | Proxies
        self._syncs_ignored = syncs_ignored
        self._claimed: set[str] = set()
        self._freed = asyncio.Condition()
        self.losing_data = asyncio.Lock()  # only one node at a time may lose its data
        self.resizing = asyncio.Lock()  # R must not exceed the members; take it before the others

    # --- lifecycle --------------------------------------------------------------------------------
    def entered(self) -> AbstractContextManager[None]:
        """Return a context that enters the network namespace of the clients."""
        return self.links.entered() if isinstance(self.links, Wires) else nullcontext()

    def make(self) -> None:
        """Create the network and the disks. Call ``remove`` even if this fails."""
        points = [*CRASH_POINTS, *ERASURE_POINTS]
        for node in self.nodes:
            failpoints = ";".join(f"{p}=kill@{self.failpoint_file(node, p)}" for p in points)
            node.environment["SOS_FAILPOINTS"] = failpoints
            node.environment["SOS_TEST_CLOCK_FILE"] = str(self.clock_file(node))
        if self._has("wires"):
            self.links = Wires(self.names)
            for node in self.nodes:
                place = self.links.place(node.name)
                node.host, node.prefix = place.host, (*node.prefix, *place.prefix)
        else:
            self.links = Proxies()
        targets = [path for node in self.nodes for path in (node.data, *node.blob_disks)]
        if self.flush_s is not None:
            self._make_slow_volumes(targets)
        elif self._has("power"):
            memory = self.directory / "images"
            memory.mkdir()
            run_command("mount", "-t", "tmpfs", "-o", "mode=0700", "tmpfs", str(memory))
            for target in targets:
                volume = Volume(
                    image=memory / f"{target.name}.img",
                    target=target,
                    size_bytes=_DISK_BYTES,
                    syncs_ignored=self._syncs_ignored,
                    options=self.streams["disk"].choice(_MOUNT_OPTIONS),
                )
                self.volumes[target.name] = volume
                volume.make()

    def _make_slow_volumes(self, targets: list[Path]) -> None:
        new_volume = self._slow_disks.enter_context(slow_volume_supply(self.directory / "images"))
        for target in targets:
            options = self.streams["disk"].choice(_MOUNT_OPTIONS)
            volume = new_volume(target, size_bytes=_SLOW_DISK_BYTES, options=options)
            volume.set_flush_s(self.flush_s)
            self.volumes[target.name] = volume

    def slow_flushes(self) -> int:
        return sum(volume.usage()["flush_count"] for volume in self.volumes.values())

    def volumes_of(self, node: TestNode) -> list[Volume]:
        """Return the volume of the data directory, and then those of the blob disks."""
        return [self.volumes[path.name] for path in (node.data, *node.blob_disks)]

    async def restore_volumes(self, node: TestNode) -> None:
        for volume in self.volumes_of(node):
            await asyncio.to_thread(volume.restore)

    def _has(self, ability: str) -> bool:
        why = missing(ability)
        if why is not None:
            fallback = CAPABILITIES[ability].fallback or "faults that need it are skipped"
            self.fallbacks.append(f"{ability} is missing ({why}): {fallback}")
        return why is None

    async def start(self) -> None:
        if isinstance(self.links, Proxies):
            ports = {node.name: node.node_port for node in self.nodes}
            for node in self.nodes:
                node.environment.update(await self.links.lay(node.name, ports))
        for node in self.nodes:
            self.cluster.start_node(node)
        await self.wait_ready(self.nodes)
        if self._encrypts:
            await asyncio.to_thread(encrypt_by_default, self.nodes[0])

    async def settle(self) -> None:
        """If the disks ignore syncs, flush them once, so that a power loss takes only later writes
        and not the identities of the nodes.
        """
        if self._syncs_ignored:
            for volume in self.volumes.values():
                await asyncio.to_thread(volume.sync)

    async def stop_links(self) -> None:
        """Close the proxies. Call this on their event loop, after the nodes have stopped."""
        if isinstance(self.links, Proxies):
            await self.links.close()

    def remove(self) -> None:
        """Remove the disks and the network. The nodes must have stopped."""
        for volume in self.volumes.values():
            volume.unmount()
        self._slow_disks.close()
        memory = self.directory / "images"
        if os.path.ismount(memory):
            run_command("umount", str(memory))
        if isinstance(self.links, Wires):
            self.links.close()

    # --- observation ------------------------------------------------------------------------------
    def failpoint_file(self, node: TestNode, point: str) -> Path:
        """Return the file that arms a failpoint of a node."""
        return self.directory / f"{node.name}.{point}"

    def clock_file(self, node: TestNode) -> Path:
        """Return the file that holds the offset of the node's wall clock in seconds."""
        return self.directory / f"{node.name}.clock"

    async def status(self, node: TestNode, timeout_s: float = 1.0) -> dict[str, Any] | None:
        """Return the node's cluster status, or None if the node does not respond in time."""
        if node.process is None:
            return None
        timeout_s *= self._deadline_factor
        code, text = await asyncio.to_thread(node.admin, "/status", timeout_s=timeout_s)
        found: dict[str, Any] | None = json.loads(text) if code == 200 else None
        return found

    async def until(self, condition: Callable[[], Any], what: str, deadline_s: float) -> Any:
        """Poll an async condition and return its first true value. Raises: AssertionError."""
        deadline_s *= self._deadline_factor
        end = time.monotonic() + deadline_s
        while not (value := await condition()):
            if time.monotonic() >= end:
                raise Unreached(f"not within {deadline_s:.0f} s: {what}")
            await asyncio.sleep(self._poll_s)
        return value

    async def find_leader(self) -> TestNode | None:
        """Return the ready leader with the highest term, if there is one."""
        statuses = await asyncio.gather(*(self.status(node) for node in self.nodes))
        leading = [
            (status["term"], node.name, node)
            for status, node in zip(statuses, self.nodes, strict=True)
            if status is not None and status["ready"] and status["leader"] == status["node"]
        ]
        return max(leading)[2] if leading else None

    async def leader_status(self) -> dict[str, Any] | None:
        """Return the status of the ready leader. This waits longer than ``find_leader``."""
        statuses = await asyncio.gather(*(self.status(node, timeout_s=5.0) for node in self.nodes))
        leading = [one for one in statuses if one and one["ready"] and one["leader"] == one["node"]]
        return max(leading, key=lambda status: status["term"], default=None)

    async def wait_in_sync(self, deadline_s: float) -> None:
        """Wait until the leader reports every member in sync, and no blob short of replicas."""

        last: dict[str, Any] = {}

        async def all_in_sync() -> bool:
            status = await self.leader_status()
            if status is None:
                return False
            last.update(status)
            replication = status.get("replication") or {}
            if replication.get("needs_repair") or replication.get("is_indexing"):
                return False
            rows = status["members"]
            return len(rows) == len(self.nodes) and all(
                row["voter"] and row["in_sync"] and row["blobs_owed"] == 0 for row in rows
            )

        try:
            await self.until(all_in_sync, "every member is in sync", deadline_s)
        except Unreached as error:
            behind = [row for row in last.get("members", ()) if not row["in_sync"]]
            raise Unreached(f"{error}: {behind}, {last.get('replication')}") from error

    async def scrub(self, deadline_s: float) -> None:
        """Scrub every node, and repeat until all corrupt replicas are repaired."""
        command = [sys.executable, "-m", "sos", "scrub", "--now", "--json", "--admin"]

        async def is_clean() -> bool:
            leader = await self.find_leader()
            if leader is None:
                return False
            done = await asyncio.to_thread(
                subprocess.run,
                [*command, f"{leader.host}:{leader.admin_port}"],
                env={**os.environ, "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY},
                capture_output=True,
                text=True,
            )
            return done.returncode == 0

        await self.until(is_clean, "a scrub finds every replica intact", deadline_s)

    # --- an operator's commands and requests ------------------------------------------------------
    async def run_command(
        self,
        *words: str,
        on: TestNode | None = None,
        avoid: TestNode | None = None,
        deadline_s: float = 120.0,
    ) -> str:
        """Repeat a `sos` command until it succeeds, and return its output. Raises: Unreached."""
        end = time.monotonic() + deadline_s
        for node in cycle([on] if on else [node for node in self.nodes if node is not avoid]):
            admin = f"{node.host}:{node.admin_port}"
            process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-m", "sos", *words, "--admin", admin),
                env={**os.environ, "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY},
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
            )
            finished = asyncio.ensure_future(process.communicate())
            if not (await asyncio.wait([finished], timeout=deadline_s))[0]:
                process.kill()
            output, errors = (text.decode() for text in await finished)
            if process.returncode == 0:
                return output
            if time.monotonic() > end:
                break
        raise Unreached(f"`sos {' '.join(words)}` fails: {output[-500:]}{errors[-500:]}")

    async def post(self, path: str, body: dict[str, Any]) -> None:
        """Repeat an admin request on one node after the other until it succeeds."""
        nodes = cycle(self.nodes)

        async def succeeds() -> bool:
            node = next(nodes)
            admin = Address(host=node.host, port=node.admin_port)
            with suppress(AdminRefused, AdminUnreachable):
                await asyncio.to_thread(
                    request_json, admin, "POST", path, body=body, root_secret_key=ROOT_SECRET_KEY
                )
                return True
            return False

        await self.until(succeeds, f"POST {path} {body} succeeds", READY_S)

    async def request(self, method: str, path: str, body: bytes = b"", *, first: int = 0) -> None:
        """Repeat an S3 request on one node after the other until it succeeds."""
        nodes = islice(cycle(self.nodes), first % len(self.nodes), None)

        async def succeeds() -> bool:
            node = next(nodes)
            connection = Connection(node.host, node.s3_port, CREDENTIALS)
            with closing(connection), suppress(ConnectionLost, TimeoutError):
                return (await connection.request(method, path, body=body, timeout_s=5)).status < 300
            return False

        await self.until(succeeds, f"{method} {path} succeeds", READY_S)

    # --- nodes ------------------------------------------------------------------------------------
    @asynccontextmanager
    async def claimed(self, role: str) -> AsyncIterator[TestNode]:
        """Claim one node, so that no other fault acts on its processes."""
        async with self.claimed_many(role, 1) as nodes:
            yield nodes[0]

    @asynccontextmanager
    async def claimed_many(self, role: str, count: int) -> AsyncIterator[list[TestNode]]:
        """Claim ``count`` nodes of a role: "any", "leader", "follower" or a node name."""
        nodes = await self._claim(role, count)
        try:
            yield nodes
        finally:
            async with self._freed:
                self._claimed -= {node.name for node in nodes}
                self._freed.notify_all()

    async def _claim(self, role: str, count: int) -> list[TestNode]:
        while True:
            leader = None if role == "any" else await self.find_leader()
            async with self._freed:
                free = [node for node in self.nodes if node.name not in self._claimed]
                if role == "leader":
                    free = [node for node in free if node is leader]
                elif role == "follower":
                    free = [node for node in free if leader is not None and node is not leader]
                elif role != "any":
                    free = [node for node in free if node.name == role]
                if len(free) >= count:
                    chosen = self.streams["process"].sample(free, count)
                    self._claimed |= {node.name for node in chosen}
                    return chosen
            await asyncio.sleep(self._poll_s)

    def is_claimed(self, node: TestNode) -> bool:
        return node.name in self._claimed

    async def kill(self, node: TestNode) -> None:
        """Send SIGKILL to the node. It may already have exited."""
        if node.process is not None:
            await asyncio.to_thread(node.kill)

    async def wait_ended(self, node: TestNode, deadline_s: float) -> int:
        """Wait for the node to exit and return its exit code. Raises: NotFired on timeout."""
        process = node.process
        assert process is not None
        end = time.monotonic() + deadline_s
        while (code := process.poll()) is None:
            if time.monotonic() > end:
                raise NotFired(f"{node.name} did not exit")
            await asyncio.sleep(_POLL_S)
        node.process = None
        return code

    async def restart(self, *nodes: TestNode) -> None:
        """Start the nodes and wait until they are ready."""
        for node in nodes:
            self.cluster.start_node(node)
        await self.wait_ready(nodes)

    async def wait_ready(self, nodes: Sequence[TestNode], deadline_s: float = READY_S) -> None:
        """Wait until the nodes are ready. Raises: AssertionError if one exits or times out."""
        for node in nodes:

            async def is_ready(node: TestNode = node) -> bool:
                ended = None if node.process is None else node.process.poll()
                if ended is not None:
                    raise Unreached(f"{node.name} exited with {ended}\n{node.log_alarms()}")
                return (await asyncio.to_thread(node.admin, "/readyz", timeout_s=5.0))[0] == 200

            await self.until(is_ready, f"{node.name} is ready", deadline_s)

    async def watch(self) -> None:
        """Report and restart each node that exits without an injected fault, until cancelled."""
        while True:
            for node in self.nodes:
                process = node.process
                if process is None or self.is_claimed(node) or process.poll() is None:
                    continue
                self.problems.append(
                    f"stop: {node.name} exited unexpectedly with {process.returncode}\n"
                    f"{node.log_alarms()}"
                )
                node.process = None
                self.cluster.start_node(node)
            await asyncio.sleep(0.1)
